//! Tracks how far the transfers of each key have come, across their attempts. An attempt makes progress only when it
//! gets further than all earlier ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_protocol::status::{TransferReason, TransferView};

/// A failed transfer is forgotten if nothing has asked for it for this many milliseconds. Repair asks more often.
const RETRIED_MS: u64 = 45_000;

/// The source of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Disk,
    Peer,
    /// A peer that supplies the remote queue of the key.
    Remote,
}

/// The transfers that have begun and have not succeeded yet.
#[derive(Debug, Default)]
pub(super) struct Progress(BTreeMap<(Bytes, Source), Attempts>);

#[derive(Debug)]
struct Attempts {
    began_mono_ms: u64,
    moved_mono_ms: u64,
    /// When the last attempt failed, or `None` while one is running.
    failed_mono_ms: Option<u64>,
    /// The most elements that an attempt has had.
    furthest: u64,
}

impl Progress {
    /// Records that the running attempt has this many elements.
    pub(super) fn note(&mut self, key: &Bytes, source: Source, elements: u64, now_ms: u64) {
        let first = Attempts {
            began_mono_ms: now_ms,
            moved_mono_ms: now_ms,
            failed_mono_ms: None,
            furthest: 0,
        };
        let attempts = self.0.entry((key.clone(), source)).or_insert(first);
        attempts.failed_mono_ms = None;
        if elements > attempts.furthest {
            (attempts.furthest, attempts.moved_mono_ms) = (elements, now_ms);
        }
    }

    /// Returns the most elements that a transfer from this source has had.
    pub(super) fn furthest(&self, key: &Bytes, source: Source) -> u64 {
        self.0.get(&(key.clone(), source)).map_or(0, |it| it.furthest)
    }

    pub(super) fn fail(&mut self, key: &Bytes, source: Source, now_ms: u64) {
        if let Some(attempts) = self.0.get_mut(&(key.clone(), source)) {
            attempts.failed_mono_ms = Some(now_ms);
        }
    }

    pub(super) fn succeed(&mut self, key: &Bytes, source: Source) {
        self.0.remove(&(key.clone(), source));
    }

    /// Forgets the failed transfers that nothing has asked for again.
    pub(super) fn forget_abandoned(&mut self, now_ms: u64) {
        self.0.retain(|_, it| it.failed_mono_ms.is_none_or(|at| now_ms < at + RETRIED_MS));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Describes all transfers as one, which is as idle as the most idle of them.
    pub(super) fn view(&self) -> Option<TransferView> {
        let times = self.0.values().map(|it| (it.began_mono_ms, it.moved_mono_ms));
        TransferView::of_many(TransferReason::Collections, self.0.len() as u64, times)
    }
}

#[cfg(test)]
mod tests {
    use moim_protocol::status::STALLED_MS;

    use super::*;

    #[test]
    fn attempts_that_repeat_earlier_work_are_reported_as_stalled() {
        let (mut progress, key) = (Progress::default(), Bytes::from("key"));
        for now_ms in (0..=STALLED_MS).step_by(10_000) {
            progress.forget_abandoned(now_ms);
            (0..100).for_each(|elements| progress.note(&key, Source::Peer, elements, now_ms));
            progress.fail(&key, Source::Peer, now_ms);
        }
        assert!(progress.view().unwrap().is_stalled(STALLED_MS));
        progress.note(&key, Source::Peer, 100, STALLED_MS);
        assert!(!progress.view().unwrap().is_stalled(STALLED_MS));
        progress.succeed(&key, Source::Peer);
        assert_eq!(progress.view(), None);
    }

    #[test]
    fn a_failed_transfer_that_nothing_asks_for_is_forgotten_before_it_counts_as_stalled() {
        let (mut progress, key) = (Progress::default(), Bytes::from("key"));
        progress.note(&key, Source::Disk, 5, 0);
        progress.fail(&key, Source::Disk, 0);
        progress.forget_abandoned(STALLED_MS - 1);
        assert_eq!(progress.view(), None);
    }
}
