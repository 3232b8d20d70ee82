//! Ends a step by the verdict of its parts.

use moim_commands::program::{Access, ProgramResult};
use moim_protocol::api::{Action, Outcome};
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_replication::quorums::Origin;
use moim_state::locks::parts::{PartReply, part_key};
use moim_state::locks::voting_of;
use moim_state::node_state::NodeState;

use super::state::Verdict;
use crate::wide::requests::{Cx, Terms};
use crate::wide::state::Wide;
use crate::wide::step::Step;
use crate::wide::transaction::{Phase, Transaction};

impl Wide {
    /// Ends a step that writes nothing. If all keys are unchanged, they were all current between its two rounds.
    pub(in crate::wide) fn end_confirming(&mut self, step: &mut Step, cx: &mut Cx<'_>) {
        if step.txn.parts().verdict(cx.state) == Verdict::Committed {
            cx.state.stats.wide_reads += step.works.len() as u64;
        } else {
            self.retry_refused(step, cx);
        }
        step.unlock();
    }

    /// Continues a step whose groups have answered or failed.
    pub(in crate::wide) fn decide(&mut self, step: &mut Step, cx: &mut Cx<'_>) {
        let Some(verdict) = step.txn.decide(cx.state) else { return };
        match verdict {
            Verdict::Committed => step.count_commit(cx.state),
            Verdict::Aborted => self.retry_refused(step, cx),
            Verdict::Unknown => {}
        }
        if verdict != Verdict::Committed {
            step.txn.finish_slots();
        }
        step.keys.clear();
        // A client that sets a write level expects that many copies when it gets the reply. After a
        // bulk command, the client's next command would wait for the parts anyway.
        let replies_after_finish = step.txn.terms.w.is_some() || step.is_bulk();
        if verdict == Verdict::Committed && replies_after_finish {
            if step.is_bulk() {
                step.complete_bulk_outcome();
            }
            // The messages must leave before the next step gets the keys.
            for outcome in step.works.iter_mut().filter_map(|it| it.outcome.as_mut()) {
                cx.state.publish_ticketed(outcome);
            }
        } else {
            if verdict == Verdict::Committed {
                self.note_commit(step, cx.state);
            }
            self.answer_works(step, verdict == Verdict::Committed, cx);
        }
    }

    /// Ends a step that has finished or aborted its parts. Their owners recover any that are left.
    pub(in crate::wide) fn end_concluding(
        &mut self,
        txn: &mut Transaction,
        may_forget: bool,
        state: &NodeState,
    ) {
        let parts = std::mem::take(&mut txn.phase.parts_mut().by_anchor);
        let may_forget = may_forget
            && parts
                .values()
                .all(|it| matches!(it.reply, Some(PartReply::Finished | PartReply::Absent)));
        for (anchor, part) in parts {
            if let Some(PartReply::Divided(writes)) = part.reply {
                self.adopt(txn, anchor, writes, state);
            } else if may_forget && (part.is_held || part.reply == Some(PartReply::Finished)) {
                self.ended_parts.push((
                    txn.terms.namespace,
                    part_key(txn.terms.region(state), anchor, txn.lock.id),
                ));
            }
        }
        txn.enter(Phase::Ending);
    }

    /// Deletes the parts of the steps that have ended. A plain write suffices, and those of one tick share a sync.
    pub(in crate::wide) fn forget_parts(&mut self, cx: &mut Cx<'_>) {
        for (namespace, key) in std::mem::take(&mut self.ended_parts) {
            let terms = Terms::of_majority(namespace, voting_of(&key), cx.state);
            let request = terms.request(key, Action::Delete { context: None });
            cx.delivery.coordinate(Origin::Nobody, request, PAIR_BYTES_MAX, cx.state);
        }
    }
}

impl Step {
    /// Completes the outcome of a committed bulk command.
    fn complete_bulk_outcome(&mut self) {
        let is_blind = self.is_blind();
        let Some(work) = self.works.first_mut() else { return };
        if is_blind && work.programs()[0].access() != Access::Overwrite {
            // A part that a recovery has finished no longer has its count. The client then gets a timeout.
            let parts = self.txn.parts().by_anchor.values();
            let count: Option<u64> =
                parts.map(|it| (it.reply == Some(PartReply::Prepared)).then_some(it.deleted)).sum();
            let reply = count.map(|it| ProgramResult::of(format!(":{it}\r\n").into_bytes()));
            work.outcome = reply.and_then(|it| work.outcome_of(vec![Outcome::Ran(it)]));
        }
    }
}
