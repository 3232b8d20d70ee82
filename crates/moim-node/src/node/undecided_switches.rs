//! Keeps a node from serving the old keys of a namespace for which `SWAPDB` or a flush may have committed.
//!
//! A replacement is *undecided* from the moment at which its router may propose the commit, until this node's record has the commit or the end.
//! A node that starts has forgotten that moment, so all uncommitted replacements of its record are undecided.
//!
//! The node asks for the end of such a replacement if its router has failed. A vote for the commit could otherwise take effect much later.
//! It rejects its clients before the other members stop waiting for it.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_protocol::api::{Failure, NotReady};
use moim_protocol::membership::{Change, Replace, ReplacementChange, ReplacementStage};
use moim_protocol::moment::SWITCH_MS;
use moim_protocol::rule::Safeguard;
use moim_state::node_state::NodeState;

/// The node rejects its clients this many milliseconds before the holds can end. Its running requests finish in that time.
const MARGIN_MS: u64 = 3_000;

/// The node asks for the end this many milliseconds before it would reject its clients.
const END_MS: u64 = 2_000;

/// The failure of a request while a replacement is overdue.
pub(super) const FAILURE: Failure = Failure::NotReady(NotReady::Rejoining { awaited: 1 });

/// The undecided replacements by their tokens. Each has the node that leads to its router, and the time at which it is overdue.
#[derive(Debug, Default)]
pub(super) struct UndecidedSwitches(BTreeMap<u64, (NodeId, u64)>);

impl UndecidedSwitches {
    /// The undecided replacements of a node that starts.
    pub(super) fn of_stored_record(state: &NodeState) -> Self {
        let open = state.placement.record().into_iter().flat_map(|it| it.replacements.open.keys());
        let mut this = Self(open.map(|&token| (token, (state.own(), 0))).collect());
        this.forget_decided(state);
        this
    }

    /// Records that the router of a replacement may now propose its commit.
    pub(super) fn add(&mut self, token: u64, via: NodeId, state: &NodeState) {
        self.0.entry(token).or_insert((via, state.now.mono_ms + SWITCH_MS - MARGIN_MS));
    }

    /// Called when a turn ends, because the router uses a new generation only from the next turn on.
    #[inline]
    pub(super) fn forget_decided(&mut self, state: &NodeState) {
        if self.0.is_empty() {
            return;
        }
        let open = |token: &u64| state.placement.record()?.replacements.open.get(token);
        let is_guarded = state.keeps(Safeguard::UndecidedSwitches);
        self.0.retain(|token, _| is_guarded && open(token).is_some_and(|it| !it.is_committed));
    }

    /// Whether the node must reject its clients.
    #[inline]
    pub(super) fn is_overdue(&self, state: &NodeState) -> bool {
        !self.0.is_empty() && self.0.values().any(|it| it.1 <= state.now.mono_ms)
    }

    /// The changes that end the replacements whose router has failed or is late.
    pub(super) fn ends(&self, state: &NodeState) -> impl Iterator<Item = Change> {
        let is_late = |(via, overdue_ms): (NodeId, u64)| {
            !state.can_ask(via) || overdue_ms <= state.now.mono_ms + END_MS
        };
        self.0.iter().filter(move |it| is_late(*it.1)).map(|(&token, _)| {
            let (purpose, stage) = (Replace::Flush(Vec::new()), ReplacementStage::End);
            Change::Replace(Box::new(ReplacementChange { token, purpose, stage }))
        })
    }
}
