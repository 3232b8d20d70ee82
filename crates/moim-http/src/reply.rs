//! Builds responses. Every response gets the same security headers.

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};
use serde::Serialize;

use super::events::EventStream;
use super::problem::Refusal;
use super::site::GatheringPermit;

/// A response. Its body has a bounded size, unless it is a stream of events.
pub(super) type HttpReply = Response<Either<Full<Bytes>, EventStream>>;

/// A handler's result.
pub(super) type HttpResult = Result<HttpReply, Refusal>;

/// A reply with a body of this type.
pub(super) fn body(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> HttpReply {
    let mut reply = empty(status);
    *reply.body_mut() = Either::Left(Full::new(body.into()));
    set(&mut reply, header::CONTENT_TYPE, content_type);
    reply
}

/// A reply with a JSON document.
pub(super) fn json(document: &impl Serialize) -> HttpReply {
    json_with(StatusCode::OK, document)
}

/// A reply with a JSON document and a status.
pub(super) fn json_with(status: StatusCode, document: &impl Serialize) -> HttpReply {
    body(status, "application/json", text(document))
}

/// Builds a reply with a JSON document that may be large. The reply holds its permit until it is
/// sent. Otherwise clients that do not read could use unlimited memory.
pub(super) fn json_in(
    room: GatheringPermit,
    status: StatusCode,
    document: &impl Serialize,
) -> HttpReply {
    let held = Held { text: text(document), _room: room };
    body(status, "application/json", Bytes::from_owner(held))
}

/// A successful reply with a large body of this type, which keeps its room until it is sent.
pub(super) fn body_in(
    room: GatheringPermit,
    content_type: &'static str,
    bytes: Vec<u8>,
) -> HttpReply {
    body(StatusCode::OK, content_type, Bytes::from_owner(Held { text: bytes, _room: room }))
}

/// A response body that holds its permit until it is dropped.
struct Held {
    text: Vec<u8>,
    _room: GatheringPermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

/// Serializes a document.
pub(super) fn text(document: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(document).expect("documents have no maps with other keys than texts")
}

/// A reply without a body.
pub(super) fn empty(status: StatusCode) -> HttpReply {
    let mut reply = Response::new(Either::Left(Full::default()));
    *reply.status_mut() = status;
    // Values are untrusted. A browser must neither treat them as a page nor cache them.
    set(&mut reply, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    set(&mut reply, header::CACHE_CONTROL, "no-store");
    reply
}

/// Sets a header to a value that the server has generated.
pub(super) fn set(reply: &mut HttpReply, name: HeaderName, value: impl AsRef<str>) {
    // Omit an invalid header value, such as a peer's address with a line break.
    if let Ok(value) = HeaderValue::from_str(value.as_ref()) {
        reply.headers_mut().insert(name, value);
    }
}
