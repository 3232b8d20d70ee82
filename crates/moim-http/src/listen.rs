//! Serves HTTP connections, limits their idle time, and closes them at shutdown.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::ready;
use std::time::{Duration, Instant};

use hyper::Request;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use moim_api::record::DEADLINE_HEADER;
use moim_protocol::NodeApi;
use moim_protocol::status::Outage;
use moim_router::LocalFuture;
use moim_runtime::net::{
    Admission, Protocol, Rejection, Service, SharedStream, Stream, accept_clients, liveness,
};
use moim_runtime::shards::ShardTask;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::dispatch;
use super::memory::Reclaimable;
use super::neighbours;
use super::overview;
use super::patience::Patient;
use super::plain::Plain;
use super::presence::Presence;
use super::site::{Context, Site};

/// The maximum number of headers in a request.
const HEADERS_MAX: usize = 64;

/// The complete response to a connection that exceeds the connection limit.
const FULL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nConnection: close\r\n\
    Content-Type: application/problem+json\r\nContent-Length: 149\r\n\r\n\
    {\"type\":\"urn:moim:problem:overloaded\",\"title\":\"The node is overloaded\",\"status\":503,\
    \"detail\":\"the limit of HTTP connections is reached; retry later\"}";

/// Where requests come from.
pub struct Requests {
    /// The port, which the first node of a server has.
    pub listener: Option<TcpListener>,
    /// The requests that the first node sends to the other shards.
    pub tasks: mpsc::Receiver<ShardTask>,
}

/// Serves HTTP until `stop` is ready, and then gives running requests a short time to finish.
///
/// Must run inside a [`tokio::task::LocalSet`]: nothing here leaves the thread of its node.
pub fn serve(
    requests: Requests,
    context: Rc<Context>,
    stop: LocalFuture<'static, ()>,
) -> LocalFuture<'static, ()> {
    Box::pin(async move {
        let site = Rc::new(Site::new(context));
        let sampler = sampler(Rc::clone(&site));
        let stopping = watch::Sender::new(false);
        let admission = Rc::new(Admission {
            protocol: Protocol::Http,
            transport: Rc::clone(&site.context.transport),
            limit: Rc::clone(&site.traffic.connections),
            service: HttpService { site: Rc::clone(&site), stopping: stopping.clone() },
        });
        let Requests { listener, tasks } = requests;
        let accept = async {
            match listener {
                Some(listener) => {
                    let admit = |socket, since| admission.admit(socket, since);
                    accept_clients(listener, Protocol::Http, admit).await;
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            // A shutdown closes the port. That must not be logged as an error.
            biased;
            () = stop => {}
            () = accept => {}
            () = neighbours::run(&site, tasks) => {}
            () = overview::serve_peers(&site) => {}
        }
        sampler.abort();
        site.ends_streams.send_replace(true);
        stopping.send_replace(true);
        // Each connection holds a receiver, so the channel closes when the last connection ends.
        if timeout(site.context.settings.stop_patience, stopping.closed()).await.is_err() {
            tracing::warn!("HTTP connections were still busy when the server stopped");
        }
    })
}

fn sampler(site: Rc<Site>) -> JoinHandle<()> {
    spawn_local(async move {
        let mut ticks = interval(Duration::from_secs(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            site.sample();
        }
    })
}

/// The HTTP port.
struct HttpService {
    site: Rc<Site>,
    stopping: watch::Sender<bool>,
}

impl Service for HttpService {
    const HANDLES_PLAIN: bool = true;

    async fn serve(&self, stream: Stream) {
        converse(&self.site, stream, self.stopping.subscribe()).await;
    }

    fn reject(&self, why: Rejection) -> Vec<u8> {
        assert_eq!(why, Rejection::TooManyConnections, "`plain` rejects requests without TLS");
        self.site.traffic.connections_refused.update(|count| count + 1);
        FULL.to_vec()
    }
}

/// Serves one connection to its end.
async fn converse(site: &Rc<Site>, stream: Stream, mut stopped: watch::Receiver<bool>) {
    let settings = &site.context.settings;
    let Ok(from) = stream.socket().peer_addr() else { return };
    let plain = (!stream.is_encrypted()).then(|| Plain::new(from));
    let stream = SharedStream::new(stream);
    let (is_answering, reclaimable) = (Cell::new(false), Cell::new(None));
    let reclaims = |held_bytes| {
        let is_wanted = site.memory.reclaims();
        if let Some(redis) = site.context.redis.upgrade().filter(|_| is_wanted) {
            redis.note_reclaimed("HTTP".to_owned(), from, held_bytes);
        }
        is_wanted
    };
    let service = service_fn(|mut request: Request<Incoming>| {
        if request.headers().contains_key(DEADLINE_HEADER)
            && let Some(presence) = Presence::of(&stream.get())
        {
            request.extensions_mut().insert(presence);
        }
        async {
            is_answering.set(true);
            let body_bytes = hyper::body::Body::size_hint(request.body()).lower();
            let mut reply = match &plain {
                Some(plain) => plain.answer(site, request).await,
                None => dispatch::answer(site, from.ip(), request).await,
            };
            is_answering.set(false);
            reclaimable.set(reply.extensions().get::<Reclaimable>().copied());
            if reply.status() == hyper::StatusCode::REQUEST_TIMEOUT {
                reclaims(body_bytes);
            }
            stream.get().note_reply(Instant::now());
            // A load balancer chooses another server only for a new connection.
            if settings.disconnects_when_cut_off
                && reply.status().is_server_error()
                && let Some(Outage::TooFewMembers { .. }) =
                    site.context.handle.view(NodeApi::outage)
            {
                reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(reply)
        }
    });
    let gives_way = || reclaimable.get().is_some_and(|Reclaimable(bytes)| reclaims(bytes));
    let io = TokioIo::new(Patient::new(stream.clone(), settings.send_patience, &gives_way));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(settings.head_patience)
        .max_buf_size(settings.head_bytes_max)
        .max_headers(HEADERS_MAX)
        // A client that has closed its sending side still expects the response.
        .half_close(true)
        .serve_connection(io, service);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = for_client(&stream, &is_answering, connection.as_mut()) => ended,
        () = async { drop(stopped.wait_for(|is_stopping| *is_stopping).await) } => {
            connection.as_mut().graceful_shutdown();
            for_client(&stream, &is_answering, connection).await
        }
    };
    if let Err(error) = ended {
        // Clients often disconnect, stall or send invalid requests, so this is only a debug message.
        tracing::debug!(%error, "an HTTP connection failed");
    }
}

/// Runs a connection on behalf of its client. After an interruption, it waits until the server
/// knows whether the client has left.
async fn for_client<F: Future>(
    stream: &SharedStream,
    is_answering: &Cell<bool>,
    mut connection: Pin<&mut F>,
) -> F::Output {
    poll_fn(|context| {
        ready!(stream.get().poll_liveness(context, Instant::now(), !is_answering.get()));
        let client = stream.get().liveness();
        liveness::on_behalf_of(client, || connection.as_mut().poll(context))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ready_made_refusal_is_well_formed() {
        let text = str::from_utf8(FULL).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}", body.len())), "{}", body.len());
        let problem: super::super::document::Problem = serde_json::from_str(body).unwrap();
        assert_eq!(problem.status, 503);
    }
}
