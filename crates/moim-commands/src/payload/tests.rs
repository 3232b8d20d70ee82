use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;

use super::*;

const BYTES_MAX: usize = 1 << 20;

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// A payload with this body, without a checksum.
fn payload(body: &[u8], version: u16) -> Vec<u8> {
    [body, &version.to_le_bytes(), &[0; 8]].concat()
}

fn read(payload: &[u8]) -> Result<Content, DumpError> {
    decode(payload, BYTES_MAX).content
}

fn word(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn words(text: &str) -> Vec<Bytes> {
    text.split(' ').map(word).collect()
}

fn hash(text: &str) -> Content {
    Content::Hash(words(text).chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect())
}

fn sorted_set(members: &[(&str, f64)]) -> Content {
    Content::SortedSet(members.iter().map(|(member, score)| (word(member), *score)).collect())
}

#[test]
fn strings_of_redis_are_read() {
    let repeated = "abc".repeat(2_000);
    let compressed = format!(
        "00c3404d57700361626361e0ff02{}e1b1070162630a001ec66c8210c0d023",
        "e1ff07".repeat(21)
    );
    for (value, dump) in [
        ("hello", "000568656c6c6f0a006372df766534200a"),
        ("", "00000a005d9b5c400f7fa2da"),
        ("12", "00c00c0a003c2af8515c04bcd5"),
        ("-300", "00c1d4fe0a00c6c48623febede2e"),
        ("70000", "00c2701101000a0001a408fe953095a5"),
        ("99999999999", "000b39393939393939393939390a0023b048fb0edbef7f"),
        (&"a".repeat(100), "00c3094064016161e057000161610a00e8a3b507b06df271"),
        (&repeated, &compressed),
    ] {
        assert_eq!(read(&bytes(dump)), Ok(Content::String(word(value))), "{dump}");
    }
    let hello = encode(&Content::String(word("hello")));
    assert_eq!(hello, bytes("000568656c6c6f0900b3808eba31b243bb"));
}

/// The bodies of payloads that Redis 4 to 8 wrote, each with its value.
fn collections_of_redis() -> Vec<(String, Content)> {
    let integers = "5 -1 4000 -30000 8000000 -2000000000 9000000000";
    let list = format!("a  {integers} {} {}", "b".repeat(70), "c".repeat(5_000));
    let compressed_list = format!(
        "120102c3407954051f051400000b0081610280010501dfff02cfa002f1d08a03f200127a04f3006cca0e8805f4001a7118020000\
         0009e04662e03c000648f08813000063{}e0ee0002278dff",
        "e0ff00".repeat(18)
    );
    let ziplist = "0a303000000025000000080000c0010004c0020004c0030004016103016203016303d0a086010006e000bca06501000000ff";
    let scores = [("b", f64::NEG_INFINITY), ("a", 1.5), ("c", 3.0)];
    let bodies = [
        (compressed_list.as_str(), Content::List(words(&list))),
        (
            "1203020a0a0000000100816102ff010c303132333435363738396162020a0a0000000100816202ff",
            Content::List(words("a 0123456789ab b")),
        ),
        (ziplist, Content::List(words("1 2 3 a b c 100000 6000000000"))),
        ("0e010d0d0000000a000000010000f8ff", Content::List(words("7"))),
        ("0b0c0200000002000000feff0100", Content::Set(words("-2 1"))),
        ("0b1004000000020000000100000070110100", Content::Set(words("1 70000"))),
        (
            "0b180800000002000000ffffffffffffffff001a711802000000",
            Content::Set(words("-1 9000000000")),
        ),
        ("02010161", Content::Set(words("a"))),
        ("140a0a0000000100816102ff", Content::Set(words("a"))),
        ("1012120000000400816602817602816e020c01ff", hash("f v n 12")),
        ("0d1b1b00000016000000040000026631040276310402663204027632ff", hash("f1 v1 f2 v2")),
        ("04010166c3094046017676e03900017676", hash(&format!("f {}", "v".repeat(70)))),
        ("19bbebb7bba20100000f0f00000003008166028176020001ff", hash("f v")),
        ("111d1d0000000600816202842d696e660581610283312e35048163020301ff", sorted_set(&scores)),
        (
            "0c191900000016000000040000036f6e6505f2020374776f05f3ff",
            sorted_set(&[("one", 1.0), ("two", 2.0)]),
        ),
        ("0501c3094046016d6de03900016d6d000000000000d03f", sorted_set(&[(&"m".repeat(70), 0.25)])),
        ("03020262620232300161fe", sorted_set(&[("bb", 20.0), ("a", f64::INFINITY)])),
    ];
    bodies.into_iter().map(|(body, content)| (body.to_owned(), content)).collect()
}

#[test]
fn collections_of_redis_are_read() {
    for (body, content) in collections_of_redis() {
        assert_eq!(read(&payload(&bytes(&body), 13)), Ok(content), "{body}");
    }
}

#[test]
fn a_cut_or_extended_value_is_rejected() {
    for (body, _) in collections_of_redis() {
        let body = bytes(&body);
        for length in 0..body.len() {
            assert_eq!(read(&payload(&body[..length], 13)), Err(DumpError::Content));
        }
        assert_eq!(read(&payload(&[&body[..], b"x"].concat(), 13)), Err(DumpError::Content));
    }
}

#[test]
fn the_rare_entries_of_a_ziplist_are_read() {
    // 300 bytes with a length of 14 bits; after it a long size, 8 bits; 24 bits; one byte with a length of 32 bits.
    let entries = format!("00412c{}fe2f010000fe9c07f000ee8505800000000178", "61".repeat(300));
    let body = bytes(&format!("0a414d4d01000045010000ffff{entries}ff"));
    let items = words(&format!("{} -100 -8000000 x", "a".repeat(300)));
    assert_eq!(read(&payload(&body, 9)), Ok(Content::List(items)));
}

#[test]
fn the_deadlines_of_fields_are_read_and_written() {
    for (body, version, deadline_ms) in [
        (
            "19bbebb7bba201000017170000000300816602817602f4bbebb7bba201000009ff",
            13,
            0x01a2_bbb7_ebbb,
        ),
        ("18bbebb7bba2010000010101660176", 13, 0x01a2_bbb7_ebbb),
        ("16010166017672b6b7bba2010000", 80, 0x01a2_bbb7_b672),
    ] {
        let expected = Content::ExpiringHash(vec![("f".into(), "v".into(), deadline_ms)]);
        assert_eq!(read(&payload(&bytes(body), version)), Ok(expected), "{body}");
    }
    let fields = [("a", 9_000), ("b", 0), ("c", 7_000)];
    let mixed =
        Content::ExpiringHash(fields.map(|(name, ms)| (name.into(), "v".into(), ms)).into());
    assert_eq!(read(&encode(&mixed)), Ok(mixed));
    let negative = payload(&bytes("18f0ffffffffffffff010101660176"), 13);
    assert_eq!(read(&negative), Err(DumpError::Content));
    assert_eq!(read(&payload(&bytes("18bbebb7bba2010000010001660176"), 13)), Ok(hash("f v")));
    assert_eq!(read(&payload(&bytes("160101660176ffffffffffffffff"), 80)), Ok(hash("f v")));
}

#[test]
fn a_collection_that_redis_could_not_hold_is_rejected() {
    for (body, fault) in [
        ("0100", "an empty list"),
        ("1407070000000000ff", "an empty listpack"),
        ("020201610161", "a member twice"),
        ("04020166017601660177", "a field twice"),
        ("05010161000000000000f87f", "a score that is not a number"),
        ("100a0a0000000100816102ff", "a field without a value"),
        ("140a0a0000000200816102ff", "a wrong count"),
        ("0b0b0300000001000000010203", "integers of three bytes"),
        ("0181ffffffffffffffff0161", "more items than bytes"),
    ] {
        assert_eq!(read(&payload(&bytes(body), 11)), Err(DumpError::Content), "{fault}");
    }
}

#[test]
fn the_footer_and_the_type_are_checked() {
    let whole = encode(&Content::String(word("hello")));
    assert_eq!(read(&whole[..whole.len() - 1]), Err(DumpError::Checksum));
    assert_eq!(read(b""), Err(DumpError::Checksum));
    assert_eq!(read(&payload(b"\0\x01a", 12)), Ok(Content::String(word("a"))));
    assert_eq!(read(&payload(b"\0\x01a", u16::MAX)), Err(DumpError::Checksum));
    assert_eq!(read(&payload(b"\x07\x01a", 11)), Err(DumpError::Type));
}

#[test]
fn one_limit_covers_all_strings_and_elements() {
    assert_eq!(
        decode(&encode(&Content::String(word("hello"))), 4).content,
        Err(DumpError::TooLong)
    );
    // Each item unpacks from 13 bytes to 100.
    let list = payload(&bytes(&format!("0120{}", "c3094064016161e05700016161".repeat(32))), 9);
    assert_eq!(decode(&list, 3_200).content.map(|list| list.bytes()), Ok(3_200));
    let rejected = decode(&list, 3_199);
    assert_eq!(rejected.content, Err(DumpError::TooLong));
    assert!(rejected.work_ns > 3_100, "the items that were unpacked are charged");
    let empty_items = encode(&Content::List(vec![Bytes::new(); 1_000]));
    assert_eq!(decode(&empty_items, 10_000).content, Err(DumpError::TooLong));
}

fn content() -> impl Strategy<Value = Content> {
    let name = || vec(any::<u8>(), 0..80).prop_map(Bytes::from);
    let score = prop::num::f64::POSITIVE | prop::num::f64::NEGATIVE | prop::num::f64::INFINITE;
    prop_oneof![
        vec(any::<u8>(), 0..20_000).prop_map(|string| Content::String(string.into())),
        vec(name(), 1..70).prop_map(Content::List),
        btree_set(name(), 1..9).prop_map(|set| Content::Set(Vec::from_iter(set))),
        btree_map(name(), score, 1..9).prop_map(|map| Content::SortedSet(Vec::from_iter(map))),
        btree_map(name(), name(), 1..9).prop_map(|map| Content::Hash(Vec::from_iter(map))),
    ]
}

proptest! {
    #[test]
    fn a_payload_is_read_again(content in content()) {
        prop_assert_eq!(read(&encode(&content)), Ok(content));
    }

    #[test]
    fn a_damaged_payload_is_rejected_or_gives_a_valid_value(
        sample in prop::sample::select(collections_of_redis()),
        damage in vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        let mut body = bytes(&sample.0);
        for (at, byte) in damage {
            *at.get_mut(&mut body) = byte;
        }
        if let Ok(content) = read(&payload(&body, 13)) {
            prop_assert_eq!(read(&encode(&content)), Ok(content));
        }
    }

    #[test]
    fn any_bytes_are_read_or_rejected(kind in 0_u8..27, rest in vec(any::<u8>(), 0..60)) {
        drop(read(&payload(&[&[kind], &rest[..]].concat(), 9)));
    }
}

#[test]
fn a_zipmap_is_a_hash() {
    let read = |zipmap: &[u8]| {
        decode_value(&[&[9, u8::try_from(zipmap.len()).unwrap()], zipmap].concat(), 2, 1_000)
    };
    let zipmap = b"\x02\x03foo\x03\x02bar..\xfe\x01\0\0\0a\x00\x00\xff";
    let fields = vec![("foo".into(), "bar".into()), ("a".into(), "".into())];
    assert_eq!(read(zipmap), Ok(Content::Hash(fields)));
    for length in 0..zipmap.len() {
        assert_eq!(read(&zipmap[..length]), Err(DumpError::Content));
    }
}
