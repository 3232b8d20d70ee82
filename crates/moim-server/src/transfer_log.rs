//! Logs the long jobs that make no progress: when one stalls, at long intervals after that, and when it goes on.

use std::collections::BTreeMap;
use std::time::Duration;

use moim_protocol::NodeApi;
use moim_protocol::status::TransferView;
use moim_runtime::handle::NodeHandle;
use tokio::time::{Instant, sleep};
use tracing::{error, info};

/// The interval at which the node is asked about its jobs.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which a stalled job is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);

/// Runs until the runtime ends.
pub(super) async fn watch(handle: NodeHandle) {
    let mut logged: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let mono_ms = handle.now().mono_ms;
        let mut before = std::mem::take(&mut logged);
        for job in handle.view(NodeApi::transfers).iter().filter(|job| job.is_stalled(mono_ms)) {
            let name = name_of(job);
            let recent = before.remove(&name).filter(|at| at.elapsed() < REPEAT_INTERVAL);
            if recent.is_none() {
                let (seconds, left) = (mono_ms.saturating_sub(job.moved_mono_ms) / 1_000, job.left);
                error!(
                    "ALARM: the {name} has made no progress for {seconds} s, with {left} of {} left: run `moim doctor`",
                    job.total
                );
            }
            logged.insert(name, recent.unwrap_or_else(Instant::now));
        }
        for name in before.keys() {
            info!("the {name} is no longer stalled");
        }
    }
}

fn name_of(job: &TransferView) -> String {
    let peer = job.peer.map_or_default(|peer| format!(" with node {peer}"));
    format!("{} job{peer}", job.reason.name())
}
