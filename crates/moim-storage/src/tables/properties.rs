//! The results of the [`SummaryRule`] for one table: its summaries, zones and histogram.
//!
//! The summaries are a second sequence of blocks with the same keys and deletions. Each value
//! there is the entry's sweep time (u64), followed by its summary. A table of small values has no
//! summaries, because its values are almost as cheap to read.

use std::sync::OnceLock;

use parking_lot::Mutex;

use super::block::{Block, BlockBuilder, SUMMARY_PLACE};
use super::fields::Fields;
use super::garbage::{Histogram, HistogramBuilder};
use super::index::{self, BlockIndex, Extent, IndexBuilder};
use super::table::Part;
use super::zones::{Zones, zone_blocks};
use crate::StorageError;
use crate::summary::{Due, NEVER, SummaryRule};

/// A table keeps its summaries if its values are at least this many times as large on disk.
const VALUES_FACTOR_MIN: u64 = 6;

/// A block of summaries has this fraction of the standard size. A listing reads at least one block
/// of each run, even for a partition with a few keys.
const BLOCK_PART: usize = 4;

/// From this size on, a writer abandons summaries that are twice too large. That bounds their
/// memory, and saves the work for small values.
const TRIAL_BYTES: u64 = 512 << 10;

/// The largest block that [`Summaries::cached_or`] keeps.
const CACHED_BYTES_MAX: usize = 4 << 10;

/// The properties of a table.
#[derive(Debug)]
pub(super) struct Properties {
    /// The version of the rule, if the file stores these properties.
    pub(super) stored_version: Option<u32>,
    pub(super) summaries: Option<Summaries>,
    pub(super) zones: Zones,
    pub(super) garbage: OnceLock<Histogram>,
}

/// The location of a table's summaries.
#[derive(Debug)]
pub(super) struct Summaries {
    /// The offset in the file, from which the places in the index count.
    pub(super) start: u64,
    pub(super) index: BlockIndex,
    /// The block that a listing has read last, with its number.
    last: Mutex<Option<(usize, Block)>>,
}

impl Summaries {
    fn new(start: u64, index: BlockIndex) -> Self {
        Self { start, index, last: Mutex::default() }
    }

    /// Returns a block, and calls `read` unless it was also the last one. The listings of
    /// consecutive small partitions would otherwise read the same block many times.
    pub(super) fn cached_or(
        &self,
        number: usize,
        read: impl FnOnce() -> Result<Block, StorageError>,
    ) -> Result<Block, StorageError> {
        if let Some((last, block)) = &*self.last.lock()
            && *last == number
        {
            return Ok(block.clone());
        }
        let block = read()?;
        if block.bytes() <= CACHED_BYTES_MAX {
            // A copy does not keep the read-ahead buffer alive.
            *self.last.lock() = Some((number, block.to_shared()));
        }
        Ok(block)
    }
}

impl Properties {
    /// The properties of a table with this many blocks that no rule has seen.
    pub(super) fn unknown(blocks: usize) -> Self {
        Self {
            stored_version: None,
            summaries: None,
            zones: Zones::unknown(blocks),
            garbage: OnceLock::new(),
        }
    }

    /// Parses the properties of a table with this many blocks of values.
    pub(super) fn read(fields: &mut Fields<'_>, blocks: usize) -> Option<Self> {
        let stored_version = Some(fields.u32()?);
        let summaries = match fields.u64()? {
            0 => None,
            start => Some(Summaries::new(start, BlockIndex::read_packed(fields)?)),
        };
        let zones = match &summaries {
            Some(summaries) => Zones::read(fields, Part::Summaries, summaries.index.count())?,
            None => Zones::read(fields, Part::Values, blocks)?,
        };
        Some(Self { stored_version, summaries, zones, garbage: Histogram::read(fields)?.into() })
    }

    pub(super) fn write(&self, version: u32, out: &mut Vec<u8>) {
        out.extend(version.to_be_bytes());
        out.extend(self.summaries.as_ref().map_or(0, |it| it.start).to_be_bytes());
        if let Some(summaries) = &self.summaries {
            summaries.index.write_packed(out);
        }
        self.zones.write(out);
        self.garbage.get_or_init(Histogram::default).write(out);
    }

    /// The size of its allocations.
    pub(super) fn bytes(&self) -> usize {
        self.summaries.as_ref().map_or(0, |it| it.index.bytes())
            + self.zones.bytes()
            + self.garbage.get().map_or(0, Histogram::bytes)
    }
}

/// Splits a value of the summaries into the sweep time and the summary.
pub(super) fn split_summary(stored: &[u8]) -> Option<(u64, &[u8])> {
    let mut fields = Fields(stored);
    Some((fields.u64()?, fields.0))
}

/// Tells the writer of a table how to compute its properties.
#[derive(Clone, Copy, Debug)]
pub(super) struct PropertyOptions {
    pub(super) rule: SummaryRule,
    /// Whether the file may store the properties. Otherwise they stay in memory, without summaries.
    pub(super) is_stored: bool,
    /// The time at which the reclaim rule has kept the entries, if it has seen them. An entry that
    /// was due by then does not count as garbage, or its table would be rewritten without end.
    pub(super) kept_at_ms: Option<u64>,
}

/// Collects the properties of a table that is being written.
pub(super) struct PropertiesBuilder {
    options: PropertyOptions,
    histogram: HistogramBuilder,
    /// The times of the zones of values.
    times_ms: Vec<u64>,
    summaries: Option<SummariesBuilder>,
}

impl PropertiesBuilder {
    pub(super) fn new(options: PropertyOptions, table: u64, block_bytes: usize) -> Self {
        let block_bytes = block_bytes / BLOCK_PART;
        let summaries = || SummariesBuilder { table, block_bytes, ..SummariesBuilder::default() };
        let summaries = options.is_stored.then(summaries);
        Self { options, histogram: HistogramBuilder::default(), times_ms: Vec::new(), summaries }
    }

    /// Adds an entry of the block number `block`. `before` is the previous key of the table.
    pub(super) fn add(
        &mut self,
        block: usize,
        before: Option<&[u8]>,
        key: &[u8],
        value: Option<&[u8]>,
    ) {
        let rule = self.options.rule;
        let mut due = value.map_or(Due::NEVER, |value| (rule.due)(key, value));
        if Some(due.reclaim_ms) <= self.options.kept_at_ms {
            due.reclaim_ms = NEVER;
        }
        self.histogram.add(key.len() + value.map_or(0, <[u8]>::len), due);
        lower(&mut self.times_ms, block / zone_blocks(Part::Values), due.sweep_ms);
        if let Some(summaries) = &mut self.summaries {
            summaries.add(rule, before, key, value, due.sweep_ms);
        }
    }

    /// Abandons the summaries if they are far too large for this many bytes of values.
    pub(super) fn limit_summaries(&mut self, values_bytes: u64) {
        let bytes_max = TRIAL_BYTES.max(2 * values_bytes / VALUES_FACTOR_MIN);
        self.summaries.take_if(|summaries| summaries.out.len() as u64 > bytes_max);
    }

    /// Returns the properties, and the blocks of summaries that belong at the offset `start`.
    pub(super) fn finish(self, start: u64) -> (Properties, Vec<u8>) {
        let mut properties = Properties {
            stored_version: self.options.is_stored.then_some(self.options.rule.version),
            summaries: None,
            zones: Zones::new(Part::Values, self.times_ms),
            garbage: self.histogram.finish().into(),
        };
        if let Some(mut summaries) = self.summaries {
            summaries.end_block();
            if summaries.out.len() as u64 <= start / VALUES_FACTOR_MIN {
                properties.summaries = Some(Summaries::new(start, summaries.index.finish()));
                properties.zones = Zones::new(Part::Summaries, summaries.times_ms);
                return (properties, summaries.out);
            }
        }
        (properties, Vec::new())
    }
}

/// Lowers the time of the last zone, or begins the next zone.
fn lower(times_ms: &mut Vec<u64>, zone: usize, sweep_ms: u64) {
    match times_ms.get_mut(zone) {
        Some(time_ms) => *time_ms = sweep_ms.min(*time_ms),
        None => times_ms.push(sweep_ms),
    }
}

/// Holds the blocks of summaries until all values are written.
#[derive(Default)]
struct SummariesBuilder {
    table: u64,
    block_bytes: usize,
    block: BlockBuilder,
    /// The separator of the current block.
    separator: Vec<u8>,
    index: IndexBuilder,
    times_ms: Vec<u64>,
    /// A reusable buffer for one entry's value.
    stored: Vec<u8>,
    out: Vec<u8>,
}

impl SummariesBuilder {
    fn add(
        &mut self,
        rule: SummaryRule,
        before: Option<&[u8]>,
        key: &[u8],
        value: Option<&[u8]>,
        sweep_ms: u64,
    ) {
        if self.block.is_empty() {
            index::separator(before, key).clone_into(&mut self.separator);
        }
        lower(&mut self.times_ms, self.index.count() / zone_blocks(Part::Summaries), sweep_ms);
        if let Some(value) = value {
            self.stored.clear();
            self.stored.extend(sweep_ms.to_be_bytes());
            (rule.summarize)(key, value, &mut self.stored);
            self.block.add(key, Some(&self.stored));
        } else {
            self.block.add(key, None);
        }
        if self.block.bytes() >= self.block_bytes {
            self.end_block();
        }
    }

    fn end_block(&mut self) {
        if self.block.is_empty() {
            return;
        }
        let start = self.out.len();
        let place = start as u64;
        self.block.finish((self.table, SUMMARY_PLACE + place), &mut self.out);
        self.index.push(&self.separator, Extent { place, bytes: self.out.len() - start });
    }
}
