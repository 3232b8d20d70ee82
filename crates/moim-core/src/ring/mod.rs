//! The consistent-hashing ring, which determines the nodes that store each key.
//!
//! A key hashes to one of 16384 slots, using Redis Cluster's hash function so that cluster clients
//! find the right node. A range of consecutive slots forms a [`Partition`], and each partition is a
//! virtual node of the member that owns it. The copies of a partition go to the first N different
//! machines clockwise, preferring zones that have no copy yet. This is Dynamo's third strategy
//! (section 6.2). The owner table is stored in the ring, so all nodes that have the same ring agree
//! on it.
//!
//! If members are in several data centres, each data centre also has its own ring. Namespaces that
//! set their copies per data centre ([`Copies::Within`]) use those rings, so a change in one data
//! centre moves no data in another.
//!
//! Invariants:
//!
//! - A preference list never contains the same machine twice.
//! - A member's number of virtual nodes is proportional to its weight.
//! - A ring is immutable. A change produces a new ring with a higher version.
//!
//! How nodes agree on the next version is outside this module.

mod claim;
mod copies;
mod rebalance;
mod redeal;
mod shards;
mod slot;
mod teams;
mod voters;
mod zones;

pub use claim::claim;
pub use copies::{Copies, CopiesError};
pub use slot::{Partition, PartitionCount, PartitionCountError, SLOTS, Slot, hash_tag};
pub use voters::without_dominance;
pub use zones::{UNNAMED_ZONE, configured_zone, host_of, host_zone};

use crate::quorum::COPIES_MAX;
use crate::sort::CompactSort as _;
use crate::{MachineId, NodeId};

/// A member of the ring, with the attributes that placement uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node's id.
    pub node: NodeId,
    /// The node's machine. A machine never holds two copies of a key.
    pub machine: MachineId,
    /// The rack or availability zone. Copies go to different zones if there are enough.
    pub zone: String,
    /// The data centre.
    pub dc: String,
    /// The capacity relative to other members, at least 1. The number of virtual nodes is
    /// proportional to it.
    pub weight: u32,
}

/// The most members that a ring can have. Indexes into the owner table must fit in 16 bits, and
/// gossip must fit in one frame.
pub const MEMBERS_MAX: usize = 1_000;

/// The number of copies for which a data centre's own ring is laid out.
const COPIES_WITHIN: u8 = 3;

/// How a new ring arranges its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Each member's partitions are spread around the ring. Founders calculate this ring for
    /// themselves if they cannot form teams, so it must not change.
    Spread,
    /// The members form teams with few owner sets, unless that would cost balance or move more data.
    Teams,
}

/// One version of the assignment of partitions to members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    version: u64,
    partitions: PartitionCount,
    members: Vec<Member>,
    /// For each partition, the index of the member that has it as a virtual node.
    owners: Vec<u16>,
    /// For each partition, the members in the order in which they are chosen to hold a copy. The
    /// lists have equal length and are concatenated, because every request looks one up.
    preferences: Vec<u16>,
    /// The ring of each data centre, sorted by name. Empty if there is only one data centre.
    within: Vec<Self>,
}

/// The reason that a ring is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// There are no members, or more than [`MEMBERS_MAX`].
    #[error("a ring has 1 to {MEMBERS_MAX} members, not {0}")]
    Members(usize),
    /// Two members have the same node id.
    #[error("node {0} is in the ring twice")]
    Duplicate(NodeId),
    /// The owner table does not have exactly one valid member for each partition.
    #[error("the owner table does not name one member for each partition")]
    Owners,
}

impl Ring {
    /// Like [`Self::found_in`], with [`Layout::Spread`].
    pub fn found(
        partitions: PartitionCount,
        members: Vec<Member>,
        copies: u8,
    ) -> Result<Self, RingError> {
        Self::found_in(Layout::Spread, partitions, members, copies)
    }

    /// Creates a cluster's first ring. Members are sorted by id and get partitions by weight, so
    /// every node computes the same ring from the same members.
    pub fn found_in(
        layout: Layout,
        partitions: PartitionCount,
        mut members: Vec<Member>,
        copies: u8,
    ) -> Result<Self, RingError> {
        members.compact_sort_by_key(|member| member.node);
        check_members(&members)?;
        let owners = claim(partitions, &members, copies);
        let mut ring = Self::from_parts(1, partitions, members, owners)?;
        if layout == Layout::Teams && teams::are_possible(&ring.members, copies) {
            let owners = teams::claim(ring.owners.len(), &ring.members);
            ring = ring.or_teams(owners, None)?;
        }
        ring.divided(layout, None)
    }

    /// Like [`Self::with_members_in`], with [`Layout::Spread`].
    pub fn with_members(
        &self,
        version: u64,
        members: Vec<Member>,
        copies: u8,
    ) -> Result<Self, RingError> {
        self.with_members_in(Layout::Spread, version, members, copies)
    }

    /// Returns a later version of this ring with different members. It moves as few copies as
    /// balance allows.
    pub fn with_members_in(
        &self,
        layout: Layout,
        version: u64,
        mut members: Vec<Member>,
        copies: u8,
    ) -> Result<Self, RingError> {
        assert!(version > self.version, "versions grow");
        members.compact_sort_by_key(|member| member.node);
        check_members(&members)?;
        if layout == Layout::Teams
            && let Some(owners) = shards::divided(self, &members)
        {
            return Self::from_parts(version, self.partitions, members, owners)?
                .divided(layout, Some(self));
        }
        let owners = self.next_owners(Layout::Spread, &members, copies);
        let mut ring = Self::from_parts(version, self.partitions, members, owners)?;
        if layout == Layout::Teams && teams::are_possible(&ring.members, copies) {
            let owners = self.next_owners(layout, &ring.members, copies);
            ring = ring.or_teams(owners, Some(self))?;
        }
        let ring = ring.divided(layout, Some(self))?;
        let versions = ring.within.iter().map(Self::version);
        debug_assert!({ versions }.all(|of_centre| of_centre == version), "one version for all");
        Ok(ring)
    }

    /// Returns the ring with this owner table of teams if it is preferred, and otherwise this ring.
    fn or_teams(self, owners: Vec<u16>, before: Option<&Self>) -> Result<Self, RingError> {
        let teams = Self::from_parts(self.version, self.partitions, self.members.clone(), owners)?;
        Ok(if teams::is_preferred(&teams, &self, before) { teams } else { self })
    }

    /// Returns the owner table that follows this ring's, for these sorted members.
    fn next_owners(&self, layout: Layout, members: &[Member], copies: u8) -> Vec<u16> {
        let stays = |owner: &u16| {
            let node = self.members[usize::from(*owner)].node;
            let at = members.iter().position(|member| member.node == node)?;
            Some(u16::try_from(at).expect("a ring holds at most MEMBERS_MAX members"))
        };
        let before: Vec<_> = self.owners.iter().map(stays).collect();
        let mut owners = rebalance::rebalance(layout, self.partitions, members, &before, copies);
        // Only a new weight justifies the extra moves. A join must not fill the old members' disks.
        let is_reweighted =
            |new: &Member| self.member(new.node).is_some_and(|it| it.weight != new.weight);
        if members.iter().any(is_reweighted) && rebalance::machines(members) > usize::from(copies) {
            let shares = rebalance::shares(members, owners.len(), copies);
            owners = redeal::redeal(members, owners, &shares, copies);
        }
        owners
    }

    /// Adds a ring for each data centre if there are several, starting from the corresponding rings
    /// in `before`.
    fn divided(mut self, layout: Layout, before: Option<&Self>) -> Result<Self, RingError> {
        let mut centres: Vec<_> = self.members.iter().map(|member| &member.dc).collect();
        centres.compact_sort();
        centres.dedup();
        if centres.len() < 2 {
            return Ok(self);
        }
        let ring = |centre: &String| {
            let members = self.members.iter().filter(|member| member.dc == *centre).cloned();
            let before = before.and_then(|before| before.within(centre));
            if let Some(before) = before {
                if layout == Layout::Teams && members.clone().eq(before.members.iter().cloned()) {
                    return Ok(Self { version: self.version, ..before.clone() });
                }
                return before.with_members_in(
                    layout,
                    self.version,
                    members.collect(),
                    COPIES_WITHIN,
                );
            }
            let founded =
                Self::found_in(layout, self.partitions, members.collect(), COPIES_WITHIN)?;
            Ok(Self { version: self.version, ..founded })
        };
        self.within = centres.into_iter().map(ring).collect::<Result<_, _>>()?;
        Ok(self)
    }

    /// Completes a ring that was stored or sent without its data centres' rings, by computing them
    /// as at founding.
    pub fn as_founded(self) -> Result<Self, RingError> {
        self.divided(Layout::Spread, None)
    }

    /// Returns this ring with the given rings for its data centres, which must be sorted by name.
    pub fn with_centres(self, within: Vec<Self>) -> Result<Self, RingError> {
        let is_one = |ring: &Self| {
            let centre = ring.members.first().map(|member| &member.dc);
            ring.partitions == self.partitions
                && ring.version <= self.version
                && ring
                    .members
                    .iter()
                    .all(|member| Some(&member.dc) == centre && self.member(member.node).is_some())
        };
        let is_sorted = within.windows(2).all(|pair| pair[0].centre() < pair[1].centre());
        let members: usize = within.iter().map(|ring| ring.members.len()).sum();
        let is_whole = within.is_empty() || members == self.members.len();
        if !is_whole || !is_sorted || !within.iter().all(is_one) {
            return Err(RingError::Owners);
        }
        Ok(Self { within, ..self })
    }

    /// Returns the rings of the data centres, or none if there is only one data centre.
    pub fn centres(&self) -> &[Self] {
        &self.within
    }

    /// Returns the first member's data centre. In a data centre's own ring, all members share it.
    fn centre(&self) -> &str {
        &self.members[0].dc
    }

    /// Returns the ring of the named data centre, if it has members.
    pub fn within(&self, centre: &str) -> Option<&Self> {
        if self.within.is_empty() {
            return (self.centre() == centre).then_some(self);
        }
        self.within.iter().find(|ring| ring.centre() == centre)
    }

    /// Rebuilds and validates a ring that was stored or received.
    pub fn from_parts(
        version: u64,
        partitions: PartitionCount,
        members: Vec<Member>,
        owners: Vec<u16>,
    ) -> Result<Self, RingError> {
        check_members(&members)?;
        let known = owners.iter().all(|&owner| usize::from(owner) < members.len());
        if !known || owners.len() != usize::from(partitions.get()) {
            return Err(RingError::Owners);
        }
        let preferences = preferences(&Places::of(&members), &owners);
        assert_eq!(
            preferences.len() % owners.len(),
            0,
            "each list names every machine, up to a bound"
        );
        Ok(Self { version, partitions, members, owners, preferences, within: Vec::new() })
    }

    /// Returns the version, which is 1 for the first ring and grows with each change.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the number of partitions, which is fixed for the life of the cluster.
    pub fn partitions(&self) -> PartitionCount {
        self.partitions
    }

    /// Returns all members.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns, for each partition, the index in [`Self::members`] of the member that has it as a
    /// virtual node.
    pub fn owners(&self) -> &[u16] {
        &self.owners
    }

    /// Returns the member with this id.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Returns the number of different machines. No partition can have more copies than this.
    pub fn machines(&self) -> usize {
        let mut machines: Vec<_> = self.members.iter().map(|member| member.machine).collect();
        machines.sort_unstable();
        machines.dedup();
        machines.len()
    }

    /// Returns how many copies a namespace gets if it asks for `n`. There is at most one per
    /// machine.
    pub fn copies(&self, n: u8) -> u8 {
        u8::try_from(self.machines()).map_or(n, |machines| n.min(machines)).max(1)
    }

    /// Returns the partition of a key.
    pub fn partition_of(&self, key: &[u8]) -> Partition {
        self.partitions.of(Slot::of_key(key))
    }

    /// Returns the owners of a partition for `n` copies: the first `n` members of its preference
    /// list.
    pub fn owners_of(
        &self,
        partition: Partition,
        n: u8,
    ) -> impl ExactSizeIterator<Item = NodeId> + Clone {
        let order = self.preference_list(partition);
        let count = order.len().min(usize::from(n));
        order[..count].iter().map(|&member| self.members[usize::from(member)].node)
    }

    /// Returns the owners of a partition in a namespace with these `copies`. A data centre without
    /// members holds none of its copies. If none of the named data centres has members, the total
    /// number is placed anywhere.
    pub fn holders_of(
        &self,
        partition: Partition,
        copies: &Copies,
    ) -> impl Iterator<Item = NodeId> + Clone {
        let rings = self.rings_for(copies);
        rings.flat_map(move |(ring, n)| ring.owners_of(partition, n))
    }

    /// Returns the rings that place these copies, each with its number of copies: either this ring,
    /// or those of the data centres.
    fn rings_for(&self, copies: &Copies) -> impl Iterator<Item = (&Self, u8)> + Clone {
        let centres = match copies {
            Copies::Anywhere(_) => None,
            Copies::Within(centres) => Some(centres),
        };
        let within = centres.into_iter().flatten();
        let within = within.filter_map(|(centre, &n)| Some((self.within(centre)?, n)));
        let whole = within.clone().next().is_none().then(|| (self, copies.total()));
        whole.into_iter().chain(within)
    }

    /// Whether `node` holds one of these copies.
    pub fn holds(&self, node: NodeId, partition: Partition, copies: &Copies) -> bool {
        self.holders_of(partition, copies).any(|holder| holder == node)
    }

    fn preference_list(&self, partition: Partition) -> &[u16] {
        let length = self.preferences.len() / self.owners.len();
        let start = usize::from(partition.get()) * length;
        &self.preferences[start..start + length]
    }

    /// Returns the fallbacks for unavailable owners of a partition, in the order in which to try
    /// them. They follow the owners in the preference list, so each is on a different machine and
    /// unused zones come first (Dynamo, section 4.6).
    pub fn fallbacks_of(
        &self,
        partition: Partition,
        n: u8,
    ) -> impl ExactSizeIterator<Item = NodeId> + Clone {
        let order = self.preference_list(partition);
        let owners = order.len().min(usize::from(n));
        order[owners..].iter().map(|&member| self.members[usize::from(member)].node)
    }

    /// Returns the fallbacks in a namespace with these `copies`, for each data centre in turn.
    pub fn fallbacks_for(
        &self,
        partition: Partition,
        copies: &Copies,
    ) -> impl Iterator<Item = NodeId> + Clone {
        let rings = self.rings_for(copies);
        rings.flat_map(move |(ring, n)| ring.fallbacks_of(partition, n))
    }

    /// Whether `node` holds one of the `n` copies of `partition`.
    pub fn owns(&self, node: NodeId, partition: Partition, n: u8) -> bool {
        self.owners_of(partition, n).any(|owner| owner == node)
    }
}

fn check_members(members: &[Member]) -> Result<(), RingError> {
    if members.is_empty() || members.len() > MEMBERS_MAX {
        return Err(RingError::Members(members.len()));
    }
    let mut ids: Vec<_> = members.iter().map(|member| member.node).collect();
    ids.compact_sort();
    match ids.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(RingError::Duplicate(pair[0])),
        None => Ok(()),
    }
}

/// Each member's machine and zone as numbers, because placement compares them millions of times.
struct Places {
    machine: Vec<MachineId>,
    zone: Vec<usize>,
    machines: usize,
}

impl Places {
    fn of(members: &[Member]) -> Self {
        let machine: Vec<_> = members.iter().map(|member| member.machine).collect();
        let names: Vec<_> = members.iter().map(|member| (&member.dc, &member.zone)).collect();
        let zone = names
            .iter()
            .map(|name| names.iter().take_while(|other| *other != name).count())
            .collect();
        let machines = machine.iter().collect::<std::collections::BTreeSet<_>>().len();
        Self { machine, zone, machines }
    }
}

/// Builds the concatenated preference lists of all partitions.
///
/// Each list goes clockwise from its partition and takes the first member of each machine, with
/// members of unused zones ahead of the others. Members whose weight is too small to own a
/// partition come last, so they hold copies only if no other member can.
fn preferences(places: &Places, owners: &[u16]) -> Vec<u16> {
    // Twice the largest N is enough to choose zones from, and keeps large rings cheap to build.
    let enough = places.machines.min(2 * usize::from(COPIES_MAX));
    let mut lists = vec![0; enough * owners.len()];
    let mut nearest = Vec::with_capacity(enough + 1);
    // Walk counter-clockwise. Each partition's list is its own owner followed by the next
    // partition's list, so one full round primes the list.
    let around = || (0..owners.len()).rev();
    for &owner in around().map(|at| &owners[at]) {
        put_first(&mut nearest, owner, enough, places);
    }
    for at in around() {
        put_first(&mut nearest, owners[at], enough, places);
        put_in_order(&nearest, places, &mut lists[at * enough..][..enough]);
    }
    lists
}

/// Puts `member` at the front of `nearest`, which lists the first member of each machine clockwise.
/// It replaces any other member of the same machine.
fn put_first(nearest: &mut Vec<u16>, member: u16, enough: usize, places: &Places) {
    let machine = |index: u16| places.machine[usize::from(index)];
    let known = nearest.iter().position(|&known| machine(known) == machine(member));
    let at = known.unwrap_or_else(|| {
        nearest.truncate(enough - 1);
        nearest.push(member);
        nearest.len() - 1
    });
    nearest[..=at].rotate_right(1);
    nearest[0] = member;
}

/// Fills a preference list with the first of the `nearest` members in each zone, then the other
/// nearest members, and then members of machines that are still missing.
fn put_in_order(nearest: &[u16], places: &Places, list: &mut [u16]) {
    let zone = |index: u16| places.zone[usize::from(index)];
    let is_first = |at: usize| nearest[..at].iter().all(|&near| zone(near) != zone(nearest[at]));
    let firsts = (0..nearest.len()).filter(|&at| is_first(at));
    let others = (0..nearest.len()).filter(|&at| !is_first(at));
    for (place, at) in list.iter_mut().zip(firsts.chain(others)) {
        *place = nearest[at];
    }
    let machine = |index: u16| places.machine[usize::from(index)];
    let mut length = nearest.len();
    for member in 0..u16::try_from(places.machine.len()).expect("members are at most MEMBERS_MAX") {
        if length >= list.len() {
            break;
        }
        if list[..length].iter().all(|&known| machine(known) != machine(member)) {
            list[length] = member;
            length += 1;
        }
    }
}

#[cfg(test)]
mod tests;
