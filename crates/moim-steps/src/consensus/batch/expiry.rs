//! Expiry is a write. A key or field that the leader finds expired is deleted by an entry, so no later leader with a
//! slower clock can bring it back.
//!
//! For keys that nobody uses, each group has an index of deadlines among its rows. The entries keep it up to date, and the
//! group's state has a lower bound of its first deadline. A *sweep* reads the index and examines the keys that are due.

use bytes::Bytes;
use moim_commands::Keys;
use moim_commands::events::Class;
use moim_core::object::Header;
use moim_protocol::api::ListedPage;
use moim_protocol::consensus::LoggedKind;
use moim_protocol::keyspace;
use moim_protocol::rule::Rule;
use moim_state::node_state::{field_deadline_ms, key_deadline_ms};
use moim_storage::Family;

use super::Batch;
use crate::consensus::shared::{Context, Read};

/// The most keys that one sweep examines.
const SWEPT_KEYS_MAX: usize = 512;

/// The progress of a batch's sweep.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// Whether an owner's clock says that a key has expired, and the leader's does not.
    pub(super) is_early: bool,
    /// The keys that are due, and the number of them that have been examined.
    pub(super) due: Vec<Bytes>,
    examined: usize,
    /// Whether the index has been read.
    pub(super) has_run: bool,
    /// The first deadline of the keys that the sweep has left.
    pub(super) rest_ms: Option<u64>,
}

/// The first time at which a key or one of its fields expires, in Unix milliseconds.
pub(super) fn deadline_ms(header: &Header) -> Option<u64> {
    key_deadline_ms(header).into_iter().chain(field_deadline_ms(header)).min()
}

impl Batch {
    pub(super) fn begin_sweep(&mut self, cx: &mut Context<'_>) {
        if !(1..=self.now_ms()).contains(&self.base.next_deadline_ms) {
            self.sweep.is_early = true;
            return;
        }
        let (from, to) = keyspace::group_deadlines(self.place, self.base.next_deadline_ms);
        let read = Read::Deadlines(self.place, self.number);
        cx.shared.list(read, Family::Data, from, to, SWEPT_KEYS_MAX, cx.state);
        self.awaited += 1;
    }

    /// Takes the first rows of the index, and starts to load the keys that are due.
    pub(in crate::consensus) fn on_deadlines(
        &mut self,
        page: Option<ListedPage>,
        cx: &mut Context<'_>,
    ) {
        self.awaited -= 1;
        let Some(page) = page else { return };
        let mut rest_ms = None;
        for (deadline_ms, key) in
            page.entries.iter().filter_map(|(row, _)| keyspace::split_group_deadline(row))
        {
            if deadline_ms > self.now_ms() {
                rest_ms = Some(deadline_ms);
                break;
            }
            rest_ms = page.more.then_some(deadline_ms);
            self.want(&key, cx);
            self.sweep.due.push(key);
        }
        (self.sweep.rest_ms, self.sweep.has_run, self.needs_entry) = (rest_ms, true, true);
    }

    /// Examines the keys that are due. A hash whose elements have to be loaded is left to a later sweep.
    pub(super) fn sweep_keys(&mut self, cx: &mut Context<'_>) {
        while let Some(key) = self.sweep.due.get(self.sweep.examined).cloned() {
            if !self.expire(&key, cx) {
                self.lack.is_for_sweep = true;
                self.leave_to_load(None, cx.state);
            }
            self.sweep.examined += 1;
        }
    }

    /// Prepares a loaded key for a command. Returns false if the command must wait for its elements.
    pub(super) fn expire_for_command(&mut self, key: &Bytes, cx: &mut Context<'_>) -> bool {
        !cx.state.keeps(Rule::ExpiryIsWritten) || self.expire(key, cx)
    }

    /// Deletes a key or its fields if they have expired. Returns false if its elements have to be loaded first.
    fn expire(&mut self, key: &Bytes, cx: &mut Context<'_>) -> bool {
        let now_ms = self.now_ms();
        let Some(header) = self.keys.get(key).and_then(|slot| slot.header()) else { return true };
        // A wide step may still move the deadline of a locked key.
        if deadline_ms(header).is_none_or(|it| it > now_ms)
            || self.locked_near(key, cx.state).contains(key)
        {
            return true;
        }
        if key_deadline_ms(header).is_some_and(|deadline_ms| deadline_ms <= now_ms) {
            let stamp = self.stamp(cx.state);
            self.change(key, stamp, None, LoggedKind::Expired);
            if let Some(notifier) = cx.state.notifier(self.place.namespace) {
                self.messages.extend(notifier.messages(Class::Expired, "expired", key));
            }
        } else if field_deadline_ms(header).is_some_and(|deadline_ms| deadline_ms <= now_ms) {
            if self.want_elements(key, cx.state) {
                return false;
            }
            let held = self.held(key, &mut 0, cx.state);
            let mut keys: Keys = self.new_keys(key, u64::MAX, cx.state);
            keys.load(key.clone(), held);
            keys.begin(now_ms);
            keys.remove_expired_fields(key);
            let messages = keys.take_publications();
            if keys.end().is_ok() {
                cx.shared.spend(keys.spent_ns());
                self.messages.extend(messages);
                self.record(keys.into_edits().collect(), cx.state);
            }
        }
        true
    }
}
