//! The options that `XADD` and `XTRIM` share, and the trimming that they ask for.

use moim_core::object::stream::{Entry, Stream, StreamId};

use super::ids;
use super::references::{Groups, References};
use crate::work::charge_removal;
use crate::{Arguments, Keys, Reply};

/// Redis stores entries in blocks of at most this many entries and bytes, and trimming with `~` removes
/// only whole blocks. Moim removes as many entries, so that streams have the lengths that users expect.
pub(super) const BLOCK_ENTRIES_MAX: usize = 100;
const BLOCK_BYTES_MAX: usize = 4096;

/// The most entries that trimming with `~` removes if there is no `LIMIT`.
const DEFAULT_LIMIT: i64 = 10_000;

#[derive(Clone, Copy, Debug)]
enum Threshold {
    Length(usize),
    Id(StreamId),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<i64>,
    references: Option<References>,
}

impl Trim {
    /// Parses the option at `at`, and returns the position after it. Returns `None` for another word.
    pub(super) fn take_option(
        &mut self,
        arguments: Arguments<'_>,
        at: usize,
    ) -> Result<Option<usize>, Reply> {
        if self.references.is_none()
            && let Some(references) = References::parse(arguments, at)
        {
            self.references = Some(references);
            return Ok(Some(at + 1));
        }
        let following = arguments.len() - at - 1;
        if following > 0 && arguments.is(at, "LIMIT") {
            let limit = arguments.integer(at + 1)?;
            if limit < 0 {
                return Err(Reply::error("ERR The LIMIT argument must be >= 0."));
            }
            self.limit = Some(limit);
            return Ok(Some(at + 2));
        }
        if following == 0 || !(arguments.is(at, "MAXLEN") || arguments.is(at, "MINID")) {
            return Ok(None);
        }
        if self.threshold.is_some() {
            return Err(Reply::error(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let has_operator = following > 1 && matches!(arguments.get(at + 1), b"~" | b"=");
        let value_at = at + 1 + usize::from(has_operator);
        self.is_approximate = has_operator && arguments.is(at + 1, "~");
        self.threshold = Some(if arguments.is(at, "MINID") {
            Threshold::Id(ids::exact(arguments.get(value_at))?)
        } else {
            let length = usize::try_from(arguments.integer(value_at)?);
            Threshold::Length(
                length.or(Err(Reply::error("ERR The MAXLEN argument must be >= 0.")))?,
            )
        });
        Ok(Some(value_at + 1))
    }

    /// Checks that the options fit together. Only `XTRIM` needs a threshold.
    pub(super) fn check(self, needs_threshold: bool) -> Result<(), Reply> {
        Err(Reply::error(match (self.threshold, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if needs_threshold => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    /// Removes the oldest entries, and returns their number.
    pub(super) fn apply(self, keys: &mut Keys, stream: &mut Stream) -> Result<usize, Reply> {
        let mut count = match self.threshold {
            None => 0,
            Some(Threshold::Length(length)) => stream.len().saturating_sub(length),
            Some(Threshold::Id(id)) => stream.ranks(id..=StreamId::MAX).start,
        };
        let limit = super::limit_of(self.limit.unwrap_or(DEFAULT_LIMIT));
        if self.references == Some(References::Respect) {
            let count_max = if self.is_approximate { count.min(limit) } else { count };
            return self.remove_acknowledged(keys, stream, count_max);
        }
        if self.is_approximate {
            count = in_whole_blocks(stream, count.min(limit));
        }
        if self.references == Some(References::Delete) {
            let (groups, before) = (Groups::of(keys, stream)?, stream.clone());
            for entry in before.entries(0..count) {
                groups.acknowledge(keys, stream, entry.id())?;
            }
        }
        charge_removal(keys, count);
        stream.remove_oldest(count);
        Ok(count)
    }

    /// Removes the oldest entries that no group needs, and returns their number.
    fn remove_acknowledged(
        self,
        keys: &mut Keys,
        stream: &mut Stream,
        count_max: usize,
    ) -> Result<usize, Reply> {
        let (groups, before, mut count) = (Groups::of(keys, stream)?, stream.clone(), 0);
        for id in before.iter().map(Entry::id) {
            let is_recent = matches!(self.threshold, Some(Threshold::Id(first)) if id >= first);
            if count == count_max || is_recent || id > groups.read_until {
                break;
            }
            if !groups.need(keys, stream, id)? {
                count += usize::from(stream.remove(id));
            }
        }
        charge_removal(keys, count);
        Ok(count)
    }
}

/// Returns how many of the oldest `count` entries fill whole blocks.
fn in_whole_blocks(stream: &Stream, count: usize) -> usize {
    if count == stream.len() {
        return count;
    }
    // Blocks are counted from the first entry that was ever added, so an exact trim leaves a short one.
    let removed = stream.counters().entries_added - stream.len() as u64;
    let (mut block_start, mut block_bytes) = (0, 0);
    // The entry after the last removable one shows whether that one ends a block.
    for (rank, entry) in stream.entries(0..count + 1).enumerate() {
        block_bytes += entry.bytes();
        let is_full = (removed + rank as u64).is_multiple_of(BLOCK_ENTRIES_MAX as u64);
        if is_full || block_bytes >= BLOCK_BYTES_MAX {
            (block_start, block_bytes) = (rank, entry.bytes());
        }
    }
    block_start
}
