//! `/v1/cluster/live`: sends each new overview as a server-sent event.

use std::convert::Infallible;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::Either;
use hyper::body::{Body, Frame};
use hyper::header::{self, HeaderName};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::spawn_local;
use tokio::time::sleep_until;

use crate::http::access::Caller;
use crate::http::problem::Kind;
use crate::http::query::Query;
use crate::http::reply::{self, HttpResult};
use crate::http::site::Site;

/// The most streams of one server.
const STREAMS_MAX: usize = 64;

/// With the value `no`, this header makes nginx forward each event at once.
const PROXY_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The open streams of a server.
#[derive(Debug)]
pub(in crate::http) struct Streams {
    room: Arc<Semaphore>,
    is_stopping: watch::Sender<bool>,
}

impl Default for Streams {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(STREAMS_MAX)), is_stopping: watch::Sender::new(false) }
    }
}

impl Streams {
    /// Ends all streams, so that they do not delay the server's shutdown.
    pub(in crate::http) fn end(&self) {
        self.is_stopping.send_replace(true);
    }
}

/// The body of a response that consists of server-sent events.
#[derive(Debug)]
pub(in crate::http) struct EventStream(mpsc::Receiver<Bytes>);

impl Body for EventStream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(cx).map(|event| event.map(|event| Ok(Frame::data(event))))
    }
}

/// Answers `/v1/cluster/live`.
pub(in crate::http) fn stream(site: &Rc<Site>, caller: &Caller, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let room = Arc::clone(&site.streams.room).try_acquire_owned().map_err(|_none_left| {
        let mut problem = Kind::Overloaded.because(format!(
            "{STREAMS_MAX} live streams are open, which is the limit; use another server, or poll \
             /v1/cluster"
        ));
        problem.retry_after_s = Some(5);
        problem
    })?;
    let (sender, receiver) = mpsc::channel(1);
    let mut reply = reply::body(StatusCode::OK, "text/event-stream", "");
    reply::set(&mut reply, PROXY_BUFFERING, "no");
    reply::set(&mut reply, header::CONNECTION, "close");
    *reply.body_mut() = Either::Right(EventStream(receiver));
    if request.method == Method::GET {
        let (site, caller, request) = (Rc::clone(site), caller.clone(), request.clone());
        spawn_local(async move {
            let mut is_stopping = site.streams.is_stopping.subscribe();
            tokio::select! {
                () = send_overviews(&site, &caller, &request, &sender) => {}
                () = sender.closed() => {}
                _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
            drop(room);
        });
    }
    Ok(reply)
}

/// Sends overviews until the client leaves or is no longer allowed to read them. A slow client
/// skips overviews.
async fn send_overviews(
    site: &Rc<Site>,
    caller: &Caller,
    request: &Parts,
    sender: &mpsc::Sender<Bytes>,
) {
    while let Ok(slot) = sender.reserve().await {
        let next = async {
            caller.check_again(site, request).await?;
            super::latest(site, request).await
        };
        match next.await {
            Ok(overview) => {
                slot.send(event("overview", &overview.json));
                sleep_until(overview.expires).await;
            }
            Err(problem) => return slot.send(event("problem", &reply::text(&problem))),
        }
    }
}

/// Formats one event. Compact JSON contains no line break, so it fits into one `data` line.
fn event(name: &str, json: &[u8]) -> Bytes {
    [b"event: ", name.as_bytes(), b"\ndata: ", json, b"\n\n"].concat().into()
}
