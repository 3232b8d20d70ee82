use std::fmt::Write as _;
use std::path::Path;

use moim_api::record::KeyRecord;
use proptest::prelude::*;

use super::*;
use crate::import::testing::{self, RECORD_BYTES_MAX};
use crate::rows::{self, Row};

fn run(import: &Import, path: &Path, text: &[u8], options: &Options) -> Result<Report> {
    std::fs::write(path, text).unwrap();
    super::import(import, Some(path.to_owned()), options)
}

/// Imports a file, and returns each key of the namespace 0 as `key=value`. An error must leave the cluster empty.
fn imported(name: &str, text: impl AsRef<[u8]>, options: &Options) -> Result<Vec<String>, String> {
    let (import, memory, directory) = testing::import();
    let result = run(&import, &directory.path().join(name), text.as_ref(), options);
    assert!(result.is_ok() || memory.keys.lock().is_empty(), "{result:?}");
    result.map_err(|error| error.to_string())?;
    let rows = memory.records("0").into_iter().flat_map(|it| Row::of("0", &it).unwrap());
    Ok(rows.map(|row| format!("{}={}", row.key, row.value)).collect())
}

fn table(key_columns: &str, value: TableValue) -> Options {
    let key_columns = key_columns.split(',').map(str::to_owned).collect();
    Options { table: Some(Table { key_columns, value, ..Table::default() }), ..Options::default() }
}

fn warnings(text: &str, options: &Options) -> Vec<String> {
    let (import, _, directory) = testing::import();
    let path = directory.path().join("file");
    std::fs::write(&path, text).unwrap();
    let input = Input::open(&import, Some(path), options).unwrap();
    Pass { import: &import, input: &input, options }.each_entry(|_| Ok(())).unwrap()
}

#[test]
fn a_table_gives_the_same_keys_however_it_was_saved() {
    let plain = "id,name\n007,\"Bö, \"\"B\"\"\"\n2,김\n";
    let expected = [r#"007={"id":"007","name":"Bö, \"B\""}"#, r#"2={"id":"2","name":"김"}"#];
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
    let variants: [Vec<u8>; 14] = [
        plain.into(),
        plain.trim_end().into(),
        plain.replace('\n', "\r\n").into(),
        plain.replace('\n', "\r").into(),
        plain.replace('\n', ",\n").into(),
        format!("\u{feff}{plain}\n  \n,\n").into(),
        format!("Customers, by id\n\n{plain}").into(),
        "id;name\n007;\"Bö, \"\"B\"\"\"\n\n2;김\n".into(),
        "id\tname\n007\tBö, \"B\"\n2\t김\n".into(),
        "sep=~\r\nid~name\r\n007~Bö, \"B\"\r\n2~김\r\n".into(),
        "\"id\" , name \n007, \"Bö, \"\"B\"\"\"\n2, 김\n".into(),
        utf16(&format!("\u{feff}{plain}"), u16::to_le_bytes),
        utf16(&format!("\u{feff}{plain}"), u16::to_be_bytes),
        utf16(plain, u16::to_le_bytes),
    ];
    for variant in variants {
        let found = imported("t.CSV", &variant, &table("ID", TableValue::Hash));
        assert_eq!(found.unwrap(), expected, "{}", variant.escape_ascii());
    }
}

#[test]
fn a_legacy_encoding_must_be_named() {
    for (name, text, expected) in [
        ("cp949", &b"key,value\na,\xb8\xf0\xc0\xd3\x8c\x63\n"[..], "a=모임똠"),
        ("Windows-1252", b"key,value\na,caf\xe9 \x80\n", "a=café €"),
    ] {
        let error = imported("t.csv", text, &Options::default()).unwrap_err();
        assert!(
            error.contains("line 2: the text is not valid UTF-8; name its encoding"),
            "{error}"
        );
        let options = Options { encoding: Some(name.to_owned()), ..Options::default() };
        assert_eq!(imported("t.csv", text, &options).unwrap(), [expected]);
    }
}

#[test]
fn an_ambiguous_or_damaged_table_is_rejected_with_its_line() {
    for (text, message) in [
        ("", "the file is empty"),
        ("number,name\n1,a\n", "line 1: expected a header with \"id\", but found \"number,name\""),
        ("id,name\n1,a\n2,b,c\n", "line 3: the header has 2 columns, but the row \"2,b,c\" has 3"),
        ("id,name\n1,\"a\nb\"\n2\n", "line 4: the header has 2 columns"),
        ("id,name\n1,\"a\n2,b\n", "line 2: a quote is opened and never closed"),
        ("id,name\n1,\"a\n2,\"b\"\n", "line 2: in line 3, text follows a closing quote"),
        (
            "id,name\n1,a\n2,b\n1,c\n2,d\n",
            "line 4: the key \"1\" is also at line 2, and the file has 2",
        ),
        ("id,name\n1,a\n,3\n", "line 3: the key column \"id\" is empty"),
        ("id,name,name\n1,a,b\n", "line 1: the header has the column \"name\" twice"),
        (",id\n0,1\n", "line 2: column 1 holds \"0\", but has no name"),
        ("id,name\n1,a\n\u{feff}id,name\n", "line 3: the row repeats the header"),
        ("id,a;id\n", "line 1: the separator could be ',' or ';'"),
        ("PK\x03\x04", "save the sheet as CSV"),
    ] {
        let error = imported("t.csv", text, &table("id", TableValue::Hash)).unwrap_err();
        assert!(error.contains(message), "{text:?}: {error}");
    }
}

#[test]
fn damaged_rows_are_rejected_with_their_line() {
    let good = r#"{"key":"a","value":"1"}"#;
    for (line, message) in [
        (r#"{"key":"b","value":"#, "invalid JSON"),
        (r#"[{"key":"b"}]"#, "JSON Lines has one whole object on each line"),
        (r#"{"id":1}"#, "the row needs a \"key\" and a \"value\""),
        (r#"{"key":"b","value":null}"#, "the row has no \"value\""),
        (r#"{"key":"b","key":"c","value":""}"#, "the name \"key\" occurs twice"),
        (
            r#"{"key":"b","value":"","expires_ms":"4.10244E+12"}"#,
            "\"expires_ms\" is \"4.10244E+12\"",
        ),
        (r#"{"key":"b","value":"?","base64":"value"}"#, "the value is not a valid string"),
        (r#"{"key":"b","value":"","namespace":"shop"}"#, "the cluster has no namespace \"shop\""),
        (good, "the key \"a\" is also at line 1"),
    ] {
        let error =
            imported("rows", format!("{good}\n\n{line}\n"), &Options::default()).unwrap_err();
        assert!(error.contains(&format!("line 3: {message}")), "{error}");
    }
}

#[test]
fn a_row_becomes_a_hash_a_document_or_one_cell() {
    let text = r#"{"shop":"a","id":12345678901234567890,"price":1.50,"tags":["x"],"note":null}"#;
    let value = |value| imported("t.jsonl", text, &table("shop,id", value)).unwrap().concat();
    let key = "a:12345678901234567890";
    let hash = r#"{"shop":"a","id":"12345678901234567890","price":"1.50","tags":"[\"x\"]"}"#;
    assert_eq!(value(TableValue::Hash), format!("{key}={hash}"));
    assert_eq!(value(TableValue::Json), format!("{key}={text}"));
    assert_eq!(value(TableValue::Column("price".to_owned())), format!("{key}=1.50"));
}

#[test]
fn text_that_is_not_imported_gives_a_warning() {
    assert_eq!(
        warnings("Report\nkey,value,ttl\na,'1,5\nb,2,6\n", &Options::default()),
        [
            "the header is line 2, so the text above it is not imported (line 1: \"Report\")",
            "line 3 and 1 more: the column \"ttl\" is unknown, and is not imported"
        ]
    );
    let total = warnings("id,n\n1,2\nTotal,2\n", &table("id", TableValue::Hash));
    assert_eq!(total, ["line 3: a row that looks like a total is imported as a key"]);
    assert_eq!(imported("t.csv", "key,value\na,'1\n", &Options::default()).unwrap(), ["a='1"]);
}

#[test]
fn a_namespace_takes_the_keys_of_only_one_database() {
    let (mut import, memory, directory) = testing::import();
    let (path, text) = (directory.path().join("t.csv"), b"namespace,key,value\n0,a,1\n3,b,2\n");
    import.namespace = Some("carts".to_owned());
    let error = run(&import, &path, text, &Options::default()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Usage, "{error}");
    run(&import, &path, text, &Options { only: Some("3".to_owned()), ..Options::default() })
        .unwrap();
    assert_eq!(
        memory.keys.lock().keys().cloned().collect::<Vec<_>>(),
        [("carts".into(), "b".into())]
    );
}

#[test]
fn an_import_resumes_with_its_counts_unless_the_file_has_changed() {
    let (import, memory, directory) = testing::import();
    let path = directory.path().join("t.csv");
    let mut text =
        format!("key,value,expires_ms\nlarge,{},\nold,v,1\n", "v".repeat(RECORD_BYTES_MAX));
    (0..2_500).for_each(|number| writeln!(text, "k{number},v,").unwrap());
    *memory.failing_key.lock() = Some("k2400".into());
    let error = run(&import, &path, text.as_bytes(), &Options::default()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    *memory.failing_key.lock() = None;

    *memory.writes.lock() = 0;
    let changed = text.replace("k2499,v", "k2499,w");
    run(&import, &path, changed.as_bytes(), &Options::default()).unwrap();
    assert_eq!(std::mem::take(&mut *memory.writes.lock()), 2_501);

    let report = run(&import, &path, text.as_bytes(), &Options::default()).unwrap();
    assert!(*memory.writes.lock() < 1_200, "the acknowledged batches are not written again");
    assert_eq!((report.keys, report.expired, report.omitted()), (2_500, 1, 1));
    let omitted = &report.omissions()[0];
    assert_eq!((&*omitted.reason, omitted.keys[0].place.as_deref()), ("too large", Some("line 2")));
    assert_eq!(std::fs::read_dir(&import.state_directory).unwrap().count(), 0);
}

#[test]
fn an_import_begins_again_if_the_keys_that_it_would_skip_have_changed() {
    let (import, memory, directory) = testing::import();
    let (path, mut text) = (directory.path().join("t.csv"), "key,value\n".to_owned());
    (0..2_500).for_each(|number| writeln!(text, "k{number},v").unwrap());
    *memory.failing_key.lock() = Some("k2400".into());
    run(&import, &path, text.as_bytes(), &Options::default()).unwrap_err();
    *memory.failing_key.lock() = None;
    memory.keys.lock().pop_first();
    let report = run(&import, &path, text.as_bytes(), &Options::default()).unwrap();
    assert_eq!((report.keys, memory.records("0").len()), (2_500, 2_500));
}

/// The JSON of 700 elements. In each, `#` is replaced by its number.
fn elements(pattern: &str) -> String {
    (1..=700).map(|it| pattern.replace('#', &it.to_string())).collect::<Vec<_>>().join(",")
}

/// A file with the key `k` and a short row after it. The value is JSON, a JSON string, or a cell of CSV.
fn files_with(value_type: &str, value: &str) -> [(&'static str, String); 3] {
    let json = |value: &str| {
        format!(
            "{{\"value\": {value} ,\"key\":\"k\",\"type\":\"{value_type}\"}}\n{{\"key\":\"z\",\"value\":1}}"
        )
    };
    let quoted = rows::json::quoted(value).replace('😀', r"\ud83d\uDE00").replace('김', r"\uae40");
    let csv =
        format!("value,key,type\r\n\"{}\",k,{value_type}\r\n1,z,", value.replace('"', "\"\""));
    [("t.jsonl", json(value)), ("t.jsonl", json(&quoted)), ("t.csv", csv)]
}

#[test]
fn a_long_value_is_read_in_pieces_with_the_same_result() {
    let groups = r#"[{"name":"g","last_delivered_id":"9-0","consumers":[{"name":"c","seen_ms":5,"active_ms":4,
        "pending":[{"id":"9-0","delivered_ms":3,"deliveries":2}]}]}]"#.replace('\n', "");
    let expiring = r#""last":{"value":"t","expires_ms":4102444800000}"#;
    for (name, value) in [
        ("list", format!("[{}]", elements(r#"# , "김😀 \"],\n\\""#))),
        ("set", format!("[{}]", elements(r#""the member #""#))),
        ("zset", format!("{{{}}}", elements(r#""member:#" : #.5"#))),
        ("hash", format!("{{{},{expiring}}}", elements(r#""field #":"}#""#))),
        (
            "stream",
            format!(
                r#"{{"groups":{groups},"entries":[{}]}}"#,
                elements(r##"{"id":"#-0","fields":[["f","v"]]}"##)
            ),
        ),
        ("string", format!("[{}]", elements("\t\"not a list #\""))),
    ] {
        let value_type = moim_api::record::ValueType::named(name).unwrap();
        let whole =
            Row { value_type, value: value.clone(), ..Row::default() }.into_content().unwrap().1;
        let whole = KeyRecord::new("k".into(), value_type, crate::value::encode(&whole), 0);
        let expected = [format!("k={}", Row::of("0", &whole).unwrap()[0].value), "z=1".to_owned()];
        for (file, text) in files_with(name, &value) {
            let (options, (import, _, directory)) = (Options::default(), testing::import());
            assert_eq!(imported(file, &text, &options).unwrap(), expected);
            std::fs::write(directory.path().join(file), text).unwrap();
            let input = Input::open(&import, Some(directory.path().join(file)), &options).unwrap();
            let first = input.entries(&options, &import).unwrap().next().unwrap().unwrap();
            assert_eq!(matches!(first.item, Item::Large(_)), name != "string", "{name} in {file}");
        }
    }
}

#[test]
fn damage_in_a_long_value_is_found_before_anything_is_written() {
    let (items, entries) =
        (elements(r#""the member #""#), elements(r##"{"id":"#-0","fields":[["f","v"]]}"##));
    let full_piece = format!(r#"{{"id":"701-0","fields":[["f","{}"]]}}"#, "v".repeat(2_000));
    for (name, value, message) in [
        ("set", format!("[{items},\"the member 1\"]"), "\"the member 1\" occurs twice"),
        ("list", format!("[{items},]"), "invalid JSON"),
        ("list", format!("[{items} 1]"), "invalid JSON"),
        ("list", format!("[{items}"), "invalid JSON"),
        ("list", format!("[{items}] 1"), "invalid JSON"),
        ("list", format!("[{items},null]"), "not a string or a number"),
        ("hash", format!("[{items}]"), "expected '{'"),
        ("stream", format!("{{\"entries\":[{full_piece},{entries}]}}"), "the id 1-0 is not above"),
    ] {
        for (file, text) in files_with(name, &value) {
            let error = imported(file, text, &Options::default()).unwrap_err();
            let line = if file == "t.csv" { "line 2: " } else { "line 1: " };
            assert!(error.contains(line) && error.contains(message), "{error}");
        }
    }
}

#[test]
fn a_fragment_may_end_anywhere_in_a_row() {
    for length in lines::FRAGMENT_BYTES - 32..lines::FRAGMENT_BYTES + 6 {
        let long = "x".repeat(length);
        let json = format!(r#"{{"a":"{long}","b":"김\" ","id":"k \"1"}}"#);
        for (file, text) in
            [("t.csv", &format!("a, b, id\n{long}, \"김\"\" \" , k \"1")), ("t.jsonl", &json)]
        {
            assert_eq!(
                imported(file, text, &table("id", TableValue::Hash)).unwrap(),
                [format!("k \"1={json}")]
            );
        }
    }
}

fn exported(records: &[KeyRecord], is_csv: bool) -> Vec<u8> {
    let mut out = Vec::from(if is_csv { rows::CSV_HEADER } else { "" });
    for row in records.iter().flat_map(|record| Row::of("carts", record).unwrap()) {
        if is_csv { row.write_csv(&mut out) } else { row.write_json(&mut out) }
    }
    out
}

proptest! {
    // Each case creates files and directories.
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn an_export_is_imported_exactly(records in rows::tests::records(), is_csv: bool) {
        let (import, memory, directory) = testing::import();
        let text = exported(&records, is_csv);
        run(&import, &directory.path().join("export"), &text, &Options::default()).unwrap();
        prop_assert_eq!(memory.records("carts"), records);
    }

    #[test]
    fn a_mutated_export_is_imported_or_changes_nothing(
        records in rows::tests::records(),
        is_csv: bool,
        at: prop::sample::Index,
        byte in prop::sample::select(&b"\"',:;[]{}\\\r\n\0\xff0a"[..]),
    ) {
        let mut text = exported(&records, is_csv);
        *at.get_mut(&mut text) = byte;
        drop(imported("export", text, &Options::default()));
    }
}
