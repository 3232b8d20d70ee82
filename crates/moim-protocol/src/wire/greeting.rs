//! The first frame that the accepting side of a connection sends. It says whether TLS may or must follow.

use bytes::{BufMut as _, Bytes};
use moim_core::codec::{DecodeError, Reader};

use super::{CHECKSUM_BYTES, checked_with, cluster, framed, hello_checksum, kind, runs};
use crate::membership::Hello;

/// The size of an encoded [`TlsOffer`].
pub(super) const OFFER_BYTES: usize = 2;

/// The first frame of the accepting side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// A hello, followed by an offer that older versions ignore.
    Hello(Box<Hello>, TlsOffer),
    /// The node sends its hello only inside TLS, with its configured certificate.
    TlsRequired,
    /// The server's number of shards. A server that has no node yet sends this instead of a hello. Other servers send it
    /// on request.
    Shards(ShardCount),
}

/// The number of shards that a server has, or that a new founder offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardCount {
    /// The number.
    pub shards: u8,
    /// Whether the server has created its shards.
    pub is_final: bool,
}

/// The kinds of TLS that the accepting side supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TlsOffer {
    /// Whether it has a configured certificate.
    pub has_certificate: bool,
    /// Its use of a throwaway certificate.
    pub throwaway: Throwaway,
}

/// A node's use of TLS with a throwaway certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Throwaway {
    /// The node runs a version without it.
    Unsupported = 0,
    /// The node uses it only if the other side wants it.
    Available = 1,
    /// The node wants it.
    Wanted = 2,
}

/// Appends a whole frame.
pub fn encode_greeting(greeting: &Greeting, frame: &mut Vec<u8>) {
    framed(frame, hello_checksum, |out| match greeting {
        Greeting::Hello(hello, offer) => {
            out.put_u8(kind::HELLO);
            cluster::put_hello(out, hello);
            out.put_slice(&[offer.has_certificate.into(), offer.throwaway as u8]);
            runs::put_seen(out, &hello.seen);
        }
        Greeting::TlsRequired => out.put_u8(kind::TLS_REQUIRED),
        Greeting::Shards(it) => out.put_slice(&[kind::SHARDS, it.shards, it.is_final.into()]),
    });
}

/// Decodes the bytes after the length of the frame.
pub fn decode_greeting(body: &Bytes) -> Result<Greeting, DecodeError> {
    checked_with(body, hello_checksum)?;
    let mut reader = Reader::new(body.slice(CHECKSUM_BYTES..));
    match reader.u8("kind")? {
        kind::HELLO => {
            let mut hello = Box::new(cluster::hello(&mut reader)?);
            let mut next = || if reader.remaining() > 0 { reader.u8("TLS") } else { Ok(0) };
            let has_certificate = next()? != 0;
            let throwaway = match next()? {
                0 => Throwaway::Unsupported,
                1 => Throwaway::Available,
                _ => Throwaway::Wanted,
            };
            hello.seen = runs::seen(&mut reader)?;
            Ok(Greeting::Hello(hello, TlsOffer { has_certificate, throwaway }))
        }
        kind::TLS_REQUIRED => Ok(Greeting::TlsRequired),
        kind::SHARDS => Ok(Greeting::Shards(ShardCount {
            shards: reader.u8("shards")?.max(1),
            is_final: reader.u8("shards")? != 0,
        })),
        _ => Err(DecodeError::Invalid("first frame (not a hello)")),
    }
}
