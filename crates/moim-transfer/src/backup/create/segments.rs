//! Copies a namespace into data files, one segment after the other.
//!
//! Each segment comes from the first source that has it: the journal of the interrupted run, the
//! previous backup if the range has not changed, or the cluster.

use std::collections::{BTreeMap, BTreeSet};

use moim_api::client::PageRequest;
use moim_api::record::{Cursor, Record, SCRIPTS};

use super::unchanged::Observation;
use super::{CreateOptions, stored_sizes};
use crate::backup::data_file::{self, Builder, DataFile};
use crate::backup::database::Database;
use crate::backup::id;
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
    id: &'a str,
    base: Option<&'a Manifest>,
    base_files: BTreeSet<&'a str>,
    /// The usable entries of the interrupted run, by namespace and first partition.
    journal: BTreeMap<(String, u16), Entry>,
    /// The number of partitions of the cluster.
    partitions: u16,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        database: &'a dyn Database,
        place: &'a Place,
        options: &'a CreateOptions,
        job: &'a Job,
        id: &'a str,
    ) -> Self {
        let (base_files, journal) = (BTreeSet::new(), BTreeMap::new());
        Self { database, place, options, job, id, base: None, base_files, journal, partitions: 0 }
    }

    /// Sets the previous backup, and the journal's entries if the run was interrupted.
    pub(super) fn continue_from(
        &mut self,
        base: Option<&'a Manifest>,
        entries: Vec<Entry>,
    ) -> Result<()> {
        self.base = base;
        self.base_files =
            base.into_iter().flat_map(Manifest::files).map(|it| &*it.sha256).collect();
        let sizes = if entries.is_empty() { BTreeMap::new() } else { stored_sizes(self.place)? };
        for mut entry in entries {
            if entry.segment.incomplete && !self.options.allow_incomplete {
                continue;
            }
            // The run may have ended between naming a file and uploading it.
            let files = &mut entry.segment.files;
            if let Some(at) = files.iter().position(|it| sizes.get(&it.sha256) != Some(&it.bytes)) {
                entry.next = Some(files[at].from.clone());
                files.truncate(at);
            }
            self.journal.insert((entry.namespace.clone(), entry.segment.from), entry);
        }
        Ok(())
    }

    pub(super) fn is_in_base(&self, sha256: &str) -> bool {
        self.base_files.contains(sha256)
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
        let whole = self.database.fingerprint(namespace, None)?;
        self.partitions = whole.partitions;
        // All owners agree that the namespace is empty, and no node has a hint for it.
        if whole.values == 0 && whole.fingerprint.is_some() {
            let (to, complete_for_w) = (whole.partitions, whole.complete_for_w);
            return Ok(vec![Segment { to, complete_for_w, ..Segment::default() }]);
        }
        // Widths are powers of two, so the borders of successive backups mostly coincide.
        let count = (whole.values / self.options.segment_keys).max(1).next_power_of_two();
        let width = u16::try_from(u64::from(whole.partitions) / count).unwrap_or(1).max(1);
        let mut segments = Vec::new();
        let mut from = 0;
        while from < whole.partitions {
            self.job.interrupt.check()?;
            let to = (from / width + 1).saturating_mul(width).min(whole.partitions);
            let segment = match self.journal.remove(&(namespace.to_owned(), from)) {
                Some(Entry { segment, next: None, .. }) => segment,
                Some(entry) => self.read(entry, None)?,
                None => self.copy_segment(namespace, from, to)?,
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

    fn copy_segment(&self, namespace: &str, from: u16, to: u16) -> Result<Segment> {
        if let Some(segment) = self.reuse(namespace, from)? {
            let entry = Entry { namespace: namespace.to_owned(), segment, next: None };
            if !entry.segment.files.is_empty() {
                entry.write(self.place, self.id)?;
            }
            return Ok(entry.segment);
        }
        let began_ms = id::now_ms();
        let before = self.database.fingerprint(namespace, Some(from..to))?;
        let segment = Segment { from, to, ..Segment::default() };
        let next = Some(Cursor::start_of(from).to_string());
        let entry = Entry { namespace: namespace.to_owned(), segment, next };
        self.read(entry, Some(Observation::new(before, began_ms)))
    }

    /// Returns the previous backup's segment at this partition, if its range has not changed and its
    /// files are undamaged.
    fn reuse(&self, namespace: &str, from: u16) -> Result<Option<Segment>> {
        let saved = self.base.and_then(|base| base.namespace(namespace));
        let old = saved.and_then(|saved| saved.segments.iter().find(|old| old.from == from));
        let Some(old) = old.filter(|old| old.fingerprint.is_some()) else { return Ok(None) };
        let now = self.database.fingerprint(namespace, Some(from..old.to))?;
        if now.fingerprint != old.fingerprint {
            return Ok(None);
        }
        for file in &old.files {
            if let Err(error) = file.fetch(self.place)? {
                self.job.progress.note(&format!("warning: {error}; reading its keys again"));
                return Ok(None);
            }
            self.job.advance(file.keys, file.bytes)?;
        }
        Ok(Some(Segment { complete_for_w: now.complete_for_w, ..old.clone() }))
    }

    /// Reads the rest of a segment from the cluster. A segment that an earlier run has begun has no
    /// observation, and gets no fingerprint.
    fn read(&self, mut entry: Entry, mut observation: Option<Observation>) -> Result<Segment> {
        entry.segment.fingerprint = None;
        while let Some(from) = entry.next.take() {
            let cursor = from
                .parse()
                .ok()
                .ok_or_else(|| Error::failed("the journal has an invalid cursor"))?;
            let (builder, next) = self.read_file(&mut entry, cursor, &mut observation)?;
            entry.next = next.map(|cursor| cursor.to_string());
            let before = observation.as_ref().and_then(Observation::fingerprint);
            if next.is_none() && before.is_some() && !entry.segment.incomplete {
                let range = entry.segment.from..entry.segment.to;
                let after = self.database.fingerprint(&entry.namespace, Some(range))?.fingerprint;
                entry.segment.fingerprint = after.filter(|after| Some(after.as_str()) == before);
            }
            if builder.keys > 0 {
                self.upload(&mut entry, builder, from)?;
            }
        }
        Ok(entry.segment)
    }

    /// Reads pages until they fill a file or the segment ends. Returns them with the next cursor.
    fn read_file(
        &self,
        Entry { namespace, segment, .. }: &mut Entry,
        from: Cursor,
        observation: &mut Option<Observation>,
    ) -> Result<(Builder, Option<Cursor>)> {
        let (mut builder, mut next) = (Builder::default(), Some(from));
        while let Some(from) = next.filter(|_| builder.record_bytes < self.options.file_bytes) {
            self.job.progress.set_position(from.partition.into(), self.partitions.into());
            let request = PageRequest {
                from,
                to_partition: Some(segment.to),
                allow_incomplete: self.options.allow_incomplete,
                ..PageRequest::default()
            };
            let page = self.database.read_page(namespace, &request)?;
            segment.complete_for_w = segment.complete_for_w.max(page.complete_for_w);
            segment.incomplete |= page.is_incomplete;
            for record in &page.records {
                builder.add(record);
                if let Some(observation) = observation {
                    observation.add(record);
                }
            }
            let bytes: usize = page.records.iter().map(Record::bytes).sum();
            self.job.advance(page.records.len() as u64, bytes as u64)?;
            next = page.next;
        }
        Ok((builder, next))
    }

    /// Adds a file to the segment and to the journal, and then uploads it.
    fn upload(&self, entry: &mut Entry, builder: Builder, from: String) -> Result<()> {
        let keys = builder.keys;
        let mut content = builder.finish();
        let mut name = sha256(&content);
        // A prune may be about to remove an old file with this name, unless the base names it.
        if !self.is_in_base(&name) && self.place.exists(Folder::Data, &name)? {
            data_file::make_unique(&mut content);
            name = sha256(&content);
        }
        let bytes = content.len() as u64;
        entry.segment.files.push(DataFile { sha256: name.clone(), bytes, keys, from });
        entry.write(self.place, self.id)?;
        self.place.put(Folder::Data, &name, content.into())
    }
}
