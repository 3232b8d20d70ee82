//! Reads the value of a payload.
//!
//! A count or a length in the payload never decides how much memory is reserved. Memory grows only with what has been
//! read, and one budget covers all strings and elements of the value.

use bytes::Bytes;

use super::extent::number;
use super::packed::{self, Unpack};
use super::{DumpError, FIRST_VALKEY_VERSION, kind, lzf, take, take_array, take_integer, text_of};
use crate::Content;

/// A value may have one entry for this many bytes of its limit. A field and its value are two entries.
const BYTES_PER_ENTRY: usize = 16;

/// The work of unpacking one entry and checking it for duplicates, in nanoseconds.
const ENTRY_NS: u64 = 200;

/// The kinds of node in a list of listpacks: one large item as it is, or a listpack.
const PLAIN_NODE: usize = 1;
const PACKED_NODE: usize = 2;

/// Reads one value and counts what it has unpacked.
pub(super) struct Reader {
    bytes_max: usize,
    bytes: usize,
    entries: usize,
}

impl Reader {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: 0, entries: 0 }
    }

    /// The work done so far, in nanoseconds.
    pub(super) fn work_ns(&self) -> u64 {
        3 * self.bytes as u64 + ENTRY_NS * self.entries as u64
    }

    /// Reads a type byte and a value, which must end where the body ends.
    pub(super) fn content(&mut self, mut body: &[u8], version: u16) -> Result<Content, DumpError> {
        let [kind] = take_array(&mut body)?;
        let content = self.value(&mut body, kind, version >= FIRST_VALKEY_VERSION)?;
        let is_valid = match &content {
            Content::String(_) | Content::List(_) | Content::Stream(_) => true,
            Content::Set(members) => are_distinct(members.iter()),
            Content::Hash(fields) => are_distinct(fields.iter().map(|(field, _)| field)),
            Content::ExpiringHash(fields) => are_distinct(fields.iter().map(|(field, ..)| field)),
            Content::SortedSet(members) => {
                are_distinct(members.iter().map(|(member, _)| member))
                    && members.iter().all(|(_, score)| !score.is_nan())
            }
        };
        if is_valid && content.elements() > 0 && body.is_empty() {
            Ok(content)
        } else {
            Err(DumpError::Content)
        }
    }

    fn value(
        &mut self,
        input: &mut &[u8],
        kind: u8,
        is_valkey: bool,
    ) -> Result<Content, DumpError> {
        Ok(match kind {
            kind::STRING => Content::String(self.string(input)?),
            kind::LIST => Content::List(self.repeated(input, Self::entry)?),
            kind::LIST_ZIPLIST => Content::List(self.packed(input, packed::ziplist)?),
            kind::LIST_OF_ZIPLISTS => {
                Content::List(self.nodes(input, |it, input| it.packed(input, packed::ziplist))?)
            }
            kind::LIST_OF_LISTPACKS => Content::List(self.nodes(input, Self::list_node)?),
            kind::SET => Content::Set(self.repeated(input, Self::entry)?),
            kind::SET_INTSET => Content::Set(self.packed(input, packed::intset)?),
            kind::SET_LISTPACK => Content::Set(self.packed(input, packed::listpack)?),
            kind::SORTED_SET => Content::SortedSet(self.repeated(input, |it, input| {
                Ok((it.entry(input)?, f64::from_le_bytes(take_array(input)?)))
            })?),
            kind::SORTED_SET_WITH_TEXT_SCORES => Content::SortedSet(
                self.repeated(input, |it, input| Ok((it.entry(input)?, text_score(input)?)))?,
            ),
            kind::SORTED_SET_ZIPLIST => sorted_set(&self.packed(input, packed::ziplist)?)?,
            kind::SORTED_SET_LISTPACK => sorted_set(&self.packed(input, packed::listpack)?)?,
            kind::HASH => Content::Hash(self.repeated(input, Self::field)?),
            kind::HASH_ZIPMAP => hash(&self.packed(input, packed::zipmap)?)?,
            kind::HASH_ZIPLIST => hash(&self.packed(input, packed::ziplist)?)?,
            kind::HASH_LISTPACK => hash(&self.packed(input, packed::listpack)?)?,
            kind::VALKEY_HASH_WITH_EXPIRY if is_valkey => {
                Content::of_fields(self.repeated(input, |it, input| {
                    let (field, deadline_ms) = (it.field(input)?, take_integer(input, 8)?);
                    expiring(field, if deadline_ms == -1 { 0 } else { deadline_ms.into() })
                })?)
            }
            kind::HASH_WITH_EXPIRY if !is_valkey => {
                let earliest_ms = i128::from(take_integer(input, 8)?);
                Content::of_fields(self.repeated(input, |it, input| {
                    let distance = i128::from(number(input)?);
                    let deadline_ms = if distance == 0 { 0 } else { earliest_ms + distance - 1 };
                    expiring(it.field(input)?, deadline_ms)
                })?)
            }
            kind::HASH_LISTPACK_WITH_EXPIRY if !is_valkey => {
                let _earliest_expiry = take(input, 8)?;
                let entries = self.packed(input, packed::listpack)?;
                Content::of_fields(groups(&entries, |[field, value, deadline]| {
                    let deadline_ms = crate::number::integer(deadline).ok_or(DumpError::Content)?;
                    expiring((field.clone(), value.clone()), deadline_ms.into())
                })?)
            }
            kind::STREAM | kind::STREAM_WITH_COUNTERS | kind::STREAM_WITH_ACTIVITY => {
                Content::Stream(self.stream(input, kind)?)
            }
            kind::STREAM_WITH_PRODUCERS | kind::STREAM_WITH_RELEASED if !is_valkey => {
                Content::Stream(self.stream(input, kind)?)
            }
            _ => return Err(DumpError::Type),
        })
    }

    /// Reads a count and then that many things.
    fn repeated<T>(
        &mut self,
        input: &mut &[u8],
        read: impl Fn(&mut Self, &mut &[u8]) -> Result<T, DumpError>,
    ) -> Result<Vec<T>, DumpError> {
        (0..length(input)?).map(|_| read(self, input)).collect()
    }

    /// Reads a count and then that many nodes of a list.
    fn nodes(
        &mut self,
        input: &mut &[u8],
        read: impl Fn(&mut Self, &mut &[u8]) -> Result<Vec<Bytes>, DumpError>,
    ) -> Result<Vec<Bytes>, DumpError> {
        let mut items = Vec::new();
        for _ in 0..length(input)? {
            items.extend(read(self, input)?);
        }
        Ok(items)
    }

    fn list_node(&mut self, input: &mut &[u8]) -> Result<Vec<Bytes>, DumpError> {
        match length(input)? {
            PLAIN_NODE => Ok(vec![self.entry(input)?]),
            PACKED_NODE => self.packed(input, packed::listpack),
            _ => Err(DumpError::Content),
        }
    }

    /// Reads a string and returns the entries that are packed in it.
    pub(super) fn packed(
        &mut self,
        input: &mut &[u8],
        unpack: Unpack,
    ) -> Result<Vec<Bytes>, DumpError> {
        let (string, mut entries) = (self.string(input)?, Vec::new());
        unpack(&string, &mut |entry| {
            entries.push(entry);
            self.count_entry()
        })?;
        Ok(entries)
    }

    fn field(&mut self, input: &mut &[u8]) -> Result<(Bytes, Bytes), DumpError> {
        Ok((self.entry(input)?, self.entry(input)?))
    }

    fn entry(&mut self, input: &mut &[u8]) -> Result<Bytes, DumpError> {
        self.count_entry()?;
        self.string(input)
    }

    /// A string is a length and its bytes, an integer, or compressed.
    pub(super) fn string(&mut self, input: &mut &[u8]) -> Result<Bytes, DumpError> {
        let Some(&first @ 0xc0..) = input.first() else {
            let length = length(input)?;
            self.count_bytes(length)?;
            return take(input, length).map(Bytes::copy_from_slice);
        };
        take(input, 1)?;
        match first {
            0xc0..=0xc2 => take_integer(input, 1 << (first - 0xc0)).map(text_of),
            0xc3 => {
                let (compressed, length) = (length(input)?, length(input)?);
                self.count_bytes(length)?;
                lzf::decompress(take(input, compressed)?, length).map(Bytes::from)
            }
            _ => Err(DumpError::Content),
        }
    }

    pub(super) fn count_bytes(&mut self, bytes: usize) -> Result<(), DumpError> {
        let total = self.bytes.checked_add(bytes).filter(|total| *total <= self.bytes_max);
        self.bytes = total.ok_or(DumpError::TooLong)?;
        Ok(())
    }

    pub(super) fn count_entry(&mut self) -> Result<(), DumpError> {
        self.entries += 1;
        if self.entries > self.bytes_max / BYTES_PER_ENTRY {
            return Err(DumpError::TooLong);
        }
        Ok(())
    }
}

pub(super) fn length(input: &mut &[u8]) -> Result<usize, DumpError> {
    usize::try_from(number(input)?).or(Err(DumpError::TooLong))
}

/// Reads a score as a length byte and text. The three highest lengths stand for the values that have no digits.
fn text_score(input: &mut &[u8]) -> Result<f64, DumpError> {
    match take_array(input)? {
        [255] => Ok(f64::NEG_INFINITY),
        [254] => Ok(f64::INFINITY),
        [253] => Ok(f64::NAN),
        [length] => score(take(input, length.into())?),
    }
}

fn score(text: &[u8]) -> Result<f64, DumpError> {
    crate::number::float(text).ok_or(DumpError::Content)
}

/// Converts entries in groups of `N`.
fn groups<const N: usize, T>(
    entries: &[Bytes],
    convert: impl Fn(&[Bytes; N]) -> Result<T, DumpError>,
) -> Result<Vec<T>, DumpError> {
    let (groups, []) = entries.as_chunks() else { return Err(DumpError::Content) };
    groups.iter().map(convert).collect()
}

fn hash(entries: &[Bytes]) -> Result<Content, DumpError> {
    groups(entries, |[field, value]| Ok((field.clone(), value.clone()))).map(Content::Hash)
}

fn sorted_set(entries: &[Bytes]) -> Result<Content, DumpError> {
    groups(entries, |[member, text]| Ok((member.clone(), score(text)?))).map(Content::SortedSet)
}

/// Adds a deadline to a field, if it is one that Redis can store.
fn expiring(field: (Bytes, Bytes), deadline_ms: i128) -> Result<(Bytes, Bytes, u64), DumpError> {
    let deadline_ms = u64::try_from(deadline_ms).ok().filter(|it| *it < 1 << 48);
    Ok((field.0, field.1, deadline_ms.ok_or(DumpError::Content)?))
}

fn are_distinct<'a>(names: impl Iterator<Item = &'a Bytes>) -> bool {
    let mut names: Vec<_> = names.collect();
    names.sort_unstable();
    names.windows(2).all(|pair| pair[0] != pair[1])
}
