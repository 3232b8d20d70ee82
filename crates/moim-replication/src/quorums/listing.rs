//! Coordinates two requests: listing the keys of a partition page by page, and inspecting every
//! owner's copy of one key for diagnostics.
//!
//! A page joins the lists of R owners, so it contains every acknowledged key even if one owner
//! missed the write. Keys are ordered by hash; see [`moim_protocol::keyspace`].

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::Object;
use moim_core::ring::Slot;
use moim_protocol::api::{Inspection, Intent, KeysPage, Outcome, ReplicaCopy, ReplicaError};
use moim_protocol::keyspace;
use moim_protocol::message::{
    KeyEntries, Message, OpId, OverviewMessage, ReadPart, ReadResult, clamp_limit,
};
use moim_protocol::namespace::Namespace;
use moim_protocol::stored::without_bytes;
use moim_protocol::target::Target;
use moim_state::admitted::unavailable;
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;

use super::{Job, Operation, Quorums};

/// A listing in progress.
#[derive(Debug)]
pub(crate) struct ListingOp {
    job: Job,
    answers: Vec<(NodeId, Option<Result<KeyEntries, ReplicaError>>)>,
}

impl ListingOp {
    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.answers.iter().any(|(owner, answer)| *owner == node && answer.is_none())
    }
}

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
    pub fn begin_listing(&mut self, job: Job, from_hash: u32, limit: u16, state: &mut NodeState) {
        // Ask all eligible owners at once, and return the page as soon as R have answered.
        let owners: Owners = job.admitted.read_owners().collect();
        debug_assert!(!owners.is_empty(), "the listing has no owner to ask");
        let deadline = job.admitted.deadline_mono_ms;
        let Target { namespace, partition, .. } = job.admitted.target;
        let answers = owners.iter().map(|&owner| (owner, None)).collect();
        let id = self.register(
            deadline,
            Operation::Listing(Box::new(ListingOp { job, answers })),
            state,
        );
        let limit = clamp_limit(limit);
        let budget_ms = state.budget_ms(deadline);
        for owner in owners {
            if state.can_ask(owner) {
                let page = Message::Overview(OverviewMessage::Keys {
                    op: id,
                    namespace,
                    partition,
                    from_hash,
                    limit,
                    budget_ms,
                });
                state.send_plain(owner, page);
            } else {
                self.on_keys_reply(owner, id, Err(state.why_not(owner)), state);
            }
        }
    }

    pub fn on_keys_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: Result<KeyEntries, ReplicaError>,
        state: &mut NodeState,
    ) {
        let Some(Operation::Listing(op)) = self.operations.get_mut(id) else { return };
        if let Some(slot) =
            op.answers.iter_mut().find(|(owner, answer)| *owner == from && answer.is_none())
        {
            slot.1 = Some(result);
        }
        let needed = usize::from(op.job.admitted.needs_r());
        let good = op.answers.iter().filter(|(_, answer)| matches!(answer, Some(Ok(_)))).count();
        let open = op.answers.iter().filter(|(_, answer)| answer.is_none()).count();
        if good >= needed || good + open < needed {
            self.end_listing(id, state);
        }
    }

    fn end_listing(&mut self, id: OpId, state: &mut NodeState) {
        if let Some(Operation::Listing(op)) = self.operations.remove(id) {
            self.answer_listing(*op, state);
        }
    }

    pub(crate) fn listing_deadline(&mut self, mut op: ListingOp, state: &mut NodeState) {
        let waited_ms = op.job.admitted.waited_ms(state.now.mono_ms);
        for (_, answer) in &mut op.answers {
            answer.get_or_insert(Err(ReplicaError::NoAnswer(waited_ms)));
        }
        self.answer_listing(op, state);
    }

    fn answer_listing(&mut self, op: ListingOp, state: &mut NodeState) {
        let mut pages = Vec::new();
        let mut missing = Vec::new();
        for (node, answer) in op.answers {
            match answer {
                Some(Ok(page)) => pages.push(page),
                Some(Err(why)) => missing.push((node, why)),
                None => {}
            }
        }
        let needed = op.job.admitted.needs_r();
        let got = u8::try_from(pages.len()).expect("owners are at most COPIES_MAX");
        let outcome = if got >= needed {
            Outcome::Keys(join_pages(pages))
        } else {
            unavailable(Intent::Read, op.job.admitted.r, (needed, got), missing.into_iter())
        };
        self.finish(op.job.origin, outcome, state);
    }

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

/// Joins the replicas' pages, up to the hash at which the first of them ends. If replicas differ on
/// a key, the newest write decides whether it is listed.
fn join_pages(pages: Vec<KeyEntries>) -> KeysPage {
    let end = pages.iter().filter_map(|page| page.complete_below).min();
    let mut newest: BTreeMap<(u32, Bytes), (Hlc, bool)> = BTreeMap::new();
    for (key, written, live) in pages.into_iter().flat_map(|page| page.keys) {
        let hash = keyspace::key_hash(&key);
        if end.is_none_or(|end| hash < end) {
            let slot = newest.entry((hash, key)).or_insert((written, live));
            *slot = (*slot).max((written, live));
        }
    }
    let keys = newest.into_iter().filter(|(_, (_, live))| *live).map(|((_, key), _)| key).collect();
    KeysPage { keys, next_hash: end }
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
