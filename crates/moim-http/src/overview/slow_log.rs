//! `/v1/cluster/slowlog`: the latest slow commands of all nodes.

use std::cmp::Reverse;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::http::request::Parts;
use moim_api::doctor::{Server, Source as _};
use moim_api::document::{SlowCommand, SlowLog};
use moim_core::sort::CompactSort as _;

use super::cache::Cached;
use super::servers::{self, Access, ServerClient};
use crate::access::Caller;
use crate::problem::Refusal;
use crate::query::Query;
use crate::reply::{self, HttpResult};
use crate::site::Site;
use crate::{cluster, neighbours, rights};

/// The name of one server's log on the peer links.
pub(super) const REPORT: &str = "/v1/slowlog";

const NODE_ENTRIES_MAX: usize = 32;
const ENTRIES_MAX: usize = 1_000;

/// Answers `/v1/cluster/slowlog`.
pub(crate) async fn show(site: &Rc<Site>, caller: &Caller, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let shows_keys = rights::may_see_slow_keys(&caller.user.permissions);
    let cache = if shows_keys { &site.results.slow_log_with_keys } else { &site.results.slow_log };
    let cached = cache.get_or(gather(Rc::clone(site), shows_keys)).await?;
    Ok(reply::body(StatusCode::OK, "application/json", cached.json))
}

async fn gather(site: Rc<Site>, shows_keys: bool) -> Result<Cached, Refusal> {
    let (access, own) = (Access::new(&site, false), of_server(&site).await);
    let listed = Server::group(&cluster::describe_nodes(&site));
    servers::off_thread(move || {
        let logs =
            servers::in_parallel(&listed, |address, nodes| match access.client(address, nodes) {
                client @ ServerClient::Link(..) if !super::is_own(nodes) => client.get(REPORT).ok(),
                _ => None,
            });
        let mut log = merge(logs.into_iter().flatten().chain([own]));
        if !shows_keys {
            for entry in &mut log.entries {
                entry.key_base64 = None;
            }
        }
        Cached::new(&log, super::interval(listed.len()))
    })
    .await
}

/// Returns the combined log of this server's nodes.
pub(super) async fn of_server(site: &Rc<Site>) -> SlowLog {
    merge(
        neighbours::everywhere(site, |site| async move { of_node(&site) })
            .await
            .into_iter()
            .flatten(),
    )
}

fn of_node(site: &Site) -> SlowLog {
    let node = site.context.handle.view(|node| node.info().member.node);
    let logged = site.context.redis.upgrade().map(|redis| redis.slow_commands(NODE_ENTRIES_MAX));
    let entries = logged.into_iter().flatten().map(|entry| SlowCommand {
        time_ms: entry.logged_us / 1_000,
        node: node.to_string(),
        command: entry.command.to_ascii_uppercase().replace('|', " "),
        key_base64: entry.keys.map(|keys| STANDARD.encode(keys.borrow().get(0))),
        duration_us: entry.amount,
        client: entry.peer.to_string(),
        client_name: entry.client,
    });
    SlowLog { nodes: 1, entries: entries.collect() }
}

fn merge(logs: impl Iterator<Item = SlowLog>) -> SlowLog {
    let mut all = SlowLog::default();
    for log in logs {
        all.nodes = all.nodes.saturating_add(log.nodes);
        all.entries.extend(log.entries);
    }
    all.entries.compact_sort_by_key(|entry| Reverse(entry.time_ms));
    all.entries.truncate(ENTRIES_MAX);
    all
}
