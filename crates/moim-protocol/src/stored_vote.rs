//! The record of a vote on a fenced step.
//!
//! A step that only moves a deadline writes the same value again, and its reply may have that value too. The record then
//! *borrows* the value from the key's object on the same disk, and leaves it out. The store replaces the record with a whole
//! one before that object loses the value. A server calls [`fill_in`] before its node starts.
//!
//! From feature level 7 on, a step that changes a few bytes borrows too. The record then has a [`splice`] of the borrowed value.
//!
//! The replies also leave out the values of the record's own objects.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use moim_core::codec::{DecodeError, Put as _, Reader};
use moim_core::object::Header;
use moim_storage::excerpt::ExcerptRule;
use moim_storage::splice;

use crate::fields::{list, option, put_list};
use crate::keyspace::{META_FENCE_VOTE, PREFIX_BYTES};
use crate::message::fence::{Entry, RoundId};
use crate::quotes::{bulk_strings, cut_values, insert_values, places_of_values};
use crate::wire::fence;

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
    /// If the write changes the value, the digest of the version that lends it, and a splice of that version's value.
    pub change: Option<(u128, Bytes)>,
}

/// Replies with fewer bytes in bulk strings are not searched for quotes.
const QUOTED_BYTES_MIN: usize = 256;

/// A value that the replies take from an object of the same record.
struct Quote {
    /// The position of the write in the entry.
    write: usize,
    place: Range<usize>,
}

/// Returns the values that the replies may quote, apart from the borrowed ones.
fn quotable(entry: &Entry, loans: &[Loan]) -> Vec<Quote> {
    if loans.len() == entry.writes.len()
        || bulk_strings(&entry.replies).map(|it| it.1.len()).sum::<usize>() < QUOTED_BYTES_MIN
    {
        return Vec::new();
    }
    let borrowed: BTreeSet<usize> = loans.iter().map(|loan| loan.write).collect();
    let own = entry.writes.iter().enumerate().filter(|(write, _)| !borrowed.contains(write));
    own.flat_map(|(write, it)| {
        places_of_values(&it.object).into_iter().map(move |place| Quote { write, place })
    })
    .collect()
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
    let quotable = quotable(entry, loans);
    if loans.is_empty() && quotable.is_empty() {
        return encode(round, Some(entry));
    }
    let mut short = entry.clone();
    let mut values = Vec::with_capacity(loans.len());
    for loan in loans {
        let object = &entry.writes[loan.write].object;
        let (_, value) = split_string(object).expect("only strings lend their values");
        short.writes[loan.write].object.truncate(object.len() - value.len());
        values.push(value);
    }
    values.extend(quotable.iter().map(|it| &entry.writes[it.write].object[it.place.clone()]));
    let (replies, mut gaps) = cut_values(&entry.replies, &values);
    if loans.is_empty() && gaps.is_empty() {
        return encode(round, Some(entry));
    }
    // The record lists only the values that its replies have.
    let mut quotes = Vec::new();
    for (_, value) in gaps.iter_mut().filter(|gap| gap.1 >= loans.len()) {
        quotes.push(&quotable[*value - loans.len()]);
        *value = loans.len() + quotes.len() - 1;
    }
    short.replies = replies.into();
    let mut out = encode(round, Some(&short));
    put_list(&mut out, loans, |out, loan| {
        out.put_varint(loan.write as u64);
        out.extend_from_slice(&loan.data_key[..PREFIX_BYTES]);
    });
    fence::put_gaps(&mut out, &gaps);
    let changes: Vec<_> =
        loans.iter().enumerate().filter_map(|(at, it)| Some((at, it.change.as_ref()?))).collect();
    if !quotes.is_empty() || !changes.is_empty() {
        put_list(&mut out, &quotes, |out, quote| {
            for number in [quote.write, quote.place.start, quote.place.len()] {
                out.put_varint(number as u64);
            }
        });
    }
    if !changes.is_empty() {
        put_list(&mut out, &changes, |out, (at, (digest, splice))| {
            out.put_varint(*at as u64);
            out.put_u128(*digest);
            out.put_length_prefixed(splice);
        });
    }
    out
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

/// A record that borrows or quotes values.
struct Borrowing {
    round: RoundId,
    entry: Entry,
    loans: Vec<Loan>,
    gaps: Vec<(usize, usize)>,
    quotes: Vec<Bytes>,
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
            let data_key = [&prefix[..], &entry.writes[write].key].concat().into();
            Ok(Loan { write, data_key, change: None })
        };
        let mut loans = list(reader, loan).ok()?;
        let gaps = fence::gaps(reader).ok()?;
        let quote = |reader: &mut Reader| {
            let object = &entry.writes[reader.count("position of a write", last_write)?].object;
            let rest = object.slice(reader.count("start of a quote", object.len())?..);
            Ok(rest.slice(..reader.count("length of a quote", rest.len())?))
        };
        let quotes = if reader.remaining() > 0 { list(reader, quote).ok()? } else { Vec::new() };
        if reader.remaining() > 0 {
            let change = |reader: &mut Reader| {
                let at = reader.count("position of a loan", last_write)?;
                Ok((at, (reader.u128("digest")?, reader.slice("splice")?)))
            };
            for (at, change) in list(reader, change).ok()? {
                loans.get_mut(at)?.change = Some(change);
            }
        }
        Some(Self { round, entry, loans, gaps, quotes })
    }

    /// Returns the record with the values of `objects`, if each is the earlier version or the entry's own.
    fn filled(mut self, objects: &[Option<Bytes>]) -> Option<Bytes> {
        let mut values = Vec::new();
        for (loan, object) in self.loans.iter().zip(objects) {
            let write = &mut self.entry.writes[loan.write];
            let (header, value) = split_string(object.as_ref()?)?;
            let is_own = header.digest() == Header::of(&write.object)?.digest();
            let start = write.object.len();
            write.object = match &loan.change {
                Some((digest, splice)) if *digest == header.digest() => {
                    [&write.object[..], &splice::apply(splice, value)?].concat().into()
                }
                _ if is_own || write.same_value_as == Some(header.digest()) => {
                    [&write.object[..], value].concat().into()
                }
                _ => return None,
            };
            values.push(write.object.slice(start..));
        }
        let values: Vec<&[u8]> = values.iter().chain(&self.quotes).map(|it| &it[..]).collect();
        self.entry.replies = insert_values(&self.entry.replies, &self.gaps, &values)?;
        let end = if self.loans.is_empty() && !self.quotes.is_empty() { &[] } else { FILLED };
        Some([&encode(self.round, Some(&self.entry))[..], end].concat().into())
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

#[cfg(test)]
mod tests {
    use moim_core::clock::Hlc;

    use super::*;
    use crate::abridged::tests::string;
    use crate::message::fence::EntryWrite;

    #[test]
    fn a_vote_gets_its_quoted_and_borrowed_values_back() {
        let write = |byte| EntryWrite {
            key: vec![byte].into(),
            object: string(2, byte).encoded,
            frees_room: false,
            read: None,
            same_value_as: Some(0),
        };
        let replies =
            [3, 1, 9, 3].map(|byte| [&b"$2048\r\n"[..], &[byte; 2_048], b"\r\n"].concat());
        let entry = Entry {
            begun: Hlc::ZERO,
            writes: [1, 2, 3].map(write).into(),
            replies: replies.concat().into(),
        };
        let loan = [Loan { write: 0, data_key: vec![0; PREFIX_BYTES].into(), change: None }];
        for (loans, copies, values) in [(&[][..], 4, Values::Own), (&loan, 3, Values::Borrowed)] {
            let record = encode_borrowing(RoundId::default(), &entry, loans);
            assert_eq!(record.len() / 2_048, copies);
            let rows = vec![(META_FENCE_VOTE.into(), record.into())];
            let rows = fill_in(rows, |_| Ok::<_, ()>(Some(string(2, 1).encoded))).unwrap();
            let (_, restored, found) = decode(rows[0].1.clone()).unwrap();
            assert_eq!((restored.as_deref(), found), (Some(&entry), values));
        }
    }
}
