//! Commands of clients: each asks a node over HTTP and prints what it says.

pub(crate) mod advise;
mod hot;
pub(crate) mod keys;
pub(crate) mod members;
pub(crate) mod namespace;
pub(crate) mod node;
pub(crate) mod recovery;
pub(crate) mod repair;
pub(crate) mod ring;
pub(crate) mod status;
pub(crate) mod upgrade;
pub(crate) mod value;

pub(crate) use moim_api::client::path;
