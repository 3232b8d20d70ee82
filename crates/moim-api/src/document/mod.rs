//! The JSON that travels: written by the server, read by the command line and the dashboard, described in
//! `openapi.json`. Fields are added, never renamed. A reader ignores fields it does not know.
//!
//! Version numbers are texts: they have 64 bits, and JavaScript's numbers keep 53.

mod cluster;
mod health;
mod hot;
mod problem;
mod recovery;
mod repair;
mod ring;
mod ring_change;
mod upgrade;
mod value;

pub use self::cluster::{
    Addresses, Copies, Local, Namespace, Namespaces, Node, Nodes, Shard, Status, Transfer,
};
pub use self::health::{CopyCounts, Loss, Server};
pub use self::hot::{Hot, HotKey, HotNode, HotPartition};
pub use self::problem::{Missing, Problem};
pub use self::recovery::{NamespaceRisk, Recovery, RecoveryMember};
pub use self::repair::{Exchange, Repair, Repairs, Task, Tasks};
pub use self::ring::{KeyOwners, Replica, ReplicaVersion, Ring, RingMember};
pub use self::ring_change::{
    Cancellation, ChangedNamespace, Credentials, MovingNode, RingChange, RingPlan, Weight,
};
pub use self::upgrade::{Blocker, Upgrade};
pub use self::value::{
    Batch, BatchResults, KeysPage, Operation, OperationResult, Sibling, Siblings, Verb,
};

/// The limit on a key and its value together, in bytes, in a namespace that sets none.
pub const PAIR_BYTES_DEFAULT: u64 = 1 << 20;
