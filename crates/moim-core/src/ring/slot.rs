//! Maps a key to its hash slot, and a slot to its partition on the ring.

/// The number of hash slots, which is the same as in Redis Cluster.
pub const SLOTS: u16 = 16_384;

/// A hash slot: a number below [`SLOTS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    /// Returns the CRC16 of the key, or of its hash tag, modulo [`SLOTS`].
    pub fn of_key(key: &[u8]) -> Self {
        Self(crc16(hash_tag(key)) % SLOTS)
    }

    /// Returns the slot with this number, or `None` if the number is out of range.
    pub fn new(number: u16) -> Option<Self> {
        (number < SLOTS).then_some(Self(number))
    }

    /// Returns the slot's number.
    pub fn get(self) -> u16 {
        self.0
    }
}

/// A range of consecutive slots, and the unit of ownership, repair and streaming. Stored keys start with their
/// partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition(u16);

impl Partition {
    /// Returns the partition's number.
    pub fn get(self) -> u16 {
        self.0
    }
}

/// The number of partitions: a power of two from 256 to 16384, fixed when the cluster is founded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionCount(u16);

/// The number is not a power of two from 256 to 16384.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("partitions = {0} must be a power of two from 256 to {SLOTS}")]
pub struct PartitionCountError(pub u64);

impl PartitionCount {
    /// 4096 partitions of four slots each. With 1 TB per node, a partition holds 0.24 GB. With three nodes, the Merkle
    /// trees take 33 MB.
    pub const DEFAULT: Self = Self(4_096);

    /// Validates a number of partitions.
    #[inline]
    pub fn new(count: u64) -> Result<Self, PartitionCountError> {
        match u16::try_from(count) {
            Ok(small @ 256..=SLOTS) if small.is_power_of_two() => Ok(Self(small)),
            _ => Err(PartitionCountError(count)),
        }
    }

    /// Returns the number of partitions.
    pub fn get(self) -> u16 {
        self.0
    }

    /// Returns the partition that contains a slot.
    pub fn of(self, slot: Slot) -> Partition {
        Partition(slot.0 >> (SLOTS.trailing_zeros() - self.0.trailing_zeros()))
    }

    /// Returns the partition with this number, or `None` if the number is out of range.
    pub fn partition(self, number: u16) -> Option<Partition> {
        (number < self.0).then_some(Partition(number))
    }

    /// Returns all partitions in order.
    pub fn all(self) -> impl ExactSizeIterator<Item = Partition> + DoubleEndedIterator {
        (0..self.0).map(Partition)
    }

    /// Returns the first and last slot of a partition.
    pub fn slots(self, partition: Partition) -> (Slot, Slot) {
        debug_assert!(partition.0 < self.0, "the partition is out of range");
        let width = SLOTS / self.0;
        let first = partition.0 * width;
        (Slot(first), Slot(first + width - 1))
    }
}

/// Returns the part of a key that is hashed: the bytes between the first `{` and the next `}` if there are any, and
/// otherwise the whole key.
#[inline]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    if has_brace(key) { between_braces(key) } else { key }
}

fn between_braces(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|&byte| byte == b'{') else { return key };
    let tail = &key[open + 1..];
    match tail.iter().position(|&byte| byte == b'}') {
        Some(length) if length > 0 => &tail[..length],
        _ => key,
    }
}

/// Most keys have no tag, and are too short for `contains` to be fast. This looks for a zero byte in whole words.
#[inline]
fn has_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::MAX / 0xff;
    let has = |chunk: &[u8; 8]| {
        let word = u64::from_le_bytes(*chunk) ^ (ONES * u64::from(b'{'));
        word.wrapping_sub(ONES) & !word & (ONES << 7) != 0
    };
    match key.last_chunk::<8>() {
        Some(last) => has(last) || key.as_chunks::<8>().0.iter().any(has),
        None => key.contains(&b'{'),
    }
}

/// Computes CRC16/XMODEM (polynomial 0x1021, no reflection, initial value 0).
///
/// Every node that handles a key hashes it, so speed matters. This processes four bytes at a time ("slicing", Kounavis
/// and Berry 2005), because in a bytewise loop each step has to wait for the previous one.
fn crc16(bytes: &[u8]) -> u16 {
    let (fours, rest) = bytes.as_chunks::<4>();
    let crc = fours.iter().fold(0_u16, |crc, [first, second, third, fourth]| {
        let [high, low] = crc.to_be_bytes();
        CRC16_TABLES[3][usize::from(high ^ first)]
            ^ CRC16_TABLES[2][usize::from(low ^ second)]
            ^ CRC16_TABLES[1][usize::from(*third)]
            ^ CRC16_TABLES[0][usize::from(*fourth)]
    });
    rest.iter().fold(crc, |crc, &byte| {
        let [high, _] = crc.to_be_bytes();
        (crc << 8) ^ CRC16_TABLES[0][usize::from(high ^ byte)]
    })
}

/// Table `i` gives a byte's contribution to the checksum when `i` more bytes follow it.
static CRC16_TABLES: [[u16; 256]; 4] = crc16_tables();

#[expect(clippy::cast_possible_truncation, reason = "0..256 fits, and `try_from` is not const")]
const fn crc16_tables() -> [[u16; 256]; 4] {
    let mut tables = [[0; 256]; 4];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bits = 0;
        while bits < 32 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bits += 1;
            if bits % 8 == 0 {
                tables[bits / 8 - 1][byte] = crc;
            }
        }
        byte += 1;
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brace_is_found_at_any_position() {
        for length in 1..26 {
            for (at, byte) in (0..length).flat_map(|at| (0..=u8::MAX).map(move |it| (at, it))) {
                let mut key = vec![b'z'; length];
                key[at] = byte;
                assert_eq!(has_brace(&key), byte == b'{');
            }
        }
    }

    #[test]
    fn slots_are_those_of_redis_cluster() {
        assert_eq!(crc16(b"123456789"), 0x31c3, "the specification's check value");
        assert_eq!(Slot::of_key(b"foo").get(), 12_182);
        assert_eq!(Slot::of_key(b"{user1000}.following"), Slot::of_key(b"{user1000}.followers"));
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}", "an empty tag is none");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
    }

    #[test]
    fn the_table_driven_crc_matches_the_bitwise_one() {
        let by_bit = |bytes: &[u8]| {
            let bits = bytes.iter().flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1));
            bits.fold(0_u16, |crc, bit| {
                let out = crc >> 15 ^ u16::from(bit);
                crc << 1 ^ if out == 1 { 0x1021 } else { 0 }
            })
        };
        let bytes: Vec<u8> = (0..=255).map(|byte: u8| byte.wrapping_mul(151) ^ 0x5a).collect();
        for length in 0..bytes.len() {
            for begin in 0..bytes.len() - length {
                let part = &bytes[begin..][..length.min(40)];
                assert_eq!(crc16(part), by_bit(part), "{length} bytes from {begin}");
            }
        }
    }

    #[test]
    fn partitions_cut_the_slots_evenly() {
        let count = PartitionCount::DEFAULT;
        let mut next = 0;
        for partition in count.all() {
            let (first, last) = count.slots(partition);
            assert_eq!(first.get(), next);
            assert_eq!(count.of(first), partition);
            assert_eq!(count.of(last), partition);
            next = last.get() + 1;
        }
        assert_eq!(next, SLOTS);
        for bad in [0, 255, 300, 32_768, u64::MAX] {
            assert_eq!(PartitionCount::new(bad), Err(PartitionCountError(bad)));
        }
    }
}
