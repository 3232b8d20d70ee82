//! A *splice* describes a byte string by ranges of a similar one, its *base*, and by the new bytes between them. The commit log,
//! stored votes and peer messages use splices for a small change of a long value.
//!
//! ```text
//! splice  count:u32, that many pieces, and the last new bytes
//! piece   length:u32 and that many new bytes, then offset:u32 length:u32 of a range of the base
//! ```

use std::ops::Range;

use bytes::{Buf as _, BufMut as _};

/// Strings are compared in blocks of this many bytes. A shorter range would save little more than its piece takes.
const BLOCK_BYTES: usize = 64;

/// Equal stretches are skipped in steps of this many bytes, which is faster.
const STRIDE_BYTES: usize = 64 * BLOCK_BYTES;

/// Returns the splice for `whole`, unless more than half of its value is new. The value begins at `start`.
///
/// It finds the bytes that have kept their distance from the start or from the end. That covers appending, prepending and
/// overwriting, in linear time.
pub fn between(base: &[u8], whole: &[u8], start: usize) -> Option<Vec<u8>> {
    let value = whole.get(start..)?;
    u32::try_from(base.len().max(whole.len())).ok()?;
    let ranges = kept_in_place(base, value).or_else(|| {
        let is_kept = base.len() > value.len() / 2 && value.ends_with(base);
        is_kept.then(|| vec![(value.len() - base.len(), 0..base.len())])
    })?;
    let mut out = Vec::with_capacity(start + 2 * BLOCK_BYTES);
    out.put_u32(u32::try_from(ranges.len()).ok()?);
    let mut copied = 0;
    for (at, range) in ranges {
        let new = &whole[copied..start + at];
        out.put_u32(u32::try_from(new.len()).ok()?);
        out.put_slice(new);
        out.put_u32(u32::try_from(range.start).ok()?);
        out.put_u32(u32::try_from(range.len()).ok()?);
        copied = start + at + range.len();
    }
    out.put_slice(&whole[copied..]);
    Some(out)
}

/// Returns the ranges in which both are equal, each with its start, if they are more than half of `value`.
fn kept_in_place(base: &[u8], value: &[u8]) -> Option<Vec<(usize, Range<usize>)>> {
    let common = base.len().min(value.len());
    let mut spare_bytes = common.checked_sub(value.len() / 2 + 1)?;
    let mut ranges: Vec<(usize, Range<usize>)> = Vec::new();
    let (mut at, mut step) = (0, STRIDE_BYTES);
    while at < common {
        let end = common.min(at + step);
        if base[at..end] == value[at..end] {
            match ranges.last_mut().filter(|(_, last)| last.end == at) {
                Some((_, last)) => last.end = end,
                None => ranges.push((at, at..end)),
            }
            if end % STRIDE_BYTES == 0 {
                step = STRIDE_BYTES;
            }
        } else if step == STRIDE_BYTES {
            step = BLOCK_BYTES;
            continue;
        } else {
            spare_bytes = spare_bytes.checked_sub(end - at)?;
        }
        at = end;
    }
    Some(ranges)
}

/// Returns the string that a splice describes, unless the splice is malformed or does not fit the base.
pub fn apply(mut splice: &[u8], base: &[u8]) -> Option<Vec<u8>> {
    let number = |splice: &mut &[u8]| splice.try_get_u32().ok().map(|it| it as usize);
    let (mut parts, mut used) = (Vec::new(), 0);
    for _ in 0..number(&mut splice)? {
        let length = number(&mut splice)?;
        parts.push(splice.split_off(..length)?);
        // The ranges ascend, so the result is no longer than the base and the splice together.
        let offset = number(&mut splice).filter(|&it| it >= used)?;
        used = offset.checked_add(number(&mut splice)?)?;
        parts.push(base.get(offset..used)?);
    }
    parts.push(splice);
    Some(parts.concat())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(bytes: usize) -> Vec<u8> {
        (0_u32..).flat_map(u32::to_be_bytes).take(bytes).collect()
    }

    #[test]
    fn a_small_change_has_a_short_splice() {
        let base = text(300_000);
        let mut scattered = base.clone();
        for at in [0, 4_095, 150_000, 299_999] {
            scattered[at] ^= 1;
        }
        let (appended, prepended) = ([&base[..], b"x"].concat(), [b"x", &base[..]].concat());
        for (value, bytes) in [(&base, 22), (&appended, 23), (&prepended, 23), (&scattered, 270)] {
            let whole = [b"header", &value[..]].concat();
            let splice = between(&base, &whole, 6).unwrap();
            assert_eq!(splice.len(), bytes);
            assert_eq!(apply(&splice, &base), Some(whole));
        }
    }

    #[test]
    fn a_mostly_new_value_has_no_splice() {
        let base = text(1_000);
        for value in [vec![], vec![9; 1_000], text(2_000), [&text(400)[..], &[9; 600]].concat()] {
            assert_eq!(between(&base, &value, 0), None);
        }
    }

    proptest! {
        #[test]
        fn a_splice_restores_its_string(
            (old, new, start) in (0_usize..10_000, 0_usize..10_000, 0_usize..9),
            changes in prop::collection::vec(any::<prop::sample::Index>(), 0..40),
        ) {
            let (base, mut whole) = (text(old), [vec![7; start + 1], text(new)].concat());
            for change in changes {
                *change.get_mut(&mut whole) ^= 1;
            }
            if let Some(splice) = between(&base, &whole, start + 1) {
                prop_assert!(splice.len() < whole.len() + 32);
                prop_assert_eq!(apply(&splice, &base), Some(whole));
            }
        }

        #[test]
        fn a_malformed_splice_cannot_repeat_its_base(splice in prop::collection::vec(prop_oneof![3 => Just(0), 1 => 0_u8..9], 0..60)) {
            prop_assert!(apply(&splice, &[1; 8]).is_none_or(|it| it.len() <= splice.len() + 8));
        }
    }
}
