//! Tells which parts of a table may have entries that are due for the sweep.
//!
//! A *zone* is a few consecutive blocks of the summaries, or of the values in a table without
//! summaries. Its time is a lower bound on the sweep times of its entries that no newer write hides.
//! A hidden entry never becomes visible again. So a reader that has seen a whole zone raises its
//! time in memory, and later readers skip the zone. An unknown time is zero.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use super::fields::Fields;
use super::table::Part;
use crate::summary::{NEVER, has_come};

/// A reader reads ahead through at most this many zones.
const AHEAD_ZONES: usize = 32;

/// The number of blocks in a zone. It is part of the disk format.
pub(super) const fn zone_blocks(part: Part) -> usize {
    match part {
        Part::Values => 16,
        Part::Summaries => 8,
    }
}

/// The sweep times of a table's zones.
#[derive(Debug)]
pub(super) struct Zones {
    zone_blocks: usize,
    times_ms: Box<[AtomicU64]>,
    /// A lower bound on all times.
    earliest_ms: AtomicU64,
}

impl Zones {
    pub(super) fn new(part: Part, times_ms: Vec<u64>) -> Self {
        Self {
            zone_blocks: zone_blocks(part),
            times_ms: times_ms.into_iter().map(AtomicU64::new).collect(),
            earliest_ms: AtomicU64::new(0),
        }
    }

    /// The zones of this many blocks of values, whose times are not known.
    pub(super) fn unknown(blocks: usize) -> Self {
        Self::new(Part::Values, vec![0; blocks.div_ceil(zone_blocks(Part::Values))])
    }

    pub(super) fn read(fields: &mut Fields<'_>, part: Part, blocks: usize) -> Option<Self> {
        let times_ms = (0..blocks.div_ceil(zone_blocks(part))).map(|_| fields.u64());
        Some(Self::new(part, times_ms.collect::<Option<_>>()?))
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.times_from(0).flat_map(u64::to_be_bytes));
    }

    /// The size in memory.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.times_ms)
    }

    fn times_from(&self, zone: usize) -> impl Iterator<Item = u64> {
        self.times_ms.iter().skip(zone).map(|time_ms| time_ms.load(Ordering::Relaxed))
    }

    /// Returns the first zone from `zone` on that is due.
    fn next_due(&self, zone: usize, now_ms: u64) -> Option<usize> {
        if !has_come(self.earliest_ms.load(Ordering::Relaxed), now_ms) {
            return None;
        }
        let skipped = self.times_from(zone).position(|time_ms| has_come(time_ms, now_ms));
        if skipped.is_none() {
            self.earliest_ms.store(self.times_from(0).min().unwrap_or(NEVER), Ordering::Relaxed);
        }
        Some(zone + skipped?)
    }
}

/// Guides one cursor through the due zones, and raises their times.
#[derive(Debug)]
pub(super) struct ZoneWalk {
    now_ms: u64,
    zone: Option<usize>,
    /// The earliest time in the current zone so far. `None` if the cursor began inside the zone.
    earliest_ms: Option<u64>,
    /// Whether the cursor has seen all entries of any zone.
    pub(super) has_finished_zone: bool,
}

impl ZoneWalk {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { now_ms, zone: None, earliest_ms: None, has_finished_zone: false }
    }

    /// Returns the next consecutive blocks to read among `blocks`, which end with a zone. The
    /// cursor must have passed all entries before them. An empty result ends the table.
    pub(super) fn next(&mut self, zones: &Zones, blocks: Range<usize>) -> Range<usize> {
        let first = blocks.start / zones.zone_blocks;
        if blocks.is_empty() || self.zone != Some(first) {
            if let (Some(zone), Some(earliest_ms)) = (self.zone, self.earliest_ms) {
                zones.times_ms[zone].fetch_max(earliest_ms, Ordering::Relaxed);
                self.has_finished_zone = true;
            }
            let is_wanted = |zone: &usize| blocks.start.max(zone * zones.zone_blocks) < blocks.end;
            self.zone = zones.next_due(first, self.now_ms).filter(is_wanted);
            self.earliest_ms = Some(NEVER);
        }
        let Some(zone) = self.zone else { return 0..0 };
        let later = zones.times_from(zone + 1).take(AHEAD_ZONES);
        let end = zone + 1 + later.take_while(|time_ms| has_come(*time_ms, self.now_ms)).count();
        blocks.start.max(zone * zones.zone_blocks)..blocks.end.min(end * zones.zone_blocks)
    }

    /// Records that the cursor has skipped the first entries of the current zone.
    pub(super) fn note_partial(&mut self) {
        self.earliest_ms = None;
    }

    /// Records the sweep time of an entry that may be visible.
    pub(super) fn note_entry(&mut self, sweep_ms: u64) {
        self.earliest_ms = self.earliest_ms.map(|earliest_ms| earliest_ms.min(sweep_ms));
    }
}
