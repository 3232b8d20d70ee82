//! Write retries: copies that an owner still lacks, of writes that reached their quorum (or their deadline) without it.
//!
//! Each has an id, a key, a target, its age and its attempts, offered again with back-off until the owner
//! has it; one that it does not take goes behind the others. Bounded in bytes: beyond it the oldest are given up and
//! counted, and read repair brings them. Retries live in memory: a coordinator that restarts forgets them, and again read
//! repair brings them.
//!
//! What nobody needs any more is not sent: a version that this node's own replica has seen outranked (whoever coordinated
//! the newer one owes that), and a version that has fallen out of every replica's Merkle trees because it expired. Should
//! the owner hold an older one that still lives, the trees differ there, and comparing brings it what outranks that; so
//! what may be forgotten (`stability`) does not depend on retries.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Slice;
use moim_core::object::{Header, Joined, Object};
use moim_storage::Reclaim;

use super::Sent;
use crate::api::Why;
use crate::keyspace;
use crate::message::{Message, WriteResult};
use crate::options::Options;
use crate::replica::Replica;
use crate::status::{NodeStats, WriteRetryView};
use crate::stored::Stored;
use crate::target::Target;
use crate::turn::Timer;
use crate::turn::Turn;

/// Bytes that a retry costs beside its object.
const RETRY_OVERHEAD_BYTES: u64 = 256;

/// Names a retry on this node, in the order in which they are offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RetryId(pub(crate) u64);

#[derive(Debug)]
struct WriteRetry {
    target: Target,
    stored: Stored,
    created_ms: u64,
    /// When the request began that the copy is of.
    begun: Hlc,
    attempts: u32,
    in_flight: bool,
}

impl WriteRetry {
    fn object_bytes(&self) -> u64 {
        self.stored.encoded.len() as u64
    }
}

/// What one owner still lacks.
#[derive(Debug, Default)]
struct RetryQueue {
    retries: BTreeMap<RetryId, WriteRetry>,
    by_key: BTreeMap<Bytes, RetryId>,
    in_flight: InFlight,
    failures: u32,
    /// When it is offered again; there is one timer for it.
    retry_mono_ms: Option<u64>,
}

/// Copies on their way to one owner.
#[derive(Debug, Default)]
struct InFlight {
    copies: usize,
    bytes: u64,
}

impl InFlight {
    /// Whether one more of this size may go along. One alone always may, or the largest objects would never go.
    fn has_room(&self, bytes: u64, options: &Options) -> bool {
        self.copies == 0
            || self.copies < options.tasks_in_flight_max
                && self.bytes + bytes <= options.tasks_in_flight_bytes_max
    }

    fn depart(&mut self, bytes: u64) {
        self.copies += 1;
        self.bytes += bytes;
    }

    fn land(&mut self, bytes: u64) {
        self.copies -= 1;
        self.bytes -= bytes;
    }
}

/// All write retries of this node.
#[derive(Debug, Default)]
pub(crate) struct WriteRetries {
    queues: BTreeMap<NodeId, RetryQueue>,
    /// All retries by when their requests began.
    by_begun: BTreeSet<(Hlc, NodeId, RetryId)>,
    bytes: u64,
    count: u64,
    next: u64,
}

/// Looks for copies that are still worth offering, each at `tasks_in_flight_max` of them, in one turn.
const OUTLIVED_ROUNDS_MAX: usize = 32;

/// So many times the grace of compaction must have passed before a copy is offered without its expired value: a header
/// takes the value away from whoever joins it, so a clock that is further ahead than is tolerated must not make one for
/// others whose clocks are right.
const RETRY_GRACES: u64 = 3;

/// A copy to offer now.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) id: RetryId,
    pub(crate) target: Target,
    pub(crate) encoded: Bytes,
}

impl WriteRetries {
    /// Adds an object that `node` lacks; joins it with what is already to be retried of the key.
    fn add(&mut self, node: NodeId, target: &Target, stored: Stored, (wall_ms, begun): (u64, Hlc)) {
        let queue = self.queues.entry(node).or_default();
        let known = queue.by_key.get(&target.data_key).copied();
        if let Some((id, retry)) = known.and_then(|id| Some((id, queue.retries.get_mut(&id)?))) {
            if begun < retry.begun {
                self.by_begun.remove(&(retry.begun, node, id));
                self.by_begun.insert((begun, node, id));
                retry.begun = begun;
            }
            let joined = match retry.stored.header.join(&stored.header) {
                Ok(Joined::Incoming) => stored,
                Ok(Joined::Merged(object)) => match Stored::readable(&object) {
                    Some(both) => both,
                    // The owner would take neither both nor one after the other: comparisons bring it what it lacks.
                    None => return,
                },
                Ok(Joined::Unchanged) | Err(_) => return,
            };
            let before_bytes = retry.object_bytes();
            self.bytes = self.bytes + joined.encoded.len() as u64 - before_bytes;
            retry.stored = joined;
            // What is in flight is older: its answer must not end the retry, even when that is in flight again.
            if std::mem::take(&mut retry.in_flight) {
                queue.in_flight.land(before_bytes);
                self.next += 1;
                self.rename(node, id, RetryId(self.next));
            }
            return;
        }
        self.next += 1;
        let id = RetryId(self.next);
        self.bytes += RETRY_OVERHEAD_BYTES + stored.encoded.len() as u64;
        self.count += 1;
        let target = target.apart();
        queue.by_key.insert(target.data_key.clone(), id);
        let retry = WriteRetry {
            target,
            stored,
            created_ms: wall_ms,
            begun,
            attempts: 0,
            in_flight: false,
        };
        queue.retries.insert(id, retry);
        self.by_begun.insert((begun, node, id));
        self.check();
    }

    /// What is known of all retries is known of those that there are.
    fn check(&self) {
        let count = self.by_begun.len() as u64;
        debug_assert_eq!(self.count, count, "each retry is known by its age");
        debug_assert!(count > 0 || self.bytes == 0, "no retry takes any bytes");
    }

    fn rename(&mut self, node: NodeId, id: RetryId, new: RetryId) {
        let Some(queue) = self.queues.get_mut(&node) else { return };
        let Some(retry) = queue.retries.remove(&id) else { return };
        self.by_begun.remove(&(retry.begun, node, id));
        self.by_begun.insert((retry.begun, node, new));
        queue.by_key.insert(retry.target.data_key.clone(), new);
        queue.retries.insert(new, retry);
    }

    /// This node's own replica holds `object` now: older versions of an `lww` key are not retried.
    pub(crate) fn outrank(&mut self, data_key: &Bytes, header: &Header, stats: &mut NodeStats) {
        if self.count == 0 {
            return;
        }
        let Header::Lww(newer) = header else { return };
        let is_older = |retry: &WriteRetry| match &retry.stored.header {
            Header::Lww(copy) => newer.outranks(copy),
            Header::Siblings(_) => false,
        };
        let older = self.queues.iter().filter_map(|(&node, queue)| {
            let id = *queue.by_key.get(data_key)?;
            queue.retries.get(&id).filter(|retry| is_older(retry)).map(|_| (node, id))
        });
        for (node, id) in older.collect::<Vec<_>>() {
            self.remove(node, id);
            stats.tasks_outranked += 1;
        }
    }

    /// Gives up what nodes lack that own it no more.
    pub(crate) fn keep_for(&mut self, is_owner: impl Fn(&Target, NodeId) -> bool) {
        let all = self.queues.iter().flat_map(|(&node, queue)| {
            queue.retries.iter().map(move |(&id, retry)| (node, id, retry))
        });
        let others = all.filter(|(node, _, retry)| !is_owner(&retry.target, *node));
        for (node, id) in others.map(|(node, id, _)| (node, id)).collect::<Vec<_>>() {
            self.remove(node, id);
        }
    }

    /// Whether a copy of this namespace is retried.
    pub(crate) fn has_any_of(&self, namespace: moim_core::NamespaceId) -> bool {
        let mut retries = self.queues.values().flat_map(|queue| queue.retries.values());
        retries.any(|retry| retry.target.namespace == namespace)
    }

    /// When the oldest request began of which a copy is retried.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        self.by_begun.first().map(|&(begun, ..)| begun)
    }

    /// Gives up the oldest retries until the bound holds.
    pub(crate) fn trim(&mut self, options: &Options, stats: &mut NodeStats) {
        while self.bytes > options.tasks_bytes_max {
            let Some(&(_, node, id)) = self.by_begun.first() else { return };
            self.remove(node, id);
            stats.tasks_dropped += 1;
        }
    }

    /// The next copies to offer to `node`, oldest first, as many as may be in flight.
    pub(crate) fn offers(&mut self, node: NodeId, options: &Options) -> Vec<Offer> {
        let Some(queue) = self.queues.get_mut(&node) else { return Vec::new() };
        let mut offers = Vec::new();
        for (&id, retry) in queue.retries.iter_mut().filter(|(_, retry)| !retry.in_flight) {
            if !queue.in_flight.has_room(retry.object_bytes(), options) {
                break;
            }
            queue.in_flight.depart(retry.object_bytes());
            retry.in_flight = true;
            retry.attempts += 1;
            offers.push(Offer {
                id,
                target: retry.target.clone(),
                encoded: retry.stored.encoded.clone(),
            });
        }
        offers
    }

    /// The owner has the offered copy (or something newer). Nothing happens if the retry has grown since.
    pub(crate) fn delivered(&mut self, node: NodeId, id: RetryId, stats: &mut NodeStats) {
        let in_flight = self
            .queues
            .get(&node)
            .and_then(|queue| queue.retries.get(&id))
            .is_some_and(|retry| retry.in_flight);
        if in_flight {
            self.remove(node, id);
            stats.tasks_done += 1;
            if let Some(queue) = self.queues.get_mut(&node) {
                queue.failures = 0;
            }
        }
    }

    /// The owner did not take it, or did not answer: others come first the next time, which it may well take. Returns how
    /// long to wait before the next offer, in milliseconds.
    pub(crate) fn failed(&mut self, node: NodeId, id: RetryId, options: &Options) -> u32 {
        let Some(queue) = self.queues.get_mut(&node) else { return options.task_retry_max_ms };
        queue.failures = queue.failures.saturating_add(1);
        let doublings = queue.failures.min(10) - 1;
        if let Some(retry) = queue.retries.get_mut(&id)
            && std::mem::take(&mut retry.in_flight)
        {
            queue.in_flight.land(retry.object_bytes());
            self.next += 1;
            self.rename(node, id, RetryId(self.next));
        }
        options.task_retry_ms.saturating_mul(1 << doublings).min(options.task_retry_max_ms)
    }

    /// Whether a timer is needed to offer again at this moment; an earlier one that is set already will do.
    pub(crate) fn arm(&mut self, node: NodeId, at_mono_ms: u64) -> bool {
        let Some(queue) = self.queues.get_mut(&node) else { return false };
        let needed = queue.retry_mono_ms.is_none_or(|set| at_mono_ms < set);
        if needed {
            queue.retry_mono_ms = Some(at_mono_ms);
        }
        needed
    }

    /// The timer rang.
    pub(crate) fn disarm(&mut self, node: NodeId, mono_ms: u64) {
        if let Some(queue) = self.queues.get_mut(&node)
            && queue.retry_mono_ms.is_some_and(|at| at <= mono_ms)
        {
            queue.retry_mono_ms = None;
        }
    }

    /// Whether `node` still lacks anything.
    pub(crate) fn has_any_for(&self, node: NodeId) -> bool {
        self.count_for(node) > 0
    }

    pub(crate) fn count_for(&self, node: NodeId) -> u64 {
        self.queues.get(&node).map_or(0, |queue| queue.retries.len() as u64)
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn views(&self, limit: usize) -> Vec<WriteRetryView> {
        let all = self
            .queues
            .iter()
            .flat_map(|(&node, queue)| queue.retries.iter().map(move |retry| (node, retry)));
        let mut views: Vec<_> = all.map(|(node, (id, retry))| view(node, *id, retry)).collect();
        views.sort_by_key(|view| view.id);
        views.truncate(limit);
        views
    }

    fn remove(&mut self, node: NodeId, id: RetryId) {
        let Some(queue) = self.queues.get_mut(&node) else { return };
        let Some(retry) = queue.retries.remove(&id) else { return };
        queue.by_key.remove(&retry.target.data_key);
        debug_assert_eq!(queue.by_key.len(), queue.retries.len(), "a key has one retry at most");
        self.by_begun.remove(&(retry.begun, node, id));
        if retry.in_flight {
            queue.in_flight.land(retry.object_bytes());
        }
        self.bytes -= RETRY_OVERHEAD_BYTES + retry.object_bytes();
        self.count -= 1;
        self.check();
    }
}

fn view(node: NodeId, id: RetryId, retry: &WriteRetry) -> WriteRetryView {
    WriteRetryView {
        id: id.0,
        namespace: retry.target.namespace,
        key: retry.target.shared_key(),
        target: node,
        created_ms: retry.created_ms,
        attempts: retry.attempts,
    }
}

impl Replica {
    /// Keeps for `node` an object that it lacks, of a request that began at `begun`.
    pub(crate) fn add_write_retry(
        &mut self,
        node: NodeId,
        (target, stored, begun): (Target, Stored, Hlc),
        turn: &mut Turn,
    ) {
        self.write_retries.add(node, &target, stored, (turn.now.wall_ms, begun));
        self.write_retries.trim(&turn.options, &mut turn.stats);
        self.offer_later(node, turn.options.task_retry_ms, turn);
    }

    fn offer_later(&mut self, node: NodeId, wait_ms: u32, turn: &mut Turn) {
        let at = turn.now.mono_ms + u64::from(wait_ms);
        if self.write_retries.arm(node, at) {
            turn.timers.set(at, Timer::WriteRetry(node));
        }
    }

    /// Offers `node` what it still lacks, if it can be reached.
    pub(crate) fn offer_write_retries(&mut self, node: NodeId, turn: &mut Turn) {
        if !self.write_retries.has_any_for(node) {
            return;
        }
        if !turn.can_ask(node) {
            return self.offer_later(node, turn.options.task_retry_max_ms, turn);
        }
        let budget_ms = turn.options.request_timeout_ms;
        for offer in self.offers_that_matter(node, turn) {
            let id = self.register(Sent::Retry(node, offer.id), turn);
            let (namespace, key) = (offer.target.namespace, offer.target.shared_key());
            let object = Self::without_given_back(offer.encoded, turn);
            let message = Message::Write { op: id, namespace, key, object, budget_ms };
            turn.send_plain(node, message);
        }
    }

    /// Values that compaction gives back need not be sent first.
    fn without_given_back(encoded: Bytes, turn: &Turn) -> Bytes {
        let grace_ms = turn.options.max_clock_skew_ms.saturating_mul(RETRY_GRACES);
        match keyspace::reclaim(&encoded, turn.passed_ms(), grace_ms) {
            Reclaim::Replace(header) => header.into(),
            Reclaim::Keep | Reclaim::Remove => encoded,
        }
    }

    /// The next copies to offer. What is in no comparison any more, and what has outlived every value of its namespace, is
    /// dropped: to an owner that was away for long, most of what it lacks has, and sending it would make of each expiry
    /// a message.
    fn offers_that_matter(&mut self, node: NodeId, turn: &mut Turn) -> Vec<Offer> {
        let mut offers = Vec::new();
        for _ in 0..OUTLIVED_ROUNDS_MAX {
            let next = self.write_retries.offers(node, &turn.options);
            let (outlived, kept): (Vec<_>, Vec<_>) = next.into_iter().partition(|offer| {
                let written = moim_core::object::hlc_of(&offer.encoded);
                Self::is_outlived(offer.target.namespace, written, turn)
                    || Self::is_in_no_tree(&offer.encoded, turn)
            });
            offers.extend(kept);
            if outlived.is_empty() {
                return offers;
            }
            for offer in outlived {
                self.write_retries.delivered(node, offer.id, &mut turn.stats);
            }
        }
        self.offer_later(node, 1, turn);
        offers
    }

    /// Whether it is a version in `lww` that has expired, in a slice that has passed on every clock.
    fn is_in_no_tree(encoded: &Bytes, turn: &Turn) -> bool {
        let passed_ms = turn.now.wall_ms.saturating_sub(turn.options.max_clock_skew_ms);
        match Object::decode(encoded.clone()) {
            Ok(Object::Lww(version)) => Slice::of(&version).has_passed(passed_ms),
            Ok(Object::Siblings(_)) | Err(_) => false,
        }
    }

    /// The owner has answered an offer.
    pub(super) fn on_retry_reply(
        &mut self,
        node: NodeId,
        retry: RetryId,
        result: &WriteResult,
        turn: &mut Turn,
    ) {
        match result {
            // What is too large together with what the owner holds stays so until somebody resolves both, and who
            // resolves them writes to all.
            WriteResult::Stored
            | WriteResult::Superseded { .. }
            | WriteResult::Refused(Why::Forgotten | Why::TooLarge) => {
                self.write_retries.delivered(node, retry, &mut turn.stats);
                self.offer_write_retries(node, turn);
            }
            WriteResult::Refused(_) => self.write_retry_failed(node, retry, turn),
        }
    }

    /// It is time to offer again what `node` lacks.
    pub(crate) fn on_retry_due(&mut self, node: NodeId, turn: &mut Turn) {
        self.write_retries.disarm(node, turn.now.mono_ms);
        self.offer_write_retries(node, turn);
    }

    pub(crate) fn write_retry_failed(&mut self, node: NodeId, retry: RetryId, turn: &mut Turn) {
        let wait_ms = self.write_retries.failed(node, retry, &turn.options);
        self.offer_later(node, wait_ms, turn);
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_core::clock::{Actor, Dot, Epoch};
    use moim_core::object::Version;
    use moim_core::ring::PartitionCount;

    use super::*;

    const OWNER: NodeId = NodeId(3);

    /// A copy of this key, of a request that began at this number.
    fn add(retries: &mut WriteRetries, number: u64) {
        let key = number.to_be_bytes();
        let partition = PartitionCount::DEFAULT.partition(1).expect("below 4096");
        let actor = Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 0 } };
        let (at, dot) = (Hlc::from_millis(number), Dot { actor, counter: number });
        let version = Version::of_value(at, dot, Bytes::from_static(b"value"));
        let target = Target::new(NamespaceId(0), &key, partition);
        retries.add(OWNER, &target, Stored::new(Object::Lww(version)), (number, at));
    }

    fn offered(retries: &mut WriteRetries, options: &Options) -> Vec<(RetryId, u64)> {
        let number = |offer: &Offer| moim_core::object::hlc_of(&offer.encoded).millis();
        retries.offers(OWNER, options).iter().map(|offer| (offer.id, number(offer))).collect()
    }

    #[test]
    fn what_is_refused_lets_others_come_first() {
        let options = Options { tasks_in_flight_max: 2, ..Options::default() };
        let mut retries = WriteRetries::default();
        (1..=3).for_each(|number| add(&mut retries, number));
        let first = offered(&mut retries, &options);
        assert_eq!(first.iter().map(|(_, number)| *number).collect::<Vec<_>>(), [1, 2]);
        for (id, _) in first {
            retries.failed(OWNER, id, &options);
        }
        let next = offered(&mut retries, &options);
        assert_eq!(next.iter().map(|(_, number)| *number).collect::<Vec<_>>(), [3, 1]);
    }

    #[test]
    fn the_oldest_are_given_up_however_often_they_were_offered() {
        let mut options = Options::default();
        let (mut retries, mut stats) = (WriteRetries::default(), NodeStats::default());
        (1..=3).for_each(|number| add(&mut retries, number));
        for (id, number) in offered(&mut retries, &options) {
            if number == 1 {
                retries.failed(OWNER, id, &options);
            }
        }
        options.tasks_bytes_max = retries.bytes() - 1;
        retries.trim(&options, &mut stats);
        assert_eq!((retries.count(), retries.oldest()), (2, Some(Hlc::from_millis(2))));
    }
}
