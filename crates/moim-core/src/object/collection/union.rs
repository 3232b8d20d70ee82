//! The unions of concurrent bitmaps and `HyperLogLog` sketches. `moim-commands` describes the layouts of a sketch.

use bytes::Bytes;

const REGISTERS: usize = 1 << 14;

/// The header of a dense sketch whose cached cardinality is out of date.
const DENSE_HEADER: &[u8; 16] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";

/// Returns a bitmap with every bit that is set in one of these.
pub(super) fn of_bitmaps<'a>(bitmaps: impl Iterator<Item = &'a Bytes>) -> Bytes {
    let mut union = Vec::new();
    for bitmap in bitmaps {
        union.resize(union.len().max(bitmap.len()), 0);
        union.iter_mut().zip(bitmap).for_each(|(all, byte)| *all |= byte);
    }
    union.into()
}

/// Returns a dense sketch with the highest rank of each register, or `None` if a sketch is corrupt.
pub(super) fn of_sketches<'a>(sketches: impl Iterator<Item = &'a Bytes>) -> Option<Bytes> {
    let mut union = vec![0_u8; REGISTERS];
    for sketch in sketches {
        union.iter_mut().zip(registers(sketch)?).for_each(|(all, rank)| *all = rank.max(*all));
    }
    let packed = union
        .as_chunks()
        .0
        .iter()
        .flat_map(|&[a, b, c, d]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]);
    Some(DENSE_HEADER.iter().copied().chain(packed).collect())
}

/// Returns the ranks of a sketch, or `None` if the string is not a valid sketch.
pub(super) fn registers(sketch: &[u8]) -> Option<Vec<u8>> {
    let (header, body) = sketch.split_at_checked(DENSE_HEADER.len())?;
    let mut ranks = Vec::new();
    match header.strip_prefix(b"HYLL")?[0] {
        0 if body.len() == REGISTERS / 4 * 3 => {
            for &[a, b, c] in body.as_chunks().0 {
                ranks.extend([a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2].map(|bits| bits & 0x3f));
            }
        }
        1 => {
            let mut bytes = body.iter().copied();
            while let Some(byte) = bytes.next().filter(|_| ranks.len() <= REGISTERS) {
                let (rank, further) = match byte >> 6 {
                    0 => (0, u16::from(byte)),
                    1 => (0, u16::from_be_bytes([byte & 0x3f, bytes.next()?])),
                    _ => ((byte >> 2 & 0x1f) + 1, u16::from(byte & 3)),
                };
                ranks.resize(ranks.len() + usize::from(further) + 1, rank);
            }
        }
        _ => return None,
    }
    (ranks.len() == REGISTERS).then_some(ranks)
}
