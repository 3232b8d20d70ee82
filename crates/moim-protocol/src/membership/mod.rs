//! The members of a cluster and their addresses, the cluster record that lists them, and the hello
//! that nodes exchange.
//!
//! | file | contents |
//! |---|---|
//! | `backups` | the last backup, and the restores in progress |
//! | `conversion` | giving an empty numbered database any policy |
//! | `definition` | a conditional change of a namespace's policy |
//! | `duplicate` | the error for two processes with one node id |
//! | `generations` | replacing all keys of a namespace at once |
//! | `level` | the feature level |
//! | `lifetimes` | how long the stored values of a namespace can live |
//! | `lineage` | how a forced recovery shows in the record |
//! | `loss` | partitions whose only copies are on removed nodes |
//! | `runs` | the runs by which a node finds out that its disk is an old copy |
//! | `settings` | the settings that all members must share |
//! | `servers` | the shards of one server, and their weights |
//! | `succession` | spreading the slots of a failed node over two successors |
//! | `users` | the users that may log in |
//! | `zones` | the zone of a new member that names none |
//! | `libraries` | the function libraries |
//!
//! `gossip` and `peers` track which members are alive and reachable, and `ring_change` changes the
//! record.

mod backups;
mod conversion;
mod definition;
mod duplicate;
mod generations;
mod level;
mod libraries;
mod lifetimes;
mod lineage;
mod loss;
mod runs;
mod servers;
mod settings;
mod succession;
mod users;
mod zones;

pub use self::servers::SHARED_WEIGHT;
pub use backups::{BACKUP_ID_BYTES_MAX, BackupChange, Backups, RestoreMark};
pub use conversion::Conversion;
pub use definition::Definition;
pub use duplicate::Duplicate;
pub(crate) use generations::REPLACEMENTS_MAX;
pub use generations::{
    Generation, Generations, Replace, Replacement, ReplacementChange, ReplacementStage,
    Replacements,
};
pub use level::FeatureLevel;
pub use libraries::{LIBRARIES_BYTES_MAX, Libraries};
pub use lifetimes::{Lifetime, LifetimeFinding, LifetimeReport};
pub use lineage::recoveries;
pub use lineage::{are_recovered_apart, recovered_version};
pub use loss::{Damage, LOSSES_MAX};
pub use loss::{LOSS_WAIT_MS, Loss};
pub use runs::{RUNS_MAX, RunMark, SEEN_RUNS_MAX, SeenRuns, StoredRun, StoredRuns};
pub use settings::{Difference, Settings};
pub use users::{USERS_BYTES_MAX, USERS_MAX, UserChange, UserEntry, Users};
pub use zones::assign_zones;

use std::collections::{BTreeMap, BTreeSet};

use moim_commands::events::Classes;
use moim_core::ring::{Member, Partition, Ring};
use moim_core::{NamespaceId, NodeId};

use crate::namespace::{Namespace, NamespaceEntry, only_slot};

/// A cluster with more nodes than this is *large*.
pub const SMALL_CLUSTER_NODES_MAX: usize = 8;

/// The version of the peer protocol. Peers with another major version (the upper byte) are refused.
pub const PROTOCOL: u16 = 0x010b;

/// The oldest version that a peer may speak, which is that of Moim 0.7.0.
pub const PROTOCOL_MIN: u16 = 0x010a;

/// The number of secrets that a node can accept at once, and so of its shares and codes.
pub const SECRETS_MAX: usize = 2;

/// The number of differing settings that one message lists.
const DIFFERENCES_LISTED_MAX: usize = 5;

const _: () = assert!(PROTOCOL_MIN >> 8 == PROTOCOL >> 8, "peers must share the major version");

/// A member and its addresses. Addresses have the form `host:port`, and the dialing side resolves
/// the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// The attributes that placement uses.
    pub member: Member,
    /// The address for peers.
    pub peer_address: String,
    /// The address for Redis clients.
    pub redis_address: String,
    /// The address for Redis Cluster clients.
    pub cluster_address: String,
    /// The address for HTTP clients.
    pub http_address: String,
}

impl MemberInfo {
    /// Copies the addresses from another description of the member. Returns whether any of them
    /// changed.
    pub fn take_addresses(&mut self, other: &Self) -> bool {
        let before = self.clone();
        self.peer_address.clone_from(&other.peer_address);
        self.redis_address.clone_from(&other.redis_address);
        self.cluster_address.clone_from(&other.cluster_address);
        self.http_address.clone_from(&other.http_address);
        *self != before
    }
}

/// The cluster record: everything that all members agree on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRecord {
    /// The cluster's identity: a hash of the founding members.
    pub cluster: u64,
    /// The version, which starts at 1 and grows with each change. See also [`recoveries`].
    pub version: u64,
    /// The ring in force.
    pub ring: Ring,
    /// The ring that takes over when all data has moved, if a change is running.
    pub next: Option<Ring>,
    /// The members of both rings with their addresses, sorted by id.
    pub members: Vec<MemberInfo>,
    /// The random name of the disk that a member votes with, unless that is its first disk.
    pub disks: BTreeMap<NodeId, u64>,
    /// Members that were removed while they were down. The running change does not wait for them.
    pub gone: BTreeSet<NodeId>,
    /// Namespaces that differ from the configuration, by origin.
    pub namespaces: BTreeMap<NamespaceId, NamespaceEntry>,
    /// Which formats and messages the members may use.
    pub level: FeatureLevel,
    /// Namespaces whose keys share one slot. A configuration can ask for one slot, but cannot undo
    /// it.
    pub one_slot: BTreeSet<NamespaceId>,
    /// The databases whose configured policy is overridden to be strict. A configuration that omits `sloppy` is compared
    /// between nodes as if it said `true`, because that was the default of version 0.7.0. It needs feature level 7.
    pub strict: BTreeSet<NamespaceId>,
    /// The namespaces that get one slot or are converted if all members find them empty. They
    /// reject writes meanwhile.
    pub switching: BTreeSet<NamespaceId>,
    /// The next policies of those that are converted.
    pub conversions: BTreeMap<NamespaceId, Namespace>,
    /// Partitions whose only copies are on removed nodes, oldest first.
    pub losses: Vec<Loss>,
    /// The last backup, and the restores in progress.
    pub backups: Backups,
    /// The users, except for `default` as long as it is unrestricted.
    pub users: Users,
    /// The values of `notify-keyspace-events` that are not empty, by [`ClusterRecord::events_entry`].
    pub events: BTreeMap<NamespaceId, Classes>,
    /// The function libraries.
    pub libraries: Libraries,
    /// The generations of namespaces.
    pub replacements: Replacements,
    /// How long the values of a generation can live, if that is known.
    pub lifetimes: BTreeMap<NamespaceId, Lifetime>,
}

impl ClusterRecord {
    /// Whether the members are in several data centres.
    pub fn spans_data_centres(&self) -> bool {
        self.members.windows(2).any(|pair| pair[0].member.dc != pair[1].member.dc)
    }

    /// Returns the first record of a cluster, at [`FeatureLevel::BASE`].
    pub fn new(cluster: u64, ring: Ring, members: Vec<MemberInfo>) -> Self {
        let version = ring.version();
        Self {
            cluster,
            version,
            ring,
            next: None,
            members,
            disks: BTreeMap::new(),
            gone: BTreeSet::new(),
            namespaces: BTreeMap::new(),
            level: FeatureLevel::BASE,
            one_slot: BTreeSet::new(),
            strict: BTreeSet::new(),
            switching: BTreeSet::new(),
            conversions: BTreeMap::new(),
            losses: Vec::new(),
            backups: Backups::default(),
            users: Users::default(),
            events: BTreeMap::new(),
            libraries: Libraries::default(),
            replacements: Replacements::default(),
            lifetimes: BTreeMap::new(),
        }
    }

    /// The member with this id.
    pub fn member(&self, node: NodeId) -> Option<&MemberInfo> {
        self.members.iter().find(|info| info.member.node == node)
    }

    /// The entry of [`Self::events`] that applies to an origin. The numbered namespaces share one, because Redis has
    /// one setting for all its databases.
    #[inline]
    pub fn events_entry(namespace: NamespaceId) -> NamespaceId {
        if namespace.0 < NamespaceId::NUMBERED { NamespaceId(0) } else { namespace }
    }

    /// The keyspace notifications that are switched on in a namespace.
    #[inline]
    pub fn events_of(&self, namespace: NamespaceId) -> Classes {
        if self.events.is_empty() {
            return Classes::default();
        }
        let origin = self.replacements.current.origin_of(namespace);
        origin.map_or_default(|origin| self.events_at(origin))
    }

    /// Like [`Self::events_of`], for the namespace with this origin.
    pub fn events_at(&self, origin: NamespaceId) -> Classes {
        self.events.get(&Self::events_entry(origin)).copied().unwrap_or_default()
    }

    /// The partition of a key.
    pub fn partition_of(&self, namespace: NamespaceId, key: &[u8]) -> Partition {
        if self.one_slot.contains(&namespace) {
            self.ring.partitions().of(only_slot(namespace))
        } else {
            self.ring.partition_of(key)
        }
    }

    /// Whether a member is in the ring in force, and not only in the next ring.
    pub fn is_in_force(&self, node: NodeId) -> bool {
        self.ring.member(node).is_some()
    }
}

/// A requested change of the cluster record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a node.
    Join(Box<MemberInfo>),
    /// Lets a member hand over its data and leave.
    Leave(NodeId),
    /// Removes a member that is gone for good. The new owners copy from the remaining replicas.
    Remove(NodeId),
    /// Gives a member virtual nodes in proportion to this weight.
    Weight(NodeId, u32),
    /// Names the new disk of a member that has lost its disk and its votes, so that it can vote
    /// again.
    Disk(NodeId, u64),
    /// Creates a namespace, or changes the copies and levels of an existing one.
    Define(Box<Namespace>),
    /// Deletes the namespace with this origin, and its keys.
    Delete(NamespaceId),
    /// Gives a namespace one slot, if it is empty.
    OneSlot(NamespaceId),
    /// Gives a numbered database any policy, if it is empty.
    Convert(Box<Conversion>),
    /// Reports a backup, or begins or ends a restore.
    Backup(BackupChange),
    /// Creates, changes or deletes a user.
    User(Box<UserChange>),
    /// Sets an entry of [`ClusterRecord::events`].
    Events(NamespaceId, Classes),
    /// Replaces the function libraries with their next revision.
    Libraries(Libraries),
    /// Advances a swap or a flush.
    Replace(Box<ReplacementChange>),
    /// Raises the feature level.
    Raise(FeatureLevel),
    /// Cancels the running change and all queued ones. It holds the record's version at the time of
    /// the request.
    Cancel(u64),
}

/// The first message that each side sends on a connection between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's [`PROTOCOL`].
    pub protocol: u16,
    /// The sender's cluster, if it has adopted a record.
    pub cluster: Option<u64>,
    /// A hash of all cluster settings, including the size limits.
    pub settings: u64,
    /// A hash of the settings that must be equal, without the limits that can change node by node.
    /// Only a peer below [`PROTOCOL_MIN`] omits it.
    pub agreed: Option<u64>,
    /// A random number drawn when the process started. It tells apart two processes with one node
    /// id.
    pub run: u64,
    /// The sender's identity and addresses.
    pub info: MemberInfo,
    /// The version of the sender's record. It is 0 without a record.
    pub record: u64,
    /// Whether the sender has no cluster and wants to join this one.
    pub joins: bool,
    /// Random bytes for this connection, if the other side must prove that it knows the cluster's
    /// secret. The server sets them.
    pub challenge: Option<[u8; 32]>,
    /// While the sender founds a cluster, the namespaces that its configuration gives one slot.
    pub one_slot: BTreeSet<NamespaceId>,
    /// The latest states of its co-owners' disks that the sender has heard of.
    pub seen: SeenRuns,
}

/// The answer to a hello with a challenge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The sender's shares of a key exchange, one for each of its secrets.
    Shares(Vec<[u8; 32]>),
    /// The codes that follow from a key exchange, one for each of the receiver's shares.
    Codes(Vec<[u8; 32]>),
    /// The sender has no secret.
    NoSecret,
    /// The other side's proof was made with a different secret.
    OtherSecret,
}

/// The reason that a peer is refused. Both sides log its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloRejection {
    /// The peer speaks a different major version.
    Protocol(u16),
    /// The peer speaks this version, which is below [`PROTOCOL_MIN`].
    TooOld(u16),
    /// The peer speaks this version, which is too old for the feature level in the cluster record.
    Level(u16, FeatureLevel),
    /// The peer belongs to another cluster.
    Cluster(u64),
    /// Its cluster settings differ. The list is empty until the peer has sent them.
    Settings(Vec<Difference>),
    /// The peer has this node's own id.
    Duplicate,
    /// The peer is not a member of the cluster.
    Stranger,
    /// A forced recovery has left it out.
    Excluded,
    /// It and this node were recovered separately.
    RecoveredApart,
}

impl std::fmt::Display for HelloRejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Protocol(theirs) => {
                write!(f, "it speaks peer protocol {theirs:#06x} and this node speaks {PROTOCOL:#06x}: upgrade the older one")
            }
            Self::TooOld(theirs) => write!(
                f,
                "it runs a version of Moim before 0.7.0 (peer protocol {theirs:#06x}), which cannot share a cluster with \
                 this version: upgrade all servers to 0.7.0 and run `moim upgrade finish` first, or stop all servers that \
                 run an older version and start them with this one; they keep their data"
            ),
            Self::Level(theirs, level) if level.is_retired() => write!(
                f,
                "it runs Moim 0.7.0 (peer protocol {theirs:#06x}) at feature level {level}, and this version needs level \
                 {}: run `moim upgrade finish` while all members run 0.7.0, or stop all servers that run 0.7.0 and start \
                 them with this version; they keep their data",
                FeatureLevel::BASE
            ),
            Self::Level(theirs, level) => write!(
                f,
                "it runs an older version of Moim (peer protocol {theirs:#06x}), and this cluster is at feature level {level}, \
                 which needs {:#06x}: upgrade that node",
                level.protocol()
            ),
            Self::Cluster(theirs) => write!(
                f,
                "it belongs to another cluster ({theirs:016x}): check the addresses in node.found and node.join; a server \
                 needs an empty data directory to join another cluster"
            ),
            Self::Settings(differences) if differences.is_empty() => f.write_str(
                "its [cluster] settings or namespaces differ from this node's: configure the same on every node",
            ),
            Self::Settings(differences) => {
                f.write_str("its cluster settings differ: ")?;
                for difference in differences.iter().take(DIFFERENCES_LISTED_MAX) {
                    write!(f, "{difference}; ")?;
                }
                if differences.len() > DIFFERENCES_LISTED_MAX {
                    write!(f, "{} more differ; ", differences.len() - DIFFERENCES_LISTED_MAX)?;
                }
                f.write_str("restart the server that has the wrong value")
            }
            Self::Duplicate => f.write_str(
                "it has this node's own id: a data directory was copied; give the copy a fresh directory",
            ),
            Self::Stranger => f.write_str("it is not a member of this cluster"),
            Self::Excluded => f.write_str(
                "`moim cluster recover` has fenced it: it can join again only with an empty data directory",
            ),
            Self::RecoveredApart => f.write_str(
                "`moim cluster recover` was run separately on it and on this node, so there are two clusters now: stop the \
                 servers of one, and let them join the other with empty data directories",
            ),
        }
    }
}
