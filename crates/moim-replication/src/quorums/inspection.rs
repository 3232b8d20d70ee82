//! Reads every owner's copy of one key, for diagnostics.

use moim_core::NodeId;
use moim_core::object::Object;
use moim_core::ring::Slot;
use moim_protocol::api::{Inspection, Outcome, ReplicaCopy, ReplicaError};
use moim_protocol::message::{Message, OpId, ReadPart, ReadResult};
use moim_protocol::namespace::Namespace;
use moim_protocol::stored::without_bytes;
use moim_state::node_state::NodeState;

use super::{Job, Operation, Quorums};

/// An inspection in progress.
#[derive(Debug)]
pub(crate) struct InspectOp {
    job: Job,
    copies: Vec<(NodeId, Option<ReplicaCopy>)>,
}

impl InspectOp {
    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.copies.iter().any(|(owner, copy)| *owner == node && copy.is_none())
    }
}

impl Quorums {
    pub fn begin_inspect(&mut self, job: Job, state: &mut NodeState) {
        let owners = job.admitted.owners.clone();
        let target = job.admitted.target.clone();
        let deadline = job.admitted.deadline_mono_ms;
        let copies = owners.iter().map(|&owner| (owner, None)).collect();
        let id =
            self.register(deadline, Operation::Inspect(Box::new(InspectOp { job, copies })), state);
        let budget_ms = state.budget_ms(deadline);
        for owner in owners {
            if state.can_ask(owner) {
                let (namespace, key) = (target.namespace, target.shared_key());
                let message = Message::Read {
                    op: id,
                    namespace,
                    key,
                    want: ReadPart::Object,
                    is_use: false,
                    budget_ms,
                };
                state.send_plain(owner, message);
            } else {
                self.inspect_refused(id, owner, state.why_not(owner), state);
            }
        }
    }

    pub(crate) fn inspect_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: ReadResult,
        state: &mut NodeState,
    ) {
        let copy = match result {
            ReadResult::Object(None) => ReplicaCopy::Missing,
            ReadResult::Object(Some(encoded)) => match Object::decode(encoded) {
                Ok(object) => held(&object),
                Err(_) => ReplicaCopy::Unknown(ReplicaError::Unsupported),
            },
            ReadResult::Digest(_) | ReadResult::Idle { .. } | ReadResult::Regional(_) => {
                ReplicaCopy::Unknown(ReplicaError::Unsupported)
            }
            ReadResult::Refused(why) => ReplicaCopy::Unknown(why),
        };
        self.inspected(from, id, copy, state);
    }

    pub(crate) fn inspect_refused(
        &mut self,
        id: OpId,
        node: NodeId,
        why: ReplicaError,
        state: &mut NodeState,
    ) {
        self.inspected(node, id, ReplicaCopy::Unknown(why), state);
    }

    fn inspected(&mut self, node: NodeId, id: OpId, copy: ReplicaCopy, state: &mut NodeState) {
        let Some(Operation::Inspect(op)) = self.operations.get_mut(id) else { return };
        if let Some(slot) =
            op.copies.iter_mut().find(|(owner, copy)| *owner == node && copy.is_none())
        {
            slot.1 = Some(copy);
        }
        if op.copies.iter().all(|(_, copy)| copy.is_some())
            && let Some(Operation::Inspect(op)) = self.operations.remove(id)
        {
            self.answer_inspect(*op, 0, state);
        }
    }

    pub(crate) fn inspect_deadline(&mut self, op: InspectOp, state: &mut NodeState) {
        let waited_ms = op.job.admitted.waited_ms(state.now.mono_ms);
        self.answer_inspect(op, waited_ms, state);
    }

    fn answer_inspect(&mut self, op: InspectOp, waited_ms: u32, state: &mut NodeState) {
        let target = &op.job.admitted.target;
        let only_slot = state.placement.policy(target.namespace).and_then(Namespace::only_slot);
        let silent = || ReplicaCopy::Unknown(ReplicaError::NoAnswer(waited_ms));
        let inspection = Inspection {
            slot: only_slot.unwrap_or_else(|| Slot::of_key(target.key())).get(),
            partition: target.partition.get(),
            copies: op
                .copies
                .into_iter()
                .map(|(node, copy)| (node, copy.unwrap_or_else(silent)))
                .collect(),
        };
        self.finish(op.job.origin, Outcome::Inspected(inspection), state);
    }
}

/// Describes an owner's object.
fn held(object: &Object) -> ReplicaCopy {
    let Object::Collection(collection) = object else {
        return ReplicaCopy::Held(object.context(), object.versions().to_vec(), None);
    };
    let version = collection.as_string().unwrap_or_else(|| without_bytes(collection.summary()));
    let has_elements = collection.kind().is_some() && !collection.is_counter();
    ReplicaCopy::Held(object.context(), vec![version], has_elements.then(|| collection.clone()))
}
