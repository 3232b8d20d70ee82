//! Decides when a node's disk syncs, by the rule of the server's committer. Times are in microseconds.

use std::time::Duration;

use moim_protocol::api::BatchId;
use moim_protocol::group_commit::{Pacing, Saturation, has_vote};

use crate::world::disk::Disk;

#[derive(Debug, Default)]
pub(super) struct Committer {
    pacing: Pacing,
    saturation: Saturation,
    is_saturated: bool,
    /// When the last two syncs began, the earlier one first.
    begun_us: [u64; 2],
    /// No sync begins before this time, unless a batch has a vote.
    pub(super) waits_until_us: u64,
}

impl Committer {
    /// Records how many clients had input in a turn.
    pub(super) fn turned(&mut self, clients: usize) {
        self.is_saturated = self.saturation.turned(clients);
    }

    /// Begins a sync if one is due, and returns whether it has.
    pub(super) fn begin_sync(&mut self, disk: &mut Disk, now_us: u64) -> bool {
        let is_due = now_us >= self.waits_until_us || disk.pending().1.any(has_vote);
        let begins = is_due && disk.begin_sync();
        if begins {
            self.begun_us = [self.begun_us[1], now_us];
        }
        begins
    }

    /// Ends the running sync, and returns its last batch.
    pub(super) fn end_sync(&mut self, disk: &mut Disk, now_us: u64) -> Option<BatchId> {
        let [before_us, begun_us] = self.begun_us;
        let [took, since_last] =
            [now_us - begun_us, begun_us - before_us].map(Duration::from_micros);
        let wait = self.pacing.wait_after(&disk.pending().0, took, since_last, self.is_saturated);
        self.waits_until_us = now_us + u64::try_from(wait.as_micros()).unwrap_or(0);
        disk.end_sync()
    }
}
