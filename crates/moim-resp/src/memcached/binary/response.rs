//! Turns answers and errors into binary responses.
//!
//! On a binary connection, an encoded [`Reply`] is the start of a packet, and a bulk is that packet's value. A simple
//! string is a success without a body. An error gets its status and its packet when it is sent.

use bytes::{BufMut as _, Bytes};
use moim_commands::memcached::{Answer, Kind, number};
use moim_router::answer::mismatch;
use moim_runtime::out::Out;

use super::{Frame, HEADER_BYTES};
use crate::encode::{Reply, SHARED_BYTES_MIN};
use crate::memcached::Verb;
use crate::memcached::reply::{NOT_A_NUMBER, OUT_OF_MEMORY, TOO_LARGE};

/// The first byte of a response.
const RESPONSE_MAGIC: u8 = 0x81;

/// The status of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Status {
    #[default]
    Success = 0x00,
    NotFound = 0x01,
    Exists = 0x02,
    TooLarge = 0x03,
    InvalidArguments = 0x04,
    NotStored = 0x05,
    NotANumber = 0x06,
    AuthenticationError = 0x20,
    UnknownCommand = 0x81,
    OutOfMemory = 0x82,
    /// Any failure of the cluster. It is not "temporary failure", because clients retry that, and a failed write may
    /// have taken effect.
    InternalError = 0x84,
}

impl Status {
    /// The message that memcached sends with it.
    fn text(self) -> &'static str {
        match self {
            Self::Success | Self::InternalError => "",
            Self::NotFound => "Not found",
            Self::Exists => "Data exists for key.",
            Self::TooLarge => "Too large.",
            Self::InvalidArguments => "Invalid arguments",
            Self::NotStored => "Not stored.",
            Self::NotANumber => "Non-numeric server-side value for incr or decr",
            Self::AuthenticationError => "Auth failure.",
            Self::UnknownCommand => "Unknown command",
            Self::OutOfMemory => "Out of memory",
        }
    }

    /// The error reply that is sent with this status.
    pub(super) fn error(self) -> Reply {
        Reply::error(self.text())
    }

    /// The status and the message for an error, which may be worded for text clients or Redis clients.
    fn of_error(text: &[u8]) -> (Self, &[u8]) {
        let usual = |status: Self| (status, status.text().as_bytes());
        let own = [
            Self::NotFound,
            Self::InvalidArguments,
            Self::AuthenticationError,
            Self::UnknownCommand,
        ];
        if let Some(status) = own.into_iter().find(|status| status.text().as_bytes() == text) {
            return usual(status);
        }
        let without = |prefix: &str| text.strip_prefix(prefix.as_bytes());
        let message = ["CLIENT_ERROR ", "SERVER_ERROR ", "ERR "]
            .into_iter()
            .find_map(without)
            .unwrap_or(text);
        let starts_with = |words: [&str; 2]| words.into_iter().find_map(without).is_some();
        match () {
            () if text == TOO_LARGE.as_bytes() => usual(Self::TooLarge),
            () if text == OUT_OF_MEMORY.as_bytes() => usual(Self::OutOfMemory),
            () if text == NOT_A_NUMBER.as_bytes() => usual(Self::NotANumber),
            () if starts_with(["NOAUTH ", "NOPERM "]) => (Self::AuthenticationError, message),
            () if starts_with(["CLIENT_ERROR ", "ERR Protocol error"]) => {
                (Self::InvalidArguments, message)
            }
            () => (Self::InternalError, message),
        }
    }
}

/// The contents of a response.
#[derive(Clone, Copy, Debug, Default)]
struct Response<'a> {
    status: Status,
    cas: u64,
    extras: &'a [u8],
    key: &'a [u8],
    value: &'a [u8],
}

impl Response<'_> {
    /// Appends everything but the value.
    fn put_head(&self, frame: Frame, out: &mut Vec<u8>) {
        let body_bytes = self.extras.len() + self.key.len() + self.value.len();
        out.put_slice(&[RESPONSE_MAGIC, frame.opcode]);
        out.put_u16(self.key.len().try_into().expect("a key has at most 250 bytes"));
        out.put_slice(&[self.extras.len().try_into().expect("extras have at most 4 bytes"), 0]);
        out.put_u16(self.status as u16);
        out.put_u32(body_bytes.try_into().expect("a value is far shorter than 4 GiB"));
        out.put_slice(&frame.opaque);
        out.put_u64(self.cas);
        out.put_slice(self.extras);
        out.put_slice(self.key);
    }

    fn put(&self, frame: Frame, out: &mut Vec<u8>) {
        self.put_head(frame, out);
        out.put_slice(self.value);
    }

    fn reply(&self, frame: Frame) -> Reply {
        let mut packet = Vec::with_capacity(
            HEADER_BYTES + self.extras.len() + self.key.len() + self.value.len(),
        );
        self.put(frame, &mut packet);
        Reply::Encoded(packet.into())
    }
}

impl Frame {
    /// A successful response with this value.
    pub(super) fn success(self, value: &[u8]) -> Reply {
        Response { value, ..Response::default() }.reply(self)
    }
}

/// The reply to `stat`: one packet for each figure, and an empty one at the end.
pub(super) fn figures(frame: Frame, figures: &[(&str, String)]) -> Reply {
    let packet = |(name, value): &(&str, String)| {
        Response { key: name.as_bytes(), value: value.as_bytes(), ..Response::default() }
            .reply(frame)
    };
    Reply::Array(figures.iter().map(packet).chain([Reply::OK]).collect())
}

/// The data that the response to an operation needs.
#[derive(Debug)]
pub(in crate::memcached) struct ItemResponse {
    pub(super) frame: Frame,
    /// The key, if the response repeats it.
    pub(super) key: Option<Bytes>,
    /// Whether the item's flags are sent as 0.
    pub(super) is_hidden: bool,
}

impl ItemResponse {
    pub(in crate::memcached) fn reply(&self, kind: Kind, answer: Answer) -> Reply {
        let (frame, key) = (self.frame, self.key.as_deref().unwrap_or_default());
        let item = match answer {
            Answer::Done(item) => item,
            Answer::NotFound if kind == Kind::Get && frame.is_quiet() => return Reply::Silence,
            Answer::NotFound if !key.is_empty() => {
                return Response { status: Status::NotFound, key, ..Response::default() }
                    .reply(frame);
            }
            answer => {
                let status = match (answer, kind) {
                    (Answer::NotFound, _) | (Answer::NotStored, Kind::Replace) => Status::NotFound,
                    (Answer::Exists, _) | (Answer::NotStored, Kind::Add) => Status::Exists,
                    _ => Status::NotStored,
                };
                return Response { status, value: status.text().as_bytes(), ..Response::default() }
                    .reply(frame);
            }
        };
        let done = Response { cas: item.cas, ..Response::default() };
        match kind {
            Kind::Get => {
                let flags = if self.is_hidden { 0 } else { item.flags }.to_be_bytes();
                let mut head = Vec::with_capacity(HEADER_BYTES + flags.len() + key.len());
                Response { extras: &flags, key, value: &item.value, ..done }
                    .put_head(frame, &mut head);
                Reply::Array(vec![Reply::Encoded(head.into()), Reply::Bulk(item.value)])
            }
            _ if frame.is_quiet() => Reply::Silence,
            Kind::Increment | Kind::Decrement => number::<u64>(&item.value)
                .map_or_else(mismatch, |number| {
                    Response { value: &number.to_be_bytes(), ..done }.reply(frame)
                }),
            _ => done.reply(frame),
        }
    }

    /// Whether the request counts as a hit or a miss.
    pub(in crate::memcached) fn is_read(&self) -> bool {
        matches!(self.frame.verb(), Verb::Get | Verb::Gat)
    }
}

/// Appends the packets of a reply. A large value is not copied.
pub(crate) fn send(reply: &Reply, frame: Frame, out: &mut Out) {
    match reply {
        Reply::Silence => {}
        Reply::Simple(_) if frame.is_quiet() => {}
        Reply::Simple(_) => Response::default().put(frame, out.own()),
        Reply::Array(parts) => parts.iter().for_each(|part| send(part, frame, out)),
        Reply::Bulk(bytes) if bytes.len() >= SHARED_BYTES_MIN => out.share(bytes.clone()),
        Reply::Encoded(packet) => out.own().extend_from_slice(packet.as_bytes()),
        Reply::Bulk(bytes) => out.own().extend_from_slice(bytes),
        Reply::Error(text) => {
            let (status, value) = Status::of_error(text);
            Response { status, value, ..Response::default() }.put(frame, out.own());
        }
        _ => send(&mismatch(), frame, out),
    }
}
