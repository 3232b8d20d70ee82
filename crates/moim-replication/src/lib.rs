//! The parts of a node that keep copies of keys: quorum reads and writes, the replica, and repair. They know nothing about steps.
//! Follow a write through `quorums/write`, `replica`, and `node_state/gate` in `moim-state`.
//!
//! This crate uses no clock, randomness, thread or socket (INV-1). A module imports only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `quorums` | the write path, the read path and read repair |
//! | `replica` | this node's copies of keys, hints, write retries, and the queues for other data centres |
//! | `anti_entropy` | comparing Merkle trees, repairing differences and refilling a lost disk |
//! | `stability` | deciding when tombstones can be forgotten |
//! | `lag` | how far this data centre is behind the others |
//! | `leases` | read leases |
//! | `metering` | the sizes and counters of namespaces |
//! | `eviction` | choosing the keys that a full cache removes |
//! | `link_window` | the bytes that a sender may have on a link |

#![allow(missing_docs, unnameable_types, reason = "only the node's own crates use this one")]

pub mod anti_entropy;
pub mod eviction;
pub mod lag;
pub mod leases;
mod link_window;
pub mod metering;
pub mod quorums;
pub mod replica;
pub mod stability;
