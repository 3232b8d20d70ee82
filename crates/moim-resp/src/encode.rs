//! Writes replies to a connection's output without copying large values.

pub(crate) use moim_commands::{Protocol, Reply};
use moim_runtime::out::Out;

use super::memcached::binary;

/// Values of this size and above are handed to the kernel by reference. A smaller one is cheaper to copy.
pub(super) const SHARED_BYTES_MIN: usize = 1 << 10;

/// The syntax of a connection's replies.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Syntax {
    Resp(Protocol),
    Memcached,
    /// Memcached's binary protocol, in reply to a request with this frame.
    MemcachedBinary(binary::Frame),
}

impl Syntax {
    /// Appends the bytes of a reply.
    pub(crate) fn send(self, reply: &Reply, out: &mut Out) {
        match self {
            Self::Resp(protocol) => send(reply, protocol, out),
            Self::Memcached => super::memcached::send(reply, out),
            Self::MemcachedBinary(frame) => binary::send(reply, frame, out),
        }
    }
}

/// Appends the bytes of a reply in RESP.
pub(crate) fn send(reply: &Reply, protocol: Protocol, out: &mut Out) {
    match reply {
        Reply::Bulk(bytes) if bytes.len() >= SHARED_BYTES_MIN => {
            out.own().push(b'$');
            moim_commands::number::put_integer(out.own(), bytes.len().cast_signed() as i64);
            out.own().extend_from_slice(b"\r\n");
            out.share(bytes.clone());
            out.own().extend_from_slice(b"\r\n");
        }
        Reply::Encoded(reply) if reply.as_bytes().len() >= SHARED_BYTES_MIN => {
            out.share(reply.as_bytes().clone());
        }
        Reply::Array(items) => {
            Reply::put_array_header(out.own(), items.len());
            for item in items {
                send(item, protocol, out);
            }
        }
        _ => reply.encode(protocol, out.own()),
    }
}
