//! Answers the requests of other nodes for the chunks of a large collection.
//!
//! The source supplies exactly the stub's state if that is still in its memory. Otherwise it supplies its own copy,
//! provided that the copy includes that state. All chunks then come from one snapshot.

use moim_core::object::paged::{Miss, attempt};
use moim_core::object::{Collection, Header};
use moim_protocol::api::BatchId;
use moim_protocol::message::{CatchUpMessage, ChunkRequest, ElementChunk, Message};
use moim_protocol::target::{Asker, Target};
use moim_state::node_state::{NOTHING, NodeState};

use super::build::Goal;
use super::{Need, QueueId, TICK_MS, Transfer, Waiter, encode, stub_of};
use crate::replica::{Replica, Work};

/// A snapshot is kept this many times longer for another data centre, whose link may be slow.
const REMOTE_LOAN_FACTOR: u64 = 4;

impl Replica {
    pub(super) fn on_chunk_request(
        &mut self,
        asker: Asker,
        request: ChunkRequest,
        state: &mut NodeState,
    ) {
        let digest = stub_of(request.wanted.clone()).map(|wanted| wanted.digest());
        let lent = |digest| {
            self.collection_transfers.lent.get(&digest).map(|(collection, _)| collection.clone())
        };
        if let Some(collection) =
            digest.and_then(|it| lent(it).or_else(|| state.store.large.find(it)))
        {
            return self.supply(asker, &request, (collection, NOTHING), state);
        }
        match state.placement.locate(request.namespace, &request.key) {
            Some(target) if request.from == 0 => {
                self.work(Work::Supply { asker, target, request: Box::new(request) }, state);
            }
            _ => Self::send_chunk(asker, None, NOTHING, state),
        }
    }

    /// Answers a request for the first chunk from this node's copy, which `batch` has written.
    pub(in crate::replica) fn supply_own(
        &mut self,
        (asker, target, request): (Asker, Target, Box<ChunkRequest>),
        (held, batch): (Option<&Header>, BatchId),
        state: &mut NodeState,
    ) {
        let own = held.and_then(Header::large).zip(stub_of(request.wanted.clone()));
        let Some((own, _)) = own.filter(|(own, wanted)| own.has_seen(wanted)) else {
            return Self::send_chunk(asker, None, NOTHING, state);
        };
        let opened = self.open_own(&target.data_key, held, state);
        if let Some(collection) = state.store.large.find(own.digest()) {
            return self.supply(asker, &request, (collection, batch), state);
        }
        // A load would wait for this node's own fetch, which may wait for the asker.
        let transfer = self.collection_transfers.transfer(&QueueId::local(&target.data_key));
        let is_mirroring =
            matches!(transfer, Some(Transfer::Build(it)) if matches!(it.goal, Goal::Fetch(_)));
        if opened == Err(Miss::Unreadable) || is_mirroring {
            return Self::send_chunk(asker, None, NOTHING, state);
        }
        let limits = (asker.until_mono_ms, request.wanted.len());
        let work = Box::new(Work::Supply { asker, target: target.clone(), request });
        self.await_elements(&target, (Need::Own, Waiter::Work(work)), limits, state);
    }

    fn supply(
        &mut self,
        asker: Asker,
        request: &ChunkRequest,
        (collection, reveals): (Collection, BatchId),
        state: &mut NodeState,
    ) {
        let to_usize = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let (known, bytes) =
            (request.known.clone().and_then(stub_of), state.options.catch_up_chunk_bytes);
        // The pages that a transfer reads must not fill the cache.
        let collection = collection.unloaded();
        let elements = match request.spans.clone() {
            Some(spans) => collection.answer_spans(spans, bytes),
            None => attempt(|| {
                collection.unloaded().page(to_usize(request.from), known.as_ref(), to_usize(bytes))
            })
            .ok(),
        };
        let Some(elements) = elements else {
            self.collection_transfers.lent.remove(&collection.digest());
            return Self::send_chunk(asker, None, NOTHING, state);
        };
        Self::send_chunk(
            asker,
            Some(ElementChunk { stub: encode(&collection), elements }),
            reveals,
            state,
        );
        let factor = if state.is_near(asker.node) { 1 } else { REMOTE_LOAN_FACTOR };
        let until_mono_ms =
            state.now.mono_ms + factor * u64::from(state.options.exchange_answer_ms);
        self.collection_transfers.lent.insert(collection.digest(), (collection, until_mono_ms));
        self.collection_transfers.tick_within(TICK_MS, state);
    }

    /// Sends a chunk, or `None` if this node cannot supply the state.
    pub(in crate::replica) fn send_chunk(
        asker: Asker,
        chunk: Option<ElementChunk>,
        reveals: BatchId,
        state: &mut NodeState,
    ) {
        let message = Message::CatchUp(Box::new(CatchUpMessage::Chunk(asker.op, chunk)));
        state.send(asker.node, reveals, message);
    }
}
