//! Commits a *bulk command*, which is an `MSET`, `DEL` or `UNLINK` on very many slots.
//!
//! Each group gets several small parts, so it serves other requests between them. The coordinator
//! reads no key, and the parts count the deleted keys. Concurrent writes therefore cause no
//! conflict. A part that meets a lock is sent again, while the other parts stay prepared.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::program::{Access, ProgramResult};
use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::ring::Slot;
use moim_protocol::api::Outcome;
use moim_protocol::program::Program;
use moim_protocol::scope::GroupId;
use moim_replication::quorums::WideCall;
use moim_state::locks::KeyWrite;
use moim_state::locks::parts::PartReply;
use moim_state::turn::Turn;

use super::deciding::may_be_prepared;
use crate::wide::queue::Work;
use crate::wide::step::Step;

/// A part takes no further slot if its writes would exceed this many bytes. Each write counts at least [`WRITE_BYTES_MIN`].
const PART_BYTES: u64 = 512 << 10;
const WRITE_BYTES_MIN: u64 = 512;

/// The parts in flight have about this many bytes, so that no request spends its timeout in a queue.
const FLIGHT_BYTES: u64 = 2 * PART_BYTES;

/// How often a refused part is sent again. The step gives up sooner if the lock belongs to a node with a lower id, because that
/// node may be waiting for this step.
const RETRIES_MAX: u8 = 40;
const YIELDING_RETRIES_MAX: u8 = 5;

/// A bulk command waits this many default timeouts for other commands on its keys.
const TURN_TIMEOUTS: u64 = 3;

/// The state of a step that runs a bulk command.
#[derive(Debug)]
pub(in crate::wide) struct Bulk {
    /// The number of each slot's part within its group.
    numbers: BTreeMap<Slot, usize>,
    pub(in crate::wide) calls_max: usize,
}

impl Bulk {
    pub(super) fn new(writes: &[KeyWrite], group_of: impl Fn(Slot) -> GroupId) -> Self {
        let mut sizes = BTreeMap::<Slot, u64>::new();
        for write in writes {
            *sizes.entry(Slot::of_key(&write.key)).or_default() +=
                write.bytes().max(WRITE_BYTES_MIN);
        }
        let mut last_parts = VecMap::<GroupId, (usize, u64)>::new();
        let mut numbers = BTreeMap::new();
        let mut largest_bytes = 1;
        for (slot, slot_bytes) in sizes {
            let (number, bytes) = last_parts.entry(group_of(slot)).or_default();
            if *bytes + slot_bytes > PART_BYTES {
                *number += 1;
                *bytes = 0;
            }
            *bytes += slot_bytes;
            largest_bytes = (*bytes).max(largest_bytes);
            numbers.insert(slot, *number);
        }
        let calls_max = usize::try_from(FLIGHT_BYTES.div_ceil(largest_bytes)).unwrap_or(1);
        Self { numbers, calls_max }
    }

    pub(super) fn number_of(&self, slot: Slot) -> usize {
        self.numbers.get(&slot).copied().unwrap_or(0)
    }
}

/// Whether a command is better off as an ordinary request. Concurrent `MSET`s of the same keys then share one step, instead of
/// aborting each other.
pub(in crate::wide) fn shares_steps(program: &Program) -> bool {
    program.access() == Access::Overwrite && program.code.weight() as u64 <= FLIGHT_BYTES
}

/// Whether a bulk command that has met a lock waits for it, without counting a conflict. Too many conflicts would divide it.
pub(super) fn awaits_its_turn(work: &Work, turn: &Turn) -> bool {
    let wait_ms = TURN_TIMEOUTS * u64::from(turn.options.request_timeout_ms);
    work.is_bulk && turn.now.mono_ms < work.started_mono_ms + wait_ms
}

/// How often a part with these conflicts is sent again.
pub(super) fn retries_max(conflicts: &[(Bytes, Option<NodeId>)], turn: &Turn) -> u8 {
    let yields = conflicts.iter().any(|(_, holder)| holder.is_some_and(|it| it < turn.own()));
    if yields { YIELDING_RETRIES_MAX } else { RETRIES_MAX }
}

impl Step {
    pub(in crate::wide) fn is_bulk(&self) -> bool {
        self.works.first().is_some_and(|work| work.is_bulk)
    }

    /// Drops the unsent parts once the step can no longer commit.
    pub(super) fn stop_preparing_if_refused(&mut self) {
        if self.parts.by_anchor.values().all(|it| may_be_prepared(it.reply.as_ref())) {
            return;
        }
        for call in self.calls.drain(..).chain(self.delayed.drain(..)) {
            if let WideCall::Part(anchor, _) = call
                && let Some(part) = self.parts.by_anchor.get_mut(&anchor)
            {
                part.reply = Some(PartReply::Conflicts(Vec::new()));
            }
        }
    }

    /// Completes the outcome of a committed bulk command. Its client gets the reply only after the parts are finished, because
    /// the client's next command would wait for them anyway.
    pub(super) fn complete_bulk_outcome(&mut self, turn: &mut Turn) {
        let Some(work) = self.works.first_mut() else { return };
        if self.parts.is_blind && work.programs()[0].access() != Access::Overwrite {
            // A part that a recovery has finished no longer has its count. The client then gets a timeout.
            let parts = self.parts.by_anchor.values();
            let count: Option<u64> =
                parts.map(|it| (it.reply == Some(PartReply::Prepared)).then_some(it.deleted)).sum();
            let reply = count.map(|it| ProgramResult::of(format!(":{it}\r\n").into_bytes()));
            work.outcome = reply.and_then(|it| work.outcome_of(vec![Outcome::Ran(it)]));
        }
        if let Some(outcome) = &mut work.outcome {
            turn.publish_ticketed(outcome);
        }
    }
}
