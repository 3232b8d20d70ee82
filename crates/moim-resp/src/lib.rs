//! The Redis protocol: RESP2 and RESP3, pipelines and inline commands, on a plain port and a cluster port.
//!
//! Each connection is one task (`worker`). The task parses all input that has arrived (`parse`), looks each command up
//! in a table (`command::table`), and lets [`moim_router`] submit its requests. It sends the replies in the order of
//! the commands (`flow`), and writes all replies that are ready at once.
//!
//! These rules always hold:
//!
//! - One connection cannot harm the others. Every buffer and queue has a limit in [`RespSettings`], and the server
//!   stops reading from a client that does not read its replies.
//! - Memory is allocated for bytes received, never for a length that a client declares.
//! - Pipelined commands take effect in the order that the router enforces.
//! - The node makes all decisions about values.
//!
//! | files | purpose |
//! |---|---|
//! | `redis_server` | state that all connections share |
//! | `connection`, `worker` | one connection's shared state, and its task |
//! | `router_client` | the services that the router needs from a connection |
//! | `referrals`, `remote_clients` | recognising the connections of Sentinel clients; sending those of other data centres back |
//! | `flow`, `retry_codes` | the order of replies; the codes that make clients retry |
//! | `window`, `throttle`, `reply_sizes` | limits on the work in progress, for one connection and for all |
//! | `buffers` | the memory of all connections, and the disconnection of stalled clients |
//! | `client_ids` | the ids of connections, which are unique in the cluster |
//! | `session` | the connection's options, which `RESET` clears |
//! | `pubsub` | passing messages to subscribers |
//! | `tracking` | client-side caching |
//! | `health`, `departure` | the nodes that clients may be sent to; moving clients away before a stop |
//! | `topology`, `slot_order`, `slot_replies`, `redirect`, `outdated_tables` | the slot table for cluster clients; when they get `-MOVED` or must reload it |
//! | `parse`, `encode` | reading and writing the protocol |
//! | `command` | the commands about connections, the server and the cluster |
//! | `memcached` | the Memcached port, which is another syntax on the same connections |
//! | `peer_calls` | calls to the other nodes, for commands that cover the cluster |
//! | `remote_figures` | the last figures of other data centres, for `INFO` |
//! | `node` | the interface to the node |
//! | `stats`, `rate`, `command_log`, `logged_names` | counters, their rates, and the logs of slow or large commands |
//! | `settings` | limits and policies |

mod buffers;
mod client_ids;
mod command;
mod command_log;
mod connection;
mod departure;
mod encode;
mod flow;
mod health;
mod keyspace_lines;
mod logged_names;
mod memcached;
mod node;
mod outdated_tables;
mod parse;
mod peer_calls;
mod pubsub;
mod rate;
mod redirect;
mod redis_server;
mod referrals;
mod remote_clients;
mod remote_figures;
mod reply_sizes;
mod retry_codes;
mod router_client;
mod service;
mod session;
mod settings;
mod slot_order;
mod slot_replies;
mod stats;
#[cfg(test)]
mod tests;
mod throttle;
mod topology;
mod tracking;
mod window;
mod worker;

pub use command::{CommandReference, command_kind, command_named, script_runner};
pub use command_log::Entry as LoggedCommand;
use moim_commands::{arguments, glob, number};
pub use redis_server::RedisServer;
pub use service::RedisService;
pub use settings::{Port, RespSettings};
pub use stats::{CommandStats, Denials, LATENCY_BOUNDS_MICROS, RespStats, StalledClient};
