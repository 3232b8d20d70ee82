//! Tests the stored summaries: their format, their checksums and their salvage.

use std::collections::BTreeMap;

use super::rules::noise;
use super::*;
use crate::PageLimit;
use crate::salvage::{Owner, Report};
use crate::test_listing::RULE;

const WHOLE: PageLimit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
const ALL: Range<&[u8]> = &[]..&[0xff];

fn open_with(
    files: &MemoryFiles,
    rule: SummaryRule,
) -> Result<TableEngine<MemoryFiles>, StorageError> {
    let options = TableOptions { table_bytes: 1 << 20, summary_rule: Some(rule), ..options() };
    TableEngine::open(files.clone(), options, None)
}

/// Returns files with one table.
fn filled(is_allowed: bool, value_bytes: usize) -> MemoryFiles {
    let files = MemoryFiles::default();
    let tables = open_with(&files, RULE).unwrap();
    if is_allowed {
        tables.allow_summaries();
    }
    let writes: Vec<_> = (0..4).map(|key| put(key, noise(key, value_bytes))).collect();
    bring(&tables, &writes).unwrap();
    tables.compact().unwrap();
    files
}

fn only_table(files: &MemoryFiles) -> (String, Vec<u8>) {
    files.contents().into_iter().find(|(name, _)| table::number(name).is_some()).unwrap()
}

fn list(tables: &TableEngine<MemoryFiles>, rule: SummaryRule) -> Result<crate::Page, StorageError> {
    tables.summary_view(rule).unwrap().scan(Family::Data, ALL, WHOLE)
}

#[test]
fn only_large_values_get_summaries_and_only_once_they_are_allowed() {
    for (is_allowed, value_bytes, magic, has_summaries) in [
        (false, 400, b"MoimTab1", false),
        (true, 40, b"MoimTab2", false),
        (true, 400, b"MoimTab2", true),
    ] {
        let files = filled(is_allowed, value_bytes);
        let tables = open_with(&files, RULE).unwrap();
        // The format stays after a restart.
        tables.compact().unwrap();
        let (_, content) = only_table(&files);
        assert!(content[..content.len() - 8].ends_with(magic));
        assert_eq!(tables.check_summaries(ALL).unwrap() > 0, has_summaries);
    }
}

#[test]
fn the_summaries_of_another_rule_are_ignored() {
    let rule = SummaryRule { version: 2, summarize: |_, _, out| out.push(b'2'), ..RULE };
    let page = list(&open_with(&filled(true, 400), rule).unwrap(), rule).unwrap();
    assert_eq!(page.entries.into_iter().map(|it| it.1).collect::<Vec<_>>(), ["2"; 4]);
}

struct Caller;

impl Owner for Caller {
    fn family_of(&self, _: &Bytes, _: &Bytes) -> Family {
        Family::Data
    }

    fn redo(&self, _: &BTreeMap<Bytes, Bytes>) -> Batch {
        Batch::new()
    }

    fn skipped(&mut self, _: Option<&Batch>) {}

    fn replayed(&mut self, _: &Batch) {}

    fn before_batch(&mut self, _: &Batch, _: bool, _: &dyn Engine) -> Result<(), StorageError> {
        Ok(())
    }

    fn progress(&mut self, _: u64) {}
}

#[test]
fn damage_after_the_values_is_found_and_loses_nothing() {
    let home = filled(true, 400);
    let tables = open_with(&home, RULE).unwrap();
    let values = tables.scan(Family::Data, ALL, WHOLE).unwrap();
    let summaries = list(&tables, RULE).unwrap();
    let (name, content) = only_table(&home);
    for byte in usize::try_from(values.read_bytes).unwrap()..content.len() {
        let files = home.contents_clone();
        // Two bits cannot be corrected.
        files.flip(&name, 8 * byte);
        files.flip(&name, 8 * byte + 1);
        let checked = open_with(&files, RULE).and_then(|tables| {
            assert!(list(&tables, RULE).ok().is_none_or(|page| page == summaries), "byte {byte}");
            let middle = &2_u64.to_be_bytes()[..];
            tables.check_summaries(ALL.start..middle)?;
            tables.check_summaries(middle..ALL.end)
        });
        assert!(matches!(checked, Err(StorageError::Corruption(_))), "byte {byte}: {checked:?}");
        let copy = MemoryFiles::default();
        let mut report = Report::default();
        salvage((&files, &copy), (options().block_bytes, 0), &mut Caller, &mut report).unwrap();
        assert!(report.is_lossless() && report.guesses.is_empty(), "byte {byte}: {report:?}");
        let salvaged = open_with(&copy, RULE).unwrap();
        assert_eq!(salvaged.scan(Family::Data, ALL, WHOLE).unwrap(), values);
        assert_eq!(list(&salvaged, RULE).unwrap(), summaries);
    }
}
