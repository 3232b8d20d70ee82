//! The HTTP API: values with their causal contexts, the cluster's state, metrics and the dashboard.
//!
//! | module | contents |
//! |---|---|
//! | `listen` | serves and closes connections |
//! | `plain` | requests without TLS |
//! | `access` | the request's user, and what its rules allow |
//! | `rights` | the rights that each route needs |
//! | `guard` | protection against pages of other sites |
//! | `routes`, `dispatch` | the table of routes, and the choice of a handler |
//! | `value`, `keys`, `batch`, `preview`, `operation` | keys and values |
//! | `condition`, `lock`, `watch` | conditional writes, locks and watches in consistent namespaces |
//! | `objects` | whole keys, for backups, imports and exports |
//! | `cluster`, `ring`, `ring_change`, `hot`, `namespaces`, `recovery`, `repair`, `scrub`, `upgrade`, `users` | the cluster's state |
//! | `change_check`, `data_check` | the checks before a change of the ring or of a namespace |
//! | `functions` | saves and restores the function libraries |
//! | `history`, `overview`, `usage` | the last hour, the state of all servers, and the size of a namespace |
//! | `neighbours` | requests to the other nodes of this server |
//! | `health`, `readiness`, `dashboard` | health checks, `/metrics` and the dashboard |
//! | `openapi` | the description of this API |
//! | `problem`, `failure` | error responses (RFC 9457) |
//! | `query`, `body`, `memory`, `reply`, `events`, `patience`, `presence`, `site`, [`Settings`] | parts that all handlers use |
//!
//! The JSON types are in `moim-api`. All handlers run on the node's thread.
//!
//! Input that the server does not understand is rejected, never ignored. Every size, count and wait
//! has a limit, in [`Settings`] or beside its use. Keys and values are never logged.

mod access;
mod batch;
mod body;
mod change_cancel;
mod change_check;
mod cluster;
mod collection;
mod condition;
mod dashboard;
mod data_check;
mod dispatch;
mod events;
mod failure;
mod functions;
mod guard;
mod health;
mod history;
mod hot;
mod keys;
mod listen;
mod lock;
mod memory;
mod namespaces;
mod neighbours;
mod objects;
mod openapi;
mod operation;
mod overview;
mod patience;
mod plain;
mod presence;
mod preview;
mod problem;
mod query;
mod readiness;
mod recovery;
mod repair;
mod reply;
mod rights;
mod ring;
mod ring_change;
mod routes;
mod scrub;
mod settings;
mod site;
mod upgrade;
mod usage;
mod users;
mod value;
mod watch;

#[cfg(test)]
mod tests;

pub use listen::{Requests, serve};
use moim_api::{document, duration, percent};
pub use settings::Settings;
pub use site::{Context, Experiments};

const _: () = assert!(
    document::PAIR_BYTES_DEFAULT == moim_protocol::namespace::PAIR_BYTES_DEFAULT,
    "clients and nodes agree on the default size limit"
);
