//! The dialing side of a new connection: its hello, and the proofs of the secret.

use moim_protocol::membership::{Hello, Proof};
use moim_protocol::wire;

use super::Links;
use super::hello::{self, HelloError, SentHello};
use super::link::Link;
use super::secret::{Hellos, KeyExchange, Speaker};
use super::trust::Method;
use crate::net::{SharedStream, Stream};

/// The part of the proofs that remains after the dialing side has sent its hello: the peer's shares, and then the proofs of
/// both sides.
pub(super) struct PendingProof(KeyExchange);

impl PendingProof {
    /// Completes the proofs.
    pub(super) async fn complete(self, reader: &mut SharedStream) -> Result<(), HelloError> {
        hello::in_time(async {
            let (proof, expected) = self.0.finish(&hello::hear_proof(reader).await?)?;
            hello::say_proof(&mut reader.get(), &proof)?;
            expected.check(&hello::hear_proof(reader).await?)
        })
        .await
    }
}

impl Links {
    /// Answers the peer's hello with this node's, and with the first step of the proofs.
    pub(super) fn introduce(
        &self,
        stream: &mut Stream,
        theirs: &SentHello,
    ) -> Result<Option<PendingProof>, HelloError> {
        let is_asked = theirs.hello.challenge.is_some();
        let method = self.trust.method(&theirs.hello)?;
        let challenge = self.trust.challenge()?;
        let mut own = Hello { challenge, ..(self.hello)() };
        self.hide_marks_from_outsider(&mut own, &theirs.hello);
        let own = SentHello::new(own);
        let binding = stream.channel_binding().map_err(HelloError::Io)?;
        let hellos = Hellos { accepting: &theirs.frame, dialing: &own.frame, binding: &binding };
        let (proof, pending) = match method {
            Method::Impossible => (Proof::NoSecret, None),
            Method::KeyExchange => {
                let exchange = self.trust.key_exchange(Speaker::Dialing, hellos)?;
                (exchange.shares(), Some(PendingProof(exchange)))
            }
        };
        let mut frames = own.frame.to_vec();
        if is_asked {
            wire::encode_proof(&proof, &mut frames);
        }
        // A node without the secret sends its hello too, so that the peer can log the reason.
        hello::say_at_once(stream, &frames)?;
        if is_asked && method == Method::Impossible {
            return Err(HelloError::NoSecretHere);
        }
        Ok(pending)
    }

    /// Completes the proofs on a link that this node dialed, before anything else is read from it.
    pub(super) async fn take_proof(
        &self,
        link: &Link,
        reader: &mut SharedStream,
        pending: PendingProof,
    ) -> Result<(), HelloError> {
        let proven = pending.complete(reader).await;
        match &proven {
            // A peer that closes the connection may have preferred another one.
            Ok(()) | Err(HelloError::Closed) => {}
            Err(why) => self.log_handshake_failure(&link.address, why),
        }
        proven
    }
}
