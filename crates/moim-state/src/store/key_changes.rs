//! Records which keys appear, vanish, expire or change their type while a listing runs. Nothing is recorded at other times.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::object::{Collection, Header};
use moim_protocol::keyspace;
use moim_protocol::summary::Summary;

/// The most memory for the changes of one namespace, in bytes. The running listings lose them beyond that.
pub const CHANGES_BYTES_MAX: usize = 32 << 20;

/// The memory of a recorded key, apart from its name.
const ENTRY_BYTES: usize = 64;

/// [`KeyChanges::wall_ms`] is at most this many milliseconds old.
const CLOCK_AGE_MS: u64 = 1_000;

/// A deadline is recorded if it is at most this many milliseconds away. That is twice a listing's longest wait for its turn.
const DEADLINE_MS_MAX: u64 = 60_000;

/// The changes of the namespaces that are being listed.
#[derive(Debug, Default)]
pub struct KeyChanges {
    pub by_namespace: BTreeMap<NamespaceId, ChangeLog>,
    /// The time of the last turn, in Unix milliseconds.
    pub wall_ms: u64,
}

/// The changes of one namespace.
#[derive(Debug, Default)]
pub struct ChangeLog {
    /// Only the keys with one of these prefixes are recorded.
    pub prefixes: Vec<Bytes>,
    /// The position of the next change.
    pub next: u64,
    /// The changes before this position are forgotten.
    first: u64,
    /// Each key with the position of its last change.
    keys: BTreeMap<Bytes, u64>,
    /// The near deadlines of the listed and the written keys. An expiry is no write, so it would otherwise be missed.
    deadlines: BTreeSet<(u64, Bytes)>,
    bytes: usize,
}

impl KeyChanges {
    /// Records the write of a persisted key, unless it certainly leaves a listing as it is. `old` is `None` if unknown.
    #[inline]
    pub(super) fn note(&mut self, key: &[u8], old: Option<&Header>, new: Option<&Header>) {
        if !self.by_namespace.is_empty() {
            self.record(key, old, new);
        }
    }

    #[cold]
    fn record(&mut self, persisted: &[u8], old: Option<&Header>, new: Option<&Header>) {
        let Some((place, _, key)) = keyspace::place_of(persisted) else { return };
        let Some(log) = self.by_namespace.get_mut(&place.namespace) else { return };
        let wall_ms = self.wall_ms + CLOCK_AGE_MS;
        // The inner `None` stands for a string.
        let live_kind = |header: Option<&Header>| {
            let header = header.filter(|it| it.created_ms(wall_ms).is_some())?;
            Some(
                header.collection(wall_ms).filter(|it| !it.is_counter()).and_then(Collection::kind),
            )
        };
        if keyspace::is_unlisted(persisted) || !log.covers(key) {
            return;
        }
        if let Some(new) = new {
            log.note_deadline(key, Summary::of(new, 0).end_ms(), self.wall_ms);
        }
        if live_kind(old).is_none_or(|kind| Some(kind) != live_kind(new)) {
            log.add(Bytes::copy_from_slice(key));
        }
    }

    /// Records the deadline of a live key that this node has listed.
    pub fn note_listed(&mut self, namespace: NamespaceId, key: &[u8], summary: &Summary) {
        if let Some(log) = self.by_namespace.get_mut(&namespace)
            && log.covers(key)
        {
            log.note_deadline(key, summary.end_ms(), self.wall_ms);
        }
    }
}

impl ChangeLog {
    fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|it| key.starts_with(it))
    }

    fn add(&mut self, key: Bytes) {
        let bytes = ENTRY_BYTES + key.len();
        let is_new = self.keys.insert(key, self.next).is_none();
        self.next += 1;
        if is_new {
            self.grow(bytes);
        }
    }

    fn note_deadline(&mut self, key: &[u8], end_ms: Option<u64>, wall_ms: u64) {
        if let Some(end_ms) = end_ms
            && end_ms <= wall_ms + DEADLINE_MS_MAX
            && self.deadlines.insert((end_ms, Bytes::copy_from_slice(key)))
        {
            self.grow(ENTRY_BYTES + key.len());
        }
    }

    /// Above the limit, the log forgets everything, and so fails the running listings.
    fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes > CHANGES_BYTES_MAX {
            let (prefixes, next) = (std::mem::take(&mut self.prefixes), self.next + 1);
            *self = Self { prefixes, next, first: next, ..Self::default() };
        }
    }

    /// Records a change for each key whose deadline has passed.
    pub fn expire(&mut self, wall_ms: u64) {
        while self.deadlines.first().is_some_and(|it| it.0 <= wall_ms)
            && let Some((_, key)) = self.deadlines.pop_first()
        {
            self.bytes -= ENTRY_BYTES + key.len();
            self.add(key);
        }
    }

    /// The keys with a prefix that may expire by this time.
    pub fn expiring(&self, wall_ms: u64, prefix: &[u8]) -> impl Iterator<Item = Bytes> {
        let soon = self.deadlines.iter().take_while(move |it| it.0 <= wall_ms);
        soon.filter(move |it| it.1.starts_with(prefix)).map(|it| it.1.clone())
    }

    /// The keys with a prefix that have changed at this position or later. Returns `None` if some are forgotten.
    pub fn since(&self, position: u64, prefix: &Bytes) -> Option<Vec<Bytes>> {
        let keys = self.keys.range(prefix.clone()..).take_while(|it| it.0.starts_with(prefix));
        let changed = keys.filter(|it| *it.1 >= position).map(|it| it.0.clone());
        (position >= self.first).then(|| changed.collect())
    }

    pub fn forget_before(&mut self, position: u64) {
        if position > self.first {
            self.first = position;
            let forgotten = self.keys.extract_if(.., |_, at| *at < position);
            self.bytes -= forgotten.map(|(key, _)| ENTRY_BYTES + key.len()).sum::<usize>();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_as_changed_once_its_deadline_has_passed() {
        let (mut log, all) = (ChangeLog::default(), Bytes::new());
        log.note_deadline(b"soon", Some(1_500), 1_000);
        log.note_deadline(b"late", Some(1_001 + DEADLINE_MS_MAX), 1_000);
        log.note_deadline(b"never", None, 1_000);
        log.expire(1_499);
        assert_eq!(log.since(0, &all), Some(Vec::new()));
        log.expire(u64::MAX);
        assert_eq!(log.since(0, &all), Some(vec!["soon".into()]));
        log.forget_before(log.next);
        assert_eq!(log.bytes, 0);
    }
}
