//! Keeps deleted values from coming back after their tombstones are gone (INV-7).
//!
//! If a partition is complete up to some time, the replica has seen every version stamped before
//! then. An incoming version that is this old and unknown must have been replaced and forgotten, so
//! the replica rejects it.

use moim_core::clock::Hlc;
use moim_core::object::{Header, Object};
use moim_protocol::api::ReplicaError;
use moim_protocol::limits::is_eviction;
use moim_protocol::mutations::Mutation;
use moim_protocol::mutations::collections::without_elements_until;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::Replica;

/// Whether an object may be joined into the local copy.
#[derive(Debug)]
pub(crate) enum Admission {
    /// Join it.
    Join,
    /// The object only says that an old version is gone, which the replica already knows.
    Known,
    /// Reject the whole object.
    Refuse(ReplicaError),
}

impl Replica {
    /// Checks an incoming object against the time up to which its partition is complete. For a
    /// `siblings` object, forgotten versions are removed from `incoming`.
    pub(crate) fn admit_incoming(
        target: &Target,
        held: Option<&Header>,
        incoming: &mut StoredObject,
        state: &mut NodeState,
    ) -> Admission {
        // Look this up only when it matters, because it is far in memory from the rest of a write's
        // data. In a namespace with fewer replicas, this node may not be an owner although it owns
        // the partition for other namespaces. It then never had the key, so the key's absence means
        // nothing.
        let complete = || {
            if state.placement.owns(target) && !state.placement.is_lost(target.place()) {
                state.completeness.complete_until(target.partition)
            } else {
                Hlc::ZERO
            }
        };
        if state.has_bug(Mutation::RetireTombstonesByAge) {
            return Admission::Join;
        }
        // The tombstone of an eviction is a new write with an old timestamp. It does not cover the deletions that were
        // forgotten before the namespace began to evict.
        if is_eviction(&incoming.header) {
            return Admission::Join;
        }
        let is_live = || incoming.header.created_ms(state.now.wall_ms).is_some();
        let held = held.filter(|held| {
            !(is_eviction(held) && incoming.header.base() >= held.base() && is_live())
        });
        match (&incoming.header, held) {
            // A collection is rejected whole or not at all. Its old elements may be part of a key
            // that has expired here and was refreshed elsewhere.
            (object @ (Header::Lww(_) | Header::Collection(_)), None)
                if object.written() <= complete() =>
            {
                if object.created_ms(state.now.wall_ms).is_some() {
                    Self::refuse_forgotten(state)
                } else {
                    Admission::Known
                }
            }
            (Header::Collection(collection), None)
                if state.has_bug(Mutation::ForgottenByElement) =>
            {
                *incoming = StoredObject::new(without_elements_until(collection, complete()));
                Admission::Join
            }
            (Header::Siblings(siblings), held) => {
                let complete = complete();
                let known = match held {
                    Some(Header::Siblings(known)) => Some(known),
                    _ => None,
                };
                let (kept, any) = siblings.without_forgotten(known, complete);
                let nothing_new = held.is_none() && kept.versions().is_empty();
                match () {
                    () if nothing_new && any => Self::refuse_forgotten(state),
                    () if nothing_new && siblings.written() <= complete => Admission::Known,
                    () if any => {
                        state.stats.forgotten_refused += 1;
                        *incoming = StoredObject::new(Object::Siblings(kept));
                        Admission::Join
                    }
                    () => Admission::Join,
                }
            }
            (Header::Lww(_) | Header::Collection(_), _) => Admission::Join,
        }
    }

    fn refuse_forgotten(state: &mut NodeState) -> Admission {
        state.stats.forgotten_refused += 1;
        Admission::Refuse(ReplicaError::Forgotten)
    }
}
