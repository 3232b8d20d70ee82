//! The requests about parts, and their replies. A coordinator and a recovery follow the same rules.

use moim_core::ring::Slot;
use moim_protocol::api::{Action, Outcome};
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_replication::quorums::{Origin, WideCall};
use moim_state::locks::parts::{PartHead, PartReply, PartRequest, PartState, PartVerb};
use moim_state::node_state::NodeState;

use super::bulk::retries_max;
use super::state::{PartsPhase, Verdict, is_prepared, may_be_prepared};
use crate::wide::probes::HOME_MS_MAX;
use crate::wide::requests::{Cx, failures_max, has_had_no_effect};
use crate::wide::transaction::Transaction;

impl Transaction {
    /// Queues a request for each part whose state matches.
    pub(super) fn call_parts(
        &mut self,
        verb: &PartVerb,
        matches: impl Fn(Option<&PartReply>) -> bool,
    ) {
        let parts =
            self.phase.parts_mut().by_anchor.iter().filter(|(_, it)| matches(it.reply.as_ref()));
        self.calls.extend(parts.map(|(&anchor, _)| WideCall::Part(anchor, verb.clone())));
    }

    pub(in crate::wide) fn send_part_request(
        &self,
        anchor: Slot,
        verb: &PartVerb,
        origin: Origin,
        cx: &mut Cx<'_>,
    ) {
        let parts = &self.parts().by_anchor;
        let reads = matches!(verb, PartVerb::Prepare(_) | PartVerb::Confirm(_) | PartVerb::Finish);
        let may_create = matches!(verb, PartVerb::Prepare(_) | PartVerb::Ask { .. });
        let head = PartHead {
            id: self.lock.id,
            state: PartState::Prepared,
            recoveries: self.lock.recoveries,
            anchors: if may_create { parts.keys().copied().collect() } else { Vec::new() },
            keys: if reads { parts[&anchor].keys.clone() } else { Vec::new() },
        };
        let program = Box::new(
            PartRequest { head, verb: verb.clone() }
                .into_program(self.terms.region(cx.state), anchor),
        );
        let request = self.terms.request(program.keys[0].clone(), Action::Run(program));
        cx.delivery.coordinate(origin, request, PAIR_BYTES_MAX, cx.state);
    }

    pub(in crate::wide) fn take_part_reply(
        &mut self,
        anchor: Slot,
        verb: PartVerb,
        outcome: Outcome,
        state: &NodeState,
    ) {
        let parts = self.phase.parts_mut();
        // After that time, the owners may have forgotten that they have finished a part or recorded
        // its abort.
        if parts.phase != PartsPhase::Concluding
            && state.now.mono_ms > self.started_mono_ms + HOME_MS_MAX
        {
            return self.calls.clear();
        }
        let part = parts.by_anchor.get_mut(&anchor).expect("a call is about a part");
        let is_first = matches!(verb, PartVerb::Prepare(_));
        match PartReply::of(outcome) {
            Ok(PartReply::NoMajority) if !is_first => {}
            Ok(PartReply::Deletes(count)) => {
                part.deleted = count;
                part.reply = Some(PartReply::Prepared);
            }
            Ok(PartReply::Conflicts(keys))
                if parts.bulk.as_ref().is_some_and(|it| it.is_blind)
                    && part.refusals < retries_max(&keys, state) =>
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
        if is_first && parts.bulk.is_some() {
            self.stop_preparing_if_refused();
        }
    }

    /// Drops the unsent parts once the step can no longer commit.
    fn stop_preparing_if_refused(&mut self) {
        let parts = self.phase.parts_mut();
        if parts.by_anchor.values().all(|it| may_be_prepared(it.reply.as_ref())) {
            return;
        }
        for call in self.calls.drain(..).chain(self.delayed.drain(..)) {
            if let WideCall::Part(anchor, _) = call
                && let Some(part) = parts.by_anchor.get_mut(&anchor)
            {
                part.reply = Some(PartReply::Conflicts(Vec::new()));
            }
        }
    }

    /// Finishes or aborts the parts. Returns `None` if the silent groups must be asked first.
    pub(in crate::wide) fn decide(&mut self, state: &NodeState) -> Option<Verdict> {
        let parts = self.phase.parts_mut();
        assert!(
            matches!(parts.phase, PartsPhase::Preparing | PartsPhase::Asking),
            "only a step that writes is decided, and only once"
        );
        let verdict = parts.verdict(state);
        if verdict == Verdict::Unknown && parts.phase == PartsPhase::Preparing {
            parts.phase = PartsPhase::Asking;
            self.call_parts(&PartVerb::Ask { records_abort: true }, |it| it.is_none());
            return None;
        }
        parts.phase = PartsPhase::Concluding;
        match verdict {
            Verdict::Committed => self.call_parts(&PartVerb::Finish, is_prepared),
            Verdict::Aborted => self.call_parts(&PartVerb::Abort, is_prepared),
            Verdict::Unknown => {}
        }
        Some(verdict)
    }
}
