//! The manifest of a backup, and the list of the backups in a place.

use moim_api::document::{Namespace, SavedUser};
use serde::{Deserialize, Serialize};

use super::data_file::DataFile;
use super::place::{Folder, Place};
use super::{id, journal, sealed};
use crate::{Error, Result, text};

/// The version of the manifest and of the data files.
pub(super) const FORMAT: u32 = 1;

/// The scope of a backup. Only backups of one scope share files or replace each other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Scope {
    pub(super) cluster: String,
    /// The only namespace, or `None` for the whole cluster.
    pub(super) namespace: Option<String>,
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
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedNamespace {
    pub(super) policy: Namespace,
    pub(super) segments: Vec<Segment>,
}

#[derive(Debug, Serialize, Deserialize)]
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
    /// The range's fingerprint, if the range did not change while it was read.
    pub(super) fingerprint: Option<String>,
    /// The segment has every write that at least this many nodes acknowledged.
    pub(super) complete_for_w: u8,
    /// Whether too few nodes answered for the namespace's write level.
    pub(super) incomplete: bool,
    pub(super) files: Vec<DataFile>,
}

pub(super) fn files_of(segments: &[Segment]) -> impl Iterator<Item = &DataFile> {
    segments.iter().flat_map(|segment| &segment.files)
}

/// The facts about a backup that the commands print.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// The id, which is the UTC time at which the backup began.
    pub id: String,
    /// The id of the cluster.
    pub cluster: String,
    /// The only namespace, or `None` for a backup of the whole cluster.
    pub namespace: Option<String>,
    /// When the backup began, in Unix milliseconds.
    pub started_ms: u64,
    /// When it was finished.
    pub finished_ms: u64,
    /// The names of the namespaces that have keys.
    pub namespaces: Vec<String>,
    /// The number of keys.
    pub keys: u64,
    /// The number of data files.
    pub files: usize,
    /// Their size, including the files that other backups share.
    pub bytes: u64,
    /// Whether enough nodes answered for the write level of every namespace.
    pub complete: bool,
    /// The backup has every earlier write that at least this many nodes acknowledged.
    pub complete_for_w: u8,
}

impl Manifest {
    /// Reads the manifest with this id, or the newest one.
    pub(super) fn choose(place: &Place, id: Option<&str>) -> Result<Self> {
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
        let name = file_name(id);
        let file = place.get(Folder::Backups, &name)?;
        let manifest = file.ok_or_else(|| "is missing".to_owned());
        let manifest = manifest.and_then(|file| Self::decode(&file, id));
        let path = place.path(Folder::Backups, &name);
        Ok(manifest.map_err(|cause| Error::failed(format!("{path} {cause}"))))
    }

    fn decode(file: &[u8], id: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let json = sealed::content(file).ok_or("is damaged: its checksum does not match")?;
        let invalid = |error| format!("is not a valid manifest: {error}");
        let Version { format } = serde_json::from_slice(json).map_err(invalid)?;
        if format != FORMAT {
            return Err(format!("has format {format}, which needs a newer version of Moim"));
        }
        let manifest: Self = serde_json::from_slice(json).map_err(invalid)?;
        if manifest.id != id {
            return Err("has been renamed: it is the manifest of another backup".to_owned());
        }
        Ok(manifest)
    }

    pub(super) fn write(&self, place: &Place) -> Result<()> {
        place.put(Folder::Backups, &file_name(&self.id), sealed::encode(self).into())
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
        Summary {
            id: self.id.clone(),
            cluster: self.scope.cluster.clone(),
            namespace: self.scope.namespace.clone(),
            started_ms: self.started_ms,
            finished_ms: self.finished_ms,
            namespaces: with_keys().map(|saved| saved.policy.name.clone()).collect(),
            keys: with_keys().map(SavedNamespace::keys).sum(),
            files: self.files().count(),
            bytes: self.files().map(|file| file.bytes).sum(),
            complete: self.segments().all(|segment| !segment.incomplete),
            complete_for_w: self.segments().map(|it| it.complete_for_w).fold(1, u8::max),
        }
    }
}

impl SavedNamespace {
    pub(super) fn keys(&self) -> u64 {
        files_of(&self.segments).map(|file| file.keys).sum()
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
    /// The ids of the backups that are running or were interrupted.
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
    for id in ids.iter().filter(|id| only.is_none_or(|only| only == *id)) {
        match Manifest::fetch(place, id)? {
            Ok(manifest) => listing.backups.push(manifest.summary()),
            Err(error) => listing.damaged.push(error.to_string()),
        }
    }
    let runs = journal::runs(place)?.into_iter().map(|run| run.id);
    listing.unfinished = runs.filter(|id| only.is_none() && !ids.contains(id)).collect();
    Ok(listing)
}
