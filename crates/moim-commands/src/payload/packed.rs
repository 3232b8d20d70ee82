//! Redis's compact encodings of small collections. Each is one string that holds a sequence of entries.
//!
//! Each function that reads one checks the whole structure and passes the entries to `emit`, which fails once there are too many.

use bytes::{BufMut, Bytes};

use super::{DumpError, take, take_array, take_integer, text_of};

/// Receives the entries.
pub(super) type Emit<'a> = &'a mut dyn FnMut(Bytes) -> Result<(), DumpError>;

/// One of the functions of this module.
pub(super) type Unpack = fn(&Bytes, Emit<'_>) -> Result<(), DumpError>;

/// The last byte of a ziplist or a listpack.
const END: u8 = 0xff;

pub(super) fn require(condition: bool) -> Result<(), DumpError> {
    if condition { Ok(()) } else { Err(DumpError::Content) }
}

fn take_size(input: &mut &[u8]) -> Result<usize, DumpError> {
    Ok(u32::from_le_bytes(take_array(input)?) as usize)
}

/// The count in a header has 16 bits. Its highest value means that the entries have to be counted.
fn check_count(claimed: [u8; 2], counted: usize) -> Result<(), DumpError> {
    let claimed = u16::from_le_bytes(claimed);
    require(claimed == u16::MAX || usize::from(claimed) == counted)
}

/// An intset: the width of an integer, their number, and the integers in ascending order.
pub(super) fn intset(packed: &Bytes, emit: Emit<'_>) -> Result<(), DumpError> {
    let input = &mut &packed[..];
    let (width, count) = (take_size(input)?, take_size(input)?);
    require(matches!(width, 2 | 4 | 8) && count.checked_mul(width) == Some(input.len()))?;
    (0..count).try_for_each(|_| emit(text_of(take_integer(input, width)?)))
}

/// A zipmap, in which Redis wrote small hashes up to version 2.4: the number of fields, and then each field and its
/// value. A value can be followed by unused bytes, whose number comes after its length.
pub(super) fn zipmap(packed: &Bytes, emit: Emit<'_>) -> Result<(), DumpError> {
    let take_length = |input: &mut &[u8]| match take_array(input)? {
        [END] => Err(DumpError::Content),
        [0xfe] => take_size(input),
        [length] => Ok(usize::from(length)),
    };
    let input = &mut &packed[..];
    let ([claimed], mut count) = (take_array(input)?, 0);
    while *input != [END] {
        let length = take_length(input)?;
        emit(packed.slice_ref(take(input, length)?))?;
        let (length, [unused]) = (take_length(input)?, take_array(input)?);
        emit(packed.slice_ref(take(input, length)?))?;
        take(input, unused.into())?;
        count += 1;
    }
    require(claimed >= 0xfe || usize::from(claimed) == count)
}

/// A ziplist, which Redis wrote up to version 6.2: its size, the offset of its last entry, the number of entries, and
/// the entries. Each entry begins with the size of the one before it.
pub(super) fn ziplist(packed: &Bytes, emit: Emit<'_>) -> Result<(), DumpError> {
    let input = &mut &packed[..];
    require(take_size(input)? == packed.len())?;
    let (_last_offset, claimed) = (take_size(input)?, take_array(input)?);
    let (mut count, mut previous_size) = (0, 0);
    while *input != [END] {
        let before = input.len();
        let claimed_size = match take_array(input)? {
            [END] => return Err(DumpError::Content),
            [0xfe] => take_size(input)?,
            [size] => usize::from(size),
        };
        require(claimed_size == previous_size)?;
        emit(ziplist_entry(packed, input)?)?;
        (count, previous_size) = (count + 1, before - input.len());
    }
    check_count(claimed, count)
}

fn ziplist_entry(packed: &Bytes, input: &mut &[u8]) -> Result<Bytes, DumpError> {
    let [first] = take_array(input)?;
    let length = match first {
        ..0x40 => usize::from(first),
        0x40..0x80 => usize::from(first & 0x3f) << 8 | usize::from(take_array::<1>(input)?[0]),
        0x80 => u32::from_be_bytes(take_array(input)?) as usize,
        0xc0 => return take_integer(input, 2).map(text_of),
        0xd0 => return take_integer(input, 4).map(text_of),
        0xe0 => return take_integer(input, 8).map(text_of),
        0xf0 => return take_integer(input, 3).map(text_of),
        0xfe => return take_integer(input, 1).map(text_of),
        0xf1..=0xfd => return Ok(text_of(i64::from(first - 0xf1))),
        _ => return Err(DumpError::Content),
    };
    Ok(packed.slice_ref(take(input, length)?))
}

/// A listpack, which Redis writes since version 7: its size, the number of entries, and the entries. Each entry ends
/// with its own size.
pub(super) fn listpack(packed: &Bytes, emit: Emit<'_>) -> Result<(), DumpError> {
    let input = &mut &packed[..];
    require(take_size(input)? == packed.len())?;
    let (claimed, mut count) = (take_array(input)?, 0);
    while *input != [END] {
        let before = input.len();
        emit(listpack_entry(packed, input)?)?;
        skip_entry_size(input, before - input.len())?;
        count += 1;
    }
    check_count(claimed, count)
}

fn listpack_entry(packed: &Bytes, input: &mut &[u8]) -> Result<Bytes, DumpError> {
    let [first] = take_array(input)?;
    let length = match first {
        ..0x80 => return Ok(text_of(first.into())),
        0x80..0xc0 => usize::from(first & 0x3f),
        0xc0..0xe0 => {
            // A signed integer of 13 bits. The shifts extend its sign.
            let [second] = take_array(input)?;
            return Ok(text_of((i16::from_be_bytes([first, second]) << 3 >> 3).into()));
        }
        0xe0..0xf0 => usize::from(first & 0x0f) << 8 | usize::from(take_array::<1>(input)?[0]),
        0xf0 => take_size(input)?,
        0xf1..=0xf3 => return take_integer(input, usize::from(first - 0xf1) + 2).map(text_of),
        0xf4 => return take_integer(input, 8).map(text_of),
        _ => return Err(DumpError::Content),
    };
    Ok(packed.slice_ref(take(input, length)?))
}

/// Skips the size at the end of a listpack's entry. It has seven bits in each of at most five bytes, the highest first.
fn skip_entry_size(input: &mut &[u8], size: usize) -> Result<(), DumpError> {
    let mut read = 0_u64;
    for _ in 0..5 {
        let [byte] = take_array(input)?;
        read = read << 7 | u64::from(byte & 0x7f);
        if read == size as u64 {
            return Ok(());
        }
    }
    Err(DumpError::Content)
}

/// Builds a listpack.
#[derive(Default)]
pub(super) struct Listpack {
    entries: Vec<u8>,
    count: usize,
}

impl Listpack {
    /// The number of entries.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn push_count(&mut self, count: usize) {
        self.push_integer(i64::try_from(count).expect("a count of things in memory fits"));
    }

    pub(super) fn push_integer(&mut self, integer: i64) {
        match (u8::try_from(integer), i16::try_from(integer)) {
            (Ok(small @ ..0x80), _) => self.push(&[small], &[]),
            (_, Ok(short)) => self.push(&[0xf1], &short.to_le_bytes()),
            _ => self.push(&[0xf4], &integer.to_le_bytes()),
        }
    }

    pub(super) fn push_string(&mut self, string: &[u8]) {
        let [a, b, c, d, ..] = (string.len() as u64).to_le_bytes();
        match string.len() {
            ..0x40 => self.push(&[0x80 | a], string),
            0x40..0x1000 => self.push(&[0xe0 | b, a], string),
            _ => self.push(&[0xf0, a, b, c, d], string),
        }
    }

    fn push(&mut self, header: &[u8], data: &[u8]) {
        self.entries.put_slice(header);
        self.entries.put_slice(data);
        // Redis derives the width of the size from the size, with these bounds.
        let size = header.len() + data.len();
        let width =
            1 + [0x80, 0x3fff, 0x1f_ffff, 0xfff_ffff].iter().filter(|&&it| size >= it).count();
        for group in (0..width).rev() {
            let [bits, ..] = (size >> (7 * group) & 0x7f).to_le_bytes();
            self.entries.put_u8(if group + 1 == width { bits } else { bits | 0x80 });
        }
        self.count += 1;
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let size = u32::try_from(self.entries.len() + 7).expect("a value has less than 4 GiB");
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&size.to_le_bytes()[..], &count.to_le_bytes(), &self.entries, &[END]].concat()
    }
}
