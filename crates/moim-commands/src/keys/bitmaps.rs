//! The methods of [`Keys`] that read and write parts of a string, which may be a large bitmap in blocks.

use std::ops::Range;

use bytes::Bytes;
use moim_core::object::{Bitmap, BlockWrite, Kind, Merge, count_ones};

use super::{Held, Keys, Refusal, Want};
use crate::work::charge_bytes;
use crate::{Expiry, Reply};

/// The most bytes of a bitmap in blocks that one command reads as a string. No other string is longer.
const JOINED_BYTES_MAX: usize = 16 << 20;

/// A string in either of its forms.
#[derive(Clone, Debug)]
pub(crate) enum Bits {
    Whole(Bytes),
    Blocks(Bitmap),
}

/// The kind of command that changes a part of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartWrite<'a> {
    /// A bit command that clears no bit. It merges with concurrent ones.
    SetsBits,
    /// Any other bit command, with the ranges of bits that it assigns.
    ChangesBits(&'a [Range<u64>]),
    /// `APPEND` or `SETRANGE`. They do not change the form of the string.
    ChangesBytes,
}

impl Default for Bits {
    fn default() -> Self {
        Self::Whole(Bytes::new())
    }
}

impl Bits {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Blocks(bitmap) => bitmap.len(),
        }
    }

    /// Returns one byte, which is zero after the end of the string.
    pub(crate) fn byte(&self, index: usize) -> u8 {
        let byte = match self {
            Self::Whole(bytes) => bytes.get(index).copied(),
            Self::Blocks(bitmap) => {
                bitmap.block(index / Bitmap::BLOCK_BYTES).get(index % Bitmap::BLOCK_BYTES).copied()
            }
        };
        byte.unwrap_or(0)
    }

    /// Returns the start of a block. Its other bytes are zeros.
    pub(crate) fn block(&self, index: usize) -> Bytes {
        match self {
            Self::Whole(bytes) => {
                let [start, end] =
                    [index, index + 1].map(|it| bytes.len().min(it * Bitmap::BLOCK_BYTES));
                bytes.slice(start..end)
            }
            Self::Blocks(bitmap) => bitmap.block(index),
        }
    }

    /// Iterates over the indexes of the blocks that may have a set bit.
    pub(crate) fn indexes(&self) -> Box<dyn ExactSizeIterator<Item = usize> + '_> {
        match self {
            Self::Whole(bytes) => Box::new(0..bytes.len().div_ceil(Bitmap::BLOCK_BYTES)),
            Self::Blocks(bitmap) => Box::new(bitmap.indexes()),
        }
    }

    /// Counts the set bits in these bytes of the string.
    pub(crate) fn count_ones(&self, range: Range<usize>) -> u64 {
        match self {
            Self::Whole(bytes) => count_ones(&bytes[range]),
            Self::Blocks(bitmap) => bitmap.count_ones(range),
        }
    }

    /// Returns the first of these bytes that has a bit with this value.
    pub(crate) fn find_byte(&self, mut range: Range<usize>, bit: bool) -> Option<usize> {
        if let Self::Whole(bytes) = self {
            let skipped = if bit { 0x00 } else { 0xff };
            return Some(range.start + bytes[range].iter().position(|byte| *byte != skipped)?);
        }
        let has_bit = |part: Range<usize>| {
            let skipped = if bit { 0 } else { 8 * part.len() as u64 };
            self.count_ones(part) != skipped
        };
        while range.len() > 1 {
            let middle = range.start.midpoint(range.end);
            range =
                if has_bit(range.start..middle) { range.start..middle } else { middle..range.end };
        }
        has_bit(range.clone()).then_some(range.start)
    }

    /// The bytes that a count or a search within so many bytes visits.
    pub(crate) fn visited_bytes(&self, bytes: u64) -> u64 {
        match self {
            Self::Whole(_) => bytes,
            Self::Blocks(bitmap) => bytes.min(bitmap.counted_bytes_max()),
        }
    }
}

impl Keys {
    /// The key's string, without joining its blocks. Fails with `WRONGTYPE` if the key holds a collection.
    pub(crate) fn bits(&mut self, key: &[u8]) -> Result<Option<Bits>, Reply> {
        match self.look(key)? {
            Held::Missing => Ok(None),
            held if held.is_bitmap() => self.blocks_of(key, held).map(Bits::Blocks).map(Some),
            held => self.value_of(key, held).map(|value| value.map(|it| Bits::Whole(it.bytes))),
        }
    }

    pub(super) fn blocks_of(&mut self, key: &[u8], held: Held) -> Result<Bitmap, Reply> {
        match held {
            Held::Collection(contents) => Bitmap::of(contents).ok_or_else(crate::wrong_type),
            Held::Stub { .. } => Err(self.want(key, Want::Elements)),
            _ => Err(self.refuse(Refusal::Omitted)),
        }
    }

    /// Returns bytes within a string.
    pub(crate) fn read_part(&mut self, bits: &Bits, range: Range<usize>) -> Result<Bytes, Reply> {
        let bitmap = match bits {
            Bits::Whole(bytes) => return Ok(bytes.slice(range)),
            Bits::Blocks(bitmap) => bitmap,
        };
        self.run.joined_bytes += range.len();
        if range.len() > JOINED_BYTES_MAX || self.run.joined_bytes > 8 * JOINED_BYTES_MAX {
            return Err(self.refuse_with(
                "TOOLARGE a command may read 16 MiB of a bitmap as a string, and a script or transaction 128 MiB of \
                 all bitmaps; nothing was changed. Read it in parts with GETRANGE",
            ));
        }
        charge_bytes(self, range.len() as u64)?;
        Ok(bitmap.read(range).into())
    }

    /// Pads the key's string with zeros to `length` bytes, and writes each part at its offset. The deadline stays.
    pub(crate) fn write_parts(
        &mut self,
        key: &[u8],
        length: usize,
        parts: &[(usize, &[u8])],
        write: PartWrite<'_>,
    ) -> Result<(), Reply> {
        let Some(mut bitmap) = self.blocks_to_write(key, length, write)? else {
            let edit = |keys: &mut Self| {
                keys.edit(key, length as u64, |value| {
                    for &(offset, bytes) in parts {
                        value[offset..][..bytes.len()].copy_from_slice(bytes);
                    }
                })
            };
            return if write == PartWrite::SetsBits {
                self.grow(key, Merge::Bitmap, edit)
            } else {
                edit(self)
            };
        };
        for &(offset, bytes) in parts {
            self.check_pair((key.len() + bytes.len()) as u64)?;
            charge_bytes(self, (bytes.len() + 8 * Bitmap::BLOCK_BYTES) as u64)?;
            bitmap.write(offset, bytes, BlockWrite::Unites);
            if write == PartWrite::ChangesBytes {
                bitmap.note_overwritten(8 * offset as u64..8 * (offset + bytes.len()) as u64);
            }
        }
        if let PartWrite::ChangesBits(ranges) = write {
            for bits in ranges {
                bitmap.note_overwritten(bits.clone());
            }
        }
        bitmap.pad(length);
        self.put_collection(key, bitmap.into_contents())
    }

    /// Returns the key's blocks if it has any, or if this write divides its string into blocks.
    fn blocks_to_write(
        &mut self,
        key: &[u8],
        length: usize,
        write: PartWrite<'_>,
    ) -> Result<Option<Bitmap>, Reply> {
        let (bytes, expires_ms) = match self.look(key)? {
            held if held.is_bitmap() => return self.blocks_of(key, held).map(Some),
            Held::Missing => (Bytes::new(), self.deadline(Expiry::Default)),
            // Blocks have no place for Memcached flags.
            Held::Value(value) if value.item.flags() == 0 => (value.bytes, value.expires_ms),
            _ => return Ok(None),
        };
        if write == PartWrite::ChangesBytes || !self.uses_blocks(key, length.max(bytes.len())) {
            return Ok(None);
        }
        charge_bytes(self, bytes.len() as u64)?;
        let mut contents = Bitmap::of_string(&bytes, BlockWrite::Unites).into_contents();
        contents.set_expires_ms(expires_ms);
        Ok(Bitmap::of(contents))
    }

    /// Whether a bit command stores a string of this length in blocks.
    pub(crate) fn uses_blocks(&self, key: &[u8], length: usize) -> bool {
        let is_long = |bytes_max| length as u64 > bytes_max || !self.fits_pair(key, length);
        self.rules.whole_bitmap_bytes_max.is_some_and(is_long)
            && self.fits_pair(key, 2 * Bitmap::BLOCK_BYTES)
    }

    pub(crate) fn fits_pair(&self, key: &[u8], length: usize) -> bool {
        (key.len() + length) as u64 <= self.rules.pair_bytes_max
    }
}

impl Held {
    /// Whether it is a bitmap in blocks, which commands see as a string.
    pub(super) fn is_bitmap(&self) -> bool {
        match self {
            Self::Collection(contents) => contents.kind() == Kind::Bitmap,
            Self::OmittedCollection { kind, .. } => *kind == Kind::Bitmap,
            Self::Stub { collection, .. } => collection.is_bitmap(),
            Self::Missing | Self::Value(_) | Self::Omitted { .. } | Self::Siblings(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::testing::{WRONG_TYPE, command, run, show};
    use crate::{Keys, OwnedArguments, Refusal, Reply, Rules};

    fn keys_with_blocks() -> Keys {
        Keys::new(Rules { whole_bitmap_bytes_max: Some(1_500), ..Rules::default() })
    }

    fn any_command() -> impl Strategy<Value = String> {
        let key = || prop::sample::select(&["a", "b", "c"][..]);
        // Most offsets are near the border of two blocks.
        let byte = || (0_i64..5, -3_i64..3).prop_map(|(block, near)| block * 1_024 + near);
        let operator =
            prop::sample::select(&["AND", "OR", "XOR", "DIFF", "DIFF1", "ANDOR", "ONE"][..]);
        (0..20, key(), key(), byte(), byte(), 0_i64..16, operator).prop_map(
            |(kind, k, other, at, end, small, operator)| {
                let (offset, bit) = (8 * at + small / 2, small % 2);
                match kind {
                    0..=3 => format!("SETBIT {k} {offset} {bit}"),
                    4 => format!("GETBIT {k} {offset}"),
                    5 => format!("BITCOUNT {k} {offset} {} BIT", 8 * end + 3),
                    6 => format!("BITPOS {k} {bit} {at}"),
                    7 => format!("BITPOS {k} {bit} {offset} {} BIT", 8 * end + 3),
                    8 | 9 => {
                        format!("BITFIELD {k} INCRBY i37 {offset} -{small} SET u8 #{end} {small}")
                    }
                    10 | 11 => format!("BITOP {operator} {k} {other} b c"),
                    12 => format!("BITOP NOT {k} {other}"),
                    13 => format!("SETRANGE {k} {at} hello"),
                    14 => format!("APPEND {k} tail"),
                    15 => format!("GETRANGE {k} {at} {end}"),
                    16 => format!("{} {k} {other}", if bit == 0 { "RENAME" } else { "COPY" }),
                    17 => format!("GETEX {k} EX {small}"),
                    18 => format!("SET {k} {small} GET KEEPTTL"),
                    _ => format!("INCR {k}"),
                }
            },
        )
    }

    proptest! {
        #[test]
        fn commands_cannot_tell_blocks_from_a_whole_string(lines in prop::collection::vec(any_command(), 1..25)) {
            let (mut whole, mut blocks) = (Keys::new(Rules::default()), keys_with_blocks());
            let reads = ["MGET a b c", "STRLEN a", "TYPE a", "TTL a", "TTL b", "DUMP c", "OBJECT ENCODING a", "BITCOUNT b"];
            for line in lines.iter().map(String::as_str).chain(reads) {
                prop_assert_eq!(run(&mut blocks, &command(line)), run(&mut whole, &command(line)), "{}", line);
            }
        }
    }

    #[test]
    fn the_longest_bitmap_costs_only_its_used_blocks() {
        let mut keys = keys_with_blocks();
        for (line, expected) in [
            ("SETBIT a 4294967295 1", "0"),
            ("SETBIT b 5 1", "0"),
            ("BITOP OR c a b", "536870912"),
            ("BITCOUNT c", "2"),
            ("BITPOS c 1 1", "4294967295"),
            ("GETRANGE c -1 -1", "\u{1}"),
            ("APPEND c x", "ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
            ("BITFIELD c SET i64 4294967295 0", "[-9223372036854775808]"),
            ("HLEN c", WRONG_TYPE),
            ("SSCAN c 0", WRONG_TYPE),
        ] {
            assert_eq!(show(&run(&mut keys, &command(line)).unwrap()), expected, "{line}");
            assert!(keys.spent_ns() < 100_000 && keys.written_bytes() < 10_000, "{line}");
        }
        for line in ["GET a", "DUMP a", "BITOP NOT b a"] {
            let Err(Refusal::Other(error)) = run(&mut keys, &command(line)) else {
                panic!("{line}")
            };
            assert!(show(&error).starts_with("TOOLARGE") && keys.spent_ns() < 100_000, "{line}");
        }
    }

    #[test]
    fn the_overwrites_of_a_growing_block_do_not_count_against_the_pair_limit() {
        let mut keys = keys_with_blocks();
        keys.limit_pairs(2_100);
        run(&mut keys, &command("SETBIT a 100000 1")).unwrap();
        for field in 0..500 {
            let reply = run(&mut keys, &command(&format!("BITFIELD a SET u8 #{} 1", 2 * field)));
            assert_eq!(show(&reply.unwrap()), "[0]");
        }
    }

    #[test]
    fn the_dump_of_a_bitmap_above_the_pair_limit_can_be_restored() {
        let mut keys = keys_with_blocks();
        run(&mut keys, &command("SETBIT a 9000000 1")).unwrap();
        let Ok(Reply::Bulk(dump)) = run(&mut keys, &command("DUMP a")) else { panic!("no dump") };
        assert_eq!(
            run(&mut keys, &OwnedArguments::of(&[&b"restore"[..], b"b", b"0", &*dump])),
            Ok(Reply::OK)
        );
        assert_eq!(run(&mut keys, &command("BITPOS b 1")), Ok(Reply::Integer(9_000_000)));
    }
}
