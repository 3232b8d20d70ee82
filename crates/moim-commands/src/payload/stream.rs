//! Writes and reads the payload of a stream: blocks of entries, the counters, and the groups.
//!
//! A block is an id and a listpack. The listpack begins with the numbers of live and deleted entries, the
//! fields of its first entry, and a zero. Each entry then has flags, the two differences between its id
//! and the block's, its fields and values, and the number of those items. An entry with the fields of the
//! first one has only its values.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes};
use moim_core::object::stream::{Consumer, Counters, Cursor, Entry, Pending, Stream, StreamId};

use super::extent::{number, skip_producers};
use super::packed::{self, Listpack, require};
use super::reader::{Reader, length};
use super::{DumpError, kind, put_length, put_number, put_string, take_array};
use crate::streams::Progress;

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// The most entries of a block that Moim writes.
pub(super) const BLOCK_ENTRIES: usize = 100;

const ALL: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// Writes a stream as Redis 5, 7.0 or 7.2 does. `kind` tells which of its counters and times are present.
pub(super) fn put(out: &mut Vec<u8>, stream: &Stream, kind: u8) {
    put_length(out, stream.len().div_ceil(BLOCK_ENTRIES));
    put_blocks(out, stream);
    put_end(out, stream, (stream.len(), stream.iter().next().map(Entry::id)), kind);
}

pub(super) fn put_blocks(out: &mut Vec<u8>, stream: &Stream) {
    for first in (0..stream.len()).step_by(BLOCK_ENTRIES) {
        put_block(out, &stream.entries(first..first + BLOCK_ENTRIES).collect::<Vec<_>>());
    }
}

/// Writes the counters and groups of a stream with this length and this first id.
pub(super) fn put_end(
    out: &mut Vec<u8>,
    stream: &Stream,
    (length, first): (usize, Option<StreamId>),
    kind: u8,
) {
    let counters = stream.counters();
    put_length(out, length);
    put_id(out, counters.last_id);
    if kind >= kind::STREAM_WITH_COUNTERS {
        put_id(out, first.unwrap_or_default());
        put_id(out, counters.max_deleted_id);
        put_number(out, counters.entries_added);
    }
    put_length(out, stream.groups().len());
    for (group, cursor) in stream.groups() {
        put_string(out, &group);
        put_id(out, cursor.last_delivered_id);
        if kind >= kind::STREAM_WITH_COUNTERS {
            put_number(out, cursor.entries_read.unwrap_or(u64::MAX));
        }
        put_length(out, stream.pending(&group, ALL).len());
        for pending in stream.pending(&group, ALL) {
            out.put_slice(&pending.id.to_bytes());
            out.put_u64_le(pending.delivered_ms);
            put_number(out, pending.deliveries);
        }
        put_length(out, stream.consumers(&group).len());
        for (name, consumer) in stream.consumers(&group) {
            put_string(out, &name);
            out.put_u64_le(consumer.seen_ms);
            if kind == kind::STREAM_WITH_ACTIVITY {
                out.put_u64_le(consumer.active_ms.unwrap_or(u64::MAX));
            }
            let owned = stream.pending_of(&group, &name, ALL);
            put_length(out, owned.len());
            owned.for_each(|pending| out.put_slice(&pending.id.to_bytes()));
        }
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_number(out, id.ms);
    put_number(out, id.sequence);
}

fn put_block(out: &mut Vec<u8>, entries: &[Entry<'_>]) {
    let (base, mut block) = (entries[0].id(), Listpack::default());
    let fields: Vec<_> = entries[0].words().step_by(2).collect();
    for count in [entries.len(), 0, fields.len()] {
        block.push_count(count);
    }
    for field in &fields {
        block.push_string(field);
    }
    block.push_count(0);
    for entry in entries {
        let (start, words) = (block.len(), entry.words().collect::<Vec<_>>());
        let has_same_fields = words.iter().step_by(2).eq(&fields);
        block.push_integer(if has_same_fields { SAME_FIELDS } else { 0 });
        block.push_integer(entry.id().ms.wrapping_sub(base.ms).cast_signed());
        block.push_integer(entry.id().sequence.wrapping_sub(base.sequence).cast_signed());
        if has_same_fields {
            words.iter().skip(1).step_by(2).for_each(|value| block.push_string(value));
        } else {
            block.push_count(words.len() / 2);
            for word in &words {
                block.push_string(word);
            }
        }
        block.push_count(block.len() - start);
    }
    put_string(out, &base.to_bytes());
    put_string(out, &block.finish());
}

fn id(input: &mut &[u8]) -> Result<StreamId, DumpError> {
    Ok(StreamId::new(number(input)?, number(input)?))
}

fn time_ms(input: &mut &[u8]) -> Result<u64, DumpError> {
    take_array(input).map(u64::from_le_bytes)
}

/// The items of a block's listpack.
struct Items(std::vec::IntoIter<Bytes>);

impl Items {
    fn integer(&mut self) -> Result<i64, DumpError> {
        self.0.next().and_then(|item| crate::number::integer(&item)).ok_or(DumpError::Content)
    }

    fn count(&mut self) -> Result<usize, DumpError> {
        usize::try_from(self.integer()?).or(Err(DumpError::Content))
    }

    fn strings(&mut self, count: usize) -> Result<Vec<Bytes>, DumpError> {
        require((1..=self.0.len()).contains(&count))?;
        Ok(self.0.by_ref().take(count).collect())
    }
}

impl Reader {
    /// Reads a count and that many blocks of entries.
    pub(super) fn blocks(&mut self, input: &mut &[u8]) -> Result<Stream, DumpError> {
        let mut stream = Stream::default();
        for _ in 0..length(input)? {
            let base = self.string(input)?[..].try_into().or(Err(DumpError::Content))?;
            let items = self.packed(input, packed::listpack)?;
            self.block(&mut stream, StreamId::from_bytes(base), Items(items.into_iter()))?;
        }
        Ok(stream)
    }

    /// Reads a stream of Redis 5 to 8. `kind` tells which of its counters and times are present.
    pub(super) fn stream(&mut self, input: &mut &[u8], kind: u8) -> Result<Stream, DumpError> {
        let mut stream = self.blocks(input)?;
        require(length(input)? == stream.len())?;
        let mut counters = Counters { last_id: id(input)?, ..Counters::default() };
        if kind >= kind::STREAM_WITH_COUNTERS {
            let _first_id = id(input)?;
            (counters.max_deleted_id, counters.entries_added) = (id(input)?, number(input)?);
        }
        stream.set_counters(counters);
        for _ in 0..length(input)? {
            self.group(input, &mut stream, kind)?;
        }
        if kind >= kind::STREAM_WITH_PRODUCERS {
            skip_producers(input)?;
        }
        Ok(stream)
    }

    fn block(
        &mut self,
        stream: &mut Stream,
        base: StreamId,
        mut items: Items,
    ) -> Result<(), DumpError> {
        let (live, deleted, field_count) = (items.count()?, items.count()?, items.count()?);
        let (fields, length_before) = (items.strings(field_count)?, stream.len());
        require(items.count()? == 0)?;
        for _ in 0..live.saturating_add(deleted) {
            let (start, flags) = (items.0.len(), items.integer()?);
            let ms = base.ms.wrapping_add_signed(items.integer()?);
            let id = StreamId::new(ms, base.sequence.wrapping_add_signed(items.integer()?));
            let words = if flags & SAME_FIELDS == 0 {
                let count = items.count()?;
                items.strings(count.saturating_mul(2))?
            } else {
                self.count_bytes(fields.iter().map(Bytes::len).sum())?;
                let pairs = fields.iter().cloned().zip(items.strings(fields.len())?);
                pairs.flat_map(<[_; 2]>::from).collect()
            };
            require(start - items.0.len() == items.count()?)?;
            if flags & DELETED == 0 {
                require(id > stream.counters().last_id)?;
                stream.append(id, words);
            }
        }
        require(items.0.len() == 0 && stream.len() - length_before == live)
    }

    fn group(&mut self, input: &mut &[u8], stream: &mut Stream, kind: u8) -> Result<(), DumpError> {
        let group = self.string(input)?;
        self.count_record(group.len())?;
        require(stream.cursor(&group).is_none())?;
        let last_delivered_id = id(input)?;
        let entries_read = if kind >= kind::STREAM_WITH_COUNTERS {
            Some(number(input)?).filter(|&read| i64::try_from(read).is_ok())
        } else {
            Progress::of(stream).entries_up_to(last_delivered_id)
        };
        stream.start_group(&group, Cursor { last_delivered_id, entries_read });
        let mut unowned = BTreeMap::new();
        for _ in 0..length(input)? {
            let id = StreamId::from_bytes(take_array(input)?);
            require(unowned.insert(id, (time_ms(input)?, number(input)?)).is_none())?;
        }
        for _ in 0..length(input)? {
            let (name, seen_ms) = (self.string(input)?, time_ms(input)?);
            let active_ms =
                if kind >= kind::STREAM_WITH_ACTIVITY { time_ms(input)? } else { seen_ms };
            let active_ms = Some(active_ms).filter(|&time_ms| time_ms != u64::MAX);
            self.count_record(group.len())?;
            require(stream.consumer(&group, &name).is_none())?;
            stream.put_consumer(&group, &name, Consumer { seen_ms, active_ms });
            self.owned(input, stream, &group, &name, &mut unowned)?;
        }
        if kind >= kind::STREAM_WITH_RELEASED {
            // An entry that `XNACK` has released has no owner, and `XPENDING` shows an empty name for it.
            let nobody = Bytes::new();
            if !unowned.is_empty() && stream.consumer(&group, &nobody).is_none() {
                stream.put_consumer(&group, &nobody, Consumer { seen_ms: 0, active_ms: None });
            }
            self.owned(input, stream, &group, &nobody, &mut unowned)?;
        }
        require(unowned.is_empty())
    }

    /// Reads the ids of a consumer's pending entries. `unowned` has their delivery times and counts.
    fn owned(
        &mut self,
        input: &mut &[u8],
        stream: &mut Stream,
        group: &Bytes,
        name: &Bytes,
        unowned: &mut BTreeMap<StreamId, (u64, u64)>,
    ) -> Result<(), DumpError> {
        for _ in 0..length(input)? {
            let id = StreamId::from_bytes(take_array(input)?);
            let (delivered_ms, deliveries) = unowned.remove(&id).ok_or(DumpError::Content)?;
            self.count_record(group.len() + name.len())?;
            let consumer = name.clone();
            stream.put_pending(group, &Pending { id, consumer, delivered_ms, deliveries });
        }
        Ok(())
    }

    /// Counts a record that holds a copy of names with this many bytes.
    fn count_record(&mut self, name_bytes: usize) -> Result<(), DumpError> {
        self.count_entry()?;
        self.count_bytes(name_bytes)
    }
}
