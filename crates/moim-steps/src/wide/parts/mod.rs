//! Commits a wide step in all its groups at once ([`moim_state::locks::parts`]).
//!
//! The coordinator reads without locks and runs the programs. Each group then *prepares* its part,
//! if its keys are unchanged. The step is committed when all parts are prepared, and the clients
//! get their replies before the parts are finished.
//!
//! | file | contents |
//! |---|---|
//! | `preparing` | dividing a step's keys and writes into parts |
//! | `deciding` | committing or aborting a step by the states of its parts |
//! | `conflicts` | retrying the requests of a step that was refused |
//! | `hot_keys` | locking only the contested keys of a long pipeline |
//! | `bulk` | committing an `MSET` or `DEL` on very many slots |
//! | `divided` | delivering a part whose group a ring change has divided |
//! | `watching` | recovering the parts of coordinators that are gone |

mod bulk;
mod conflicts;
mod deciding;
mod divided;
mod hot_keys;
mod preparing;
mod watching;

use bytes::Bytes;
use moim_core::maps::VecMap;
use moim_core::quorum::Level;
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Outcome};
use moim_protocol::consensus::RequestKey;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_replication::quorums::{Origin, WideCall};
use moim_state::locks::parts::{PartHead, PartReply, PartRequest, PartState, PartVerb};
use moim_state::turn::Turn;

pub(super) use self::bulk::shares_steps;
pub(super) use self::conflicts::Contested;
pub(super) use self::preparing::may_prepare;
use super::Wide;
use super::calls::Terms;
use super::commit::{failures_max, has_had_no_effect};
use super::recovery::HOME_MS_MAX;
use super::step::{Phase, Step};
use crate::delivery::Delivery;

/// The state of a step's parts.
#[derive(Debug, Default)]
pub(super) struct Parts {
    by_anchor: VecMap<Slot, SentPart>,
    /// Whether the programs only overwrite, so that the step does not read their keys.
    pub(super) is_blind: bool,
    pub(super) bulk: Option<bulk::Bulk>,
    /// Whether the step may delete its parts when none is open.
    may_forget: bool,
    /// Whether a recovery suspends the parts if it cannot learn the outcome.
    may_suspend: bool,
    /// The step whose part in the home this step delivers, and the writes of that part.
    pub(super) adopted: Option<(RequestKey, moim_state::locks::SlotWrites)>,
}

#[derive(Debug, Default)]
struct SentPart {
    /// The part's keys, if this node knows them.
    keys: Vec<Bytes>,
    /// The last known state of the part.
    reply: Option<PartReply>,
    failures: u8,
    refusals: u8,
    /// The number of existing keys that the part deletes.
    deleted: u64,
    /// Whether this node's replica holds the part, which a recovery must then delete even if it is
    /// an abort record.
    is_held: bool,
}

impl Step {
    /// Queues a request for each part whose state matches.
    fn call_parts(&mut self, verb: &PartVerb, matches: impl Fn(Option<&PartReply>) -> bool) {
        let parts = self.parts.by_anchor.iter().filter(|(_, it)| matches(it.reply.as_ref()));
        self.calls.extend(parts.map(|(&anchor, _)| WideCall::Part(anchor, verb.clone())));
    }

    pub(super) fn send_part_request(
        &self,
        (anchor, verb): (Slot, &PartVerb),
        origin: Origin,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let parts = &self.parts.by_anchor;
        let reads = matches!(verb, PartVerb::Prepare(_) | PartVerb::Confirm(_) | PartVerb::Finish);
        let may_create = matches!(verb, PartVerb::Prepare(_) | PartVerb::Ask { .. });
        let head = PartHead {
            id: self.lock.id,
            state: PartState::Prepared,
            recoveries: self.lock.recoveries,
            anchors: if may_create { parts.keys().copied().collect() } else { Vec::new() },
            keys: if reads { parts[&anchor].keys.clone() } else { Vec::new() },
        };
        let program = Box::new(PartRequest { head, verb: verb.clone() }.into_program(anchor));
        let request = self.terms.request(program.keys[0].clone(), Action::Run(program));
        delivery.coordinate(origin, request, PAIR_BYTES_MAX, turn);
    }

    pub(super) fn take_part_reply(
        &mut self,
        anchor: Slot,
        verb: PartVerb,
        outcome: Outcome,
        turn: &Turn,
    ) {
        // After that time, the owners may have forgotten that they have finished a part or recorded
        // its abort.
        if self.phase != Phase::Concluding && turn.now.mono_ms > self.started_mono_ms + HOME_MS_MAX
        {
            return self.calls.clear();
        }
        let part = self.parts.by_anchor.get_mut(&anchor).expect("a call is about a part");
        let is_first = matches!(verb, PartVerb::Prepare(_));
        match PartReply::of(outcome) {
            Ok(PartReply::NoMajority) if !is_first => {}
            Ok(PartReply::Deletes(count)) => {
                part.deleted = count;
                part.reply = Some(PartReply::Prepared);
            }
            Ok(PartReply::Conflicts(keys))
                if self.parts.bulk.is_some()
                    && self.parts.is_blind
                    && part.refusals < bulk::retries_max(&keys, turn) =>
            {
                part.refusals += 1;
                self.delayed.push(WideCall::Part(anchor, verb));
            }
            Ok(reply) => part.reply = Some(reply),
            Err(failed) if is_first && has_had_no_effect(&failed) => {
                part.reply = Some(PartReply::Unfit);
            }
            Err(failed)
                if verb == PartVerb::Finish && part.failures + 1 < failures_max(&failed) =>
            {
                part.failures += 1;
                self.delayed.push(WideCall::Part(anchor, verb));
            }
            Err(_) => {}
        }
        if is_first && self.parts.bulk.is_some() {
            self.stop_preparing_if_refused();
        }
    }
}

impl Wide {
    /// Deletes the parts of the steps that have ended. A plain write suffices, and those of one tick share a sync.
    pub(super) fn forget_parts(&mut self, delivery: &mut Delivery, turn: &mut Turn) {
        for (namespace, key) in std::mem::take(&mut self.ended_parts) {
            let terms = Terms { namespace, r: None, w: Some(Level::Quorum), timeout_ms: None };
            let request = terms.request(key, Action::Delete { context: None });
            delivery.coordinate(Origin::Nobody, request, PAIR_BYTES_MAX, turn);
        }
    }
}
