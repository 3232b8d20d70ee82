//! Who is in the cluster: members and their addresses, the record that keeps them, and how founding members agree on
//! the first one.
//!
//! Left out: who lives (`gossip`, and `peers` for what this node sees by itself), and changes of the record (`ring_change`).

mod founding;
mod level;
mod lineage;
mod loss;
mod settings;

pub use founding::{Founding, FoundingStep};
pub use level::FeatureLevel;
pub use lineage::recoveries;
pub(crate) use lineage::{are_recovered_apart, recovered_version};
pub(crate) use loss::{Damage, LOSSES_MAX};
pub use loss::{LOSS_WAIT_MS, Loss};
pub use settings::{Difference, Settings};

use std::collections::{BTreeMap, BTreeSet};

use moim_core::ring::{Member, Partition, Ring};
use moim_core::{NamespaceId, NodeId};

use crate::namespace::{Agreed, Namespace, only_slot};

/// Version of the peer protocol. Peers with another major part (the upper byte) are refused.
pub const PROTOCOL: u16 = 0x0106;

/// The version from which on peers take short messages in bundles (`wire::bundle`).
pub(crate) const BUNDLES_SINCE: u16 = 0x0101;

/// Since this version nodes read revisions (kinds 4 to 6 of an object) and take programs.
pub(crate) const REVISIONS_SINCE: u16 = 0x0102;

/// Since this version nodes take part in changes of the ring.
pub const RING_CHANGES_SINCE: u16 = 0x0103;

/// Since this version nodes pass writes on within their data centre.
pub(crate) const RELAYS_SINCE: u16 = 0x0104;

/// Since this version nodes prove to each other that they know the cluster's secret.
pub const PROOFS_SINCE: u16 = 0x0105;

/// Since this version nodes take part in a forced recovery.
pub(crate) const RECOVERY_SINCE: u16 = 0x0106;

/// The version from which nodes send each other their cluster settings.
pub(crate) const SETTINGS_SINCE: u16 = 0x0106;

/// The version from which nodes run a key exchange before they prove the secret.
pub const KEY_EXCHANGE_SINCE: u16 = 0x0106;

/// The version from which a node is told when another process has its id.
pub const DUPLICATES_SINCE: u16 = 0x0106;

/// The number of secrets that a node can accept at once, and so of its shares and codes.
pub const SECRETS_MAX: usize = 2;

/// The number of differing settings that one message lists.
const DIFFERENCES_LISTED_MAX: usize = 5;

const _: () = {
    let since = [
        BUNDLES_SINCE,
        REVISIONS_SINCE,
        RING_CHANGES_SINCE,
        RELAYS_SINCE,
        PROOFS_SINCE,
        RECOVERY_SINCE,
        SETTINGS_SINCE,
        KEY_EXCHANGE_SINCE,
        DUPLICATES_SINCE,
    ];
    let mut at = 0;
    while at < since.len() {
        assert!(since[at] <= PROTOCOL, "this version can do what it asks others for");
        assert!(since[at] >> 8 == PROTOCOL >> 8, "peers of another major version are refused");
        at += 1;
    }
};

/// A member, and where it listens. Addresses are texts (`host:port`): names are resolved by whoever dials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// What placement knows.
    pub member: Member,
    /// Where peers reach it.
    pub peer_address: String,
    /// Where Redis clients reach it.
    pub redis_address: String,
    /// Where Redis Cluster clients reach it.
    pub cluster_address: String,
    /// Where HTTP clients reach it.
    pub http_address: String,
}

impl MemberInfo {
    /// Takes over where another description says that the member listens; answers whether that changed anything.
    pub(crate) fn take_addresses(&mut self, other: &Self) -> bool {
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
pub struct Record {
    /// The cluster's identity: a hash of the founding members.
    pub cluster: u64,
    /// Counts changes; the first is 1.
    pub version: u64,
    /// Who owns what.
    pub ring: Ring,
    /// Who will, as soon as what moves has moved.
    pub next: Option<Ring>,
    /// The members of both, in the order of their ids, with addresses.
    pub members: Vec<MemberInfo>,
    /// The disks that members vote with, by random names, where it is not the first that they had.
    pub disks: BTreeMap<NodeId, u64>,
    /// Members that are away for good, and are removed: nobody waits for them.
    pub gone: BTreeSet<NodeId>,
    /// Namespaces that are not as the configuration has them.
    pub namespaces: BTreeMap<NamespaceId, Agreed>,
    /// Which formats and messages the members may use.
    pub level: FeatureLevel,
    /// Namespaces whose keys share one slot. Only this decides it: a configuration can ask for it, but not undo it.
    pub one_slot: BTreeSet<NamespaceId>,
    /// Namespaces that get one slot if all members find them empty. They take no writes meanwhile.
    pub switching: BTreeSet<NamespaceId>,
    /// Partitions whose only copies are on removed nodes, oldest first.
    pub losses: Vec<Loss>,
}

impl Record {
    /// The first of a cluster, at the lowest feature level.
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
            switching: BTreeSet::new(),
            losses: Vec::new(),
        }
    }

    /// The member with this id.
    pub fn member(&self, node: NodeId) -> Option<&MemberInfo> {
        self.members.iter().find(|info| info.member.node == node)
    }

    /// The partition of a key.
    pub fn partition_of(&self, namespace: NamespaceId, key: &[u8]) -> Partition {
        if self.one_slot.contains(&namespace) {
            self.ring.partitions().of(only_slot(namespace))
        } else {
            self.ring.partition_of(key)
        }
    }

    /// Whether a member owns something now, and not only soon.
    pub(crate) fn is_in_force(&self, node: NodeId) -> bool {
        self.ring.member(node).is_some()
    }
}

/// A change of the cluster record that somebody asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node comes.
    Join(Box<MemberInfo>),
    /// A member hands over what it has, and goes.
    Leave(NodeId),
    /// A member is gone for good: others fill its place from the copies that are left.
    Remove(NodeId),
    /// A member is to have virtual nodes in proportion to this.
    Weight(NodeId, u32),
    /// A member has lost its disk, and with it what it had voted: from now on it votes with another, of this name.
    Disk(NodeId, u64),
    /// A namespace is to be like this: one that comes, or one that there is, with other copies and levels.
    Define(Box<Namespace>),
    /// A namespace goes, with all that it holds.
    Delete(NamespaceId),
    /// A namespace gets one slot, if it is empty.
    OneSlot(NamespaceId),
    /// The cluster goes to this feature level.
    Raise(FeatureLevel),
    /// Cancels the running change and all queued ones. It holds the record's version at the time of the request.
    Cancel(u64),
}

/// The first thing said on a connection between nodes, by both sides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// [`PROTOCOL`] of the speaker.
    pub protocol: u16,
    /// The cluster it belongs to, if it has adopted a record.
    pub cluster: Option<u64>,
    /// Hash of the settings that the first version wants to be the same on every node.
    pub settings: u64,
    /// Hash of those that must be; `None` from the first version. Limits that are changed node by node are not in it.
    pub agreed: Option<u64>,
    /// Drawn at random when the process started: two live processes with one node id are told apart by it.
    pub run: u64,
    /// Who speaks, and where it listens.
    pub info: MemberInfo,
    /// The version of its cluster record; 0 if it has none, and 1 if it does not say so.
    pub record: u64,
    /// It has no cluster, and asks to join this one.
    pub joins: bool,
    /// Drawn at random for this connection, if the other side is to prove that it knows the cluster's secret. Whoever makes
    /// the connection sets it.
    pub challenge: Option<[u8; 32]>,
    /// While the speaker founds a cluster, the namespaces that its configuration gives one slot.
    pub one_slot: BTreeSet<NamespaceId>,
}

/// What the other side of a connection is told when its hello has a challenge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// A code that only who knows the secret can make of the two hellos.
    Code([u8; 32]),
    /// The sender's shares of a key exchange, one for each of its secrets.
    Shares(Vec<[u8; 32]>),
    /// The codes that follow from a key exchange, one for each of the receiver's shares.
    Codes(Vec<[u8; 32]>),
    /// The speaker has no secret.
    NoSecret,
    /// The other side's own proof was made with another secret.
    OtherSecret,
}

/// Why a peer is not let in. The text goes to the log on both sides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloRefused {
    /// It speaks another major version.
    Protocol(u16),
    /// It speaks this version, which is too old for the cluster's feature level.
    Level(u16, FeatureLevel),
    /// It belongs to another cluster.
    Cluster(u64),
    /// Its cluster settings differ. The list is empty if the peer is too old to send them.
    Settings(Vec<Difference>),
    /// It has this node's own id.
    Duplicate,
    /// It is no member of the cluster.
    Stranger,
    /// A forced recovery has left it out.
    Fenced,
    /// It and this node were recovered separately.
    RecoveredApart,
}

impl std::fmt::Display for HelloRefused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Protocol(theirs) => {
                write!(f, "it speaks protocol {theirs:#06x}, this node {PROTOCOL:#06x}: upgrade the older one")
            }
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
                "its [cluster] settings or namespaces differ from this node's, and it runs an older version of Moim that \
                 cannot send them: configure the same on every node, or upgrade it",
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
            Self::Fenced => f.write_str(
                "`moim cluster recover` has fenced it: it can join again only with an empty data directory",
            ),
            Self::RecoveredApart => f.write_str(
                "`moim cluster recover` was run separately on it and on this node, so there are two clusters now: stop the \
                 servers of one, and let them join the other with empty data directories",
            ),
        }
    }
}
