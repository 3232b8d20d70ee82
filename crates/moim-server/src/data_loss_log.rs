//! Logs that a node cannot get its lost data back without the operator, and repeats that at long intervals.
//! Also logs that the node has started on an old copy of its disk.

use std::time::Duration;

use moim_protocol::NodeApi;
use moim_protocol::status::NodeStats;
use moim_runtime::handle::NodeHandle;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

/// The interval at which the node is asked.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which an unchanged problem is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);

/// Runs until the runtime ends.
pub(super) async fn watch(handle: NodeHandle, is_former_member: bool) {
    let mut logged_at: Option<Instant> = None;
    let mut logged_stats = NodeStats::default();
    loop {
        sleep(POLL_INTERVAL).await;
        let stats = handle.view(NodeApi::stats);
        log_old_disk(&logged_stats, &stats);
        logged_stats = stats;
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

fn log_old_disk(before: &NodeStats, now: &NodeStats) {
    if now.old_disks_served > before.old_disks_served {
        error!(
            "ALARM: this node has served with an old copy of its disk before a peer could tell it so. \
             Acknowledged writes may be lost (docs/runbooks/old-disk.md)"
        );
    } else if now.old_disks > before.old_disks {
        warn!(
            "this node has started on an old copy of its disk. It serves each partition once it has \
             compared it with the other owners (docs/runbooks/old-disk.md)"
        );
    }
    if now.old_disk_merges > before.old_disk_merges {
        warn!(
            "the servers are merging disks from different moments. Writes \
             that no copy had are lost (docs/runbooks/old-disk.md)"
        );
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
