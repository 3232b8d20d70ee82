//! Holds a large collection in its encoded form, and decodes one [piece](crate::pieces) at a time.

use std::fs::File;
use std::io::{BufReader, Read, Seek as _};

use moim_api::record::{BATCH_BYTES_MAX, Bytes};
use moim_commands::Content;
use moim_commands::payload::{self, DumpError, PieceReader, PieceWriter};

use super::sorter::read_item;
use crate::value::VALUE_BYTES_MAX;

/// The version of RDB that keeps the deadlines of fields, and all details of a stream.
const EXACT_VERSION: u16 = 12;

#[derive(Debug)]
pub(crate) enum Packed {
    /// A type byte and a value, in this version of RDB.
    Memory(Bytes, u16),
    /// The same in a temporary file.
    File(File, u16),
    /// A temporary file with the payload of each piece, as [`write_item`](super::sorter::write_item) writes it.
    Pieces(File),
}

type Pieces<'a> = Box<dyn Iterator<Item = Result<Content, DumpError>> + 'a>;

impl Packed {
    /// Takes the value out of a payload, which ends with its version and a checksum. It does not verify the checksum.
    pub(super) fn of_payload(payload: &Bytes) -> Option<Self> {
        let (body, &[low, high, ..]) = payload.split_last_chunk::<10>()?;
        Some(Self::Memory(payload.slice(..body.len()), u16::from_le_bytes([low, high])))
    }

    fn open(&self) -> Result<Box<dyn Read + '_>, DumpError> {
        let mut file = match self {
            Self::Memory(body, _) => return Ok(Box::new(&**body)),
            Self::File(file, _) | Self::Pieces(file) => file,
        };
        file.rewind().or(Err(DumpError::Content))?;
        Ok(Box::new(BufReader::new(file)))
    }

    pub(super) fn pieces(&self) -> Result<Pieces<'_>, DumpError> {
        let mut input = self.open()?;
        if let Self::Memory(_, version) | Self::File(_, version) = self {
            let mut reader = PieceReader::new(input, *version)?;
            return Ok(Box::new(std::iter::from_fn(move || reader.next_piece().transpose())));
        }
        let payloads = std::iter::from_fn(move || read_item(&mut input).transpose());
        Ok(Box::new(
            payloads.map(|it| {
                payload::decode(&it.or(Err(DumpError::Content))?, BATCH_BYTES_MAX).content
            }),
        ))
    }

    /// Returns the payload of the whole value. Fails with [`DumpError::TooLong`] above [`VALUE_BYTES_MAX`].
    pub(super) fn whole(&self) -> Result<Bytes, DumpError> {
        let bytes = match self {
            Self::Memory(body, _) => body.len() as u64,
            Self::File(file, _) | Self::Pieces(file) => {
                file.metadata().or(Err(DumpError::Content))?.len()
            }
        };
        if bytes > VALUE_BYTES_MAX as u64 {
            return Err(DumpError::TooLong);
        }
        let mut body = Vec::new();
        if let Self::Memory(_, version) | Self::File(_, version) = self {
            self.open()?.read_to_end(&mut body).or(Err(DumpError::Content))?;
            return Ok(payload::seal(body, *version));
        }
        let mut writer = PieceWriter::default();
        for piece in self.pieces()? {
            writer.count(&piece?);
        }
        writer.put_start(&mut body, b"", EXACT_VERSION);
        // A payload has no key, so the length of the empty key must go.
        body.remove(1);
        for piece in self.pieces()? {
            writer.put_piece(&mut body, &piece?, EXACT_VERSION);
        }
        writer.put_end(&mut body, EXACT_VERSION);
        Ok(payload::seal(body, EXACT_VERSION))
    }
}
