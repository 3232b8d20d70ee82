//! Makes the copy of each consistent group a snapshot of one position in its log.
//!
//! The pages of a group are read at different moments. So the backup notes the group's position
//! first. It then repeatedly asks for the current values of the keys that have changed since, and
//! saves them as patches. After the last page, it asks until the leader returns all remaining
//! changes at one position. The pages and the patches together are the group's state there.
//!
//! A very large key may change all the time, so the backup only notes its name until the last page. It then takes the first part,
//! which makes the node keep that version. It reads the other parts after the last delta, when the log no longer matters.

use std::collections::BTreeMap;
use std::time::Instant;

use moim_api::client::{GroupDelta, PageRequest};
use moim_api::document::{DeltaState, GroupPosition};
use moim_api::record::{Bytes, Cursor, KeyRecord, Part};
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

/// The most bytes of a key that a request names as its prefix.
const PREFIX_BYTES_MAX: usize = 256;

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
    /// The changed keys that were too large for a delta, each with the start of its page.
    skipped: BTreeMap<Bytes, Cursor>,
    /// The token of each patch in parts. The node keeps those versions.
    divided: BTreeMap<Bytes, u64>,
    /// Whether all pages have been read.
    is_final: bool,
    /// The hashes of the keys in the pages. They serve only to count the keys.
    paged: Vec<u64>,
    /// Whether each patched key exists, by its hash.
    patched: BTreeMap<u64, bool>,
}

impl<'a> Snapshot<'a> {
    /// Notes the position of the group of each of these partitions.
    pub(super) fn begin(
        database: &'a dyn Database,
        namespace: &'a str,
        partitions: &[u16],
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
            skipped: BTreeMap::new(),
            divided: BTreeMap::new(),
            is_final: false,
            paged: Vec::new(),
            patched: BTreeMap::new(),
        };
        snapshot.round(partitions, &mut |_| Ok(()))?;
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

    /// Reads the last changes.
    pub(super) fn end(&mut self, save: Save<'_>) -> Result<()> {
        self.read_skipped(save)?;
        self.is_final = true;
        self.is_exact &= self.catch_up(TOO_LARGE_ROUNDS_MAX, save)?;
        Ok(())
    }

    /// Saves the remaining patches.
    pub(super) fn finish(&mut self, save: Save<'_>) -> Result<()> {
        self.save(save)?;
        self.divided.values().try_for_each(|&token| self.save_parts(token, save))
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
            if self.is_final {
                self.read_skipped(save)?;
            }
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
            let Some(deltas) = self.database.read_deltas(self.namespace, &asked, self.is_final)?
            else {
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
        self.skipped.extend(delta.skipped);
        self.add_patches(delta.records, save)
    }

    fn add_patches(&mut self, records: Vec<KeyRecord>, save: Save<'_>) -> Result<()> {
        self.job.advance(0, records.iter().map(|record| record.bytes() as u64).sum())?;
        for record in records {
            // The key is a copy, so that it does not keep an old response in memory.
            let key = Bytes::copy_from_slice(&record.key);
            self.patched.insert(xxh3_64(&key), !record.versions.is_empty());
            self.skipped.remove(&key);
            self.divided.remove(&key);
            self.patch_bytes -= self.patches.remove(&key).map_or(0, |replaced| replaced.bytes());
            if let Some(part) = record.part.filter(|part| !part.is_last) {
                self.divided.insert(key, part.token);
            } else {
                self.patch_bytes += record.bytes();
                self.patches.insert(key, record);
            }
        }
        if self.patch_bytes >= self.options.file_bytes { self.save(save) } else { Ok(()) }
    }

    /// Reads the skipped keys from pages. A later delta names a key again if it changes meanwhile.
    fn read_skipped(&mut self, save: Save<'_>) -> Result<()> {
        while let Some((key, from)) = self.skipped.pop_first() {
            let request = PageRequest {
                from,
                to_partition: Some(from.partition.saturating_add(1)),
                prefix: &key[..key.len().min(PREFIX_BYTES_MAX)],
                bytes: Some(1),
                accepts_parts: true,
                ..PageRequest::default()
            };
            // The cursor stays while the node fetches the key from an owner.
            let page = loop {
                self.job.interrupt.check()?;
                let page = self.database.read_page(self.namespace, &request)?;
                if page.next != Some(from) {
                    break page;
                }
            };
            let record = page.records.into_iter().find(|record| record.key == key);
            self.add_patches(vec![record.unwrap_or_else(|| KeyRecord::deletion(key))], save)?;
        }
        Ok(())
    }

    /// Reads all parts of a very large key, and saves them in files of their own.
    fn save_parts(&self, token: u64, save: Save<'_>) -> Result<()> {
        let (mut builder, mut part) = (Builder::default(), Some((token, 0)));
        while let Some(next) = part {
            if builder.record_bytes >= self.options.file_bytes {
                save(std::mem::take(&mut builder))?;
            }
            let record = self.database.read_part(self.namespace, next)?;
            builder.add(&record);
            self.job.advance(0, record.bytes() as u64)?;
            part = record.part.and_then(Part::next);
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
