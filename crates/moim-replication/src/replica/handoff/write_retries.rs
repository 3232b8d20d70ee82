//! Write retries: resends a write to an owner that had not stored it when the write ended.
//! An owner in another data centre gets it through `region_queues` instead.
//!
//! A retry is repeated with exponential back-off until the owner has the object. A retry that fails
//! moves behind the owner's other retries. Retries live only in memory and have a size limit. Above
//! the limit, the oldest are dropped and counted, and a restart drops all of them. Read repair and
//! anti-entropy then deliver those writes.
//!
//! Two kinds of retries are dropped as unnecessary:
//!
//! - The local replica holds a newer version. The coordinator of that version is responsible for
//!   delivering it.
//! - The version has expired and is in no replica's Merkle trees any more. If the owner holds an
//!   older live version, the trees differ, and anti-entropy sends it the header that supersedes it.
//!
//! `stability` therefore does not depend on retries being delivered.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::{SlabMap, VecMap};
use moim_core::merkle::Slice;
use moim_core::object::{Header, JoinError, JoinResult, Object};
use moim_protocol::api::ReplicaError;
use moim_protocol::keyspace;
use moim_protocol::message::{Message, WriteResult};
use moim_protocol::options::Options;
use moim_protocol::status::{NodeStats, WriteRetryView};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, RemoteWrite, Timer};
use moim_storage::Reclaim;

use super::Delivery;
use crate::replica::Replica;

/// The bytes that a retry counts in addition to its object.
const RETRY_OVERHEAD_BYTES: u64 = 256;

/// Identifies a retry on this node. Retries are sent in the order of their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RetryId(pub(crate) u64);

#[derive(Debug)]
struct WriteRetry {
    target: Target,
    stored: StoredObject,
    created_ms: u64,
    /// When the original request began.
    begun: Hlc,
    attempts: u32,
    in_flight: bool,
}

impl WriteRetry {
    fn object_bytes(&self) -> u64 {
        bytes_of(&self.stored)
    }
}

/// The memory that an object keeps in use.
fn bytes_of(stored: &StoredObject) -> u64 {
    let elements = stored.header.large().filter(|large| large.has_elements());
    stored.encoded.len() as u64 + elements.map_or(0, moim_core::object::Collection::memory_bytes)
}

/// The write retries for one owner.
#[derive(Debug, Default)]
struct RetryQueue {
    retries: BTreeMap<RetryId, WriteRetry>,
    by_key: SlabMap<Bytes, RetryId>,
    in_flight: InFlight,
    failures: u32,
    /// When the next attempt is due. Each owner has one timer.
    retry_mono_ms: Option<u64>,
}

/// The retries in flight to one owner.
#[derive(Debug, Default)]
struct InFlight {
    copies: usize,
    bytes: u64,
}

impl InFlight {
    /// Whether another retry of this size may be sent. One is always allowed, because otherwise the
    /// largest objects could never be sent.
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
    queues: VecMap<NodeId, RetryQueue>,
    /// All retries, ordered by the start of their requests.
    by_begun: BTreeSet<(Hlc, NodeId, RetryId)>,
    bytes: u64,
    count: u64,
    next: u64,
}

/// How many batches of up to `tasks_in_flight_max` retries one turn examines while it skips
/// unnecessary ones.
const OUTLIVED_ROUNDS_MAX: usize = 32;

/// How many of compaction's grace periods must pass before a retry is sent without its expired
/// value. Joining a bare header removes the value, so a node whose clock is too far ahead must not
/// send one to nodes whose clocks are right.
const RETRY_GRACES: u64 = 3;

/// A retry to send now.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) id: RetryId,
    pub(crate) target: Target,
    pub(crate) encoded: Bytes,
}

impl WriteRetries {
    /// Adds an object that `node` lacks, joining it with any pending retry for the same key.
    fn add(
        &mut self,
        node: NodeId,
        target: &Target,
        stored: StoredObject,
        wall_ms: u64,
        begun: Hlc,
    ) {
        let queue = self.queues.entry(node).or_default();
        let known = queue.by_key.get(&target.data_key).copied();
        if let Some((id, retry)) = known.and_then(|id| Some((id, queue.retries.get_mut(&id)?))) {
            if begun < retry.begun {
                self.by_begun.remove(&(retry.begun, node, id));
                self.by_begun.insert((begun, node, id));
                retry.begun = begun;
            }
            let is_large = retry.stored.header.large().or_else(|| stored.header.large()).is_some();
            let joined = match retry.stored.header.join(&stored.header) {
                // A merged large collection would have no stub yet. The sender's copy usually includes both.
                Ok(JoinResult::Merged(_)) | Err(JoinError::NeedsElements) if is_large => stored,
                Ok(JoinResult::Incoming) => stored,
                Ok(JoinResult::Merged(object)) => match StoredObject::readable(&object) {
                    Some(both) => both,
                    // The owner could not store the two together, in either order. Leave the
                    // difference to anti-entropy.
                    None => return,
                },
                Ok(JoinResult::Unchanged) | Err(_) => return,
            };
            let before_bytes = retry.object_bytes();
            self.bytes = self.bytes + bytes_of(&joined) - before_bytes;
            retry.stored = joined;
            // The object in flight is older. A new id keeps its reply from ending the updated
            // retry.
            if std::mem::take(&mut retry.in_flight) {
                queue.in_flight.land(before_bytes);
                self.next += 1;
                self.rename(node, id, RetryId(self.next));
            }
            return;
        }
        self.next += 1;
        let id = RetryId(self.next);
        self.bytes += RETRY_OVERHEAD_BYTES + bytes_of(&stored);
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

    /// Asserts that the index and the totals agree with the retries.
    fn check(&self) {
        let count = self.by_begun.len() as u64;
        debug_assert_eq!(self.count, count, "the age index is out of date");
        debug_assert!(count > 0 || self.bytes == 0, "bytes are counted without any retry");
    }

    fn rename(&mut self, node: NodeId, id: RetryId, new: RetryId) {
        let Some(queue) = self.queues.get_mut(&node) else { return };
        let Some(retry) = queue.retries.remove(&id) else { return };
        self.by_begun.remove(&(retry.begun, node, id));
        self.by_begun.insert((retry.begun, node, new));
        queue.by_key.insert(retry.target.data_key.clone(), new);
        queue.retries.insert(new, retry);
    }

    /// Drops the retries of older versions of an `lww` key, now that the local replica holds
    /// `header`.
    pub(crate) fn outrank(&mut self, data_key: &Bytes, header: &Header, stats: &mut NodeStats) {
        if self.count == 0 {
            return;
        }
        let Header::Lww(newer) = header else { return };
        let is_older = |retry: &WriteRetry| match &retry.stored.header {
            Header::Lww(copy) => newer.outranks(copy),
            Header::Siblings(_) | Header::Collection(_) => false,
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

    /// Drops the retries for nodes that no longer own the key.
    pub(crate) fn keep_for(&mut self, is_owner: impl Fn(&Target, NodeId) -> bool) {
        let all = self.queues.iter().flat_map(|(&node, queue)| {
            queue.retries.iter().map(move |(&id, retry)| (node, id, retry))
        });
        let others = all.filter(|(node, _, retry)| !is_owner(&retry.target, *node));
        for (node, id) in others.map(|(node, id, _)| (node, id)).collect::<Vec<_>>() {
            self.remove(node, id);
        }
    }

    /// Whether there are retries for this namespace.
    pub(crate) fn has_any_of(&self, namespace: moim_core::NamespaceId) -> bool {
        let mut retries = self.queues.values().flat_map(|queue| queue.retries.values());
        retries.any(|retry| retry.target.namespace == namespace)
    }

    /// The start time of the oldest request that has a retry.
    pub(crate) fn oldest(&self) -> Option<Hlc> {
        self.by_begun.first().map(|&(begun, ..)| begun)
    }

    /// Drops the oldest retries until the size limit is met.
    pub(crate) fn trim(&mut self, limit_bytes: u64, stats: &mut NodeStats) {
        while self.bytes > limit_bytes {
            let Some(&(_, node, id)) = self.by_begun.first() else { return };
            self.remove(node, id);
            stats.tasks_dropped += 1;
        }
    }

    /// The next retries to send to `node`, oldest first, up to the in-flight limits.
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

    /// Removes a retry whose object, or a newer one, the owner now has. Does nothing if the retry
    /// was updated after it was sent.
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

    /// Moves a retry that the owner rejected or did not answer behind the others, which the owner
    /// may still accept. Returns the delay before the next attempt, in milliseconds.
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

    /// Schedules an attempt. Returns whether a timer must be set, which is unnecessary if an
    /// earlier one is pending.
    pub(crate) fn arm(&mut self, node: NodeId, at_mono_ms: u64) -> bool {
        let Some(queue) = self.queues.get_mut(&node) else { return false };
        let needed = queue.retry_mono_ms.is_none_or(|set| at_mono_ms < set);
        if needed {
            queue.retry_mono_ms = Some(at_mono_ms);
        }
        needed
    }

    /// Records that the owner's timer has fired.
    pub(crate) fn disarm(&mut self, node: NodeId, mono_ms: u64) {
        if let Some(queue) = self.queues.get_mut(&node)
            && queue.retry_mono_ms.is_some_and(|at| at <= mono_ms)
        {
            queue.retry_mono_ms = None;
        }
    }

    /// Whether there are retries for `node`.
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
    /// Adds a write retry for `node`, for a request that began at `begun`.
    pub fn add_write_retry(
        &mut self,
        node: NodeId,
        (target, mut stored, begun): (Target, StoredObject, Hlc),
        state: &mut NodeState,
    ) {
        if state.remote_region_of(node).is_some() {
            let write = RemoteWrite { target, stored, begun, atomic: None, uses_margin: false };
            return self.queue_for_region(node, &write, state);
        }
        // The retries of a cache would displace those of other namespaces, and flood the owner with evicted keys.
        if state.evicts(target.namespace) {
            return;
        }
        // The retry need not keep the elements of a large collection in memory if this node's copy can supply them.
        if let Some((large, location)) =
            stored.header.large().and_then(|it| Some((it, it.location()?)))
            && state
                .store
                .peek_header(&target.data_key)
                .is_some_and(|own| own.covers(&stored.header))
        {
            stored.header = Header::Collection(large.to_stub(location));
        }
        self.write_retries.add(node, &target, stored, state.now.wall_ms, begun);
        self.write_retries.trim(self.retry_bytes_max(state), &mut state.stats);
        self.offer_later(node, state.options.task_retry_ms, state);
    }

    fn offer_later(&mut self, node: NodeId, wait_ms: u32, state: &mut NodeState) {
        let at = state.now.mono_ms + u64::from(wait_ms);
        if self.write_retries.arm(node, at) {
            state.timers.set(at, Timer::WriteRetry(node));
        }
    }

    /// Sends the next retries to `node`, if it is reachable.
    pub(crate) fn offer_write_retries(&mut self, node: NodeId, state: &mut NodeState) {
        if !self.write_retries.has_any_for(node) {
            return;
        }
        if !state.can_ask(node) {
            return self.offer_later(node, state.options.task_retry_max_ms, state);
        }
        let budget_ms = state.options.request_timeout_ms;
        for offer in self.offers_that_matter(node, state) {
            let id = self.register(Delivery::Retry(node, offer.id), state);
            let (namespace, key) = (offer.target.namespace, offer.target.shared_key());
            let object = Self::without_given_back(offer.encoded, state);
            let message = Message::Write { op: id, namespace, key, object, budget_ms };
            state.send_plain(node, message);
        }
    }

    /// Strips the expired values that compaction would reclaim anyway.
    pub(in crate::replica) fn without_given_back(encoded: Bytes, state: &NodeState) -> Bytes {
        let grace_ms = state.options.max_clock_skew_ms.saturating_mul(RETRY_GRACES);
        match keyspace::reclaim(&encoded, state.passed_ms(), grace_ms) {
            Reclaim::Replace(header) => header.into(),
            Reclaim::Keep | Reclaim::Remove => encoded,
        }
    }

    /// The next retries to send. Retries that are in no Merkle tree any more, or older than their
    /// namespace's maximum TTL, are dropped. After a long outage that applies to most of them, and
    /// sending them would cost a message for every expired value.
    fn offers_that_matter(&mut self, node: NodeId, state: &mut NodeState) -> Vec<Offer> {
        let mut offers = Vec::new();
        for _ in 0..OUTLIVED_ROUNDS_MAX {
            let next = self.write_retries.offers(node, &state.options);
            let (outlived, kept): (Vec<_>, Vec<_>) =
                next.into_iter().partition(|it| Self::is_outdated(&it.target, &it.encoded, state));
            offers.extend(kept);
            if outlived.is_empty() {
                return offers;
            }
            for offer in outlived {
                self.write_retries.delivered(node, offer.id, &mut state.stats);
            }
        }
        self.offer_later(node, 1, state);
        offers
    }

    /// Whether an object is in no Merkle tree any more, or older than its namespace's maximum TTL.
    pub(in crate::replica) fn is_outdated(
        target: &Target,
        encoded: &Bytes,
        state: &NodeState,
    ) -> bool {
        let written = moim_core::object::hlc_of(encoded);
        Self::is_outlived(target.namespace, written, state) || Self::is_in_no_tree(encoded, state)
    }

    /// Whether the object is an expired string or collection whose slice has passed on every clock.
    fn is_in_no_tree(encoded: &Bytes, state: &NodeState) -> bool {
        let passed_ms = state.passed_ms().saturating_sub(state.options.max_clock_skew_ms);
        match Object::decode(encoded.clone()) {
            Ok(Object::Lww(version)) => Slice::of(&version).has_passed(passed_ms),
            Ok(Object::Collection(it)) => Slice::of(&it.summary()).has_passed(passed_ms),
            Ok(Object::Siblings(_)) | Err(_) => false,
        }
    }

    /// Handles the owner's reply to a retry.
    pub(super) fn on_retry_reply(
        &mut self,
        node: NodeId,
        retry: RetryId,
        result: &WriteResult,
        state: &mut NodeState,
    ) {
        // The state of a large collection may be gone, so its retry is left to anti-entropy.
        state.stats.tasks_dropped +=
            u64::from(*result == WriteResult::Refused(ReplicaError::CatchUp));
        match result {
            // Siblings that are too large together stay so until a client resolves them, and that
            // write goes to all owners.
            WriteResult::Stored
            | WriteResult::Superseded { .. }
            | WriteResult::Refused(
                ReplicaError::Forgotten | ReplicaError::TooLarge | ReplicaError::CatchUp,
            ) => {
                self.write_retries.delivered(node, retry, &mut state.stats);
                self.offer_write_retries(node, state);
            }
            WriteResult::Refused(_) => self.write_retry_failed(node, retry, state),
        }
    }

    /// Handles the retry timer of `node`.
    pub fn on_retry_due(&mut self, node: NodeId, state: &mut NodeState) {
        self.write_retries.disarm(node, state.now.mono_ms);
        self.offer_write_retries(node, state);
    }

    pub(crate) fn write_retry_failed(
        &mut self,
        node: NodeId,
        retry: RetryId,
        state: &mut NodeState,
    ) {
        let wait_ms = self.write_retries.failed(node, retry, &state.options);
        self.offer_later(node, wait_ms, state);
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

    /// Adds a retry whose key and start time are both derived from `number`.
    fn add(retries: &mut WriteRetries, number: u64) {
        let key = number.to_be_bytes();
        let partition = PartitionCount::DEFAULT.partition(1).expect("below 4096");
        let actor = Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 0 } };
        let (at, dot) = (Hlc::from_millis(number), Dot { actor, counter: number });
        let version = Version::of_value(at, dot, Bytes::from_static(b"value"));
        let target = Target::new(NamespaceId(0), &key, partition);
        retries.add(OWNER, &target, StoredObject::new(Object::Lww(version)), number, at);
    }

    fn offered(retries: &mut WriteRetries, options: &Options) -> Vec<(RetryId, u64)> {
        let number = |offer: &Offer| moim_core::object::hlc_of(&offer.encoded).millis();
        retries.offers(OWNER, options).iter().map(|offer| (offer.id, number(offer))).collect()
    }

    #[test]
    fn a_rejected_retry_moves_behind_the_others() {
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
    fn the_oldest_retries_are_dropped_regardless_of_attempts() {
        let options = Options::default();
        let (mut retries, mut stats) = (WriteRetries::default(), NodeStats::default());
        (1..=3).for_each(|number| add(&mut retries, number));
        for (id, number) in offered(&mut retries, &options) {
            if number == 1 {
                retries.failed(OWNER, id, &options);
            }
        }
        retries.trim(retries.bytes() - 1, &mut stats);
        assert_eq!((retries.count(), retries.oldest()), (2, Some(Hlc::from_millis(2))));
    }
}
