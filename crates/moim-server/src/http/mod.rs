//! HTTP: values with their contexts, the cluster's state, metrics and the dashboard.
//!
//! | module | concept |
//! |---|---|
//! | `listen` | connections: how many, how slow, and how they end |
//! | `guard` | password, and the wall against other sites' pages |
//! | `routes`, `dispatch` | which paths there are, and who answers them |
//! | `value`, `keys`, `batch` | keys and values |
//! | `cluster`, `ring`, `ring_change`, `hot`, `namespaces`, `recovery`, `repair`, `upgrade` | the cluster's state |
//! | `neighbours` | what only the other nodes of this server know |
//! | `health`, `readiness`, `dashboard` | for machines and people who watch |
//! | `problem`, `failure` | every error (RFC 9457), and the one table from a node's failures |
//! | `query`, `body`, `reply`, `patience`, [`Settings`] | the parts that requests are made of |
//!
//! Everything runs on the loop's own thread beside its node. Invariants: what is not understood is refused, never
//! ignored; every size, count and wait has a limit in [`Settings`] or beside its use; no key or value reaches a log.
//! Left out: TLS, users, compare-and-set (until consistent namespaces are served), watching keys.

mod batch;
mod body;
mod cluster;
mod dashboard;
mod dispatch;
mod failure;
mod guard;
mod health;
mod hot;
mod keys;
mod listen;
mod namespaces;
mod neighbours;
mod operation;
mod patience;
mod problem;
mod query;
mod readiness;
mod recovery;
mod repair;
mod reply;
mod ring;
mod ring_change;
mod routes;
mod settings;
mod site;
mod upgrade;
mod value;

#[cfg(test)]
mod tests;

use moim_api::{document, duration, percent};

pub(crate) use listen::{Requests, serve};
pub use settings::Settings;
pub use site::{Context, Experiments};

pub use crate::links::Cut;

const _: () = assert!(
    document::PAIR_BYTES_DEFAULT == moim_node::namespace::PAIR_BYTES_DEFAULT,
    "clients and nodes agree on the default size limit"
);
