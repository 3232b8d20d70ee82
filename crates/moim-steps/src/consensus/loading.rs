//! Requests that wait for the elements of large collections.
//!
//! Only the leader keeps a group's collections in memory, so a new leader must load them. That can take seconds. The
//! requests that need the elements wait here, and the leader's batches go on with the other keys. The leader also keeps
//! its ballot alive, so that the other owners relay requests to it and do not take over.
//!
//! An attempt waits only briefly, and is then refused. Its coordinator sends the next one, and knows all the time that
//! the request has not run.
//!
//! After a slow load, the leader starts no write in the last quarter of its timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::object::Collection;
use moim_core::quorum::Level;
use moim_protocol::api::{Failure, Intent, ReplicaError};
use moim_protocol::consensus::{Answer, Route};
use moim_protocol::message::OpId;
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, Task};

use super::group::Group;
use super::requests::{RETURN_MS, Waiter};
use super::shared::Context;

/// An attempt waits this many milliseconds. Its coordinator would repeat it after twice that time.
const ATTEMPT_MS: u64 = 200;

/// A load that has not got memory after this many milliseconds ends, unless a later request asks for it again.
const QUEUED_MS_MAX: u64 = 5_000;

/// After a load of this many milliseconds, the requests continue in a later turn, whose clock shows their remaining time.
const SLOW_MS: u64 = 50;

/// The keys whose elements are being loaded together, in order.
pub(super) type LoadedKeys = Arc<[Bytes]>;

/// The elements that a batch lacks.
#[derive(Debug, Default)]
pub(super) struct Lack {
    /// The stubs, by key.
    pub(super) stubs: SlabMap<Bytes, (Target, Collection)>,
    /// The other large collections that the request uses. They must stay in memory meanwhile.
    pub(super) kept: SlabMap<Bytes, Collection>,
    /// The request that has not run. There is none if a pipeline has ended early, or if a sweep has left the keys.
    pub(super) waiter: Option<Waiter>,
    pub(super) is_for_sweep: bool,
}

/// The loads of one group.
#[derive(Debug, Default)]
pub(super) struct Loads {
    by_keys: BTreeMap<LoadedKeys, Load>,
    /// An attempt that arrives before this time may belong to a request that has spent its time on a slow load.
    recent_until_mono_ms: u64,
}

#[derive(Debug, Default)]
struct Load {
    /// The operations that have not ended.
    awaited: BTreeSet<OpId>,
    kept: SlabMap<Bytes, Collection>,
    /// The attempts, each with the time at which it is refused.
    waiters: Vec<(u64, Waiter)>,
    began_mono_ms: u64,
    is_for_sweep: bool,
    has_failed: bool,
}

impl Loads {
    /// Whether a slow load has just ended.
    pub(super) fn is_recent(&self, state: &NodeState) -> bool {
        state.now.mono_ms < self.recent_until_mono_ms
    }

    /// The number of attempts that wait.
    pub(super) fn waiters(&self) -> usize {
        self.by_keys.values().map(|load| load.waiters.len()).sum()
    }

    pub(super) fn refuse_all(&mut self, state: &mut NodeState) {
        for (_, waiter) in self.by_keys.values_mut().flat_map(|load| load.waiters.drain(..)) {
            waiter.refuse(Answer::Refused, state);
        }
    }
}

impl Waiter {
    /// Whether the request's time is too short to wait any longer. A write needs time for its votes.
    fn is_short_of_time(&self, state: &NodeState) -> bool {
        let votes_ms = (state.options.request_timeout_ms / 4).min(self.submission.budget_ms / 2);
        let needed_ms = if self.is_read() { RETURN_MS } else { RETURN_MS.max(votes_ms.into()) };
        self.asker.until_mono_ms <= state.now.mono_ms + needed_ms
    }

    /// Whether the request has waited here so long that its votes would probably come after its deadline.
    pub(super) fn has_waited_too_long(&self, state: &NodeState) -> bool {
        let left_ms = self.asker.until_mono_ms.saturating_sub(state.now.mono_ms);
        left_ms + SLOW_MS <= u64::from(self.submission.budget_ms) && self.is_short_of_time(state)
    }

    /// Whether a slow load has left the request too little time for its votes. The budget of the attempt does not show
    /// that, because the coordinator sends new attempts until the deadline.
    pub(super) fn is_late_after_load(&self, state: &NodeState) -> bool {
        let votes_ms = u64::from(state.options.request_timeout_ms / 4);
        self.follows_load && self.asker.until_mono_ms <= state.now.mono_ms + votes_ms
    }

    fn reject_as_loading(self, state: &mut NodeState) {
        self.refuse(still_loading(state), state);
    }
}

/// The answer that ends a request without effect, because a load has taken its time.
pub(super) fn still_loading(state: &NodeState) -> Answer {
    let missing = vec![(state.own(), ReplicaError::CatchUp)];
    let (intent, level) = (Intent::Read, Level::Count(1));
    Answer::Rejected(Failure::Unavailable { intent, level, needed: 1, got: 0, missing })
}

impl Group {
    /// Starts to load the elements that a batch lacks, unless they are being loaded.
    pub(super) fn load(&mut self, lack: Lack, cx: &mut Context<'_>) {
        let (keys, now_ms): (LoadedKeys, _) =
            (lack.stubs.keys().cloned().collect(), cx.state.now.mono_ms);
        let load = self.loads.by_keys.entry(Arc::clone(&keys)).or_insert_with(|| {
            let mut awaited = BTreeSet::new();
            for (target, stub) in lack.stubs.into_values() {
                let op = cx.state.next_op();
                awaited.insert(op);
                cx.shared.loads.insert(op, (self.place, Arc::clone(&keys), target.clone()));
                let wanted = Box::new((target, stub, now_ms + QUEUED_MS_MAX));
                cx.state.tasks.push_back(Task::Fetch(op, cx.state.own(), wanted));
            }
            Load { awaited, began_mono_ms: now_ms, ..Load::default() }
        });
        load.kept.extend(lack.kept);
        load.is_for_sweep |= lack.is_for_sweep;
        load.waiters.extend(lack.waiter.map(|waiter| (now_ms + ATTEMPT_MS, waiter)));
        cx.tick(self.place);
    }

    /// Handles the end of the operation that has loaded one key.
    pub(super) fn on_elements(
        &mut self,
        op: OpId,
        keys: &LoadedKeys,
        target: &Target,
        whole: Result<Collection, ReplicaError>,
        cx: &mut Context<'_>,
    ) {
        let Some(load) = self.loads.by_keys.get_mut(keys) else { return };
        if !load.awaited.remove(&op) {
            return;
        }
        match whole {
            Ok(mut whole) => {
                if self.lead.is_some() {
                    whole = cx.state.store.large.indexed(&target.data_key, &whole).unwrap_or(whole);
                }
                load.kept.insert(target.shared_key(), whole);
            }
            // The key has changed, or the load has not started in time. The requests ask again.
            Err(ReplicaError::CatchUp) => {}
            Err(_) => load.has_failed = true,
        }
        // A request that has waited before continues on the next tick, so that one turn cannot repeat it without end.
        let is_quick = cx.state.now.mono_ms < load.began_mono_ms + SLOW_MS
            && load.waiters.iter().all(|(_, waiter)| waiter.kept.is_none());
        if load.awaited.is_empty()
            && is_quick
            && !load.is_for_sweep
            && let Some(load) = self.loads.by_keys.remove(keys)
        {
            self.end_load(load, cx);
        }
    }

    /// Continues the requests whose loads have ended, and refuses the attempts that have waited long enough.
    pub(super) fn watch_loads(&mut self, cx: &mut Context<'_>) {
        if self.loads.by_keys.is_empty() {
            return;
        }
        self.keep_ballot_alive(cx);
        let now_ms = cx.state.now.mono_ms;
        for load in self.loads.by_keys.values_mut() {
            let is_late = |(_, waiter): &mut (u64, Waiter)| waiter.is_short_of_time(cx.state);
            for (_, waiter) in load.waiters.extract_if(.., is_late).collect::<Vec<_>>() {
                waiter.reject_as_loading(cx.state);
            }
            let is_running = !load.awaited.is_empty();
            for (_, waiter) in load.waiters.extract_if(.., |it| is_running && it.0 <= now_ms) {
                waiter.refuse(Answer::Refused, cx.state);
            }
        }
        let ended: Vec<_> =
            self.loads.by_keys.extract_if(.., |_, load| load.awaited.is_empty()).collect();
        for (_, load) in ended {
            self.end_load(load, cx);
        }
        cx.tick(self.place);
    }

    fn end_load(&mut self, load: Load, cx: &mut Context<'_>) {
        let kept: Arc<[Collection]> = load.kept.into_values().collect();
        let leads = self.lead.is_some() && !load.has_failed;
        self.wants.sweep |= leads && load.is_for_sweep;
        let (now_ms, timeout_ms) = (cx.state.now.mono_ms, cx.state.options.request_timeout_ms);
        let is_slow = now_ms >= load.began_mono_ms + ATTEMPT_MS;
        if is_slow {
            self.loads.recent_until_mono_ms = now_ms + u64::from(timeout_ms / 4);
        }
        for (_, waiter) in load.waiters.into_iter().rev() {
            let follows_load = waiter.follows_load || is_slow;
            let waiter = Waiter { kept: Some(Arc::clone(&kept)), follows_load, ..waiter };
            match waiter.submission.route {
                Route::Local(_) => self.read_locally(waiter, !load.has_failed, cx),
                Route::Direct | Route::Relayed(_) if leads => self.queue.push_front(waiter),
                Route::Direct | Route::Relayed(_) => waiter.refuse(Answer::Refused, cx.state),
            }
        }
        cx.shared.wake(self.place);
    }
}
