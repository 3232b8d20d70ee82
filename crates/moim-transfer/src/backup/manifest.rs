//! The manifest of a backup, and the list of the backups in a place.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_api::document::{Namespace, SavedUser};
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use serde::{Deserialize, Serialize};

use super::contents::Reader;
use super::data_file::DataFile;
use super::encryption::{Identities, Recipients};
use super::journal::{self, Header};
use super::place::{Folder, Place};
use super::{id, sealed};
use crate::{Error, Result, text};

/// The version of the manifest and of the data files.
const FORMAT: u32 = 1;

/// The version of a backup that is encrypted or has keys in parts. Release 3 cannot read those.
const EXTENDED_FORMAT: u32 = 2;

/// The scope of a backup. Only backups of one scope share files or replace each other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Scope {
    pub(super) cluster: String,
    /// The only namespace, or `None` for the whole cluster.
    pub(super) namespace: Option<String>,
    /// Whether a backup of all namespaces leaves out users, scripts and functions.
    #[serde(default)]
    pub(super) keys_only: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    pub(super) id: String,
    pub(super) scope: Scope,
    pub(super) started_ms: u64,
    pub(super) finished_ms: u64,
    pub(super) namespaces: Vec<SavedNamespace>,
    /// The data that belongs to no namespace. A backup of one namespace does not have it.
    pub(super) shared: Option<Shared>,
    /// The public keys for which the backup is encrypted.
    #[serde(default)]
    pub(super) recipients: Vec<String>,
    /// The functions and users of an encrypted backup, encrypted and in Base64.
    #[serde(default)]
    secrets: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedNamespace {
    pub(super) policy: Namespace,
    /// The value of `notify-keyspace-events`, unless it is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) events: Option<String>,
    /// Whether this is a cache of which too few owners answered. The backup still counts as complete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_partial: bool,
    /// Whether the keys were read without a cut, at the operator's request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_stale: bool,
    /// The cluster's feature level. Versions before 0.8.0 omit it.
    #[serde(default)]
    pub(super) level: u8,
    /// There is no segment if the keys were left out.
    pub(super) segments: Vec<Segment>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Shared {
    pub(super) scripts: Vec<Segment>,
    /// The payload of `FUNCTION DUMP`, in Base64.
    pub(super) functions: String,
    pub(super) users: Vec<SavedUser>,
}

/// The keys of a range of partitions. A later backup reuses a segment whole or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Segment {
    pub(super) from: u16,
    /// The first partition after the range.
    pub(super) to: u16,
    /// The fingerprint that describes the records, if there is one.
    pub(super) fingerprint: Option<String>,
    /// The segment has every write that at least this many nodes acknowledged.
    pub(super) complete_for_w: u8,
    /// Whether too few nodes answered for the namespace's write level.
    pub(super) incomplete: bool,
    pub(super) files: Vec<DataFile>,
    /// The number of keys, if it can differ from the number of records in the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) keys: Option<u64>,
    /// Whether the range is from a cut. Before 0.8.0, it says that each consistent group is from one position in its log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_snapshot: bool,
}

pub(super) fn files_of(segments: &[Segment]) -> impl Iterator<Item = &DataFile> {
    segments.iter().flat_map(|segment| &segment.files)
}

/// The facts about a backup that the commands print.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// The id, which is the UTC time at which the backup began.
    pub id: String,
    /// The id of the cluster.
    pub cluster: String,
    /// The only namespace, or `None` for a backup of the whole cluster.
    pub namespace: Option<String>,
    /// Whether a backup of all namespaces leaves out users, scripts and functions.
    pub keys_only: bool,
    /// The backup has every write that was acknowledged before this time, in Unix milliseconds.
    pub started_ms: u64,
    /// When it was finished.
    pub finished_ms: u64,
    /// The names of the namespaces that have keys.
    pub namespaces: Vec<String>,
    /// The evicting namespaces whose keys were left out.
    pub excluded_caches: Vec<String>,
    /// The evicting namespaces that may lack keys, because too few nodes answered.
    pub partial_caches: Vec<String>,
    /// The number of keys.
    pub keys: u64,
    /// The number of keys in each namespace that has any.
    #[serde(skip)]
    pub namespace_keys: BTreeMap<String, u64>,
    /// The number of data files.
    pub files: usize,
    /// Their size, including the files that other backups share.
    pub bytes: u64,
    /// Whether enough nodes answered for the write level of every namespace.
    pub complete: bool,
    /// The backup has every earlier write that at least this many nodes acknowledged.
    pub complete_for_w: u8,
    /// The namespaces that were read without a cut. Before 0.8.0, only consistent namespaces count.
    pub without_snapshot: Vec<String>,
    /// The public keys for which the backup is encrypted.
    pub encrypted_to: Vec<String>,
}

impl Summary {
    /// The caches whose keys are missing, wholly or in part.
    pub(super) fn missing_caches(&self) -> impl Iterator<Item = &String> {
        self.excluded_caches.iter().chain(&self.partial_caches)
    }

    /// Whether the backup has keys of this namespace, and all of them.
    pub(super) fn has_whole(&self, name: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|it| it == name);
        self.complete
            && is_in(&self.namespaces)
            && !is_in(&self.partial_caches)
            && !is_in(&self.without_snapshot)
    }

    /// Returns the backup's start in the form of an id, if its own id is more than a minute later. Ids only grow, so one
    /// run with a fast clock moves all later ids.
    pub fn earlier_start(&self) -> Option<String> {
        let started_us = self.started_ms.saturating_mul(1_000);
        (id::parse(&self.id)?.saturating_sub(started_us) > 60_000_000)
            .then(|| id::format(started_us))
    }
}

impl Manifest {
    /// The manifest of a run, without its namespaces.
    pub(super) fn new(header: &Header, shared: Option<Shared>) -> Self {
        Self {
            format: if header.recipients.is_empty() { FORMAT } else { EXTENDED_FORMAT },
            id: header.id.clone(),
            scope: header.scope.clone(),
            started_ms: header.started_ms,
            finished_ms: 0,
            namespaces: Vec::new(),
            shared,
            recipients: header.recipients.clone(),
            secrets: None,
        }
    }

    /// Reads the manifest with this id, or the newest one.
    pub(super) fn named_or_newest(place: &Place, id: Option<&str>) -> Result<Self> {
        let mut ids = ids(place)?;
        match id {
            Some(id) if ids.iter().any(|known| known == id) => Self::fetch(place, id)?,
            Some(id) => Err(no_such_backup(place, id)),
            None => Self::fetch(place, &ids.pop().ok_or_else(|| no_backup(place))?)?,
        }
    }

    /// Reads a manifest. The inner error means that the file is missing or damaged, and the outer
    /// one that the place cannot be read.
    pub(super) fn fetch(place: &Place, id: &str) -> Result<Result<Self>> {
        let path = place.path(Folder::Backups, &file_name(id));
        let missing = || Err(Error::failed(format!("{path} is missing")));
        Ok(Self::fetch_if_present(place, id)?.unwrap_or_else(missing))
    }

    /// Like [`Self::fetch`], but returns `None` if the file is missing.
    pub(super) fn fetch_if_present(place: &Place, id: &str) -> Result<Option<Result<Self>>> {
        let name = file_name(id);
        let damaged =
            |cause| Error::failed(format!("{} {cause}", place.path(Folder::Backups, &name)));
        let file = place.get(Folder::Backups, &name)?;
        Ok(file.map(|file| Self::decode(&file, id).map_err(damaged)))
    }

    fn decode(file: &[u8], id: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let json = sealed::content(file).ok_or("is damaged: its checksum does not match")?;
        let invalid = |error| format!("is not a valid manifest: {error}");
        let Version { format } = serde_json::from_slice(json).map_err(invalid)?;
        if ![FORMAT, EXTENDED_FORMAT].contains(&format) {
            return Err(format!("has format {format}, which needs a newer version of Moim"));
        }
        let manifest: Self = serde_json::from_slice(json).map_err(invalid)?;
        if manifest.id != id {
            return Err("has been renamed: it is the manifest of another backup".to_owned());
        }
        Ok(manifest)
    }

    /// Notes the time at which the last file was written, and the format that the files need.
    pub(super) fn finish(&mut self, now_ms: u64) {
        self.finished_ms = now_ms;
        if self.files().any(|file| file.has_parts) {
            self.format = EXTENDED_FORMAT;
        }
    }

    pub(super) fn write(&self, place: &Place) -> Result<()> {
        place.put(Folder::Backups, &file_name(&self.id), sealed::encode(self).into())
    }

    /// Encrypts the functions and the users, if there are recipients.
    pub(super) fn lock(&mut self, recipients: &Recipients) -> Result<()> {
        if !recipients.is_empty() {
            let take = |it: &mut Shared| {
                (std::mem::take(&mut it.functions), std::mem::take(&mut it.users))
            };
            let plain = sealed::encode(&self.shared.as_mut().map_or_default(take));
            self.secrets = Some(STANDARD.encode(recipients.encrypt(plain)?));
        }
        Ok(())
    }

    /// Decrypts the functions and the users, and returns a reader for the data files.
    pub(super) fn unlock<'a>(
        &mut self,
        place: &'a Place,
        identities: &'a Identities,
    ) -> Result<Reader<'a>> {
        let Some(secrets) = &self.secrets else {
            return Ok(Reader { place, identities: None });
        };
        let plain = STANDARD.decode(secrets).ok().and_then(|it| identities.decrypt(&it));
        let Some((functions, users)) = plain.and_then(|plain| sealed::decode(&plain)) else {
            return Err(Error::failed(format!(
                "backup {} is encrypted; use --identity to name a file with the secret key of {}",
                self.id,
                text::visible(self.recipients.join(" or ").as_bytes())
            )));
        };
        if let Some(shared) = &mut self.shared {
            (shared.functions, shared.users) = (functions, users);
        }
        Ok(Reader { place, identities: Some(identities) })
    }

    /// The namespace with this name, or all namespaces.
    pub(super) fn namespaces_named(&self, only: Option<&str>) -> Result<&[SavedNamespace]> {
        let Some(name) = only else { return Ok(&self.namespaces) };
        self.namespace(name).map(std::slice::from_ref).ok_or_else(|| {
            Error::failed(format!(
                "backup {} has no namespace '{}'; `moim backup list` shows the contents of each backup",
                self.id,
                text::visible(name.as_bytes())
            ))
        })
    }

    pub(super) fn namespace(&self, name: &str) -> Option<&SavedNamespace> {
        self.namespaces.iter().find(|saved| saved.policy.name == name)
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        let scripts = self.shared.iter().flat_map(|shared| &shared.scripts);
        self.namespaces.iter().flat_map(|saved| &saved.segments).chain(scripts)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &DataFile> {
        self.segments().flat_map(|segment| &segment.files)
    }

    pub(super) fn summary(&self) -> Summary {
        let with_keys = || self.namespaces.iter().filter(|saved| saved.keys() > 0);
        let excluded = self.namespaces.iter().filter(|saved| saved.segments.is_empty());
        let partial = self.namespaces.iter().filter(|saved| saved.is_partial);
        Summary {
            id: self.id.clone(),
            cluster: self.scope.cluster.clone(),
            namespace: self.scope.namespace.clone(),
            keys_only: self.scope.keys_only,
            started_ms: self.started_ms,
            finished_ms: self.finished_ms,
            namespaces: with_keys().map(|saved| saved.policy.name.clone()).collect(),
            excluded_caches: excluded.map(|saved| saved.policy.name.clone()).collect(),
            partial_caches: partial.map(|saved| saved.policy.name.clone()).collect(),
            keys: with_keys().map(SavedNamespace::keys).sum(),
            namespace_keys: with_keys().map(|it| (it.policy.name.clone(), it.keys())).collect(),
            files: self.files().count(),
            bytes: self.files().map(|file| file.bytes).sum(),
            complete: self.segments().all(|segment| !segment.incomplete),
            complete_for_w: self.segments().map(|it| it.complete_for_w).fold(1, u8::max),
            without_snapshot: with_keys()
                .filter(|saved| saved.lacks_snapshot())
                .map(|saved| saved.policy.name.clone())
                .collect(),
            encrypted_to: self.recipients.clone(),
        }
    }
}

impl SavedNamespace {
    /// The policy for a restore under this name. A database that was sloppy only by default does not make its target sloppy.
    pub(super) fn policy_for(&self, name: &str, existing: Option<&Namespace>) -> Namespace {
        let sloppy = if self.is_sloppy_without_choice() {
            existing.is_some_and(|it| it.sloppy)
        } else {
            self.policy.sloppy
        };
        Namespace { name: name.to_owned(), sloppy, ..self.policy.clone() }
    }

    /// Whether an upgrade to feature level 7 would have made this database strict.
    fn is_sloppy_without_choice(&self) -> bool {
        let Namespace { name, n, r, w, conflict, sloppy, .. } = &self.policy;
        let is_majority = |level: &str| {
            level
                .parse()
                .is_ok_and(|it: Level| !it.is_local() && it.resolve(n.total()) > n.total() / 2)
        };
        self.level < 7
            && *sloppy
            && NamespaceId::of_name(name).0 < NamespaceId::NUMBERED
            && conflict == "lww"
            && is_majority(r)
            && is_majority(w)
    }

    pub(super) fn keys(&self) -> u64 {
        let records = |segment: &Segment| segment.files.iter().map(|file| file.keys).sum();
        self.segments.iter().map(|segment| segment.keys.unwrap_or_else(|| records(segment))).sum()
    }

    /// Whether the backup has taken a snapshot, and has not only found the keys unchanged.
    pub(super) fn is_taken_snapshot(&self) -> bool {
        !self.lacks_snapshot() && self.segments.iter().any(|segment| segment.is_snapshot)
    }

    /// A segment with a fingerprint is a snapshot too, because it did not change while it was read.
    pub(super) fn lacks_snapshot(&self) -> bool {
        let is_exact =
            |it: &Segment| it.is_snapshot || it.fingerprint.is_some() || it.files.is_empty();
        self.is_stale || (self.policy.is_consistent() && !self.segments.iter().all(is_exact))
    }
}

pub(super) fn file_name(id: &str) -> String {
    format!("{id}.json")
}

pub(super) fn no_backup(place: &Place) -> Error {
    Error::failed(format!("there is no finished backup in {place}"))
}

fn no_such_backup(place: &Place, id: &str) -> Error {
    let id = text::visible(id.as_bytes());
    Error::failed(format!("there is no backup '{id}' in {place}; `moim backup list` shows the ids"))
}

/// The ids of the finished backups, oldest first.
pub(super) fn ids(place: &Place) -> Result<Vec<String>> {
    let entries = place.list(Folder::Backups)?;
    let ids = entries.iter().filter_map(|entry| entry.name.strip_suffix(".json"));
    Ok(ids.filter(|id| id::parse(id).is_some()).map(str::to_owned).collect())
}

/// The contents of a place.
#[derive(Debug, Default, Serialize)]
pub struct Listing {
    /// The finished backups, oldest first.
    pub backups: Vec<Summary>,
    /// The ids of the backups that are running or were interrupted, unless a later backup of the
    /// same data has finished.
    pub unfinished: Vec<String>,
    /// A message for each manifest that cannot be used.
    pub damaged: Vec<String>,
}

/// Lists the backups in a place, or only the one with this id. It reads no data files.
pub fn list(place: &Place, only: Option<&str>) -> Result<Listing> {
    let (mut listing, ids) = (Listing::default(), ids(place)?);
    if let Some(id) = only.filter(|id| !ids.iter().any(|known| known == id)) {
        return Err(no_such_backup(place, id));
    }
    let mut newest = BTreeMap::new();
    for id in ids.iter().filter(|id| only.is_none_or(|only| only == *id)) {
        match Manifest::fetch_if_present(place, id)? {
            Some(Ok(manifest)) => {
                listing.backups.push(manifest.summary());
                newest.insert(manifest.scope, id);
            }
            Some(Err(error)) => listing.damaged.push(error.to_string()),
            // A prune has just removed it.
            None => {}
        }
    }
    for run in journal::runs(place)?.iter().filter(|it| only.is_none() && !ids.contains(&it.id)) {
        let finished = run.header(place)?.and_then(|header| newest.get(&header.scope));
        if finished.is_none_or(|finished| **finished < run.id) {
            listing.unfinished.push(run.id.clone());
        }
    }
    Ok(listing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_real_start_is_shown_if_the_id_is_later() {
        let start = |id: &str| Summary { id: id.to_owned(), ..Summary::default() }.earlier_start();
        assert_eq!(start("19700101T000001.000000Z"), None);
        assert_eq!(start("19710205T000000.000000Z").unwrap(), "19700101T000000.000000Z");
    }
}
