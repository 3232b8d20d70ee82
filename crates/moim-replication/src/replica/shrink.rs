//! Drops the elements of expired collections while a member is absent or a link has failed.
//!
//! No deadline becomes stable then, so `forget` keeps every expired collection. A replica may shrink
//! one if it knows every refresh that the present owners have made. It must have compared with each of
//! them after the deadline. The ends of a failed link cannot, so a third owner sends them each head that it has kept.
//! Their comparisons with that owner would not be enough, because a comparison skips the keys that expire soon.
//!
//! An absent member may only be cut off, and may have acknowledged a refresh at a low level. A replica
//! therefore shrinks a collection only if such a refresh would not need the dropped elements:
//!
//! - **The absent members have all its writes**, because every owner was complete up to the last
//!   one. A refreshed copy then has every element, and replaces the shrunk one.
//! - **They have none of its writes**, because it was created during the absence. They cannot have
//!   refreshed it.
//!
//! A member that has returned counts as absent until its hints have arrived, except for the
//! collections that were created after its return.
//!
//! Any other collection stays whole. Those were in use when the absence began, so their number does
//! not grow with its length. Fallbacks shrink nothing, and neither do the owners of a moving partition.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::object::{Header, Object};
use moim_core::ring::Partition;
use moim_protocol::message::{Message, Shrunk};
use moim_protocol::rule::Safeguard;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::{Replica, Work};

impl Replica {
    /// Whether a link has failed, and this replica knows every refresh that the present owners
    /// have made before a deadline.
    pub(super) fn may_shrink(place: Place, deadline_ms: u64, state: &NodeState) -> bool {
        let partition = place.partition;
        if !state.has_failed_link()
            || state.placement.is_moving(partition)
            || state.placement.is_lost(place)
            || !state.completeness.is_filled(partition)
        {
            return false;
        }
        let Some(policy) = state.placement.policy(place.namespace) else { return false };
        let mut others = state.placement.other_owners(partition, policy);
        let owners = others.len() + 1;
        others.retain(|owner| !state.is_absent(*owner));
        let passed_ms = deadline_ms.saturating_add(state.options.max_clock_skew_ms);
        // A minority misses most refreshes, and would have to fetch those collections again.
        2 * (others.len() + 1) >= owners
            && others.iter().all(|&owner| {
                let compared = state.completeness.comparisons.equal_since(owner, partition);
                compared.is_some_and(|since| since.millis() > passed_ms)
            })
    }

    /// Shrinks an object that has expired on every clock, if it is a collection and that is safe.
    pub(super) fn shrink(target: &Target, expired: &Header, state: &mut NodeState) {
        let Header::Collection(collection) = expired else { return };
        if collection.kind().is_none()
            || !Self::may_shrink(target.place(), collection.expires_ms(), state)
        {
            return;
        }
        let is_shared = is_on_all_owners(target.partition, collection.written(), state);
        // The base of a cached key does not show its age. A cache may evict the key anyway.
        let is_dated = collection.lists_all_writes()
            || state.evicts(target.namespace)
            || !state.keeps(Safeguard::ReplacedWriters);
        let present_since = state.all_present_since();
        let since = state.absent_since().or(present_since);
        let is_new = is_dated && since.is_some_and(|since| collection.first_written() > since);
        let complete = state.completeness.complete_until(target.partition);
        let has_all_hints = present_since.is_some_and(|since| since <= complete);
        if !state.keeps(Safeguard::KeptHeads) {
            state.store.remove(&target.data_key);
        } else if is_shared || is_new || has_all_hints || !state.keeps(Safeguard::AllOrNoWrites) {
            let shrunk = collection.shrunk(is_shared && state.keeps(Safeguard::HiddenElements));
            let shrunk = StoredObject::new(Object::Collection(shrunk));
            for owner in ends_of_failed_links(target, state) {
                let (key, object) = (Bytes::copy_from_slice(target.key()), shrunk.encoded.clone());
                let news = Shrunk { namespace: target.namespace, key, object };
                state.send_plain(owner, Message::Shrunk(Box::new(news)));
            }
            state.store.put(target.data_key.clone(), shrunk);
            state.stats.collections_shrunk += 1;
        }
    }

    /// Handles the news that another owner has shrunk a collection.
    pub fn on_shrunk(&mut self, news: &Shrunk, state: &mut NodeState) {
        // The copy keeps the message's frame out of the cache.
        if let Ok(target) = Self::local_target(news.namespace, &news.key, state)
            && let Ok(shrunk) = StoredObject::decode(Bytes::copy_from_slice(&news.object))
        {
            self.work(Work::Shrink { target, shrunk }, state);
        }
    }

    /// Replaces an expired copy with a head that has all its writes. A merge with the other owner would do the same.
    pub(super) fn adopt_head(
        target: Target,
        stored: Option<StoredObject>,
        shrunk: StoredObject,
        state: &mut NodeState,
    ) {
        let passed_ms = state.passed_ms().saturating_sub(state.options.max_clock_skew_ms);
        if let Some(StoredObject { header, .. }) = stored
            && let (Header::Collection(own), Header::Collection(head)) = (&header, &shrunk.header)
            && own.kind().is_some()
            && (1..=passed_ms).contains(&own.expires_ms())
            && head.is_shrunk()
            && head.has_all_writes_of(own)
            && !state.is_locked(&target)
            && !state.awaits_announcement(&target, &header)
        {
            state.clock.observe(head.written());
            state.store.put(target.data_key, shrunk);
            state.stats.collections_shrunk += 1;
        }
    }
}

/// The reachable owners of a key that have lost a present owner.
fn ends_of_failed_links(target: &Target, state: &NodeState) -> Vec<NodeId> {
    let mut present = state.placement.owners_of(target);
    present.retain(|owner| *owner != state.own() && !state.is_absent(*owner));
    let is_end = |end: &NodeId| {
        state.can_ask(*end) && present.iter().any(|other| !state.peer_reaches(*end, *other))
    };
    present.iter().copied().filter(is_end).collect()
}

/// Whether all owners have the writes up to `written`. This node's own complete time is not enough.
/// It may cover a write that arrived after the last comparison with the absent member.
fn is_on_all_owners(partition: Partition, written: Hlc, state: &NodeState) -> bool {
    state.completeness.progress.get(&partition).is_some_and(|it| written <= it.shared)
}

#[cfg(test)]
mod tests {
    use moim_protocol::keyspace;
    use moim_state::completeness::Progress;

    use super::*;

    #[test]
    fn the_own_complete_time_does_not_make_a_write_shared() {
        let state = &mut NodeState::first_of_three();
        let partition = keyspace::partition(0).unwrap();
        let mut progress = Progress::complete_up_to(Hlc::from_millis(50));
        progress.shared = Hlc::from_millis(20);
        state.completeness.progress.insert(partition, progress);
        assert!(is_on_all_owners(partition, Hlc::from_millis(20), state));
        assert!(!is_on_all_owners(partition, Hlc::from_millis(21), state));
    }
}
