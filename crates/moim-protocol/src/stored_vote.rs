//! The record of a vote on a fenced step.
//!
//! A step that only moves a deadline writes the same value again, and its reply may have that value too. The record then
//! *borrows* the value from the key's object on the same disk, and leaves it out. The store replaces the record with a whole
//! one before that object loses the value. A server calls [`fill_in`] before its node starts.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::codec::{DecodeError, Put as _, Reader};
use moim_core::fingerprint;
use moim_core::object::Header;
use moim_storage::excerpt::ExcerptRule;

use crate::fields::{list, option, put_list};
use crate::keyspace::{META_FENCE_VOTE, PREFIX_BYTES};
use crate::message::fence::{Entry, RoundId};
use crate::wire::{FRAME_BYTES_MAX, fence};

/// An upper bound of the encoded size of a round.
const ROUND_BYTES: usize = 48;

/// The end of a record whose values [`fill_in`] has put back: no loans, and no gaps.
const FILLED: &[u8] = &[0, 0];

/// Lets the commit log refer to the objects in a vote when they are stored.
pub const EXCERPT_RULE: ExcerptRule =
    ExcerptRule { key_prefix: META_FENCE_VOTE, parts: objects_in };

/// Returns the places of the objects in a record.
fn objects_in(record: &Bytes) -> Vec<Range<usize>> {
    let reader = &mut Reader::new(record.clone());
    fence::round(reader)
        .and_then(|_| option(reader, |it| Entry::places_of_objects(it, record.len())))
        .ok()
        .flatten()
        .unwrap_or_default()
}

/// A value that a record borrows.
#[derive(Debug)]
pub struct Loan {
    /// The position of the write in the entry.
    pub write: usize,
    /// The persisted key of that write.
    pub data_key: Bytes,
}

/// Where the values of a decoded vote have come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// The record on disk has them.
    Own,
    /// The record on disk still borrows them.
    Borrowed,
    /// A damaged disk has lost a borrowed value, so the entry is incomplete.
    Lost,
}

/// Returns the header and the value of an encoded string.
pub fn split_string(object: &[u8]) -> Option<(Header, &[u8])> {
    let Header::Lww(version) = Header::of(object)? else { return None };
    version.value()?;
    let value = &object[version.header_bytes()..];
    Some((Header::Lww(version), value))
}

/// Encodes a vote with all its values.
pub fn encode(round: RoundId, entry: Option<&Entry>) -> Vec<u8> {
    let mut out = Vec::with_capacity(ROUND_BYTES + entry.map_or(0, Entry::bytes_at_most));
    fence::put_round(&mut out, round);
    fence::put_entry(&mut out, entry);
    out
}

/// Encodes a vote without the values of `loans`, whose writes must be strings.
pub fn encode_borrowing(round: RoundId, entry: &Entry, loans: &[Loan]) -> Vec<u8> {
    let mut short = entry.clone();
    let mut values = Vec::with_capacity(loans.len());
    for loan in loans {
        let object = &entry.writes[loan.write].object;
        let (_, value) = split_string(object).expect("only strings lend their values");
        short.writes[loan.write].object.truncate(object.len() - value.len());
        values.push(value);
    }
    let (replies, gaps) = cut_values(&entry.replies, &values);
    short.replies = replies.into();
    let mut out = encode(round, Some(&short));
    put_list(&mut out, loans, |out, loan| {
        out.put_varint(loan.write as u64);
        out.extend_from_slice(&loan.data_key[..PREFIX_BYTES]);
    });
    fence::put_gaps(&mut out, &gaps);
    out
}

/// Removes the bulk strings that equal one of `values`. Returns the other bytes and the gaps. A gap has the number of bytes
/// since the previous gap, and the position of its value.
pub(crate) fn cut_values(replies: &[u8], values: &[&[u8]]) -> (Vec<u8>, Vec<(usize, usize)>) {
    let (mut kept, mut gaps) = (Vec::new(), Vec::new());
    let mut by_hash = Vec::new();
    let (mut copied, mut searched) = (0, 0);
    while let Some(distance) = replies[searched..].iter().position(|&byte| byte == b'$') {
        searched += distance + 1;
        let Some((offset, bulk)) = bulk_string(&replies[searched..]) else { continue };
        let start = searched + offset;
        searched = start + bulk.len();
        if by_hash.is_empty() {
            by_hash.extend(values.iter().enumerate().map(|(at, value)| (fingerprint(value), at)));
            by_hash.sort_unstable();
        }
        if let Ok(at) = by_hash.binary_search_by_key(&fingerprint(bulk), |it: &(u64, usize)| it.0)
            && values[by_hash[at].1] == bulk
        {
            kept.extend_from_slice(&replies[copied..start]);
            gaps.push((start - copied, by_hash[at].1));
            copied = searched;
        }
    }
    kept.extend_from_slice(&replies[copied..]);
    (kept, gaps)
}

/// Reverses [`cut_values`]. Returns `None` if the gaps are malformed.
pub(crate) fn insert_values(
    mut kept: &[u8],
    gaps: &[(usize, usize)],
    values: &[&[u8]],
) -> Option<Bytes> {
    let lengths = gaps.iter().map(|&(_, at)| Some(values.get(at)?.len()));
    let bytes = kept.len() + lengths.sum::<Option<usize>>()?;
    if bytes > FRAME_BYTES_MAX {
        return None;
    }
    let mut replies = Vec::with_capacity(bytes);
    for &(bytes_before, at) in gaps {
        replies.extend_from_slice(kept.split_off(..bytes_before)?);
        replies.extend_from_slice(values[at]);
    }
    replies.extend_from_slice(kept);
    Some(replies.into())
}

/// Parses the bytes after a `$`. Returns the offset and the contents of the bulk string, if they begin one.
fn bulk_string(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let digits = bytes.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let length: usize = std::str::from_utf8(&bytes[..digits]).ok()?.parse().ok()?;
    Some((digits + 2, bytes[digits..].strip_prefix(b"\r\n")?.get(..length)?))
}

/// Puts the borrowed values back into the votes among these meta keys. `read` returns the object of a persisted key.
pub fn fill_in<E>(
    mut rows: Vec<(Bytes, Bytes)>,
    read: impl Fn(&[u8]) -> Result<Option<Bytes>, E>,
) -> Result<Vec<(Bytes, Bytes)>, E> {
    for (_, record) in rows.iter_mut().filter(|(key, _)| key.starts_with(META_FENCE_VOTE)) {
        let Some(vote) = Borrowing::decode(record.clone()) else { continue };
        let objects =
            vote.loans.iter().map(|loan| read(&loan.data_key)).collect::<Result<Vec<_>, E>>()?;
        if let Some(whole) = vote.filled(&objects) {
            *record = whole;
        }
    }
    Ok(rows)
}

/// A record that borrows values.
struct Borrowing {
    round: RoundId,
    entry: Entry,
    loans: Vec<Loan>,
    gaps: Vec<(usize, usize)>,
}

impl Borrowing {
    /// Returns `None` if the record is whole or malformed.
    fn decode(record: Bytes) -> Option<Self> {
        let reader = &mut Reader::new(record);
        let round = fence::round(reader).ok()?;
        let entry = Arc::unwrap_or_clone(fence::entry(reader).ok()??);
        let last_write = entry.writes.len().checked_sub(1)?;
        let loan = |reader: &mut Reader| {
            let write = reader.count("position of a write", last_write)?;
            let prefix = reader.take("prefix of a key", PREFIX_BYTES)?;
            Ok(Loan { write, data_key: [&prefix[..], &entry.writes[write].key].concat().into() })
        };
        let loans = list(reader, loan).ok()?;
        let gaps = fence::gaps(reader).ok()?;
        Some(Self { round, entry, loans, gaps })
    }

    /// Returns the record with the values of `objects`, if each is the earlier version or the entry's own.
    fn filled(mut self, objects: &[Option<Bytes>]) -> Option<Bytes> {
        let mut values = Vec::new();
        for (loan, object) in self.loans.iter().zip(objects) {
            let write = &mut self.entry.writes[loan.write];
            let (header, value) = split_string(object.as_ref()?)?;
            if ![write.same_value_as?, Header::of(&write.object)?.digest()]
                .contains(&header.digest())
            {
                return None;
            }
            write.object = [&write.object[..], value].concat().into();
            values.push(value);
        }
        self.entry.replies = insert_values(&self.entry.replies, &self.gaps, &values)?;
        Some([&encode(self.round, Some(&self.entry))[..], FILLED].concat().into())
    }
}

/// Decodes a record that [`fill_in`] has returned.
pub fn decode(record: Bytes) -> Result<(RoundId, Option<Arc<Entry>>, Values), DecodeError> {
    let mut reader = Reader::new(record);
    let (round, entry) = (fence::round(&mut reader)?, fence::entry(&mut reader)?);
    let values = match &reader.rest()[..] {
        [] => Values::Own,
        FILLED => Values::Borrowed,
        _ => Values::Lost,
    };
    Ok((round, entry, values))
}
