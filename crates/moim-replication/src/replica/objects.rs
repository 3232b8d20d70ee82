//! Answers the questions with which a coordinator reads a namespace for a backup (`quorums/objects`).
//!
//! Objects are listed from disk, so a backup does not displace the cache. A listing never ends between two keys with the
//! same hash, because the next chunk starts at a hash.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::{Cell, Place};
use moim_core::ring::Partition;
use moim_protocol::api::{ListedPage, ReadId, ReplicaError};
use moim_protocol::keyspace;
use moim_protocol::message::{Message, OpId, OverviewMessage, clamp_limit};
use moim_protocol::objects::{Answer, Listed, Listing, Part, Question, Span, end_of_hash};
use moim_protocol::stored::StoredObject;
use moim_protocol::summary::{Form, Summary};
use moim_protocol::target::Asker;
use moim_state::node_state::NodeState;

use super::Replica;

/// A listing that is being read from disk.
#[derive(Debug)]
pub(super) struct ObjectListing {
    asker: Asker,
    place: Place,
    part: Part,
    /// The version of the cluster record when the question arrived.
    record: u64,
    /// How far this owner was complete before the disk was read.
    complete_until: Hlc,
    /// The persisted keys and the values or summaries that were read so far.
    entries: Vec<(Bytes, Bytes)>,
    /// Where the listing ends, if it only has to finish the keys of one hash.
    complete_below: Option<u32>,
}

impl ObjectListing {
    fn read(&self, range: (Bytes, Bytes), limit: u16, state: &mut NodeState) -> ReadId {
        let limit = usize::from(clamp_limit(limit));
        if matches!(self.part, Part::Digests(_)) {
            state.list_summaries(range, limit)
        } else {
            state.list(range, limit)
        }
    }
}

impl Replica {
    /// Handles a coordinator's question.
    pub fn on_objects(&mut self, asker: Asker, question: Question, state: &mut NodeState) {
        let result = match self.begin_answer(asker, question, state) {
            Ok(None) => return,
            Ok(Some(answer)) => Ok(answer),
            Err(why) => Err(why),
        };
        reply((asker.node, asker.op), result, state);
    }

    /// Returns the answer, unless it has to wait for the disk.
    fn begin_answer(
        &mut self,
        asker: Asker,
        question: Question,
        state: &mut NodeState,
    ) -> Result<Option<Answer>, ReplicaError> {
        let Question { namespace, first, last, part, .. } = question;
        if state.halted.is_some() {
            return Err(ReplicaError::Disk);
        }
        let partitions = state.record().ok_or(ReplicaError::NotReady)?.ring.partitions();
        let policy = state.placement.policy(namespace).ok_or(ReplicaError::Namespace)?;
        partitions.partition(first.get()).ok_or(ReplicaError::Unsupported)?;
        let place_of = |partition| Place { partition, namespace };
        // The leader of a consistent group may be one of its next owners.
        let is_owner = |at| policy.is_consistent() || state.placement.is_in_force(at, policy);
        let serves = |at| is_owner(at) && state.is_filled(place_of(at));
        let range = partitions.all().filter(|at| (first..=last).contains(at));
        let place = place_of(first);
        let (keys, limit) = match &part {
            Part::Hints(_) | Part::HintedPartitions if !self.hints.is_read() => {
                return Err(ReplicaError::NotReady);
            }
            Part::HintedPartitions => {
                let hinted = range.filter(|&at| self.hints.has_any_in(place_of(at)));
                return Ok(Some(Answer::Partitions(hinted.map(without_root).collect())));
            }
            Part::Roots => {
                let root = |at| (at, state.store.trees().root(place_of(at), state.now.wall_ms));
                let roots = range.filter(|&at| serves(at)).map(root);
                return Ok(Some(Answer::Partitions(roots.collect())));
            }
            Part::Hints(span) => {
                let (from, to) = span.range(place);
                let Some(first_hint) = self.hints.first_between(&from, &to) else {
                    return Ok(Some(Answer::Listing(Listing::default())));
                };
                ((first_hint, to), span.limit)
            }
            Part::Objects(span) | Part::Digests(span) if serves(first) => {
                (span.range(place), span.limit)
            }
            Part::Objects(_) | Part::Digests(_) | Part::Elements(..) => {
                return Err(ReplicaError::NotReady);
            }
        };
        if !state.may_list() {
            return Err(ReplicaError::Overloaded);
        }
        let is_complete = !matches!(part, Part::Hints(_)) && !state.placement.is_lost(place);
        let listing = ObjectListing {
            asker,
            place,
            part,
            record: state.placement.version(),
            complete_until: if is_complete {
                state.completeness.complete_until(first)
            } else {
                Hlc::ZERO
            },
            entries: Vec::new(),
            complete_below: None,
        };
        self.object_listings.insert(listing.read(keys, limit, state), listing);
        Ok(None)
    }

    /// Whether this read from disk belongs to a backup.
    pub fn awaits_objects(&self, id: ReadId) -> bool {
        self.object_listings.contains_key(&id)
    }

    /// Handles the objects that were read from disk.
    pub fn on_objects_listed(
        &mut self,
        id: ReadId,
        chunk: Result<ListedPage, String>,
        state: &mut NodeState,
    ) {
        let Some(mut listing) = self.object_listings.remove(&id) else { return };
        let (asker, Place { partition, namespace }) = (listing.asker, listing.place);
        let Ok(chunk) = chunk else {
            state.stats.disk_reads_failed += 1;
            return reply((asker.node, asker.op), Err(ReplicaError::Disk), state);
        };
        if asker.until_mono_ms <= state.now.mono_ms {
            state.stats.expired += 1;
            return;
        }
        // The partition may have been dropped while it was read.
        if !state.placement.is_known_at(listing.record, partition) {
            return reply((asker.node, asker.op), Err(ReplicaError::NotReady), state);
        }
        let last_key = chunk.entries.last().filter(|_| chunk.more).map(|(key, _)| key.clone());
        listing.entries.extend(chunk.entries);
        if let Some(last_key) = last_key {
            let hash = keyspace::hash_of(&last_key);
            if keyspace::hash_of(&listing.entries[0].0) == hash {
                listing.complete_below = hash.checked_add(1);
                let to = end_of_hash(Place { partition, namespace }, hash);
                let id = listing.read((keyspace::after(&last_key), to), 0, state);
                self.object_listings.insert(id, listing);
                return;
            }
            listing.complete_below = Some(hash);
        }
        let result = self.answer_of(listing, state);
        reply((asker.node, asker.op), result.map(Answer::Listing), state);
    }

    fn answer_of(
        &self,
        listing: ObjectListing,
        state: &mut NodeState,
    ) -> Result<Listing, ReplicaError> {
        let ObjectListing { part, complete_until, complete_below, .. } = listing;
        let mut entries = Vec::with_capacity(listing.entries.len());
        for (persisted, encoded) in listing.entries {
            let (_, hash, key) = keyspace::split_data_key(&persisted).ok_or(ReplicaError::Disk)?;
            let is_wanted = match &part {
                _ if keyspace::is_unlisted(&persisted) => false,
                Part::Hints(_) => self.hints.record(&persisted).is_some(),
                Part::Objects(Span { only, .. }) if !only.is_empty() => {
                    only.binary_search(&hash).is_ok()
                }
                _ => true,
            };
            if !is_wanted || complete_below.is_some_and(|end| hash >= end) {
                continue;
            }
            // A backup must not silently omit a damaged object. Other owners take this node's place.
            let Some(listed) = listed(&part, &persisted, encoded, state) else {
                state.stats.undecodable += 1;
                return Err(ReplicaError::Disk);
            };
            entries.push((key, listed));
        }
        Ok(Listing { entries, complete_below, complete_until })
    }
}

/// Returns the answer for one entry, or `None` if its object cannot be decoded.
fn listed(part: &Part, key: &Bytes, encoded: Bytes, state: &NodeState) -> Option<Listed> {
    // Only the current state of a large collection can supply its elements.
    let current = |is_large| if is_large { state.store.peek(key) } else { None };
    if matches!(part, Part::Digests(_)) {
        let summary = Summary::decode(encoded).ok()?;
        let current = current(matches!(summary.form, Form::Collection { is_large: true, .. }));
        return Some(Listed::Digest(
            current.map_or_else(|| summary.digest(), |it| it.header.digest()),
        ));
    }
    let stored = StoredObject::decode(encoded).ok()?;
    Some(Listed::Object(current(stored.header.large().is_some()).unwrap_or(stored).encoded))
}

pub(super) fn reply(
    (node, op): (NodeId, OpId),
    result: Result<Answer, ReplicaError>,
    state: &mut NodeState,
) {
    let reply = OverviewMessage::ObjectsReply { op, result: Box::new(result) };
    state.send_plain(node, Message::Overview(reply));
}

pub(super) fn without_root(partition: Partition) -> (Partition, Cell) {
    (partition, Cell::default())
}
