//! Gives a step that publishes messages a home without any of its keys.
//!
//! A commit unlocks the keys of the home before the coordinator has published the step's messages.
//! The next writer of such a key could then publish first. A spare home costs one more lock, so a
//! step gets one only if recent steps have published.

use std::collections::BTreeSet;

use moim_commands::program::ProgramResult;
use moim_core::hidden::Hidden;
use moim_core::ring::Slot;
use moim_protocol::outcome::each_result;
use moim_state::locks::key_with_id;
use moim_state::node_state::NodeState;

use super::state::Wide;
use super::step::{Protocol, Step};
use super::work::Work;

/// Steps get spare homes for this many milliseconds after a step has published.
const EXPECTED_MS: u64 = 60_000;

/// The number of neighbouring slots among which a spare home is chosen.
const CANDIDATES: u16 = 64;

impl Wide {
    /// Moves the home of a step that has not locked anything yet, if the step may publish.
    pub(super) fn choose_spare_home(&self, step: &mut Step, state: &NodeState) {
        if step.rounds > 0
            || state.now.mono_ms >= self.publishes_until_mono_ms
            || !may_move_home(step)
        {
            return;
        }
        step.protocol = Protocol::LockFirst { has_sought_spare_home: true };
        let used: BTreeSet<Slot> = step.unlocked.iter().map(|key| Slot::of_key(key)).collect();
        let partitions = state.partitions_in_force();
        let home = step.txn.lock.home;
        // A slot of the same partition needs no further owners.
        let mut neighbours = (1..CANDIDATES).filter_map(|it| Slot::new(home.get() ^ it));
        if let Some(spare) =
            neighbours.find(|&it| partitions.of(it) == partitions.of(home) && !used.contains(&it))
        {
            step.txn.lock.home = spare;
            step.unlocked.insert(key_with_id(
                Hidden::Receipt,
                step.txn.terms.region(state),
                spare,
                step.txn.lock.id,
            ));
        }
    }

    /// Whether a step whose programs have run must start again with a spare home.
    pub(super) fn needs_spare_home(&mut self, step: &mut Step, state: &NodeState) -> bool {
        let mut publishes = false;
        for outcome in step.works.iter_mut().filter_map(|it| it.outcome.as_mut()) {
            each_result(outcome, &mut |result| {
                publishes |= matches!(result, ProgramResult::Done { ticket: Some(_), .. });
            });
        }
        if publishes {
            self.publishes_until_mono_ms = state.now.mono_ms + EXPECTED_MS;
        }
        publishes && may_move_home(step)
    }
}

/// A staged copy must commit in its target's slot. Such a request is always alone.
fn may_move_home(step: &Step) -> bool {
    matches!(step.protocol, Protocol::LockFirst { has_sought_spare_home: false })
        && step.works.iter().all(|it| !it.is_alone)
        && step.works.iter().flat_map(Work::programs).any(|it| it.code.ticket.is_some())
}
