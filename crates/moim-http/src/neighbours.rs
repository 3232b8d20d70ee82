//! Runs parts of a request on the other shards of this server.
//!
//! Each shard's node lives on its own thread, and only the first one listens on the HTTP port. It
//! sends a task to another shard and waits for the result. There is no result if that shard ends or
//! hangs. `?node=ID` sends a whole request about one node to that node's shard.

use std::rc::Rc;
use std::time::Duration;

use hyper::Uri;
use hyper::http::request::Parts;
use moim_core::NodeId;
use moim_runtime::shards::ShardTask;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout, timeout_at};

use super::problem::{Kind, Refusal};
use super::site::Site;

/// The timeout for a task, so that a shard that hangs does not block the answers of the others.
const TASK_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the tasks that other shards send, until this node ends.
pub(super) async fn run(site: &Rc<Site>, mut tasks: mpsc::Receiver<ShardTask>) {
    while let Some(task) = tasks.recv().await {
        spawn_local(task.start(Rc::clone(site)));
    }
    std::future::pending::<()>().await;
}

/// Runs `work` on the shard with this number. Returns `None` if that shard is not running or is
/// overloaded.
pub(super) async fn at<T, F>(
    site: &Rc<Site>,
    number: usize,
    work: impl FnOnce(Rc<Site>) -> F + Send + 'static,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    if number == site.context.shard.number() {
        return Some(work(Rc::clone(site)).await);
    }
    timeout(TASK_TIMEOUT, send(site, number, work)?).await.ok()?.ok()
}

/// Sends `work` to another shard. Returns the channel for its result, or `None` if the shard does
/// not accept it.
fn send<T, F>(
    site: &Site,
    number: usize,
    work: impl FnOnce(Rc<Site>) -> F + Send + 'static,
) -> Option<oneshot::Receiver<T>>
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let (done, result) = oneshot::channel();
    let task = ShardTask::new(move |site| async move {
        // The caller may have timed out.
        drop(done.send(work(site).await));
    });
    site.context.shard.ask(number, task).then_some(result)
}

/// Runs `work` on every shard at the same time, and returns the results in the order of the shards.
pub(super) async fn everywhere<T, F>(
    site: &Rc<Site>,
    work: impl FnOnce(Rc<Site>) -> F + Clone + Send + 'static,
) -> Vec<Option<T>>
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let (own, count) = (site.context.shard.number(), site.context.shard.count());
    let deadline = Instant::now() + TASK_TIMEOUT;
    let pending: Vec<_> = (0..count)
        .map(|number| if number == own { None } else { send(site, number, work.clone()) })
        .collect();
    let mut results = Vec::new();
    for (number, pending) in pending.into_iter().enumerate() {
        results.push(match pending {
            Some(result) => timeout_at(deadline, result).await.ok().and_then(Result::ok),
            None if number == own => Some(work.clone()(Rc::clone(site)).await),
            None => None,
        });
    }
    results
}

/// Returns the shard that `?node=` names, and the request without that parameter.
pub(super) fn addressee(site: &Site, request: &Parts) -> Result<Option<(usize, Parts)>, Refusal> {
    let query = request.uri.query().unwrap_or_default();
    let Some(named) = query.split('&').find_map(|pair| pair.strip_prefix("node=")) else {
        return Ok(None);
    };
    let shard = &site.context.shard;
    let found = u64::from_str_radix(named, 16).ok().and_then(|id| shard.find(NodeId(id)));
    let Some(number) = found else {
        let shown: String = named.chars().take(32).collect();
        return Err(Kind::BadRequest.because(format!("node={shown} is not a node of this server")));
    };
    let rest: Vec<_> = query.split('&').filter(|pair| !pair.starts_with("node=")).collect();
    let mut request = request.clone();
    request.uri = format!("{}?{}", request.uri.path(), rest.join("&"))
        .parse::<Uri>()
        .map_err(|error| Kind::BadRequest.because(error.to_string()))?;
    Ok(Some((number, request)))
}

/// The error for a shard that does not answer.
pub(super) fn silent(number: usize) -> Refusal {
    Kind::NotReady
        .because(format!("shard {number} of this server is not running, or is overloaded"))
}
