//! Responses that consist of server-sent events.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::Either;
use hyper::body::{Body, Frame};
use hyper::header::{self, HeaderName};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::spawn_local;

use super::reply::{self, HttpReply};
use super::site::Site;

/// With the value `no`, this header makes nginx forward each event at once.
const PROXY_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The body of such a response.
#[derive(Debug)]
pub(super) struct EventStream(mpsc::Receiver<Bytes>);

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

/// Returns a response with the events that `produce` sends. Only one event waits for the client.
///
/// The stream ends, and gives up its `room`, when `produce` returns, the client leaves or the server stops.
pub(super) fn respond<F: Future<Output = ()> + 'static>(
    site: &Site,
    request: &Parts,
    room: OwnedSemaphorePermit,
    produce: impl FnOnce(mpsc::Sender<Bytes>) -> F,
) -> HttpReply {
    let (sender, receiver) = mpsc::channel(1);
    let mut reply = reply::body(StatusCode::OK, "text/event-stream", "");
    reply::set(&mut reply, PROXY_BUFFERING, "no");
    reply::set(&mut reply, header::CONNECTION, "close");
    *reply.body_mut() = Either::Right(EventStream(receiver));
    if request.method == Method::GET {
        let (events, mut ends) = (produce(sender.clone()), site.ends_streams.subscribe());
        spawn_local(async move {
            tokio::select! {
                () = events => {}
                () = sender.closed() => {}
                _ = ends.wait_for(|ends| *ends) => {}
            }
            drop(room);
        });
    }
    reply
}

/// Formats one event. Compact JSON contains no line break, so it fits into one `data` line.
pub(super) fn event(name: &str, json: &[u8]) -> Bytes {
    [b"event: ", name.as_bytes(), b"\ndata: ", json, b"\n\n"].concat().into()
}
