//! Mutation tests, which check that the tests would notice if the engine misused the disk.
//!
//! A seed generates a history of writes, deletions, flushes, compactions, copies, failed syncs, and crashes of the
//! process or the machine. On correct files, the history must lose no acknowledged write, bring back no deleted key and
//! expose no partial write. The same check must fail when one rule is deliberately broken in the files or in the
//! engine.
//!
//! `Machine` (in `files`) breaks the rules that are visible between the engine and the disk, so the engine needs no
//! switches for those. [`Mutation`] breaks the others.

mod files;
mod history;

use std::panic::{AssertUnwindSafe, catch_unwind};

use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use self::files::{FileMutation, Machine};
use self::history::{WHOLE, deeds, look_back, play, steps, two_deaths};
use crate::PageLimit;
use crate::tables::Mutation;

/// Each mutation must be caught within this many seeds. A hundred are enough, but the margin allows for changes to the
/// generator.
const SEEDS_MAX: u64 = 1_000;

/// The mutations of a start need two deaths in a row, and are tested separately.
const OF_FILES: [FileMutation; 16] = [
    FileMutation::RecordsUnsynced,
    FileMutation::HeaderUnsynced,
    FileMutation::SegmentNamesUnsynced,
    FileMutation::ControlUnsynced,
    FileMutation::ControlInOneSlot,
    FileMutation::TableUnsynced,
    FileMutation::TableNamesUnsynced,
    FileMutation::ManifestUnsynced,
    FileMutation::RenameUnsynced,
    FileMutation::ManifestOnce,
    FileMutation::RemovedEarly,
    FileMutation::CheckpointUnsynced,
    FileMutation::RecordsCutShort,
    FileMutation::TableCutShort,
    FileMutation::LengthStale,
    FileMutation::SyncTriedAgain,
];

/// Unchecked blocks are caught by the bit flip tests in `tables::tests::bits`.
const OF_TABLES: [Mutation; 4] = [
    Mutation::RemovedUnderReaders,
    Mutation::ErasedForgotten,
    Mutation::DeletionsDropped,
    Mutation::RunsReversed,
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_engines_state_matches_its_committed_groups(
        steps in steps(),
        entries_max in 1..9_usize,
        bytes_max in 1..200_usize,
    ) {
        play(Machine::default(), steps, PageLimit { entries_max, bytes_max });
    }

    #[test]
    fn a_snapshot_outlives_the_tables_it_looks_at(before in deeds(), after in deeds()) {
        look_back(Machine::default(), before, after);
    }
}

/// Plays the steps of a seed, and checks a snapshot.
fn play_seed(seed: u64, mutation: Option<FileMutation>) {
    let mut seed_bytes = [0; 32];
    seed_bytes[..8].copy_from_slice(&seed.to_be_bytes());
    let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed_bytes);
    let mut runner = TestRunner::new_with_rng(ProptestConfig::default(), random);
    let steps = steps().new_tree(&mut runner).unwrap().current();
    let [before, after] = [(); 2].map(|()| deeds().new_tree(&mut runner).unwrap().current());
    play(Machine::new(mutation), steps, WHOLE);
    look_back(Machine::new(mutation), before, after);
}

fn fails(play: impl FnOnce()) -> bool {
    catch_unwind(AssertUnwindSafe(play)).is_err()
}

/// Returns the first seed that fails with the mutation and passes without it.
fn noticed_by(mutation: Option<FileMutation>) -> Option<u64> {
    (0..SEEDS_MAX).find(|seed| fails(|| play_seed(*seed, mutation)))
}

#[test]
fn files_that_are_handled_wrongly_are_noticed() {
    for mutation in OF_FILES {
        let seed = noticed_by(Some(mutation));
        let seed = seed.unwrap_or_else(|| panic!("nobody notices {mutation:?}"));
        play_seed(seed, None);
    }
}

#[test]
fn tables_that_are_handled_wrongly_are_noticed() {
    for mutation in OF_TABLES {
        let seed = mutation.during(|| noticed_by(None));
        let seed = seed.unwrap_or_else(|| panic!("nobody notices {mutation:?}"));
        play_seed(seed, None);
    }
}

/// A new process sees the unsynced writes of the previous one, but a power loss can still remove them. So a start must
/// sync the files before it relies on them.
#[test]
fn unsynced_writes_of_a_dead_process_may_still_be_lost() {
    let play_all = |mutation| {
        for (process, machine) in (0..50).flat_map(|process| [0, 1, 2, 3].map(|it| (process, it))) {
            play(Machine::new(mutation), two_deaths(process, machine), WHOLE);
        }
    };
    play_all(None);
    for mutation in [FileMutation::NamesFoundUnsynced, FileMutation::ControlFoundUnsynced] {
        assert!(fails(|| play_all(Some(mutation))), "nobody notices {mutation:?}");
    }
}
