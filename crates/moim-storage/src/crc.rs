//! Arithmetic on CRC-32 checksums, which a salvage uses to locate one flipped bit and to recover a lost seed.
//!
//! A CRC is linear. The XOR of the stored and the computed checksum, called the *syndrome*, therefore depends only on
//! the error and not on the data.

/// The polynomial of zlib's CRC-32, with its lowest power in the highest bit.
const POLYNOMIAL: u32 = 0xedb8_8320;

/// The longest data in which a bit is corrected. Up to this length, no two flipped bits have the syndrome of one. Wider
/// damage has such a syndrome by chance, in one of 2^29 cases for each byte of the data.
pub(crate) const CORRECTED_BYTES_MAX: usize = 11_450;

/// Moves a checksum's state back by one byte of zeros.
fn rewind_byte(state: u32) -> u32 {
    let rewind_bit =
        |state: u32| if state >> 31 == 1 { (state ^ POLYNOMIAL) << 1 | 1 } else { state << 1 };
    (0..8).fold(state, |state, _| rewind_bit(state))
}

/// Corrects `data` if one flipped bit, in it or in its stored checksum, explains the syndrome. Returns whether it does.
/// The checksum may cover further bytes ahead of `data`.
pub(crate) fn correct(data: &mut [u8], syndrome: u32) -> bool {
    if data.len() > CORRECTED_BYTES_MAX {
        return false;
    }
    if syndrome.is_power_of_two() {
        return true;
    }
    let mut error = syndrome;
    for byte in data.iter_mut().rev() {
        error = rewind_byte(error);
        if let Ok(bit) = u8::try_from(error)
            && bit.is_power_of_two()
        {
            *byte ^= bit;
            return true;
        }
    }
    false
}

/// Flips each bit in the first `bytes` of `stored` in turn, and returns the first result that `parse` accepts.
pub(crate) fn parse_with_one_flip<T>(
    stored: &[u8],
    bytes: usize,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> Option<T> {
    let mut copy = stored.get(..bytes)?.to_vec();
    (0..8 * bytes).find_map(|bit| {
        copy[bit / 8] ^= 1 << (bit % 8);
        let parsed = parse(&copy);
        copy[bit / 8] ^= 1 << (bit % 8);
        parsed
    })
}

/// Returns the initial value with which `data` has this checksum.
pub(crate) fn seed_of(data: &[u8], checksum: u32) -> u32 {
    data.iter().fold(checksum ^ crc32fast::hash(data), |state, _| rewind_byte(state))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn sample(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|at| (at * 37 % 251).to_le_bytes()[0]).collect()
    }

    #[test]
    fn every_single_bit_is_corrected() {
        let data = sample(200);
        for bit in 0..8 * data.len() {
            let mut flipped = data.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let syndrome = crc32fast::hash(&data) ^ crc32fast::hash(&flipped);
            assert!(correct(&mut flipped, syndrome) && flipped == data, "bit {bit}");
        }
    }

    /// A CRC is invariant under shifts, so it is enough to check the pairs that include the last bit.
    #[test]
    fn two_flipped_bits_never_look_like_one_up_to_the_limit() {
        let advance = |state: &u32| Some(state >> 1 ^ if state & 1 == 1 { POLYNOMIAL } else { 0 });
        let syndromes = std::iter::successors(Some(1 << 31), advance);
        let syndromes: BTreeSet<u32> = syndromes.take(8 * CORRECTED_BYTES_MAX + 32).collect();
        assert_eq!(syndromes.len(), 8 * CORRECTED_BYTES_MAX + 32);
        assert!(syndromes.iter().all(|syndrome| !syndromes.contains(&(syndrome ^ 1 << 31))));
    }

    #[test]
    fn longer_data_is_not_corrected() {
        let data = sample(CORRECTED_BYTES_MAX + 1);
        let mut flipped = data.clone();
        flipped[7] ^= 4;
        let syndrome = crc32fast::hash(&data) ^ crc32fast::hash(&flipped);
        assert!(!correct(&mut flipped, syndrome));
    }

    #[test]
    fn a_seed_is_recovered_from_the_checksum() {
        let mut hasher = crc32fast::Hasher::new_with_initial(0x1234_5678);
        hasher.update(&sample(77));
        assert_eq!(seed_of(&sample(77), hasher.finalize()), 0x1234_5678);
    }
}
