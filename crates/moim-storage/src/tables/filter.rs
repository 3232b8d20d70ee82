//! A Bloom filter (1970) that rules out keys that a table does not contain. All bits for one key are in the same CPU
//! cache line (Putze, Sanders and Singler, 2007), so a query costs one memory access.

use std::hint::black_box;

use xxhash_rust::xxh3::xxh3_64;

/// The cache line size of most processors.
const LINE_BYTES: usize = 64;

/// Bits for each key. This gives about 1% false positives.
const KEY_BITS: usize = 10;

/// A filter has at least one bit for this many bytes of its table.
const TABLE_BYTES_PER_BIT: u64 = 4 << 10;

/// The number of bits set for a key. Each is selected by nine bits of the hash.
const PROBES: u32 = 6;

/// The hash of a key for Bloom filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    pub(super) fn of(key: &[u8]) -> Self {
        Self(xxh3_64(key))
    }

    /// Byte and bit of each probe within a line.
    fn probes(self) -> impl Iterator<Item = (usize, u8)> {
        // Mix the hash again, because its upper bits have already selected the line.
        let bits = self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (0..PROBES).map(move |probe| {
            let bit = (bits >> (64 - 9 * (probe + 1))) & 0x1ff;
            (usize::try_from(bit >> 3).unwrap_or(0), 1 << (bit & 7))
        })
    }
}

/// A Bloom filter that keeps each key's bits in one cache line.
#[derive(Debug)]
pub(super) struct Filter(Vec<u8>);

impl Filter {
    /// Builds the filter of a table of `table_bytes`. A false positive reads a whole value, so large values get more bits.
    pub(super) fn of(keys: &[KeyHash], table_bytes: u64) -> Self {
        let bits = usize::try_from(table_bytes / TABLE_BYTES_PER_BIT).unwrap_or(0);
        let lines = bits.max(keys.len() * KEY_BITS).div_ceil(8 * LINE_BYTES).max(1);
        let mut filter = Self(vec![0; lines * LINE_BYTES]);
        for key in keys {
            let line = filter.line(*key);
            for (byte, bit) in key.probes() {
                filter.0[line + byte] |= bit;
            }
        }
        filter
    }

    /// Parses a stored filter. Returns `None` if it is malformed.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let is_whole = !bytes.is_empty() && bytes.len().is_multiple_of(LINE_BYTES);
        is_whole.then(|| Self(bytes.to_vec()))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Whether the table may hold this key. There are no false negatives.
    pub(super) fn may_hold(&self, key: KeyHash) -> bool {
        let line = self.line(key);
        key.probes().all(|(byte, bit)| self.0[line + byte] & bit != 0)
    }

    /// Prefetches the key's line.
    pub(super) fn prefetch(&self, key: KeyHash) {
        // The allocation is not aligned, so a line of the filter may span two cache lines.
        let line = self.line(key);
        black_box(self.0[line] ^ self.0[line + LINE_BYTES - 1]);
    }

    /// Where a key's line begins.
    fn line(&self, key: KeyHash) -> usize {
        let lines = (self.0.len() / LINE_BYTES) as u128;
        let line = (u128::from(key.0) * lines) >> 64;
        usize::try_from(line).unwrap_or(0) * LINE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filter_passes_all_present_keys_and_few_others() {
        for count in [1, 50, 20_000_u32] {
            let hash = |number: u32| KeyHash::of(&number.to_be_bytes());
            let filter = Filter::of(&(0..count).map(hash).collect::<Vec<_>>(), 0);
            assert!((0..count).all(|number| filter.may_hold(hash(number))));
            let strangers = (count..count + 20_000).filter(|number| filter.may_hold(hash(*number)));
            let in_vain = strangers.count();
            assert!(in_vain < 20_000 * 2 / 100, "{in_vain} of 20000 with {count} keys");
            assert_eq!(Filter::read(filter.bytes()).unwrap().0, filter.0);
        }
        assert!(Filter::read(b"").is_none() && Filter::read(&[0; 65]).is_none());
    }
}
