//! Decides which peers must prove the cluster's secret, and how.
//!
//! A node that has a secret demands a proof from every peer, on any address. A peer of release 2
//! proves the secret without a key exchange, which is accepted until the feature level is raised.

use std::cell::Cell;
use std::rc::Rc;

use moim_node::membership::{FeatureLevel, Hello, KEY_EXCHANGE_SINCE, PROTOCOL_MIN, Proof};
use moim_node::wire::Throwaway;

use super::hello::HelloError;
use super::secret::{self, Expected, Hellos, KeyExchange, Secret, Speaker};
use crate::net::Transport;

/// This node's secrets and its rules for authenticating peers.
pub struct Trust {
    /// The TLS settings, which decide whether peers also need a certificate.
    pub(super) transport: Rc<Transport>,
    /// This node's use of TLS on links without configured certificates.
    pub(super) throwaway: Throwaway,
    /// This node proves the first and accepts any. Empty if there is no secret.
    secrets: Vec<Secret>,
    /// The cluster's feature level, as far as this node knows it.
    level: Cell<FeatureLevel>,
}

/// How two nodes prove the secret to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// This node has no secret.
    Impossible,
    /// The peer's version has proofs but no key exchange.
    Direct,
    /// Both nodes run a key exchange first.
    KeyExchange,
}

impl Trust {
    /// Has no secret, and admits any peer.
    pub fn in_anybody() -> Self {
        Self {
            transport: Transport::plain(),
            throwaway: Throwaway::Wanted,
            secrets: Vec::new(),
            level: Cell::new(FeatureLevel::BASE),
        }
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

    /// Records the cluster's feature level, which never goes down.
    pub(super) fn raise_level(&self, level: FeatureLevel) {
        self.level.set(self.level.get().max(level));
    }

    /// Returns a new challenge for a hello, if this node has a secret.
    pub(super) fn challenge(&self) -> Result<Option<[u8; 32]>, HelloError> {
        (!self.secrets.is_empty()).then(secret::random).transpose()
    }

    /// Returns this node's proof and the proofs to accept, for [`Method::Direct`].
    pub(super) fn direct_proofs(&self, role: Speaker, hellos: Hellos<'_>) -> (Proof, Expected) {
        let proof = self.secrets.first().map_or(Proof::NoSecret, |it| it.prove(role, hellos));
        (proof, Expected::new(&self.secrets, role.other(), hellos))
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
        let level = self.level.get();
        match hello.protocol {
            protocol if protocol < PROTOCOL_MIN => Err(HelloError::TooOld(protocol)),
            _ if self.secrets.is_empty() => Ok(Method::Impossible),
            protocol if protocol < level.protocol() => Err(HelloError::BelowLevel(protocol, level)),
            KEY_EXCHANGE_SINCE.. => Ok(Method::KeyExchange),
            _ => Ok(Method::Direct),
        }
    }
}
