//! `/v1/cluster`, `/v1/cluster/history` and `/v1/cluster/live`: the state of all servers.
//!
//! This server asks the others for the same documents as `moim doctor` does. It asks only while a
//! client is waiting for the result.
//!
//! The requests travel over the peer links, so none carries the client's credentials. The dashboard
//! of every server lists every node.
//!
//! | module | contents |
//! |---|---|
//! | `servers` | requests to the other servers |
//! | `peers` | responses to their requests |
//! | `summary` | builds the overview from their answers |
//! | `slow_log` | the slow commands of all nodes |
//! | `cache` | shares one result among all clients |
//! | `live` | the stream of server-sent events |

mod cache;
mod live;
mod peers;
mod servers;
mod slow_log;
mod summary;

use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use hyper::StatusCode;
use hyper::http::request::Parts;
use moim_api::doctor::{Answer, ClockOffset, Server, Source as _, Survey};

use self::cache::{Cache, Cached};
pub(super) use self::live::{Streams, stream};
pub(super) use self::peers::serve as serve_peers;
use self::servers::{Access, is_encrypted};
pub(super) use self::slow_log::show as show_slow_log;
use super::document::{self, History, Overview};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;
use super::{cluster, history, namespaces};

/// The time between two overviews grows by this much for each server, within the bounds below.
const INTERVAL_MS_PER_SERVER: u64 = 100;
const INTERVAL_MS_MIN: u64 = 2_000;
const INTERVAL_MS_MAX: u64 = 20_000;

/// The part of the history that an overview includes, in milliseconds.
const RECENT_MS: u64 = 60_000;

/// Nodes record a point up to a second after its period ends. Younger points than this would lack
/// some nodes, so they are omitted.
const POINT_DELAY_MS: u64 = 1_200;

/// The latest results.
#[derive(Debug, Default)]
pub(super) struct Results {
    overview: Cache,
    history: Cache,
    slow_log: Cache,
    slow_log_with_keys: Cache,
}

/// Answers `/v1/cluster`.
pub(super) async fn show(site: &Rc<Site>, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    Ok(reply::body(StatusCode::OK, "application/json", latest(site, request).await?.json))
}

/// Answers `/v1/cluster/history`.
pub(super) async fn show_history(site: &Rc<Site>, request: &Parts) -> HttpResult {
    if let Some(id) = Query::parse(request.uri.query(), &["node"])?.text("node")? {
        return show_history_of(site, id, is_encrypted(request)).await;
    }
    let gather = gather_history(Rc::clone(site), is_encrypted(request));
    let cached = site.results.history.get_or(gather).await?;
    Ok(reply::body(StatusCode::OK, "application/json", cached.json))
}

/// Returns the history of the server that runs one node.
async fn show_history_of(site: &Rc<Site>, id: &str, uses_tls: bool) -> HttpResult {
    cluster::member_named(site, id)?;
    let room = site.gather()?;
    let mut listed = Server::group(&cluster::describe_nodes(site)).into_iter();
    let Some((address, nodes)) =
        listed.find(|(_, nodes)| !is_own(nodes) && nodes.iter().any(|node| node.node == id))
    else {
        return Ok(reply::json_in(room, StatusCode::OK, &history::of_server(site, 0).await));
    };
    let access = Access::new(site, uses_tls);
    // The thread holds the permit, so clients that disconnect cannot start more threads.
    let (history, room) =
        servers::off_thread(move || (request_history(&access, &address, &nodes), room)).await?;
    let history =
        history.ok_or_else(|| Kind::NotReady.because("the node's server has sent no history"))?;
    Ok(reply::json_in(room, StatusCode::OK, &history))
}

/// Asks another server for its whole history. It blocks.
fn request_history(access: &Access, address: &str, nodes: &[document::Node]) -> Option<History> {
    let client = access.client(address, nodes);
    // Another server may have taken the address of a member that is down.
    let status: document::Status = client.get("/v1/status").ok()?;
    let is_expected = nodes.iter().any(|node| node.node == status.node);
    is_expected.then(|| client.get("/v1/history?since=0").ok())?
}

async fn latest(site: &Rc<Site>, request: &Parts) -> Result<Cached, Refusal> {
    site.results.overview.get_or(gather(Rc::clone(site), is_encrypted(request))).await
}

async fn gather(site: Rc<Site>, uses_tls: bool) -> Result<Cached, Refusal> {
    let access = Access::new(&site, uses_tls);
    let own = own_answer(&site).await?;
    let time_ms = site.context.handle.now().wall_ms;
    let since_ms = time_ms.saturating_sub(RECENT_MS);
    let own_history = history::of_server(&site, since_ms).await;
    let policies = site
        .context
        .handle
        .view(|node| node.namespaces().all().map(namespaces::describe).collect());
    let address = site.context.handle.view(|node| node.info().http_address.clone());
    servers::off_thread(move || {
        let listed = Server::group(&own.nodes);
        let interval = interval(listed.len());
        let path = format!("/v1/history?since={since_ms}");
        let results = servers::in_parallel(&listed, |address, nodes| {
            if is_own(nodes) {
                return (Server::new(address, nodes, Ok(own.clone())), None);
            }
            let client = access.client(address, nodes);
            let server = Server::new(address, nodes, Answer::request(&client));
            let history = server.answer.as_ref().ok().and_then(|_| client.get(&path).ok());
            (server, history)
        });
        let (servers, histories): (Vec<_>, Vec<Option<History>>) = results.into_iter().unzip();
        let until_ms = time_ms.saturating_sub(POINT_DELAY_MS);
        let survey = Survey::new(own.clone(), &address, servers, policies);
        let overview = Overview {
            time_ms,
            interval_ms: u64::try_from(interval.as_millis()).unwrap_or(u64::MAX),
            recent: history::merge(own_history, histories.into_iter().flatten(), until_ms),
            ..summary::summarize(own, &survey)
        };
        Cached::new(&overview, interval)
    })
    .await
}

async fn gather_history(site: Rc<Site>, uses_tls: bool) -> Result<Cached, Refusal> {
    let access = Access::new(&site, uses_tls);
    let until_ms = site.context.handle.now().wall_ms.saturating_sub(POINT_DELAY_MS);
    let own = history::of_server(&site, 0).await;
    let listed = Server::group(&cluster::describe_nodes(&site));
    servers::off_thread(move || {
        let histories = servers::in_parallel(&listed, |address, nodes| {
            (!is_own(nodes)).then(|| request_history(&access, address, nodes))?
        });
        let merged = history::merge(own, histories.into_iter().flatten(), until_ms);
        Cached::new(&merged, interval(listed.len()))
    })
    .await
}

async fn own_answer(site: &Rc<Site>) -> Result<Answer, Refusal> {
    let (sent, began) = (SystemTime::now(), Instant::now());
    let status = cluster::describe_status(site, false).await?;
    let clock = ClockOffset::measure(&status, sent, began.elapsed());
    Ok(Answer { status, nodes: cluster::describe_nodes(site), clock })
}

fn is_own(nodes: &[document::Node]) -> bool {
    nodes.iter().any(|node| node.own)
}

fn interval(servers: usize) -> Duration {
    let ms = servers as u64 * INTERVAL_MS_PER_SERVER;
    Duration::from_millis(ms.clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX))
}
