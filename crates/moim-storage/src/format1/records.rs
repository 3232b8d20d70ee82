//! Reads the record framing that RocksDB uses for both its commit log and its manifest.
//!
//! A file consists of 32 KiB blocks, which contain fragments of the form `checksum (4) | length (2) | kind (1) |
//! payload`. A record is either one whole fragment, or a first fragment, any number of middle ones and a last one. If
//! the end of a block has no room for a fragment header, it is left empty.
//!
//! A crash may truncate the file; any other damage is an error. RocksDB trusts a fragment's length before verifying its
//! checksum, and treats a fragment that extends past the end of the file as cut off by a crash. This reader does the
//! same, unless the checksum matches *some* shorter length. In that case the fragment is complete and its length field
//! is corrupt.

use std::sync::Arc;

use super::checksum::Crc;
use super::damage;
use crate::StorageError;
use crate::files::{File, Files};

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

const WHOLE: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// The records of a log, one after the other.
pub(super) struct Records<F> {
    name: String,
    file: Arc<F>,
    block: Vec<u8>,
    /// Where the block begins in the file.
    offset: u64,
    /// The read position in the block.
    at: usize,
    is_torn: bool,
}

impl<F: File> Records<F> {
    pub(super) fn open<D: Files<File = F>>(files: &D, name: &str) -> Result<Self, StorageError> {
        let file = files.open(name)?;
        let block = file.read(0, BLOCK_BYTES)?;
        Ok(Self { name: name.to_owned(), file, block, offset: 0, at: 0, is_torn: false })
    }

    /// Whether a crash truncated the log. This is known only after the last record.
    pub(super) fn is_torn(&self) -> bool {
        self.is_torn
    }

    pub(super) fn next(&mut self) -> Result<Option<Vec<u8>>, StorageError> {
        let mut begun: Option<Vec<u8>> = None;
        while let Some((kind, from)) = self.piece()? {
            let payload = &self.block[from..self.at];
            match (kind, &mut begun) {
                (WHOLE, None) => return Ok(Some(payload.to_vec())),
                (FIRST, None) => begun = Some(payload.to_vec()),
                (MIDDLE, Some(record)) => record.extend_from_slice(payload),
                (LAST, Some(record)) => {
                    record.extend_from_slice(payload);
                    return Ok(begun);
                }
                _ => return Err(self.damaged(from, "does not belong to the one before it")),
            }
        }
        self.is_torn |= begun.is_some();
        Ok(None)
    }

    /// Reads the next piece. Returns its kind and the offset of its payload in the block. The payload ends at
    /// `self.at`.
    fn piece(&mut self) -> Result<Option<(u8, usize)>, StorageError> {
        while self.block.len() - self.at < HEADER_BYTES {
            if self.block.len() < BLOCK_BYTES {
                self.is_torn |= self.at < self.block.len();
                return Ok(None);
            }
            self.offset += BLOCK_BYTES as u64;
            self.block = self.file.read(self.offset, BLOCK_BYTES)?;
            self.at = 0;
        }
        let (at, rest) = (self.at, &self.block[self.at..]);
        let head = Head::of(rest);
        let Some(payload) = rest[HEADER_BYTES..].get(..head.length) else {
            if self.block.len() == BLOCK_BYTES || fits_shorter(rest) {
                return Err(self.damaged(at, "has a damaged length"));
            }
            self.is_torn = true;
            self.at = self.block.len();
            return Ok(None);
        };
        if (head.kind, head.length) == (0, 0) && self.is_zeros()? {
            // A crash kept the file's new size, but not the data.
            self.is_torn = true;
            return Ok(None);
        }
        if !head.fits(payload) {
            return Err(self.damaged(at, "does not match its checksum"));
        }
        self.at += HEADER_BYTES + head.length;
        Ok(Some((head.kind, at + HEADER_BYTES)))
    }

    /// Whether nothing follows but zeros.
    fn is_zeros(&self) -> Result<bool, StorageError> {
        let mut offset = self.offset + self.at as u64;
        loop {
            let piece = self.file.read(offset, BLOCK_BYTES)?;
            if piece.is_empty() || piece.iter().any(|byte| *byte != 0) {
                return Ok(piece.is_empty());
            }
            offset += piece.len() as u64;
        }
    }

    fn damaged(&self, at: usize, what: &str) -> StorageError {
        damage(&self.name, &format!("the record at {} {what}", self.offset + at as u64))
    }
}

struct Head {
    checksum: u32,
    length: usize,
    kind: u8,
}

impl Head {
    /// Parses the head of a piece, which must be long enough.
    fn of(piece: &[u8]) -> Self {
        Self {
            checksum: u32::from_le_bytes([piece[0], piece[1], piece[2], piece[3]]),
            length: usize::from(u16::from_le_bytes([piece[4], piece[5]])),
            kind: piece[6],
        }
    }

    fn fits(&self, payload: &[u8]) -> bool {
        let mut crc = Crc::new();
        crc.add(&[self.kind]);
        crc.add(payload);
        crc.masked() == self.checksum
    }
}

/// Whether the piece at the start of `rest` ends where another begins or where the log ends.
fn fits_shorter(rest: &[u8]) -> bool {
    let head = Head::of(rest);
    let mut crc = Crc::new();
    crc.add(&[head.kind]);
    (HEADER_BYTES..=rest.len()).any(|end| {
        let fits = crc.masked() == head.checksum && is_boundary(&rest[end..]);
        crc.add(rest.get(end..=end).unwrap_or_default());
        fits
    })
}

/// Whether `rest` begins with a complete piece or holds only the remains of a crash.
fn is_boundary(rest: &[u8]) -> bool {
    let Some(payload) = rest.get(HEADER_BYTES..) else { return true };
    let head = Head::of(rest);
    payload.get(..head.length).is_none_or(|payload| head.fits(payload))
}
