//! Tests that one flipped bit anywhere in the table files is either harmless or reported. It must never cause a wrong
//! value, a silently missing value or a panic.

use super::*;
use crate::PageLimit;

const KEYS: u64 = 40;
const WHOLE: PageLimit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };

fn value(number: u64) -> Vec<u8> {
    KeyValue(number).flat_map(u64::to_be_bytes).take(30).collect()
}

/// Generates incompressible data.
struct KeyValue(u64);

impl Iterator for KeyValue {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.0 = (self.0 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        Some(self.0)
    }
}

/// Tables in several levels, with a range deleted and an older manifest replaced many times.
fn filled() -> MemoryFiles {
    let files = MemoryFiles::default();
    let tables = open(&files);
    for run in 0..8 {
        let of_run = (0..KEYS).filter(|key| key % 8 == run || key % 5 == 0);
        let writes: Vec<Write> = of_run.map(|key| put(key, value(key))).collect();
        bring(&tables, &writes).unwrap();
        if run < 6 {
            settle(&tables);
        }
    }
    let last = KEYS - 1;
    tables.drop_range(Family::Data, &last.to_be_bytes()..&KEYS.to_be_bytes()).unwrap();
    files
}

/// Reads all keys, singly and by a scan. Returns whether corruption was reported.
fn judge(tables: &TableEngine<MemoryFiles>, what: &str) -> bool {
    let mut is_told = false;
    for key in 0..KEYS {
        let expected = (key < KEYS - 1).then(|| value(key).into());
        match tables.get(Family::Data, &key.to_be_bytes()) {
            Ok(read) => assert_eq!(read, expected, "{what}: key {key}"),
            Err(StorageError::Corruption(_)) => is_told = true,
            Err(other) => panic!("{what}: {other}"),
        }
    }
    match tables.scan(Family::Data, b""..&[0xff], WHOLE) {
        Ok(page) => {
            let entries = (0..KEYS - 1).map(|key| (key.to_be_bytes().to_vec(), value(key)));
            let read = page.entries.iter().map(|(key, value)| (key.to_vec(), value.to_vec()));
            assert!(read.eq(entries), "{what}: a scan sees something else");
        }
        Err(StorageError::Corruption(_)) => is_told = true,
        Err(other) => panic!("{what}: {other}"),
    }
    is_told
}

#[test]
fn every_byte_of_every_file_is_guarded() {
    flip_every_byte();
    let unchecked = || std::panic::catch_unwind(flip_every_byte);
    let outcome = Mutation::BlockUnchecked.during(unchecked);
    assert!(outcome.is_err(), "nobody notices that blocks are not checked");
}

fn flip_every_byte() {
    let home = filled();
    assert!(!judge(&open(&home), "whole"));
    let (mut refused, mut told, mut harmless) = (0, 0, 0);
    for (name, content) in home.contents() {
        for byte in 0..content.len() {
            let files = home.contents_clone();
            let bit = 8 * byte + byte % 8;
            files.flip(&name, bit);
            let what = format!("bit {bit} of {name}");
            match TableEngine::open(files, options(), None) {
                Err(StorageError::Corruption(_)) => refused += 1,
                Err(other) => panic!("{what}: {other}"),
                Ok(tables) if judge(&tables, &what) => told += 1,
                Ok(_) => {
                    assert_eq!(name, manifest::NAME, "{what}: a table has no byte too many");
                    harmless += 1;
                }
            }
        }
    }
    assert!(refused > 0 && told > 0 && harmless > 0, "{refused}, {told}, {harmless}");
}

/// Damage to one copy of the manifest is mended at the next start.
#[test]
fn the_twin_of_a_damaged_copy_counts_and_heals_it() {
    let files = filled();
    let half =
        8 * files.contents().iter().find(|(name, _)| name == manifest::NAME).unwrap().1.len() / 2;
    for (first, second) in [(100, half + 100), (half + 200, 200)] {
        files.flip(manifest::NAME, first);
        assert!(!judge(&open(&files), "one copy is damaged"));
        files.flip(manifest::NAME, second);
        assert!(!judge(&open(&files), "the other copy is damaged, later"));
    }
    files.flip(manifest::NAME, 100);
    files.flip(manifest::NAME, half + 100);
    let refusal = TableEngine::open(files, options(), None).err().unwrap();
    assert!(matches!(refusal, StorageError::Corruption(_)), "{refusal}");
}

#[test]
fn files_that_are_gone_or_cut_off_are_damage() {
    let home = filled();
    for (name, content) in home.contents() {
        let files = home.contents_clone();
        files.remove(&name).unwrap();
        let refusal = TableEngine::open(files, options(), None).err().unwrap();
        assert!(matches!(refusal, StorageError::Corruption(_)), "{name} is gone: {refusal}");
        let files = home.contents_clone();
        let short = files.create(&name, 0).unwrap();
        crate::files::File::write(&*short, 0, &content[..content.len() - 9]).unwrap();
        match TableEngine::open(files, options(), None) {
            Err(StorageError::Corruption(_)) => {}
            Err(other) => panic!("{name} is cut off: {other}"),
            Ok(tables) => assert!(!judge(&tables, &format!("{name} is cut off"))),
        }
    }
}

/// Corruption that a compaction finds stops all writes, and writers get the error.
#[test]
fn damage_that_ends_compactions_is_reported_to_writers() {
    let files = MemoryFiles::default();
    let tables = open(&files);
    for run in 0..4 {
        bring(&tables, &[put(run, value(run)), put(9, value(run))]).unwrap();
    }
    drop(tables);
    let (name, _) = files.contents().into_iter().find(|(name, _)| name != manifest::NAME).unwrap();
    files.flip(&name, 100);
    let tables = open(&files);
    let told = (0..10).find_map(|_| tables.step().err()).expect("it reads the damaged table");
    assert!(matches!(told, StorageError::Corruption(_)), "{told}");
    let told = bring(&tables, &[put(1, "new")]).unwrap_err();
    assert!(matches!(told, StorageError::Corruption(_)), "{told}");
    assert_eq!(tables.get(Family::Data, &3_u64.to_be_bytes()).unwrap().unwrap(), value(3));
    assert!(tables.stats().corruptions > 0);
}
