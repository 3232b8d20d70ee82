//! Decides which members this node suspects, counts the reporters of each suspicion, and declares members down.

use moim_core::maps::{VecMap, VecSet};
use moim_core::sort::CompactSort as _;
use moim_core::{MachineId, NodeId};
use moim_protocol::membership::MemberInfo;
use moim_protocol::message::gossip::Suspicion;
use moim_protocol::status::{MemberState, MemberView};

use super::Gossip;
use super::member::Member;

/// The number of machines that must suspect a member before it is down, if that many are alive.
const REPORTERS: usize = 2;

impl Gossip {
    /// Checks every member's silence, with a shorter timeout for those whose connection is `lost`. Returns the number
    /// of newly suspected members. Does nothing while verdicts are suspended.
    pub fn judge(&mut self, mono_ms: u64, lost: impl IntoIterator<Item = NodeId>) -> usize {
        if mono_ms < self.frozen_until_mono_ms {
            return 0;
        }
        let thawed = std::mem::take(&mut self.is_frozen);
        let mut begun = 0;
        for node in lost {
            let Some(member) = self.members.get_mut(&node) else { continue };
            if !member.suspected && member.is_suspicious(mono_ms, true) {
                member.suspected = true;
                self.doubts.insert(node);
                begun += 1;
            }
        }
        if self.quiet_until_mono_ms <= mono_ms {
            begun += self.judge_all(mono_ms);
        }
        if begun > 0 || thawed {
            self.assess(mono_ms);
        }
        begun
    }

    /// Suspects the members that have been silent for too long even if connected, and computes when the next one could
    /// be.
    fn judge_all(&mut self, mono_ms: u64) -> usize {
        let mut begun = 0;
        self.quiet_until_mono_ms = u64::MAX;
        for (&node, member) in self.members.iter_mut().filter(|(_, member)| !member.suspected) {
            if member.is_suspicious(mono_ms, false) {
                member.suspected = true;
                self.doubts.insert(node);
                begun += 1;
            } else {
                self.quiet_until_mono_ms =
                    self.quiet_until_mono_ms.min(member.suspicious_mono_ms());
            }
        }
        begun
    }

    /// Counts the reporters of each member and updates its state.
    pub(super) fn assess(&mut self, mono_ms: u64) {
        let is_known =
            |(node, member): (_, &Member)| member.is_doubtful() == self.doubts.contains(node);
        debug_assert!(
            self.members.iter().all(is_known),
            "the set of doubted members is out of date"
        );
        let reported = self.reported();
        // The live machines are needed only to count reporters, and usually there are none.
        let alive = if reported.is_empty() { VecMap::new() } else { self.living_machines() };
        let enough = if self.is_credulous { 1 } else { REPORTERS };
        for (node, member) in &mut self.members {
            let reporters = reported.get(node).map_or(0, VecSet::len);
            if reporters > 0 && !self.is_frozen {
                let only_itself =
                    member.is_witness() && alive.get(&member.info.member.machine) == Some(&1);
                let witnesses = alive.len() - usize::from(only_itself);
                debug_assert!(witnesses > 0, "this node must count as a witness");
                member.down |= reporters >= enough.min(witnesses);
            }
            member.settle(reporters, mono_ms);
        }
    }

    /// Returns the number of live witnesses on each machine, including this node.
    fn living_machines(&self) -> VecMap<MachineId, usize> {
        let mut living = VecMap::from([(self.info.member.machine, 1)]);
        for member in self.members.values().filter(|member| member.is_witness()) {
            *living.entry(member.info.member.machine).or_default() += 1;
        }
        living
    }

    /// Returns, for each member that is suspected at its current heartbeat, the machines that report it.
    fn reported(&self) -> VecMap<NodeId, VecSet<MachineId>> {
        let mut reported: VecMap<NodeId, VecSet<MachineId>> = VecMap::new();
        for (suspicion, reporter) in self.reports() {
            let current = self.members.get(&suspicion.member);
            let is_current =
                current.is_some_and(|member| member.published.heartbeat == suspicion.heartbeat);
            if is_current || self.is_credulous {
                reported.entry(suspicion.member).or_default().insert(reporter.member.machine);
            }
        }
        reported
    }

    /// Returns the suspicions of all witnesses, including this node.
    fn reports(&self) -> impl Iterator<Item = (Suspicion, &MemberInfo)> {
        let doubtful = || self.doubts.iter().filter_map(|node| self.members.get(node));
        let suspected = doubtful().filter(|member| member.suspected);
        let own = suspected.map(|member| (member.suspicion(), &self.info));
        let witnesses = doubtful().filter(|member| member.is_witness());
        own.chain(witnesses.flat_map(|member| {
            member.published.suspects.iter().map(|&suspicion| (suspicion, &member.info))
        }))
    }

    /// Returns the agreed state of a node. This node always considers itself alive.
    pub fn state(&self, node: NodeId) -> MemberState {
        match self.members.get(&node) {
            Some(member) => member.state,
            None if node == self.info.member.node => MemberState::Alive,
            None => MemberState::Unknown,
        }
    }

    /// Returns all members, including this node, sorted by id.
    pub fn views(&self, mono_ms: u64) -> Vec<MemberView> {
        let mut views: Vec<_> = self
            .members
            .values()
            .map(|member| MemberView {
                info: member.info.clone(),
                own: false,
                state: member.state,
                since_mono_ms: member.since_mono_ms,
                phi: member.phi(mono_ms, &self.thresholds),
                reporters: self.reporters_of(member.suspicion(), false),
                generation: member.published.heartbeat.generation,
                heartbeat: member.published.heartbeat.counter,
                heartbeat_age_ms: mono_ms.saturating_sub(member.grown_mono_ms),
                heartbeat_mono_ms: member.grown_mono_ms,
                load: member.published.load,
                low_watermark: member.published.low_watermark,
                durable: member.durable,
            })
            .collect();
        views.push(self.own_view());
        views.compact_sort_by_key(|view| view.info.member.node);
        views
    }

    fn own_view(&self) -> MemberView {
        let own = Suspicion { member: self.info.member.node, heartbeat: self.published.heartbeat };
        MemberView {
            info: self.info.clone(),
            own: true,
            state: if self.published.stopping { MemberState::Stopping } else { MemberState::Alive },
            since_mono_ms: 0,
            phi: 0.0,
            reporters: self.reporters_of(own, true),
            generation: self.published.heartbeat.generation,
            heartbeat: self.published.heartbeat.counter,
            heartbeat_age_ms: 0,
            heartbeat_mono_ms: 0,
            load: self.published.load,
            low_watermark: self.published.low_watermark,
            durable: Some(self.durable),
        }
    }

    /// Returns the nodes that report this suspicion. With `any_counter`, any heartbeat of the same generation matches.
    /// That is used for this node, to show which peers its heartbeats are not reaching.
    fn reporters_of(&self, wanted: Suspicion, any_counter: bool) -> Vec<NodeId> {
        let same = |reported: Suspicion| {
            reported.member == wanted.member
                && reported.heartbeat.generation == wanted.heartbeat.generation
                && (any_counter || reported.heartbeat.counter == wanted.heartbeat.counter)
        };
        let reports = self.reports().filter(|&(suspicion, _)| same(suspicion));
        reports.map(|(_, reporter)| reporter.member.node).collect()
    }
}
