//! Tells whether the other side of a split may have writes that this node has not seen.
//!
//! A minority can acknowledge writes, with fallbacks or at a low level. It delivers them after the
//! split, and its low watermarks pass the split's end only then.

use moim_core::NamespaceId;
use moim_protocol::voting::Voting;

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

    /// Whether both sides of a split can update a key of the namespace, and a merge must keep their
    /// elements. A cache need not keep any, and relies on its deletions.
    pub fn keeps_elements(&self, namespace: NamespaceId) -> bool {
        self.placement.policy(namespace).is_some_and(|policy| {
            !policy.is_consistent()
                && !policy.is_cache()
                && (policy.sloppy || self.placement.usual_voting(namespace) != Voting::Global)
        })
    }

    /// Whether the namespace [keeps elements](Self::keeps_elements), and a step may now miss an
    /// acknowledged write. At a local level, that needs no split.
    pub fn may_miss_writes(&self, namespace: NamespaceId) -> bool {
        let has_regions = || {
            self.placement.merges_across_centres(namespace)
                && self.placement.usual_voting(namespace) != Voting::Global
        };
        self.keeps_elements(namespace) && (self.may_be_split() || has_regions())
    }

    fn reaches_all_members(&self) -> bool {
        self.record().is_none_or(|it| it.members.iter().all(|info| self.can_ask(info.member.node)))
    }
}
