//! The decision of a forced recovery, as a function of the record and of the survivors' answers:
//! whether it is allowed, which record it makes, and what it may lose.
//!
//! The forced record is an ordinary removal of the lost members in a new lineage of versions. The
//! ring in force stays, so the survivors copy partitions to each other as in any other ring change.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::ring::{Layout, Member, Partition};
use moim_protocol::membership::{ClusterRecord, Damage, FeatureLevel, MemberInfo};
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_protocol::recovery::{
    BlockedRefill, NamespaceRisk, RecoveryPlan, RecoveryRefused, Standing,
};

use super::plan::{is_changing, layout_copies};

/// The answers to one attempt.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The members that have answered, including the node that asked.
    pub(super) standings: VecMap<NodeId, Standing>,
    /// The connected members that have not answered yet.
    pub(super) awaited: BTreeSet<NodeId>,
}

impl Survey {
    /// Refuses a recovery that is not needed, or in which a running member does not take part.
    pub(super) fn check(
        &self,
        record: &ClusterRecord,
        namespaces: &Namespaces,
        named: Option<&BTreeSet<NodeId>>,
    ) -> Result<(), RecoveryRefused> {
        let voters = record.voters();
        let can_vote = |node: &&NodeId| self.has_disk(record, **node);
        let reachable = voters.iter().filter(can_vote).count();
        let is_closed = |policy: &Namespace| self.has_closed_group(record, policy);
        let is_blocked = self.standings.values().any(|standing| standing.blocked_refill.is_some());
        if 2 * reachable > voters.len() && !is_blocked && !namespaces.all().any(is_closed) {
            return Err(RecoveryRefused::MajorityReachable { reachable, voters: voters.len() });
        }
        if let Some(&node) = self.awaited.first() {
            return Err(RecoveryRefused::NoAnswer(node));
        }
        let is_lost = |node: &NodeId| !record.gone.contains(node) && !self.survives(record, *node);
        for (&node, standing) in &self.standings {
            if standing.is_busy || standing.version != record.version {
                return Err(RecoveryRefused::Busy(node));
            }
            if let Some(&member) = standing.in_contact.iter().find(|member| is_lost(member)) {
                return Err(RecoveryRefused::InContact { member, seen_by: node });
            }
        }
        if let Some(named) = named {
            if let Some(&node) = named.iter().find(|&&node| self.survives(record, node)) {
                return Err(RecoveryRefused::NotLost(node));
            }
            let mut lost = record.members.iter().map(|info| info.member.node).filter(is_lost);
            if let Some(node) = lost.find(|node| !named.contains(node)) {
                return Err(RecoveryRefused::NotNamed(node));
            }
        }
        let has_owner = record.ring.members().iter().any(|it| self.survives(record, it.node));
        if has_owner { Ok(()) } else { Err(RecoveryRefused::NoOwner) }
    }

    /// Whether a group of a consistent namespace lacks a majority of its owners.
    fn has_closed_group(&self, record: &ClusterRecord, policy: &Namespace) -> bool {
        let is_closed = |partition| {
            let owners = record.ring.holders_of(partition, &policy.n);
            let owners = owners.filter(|&owner| !record.is_excluded(owner));
            let place = Place { partition, namespace: policy.id() };
            let missing = owners.clone().filter(|&owner| self.lacks(record, owner, place));
            owners.clone().count() > 0 && 2 * missing.count() >= owners.count()
        };
        policy.is_consistent() && partitions(record, policy).any(is_closed)
    }

    /// Whether an owner is lost, or has lost the keys or the votes that it had in a place.
    fn lacks(&self, record: &ClusterRecord, owner: NodeId, place: Place) -> bool {
        let standing = self.standings.get(&owner);
        !self.survives(record, owner)
            || !self.has_disk(record, owner)
            || standing.is_some_and(|standing| standing.without_vote.contains(&place))
    }

    /// Returns the blocked refill of an owner if it includes this partition.
    fn refill_of(&self, owner: NodeId, partition: Partition) -> Option<&BlockedRefill> {
        let refill = self.standings.get(&owner)?.blocked_refill.as_ref();
        refill.filter(|refill| refill.partitions.contains(&partition))
    }

    /// Whether a member has answered, and has not been removed before.
    fn survives(&self, record: &ClusterRecord, node: NodeId) -> bool {
        self.standings.contains_key(&node) && !record.gone.contains(&node)
    }

    /// Whether a member has answered, and still has the disk that the record names.
    fn has_disk(&self, record: &ClusterRecord, node: NodeId) -> bool {
        let named = record.disks.get(&node).copied().unwrap_or(0);
        self.standings.get(&node).is_some_and(|standing| standing.disk == named)
    }

    /// Returns the record in which the survivors are the cluster. A survivor that was leaving
    /// stays, and one that was joining goes on.
    pub(super) fn forced(
        &self,
        record: &ClusterRecord,
        namespaces: &Namespaces,
        version: u64,
    ) -> ClusterRecord {
        let survives = |node: NodeId| self.survives(record, node);
        let latest = |info: &MemberInfo| {
            let mut rings = record.next.iter().chain([&record.ring]);
            rings.find_map(|ring| ring.member(info.member.node)).cloned()
        };
        let survivors = record.members.iter().filter(|info| survives(info.member.node));
        let members: Vec<Member> = survivors.filter_map(latest).collect();
        let next = if members == record.ring.members() {
            record.namespaces.values().any(is_changing).then(|| record.ring.clone())
        } else {
            let copies = layout_copies(namespaces, &members);
            let ring = record.ring.with_members_in(Layout::Teams, version, members, copies);
            // Only more than MEMBERS_MAX survivors make no ring. Then the running change goes on as
            // it was.
            ring.ok().or_else(|| record.next.clone())
        };
        let in_force = record.ring.members().iter().map(|member| member.node);
        let gone = in_force.filter(|&node| !survives(node)).collect();
        let disks = self.standings.iter().filter(|&(&node, it)| survives(node) && it.disk != 0);
        let disks = disks.map(|(&node, standing)| (node, standing.disk)).collect();
        let level = record.level.max(FeatureLevel::BASE);
        let mut forced = ClusterRecord { version, next, disks, gone, level, ..record.clone() };
        let is_next = |node| forced.next.as_ref().is_some_and(|ring| ring.member(node).is_some());
        let is_listed =
            |info: &&MemberInfo| record.is_in_force(info.member.node) || is_next(info.member.node);
        forced.members = record.members.iter().filter(is_listed).cloned().collect();
        // The lost members can no longer report that such a namespace is empty.
        forced.switching.clear();
        forced.conversions.clear();
        forced
    }

    /// Describes the recovery for the operator.
    pub(super) fn plan(
        &self,
        record: &ClusterRecord,
        namespaces: &Namespaces,
        version: u64,
    ) -> RecoveryPlan {
        let survives = |info: &MemberInfo| self.survives(record, info.member.node);
        let (survivors, lost): (Vec<_>, _) = record.members.iter().cloned().partition(survives);
        let ids = survivors.iter().map(|info| info.member.node);
        let emptied = ids.filter(|&node| !self.has_disk(record, node)).collect();
        let namespaces = namespaces.all().map(|policy| self.risk(record, policy)).collect();
        RecoveryPlan { version, survivors, emptied, lost, namespaces }
    }

    fn risk(&self, record: &ClusterRecord, policy: &Namespace) -> NamespaceRisk {
        let (name, is_consistent) = (policy.name.clone(), policy.is_consistent());
        let mut risk = NamespaceRisk {
            name,
            is_consistent,
            partitions: 0,
            without_copy: 0,
            may_lack_writes: 0,
        };
        for at in partitions(record, policy) {
            risk.partitions += 1;
            let place = Place { partition: at, namespace: policy.id() };
            let is_refilling = |owner| !is_consistent && self.refill_of(owner, at).is_some();
            let is_missing = |owner| self.lacks(record, owner, place) || is_refilling(owner);
            let mut owners = record.ring.holders_of(at, &policy.n);
            let is_salvaged = |owner| self.refill_of(owner, at).is_some_and(|it| it.is_salvaged);
            match Damage::of((&record.ring, &policy.n), at, policy, is_missing) {
                Damage::None => {}
                Damage::Total if !owners.any(is_salvaged) => risk.without_copy += 1,
                Damage::Writes | Damage::Total => risk.may_lack_writes += 1,
            }
        }
        risk
    }
}

/// The partitions in which a namespace can have keys.
fn partitions(record: &ClusterRecord, policy: &Namespace) -> impl Iterator<Item = Partition> {
    let home = policy.only_slot().map(|slot| record.ring.partitions().of(slot));
    record.ring.partitions().all().filter(move |&at| home.is_none_or(|home| home == at))
}
