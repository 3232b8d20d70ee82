//! The holder's side of a lease: it asks for promises, renews the lease while reads use it, and applies recalls.

use std::collections::BTreeSet;

use bytes::Bytes;
use foldhash::fast::FixedState;
use moim_core::object::Header;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::Now;
use moim_protocol::lease::{Ask, Grant, LEASE_MS, LeaseMessage};
use moim_protocol::rule::{LeaseRule, Safeguard};
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;

use super::{
    ByKeyHash, KEY_BYTES_MAX, Leases, UNUSED_MS_MAX, WANTED_MAX, copy_hash, hash_in, key_hash,
    promises_max, send,
};

/// The interval between renewals, in milliseconds.
const RENEWAL_MS: u64 = 50;

const _: () = assert!(RENEWAL_MS < LEASE_MS, "a holder renews a lease before it ends");

/// A holder renews a lease for this many milliseconds after the last read.
const ACTIVE_MS: u64 = 1_000;

/// The position of a key's hash among the expected promises.
fn expected_at(key: u64) -> usize {
    key.to_be_bytes()[0].into()
}

/// A lease that this node holds or has asked for.
#[derive(Debug)]
pub(super) struct Lease {
    id: u64,
    /// The version of the cluster record under which the lease began.
    record: u64,
    /// The number of the grantor's last message.
    applied: Option<u64>,
    /// When the holder asked for the last renewal that it got.
    renewed: Option<Now>,
    next_renewal_mono_ms: u64,
    used_mono_ms: u64,
    /// The hashes of the grantor's copies.
    pub(super) promises: ByKeyHash<u64>,
    /// The persisted keys to ask for at the end of the turn.
    wanted: BTreeSet<Bytes>,
    must_acknowledge: bool,
}

impl Lease {
    fn new(state: &mut NodeState) -> Self {
        Self {
            id: state.next_op().0,
            record: state.placement.version(),
            applied: None,
            renewed: None,
            next_renewal_mono_ms: 0,
            used_mono_ms: 0,
            promises: ByKeyHash::with_hasher(FixedState::with_seed(state.run)),
            wanted: BTreeSet::new(),
            must_acknowledge: false,
        }
    }

    /// Either clock ends the lease. The wall clock can be set back, and the monotonic one stops in a suspended machine.
    fn is_valid(&self, now: Now, state: &NodeState) -> bool {
        let is_over = |now_ms: u64, asked_ms, rule| {
            now_ms.saturating_sub(asked_ms) >= LEASE_MS && state.keeps(rule)
        };
        // The node's time ignores a large jump until a peer has confirmed it.
        self.record == state.placement.version()
            && !(state.time.has_jumped() && state.keeps(Safeguard::JumpEndsLeases))
            && self.renewed.is_some_and(|asked| {
                !is_over(now.mono_ms, asked.mono_ms, LeaseRule::Expiry)
                    && !is_over(now.wall_ms, asked.wall_ms, LeaseRule::WallClock)
            })
    }

    fn is_active(&self, state: &NodeState) -> bool {
        state.now.mono_ms < self.used_mono_ms + ACTIVE_MS
    }
}

impl Leases {
    /// The number of promises that this node holds.
    pub fn promises(&self) -> usize {
        self.held.values().map(|lease| lease.promises.len()).sum()
    }

    /// Whether a key has no promise, and a batched read of it will bring one. The caller then need not
    /// ask. If the key misses again before that promise has arrived, its read may have taken another path.
    pub fn expects_promise(
        &mut self,
        namespace: NamespaceId,
        key: &[u8],
        now: Now,
        state: &NodeState,
    ) -> bool {
        let hash = hash_in(namespace, moim_core::fingerprint(key));
        if self.held.values().any(|lease| lease.promises.contains_key(&hash))
            || self.expected.get(expected_at(hash)) == Some(&hash)
        {
            return false;
        }
        let lease = batch_grantor(namespace, key, state).and_then(|it| self.held.get_mut(&it));
        let Some(lease) = lease.filter(|it| it.is_valid(now, state)) else { return false };
        lease.used_mono_ms = now.mono_ms;
        self.expected.resize(expected_at(u64::MAX) + 1, 0);
        self.expected[expected_at(hash)] = hash;
        true
    }

    /// Whether `needed` of the `owners` have promised this copy, under leases that are valid at `now`.
    pub fn confirms(
        &mut self,
        target: &Target,
        copy: Option<&Header>,
        owners: &[NodeId],
        needed: usize,
        now: Now,
        state: &NodeState,
    ) -> bool {
        assert!(needed > 0, "a read under leases needs at least one promise");
        let (key, copy) = (key_hash(target), copy_hash(target, copy));
        let is_same = |promised: &u64| *promised == copy || !state.keeps(LeaseRule::SameCopy);
        let mut count = 0;
        for owner in owners {
            if let Some(lease) = self.held.get_mut(owner)
                && lease.is_valid(now, state)
                && lease.promises.get(&key).is_some_and(is_same)
            {
                lease.used_mono_ms = now.mono_ms;
                count += 1;
                if count == needed || !state.keeps(LeaseRule::Quorum) {
                    return true;
                }
            }
        }
        false
    }

    /// Asks `needed` of the `owners` to promise a key. Only owners in this data centre are asked, because their writes will
    /// wait for this node.
    pub fn ask_for(
        &mut self,
        target: &Target,
        owners: &[NodeId],
        needed: usize,
        now: Now,
        state: &mut NodeState,
    ) {
        let may_grant = |&owner: &NodeId| {
            state.peers.get(owner).is_some_and(|peer| peer.info.member.dc == state.info.member.dc)
                && state.is_linked(owner)
                && !state.gossip.is_refilling(owner)
        };
        let mut grantors: Owners = owners.iter().copied().filter(may_grant).collect();
        if grantors.len() < needed || target.data_key.len() > KEY_BYTES_MAX {
            return;
        }
        grantors.sort_unstable_by_key(|&owner| state.grantor_rank(owner));
        for &grantor in &grantors[..needed] {
            let lease = self.held.entry(grantor).or_insert_with(|| Lease::new(state));
            lease.used_mono_ms = now.mono_ms;
            if lease.wanted.len() < WANTED_MAX && !lease.promises.contains_key(&key_hash(target)) {
                lease.wanted.insert(target.data_key.clone());
            }
        }
    }

    pub(super) fn on_grant(
        &mut self,
        (grantor, id): (NodeId, u64),
        grant: Grant,
        state: &mut NodeState,
    ) {
        let follows = |lease: &&mut Lease| {
            (lease.id == id || !state.keeps(LeaseRule::SameLease))
                && (lease.applied == grant.previous || !state.keeps(LeaseRule::NoGaps))
        };
        let Some(lease) = self.held.get_mut(&grantor).filter(follows) else {
            return self.release((grantor, id), state);
        };
        lease.applied = Some(grant.number);
        lease.must_acknowledge |= !grant.recalled.is_empty();
        for key in &grant.recalled {
            lease.promises.remove(key);
        }
        for &(key, _) in &grant.promised {
            if let Some(expected) = self.expected.get_mut(expected_at(key)).filter(|it| **it == key)
            {
                *expected = 0;
            }
        }
        lease.promises.extend(grant.promised);
        if let Some(asked) = grant.renewal {
            debug_assert!(
                asked.mono_ms <= state.now.mono_ms || !state.keeps(LeaseRule::SameLease),
                "a renewal quotes a past time of the holder"
            );
            lease.renewed =
                Some(if state.keeps(LeaseRule::FromAsking) { asked } else { state.now });
        }
    }

    /// Stops using a lease, if this node still holds it, and tells the grantor.
    pub(super) fn release(&mut self, (grantor, id): (NodeId, u64), state: &mut NodeState) {
        if self.held.get(&grantor).is_some_and(|lease| lease.id == id) {
            self.held.remove(&grantor);
        }
        send((grantor, id), LeaseMessage::Release, state);
    }

    /// Returns the time of the next renewal.
    pub(super) fn send_asks(&mut self, may_lease: bool, state: &mut NodeState) -> Option<u64> {
        // Starting again drops the promises for the keys that are no longer read.
        let (now, is_full) = (state.now, self.promises() > promises_max(state));
        self.held.retain(|&grantor, lease| {
            let is_unused = now.mono_ms >= lease.used_mono_ms + UNUSED_MS_MAX;
            if !may_lease || is_full || is_unused || lease.record != state.placement.version() {
                send((grantor, lease.id), LeaseMessage::Release, state);
                return false;
            }
            let renews = lease.is_active(state) && now.mono_ms >= lease.next_renewal_mono_ms;
            if renews {
                lease.next_renewal_mono_ms = now.mono_ms + RENEWAL_MS;
            }
            if std::mem::take(&mut lease.must_acknowledge) || renews || !lease.wanted.is_empty() {
                let keys = std::mem::take(&mut lease.wanted).into_iter().collect();
                let ask = Ask {
                    record: lease.record,
                    applied: lease.applied,
                    renewal: renews.then_some(now),
                    keys,
                };
                send((grantor, lease.id), LeaseMessage::Ask(ask), state);
            }
            true
        });
        let active = self.held.values().filter(|lease| lease.is_active(state));
        active.map(|lease| lease.next_renewal_mono_ms).min()
    }
}

/// The owner that a batched read of a key usually asks, if it promises the keys that it serves.
fn batch_grantor(namespace: NamespaceId, key: &[u8], state: &NodeState) -> Option<NodeId> {
    let placement = &state.placement;
    let (owners, sets) =
        placement.owners_for(placement.partition_of(namespace, key)?, placement.policy(namespace)?);
    if !sets.are_few() {
        return None;
    }
    owners.iter().copied().filter(|&it| it != state.own()).min_by_key(|&it| state.grantor_rank(it))
}
