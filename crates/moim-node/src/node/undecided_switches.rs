//! Keeps a node from serving the old keys of a namespace for which `SWAPDB` or a flush may have committed.
//!
//! A replacement is *undecided* from the moment at which its router may propose the commit, until this node's record has the commit or the end.
//! A node that starts has forgotten that moment, so all uncommitted replacements of its record are undecided.
//!
//! The node asks for the end of such a replacement if its router has failed. A vote for the commit could otherwise take effect much later.
//! It rejects the clients of the namespace before the other members stop waiting for it.

use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{Failure, Input, NotReady, RequestId};
use moim_protocol::membership::{Change, Replace, ReplacementChange, ReplacementStage};
use moim_protocol::moment::SWITCH_MS;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::Safeguard;
use moim_state::node_state::NodeState;

/// The node rejects its clients this many milliseconds before the holds can end. Its running requests finish in that time.
const MARGIN_MS: u64 = 3_000;

/// The node asks for the end this many milliseconds before it would reject its clients.
const END_MS: u64 = 2_000;

/// The failure of a node that has started with an undecided replacement.
const STARTING: Failure = Failure::NotReady(NotReady::Rejoining { awaited: 1 });

#[derive(Debug, Default)]
pub(super) struct UndecidedSwitches(Vec<Undecided>);

#[derive(Debug)]
struct Undecided {
    token: u64,
    /// `None` stands for all namespaces, because the record does not name those of a swap.
    origin: Option<NamespaceId>,
    /// The node that leads to the router.
    via: NodeId,
    /// The node rejects its clients from this time on. It is 0 if the replacement is from before the start.
    overdue_mono_ms: u64,
}

impl UndecidedSwitches {
    /// The undecided replacements of a node that starts.
    pub(super) fn of_stored_record(state: &NodeState) -> Self {
        let mut this = Self::default();
        for (&token, open) in state.placement.record().iter().flat_map(|it| &it.replacements.open) {
            let flushed = open.spares.keys().copied().map(Some);
            let origins = flushed.chain(open.spares.is_empty().then_some(None));
            let via = state.own();
            this.0.extend(origins.map(|origin| Undecided {
                token,
                origin,
                via,
                overdue_mono_ms: 0,
            }));
        }
        this.forget_decided(state);
        this
    }

    /// Records that the router of a replacement is about to propose its commit.
    pub(super) fn add(&mut self, token: u64, origin: NamespaceId, via: NodeId, state: &NodeState) {
        let overdue_mono_ms = state.now.mono_ms + SWITCH_MS - MARGIN_MS;
        self.0.push(Undecided { token, origin: Some(origin), via, overdue_mono_ms });
    }

    /// Called when a turn ends, because the router uses a new generation only from the next turn on.
    #[inline]
    pub(super) fn forget_decided(&mut self, state: &NodeState) {
        self.0.retain(|it| {
            let open =
                state.placement.record().and_then(|all| all.replacements.open.get(&it.token));
            open.is_some_and(|it| !it.is_committed) && state.keeps(Safeguard::UndecidedSwitches)
        });
    }

    /// Fails until the replacements from before the start are decided.
    pub(super) fn readiness(&self) -> Result<(), Failure> {
        if self.0.iter().any(|it| it.overdue_mono_ms == 0) { Err(STARTING) } else { Ok(()) }
    }

    /// The failure for the requests of a namespace, if the node must reject them.
    #[inline]
    pub(super) fn failure(&self, namespace: NamespaceId, state: &NodeState) -> Option<Failure> {
        let origin = || state.placement.policy(namespace).map(Namespace::origin);
        let overdue = self.0.iter().find(|it| {
            it.overdue_mono_ms <= state.now.mono_ms
                && (it.origin.is_none() || it.origin == origin())
        })?;
        let switching = Failure::NotReady(NotReady::Switching);
        Some(if overdue.overdue_mono_ms == 0 { STARTING } else { switching })
    }

    /// Returns the id and the failure of a client's request, if the node must reject it.
    #[inline]
    pub(super) fn reject(&self, input: &Input, state: &NodeState) -> Option<(RequestId, Failure)> {
        let (id, namespace) = match input {
            _ if self.0.is_empty() => return None,
            Input::Request(id, request) => (id, request.namespace),
            Input::SilentRequest(id, request)
            | Input::TransferRequest(id, request)
            | Input::RequestAfter(id, request, _) => (id, request.namespace),
            _ => return None,
        };
        Some((*id, self.failure(namespace, state)?))
    }

    /// The changes that end the replacements whose router has failed or is late.
    pub(super) fn ends(&self, state: &NodeState) -> impl Iterator<Item = Change> {
        let is_late = |it: &&Undecided| {
            !state.can_ask(it.via) || it.overdue_mono_ms <= state.now.mono_ms + END_MS
        };
        self.0.iter().filter(is_late).map(|it| {
            let (purpose, stage) = (Replace::Flush(Vec::new()), ReplacementStage::End);
            Change::Replace(Box::new(ReplacementChange { token: it.token, purpose, stage }))
        })
    }
}
