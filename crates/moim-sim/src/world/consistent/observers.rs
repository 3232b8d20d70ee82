//! The clients that observe a whole group: watchers, and a client that lists and counts its keys.

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::ring::Partition;
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Failure};
use moim_protocol::consistent::{Change, ChangeKind, Operation, Watch};
use moim_protocol::listing::KeyRange;

use super::requests::{COUNTER, number};
use super::{Act, PATIENCE_US, Sent, TAGS, Verdict, namespace};
use crate::check::Property;
use crate::check::consistent::{Call, Poll, Written};

/// A client that follows the changes of all keys with one tag. It asks a random node each time.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) tag: usize,
    position: Option<Hlc>,
    pending: Option<Sent>,
    next_us: u64,
    pub(super) polls: Vec<Poll>,
}

impl Watcher {
    pub(super) fn new(tag: usize) -> Self {
        Self { tag, position: None, pending: None, next_us: 0, polls: Vec::new() }
    }
}

/// A client that lists or counts the keys of the first tag.
#[derive(Debug, Default)]
pub(super) struct Lister {
    /// The request, and the counters that existed when it was sent. Nothing deletes a counter.
    pending: Option<(Sent, Vec<String>)>,
    next_us: u64,
}

impl Act<'_> {
    /// Lets a watcher take its answer or ask again. Returns when it next has something to do.
    pub(super) fn drive_watcher(&mut self, at: usize) -> u64 {
        let now_us = self.world.now_us;
        if let Some(sent) = self.watchers[at].pending {
            let Some(ended) = self.take_outcome(sent) else { return sent.at_us + PATIENCE_US };
            let watcher = &mut self.watchers[at];
            (watcher.pending, watcher.next_us) =
                (None, now_us + self.random.delay(self.world.plan.think_us, 3_000_000));
            match ended.outcome {
                Some(Outcome::Changes(it)) => {
                    let (position, changes) = (it.position.as_u64(), it.changes.iter());
                    let changes = changes.filter_map(of_register).collect();
                    let after = watcher.position.replace(it.position).map(Hlc::as_u64);
                    watcher.polls.extend(after.map(|after| Poll { after, position, changes }));
                    self.world.count("answers to watchers");
                }
                Some(Outcome::Failed(Failure::HistoryGone)) => {
                    watcher.position = None;
                    self.world.count("gaps reported to watchers");
                }
                _ => {}
            }
        }
        if now_us < self.watchers[at].next_us {
            return self.watchers[at].next_us;
        }
        let Some(node) = self.pick_node() else { return now_us + PATIENCE_US };
        let Watcher { tag, position: after, .. } = self.watchers[at];
        let watch = Watch { after, is_prefix: true, wait_ms: *self.random.pick(&[0, 100, 1_000]) };
        let action = Action::Consistent(Box::new(Operation::Changes(watch)));
        self.watchers[at].pending = Some(self.send(node, (TAGS[tag].into(), action), None));
        now_us + PATIENCE_US
    }

    /// Lets the lister check its answer or ask again. Returns when it next has something to do.
    pub(super) fn drive_lister(&mut self) -> Verdict<u64> {
        let (now_us, partition) = (self.world.now_us, self.partition_of(TAGS[0]));
        if let Some((sent, counters)) = self.lister.pending.take() {
            let Some(ended) = self.take_outcome(sent) else {
                self.lister.pending = Some((sent, counters));
                return Ok(sent.at_us + PATIENCE_US);
            };
            self.lister.next_us = now_us + 8 * self.world.plan.think_us;
            if let Some((outcome, partition)) = ended.outcome.zip(partition) {
                check_listing(&outcome, partition, &counters)?;
            }
        }
        if now_us < self.lister.next_us {
            return Ok(self.lister.next_us);
        }
        let Some((node, partition)) = self.pick_node().zip(partition) else {
            return Ok(now_us + PATIENCE_US);
        };
        let has_counter = |round: &usize| {
            let mut requests = self.rounds[*round].requests.iter();
            self.rounds[*round].tag == 0
                && requests.any(|it| matches!(it.call, Call::Increment(_)) && it.reply().is_some())
        };
        let counters = (0..self.rounds.len()).filter(has_counter);
        let counters = counters.map(|round| self.key(round, COUNTER)).collect();
        let action = if self.random.chance(500) {
            Action::Keys(Box::new(KeyRange::of((partition, 0), 1_000)))
        } else {
            Action::Count { from: partition }
        };
        self.lister.pending = Some((self.send(node, (TAGS[0].into(), action), None), counters));
        Ok(now_us + PATIENCE_US)
    }

    /// The partition of a key, if any node has a cluster record.
    pub(super) fn partition_of(&self, key: &str) -> Option<Partition> {
        Some(self.world.latest_record()?.partition_of(namespace(), key.as_bytes()))
    }
}

/// Checks that a listing or a count includes the counters.
fn check_listing(outcome: &Outcome, partition: Partition, counters: &[String]) -> Verdict {
    let is_complete = match outcome {
        Outcome::Keys(page) if page.next.is_none() => {
            counters.iter().all(|counter| page.keys.contains(&Bytes::from(counter.clone())))
        }
        Outcome::Counts(page) => {
            let values = page.partitions.iter().filter(|values| values.partition == partition);
            let count: u64 = values.flat_map(|values| &values.slices).map(|it| it.1).sum();
            count >= counters.len() as u64
        }
        _ => true,
    };
    let what = || format!("{outcome:?} lacks one of {counters:?}");
    is_complete.then_some(()).ok_or_else(|| (Property::ListingsAreRight, what()))
}

/// The write that a change describes, if its key is a register.
fn of_register(change: &Change) -> Option<Written> {
    let key = String::from_utf8_lossy(&change.key).into_owned();
    let is_register = key.ends_with(":x") || key.ends_with(":y");
    let value =
        || if let ChangeKind::Set(value) = &change.kind { Some(number(value)) } else { None };
    is_register.then(|| (change.stamp.as_u64(), key, value()))
}
