//! Receives and decodes the reply to `DUMP`. A large collection goes into a temporary file as it arrives.

use std::io::Write as _;
use std::path::Path;

use moim_api::record::Bytes;
use moim_api::resp::{Header, read_line};
use moim_commands::payload::{self, Checksum, DumpError, PieceReader};

use super::connection::{Connection, Reply, read_reply_after};
use crate::Result;
use crate::import::entry::Item;
use crate::import::file::rdb::describe_type;
use crate::import::large::unpacked_bytes_max;
use crate::import::packed::Packed;
use crate::import::{now_ms, state};

/// A longer collection goes into a file.
const MEMORY_BYTES_MAX: usize = 8 << 20;

const CHUNK_BYTES: usize = 256 << 10;

/// The bytes of the version and the checksum that end a payload.
const END_BYTES: usize = 10;

pub(crate) enum Dump {
    Reply(Reply),
    /// A collection in a file, unless its checksum is wrong.
    Large(Result<Packed, DumpError>),
}

impl Dump {
    pub(crate) fn receive(connection: &mut Connection, directory: &Path) -> Result<Self> {
        let line = connection.read_with(read_line)?;
        if let Some(Header::Bulk(length)) = Header::parse(&line)
            && length > MEMORY_BYTES_MAX
            && connection
                .read_with(|input| Ok(input.fill_buf()?.first().copied()))?
                .is_some_and(PieceReader::can_read)
        {
            return Self::receive_large(connection, length - END_BYTES, directory);
        }
        let reply = connection.read_with(|input| read_reply_after(&line, input, 0))?;
        connection.unless_temporary(reply).map(Self::Reply)
    }

    fn receive_large(
        connection: &mut Connection,
        mut bytes_left: usize,
        directory: &Path,
    ) -> Result<Self> {
        let mut file = state::temporary_file(directory)?;
        let (mut chunk, mut checksum) = (vec![0; CHUNK_BYTES], Checksum::default());
        while bytes_left > 0 {
            chunk.truncate(bytes_left);
            connection.read_with(|input| input.read_exact(&mut chunk))?;
            checksum.update(&chunk);
            file.write_all(&chunk).map_err(state::failed(directory))?;
            bytes_left -= chunk.len();
        }
        let mut end = [0; END_BYTES + 2];
        connection.read_with(|input| input.read_exact(&mut end))?;
        let [low, high, stored @ .., b'\r', b'\n'] = end else {
            return Err(connection.unexpected("DUMP"));
        };
        checksum.update(&[low, high]);
        // A server writes 0 if its checksums are switched off.
        if ![0, checksum.value()].contains(&u64::from_le_bytes(stored)) {
            return Ok(Self::Large(Err(DumpError::Checksum)));
        }
        Ok(Self::Large(Ok(Packed::File(file, u16::from_le_bytes([low, high])))))
    }

    /// Returns `None` if the reply is not a string.
    pub(crate) fn into_item(self, key: Bytes, expires_ms: u64) -> Option<Item> {
        let item = match self {
            Self::Large(packed) => {
                packed.and_then(|it| Item::of_packed(key.clone(), it, expires_ms, now_ms()))
            }
            Self::Reply(Reply::Text(dump)) => decode(key.clone(), &dump, expires_ms),
            Self::Reply(Reply::TooLong) => return Some(Item::too_large(key)),
            Self::Reply(_) => return None,
        };
        Some(item.unwrap_or_else(|_malformed| {
            let detail = "the reply to DUMP is not in a format of Redis or Valkey".to_owned();
            Item::Unsupported { key, reason: "malformed value", detail }
        }))
    }
}

fn decode(key: Bytes, dump: &Bytes, expires_ms: u64) -> Result<Item, DumpError> {
    let kind = *dump.first().ok_or(DumpError::Content)?;
    match payload::decode(dump, unpacked_bytes_max(kind)).content {
        // Compression can make the payload of a large collection short.
        Err(DumpError::TooLong) if PieceReader::can_read(kind) => Item::of_packed(
            key,
            Packed::of_payload(dump).ok_or(DumpError::Content)?,
            expires_ms,
            now_ms(),
        ),
        Err(DumpError::TooLong) => Ok(Item::too_large(key)),
        Err(DumpError::Type) => Ok(Item::of_unsupported_type(key, describe_type(dump))),
        content => Ok(Item::of(key, content?, expires_ms, now_ms())),
    }
}
