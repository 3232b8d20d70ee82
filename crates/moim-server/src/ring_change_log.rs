//! Logs why a change of the ring waits: when the reason appears or changes, when it becomes an
//! alarm, and then at long intervals.

use std::time::Duration;

use moim_protocol::NodeApi;
use moim_protocol::status::changes::Waiting;
use moim_runtime::handle::NodeHandle;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

/// The interval at which the node is asked what it waits for.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The interval at which an unchanged reason is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);

/// Runs until the runtime ends.
pub(super) async fn watch(handle: NodeHandle) {
    let (mut logged, mut logged_at) = (Waiting::default(), Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        let waiting = handle.view(NodeApi::ring_change_waiting);
        if waiting == logged
            && (waiting.obstacles.is_empty() || logged_at.elapsed() < REPEAT_INTERVAL)
        {
            continue;
        }
        if waiting.obstacles.is_empty() {
            info!("the change of the ring no longer waits");
        } else if waiting.is_stalled {
            error!("ALARM: a change of the ring is stuck: {waiting}");
        } else {
            warn!("a change of the ring waits: {waiting}");
        }
        (logged, logged_at) = (waiting, Instant::now());
    }
}
