use moim_core::object::stream::{Consumer, Counters, Cursor, Pending, Stream, StreamId};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;

use super::*;

/// Bytes, text, and the texts that are special to CSV, JSON and spreadsheets.
pub(crate) fn bytes() -> impl Strategy<Value = Bytes> + Clone {
    prop_oneof![
        1 => vec(any::<u8>(), 0..12).prop_map(Bytes::from),
        4 => "[a모é0-9 ',;\"=+\t\r\n\\\\\u{feff}-]{0,8}".prop_map(Bytes::from).boxed(),
    ]
}

fn stream(words: &[Bytes]) -> Stream {
    let mut stream = Stream::default();
    for (ms, word) in (1..).zip(words) {
        stream.append(StreamId::new(ms, 7), [word, word]);
    }
    let (last_id, max_deleted_id) = (StreamId::new(90, 0), StreamId::new(80, 1));
    stream.set_counters(Counters { last_id, max_deleted_id, entries_added: 20 });
    for name in words.iter().take(1) {
        let id = StreamId::new(1, 7);
        stream.start_group(name, Cursor { last_delivered_id: id, entries_read: Some(1) });
        stream.put_consumer(name, name, Consumer { seen_ms: 5, active_ms: Some(4) });
        let consumer = name.clone();
        stream.put_pending(name, &Pending { id, consumer, delivered_ms: 4, deliveries: 3 });
    }
    stream
}

/// A deadline that lies far in the future, or none.
fn deadline() -> impl Strategy<Value = u64> + Clone {
    prop_oneof![Just(0), 1_u64 << 44..1 << 45]
}

pub(crate) fn content() -> impl Strategy<Value = Content> {
    use prop::num::f64::{INFINITE, NEGATIVE, NORMAL, POSITIVE, SUBNORMAL, ZERO};
    let score = POSITIVE | NEGATIVE | NORMAL | SUBNORMAL | ZERO | INFINITE;
    prop_oneof![
        bytes().prop_map(Content::String),
        vec(bytes(), 1..4).prop_map(Content::List),
        btree_set(bytes(), 1..4).prop_map(|set| Content::Set(Vec::from_iter(set))),
        btree_map(bytes(), score, 1..4).prop_map(|map| Content::SortedSet(Vec::from_iter(map))),
        btree_map(bytes(), (bytes(), deadline()), 1..4).prop_map(|map| {
            Content::of_fields(
                map.into_iter().map(|(name, (value, ms))| (name, value, ms)).collect(),
            )
        }),
        vec(bytes(), 0..3).prop_map(|words| Content::Stream(stream(&words))),
    ]
}

/// Records of all types with distinct keys. Some strings have siblings and flags.
pub(crate) fn records() -> impl Strategy<Value = Vec<KeyRecord>> {
    let value = (content(), deadline(), vec((bytes(), any::<u32>()), 0..2));
    btree_map(bytes(), value, 1..6).prop_map(|keys| {
        let record = |(key, (content, expires_ms, siblings)): (_, (_, _, Vec<_>))| {
            let value_type = value::type_of(&content);
            let mut record = KeyRecord::new(key, value_type, value::encode(&content), expires_ms);
            for (value, flags) in siblings.into_iter().filter(|_| value_type == ValueType::String) {
                record.versions.push(Version { value, flags, ..Version::default() });
            }
            record
        };
        keys.into_iter().map(record).collect()
    })
}

fn row(key: &'static [u8], content: &Content) -> Row {
    let record = KeyRecord::new(key.into(), value::type_of(content), value::encode(content), 9);
    Row::of("carts", &record).unwrap().remove(0)
}

fn lines(row: &Row) -> String {
    let mut out = Vec::new();
    row.write_json(&mut out);
    row.write_csv(&mut out);
    String::from_utf8(out).unwrap()
}

#[test]
fn a_row_has_every_column_in_both_formats() {
    let fields = vec![("a".into(), "1".into(), 0), ("b".into(), "2".into(), 5)];
    assert_eq!(
        lines(&row(b"007", &Content::of_fields(fields))),
        concat!(
            r#"{"namespace":"carts","key":"007","type":"hash","#,
            r#""value":"{\"a\":\"1\",\"b\":{\"value\":\"2\",\"expires_ms\":5}}","#,
            r#""expires_ms":9,"written_ms":0,"flags":0,"base64":""}"#,
            "\n",
            r#"carts,'007,hash,"{""a"":""1"",""b"":{""value"":""2"",""expires_ms"":5}}",9,0,0,"#,
            "\r\n"
        )
    );
    assert_eq!(CSV_HEADER.trim_matches(['\u{feff}', '\r', '\n']), COLUMNS.join(","));
}

#[test]
fn only_the_columns_that_are_not_text_are_in_base64() {
    let binary = row(b"k", &Content::List(vec!["a".into(), Bytes::from_static(b"\xff")]));
    assert_eq!((&*binary.key, &*binary.value), ("k", r#"["YQ==","/w=="]"#));
    assert_eq!(binary.base64.name(), "value");
    let zero = row(b"a\0", &Content::String("모임".into()));
    assert_eq!((&*zero.key, &*zero.value, zero.base64.name()), ("YQA=", "모임", "key"));
}

#[test]
fn cells_that_a_spreadsheet_would_change_get_an_apostrophe() {
    let changed = "=1+1|+1|-1|@A1|007|1.50|1e5|123456789012|2024-01-31|1/2|12:30|50%|$5|(5)|.5| 1|\
        true|FALSE|MARCH1|Sept 2|dec-1|#N/A|'quoted|＝1|１２";
    for text in changed.split('|') {
        assert_eq!(spreadsheet::cell(text), format!("'{text}"));
        assert_eq!(spreadsheet::unguarded(&format!("'{text}")), text);
    }
    assert_eq!(spreadsheet::cell("\t=1"), "\"'\t=1\"");
    for text in ["", "0", "42", "user:1", "market1", "may", "모임", "[1]"] {
        assert_eq!(spreadsheet::cell(text), text);
    }
    assert_eq!(spreadsheet::unguarded("'tis"), "'tis");
}

#[test]
fn an_invalid_value_is_rejected_with_its_cause() {
    for (value_type, value, cause) in [
        ("list", "[]", "at least one element"),
        ("list", "a,b", "expected a JSON array"),
        ("list", "[null]", "not a string or a number"),
        ("set", r#"["a","a"]"#, "\"a\" occurs twice"),
        ("hash", r#"{"a":"1","a":"2"}"#, "\"a\" occurs twice"),
        ("hash", r#"{"a":"1",}"#, "invalid JSON at column 10"),
        ("zset", r#"{"a":"nan"}"#, "is not a number"),
        ("stream", r#"{"entries":[{"id":"0-0","fields":[["a","b"]]}]}"#, "is not above"),
        ("stream", r#"{"entries":[{"id":"1-0","fields":[]}]}"#, "has no field"),
        ("blob", "", "it must be string, list"),
    ] {
        let column = |name: &str| match name {
            "key" => Some("k"),
            "type" => Some(value_type),
            "value" => Some(value),
            _ => None,
        };
        let error = Row::parse(column).and_then(Row::into_content).unwrap_err();
        assert!(error.contains(cause), "{value}: {error}");
    }
}

#[test]
fn numbers_in_json_keep_their_digits() {
    let members = json::members(r#" {"a": 12345678901234567890123 ,"b":1.50,"c":{"d":[1]}} "#);
    let values: Vec<_> = members.unwrap().into_iter().map(|(_, value)| value).collect();
    assert_eq!(values, ["12345678901234567890123", "1.50", r#"{"d":[1]}"#]);
}

proptest! {
    #[test]
    fn a_row_gives_the_same_value_again(content in content()) {
        let (key, again) = row(b"\xff", &content).into_content().unwrap();
        prop_assert_eq!((&key[..], value::encode(&again)), (&b"\xff"[..], value::encode(&content)));
    }
}
