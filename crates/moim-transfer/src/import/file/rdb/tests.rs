use moim_api::record::KeyRecord;
use moim_commands::payload::Checksum;
use moim_core::object::stream::StreamId;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::rows::tests::{bytes, content};
use crate::value;

const NOW_MS: u64 = 1_000_000;

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    digits
        .chunks(2)
        .map(|it| u8::from_str_radix(str::from_utf8(it).unwrap(), 16).unwrap())
        .collect()
}

/// A file with these items, and with a checksum.
fn file(header: &str, items: &[u8]) -> Vec<u8> {
    let body = [header.as_bytes(), items, &[opcode::END]].concat();
    let mut checksum = Checksum::default();
    checksum.update(&body);
    [&body[..], &checksum.value().to_le_bytes()].concat()
}

/// The item for a key.
fn item(key: &[u8], content: &Content) -> Vec<u8> {
    let payload = payload::encode_exactly(content);
    let (kind, value) = payload[..payload.len() - 10].split_at(1);
    [kind, &[u8::try_from(key.len()).unwrap()], key, value].concat()
}

fn read(file: &[u8]) -> Result<Vec<Entry>> {
    let mut snapshot = Snapshot::new(file, NOW_MS)?;
    std::iter::from_fn(|| snapshot.next().transpose()).collect()
}

fn items(file: &[u8]) -> Vec<Item> {
    read(file).unwrap().into_iter().map(|entry| entry.item).collect()
}

fn record(key: &'static str, content: &Content, expires_ms: u64) -> Item {
    Item::Record(KeyRecord::new(
        key.into(),
        value::type_of(content),
        value::encode(content),
        expires_ms,
    ))
}

/// One key "k" in each compact encoding, and the metadata that servers write.
fn compact_items() -> Vec<u8> {
    hex("fa 0161 c007  fe 03  fb 0100  f4 010203  f8 05  f9 07
         00 016b c3 09 4064 016161e05700016161
         0e 016b 01 0d0d0000000a000000010000f8ff
         12 016b 02 020a0a0000000100816102ff 010162
         0b 016b 0c0200000002000000feff0100
         10 016b 12120000000400816602817602816e020c01ff
         03 016b 02 026262023230 0161fe
         19 016b bbebb7bba2010000 17170000000300816602817602f4bbebb7bba201000009ff
         1c 016b 02 01 05 00 00 0161 07 01 0100000000000000
         07 016b 8145e25238df912c03 0207 050161 00")
}

#[test]
fn databases_deadlines_and_libraries_are_read() {
    let body = hex("f5 03 616263  fe 00  00 0161 0176
        fc 41420f0000000000 00 0162 0176  fc 40420f0000000000 00 0163 0176
        fe 03  fd e9030000 00 c00c 0176  fc 0000000000000000 00 0164 0176  00 0165 0176");
    let (entries, v) = (read(&file("REDIS0010", &body)).unwrap(), Content::String("v".into()));
    let expected = [
        ("", Item::Library("abc".into())),
        ("0", record("a", &v, 0)),
        ("0", record("b", &v, NOW_MS + 1)),
        ("0", Item::Expired("c".into())),
        ("3", record("12", &v, 1_001_000)),
        ("3", Item::Expired("d".into())),
        ("3", record("e", &v, 0)),
    ];
    let found: Vec<_> = entries.iter().map(|it| (&*it.namespace, it.item.clone())).collect();
    assert_eq!(found, expected);
}

#[test]
fn compact_encodings_are_read_and_foreign_types_are_named() {
    let found = items(&file("REDIS0014", &compact_items()));
    assert_eq!(found[0], record("k", &Content::String("a".repeat(100).into()), 0));
    assert_eq!(found[2], record("k", &Content::List(vec!["a".into(), "b".into()]), 0));
    assert!(found[..7].iter().all(|item| matches!(item, Item::Record(_))), "{found:?}");
    for (item, name) in found[7..].iter().zip(["RDB type 28", "ReJSON-RL"]) {
        assert!(
            matches!(item, Item::Unsupported { detail, .. } if detail.contains(name)),
            "{item:?}"
        );
    }
    assert_eq!(found.len(), 9);
}

#[test]
fn expired_fields_are_dropped_in_the_formats_of_redis_and_valkey() {
    let lasting = record("k", &Content::Hash(vec![("b".into(), "v".into())]), 0);
    let valkey = hex("16 016b 02 0161 0176 0100000000000000 0162 0176 ffffffffffffffff");
    assert_eq!(items(&file("VALKEY080", &valkey)), [lasting]);
    let all_expired = item(b"k", &Content::ExpiringHash(vec![("a".into(), "v".into(), 1)]));
    assert_eq!(items(&file("REDIS0012", &all_expired)), [Item::Expired("k".into())]);
}

#[test]
fn a_released_stream_entry_stays_pending_without_an_owner() {
    let id = "0000000000000005 0000000000000001";
    let body = hex(&format!(
        "1b 016b 00 00 0501 0000 0000 01  01 0167 0501 01  01 {id} 0000000000000000 02  00  01 {id}
         40 64 40 64 01 0170 01 0169 0501 01 00"
    ));
    let [Item::Record(record)] = &items(&file("REDIS0014", &body))[..] else { panic!("one key") };
    let content = value::content(record.value_type, &record.versions[0].value);
    let Ok(Content::Stream(stream)) = content else { panic!("{content:?}") };
    let pending: Vec<_> = stream.pending(b"g", StreamId::MIN..=StreamId::MAX).collect();
    assert_eq!(pending.len(), 1);
    assert_eq!((pending[0].id, pending[0].deliveries), (StreamId::new(5, 1), 2));
    assert_eq!(pending[0].consumer, "");
}

#[test]
fn damage_is_reported_with_its_offset() {
    let whole = file("REDIS0011", &hex("00 0161 0176"));
    let mut changed = whole.clone();
    changed[13] = b'w';
    for (file, message) in [
        (b"hello".to_vec(), "offset 0: the file does not begin"),
        (changed, "offset 15: the checksum does not match"),
        (whole[..13].to_vec(), "offset 9: the file is incomplete: it ended at offset 13"),
        ([&whole[..], b"*1\r\n"].concat(), "offset 23: more data follows"),
        (file("REDIS0011", &hex("00 0161 0176 63")), "offset 14: the type 99 is unknown"),
        (
            file("REDIS0011", &hex("02 0161 02 0176 0176")),
            "offset 9: the value of the key \"a\" is",
        ),
        (
            file("REDIS0011", &hex("00 0161 81 7fffffffffffffff")),
            "offset 9: the file is incomplete",
        ),
    ] {
        let error = read(&file).unwrap_err().to_string();
        assert!(error.starts_with(message), "{error}");
    }
    assert_eq!(items(&[&whole[..], &[b'f'; END_MARK_BYTES]].concat()).len(), 1);
}

#[test]
fn the_database_of_the_replication_stream_is_found_in_the_start_of_a_snapshot() {
    assert_eq!(
        stream_database(b"REDIS0010\xfa\x01a\x01b\xfa\x0erepl-stream-db\xc0\x03\xfa\x05cu"),
        3
    );
}

fn any_items() -> impl Strategy<Value = Vec<u8>> {
    vec((bytes(), content()), 0..4).prop_map(|keys| {
        keys.iter().flat_map(|(key, content)| item(key, content)).chain(compact_items()).collect()
    })
}

proptest! {
    #[test]
    fn every_value_is_read_again(key in bytes(), content in content()) {
        let body = [item(&key, &content), item(b"next", &Content::String("v".into()))].concat();
        let found = items(&file("REDIS0012", &body));
        let [Item::Record(first), _] = &found[..] else { panic!("{found:?}") };
        let again = value::content(first.value_type, &first.versions[0].value).unwrap();
        prop_assert_eq!((&first.key, value::encode(&again)), (&key, value::encode(&content)));
    }

    #[test]
    fn a_flipped_bit_or_a_cut_is_detected(
        body in any_items(),
        at in any::<prop::sample::Index>(),
        bit in 0_u8..8,
    ) {
        let mut file = file("REDIS0014", &body);
        let at = at.index(file.len());
        prop_assert!(read(&file[..at]).unwrap_err().to_string().starts_with("offset "));
        file[at] ^= 1_u8 << bit;
        prop_assert!(read(&file).unwrap_err().to_string().starts_with("offset "));
    }

    /// The checksum is computed after the mutation, so the reader cannot rely on it.
    #[test]
    fn a_mutated_file_is_rejected_or_gives_valid_values(
        mut body in any_items(),
        edits in vec((any::<prop::sample::Index>(), 0_usize..3, vec(any::<u8>(), 0..3)), 1..4),
        header in prop::sample::select(vec!["REDIS0014", "VALKEY080"]),
    ) {
        for (at, removed, inserted) in edits {
            let at = at.index(body.len());
            body.splice(at..(at + removed).min(body.len()), inserted);
        }
        match read(&file(header, &body)) {
            Err(error) => prop_assert!(error.to_string().starts_with("offset ")),
            Ok(entries) => for entry in entries {
                if let Item::Record(record) = entry.item {
                    prop_assert!(value::content(record.value_type, &record.versions[0].value).is_ok());
                }
            },
        }
    }
}
