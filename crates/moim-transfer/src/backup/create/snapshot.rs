//! Makes the copy of each consistent group a snapshot of one position in its log.
//!
//! The pages of a group are read at different moments. So the backup notes the group's position
//! first. It then repeatedly asks for the current values of the keys that have changed since, and
//! saves them as patches. After the last page, it asks until the leader returns all remaining
//! changes at one position. The pages and the patches together are the group's state there.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use moim_api::client::GroupDelta;
use moim_api::document::{DeltaState, GroupPosition};
use moim_api::record::{Bytes, KeyRecord, Part};
use xxhash_rust::xxh3::xxh3_64;

use super::CreateOptions;
use crate::backup::data_file::Builder;
use crate::backup::database::Database;
use crate::backup::manifest::Segment;
use crate::{Error, Job, Result};

/// The most rounds in a row in which a group may be behind. Its clients then write faster than the
/// backup reads.
const ROUNDS_MAX: usize = 1_000;

/// The most final rounds in which the changed keys may be too large to be read at one position.
const TOO_LARGE_ROUNDS_MAX: usize = 5;

/// Uploads a patch file.
type Save<'a> = &'a mut dyn FnMut(Builder) -> Result<()>;

/// The groups of one segment.
pub(super) struct Snapshot<'a> {
    database: &'a dyn Database,
    namespace: &'a str,
    options: &'a CreateOptions,
    job: &'a Job,
    /// The position up to which the changes of each group are known, by partition.
    positions: BTreeMap<u16, String>,
    /// Whether every group can still become a snapshot.
    is_exact: bool,
    has_gap: bool,
    next_round: Instant,
    /// The patches that are not saved yet, and their size.
    patches: BTreeMap<Bytes, KeyRecord>,
    patch_bytes: usize,
    /// The hashes of the keys in the pages. They serve only to count the keys.
    paged: Vec<u64>,
    /// Whether each patched key exists, by its hash.
    patched: BTreeMap<u64, bool>,
}

impl<'a> Snapshot<'a> {
    /// Notes the position of each group in a range of partitions.
    pub(super) fn begin(
        database: &'a dyn Database,
        namespace: &'a str,
        partitions: Range<u16>,
        options: &'a CreateOptions,
        job: &'a Job,
    ) -> Result<Self> {
        let mut snapshot = Self {
            database,
            namespace,
            options,
            job,
            positions: BTreeMap::new(),
            is_exact: true,
            has_gap: false,
            next_round: Instant::now() + options.log_interval,
            patches: BTreeMap::new(),
            patch_bytes: 0,
            paged: Vec::new(),
            patched: BTreeMap::new(),
        };
        snapshot.round(&partitions.collect::<Vec<_>>(), &mut |_| Ok(()))?;
        Ok(snapshot)
    }

    /// Whether a log has dropped changes before the backup read them.
    pub(super) fn has_gap(&self) -> bool {
        self.has_gap
    }

    /// Notes the keys of a page. From time to time it reads the logs, because they are short.
    pub(super) fn follow(&mut self, page: &[KeyRecord], save: Save<'_>) -> Result<()> {
        self.paged.extend(page.iter().map(|record| xxh3_64(&record.key)));
        let began = Instant::now();
        if began >= self.next_round {
            self.catch_up(0, save)?;
            // The pages get at least half of the time.
            let interval = self.options.log_interval;
            let pause = if interval.is_zero() { interval } else { interval.max(began.elapsed()) };
            self.next_round = Instant::now() + pause;
        }
        Ok(())
    }

    /// Reads the last changes, and saves the remaining patches.
    pub(super) fn finish(&mut self, save: Save<'_>) -> Result<()> {
        self.is_exact &= self.catch_up(TOO_LARGE_ROUNDS_MAX, save)?;
        self.save(save)
    }

    /// Sets the number of keys of a finished segment, and whether it is a snapshot.
    pub(super) fn describe(&self, segment: &mut Segment) {
        let unchanged = self.paged.iter().filter(|hash| !self.patched.contains_key(hash));
        let patched = self.patched.values().filter(|exists| **exists);
        segment.keys = Some((unchanged.count() + patched.count()) as u64);
        segment.is_snapshot = self.is_exact;
    }

    /// Reads the changes until each group has returned all of them at one position. Returns whether
    /// that has happened.
    fn catch_up(&mut self, mut too_large_rounds: usize, save: Save<'_>) -> Result<bool> {
        let (mut groups, mut is_exact): (Vec<u16>, _) =
            (self.positions.keys().copied().collect(), true);
        for _ in 0..ROUNDS_MAX {
            if groups.is_empty() {
                return Ok(is_exact);
            }
            let states = self.round(&groups, save)?;
            let with = |wanted| states.iter().filter(move |it| it.1 == wanted).map(|it| it.0);
            groups = with(DeltaState::Behind).collect();
            if with(DeltaState::TooLarge).next().is_some() {
                if too_large_rounds == 0 {
                    is_exact = false;
                } else {
                    too_large_rounds -= 1;
                    groups.extend(with(DeltaState::TooLarge));
                }
            }
        }
        Ok(false)
    }

    /// Asks each of these groups once, and returns their states.
    fn round(&mut self, groups: &[u16], save: Save<'_>) -> Result<Vec<(u16, DeltaState)>> {
        let mut states = Vec::new();
        while let Some(rest) = groups.get(states.len()..).filter(|rest| !rest.is_empty()) {
            let position = |&partition: &u16| GroupPosition {
                partition,
                after: self.positions.get(&partition).cloned(),
            };
            let asked: Vec<_> = rest.iter().map(position).collect();
            let Some(deltas) = self.database.read_deltas(self.namespace, &asked)? else {
                self.is_exact = false;
                self.positions.clear();
                return Ok(Vec::new());
            };
            if deltas.is_empty() {
                return Err(Error::failed("the node has returned the changes of no group"));
            }
            for (&partition, delta) in rest.iter().zip(deltas) {
                states.push((partition, delta.state));
                self.add(partition, delta, save)?;
                if self.patch_bytes >= self.options.file_bytes {
                    self.save(save)?;
                }
            }
        }
        Ok(states)
    }

    fn add(&mut self, partition: u16, delta: GroupDelta, save: Save<'_>) -> Result<()> {
        if let Some(position) = delta.position {
            self.positions.insert(partition, position);
        } else {
            self.positions.remove(&partition);
        }
        if delta.state == DeltaState::Gone {
            (self.is_exact, self.has_gap) = (false, true);
        }
        let bytes: usize = delta.records.iter().map(KeyRecord::bytes).sum();
        self.patch_bytes += bytes;
        for record in delta.records {
            self.patched.insert(xxh3_64(&record.key), !record.versions.is_empty());
            if record.part.is_some() {
                let replaced = self.patches.remove(&record.key);
                self.patch_bytes -= record.bytes() + replaced.map_or(0, |record| record.bytes());
                self.save_parts(&record, save)?;
                continue;
            }
            // The map's key is a copy, so that it does not keep an old response in memory.
            let replaced = self.patches.insert(Bytes::copy_from_slice(&record.key), record);
            self.patch_bytes -= replaced.map_or(0, |record| record.bytes());
        }
        self.job.advance(0, bytes as u64)
    }

    /// Reads the remaining parts of a very large key, and saves all parts in files of their own.
    fn save_parts(&self, first: &KeyRecord, save: Save<'_>) -> Result<()> {
        let (mut builder, mut part) = (Builder::default(), first.part);
        builder.add(first);
        while let Some(next) = part.and_then(Part::next) {
            if builder.record_bytes >= self.options.file_bytes {
                save(std::mem::take(&mut builder))?;
            }
            let record = self.database.read_part(self.namespace, next)?;
            builder.add(&record);
            self.job.advance(0, record.bytes() as u64)?;
            part = record.part;
        }
        save(builder)
    }

    fn save(&mut self, save: Save<'_>) -> Result<()> {
        let mut builder = Builder::default();
        for record in std::mem::take(&mut self.patches).into_values() {
            builder.add(&record);
        }
        self.patch_bytes = 0;
        save(builder)
    }
}
