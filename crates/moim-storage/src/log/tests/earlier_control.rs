//! Tests that an earlier version of the control file is noticed or harmless, wherever a crash has interrupted the log.

use super::*;
use crate::salvage::{Ending, Report};

/// The bytes of a group that fills a usual segment, and of one that needs a larger segment.
const SIZES: [usize; 2] = [3_000, 10_000];

fn control(files: &MemoryFiles) -> Vec<u8> {
    files.contents().into_iter().find(|(name, _)| name == CONTROL_NAME).unwrap().1
}

/// The tables have all groups up to `last`. A replay that ends earlier would replace their values by older ones.
fn check(files: &MemoryFiles, earlier: &[u8], last: u64) {
    let files = files.contents_clone();
    files.open(CONTROL_NAME).unwrap().write(0, earlier).unwrap();
    let (mut report, mut salvaged) = (Report::default(), None);
    let mut sink = |part| {
        if let Salvaged::Batch(batch) = part {
            salvaged = Some(number(&batch));
        }
        Ok(())
    };
    salvage(&files, Ending::Unknown, &mut report, &mut sink).unwrap();
    assert!(report.has_unknown_loss || salvaged.is_none_or(|it| it == last), "{salvaged:?}");
    match open(&files) {
        Ok((_, replayed)) => assert!(replayed.last().is_none_or(|it| *it == last), "{replayed:?}"),
        Err(error) => assert!(matches!(error, StorageError::Corruption(_)), "{error}"),
    }
}

#[test]
fn an_earlier_control_file_replays_no_outdated_groups() {
    for case in 0..32 {
        let size = |at: usize| SIZES[case >> at & 1];
        for changes in 0..14 {
            let (mut history, mut versions) = (History::new(), Vec::new());
            for at in 0..3 {
                history.append_synced(size(at));
                versions.push(control(&history.files));
            }
            history.release();
            versions.push(control(&history.files));
            if case >> 4 == 1 {
                let used = history.files.contents().iter().map(|it| it.1.len() as u64).sum();
                history.files.bound(Some(used));
            }
            // The machine dies at some point while the next segment begins.
            history.files.stop_after(changes);
            drop(history.log().make_room(&group(4, size(3))));
            history.crash(Fate::Torn, changes);
            for earlier in &versions {
                check(&history.files, earlier, 3);
            }
            history.release();
            history.trim();
            for earlier in &versions {
                check(&history.files, earlier, 3);
            }
        }
    }
}

#[test]
fn a_released_large_segment_makes_room_on_a_full_disk() {
    let mut history = History::new();
    history.append(10_000);
    history.release();
    history.files.bound(Some(24 << 10));
    history.append_synced(10_000);
    history.crash(Fate::Lost, 1);
    assert_eq!(history.groups, [2]);
}
