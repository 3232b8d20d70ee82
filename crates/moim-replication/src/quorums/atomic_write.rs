//! Sends all writes of a step to each replica in one message.
//!
//! Each key of a step is an ordinary write with its own quorum, stamp and retries. Only the messages are combined. The
//! keys of an atomic write have the same owners and the same deadline, and a replica answers them together. So they all ask
//! the same owners and fallbacks in the same turn, and every node that gets one of them gets all. Once a replica has
//! stored the atomic write, single keys may travel alone, because repair will bring the others from that replica.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use moim_core::NodeId;
use moim_protocol::api::BatchId;
use moim_protocol::message::{AtomicWrite, KeyWrite, Message, OpId};
use moim_state::admitted::AtomicWriteId;
use moim_state::node_state::NodeState;

use super::Quorums;
use crate::quorums::write::WriteOp;

/// The atomic writes of this turn that have not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The messages by atomic write, receiver, and the owner that the receiver stands in for. Each has the
    /// batch that must be durable before it is sent.
    messages: BTreeMap<(AtomicWriteId, NodeId, Option<NodeId>), (BatchId, AtomicWrite)>,
    atomic_writes: u64,
}

impl Outbox {
    pub(super) fn next_id(&mut self) -> AtomicWriteId {
        self.atomic_writes += 1;
        AtomicWriteId(
            NonZeroU64::new(self.atomic_writes).expect("atomic writes are counted from 1"),
        )
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Adds a write for `node`, which is an owner or stands in for one.
    pub(crate) fn add(
        &mut self,
        (id, op): (OpId, &WriteOp),
        (atomic, node, fallback_for): (AtomicWriteId, NodeId, Option<NodeId>),
        state: &NodeState,
    ) {
        let target = &op.admitted.target;
        let (reveals, message) =
            self.messages.entry((atomic, node, fallback_for)).or_insert_with(|| {
                let (namespace, writes) = (target.namespace, Vec::new());
                let budget_ms = state.budget_ms(op.admitted.deadline_mono_ms);
                let uses_margin = op.uses_margin;
                (
                    BatchId::default(),
                    AtomicWrite { namespace, fallback_for, uses_margin, writes, budget_ms },
                )
            });
        *reveals = op.reveals(state).max(*reveals);
        message.writes.push(KeyWrite {
            op: id,
            key: target.shared_key(),
            object: op.stored.encoded.clone(),
        });
    }

    pub(super) fn flush(&mut self, state: &mut NodeState) {
        while let Some(((_, node, _), (reveals, atomic))) = self.messages.pop_first() {
            state.send(node, reveals, Message::AtomicWrite(Box::new(atomic)));
        }
    }
}

impl Quorums {
    /// Returns the id of a new atomic write.
    pub fn next_atomic_write(&mut self) -> AtomicWriteId {
        self.outbox.next_id()
    }

    /// Whether an atomic write waits for [`Self::send_atomic_writes`].
    #[inline]
    pub fn has_unsent_writes(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Sends the atomic writes of this turn.
    #[inline]
    pub fn send_atomic_writes(&mut self, state: &mut NodeState) {
        self.outbox.flush(state);
    }
}
