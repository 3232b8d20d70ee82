//! A string as `DUMP` gives it and `RESTORE` takes it: one value of Redis's snapshot format (RDB), so that values move
//! between Moim and Redis in either direction.
//!
//! A dump is the type (0, a string), the value, the version of the format and a checksum of all that. A value is its
//! length and its bytes, or an integer, or compressed. What is written here is never compressed, which every Redis reads.

use bytes::{BufMut, Bytes};
use crc::{CRC_64_REDIS, Crc};

/// The format of Redis 5 to 6.2. A string is the same in all versions, and each Redis reads the versions up to its own.
const VERSION: u16 = 9;

/// The newest version that is read. It leaves room for later releases of Redis and of Valkey, which continues at 80.
const VERSION_MAX: u16 = 255;

const TYPE_STRING: u8 = 0;

/// Version and checksum.
const FOOTER_BYTES: usize = 2 + 8;

static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

/// Why something is no dump of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpError {
    /// It was cut or changed on its way, or no server has its version.
    Checksum,
    /// It is of another type than a string.
    Type,
    /// Its value is longer than any that is taken.
    TooLong,
    /// Its checksum is right and its content is not.
    Content,
}

/// The dump of a value.
pub fn encode(value: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(value.len() + 1 + 9 + FOOTER_BYTES);
    out.put_u8(TYPE_STRING);
    match (u8::try_from(value.len()), u16::try_from(value.len()), u32::try_from(value.len())) {
        (Ok(length @ ..0x40), ..) => out.put_u8(length),
        (_, Ok(length @ ..0x4000), _) => out.put_u16(length | 0x4000),
        (.., Ok(length)) => {
            out.put_u8(0x80);
            out.put_u32(length);
        }
        _ => {
            out.put_u8(0x81);
            out.put_u64(value.len() as u64);
        }
    }
    out.put_slice(value);
    out.put_u16_le(VERSION);
    out.put_u64_le(CHECKSUM.checksum(&out));
    out.into()
}

/// The value of a dump, if it has no more than `bytes_max`.
pub fn decode(dump: &[u8], bytes_max: usize) -> Result<Vec<u8>, DumpError> {
    let (content, checksum) = dump.split_last_chunk::<8>().ok_or(DumpError::Checksum)?;
    // Redis writes 0 when it is told to do without.
    let checksum = u64::from_le_bytes(*checksum);
    if checksum != 0 && checksum != CHECKSUM.checksum(content) {
        return Err(DumpError::Checksum);
    }
    let (body, version) = content.split_last_chunk().ok_or(DumpError::Checksum)?;
    if u16::from_le_bytes(*version) > VERSION_MAX {
        return Err(DumpError::Checksum);
    }
    let Some((&kind, rest)) = body.split_first() else { return Err(DumpError::Content) };
    if kind != TYPE_STRING {
        return Err(DumpError::Type);
    }
    let mut reader = Reader { rest, bytes_max };
    let value = reader.value()?;
    if reader.rest.is_empty() { Ok(value) } else { Err(DumpError::Content) }
}

struct Reader<'a> {
    rest: &'a [u8],
    bytes_max: usize,
}

impl<'a> Reader<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DumpError> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(DumpError::Content)?;
        self.rest = rest;
        Ok(*taken)
    }

    fn slice(&mut self, length: usize) -> Result<&'a [u8], DumpError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(DumpError::Content)?;
        self.rest = rest;
        Ok(taken)
    }

    /// What follows a first byte that begins with the bits 11 is an integer or compressed.
    fn value(&mut self) -> Result<Vec<u8>, DumpError> {
        let integer = |number: i64| Ok(number.to_string().into_bytes());
        let [first] = self.array()?;
        match first {
            0xc0 => integer(i8::from_le_bytes(self.array()?).into()),
            0xc1 => integer(i16::from_le_bytes(self.array()?).into()),
            0xc2 => integer(i32::from_le_bytes(self.array()?).into()),
            0xc3 => {
                let [first] = self.array()?;
                let compressed = self.length(first)?;
                let [first] = self.array()?;
                let length = self.length(first)?;
                decompress(self.slice(compressed)?, length)
            }
            0xc4.. => Err(DumpError::Content),
            _ => {
                let length = self.length(first)?;
                Ok(self.slice(length)?.to_vec())
            }
        }
    }

    fn length(&mut self, first: u8) -> Result<usize, DumpError> {
        let length = match first {
            ..0x40 => u64::from(first),
            0x40..0x80 => {
                let [second] = self.array()?;
                u64::from(u16::from_be_bytes([first & 0x3f, second]))
            }
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(DumpError::Content),
        };
        let length = usize::try_from(length).ok().filter(|length| *length <= self.bytes_max);
        length.ok_or(DumpError::TooLong)
    }
}

/// Undoes LZF: runs of bytes as they are, and references to what came before.
fn decompress(mut input: &[u8], length: usize) -> Result<Vec<u8>, DumpError> {
    let mut out: Vec<u8> = Vec::new();
    let mut next = |count: usize| {
        let (taken, rest) = input.split_at_checked(count)?;
        input = rest;
        Some(taken)
    };
    while let Some(&[control]) = next(1) {
        let control = usize::from(control);
        if control < 0x20 {
            out.extend_from_slice(next(control + 1).ok_or(DumpError::Content)?);
        } else {
            let mut count = (control >> 5) + 2;
            if count == 9 {
                count += usize::from(next(1).ok_or(DumpError::Content)?[0]);
            }
            let low = usize::from(next(1).ok_or(DumpError::Content)?[0]);
            let back = ((control & 0x1f) << 8 | low) + 1;
            let begin = out.len().checked_sub(back).ok_or(DumpError::Content)?;
            // A reference may reach into what it writes itself.
            for at in begin..begin + count {
                out.push(out[at]);
            }
        }
        if out.len() > length {
            return Err(DumpError::Content);
        }
    }
    if out.len() == length { Ok(out) } else { Err(DumpError::Content) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BYTES_MAX: usize = 1 << 20;

    fn bytes(hex: &str) -> Vec<u8> {
        (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
            .collect()
    }

    #[test]
    fn dumps_of_redis_are_read() {
        let repeated = "abc".repeat(2_000);
        let compressed = format!(
            "00c3404d57700361626361e0ff02{}e1b1070162630a001ec66c8210c0d023",
            "e1ff07".repeat(21)
        );
        for (value, dump) in [
            ("hello", "000568656c6c6f0a006372df766534200a"),
            ("", "00000a005d9b5c400f7fa2da"),
            ("12", "00c00c0a003c2af8515c04bcd5"),
            ("-300", "00c1d4fe0a00c6c48623febede2e"),
            ("70000", "00c2701101000a0001a408fe953095a5"),
            ("99999999999", "000b39393939393939393939390a0023b048fb0edbef7f"),
            (&"a".repeat(100), "00c3094064016161e057000161610a00e8a3b507b06df271"),
            (&repeated, &compressed),
        ] {
            let read =
                decode(&bytes(dump), BYTES_MAX).map(|value| String::from_utf8(value).unwrap());
            assert_eq!(read.as_deref(), Ok(value), "{dump}");
        }
        assert_eq!(encode(b"hello"), bytes("000568656c6c6f0900b3808eba31b243bb"));
    }

    #[test]
    fn what_is_no_dump_of_a_string_says_why() {
        let whole = encode(b"hello");
        assert_eq!(decode(&whole[..whole.len() - 1], BYTES_MAX), Err(DumpError::Checksum));
        assert_eq!(decode(b"", BYTES_MAX), Err(DumpError::Checksum));
        assert_eq!(decode(&whole, 4), Err(DumpError::TooLong));
        let with_type = |kind: u8| [&[kind], &whole[1..whole.len() - 8], &[0; 8]].concat();
        assert_eq!(decode(&with_type(0), BYTES_MAX), Ok(b"hello".to_vec()));
        assert_eq!(decode(&with_type(4), BYTES_MAX), Err(DumpError::Type));
        let with_version =
            |version: u16| [&b"\0\x01a"[..], &version.to_le_bytes(), &[0; 8]].concat();
        assert_eq!(decode(&with_version(12), BYTES_MAX), Ok(b"a".to_vec()));
        assert_eq!(decode(&with_version(u16::MAX), BYTES_MAX), Err(DumpError::Checksum));
    }

    proptest! {
        #[test]
        fn a_dump_is_read_again(value in proptest::collection::vec(any::<u8>(), 0..20_000)) {
            prop_assert_eq!(decode(&encode(&value), BYTES_MAX), Ok(value));
        }

        #[test]
        fn any_bytes_are_read_or_refused(mut content in proptest::collection::vec(any::<u8>(), 1..60)) {
            content.extend([9, 0]);
            content.extend([0; 8]);
            drop(decode(&content, BYTES_MAX));
            content[0] = TYPE_STRING;
            drop(decode(&content, BYTES_MAX));
        }
    }
}
