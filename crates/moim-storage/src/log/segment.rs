//! Segments, the files that make up the log. A segment file is reused many times, and each use is called a *life* and
//! has its own number.
//!
//! A life starts by writing a header at the start of the file. The header has a block to itself, so that writing a
//! record cannot tear it. It holds `MoimLog2`, the life (u64), the previous segment's life (u64, 0 for none), the first
//! record's sequence number (u64), `synced` (u64, as in a record), the file size (u64), the salt for record checksums
//! (u64), and a CRC-32 of these fields (u32). The link to the previous life and the file size let replay detect a
//! missing segment or a truncated file.
//!
//! Disk format 1 uses `MoimLog1` and has no salt, which is read as 0.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};

use super::record::{ALIGN_BYTES, Checksums, HEAD_BYTES, Head};
use crate::StorageError;
use crate::files::File;
use crate::files::blocks::BLOCK_BYTES;

/// The offset of the first record. The header has a block of its own.
pub(crate) const HEADER_BLOCK_BYTES: usize = BLOCK_BYTES;
const MAGIC: &[u8; 8] = b"MoimLog2";
const HEADER_BYTES: usize = 60;
const UNSALTED_MAGIC: &[u8; 8] = b"MoimLog1";
const UNSALTED_HEADER_BYTES: usize = 52;

/// The header that starts each life of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Unique within a log.
    pub(crate) life: u64,
    pub(crate) previous: u64,
    pub(crate) first: u64,
    pub(crate) synced: u64,
    pub(crate) bytes: u64,
    pub(crate) salt: u64,
}

impl Header {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        for field in [self.life, self.previous, self.first, self.synced, self.bytes, self.salt] {
            bytes.put_u64(field);
        }
        bytes.put_u32(crc32fast::hash(&bytes));
        bytes
    }

    /// Parses a header that has one flipped bit.
    pub(super) fn corrected(bytes: &[u8]) -> Option<Self> {
        crate::crc::parse_with_one_flip(bytes, HEADER_BYTES, Self::parse)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let header_bytes = match bytes.first_chunk()? {
            MAGIC => HEADER_BYTES,
            UNSALTED_MAGIC => UNSALTED_HEADER_BYTES,
            _ => return None,
        };
        let (covered, crc) = bytes.get(..header_bytes)?.split_last_chunk()?;
        if *crc != crc32fast::hash(covered).to_be_bytes() {
            return None;
        }
        let mut fields = &covered[MAGIC.len()..];
        let mut next = || fields.try_get_u64().unwrap_or(0);
        let (life, previous, first, synced) = (next(), next(), next(), next());
        Some(Self { life, previous, first, synced, bytes: next(), salt: next() })
    }
}

/// A segment that is in use or waiting to be reused.
#[derive(Debug)]
pub(crate) struct Segment<F> {
    pub(crate) name: String,
    pub(crate) file: Arc<F>,
    pub(crate) bytes: u64,
    pub(crate) life: u64,
    pub(crate) salt: u64,
    /// Where its records end.
    pub(crate) position: u64,
    /// The sequence number that follows its last record.
    pub(crate) end: u64,
    /// Whether only data of earlier lives follows the records. This is false after a crash or a failed write, whose
    /// leftovers could be mistaken for the successor of a new record.
    pub(crate) is_clean: bool,
    /// Whether nearly all blocks have been written before, so that syncs need no metadata updates.
    pub(crate) is_filled: bool,
}

impl<F> Segment<F> {
    /// A segment that has never been used.
    pub(crate) fn blank(name: String, file: Arc<F>, bytes: u64) -> Self {
        let (is_clean, is_filled) = (false, false);
        Self { name, file, bytes, life: 0, salt: 0, position: 0, end: 0, is_clean, is_filled }
    }

    /// Starts a new life with no records.
    pub(crate) fn begin(&mut self, header: &Header) {
        (self.life, self.salt) = (header.life, header.salt);
        self.position = HEADER_BLOCK_BYTES as u64;
    }

    pub(crate) fn checksums(&self) -> Checksums {
        Checksums { life: self.life, salt: self.salt }
    }
}

/// An intact record, or the end of the intact records.
pub(crate) enum NextRecord<'bytes> {
    Record(Head, &'bytes [u8]),
    End,
}

/// Reads a segment's records in their order.
pub(crate) struct Reader {
    checksums: Checksums,
    content: Vec<u8>,
    at: usize,
}

impl Reader {
    pub(crate) fn new<F: File>(segment: &Segment<F>) -> Result<Self, StorageError> {
        let bytes = usize::try_from(segment.bytes).unwrap_or(usize::MAX);
        let content = segment.file.read(0, bytes)?;
        Ok(Self { checksums: segment.checksums(), content, at: HEADER_BLOCK_BYTES })
    }

    /// Where the records that were read end.
    pub(crate) fn position(&self) -> u64 {
        self.at as u64
    }

    /// Returns the next record if it is intact and has this number.
    pub(crate) fn next(&mut self, sequence: u64) -> NextRecord<'_> {
        let record_at = |at: usize| {
            let rest = self.content.get(at..)?;
            let head =
                Head::parse(self.checksums, rest).filter(|head| head.sequence == sequence)?;
            Some((at, head, head.payload(rest)?))
        };
        match record_at(self.at).or_else(|| record_at(self.at.next_multiple_of(BLOCK_BYTES))) {
            Some((at, head, payload)) => {
                self.at = at + head.record_bytes();
                NextRecord::Record(head, payload)
            }
            None => NextRecord::End,
        }
    }

    /// Returns the highest synced number in any later record of this life. It checks every aligned position, because
    /// the bytes in between may be damaged.
    pub(crate) fn witness(&self) -> u64 {
        let mut synced = 0;
        let mut at = self.at;
        while let Some(rest) = self.content.get(at..).filter(|rest| rest.len() >= HEAD_BYTES) {
            let step = match Head::parse(self.checksums, rest) {
                // A head alone proves nothing, because its record may be half written.
                Some(head) if head.payload(rest).is_some() => {
                    synced = synced.max(head.synced);
                    head.record_bytes()
                }
                Some(head) => head.record_bytes(),
                None => ALIGN_BYTES,
            };
            at += step;
        }
        synced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_read_intact_or_not_at_all() {
        let header = Header { life: 3, previous: 2, first: 77, synced: 70, bytes: 9, salt: 5 };
        let bytes = header.encode();
        assert_eq!(bytes.len(), HEADER_BYTES);
        assert_eq!(Header::parse(&bytes), Some(header));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Header::parse(&damaged), None, "bit {bit}");
        }
    }
}
