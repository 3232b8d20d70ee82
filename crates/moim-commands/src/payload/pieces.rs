//! Reads and writes a value in *pieces*: small values with consecutive elements. The last piece of a stream has its counters
//! and groups.

use std::io::Read;

use bytes::BufMut;
use moim_core::object::stream::{Entry, Stream, StreamId};

use super::extent::{Input, number, skip_string, skip_value};
use super::packed::require;
use super::{
    ACTIVITY_VERSION, DumpError, FIELD_EXPIRY_VERSION, FIRST_VALKEY_VERSION, Reader,
    STREAM_VERSION, VERSION, decode_value, kind, kind_of, put_fields_after, put_items, put_length,
    put_number, put_string, stream,
};
use crate::Content;

/// A piece ends once its encoding has this many bytes. Unit tests use less.
const PIECE_BYTES: usize = if cfg!(test) { 8 } else { 256 << 10 };

/// The most bytes of one piece, before and after it is unpacked.
const PIECE_BYTES_MAX: usize = 512 << 20;

/// Records the bytes that a walk over an input reads.
#[derive(Debug)]
struct Recorder<R> {
    input: R,
    /// The walk reads these bytes first. They are not recorded.
    supplied: &'static [u8],
    recorded: Vec<u8>,
}

impl<R: Read> Input for Recorder<R> {
    fn byte(&mut self) -> Result<u8, DumpError> {
        if !self.supplied.is_empty() {
            return self.supplied.byte();
        }
        self.skip(1).map(|()| self.recorded[self.recorded.len() - 1])
    }

    fn skip(&mut self, bytes: u64) -> Result<(), DumpError> {
        if !self.supplied.is_empty() {
            return self.supplied.skip(bytes);
        }
        let start = self.recorded.len();
        let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= PIECE_BYTES_MAX - start);
        self.recorded.resize(start + bytes.ok_or(DumpError::TooLong)?, 0);
        self.input.read_exact(&mut self.recorded[start..]).or(Err(DumpError::Content))
    }
}

/// Reads the pieces of a type byte and a value. It does not notice a name that occurs in two pieces.
#[derive(Debug)]
pub struct PieceReader<R> {
    input: Recorder<R>,
    version: u16,
    /// The type byte, and the other bytes before the number of items.
    header: Vec<u8>,
    items_left: u64,
    /// The number of entries and the last id so far, while a stream is read.
    stream: Option<(u64, StreamId)>,
}

fn is_stream(kind: u8) -> bool {
    matches!(
        kind,
        kind::STREAM_WITH_COUNTERS
            | kind::STREAM_WITH_ACTIVITY
            | kind::STREAM_WITH_PRODUCERS
            | kind::STREAM_WITH_RELEASED
    )
}

impl PieceReader<()> {
    /// Whether a value with this type byte has pieces.
    pub fn can_read(kind: u8) -> bool {
        is_stream(kind)
            || matches!(
                kind,
                kind::LIST
                    ..=kind::SORTED_SET
                        | kind::LIST_OF_ZIPLISTS
                        | kind::LIST_OF_LISTPACKS
                        | kind::VALKEY_HASH_WITH_EXPIRY
                        | kind::HASH_WITH_EXPIRY
            )
    }
}

impl<R: Read> PieceReader<R> {
    /// Starts to read a value in this version of the format.
    pub fn new(input: R, version: u16) -> Result<Self, DumpError> {
        let mut input = Recorder { input, supplied: &[], recorded: Vec::new() };
        let kind = Some(input.byte()?)
            .filter(|kind| PieceReader::can_read(*kind))
            .ok_or(DumpError::Type)?;
        input.skip(if kind == kind::HASH_WITH_EXPIRY { 8 } else { 0 })?;
        let (header, items_left) = (input.recorded.clone(), number(&mut input)?);
        Ok(Self {
            input,
            version,
            header,
            items_left,
            stream: is_stream(kind).then_some((0, StreamId::MIN)),
        })
    }

    /// Returns the next piece, or `None` after the last.
    pub fn next_piece(&mut self) -> Result<Option<Content>, DumpError> {
        if self.items_left == 0 {
            return self.stream.take().map(|read| self.end_of_stream(read)).transpose();
        }
        let (mut body, mut count) = (self.header.clone(), 0);
        self.input.recorded.clear();
        while count < self.items_left && self.input.recorded.len() < PIECE_BYTES {
            self.skip_item()?;
            count += 1;
        }
        self.items_left -= count;
        put_number(&mut body, count);
        body.append(&mut self.input.recorded);
        let Some((length, last_id)) = &mut self.stream else {
            return decode_value(&body, self.version, PIECE_BYTES_MAX).map(Some);
        };
        let piece = Reader::new(PIECE_BYTES_MAX).blocks(&mut &body[1..])?;
        require(piece.iter().next().is_none_or(|first| first.id() > *last_id))?;
        (*length, *last_id) =
            (*length + piece.len() as u64, piece.counters().last_id.max(*last_id));
        Ok(Some(Content::Stream(piece)))
    }

    fn skip_item(&mut self) -> Result<(), DumpError> {
        if self.stream.is_some() {
            return skip_string(&mut self.input).and_then(|()| skip_string(&mut self.input));
        }
        // The walk sees a value with one item.
        self.input.supplied =
            if self.header.len() > 1 { &[0, 0, 0, 0, 0, 0, 0, 0, 1] } else { &[1] };
        skip_value(&mut self.input, self.header[0], self.version)
    }

    fn end_of_stream(&mut self, (length, last_id): (u64, StreamId)) -> Result<Content, DumpError> {
        require(number(&mut self.input)? == length)?;
        // The walk and the decoder see a stream with no block and no entry.
        (self.input.supplied, self.input.recorded) = (&[0, 0], vec![self.header[0], 0, 0]);
        skip_value(&mut self.input, self.header[0], self.version)?;
        let mut piece = decode_value(&self.input.recorded, self.version, PIECE_BYTES_MAX)?;
        if let Content::Stream(stream) = &mut piece {
            let mut counters = stream.counters();
            (counters.last_id, counters.entries_added) =
                (counters.last_id.max(last_id), counters.entries_added.max(length));
            stream.set_counters(counters);
        }
        Ok(piece)
    }
}

/// Writes a key as an entry of a snapshot file. The entry starts with its length, so all pieces are counted first.
#[derive(Debug, Default)]
pub struct PieceWriter {
    kind: u8,
    /// The number of bytes, elements or blocks.
    items: usize,
    /// The earliest deadline of a field.
    earliest_ms: Option<u64>,
    /// The length and the first id of a stream, and its last piece.
    entries: (usize, Option<StreamId>),
    last: Option<Stream>,
}

impl PieceWriter {
    /// Counts the next piece.
    pub fn count(&mut self, piece: &Content) {
        self.kind = self.kind.max(kind_of(piece));
        self.items += match piece {
            Content::String(string) => string.len(),
            Content::Stream(stream) => {
                let (length, first) = self.entries;
                self.entries =
                    (length + stream.len(), first.or_else(|| stream.iter().next().map(Entry::id)));
                self.last = Some(stream.clone());
                stream.len().div_ceil(stream::BLOCK_ENTRIES)
            }
            Content::ExpiringHash(fields) => {
                let deadlines = fields.iter().map(|field| field.2).filter(|ms| *ms != 0);
                self.earliest_ms = deadlines.chain(self.earliest_ms).min();
                fields.len()
            }
            _ => piece.elements(),
        };
    }

    /// The lowest version of the format that keeps the value's elements, deadlines and counters.
    pub fn version(&self) -> u16 {
        match self.kind {
            kind::STREAM_WITH_COUNTERS => STREAM_VERSION,
            kind::HASH_WITH_EXPIRY => FIELD_EXPIRY_VERSION,
            _ => VERSION,
        }
    }

    fn kind_in(&self, version: u16) -> u8 {
        match (self.kind, version) {
            (kind::STREAM_WITH_COUNTERS, ..=VERSION) => kind::STREAM,
            (kind::STREAM_WITH_COUNTERS, ACTIVITY_VERSION..) => kind::STREAM_WITH_ACTIVITY,
            (kind::HASH_WITH_EXPIRY, FIRST_VALKEY_VERSION..) => kind::VALKEY_HASH_WITH_EXPIRY,
            (kind, _) => kind,
        }
    }

    /// Appends the type byte, the key and the length.
    pub fn put_start(&self, out: &mut Vec<u8>, key: &[u8], version: u16) {
        out.put_u8(self.kind_in(version));
        put_string(out, key);
        if self.kind_in(version) == kind::HASH_WITH_EXPIRY {
            out.put_u64_le(self.earliest_ms.unwrap_or(0));
        }
        put_length(out, self.items);
    }

    /// Appends the next of the pieces that were counted.
    pub fn put_piece(&self, out: &mut Vec<u8>, piece: &Content, version: u16) {
        match piece {
            Content::Hash(fields) if self.kind == kind::HASH_WITH_EXPIRY => {
                let fields = fields.iter().map(|(name, value)| (name.clone(), value.clone(), 0));
                self.put_piece(out, &Content::ExpiringHash(fields.collect()), version);
            }
            Content::ExpiringHash(fields) if version < FIRST_VALKEY_VERSION => {
                put_fields_after(out, fields, self.earliest_ms.unwrap_or(0));
            }
            _ => put_items(out, piece),
        }
    }

    /// Appends the bytes after the last piece.
    pub fn put_end(&self, out: &mut Vec<u8>, version: u16) {
        if let Some(last) = &self.last {
            stream::put_end(out, last, self.entries, self.kind_in(version));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{encode_exactly, snapshot};
    use super::*;
    use crate::testing::{command, run};
    use crate::{Keys, Rules};

    #[test]
    fn the_pieces_of_a_value_give_the_same_entry_as_the_whole() {
        let mut keys = Keys::new(Rules::default());
        let adds =
            ["RPUSH l #", "SADD s m#", "ZADD z # m#", "HSET h f# v", "HSET e f# v", "XADD x # f v"];
        let adds = (1..250).flat_map(|it| adds.map(|line| line.replace('#', &it.to_string())));
        let rest = [
            "HEXPIRE e 9 FIELDS 1 f77",
            "XGROUP CREATE x g 0",
            "XREADGROUP GROUP g c COUNT 3 STREAMS x >",
        ];
        for line in adds.chain(rest.map(String::from)) {
            run(&mut keys, &command(&line)).unwrap();
        }
        for key in [b"l", b"s", b"z", b"h", b"e", b"x"] {
            let whole = keys.content(key).unwrap().unwrap();
            let payload = encode_exactly(&whole);
            let mut reader = PieceReader::new(&*payload, FIELD_EXPIRY_VERSION).unwrap();
            let pieces: Vec<_> = std::iter::from_fn(|| reader.next_piece().unwrap()).collect();
            assert!(pieces.len() > 3);
            for version in [FIELD_EXPIRY_VERSION, FIRST_VALKEY_VERSION] {
                let (mut writer, mut entry, mut expected) =
                    (PieceWriter::default(), Vec::new(), Vec::new());
                for piece in &pieces {
                    writer.count(piece);
                }
                writer.put_start(&mut entry, key, version);
                for piece in &pieces {
                    writer.put_piece(&mut entry, piece, version);
                }
                writer.put_end(&mut entry, version);
                snapshot::put_entry(&mut expected, key, &whole, version);
                assert_eq!(entry, expected);
            }
        }
    }
}
