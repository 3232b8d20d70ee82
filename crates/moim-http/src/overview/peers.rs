//! Responds to the requests that other servers send over the peer links.

use std::rc::Rc;

use bytes::Bytes;
use tokio::task::JoinSet;

use crate::document::Nodes;
use crate::site::Site;
use crate::{cluster, history, neighbours, reply};

/// The number of reports that are made at the same time.
const PARALLEL_MAX: usize = 16;

/// Responds to requests until the future is dropped.
pub(crate) async fn serve(site: &Rc<Site>) {
    let (mut requests, mut running) = (site.context.links.report_requests(), JoinSet::new());
    while let Some(request) = requests.recv().await {
        if running.len() == PARALLEL_MAX {
            running.join_next().await;
        }
        let site = Rc::clone(site);
        running.spawn_local(async move {
            // The first shard makes the report, as it does for a request at the HTTP port.
            let path = request.path.clone();
            let made = neighbours::at(&site, 0, |site| report(site, path)).await;
            let response = made.unwrap_or_else(|| Err(neighbours::silent(0).detail));
            site.context.links.respond(&request, response);
        });
    }
}

/// Returns the document at one of the paths that the dashboard needs.
async fn report(site: Rc<Site>, path: String) -> Result<Bytes, String> {
    let since_ms = path.strip_prefix("/v1/history?since=").and_then(|ms| ms.parse().ok());
    let json = match (path.as_str(), since_ms) {
        (_, Some(since_ms)) => reply::text(&history::of_server(&site, since_ms).await),
        (super::slow_log::REPORT, _) => reply::text(&super::slow_log::of_server(&site).await),
        ("/v1/nodes", _) => reply::text(&Nodes { nodes: cluster::describe_nodes(&site) }),
        ("/v1/status", _) => {
            reply::text(&cluster::describe_status(&site, false).await.map_err(|it| it.detail)?)
        }
        _ => return Err("it does not have this report".to_owned()),
    };
    Ok(json.into())
}
