//! The client commands. Each sends HTTP requests to a node and prints the result.

pub(crate) mod advise;
pub(crate) mod copies;
mod groups;
mod hot;
pub(crate) mod keys;
pub(crate) mod members;
pub(crate) mod namespace;
pub(crate) mod node;
pub(crate) mod probes;
pub(crate) mod recovery;
pub(crate) mod repair;
mod replicas;
pub(crate) mod ring;
pub(crate) mod status;
pub(crate) mod upgrade;
pub(crate) mod user;
pub(crate) mod value;
mod watch;

pub(crate) use moim_api::client::path;

/// The number of servers that are asked at the same time.
const PARALLEL_MAX: usize = 64;

/// Applies `work` to all items on several threads, so that servers that hang do not delay each
/// other. The results are in the order of the items.
pub(crate) fn parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    moim_api::client::parallel(items, PARALLEL_MAX, work)
}
