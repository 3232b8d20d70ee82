//! The state that all parts of a node share. Every part gets the [`node_state::NodeState`] as an
//! argument, and reaches the rest through it.
//!
//! This crate uses no clock, randomness, thread or socket (INV-1). A module imports only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `node_state` | time, limits, timers, the durability gate, and the tasks that parts queue for each other |
//! | `founding` | agreeing on the first cluster record |
//! | `store` | cached objects, and writes that are not durable yet |
//! | `pins` | this node's parts of cuts |
//! | `cache` | the objects in memory |
//! | `pages` | staging and deleting the pages of collections |
//! | `rows` | the rows of large collections |
//! | `lost_writes` | the records of the writes that a damaged copy has lost |
//! | `wanted` | which large collections a program needs, and whether they fit into memory |
//! | `locks` | the parts, lock tables and commit records of wide steps |
//! | `completeness` | whether this node's partitions are filled, compared, complete and stable |
//! | `epochs` | the epochs under which this node writes siblings and collections |
//! | `read_latches` | the keys that running steps have read |
//! | `placement` | which nodes own which partitions |
//! | `gossip` | which members are alive |
//! | `peers` | which members are reachable |
//! | `time` | which time the node uses if the clocks disagree |
//! | `drain` | telling peers that the server is stopping |
//! | `heat` | the node's load, and its hottest keys and partitions |
//! | `overload` | shedding load |
//! | `rate_limiter` | throttling background work |
//! | `latency` | recent latencies |
//! | `fence_tasks` | the tasks that the parts exchange about fenced steps |
//! | `admitted` | a request with its owners, levels and deadline |
//! | `owners` | sets of owners, and their majorities |

#![allow(missing_docs, unnameable_types, reason = "only the node's own crates use this one")]

pub mod admitted;
mod cache;
pub mod completeness;
pub mod drain;
mod epochs;
pub mod fence_tasks;
pub mod founding;
pub mod gossip;
mod heat;
pub mod latency;
pub mod locks;
pub mod lost_writes;
pub mod node_state;
pub mod overload;
pub mod owners;
pub mod pages;
pub mod peers;
pub mod pins;
pub mod placement;
pub mod rate_limiter;
pub mod read_latches;
pub mod rows;
pub mod store;
pub mod time;
pub mod wanted;
