//! Expected replies, lengths and checksums were recorded from Redis 7.0.15.

use std::ops::Range;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::bits::tests::run_on;
use crate::testing::check;

/// The header of a sparse sketch whose cache is out of date.
const SPARSE_HEADER: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";
const DENSE_HEADER: &[u8] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";

fn pfadd_line(numbers: Range<u32>) -> String {
    let words = numbers.map(|number| format!("element-{number}"));
    std::iter::once("PFADD a".to_owned()).chain(words).collect::<Vec<_>>().join(" ")
}

fn sketch_of(numbers: Range<u32>) -> Bytes {
    run_on(&[], &pfadd_line(numbers)).1.unwrap()
}

fn fingerprint(string: &[u8]) -> (usize, u64) {
    (string.len(), crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(string))
}

fn registers_of(string: &[u8]) -> Result<Vec<u8>, Corrupt> {
    let mut registers = [0; REGISTERS];
    Sketch::parse(string).unwrap().merge_into(&mut registers)?;
    Ok(registers.to_vec())
}

#[test]
fn replies_match_redis() {
    check(&[
        ("PFCOUNT k", "0"),
        ("PFADD k", "1"),
        ("PFADD k", "0"),
        ("PFADD k a b c", "1"),
        ("PFADD k a", "0"),
        ("EXPIRE k 100", "1"),
        ("PFADD other c d", "1"),
        ("PFCOUNT k other missing", "4"),
        ("PFMERGE k other missing", "OK"),
        ("PFCOUNT k", "4"),
        ("PERSIST k", "1"),
        ("PFMERGE empty", "OK"),
        ("STRLEN empty", "18"),
        ("SET text HYLL", "OK"),
        ("PFADD text", "WRONGTYPE Key is not a valid HyperLogLog string value."),
        ("PFCOUNT k text", "WRONGTYPE Key is not a valid HyperLogLog string value."),
        ("PFMERGE k text", "WRONGTYPE Key is not a valid HyperLogLog string value."),
        ("APPEND other hello", "29"),
        ("PFCOUNT other", "INVALIDOBJ Corrupted HLL object detected"),
        ("PFMERGE k other text", "INVALIDOBJ Corrupted HLL object detected"),
    ]);
}

#[test]
fn added_elements_give_the_bytes_and_counts_of_redis() {
    for (elements, length, checksum, count) in [
        (0, 18, 0x9bd9_1be8_6807_a6dd, 0),
        (1, 21, 0xa9a4_801e_66ca_8b88, 1),
        (100, 287, 0x8aab_62de_5f0a_ace4, 100),
        (1_703, 2_999, 0xec9b_4a7a_3783_27b9, 1_701),
        (1_704, 12_304, 0x46d0_1687_8bec_d168, 1_702),
        (50_000, 12_304, 0x9145_7ec8_51f4_5ef8, 50_057),
    ] {
        let string = sketch_of(0..elements);
        assert_eq!(fingerprint(&string), (length, checksum), "{elements}");
        assert_eq!(run_on(&[&string], "PFCOUNT a"), (Reply::Integer(count), None));
        assert_eq!(run_on(&[&string], &pfadd_line(0..elements)), (Reply::Integer(0), None));
        let in_two_steps = run_on(&[&sketch_of(0..elements / 2)], &pfadd_line(0..elements)).1;
        assert_eq!(in_two_steps, (elements > 0).then_some(string));
    }
}

#[test]
fn merges_give_the_bytes_and_counts_of_redis() {
    for (first_end, second_end, length, checksum, count) in [
        (300, 700, 1_355, 0x9719_2c35_c68f_d1ec, 690),
        (1_200, 2_400, 12_304, 0xe14f_f7b4_26a5_b0f8, 2_399),
        (10, 5_000, 12_304, 0xf7e8_dbd2_4e61_5269, 4_972),
    ] {
        let (first, second) = (sketch_of(0..first_end), sketch_of(first_end / 2..second_end));
        assert_eq!(run_on(&[&first, &second], "PFCOUNT a b").0, Reply::Integer(count));
        let merged = run_on(&[&first, &second], "PFMERGE a b").1.unwrap();
        assert_eq!(fingerprint(&merged), (length, checksum), "{first_end}");
    }
}

#[test]
fn a_rank_above_32_makes_the_sketch_dense() {
    let string = run_on(&[], "PFADD a gXSzZre7").1.unwrap();
    assert_eq!(fingerprint(&string), (12_304, 0xb2eb_fb42_9c56_a969));
}

#[test]
fn the_cache_is_used_for_one_key_until_a_register_changes() {
    for elements in [3, 3_000] {
        let mut string = sketch_of(0..elements).to_vec();
        let counted = run_on(&[&string], "PFCOUNT a").0;
        string[8..16].copy_from_slice(&77_u64.to_le_bytes());
        assert_eq!(run_on(&[&string], "PFCOUNT a").0, Reply::Integer(77));
        assert_eq!(run_on(&[&string], "PFCOUNT a a").0, counted);
        let added = run_on(&[&string], "PFADD a x y z").1.unwrap();
        assert_eq!(added[8..16], [77, 0, 0, 0, 0, 0, 0, 0x80]);
    }
}

#[test]
fn runs_must_cover_each_register_once() {
    for body in
        [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xff\x80", b"\x7f\xfe\x83", b"\x7f\xff\x7f\xff"]
    {
        let string = [SPARSE_HEADER, body].concat();
        for line in ["PFCOUNT a", "PFCOUNT b a", "PFMERGE a", "PFMERGE b a", &pfadd_line(0..3_000)]
        {
            assert_eq!(run_on(&[&string], line), (Corrupt.into(), None), "{body:?}");
        }
    }
}

#[test]
fn forged_registers_give_the_count_of_redis() {
    let string = [DENSE_HEADER, &[0xff; dense::BYTES]].concat();
    assert_eq!(run_on(&[&string], "PFCOUNT a").0, Reply::Integer(i64::MIN));
}

fn arbitrary_strings() -> impl Strategy<Value = Vec<u8>> {
    let bytes = || vec(any::<u8>(), 0..40);
    prop_oneof![
        bytes(),
        bytes().prop_map(|body| [SPARSE_HEADER, &body].concat()),
        bytes().prop_map(|body| [DENSE_HEADER, &body].concat()),
        any::<[u8; 12]>().prop_map(|part| [DENSE_HEADER, &part.repeat(dense::BYTES / 12)].concat()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn both_layouts_hold_the_highest_rank(
        observations in vec((prop_oneof![0..24_usize, 0..REGISTERS], prop_oneof![1..3_u8, 1..=32_u8]), 0..200),
    ) {
        let (mut model, mut sparse, mut dense) = (vec![0; REGISTERS], Sketch::empty(), Sketch::empty());
        dense.make_dense().unwrap();
        for (index, rank) in observations {
            for sketch in [&mut sparse, &mut dense] {
                prop_assert_eq!(sketch.observe(Observation { index, rank }), Ok(rank > model[index]));
            }
            model[index] = rank.max(model[index]);
        }
        prop_assert!(!sparse.is_dense());
        prop_assert_eq!(&registers_of(&sparse.into_bytes()).unwrap(), &model);
        prop_assert_eq!(&registers_of(&dense.into_bytes()).unwrap(), &model);
    }

    #[test]
    fn arbitrary_strings_never_panic_and_an_error_writes_nothing(string in arbitrary_strings()) {
        for line in ["PFADD a x y z", "PFCOUNT a", "PFCOUNT a b", "PFMERGE a", "PFMERGE b a"] {
            let (reply, written) = run_on(&[&string], line);
            prop_assert!(written.is_none_or(|it| !reply.is_error() && Sketch::parse(it).is_some()));
        }
    }
}
