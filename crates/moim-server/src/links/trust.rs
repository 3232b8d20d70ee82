//! Whom this node takes for a node of its cluster.
//!
//! Where its port can be reached from other machines, that is who proves that it knows the cluster's secret. Members that
//! run a version without proofs are let in for as long as they have never given one, so that a cluster can be upgraded
//! node by node. Who has given one is remembered across restarts, and nobody gets in under its name without.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use moim_core::NodeId;
use moim_node::membership::{Hello, PROOFS_SINCE, Proof};
use parking_lot::Mutex;
use tracing::{info, warn};

use super::hello::HelloError;
use super::secret::{Expected, Hellos, Secret, Speaker};

/// Nodes that are remembered. A cluster has had ten times as many as it can have members by then, and everybody has to
/// prove the secret from there on.
pub(crate) const PROVEN_MAX: usize = 10_000;

/// Durably records that a node has given a proof. It blocks, and its error is for the log.
pub(crate) type RecordProof = Box<dyn FnMut(NodeId) -> Result<(), String> + Send>;

/// The nodes that gave a proof before this start, and the function that records more.
pub(crate) struct ProofHistory {
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) record: RecordProof,
}

/// What this node can prove, and whom it asks for proofs.
pub(crate) struct Trust {
    /// The first is proven to others, any is accepted from them. Empty: there is no secret.
    secrets: Vec<Secret>,
    /// Whether its port can be reached from other machines.
    is_exposed: bool,
    proven: RefCell<BTreeSet<NodeId>>,
    /// The same on disk.
    kept: Option<Arc<Mutex<RecordProof>>>,
    /// Members that were let in without a proof, which is said once.
    unproven: RefCell<BTreeSet<NodeId>>,
}

impl Trust {
    /// No secret: anybody is taken at their word.
    pub(crate) fn in_anybody() -> Self {
        Self {
            secrets: Vec::new(),
            is_exposed: false,
            proven: RefCell::default(),
            kept: None,
            unproven: RefCell::default(),
        }
    }

    /// In whoever knows one of these secrets, of which this node proves the first. Who has given a proof before is in `kept`.
    pub(crate) fn in_secrets(
        texts: &[&str],
        is_exposed: bool,
        kept: impl Into<ProofHistory>,
    ) -> Self {
        let ProofHistory { nodes, record } = kept.into();
        Self {
            secrets: texts.iter().map(|text| Secret::new(text)).collect(),
            is_exposed,
            proven: RefCell::new(nodes),
            kept: Some(Arc::new(Mutex::new(record))),
            unproven: RefCell::default(),
        }
    }

    /// A challenge for the other side of a connection, if it is to prove that it knows the secret. `is_asked`: it has asked
    /// first; then it has to as well.
    pub(super) fn challenge(&self, is_asked: bool) -> Result<Option<[u8; 32]>, HelloError> {
        if self.secrets.is_empty() || !(self.is_exposed || is_asked) {
            return Ok(None);
        }
        let mut challenge = [0; 32];
        getrandom::fill(&mut challenge)
            .map_err(|error| HelloError::Io(std::io::Error::other(error.to_string())))?;
        Ok(Some(challenge))
    }

    /// What the other side is told that has asked for a proof.
    pub(super) fn prove(&self, speaker: Speaker, hellos: Hellos<'_>) -> Proof {
        self.secrets.first().map_or(Proof::NoSecret, |secret| secret.prove(speaker, hellos))
    }

    /// The proof that a speaker owes who was given a challenge.
    pub(super) fn expect(&self, speaker: Speaker, hellos: Hellos<'_>) -> Expected {
        Expected::new(&self.secrets, speaker, hellos)
    }

    /// Whether somebody can give a proof. Who cannot is let in only as a member that never did, or where none is wanted.
    pub(super) fn can_prove(&self, hello: &Hello, is_member: bool) -> Result<bool, HelloError> {
        if hello.protocol >= PROOFS_SINCE {
            return Ok(true);
        }
        if self.secrets.is_empty() || !self.is_exposed {
            return Ok(false);
        }
        let node = hello.info.member.node;
        if !is_member {
            return Err(HelloError::OldStranger(node));
        }
        if self.has_proven(node) {
            return Err(HelloError::OldAgain(node));
        }
        if self.unproven.borrow_mut().insert(node) {
            info!(%node, "let in without proof of the cluster's secret until it is upgraded: its version has none");
        }
        Ok(false)
    }

    fn has_proven(&self, node: NodeId) -> bool {
        let proven = self.proven.borrow();
        // By then the upgrade to this version is long past.
        proven.contains(&node) || proven.len() >= PROVEN_MAX
    }

    /// Remembers that a node has given a proof, on disk before it is let in.
    pub(super) async fn remember(&self, node: NodeId) {
        if self.has_proven(node) {
            return;
        }
        self.proven.borrow_mut().insert(node);
        let Some(kept) = self.kept.clone() else { return };
        let keep = move || kept.lock()(node);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(keep).await {
            warn!(%node, "it cannot be noted that it has proven the cluster's secret: {error}");
        }
    }
}
