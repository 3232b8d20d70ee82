//! Decides how long a synced group waits for more writes to join it.
//!
//! Each group has a fixed cost in thread switches and disk requests, about as much as several reads. Groups that follow
//! each other without a pause hold few writes, so a short wait saves CPU time. The thread would otherwise sleep until
//! the next write, so the wait costs no extra thread switch.
//!
//! While the event loop keeps up, the wait only delays the writers, and it grows with their number. A single writer
//! never waits, because it sends its next write only after this one is answered. When the loop is saturated, all
//! requests wait for the CPU anyway. A group then waits until [`ENOUGH`] writes have arrived.

use std::time::Duration;

use moim_storage::{Batch, Family, Write};

/// The delay for each write of the previous group. Two writes cause a delay of about one sync.
const DELAY_EACH: Duration = Duration::from_micros(150);

/// The longest delay, which doubles while the loop is saturated. Cloud disks limit their requests
/// per second, so many writers do better with a thousand groups than with two thousand.
const DELAY_MAX: Duration = Duration::from_millis(1);

/// The number of writes at which a group's fixed cost per write becomes negligible.
const ENOUGH: u32 = 16;

/// Returns the delay before the next group. `since_last` is the time between the starts of the
/// previous group and this one.
pub(super) fn delay(group: &[Batch], since_last: Duration, is_saturated: bool) -> Duration {
    let writes = of_clients(group);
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

/// How many writes of clients are in a group.
fn of_clients(group: &[Batch]) -> u32 {
    let is_one = |write: &&Write| matches!(write, Write::Put { family: Family::Data, .. });
    u32::try_from(group.iter().flatten().filter(is_one).count()).unwrap_or(u32::MAX)
}

/// The number of turns over which active connections are averaged. That is about 25 ms of a busy
/// loop.
const TURNS: u64 = 256;

/// Whether the loop keeps up.
#[derive(Debug, Default)]
pub(super) struct Saturation {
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
    pub(super) fn turned(&mut self, connections: usize) -> bool {
        self.sum -= self.sum / TURNS;
        self.sum += (connections as u64) << 8;
        self.sum / TURNS > Self::CONNECTIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the delay after a group of `writes` writes that began a millisecond after the
    /// previous group.
    fn wait(writes: usize, is_saturated: bool) -> Duration {
        let put = |family| Write::Put { family, key: "key".into(), value: "value".into() };
        let beside = vec![put(Family::Trees), put(Family::Meta)];
        let group: Vec<_> =
            std::iter::repeat_n(vec![put(Family::Data)], writes).chain([beside]).collect();
        delay(&group, Duration::from_millis(1), is_saturated)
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
