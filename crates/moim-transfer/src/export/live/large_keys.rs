//! Spaces out the copies of large keys. Each change copies the whole key, which would keep both servers busy.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use moim_api::record::Bytes;

/// A key with a larger value waits between its copies.
pub(super) const LARGE_BYTES: usize = 256 << 10;

/// The pause lasts this many times as long as the last copy.
const PAUSE_FACTOR: u32 = 5;

/// The large keys that were copied recently.
#[derive(Debug, Default)]
pub(super) struct LargeKeys {
    /// The end of each key's pause, and whether the key has changed since its copy.
    paused: BTreeMap<Bytes, (Instant, bool)>,
    is_cut_over: bool,
}

impl LargeKeys {
    pub(super) fn note_copied(&mut self, keys: Vec<Bytes>, took: Duration) {
        let until = Instant::now() + PAUSE_FACTOR * took;
        self.paused.extend(keys.into_iter().map(|key| (key, (until, false))));
    }

    /// Whether a changed key may be copied now. Otherwise [`Self::take_due`] returns it later.
    pub(super) fn may_copy(&mut self, key: &[u8]) -> bool {
        self.is_cut_over || self.paused.get_mut(key).map(|it| it.1 = true).is_none()
    }

    /// Returns the changed keys whose pauses have ended.
    pub(super) fn take_due(&mut self) -> Vec<Bytes> {
        let (now, is_cut_over) = (Instant::now(), self.is_cut_over);
        let ended = self.paused.extract_if(.., |_, (until, _)| is_cut_over || *until <= now);
        ended.filter(|(_, (_, has_changed))| *has_changed).map(|(key, _)| key).collect()
    }

    /// Ends all pauses, because the cut-over needs every change.
    pub(super) fn stop_pausing(&mut self) {
        self.is_cut_over = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_a_large_key_waits_until_the_cut_over() {
        let mut keys = LargeKeys::default();
        keys.note_copied(vec!["changed".into(), "same".into()], Duration::from_hours(1));
        assert!(keys.may_copy(b"small") && !keys.may_copy(b"changed"));
        assert!(keys.take_due().is_empty());
        keys.stop_pausing();
        assert_eq!(keys.take_due(), ["changed"]);
    }
}
