//! Tests of the formats and of continuing an export, without a cluster.

use std::fs;

use moim_api::record::{ValueType, Version};
use moim_commands::{Content, Stream, payload};

use super::*;

fn string(key: &str, value: &str) -> KeyRecord {
    KeyRecord::new(key.to_owned().into(), ValueType::String, value.to_owned().into(), 0)
}

fn request(format: Format) -> Request {
    Request { format, namespace: Some("0".to_owned()), ..Request::default() }
}

fn open(path: &Path, request: &Request) -> Result<Output> {
    let start = Position {
        request: request.clone(),
        fingerprints: Some(BTreeMap::new()),
        ..Position::default()
    };
    Output::open(Some(path.to_owned()), start, Consent::default(), &Job::default())
}

fn append(output: &mut Output, namespace: &str, records: &[KeyRecord]) {
    let mut next = output.position().clone();
    let page = encode(&next.request, namespace, records, &mut next.report).unwrap();
    output.append(&page, next).unwrap();
}

/// Exports one page, and returns the file and the report.
fn exported(request: &Request, namespace: &str, records: &[KeyRecord]) -> (Vec<u8>, Report) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    let mut output = open(&path, request).unwrap();
    append(&mut output, namespace, records);
    let report = output.finish(&Job::default()).unwrap();
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "a partial file is left");
    (fs::read(path).unwrap(), report)
}

fn formats() -> impl Iterator<Item = Format> {
    let parquet = cfg!(feature = "full").then_some(Format::Parquet);
    [Format::JsonLines, Format::Csv, Format::Rdb].into_iter().chain(parquet)
}

#[test]
fn an_export_that_is_continued_gives_the_same_file_as_one_that_is_not_interrupted() {
    let pages = [[string("a", "1")], [string("b", "2")]];
    for request in formats().map(request) {
        let directory = tempfile::tempdir().unwrap();
        let [whole, continued] = ["whole", "continued"].map(|name| directory.path().join(name));
        let mut output = open(&whole, &request).unwrap();
        for page in &pages {
            append(&mut output, "0", page);
        }
        let report = output.finish(&Job::default()).unwrap();

        fs::write(&continued, "an older export").unwrap();
        let mut output = open(&continued, &request).unwrap();
        append(&mut output, "0", &pages[0]);
        let error = output.suspend(Error::failed("stopped"));
        assert_eq!(error.to_string(), "stopped; run the same command again to continue");
        assert!(open(&continued, &request).is_err(), "the partial file is locked");
        drop(output);
        assert_eq!(fs::read(&continued).unwrap(), b"an older export");
        let partial = continued.with_extension("partial");
        let with_torn_page = [fs::read(&partial).unwrap(), b"half a page".to_vec()].concat();
        fs::write(partial, with_torn_page).unwrap();

        let mut output = open(&continued, &request).unwrap();
        assert_eq!(output.position().report.keys, 1);
        append(&mut output, "0", &pages[1]);
        assert_eq!(output.finish(&Job::default()).unwrap(), report);
        assert_eq!(fs::read(continued).unwrap(), fs::read(whole).unwrap(), "{request:?}");
    }
}

#[test]
fn another_request_or_a_deleted_partial_file_starts_the_export_again() {
    let directory = tempfile::tempdir().unwrap();
    let (path, first) = (directory.path().join("keys"), request(Format::Csv));
    let other = Request { prefix: b"a".to_vec(), ..first.clone() };
    for (next, is_deleted) in [(&other, false), (&first, true)] {
        let mut output = open(&path, &first).unwrap();
        append(&mut output, "0", &[string("a", "1")]);
        drop(output.suspend(Error::failed("stopped")));
        drop(output);
        if is_deleted {
            fs::remove_file(path.with_extension("partial")).unwrap();
        }
        assert_eq!(open(&path, next).unwrap().finish(&Job::default()).unwrap().keys, 0);
        assert_eq!(fs::read_to_string(&path).unwrap(), CSV_HEADER);
    }
}

#[test]
fn an_rdb_file_has_its_database_its_deadlines_and_a_checksum() {
    let record = KeyRecord::new("k".into(), ValueType::String, "v".into(), 0x0102);
    let (file, _) = exported(&request(Format::Rdb), "3", &[record]);
    let (body, checksum) = file.split_last_chunk::<8>().unwrap();
    assert_eq!(body, b"REDIS0009\xfe\x03\xfc\x02\x01\0\0\0\0\0\0\x00\x01k\x01v\xff");
    let mut expected = payload::Checksum::default();
    expected.update(body);
    assert_eq!(u64::from_le_bytes(*checksum), expected.value());
}

#[test]
fn an_rdb_file_has_the_lowest_version_that_holds_its_keys_and_reports_what_it_lacks() {
    let of =
        |value_type, content| KeyRecord::new("c".into(), value_type, payload::encode(&content), 0);
    let stream = of(ValueType::Stream, Content::Stream(Stream::default()));
    let fields = of(ValueType::Hash, Content::ExpiringHash(vec![("f".into(), "v".into(), 9)]));
    let siblings = KeyRecord { versions: vec![Version::default(); 2], ..string("s", "") };
    let flagged = KeyRecord {
        versions: vec![Version { flags: 1, ..Version::default() }],
        ..siblings.clone()
    };
    let count =
        |tallies: &BTreeMap<String, Tally>| tallies.values().map(|it| it.count).sum::<u64>();
    for (records, rdb_version, header, counts) in [
        (vec![], None, "REDIS0009", [0, 0, 0]),
        (vec![siblings, flagged], None, "REDIS0009", [1, 1, 1]),
        (vec![stream.clone(), string("k", "v")], None, "REDIS0010", [2, 0, 0]),
        (vec![fields.clone(), stream.clone()], None, "REDIS0012", [2, 0, 0]),
        (vec![fields.clone(), stream.clone()], Some(9), "REDIS0009", [1, 1, 1]),
        (vec![fields, stream], Some(80), "VALKEY080", [2, 0, 0]),
    ] {
        let (file, report) =
            exported(&Request { rdb_version, ..request(Format::Rdb) }, "0", &records);
        assert!(file.starts_with(header.as_bytes()), "{header}");
        assert_eq!(
            [report.keys, count(&report.left_out), count(&report.simplified)],
            counts,
            "{header}"
        );
    }
    let all = Request { namespace: None, ..request(Format::Rdb) };
    assert_eq!(count(&exported(&all, "carts", &[string("k", "v")]).1.left_out), 1);
    assert_eq!(exported(&request(Format::Rdb), "carts", &[string("k", "v")]).1.keys, 1);
}

#[cfg(feature = "full")]
#[test]
fn a_parquet_file_has_the_columns_and_values_of_the_rows() {
    use ::parquet::file::reader::{FileReader as _, SerializedFileReader};

    let version = Version { value: vec![0xff].into(), written_ms: 5, expires_ms: 7, flags: 3 };
    let binary = KeyRecord { versions: vec![version], ..string("b", "") };
    let (file, _) = exported(&request(Format::Parquet), "0", &[string("é\n", "v"), binary]);
    let reader = SerializedFileReader::new(Bytes::from(file)).unwrap();
    let rows: Vec<_> =
        reader.get_row_iter(None).unwrap().map(std::result::Result::unwrap).collect();
    assert!(rows[0].get_column_iter().map(|(name, _)| name).eq(crate::rows::COLUMNS));
    let values = rows.iter().map(|row| {
        row.get_column_iter().map(|(_, field)| field.to_string()).collect::<Vec<_>>().join(" ")
    });
    let expected =
        ["\"0\" \"é\n\" \"string\" \"v\" 0 0 0 \"\"", r#""0" "b" "string" "/w==" 7 5 3 "value""#];
    assert_eq!(values.collect::<Vec<_>>(), expected);
}

#[test]
#[cfg(feature = "full")]
fn a_parquet_file_has_long_values_among_short_ones() {
    use ::parquet::file::reader::{FileReader as _, SerializedFileReader};
    use ::parquet::record::RowAccessor as _;

    let values = [300, 1, 2, 9_000, 400, 3].map(|count| "é\"\n\u{1}".repeat(count));
    let record = |value: &String| {
        let mut record = string("k", "");
        record.versions[0].value = value.clone().into();
        record
    };
    let (file, _) = exported(&request(Format::Parquet), "0", &values.each_ref().map(record));
    let reader = SerializedFileReader::new(Bytes::from(file)).unwrap();
    assert_eq!(reader.num_row_groups(), 5);
    let rows = reader.get_row_iter(None).unwrap();
    assert!(rows.map(|row| row.unwrap().get_string(3).unwrap().clone()).eq(values));
}

#[test]
fn only_parquet_limits_the_length_of_a_value() {
    let error = check_length(Format::Parquet, b"jobs", 1 << 31).unwrap_err().to_string();
    assert!(error.contains("\"jobs\"") && error.contains("JSON Lines"), "{error}");
    assert_eq!(check_length(Format::Parquet, b"jobs", 2_100_000_000), Ok(()));
    assert_eq!(check_length(Format::JsonLines, b"jobs", u64::MAX), Ok(()));
}

#[test]
fn an_old_partial_file_starts_the_export_again() {
    let directory = tempfile::tempdir().unwrap();
    let (path, request) = (directory.path().join("keys"), request(Format::Csv));
    let mut output = open(&path, &request).unwrap();
    append(&mut output, "0", &[string("a", "1")]);
    drop(output.suspend(Error::failed("stopped")));
    drop(output);
    let checkpoint = fs::File::open(path.with_extension("partial.json")).unwrap();
    checkpoint.set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(open(&path, &request).unwrap().finish(&Job::default()).unwrap().keys, 0);
}

#[test]
fn an_export_keeps_the_permissions_of_the_file_that_it_replaces() {
    use std::os::unix::fs::PermissionsExt as _;

    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for (request, wanted) in formats().map(request).zip([0o600, 0o640].into_iter().cycle()) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keys");
        fs::write(&path, "an older export").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(wanted)).unwrap();
        let output = open(&path, &request).unwrap();
        assert_eq!(mode(&path.with_extension("partial")), wanted);
        output.finish(&Job::default()).unwrap();
        assert_eq!(mode(&path), wanted, "{request:?}");
    }
}

#[test]
fn old_rows_are_kept_only_if_they_are_current_or_the_operator_accepts_them() {
    for (before, after, allows_stale, kept_keys) in [
        (Some("a"), Some("a"), false, 1),
        (Some("a"), Some("b"), false, 0),
        (None, None, false, 0),
        (Some("a"), Some("b"), true, 1),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let open = |fingerprint: Option<&str>| {
            let fingerprints = fingerprint.map(|it| [("0".to_owned(), it.to_owned())].into());
            let start = Position { fingerprints, ..Position::default() };
            let consent = Consent { allows_stale, ..Consent::default() };
            Output::open(Some(directory.path().join("keys")), start, consent, &Job::default())
                .unwrap()
        };
        let mut output = open(before);
        append(&mut output, "0", &[string("a", "1")]);
        drop(output.suspend(Error::failed("stopped")));
        drop(output);
        assert_eq!(open(after).position().report.keys, kept_keys, "{before:?} {after:?}");
    }
}
