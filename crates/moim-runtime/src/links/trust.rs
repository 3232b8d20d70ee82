//! Decides which peers must prove the cluster's secret, and how.
//!
//! A node that has a secret demands a proof from every peer, on any address.

use std::rc::Rc;

use moim_protocol::membership::{Hello, PROTOCOL_MIN};
use moim_protocol::wire::Throwaway;

use super::hello::HelloError;
use super::secret::{self, Hellos, KeyExchange, Secret, Speaker};
use crate::net::Transport;

/// This node's secrets and its rules for authenticating peers.
pub struct Trust {
    /// The TLS settings, which decide whether peers also need a certificate.
    pub(super) transport: Rc<Transport>,
    /// This node's use of TLS on links without configured certificates.
    pub(super) throwaway: Throwaway,
    /// This node proves the first and accepts any. Empty if there is no secret.
    secrets: Vec<Secret>,
}

/// How two nodes prove the secret to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// This node has no secret.
    Impossible,
    /// Both nodes run a key exchange first.
    KeyExchange,
}

impl Trust {
    /// Has no secret, and admits any peer.
    pub fn in_anybody() -> Self {
        Self { transport: Transport::plain(), throwaway: Throwaway::Wanted, secrets: Vec::new() }
    }

    /// Admits peers that know one of these secrets, or any peer if there are none.
    pub fn in_secrets(texts: &[&str]) -> Self {
        Self { secrets: texts.iter().map(|text| Secret::new(text)).collect(), ..Self::in_anybody() }
    }

    /// Uses these TLS settings for links.
    #[must_use]
    pub fn over(self, transport: Rc<Transport>) -> Self {
        Self { transport, ..self }
    }

    /// Applies the setting `node.encrypt_peer_links`.
    #[must_use]
    pub fn encrypting(self, is_wanted: bool) -> Self {
        Self { throwaway: if is_wanted { Throwaway::Wanted } else { Throwaway::Available }, ..self }
    }

    /// Returns a new challenge for a hello, if this node has a secret.
    pub(super) fn challenge(&self) -> Result<Option<[u8; 32]>, HelloError> {
        (!self.secrets.is_empty()).then(secret::random).transpose()
    }

    /// Starts the exchange for [`Method::KeyExchange`].
    pub(super) fn key_exchange(
        &self,
        role: Speaker,
        hellos: Hellos<'_>,
    ) -> Result<KeyExchange, HelloError> {
        KeyExchange::new(&self.secrets, role, hellos)
    }

    /// Returns the method for the sender of a hello, or the reason why its version is too old.
    pub(super) fn method(&self, hello: &Hello) -> Result<Method, HelloError> {
        match hello.protocol {
            protocol if protocol < PROTOCOL_MIN => Err(HelloError::TooOld(protocol)),
            _ if self.secrets.is_empty() => Ok(Method::Impossible),
            _ => Ok(Method::KeyExchange),
        }
    }
}
