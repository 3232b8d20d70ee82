//! Decides how long a synced group waits for more writes to join it.
//!
//! Each group has a fixed cost in thread switches and disk requests, about as much as several reads. Groups that follow
//! each other without a pause hold few writes, so a short wait saves CPU time. The thread would otherwise sleep until
//! the next write, so the wait costs no extra thread switch.
//!
//! While the event loop keeps up, the wait only delays the writers, and it grows with their number. A single writer
//! never waits, because it sends its next write only after this one is answered. When the loop is saturated, all
//! requests wait for the CPU anyway. A group then waits until `ENOUGH` writes have arrived.
//!
//! A fenced step needs a follower's sync and then the leader's, so a vote ends the wait. While votes keep arriving,
//! the committer waits for the next one. Each owner then syncs once for each step, and plain writes share that sync.

use std::time::Duration;

use moim_storage::{Batch, Family, Write};

use crate::keyspace::META_FENCE_VOTE;

/// The delay for each write of the previous group. Two writes cause a delay of about one sync.
const DELAY_EACH: Duration = Duration::from_micros(150);

/// The longest delay, which doubles while the loop is saturated. Cloud disks limit their requests
/// per second, so many writers do better with a thousand groups than with two thousand.
const DELAY_MAX: Duration = Duration::from_millis(1);

/// The number of writes at which a group's fixed cost per write becomes negligible.
const ENOUGH: u32 = 16;

/// The longest wait for a vote. On a slower disk, that wait would delay the plain writes too much.
const VOTE_WAIT_MAX: Duration = Duration::from_millis(6);

/// Chooses the waits between the groups of one committer.
#[derive(Debug, Default)]
pub struct Pacing {
    last_took: Duration,
}

impl Pacing {
    /// Returns how long the next group waits, unless it [has a vote](has_vote). `took` is the duration of this group's
    /// commit. `since_last` is the time between the starts of the previous group and this one.
    pub fn wait_after(
        &mut self,
        group: &[&Batch],
        took: Duration,
        since_last: Duration,
        is_saturated: bool,
    ) -> Duration {
        // One slow sync must not cause a long wait.
        let recent = took.min(std::mem::replace(&mut self.last_took, took));
        let writes = group.iter().map(|batch| of_clients(batch));
        let delay = delay(writes.clone().fold(0, u32::saturating_add), since_last, is_saturated);
        // All writes of one batch may come from a lone writer.
        let is_shared = writes.filter(|&count| count > 0).count() > 1;
        if is_shared && group.iter().any(|batch| has_vote(batch)) {
            return delay.max((2 * recent).min(VOTE_WAIT_MAX));
        }
        delay
    }
}

/// Whether a batch stores a vote on a fenced step.
pub fn has_vote(batch: &Batch) -> bool {
    let is_vote = |write: &Write| matches!(write, Write::Put { family: Family::Meta, key, .. } if key.starts_with(META_FENCE_VOTE));
    batch.iter().any(is_vote)
}

fn delay(writes: u32, since_last: Duration, is_saturated: bool) -> Duration {
    let delay = DELAY_EACH.saturating_mul(writes).min(DELAY_MAX);
    match writes {
        0 => Duration::ZERO,
        _ if is_saturated => {
            let until_enough = since_last.saturating_mul(ENOUGH) / writes;
            until_enough.clamp(delay, 2 * DELAY_MAX)
        }
        1 => Duration::ZERO,
        _ => delay,
    }
}

/// How many writes of clients are in a batch.
fn of_clients(batch: &Batch) -> u32 {
    let is_one = |write: &&Write| matches!(write, Write::Put { family: Family::Data, .. });
    u32::try_from(batch.iter().filter(is_one).count()).unwrap_or(u32::MAX)
}

/// The number of turns over which active connections are averaged. That is about 25 ms of a busy
/// loop.
const TURNS: u64 = 256;

/// Whether the loop keeps up.
#[derive(Debug, Default)]
pub struct Saturation {
    /// The sum of the connections in the recent turns, in 256ths.
    sum: u64,
}

impl Saturation {
    /// The loop counts as saturated at this average of active client connections per turn, in
    /// 256ths. The amount of input does not matter, because a pipeline arrives at once. With three
    /// nodes and their clients on two cores, partly idle loops had up to 1.3, and saturated ones at
    /// least 1.9.
    const CONNECTIONS: u64 = 3 * 256 / 2;

    /// Records how many connections had input in a turn. Returns whether the loop is saturated.
    pub fn turned(&mut self, connections: usize) -> bool {
        self.sum -= self.sum / TURNS;
        self.sum += (connections as u64) << 8;
        self.sum / TURNS > Self::CONNECTIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn put(family: Family, key: &'static [u8]) -> Write {
        Write::Put { family, key: key.into(), value: "value".into() }
    }

    /// Returns the delay after a group of `writes` writes that began a millisecond after the
    /// previous group.
    fn wait(writes: usize, is_saturated: bool) -> Duration {
        let (write, beside) = (
            vec![put(Family::Data, b"k")],
            vec![put(Family::Trees, b"k"), put(Family::Meta, b"k")],
        );
        let group: Vec<_> = std::iter::repeat_n(&write, writes).chain([&beside]).collect();
        Pacing { last_took: MS }.wait_after(&group, MS, MS, is_saturated)
    }

    #[test]
    fn only_several_writers_wait_for_the_next_vote() {
        let write = vec![put(Family::Data, b"k")];
        let step = vec![put(Family::Data, b"k"), put(Family::Meta, META_FENCE_VOTE)];
        let mut pacing = Pacing { last_took: 2 * MS };
        let mut wait = |group: &[&Batch], took_ms| {
            pacing.wait_after(group, took_ms * MS, MS, false).as_millis()
        };
        assert_eq!(wait(&[&step], 2), 0);
        assert_eq!(wait(&[&write, &step], 2), 4);
        assert_eq!([500, 500].map(|took_ms| wait(&[&write, &step], took_ms)), [4, 6]);
    }

    #[test]
    fn while_the_loop_keeps_up_several_writes_wait_and_one_does_not() {
        let waits = [0, 1, 2, 4, 100].map(|writes| wait(writes, false).as_micros());
        assert_eq!(waits, [0, 0, 300, 600, 1_000]);
    }

    #[test]
    fn while_saturated_a_group_waits_until_enough_have_come() {
        let waits = [0, 1, 8, 10, 100].map(|writes| wait(writes, true).as_micros());
        assert_eq!(waits, [0, 2_000, 2_000, 1_600, 1_000]);
    }

    #[test]
    fn a_loop_is_saturated_while_its_turns_find_much() {
        let mut saturation = Saturation::default();
        let mut after = |turns: usize, connections: usize| {
            (0..turns).map(|_| saturation.turned(connections)).last().unwrap()
        };
        assert!(!after(10_000, 1));
        assert!(!after(50, 2), "a few turns say nothing");
        assert!(after(1_000, 2));
        assert!(after(20, 1));
        assert!(!after(1_000, 1));
    }
}
