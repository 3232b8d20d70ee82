//! One Moim node as a state machine. [`Node::turn`] takes the current time and all new inputs, and
//! returns the effects that the caller must perform.
//!
//! This crate uses no clock, randomness, thread or socket (INV-1). Time is an argument, and random
//! numbers come from a seed given at [`Boot`]. Disk and network operations are effects, and their
//! completions are inputs. The simulator can therefore run exactly the code that ships. Start
//! reading at `node` ([`Node::turn`]), then follow a write through `coordinator`, `replica` and
//! `turn/gate`.
//!
//! | module | contents |
//! |---|---|
//! | [`api`] | the node's interface: requests, outcomes, inputs and effects |
//! | [`message`], [`exchange`], [`wire`] | messages between nodes, and their encoding |
//! | [`namespace`], [`options`] | policies and limits |
//! | [`update`], [`program`] | read-modify-write commands on one key or several |
//! | `wanted` | which large collections a program needs, and whether they fit into memory |
//! | [`keyspace`] | the layout of all persisted keys |
//! | `node` | owns the parts below, and dispatches inputs, messages and timers to them |
//! | `coordinator` | the write path, the read path and read repair |
//! | `replica` | this node's copies of keys, hints and write retries |
//! | `consensus`, [`consistent`], [`group`], [`rule`] | consistent namespaces: the protocol, its interface, its messages and its rules |
//! | `fence`, [`fenced`] | deciding the steps of available namespaces by a majority, and the messages for that |
//! | [`locks`] | the lock tables and commit records of commands across slots |
//! | `anti_entropy` | comparing Merkle trees, repairing differences and refilling a lost disk |
//! | `mending` | merging the damaged copies of several owners after a forced recovery |
//! | `stability` | deciding when tombstones can be forgotten |
//! | `metering`, `eviction`, [`limits`] | the sizes of namespaces, choosing keys to evict, and their interface |
//! | `ring_change` | agreeing on the next cluster record: members, feature level and slots |
//! | `channels`, [`pubsub`] | pub/sub, and its interface |
//! | `invalidation`, [`tracking`] | reporting changed keys for client-side caching, and its interface |
//! | [`digests`] | the messages of batched reads |
//! | `leases`, [`lease`] | read leases, and their interface |
//! | `turn` | the state that all parts share: time, limits, timers, the gate and tasks |
//! | `placement` | which nodes own which partitions |
//! | `copies` | whether this node's partitions are filled, compared, complete and stable |
//! | `epochs` | the epochs under which this node writes siblings and collections |
//! | `store`, `cache`, `rows` | cached objects, writes that are not durable yet, and the rows of large collections |
//! | [`membership`] | founding a cluster, the cluster record and the hello |
//! | [`recovery`] | the interface of a forced recovery, and of the hand-over by a removed node |
//! | [`salvage`] | repairing a disk that has lost some records, before the node starts |
//! | [`gossip`], `peers` | which members are alive, and which are reachable |
//! | `drain` | telling peers that the server is stopping |
//! | `heat` | a node's load, and its hottest keys and partitions |
//! | [`rate_limiter`], `overload` | throttling background work, and shedding load |
//! | [`mutations`] | deliberate bugs that test the simulator |
//! | [`status`] | snapshots of the node's state |

mod admitted;
mod anti_entropy;
pub mod api;
mod boot;
mod cache;
mod channels;
mod consensus;
pub mod consistent;
mod coordinator;
mod copies;
mod delivery;
pub mod digests;
mod disk;
mod drain;
mod epochs;
mod eviction;
pub mod exchange;
mod failure;
mod fence;
mod fence_tasks;
mod fields;
pub mod found;
mod founding;
pub mod gossip;
pub mod group;
mod heat;
mod ids;
mod invalidation;
pub mod keyspace;
mod latency;
pub mod lease;
mod leases;
pub mod limits;
pub mod locks;
mod lost_writes;
pub mod membership;
mod mending;
pub mod message;
mod metering;
pub mod mutations;
pub mod namespace;
mod node;
pub mod objects;
pub mod options;
pub mod outcome;
mod overload;
mod owners;
mod pages;
mod peers;
mod placement;
pub mod program;
pub mod pubsub;
mod quorums;
pub mod rate_limiter;
pub mod recovery;
mod replica;
mod request;
mod ring_change;
mod rows;
pub mod rule;
mod runner;
mod slot;
mod stability;
pub mod status;
mod store;
mod stored;
mod target;
mod time;
pub mod tracking;
mod turn;
pub mod update;
mod wanted;
mod wide;
pub mod wire;

pub use api::{Effect, Input, NodeApi, Now, Outcome, Request, RequestId};
pub use boot::{Boot, BootError};
pub use node::{Node, salvage};
