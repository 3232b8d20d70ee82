//! Records which keys appear, vanish or change their type while a listing runs. Nothing is recorded at other times.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::object::{Collection, Header};
use moim_protocol::keyspace;

/// The most memory for the changes of one namespace, in bytes. The running listings lose them beyond that.
pub const CHANGES_BYTES_MAX: usize = 32 << 20;

/// The memory of a recorded key, apart from its name.
const ENTRY_BYTES: usize = 64;

/// [`KeyChanges::wall_ms`] is at most this many milliseconds old.
const CLOCK_AGE_MS: u64 = 1_000;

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
        if live_kind(old).is_some_and(|kind| Some(kind) == live_kind(new))
            || keyspace::is_unlisted(persisted)
            || !log.prefixes.iter().any(|it| key.starts_with(it))
        {
            return;
        }
        if log.keys.insert(Bytes::copy_from_slice(key), log.next).is_none() {
            log.bytes += ENTRY_BYTES + key.len();
        }
        log.next += 1;
        if log.bytes > CHANGES_BYTES_MAX {
            log.forget_before(log.next);
        }
    }
}

impl ChangeLog {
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
