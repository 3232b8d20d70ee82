//! Checks whether this replica may serve a key or store an object.

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::object::Header;
use moim_protocol::api::{DiskRoom, ReplicaError};
use moim_protocol::namespace::Conflict;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::{Asker, Target};
use moim_state::admitted::OwnWrite;
use moim_state::node_state::{NodeState, Purpose};

use super::Replica;

impl Replica {
    /// Checks and decodes an incoming object. Returns it with its target, or the reason to reject
    /// it.
    pub(super) fn admit(
        asker: Asker,
        (namespace, key): (NamespaceId, &[u8]),
        object: Bytes,
        purpose: Purpose,
        state: &mut NodeState,
    ) -> Result<(Target, StoredObject), ReplicaError> {
        let target = Self::local_target(namespace, key, state)?;
        let incoming = Self::admit_object(asker.until_mono_ms, namespace, object, purpose, state)?;
        state.check_ceiling(&target, &incoming.header)?;
        Ok((target, incoming))
    }

    pub(super) fn check_own(
        until_mono_ms: u64,
        own: &OwnWrite,
        state: &mut NodeState,
    ) -> Result<(), ReplicaError> {
        Self::check_served(&own.target, state)?;
        if !own.is_admitted {
            Self::check_behind(until_mono_ms, || own.stored.encoded.len(), state)?;
        }
        state.check_ceiling(&own.target, &own.stored.header)?;
        Self::check_object(own.target.namespace, &own.stored, Purpose::Ordinary, state)
    }

    /// Decodes an incoming object and checks that it may be joined.
    pub(crate) fn admit_object(
        until_mono_ms: u64,
        namespace: NamespaceId,
        object: Bytes,
        purpose: Purpose,
        state: &mut NodeState,
    ) -> Result<StoredObject, ReplicaError> {
        Self::check_behind(until_mono_ms, || object.len(), state)?;
        let incoming =
            StoredObject::decode(object).map_err(|_damaged| ReplicaError::Unsupported)?;
        Self::check_object(namespace, &incoming, purpose, state)?;
        Ok(incoming)
    }

    /// Rejects a write as overload if the disk is too far behind. A full disk is reported
    /// separately.
    pub(super) fn check_behind(
        until_mono_ms: u64,
        bytes: impl FnOnce() -> usize,
        state: &NodeState,
    ) -> Result<(), ReplicaError> {
        let is_full = state.disk_room == DiskRoom::Exhausted;
        let is_behind = state.store.is_queue_full(state.options.unsynced_bytes_max, bytes)
            || state.sync_outlasts(until_mono_ms);
        if is_behind && !is_full { Err(ReplicaError::Overloaded) } else { Ok(()) }
    }

    fn check_object(
        namespace: NamespaceId,
        incoming: &StoredObject,
        purpose: Purpose,
        state: &mut NodeState,
    ) -> Result<(), ReplicaError> {
        if state.placement.is_switching(namespace) {
            return Err(ReplicaError::NotReady);
        }
        state.check_room(&incoming.header, incoming.encoded.len(), purpose)?;
        Self::check_kind(namespace, &incoming.header, state)?;
        Self::check_skew(incoming.header.written(), state)
    }

    /// Locates a key, if this node is one of its owners or may be a fallback for it.
    pub(super) fn hinted_target(
        namespace: NamespaceId,
        key: &[u8],
        state: &NodeState,
    ) -> Result<Target, ReplicaError> {
        if state.halted.is_some() {
            return Err(ReplicaError::Disk);
        }
        let target = state.placement.locate(namespace, key).ok_or(ReplicaError::NotReady)?;
        let policy = state.placement.policy(namespace).ok_or(ReplicaError::Namespace)?;
        // The sender may have an older ring. It retries after this answer.
        if policy.sloppy || state.placement.owns(&target) {
            Ok(target)
        } else {
            Err(ReplicaError::NotReady)
        }
    }

    /// Locates a key, if this node serves it.
    pub(super) fn local_target(
        namespace: NamespaceId,
        key: &[u8],
        state: &mut NodeState,
    ) -> Result<Target, ReplicaError> {
        if state.halted.is_some() {
            return Err(ReplicaError::Disk);
        }
        let target = state.target(namespace, key).ok_or(ReplicaError::NotReady)?;
        Self::check_served(&target, state)?;
        Ok(target)
    }

    pub(super) fn check_served(target: &Target, state: &NodeState) -> Result<(), ReplicaError> {
        if state.halted.is_some() {
            return Err(ReplicaError::Disk);
        }
        if state.placement.owns(target) {
            return Ok(());
        }
        let is_defined = state.placement.policy(target.namespace).is_some();
        if is_defined { Err(ReplicaError::NotReady) } else { Err(ReplicaError::Namespace) }
    }

    pub(super) fn check_kind(
        namespace: NamespaceId,
        header: &Header,
        state: &NodeState,
    ) -> Result<(), ReplicaError> {
        let conflict = state
            .placement
            .policy(namespace)
            .filter(|it| !it.is_consistent())
            .map(|it| it.conflict);
        match (conflict, header) {
            (Some(Conflict::Lww), Header::Lww(_) | Header::Collection(_))
            | (Some(Conflict::Siblings), Header::Siblings(_)) => Ok(()),
            _ => Err(ReplicaError::Namespace),
        }
    }

    /// Rejects a timestamp that is too far in the future, because it would advance every clock that
    /// sees it.
    pub(super) fn check_skew(stamp: Hlc, state: &mut NodeState) -> Result<(), ReplicaError> {
        let ahead_ms = state.ahead_ms(stamp);
        if ahead_ms <= state.options.max_clock_skew_ms {
            return Ok(());
        }
        state.stats.clock_skew_refused += 1;
        Err(ReplicaError::ClockSkew(ahead_ms))
    }
}
