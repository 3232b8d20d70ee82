//! Logs that a node cannot get its lost data back without the operator, and repeats that at long intervals.

use std::time::Duration;

use moim_protocol::NodeApi;
use moim_runtime::handle::NodeHandle;
use tokio::time::{Instant, sleep};
use tracing::{error, info};

/// The interval at which the node is asked.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which an unchanged problem is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);

/// Runs until the runtime ends.
pub(super) async fn watch(handle: NodeHandle, is_former_member: bool) {
    let mut logged_at: Option<Instant> = None;
    loop {
        sleep(POLL_INTERVAL).await;
        match handle.view(|node| problem(node, is_former_member)) {
            Some(problem) if logged_at.is_none_or(|at| at.elapsed() >= REPEAT_INTERVAL) => {
                error!("ALARM: {problem} (docs/runbooks/damaged-data.md)");
                logged_at = Some(Instant::now());
            }
            None if logged_at.take().is_some() => {
                info!("the refill no longer waits for the operator");
            }
            Some(_) | None => {}
        }
    }
}

fn problem(node: &dyn NodeApi, is_former_member: bool) -> Option<String> {
    if is_former_member && node.record().is_none() {
        return Some(
            "this node has lost its data, and reaches no member that has the cluster record. It does not found a new \
             cluster. Start a server that still has its data. If there is none, start all servers with empty \
             directories and restore a backup"
                .to_owned(),
        );
    }
    let blocked = Some(node.blocked_partitions()).filter(|&blocked| blocked > 0)?;
    Some(format!(
        "this node has lost data, and too few other owners are intact, so an acknowledged write may be gone. It does \
         not serve the affected partitions ({blocked} so far). To accept the loss and continue with the data that is \
         left, run `moim cluster recover`"
    ))
}
