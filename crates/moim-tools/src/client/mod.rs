//! The client commands. Each sends HTTP requests to a node and prints the result.

pub mod advise;
pub(crate) mod copies;
mod groups;
mod hot;
pub mod keys;
pub mod members;
pub mod namespace;
pub mod node;
pub mod probes;
pub mod recovery;
pub mod repair;
mod replicas;
pub mod ring;
pub mod scrub;
pub mod status;
pub mod upgrade;
pub mod user;
pub mod value;
mod watch;

pub use moim_api::client::path;

/// The number of servers that are asked at the same time.
const PARALLEL_MAX: usize = 64;

/// Applies `work` to all items on several threads, so that servers that hang do not delay each
/// other. The results are in the order of the items.
pub(crate) fn parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    moim_api::client::parallel(items, PARALLEL_MAX, work)
}
