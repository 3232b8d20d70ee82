//! Reads the changes that a watcher asks for from the log, and keeps the watchers that wait for one.

use std::sync::Arc;

use moim_core::clock::Hlc;
use moim_core::object::Object;
use moim_protocol::api::{Failure, Outcome, Queue};
use moim_protocol::consensus::{Answer, Entry, LoggedChange, LoggedKind, Reply};
use moim_protocol::consistent::{Change, ChangeKind, Changes, Watch};
use moim_protocol::rule::Rule;
use moim_state::node_state::NodeState;

use super::group::Group;
use super::log::Log;
use super::requests::Waiter;
use super::shared::Context;

/// One answer takes no further command once it has this many changes or bytes.
const CHANGES_MAX: usize = 1_024;
const BYTES_MAX: usize = 1 << 20;

/// One answer examines no further command once it has examined this many changes. It bounds the length of a turn.
const EXAMINED_MAX: usize = 100_000;

/// The watchers of one group that may wait at its leader.
const WATCHERS_MAX: usize = 10_000;

/// A watcher stops waiting this many milliseconds before its deadline, so that its answer arrives in time.
const RETURN_MS: u64 = 500;

/// Answers a watch from a log whose last entry has this time.
pub(super) fn read(log: &Log, time: Hlc, key: &[u8], watch: Watch, state: &NodeState) -> Answer {
    let after = watch.after.unwrap_or(time);
    if after < log.start() && state.keeps(Rule::ReportedGaps) {
        return Answer::Gap;
    }
    done(changes(log.later_than(after), (after, time), key, watch.is_prefix))
}

fn done(changes: Changes) -> Answer {
    Answer::Done(changes.position, Reply::Outcome(Outcome::Changes(changes)))
}

/// Collects the changes of a key, or of all keys with a prefix, that are later than `after`.
fn changes<'log>(
    entries: impl Iterator<Item = &'log Arc<Entry>>,
    (after, time): (Hlc, Hlc),
    key: &[u8],
    is_prefix: bool,
) -> Changes {
    let (mut changes, mut bytes, mut position) = (Vec::new(), 0, after);
    let later = entries.flat_map(|entry| &entry.changes).filter(|change| change.stamp > after);
    for (examined, logged) in later.enumerate() {
        let is_full =
            changes.len() >= CHANGES_MAX || bytes >= BYTES_MAX || examined >= EXAMINED_MAX;
        if is_full && logged.stamp != position {
            return Changes { changes, position };
        }
        position = logged.stamp;
        let matches = logged.key == key || (is_prefix && logged.key.starts_with(key));
        if matches && !moim_core::hidden::is_unlisted(&logged.key) {
            let change = change(logged);
            bytes += change.key.len();
            bytes += if let ChangeKind::Set(value) = &change.kind { value.len() } else { 0 };
            changes.push(change);
        }
    }
    Changes { changes, position: time.max(after) }
}

pub(super) fn change(logged: &LoggedChange) -> Change {
    let kind = match &logged.kind {
        LoggedKind::String(object) => {
            let object = Object::decode(object.clone()).ok();
            let value = object.and_then(|it| it.versions().first()?.value().cloned());
            ChangeKind::Set(value.unwrap_or_default())
        }
        LoggedKind::Collection => ChangeKind::Collection,
        LoggedKind::Deleted => ChangeKind::Deleted,
        LoggedKind::Expired => ChangeKind::Expired,
    };
    Change { stamp: logged.stamp, key: logged.key.clone(), kind }
}

impl Waiter {
    fn watch(&self) -> Option<(&[u8], Watch)> {
        let request = self.submission.request.as_ref()?;
        Some((&request.key, request.action.watch()?))
    }
}

impl Group {
    /// Lets a watcher wait that has found no change in the applied entries.
    pub(super) fn add_watcher(&mut self, waiter: Waiter, cx: &mut Context<'_>) {
        if self.watchers.len() >= WATCHERS_MAX {
            let failure =
                Failure::Overloaded { queue: Queue::Operations, limit: WATCHERS_MAX as u64 };
            return waiter.refuse(Answer::Rejected(failure), cx.state);
        }
        let wait_ms = waiter.watch().map_or(0, |(_, watch)| watch.bounded_wait_ms());
        let until_ms = cx.state.now.mono_ms + u64::from(wait_ms);
        let until_ms = until_ms.min(waiter.asker.until_mono_ms.saturating_sub(RETURN_MS));
        // The stamp now says how far the log has been searched.
        let mut waiter = Waiter { has_waited: true, ..waiter };
        waiter.submission.stamp = self.hard.applied.time;
        self.watchers.push((until_ms, waiter));
        cx.tick(self.place);
    }

    /// Answers the watchers of an entry that has just been applied.
    pub(super) fn notify_watchers(&mut self, entry: &Arc<Entry>, cx: &mut Context<'_>) {
        for (until_ms, mut waiter) in std::mem::take(&mut self.watchers) {
            let Some((key, watch)) = waiter.watch() else { continue };
            let span = (watch.after.unwrap_or(Hlc::ZERO), entry.state.time);
            let changes = changes(std::iter::once(entry), span, key, watch.is_prefix);
            if changes.changes.is_empty() && changes.position >= entry.state.time {
                waiter.submission.stamp = entry.state.time;
                self.watchers.push((until_ms, waiter));
            } else {
                waiter.answer(done(changes), cx.state);
            }
        }
    }

    /// Queues the watchers that have waited long enough. The round that answers them shows that this owner still leads.
    pub(super) fn end_waits(&mut self, cx: &mut Context<'_>) {
        let (now_ms, is_stopping) = (cx.state.now.mono_ms, cx.state.is_stopping());
        let is_over = |(until_ms, _): &mut (u64, Waiter)| *until_ms <= now_ms || is_stopping;
        for (_, waiter) in self.watchers.extract_if(.., is_over).collect::<Vec<_>>() {
            if self.lead.is_some() {
                self.queue.push_back(waiter);
                cx.shared.wake(self.place);
            } else {
                let searched = waiter.submission.stamp;
                let after = waiter.watch().and_then(|(_, watch)| watch.after);
                let position = after.map_or(searched, |after| after.max(searched));
                waiter.answer(done(Changes { changes: Vec::new(), position }), cx.state);
            }
        }
        if !self.watchers.is_empty() {
            cx.tick(self.place);
        }
    }
}
