//! The accepting side of a new connection: hello, proofs of the secret, and admission.

use std::net::SocketAddr;
use std::rc::Rc;

use moim_protocol::membership::{Hello, Proof};
use moim_protocol::wire;
use moim_router::LocalFuture;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tracing::warn;

use super::hello::{self, HelloError, SentHello};
use super::secret::{Hellos, Speaker};
use super::trust::Method;
use super::{Dialed, Links, duplicate_id};
use crate::net::{Protocol, Stream};

/// The limit on connections that are not links yet. Further ones are closed, so that strangers
/// cannot fill the memory.
const UNIDENTIFIED_MAX: usize = 128;

impl Links {
    /// Handles a connection to the peer port.
    pub fn welcome(self: Rc<Self>, socket: TcpStream) -> LocalFuture<'static, ()> {
        Box::pin(async move {
            if self.is_closed() {
                return;
            }
            if self.unidentified.get() >= UNIDENTIFIED_MAX {
                let why = format!("{UNIDENTIFIED_MAX} other connections have not sent a hello yet");
                return self.log_refused(None, &why);
            }
            self.unidentified.set(self.unidentified.get() + 1);
            let mut stream = Stream::from(socket);
            let identified = self.identify(&mut stream).await;
            self.unidentified.set(self.unidentified.get() - 1);
            if let Some(theirs) = identified {
                self.admit(stream, None, theirs, Dialed::There);
            }
        })
    }

    /// Returns the peer's hello if the peer may have a link, and logs the reason if it may not.
    async fn identify(&self, stream: &mut Stream) -> Option<Hello> {
        let from = stream.socket().peer_addr().ok();
        let greeted = match hello::in_time(self.send_first_hello(stream)).await {
            Ok(own) => hello::in_time(self.greet(stream, &own)).await,
            Err(why) => Err(why),
        };
        let theirs = match greeted {
            Ok(theirs) => theirs,
            // A dialer that already has a link sends nothing, and neither does a port scanner.
            Err(HelloError::Closed) => return None,
            Err(HelloError::NoTlsThere) => {
                self.trust.transport.reject_plain(Protocol::Peer, from);
                return None;
            }
            Err(why) => {
                self.log_refused(from, &why.to_string());
                return None;
            }
        };
        let node = theirs.info.member.node;
        // The node would mistake the end of such a link for its own end, or for that of another
        // node of this server.
        if self.is_within(node) {
            self.log_refused(from, &duplicate_id(&theirs));
            return None;
        }
        if let Some(refusal) = self.refusal_of_duplicate(&theirs).await {
            self.log_refused(from, &duplicate_id(&theirs));
            let mut frame = Vec::new();
            wire::encode(&refusal, &mut frame);
            hello::say_at_once(stream, &frame).ok();
            return None;
        }
        Some(theirs)
    }

    /// Receives the peer's hello, and exchanges proofs. This side proves the secret only after the
    /// peer has. Returns the peer's hello.
    async fn greet(&self, stream: &mut Stream, own: &SentHello) -> Result<Hello, HelloError> {
        let from = stream.socket().peer_addr().map_err(|_gone| HelloError::Closed)?.ip();
        let theirs = hello::hear(stream).await?;
        let binding = stream.channel_binding().map_err(HelloError::Io)?;
        let hellos = Hellos { accepting: &own.frame, dialing: &theirs.frame, binding: &binding };
        let is_asked = theirs.hello.challenge.is_some();
        let (proof, expected) = match self.trust.method(&theirs.hello)? {
            Method::Impossible if is_asked => {
                hello::say_proof(stream, &Proof::NoSecret)?;
                return Err(HelloError::NoSecretHere);
            }
            Method::Impossible => return Ok(theirs.hello),
            Method::KeyExchange => {
                let shares = hello::hear_proof(stream).await?;
                let exchange = self.trust.key_exchange(Speaker::Accepting, hellos)?;
                let own_shares = exchange.shares();
                let proofs = exchange.finish(&shares)?;
                hello::say_proof(stream, &own_shares)?;
                proofs
            }
        };
        let given = hello::hear_proof(stream).await?;
        let checked =
            self.guesses.borrow_mut().check(from, Instant::now(), || expected.check(&given));
        let checked = checked.ok_or(HelloError::TooManyGuesses)?;
        match &checked {
            Ok(()) if is_asked => hello::say_proof(stream, &proof)?,
            Err(HelloError::OtherSecret) if is_asked => {
                hello::say_proof(stream, &Proof::OtherSecret)?;
            }
            _ => {}
        }
        checked.map(|()| theirs.hello)
    }

    fn log_refused(&self, from: Option<SocketAddr>, why: &str) {
        let address = from.map(|from| from.ip());
        if self.log.borrow_mut().admits_of_stranger(address, why) {
            let from = from.map(tracing::field::display);
            warn!(from, "closed a connection to the peer port: {why}");
        }
    }
}
