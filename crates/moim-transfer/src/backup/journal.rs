//! The journal of a backup that is not finished.
//!
//! Each run of `create` has its own id and its own journal. The journal keeps `prune` from removing
//! the run's files, and it lets a later run take them over. It has a header, and an entry for each
//! step. An entry names a file before the file is uploaded. No file of a journal is ever replaced.

use std::cell::Cell;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::data_file::Sizes;
use super::manifest::{Scope, Segment};
use super::place::{Folder, Place};
use super::{id, sealed};
use crate::{Error, Result};

const HOUR_MS: u64 = 60 * 60 * 1_000;

/// A run takes over files only from a journal that has changed this recently.
const RESUME_WITHIN_MS: u64 = 12 * HOUR_MS;

/// A run gives up if it has not changed its journal for this long.
const IDLE_MS_MAX: u64 = 24 * HOUR_MS;

/// `prune` removes a journal that has not changed for this long. Its run has given up by then.
const ABANDONED_AFTER_MS: u64 = 2 * IDLE_MS_MAX;

/// The end of a header's name.
const HEADER: &str = "-start.json";

/// The end of the name of a header that release 3 wrote. Release 3 continues such a journal under
/// the same id, so new journals must not use this name.
const SHARED_HEADER: &str = "-run.json";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) id: String,
    pub(super) scope: Scope,
    pub(super) started_ms: u64,
    /// The earlier backup whose files this one may reuse.
    pub(super) base: Option<String>,
    /// The public keys for which the files are encrypted.
    #[serde(default)]
    pub(super) recipients: Vec<String>,
    /// The entries that this run has taken over from another run.
    #[serde(default)]
    pub(super) inherited: Vec<Entry>,
    /// The start time of the oldest run from which those entries may come.
    #[serde(default)]
    pub(super) inherited_since_ms: Option<u64>,
}

/// The state of a segment after a step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) namespace: String,
    pub(super) segment: Segment,
    /// The cursor at which the segment continues, or `None` if it is finished.
    pub(super) next: Option<String>,
    /// A stored entry omits the files of earlier steps. This is the last file that it omits.
    #[serde(default)]
    pub(super) after_file: Option<String>,
    /// Whether the last file ends among the parts of a key. A later run cannot continue there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_within_key: bool,
    /// The number of such files since the last step at which a run can continue.
    #[serde(skip)]
    pub(super) open_files: usize,
}

impl Entry {
    pub(super) fn finished(namespace: &str, segment: Segment) -> Self {
        let namespace = namespace.to_owned();
        Self {
            namespace,
            segment,
            next: None,
            after_file: None,
            is_within_key: false,
            open_files: 0,
        }
    }
}

/// The journal that this run writes.
pub(super) struct Journal<'a> {
    place: &'a Place,
    id: String,
    steps: Cell<u64>,
    /// When the last write began, in Unix milliseconds.
    active_ms: Cell<u64>,
}

impl<'a> Journal<'a> {
    pub(super) fn begin(place: &'a Place, header: &Header) -> Result<Self> {
        let active_ms = Cell::new(place.now_ms());
        place.put(
            Folder::Runs,
            &format!("{}{HEADER}", header.id),
            sealed::encode(header).into(),
        )?;
        Ok(Self { place, id: header.id.clone(), steps: Cell::new(0), active_ms })
    }

    /// Records a step. Earlier steps have recorded the first `known_files` files of the segment.
    pub(super) fn append(&self, entry: &Entry, known_files: usize) -> Result<()> {
        let mut step = entry.clone();
        step.after_file = step.segment.files.drain(..known_files).next_back().map(|it| it.sha256);
        self.write(sealed::encode(&step))
    }

    /// Shows that the run is active while it only reads files.
    pub(super) fn keep_alive(&self) -> Result<()> {
        let is_due = self.place.now_ms().saturating_sub(self.active_ms.get()) >= HOUR_MS;
        if is_due { self.write(sealed::encode(&"active")) } else { Ok(()) }
    }

    fn write(&self, content: Vec<u8>) -> Result<()> {
        let now_ms = self.place.now_ms();
        self.check_active()?;
        self.active_ms.set(now_ms);
        let name = format!("{}-{:010}.json", self.id, self.steps.replace(self.steps.get() + 1));
        self.place.put(Folder::Runs, &name, content.into())
    }

    /// Fails if the run was suspended for so long that a prune may be removing its files.
    pub(super) fn check_active(&self) -> Result<()> {
        if self.place.now_ms().saturating_sub(self.active_ms.get()) < IDLE_MS_MAX {
            return Ok(());
        }
        Err(Error::failed("the backup has made no progress for a day, so its files may be gone"))
    }

    pub(super) fn remove(&self) -> Result<()> {
        let all = runs(self.place)?;
        all.iter().filter(|run| run.id == self.id).try_for_each(|run| run.remove(self.place))
    }
}

/// The files of one journal.
#[derive(Debug, Default)]
pub(super) struct Run {
    pub(super) id: String,
    /// When the run began and when each file was written, in Unix milliseconds and sorted.
    times_ms: Vec<u64>,
    /// Whether the journal had not changed for two days when it was listed.
    pub(super) is_abandoned: bool,
    header: Option<String>,
    /// The names of the entries, oldest first.
    entries: Vec<String>,
}

/// The contents of a journal. Damaged files are left out.
#[derive(Debug, Default)]
pub(super) struct Steps {
    pub(super) header: Option<Header>,
    /// The inherited entries, and then the run's own.
    pub(super) entries: Vec<Entry>,
}

/// The journals in a place, oldest first.
pub(super) fn runs(place: &Place) -> Result<Vec<Run>> {
    let (mut runs, now_ms) = (BTreeMap::<String, Run>::new(), place.now_ms());
    for file in place.list(Folder::Runs)? {
        let Some((id, _)) = file.name.split_once('-') else { continue };
        if id::parse(id).is_some() {
            let run = runs.entry(id.to_owned()).or_default();
            id.clone_into(&mut run.id);
            run.times_ms.push(file.modified_ms);
            if file.name.ends_with(HEADER) || file.name.ends_with(SHARED_HEADER) {
                run.header = Some(file.name);
            } else {
                run.entries.push(file.name);
            }
        }
    }
    for run in runs.values_mut() {
        run.is_abandoned =
            run.times_ms.iter().all(|ms| now_ms.saturating_sub(*ms) > ABANDONED_AFTER_MS);
        run.times_ms.extend(id::parse(&run.id).map(|began_us| now_ms.min(began_us / 1_000)));
        run.times_ms.sort_unstable();
    }
    Ok(runs.into_values().collect())
}

impl Run {
    /// Whether another run may take over this run's files. After a long pause in the journal, a prune
    /// may be removing them.
    pub(super) fn is_resumable(&self, place: &Place) -> bool {
        let is_recent = |ms: &u64| place.now_ms().saturating_sub(*ms) < RESUME_WITHIN_MS;
        self.header.as_ref().is_some_and(|name| name.ends_with(HEADER))
            && self.times_ms.last().is_some_and(is_recent)
            && self.times_ms.windows(2).all(|pair| pair[1] - pair[0] < IDLE_MS_MAX)
    }

    pub(super) fn header(&self, place: &Place) -> Result<Option<Header>> {
        let Some(name) = &self.header else { return Ok(None) };
        Ok(place.get(Folder::Runs, name)?.and_then(|file| sealed::decode(&file)))
    }

    /// Reads the journal. Returns `None` if one of its files was removed since the listing.
    pub(super) fn read(&self, place: &Place) -> Result<Option<Steps>> {
        let mut steps = Steps::default();
        if let Some(name) = &self.header {
            let Some(file) = place.get(Folder::Runs, name)? else { return Ok(None) };
            steps.header = sealed::decode(&file);
            steps.entries.extend(steps.header.iter_mut().flat_map(|it| it.inherited.drain(..)));
        }
        for name in &self.entries {
            let Some(file) = place.get(Folder::Runs, name)? else { return Ok(None) };
            steps.entries.extend(sealed::decode::<Entry>(&file));
        }
        Ok(Some(steps))
    }

    /// Removes the header first, so that no run continues from a part of the journal.
    pub(super) fn remove(&self, place: &Place) -> Result<()> {
        self.header.iter().chain(&self.entries).try_for_each(|it| place.delete(Folder::Runs, it))
    }
}

impl Steps {
    /// Returns the last state of each segment whose files were all uploaded.
    pub(super) fn segments(self, stored: &Sizes) -> Vec<Entry> {
        let mut segments = BTreeMap::<(String, u16), Entry>::new();
        for mut entry in self.entries {
            let key = (entry.namespace.clone(), entry.segment.from);
            if entry.is_within_key {
                continue;
            }
            if let Some(last) = entry.after_file.take() {
                let earlier = segments.get(&key).map_or(&[][..], |it| &it.segment.files);
                if earlier.last().is_none_or(|file| file.sha256 != last) {
                    continue;
                }
                entry.segment.files = [earlier, &entry.segment.files].concat();
            }
            if entry.segment.files.iter().all(|file| stored.has(file) && !file.is_patch) {
                segments.insert(key, entry);
            }
        }
        segments.into_values().collect()
    }
}
