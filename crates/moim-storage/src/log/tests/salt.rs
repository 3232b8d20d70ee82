//! Tests of the checksum salt. They cover values that look like records, which replay scans after a crash has torn the
//! preceding header, and logs without a salt.

use super::*;
use crate::log::record::Checksums;
use crate::salvage::Ending;

/// The size of the first record, and the offset of the value in the second.
const FIRST_BYTES: usize = 160;
const BEFORE_VALUE_BYTES: usize = HEAD_BYTES + 11;

/// The checksums of the first life of a log with this seed.
fn checksums(seed: u64) -> Checksums {
    let mut history = History::with(LogOptions { seed, ..WIDE });
    history.append(0);
    history.log().segments[0].checksums()
}

/// Replays a log whose second record is torn. Its value contains a forged record with these numbers at the next block
/// boundary.
fn replayed(checksums: Checksums, numbers: (u64, u64)) -> Result<Vec<u64>, StorageError> {
    let mut inner = Vec::new();
    record::encode(&mut inner, &group(99, 0));
    record::seal((&mut inner, 0), checksums, Kind::Group, numbers);
    let value = [vec![0; BLOCK_BYTES - FIRST_BYTES - BEFORE_VALUE_BYTES], inner].concat().into();
    let outer = [vec![Write::Put { family: Family::Data, key: Bytes::from("k"), value }]];

    let mut history = History::with(WIDE);
    history.append_synced(100);
    assert_eq!(history.log().make_room(&outer), Ok(Room::Ready));
    history.log().append(&outer, Durability::Written).unwrap();
    history.log = None;
    history.files.flip("segment-000001", (HEADER_BLOCK_BYTES + FIRST_BYTES) * 8);
    open_with(&history.files, WIDE).map(|(_, numbers)| numbers)
}

/// The checksums that a client could guess without knowing the seed.
fn guesses() -> [Checksums; 2] {
    [Checksums { salt: 0, ..checksums(WIDE.seed) }, checksums(0)]
}

#[test]
fn a_value_is_not_replayed_as_the_next_record() {
    assert_eq!(
        replayed(checksums(WIDE.seed), (2, 2)),
        Ok(vec![1, 99]),
        "only the salt is in the way"
    );
    for guess in guesses() {
        assert_eq!(replayed(guess, (2, 2)), Ok(vec![1]));
    }
}

#[test]
fn a_value_bears_no_witness_of_damage() {
    let knowing = replayed(checksums(WIDE.seed), (9, 9));
    assert!(matches!(knowing, Err(StorageError::Corruption(_))), "only the salt is in the way");
    for guess in guesses() {
        assert_eq!(replayed(guess, (9, 9)), Ok(vec![1]));
    }
}

/// The checksums are zlib's.
#[test]
fn a_log_of_disk_format_1_is_replayed_and_goes_on() {
    let mut segment = b"MoimLog1".to_vec();
    segment.extend([1, 0, 1, 1, OPTIONS.segment_bytes].map(u64::to_be_bytes).concat());
    segment.extend(u32::to_be_bytes(0x85e4_a09e));
    segment.resize(HEADER_BLOCK_BYTES, 0);
    segment.extend([0xaade_96c5, 0x1482_e237, 19, 1].map(u32::to_be_bytes).concat());
    segment.extend([1, 1].map(u64::to_be_bytes).concat());
    segment.extend(b"\0\0\0\0\0\x01\0\0\0\x08k\0\0\0\0\0\0\0\x07");

    let mut history = History::new();
    history.append_synced(0);
    history.files.open("segment-000001").unwrap().write_through(0, &segment).unwrap();
    history.groups = [7].into();
    history.crash(Fate::Lost, 1);
    history.append_synced(100);
    history.close_and_open();
    assert_eq!(history.groups, [7, 2]);
}

#[test]
fn an_old_record_in_a_reused_segment_of_disk_format_1_is_not_damage() {
    let mut segment = b"MoimLog1".to_vec();
    segment.extend([2, 1, 9, 9, OPTIONS.segment_bytes].map(u64::to_be_bytes).concat());
    segment.extend(crc32fast::hash(&segment).to_be_bytes());
    segment.resize(HEADER_BLOCK_BYTES, 0);
    let mut old = Vec::new();
    record::encode(&mut old, &group(1, 0));
    record::seal((&mut old, 0), Checksums { life: 1, salt: 0 }, Kind::Group, (1, 1));
    segment.extend(old);

    let mut history = History::new();
    history.append_synced(0);
    history.files.open("segment-000001").unwrap().write_through(0, &segment).unwrap();
    assert_eq!(check_tail(&history.files, Ending::Unknown), Ok(()));
}
