//! The first frame that the accepting side of a connection sends. It says whether TLS may or must follow.

use bytes::{BufMut as _, Bytes};
use moim_core::codec::{DecodeError, Reader};

use super::{CHECKSUM_BYTES, checked_with, cluster, framed, hello_checksum, kind};
use crate::membership::Hello;

/// The first frame of the accepting side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// The hello of a node that has TLS off.
    Plain(Box<Hello>),
    /// A hello with one more byte, which older versions ignore.
    TlsOffered(Box<Hello>),
    /// The node sends its hello only inside TLS.
    TlsRequired,
}

/// Appends a whole frame.
pub fn encode_greeting(greeting: &Greeting, frame: &mut Vec<u8>) {
    framed(frame, hello_checksum, |out| match greeting {
        Greeting::Plain(hello) | Greeting::TlsOffered(hello) => {
            out.put_u8(kind::HELLO);
            cluster::put_hello(out, hello);
            if matches!(greeting, Greeting::TlsOffered(_)) {
                out.put_u8(1);
            }
        }
        Greeting::TlsRequired => out.put_u8(kind::TLS_REQUIRED),
    });
}

/// Decodes the bytes after the length of the frame.
pub fn decode_greeting(body: &Bytes) -> Result<Greeting, DecodeError> {
    checked_with(body, hello_checksum)?;
    let mut reader = Reader::new(body.slice(CHECKSUM_BYTES..));
    match reader.u8("kind")? {
        kind::HELLO => {
            let hello = Box::new(cluster::hello(&mut reader)?);
            let offers_tls = reader.remaining() > 0 && reader.u8("TLS")? != 0;
            Ok(if offers_tls { Greeting::TlsOffered(hello) } else { Greeting::Plain(hello) })
        }
        kind::TLS_REQUIRED => Ok(Greeting::TlsRequired),
        _ => Err(DecodeError::Invalid("first frame (not a hello)")),
    }
}
