//! The mathematics of a sketch: which register an element raises, and how many elements the registers stand for.

/// The bits of a hash that select a register.
const INDEX_BITS: usize = 14;

/// The other bits of a hash. A rank is at most one more than this.
const RANK_BITS: usize = 64 - INDEX_BITS;

/// The number of registers in a sketch.
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;

/// The highest rank that each register has seen; 0 for none. A rank has six bits.
pub(super) type Registers = [u8; REGISTERS];

/// A lower bound for one register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Observation {
    pub(super) index: usize,
    pub(super) rank: u8,
}

impl Observation {
    /// The low bits of the element's hash are the index. The rank is the position of the first set bit above them.
    pub(super) fn of(element: &[u8]) -> Self {
        let hash = murmur_64a(element);
        let zeros = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros();
        Self {
            index: usize::try_from(hash % REGISTERS as u64).expect("an index has 14 bits"),
            rank: u8::try_from(zeros + 1).expect("a rank is at most 51"),
        }
    }
}

/// Austin Appleby's `MurmurHash64A`, with Redis's seed.
fn murmur_64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |number: u64| number ^ number >> 47;
    let (words, tail) = bytes.as_chunks();
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let mixed = fold(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ mixed).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

/// The improved estimator from Otmar Ertl, "New cardinality estimation algorithms for `HyperLogLog` sketches" (2017).
/// It uses only operations that IEEE 754 rounds exactly, so all nodes compute the same number.
#[expect(clippy::cast_possible_truncation, reason = "the estimate is rounded and checked first")]
pub(super) fn cardinality(registers: &Registers) -> i64 {
    const ALPHA: f64 = 0.5 / std::f64::consts::LN_2;
    const INTEGER_END: f64 = 9_223_372_036_854_775_808.0;
    let mut histogram = [0_u32; 64];
    for rank in registers {
        histogram[usize::from(*rank)] += 1;
    }
    let (histogram, total) = (histogram.map(f64::from), f64::from(1_u32 << INDEX_BITS));
    let saturated = total * tau((total - histogram[RANK_BITS + 1]) / total);
    let ranked = histogram[1..=RANK_BITS].iter().rfold(saturated, |sum, count| (sum + count) * 0.5);
    let estimate = (ALPHA * total * total / (ranked + total * sigma(histogram[0] / total))).round();
    // Only forged registers give an estimate this large. Redis on x86-64 then returns the lowest integer.
    if estimate < INTEGER_END { estimate as i64 } else { i64::MIN }
}

/// The paper's correction for the share of registers that are still zero.
#[expect(clippy::float_cmp, reason = "the series is summed until the sum no longer changes")]
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight, mut sum) = (share, 1.0, share);
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        (sum, weight) = (next, weight * 2.0);
    }
}

/// The paper's correction for the share of registers that are below the highest rank.
#[expect(clippy::float_cmp, reason = "the series is summed until the sum no longer changes")]
fn tau(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut root, mut weight, mut sum) = (share, 0.5, 1.0 - share);
    loop {
        root = root.sqrt();
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        (sum, weight) = (next, weight * 0.5);
    }
}
