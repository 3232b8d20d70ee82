//! Takes a plain write round a failed link, and brings its reply back the same way.
//!
//! The node in the middle keeps no state. The replica remembers that node until the write's deadline, and sends it a
//! copy of each reply to a write of that coordinator.

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{Detour, FenceMessage};

use super::NodeState;

/// For each coordinator whose write has come on a detour: the node in the middle, and the write's deadline.
#[derive(Debug, Default)]
pub(super) struct Detours(VecMap<NodeId, (NodeId, u64)>);

impl NodeState {
    /// Wraps a write or its reply, so that any peer passes it on to `to`.
    pub fn detour(&self, to: NodeId, message: Message) -> Message {
        let detour = Detour { from: self.own(), to, record: self.placement.version(), message };
        Message::Fence(Box::new(FenceMessage::Detour(Box::new(detour))))
    }

    /// Passes a detour on, or returns its sender and its message if they are for this node. A
    /// message under another cluster record is dropped, and the coordinator repeats it.
    pub fn on_detour(&mut self, via: NodeId, mut detour: Box<Detour>) -> Option<(NodeId, Message)> {
        if detour.to != self.own() {
            if detour.from == via {
                self.send_fence(detour.to, FenceMessage::Detour(detour));
            }
            return None;
        }
        if let Some(&mut budget_ms) = detour.message.write_budget_ms_mut() {
            let known = self.detours.0.entry(detour.from).or_insert((via, 0));
            *known = (via, known.1.max(self.now.mono_ms + u64::from(budget_ms)));
        }
        (detour.record == self.placement.version()).then_some((detour.from, detour.message))
    }

    /// Sends a copy of a reply on the detour that its write may have taken.
    #[inline]
    pub(super) fn copy_to_detour(&mut self, to: NodeId, message: &Message) {
        if self.detours.0.is_empty() || !message.is_write_reply() {
            return;
        }
        let now_ms = self.now.mono_ms;
        self.detours.0.retain(|_, (_, until_ms)| now_ms < *until_ms);
        if let Some(&(via, _)) = self.detours.0.get(&to) {
            self.send_plain(via, self.detour(to, message.clone()));
        }
    }
}
