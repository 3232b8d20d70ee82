//! The states of a step's parts, and the verdict that follows from them.
//!
//! A step is committed when all parts are prepared. It is aborted only if a part will never be prepared. A timeout decides
//! nothing. A finished part stays until no part is open, because a missing part would count as a refusal.

use bytes::Bytes;
use moim_core::maps::VecMap;
use moim_core::ring::Slot;
use moim_protocol::rule::WideRule;
use moim_state::locks::parts::PartReply;
use moim_state::node_state::NodeState;

use super::bulk::Bulk;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::wide) enum PartsPhase {
    /// The groups check the reads of a step that has written nothing.
    Confirming,
    /// The groups prepare their parts.
    Preparing,
    /// The groups report the states of their parts.
    Asking,
    /// The groups finish or abort their parts.
    Concluding,
}

#[derive(Debug)]
pub(in crate::wide) struct Parts {
    pub(in crate::wide) phase: PartsPhase,
    pub(super) by_anchor: VecMap<Slot, SentPart>,
    pub(in crate::wide) bulk: Option<Bulk>,
}

#[derive(Debug, Default)]
pub(in crate::wide) struct SentPart {
    /// The part's keys, if this node knows them.
    pub(super) keys: Vec<Bytes>,
    /// The last known state of the part.
    pub(super) reply: Option<PartReply>,
    pub(super) failures: u8,
    pub(super) refusals: u8,
    /// The number of existing keys that the part deletes.
    pub(super) deleted: u64,
    /// Whether this node's replica holds the part, which a recovery must then delete even if it is
    /// an abort record.
    pub(super) is_held: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::wide) enum Verdict {
    Committed,
    Aborted,
    Unknown,
}

impl Parts {
    /// Whether every group has answered the request to finish its part.
    pub(in crate::wide) fn have_ended(&self) -> bool {
        !self.by_anchor.values().any(|it| may_be_prepared(it.reply.as_ref()))
    }

    pub(super) fn verdict(&self, state: &NodeState) -> Verdict {
        let replies = || self.by_anchor.values().map(|it| it.reply.as_ref());
        let has_all = if state.keeps(WideRule::AllParts) {
            replies().all(is_prepared)
        } else {
            replies().any(is_prepared)
        };
        if has_all || replies().any(|it| it == Some(&PartReply::Finished)) {
            Verdict::Committed
        } else if replies().all(may_be_prepared) && state.keeps(WideRule::NoTimeout) {
            Verdict::Unknown
        } else {
            Verdict::Aborted
        }
    }
}

pub(super) fn is_prepared(reply: Option<&PartReply>) -> bool {
    reply == Some(&PartReply::Prepared)
}

pub(super) fn may_be_prepared(reply: Option<&PartReply>) -> bool {
    reply.is_none() || is_prepared(reply)
}
