//! Finds where a value ends, without unpacking it.
//!
//! A snapshot file does not store the lengths of its values. Its reader walks over each value with [`skip_value`], and
//! passes the bytes to [`decode_value`](super::decode_value). The walk needs no memory, so it also gets past values
//! that are too large, and past types that Moim does not store.

use super::{DumpError, FIRST_VALKEY_VERSION, kind, take, take_array};

/// Bytes that are read once, from front to back.
pub trait Input {
    /// Reads one byte.
    fn byte(&mut self) -> Result<u8, DumpError>;

    /// Moves past this many bytes.
    fn skip(&mut self, bytes: u64) -> Result<(), DumpError>;
}

impl Input for &[u8] {
    fn byte(&mut self) -> Result<u8, DumpError> {
        take_array(self).map(|[byte]| byte)
    }

    fn skip(&mut self, bytes: u64) -> Result<(), DumpError> {
        take(self, usize::try_from(bytes).or(Err(DumpError::Content))?).map(drop)
    }
}

type Skipped = Result<(), DumpError>;

/// Reads a length or a count.
pub fn number(input: &mut impl Input) -> Result<u64, DumpError> {
    let first = input.byte()?;
    rest_of_number(input, first)
}

fn rest_of_number(input: &mut impl Input, first: u8) -> Result<u64, DumpError> {
    let (high_bits, more_bytes) = match first {
        ..0x80 => (first & 0x3f, first >> 6),
        0x80 => (0, 4),
        0x81 => (0, 8),
        _ => return Err(DumpError::Content),
    };
    (0..more_bytes)
        .try_fold(u64::from(high_bits), |high, _| Ok(high << 8 | u64::from(input.byte()?)))
}

/// Moves past a value with this type byte. It fails with [`DumpError::Type`] if the type is unknown.
pub fn skip_value(input: &mut impl Input, kind: u8, version: u16) -> Skipped {
    let is_valkey = version >= FIRST_VALKEY_VERSION;
    match kind {
        kind::STRING
        | kind::HASH_ZIPMAP..=kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::SORTED_SET_LISTPACK
        | kind::SET_LISTPACK => skip_string(input),
        kind::LIST | kind::SET | kind::LIST_OF_ZIPLISTS => repeated(input, skip_string),
        kind::HASH => repeated(input, pair),
        kind::SORTED_SET => {
            repeated(input, |input| skip_string(input).and_then(|()| input.skip(8)))
        }
        kind::SORTED_SET_WITH_TEXT_SCORES => repeated(input, |input| {
            skip_string(input)?;
            let length = input.byte()?;
            input.skip(if length < 253 { length.into() } else { 0 })
        }),
        kind::LIST_OF_LISTPACKS => {
            repeated(input, |input| numbers(input, 1).and_then(|()| skip_string(input)))
        }
        kind::MODULE => numbers(input, 1).and_then(|()| skip_module_data(input)),
        kind::STREAM | kind::STREAM_WITH_COUNTERS | kind::STREAM_WITH_ACTIVITY => {
            stream(input, kind)
        }
        kind::VALKEY_HASH_WITH_EXPIRY if is_valkey => {
            repeated(input, |input| pair(input).and_then(|()| input.skip(8)))
        }
        _ if is_valkey => Err(DumpError::Type),
        kind::HASH_WITH_EXPIRY => {
            input.skip(8)?;
            repeated(input, |input| numbers(input, 1).and_then(|()| pair(input)))
        }
        kind::HASH_LISTPACK_WITH_EXPIRY => input.skip(8).and_then(|()| skip_string(input)),
        kind::STREAM_WITH_PRODUCERS | kind::STREAM_WITH_RELEASED => stream(input, kind),
        kind::ARRAY => array(input),
        _ => Err(DumpError::Type),
    }
}

/// Moves past a string.
pub fn skip_string(input: &mut impl Input) -> Skipped {
    let bytes = match input.byte()? {
        first @ 0xc0..=0xc2 => 1 << (first - 0xc0),
        0xc3 => {
            let compressed = number(input)?;
            numbers(input, 1)?;
            compressed
        }
        first => rest_of_number(input, first)?,
    };
    input.skip(bytes)
}

/// Moves past the data of a module. Each item begins with its type, and the type 0 ends the data.
pub fn skip_module_data(input: &mut impl Input) -> Skipped {
    loop {
        match number(input)? {
            0 => return Ok(()),
            1 | 2 => numbers(input, 1)?,
            3 => input.skip(4)?,
            4 => input.skip(8)?,
            5 => skip_string(input)?,
            _ => return Err(DumpError::Content),
        }
    }
}

/// Moves past a count and that many items. Each item has at least one byte, so a false count ends with the input.
fn repeated<I: Input>(input: &mut I, item: impl Fn(&mut I) -> Skipped) -> Skipped {
    (0..number(input)?).try_for_each(|_| item(input))
}

fn numbers(input: &mut impl Input, count: u8) -> Skipped {
    (0..count).try_for_each(|_| number(input).map(drop))
}

fn pair(input: &mut impl Input) -> Skipped {
    skip_string(input).and_then(|()| skip_string(input))
}

fn stream(input: &mut impl Input, kind: u8) -> Skipped {
    let has_counters = kind >= kind::STREAM_WITH_COUNTERS;
    repeated(input, pair)?;
    numbers(input, if has_counters { 8 } else { 3 })?;
    repeated(input, |input| {
        skip_string(input)?;
        numbers(input, if has_counters { 3 } else { 2 })?;
        repeated(input, |input| input.skip(24).and_then(|()| numbers(input, 1)))?;
        repeated(input, |input| {
            skip_string(input)?;
            input.skip(if kind >= kind::STREAM_WITH_ACTIVITY { 16 } else { 8 })?;
            ids(input)
        })?;
        if kind >= kind::STREAM_WITH_RELEASED { ids(input) } else { Ok(()) }
    })?;
    if kind >= kind::STREAM_WITH_PRODUCERS { skip_producers(input) } else { Ok(()) }
}

fn ids(input: &mut impl Input) -> Skipped {
    repeated(input, |input| input.skip(16))
}

/// Moves past the recent ids of a stream's producers, with which Redis 8.6 recognises a repeated `XADD`.
pub(super) fn skip_producers(input: &mut impl Input) -> Skipped {
    numbers(input, 2)?;
    repeated(input, |input| {
        skip_string(input)?;
        repeated(input, |input| skip_string(input).and_then(|()| numbers(input, 2)))
    })?;
    numbers(input, 2)
}

/// An array of Redis 8.8: a count, an optional insert position, and each element with its index and its type.
fn array(input: &mut impl Input) -> Skipped {
    let count = number(input)?;
    if number(input)? != 0 {
        numbers(input, 1)?;
    }
    (0..count).try_for_each(|_| {
        numbers(input, 1)?;
        match number(input)? {
            0 | 3 => skip_string(input),
            1 | 2 => input.skip(8),
            _ => Err(DumpError::Content),
        }
    })
}
