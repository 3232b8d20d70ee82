//! The connection layer that all protocols share: listening, connection limits and TLS.
//!
//! A client's connection is accepted by a `Listener`, perhaps handed to another shard, and then given
//! to that shard's `Admission`. That checks the connection limit, runs the TLS handshake if the client
//! starts one, and passes a [`Stream`] to the protocol's `Service`. A new protocol needs a variant of
//! `Protocol` and a `Service`. Peers use the same streams and handshakes, but `links` negotiates TLS
//! itself, because there the accepting side speaks first.
//!
//! | module | contents |
//! |---|---|
//! | `protocol` | the list of protocols |
//! | `accept` | accepts connections on a port |
//! | `admission` | the connection limit, and the start of a client's connection |
//! | `transport` | a node's TLS settings, counters and log of rejected connections |
//! | `certificates` | the server's certificate, and its reloading |
//! | `handshake` | TLS handshakes, limited in number, time and size |
//! | `stream` | a plain or encrypted connection |
//! | `lookahead` | checks after an interruption whether a client has left |
//! | [`liveness`] | the result of that check, which the client's requests share |
//! | [`reply_wait`] | finds the clients that give up during a slow request |
//! | [`interruptions`] | the stalls of this thread, and the cuts of its node |
//! | `session` | encrypts and decrypts the bytes of a connection |

mod accept;
mod admission;
mod certificates;
mod handshake;
pub mod interruptions;
pub mod liveness;
mod lookahead;
mod protocol;
pub mod reply_wait;
mod session;
mod stream;
#[cfg(test)]
pub(crate) mod tests;
mod transport;

pub use self::accept::{
    Listener, accept_clients, accept_forever, leaves_descriptors, limit_descriptors,
    note_ports_opened,
};
pub use self::admission::{Admission, ConnectionLimit, Rejection, Service, turn_away};
pub use self::certificates::Certificates;
pub(crate) use self::handshake::{HandshakeError, TLS_FIRST_BYTE};
pub use self::protocol::Protocol;
pub use self::stream::SharedStream;
pub use self::stream::Stream;
pub use self::transport::{PlainConnection, Transport};
