//! Requests the reports of the other servers. No request carries a client's credentials.
//!
//! A server is asked over a peer link, whose other end has proven the cluster's secret. A server
//! without such a link is asked at its HTTP address, where anybody may be listening. If it needs a
//! login, its refusal shows only that it runs.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::http::request::Parts;
use moim_api::client::{Call, Client, Error, parallel};
use moim_api::doctor::{Silence, Source};
use moim_api::document::{self, Problem};
use moim_core::NodeId;
use moim_protocol::wire::report;
use moim_runtime::links::Links;
use moim_tls::rustls::ClientConfig;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;

use crate::plain::Unencrypted;
use crate::problem::{Kind, Refusal};
use crate::site::Site;

/// The timeout for each request.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The number of servers that are asked at the same time.
const PARALLEL_MAX: usize = 32;

/// The ways to reach the other servers, for use on other threads.
pub(super) struct Access {
    /// The id of each linked member, by its id as text.
    linked: BTreeMap<String, NodeId>,
    /// Passes requests to the thread that owns the links.
    relay: mpsc::Sender<LinkRequest>,
    tls: Option<Arc<ClientConfig>>,
}

/// A peer, a path, and the channel for the response.
type LinkRequest = (NodeId, String, oneshot::Sender<Result<Bytes, String>>);

/// A client of one other server.
pub(super) enum ServerClient<'a> {
    Link(&'a Access, NodeId),
    Http(Client),
}

/// Whether a request came over TLS. Requests over HTTP for that client then use TLS too.
pub(super) fn is_encrypted(request: &Parts) -> bool {
    request.extensions.get::<Unencrypted>().is_none()
}

impl Access {
    pub(super) fn new(site: &Site, uses_tls: bool) -> Self {
        let (links, handle) = (&site.context.links, &site.context.handle);
        let (relay, requests) = mpsc::channel(PARALLEL_MAX);
        spawn_local(relay_requests(Rc::clone(links), requests));
        handle.view(|node| {
            let peers = node.peers().into_iter().map(|peer| peer.info.member.node);
            let linked = peers.filter(|&id| links.has_link_to(id));
            Self {
                linked: linked.map(|id| (id.to_string(), id)).collect(),
                relay,
                tls: site.context.transport.dialing_config().filter(|_| uses_tls),
            }
        })
    }

    /// Returns a client of the server at `address`, which runs `nodes`.
    pub(super) fn client(&self, address: &str, nodes: &[document::Node]) -> ServerClient<'_> {
        if let Some(&peer) = nodes.iter().find_map(|node| self.linked.get(&node.node)) {
            return ServerClient::Link(self, peer);
        }
        let client = Client::new(address.to_owned(), None, TIMEOUT);
        let client = client.with_reply_limit(report::BYTES_MAX as u64);
        ServerClient::Http(client.with_tls(self.tls.clone()))
    }

    fn over_link(&self, peer: NodeId, path: &str) -> Result<Bytes, Silence> {
        let (sender, response) = oneshot::channel();
        // If this fails, the channel for the response is closed too.
        drop(self.relay.blocking_send((peer, path.to_owned(), sender)));
        let response = response.blocking_recv().unwrap_or_else(|error| Err(error.to_string()));
        response.map_err(Silence::NoReport)
    }
}

/// Sends the requests of other threads over the links, until their [`Access`] is dropped.
async fn relay_requests(links: Rc<Links>, mut requests: mpsc::Receiver<LinkRequest>) {
    while let Some((peer, path, response)) = requests.recv().await {
        let links = Rc::clone(&links);
        spawn_local(async move { response.send(links.request_report(peer, path, TIMEOUT).await) });
    }
}

impl Source for ServerClient<'_> {
    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Silence> {
        let json = match self {
            Self::Link(access, peer) => access.over_link(*peer, path)?,
            Self::Http(client) => over_http(client, path)?,
        };
        serde_json::from_slice(&json)
            .map_err(|_invalid| Silence::Failed("its answer is not valid".to_owned()))
    }
}

fn over_http(client: &Client, path: &str) -> Result<Bytes, Silence> {
    let call = Call { path: path.to_owned(), ..Call::default() };
    let reply = client.call(call).map_err(|error| silence(&error))?;
    let problem = || serde_json::from_slice::<Problem>(&reply.body).unwrap_or_default();
    match reply.status {
        200 => Ok(reply.body.into()),
        401 | 403 => Err(Silence::PasswordWithheld),
        400 if problem().kind.ends_with(":tls-required") => {
            Err(Silence::Tls("it requires TLS; use https://".to_owned()))
        }
        status => Err(Silence::Failed(format!("it answered with status {status}"))),
    }
}

fn silence(error: &Error) -> Silence {
    match error {
        Error::Timeout(_) => Silence::Failed("the request timed out".to_owned()),
        Error::Io(io) => match moim_tls::tls_error(io) {
            Some(error) => Silence::Tls(moim_tls::explain(error)),
            None => Silence::Failed(io.to_string()),
        },
        other => Silence::Failed(other.to_string()),
    }
}

/// Calls `ask` with the address and the nodes of each server. It blocks.
pub(super) fn in_parallel<R: Send>(
    servers: &[(String, Vec<document::Node>)],
    ask: impl Fn(&str, &[document::Node]) -> R + Sync,
) -> Vec<R> {
    parallel(servers, PARALLEL_MAX, |(address, nodes)| ask(address, nodes))
}

/// Runs blocking work on a new thread. A server that stops would wait for `spawn_blocking`, and so
/// for the timeouts of the requests.
pub(super) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    let failed = |why: String| Kind::Internal.because(format!("failed to ask the servers: {why}"));
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("overview".to_owned());
    thread.spawn(move || drop(done.send(work()))).map_err(|error| failed(error.to_string()))?;
    result.await.map_err(|error| failed(error.to_string()))
}
