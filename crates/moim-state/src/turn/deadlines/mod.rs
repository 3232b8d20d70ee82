//! The index of keys by the time at which they or their fields expire.
//!
//! Reads hide expired values, so expiry itself needs no index. Two things do need one: the event `expired`, and the
//! removal of expired fields from a hash. For those, each owner stores a *row* of a deadline and a key in the same batch
//! as the object. When a row is due, the first reachable owner examines the key (`slot/expiry`).
//!
//! A row only says when to look. The quorum read decides whether anything has expired, so an outdated row is harmless.
//! An owner removes a row when it announces the expiry, which makes it announce each expiry once.
//!
//! When `expired` is switched on, a scan adds the rows of the values that are already stored.

mod window;

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::events::{Class, Classes, Notifier};
use moim_core::NamespaceId;
use moim_core::object::{Content, Header, expiry_of};
use moim_protocol::api::{BatchId, Effect, ListedPage, ReadId};
use moim_protocol::keyspace::{self, StoredTrees};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::mutations::Mutation;
use moim_protocol::options::Options;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_storage::{Family, Write};

use super::{Timer, Turn};
use window::Window;

/// The memory for the earliest rows, in bytes. That is about 60,000 rows with short keys.
const WINDOW_BYTES_MAX: usize = 8 << 20;

/// The number of rows that one read from disk returns.
const PAGE_ROWS: usize = 1_024;

/// The most keys that are being examined at once.
const CHECKS_MAX: usize = 256;

/// The pause after a failed check or read, and the longest time between two looks at the wall clock, in milliseconds.
const PAUSE_MS: u64 = 250;

/// The pause between two pages of the scan, in milliseconds.
const SCAN_PAUSE_MS: u64 = 2;

/// A value that arrives more than this many milliseconds after its deadline comes from a repair, and is not announced.
const ARRIVAL_DELAY_MS_MAX: u64 = 1_000;

/// The rows of one node, and the work on them.
#[derive(Debug)]
pub struct Deadlines {
    window: Window,
    /// The due rows whose keys are being examined.
    checking: BTreeSet<Bytes>,
    /// The last row whose check has failed. The rows after it go first, so that failing rows cannot hold them up.
    last_failed: Option<Bytes>,
    scan: Option<Scan>,
    /// When this node began to serve, in Unix milliseconds. Earlier expiries were left to the other owners.
    serving_since_ms: Option<u64>,
    paused_until_mono_ms: u64,
    timer_mono_ms: u64,
}

/// The progress of the scan that adds the rows of older values.
#[derive(Debug, Default)]
struct Scan {
    /// The scan starts when this batch is durable, so that it sees every older value.
    batch: BatchId,
    from: Bytes,
    read: Option<ReadId>,
    next_mono_ms: u64,
}

impl Deadlines {
    pub(super) fn new(stored: &StoredTrees, options: &Options) -> Self {
        let has_rows = stored.has_deadlines() && !options.has_bug(Mutation::DeadlinesLost);
        Self {
            window: Window::new(has_rows, WINDOW_BYTES_MAX),
            checking: BTreeSet::new(),
            last_failed: None,
            scan: stored.lacks_deadlines.then(Scan::default),
            serving_since_ms: None,
            paused_until_mono_ms: 0,
            timer_mono_ms: 0,
        }
    }

    /// Returns the due rows that there is room to examine.
    fn begin_checks(&mut self, wall_ms: u64) -> Vec<Bytes> {
        let Self { window, checking, last_failed, .. } = self;
        let room = CHECKS_MAX - checking.len();
        let is_due = |row: &&Bytes| keyspace::split_deadline_row(row).0 <= wall_ms;
        let take_after = |start: Option<&Bytes>| -> Vec<Bytes> {
            let due = window.rows_after(start).take_while(is_due);
            due.filter(|row| !checking.contains(*row)).take(room).cloned().collect()
        };
        let mut due = take_after(last_failed.as_ref());
        if due.is_empty() && room > 0 && last_failed.take().is_some() {
            due = take_after(None);
        }
        checking.extend(due.iter().cloned());
        due
    }

    fn fail_check(&mut self, row: Bytes) {
        self.checking.remove(&row);
        self.last_failed = self.last_failed.take().max(Some(row));
    }

    /// Whether this read was started for the rows or for the scan.
    pub fn awaits_page(&self, id: ReadId) -> bool {
        self.window.awaits(id) || self.scan.as_ref().is_some_and(|scan| scan.read == Some(id))
    }
}

/// The time at which the last value of a key expires, in Unix milliseconds.
#[inline]
pub fn key_deadline_ms(header: &Header) -> Option<u64> {
    if let Header::Collection(collection) = header {
        return Some(collection.expires_ms()).filter(|&it| it != 0 && it != u64::MAX);
    }
    if matches!(header, Header::Lww(version) if version.expires_ms == 0) {
        return None;
    }
    let values = header.version_headers().filter(|version| version.content != Content::Deleted);
    let latest = values
        .map(|version| if version.expires_ms == 0 { u64::MAX } else { version.expires_ms })
        .max();
    latest.filter(|&deadline_ms| deadline_ms != u64::MAX)
}

/// The time at which the first field of a hash expires, in Unix milliseconds.
#[inline]
pub fn field_deadline_ms(header: &Header) -> Option<u64> {
    match header {
        Header::Collection(collection) => collection.next_field_deadline_ms(),
        Header::Lww(_) | Header::Siblings(_) => None,
    }
}

#[inline]
fn announces_expiry(classes: Classes) -> bool {
    classes.has(Class::Expired) && classes.is_active()
}

/// Keyspace notifications.
impl Turn {
    #[inline]
    pub(super) fn events_of(&self, namespace: NamespaceId) -> Classes {
        self.placement.record().map(|record| record.events_of(namespace)).unwrap_or_default()
    }

    /// Whether a namespace publishes `expired` events.
    pub(super) fn announces_expiry_in(&self, namespace: NamespaceId) -> bool {
        announces_expiry(self.events_of(namespace))
    }

    /// The maker of a namespace's keyspace notifications, unless they are off.
    #[inline]
    pub fn notifier(&self, namespace: NamespaceId) -> Option<Notifier> {
        let classes = Some(self.events_of(namespace)).filter(|classes| classes.is_active())?;
        Some(Notifier { classes, database: self.placement.policy(namespace)?.name.clone() })
    }

    /// Publishes `expired` for a key whose value has expired at this time, unless this node has done so already.
    pub fn announce_expiry(&mut self, target: &Target, deadline_ms: u64) {
        let row = keyspace::deadline_row(deadline_ms, &target.data_key);
        let is_own =
            self.deadlines.serving_since_ms.is_some_and(|since_ms| since_ms <= deadline_ms);
        if is_own
            && self.deadlines.window.has(&row) == Some(true)
            && let Some(notifier) = self.notifier(target.namespace)
        {
            self.remove_row(row);
            let messages = notifier.messages(Class::Expired, "expired", target.key());
            self.outbox.publish(messages);
        }
    }

    /// Starts the scan if `expired` has been switched on since the record `before`.
    pub fn events_changed(&mut self, before: Option<&ClusterRecord>) {
        let was_on = |id| before.is_some_and(|record| announces_expiry(record.events_at(id)));
        let mut entries = self.placement.record().into_iter().flat_map(|record| &record.events);
        if entries.any(|(&id, &classes)| announces_expiry(classes) && !was_on(id)) {
            let key = Bytes::from_static(keyspace::DEADLINES_INCOMPLETE);
            let batch =
                self.store.write(Write::Put { family: Family::Trees, key, value: Bytes::new() });
            self.deadlines.scan = Some(Scan { batch, ..Scan::default() });
        }
    }
}

/// Keeping the rows.
impl Turn {
    /// Updates the rows of a key whose copy is about to be replaced by `new`.
    #[inline]
    pub fn note_deadlines(&mut self, target: &Target, new: &Header) {
        let announces = announces_expiry(self.events_of(target.namespace));
        if announces || field_deadline_ms(new).is_some() || !self.deadlines.window.is_empty() {
            self.replace_rows(target, new, announces);
        }
    }

    fn replace_rows(&mut self, target: &Target, new: &Header, announces: bool) {
        let deadlines_of = |header: &Header| {
            [field_deadline_ms(header), announces.then(|| key_deadline_ms(header)).flatten()]
        };
        let old = self.store.peek_header(&target.data_key).as_ref().map(deadlines_of);
        let (old, new) = (old.unwrap_or_default(), deadlines_of(new));
        if !self.has_bug(Mutation::ExpiryUnread) {
            for deadline_ms in old.into_iter().filter(|it| !new.contains(it)).flatten() {
                self.remove_row(keyspace::deadline_row(deadline_ms, &target.data_key));
            }
        }
        let oldest_ms = self.now.wall_ms.saturating_sub(ARRIVAL_DELAY_MS_MAX);
        let added = [new[0], new[1].filter(|&deadline_ms| deadline_ms > oldest_ms)];
        for deadline_ms in added.into_iter().filter(|it| !old.contains(it)).flatten() {
            self.add_deadline(target, deadline_ms);
        }
    }

    /// Has an owner examine a key at this Unix millisecond.
    pub fn add_deadline(&mut self, target: &Target, deadline_ms: u64) {
        let row = keyspace::deadline_row(deadline_ms, &target.data_key);
        // A consistent group has its own index.
        if self.placement.repairs(target.place()) && self.deadlines.window.has(&row) != Some(true) {
            self.store.write(Write::Put {
                family: Family::Trees,
                key: row.clone(),
                value: Bytes::new(),
            });
            self.deadlines.window.note(row, true);
        }
    }

    fn remove_row(&mut self, row: Bytes) {
        if self.deadlines.window.has(&row) != Some(false) {
            self.store.write(Write::Delete { family: Family::Trees, key: row.clone() });
            self.deadlines.window.note(row, false);
        }
    }
}

/// Working through the rows.
impl Turn {
    /// Returns the rows whose keys are to be examined now. Each must be passed to [`Self::end_check`].
    pub fn take_due_rows(&mut self) -> Vec<Bytes> {
        let Deadlines { window, scan, serving_since_ms, .. } = &self.deadlines;
        let is_idle = window.is_empty() && scan.is_none() && serving_since_ms.is_some();
        if is_idle || self.admission().is_err() || self.copies.is_rejoining() {
            return Vec::new();
        }
        let (wall_ms, mono_ms) = (self.now.wall_ms, self.now.mono_ms);
        self.deadlines.serving_since_ms.get_or_insert(wall_ms);
        if mono_ms < self.deadlines.paused_until_mono_ms {
            self.wake_for_deadlines(self.deadlines.paused_until_mono_ms);
            return Vec::new();
        }
        self.read_deadline_pages();
        self.deadlines.begin_checks(wall_ms)
    }

    /// Sets the timer for the rows that this turn has added or left. Called when a turn ends.
    pub fn plan_deadlines(&mut self) {
        let Deadlines { window, checking, paused_until_mono_ms, .. } = &self.deadlines;
        let Some(next) = window.rows().find(|row| !checking.contains(*row)) else { return };
        let wait_ms = keyspace::split_deadline_row(next).0.saturating_sub(self.now.wall_ms);
        let wait_ms = if self.admission().is_ok() { wait_ms.clamp(1, PAUSE_MS) } else { PAUSE_MS };
        self.wake_for_deadlines((self.now.mono_ms + wait_ms).max(*paused_until_mono_ms));
    }

    /// Ends the work on a due row. After a failure the row stays, and is taken again after a pause.
    pub fn end_check(&mut self, row: Bytes, has_failed: bool) {
        if has_failed {
            self.deadlines.fail_check(row);
            self.pause_deadlines();
        } else {
            self.deadlines.checking.remove(&row);
            self.remove_row(row);
        }
    }

    fn pause_deadlines(&mut self) {
        self.deadlines.paused_until_mono_ms = self.now.mono_ms + PAUSE_MS;
        self.wake_for_deadlines(self.deadlines.paused_until_mono_ms);
    }

    fn wake_for_deadlines(&mut self, at_mono_ms: u64) {
        let planned = &mut self.deadlines.timer_mono_ms;
        if *planned <= self.now.mono_ms || at_mono_ms < *planned {
            *planned = at_mono_ms;
            self.timers.set(at_mono_ms, Timer::Expiry);
        }
    }

    fn read_deadline_pages(&mut self) {
        let durable = self.durable();
        if let Some(from) = self.deadlines.window.next_chunk(self.store.last_batch(), durable) {
            let (id, to) = (self.store.next_read(), Bytes::from_static(&keyspace::DEADLINES_END));
            self.deadlines.window.note_read(id);
            self.effects.push(Effect::List {
                id,
                family: Family::Trees,
                from,
                to,
                limit: PAGE_ROWS,
            });
        }
        let is_ready = |scan: &&mut Scan| scan.read.is_none() && scan.batch <= durable;
        let Some(scan) = self.deadlines.scan.as_mut().filter(is_ready) else { return };
        if scan.next_mono_ms > self.now.mono_ms {
            let at_mono_ms = scan.next_mono_ms;
            return self.wake_for_deadlines(at_mono_ms);
        }
        let (id, limit) = (self.store.next_read(), self.options.sweep_page_keys);
        let (from, to) = (scan.from.clone(), keyspace::data_end());
        scan.read = Some(id);
        self.effects.push(Effect::List { id, family: Family::Data, from, to, limit });
    }

    /// Handles a page for which `Deadlines::awaits_page` holds.
    pub fn on_deadline_page(&mut self, id: ReadId, page: Option<&ListedPage>) {
        if page.is_none() {
            self.pause_deadlines();
        }
        if self.deadlines.window.awaits(id) {
            return self.deadlines.window.on_page(page);
        }
        let Some(scan) = &mut self.deadlines.scan else { return };
        (scan.read, scan.next_mono_ms) = (None, self.now.mono_ms + SCAN_PAUSE_MS);
        let Some(page) = page else { return };
        if let Some((last, _)) = page.entries.last().filter(|_| page.more) {
            scan.from = keyspace::after(last);
        } else {
            self.deadlines.scan = None;
            let key = Bytes::from_static(keyspace::DEADLINES_INCOMPLETE);
            self.store.write(Write::Delete { family: Family::Trees, key });
        }
        for (key, encoded) in page.entries.iter().filter(|(_, encoded)| expiry_of(encoded) != 0) {
            if let Some(target) = self.placement.target_of(key)
                && announces_expiry(self.events_of(target.namespace))
                && let Ok(stored) = StoredObject::decode(encoded.clone())
                && let Some(deadline_ms) = key_deadline_ms(&stored.header)
                && deadline_ms > self.now.wall_ms
            {
                self.add_deadline(&target, deadline_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_whose_checks_keep_failing_do_not_hold_up_later_rows() {
        let mut deadlines = Deadlines::new(&StoredTrees::default(), &Options::default());
        let rows: Vec<_> =
            (0..3 * CHECKS_MAX as u64).map(|ms| keyspace::deadline_row(ms, b"k")).collect();
        for row in &rows {
            deadlines.window.note(row.clone(), true);
        }
        for expected in rows.chunks(CHECKS_MAX).cycle().take(7) {
            let due = deadlines.begin_checks(1_000_000);
            assert_eq!(due, expected);
            for row in due {
                deadlines.fail_check(row);
            }
        }
    }
}
