//! Commits or aborts a step by the states of its parts. The coordinator and a recovery follow the
//! same rules.
//!
//! A step is committed when all parts are prepared. It is aborted only if a part will never be prepared. A timeout decides
//! nothing. A finished part stays until no part is open, because a missing part would count as a refusal.

use moim_protocol::rule::WideRule;
use moim_state::locks::parts::{PartReply, PartVerb, part_key};
use moim_state::turn::Turn;

use super::Parts;
use crate::delivery::Delivery;
use crate::wide::Wide;
use crate::wide::step::{Phase, Step};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Committed,
    Aborted,
    Unknown,
}

impl Parts {
    fn verdict(&self, turn: &Turn) -> Verdict {
        let replies = || self.by_anchor.values().map(|it| it.reply.as_ref());
        let has_all = if turn.keeps(WideRule::AllParts) {
            replies().all(is_prepared)
        } else {
            replies().any(is_prepared)
        };
        if has_all || replies().any(|it| it == Some(&PartReply::Finished)) {
            Verdict::Committed
        } else if replies().all(may_be_prepared) && turn.keeps(WideRule::NoTimeout) {
            Verdict::Unknown
        } else {
            Verdict::Aborted
        }
    }
}

fn is_prepared(reply: Option<&PartReply>) -> bool {
    reply == Some(&PartReply::Prepared)
}

pub(super) fn may_be_prepared(reply: Option<&PartReply>) -> bool {
    reply.is_none() || is_prepared(reply)
}

impl Wide {
    /// Ends a step that writes nothing. If all keys are unchanged, they were all current between its two rounds.
    pub(in crate::wide) fn end_confirming(
        &mut self,
        step: &mut Step,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        if step.parts.verdict(turn) == Verdict::Committed {
            turn.stats.wide_reads += step.works.len() as u64;
        } else {
            self.retry_refused(step, delivery, turn);
        }
        step.begin_delivery();
    }

    /// Continues a step whose groups have answered or failed.
    pub(in crate::wide) fn decide(
        &mut self,
        step: &mut Step,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        let verdict = step.parts.verdict(turn);
        if verdict == Verdict::Unknown && step.phase == Phase::Preparing {
            step.phase = Phase::Asking;
            return step.call_parts(&PartVerb::Ask { records_abort: true }, |it| it.is_none());
        }
        step.phase = Phase::Concluding;
        match verdict {
            Verdict::Committed => {
                step.call_parts(&PartVerb::Finish, is_prepared);
                step.count_commit(turn);
            }
            Verdict::Aborted => {
                step.call_parts(&PartVerb::Abort, is_prepared);
                step.warn_if_part_is_lost(turn);
                self.retry_refused(step, delivery, turn);
            }
            Verdict::Unknown if step.parts.may_suspend => {
                step.call_parts(&PartVerb::Suspend, is_prepared);
            }
            Verdict::Unknown => {}
        }
        let is_recovery = !step.is_own() && verdict != Verdict::Unknown && !step.calls.is_empty();
        turn.stats.wide_recoveries += u64::from(is_recovery);
        if verdict != Verdict::Committed {
            step.finish_slots();
        }
        step.keys.clear();
        if verdict == Verdict::Committed && step.is_bulk() {
            step.complete_bulk_outcome(turn);
        } else {
            self.answer_works(step, verdict == Verdict::Committed, delivery, turn);
        }
    }

    /// Ends a step that has finished or aborted its parts. Their owners recover any that are left.
    pub(in crate::wide) fn end_concluding(
        &mut self,
        step: &mut Step,
        delivery: &mut Delivery,
        turn: &mut Turn,
    ) {
        self.answer_works(step, true, delivery, turn);
        let parts = std::mem::take(&mut step.parts.by_anchor);
        let may_forget = step.parts.may_forget
            && parts
                .values()
                .all(|it| matches!(it.reply, Some(PartReply::Finished | PartReply::Absent)));
        for (anchor, part) in parts {
            if let Some(PartReply::Divided(writes)) = part.reply {
                self.adopt(step, anchor, writes, turn);
            } else if may_forget && (part.is_held || part.reply == Some(PartReply::Finished)) {
                self.ended_parts.push((step.terms.namespace, part_key(anchor, step.lock.id)));
            }
        }
        self.queue.release(step);
        step.phase = Phase::Ending;
    }
}
