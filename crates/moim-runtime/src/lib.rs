//! The server: the only crate of Moim with a runtime, sockets and configuration (INV-1).
//!
//! One thread drives one node. Tasks of a single-threaded runtime queue inputs, and the turn task
//! runs after them and passes all inputs to the node. Start reading at `turn.rs`. A server runs one
//! node or several, which share nothing.
//!
//! A module may import only the modules in the rows below its own. `cargo xtask tidy` checks this,
//! and takes the order from this table.
//!
//! | module | contents |
//! |---|---|
//! | [`server`] | start, stop, ports, the data directory and the node's identity |
//! | `alone` | a node without peers or ports |
//! | [`http`] | the HTTP API, `/metrics` and the dashboard |
//! | [`resp`] | the Redis protocol, and the Memcached protocol on the same connections |
//! | `identity` | users and their passwords, for all protocols |
//! | `functions` | the function libraries, for all protocols |
//! | `agreement` | changes a setting in the cluster record |
//! | `one_slot` | switches a namespace to one slot |
//! | `memory` | the memory that each part uses, and its budget |
//! | `turn` | the node's loop |
//! | `handle` | [`NodeHandle`], through which tasks reach the node |
//! | `disk` | commits and reads on other threads |
//! | `links` | connections to peers |
//! | `shards` | the other nodes of this server |
//! | `inbox` | inputs that wait for the next turn |
//! | [`net`] | listening, connection limits and TLS, for all protocols |
//! | [`config`] | settings from the file, flags and environment |
//! | `stats` | counters of the loop, the disk and the links |
//! | `latency` | the latency of reads and writes |
//! | [`metrics`] | metric types, and the names of the node's and the engine's metrics |
//! | [`context_text`] | the causal context as text for clients |
//! | `allowance` | the memory and CPU time that the system allows this process |
//! | `audit` | logs refusals and administrative actions |
//! | `log_limit` | limits how often a lasting condition is logged |
//! | `out` | the queue of bytes for a socket |
//! | `buffer_pool` | reuses the memory of overwritten values |
//! | `clock` | the time that a node gets in each turn |
//! | [`platform`] | the calls that differ between operating systems |
//! | [`commit`] | the commit that the program was built from |

mod agreement;
mod allowance;
mod alone;
mod audit;
mod buffer_pool;
mod clock;
pub mod commit;
pub mod config;
pub mod context_text;
mod disk;
mod functions;
mod handle;
pub mod http;
mod identity;
mod inbox;
mod latency;
mod links;
mod log_limit;
mod memory;
pub mod metrics;
pub mod net;
mod one_slot;
mod out;
pub mod platform;
pub mod resp;
pub mod server;
mod shards;
mod stats;
mod turn;

pub use alone::alone;
pub use handle::NodeHandle;
pub use identity::PasswordDigest;
pub use moim_node::membership::PROTOCOL as PEER_PROTOCOL;
pub use server::DISK_FORMAT;
