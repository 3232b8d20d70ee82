//! The JSON bodies of the HTTP API. The server writes them, and the command line and the dashboard
//! read them. Their doc comments are the descriptions in `openapi.json`.
//!
//! Fields are added, never renamed, and a reader ignores fields that it does not know. Versions are
//! strings, because they have 64 bits and JavaScript's numbers have 53.

mod cluster;
mod collection;
mod consistent;
mod finding;
mod health;
mod history;
mod hot;
mod objects;
mod overview;
mod problem;
mod recovery;
mod repair;
mod ring;
mod ring_change;
#[cfg(test)]
mod schemas;
mod split;
mod upgrade;
mod user;
mod value;

pub use self::cluster::{
    Addresses, ClientEviction, Copies, Local, Namespace, NamespaceFigures, Namespaces, Node, Nodes,
    Shard, Status, Transfer,
};
pub use self::collection::{Collection, ScoredMember, StreamEntry};
pub use self::consistent::{Groups, KeyChange, Lock, WatchEvent};
pub use self::finding::{Check, Finding, Severity};
pub use self::health::{Access, CopyCounts, Loss, Outsider, Scrub, Server, StalledClients, Tls};
pub use self::history::{Event, History, Point, SlowCommand, SlowLog};
pub use self::hot::{Hot, HotKey, HotNode, HotPartition};
pub use self::objects::{
    BatchProgress, Fingerprint, LastBackup, RecordsWritten, RejectedRecord, RejectionReason,
    Restore, SavedUser, SavedUsers,
};
pub use self::objects::{Cut, Source};
pub use self::overview::{Member, MemberReport, Overview, Totals, Usage};
pub use self::problem::{Missing, Problem};
pub use self::recovery::{NamespaceRisk, Recovery, RecoveryMember};
pub use self::repair::{Exchange, Repair, Repairs, Task, Tasks};
pub use self::ring::{KeyOwners, NextRing, Preview, Replica, ReplicaVersion, Ring, RingMember};
pub use self::ring_change::{
    Cancellation, ChangedNamespace, Credentials, MovingNode, RingChange, RingPlan, Weight,
};
pub use self::split::InSplit;
pub use self::upgrade::{Blocker, Upgrade};
pub use self::user::{User, UserRules, Users};
pub use self::value::{
    Batch, BatchResults, KeysPage, Operation, OperationResult, Sibling, Siblings, Verb,
};

/// The JSON schemas of the documents by name, for `components.schemas` of `openapi.json`.
pub const SCHEMAS: &str = include_str!("schemas.json");

/// The limit on a key and its value together, in bytes, in a namespace that sets none.
pub const PAIR_BYTES_DEFAULT: u64 = 16 << 20;

/// A password or a secret with fewer bytes gets a warning.
pub const SECRET_BYTES_MIN: usize = 16;
