//! One node of Moim as a state machine: [`Node::turn`] takes the time and what has arrived, and gives back what to do.
//!
//! No clock, randomness, thread or socket in here (INV-1): time is an argument, random numbers come from a seed given at
//! [`Boot`], disk and network are effects whose completions are inputs. So the code that ships is the code that the
//! simulator runs. Start reading at `node` ([`Node::turn`]); then follow a write through `coordinator`, `replica`
//! and `turn/gate`.
//!
//! | module | concept |
//! |---|---|
//! | [`api`] | what a node is asked and what it answers: requests, outcomes, inputs, effects |
//! | [`message`], [`exchange`], [`wire`] | what nodes say to each other, and its bytes |
//! | [`namespace`], [`options`] | policies and limits |
//! | [`update`], [`program`] | commands that read and write in one, on one key or on several |
//! | [`keyspace`] | persisted keys, and nowhere else |
//! | `node` | the parts below, and whom inputs, messages and timers are for |
//! | `coordinator` | write path, read path, read repair |
//! | `replica` | this node's copies, and what owners lack that were away |
//! | `anti_entropy` | comparing trees with the other owners, repairing what differs, filling a node that lost its disk |
//! | `stability` | what may be forgotten |
//! | `ring_change` | members come, leave, are lost: the next cluster record, agreed on by all; also its level and slots |
//! | `turn` | what all parts work with: time, limits, timers, the gate, what parts want of each other |
//! | `placement` | who holds what |
//! | `copies` | what is known of this node's copies: filled, compared, complete, stable |
//! | `store`, `cache` | objects in memory, and writes on their way to the disk |
//! | [`membership`] | who is in the cluster: founding, the cluster record, hello |
//! | [`gossip`], `peers` | who lives, and who can be reached |
//! | `drain` | peers are told when the server stops |
//! | [`heat`] | how busy a node is, and which keys and partitions are asked for most |
//! | [`rate_limiter`], `overload` | background work yields to clients; requests refused because those before them keep the node busy |
//! | [`status`] | what a node shows of itself |

mod admitted;
mod anti_entropy;
pub mod api;
mod boot;
mod cache;
mod coordinator;
mod copies;
mod drain;
pub mod exchange;
pub mod gossip;
pub mod heat;
pub mod keyspace;
mod latency;
pub mod membership;
pub mod message;
pub mod namespace;
mod node;
pub mod options;
mod overload;
mod owners;
mod peers;
mod placement;
pub mod program;
pub mod rate_limiter;
mod replica;
mod ring_change;
mod stability;
pub mod status;
mod store;
mod stored;
mod target;
mod turn;
pub mod update;
pub mod wire;

pub use api::{Effect, Input, Now, Outcome, Request, RequestId};
pub use boot::{Boot, BootError};
pub use node::Node;
pub use ring_change::holds_keys;
