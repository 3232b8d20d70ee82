//! `/v1/history`: the measurements of the last hour, and the latest events.
//!
//! Each node records its own history in memory. Nodes exchange nothing until a client asks.
//!
//! | module | contents |
//! |---|---|
//! | `points` | turns counters into one point for each period |
//! | `events` | turns changes of the node's state into events |
//! | `merge` | combines the histories of several nodes |

mod events;
mod merge;
mod points;

use std::rc::Rc;

use hyper::StatusCode;
use hyper::http::request::Parts;
use moim_protocol::status::NodeStats;
use moim_runtime::metrics;

use self::events::EventLog;
pub(super) use self::merge::merge;
use self::points::{Points, Reading, Resources, STEP_MS};
use super::document::History;
use super::neighbours;
use super::problem::Kind;
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::{Context, Site};

/// The history of one node.
#[derive(Debug, Default)]
pub(super) struct Recorder {
    points: Points,
    events: EventLog,
}

impl Recorder {
    /// Records what has happened since the last call. It is called once a second.
    pub(super) fn sample(&mut self, context: &Context, stats: &NodeStats) {
        let handle = &context.handle;
        let now = handle.now();
        handle.view(|node| self.events.observe(node, stats, now.wall_ms));
        if self.points.is_due(now.wall_ms) {
            let latencies = &handle.shared().stats;
            let (reads, writes) = (latencies.reads.snapshot(), latencies.writes.snapshot());
            // The nodes of a server share one process, which must be counted once.
            let is_first = context.shard.number() == 0;
            let resources = Resources {
                cpu: is_first.then(metrics::cpu_time),
                memory_bytes: is_first.then(metrics::memory_bytes).filter(|bytes| *bytes > 0),
                connections: context.connections(),
            };
            let replication_lag_ms = handle
                .view(|node| node.replication_lags().iter().map(|it| it.lag_ms).max())
                .filter(|ms| *ms <= moim_api::lag::KNOWN_MS_MAX);
            self.points.record(Reading {
                now,
                stats: *stats,
                replication_lag_ms,
                reads,
                writes,
                resources,
            });
        }
    }

    /// Returns the CPU use of the process in the last period, in cores.
    pub(super) fn cpu_cores(&self) -> Option<f64> {
        self.points.newest()?.cpu_cores
    }

    fn since(&self, since_ms: u64) -> History {
        let (points, events) = (self.points.since(since_ms), self.events.since(since_ms));
        History { step_ms: STEP_MS, points, events }
    }
}

/// Answers `/v1/history`.
pub(super) async fn answer(site: &Rc<Site>, request: &Parts) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["since"])?;
    let since_ms = query.text("since")?.map_or(Ok(0), str::parse).map_err(|_invalid| {
        Kind::BadRequest.because("query parameter 'since': it must be a time in Unix milliseconds")
    })?;
    let room = site.gather()?;
    Ok(reply::json_in(room, StatusCode::OK, &of_server(site, since_ms).await))
}

/// Returns the combined history of this server's nodes, from `since_ms` on.
pub(super) async fn of_server(site: &Rc<Site>, since_ms: u64) -> History {
    let read = move |site: Rc<Site>| async move { site.history.borrow().since(since_ms) };
    let mut shards = neighbours::everywhere(site, read).await.into_iter().flatten();
    let first = shards.next().unwrap_or_default();
    merge(first, shards, u64::MAX)
}
