//! `/healthz` and `/readyz`, the probes of orchestrators and load balancers.
//!
//! `/healthz` fails only if restarting the server is the remedy. It never depends on other servers,
//! because a restart would not help then. `/readyz` succeeds only if every node of this server can
//! serve. The node's module `availability` explains how that depends on the other members.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use hyper::StatusCode;
use moim_protocol::NodeApi;
use moim_protocol::api::{Failure, Intent, NotReady};
use moim_protocol::status::Outage;

use super::neighbours;
use super::problem::{Kind, Refusal};
use super::reply::{self, HttpResult};
use super::site::Site;

const TEXT: &str = "text/plain; charset=utf-8";

/// Whether a node was ready when it was last checked, and since when.
#[derive(Debug)]
pub(super) struct LastChange(Cell<(bool, Instant)>);

impl LastChange {
    /// A node is not ready when it starts.
    pub(super) fn new(started: Instant) -> Self {
        Self(Cell::new((false, started)))
    }

    /// Notes the result of a check, and returns how long the checks have had it, in milliseconds.
    pub(super) fn observe(&self, is_ready: bool) -> u64 {
        if self.0.get().0 != is_ready {
            self.0.set((is_ready, Instant::now()));
        }
        u64::try_from(self.0.get().1.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Answers `/healthz`.
pub(super) async fn alive(site: &Rc<Site>) -> HttpResult {
    let shard = &site.context.shard;
    // Shards that have not halted are not asked, so that a busy one cannot make the probe time out.
    let suspects = (0..shard.count()).filter(|&it| it == shard.number() || shard.has_retired(it));
    for number in suspects {
        let halt = neighbours::at(site, number, |site| async move { halt(&site) }).await;
        if let Some(refusal) = halt.flatten() {
            return Err(refusal);
        }
    }
    Ok(reply::body(StatusCode::OK, TEXT, "alive\n"))
}

/// Answers `/readyz`.
pub(super) async fn ready(site: &Rc<Site>) -> HttpResult {
    let shards = neighbours::everywhere(site, |site| async move { check(&site) }).await;
    for (number, readiness) in shards.into_iter().enumerate() {
        readiness.ok_or_else(|| neighbours::silent(number))??;
    }
    site.context.handle.shared().readiness.note();
    Ok(reply::body(StatusCode::OK, TEXT, "ready\n"))
}

/// Returns the reason why this thread's node has halted, if it has.
pub(super) fn halt(site: &Site) -> Option<Refusal> {
    match site.context.handle.view(NodeApi::readiness) {
        Err(failure @ Failure::Stopped(_)) => Some(site.refuse(&failure, Intent::Read)),
        _ => None,
    }
}

/// Checks whether this thread's node can serve.
pub(super) fn check(site: &Site) -> Result<(), Refusal> {
    let handle = &site.context.handle;
    if let Some(hang) = handle.shared().disk_hang.borrow().clone() {
        return Err(halt(site).unwrap_or_else(|| Kind::NotReady.because(hang)));
    }
    let mut refusal = match (handle.readiness(), handle.view(NodeApi::outage)) {
        (Ok(()), None) if handle.shared().is_stop_announced.get() => {
            site.refuse(&Failure::NotReady(NotReady::Stopping), Intent::Read)
        }
        (Ok(()), None) => return Ok(()),
        // Missing members are the cause if the node cannot catch up.
        (
            Ok(()) | Err(Failure::NotReady(NotReady::CatchingUp { .. })),
            Some(outage @ Outage::TooFewMembers { .. }),
        ) => {
            let remedy = "start them or check the network, or if they have moved, put their new \
                          addresses into node.found";
            Kind::Unavailable.because(format!("{outage}; {remedy}"))
        }
        (Ok(()), Some(outage))
        | (Err(Failure::NotReady(NotReady::Stopping)), Some(outage @ Outage::Removed)) => {
            Kind::NotReady.because(outage.to_string())
        }
        (Err(failure), _) => site.refuse(&failure, Intent::Read),
    };
    site.explain(&mut refusal.detail);
    Err(refusal)
}
