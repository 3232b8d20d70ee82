//! Replaces musl's `memcpy`, `memmove`, `memset`, `memcmp` and `bcmp` on x86-64. The linker finds these first.
//!
//! musl compares single bytes, and copies even a few bytes with string instructions that are slow to start. The replacements
//! are written in assembly, because a compiler may turn a loop or a move into a call of the very function that contains it.
//! With glibc, only the tests compile them, under other names.

#![expect(unsafe_code, reason = "assembly")]

core::arch::global_asm!(
    include_str!("memory_functions.s"),
    replaces_libc = const cfg!(target_env = "musl") as u8,
);

#[cfg(test)]
mod tests {
    unsafe extern "C" {
        fn moim_memmove(to: *mut u8, from: *const u8, bytes: usize) -> *mut u8;
        fn moim_memset(to: *mut u8, byte: i32, bytes: usize) -> *mut u8;
        fn moim_memcmp(one: *const u8, other: *const u8, bytes: usize) -> i32;
    }

    /// Lengths on both sides of every threshold.
    fn lengths() -> impl Iterator<Item = usize> {
        (0..=165).chain(1_022..=1_026)
    }

    fn pattern(bytes: usize) -> Vec<u8> {
        (0..251).cycle().take(bytes).collect()
    }

    #[test]
    fn a_move_copies_exactly_its_bytes_at_every_overlap() {
        for bytes in lengths() {
            let (before, from) = (pattern(3 * bytes + 4), bytes + 2);
            for to in 1..2 * from {
                let (mut actual, mut expected) = (before.clone(), before.clone());
                expected[to..][..bytes].copy_from_slice(&before[from..][..bytes]);
                let start = actual.as_mut_ptr();
                // SAFETY: both ranges were just indexed in buffers of the same length.
                let result = unsafe { moim_memmove(start.add(to), start.add(from), bytes) };
                assert_eq!(result, start.wrapping_add(to));
                assert!(actual == expected, "{bytes} bytes from {from} to {to}");
            }
        }
    }

    #[test]
    fn a_fill_sets_exactly_its_bytes_to_the_low_byte_of_its_argument() {
        for bytes in lengths() {
            let (mut actual, mut expected) = (pattern(bytes + 66), pattern(bytes + 66));
            expected[33..][..bytes].fill(0xfe);
            let start = actual[33..][..bytes].as_mut_ptr();
            // SAFETY: the pointer comes from a slice of this length.
            assert_eq!(unsafe { moim_memset(start, -2, bytes) }, start);
            assert!(actual == expected, "{bytes} bytes");
        }
    }

    #[test]
    fn the_first_differing_byte_decides_a_comparison() {
        for bytes in lengths() {
            for at in 0..=bytes {
                let mut low = vec![0x80_u8; bytes + 2];
                let mut high = low.clone();
                low[at] = 0x7f;
                high[at + 1..].fill(0);
                let compare = |one: &[u8], other: &[u8]| {
                    // SAFETY: both buffers are longer than `bytes`.
                    unsafe { moim_memcmp(one.as_ptr(), other.as_ptr(), bytes) }.signum()
                };
                let sign = i32::from(at < bytes);
                assert_eq!((compare(&low, &high), compare(&high, &low)), (-sign, sign));
            }
        }
    }
}
