//! Tests of where a synced record starts: right after the previous record, or at the next block.

use super::*;

/// Returns a log with one segment of `blocks` blocks, after appending and syncing each group.
fn synced_alone(blocks: u64, groups: &[usize]) -> (MemoryFiles, CommitLog<MemoryFiles>) {
    let segment_bytes = (blocks + 1) * BLOCK_BYTES as u64;
    let mut history = History::with(LogOptions { segment_bytes, ..OPTIONS });
    for bytes in groups {
        history.append_synced(*bytes);
    }
    assert_eq!(history.log().segments.len(), 1);
    (history.files, history.log.unwrap())
}

#[test]
fn a_synced_record_touches_as_few_blocks_as_it_can() {
    // The records have 2,208, 2,208, 160, 4,352 and 3,680 bytes. The second and the last start a new block.
    let groups = [2_150, 2_150, 100, 4_300, 3_600];
    let ends = [2_208, 4_096 + 2_208, 4_096 + 2_368, 4_096 + 6_720, 3 * 4_096 + 3_680];
    for (count, end) in (1..).zip(ends) {
        let (files, log) = synced_alone(8, &groups[..count]);
        assert_eq!(log.segments[0].position, (HEADER_BLOCK_BYTES + end) as u64, "{count}");
        files.crash(Fate::Lost, chance(1));
        assert_eq!(open(&files).unwrap().1, (1..=count as u64).collect::<Vec<_>>());
    }
}

#[test]
fn damage_before_a_record_that_begins_a_block_is_noticed() {
    let (files, _) = synced_alone(8, &[100, 2_150, 2_150]);
    files.flip("segment-000001", (HEADER_BLOCK_BYTES + 160) * 8);
    assert!(matches!(open(&files), Err(StorageError::Corruption(_))));
}

#[test]
fn a_record_that_would_fill_the_last_block_leaves_room_for_the_closing_mark() {
    let (files, mut log) = synced_alone(2, &[100, 4_040]);
    assert_eq!(log.segments[0].position, (HEADER_BLOCK_BYTES + 160 + 4_096) as u64);
    log.close().unwrap();
    assert_eq!(open(&files).unwrap().1, [1, 2]);
}
