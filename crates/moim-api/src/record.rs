//! Records: whole keys in a binary encoding, as `/v1/objects` transfers them and as backups store them.
//!
//! A record holds what a client can see of a key. It has no clocks and no deleted versions, so it can be written into
//! any cluster. A sequence of records is their encodings one after the other:
//!
//! | field | encoding |
//! |---|---|
//! | type | 1 byte: 0 string, 1 list, 2 set, 3 sorted set, 4 hash, 5 stream; plus 128 for a [`Part`] |
//! | for a part: token, index, whether it is the last | three numbers |
//! | key | length and bytes |
//! | number of versions | number; 0 deletes the key |
//! | for each version: write time, deadline, flags | three numbers |
//! | for each version: value | length and bytes |
//!
//! Numbers and lengths are LEB128. Backups contain this encoding, so it can only be extended with new type bytes.

use std::fmt;
use std::str::FromStr;

pub use bytes::Bytes;
pub use moim_core::codec::DecodeError;
use moim_core::codec::{Put, Reader};
use moim_core::object::SIBLINGS_MAX;

/// The media type of a sequence of records.
pub const MEDIA_TYPE: &str = "application/vnd.moim.records";

/// The name under which `/v1/objects` serves the scripts that clients have loaded. No namespace can have this name. Each
/// key is the SHA-1 of its value.
pub const SCRIPTS: &str = "@scripts";

/// The size of a batch at which a writer should send it.
pub const BATCH_BYTES: usize = 1 << 20;

/// The largest batch that a server accepts. This also limits the size of a key that is not in parts.
pub const BATCH_BYTES_MAX: usize = 512 << 20;

/// The most records in one batch.
pub const BATCH_RECORDS_MAX: usize = 10_000;

/// The header of a page that holds the [`Cursor`] of the next page. The last page does not have it.
pub const NEXT_HEADER: &str = "x-moim-next";

/// The header of a page that holds the smallest number of acknowledgements for which the page is complete.
pub const COMPLETE_FOR_HEADER: &str = "x-moim-complete-for";

/// The header of a page that is `true` if too few nodes answered for the requested write level.
pub const INCOMPLETE_HEADER: &str = "x-moim-incomplete";

/// The header with which the client of a page accepts the first [`Part`] of a key in place of its whole value.
pub const PARTS_HEADER: &str = "x-moim-parts";

/// The type byte of a part has this bit.
const PART: u8 = 0x80;

/// The header of a restore's request that holds the position which the namespace's mark must have.
pub const RESTORE_HEADER: &str = "x-moim-restore";

/// The header of a batch that holds the time at which its client stops waiting, in Unix milliseconds. The node starts no
/// write after that time, or after the client has closed the connection. A paused node could otherwise overwrite later writes
/// when it continues.
pub const DEADLINE_HEADER: &str = "x-moim-deadline";

/// The header of a batch's response that holds the node's time, in Unix milliseconds. The client bases its deadlines on it.
pub const TIME_HEADER: &str = "x-moim-time";

/// The type of a key's value. A counter is a string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ValueType {
    /// A string.
    #[default]
    String = 0,
    /// A list.
    List = 1,
    /// A set.
    Set = 2,
    /// A sorted set.
    SortedSet = 3,
    /// A hash.
    Hash = 4,
    /// A stream.
    Stream = 5,
}

impl ValueType {
    /// All types, in the order of their type bytes.
    pub const ALL: [Self; 6] =
        [Self::String, Self::List, Self::Set, Self::SortedSet, Self::Hash, Self::Stream];

    /// The name that the command `TYPE` returns.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }

    /// The type with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|value_type| value_type.name() == name)
    }
}

/// One value of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The bytes of a string. For any other type, the payload of `DUMP`, which includes the groups of a stream and the
    /// deadlines of a hash's fields.
    pub value: Bytes,
    /// When the value was written, in Unix milliseconds. A write ignores it and uses the current time.
    pub written_ms: u64,
    /// The deadline in Unix milliseconds, or 0 if the value never expires.
    pub expires_ms: u64,
    /// The flags that a Memcached client has stored with a string, or 0.
    pub flags: u32,
}

/// The place of a record among the records of one very large collection or bitmap.
///
/// The value of such a record is a sequence of elements. Each is a zero byte, a name and a value with their lengths, and a
/// number: the deadline of a field, the bits of a score, or the rank of an item. The elements of a string are its blocks of
/// 1,024 bytes, named by their index in four bytes; missing bytes are zeros. The parts must be written in order, and each in a
/// batch of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Identifies the state of the collection.
    pub token: u64,
    /// The number of earlier parts.
    pub index: u64,
    /// Whether it completes the collection.
    pub is_last: bool,
}

impl Part {
    /// The token and the index of the next part, if there is one.
    pub fn next(self) -> Option<(u64, u64)> {
        (!self.is_last).then_some((self.token, self.index.saturating_add(1)))
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            token: reader.varint("token")?,
            index: reader.varint("index of a part")?,
            is_last: reader.count("end of the parts", 1)? == 1,
        })
    }
}

/// A key with its live values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRecord {
    /// The key.
    pub key: Bytes,
    /// The type of its values.
    pub value_type: ValueType,
    /// One value, or the siblings of a string. A record without a value deletes the key; pages have no such records.
    pub versions: Vec<Version>,
    /// Set if the record has only a part of the value.
    pub part: Option<Part>,
}

impl KeyRecord {
    /// A record with one value and no flags.
    pub fn new(key: Bytes, value_type: ValueType, value: Bytes, expires_ms: u64) -> Self {
        Self {
            key,
            value_type,
            versions: vec![Version { value, expires_ms, ..Version::default() }],
            part: None,
        }
    }

    /// A record that deletes a key.
    pub fn deletion(key: Bytes) -> Self {
        Self { key, ..Self::default() }
    }

    /// Whether it is the first or only record of its key.
    pub fn starts_key(&self) -> bool {
        self.part.is_none_or(|part| part.index == 0)
    }

    /// The bytes of the key and of all values. The encoding adds about 20 bytes for each value.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.versions.iter().map(|version| version.value.len()).sum::<usize>()
    }

    /// Appends the record's encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.value_type as u8 | self.part.map_or(0, |_| PART));
        if let Some(Part { token, index, is_last }) = self.part {
            for number in [token, index, is_last.into()] {
                out.put_varint(number);
            }
        }
        out.put_length_prefixed(&self.key);
        out.put_varint(self.versions.len() as u64);
        for version in &self.versions {
            out.put_varint(version.written_ms);
            out.put_varint(version.expires_ms);
            out.put_varint(version.flags.into());
            out.put_length_prefixed(&version.value);
        }
    }

    /// Encodes a sequence of records.
    pub fn encode_all(records: &[Self]) -> Vec<u8> {
        let mut out = Vec::with_capacity(records.iter().map(|record| record.bytes() + 24).sum());
        for record in records {
            record.encode(&mut out);
        }
        out
    }

    /// Decodes a sequence of records one by one. They share the allocation of `bytes`. An error is the last item.
    pub fn decode_all(bytes: Bytes) -> impl Iterator<Item = Result<Self, DecodeError>> {
        let mut rest = Some(Reader::new(bytes));
        std::iter::from_fn(move || {
            let mut reader = rest.take().filter(|reader| reader.remaining() > 0)?;
            let record = Self::decode(&mut reader);
            rest = record.is_ok().then_some(reader);
            Some(record)
        })
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let tag = reader.u8("type")?;
        let value_type = ValueType::ALL.get(usize::from(tag & !PART));
        let value_type = *value_type.ok_or(DecodeError::Invalid("type"))?;
        let part = (tag & PART != 0).then(|| Part::decode(reader)).transpose()?;
        let key = reader.slice("key")?;
        // A read can return the siblings of several replicas that no single replica can store together.
        let versions_max = if value_type == ValueType::String { 16 * SIBLINGS_MAX } else { 1 };
        let mut versions = Vec::with_capacity(1);
        for _ in 0..reader.count("number of versions", versions_max)? {
            let (written_ms, expires_ms) = (reader.varint("time")?, reader.varint("deadline")?);
            let flags =
                reader.varint("flags")?.try_into().or(Err(DecodeError::Invalid("flags")))?;
            versions.push(Version { value: reader.slice("value")?, written_ms, expires_ms, flags });
        }
        Ok(Self { key, value_type, versions, part })
    }
}

/// A position among the keys of a namespace. It needs no state in a server, and stays valid for as long as the cluster
/// exists. Its text is `PARTITION.HASH`, or `PARTITION` for the start of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cursor {
    /// The partition.
    pub partition: u16,
    /// The first key hash within the partition.
    pub hash: u32,
}

impl Cursor {
    /// The start of a partition.
    pub fn start_of(partition: u16) -> Self {
        Self { partition, hash: 0 }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.partition, self.hash)
    }
}

impl FromStr for Cursor {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (partition, hash) = text.split_once('.').unwrap_or((text, "0"));
        Ok(Self { partition: partition.parse()?, hash: hash.parse()? })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decoded(bytes: &[u8]) -> Result<Vec<KeyRecord>, DecodeError> {
        KeyRecord::decode_all(Bytes::copy_from_slice(bytes)).collect()
    }

    #[test]
    fn the_encoding_that_backups_contain_does_not_change() {
        let version = Version { value: "v".into(), written_ms: 300, expires_ms: 2, flags: 3 };
        let records = [
            KeyRecord {
                key: "k".into(),
                value_type: ValueType::Hash,
                versions: vec![version],
                part: None,
            },
            KeyRecord::deletion("gone".into()),
        ];
        let bytes = b"\x04\x01k\x01\xac\x02\x02\x03\x01v\x00\x04gone\x00";
        assert_eq!(KeyRecord::encode_all(&records), bytes);
        assert_eq!(decoded(bytes).unwrap(), records);
        assert_eq!(decoded(&bytes[..9]), Err(DecodeError::Truncated("value")));
        assert_eq!(decoded(b"\x06\x00\x00"), Err(DecodeError::Invalid("type")));
        assert_eq!(decoded(b"\x04\x00\x02"), Err(DecodeError::Invalid("number of versions")));
    }

    #[test]
    fn a_cursor_is_read_from_its_text() {
        let cursor = Cursor { partition: 7, hash: u32::MAX };
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        assert_eq!("7".parse(), Ok(Cursor::start_of(7)));
        for wrong in ["", "7.", "a", "65536", "1.2.3"] {
            assert!(wrong.parse::<Cursor>().is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn siblings_round_trip(key: Vec<u8>, versions: Vec<(Vec<u8>, u64, u64, u32)>) {
            let version = |(value, written_ms, expires_ms, flags): (Vec<u8>, _, _, _)| {
                Version { value: value.into(), written_ms, expires_ms, flags }
            };
            let versions = versions.into_iter().map(version).collect();
            let records = [KeyRecord { key: key.into(), value_type: ValueType::String, versions, part: None }];
            prop_assert_eq!(decoded(&KeyRecord::encode_all(&records)), Ok(records.to_vec()));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            drop(decoded(&bytes));
        }
    }
}
