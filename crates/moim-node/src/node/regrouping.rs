//! Orders the steps of a namespace across a change of its voters, to or from regional groups.
//!
//! The former and the new groups share no majority, so no ballot can keep them apart. Instead, this
//! node holds its requests until each reachable peer has adopted the record, has finished its work
//! with the former voters, and has delivered those writes to the other regions.
//!
//! The wait is limited, because local levels must work while another region is down. The remaining
//! steps of the former groups then merge with the new ones, like those of another region.

use moim_core::clock::Hlc;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::route::Voting;
use moim_protocol::rule::RegionRule;
use moim_state::locks::voting_of;
use moim_state::node_state::Timer;

use super::Node;

/// Requests wait for at most this many default timeouts.
const TIMEOUTS_MAX: u64 = 2;

/// The interval at which peers are asked, in milliseconds.
const ASK_MS: u64 = 100;

/// The progress of a change of the voters.
#[derive(Debug, Default)]
pub(super) struct Regrouping {
    namespaces: Vec<NamespaceId>,
    /// Whether the former or the new voters are global. Otherwise other regions do not matter.
    spans_regions: bool,
    /// The nodes that have not finished yet, including this one.
    awaited: Vec<NodeId>,
    /// The nodes that wait for this one, each with its version of the record.
    askers: Vec<(NodeId, u64)>,
    /// When this node had finished its work with the former voters.
    idle_since: Option<Hlc>,
    ask_mono_ms: u64,
    until_mono_ms: u64,
}

impl Node {
    /// The usual voters of all namespaces.
    pub(super) fn usual_voting(&self) -> Vec<(NamespaceId, Voting)> {
        let placement = &self.state.placement;
        placement.namespaces().every().map(|id| (id, placement.usual_voting(id))).collect()
    }

    /// Starts to wait if the record that was just adopted has changed any of these voters.
    pub(super) fn begin_regrouping(&mut self, before: &[(NamespaceId, Voting)]) {
        let state = &mut self.state;
        for &(namespace, former) in before {
            let voting = state.placement.usual_voting(namespace);
            if voting == former {
                continue;
            }
            let regrouping = self.regrouping.get_or_insert_default();
            regrouping.namespaces.push(namespace);
            regrouping.spans_regions |= former == Voting::Global || voting == Voting::Global;
            regrouping.idle_since = None;
            regrouping.ask_mono_ms = 0;
            regrouping.until_mono_ms =
                state.now.mono_ms + TIMEOUTS_MAX * u64::from(state.options.request_timeout_ms);
            if (former == Voting::Regional || voting == Voting::Regional)
                && state.keeps(RegionRule::Regroup)
            {
                regrouping.awaited = state.placement.other_members();
                regrouping.awaited.retain(|&it| regrouping.spans_regions || state.is_near(it));
                regrouping.awaited.push(state.own());
                state.regions.regrouped_in = state.placement.version();
                state.regions.regrouping.push(namespace);
                state.regions.has_former_voters = true;
            }
        }
    }

    /// Handles the question of a node that waits. This node has that version of the record.
    pub(super) fn on_regroups(&mut self, from: NodeId, version: u64) {
        let Some(regrouping) = &mut self.regrouping else {
            return self.state.send_fence(from, FenceMessage::Regrouped(version));
        };
        regrouping.askers.retain(|it| it.0 != from);
        regrouping.askers.push((from, version));
    }

    pub(super) fn on_regrouped(&mut self, from: NodeId, version: u64) {
        if let Some(regrouping) = &mut self.regrouping
            && version >= self.state.regions.regrouped_in
        {
            regrouping.awaited.retain(|&it| it != from);
        }
    }

    /// Asks, answers and stops waiting. Called when a turn ends.
    #[inline]
    pub(super) fn advance_regrouping(&mut self) {
        let Some(mut regrouping) = self.regrouping.take() else { return };
        let is_over = regrouping.until_mono_ms <= self.state.now.mono_ms;
        let has_finished = is_over || self.has_finished_former_work(&mut regrouping);
        let state = &mut self.state;
        if has_finished {
            for (asker, version) in regrouping.askers.drain(..) {
                state.send_fence(asker, FenceMessage::Regrouped(version));
            }
        }
        let own = state.own();
        regrouping
            .awaited
            .retain(|&it| if it == own { !has_finished } else { !is_over && state.is_linked(it) });
        if regrouping.awaited.is_empty() {
            state.regions.regrouping.clear();
        } else if regrouping.ask_mono_ms <= state.now.mono_ms {
            regrouping.ask_mono_ms = state.now.mono_ms + ASK_MS;
            state.timers.set(regrouping.ask_mono_ms, Timer::Updates);
            for &peer in regrouping.awaited.iter().filter(|&&it| it != own) {
                state.send_fence(peer, FenceMessage::Regroups(state.regions.regrouped_in));
            }
        }
        if !is_over {
            self.regrouping = Some(regrouping);
        }
    }

    /// Notices when the last member has adopted the new voters. Called periodically.
    pub(super) fn forget_former_voters(&mut self) {
        let state = &mut self.state;
        if state.regions.has_former_voters && self.regrouping.is_none() {
            let is_behind = |it| {
                state.peers.record_of(it) < state.regions.regrouped_in
                    && !state.placement.is_gone(it)
            };
            state.regions.has_former_voters =
                state.placement.other_members().into_iter().any(is_behind);
        }
    }

    fn has_finished_former_work(&self, regrouping: &mut Regrouping) -> bool {
        let state = &self.state;
        let is_former = |namespace, voting| {
            regrouping.namespaces.contains(&namespace)
                && voting != state.placement.usual_voting(namespace)
        };
        if self.coordinator.has_updates_in(is_former)
            || self.fence.has_work_in(is_former)
            || state.locking_parts().any(|(id, _)| is_former(id.0, voting_of(&id.1)))
        {
            regrouping.idle_since = None;
            return false;
        }
        if !regrouping.spans_regions {
            return true;
        }
        let idle_since = *regrouping.idle_since.get_or_insert_with(|| state.clock.last());
        self.replica.has_delivered_to_regions(idle_since, state)
    }
}
