//! Handles SIGTERM. A server that is only restarted stops and keeps its place. A surplus server
//! keeps serving until it has handed over its data, and then exits by itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use moim_api::document::{RingChange, Status};
use moim_tools::client::{path, probes};
use moim_tools::ending::{Ending, Trouble};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use super::api::ApiError;
use super::{Context, Mode, RETRY_INTERVAL, WarningLog, post, restart};

/// How long a terminating server waits for the first answer of the Kubernetes API.
const API_WAIT: Duration = Duration::from_mins(2);

/// How long new clients may arrive, while Kubernetes removes the pod from its Services.
pub(super) const ENDPOINTS_WAIT: Duration = Duration::from_secs(3);

/// Installs the signal handlers, and starts the thread that waits for a signal.
pub(super) fn start(context: Arc<Context>) -> Result<(), Trouble> {
    let fault = |error| Trouble::failed(format!("failed to set up signal handling: {error}"));
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(fault)?;
    let install = |kind| runtime.block_on(async { signal(kind) }).map_err(fault);
    let mut terminate = install(SignalKind::terminate())?;
    let mut interrupt = install(SignalKind::interrupt())?;
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        });
        context.is_terminating.store(true, Ordering::SeqCst);
        leave_while_surplus(&context);
        moim_server::limit_shutdown();
        if context.is_open.load(Ordering::SeqCst) {
            restart::wait_for_other_members(&context);
        }
        info!("the pod is terminating: stopping without leaving the cluster");
        if !context.is_open.load(Ordering::SeqCst) {
            moim_server::flush_log();
            // Opening the data can take hours, and is safe to interrupt.
            std::process::exit(Ending::Done as i32);
        }
        context.mode.send_replace(Mode::Stop);
    });
    Ok(())
}

/// Requests this server's leave for as long as its pod is surplus. Returns if the server should stop
/// as a member. The number of replicas is read again and again, because it can change during a leave.
fn leave_while_surplus(context: &Context) {
    let pod = &context.pod;
    if pod.is_founder() {
        return;
    }
    let (began, mut is_surplus) = (Instant::now(), false);
    let (mut api_log, mut leave_log) = (WarningLog::default(), WarningLog::default());
    loop {
        match context.api.replicas(&pod.set) {
            Ok(replicas) if !pod.is_surplus(pod.ordinal, replicas) => return,
            Ok(_) if is_surplus => {}
            Ok(replicas) => {
                info!(replicas, "this pod is scaled away: handing over its data before it stops");
                is_surplus = true;
            }
            Err(ApiError::Unavailable(reason)) if is_surplus || began.elapsed() < API_WAIT => {
                api_log.warn(format!("cannot read the number of replicas; retrying: {reason}"));
            }
            Err(error) => return warn!("cannot read the number of replicas: {error}"),
        }
        match is_surplus.then(|| request_leave(context)) {
            None | Some(Ok(Leave::Requested)) => {}
            Some(Ok(Leave::Impossible)) => return,
            Some(Err(trouble)) => leave_log.warn(format!(
                "cannot leave yet; retrying until the StatefulSet is scaled up again: {trouble}"
            )),
        }
        sleep(RETRY_INTERVAL);
    }
}

enum Leave {
    Requested,
    /// The server has halted, or has not joined yet.
    Impossible,
}

/// Asks the server itself, so that a queued request is dropped if the server stops.
fn request_leave(context: &Context) -> Result<Leave, Trouble> {
    let server = context.server()?;
    if server.probe("/healthz").is_ok_and(|reply| probes::has_halted(&reply)) {
        return Ok(Leave::Impossible);
    }
    let status: Status = server.get("/v1/status")?;
    if status.cluster.is_none() {
        return Ok(Leave::Impossible);
    }
    let is_requested = status.ring_change.is_some_and(|change| {
        change.asked.contains(&format!("leave {}", status.node))
            || change.nodes.iter().any(|it| it.node == status.node && it.role == "leaves")
    });
    if !is_requested {
        post::<RingChange>(&server, path(&[b"nodes", status.node.as_bytes(), b"leave"], &[]))?;
    }
    Ok(Leave::Requested)
}
