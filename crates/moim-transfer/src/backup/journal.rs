//! The journal of a backup that is not finished.
//!
//! It lets an interrupted backup continue, and it keeps `prune` from removing the backup's files. It
//! has a header, and an entry for each segment that has files. An entry names a file before the
//! file is uploaded. A damaged entry is ignored, so its segment is read again.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::manifest::{Scope, Segment};
use super::place::{Folder, Place};
use super::{id, sealed};
use crate::Result;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) id: String,
    pub(super) scope: Scope,
    pub(super) started_ms: u64,
    /// The earlier backup whose files this one may reuse.
    pub(super) base: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) namespace: String,
    pub(super) segment: Segment,
    /// The cursor at which the segment continues, or `None` if it is finished.
    pub(super) next: Option<String>,
}

/// The files of one journal.
#[derive(Debug, Default)]
pub(super) struct Run {
    pub(super) id: String,
    /// When the journal last changed, in Unix milliseconds.
    pub(super) active_ms: u64,
    names: Vec<String>,
}

/// The journals in a place, oldest first.
pub(super) fn runs(place: &Place) -> Result<Vec<Run>> {
    let mut runs = BTreeMap::<String, Run>::new();
    for file in place.list(Folder::Runs)? {
        let Some((id, _)) = file.name.split_once('-') else { continue };
        if id::parse(id).is_some() {
            let run = runs.entry(id.to_owned()).or_default();
            id.clone_into(&mut run.id);
            run.active_ms = run.active_ms.max(file.modified_ms);
            run.names.push(file.name);
        }
    }
    Ok(runs.into_values().collect())
}

fn header_name(id: &str) -> String {
    format!("{id}-run.json")
}

impl Header {
    pub(super) fn write(&self, place: &Place) -> Result<()> {
        place.put(Folder::Runs, &header_name(&self.id), sealed::encode(self).into())
    }
}

impl Entry {
    /// Writes the entry, and replaces the earlier entry of its segment.
    pub(super) fn write(&self, place: &Place, id: &str) -> Result<()> {
        let namespace = sealed::sha256(self.namespace.as_bytes());
        let name = format!("{id}-{}-{}.json", &namespace[..16], self.segment.from);
        place.put(Folder::Runs, &name, sealed::encode(self).into())
    }
}

impl Run {
    pub(super) fn header(&self, place: &Place) -> Result<Option<Header>> {
        let header: Option<Header> = read(place, &header_name(&self.id))?;
        Ok(header.filter(|header| header.id == self.id))
    }

    pub(super) fn entries(&self, place: &Place) -> Result<Vec<Entry>> {
        self.names.iter().filter_map(|name| read(place, name).transpose()).collect()
    }

    pub(super) fn remove(&self, place: &Place) -> Result<()> {
        self.names.iter().try_for_each(|name| place.delete(Folder::Runs, name))
    }
}

fn read<T: DeserializeOwned>(place: &Place, name: &str) -> Result<Option<T>> {
    Ok(place.get(Folder::Runs, name)?.and_then(|file| sealed::decode(&file)))
}
