//! Answers which nodes own a key, a partition or a Merkle tree, given the cluster record and the
//! namespace policies.
//!
//! A partition *moves* while the cluster record names next owners for it that differ from the
//! current ones. During a move, both sets count as owners. All of them get every write, and a level
//! must be reached in each set ([`crate::owners`]). Before a cluster is founded, there is no ring
//! and nothing has an owner. A namespace with one slot has owners only in the partition of that
//! slot.
//!
//! `peers` tracks which owners are reachable. `membership` and `ring_change` produce the record.

mod coordinators;
mod fenced;
mod groups;
mod history;
mod moved;
mod owner_table;
mod regional;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::quorum::Level;
use moim_core::ring::{Copies, Partition, Ring};
use moim_core::sort::CompactSort as _;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::keyspace;
use moim_protocol::membership::{ClusterRecord, MemberInfo};
use moim_protocol::namespace::{Factors, Namespace, Namespaces};
use moim_protocol::route::REGION_COPIES_MIN;
use moim_protocol::target::Target;
use smallvec::SmallVec;

use self::history::{History, Since};
use self::moved::{Move, Ownership, moved, moves};
use self::owner_table::OwnerTable;
use crate::owners::{Centres, OwnerSets, Owners, nearest_first};

pub use self::moved::OwnershipChange;

/// The ring and the namespaces, as this node knows them.
#[derive(Debug)]
pub struct Placement {
    own: NodeId,
    record: Option<Arc<ClusterRecord>>,
    configured: Namespaces,
    /// The configured namespaces, with the changes in the cluster record applied.
    namespaces: Namespaces,
    /// One table for each distinct pair of N and next N. Most namespaces share a pair and therefore
    /// a table. Empty until there is a record.
    tables: Vec<OwnerTable>,
    history: History,
    /// The only partition of each namespace with one slot.
    homes: VecMap<NamespaceId, Partition>,
    /// The consistent namespaces, sorted.
    consistent: Vec<NamespaceId>,
    /// The other owners of this node's partitions, in both rings and all namespaces, sorted.
    co_owners: Vec<NodeId>,
    /// The other members on this node's machine.
    other_shards: Vec<NodeId>,
    has_one_server: bool,
    /// The fewest copies with which a region has groups. Only a mutation lowers it.
    pub region_copies_min: u8,
}

impl Placement {
    pub fn new(own: NodeId, record: Option<ClusterRecord>, namespaces: Namespaces) -> Self {
        let (tables, homes) = (Vec::new(), VecMap::new());
        let configured = namespaces.clone();
        let mut placement = Self {
            own,
            record: None,
            configured,
            namespaces,
            tables,
            history: History::default(),
            homes,
            consistent: Vec::new(),
            co_owners: Vec::new(),
            other_shards: Vec::new(),
            has_one_server: false,
            region_copies_min: REGION_COPIES_MIN,
        };
        if let Some(record) = record {
            placement.set_record(record);
        }
        placement
    }

    /// A placement with the same record, which knows nothing of earlier ones.
    pub(crate) fn duplicate(&self) -> Self {
        Self::new(self.own, self.record().cloned(), self.configured.clone())
    }

    /// The cluster record, which may not be durable yet.
    #[inline]
    pub fn record(&self) -> Option<&ClusterRecord> {
        self.record.as_deref()
    }

    /// The same record, for a caller that changes the node's state while it reads it.
    pub fn shared_record(&self) -> Option<Arc<ClusterRecord>> {
        self.record.clone()
    }

    /// The version of the record; 0 if there is none.
    #[inline]
    pub fn version(&self) -> u64 {
        self.record.as_ref().map_or(0, |record| record.version)
    }

    /// Switches to a newer record. Returns the partitions that this node gains and the trees that
    /// it loses.
    pub fn set_record(&mut self, record: ClusterRecord) -> OwnershipChange {
        assert!(record.version > self.version(), "the record version must increase");
        let version = record.version;
        let namespaces = self.configured.in_record(&record);
        let namespaces_before = std::mem::replace(&mut self.namespaces, namespaces);
        self.consistent =
            self.namespaces.all().filter(|it| it.is_consistent()).map(Namespace::id).collect();
        self.consistent.compact_sort();
        let before = self.record.replace(Arc::new(record));
        let partitions = self.ring().expect("the record was just set").partitions();
        let home = |policy: &Namespace| Some((policy.id(), partitions.of(policy.only_slot()?)));
        let homes = self.namespaces.generations().filter_map(home).collect();
        let homes_before = std::mem::replace(&mut self.homes, homes);
        let record = self.record.as_ref().expect("the record was just set");
        let factors = self.namespaces.factors().into_iter();
        let tables = factors.map(|factors| OwnerTable::new(self.own, record, factors)).collect();
        let tables_before = std::mem::replace(&mut self.tables, tables);
        let owners: BTreeSet<_> = self.owned().flat_map(|at| self.owners_in_any(at)).collect();
        self.co_owners = owners.into_iter().filter(|&owner| owner != self.own).collect();
        let machine = record.ring.member(self.own).map(|it| it.machine);
        let shards = record.ring.members().iter().filter(|it| Some(it.machine) == machine);
        self.other_shards = shards.map(|it| it.node).filter(|&it| it != self.own).collect();
        self.has_one_server = record.ring.machines() == 1;
        let held = Ownership { namespaces: &namespaces_before, tables: &tables_before };
        let now = Ownership { namespaces: &self.namespaces, tables: &self.tables };
        debug_assert!(now.is_whole(), "a namespace has no owners");
        let all = || record.ring.partitions().all();
        let first = Since { any: version, in_force: version };
        self.history = match before {
            None => all().map(|_| first).collect(),
            Some(before) => {
                let moves = moves(self.own, &before, &held, &now);
                let since = |(partition, found): (Partition, Move)| {
                    let mut since = self.history.of(partition).unwrap_or(first);
                    if found != Move::None {
                        since.any = version;
                    }
                    if found == Move::InForce || version > before.version + 1 {
                        since.in_force = version;
                    }
                    since
                };
                all().zip(all().map(moves)).map(since).collect()
            }
        };
        let has_moved = |at: &Partition| self.history.of(*at).is_some_and(|it| it.any == version);
        let are_named_alike = held.namespaces.every().eq(now.namespaces.every());
        let mut moved =
            moved(self.own, &held, &now, all().filter(|at| !are_named_alike || has_moved(at)));
        let is_switched = |id| !homes_before.contains_key(id) && held.namespaces.get(*id).is_some();
        for (&namespace, &home) in self.homes.iter().filter(|(id, _)| is_switched(id)) {
            let others = all().filter(|&partition| partition != home);
            moved.dropped.extend(others.map(|partition| Place { partition, namespace }));
        }
        moved
    }

    /// Whether a node with this version of the record knows the partition's current owners.
    pub fn is_known_at(&self, version: u64, partition: Partition) -> bool {
        self.history.of(partition).is_none_or(|since| since.any <= version)
    }

    /// Whether a majority of the partition's voters overlaps each majority since that record. That
    /// holds for two consecutive records, and for all records with the same owners in force.
    pub fn majorities_overlap_since(&self, version: u64, partition: Partition) -> bool {
        self.is_known_at(version.saturating_add(1), partition)
            || self.history.of(partition).is_some_and(|since| since.in_force <= version)
    }

    /// A hash of everything that determines this node's partitions, used to validate persisted
    /// state. It changes whenever the namespaces or the record change.
    pub fn fingerprint(&self) -> u64 {
        let namespaces = self.namespaces.fingerprint();
        match self.version() {
            0 | 1 => namespaces,
            later => moim_core::fingerprint(format!("{namespaces:x} {later}").as_bytes()),
        }
    }

    /// Updates the addresses of members in the record. Returns the record if it changed.
    pub fn move_members(&mut self, moved: &[MemberInfo]) -> Option<&ClusterRecord> {
        let record = Arc::make_mut(self.record.as_mut()?);
        let mut changed = false;
        for info in moved {
            let members = record.members.iter_mut();
            for member in members.filter(|member| member.member.node == info.member.node) {
                changed |= member.take_addresses(info);
            }
        }
        changed.then_some(record)
    }

    /// The current ring.
    #[inline]
    pub fn ring(&self) -> Option<&Ring> {
        self.record.as_ref().map(|record| &record.ring)
    }

    #[inline]
    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// The namespaces in this node's configuration.
    pub fn configured(&self) -> &Namespaces {
        &self.configured
    }

    /// The policy of a namespace, if it is defined.
    #[inline]
    pub fn policy(&self, namespace: NamespaceId) -> Option<&Namespace> {
        self.namespaces.get(namespace)
    }

    /// Whether a namespace asks for copies in several data centres, whose writes merge.
    pub fn merges_across_centres(&self, namespace: NamespaceId) -> bool {
        let copies = self.policy(namespace).map(|policy| &policy.n);
        matches!(copies, Some(Copies::Within(centres)) if centres.len() > 1)
            && !self.is_consistent(namespace)
    }

    /// The deleted namespaces, each with the record version that deleted it.
    pub fn deleted(&self) -> impl Iterator<Item = (NamespaceId, u64)> {
        self.record.iter().flat_map(|record| record.deleted())
    }

    /// The largest N of any namespace.
    pub fn copies_max(&self) -> u8 {
        self.namespaces.copies_max()
    }

    /// The number of partitions, or 0 before the cluster is founded.
    pub fn partition_count(&self) -> u16 {
        self.ring().map_or(0, |ring| ring.partitions().get())
    }

    /// Locates a key, if there is a ring.
    pub fn locate(&self, namespace: NamespaceId, key: &[u8]) -> Option<Target> {
        Some(Target::new(namespace, key, self.partition_of(namespace, key)?))
    }

    /// The partition of a key, if there is a ring.
    #[inline]
    pub fn partition_of(&self, namespace: NamespaceId, key: &[u8]) -> Option<Partition> {
        let ring = self.ring()?;
        Some(self.homes.get(&namespace).copied().unwrap_or_else(|| ring.partition_of(key)))
    }

    /// Locates a persisted key. Its place may have been [abandoned](Self::is_abandoned) since it
    /// was written.
    pub fn target_of(&self, persisted: &Bytes) -> Option<Target> {
        let (Place { partition, namespace }, _, key) = keyspace::place_of(persisted)?;
        self.ring()?.partitions().partition(partition.get())?;
        Some(Target::new(namespace, key, partition))
    }

    /// Whether no node will ever own a tree again: its namespace is deleted, or has one slot in
    /// another partition.
    pub fn is_abandoned(&self, place: Place) -> bool {
        let is_deleted = || self.record().is_some_and(|it| it.is_deleted(place.namespace));
        (self.policy(place.namespace).is_none() && is_deleted()) || !self.may_hold_keys(place)
    }

    /// Whether keys of the namespace can lie in the partition.
    #[inline]
    fn may_hold_keys(&self, place: Place) -> bool {
        self.homes.get(&place.namespace).is_none_or(|&home| home == place.partition)
    }

    /// Whether a namespace rejects writes because it is being converted or switched to one slot.
    #[inline]
    pub fn is_switching(&self, namespace: NamespaceId) -> bool {
        self.record.as_ref().is_some_and(|record| record.switching.contains(&namespace))
    }

    /// The table with the owners of a tree, if it has any.
    #[inline]
    fn table_of(&self, place: Place) -> Option<&OwnerTable> {
        self.table(self.policy(place.namespace).filter(|_| self.may_hold_keys(place))?)
    }

    /// The owner table of a namespace, or `None` before there is a record.
    #[inline]
    fn table(&self, policy: &Namespace) -> Option<&OwnerTable> {
        match &self.tables[..] {
            [only] => Some(only),
            _ => self.table_among_several(policy),
        }
    }

    #[inline(never)]
    fn table_among_several(&self, policy: &Namespace) -> Option<&OwnerTable> {
        // Comparing the names of data centres is slow, and the form of the factors usually decides.
        let form = |it: Factors<'_>| [it.in_force, it.next].map(std::mem::discriminant);
        let factors = policy.factors();
        let mut alike = self.tables.iter().filter(|table| form(table.factors()) == form(factors));
        if alike.clone().count() == 1 {
            alike.next()
        } else {
            alike.find(|table| table.factors() == factors)
        }
    }

    /// The owners of a partition in a namespace: the current ones in preference order, then the
    /// next ones. The first reachable owner serialises updates. If the namespace's write level is
    /// local, the owners in this data centre therefore come first.
    pub fn owners_for(&self, partition: Partition, policy: &Namespace) -> (Owners, OwnerSets) {
        let found = self.table(policy).and_then(|table| table.of(partition));
        let Some((owners, sets)) = found else { return (Owners::new(), OwnerSets::at_rest(0)) };
        let found = (Owners::from(&owners[..]), *sets);
        if !policy.w.is_local() {
            return found;
        }
        match self.centres(&found.0, policy).first() {
            Some(&own) => nearest_first(found, own),
            None => found,
        }
    }

    /// Groups the owners by data centre, if the namespace places its replicas by data centre.
    pub fn centres(&self, owners: &[NodeId], policy: &Namespace) -> Centres {
        let Some(record) = self.record.as_ref().filter(|_| is_by_centre(policy)) else {
            return Centres::new();
        };
        let centre = |node| record.member(node).map(|info| info.member.dc.as_str());
        let mut names: SmallVec<_, 2> = SmallVec::from_iter([centre(self.own)]);
        let mut centres = Centres::from_iter([0]);
        for (at, &owner) in owners.iter().enumerate() {
            let name = centre(owner);
            let known = names.iter().position(|known| *known == name).unwrap_or_else(|| {
                names.push(name);
                centres.push(0);
                centres.len() - 1
            });
            centres[known] |= 1 << at;
        }
        let placed = || centres.iter().map(|centre| centre.count_ones() as usize).sum::<usize>();
        debug_assert_eq!(placed(), owners.len(), "an owner is not in exactly one data centre");
        centres
    }

    /// The ring whose members a request about many keys asks. For a local level, this is the ring
    /// of this data centre.
    pub fn ring_for(&self, r: Level, centres: &Centres) -> Option<&Ring> {
        let is_local = r.is_local();
        let has_own = centres.first().is_some_and(|&own| own != 0);
        let own = self.record()?.member(self.own).filter(|_| is_local && has_own);
        own.and_then(|info| self.ring()?.within(&info.member.dc)).or_else(|| self.ring())
    }

    /// Whether `node` may be a fallback for `owner`. If replicas are placed by data centre, both
    /// must be in the same one.
    pub fn may_be_fallback(&self, node: NodeId, owner: NodeId, target: &Target) -> bool {
        let by_centre = self.policy(target.namespace).is_some_and(is_by_centre);
        let Some(record) = self.record.as_ref().filter(|_| by_centre) else { return true };
        let centre = |node| record.member(node).map(|info| &info.member.dc);
        centre(node) == centre(owner)
    }

    /// The current and next owners of a key. There are none if its namespace is no longer defined
    /// or its place is abandoned.
    pub fn owners_of(&self, target: &Target) -> Owners {
        let found = self.table_of(target.place()).and_then(|table| table.of(target.partition));
        found.map_or_else(Owners::new, |(owners, _)| Owners::from(&owners[..]))
    }

    /// The current and next owners of a tree, in the order of the ring.
    pub fn owner_sets_of(&self, place: Place) -> Option<(&[NodeId], OwnerSets)> {
        let (owners, sets) = self.table_of(place)?.of(place.partition)?;
        Some((owners, *sets))
    }

    /// The owners that must receive a key: all except those that are permanently gone.
    pub fn owners_to_have(&self, target: &Target) -> Owners {
        let mut owners = self.owners_of(target);
        owners.retain(|owner| !self.is_gone(*owner));
        owners
    }

    /// The owners to which this node must hand off a key.
    pub fn handoff_targets(&self, target: &Target) -> Owners {
        let mut owners = self.owners_to_have(target);
        owners.retain(|owner| *owner != self.own);
        owners
    }

    /// Nodes that may stand in for the owners of a key, in the order in which they are asked.
    pub fn fallbacks_of(&self, target: &Target) -> impl Iterator<Item = NodeId> {
        let partition = target.partition;
        let found = self.ring().zip(self.policy(target.namespace));
        found.into_iter().flat_map(move |(ring, policy)| {
            let table = self.table(policy);
            let is_owner = move |node| table.is_some_and(|table| table.has(node, partition));
            ring.fallbacks_for(partition, &policy.n).filter(move |&node| !is_owner(node))
        })
    }

    /// Whether the cluster has members besides these owners. Without any, there can be no fallback.
    pub fn has_others(&self, owners: &[NodeId]) -> bool {
        self.record.as_ref().is_some_and(|record| record.members.len() > owners.len())
    }

    /// Whether this node is an owner of a key.
    #[inline]
    pub fn owns(&self, target: &Target) -> bool {
        self.owns_place(target.place())
    }

    /// Whether this node owns a namespace's keys in a partition.
    #[inline]
    pub fn owns_place(&self, place: Place) -> bool {
        let owns = self.table_of(place).is_some_and(|table| table.is_own(place.partition));
        debug_assert_eq!(owns, self.is_owner(self.own, place), "the ownership bit is wrong");
        owns
    }

    /// Whether this node and `peer` both own a tree that anti-entropy compares.
    pub fn both_own(&self, peer: NodeId, place: Place) -> bool {
        self.repairs(place) && self.is_owner(peer, place)
    }

    fn is_owner(&self, node: NodeId, place: Place) -> bool {
        self.table_of(place).is_some_and(|table| table.has(node, place.partition))
    }

    /// Whether `node` owns the partition in any namespace.
    fn is_owner_in_any(&self, node: NodeId, partition: Partition) -> bool {
        self.tables.iter().any(|table| table.has(node, partition))
    }

    /// Whether this node is the first owner of a partition.
    pub fn is_first_of(&self, partition: Partition) -> bool {
        self.ring().is_some_and(|ring| ring.owns(self.own, partition, 1))
    }

    /// The current and next owners of a partition in all namespaces.
    pub fn owners_in_any(&self, partition: Partition) -> Owners {
        let mut all = Owners::new();
        for &owner in self
            .tables
            .iter()
            .filter_map(|table| table.of(partition))
            .flat_map(|(owners, _)| owners)
        {
            if !all.contains(&owner) {
                all.push(owner);
            }
        }
        all
    }

    /// Whether the owners of a partition are changing in any namespace.
    pub fn is_moving(&self, partition: Partition) -> bool {
        self.tables.iter().any(|table| table.is_moving(partition))
    }

    /// The current owners of a partition in a namespace, except this node.
    pub fn other_owners(&self, partition: Partition, policy: &Namespace) -> Owners {
        let found = self.table(policy).and_then(|table| table.of(partition));
        let in_force =
            found.map_or(&[][..], |(owners, sets)| &owners[..usize::from(sets.in_force)]);
        in_force.iter().copied().filter(|&owner| owner != self.own).collect()
    }

    /// Whether this node is a current owner of a partition in a namespace.
    #[inline]
    pub fn is_in_force(&self, partition: Partition, policy: &Namespace) -> bool {
        self.table(policy).is_some_and(|table| table.is_in_force(self.own, partition))
    }

    /// Whether this node is a current owner of a partition in any namespace.
    pub fn is_in_force_in_any(&self, partition: Partition) -> bool {
        self.tables.iter().any(|table| table.is_in_force(self.own, partition))
    }

    /// Whether a ring change brings a partition to a node in some namespace.
    pub fn moves_to(&self, node: NodeId, partition: Partition) -> bool {
        self.tables.iter().any(|it| it.is_next(node, partition) && !it.is_in_force(node, partition))
    }

    /// Whether this node owns a partition in a namespace once the running ring change has ended.
    pub(crate) fn is_owner_after_change(&self, partition: Partition, policy: &Namespace) -> bool {
        self.table(policy).is_some_and(|table| {
            if table.is_moving(partition) {
                table.is_next(self.own, partition)
            } else {
                table.is_in_force(self.own, partition)
            }
        })
    }

    /// Whether the partition is moving and this node is one of its next owners.
    pub(crate) fn is_due(&self, partition: Partition) -> bool {
        self.is_moving(partition)
            && self.tables.iter().any(|table| table.is_next(self.own, partition))
    }

    /// Whether a member is permanently gone, so that no node waits for it.
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.record.as_ref().is_some_and(|record| record.gone.contains(&node))
    }

    /// Whether the cluster waits for a removed node to return with the only copy of a tree.
    #[inline]
    pub fn is_lost(&self, place: Place) -> bool {
        self.record.as_ref().is_some_and(|record| record.is_lost(place))
    }

    /// Whether a partition has another owner that has not been removed, with which this node can
    /// compare it.
    pub fn has_co_owner(&self, partition: Partition) -> bool {
        self.owners_in_any(partition).iter().any(|&it| it != self.own && !self.is_gone(it))
    }

    /// Whether this node is about to become an owner of the partition in some namespace.
    pub(crate) fn gains(&self, partition: Partition) -> bool {
        self.moves_to(self.own, partition)
    }

    /// Whether this node owns the partition in any namespace.
    pub(crate) fn is_owner_of_any(&self, partition: Partition) -> bool {
        self.is_owner_in_any(self.own, partition)
    }

    /// The partitions that this node owns in any namespace.
    pub fn owned(&self) -> impl Iterator<Item = Partition> {
        let all = self.ring().into_iter().flat_map(|ring| ring.partitions().all());
        all.filter(|&partition| self.is_owner_in_any(self.own, partition))
    }

    /// Whether this node and `peer` both own the partition, each in some namespace.
    pub fn shares(&self, peer: NodeId, partition: u16) -> bool {
        let Some(ring) = self.ring() else { return false };
        ring.partitions().partition(partition).is_some_and(|partition| {
            self.is_owner_in_any(self.own, partition) && self.is_owner_in_any(peer, partition)
        })
    }

    /// The members that share a partition with this node. In a large cluster they are few.
    pub fn co_owners(&self) -> &[NodeId] {
        &self.co_owners
    }

    /// The other nodes of this server in the current ring.
    #[inline]
    pub fn other_shards(&self) -> &[NodeId] {
        &self.other_shards
    }

    /// Whether the current ring has one machine.
    #[inline]
    pub fn has_one_server(&self) -> bool {
        self.has_one_server
    }

    /// All members except this node.
    pub fn other_members(&self) -> Vec<NodeId> {
        let members = self.record.iter().flat_map(|record| &record.members);
        let members = members.map(|info| info.member.node);
        members.filter(|&peer| peer != self.own).collect()
    }
}

fn is_by_centre(policy: &Namespace) -> bool {
    matches!(policy.n, Copies::Within(_))
}
