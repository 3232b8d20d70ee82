//! Copies a namespace into data files, one segment after the other.
//!
//! Each segment comes from the first source that has its current keys: the journal of an interrupted
//! run, the previous backup, or the cluster.

use std::collections::{BTreeMap, BTreeSet};

use moim_api::client::PageRequest;
use moim_api::document::Fingerprint;
use moim_api::record::{Cursor, KeyRecord, Part, SCRIPTS};

use super::CreateOptions;
use super::start::Start;
use crate::backup::data_file::{self, Builder, DataFile};
use crate::backup::database::Database;
use crate::backup::journal::Entry;
use crate::backup::manifest::{Manifest, Segment};
use crate::backup::place::{Folder, Place};
use crate::backup::sealed::sha256;
use crate::{Error, ErrorKind, Job, Result};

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
    /// Summaries of whole namespaces, from this run.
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
    pub(super) fn copy(&mut self, namespace: &str) -> Result<Vec<Segment>> {
        let name = match namespace {
            SCRIPTS => "the scripts".to_owned(),
            _ => format!("namespace {namespace}"),
        };
        self.job.progress.begin(format!("backing up {name}"));
        self.copy_segments(namespace).map_err(|error| match error.kind() {
            ErrorKind::Interrupted => error,
            _ => error.context(format!("cannot back up {name}")),
        })
    }

    fn copy_segments(&mut self, namespace: &str) -> Result<Vec<Segment>> {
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
            let segment = if let Some(entry) = self.resume(namespace, from)? {
                self.read(entry)?
            } else if let Some(segment) = self.reuse(namespace, from)? {
                segment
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
    fn resume(&self, namespace: &str, from: u16) -> Result<Option<Entry>> {
        let Some(&entry) = self.inherited.get(&(namespace, from)) else { return Ok(None) };
        let segment = &entry.segment;
        if segment.incomplete && !self.options.allow_incomplete {
            return Ok(None);
        }
        let is_current = segment.fingerprint.is_some()
            && self.fingerprint(namespace, segment)?.fingerprint == segment.fingerprint;
        let mut entry = entry.clone();
        entry.segment.fingerprint.take_if(|_| entry.next.is_some() && !self.start.has_cut);
        let is_usable = is_current || self.options.allow_stale;
        Ok((is_usable && self.are_undamaged(&segment.files)?).then_some(entry))
    }

    /// Returns the previous backup's segment at this partition, if its range has not changed and its
    /// files are undamaged.
    fn reuse(&self, namespace: &str, from: u16) -> Result<Option<Segment>> {
        let saved = self.start.base.as_ref().and_then(|base| base.namespace(namespace));
        let old = saved.and_then(|saved| saved.segments.iter().find(|old| old.from == from));
        let Some(old) = old.filter(|old| old.fingerprint.is_some()) else { return Ok(None) };
        let now = self.fingerprint(namespace, old)?;
        if now.fingerprint != old.fingerprint || !self.are_undamaged(&old.files)? {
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
        let range = self.database.fingerprint(namespace, Some(from..to))?;
        if let Some(empty) = empty_segment(&range, from, to) {
            return Ok(Entry::finished(namespace, empty));
        }
        let fingerprint = range.fingerprint.filter(|_| self.start.has_cut);
        Ok(Entry {
            next: Some(Cursor::start_of(from).to_string()),
            ..Entry::finished(namespace, Segment { from, to, fingerprint, ..Segment::default() })
        })
    }

    /// Reads the rest of a segment from the cluster.
    fn read(&self, mut entry: Entry) -> Result<Segment> {
        while let Some(from) = entry.next.clone() {
            let builder = self.read_file(&mut entry)?;
            self.upload(&mut entry, builder, from)?;
        }
        Ok(entry.segment)
    }

    /// Reads pages until they fill a file or the segment ends, and moves the entry's cursor on.
    fn read_file(&self, entry: &mut Entry) -> Result<Builder> {
        let mut builder = Builder::default();
        while let Some(from) = &entry.next
            && builder.record_bytes < self.options.file_bytes
            && entry.open_files == 0
        {
            let from: Option<Cursor> = from.parse().ok();
            let from = from.ok_or_else(|| Error::failed("the journal has an invalid cursor"))?;
            self.job.progress.set_position(from.partition.into(), self.partitions.into());
            let request = PageRequest {
                from,
                to_partition: Some(entry.segment.to),
                allow_incomplete: self.options.allow_incomplete,
                accepts_parts: true,
                ..PageRequest::default()
            };
            let page = self.database.read_page(&entry.namespace, &request)?;
            entry.segment.complete_for_w = entry.segment.complete_for_w.max(page.complete_for_w);
            entry.segment.incomplete |= page.is_incomplete;
            for record in &page.records {
                builder.add(record);
                self.read_parts(entry, &mut builder, record)?;
            }
            entry.next = page.next.map(|cursor| cursor.to_string());
            let bytes: usize = page.records.iter().map(KeyRecord::bytes).sum();
            self.job.advance(page.records.len() as u64, bytes as u64)?;
        }
        Ok(builder)
    }

    /// Reads the parts that follow a record, and uploads each file that they fill.
    fn read_parts(
        &self,
        entry: &mut Entry,
        builder: &mut Builder,
        first: &KeyRecord,
    ) -> Result<()> {
        let mut part = first.part;
        while let Some(next) = part.and_then(Part::next) {
            if builder.record_bytes >= self.options.file_bytes {
                let from = entry.next.clone().unwrap_or_default();
                entry.is_within_key = true;
                self.upload(entry, std::mem::take(builder), from)?;
                (entry.is_within_key, entry.open_files) = (false, entry.open_files + 1);
            }
            let record = self.database.read_part(&entry.namespace, next)?;
            builder.add(&record);
            self.job.advance(0, record.bytes() as u64)?;
            part = record.part;
        }
        Ok(())
    }

    /// Adds a file to the segment and to the journal, and then uploads it.
    fn upload(&self, entry: &mut Entry, builder: Builder, from: String) -> Result<()> {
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
            entry.segment.files.push(DataFile { from, is_patch: false, has_parts, ..same.clone() });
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
            is_patch: false,
            has_parts,
        };
        entry.segment.files.push(file);
        self.start.journal.append(entry, known_files)?;
        self.place.put(Folder::Data, &name, bytes.into())
    }
}

/// Returns a segment without files if all owners agree that the range is empty, and no node has a
/// hint for it.
fn empty_segment(range: &Fingerprint, from: u16, to: u16) -> Option<Segment> {
    let segment = Segment { from, to, complete_for_w: range.complete_for_w, ..Segment::default() };
    range.is_empty().then_some(segment)
}
