//! Tells how much of a table has expired, without reading it.
//!
//! A key range that gets no writes is never compacted, so its expired values would stay on disk.
//! The writer of a table therefore records a histogram of its bytes by expiry, and `choose`
//! compares that with the time. A table without a stored histogram is sampled once after a start.

use std::collections::BTreeMap;

use super::fields::{Fields, length};
use super::store::Store;
use super::table::{Ahead, Part, Table};
use crate::Family;
use crate::files::Files;
use crate::summary::{Due, NEVER, SummaryRule};

/// The number of evenly spaced samples in a table. Each is a disk read.
const SAMPLES: usize = 16;

/// The size of a sample in standard blocks. One block holds too few large values for an estimate.
const SAMPLE_BLOCKS: usize = 8;

/// Ascending times, each with the percentage of a table that can be reclaimed from then on.
#[derive(Debug, Default)]
pub(super) struct Histogram(Box<[(u64, u8)]>);

impl Histogram {
    /// The percentage that can be reclaimed at a time.
    pub(super) fn percent_at(&self, now_ms: u64) -> u8 {
        let passed = self.0.iter().take_while(|(time_ms, _)| *time_ms <= now_ms);
        passed.last().map_or(0, |(_, percent)| *percent)
    }

    /// The size in memory.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.0)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend(length(self.0.len()).to_be_bytes());
        for (time_ms, percent) in &self.0 {
            out.extend(time_ms.to_be_bytes());
            out.push(*percent);
        }
    }

    pub(super) fn read(fields: &mut Fields<'_>) -> Option<Self> {
        let points = (0..fields.u32()?).map(|_| Some((fields.u64()?, fields.u8()?.min(100))));
        points.collect::<Option<_>>().map(Self)
    }
}

/// Adds up the entries of a table.
#[derive(Debug, Default)]
pub(super) struct HistogramBuilder {
    all_bytes: u64,
    bytes_by_time: BTreeMap<u64, u64>,
}

impl HistogramBuilder {
    pub(super) fn add(&mut self, entry_bytes: usize, due: Due) {
        self.all_bytes += entry_bytes as u64;
        if due.reclaim_ms != NEVER {
            let bytes = self.bytes_by_time.entry(due.reclaim_ms).or_default();
            *bytes += due.reclaim_bytes.min(entry_bytes) as u64;
        }
    }

    /// Returns a histogram with at most one point for each percent.
    pub(super) fn finish(self) -> Histogram {
        let mut points: Vec<(u64, u8)> = Vec::new();
        let mut sum = 0;
        for (time_ms, bytes) in self.bytes_by_time {
            sum += bytes;
            let percent = u8::try_from(sum * 100 / self.all_bytes.max(1)).unwrap_or(100);
            if percent > points.last().map_or(0, |(_, before)| *before) {
                points.push((time_ms, percent));
            }
        }
        Histogram(points.into())
    }
}

impl<F: Files> Store<F> {
    /// Samples the next table that has no histogram, if any. Returns the bytes read.
    pub(super) fn sample_next(&self) -> Option<u64> {
        let rule = self.options.summary_rule?;
        let number = self.unsampled.lock().pop()?;
        let version = self.version();
        let sample_bytes = SAMPLE_BLOCKS * self.options.block_bytes;
        let mut ahead = Ahead::default();
        if let Some(found) = version.of(Family::Data).tables().find(|it| it.table.number == number)
        {
            let histogram = || estimate(&found.table, rule, sample_bytes, &mut ahead);
            found.table.properties.garbage.get_or_init(histogram);
        }
        Some(ahead.traffic.read_bytes)
    }
}

/// Estimates the histogram of a table from samples of `sample_bytes` each.
fn estimate<F: Files>(
    table: &Table<F>,
    rule: SummaryRule,
    sample_bytes: usize,
    ahead: &mut Ahead,
) -> Histogram {
    let mut histogram = HistogramBuilder::default();
    let step = table.blocks().div_ceil(SAMPLES).max(1);
    for first in (0..table.blocks()).step_by(step) {
        let end = table.blocks().min(first + step);
        let mut left_bytes = sample_bytes;
        for number in first..end {
            // Skip a damaged block. The scrub reports it, and so does a read that needs it.
            let Ok(block) = table.block_ahead(Part::Values, number..end, ahead, left_bytes) else {
                break;
            };
            for entry in (0..block.count()).filter_map(|number| block.entry(number)) {
                let key = block.key(entry);
                let value = block.value(entry);
                let due = value.map_or(Due::NEVER, |value| (rule.due)(key, value));
                histogram.add(key.len() + value.map_or(0, <[u8]>::len), due);
            }
            left_bytes = left_bytes.saturating_sub(block.bytes());
            if left_bytes == 0 {
                break;
            }
        }
    }
    histogram.finish()
}
