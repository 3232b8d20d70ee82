//! The client's side of a command. The router turns a Redis command into requests to the node, and their outcomes into
//! one reply.
//!
//! The crate has no runtime, clock or socket (INV-1), so the server and the simulator run the same code. Both provide a
//! [`Host`] for each node, and a [`Client`] for each connection. For each command, in the order of arrival, they:
//!
//! 1. look it up in the [`table`], and check it with [`Routing::check_levels`] and [`Routing::must_queue`];
//! 2. wait for all earlier replies if it has the flag `ALONE`;
//! 3. call [`Call::run`], which returns a [`Route`] and never waits; and
//! 4. pass the route to [`Connection::start`]. The next command waits until the route has started, and its task has ended.
//!
//! | module | contents |
//! |---|---|
//! | `host`, `node` | the services that the router needs; sending requests and reading the node's state |
//! | `router`, `connection`, `client` | the state of a node and of a connection; the hooks of the client's protocol |
//! | `session`, `tokens` | the options, the open transaction and the tokens of a connection |
//! | `generations` | moving a connection to the new keys of its database after `SWAPDB` or `FLUSHDB` |
//! | [`table`], `call` | the handler of each command, and its arguments and result |
//! | [`route`], [`many`] | the path of a command with keys; commands that go key by key |
//! | `order`, `dispatch` | the order of one connection's commands; sending them in that order |
//! | `runs`, `batch` | ordered commands of several slots; sending several commands in one request |
//! | `local_reads`, `joint_reads` | reads that the node answers at once; pipelined reads that share one request |
//! | `program`, [`script`], [`transaction`] | programs, and the commands that make them |
//! | `reply_room` | the memory for the reply of a write |
//! | [`blocking`] | commands that wait for keys |
//! | [`keyspace`] | commands about all keys |
//! | [`consistent`] | the rules and commands of consistent namespaces |
//! | `wide` | which programs may use keys of several slots, and the facts for their routes |
//! | `large_copy` | `RENAME` and `COPY` of a collection that is too large for one step |
//! | `divided` | the routes of namespaces that give up atomicity across slots |
//! | [`answer`], [`failure`] | turning outcomes into replies |
//! | `sync` | a channel and a lock for futures on one thread |

#![expect(clippy::unnecessary_wraps, reason = "all handlers have one signature")]

pub mod answer;
mod batch;
pub mod blocking;
mod call;
mod client;
mod connection;
pub mod consistent;
mod dispatch;
mod divided;
pub mod failure;
mod generations;
mod host;
mod joint_reads;
pub mod keyspace;
mod large_copy;
mod local_reads;
pub mod many;
mod node;
mod order;
mod program;
mod reply_room;
pub mod route;
mod router;
mod runs;
pub mod script;
mod session;
mod sync;
pub mod table;
mod tokens;
pub mod transaction;
mod wide;

pub use call::{Call, Decided, Route, Task, finish};
pub use client::{Client, CommandNumber, Fill};
pub use connection::{Connection, Routing};
pub use dispatch::{Job, Started};
pub use generations::REPLACEMENTS_MAX;
pub use host::{Callback, Host, LocalFuture};
pub use node::{BATCH_BYTES, DISK_PAUSE_PERCENT, LocalNode, PAUSE_POLL_INTERVAL};
pub use order::Role;
pub use program::{Plan, code_of};
pub use reply_room::no_room;
pub use router::{PipelineOrder, Router, Settings};
pub use session::{Session, Transaction};
