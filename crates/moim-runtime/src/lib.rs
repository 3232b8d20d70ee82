//! Runs a node in a real process. This is the lowest crate with an async runtime, sockets and configuration (INV-1).
//!
//! One thread drives one node. Tasks of a single-threaded runtime queue inputs, and the turn task
//! runs after them and passes all inputs to the node. Start reading at `turn.rs`. A server runs one
//! node or several, which share nothing. `moim-resp` and `moim-http` serve the clients, and `moim-server` starts all parts.
//!
//! A module may import only the modules in the rows below its own. `cargo xtask tidy` checks this,
//! and takes the order from this table.
//!
//! | module | contents |
//! |---|---|
//! | `alone` | a node without peers or ports |
//! | `router_host` | the services that the router needs from the node |
//! | [`identity`] | users and their passwords, for all protocols |
//! | [`functions`] | the function libraries, for all protocols |
//! | [`agreement`] | changes a setting in the cluster record |
//! | [`switches`] | switches an empty namespace to one slot, or converts it |
//! | [`memory`] | the memory that each part uses, and its budget |
//! | [`turn`] | the node's loop |
//! | `alarm` | waking the loop for its next timer |
//! | `level_mark` | marking the data directory with a feature level |
//! | `abandoned` | fails the requests of clients that left during an interruption |
//! | `hand_over` | hands plain requests to the shard that owns their keys |
//! | [`handle`] | [`NodeHandle`](handle::NodeHandle), through which tasks reach the node |
//! | [`disk`] | commits and reads on other threads |
//! | [`links`] | connections to peers |
//! | [`shards`] | the other nodes of this server |
//! | [`inbox`] | inputs that wait for the next turn |
//! | [`net`] | listening, connection limits and TLS, for all protocols |
//! | [`config`] | settings from the file, flags and environment |
//! | [`stats`] | counters of the loop, the disk and the links |
//! | `recent_waits` | the usual wait for the disk or a peer |
//! | [`latency`] | the latency of reads and writes |
//! | [`metrics`] | metric types, and the names of the node's and the engine's metrics |
//! | [`context_text`] | the causal context as text for clients |
//! | `allowance` | the memory and CPU time that the system allows this process |
//! | [`audit`] | logs refusals and administrative actions |
//! | [`log_limit`] | limits how often a lasting condition is logged |
//! | [`out`] | the queue of bytes for a socket |
//! | [`buffer_pool`] | reuses the memory of overwritten values |
//! | [`clock`] | the time that a node gets in each turn |
//! | [`platform`] | the calls that differ between operating systems |
//! | [`commit`] | the commit that the program was built from |

mod abandoned;
pub mod agreement;
mod alarm;
mod allowance;
mod alone;
pub mod audit;
pub mod buffer_pool;
pub mod clock;
pub mod commit;
pub mod config;
pub mod context_text;
pub mod disk;
pub mod functions;
mod hand_over;
pub mod handle;
pub mod identity;
pub mod inbox;
pub mod latency;
pub mod level_mark;
pub mod links;
pub mod log_limit;
pub mod memory;
pub mod metrics;
pub mod net;
pub mod out;
pub mod platform;
mod recent_waits;
mod router_host;
pub mod shards;
pub mod stats;
pub mod switches;
pub mod turn;

pub use alone::alone;

/// The log message of a node that has left its cluster. `moim dev` and `moim autoscale` look for it before they delete data.
pub const HAS_LEFT: &str = "this node has left the cluster";
