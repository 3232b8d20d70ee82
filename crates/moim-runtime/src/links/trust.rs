//! Decides which peers must prove the cluster's secret, and how.
//!
//! A node that has a secret demands a proof from every peer, on any address. Two exceptions let a
//! cluster be upgraded node by node, and both end when its feature level is raised:
//!
//! - A peer of release 2 proves the secret without a key exchange.
//! - A member of release 1, which has no proofs, is admitted as long as it has never given one.
//!   Nodes that have given a proof are remembered across restarts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use moim_core::NodeId;
use moim_node::membership::{FeatureLevel, Hello, KEY_EXCHANGE_SINCE, PROOFS_SINCE, Proof};
use moim_node::wire::Throwaway;
use parking_lot::Mutex;
use tracing::{info, warn};

use super::hello::HelloError;
use super::secret::{self, Expected, Hellos, KeyExchange, Secret, Speaker};
use crate::net::Transport;

/// The number of remembered nodes, which is ten times the largest cluster. Once it is reached, every
/// peer must give a proof.
pub const PROVEN_MAX: usize = 10_000;

/// Durably records that a node has given a proof. It blocks, and its error is for the log.
pub(crate) type RecordProof = Box<dyn FnMut(NodeId) -> Result<(), String> + Send>;

/// The nodes that gave a proof before this start, and the function that records more.
pub struct ProofHistory {
    /// The nodes that must give a proof on every connection.
    pub nodes: BTreeSet<NodeId>,
    /// Called after a node's first proof.
    pub record: RecordProof,
}

/// This node's secrets, and the peers that have proven them.
pub struct Trust {
    /// The TLS settings, which decide whether peers also need a certificate.
    pub(super) transport: Rc<Transport>,
    /// This node's use of TLS on links without configured certificates.
    pub(super) throwaway: Throwaway,
    /// This node proves the first and accepts any. Empty if there is no secret.
    secrets: Vec<Secret>,
    /// The cluster's feature level, as far as this node knows it.
    level: Cell<FeatureLevel>,
    proven: RefCell<BTreeSet<NodeId>>,
    /// Stores additions to `proven`.
    kept: Option<Arc<Mutex<RecordProof>>>,
    /// Members that were admitted without a proof. Each is logged once.
    unproven: RefCell<BTreeSet<NodeId>>,
}

/// How two nodes prove the secret to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// This node has no secret.
    Impossible,
    /// The peer is a member whose version has no proofs.
    Waived,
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
            proven: RefCell::default(),
            kept: None,
            unproven: RefCell::default(),
        }
    }

    /// Admits peers that know one of these secrets. `kept` lists the nodes that have given a proof.
    pub fn in_secrets(texts: &[&str], kept: impl Into<ProofHistory>) -> Self {
        let ProofHistory { nodes, record } = kept.into();
        Self {
            secrets: texts.iter().map(|text| Secret::new(text)).collect(),
            proven: RefCell::new(nodes),
            kept: Some(Arc::new(Mutex::new(record))),
            ..Self::in_anybody()
        }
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
    pub(super) fn method(&self, hello: &Hello, is_member: bool) -> Result<Method, HelloError> {
        let (node, level) = (hello.info.member.node, self.level.get());
        match hello.protocol {
            _ if self.secrets.is_empty() => Ok(Method::Impossible),
            protocol if protocol < level.protocol() => Err(HelloError::BelowLevel(protocol, level)),
            KEY_EXCHANGE_SINCE.. => Ok(Method::KeyExchange),
            PROOFS_SINCE.. => Ok(Method::Direct),
            _ if !is_member => Err(HelloError::OldStranger(node)),
            _ if self.has_proven(node) => Err(HelloError::OldAgain(node)),
            _ => {
                if self.unproven.borrow_mut().insert(node) {
                    info!(%node, "admitted a member without a proof of the secret, because its version has none; upgrade it");
                }
                Ok(Method::Waived)
            }
        }
    }

    fn has_proven(&self, node: NodeId) -> bool {
        let proven = self.proven.borrow();
        // A cluster that has had this many members finished its upgrade long ago.
        proven.contains(&node) || proven.len() >= PROVEN_MAX
    }

    /// Durably records that a node has given a proof.
    pub(super) async fn remember(&self, node: NodeId) {
        if self.has_proven(node) {
            return;
        }
        self.proven.borrow_mut().insert(node);
        let Some(kept) = self.kept.clone() else { return };
        let keep = move || kept.lock()(node);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(keep).await {
            warn!(%node, "failed to record that the node has proven the cluster's secret: {error}");
        }
    }
}
