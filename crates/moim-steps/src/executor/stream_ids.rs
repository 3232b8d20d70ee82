//! Keeps the ids of a stream unique when a step has missed entries of this node.
//!
//! A read leaves this node's copy out if the disk is slow, or if merging that copy would take too long. The step could then
//! generate an id again that this node has used in a split. So it takes a lane that no other step uses.

use moim_core::NodeId;
use moim_core::object::stream::IdLane;
use moim_core::object::{Header, Kind};
use moim_state::node_state::NodeState;

use super::step::Step;

impl Step {
    /// Changes the step's lane if the cached own copy of the key at this position is a stream with writes that the step has not read.
    pub(super) fn avoid_unread_ids(&mut self, at: usize, state: &mut NodeState) {
        let step_key = &self.key_reads[at];
        let Some(own) = state.store.peek_header(&step_key.target.data_key) else { return };
        if matches!(&own, Header::Collection(it) if it.kind() == Some(Kind::Stream))
            && state.placement.owns(&step_key.target)
            && step_key.held.as_ref().map_or_else(
                || own.collection(state.now.wall_ms).is_some(),
                |read| !read.covers(&own),
            )
        {
            let lane = IdLane::of_substitute(NodeId(state.own().0 ^ state.next_op().0));
            self.keys = std::mem::take(&mut self.keys).with_id_lane(lane);
        }
    }
}
