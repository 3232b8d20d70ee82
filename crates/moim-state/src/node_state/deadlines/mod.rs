//! The index of keys by the time at which they or their fields expire.
//!
//! Reads hide expired values, so expiry itself needs no index. Two things do need one: the event `expired`, and the
//! removal of expired fields from a hash. For those, each owner stores a *row* of a deadline and a key in the same batch
//! as the object. When a row is due, the first reachable owner examines the key
//! (`executor/expiry`).
//!
//! A row only says when to look. The quorum read decides whether anything has expired, so an outdated row is harmless.
//! An owner removes a row when it announces the expiry, which makes it announce each expiry once. The other
//! owners keep their rows until they hear of that (`announced`).
//!
//! When `expired` is switched on, a scan adds the rows of the values that are already stored.

mod announced;
mod deferred;
mod window;

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::events::{Class, Classes, Notifier};
use moim_core::object::{Content, Header};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{BatchId, Effect, ListedPage, Now, ReadId};
use moim_protocol::keyspace::{self, StoredTrees};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Conflict;
use moim_protocol::options::Options;
use moim_protocol::rule::Safeguard;
use moim_protocol::summary::{Summary, SummaryRead};
use moim_protocol::target::Target;
use moim_storage::{Family, Write};

use super::{NodeState, Timer};
use crate::rate_limiter::Grant;
use announced::{Announced, RECENT_MS};
use window::Window;

/// The memory for the earliest rows, in bytes. That is about 60,000 rows with short keys.
const WINDOW_BYTES_MAX: usize = 8 << 20;

/// The number of rows that one read from disk returns.
const PAGE_ROWS: usize = 1_024;

/// The most keys that are being examined at once.
const CHECKS_MAX: usize = 256;

/// The pause after a failed check or read, in milliseconds. It is also the interval between two passes
/// over the due rows, and the longest time between two looks at the wall clock.
const PAUSE_MS: u64 = 250;

/// The pause between two pages of the scan, in milliseconds.
const SCAN_PAUSE_MS: u64 = 2;

/// Unless the owners share their expiries, a value that arrives more than this many milliseconds after its deadline
/// counts as a repair, and is not announced.
const ARRIVAL_DELAY_MS_MAX: u64 = 1_000;

/// Expiries from before a node's start wait for this many milliseconds, so that subscribers can
/// connect again.
const SUBSCRIBERS_MS: u64 = 5_000;

/// The longest time for which a due row delays the reclaiming of expired values, in milliseconds.
const RECLAIM_DELAY_MS_MAX: u64 = 600_000;

/// The result of reading the key of a due row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// The read has failed.
    Failed,
    /// The key has a value.
    Exists,
    /// The key has no value.
    Missing,
}

/// A node's duty for a due row.
enum Duty {
    Examine(Target),
    /// The row stays for the next pass.
    Keep,
    Drop,
}

/// The rows of one node, and the work on them.
#[derive(Debug)]
pub struct Deadlines {
    window: Window,
    /// The due rows whose keys are being examined.
    checking: BTreeSet<Bytes>,
    /// The last row of the current pass. The rows after it go first, so that failing and waiting rows
    /// cannot hold them up.
    cursor: Option<Bytes>,
    next_pass_mono_ms: u64,
    scan: Option<Scan>,
    announced: Announced,
    deferred: deferred::Deferred,
    /// When this node began to serve.
    serving_since: Option<Now>,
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
            cursor: None,
            next_pass_mono_ms: 0,
            scan: stored.lacks_deadlines.then(Scan::default),
            announced: Announced::default(),
            deferred: deferred::Deferred::default(),
            serving_since: None,
            paused_until_mono_ms: 0,
            timer_mono_ms: 0,
        }
    }

    /// Returns the due rows that there is room to examine.
    fn next_due(&mut self, now: Now) -> Vec<Bytes> {
        let Self { window, checking, cursor, next_pass_mono_ms, .. } = self;
        let room = CHECKS_MAX - checking.len();
        let is_due = |row: &&Bytes| keyspace::split_deadline_row(row).0 <= now.wall_ms;
        let take_after = |start: Option<&Bytes>| -> Vec<Bytes> {
            let due = window.rows_after(start).take_while(is_due);
            due.filter(|row| !checking.contains(*row)).take(room).cloned().collect()
        };
        let mut due = take_after(cursor.as_ref());
        if due.len() < room && *next_pass_mono_ms <= now.mono_ms && cursor.take().is_some() {
            *next_pass_mono_ms = now.mono_ms + PAUSE_MS;
            due = take_after(None);
        }
        if let Some(last) = due.last() {
            *cursor = Some(last.clone());
        }
        due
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
impl NodeState {
    #[inline]
    pub(super) fn events_of(&self, namespace: NamespaceId) -> Classes {
        self.placement.record().map_or_default(|record| record.events_of(namespace))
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

    /// Publishes `expired` for a key whose value has expired at this time, unless an owner is known
    /// to have done so.
    pub fn announce_expiry(&mut self, target: &Target, deadline_ms: u64) {
        let Some(notifier) = self.notifier(target.namespace) else { return };
        let row = keyspace::deadline_row(deadline_ms, &target.data_key);
        if self.is_unannounced(&row, target, deadline_ms) && !self.defers_expiry(&row, target) {
            self.end_row(row, target);
            self.outbox.publish(notifier.messages(Class::Expired, "expired", target.key()));
        }
    }

    fn is_unannounced(&self, row: &Bytes, target: &Target, deadline_ms: u64) -> bool {
        let Deadlines { window, announced, serving_since, .. } = &self.deadlines;
        if !self.shares_expiries(target.namespace) {
            // Expiries from before the start were left to the other owners.
            let was_serving = serving_since.is_some_and(|since| since.wall_ms <= deadline_ms);
            return window.has(row) == Some(true)
                && (was_serving || self.other_owners(target).is_empty());
        }
        window.has(row) != Some(false)
            && !announced.remembers(row)
            && (announced.is_asked(row) || !self.was_handled_unheard(target, deadline_ms))
    }

    fn other_owners(&self, target: &Target) -> Vec<NodeId> {
        let owners = self.placement.owners_of(target);
        owners.iter().copied().filter(|&owner| owner != self.own()).collect()
    }

    /// Whether the expiry of this copy may still have to be announced. That needs its header.
    pub fn awaits_announcement(&self, target: &Target, held: &Header) -> bool {
        let has_row = |deadline_ms| {
            let row = keyspace::deadline_row(deadline_ms, &target.data_key);
            deadline_ms <= self.now.wall_ms && self.deadlines.window.has(&row) != Some(false)
        };
        self.announces_expiry_in(target.namespace)
            && key_deadline_ms(held).is_some_and(has_row)
            && self.keeps(Safeguard::KeptExpiries)
    }

    /// The time up to which the engine may reclaim expired values, in Unix milliseconds.
    ///
    /// A reclaimed sibling leaves no header with its deadline, so its expiry could not be announced.
    /// If any namespace announces such expiries, the time therefore stops at the first row.
    pub fn reclaim_time_ms(&self) -> u64 {
        let passed_ms = self.passed_ms();
        let Deadlines { window, serving_since, .. } = &self.deadlines;
        let Some(first) = window.start() else { return passed_ms };
        let has_siblings =
            |id| self.placement.policy(id).is_some_and(|it| it.conflict == Conflict::Siblings);
        let mut entries = self.record().into_iter().flat_map(|record| &record.events);
        if !entries.any(|(&id, &classes)| announces_expiry(classes) && has_siblings(id))
            || !self.keeps(Safeguard::KeptExpiries)
        {
            return passed_ms;
        }
        let mut first_ms = keyspace::split_deadline_row(first).0;
        if serving_since.is_some_and(|it| it.mono_ms + RECLAIM_DELAY_MS_MAX <= self.now.mono_ms) {
            first_ms = first_ms.max(passed_ms.saturating_sub(RECLAIM_DELAY_MS_MAX));
        }
        passed_ms.min(first_ms)
    }

    /// Whether an expiry from before this node's start must wait for subscribers to connect again.
    pub fn awaits_subscribers(&self, namespace: NamespaceId, deadline_ms: u64) -> bool {
        let is_early = |since: Now| {
            deadline_ms < since.wall_ms && self.now.mono_ms < since.mono_ms + SUBSCRIBERS_MS
        };
        self.deadlines.serving_since.is_none_or(is_early) && self.announces_expiry_in(namespace)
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
impl NodeState {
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
        let delay_ms_max =
            if self.shares_expiries(target.namespace) { RECENT_MS } else { ARRIVAL_DELAY_MS_MAX };
        let oldest_ms = self.now.wall_ms.saturating_sub(delay_ms_max);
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

    /// Removes a row that this node has handled.
    fn end_row(&mut self, row: Bytes, target: &Target) {
        if self.shares_expiries(target.namespace) {
            self.share_handled(&row, target);
        }
        self.remove_row(row);
    }

    fn remove_row(&mut self, row: Bytes) {
        self.deadlines.announced.forget(&row);
        if self.deadlines.window.has(&row) != Some(false) {
            self.store.write(Write::Delete { family: Family::Trees, key: row.clone() });
            self.deadlines.window.note(row, false);
        }
    }
}

/// Working through the rows.
impl NodeState {
    /// Returns the rows whose keys this node must examine now. Each must be passed to
    /// [`Self::end_check`].
    pub fn take_due_rows(&mut self) -> Vec<(Bytes, Target)> {
        self.share_expiries();
        self.announce_deferred();
        let Deadlines { window, scan, serving_since, .. } = &self.deadlines;
        let is_idle = window.is_empty() && scan.is_none() && serving_since.is_some();
        let is_starting = self.completeness.is_rejoining() || self.lacks_time();
        if is_idle || self.admission().is_err() || is_starting {
            return Vec::new();
        }
        self.deadlines.serving_since.get_or_insert(self.now);
        if self.now.mono_ms < self.deadlines.paused_until_mono_ms {
            self.wake_for_deadlines(self.deadlines.paused_until_mono_ms);
            return Vec::new();
        }
        self.read_deadline_pages();
        let mut checks = Vec::new();
        for row in self.deadlines.next_due(self.now) {
            match self.duty_for(&row) {
                Duty::Examine(target) => {
                    self.deadlines.checking.insert(row.clone());
                    checks.push((row, target));
                }
                Duty::Keep => {}
                Duty::Drop => self.remove_row(row),
            }
        }
        checks
    }

    fn duty_for(&mut self, row: &Bytes) -> Duty {
        let (deadline_ms, data_key) = keyspace::split_deadline_row(row);
        let Some(target) = self.placement.target_of(&data_key) else { return Duty::Drop };
        let examiner = self.deadline_examiner(&self.placement.examiners(&target));
        let is_examiner =
            examiner == Some(self.own()) || self.has_bug(Mutation::ExpiryByEveryOwner);
        if self.shares_expiries(target.namespace) {
            let others = self.other_owners(&target);
            let is_asked = self.deadlines.announced.is_asked(row);
            if !self.placement.repairs(target.place())
                || self.deadlines.announced.remembers(row)
                || (!is_asked && self.was_handled_unheard(&target, deadline_ms))
            {
                return Duty::Drop;
            }
            if !is_asked && self.awaits_expiry_report(&others) {
                return Duty::Keep;
            }
            if !is_asked && !is_examiner {
                if let Some(examiner) = examiner {
                    self.leave_row_to(examiner, row);
                }
                return Duty::Keep;
            }
        } else if !is_examiner {
            return Duty::Drop;
        }
        if self.awaits_subscribers(target.namespace, deadline_ms) {
            return Duty::Keep;
        }
        Duty::Examine(target)
    }

    /// Sets the timer for the rows that this turn has added or left. Called when a turn ends.
    pub fn plan_deadlines(&mut self) {
        let Deadlines { window, checking, cursor, paused_until_mono_ms, .. } = &self.deadlines;
        if window.rows_after(None).next().is_none() {
            return;
        }
        let next = window.rows_after(cursor.as_ref()).find(|row| !checking.contains(*row));
        let next_ms = next.map_or(u64::MAX, |row| keyspace::split_deadline_row(row).0);
        let wait_ms = next_ms.saturating_sub(self.now.wall_ms);
        let wait_ms = if self.admission().is_ok() { wait_ms.clamp(1, PAUSE_MS) } else { PAUSE_MS };
        self.wake_for_deadlines((self.now.mono_ms + wait_ms).max(*paused_until_mono_ms));
    }

    /// Ends the work on a due row. After a failure the row stays, and is taken again after a pause.
    pub fn end_check(&mut self, row: Bytes, result: CheckResult) {
        self.deadlines.checking.remove(&row);
        if result == CheckResult::Failed {
            return self.pause_deadlines();
        }
        let (deadline_ms, data_key) = keyspace::split_deadline_row(&row);
        match self.placement.target_of(&data_key) {
            None => self.remove_row(row),
            Some(target)
                if result == CheckResult::Exists && self.is_due_later(&target, deadline_ms) => {}
            Some(target)
                if result == CheckResult::Exists && self.may_be_deferred(&row, &target) => {}
            Some(target) => self.end_row(row, &target),
        }
    }

    /// Whether a key that still exists may have been read by a leader whose clock is behind.
    fn is_due_later(&self, target: &Target, deadline_ms: u64) -> bool {
        let held = self.store.peek_header(&target.data_key);
        self.announces_expiry_in(target.namespace)
            && self.now.wall_ms < deadline_ms.saturating_add(2 * self.options.max_clock_skew_ms)
            && held.as_ref().is_none_or(|it| key_deadline_ms(it) == Some(deadline_ms))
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
        let read = SummaryRead::new(
            (scan.from.clone(), keyspace::data_end()),
            self.options.sweep_page_keys,
        );
        let grant = self.pay_for_scans();
        let id = (grant == Grant::Go).then(|| self.read_summaries(read));
        let Some(scan) = &mut self.deadlines.scan else { return };
        scan.read = id;
        if let Grant::Wait(wait_ms) = grant {
            let at_mono_ms = self.now.mono_ms + u64::from(wait_ms);
            scan.next_mono_ms = at_mono_ms;
            self.wake_for_deadlines(at_mono_ms);
        }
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
        self.note_scanned(page.read_bytes);
        for (key, encoded) in &page.entries {
            if let Some(target) = self.placement.target_of(key)
                && announces_expiry(self.events_of(target.namespace))
                && let Ok(summary) = Summary::decode(encoded.clone())
                && let Some(deadline_ms) = summary.deadline_ms()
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
    fn rows_that_stay_do_not_hold_up_later_rows() {
        let mut deadlines = Deadlines::new(&StoredTrees::default(), &Options::default());
        let rows: Vec<_> =
            (0..3 * CHECKS_MAX as u64).map(|ms| keyspace::deadline_row(ms, b"k")).collect();
        for row in &rows {
            deadlines.window.note(row.clone(), true);
        }
        for (pass, expected) in (1..).zip(rows.chunks(CHECKS_MAX).cycle().take(7)) {
            let now = Now { mono_ms: pass * PAUSE_MS, wall_ms: 1_000_000 };
            assert_eq!(deadlines.next_due(now), expected);
        }
    }
}
