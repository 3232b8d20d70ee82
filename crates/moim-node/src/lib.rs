//! One Moim node as a state machine. [`Node::turn`] takes the current time and all new inputs, and returns the effects that
//! the caller must perform.
//!
//! Time is an argument, and random numbers come from a seed given at [`Boot`](moim_protocol::Boot). Disk and network
//! operations are effects, and their completions are inputs. The simulator can therefore run exactly the code that ships.
//!
//! The node has four more crates, and each uses only those after it: `moim-steps`, `moim-replication`, `moim-state` and
//! `moim-protocol`. Start reading at `node`.
//!
//! This crate uses no clock, randomness, thread or socket (INV-1). A module imports only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `node` | owns all parts, dispatches inputs, messages and timers to them, and salvages a damaged disk |
//! | `ring_change` | agreeing on the next cluster record: members, feature level and slots |
//! | `channels` | pub/sub |
//! | `invalidation` | reporting changed keys for client-side caching |
//! | `salvage_merge` | merging the damaged copies of several owners after a forced recovery |

mod channels;
mod invalidation;
mod node;
mod ring_change;
mod salvage_merge;

pub use node::{Node, salvage};
