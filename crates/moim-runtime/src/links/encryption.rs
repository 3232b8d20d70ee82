//! Negotiates TLS on a new connection between nodes.
//!
//! The accepting side speaks first. If `node.tls` is `required` there, it sends only a frame that says
//! so. Otherwise it sends its hello with an offer. The dialing side then chooses:
//!
//! 1. TLS with the configured certificates, if both sides have one.
//! 2. TLS with a throwaway certificate, if at least one side wants it.
//! 3. Plain text.
//!
//! After a TLS handshake the connection starts anew inside TLS. A failed handshake never falls back
//! to plain text. The proof of the secret covers the offer, so an attacker cannot remove it.

use bytes::Bytes;
use moim_protocol::membership::Hello;
use moim_protocol::wire::{self, Greeting, ShardCount, Throwaway, TlsOffer};
use moim_tls::Mode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Links;
use super::hello::{self, HelloError, SentHello, ended};
use super::shard_counts::{QUESTION_BYTE, tell_shards};
use crate::net::{HandshakeError, Protocol, Stream, TLS_FIRST_BYTE};

/// The dialing side sends this byte ahead of a handshake with a throwaway certificate. No frame
/// begins with it.
pub(super) const THROWAWAY_BYTE: u8 = b'T';

impl Links {
    /// Sends this node's hello on an accepted connection, inside TLS if the other side starts it.
    pub(super) async fn send_first_hello(
        &self,
        stream: &mut Stream,
    ) -> Result<SentHello, HelloError> {
        let hello =
            || Ok::<_, HelloError>(Hello { challenge: self.trust.challenge()?, ..(self.hello)() });
        let (transport, mode) = (&self.trust.transport, self.trust.transport.mode());
        let offer =
            TlsOffer { has_certificate: mode != Mode::Off, throwaway: self.trust.throwaway };
        let greeting = match mode {
            Mode::Required => Greeting::TlsRequired,
            Mode::Off | Mode::Optional => Greeting::Hello(Box::new(hello()?), offer),
        };
        let mut frame = Vec::new();
        wire::encode_greeting(&greeting, &mut frame);
        stream.write_all(&frame).await.map_err(ended)?;
        let handshake = match (stream.peek_socket().await.ok_or(HelloError::Closed)?, greeting) {
            (TLS_FIRST_BYTE, _) if offer.has_certificate => {
                transport.accept(stream, Protocol::Peer).await
            }
            (QUESTION_BYTE, _) => {
                stream.read_u8().await.map_err(ended)?;
                let shards = self.local.get().map_or(1, |it| it.shard.count());
                let shards = u8::try_from(shards).unwrap_or(u8::MAX);
                tell_shards(stream, ShardCount { shards, is_final: true }).await;
                return Err(HelloError::Closed);
            }
            (_, Greeting::TlsRequired | Greeting::Shards(_)) => return Err(HelloError::NoTlsThere),
            (THROWAWAY_BYTE, _) => {
                stream.read_u8().await.map_err(ended)?;
                transport.accept_throwaway(stream).await
            }
            (_, Greeting::Hello(hello, _)) => {
                return Ok(SentHello { hello: *hello, frame: frame.into() });
            }
        };
        handshake.map_err(failed)?;
        let own = SentHello::new(hello()?);
        stream.write_all(&own.frame).await.map_err(ended)?;
        Ok(own)
    }

    /// Answers the greeting on a dialed connection. Returns the peer's hello, which arrives inside TLS
    /// if the two sides agree on it.
    pub(super) async fn receive_first_hello(
        &self,
        stream: &mut Stream,
        (greeting, frame): (Greeting, Bytes),
    ) -> Result<SentHello, HelloError> {
        let transport = &self.trust.transport;
        let handshake = match (greeting, transport.mode()) {
            (Greeting::Shards(_), _) => return Err(HelloError::ChoosesShards),
            (Greeting::TlsRequired, Mode::Off) => {
                // A hello lets the other side log the reason too.
                hello::say_at_once(stream, &SentHello::new((self.hello)()).frame)?;
                return Err(HelloError::NoTlsHere);
            }
            (
                Greeting::TlsRequired | Greeting::Hello(_, TlsOffer { has_certificate: true, .. }),
                Mode::Optional | Mode::Required,
            ) => transport.dial(stream).await,
            (Greeting::Hello(..), Mode::Required) => return Err(HelloError::NoTlsThere),
            (Greeting::Hello(_, offer), _) if agree(self.trust.throwaway, offer.throwaway) => {
                stream.write_u8(THROWAWAY_BYTE).await.map_err(ended)?;
                transport.dial_throwaway(stream).await
            }
            (Greeting::Hello(hello, _), _) => return Ok(SentHello { hello: *hello, frame }),
        };
        handshake.map_err(failed)?;
        hello::hear(stream).await
    }
}

/// Whether two nodes use a throwaway certificate.
fn agree(own: Throwaway, theirs: Throwaway) -> bool {
    let both = [own, theirs];
    both.contains(&Throwaway::Wanted) && !both.contains(&Throwaway::Unsupported)
}

/// A node stops dialing an address at any moment, so a closed connection is no fault.
fn failed(error: HandshakeError) -> HelloError {
    match error {
        HandshakeError::Closed => HelloError::Closed,
        error => HelloError::Tls(error),
    }
}
