//! Remembers the keys that each peer has written lately, so that they can be repaired if the peer is lost.
//!
//! A coordinator that fails may leave a write on one owner. Steps would not see it, and when anti-entropy brought it to the
//! others, it would replace everything that they had built on the older value.

use std::collections::VecDeque;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::sort::CompactSort as _;
use moim_protocol::rule::FenceRule;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::Replica;

/// The most writes that are remembered for one peer. The unfinished ones are its last.
const WRITES_MAX: usize = 2_048;

/// The most bytes of keys that are remembered for one peer.
const KEY_BYTES_MAX: usize = 1 << 20;

/// The last writes of each peer, with the times of their arrival, and the size of their keys.
#[derive(Debug, Default)]
pub(super) struct LastWrites(VecMap<NodeId, (VecDeque<(u64, Target)>, usize)>);

impl LastWrites {
    pub(super) fn note(&mut self, from: NodeId, target: &Target, state: &NodeState) {
        let (writes, bytes) = self.0.entry(from).or_default();
        writes.push_back((state.now.mono_ms, target.clone()));
        *bytes += target.data_key.len();
        let oldest_ms = state.now.mono_ms.saturating_sub(state.options.silence_ms.into());
        while let Some((arrived_ms, first)) = writes.front()
            && (*arrived_ms < oldest_ms || writes.len() > WRITES_MAX || *bytes > KEY_BYTES_MAX)
        {
            *bytes -= first.data_key.len();
            writes.pop_front();
        }
    }
}

impl Replica {
    /// Returns the keys that the unreachable peers wrote just before they were lost.
    pub fn take_orphans(&mut self, state: &NodeState) -> Vec<Target> {
        let recent_ms = u64::from(state.options.silence_ms + state.options.request_timeout_ms);
        let is_orphan = |arrived_ms: u64| {
            state.now.mono_ms <= arrived_ms + recent_ms && state.keeps(FenceRule::Orphans)
        };
        let lost = self.last_writes.0.remove_if(|&peer, _| !state.can_ask(peer));
        let writes = lost.flat_map(|(_, (writes, _))| writes).filter(|it| is_orphan(it.0));
        let mut targets: Vec<Target> = writes.map(|(_, target)| target).collect();
        targets.compact_sort_by(|one, other| one.data_key.cmp(&other.data_key));
        targets.dedup();
        targets
    }
}
