//! The format of a log record, which stores one group of batches in a segment.
//!
//! A record starts after the previous one, at a multiple of [`ALIGN_BYTES`], or at the next 4 KiB block. Its header is
//! [`HEAD_BYTES`] long:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | CRC-32 of the segment's life (u64) and the rest of the header |
//! | 4 | 4 | CRC-32 of the payload |
//! | 8 | 4 | length of the payload |
//! | 12 | 4 | kind: 1 for a group, 2 for a close mark |
//! | 16 | 8 | sequence number |
//! | 24 | 8 | synced: all records below this number were durable when this one was written |
//!
//! The checksum covers the segment's life, so leftovers from an earlier use of the file are never mistaken for records.
//! Neither is a value that a client crafted to look like a record: the two checksums are seeded with the upper and
//! lower half of the segment's salt, which no client knows. The header has its own checksum so that replay can skip a
//! damaged payload and learn from later records whether it was durable.
//!
//! A group's payload is a sequence of writes. Each has an operation (u8: 0 put, 1 delete, 2 delete range), a family
//! (u8), the key length (u32), the value length (u32), the key and the value. For a range deletion the value is the end
//! of the range, and for a deletion it is empty. All integers are big-endian.

use std::hint::black_box;

use bytes::{BufMut as _, Bytes};

use crate::{Batch, Family, StorageError, Write, crc};

pub(crate) const HEAD_BYTES: usize = 32;
/// The alignment of records. It reduces the positions to search in a damaged segment.
pub(crate) const ALIGN_BYTES: usize = 32;
/// The size limit of a payload. It is far above any real group, and far below the range of the length field.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 1 << 30;

const WRITE_HEAD_BYTES: usize = 10;
const PUT: u8 = 0;
const DELETE: u8 = 1;
const DELETE_RANGE: u8 = 2;

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Batches that were applied together.
    Group,
    /// The mark of a clean shutdown. It was the last record, and all earlier records are durable.
    Closed,
}

/// The parameters that make the checksums of each life different.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checksums {
    pub(crate) life: u64,
    pub(crate) salt: u64,
}

impl Checksums {
    /// Returns checksums that accept the record at the start of `bytes`, and its sequence number. They accept the
    /// other records of its segment too, unless this record is damaged.
    pub(super) fn matching(bytes: &[u8]) -> Option<(Self, u64)> {
        let head: &[u8; HEAD_BYTES] = bytes.first_chunk()?;
        let u32_at = |at: usize| head[at..].first_chunk().copied().map(u32::from_be_bytes);
        let payload = bytes[HEAD_BYTES..].get(..usize::try_from(u32_at(8)?).ok()?)?;
        let upper = crc::seed_of(&[&[0; 8], &head[4..]].concat(), u32_at(0)?);
        let lower = crc::seed_of(payload, u32_at(4)?);
        let checksums = Self { life: 0, salt: u64::from(upper) << 32 | u64::from(lower) };
        Some((checksums, Head::parse(checksums, bytes)?.sequence))
    }

    fn of_head(self, head: &[u8; HEAD_BYTES]) -> u32 {
        let [upper @ .., _, _, _, _] = self.salt.to_be_bytes();
        let mut crc = crc32fast::Hasher::new_with_initial(u32::from_be_bytes(upper));
        crc.update(&self.life.to_be_bytes());
        crc.update(&head[4..]);
        crc.finalize()
    }

    fn of_payload(self, payload: &[u8]) -> u32 {
        let [_, _, _, _, lower @ ..] = self.salt.to_be_bytes();
        let mut crc = crc32fast::Hasher::new_with_initial(u32::from_be_bytes(lower));
        crc.update(payload);
        crc.finalize()
    }
}

/// A record's head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) kind: Kind,
    pub(crate) sequence: u64,
    pub(crate) synced: u64,
    checksums: Checksums,
    payload_crc: u32,
    pub(crate) payload_bytes: usize,
}

impl Head {
    /// Parses the head at the start of `bytes`, if its checksum matches.
    pub(crate) fn parse(checksums: Checksums, bytes: &[u8]) -> Option<Self> {
        let head: &[u8; HEAD_BYTES] = bytes.first_chunk()?;
        let u32_at =
            |at: usize| u32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        let u64_at = |at: usize| u64::from(u32_at(at)) << 32 | u64::from(u32_at(at + 4));
        if u32_at(0) != checksums.of_head(head) {
            return None;
        }
        let kind = match u32_at(12) {
            1 => Kind::Group,
            2 => Kind::Closed,
            _ => return None,
        };
        let payload_bytes = usize::try_from(u32_at(8)).ok()?;
        let (sequence, synced) = (u64_at(16), u64_at(24));
        Some(Self { kind, sequence, synced, checksums, payload_crc: u32_at(4), payload_bytes })
    }

    /// Whether a head that may be damaged belongs to a group with this sequence number, which followed only durable records.
    pub(super) fn has_numbers(bytes: &[u8], sequence: u64) -> bool {
        let fields = [&1_u32.to_be_bytes()[..], &sequence.to_be_bytes(), &sequence.to_be_bytes()];
        bytes.get(12..HEAD_BYTES) == Some(&fields.concat())
    }

    /// Whether a head that may be damaged has the length and the checksum of the bytes that follow it.
    pub(super) fn matches_payload(checksums: Checksums, bytes: &[u8]) -> bool {
        // Disk format 1 has no salt, so the records from a file's earlier use would match too.
        if checksums.salt == 0 {
            return false;
        }
        let u32_at = |at: usize| bytes.get(at..)?.first_chunk().copied().map(u32::from_be_bytes);
        let payload = || bytes.get(HEAD_BYTES..)?.get(..usize::try_from(u32_at(8)?).ok()?);
        payload().is_some_and(|it| !it.is_empty() && u32_at(4) == Some(checksums.of_payload(it)))
    }

    /// Returns the payload of the record at the start of `bytes`, if it is intact.
    pub(crate) fn payload<'bytes>(&self, bytes: &'bytes [u8]) -> Option<&'bytes [u8]> {
        let payload = self.unchecked_payload(bytes)?;
        (self.checksums.of_payload(payload) == self.payload_crc).then_some(payload)
    }

    /// Like [`Self::payload`], for a payload that may be damaged.
    pub(super) fn unchecked_payload<'bytes>(&self, bytes: &'bytes [u8]) -> Option<&'bytes [u8]> {
        bytes.get(HEAD_BYTES..HEAD_BYTES + self.payload_bytes)
    }

    /// Like [`Self::payload`], for a payload that has one flipped bit.
    pub(super) fn corrected_payload(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut payload = self.unchecked_payload(bytes)?.to_vec();
        let syndrome = self.checksums.of_payload(&payload) ^ self.payload_crc;
        // The head's own checksum covers `payload_crc`, so the flipped bit cannot be there.
        (!syndrome.is_power_of_two() && crc::correct(&mut payload, syndrome)).then_some(payload)
    }

    /// The size of the record in its segment.
    pub(crate) fn record_bytes(&self) -> usize {
        record_bytes(self.payload_bytes)
    }
}

/// The size in a segment of a record with this much payload.
pub(crate) fn record_bytes(payload_bytes: usize) -> usize {
    (HEAD_BYTES + payload_bytes).next_multiple_of(ALIGN_BYTES)
}

/// Completes the record at `start` in `bytes`, which holds space for the head followed by the payload.
pub(crate) fn seal(
    (bytes, start): (&mut Vec<u8>, usize),
    checksums: Checksums,
    kind: Kind,
    (sequence, synced): (u64, u64),
) {
    let payload = &bytes[start + HEAD_BYTES..];
    assert!(payload.len() <= PAYLOAD_BYTES_MAX, "whoever appends has checked the length");
    let length = u32::try_from(payload.len()).expect("it is below the bound of a payload");
    let kind: u32 = match kind {
        Kind::Group => 1,
        Kind::Closed => 2,
    };
    let mut head = [0; HEAD_BYTES];
    let mut rest = &mut head[4..];
    rest.put_u32(checksums.of_payload(payload));
    rest.put_u32(length);
    rest.put_u32(kind);
    rest.put_u64(sequence);
    rest.put_u64(synced);
    let crc = checksums.of_head(&head).to_be_bytes();
    head[..4].copy_from_slice(&crc);
    bytes[start..start + HEAD_BYTES].copy_from_slice(&head);
    let record_bytes = (bytes.len() - start).next_multiple_of(ALIGN_BYTES);
    bytes.resize(start + record_bytes, 0);
}

/// Bytes that the payload of these batches takes.
pub(crate) fn payload_bytes(batches: &[Batch]) -> usize {
    let writes = batches.iter().flatten();
    writes.map(|write| WRITE_HEAD_BYTES * write.count() + write.bytes()).sum()
}

/// Adds room for a head and the payload of `batches` to `record`.
pub(crate) fn encode(record: &mut Vec<u8>, batches: &[Batch]) {
    record.resize(record.len() + HEAD_BYTES, 0);
    // Most values are in another core's cache. Load their first bytes together, so that the cache misses overlap.
    let firsts = batches.iter().flatten().map(|write| match write {
        Write::Put { key, value, .. } => key.first().unwrap_or(&0) ^ value.first().unwrap_or(&0),
        _ => 0,
    });
    black_box(firsts.fold(0, |all, first| all ^ first));
    for write in batches.iter().flatten() {
        match write {
            Write::Put { family, key, value } => put(record, PUT, *family, key, value),
            Write::PutMany(puts) => {
                for (key, value) in puts.entries() {
                    put(record, PUT, puts.family(), key, value);
                }
            }
            Write::Delete { family, key } => put(record, DELETE, *family, key, &[]),
            Write::DeleteRange { family, from, to } => {
                put(record, DELETE_RANGE, *family, from, to);
            }
        }
    }
}

fn put(record: &mut Vec<u8>, operation: u8, family: Family, key: &[u8], value: &[u8]) {
    record.put_u8(operation);
    record.put_u8(family_code(family));
    put_length(record, key);
    put_length(record, value);
    record.put_slice(key);
    record.put_slice(value);
}

fn put_length(record: &mut Vec<u8>, bytes: &[u8]) {
    record.put_u32(u32::try_from(bytes.len()).expect("a payload's bound is below that of a u32"));
}

/// These codes are stored on disk and must never change.
const fn family_code(family: Family) -> u8 {
    match family {
        Family::Data => 0,
        Family::Hints => 1,
        Family::Meta => 2,
        Family::Trees => 3,
    }
}

/// Decodes the writes of a group. A malformed payload counts as corruption even if its checksum matches.
pub(crate) fn decode(payload: &[u8]) -> Result<Batch, StorageError> {
    let mut writes = Batch::new();
    let mut rest = payload;
    while !rest.is_empty() {
        let write = decode_write(&mut rest).ok_or_else(|| {
            StorageError::Corruption("a record of the commit log is malformed".to_owned())
        })?;
        writes.push(write);
    }
    Ok(writes)
}

fn decode_write(rest: &mut &[u8]) -> Option<Write> {
    let (head, after) = rest.split_first_chunk::<WRITE_HEAD_BYTES>()?;
    let [operation, family, k0, k1, k2, k3, v0, v1, v2, v3] = *head;
    let length = |bytes| usize::try_from(u32::from_be_bytes(bytes)).ok();
    let (key, after) = after.split_at_checked(length([k0, k1, k2, k3])?)?;
    let (value, after) = after.split_at_checked(length([v0, v1, v2, v3])?)?;
    *rest = after;
    let family = Family::ALL.into_iter().find(|it| family_code(*it) == family)?;
    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    match operation {
        PUT => Some(Write::Put { family, key, value }),
        DELETE if value.is_empty() => Some(Write::Delete { family, key }),
        DELETE_RANGE => Some(Write::DeleteRange { family, from: key, to: value }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PutMany;

    const OWN: Checksums = Checksums { life: 7, salt: 0x0123_4567_89ab_cdef };

    fn batch() -> Batch {
        vec![
            Write::Put { family: Family::Data, key: "k".into(), value: "value".into() },
            Write::Delete { family: Family::Hints, key: "".into() },
            Write::DeleteRange { family: Family::Trees, from: "a".into(), to: "b".into() },
        ]
    }

    fn record() -> Vec<u8> {
        let mut record = Vec::new();
        encode(&mut record, &[batch(), batch()]);
        assert_eq!(record.len(), HEAD_BYTES + payload_bytes(&[batch(), batch()]));
        seal((&mut record, 0), OWN, Kind::Group, (12, 11));
        record
    }

    #[test]
    fn a_record_round_trips() {
        let record = record();
        let head = Head::parse(OWN, &record).unwrap();
        assert_eq!((head.kind, head.sequence, head.synced), (Kind::Group, 12, 11));
        assert_eq!(head.record_bytes(), record.len());
        let writes = decode(head.payload(&record).unwrap()).unwrap();
        assert_eq!(writes, [batch(), batch()].concat());
    }

    #[test]
    fn several_puts_at_once_are_so_many_puts() {
        let put = |key: &'static str, value: &'static str| Write::Put {
            family: Family::Trees,
            key: key.into(),
            value: value.into(),
        };
        let puts = vec![put("one", "1"), put("two", "2")];
        let many = PutMany::new(Family::Trees, (3, 1), "one1two2".into());
        let payload = |batch: Batch| {
            let mut record = Vec::new();
            let batches = [batch];
            encode(&mut record, &batches);
            assert_eq!(record.len(), HEAD_BYTES + payload_bytes(&batches));
            record.split_off(HEAD_BYTES)
        };
        assert_eq!(payload(vec![Write::PutMany(many)]), payload(puts));
    }

    #[test]
    fn a_record_of_another_life_is_none() {
        assert_eq!(Head::parse(Checksums { life: 8, ..OWN }, &record()), None);
    }

    #[test]
    fn each_bit_of_the_salt_has_to_be_known() {
        let record = record();
        for bit in 0..u64::BITS {
            let head = Head::parse(Checksums { salt: OWN.salt ^ 1 << bit, ..OWN }, &record);
            assert_eq!(head.and_then(|head| head.payload(&record)), None, "bit {bit}");
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let whole = record();
        let used = HEAD_BYTES + Head::parse(OWN, &whole).unwrap().payload_bytes;
        for bit in 0..used * 8 {
            let mut record = whole.clone();
            record[bit / 8] ^= 1 << (bit % 8);
            let payload = Head::parse(OWN, &record).and_then(|head| head.payload(&record));
            assert_eq!(payload, None, "bit {bit}");
        }
    }

    #[test]
    fn a_payload_cut_off_anywhere_is_refused_not_believed() {
        let record = record();
        let payload = Head::parse(OWN, &record).unwrap().payload(&record).unwrap();
        let writes = batch().len() * 2;
        for end in 0..payload.len() {
            if let Ok(decoded) = decode(&payload[..end]) {
                assert!(decoded.len() < writes, "cut at {end}");
            }
        }
    }
}
