//! The Memcached port: the text protocol, the meta commands and the binary protocol. `docs/memcached.md` describes it
//! for users.
//!
//! A Memcached client gets the same connection task as a Redis client, with another syntax. The limits, the order of
//! pipelined commands, the users and the shutdown are therefore the same on all ports. `parse::memcached` finds the end
//! of each command, and this module does the rest. [`moim_commands::memcached`] decides what happens to an item.
//!
//! `get` and `set` are a quorum read and a quorum write. Any other operation is a program.
//!
//! | file | contents |
//! |---|---|
//! | `request`, `text`, `meta` | the commands, and the parsers of their lines |
//! | `binary` | the requests and responses of the binary protocol |
//! | `execute` | checks a command and turns it into requests to the node |
//! | `login` | logging in, and `node.memcached_user` |
//! | `reply` | turns outcomes into replies, and replies into bytes |
//! | `stats` | counters, metrics and the `stats` command |

pub(crate) mod binary;
mod execute;
mod login;
mod meta;
mod reply;
mod request;
mod stats;
mod text;

pub(crate) use execute::execute;
pub(crate) use login::assumed_user;
pub(crate) use reply::{error_line, send};
pub(crate) use request::{Data, Verb};
pub(crate) use stats::MemcachedStats;
pub(crate) use text::is_noreply;

/// The version of memcached whose behaviour is followed, and that clients are told.
const MEMCACHED_VERSION: &str = "1.6.18";
