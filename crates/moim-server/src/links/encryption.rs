//! Negotiates TLS on a new connection between nodes.
//!
//! The accepting side speaks first. If TLS is optional there, its hello offers TLS. If TLS is required, it
//! sends only a frame that says so. A dialing side that has TLS on answers either with a handshake, and
//! the connection then starts anew inside TLS. A failed handshake never falls back to plain text.

use moim_node::membership::Hello;
use moim_node::wire::{self, Greeting};
use moim_tls::Mode;
use tokio::io::AsyncWriteExt as _;

use super::Links;
use super::hello::{self, HelloError, SentHello};
use crate::net::{Protocol, Stream, TLS_FIRST_BYTE};

impl Links {
    /// Sends this node's hello on an accepted connection, inside TLS if the other side starts it.
    pub(super) async fn send_first_hello(
        &self,
        stream: &mut Stream,
    ) -> Result<SentHello, HelloError> {
        let hello =
            || Ok::<_, HelloError>(Hello { challenge: self.trust.challenge()?, ..(self.hello)() });
        let transport = &self.trust.transport;
        if transport.mode() != Mode::Off {
            let offer = (transport.mode() == Mode::Optional).then(hello).transpose()?;
            let greeting =
                offer.map_or(Greeting::TlsRequired, |hello| Greeting::TlsOffered(Box::new(hello)));
            let mut frame = Vec::new();
            wire::encode_greeting(&greeting, &mut frame);
            stream.write_all(&frame).await.map_err(HelloError::Io)?;
            match (stream.peek_socket().await.ok_or(HelloError::Closed)?, greeting) {
                (TLS_FIRST_BYTE, _) => {
                    transport.accept(stream, Protocol::Peer).await.map_err(HelloError::Tls)?;
                }
                (_, Greeting::TlsOffered(hello)) => {
                    return Ok(SentHello { hello: *hello, frame: frame.into() });
                }
                _ => return Err(HelloError::NoTlsThere),
            }
        }
        let own = SentHello::new(hello()?);
        stream.write_all(&own.frame).await.map_err(HelloError::Io)?;
        Ok(own)
    }

    /// Receives the hello on a dialed connection, inside TLS if both sides have it on.
    pub(super) async fn receive_first_hello(
        &self,
        stream: &mut Stream,
    ) -> Result<SentHello, HelloError> {
        let transport = &self.trust.transport;
        let (greeting, frame) = hello::hear_greeting(stream).await?;
        match (greeting, transport.mode()) {
            (Greeting::Plain(_), Mode::Required) => Err(HelloError::NoTlsThere),
            (Greeting::Plain(hello), _) | (Greeting::TlsOffered(hello), Mode::Off) => {
                Ok(SentHello { hello: *hello, frame })
            }
            (Greeting::TlsRequired, Mode::Off) => {
                // A hello lets the other side log the reason too.
                hello::say_at_once(stream, &SentHello::new((self.hello)()).frame)?;
                Err(HelloError::NoTlsHere)
            }
            (Greeting::TlsOffered(_) | Greeting::TlsRequired, Mode::Optional | Mode::Required) => {
                transport.dial(stream).await.map_err(HelloError::Tls)?;
                hello::hear(stream).await
            }
        }
    }
}
