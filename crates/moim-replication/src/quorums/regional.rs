//! Judges the reply of a replica that has refilled only from its own region.
//!
//! The reply counts if the operation has a local level and runs in that region. Every other
//! operation treats the replica as not ready. See `completeness/regional` in `moim-state`.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::api::{Intent, ReplicaError};
use moim_protocol::message::{LONG_HELD, OpId, ReadResult, WriteResult};
use moim_state::node_state::NodeState;

use super::{Operation, Quorums};

impl Quorums {
    /// Returns the meaning of [`ReadResult::Regional`] for an operation.
    pub(super) fn regional_read(
        &self,
        from: NodeId,
        id: OpId,
        object: Option<Bytes>,
        state: &NodeState,
    ) -> ReadResult {
        if self.stays_in_region_of(from, id, state) {
            ReadResult::Object(object)
        } else {
            ReadResult::Refused(ReplicaError::NotReady)
        }
    }

    /// Returns the meaning of [`ReplicaError::Regional`] for an operation.
    pub(super) fn regional_write(
        &self,
        from: NodeId,
        id: OpId,
        superseded_by: Hlc,
        state: &NodeState,
    ) -> WriteResult {
        if !self.stays_in_region_of(from, id, state) {
            WriteResult::Refused(ReplicaError::NotReady)
        } else if superseded_by == Hlc::ZERO {
            WriteResult::Stored
        } else {
            WriteResult::Superseded { by: superseded_by, held_ms: LONG_HELD }
        }
    }

    fn stays_in_region_of(&self, owner: NodeId, id: OpId, state: &NodeState) -> bool {
        let level = match self.operations.get(id) {
            Some(Operation::Read(read)) => read.admitted().r,
            Some(Operation::Write(write)) if write.intent == Intent::Read => write.admitted.r,
            Some(Operation::Write(write)) => write.admitted.w,
            _ => return false,
        };
        let info = state.record().and_then(|record| record.member(owner));
        level.is_local() && info.is_some_and(|info| info.member.dc == state.info.member.dc)
    }
}
