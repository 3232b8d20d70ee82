//! Tests with data directories that release 1 wrote.

use std::fs;
use std::path::{Path, PathBuf};

use moim_protocol::keyspace::META_RECORD;
use moim_protocol::wire::decode_record;
use moim_server::{Server, ServerError, Stop};
use moim_storage::Family;
use moim_storage::files::disk::DiskFiles;
use moim_storage::format1::Format1;

use crate::{call, config, until};

/// The directory of a node alone (`moim-storage/src/format1/tests` says how it was made), with the identity that its record
/// names.
fn old_directory(home: &Path) -> PathBuf {
    let data = home.join("data");
    fs::create_dir(&data).unwrap();
    let old = Path::new(env!("CARGO_MANIFEST_DIR")).join("../moim-storage/tests/format1/rocksdb");
    for entry in fs::read_dir(old).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), data.join(entry.file_name())).unwrap();
    }
    let format = Format1::open(DiskFiles::open(&data).unwrap(), usize::MAX).unwrap().unwrap();
    let mut records = format.records(Family::Meta, META_RECORD).unwrap();
    let record = decode_record(records.next().unwrap().unwrap().1).unwrap();
    let member = &record.members[0].member;
    let identity =
        format!("format = 1\nnode = \"{}\"\nmachine = \"{}\"\n", member.node, member.machine);
    fs::write(home.join("identity.toml"), identity).unwrap();
    fs::write(home.join("format.toml"), "disk_format = 1\nengine = \"rocksdb\"\n").unwrap();
    data
}

#[test]
fn an_old_cluster_starts_at_level_6_and_marks_its_directory() {
    let home = tempfile::tempdir().unwrap();
    old_directory(home.path());
    let format_file = home.path().join("format.toml");
    let mut with_one_slot = config(home.path());
    with_one_slot.add_namespace("7:slots=one").unwrap();
    let running = Server::open(with_one_slot).unwrap().spawn().unwrap();
    let at = running.addresses().http;
    until("it serves", || call(at, "GET", "/readyz").status == 200);
    assert!(fs::read_to_string(&format_file).unwrap().contains("disk_format = 8\n"));
    assert!(call(at, "GET", "/v1/upgrade").text().contains(r#""level":6"#));
    // Only the raised record can hold this setting.
    until("namespace 7 has one slot", || {
        call(at, "GET", "/v1/namespaces/7").text().contains(r#""slots":"one""#)
    });
    let finished = call(at, "POST", "/v1/upgrade/finish");
    assert!(finished.status == 200 && finished.text().contains(r#""level":7"#));
    running.stop(Stop::Gently).unwrap();
}

#[test]
fn data_of_the_first_version_is_served() {
    let home = tempfile::tempdir().unwrap();
    let data = old_directory(home.path());
    for start in 0..2 {
        let running = Server::open(config(home.path())).unwrap().spawn().unwrap();
        let at = running.addresses().http;
        let get = |key: &str| call(at, "GET", &format!("/v1/kv/0/{key}"));
        until("it serves", || call(at, "GET", "/readyz").status == 200);
        assert_eq!(get("key:35").text(), format!("6:{}", "x".repeat(35)), "start {start}");
        assert_eq!(get("key:13").status, 404, "it was deleted");
        running.stop(Stop::Gently).unwrap();
        let format = fs::read_to_string(home.path().join("format.toml")).unwrap();
        assert!(format.contains("disk_format = 8\n"), "{format}");
        assert!(!data.join("CURRENT").exists(), "the old tables are gone");
    }
}

#[test]
fn damaged_data_of_the_first_version_stay_as_they_are() {
    let home = tempfile::tempdir().unwrap();
    let data = old_directory(home.path());
    let mut tables = fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path());
    let table = tables.find(|path| path.extension().is_some_and(|kind| kind == "sst")).unwrap();
    let mut content = fs::read(&table).unwrap();
    content[10] ^= 1;
    fs::write(&table, &content).unwrap();
    let error = Server::open(config(home.path())).unwrap_err();
    assert!(matches!(error, ServerError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("that version can still read"), "{error}");
    let format = fs::read_to_string(home.path().join("format.toml")).unwrap();
    assert!(format.contains("disk_format = 1\n") && data.join("CURRENT").exists(), "{format}");
}
