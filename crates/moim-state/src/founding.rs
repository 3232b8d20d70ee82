//! Founds a cluster. Each founder waits until it has met all the others, and computes the first
//! record from their descriptions. It adopts the record once all founders have announced the same
//! one. No founder has a special role, and the order of events does not matter.
//!
//! A founder still counts while its connection is down. Its announcement may already have let
//! another founder adopt a ring that includes it, and founders that left it out would create a
//! different ring. A founder is forgotten only when another node listens at its address, which
//! happens when a server restarts with an empty directory.
//!
//! Founders with empty directories may be members whose volumes are not mounted. The other members
//! then keep dialing their addresses. So a founder first waits for such connections, and founds
//! nothing while a member of an existing cluster keeps connecting.
//!
//! A founder stores each digest before it announces it ([`AnnouncedDigests`]). A crash during the
//! founding therefore needs only a restart.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::maps::VecMap;
use moim_core::ring::{Layout, MEMBERS_MAX, PartitionCount, Ring, RingError};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, NotReady};
use moim_protocol::keyspace::META_FOUNDING;
use moim_protocol::membership::{
    ClusterRecord, FeatureLevel, Hello, MemberInfo, SMALL_CLUSTER_NODES_MAX, assign_zones,
};
use moim_protocol::namespace::Namespaces;
use moim_storage::{Family, Write};

use crate::peers::Rotation;
use crate::store::Store;

/// The number of announced digests that a founder keeps. Its digest changes only when a founder
/// returns with other addresses or another version.
const DIGESTS_MAX: usize = 64;

/// A member of an existing cluster counts for this long after its last connection. One that is still
/// running connects again about five seconds after it has rejected this node.
const EXISTING_MEMBER_MS: u64 = 20_000;

/// The digests that this node has announced as a founder, oldest first.
///
/// The node's first record replaces them in one batch. So a disk that has a cluster's digest took
/// part in the founding and has served nothing since, and the node needs no refill. A snapshot from
/// before the founding lacks the digest.
#[derive(Debug, Default)]
pub struct AnnouncedDigests {
    digests: Vec<u64>,
    /// The batch that stores the latest digest.
    batch: BatchId,
}

impl AnnouncedDigests {
    /// Reads the value of [`META_FOUNDING`].
    pub fn restore(stored: Option<&Bytes>) -> Self {
        let chunks = stored.into_iter().flat_map(|bytes| bytes.as_chunks::<8>().0);
        Self { digests: chunks.copied().map(u64::from_be_bytes).collect(), ..Self::default() }
    }

    /// Whether this node has announced the digest.
    pub fn contains(&self, digest: u64) -> bool {
        self.digests.contains(&digest)
    }

    /// Stores a digest. Returns the batch that must be durable before the digest is announced.
    pub fn store(&mut self, digest: u64, store: &mut Store) -> BatchId {
        if !self.contains(digest) {
            if self.digests.len() >= DIGESTS_MAX {
                self.digests.remove(0);
            }
            self.digests.push(digest);
            let key = Bytes::from_static(META_FOUNDING);
            let value = self.digests.iter().flat_map(|digest| digest.to_be_bytes()).collect();
            self.batch = store.write(Write::Put { family: Family::Meta, key, value });
        }
        self.batch
    }

    /// Deletes all digests.
    pub fn clear(&mut self, store: &mut Store) {
        if !std::mem::take(&mut self.digests).is_empty() {
            let key = Bytes::from_static(META_FOUNDING);
            store.write(Write::Delete { family: Family::Meta, key });
        }
    }
}

/// A founder's progress towards the first record.
#[derive(Clone, Debug)]
pub struct Founding {
    own: NodeId,
    expected: usize,
    partitions: PartitionCount,
    /// The number of replicas that the ring must spread over machines: the largest N of any
    /// namespace.
    copies: u8,
    met: VecMap<NodeId, MemberInfo>,
    terms: VecMap<NodeId, Terms>,
    digests: VecMap<NodeId, u64>,
    /// The record computed from the founders met so far. It is cached because computing it takes
    /// milliseconds.
    record: Option<ClusterRecord>,
    /// In a large cluster, the peers that were sent the current digest on their current connection.
    told: BTreeSet<NodeId>,
    reminders: Rotation,
    /// The configured namespaces. Their limits are the same on all founders.
    namespaces: Namespaces,
    /// The databases that this node's configuration leaves strict.
    strict: BTreeSet<NamespaceId>,
    /// The uptime until which members of an existing cluster may still connect, or 0 once it has
    /// passed.
    wait_ms: u32,
    /// The members of existing clusters by their peer addresses, each with the uptime at which it
    /// was last connected.
    existing_members: VecMap<String, (NodeId, u64)>,
}

/// The feature level that a founder supports, and the namespaces for which it requests one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Terms {
    /// The cluster starts at the lowest level of all founders.
    level: FeatureLevel,
    /// A namespace starts with one slot if any founder's configuration says so.
    one_slot: BTreeSet<NamespaceId>,
}

/// A founder's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundingStep {
    /// Wait, because not all founders have connected, or a cluster may exist already.
    Wait,
    /// All founders have connected. Announce this digest to them.
    Announce(u64),
    /// All founders agree, so adopt this record.
    Adopt(Box<ClusterRecord>),
    /// The founders' descriptions do not form a valid ring.
    Impossible(RingError),
}

impl Founding {
    /// Starts founding a cluster of `expected` members, including this node.
    pub(crate) fn new(
        own: MemberInfo,
        expected: usize,
        partitions: PartitionCount,
        copies: u8,
    ) -> Self {
        assert!(expected > 0, "a cluster needs at least one founder");
        let id = own.member.node;
        let met = VecMap::from([(id, own)]);
        let (terms, digests) = (VecMap::new(), VecMap::new());
        let (told, reminders) = (BTreeSet::new(), Rotation::default());
        Self {
            own: id,
            expected,
            partitions,
            copies,
            met,
            terms,
            digests,
            record: None,
            told,
            reminders,
            namespaces: Namespaces::default(),
            strict: BTreeSet::new(),
            wait_ms: 0,
            existing_members: VecMap::new(),
        }
    }

    /// Sets the namespaces to which this node's configuration gives one slot.
    #[must_use]
    pub(crate) fn with_one_slot(mut self, one_slot: BTreeSet<NamespaceId>) -> Self {
        self.terms.insert(self.own, Terms { level: FeatureLevel::LATEST, one_slot });
        self
    }

    /// Sets the configured namespaces, and the databases among them that start strict.
    #[must_use]
    pub(crate) fn with_namespaces(
        self,
        namespaces: Namespaces,
        strict: BTreeSet<NamespaceId>,
    ) -> Self {
        Self { namespaces, strict, ..self }
    }

    /// Delays the founding until the node has run for `wait_ms`.
    #[must_use]
    pub(crate) fn with_wait(self, wait_ms: u32) -> Self {
        Self { wait_ms, ..self }
    }

    /// Ends that delay if it is over, and forgets the members of existing clusters that no longer
    /// connect.
    pub fn note_uptime(&mut self, uptime_ms: u64, is_connected: impl Fn(NodeId) -> bool) {
        if uptime_ms >= u64::from(self.wait_ms) {
            self.wait_ms = 0;
        }
        self.existing_members.retain(|_, (node, connected_ms)| {
            if is_connected(*node) {
                *connected_ms = uptime_ms;
            }
            uptime_ms < *connected_ms + EXISTING_MEMBER_MS
        });
    }

    /// The reason why the founding has not ended.
    pub(crate) fn not_ready(&self) -> NotReady {
        if self.met.len() >= self.expected && !self.existing_members.is_empty() {
            return NotReady::ClusterExists;
        }
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        NotReady::Founding { met: count(self.met.len()), expected: count(self.expected) }
    }

    /// Records whether a peer belongs to an existing cluster. It no longer counts once a node
    /// without a cluster has its address.
    pub fn note_cluster_of(&mut self, hello: &Hello, uptime_ms: u64) {
        let address = &hello.info.peer_address;
        // A fellow founder has a cluster as soon as it has adopted the first record.
        let is_founder = self.met.contains_key(&hello.info.member.node);
        if hello.cluster.is_none() {
            self.existing_members.remove(address);
        } else if !is_founder && self.existing_members.len() < MEMBERS_MAX {
            self.existing_members.insert(address.clone(), (hello.info.member.node, uptime_ms));
        }
    }

    /// Records a founder's hello. A founder may connect again with other addresses or another
    /// version.
    pub fn meet(&mut self, hello: &Hello) -> FoundingStep {
        let (info, level) = (&hello.info, FeatureLevel::of_protocol(hello.protocol));
        let terms = Terms { level, one_slot: hello.one_slot.clone() };
        let has_moved = self.met.insert(info.member.node, info.clone()).as_ref() != Some(info);
        let has_other_terms = self.terms.insert(info.member.node, terms.clone()) != Some(terms);
        self.told.remove(&info.member.node);
        if has_moved || has_other_terms {
            self.begin_anew();
        }
        self.step()
    }

    /// Forgets the founders that were replaced: they are not connected, and a connected node has
    /// the same address.
    pub fn forget_replaced(&mut self, is_connected: impl Fn(NodeId) -> bool) {
        let connected = self.met.values().filter(|info| is_connected(info.member.node));
        let taken: BTreeSet<_> = connected.map(|info| info.peer_address.clone()).collect();
        let (own, before) = (self.own, self.met.len());
        self.met.retain(|&node, info| {
            node == own || is_connected(node) || !taken.contains(&info.peer_address)
        });
        if self.met.len() < before {
            self.digests.retain(|node, _| self.met.contains_key(node));
            self.terms.retain(|node, _| self.met.contains_key(node));
            self.begin_anew();
        }
    }

    /// Discards the computed record, because the founders have changed.
    fn begin_anew(&mut self) {
        self.digests.remove(&self.own);
        self.record = None;
        self.told.clear();
    }

    /// Returns those of the sorted `peers` that should get an announcement now.
    ///
    /// In a large cluster, repeated announcements to all peers would leave the founders no time to read them. So each peer is
    /// told once. One more peer is told again each time, in case a message was lost.
    pub fn recipients(&mut self, mut peers: Vec<NodeId>) -> Vec<NodeId> {
        if self.expected > SMALL_CLUSTER_NODES_MAX {
            let reminded = self.reminders.next(&peers, 1, self.own);
            peers.retain(|peer| self.told.insert(*peer) || reminded.contains(peer));
        }
        peers
    }

    /// Records another founder's digest. This never triggers an announcement, because while one
    /// founder is missing, the others would answer each other endlessly. Only a new connection and
    /// the timer trigger announcements.
    pub fn announced(&mut self, from: NodeId, digest: u64) -> FoundingStep {
        self.digests.insert(from, digest);
        if self.digests.len() + 1 < self.expected {
            return FoundingStep::Wait;
        }
        match self.step() {
            FoundingStep::Announce(_) => FoundingStep::Wait,
            step => step,
        }
    }

    /// Decides the next step. Called after every change and on a timer, since announcing twice is
    /// harmless.
    pub fn step(&mut self) -> FoundingStep {
        let may_exist = self.wait_ms > 0 || !self.existing_members.is_empty();
        if self.met.len() < self.expected || may_exist {
            return FoundingStep::Wait;
        }
        let record = self.record.take().map_or_else(|| self.compute_record(), Ok);
        match record {
            Err(error) => FoundingStep::Impossible(error),
            Ok(record) => {
                let record = self.record.insert(record);
                self.digests.insert(self.own, record.cluster);
                let agreed =
                    self.met.keys().all(|node| self.digests.get(node) == Some(&record.cluster));
                if agreed {
                    FoundingStep::Adopt(Box::new(record.clone()))
                } else {
                    FoundingStep::Announce(record.cluster)
                }
            }
        }
    }

    fn compute_record(&self) -> Result<ClusterRecord, RingError> {
        let mut members: Vec<_> = self.met.values().cloned().collect();
        let levels = self.terms.values().map(|terms| terms.level);
        let level = levels.min().unwrap_or(FeatureLevel::LATEST);
        // An older founder assigns no zones, and all founders must compute the same record.
        if level >= FeatureLevel::SEVEN {
            assign_zones(&mut members, 0, &self.namespaces);
        }
        let placed = members.iter().map(|info| info.member.clone()).collect();
        let ring = Ring::found_in(Layout::Teams, self.partitions, placed, self.copies)?;
        let one_slot: BTreeSet<NamespaceId> =
            self.terms.values().flat_map(|terms| &terms.one_slot).copied().collect();
        let strict =
            if level >= FeatureLevel::SEVEN { self.strict.clone() } else { BTreeSet::new() };
        let ids: Vec<u32> = one_slot.iter().map(|id| id.0).collect();
        // The terms are part of the digest, so all founders agree on them.
        let mut text = format!("{:?} {members:?} {level} {ids:?}", self.partitions);
        text.extend(strict.iter().map(|id| format!(" {}", id.0)));
        let cluster = moim_core::fingerprint(text.as_bytes());
        let mut record =
            ClusterRecord { level, one_slot, strict, ..ClusterRecord::new(cluster, ring, members) };
        record.follow_limits(&self.namespaces, |_| true);
        debug_assert!(record.is_in_force(self.own), "the founder is missing from its own ring");
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use moim_core::MachineId;
    use moim_core::ring::Member;

    use super::*;

    fn info(node: u64, address: &str) -> MemberInfo {
        let member = Member {
            node: NodeId(node),
            machine: MachineId(node),
            zone: String::new(),
            dc: String::new(),
            weight: 1,
        };
        MemberInfo {
            member,
            peer_address: address.to_owned(),
            redis_address: String::new(),
            cluster_address: String::new(),
            http_address: String::new(),
        }
    }

    fn hello(node: u64, address: &str) -> Hello {
        Hello {
            protocol: moim_protocol::membership::PROTOCOL,
            cluster: None,
            settings: 0,
            agreed: None,
            run: node,
            info: info(node, address),
            record: 0,
            joins: false,
            challenge: None,
            seen: moim_protocol::membership::SeenRuns::default(),
            one_slot: BTreeSet::new(),
        }
    }

    #[test]
    fn founders_get_the_zones_of_their_hosts_unless_one_is_older() {
        let unnamed = |node, address| {
            let mut hello = hello(node, address);
            hello.info.member.zone = moim_core::ring::UNNAMED_ZONE.to_owned();
            hello
        };
        let mut founding = Founding::new(unnamed(1, "a:1").info, 2, PartitionCount::DEFAULT, 3);
        let mut zones = |level: FeatureLevel| {
            founding.meet(&Hello { protocol: level.protocol(), ..unnamed(2, "b:1") });
            let ring = founding.compute_record().unwrap().ring;
            ring.members().iter().map(|it| it.zone.clone()).collect::<Vec<_>>()
        };
        assert_eq!(zones(FeatureLevel::SEVEN), ["host:a", "host:b"]);
        assert_eq!(zones(FeatureLevel::BASE), ["default", "default"]);
    }

    #[test]
    fn founders_agree_on_the_terms_with_the_digest_of_version_0_7() {
        let mut founding = Founding::new(info(1, "a"), 2, PartitionCount::DEFAULT, 3)
            .with_one_slot([NamespaceId(1)].into());
        founding.meet(&Hello { protocol: 0x010a, ..hello(2, "b") });
        let old = founding.compute_record().unwrap();
        assert_eq!(old.level, FeatureLevel::BASE);
        let text = format!("{:?} {:?} 6 [1]", PartitionCount::DEFAULT, old.members);
        assert_eq!(old.cluster, moim_core::fingerprint(text.as_bytes()));

        founding.meet(&Hello { one_slot: [NamespaceId(2)].into(), ..hello(2, "b") });
        let new = founding.compute_record().unwrap();
        assert_eq!(
            (new.level, new.one_slot),
            (FeatureLevel::LATEST, [1, 2].map(NamespaceId).into())
        );
        assert_eq!(founding.announced(NodeId(2), old.cluster), FoundingStep::Wait);
        assert!(matches!(founding.announced(NodeId(2), new.cluster), FoundingStep::Adopt(_)));
    }

    /// The digest does not cover the ring, so founders with different rings would not notice.
    #[test]
    fn founders_form_the_same_teams_as_version_0_7() {
        let mut founding = Founding::new(info(1, "1"), 6, PartitionCount::DEFAULT, 3);
        for node in 2..=6 {
            founding.meet(&hello(node, &node.to_string()));
        }
        assert_eq!(founding.compute_record().unwrap().ring.owners()[..6], [0, 2, 4, 0, 2, 4]);
        founding.meet(&Hello { protocol: 0x010a, ..hello(2, "2") });
        assert_eq!(founding.compute_record().unwrap().ring.owners()[..6], [0, 2, 4, 0, 2, 4]);
    }

    #[test]
    fn a_large_cluster_repeats_an_announcement_to_one_peer_at_a_time() {
        let mut founding = Founding::new(info(1, "1"), 20, PartitionCount::DEFAULT, 3);
        let peers = || (2..=10).map(NodeId).collect::<Vec<_>>();
        founding.meet(&hello(9, "9"));
        assert_eq!(founding.recipients(peers()), peers());
        assert_eq!(founding.recipients(peers()), [NodeId(3)]);
        founding.meet(&hello(9, "9"));
        assert_eq!(founding.recipients(peers()), [4, 9].map(NodeId), "node 9 has reconnected");
        founding.meet(&hello(9, "another address"));
        assert_eq!(founding.recipients(peers()), peers(), "the digest has changed");
    }

    #[test]
    fn a_founder_first_waits_for_the_members_of_an_existing_cluster() {
        let mut founding =
            Founding::new(info(1, "a"), 2, PartitionCount::DEFAULT, 3).with_wait(900);
        founding.note_uptime(899, |_| false);
        assert_eq!(founding.meet(&hello(2, "b")), FoundingStep::Wait);
        founding.note_cluster_of(&Hello { cluster: Some(7), ..hello(3, "c") }, 899);
        founding.note_uptime(900, |_| false);
        assert_eq!(founding.step(), FoundingStep::Wait);
        assert_eq!(founding.not_ready(), NotReady::ClusterExists);

        // The member is started again with an empty directory.
        founding.note_cluster_of(&hello(4, "c"), 900);
        assert!(matches!(founding.step(), FoundingStep::Announce(_)));

        // Another member stays connected for a minute, and is then stopped.
        founding.note_cluster_of(&Hello { cluster: Some(7), ..hello(5, "d") }, 900);
        founding.note_uptime(60_000, |_| true);
        founding.note_uptime(60_000 + EXISTING_MEMBER_MS - 1, |_| false);
        assert_eq!(founding.step(), FoundingStep::Wait);
        founding.note_uptime(60_000 + EXISTING_MEMBER_MS, |_| false);
        assert!(matches!(founding.step(), FoundingStep::Announce(_)));
    }

    #[test]
    fn only_replaced_founders_are_forgotten() {
        let mut founding = Founding::new(info(1, "a"), 3, PartitionCount::DEFAULT, 3);
        for (node, address) in [(2, "b"), (3, "c"), (4, "b")] {
            founding.meet(&hello(node, address));
        }
        let met = |founding: &Founding| founding.met.keys().map(|id| id.0).collect::<Vec<_>>();
        founding.forget_replaced(|_| true);
        assert_eq!(met(&founding), [1, 2, 3, 4], "both nodes at the address are connected");
        founding.forget_replaced(|_| false);
        assert_eq!(met(&founding), [1, 2, 3, 4], "a lost connection alone proves nothing");
        founding.forget_replaced(|node| node == NodeId(4));
        assert_eq!(met(&founding), [1, 3, 4]);
    }
}
