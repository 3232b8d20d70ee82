//! Copies a namespace into data files, one segment after the other.
//!
//! Each segment comes from the first source that has its current keys: the journal of an interrupted
//! run, the previous backup, or the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use moim_api::client::PageRequest;
use moim_api::document::Fingerprint;
use moim_api::record::{Cursor, KeyRecord, Part, SCRIPTS};
use moim_core::backup::Choice;

use super::CreateOptions;
use super::snapshot::Snapshot;
use super::start::Start;
use super::unchanged::{Observation, survey};
use crate::backup::data_file::{self, Builder, DataFile};
use crate::backup::database::Database;
use crate::backup::journal::Entry;
use crate::backup::manifest::{Manifest, Segment};
use crate::backup::place::{Folder, Place};
use crate::backup::sealed::sha256;
use crate::{Error, ErrorKind, Job, Result};

/// How often a consistent segment is read if the logs of its groups do not reach back far enough.
const SNAPSHOT_ATTEMPTS: usize = 3;

pub(super) struct Copier<'a> {
    database: &'a dyn Database,
    place: &'a Place,
    options: &'a CreateOptions,
    job: &'a Job,
    start: &'a Start<'a>,
    base_names: BTreeSet<&'a str>,
    /// The files of the previous backup, by the checksum of their records.
    base_contents: BTreeMap<&'a str, &'a DataFile>,
    /// The inherited entries, by namespace and first partition.
    inherited: BTreeMap<(&'a str, u16), &'a Entry>,
    /// The number of partitions of the cluster.
    partitions: u16,
    /// Summaries of whole namespaces, from after the start of this run.
    prefetched: BTreeMap<String, Fingerprint>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        database: &'a dyn Database,
        place: &'a Place,
        options: &'a CreateOptions,
        job: &'a Job,
        start: &'a Start<'a>,
    ) -> Self {
        let base_files = || start.base.iter().flat_map(Manifest::files);
        let inherited = start.header.inherited.iter();
        Self {
            database,
            place,
            options,
            job,
            start,
            base_names: base_files().map(|file| &*file.sha256).collect(),
            base_contents: base_files()
                .filter_map(|it| Some((it.content.as_deref()?, it)))
                .collect(),
            inherited: inherited.map(|it| ((&*it.namespace, it.segment.from), it)).collect(),
            partitions: 0,
            prefetched: BTreeMap::new(),
        }
    }

    pub(super) fn prefetch(&mut self, namespaces: &[String]) {
        self.prefetched = self.database.prefetch_fingerprints(namespaces);
    }

    pub(super) fn is_in_base(&self, file: &DataFile) -> bool {
        self.base_names.contains(&*file.sha256)
    }

    /// Copies a namespace, or the scripts.
    pub(super) fn copy(&mut self, namespace: &str, is_consistent: bool) -> Result<Vec<Segment>> {
        let name = match namespace {
            SCRIPTS => "the scripts".to_owned(),
            _ => format!("namespace {namespace}"),
        };
        self.job.progress.begin(format!("backing up {name}"));
        self.copy_segments(namespace, is_consistent).map_err(|error| match error.kind() {
            ErrorKind::Interrupted => error,
            _ => error.context(format!("cannot back up {name}")),
        })
    }

    fn copy_segments(&mut self, namespace: &str, is_consistent: bool) -> Result<Vec<Segment>> {
        let prefetched = self.prefetched.remove(namespace);
        let whole = prefetched.map_or_else(|| self.database.fingerprint(namespace, None), Ok)?;
        self.partitions = whole.partitions;
        if let Some(empty) = empty_segment(&whole, 0, whole.partitions) {
            return Ok(vec![empty]);
        }
        // Widths are powers of two, so the borders of successive backups mostly coincide.
        let count = (whole.values / self.options.segment_keys).max(1).next_power_of_two();
        let width = u16::try_from(u64::from(whole.partitions) / count).unwrap_or(1).max(1);
        let mut segments = Vec::new();
        let mut from = 0;
        while from < whole.partitions {
            self.job.interrupt.check()?;
            let to = (from / width + 1).saturating_mul(width).min(whole.partitions);
            let segment = if let Some(entry) = self.resume(namespace, from, is_consistent)? {
                self.read(entry)?
            } else if let Some(segment) = self.reuse(namespace, from)? {
                segment
            } else if is_consistent {
                self.read_snapshot(namespace, from, to)?
            } else {
                self.read(self.observe(namespace, from, to)?)?
            };
            if segment.to <= from {
                return Err(Error::failed(
                    "the journal or the previous manifest has an empty segment",
                ));
            }
            from = segment.to;
            self.job.progress.set_position(from.into(), whole.partitions.into());
            segments.push(segment);
        }
        Ok(segments)
    }

    /// Returns the inherited entry at this partition, if its keys are still current and its files
    /// are undamaged.
    fn resume(&self, namespace: &str, from: u16, is_consistent: bool) -> Result<Option<Entry>> {
        let Some(&entry) = self.inherited.get(&(namespace, from)) else { return Ok(None) };
        let segment = &entry.segment;
        // The journal does not have the log positions that an unfinished snapshot needs.
        if (is_consistent && entry.next.is_some())
            || (segment.incomplete && !self.options.allow_incomplete)
        {
            return Ok(None);
        }
        if !self.options.allow_stale {
            let saved = match entry.next {
                None => segment.fingerprint.as_deref(),
                Some(_) => entry.observation.as_ref().and_then(|it| it.read().fingerprint_so_far()),
            };
            if saved.is_none()
                || survey(&self.fingerprint(namespace, segment)?).choose(saved) != Choice::Reuse
            {
                return Ok(None);
            }
        }
        Ok(self.are_undamaged(&segment.files)?.then(|| entry.clone()))
    }

    /// Returns the previous backup's segment at this partition, if its range has not changed and its
    /// files are undamaged.
    fn reuse(&self, namespace: &str, from: u16) -> Result<Option<Segment>> {
        let saved = self.start.base.as_ref().and_then(|base| base.namespace(namespace));
        let old = saved.and_then(|saved| saved.segments.iter().find(|old| old.from == from));
        let Some(old) = old.filter(|old| old.fingerprint.is_some()) else { return Ok(None) };
        let now = self.fingerprint(namespace, old)?;
        if survey(&now).choose(old.fingerprint.as_deref()) != Choice::Reuse
            || !self.are_undamaged(&old.files)?
        {
            return Ok(None);
        }
        let segment = Segment { complete_for_w: now.complete_for_w, ..old.clone() };
        let entry = Entry::finished(namespace, segment);
        if !entry.segment.files.is_empty() {
            self.start.journal.append(&entry, 0)?;
        }
        Ok(Some(entry.segment))
    }

    fn fingerprint(&self, namespace: &str, segment: &Segment) -> Result<Fingerprint> {
        self.database.fingerprint(namespace, Some(segment.from..segment.to))
    }

    fn are_undamaged(&self, files: &[DataFile]) -> Result<bool> {
        for file in files {
            self.start.journal.keep_alive()?;
            if let Err(error) = file.fetch(self.place)? {
                self.job.progress.note(&format!("warning: {error}; reading its keys again"));
                return Ok(false);
            }
            self.job.advance(file.keys, file.bytes)?;
        }
        Ok(true)
    }

    /// Returns the entry with which the reading of a range begins.
    fn observe(&self, namespace: &str, from: u16, to: u16) -> Result<Entry> {
        let began_ms = self.place.now_ms();
        let before = self.database.fingerprint(namespace, Some(from..to))?;
        if let Some(empty) = empty_segment(&before, from, to) {
            return Ok(Entry::finished(namespace, empty));
        }
        // No page reports the coverage of the groups that are skipped.
        let complete_for_w = if before.occupied.is_some() { before.complete_for_w } else { 0 };
        Ok(Entry {
            next: Some(Cursor::start_of(from).to_string()),
            observation: Some(Observation::new(before, began_ms)),
            ..Entry::finished(namespace, Segment { from, to, complete_for_w, ..Segment::default() })
        })
    }

    /// Reads the rest of a segment from the cluster.
    fn read(&self, mut entry: Entry) -> Result<Segment> {
        while let Some(from) = entry.next.clone() {
            let builder = self.read_file(&mut entry, |_, _| Ok(()))?;
            if entry.next.is_none() {
                self.set_fingerprint(&mut entry)?;
            }
            self.upload(&mut entry, builder, from, false)?;
        }
        Ok(entry.segment)
    }

    /// Reads a range of a consistent namespace, and the writes that arrive meanwhile.
    fn read_snapshot(&self, namespace: &str, from: u16, to: u16) -> Result<Segment> {
        let mut attempts_left = SNAPSHOT_ATTEMPTS;
        loop {
            attempts_left -= 1;
            let mut entry = self.observe(namespace, from, to)?;
            let Some(start) = entry.next.clone() else { return Ok(entry.segment) };
            let groups: Vec<_> = ranges_to_read(&entry).into_iter().flatten().collect();
            let mut snapshot =
                Snapshot::begin(self.database, namespace, &groups, self.options, self.job)?;
            // The journal must not show the segment as finished before its last patch.
            let upload = |entry: &mut Entry, builder, from, is_patch| {
                let next = entry.next.replace(start.clone());
                self.upload(entry, builder, from, is_patch)?;
                entry.next = next;
                Ok(())
            };
            let patch = |entry: &mut Entry, builder| upload(entry, builder, start.clone(), true);
            let gives_up = |snapshot: &Snapshot<'_>| snapshot.has_gap() && attempts_left > 0;
            while let Some(from) = entry.next.clone().filter(|_| !gives_up(&snapshot)) {
                let builder = self.read_file(&mut entry, |entry, page| {
                    snapshot.follow(page, &mut |builder| patch(entry, builder))
                })?;
                upload(&mut entry, builder, from, false)?;
            }
            if !gives_up(&snapshot) {
                snapshot.end(&mut |builder| patch(&mut entry, builder))?;
            }
            if gives_up(&snapshot) {
                continue;
            }
            snapshot.finish(&mut |builder| patch(&mut entry, builder))?;
            // Release 3 ignores `is_patch`, and restores the files in this order.
            entry.segment.files.sort_by_key(|file| file.is_patch);
            snapshot.describe(&mut entry.segment);
            self.set_fingerprint(&mut entry)?;
            self.start.journal.append(&entry, 0)?;
            return Ok(entry.segment);
        }
    }

    /// Gives a finished segment its fingerprint, if the range did not change while it was read.
    fn set_fingerprint(&self, entry: &mut Entry) -> Result<()> {
        let before = entry.observation.as_ref().and_then(|it| it.read().fingerprint());
        let segment = &entry.segment;
        if before.is_some() && !segment.incomplete && !segment.files.iter().any(|it| it.is_patch) {
            let after = self.fingerprint(&entry.namespace, segment)?.fingerprint;
            entry.segment.fingerprint = after.filter(|after| Some(after.as_str()) == before);
        }
        Ok(())
    }

    /// Reads pages until they fill a file or the segment ends, and moves the entry's cursor on. `after_page` gets the records
    /// of each page. It is also called without records after each part of a very large key.
    fn read_file(
        &self,
        entry: &mut Entry,
        mut after_page: impl FnMut(&mut Entry, &[KeyRecord]) -> Result<()>,
    ) -> Result<Builder> {
        let mut builder = Builder::default();
        while let Some(from) = &entry.next
            && builder.record_bytes < self.options.file_bytes
            && entry.open_files == 0
        {
            let from: Option<Cursor> = from.parse().ok();
            let from = from.ok_or_else(|| Error::failed("the journal has an invalid cursor"))?;
            self.job.progress.set_position(from.partition.into(), self.partitions.into());
            let mut ranges = ranges_to_read(entry).into_iter().filter(|it| it.end > from.partition);
            let Some(range) = ranges.next() else {
                entry.next = None;
                break;
            };
            let request = PageRequest {
                from: from.max(Cursor::start_of(range.start)),
                to_partition: Some(range.end),
                allow_incomplete: self.options.allow_incomplete,
                accepts_parts: true,
                ..PageRequest::default()
            };
            let page = self.database.read_page(&entry.namespace, &request)?;
            entry.segment.complete_for_w = entry.segment.complete_for_w.max(page.complete_for_w);
            entry.segment.incomplete |= page.is_incomplete;

            for record in &page.records {
                builder.add(record);
                self.read_parts(entry, &mut builder, record, &mut after_page)?;
                if let Some(observation) = &mut entry.observation {
                    observation.add(record);
                }
            }
            let next = page.next.or_else(|| ranges.next().map(|it| Cursor::start_of(it.start)));
            entry.next = next.map(|cursor| cursor.to_string());
            let bytes: usize = page.records.iter().map(KeyRecord::bytes).sum();
            self.job.advance(page.records.len() as u64, bytes as u64)?;
            after_page(entry, &page.records)?;
        }
        Ok(builder)
    }

    /// Reads the parts that follow a record, and uploads each file that they fill.
    fn read_parts(
        &self,
        entry: &mut Entry,
        builder: &mut Builder,
        first: &KeyRecord,
        after_part: &mut impl FnMut(&mut Entry, &[KeyRecord]) -> Result<()>,
    ) -> Result<()> {
        let mut part = first.part;
        while let Some(next) = part.and_then(Part::next) {
            if builder.record_bytes >= self.options.file_bytes {
                let from = entry.next.clone().unwrap_or_default();
                entry.is_within_key = true;
                self.upload(entry, std::mem::take(builder), from, false)?;
                (entry.is_within_key, entry.open_files) = (false, entry.open_files + 1);
            }
            let record = self.database.read_part(&entry.namespace, next)?;
            builder.add(&record);
            self.job.advance(0, record.bytes() as u64)?;
            part = record.part;
            after_part(entry, &[])?;
        }
        Ok(())
    }

    /// Adds a file to the segment and to the journal, and then uploads it.
    fn upload(
        &self,
        entry: &mut Entry,
        builder: Builder,
        from: String,
        is_patch: bool,
    ) -> Result<()> {
        // A later run ignores the steps within a key, so the next step repeats their files.
        let repeated = if entry.is_within_key { 0 } else { std::mem::take(&mut entry.open_files) };
        let (keys, known_files) = (builder.keys, entry.segment.files.len() - repeated);
        if builder.record_bytes == 0 {
            return Ok(());
        }
        let has_parts = builder.has_parts;
        let mut bytes = builder.finish();
        // The checksum of the plain records would let a reader of the manifest confirm a guess.
        let content = self.options.recipients.is_empty().then(|| sha256(&bytes));
        if let Some(&same) = content.as_ref().and_then(|it| self.base_contents.get(&**it))
            && same.fetch(self.place)?.is_ok()
        {
            entry.segment.files.push(DataFile { from, is_patch, has_parts, ..same.clone() });
            return self.start.journal.append(entry, known_files);
        }
        // A prune may be about to remove an older file with the same records.
        data_file::make_unique(&mut bytes);
        let bytes = self.options.recipients.encrypt(bytes)?;
        let name = sha256(&bytes);
        let size = bytes.len() as u64;
        let file = DataFile {
            sha256: name.clone(),
            bytes: size,
            keys,
            from,
            content,
            is_patch,
            has_parts,
        };
        entry.segment.files.push(file);
        self.start.journal.append(entry, known_files)?;
        self.place.put(Folder::Data, &name, bytes.into())
    }
}

/// The partitions of a segment without the consistent groups that were empty when its reading began. That state is their
/// snapshot, so they need no leader. A page must not read them, because it could have a part of a later transaction.
fn ranges_to_read(entry: &Entry) -> Vec<Range<u16>> {
    let whole = [[entry.segment.from, entry.segment.to]];
    let occupied = entry.observation.as_ref().and_then(Observation::occupied);
    occupied.unwrap_or(&whole).iter().map(|&[first, end]| first..end).collect()
}

/// Returns a segment without files if all owners agree that the range is empty, and no node has a
/// hint for it.
fn empty_segment(range: &Fingerprint, from: u16, to: u16) -> Option<Segment> {
    let segment = Segment { from, to, complete_for_w: range.complete_for_w, ..Segment::default() };
    (survey(range).choose(None) == Choice::Skip).then_some(segment)
}
