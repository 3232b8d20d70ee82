//! Decides when a replica may remove a tombstone or the header of an expired value, and when it may
//! prune a vector clock. These exist only to keep older versions from coming back, so they can go
//! once no older version can appear (INV-7).

use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::merkle::{Place, Slice};
use moim_core::object::{Content, Header, Object, Reclaim};
use moim_protocol::limits::{is_eviction, latest_time};
use moim_protocol::membership::Lifetime;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::SCRIPTS;
use moim_protocol::rule::{EvictionRule, Safeguard};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;

use super::Replica;

/// What may be removed from a stored object.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ForgetAction {
    /// Nothing.
    Keep,
    /// The whole object, including its key.
    Whole,
    /// Some pairs of its vector clock.
    Pairs,
}

/// The times and limits by which an object is judged.
#[derive(Clone, Copy, Debug)]
pub(super) struct ForgetRules {
    pub(super) stable: Hlc,
    /// Every write that moved a deadline up to this time has reached this replica. In Unix milliseconds.
    pub(super) refreshes_known_ms: u64,
    /// The time that most clocks have reached.
    pub(super) wall_ms: u64,
    /// How much later than this node another replica may see a deadline pass.
    pub(super) clock_error_ms: u64,
    pub(super) clock_pairs_max: usize,
}

impl ForgetRules {
    /// Decides what may be removed from an object.
    ///
    /// An object in which no replica can still serve a value is removed once it is stable, or once
    /// it has outlived all older versions (see [`Replica::is_outlived`]).
    ///
    /// An expired collection also waits until its deadline is stable. Another owner may have moved
    /// the deadline, and a write to the forgotten key would remove the elements there.
    pub(super) fn judge(&self, object: &Header, is_outlived: bool) -> ForgetAction {
        if self.is_gone(object) {
            let written = object.written();
            let may_be_refreshed = matches!(object, Header::Collection(it) if (it.kind().is_some() || it.is_shrunk()) && it.expires_ms() > self.refreshes_known_ms);
            return if (written <= self.stable && !may_be_refreshed) || is_outlived {
                ForgetAction::Whole
            } else {
                ForgetAction::Keep
            };
        }
        match object {
            Header::Siblings(siblings) if siblings.context().len() > self.clock_pairs_max => {
                ForgetAction::Pairs
            }
            _ => ForgetAction::Keep,
        }
    }

    /// Whether no replica can still serve a value of this object.
    fn is_gone(&self, object: &Header) -> bool {
        object.version_headers().all(|version| match version.content {
            Content::Deleted | Content::Dropped => true,
            Content::Value(()) => self.has_passed(Slice::of(&version)),
        })
    }

    /// Whether an expiry slice has been dropped from every replica's trees.
    pub(super) fn has_passed(&self, slice: Slice) -> bool {
        slice.has_passed(self.wall_ms.saturating_sub(2 * self.clock_error_ms))
    }
}

impl Replica {
    pub(super) fn moment(place: Place, state: &NodeState) -> ForgetRules {
        let stable = if state.has_bug(Mutation::RetireTombstonesByAge) {
            // The deliberate bug forgets anything a few seconds old, even if some owners have not
            // received it.
            Hlc::from_millis(state.now.wall_ms.saturating_sub(MUTANT_GRACE_MS))
        } else {
            state.stable_until(place)
        };
        let refreshes_known_ms = if state.has_bug(Mutation::ExpiredForgottenEarly)
            || state.has_bug(Mutation::ForgottenByElement)
        {
            u64::MAX
        } else {
            stable.millis().saturating_sub(state.options.max_clock_skew_ms)
        };
        ForgetRules {
            stable,
            refreshes_known_ms,
            wall_ms: state.passed_ms(),
            clock_error_ms: state.options.max_clock_skew_ms,
            clock_pairs_max: state.options.clock_pairs_max,
        }
    }

    /// Whether every version stamped at or before `written` has expired on every clock.
    ///
    /// Deadlines are capped to `max_ttl_ms`, and a timestamp is never behind the clock that capped
    /// its deadline. The record's [`Lifetime`] also covers the values from before that limit.
    pub(crate) fn is_outlived(namespace: NamespaceId, written: Hlc, state: &NodeState) -> bool {
        let margin_ms = 2 * state.options.max_clock_skew_ms;
        let lifetime = Self::lifetime(namespace, written.millis().saturating_add(margin_ms), state);
        lifetime.is_some_and(|it| it.is_over(written, state.passed_ms().saturating_sub(margin_ms)))
    }

    /// Returns a lifetime that holds for the values written up to this Unix millisecond.
    fn lifetime(namespace: NamespaceId, until_ms: u64, state: &NodeState) -> Option<Lifetime> {
        let limit_ms = state.placement.policy(namespace)?.max_ttl_ms?;
        // The limit of the scripts is a constant.
        if namespace == SCRIPTS || !state.keeps(Safeguard::ConfirmedLimit) {
            return Some(Lifetime::of_limit(limit_ms));
        }
        // A later record may have raised the limit.
        if state.record_latest_ms < until_ms && state.keeps(Safeguard::LatestLimit) {
            return None;
        }
        let known = *state.record()?.lifetimes.get(&namespace)?;
        // A higher limit in the configuration applies before the record has it.
        Some(Lifetime { longest_ms: known.longest_ms.max(limit_ms), ..known })
    }

    /// Removes, shrinks or prunes a key's object if that is safe.
    pub(crate) fn forget(target: &Target, stored: Option<StoredObject>, state: &mut NodeState) {
        // A wide step may still move the deadline of a locked key.
        let Some(stored) = stored.filter(|_| !state.is_locked(target)) else { return };
        if state.awaits_announcement(target, &stored.header) {
            return;
        }
        // Locks and parts never expire, so an absent owner could bring them back.
        let is_hidden = moim_protocol::keyspace::is_hidden(&target.data_key);
        let is_outlived =
            !is_hidden && Self::is_outlived(target.namespace, stored.header.written(), state);
        let rules = Self::moment(target.place(), state);
        let place = target.place();
        if (state.has_evictions(place)
            || (is_eviction(&stored.header) && !state.has_eviction_ended(place)))
            && !is_hidden
            && state.keeps(EvictionRule::Forget)
        {
            return Self::forget_evicted(target, &stored.header, rules, state);
        }
        match rules.judge(&stored.header, is_outlived) {
            ForgetAction::Keep if !is_hidden && rules.is_gone(&stored.header) => {
                Self::shrink(target, &stored.header, state);
            }
            ForgetAction::Keep => {}
            ForgetAction::Whole => {
                let is_dead = stored.header.created_ms(state.now.wall_ms).is_none();
                assert!(is_dead, "a live value was about to be forgotten");
                state.stats.forgotten += 1;
                let may_return = match &stored.header {
                    Header::Lww(_) => false,
                    Header::Siblings(_) => true,
                    // No earlier state of a stable collection is left, so its epochs cannot reappear.
                    Header::Collection(collection) => collection.written() > rules.stable,
                };
                if may_return {
                    state.epochs.forget(&target.data_key);
                }
                state.store.remove(&target.data_key);
            }
            ForgetAction::Pairs => {
                let mut pruned = stored.clone();
                Self::prune(target, &mut pruned, state);
                if pruned.header.digest() != stored.header.digest() {
                    state.store.put(target.data_key.clone(), pruned);
                }
            }
        }
    }

    /// Removes a dead object only if the eviction time covers it. Stability is not enough, because the tombstone of an
    /// eviction can be stable by its timestamp before any other owner has it.
    fn forget_evicted(target: &Target, object: &Header, rules: ForgetRules, state: &mut NodeState) {
        let time = state.store.evicted.of(target.place());
        let is_dead = ForgetRules { stable: rules.stable.max(time.until), ..rules }
            .judge(object, false)
            == ForgetAction::Whole;
        if time.hides(object) || (is_dead && latest_time(object) <= time.until) {
            state.stats.forgotten += 1;
            state.store.remove(&target.data_key);
        } else if is_dead {
            state.limits.stable_garbage.insert(target.place());
        } else if rules.is_gone(object) {
            Self::shrink(target, object, state);
        }
    }

    /// Prunes an object's vector clock as far as is safe, and counts clocks that stay above the
    /// limit. Expired values that compaction could reclaim are reclaimed here too, because a cached
    /// value would otherwise keep its pair alive.
    pub(crate) fn prune(target: &Target, stored: &mut StoredObject, state: &mut NodeState) {
        let pairs_max = state.options.clock_pairs_max;
        let Header::Siblings(siblings) = &stored.header else { return };
        if siblings.context().len() <= pairs_max {
            return;
        }
        let due_ms = state.passed_ms().saturating_sub(state.options.max_clock_skew_ms);
        let mut small = match stored.whole().reclaim(due_ms) {
            Reclaim::Shrink(Object::Siblings(shrunk)) => shrunk,
            Reclaim::Shrink(Object::Lww(_) | Object::Collection(_)) | Reclaim::Keep => {
                siblings.clone()
            }
        };
        let gone = small.prune(state.stable_until(target.place()), pairs_max);
        state.stats.clock_pairs_pruned += gone as u64;
        if small.context().len() > pairs_max {
            state.stats.clocks_above_max += 1;
        }
        if gone > 0 {
            state.epochs.forget(&target.data_key);
            *stored = StoredObject::new(Object::Siblings(small));
        }
    }
}

/// How long the deliberate bug keeps a tombstone, in milliseconds.
const MUTANT_GRACE_MS: u64 = 2_000;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use moim_core::NodeId;
    use moim_core::clock::{Actor, Dot, Epoch};
    use moim_core::object::Version;

    use super::*;

    const ERROR_MS: u64 = 5;

    fn moment(stable_ms: u64, wall_ms: u64) -> ForgetRules {
        let stable = Hlc::from_millis(stable_ms);
        ForgetRules {
            stable,
            refreshes_known_ms: stable_ms,
            wall_ms,
            clock_error_ms: ERROR_MS,
            clock_pairs_max: 32,
        }
    }

    fn version(written_ms: u64, expires_ms: u64) -> Version<()> {
        let epoch = Epoch { run: 1, serial: 0 };
        let dot = Dot { actor: Actor { node: NodeId(1), epoch }, counter: 1 };
        let value = Bytes::from_static(b"v");
        let version = Version::of_value(Hlc::from_millis(written_ms), dot, value);
        Version { expires_ms, ..version }.header()
    }

    fn tombstone(written_ms: u64) -> Header {
        Header::Lww(Version { content: Content::Deleted, ..version(written_ms, 0) })
    }

    #[test]
    fn a_tombstone_is_removed_only_once_it_is_stable() {
        assert_eq!(moment(99, 1_000_000).judge(&tombstone(100), false), ForgetAction::Keep);
        assert_eq!(moment(100, 101).judge(&tombstone(100), false), ForgetAction::Whole);
    }

    #[test]
    fn a_live_value_is_never_removed() {
        let forever = Header::Lww(version(100, 0));
        assert_eq!(moment(1_000, 1_000).judge(&forever, true), ForgetAction::Keep);
        let later = Header::Lww(version(100, 2_000));
        assert_eq!(moment(1_000, 1_000).judge(&later, true), ForgetAction::Keep);
    }

    #[test]
    fn an_outlived_tombstone_is_removed_before_it_is_stable() {
        assert_eq!(moment(0, 200).judge(&tombstone(100), true), ForgetAction::Whole);
    }

    /// A replica that was away may hold an older version with a longer TTL, so the header of the
    /// newer one must stay.
    #[test]
    fn a_header_outlives_its_value_unless_it_is_stable() {
        let brief = Header::Lww(version(100, 200));
        assert_eq!(moment(99, 100_000).judge(&brief, false), ForgetAction::Keep);
        assert_eq!(moment(100, 100_000).judge(&brief, false), ForgetAction::Whole);
    }
}
