//! The files that hold records.
//!
//! A file is [`MAGIC`] followed by blocks. A block has two little-endian 32-bit lengths, compressed
//! and uncompressed, and then whole records compressed with LZ4. A block whose uncompressed length
//! is 0 is padding. An encrypted backup encrypts each file as a whole. The file's name is the SHA-256
//! of its stored bytes.

use std::collections::BTreeMap;

use moim_api::record::{Bytes, KeyRecord};
use serde::{Deserialize, Serialize};

use super::place::{Folder, Place};
use super::sealed::{SHA256_DIGITS, sha256};
use crate::{Error, Result};

const MAGIC: &[u8] = b"MOIMBAK1";

/// The uncompressed size at which a block ends.
const BLOCK_BYTES: usize = 256 << 10;

/// LZ4 cannot shrink data by more than this factor.
const RATIO_MAX: usize = 256;

/// A data file, as a manifest names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataFile {
    pub(super) sha256: String,
    pub(super) bytes: u64,
    pub(super) keys: u64,
    /// The cursor at which the file begins.
    pub(super) from: String,
    /// The SHA-256 of the file without its padding, unless the file is encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) content: Option<String>,
    /// Whether the file's records replace or delete those of other files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_patch: bool,
    /// Whether the file has parts of a very large key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_parts: bool,
}

/// The size of each data file in a place, by name.
pub(super) struct Sizes(BTreeMap<String, u64>);

impl Sizes {
    pub(super) fn list(place: &Place) -> Result<Self> {
        Ok(Self(place.list(Folder::Data)?.into_iter().map(|it| (it.name, it.bytes)).collect()))
    }

    pub(super) fn has(&self, file: &DataFile) -> bool {
        self.0.get(&file.sha256) == Some(&file.bytes)
    }
}

/// Whether a file's name is one that a backup could have given it.
pub(super) fn is_name(name: &str) -> bool {
    name.len() == SHA256_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Collects records for one file.
#[derive(Debug, Default)]
pub(super) struct Builder {
    file: Vec<u8>,
    block: Vec<u8>,
    pub(super) keys: u64,
    /// The size of the records before compression.
    pub(super) record_bytes: usize,
    pub(super) has_parts: bool,
}

impl Builder {
    pub(super) fn add(&mut self, record: &KeyRecord) {
        let before = self.block.len();
        record.encode(&mut self.block);
        self.keys += u64::from(record.starts_key());
        self.has_parts |= record.part.is_some();
        self.record_bytes += self.block.len() - before;
        if self.block.len() >= BLOCK_BYTES {
            self.end_block();
        }
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.end_block();
        self.file
    }

    fn end_block(&mut self) {
        if self.file.is_empty() {
            self.file.extend_from_slice(MAGIC);
        }
        if !self.block.is_empty() {
            append_block(&mut self.file, &lz4_flex::block::compress(&self.block), self.block.len());
            self.block.clear();
        }
    }
}

/// Appends random padding, which gives the file a name that no other file has.
pub(super) fn make_unique(file: &mut Vec<u8>) {
    append_block(file, &fastrand::u128(..).to_le_bytes(), 0);
}

fn append_block(file: &mut Vec<u8>, stored: &[u8], uncompressed_bytes: usize) {
    for length in [stored.len(), uncompressed_bytes] {
        let length = u32::try_from(length).expect("a response is smaller than 4 GiB");
        file.extend_from_slice(&length.to_le_bytes());
    }
    file.extend_from_slice(stored);
}

impl DataFile {
    /// Reads the file and checks its checksum. The inner error means that the file is missing or
    /// damaged, and the outer one that the place cannot be read.
    pub(super) fn fetch(&self, place: &Place) -> Result<Result<Bytes>> {
        if !is_name(&self.sha256) {
            return Ok(Err(Error::failed("the manifest names an invalid data file")));
        }
        Ok(match place.get(Folder::Data, &self.sha256)? {
            None => Err(Error::failed(format!("{} is missing", self.path(place)))),
            Some(bytes) if sha256(&bytes) == self.sha256 => Ok(bytes),
            Some(_) => Err(self.damaged(place, "its checksum does not match")),
        })
    }

    pub(super) fn damaged(&self, place: &Place, cause: &str) -> Error {
        Error::failed(format!("{} is damaged: {cause}", self.path(place)))
    }

    fn path(&self, place: &Place) -> String {
        place.path(Folder::Data, &self.sha256)
    }
}

/// Decodes a file block by block. An error is the last item.
pub(super) fn blocks(file: &[u8]) -> impl Iterator<Item = Result<Vec<KeyRecord>, &'static str>> {
    let mut rest = Some(file.strip_prefix(MAGIC).ok_or("it is not a data file"));
    std::iter::from_fn(move || match rest.take()? {
        Ok([]) => None,
        bytes => Some(bytes.and_then(decode_block).map(|(records, after)| {
            rest = Some(Ok(after));
            records
        })),
    })
}

/// Returns the records of the first block, and the bytes after it.
fn decode_block(bytes: &[u8]) -> Result<(Vec<KeyRecord>, &[u8]), &'static str> {
    const TRUNCATED: &str = "it ends within a block";
    let (stored, bytes) = bytes.split_first_chunk().ok_or(TRUNCATED)?;
    let (length, bytes) = bytes.split_first_chunk().ok_or(TRUNCATED)?;
    let [stored, length] = [stored, length].map(|it| u32::from_le_bytes(*it) as usize);
    let (stored, rest) = bytes.split_at_checked(stored).ok_or(TRUNCATED)?;
    if length == 0 {
        return Ok((Vec::new(), rest));
    }
    if length / RATIO_MAX > stored.len() {
        return Err("a block has an impossible length");
    }
    let block = lz4_flex::block::decompress(stored, length).ok().filter(|it| it.len() == length);
    let records = KeyRecord::decode_all(block.ok_or("a block cannot be decompressed")?.into());
    let records = records.collect::<Result<_, _>>().or(Err("a record cannot be decoded"))?;
    Ok((records, rest))
}

#[cfg(test)]
mod tests {
    use moim_api::record::ValueType;

    use super::*;

    fn file_of(sizes: &[usize]) -> (Vec<KeyRecord>, Vec<u8>) {
        let record = |size: &usize| {
            KeyRecord::new(size.to_string().into(), ValueType::String, vec![0; *size].into(), 7)
        };
        let records: Vec<KeyRecord> = sizes.iter().map(record).collect();
        let mut builder = Builder::default();
        for record in &records {
            builder.add(record);
        }
        (records, builder.finish())
    }

    #[test]
    fn records_survive_several_blocks_and_padding() {
        let (records, mut file) = file_of(&[0, 1, 8 * BLOCK_BYTES, 2]);
        make_unique(&mut file);
        let decoded: Vec<Vec<KeyRecord>> = blocks(&file).map(Result::unwrap).collect();
        assert_eq!(decoded.iter().map(Vec::len).collect::<Vec<_>>(), [3, 1, 0]);
        assert_eq!(decoded.concat(), records);
    }

    #[test]
    fn malformed_files_give_errors() {
        let (_, file) = file_of(&[10, 300]);
        for end in (0..file.len()).filter(|end| *end != MAGIC.len()) {
            assert!(blocks(&file[..end]).last().unwrap().is_err(), "{end}");
        }
        let mut huge = MAGIC.to_vec();
        append_block(&mut huge, b"x", u32::MAX as usize);
        assert_eq!(blocks(&huge).last(), Some(Err("a block has an impossible length")));
    }
}
