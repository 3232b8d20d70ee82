//! Decides whether a running node can serve requests, given the peers that it reaches and their
//! clocks.
//!
//! Load balancers and rolling restarts act on the answer. It must be no for a node whose clients
//! would do better elsewhere. But a fault that affects all nodes alike, such as a few partitions
//! without owners, must not take every node out of service. The rule therefore depends on how much
//! of the cluster the node reaches:
//!
//! - A node that reaches at least half of the machines serves, unless no partition of any namespace
//!   can be read or written.
//! - A node that reaches fewer, or no other machine, is *cut off*. It serves only if some namespace
//!   can be both read and written in most of its partitions. Fallbacks, weak levels and levels
//!   within one data centre make that possible.
//! - If a cut-off node has met no other machine since it started, only namespace 0 counts. Such a
//!   node probably has a wrong secret or address, and a rolling restart must stop there even if
//!   some cache could still be served.
//!
//! A node whose clock disagrees with those of most members does not serve either, because each side
//! rejects or outranks the writes of the other. Nothing in the node depends on this module:
//! requests are always attempted.

use moim_core::NodeId;
use moim_core::maps::VecSet;
use moim_core::ring::Partition;
use moim_protocol::api::Intent;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::namespace::Namespace;
use moim_protocol::status::Outage;
use moim_state::node_state::NodeState;

use super::redundancy::partitions_of;

/// The time that a peer's report of its clock may take to arrive, in milliseconds.
const REPORT_DELAY_MS: u64 = 1_000;

/// In a ring with more partitions, a unanimous sample decides, because the node's clients wait.
const EXAMINED_MAX: usize = 1_024;

/// The distance between the sampled partitions. It is prime, so that they have different owners.
const SAMPLE_STEP: usize = 37;

/// Returns the reason why this node cannot serve, if there is one.
pub(crate) fn outage(state: &NodeState) -> Option<Outage> {
    let record = state.record()?;
    if state.has_left() || state.placement.is_gone(state.own()) {
        return Some(Outage::Removed);
    }
    too_few_members(record, state).or_else(|| wrong_clock(record, state))
}

fn too_few_members(record: &ClusterRecord, state: &NodeState) -> Option<Outage> {
    let members = || record.members.iter();
    let is_up = |node: &NodeId| *node == state.own() || state.peers.is_up(*node);
    let up: VecSet<_> = members().map(|info| info.member.node).filter(is_up).collect();
    if up.len() == record.members.len() || (Reach { record, up: &up, state }).can_serve() {
        return None;
    }
    let away = members().filter(|info| !up.contains(&info.member.node));
    Some(Outage::TooFewMembers {
        reached: up.len(),
        members: record.members.len(),
        unreachable: away.map(|info| info.peer_address.clone()).collect(),
    })
}

/// The members that this node reaches.
struct Reach<'a> {
    record: &'a ClusterRecord,
    up: &'a VecSet<NodeId>,
    state: &'a NodeState,
}

impl Reach<'_> {
    fn can_serve(&self) -> bool {
        let policies = self.distinct_policies();
        let partitions = |policy| partitions_of(&self.state.placement, policy);
        if !self.is_cut_off() {
            return policies.into_iter().any(|policy| {
                partitions(policy).any(|partition| {
                    self.reaches_level(policy, partition, Intent::Read)
                        || self.reaches_level(policy, partition, Intent::Write)
                })
            });
        }
        let has_met_others = self.has_met_another_machine();
        let mut counted =
            policies.into_iter().filter(|policy| has_met_others || policy.name == "0");
        counted.any(|policy| {
            let serves = |&partition: &Partition| {
                self.reaches_level(policy, partition, Intent::Read)
                    && self.reaches_level(policy, partition, Intent::Write)
            };
            let count = partitions(policy).count();
            let sample = || partitions(policy).step_by(SAMPLE_STEP);
            let served = sample().filter(serves).count();
            if count > EXAMINED_MAX && (served == 0 || served == sample().count()) {
                return served > 0;
            }
            2 * partitions(policy).filter(serves).count() > count
        })
    }

    /// Returns the first namespace of each kind. The others of its kind have the same owners and
    /// levels.
    fn distinct_policies(&self) -> Vec<&Namespace> {
        let mut distinct: Vec<&Namespace> = Vec::new();
        let levels = |policy: &Namespace| (policy.r, policy.w, policy.sloppy, policy.only_slot());
        for policy in self.state.placement.namespaces().all() {
            if !distinct.iter().any(|known| known.n == policy.n && levels(known) == levels(policy))
            {
                distinct.push(policy);
            }
        }
        distinct
    }

    fn is_cut_off(&self) -> bool {
        let members = self.record.ring.members().iter();
        let up = members.filter(|member| self.up.contains(&member.node));
        let reached = up.map(|member| member.machine).collect::<VecSet<_>>().len();
        let machines = self.record.ring.machines();
        2 * reached < machines || (reached == 1 && machines > 1)
    }

    fn has_met_another_machine(&self) -> bool {
        let own = self.state.info.member.machine;
        self.state.peers.iter().any(|(_, peer)| peer.was_met() && peer.info.member.machine != own)
    }

    /// Whether a request at the namespace's own level can succeed in a partition.
    fn reaches_level(&self, policy: &Namespace, partition: Partition, intent: Intent) -> bool {
        let placement = &self.state.placement;
        let level = if intent == Intent::Read { policy.r } else { policy.w };
        let (owners, sets) = placement.owners_for(partition, policy);
        let centres = placement.centres(&owners, policy);
        let select = |mask: u32| {
            let selected = owners.iter().enumerate().filter(move |(at, _)| mask >> at & 1 == 1);
            selected.map(|(_, owner)| *owner)
        };
        let reaches = |mask: u32| {
            let (up, away): (Vec<_>, Vec<_>) =
                select(mask).partition(|owner| self.up.contains(owner));
            let copies = u8::try_from(mask.count_ones()).unwrap_or(u8::MAX);
            let short = usize::from(level.resolve(copies)).saturating_sub(up.len());
            short == 0 || self.has_fallbacks(policy, partition, &owners, &away, short)
        };
        sets.voters_for(level, &centres).into_iter().all(|voters| {
            // Fallbacks alone cannot answer a read, because they do not know the older keys.
            let has_owner = select(voters.in_force).any(|owner| self.up.contains(&owner));
            (has_owner || intent != Intent::Read)
                && reaches(voters.in_force)
                && (voters.next == 0 || reaches(voters.next))
        })
    }

    /// Whether `needed` fallbacks are up that may each stand in for another one of the owners that
    /// are `away`.
    fn has_fallbacks(
        &self,
        policy: &Namespace,
        partition: Partition,
        owners: &[NodeId],
        away: &[NodeId],
        needed: usize,
    ) -> bool {
        if !policy.sloppy || self.up.iter().filter(|up| !owners.contains(up)).count() < needed {
            return false;
        }
        let is_by_centre = matches!(policy.n, moim_core::ring::Copies::Within(_));
        let centre = |node: NodeId| {
            self.record.member(node).filter(|_| is_by_centre).map(|info| &info.member.dc)
        };
        let mut vacancies: Vec<_> = away.iter().map(|&owner| centre(owner)).collect();
        let fallbacks = self.record.ring.fallbacks_for(partition, &policy.n);
        let fallbacks = fallbacks.filter(|node| self.up.contains(node) && !owners.contains(node));
        let appointed = fallbacks.filter_map(|node| {
            let vacancy = vacancies.iter().position(|&vacant| vacant == centre(node))?;
            Some(vacancies.swap_remove(vacancy))
        });
        appointed.take(needed).count() == needed
    }
}

/// Compares this node's clock with those of the members that are up.
///
/// A peer's low watermark arrives by gossip and is never ahead of its clock, but may be far behind
/// it. So it proves that this node is behind. That this node is ahead must be confirmed by the time
/// that the peer reported in a comparison. Only co-owners compare, so the other members count
/// without that confirmation if most co-owners give it.
fn wrong_clock(record: &ClusterRecord, state: &NodeState) -> Option<Outage> {
    let options = &state.options;
    let skew_ms = options.max_clock_skew_ms;
    // An idle peer advances its timestamps only once per tick, and its report takes time to arrive.
    let lead_ms_max = skew_ms + u64::from(options.stability_tick_ms) + REPORT_DELAY_MS;
    let (mut ahead_ms, mut behind_ms) = (Vec::new(), Vec::new());
    let (co_owners, mut unconfirmed) = (state.placement.co_owners(), 0);
    let members = record.members.iter().map(|info| info.member.node);
    // A peer does not advance its timestamps while it refills.
    for peer in members.filter(|&node| state.peers.is_up(node) && !state.gossip.is_refilling(node))
    {
        let watermark = state.gossip.low_watermark([peer]);
        if !state.is_plausible(watermark) {
            behind_ms.push(watermark.millis().saturating_sub(state.now.wall_ms));
        } else if state.now.wall_ms.saturating_sub(watermark.millis()) > skew_ms {
            let lead_ms = state.clock_lead_ms(peer);
            ahead_ms.extend(lead_ms.filter(|&lead_ms| lead_ms > lead_ms_max));
            unconfirmed += usize::from(lead_ms.is_none() && !co_owners.contains(&peer));
        }
    }
    let others = if 2 * ahead_ms.len() > co_owners.len() + 1 { unconfirmed } else { 0 };
    let of_most = |differences: Vec<u64>, others: usize| {
        let is_most = 2 * (differences.len() + others) > record.members.len();
        differences.into_iter().min().filter(|_| is_most)
    };
    let ahead = of_most(ahead_ms, others).map(|by_ms| Outage::ClockAhead { by_ms });
    ahead.or_else(|| of_most(behind_ms, 0).map(|by_ms| Outage::ClockBehind { by_ms }))
}
