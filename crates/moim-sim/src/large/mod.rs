//! Simulates a large cluster under its full load, and measures latency while one server fails.
//!
//! The nodes are real, and each turn takes simulated CPU time. Inputs wait while their node is busy, so queues and batches
//! arise by themselves. Each node has a core and a disk of its own, and the network has a fixed delay and no limit.
//!
//! | file | contents |
//! |---|---|
//! | `cluster` | nodes, disks and the network |
//! | `committer` | the times at which a disk syncs |
//! | `capacity` | the healthy cluster, and its highest rate |
//! | `clients` | the load, and retries on other servers |
//! | `costs` | the prices of the work in a turn, and the duration of syncs |
//! | `fit` | deriving those prices from runs of real servers |
//! | `failures` | the run through one failure, and its percentiles |
//! | `plot` | the picture of those runs |

#![expect(clippy::cast_precision_loss, reason = "counts and times are far below 2^52")]

mod capacity;
mod clients;
mod cluster;
mod committer;
mod costs;
mod failures;
mod fit;
mod plot;
#[cfg(test)]
mod tests;

pub use capacity::Steady;
pub use clients::Load;
pub use cluster::Layout;
pub use costs::Costs;
pub use failures::{Failure, Run, Scenario, idle_messages_per_second, summary, table};
pub use fit::RealRuns;
pub use plot::plot;

const MS: u64 = 1_000;
const SECOND: u64 = 1_000_000;
