//! The node's timers, in one table ordered by time.
//!
//! An operation does not cancel its timers. They are ignored if they fire after its end, and
//! [`Timers::drop_ended`] keeps them from causing a turn.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_protocol::message::OpId;
use smallvec::SmallVec;

/// The purpose of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    /// The deadline of a coordinator's operation has passed.
    Deadline(OpId),
    /// A question of anti-entropy has timed out.
    Question(OpId),
    /// The delivery of a hint or a write retry has timed out.
    Delivery(OpId),
    /// The delayed writes must be committed.
    DelayedBatch,
    /// A read should consider asking another replica.
    ReadRetry(OpId),
    /// The same for a batch of reads.
    ReadBatch(OpId),
    /// A read that has not trusted its fallbacks should start again.
    ReadAgain(OpId),
    /// A retry whose reads have met a full queue should read its keys again.
    RemoteReads(OpId),
    /// An operation that a ring change has held up starts again.
    RingRetry(OpId),
    /// A write that may not use fallbacks yet should try its owners again.
    WriteAgain(OpId),
    /// A superseded write has waited long enough for the other owners.
    Restamp(OpId),
    /// A step has waited long for a large collection.
    SlowLoad(OpId),
    /// Resume the steps that had used up their turn's budget.
    Updates,
    /// Start the requests whose long work has been announced.
    LongWork,
    /// A halted node should report the failure of a request that can no longer run.
    Doubts,
    /// Resume the delivery of messages to subscribers, which had used up its turn's budget.
    Channels,
    /// A request in a consistent namespace should check on its owner, or try again.
    Submission(OpId),
    /// A request for a fenced step should check on its leader, try again, or give up.
    Attempt(OpId),
    /// A request for a fenced step should check whether its leader has stalled.
    SlowAttempt(OpId),
    /// A probed peer may be late.
    Probe(NodeId),
    /// Look at the fenced groups that wait for something.
    Fence,
    /// Look at the wide steps, and at the locks that this node holds.
    Wide,
    /// Look at the consistent groups that wait for something.
    Groups,
    /// Announce the chosen entries of groups that have become idle.
    Notices,
    /// Do the periodic work of all consistent groups.
    Upkeep,
    /// Continue the transfers of large collections.
    CatchUp,
    /// A read lease needs a renewal, or has run out.
    Leases,
    /// A key or a field of a hash may have expired.
    Expiry,
    /// Ping quiet peers and update their states.
    PeerTick,
    /// Increment the heartbeat and gossip it.
    Gossip,
    /// Report the sizes of namespaces, and do the periodic work of eviction.
    Limits,
    /// Advance the stable time.
    Stability,
    /// The rate limiter now allows the sweep to continue.
    Sweep,
    /// Continue any pending ring change.
    RingChange,
    /// Resume the queues for other data centres, which had used up their turn's budget.
    RegionQueues,
    /// Resend the write retries for an owner.
    WriteRetry(NodeId),
    /// Start the anti-entropy exchanges that are due.
    ExchangeTick,
    /// The rate limiter now allows the exchange with this peer and number to continue.
    ExchangeChunk(NodeId, u64),
    /// Start the reads for peers' exchanges that the rate limiter has deferred until this time.
    ExchangeRead(u64),
    /// Resend the hints for an owner.
    HandOff(NodeId),
    /// A request has waited long enough for its owners or fallbacks, and should ask further
    /// fallbacks.
    OwnersLate(OpId),
}

impl Timer {
    /// The same kind of timer for the operation whose id is greater by `ahead`. Returns `None` if
    /// this timer does not belong to an operation.
    fn ahead(self, ahead: u32) -> Option<Self> {
        let ahead_of = |OpId(id)| OpId(id.wrapping_add(u64::from(ahead)));
        match self {
            Self::Deadline(id) => Some(Self::Deadline(ahead_of(id))),
            Self::Delivery(id) => Some(Self::Delivery(ahead_of(id))),
            Self::ReadRetry(id) => Some(Self::ReadRetry(ahead_of(id))),
            Self::Restamp(id) => Some(Self::Restamp(ahead_of(id))),
            Self::OwnersLate(id) => Some(Self::OwnersLate(ahead_of(id))),
            Self::Attempt(id) => Some(Self::Attempt(ahead_of(id))),
            Self::SlowAttempt(id) => Some(Self::SlowAttempt(ahead_of(id))),
            Self::Submission(id) => Some(Self::Submission(ahead_of(id))),
            _ => None,
        }
    }
}

/// A run-length encoding of timers that are due at the same time and belong to consecutive
/// operations. A busy node sets about a hundred thousand timers per second, and each stays for a
/// request timeout, so this saves much memory.
#[derive(Clone, Copy, Debug)]
struct TimerRun {
    first: Timer,
    more: u32,
}

impl TimerRun {
    /// Adds a timer to the run if it is the next in sequence. Returns whether it was.
    fn extend(&mut self, timer: Timer) -> bool {
        let next = self.more.checked_add(1);
        let is_next = next.is_some_and(|next| self.first.ahead(next) == Some(timer));
        self.more += u32::from(is_next);
        is_next
    }

    #[inline]
    fn timers(self) -> impl Iterator<Item = Timer> {
        let rest = (1..=self.more).filter_map(move |ahead| self.first.ahead(ahead));
        std::iter::once(self.first).chain(rest)
    }
}

/// The number of timer lists kept outside the table. The timers of one turn fall on only a few
/// distinct times, mostly the default deadline.
const AT_HAND: usize = 4;

/// Timers by the millisecond at which they fire. The lists that the current turn uses are kept
/// outside the table, so setting a timer costs one push rather than a search among a thousand
/// deadlines.
#[derive(Debug, Default)]
pub struct Timers {
    by_mono_ms: BTreeMap<u64, Vec<TimerRun>>,
    /// Recently set timers. They fire after the table's timers for the same millisecond.
    at_hand: SmallVec<(u64, Vec<TimerRun>), AT_HAND>,
}

impl Timers {
    pub fn set(&mut self, at_mono_ms: u64, timer: Timer) {
        let run = TimerRun { first: timer, more: 0 };
        if let Some((_, list)) = self.at_hand.iter_mut().find(|(at, _)| *at == at_mono_ms) {
            if !list.last_mut().is_some_and(|last| last.extend(timer)) {
                list.push(run);
            }
            return;
        }
        if self.at_hand.len() == AT_HAND {
            self.put_away();
        }
        self.at_hand.push((at_mono_ms, vec![run]));
    }

    fn put_away(&mut self) {
        for (at, mut list) in self.at_hand.drain(..) {
            self.by_mono_ms
                .entry(at)
                .and_modify(|earlier| earlier.append(&mut list))
                .or_insert(list);
        }
    }

    /// Removes and returns the timers that are due, earliest first. Timers for the same millisecond
    /// keep the order in which they were set.
    pub fn due(&mut self, mono_ms: u64) -> impl Iterator<Item = Timer> + use<> {
        if self.at_hand.iter().any(|&(at, _)| at <= mono_ms) {
            self.put_away();
        }
        let mut due = Vec::new();
        while let Some(entry) =
            self.by_mono_ms.first_entry().filter(|entry| *entry.key() <= mono_ms)
        {
            due.append(&mut entry.remove());
        }
        debug_assert!(
            self.next_mono_ms().is_none_or(|next| next > mono_ms),
            "a due timer was left behind"
        );
        due.into_iter().flat_map(TimerRun::timers)
    }

    /// Drops the earliest timers until one of them still has a purpose.
    pub fn drop_ended(&mut self, has_ended: impl Fn(Timer) -> bool) {
        while let Some(next_ms) = self.next_mono_ms() {
            if let Some(position) = self.at_hand.iter().position(|&(at, _)| at == next_ms) {
                if !drop_from_end(&mut self.at_hand[position].1, &has_ended) {
                    return;
                }
                self.at_hand.swap_remove(position);
            } else if let Some(mut first) = self.by_mono_ms.first_entry() {
                if !drop_from_end(first.get_mut(), &has_ended) {
                    return;
                }
                first.remove();
            }
        }
    }

    #[inline]
    pub fn next_mono_ms(&self) -> Option<u64> {
        let first = self.by_mono_ms.first_key_value().map(|(&at, _)| at);
        first.into_iter().chain(self.at_hand.iter().map(|&(at, _)| at)).min()
    }
}

/// Drops the ended timers at the end of a list. Returns whether the list is then empty.
fn drop_from_end(list: &mut Vec<TimerRun>, has_ended: impl Fn(Timer) -> bool) -> bool {
    while let Some(run) = list.last_mut() {
        if !has_ended(run.first.ahead(run.more).unwrap_or(run.first)) {
            return false;
        }
        if run.more > 0 {
            run.more -= 1;
        } else {
            list.pop();
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_timers_of_running_operations_cause_a_turn() {
        for running in 0..30 {
            let mut timers = Timers::default();
            for id in 0..30 {
                timers.set(id / 3 % 7, Timer::Deadline(OpId(id)));
            }
            timers.set(100, Timer::PeerTick);
            let kept = [Timer::Deadline(OpId(running)), Timer::PeerTick];
            timers.drop_ended(|timer| !kept.contains(&timer));
            assert_eq!(timers.next_mono_ms(), Some(running / 3 % 7));
            assert!(timers.due(running / 3 % 7).any(|timer| timer == kept[0]));
            timers.drop_ended(|timer| timer != Timer::PeerTick);
            assert_eq!(timers.next_mono_ms(), Some(100));
        }
    }

    #[test]
    fn timers_fire_by_time_and_then_in_the_order_set() {
        let mut timers = Timers::default();
        let set = [(9, 0), (5, 1), (9, 2), (3, 3), (5, 4), (7, 5), (8, 6), (9, 7), (5, 8), (6, 9)];
        for (at, number) in set {
            timers.set(at, Timer::ExchangeRead(number));
        }
        assert_eq!(timers.next_mono_ms(), Some(3));
        assert_eq!(timers.due(2).count(), 0);
        let ring = |timers: &mut Timers, at| {
            let numbers = timers.due(at).map(|timer| match timer {
                Timer::ExchangeRead(number) => number,
                other => panic!("{other:?}"),
            });
            numbers.collect::<Vec<_>>()
        };
        assert_eq!(ring(&mut timers, 6), [3, 1, 4, 8, 9]);
        assert_eq!(timers.next_mono_ms(), Some(7));
        timers.set(9, Timer::ExchangeRead(10));
        timers.set(1, Timer::ExchangeRead(11));
        assert_eq!(timers.next_mono_ms(), Some(1));
        assert_eq!(ring(&mut timers, 9), [11, 5, 6, 0, 2, 7, 10]);
        assert_eq!(timers.next_mono_ms(), None);
    }

    #[test]
    fn timers_of_consecutive_operations_are_stored_as_runs() {
        let mut timers = Timers::default();
        let ids = [u64::MAX - 1, u64::MAX, 0, 1, 2, 5, 6, 3];
        let set: Vec<_> = ids.map(OpId).into_iter().map(Timer::Deadline).collect();
        let others =
            [Timer::PeerTick, Timer::PeerTick, Timer::ReadRetry(OpId(4)), Timer::ExchangeRead(1)];
        let set =
            [set, others.into(), vec![Timer::ExchangeRead(2), Timer::ReadRetry(OpId(5))]].concat();
        for &timer in &set {
            timers.set(7, timer);
        }
        assert_eq!(timers.at_hand[0].1.len(), 3 + 6);
        assert_eq!(timers.due(7).collect::<Vec<_>>(), set);
    }
}
