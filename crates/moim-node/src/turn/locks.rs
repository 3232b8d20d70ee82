//! The queries and messages of wide steps that several parts use.

use moim_core::NodeId;

use super::Turn;
use crate::fenced::FenceMessage;
use crate::locks::WideMessage;
use crate::rule::WideRule;
use crate::target::Target;

impl Turn {
    /// Like [`Self::keeps`], for a rule of wide steps.
    #[inline]
    pub(crate) fn keeps_wide(&self, rule: WideRule) -> bool {
        self.options.keeps_wide(rule)
    }

    pub(crate) fn send_wide(&mut self, to: NodeId, message: WideMessage) {
        self.send_fence(to, FenceMessage::Wide(message));
    }

    /// Whether this node's replica knows a lock on the key.
    #[inline]
    pub(crate) fn is_locked(&self, target: &Target) -> bool {
        self.store.locks.is_locked(target.namespace, target.key())
    }

    /// Whether neither this node nor any peer that it reaches can reach `node`.
    pub(crate) fn is_cut_off(&self, node: NodeId) -> bool {
        let reaches = |peer| peer != node && self.is_linked(peer) && self.are_linked(peer, node);
        !self.is_linked(node) && !self.peers.iter().any(|(peer, _)| reaches(peer))
    }
}
