//! The grantor's side of a lease: it promises keys, and recalls the promises when the keys change.
//!
//! A lease that has run out keeps its promises. Its recalls are still sent, but no reply waits for them.

#![expect(clippy::zero_sized_map_values, reason = "both sides use one type of table")]

use std::collections::VecDeque;

use foldhash::fast::FixedState;
use moim_core::NodeId;
use moim_core::object::Header;
use moim_protocol::lease::{Ask, GRANT_MS, Grant, LEASE_MS, LeaseMessage};
use moim_protocol::rule::LeaseRule;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::recalls::{Recall, Recalls};
use super::{
    ALL_KEYS, ByKeyHash, KEY_BYTES_MAX, Leases, UNUSED_MS_MAX, WANTED_MAX, copy_hash, hash_in,
    key_hash, promises_max, send,
};

/// A lease that this node has granted.
#[derive(Debug)]
pub(super) struct Granted {
    until_mono_ms: u64,
    /// Whether the holder was asked to release the lease. It is then not renewed.
    is_revoked: bool,
    pub(super) promised: ByKeyHash<()>,
    /// The keys that cannot be promised yet, each with the time at which it is given up.
    wanted: Vec<(Target, u64)>,
    /// The open recalls, oldest first.
    recalls: VecDeque<Recall>,
    /// The message that leaves at the end of the turn.
    next: Grant,
}

impl Granted {
    fn new(state: &NodeState) -> Self {
        Self {
            until_mono_ms: state.now.mono_ms,
            is_revoked: false,
            promised: ByKeyHash::with_hasher(FixedState::with_seed(state.run)),
            wanted: Vec::new(),
            recalls: VecDeque::new(),
            next: Grant::default(),
        }
    }

    /// Closes the oldest recalls while `has_ended` holds. Returns their number.
    fn close_recalls(&mut self, all: &mut Recalls, has_ended: impl Fn(&Recall) -> bool) -> u64 {
        let before = self.recalls.len();
        while let Some(recall) = self.recalls.pop_front_if(|recall| has_ended(recall)) {
            all.close(&recall);
        }
        (before - self.recalls.len()) as u64
    }

    /// Promises the wanted keys whose copies a quorum read would get at once.
    fn promise(
        &mut self,
        recalls: &Recalls,
        is_reserved: impl Fn(&Target) -> bool,
        state: &NodeState,
    ) {
        assert!(!self.is_revoked || self.wanted.is_empty(), "a revoked lease gets no promises");
        self.wanted.retain(|(target, until_mono_ms)| {
            match state.store.cached_header(&target.data_key) {
                Some((copy, batch))
                    if recalls.may_reveal(target, batch, state)
                        && !is_reserved(target)
                        && state.implied(&target.data_key, copy.as_ref()).is_none() =>
                {
                    let key = key_hash(target);
                    self.promised.insert(key, ());
                    self.next.promised.push((key, copy_hash(target, copy.as_ref())));
                    false
                }
                _ => state.now.mono_ms < *until_mono_ms,
            }
        });
    }

    fn send_next(&mut self, lease: (NodeId, u64), state: &mut NodeState) {
        let next = &mut self.next;
        if next.renewal.is_none() && next.recalled.is_empty() && next.promised.is_empty() {
            return;
        }
        next.number = state.next_op().0;
        for recall in self.recalls.iter_mut().rev().take_while(|it| it.message.is_none()) {
            recall.message = Some(next.number);
        }
        let following = Grant { previous: Some(next.number), ..Grant::default() };
        send(lease, LeaseMessage::Grant(std::mem::replace(next, following)), state);
    }
}

impl Leases {
    /// Returns the wanted keys that are not in the cache.
    pub(super) fn on_ask(
        &mut self,
        id: (NodeId, u64),
        ask: &Ask,
        may_lease: bool,
        state: &mut NodeState,
    ) -> Vec<Target> {
        if let (Some(lease), Some(applied)) = (self.granted.get_mut(&id), ask.applied) {
            let is_applied = |message: u64| {
                applied.wrapping_sub(message).cast_signed() >= 0 || !state.keeps(LeaseRule::Applied)
            };
            lease.close_recalls(&mut self.recalls, |recall| recall.message.is_some_and(is_applied));
        }
        let is_outdated =
            ask.record != state.placement.version() && state.keeps(LeaseRule::SameRecord);
        if !may_lease || is_outdated {
            return Vec::new();
        }
        assert!(self.records.is_empty(), "no lease is granted or renewed while a record waits");
        let lease = self.granted.entry(id).or_insert_with(|| Granted::new(state));
        // A read may get a promise within this turn, so the store must report its changes from now on.
        state.store.leased.is_on = true;
        if lease.is_revoked {
            return Vec::new();
        }
        if ask.renewal.is_some() {
            let grant_ms = if state.keeps(LeaseRule::Margin) { GRANT_MS } else { LEASE_MS };
            (lease.until_mono_ms, lease.next.renewal) = (state.now.mono_ms + grant_ms, ask.renewal);
        }
        let keys = ask.keys.iter().filter(|key| key.len() <= KEY_BYTES_MAX);
        let targets = keys.filter_map(|key| state.placement.target_of(key));
        let known = lease.wanted.len();
        let targets =
            targets.filter(|target| may_promise(id.0, target, state)).take(WANTED_MAX - known);
        lease.wanted.extend(targets.map(|target| (target, state.now.mono_ms + LEASE_MS)));
        let added = lease.wanted[known..].iter().map(|(target, _)| target);
        added.filter(|target| !state.store.knows(&target.data_key)).cloned().collect()
    }

    /// The id of a holder's lease, if that is running and can take promises.
    pub fn running_lease(&self, holder: NodeId, state: &NodeState) -> Option<(NodeId, u64)> {
        let mut leases = self.granted.range((holder, 0)..=(holder, u64::MAX));
        leases
            .rfind(|(_, it)| !it.is_revoked && state.now.mono_ms < it.until_mono_ms)
            .map(|it| *it.0)
    }

    /// Promises a copy that the replica returns to the holder's read at once. The caller must call [`Self::send_promises`]
    /// before any key changes, because a holder applies the recalls of a message before its promises.
    pub fn promise_served(
        &mut self,
        id: (NodeId, u64),
        target: &Target,
        copy: Option<&Header>,
        state: &NodeState,
    ) {
        if target.data_key.len() <= KEY_BYTES_MAX
            && may_promise(id.0, target, state)
            && let Some(lease) = self.granted.get_mut(&id)
        {
            let key = key_hash(target);
            debug_assert!(
                state.store.leased.is_on,
                "the store reports the changes of promised keys"
            );
            if lease.promised.insert(key, ()).is_none() {
                lease.next.promised.push((key, copy_hash(target, copy)));
            }
        }
    }

    /// Sends the promises of [`Self::promise_served`].
    pub fn send_promises(&mut self, id: (NodeId, u64), state: &mut NodeState) {
        if let Some(lease) = self.granted.get_mut(&id).filter(|it| !it.next.promised.is_empty()) {
            lease.send_next(id, state);
        }
    }

    pub(super) fn on_release(&mut self, id: (NodeId, u64)) {
        if let Some(mut lease) = self.granted.remove(&id) {
            lease.close_recalls(&mut self.recalls, |_| true);
        }
    }

    /// Recalls the promises for the keys that have changed.
    #[inline]
    pub(super) fn recall_changes(&mut self, state: &mut NodeState) {
        while let Some((place, fingerprint)) = state.store.leased.changed.pop() {
            let Some(policy) = state.placement.policy(place.namespace).filter(|it| it.read_leases)
            else {
                continue;
            };
            let key = fingerprint.map_or(ALL_KEYS, |it| hash_in(place.namespace, it));
            for holder in state.placement.other_owners(place.partition, policy) {
                for (_, lease) in self.granted.range_mut((holder, 0)..=(holder, u64::MAX)) {
                    if fingerprint.is_none() {
                        // The gap makes the holder release the lease.
                        lease.next.previous = Some(state.next_op().0);
                    } else if lease.promised.remove(&key).is_none() {
                        continue;
                    }
                    state.stats.lease_recalls += 1;
                    lease.next.recalled.push(key);
                    if state.now.mono_ms < lease.until_mono_ms {
                        lease.recalls.push_back(self.recalls.open(place, key, lease.until_mono_ms));
                    }
                }
            }
        }
    }

    pub(super) fn expire_granted(&mut self, may_lease: bool, state: &mut NodeState) {
        // A grantor allows more promises than a holder, so that the holder's limit usually applies first.
        let promised: usize = self.granted.values().map(|lease| lease.promised.len()).sum();
        let (now_ms, is_full) = (state.now.mono_ms, promised > 2 * promises_max(state));
        self.granted.retain(|&id, lease| {
            let timeouts = lease.close_recalls(&mut self.recalls, |it| it.until_mono_ms <= now_ms);
            state.stats.lease_timeouts += timeouts;
            // A holder that renews its lease but hears no recall would delay the next write of every promised key.
            let is_deaf = timeouts > 0 && now_ms < lease.until_mono_ms;
            if (!may_lease || is_full || is_deaf) && !std::mem::replace(&mut lease.is_revoked, true)
            {
                lease.wanted.clear();
                send(id, LeaseMessage::Revoke, state);
            }
            let unused_ms =
                if lease.is_revoked || !state.can_ask(id.0) { 0 } else { UNUSED_MS_MAX };
            let stays = now_ms < lease.until_mono_ms + unused_ms;
            debug_assert!(stays || lease.recalls.is_empty(), "no recall outlasts its lease");
            stays
        });
    }

    /// Returns the time at which the next recall or revoked lease runs out.
    pub(super) fn send_grants(
        &mut self,
        is_reserved: impl Fn(&Target) -> bool,
        state: &mut NodeState,
    ) -> Option<u64> {
        for (&id, lease) in &mut self.granted {
            lease.promise(&self.recalls, &is_reserved, state);
            lease.send_next(id, state);
            debug_assert!(
                lease.recalls.iter().all(|recall| recall.message.is_some()),
                "a recall is sent in the turn that opens it"
            );
        }
        let due = |lease: &Granted| {
            let recall = lease.recalls.front().map(|recall| recall.until_mono_ms);
            recall.or_else(|| lease.is_revoked.then_some(lease.until_mono_ms))
        };
        self.granted.values().filter_map(due).min()
    }
}

fn may_promise(holder: NodeId, target: &Target, state: &NodeState) -> bool {
    state.has_leases(target.namespace)
        && state.placement.both_own(holder, target.place())
        && !state.placement.is_moving(target.partition)
        && state.completeness.serves(target.partition, target.namespace)
}
