//! Tells whether the other side of a split may have writes that this node has not seen.
//!
//! A minority can acknowledge writes, with fallbacks or at a low level. It delivers them after the
//! split, and its low watermarks pass the split's end only then.

use super::NodeState;

impl NodeState {
    /// Records that a member is unreachable, or that all members have delivered their writes since.
    pub fn review_splits(&mut self) {
        if !self.reaches_all_members() {
            self.completeness.last_split_ms =
                Some(self.clock.last().millis().max(self.now.wall_ms));
        } else if let Some(split_ms) = self.completeness.last_split_ms {
            let others = self.placement.other_members();
            if others.is_empty() || self.gossip.low_watermark(others).millis() > split_ms {
                self.completeness.last_split_ms = None;
            }
        }
    }

    /// Whether a member is unreachable, or may still hold writes from such a time.
    pub fn may_be_split(&self) -> bool {
        self.completeness.last_split_ms.is_some() || !self.reaches_all_members()
    }

    fn reaches_all_members(&self) -> bool {
        self.record().is_none_or(|it| it.members.iter().all(|info| self.can_ask(info.member.node)))
    }
}
