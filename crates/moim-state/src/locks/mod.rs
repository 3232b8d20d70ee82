//! The part of a wide step that runs in a slot. `docs/internals/protocols/wide-steps.md` explains
//! wide steps, and `wide` drives them.
//!
//! Each slot has a lock table in a hidden key. Requests about it are programs with one special command. So they are
//! routed, retried, batched and stored like any other program, in available and in consistent namespaces.
//!
//! | file | contents |
//! |---|---|
//! | `table` | the lock table of a slot |
//! | `request` | the requests about a table, and their replies |
//! | `run` | the effect of each request |
//! | `writes` | the writes that a wide step delivers, and its commit record |
//! | `overwrite` | the rank of a value that a wide step has replaced |
//! | `index` | the tables that this node's replica holds |
//! | `parts` | the steps that lock and commit once for each group instead |

mod index;
pub mod overwrite;
pub mod parts;
mod request;
mod run;
mod table;
mod writes;

pub use self::index::{LockIndex, voting_of};
pub use self::request::{KeyValue, LockReply, LockRequest, Values, Verb, claim_of, turn_of};
pub use self::run::Host;
pub use self::table::{Lock, State, Table, hidden_edit, key_with_id, remove, table_key};
pub use self::writes::{CommitRecord, KeyWrite, SlotWrites};
