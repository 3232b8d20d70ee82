//! The messages of a build that fetches another node's state. [`Mirror`] decides which parts differ.

use moim_core::NodeId;
use moim_core::object::Collection;
use moim_core::object::paged::{Mirror, attempt};
use moim_protocol::api::ReplicaError;
use moim_protocol::message::{CatchUpMessage, ChunkRequest, ElementChunk, Message, OpId};
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::build::Goal;
use super::fetch::Request;
use super::{Transfer, encode, stub_of};
use crate::replica::Replica;

#[derive(Debug)]
pub(super) struct Mirroring {
    pub(super) mirror: Mirror,
    source: NodeId,
    /// The request that has no answer yet.
    request: Option<Request>,
    /// How far the mirror had come when it last went back to the root.
    rewound_rank: u64,
    /// Keeps this node's rows in memory, so that it can supply them meanwhile.
    _own: Option<Collection>,
}

impl Mirroring {
    pub(super) fn new(source: NodeId, mirror: Mirror, own: Option<Collection>) -> Self {
        Self { mirror, source, request: None, rewound_rank: 0, _own: own }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.request.is_some()
    }

    pub(super) fn awaited_source(&self) -> Option<NodeId> {
        self.is_waiting().then_some(self.source)
    }

    pub(super) fn ask_next(&mut self, target: &Target, state: &mut NodeState) {
        let op = self.request.insert(Request::new(state)).op;
        self.ask(op, target, state);
    }

    fn ask(&self, op: OpId, target: &Target, state: &mut NodeState) {
        let request = ChunkRequest {
            namespace: target.namespace,
            key: target.shared_key(),
            wanted: encode(self.mirror.stub()),
            known: None,
            from: self.mirror.has_begun().into(),
            spans: self.mirror.request(),
        };
        state.send_plain(
            self.source,
            Message::CatchUp(Box::new(CatchUpMessage::Request(op, request))),
        );
    }

    /// Repeats a request that may have been lost, or gives up.
    pub(super) fn watch(
        &mut self,
        target: &Target,
        is_awaited: bool,
        state: &mut NodeState,
    ) -> Result<(), ReplicaError> {
        if let Some(request) = &mut self.request
            && request.is_due(self.source, is_awaited, state)?
        {
            let op = request.op;
            self.ask(op, target, state);
        }
        Ok(())
    }

    /// Takes an answer, and returns `None` if the fetch cannot continue.
    fn add(&mut self, answer: Option<ElementChunk>) -> Option<()> {
        self.request = None;
        let Some(answer) = answer else {
            // The source no longer has the state. It supplies its current one from the root on.
            let rank = self.mirror.confirmed();
            self.mirror.retarget(&self.mirror.stub().clone());
            return (rank > std::mem::replace(&mut self.rewound_rank, rank)).then_some(());
        };
        let (supplied, wanted) = (stub_of(answer.stub)?, self.mirror.stub());
        if supplied.digest() != wanted.digest() {
            (!self.mirror.has_begun() && supplied.has_seen(wanted)).then_some(())?;
            self.mirror.retarget(&supplied);
        }
        self.mirror.add_answer(answer.elements).ok()
    }

    /// Counts the elements beyond the rank `furthest` as progress of the refill or move that waits for this key.
    pub(super) fn report_progress(&self, target: &Target, furthest: u64, state: &mut NodeState) {
        let (size, completeness) = (self.mirror.stub().size(), &mut state.completeness);
        let bytes =
            self.mirror.confirmed().saturating_sub(furthest) * (size.bytes / size.elements.max(1));
        if completeness.is_receiving(target.partition) {
            completeness
                .refill
                .iter_mut()
                .chain(&mut completeness.moving)
                .for_each(|it| it.add_bytes(bytes));
        }
    }

    pub(super) fn finish(&self) -> Result<Collection, ReplicaError> {
        attempt(|| self.mirror.finish()).or(Err(ReplicaError::Disk))?.ok_or(ReplicaError::CatchUp)
    }
}

impl Replica {
    /// Handles the answer to a request for spans.
    pub(super) fn on_spans(
        &mut self,
        from: NodeId,
        op: OpId,
        answer: Option<ElementChunk>,
        state: &mut NodeState,
    ) {
        let asked = self.collection_transfers.keys.iter_mut().find_map(|(queue, catch_up)| {
            let Some((Transfer::Build(build), _)) = &mut catch_up.transfer else { return None };
            let Goal::Fetch(it) = &mut build.goal else { return None };
            ((it.source, it.request.as_ref()?.op) == (from, op)).then(|| (queue.clone(), it))
        });
        let Some((queue, mirroring)) = asked else { return };
        match mirroring.add(answer) {
            Some(()) => self.advance_build(&queue, state),
            None => self.fail_transfer(&queue, ReplicaError::CatchUp, state),
        }
    }
}
