//! An expired collection that has dropped its elements, but keeps its head.
//!
//! Replicas shrink a collection while a member is absent or a link has failed, so another node may
//! still hold any state of the key. The head tells how such a state relates to the shrunk one:
//!
//! | The other state | The join |
//! |---|---|
//! | is the same or an earlier one | stays shrunk, so no removed or expired element returns |
//! | is a later one, such as a refresh | is that state, with all its elements |
//! | is concurrent | keeps only the elements that the head has not seen |
//!
//! The last row would strip a refreshed state that shares elements with the shrunk one. The caller
//! must therefore know that the absent members have all writes of the collection, or none.
//!
//! Equal heads must have equal elements. So a merge or a write first turns the shrunk collection
//! into an ordinary empty one, with a reserved writer that holds the deadline. That writer is named
//! after the digest, so all replicas derive the same state.

use std::sync::Arc;

use super::element::{Body, Element, WriteId};
use super::head::{Head, Writer};
use super::pool::{self, REMOVAL_SERIAL, STAND_IN_SERIAL};
use super::restart::{KEPT_BYTES_MAX, Restarts, just_before};
use super::{Author, Collection, Outline, Storage};
use crate::clock::{Actor, Hlc};
use crate::object::{JoinError, JoinResult};

/// How a write to a shrunk collection treats the old elements that other replicas may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rewrite {
    /// It deletes the key as of its deadline, as a write to the unshrunk collection would.
    Delete,
    /// It removes the elements that the head has seen. No absent member has them.
    Remove,
    /// It only hides them (see `restart`), because an absent member may have refreshed them.
    Hide,
}

impl Collection {
    /// Returns this expired collection without its elements. `is_shared` says whether the absent
    /// members have all its writes. Otherwise they must have none.
    #[must_use]
    pub fn shrunk(&self, is_shared: bool) -> Self {
        let keeps_history = !self.is_large()
            && self.size().bytes <= KEPT_BYTES_MAX
            && Restarts::of(&self.elements()).latest.is_none();
        let rewrite = match (keeps_history, is_shared) {
            (false, _) => Rewrite::Delete,
            (true, false) => Rewrite::Remove,
            (true, true) => Rewrite::Hide,
        };
        Self::shrunk_of(self.0.head.clone(), self.expires_ms(), rewrite)
    }

    pub(super) fn shrunk_of(head: Head, expires_ms: u64, rewrite: Rewrite) -> Self {
        Self::new(head, Outline { expires_ms, ..Outline::default() }, Storage::Shrunk(rewrite))
    }

    /// Whether it is a remnant that has kept its head.
    pub fn is_shrunk(&self) -> bool {
        matches!(self.0.storage, Storage::Shrunk(_))
    }

    /// Whether the other state is this one or an earlier one.
    pub fn has_all_writes_of(&self, other: &Self) -> bool {
        self.digest() == other.digest() || self.0.head.covers(&other.0.head)
    }

    /// Returns a lower bound of the times of the writes that the head lists.
    pub fn first_written(&self) -> Hlc {
        self.0.head.writers.iter().map(|writer| writer.first).min().unwrap_or_default()
    }

    /// Whether the head lists every write since the key was created. A head drops a writer whose
    /// elements were all replaced, once the complete time covers it.
    pub fn lists_all_writes(&self) -> bool {
        let head = &self.0.head;
        let marked = head.mark.map_or(Hlc::ZERO, |mark| mark.own.written);
        head.writers.iter().all(|writer| head.complete() <= writer.base.written.max(marked))
    }

    /// Joins two collections with heads, of which at least one is shrunk.
    pub(super) fn join_shrunk(&self, incoming: &Self) -> Result<JoinResult, JoinError> {
        if self.digest() == incoming.digest() {
            return Ok(if self.is_shrunk() { JoinResult::Unchanged } else { JoinResult::Incoming });
        }
        match (self.supersedes(incoming), incoming.supersedes(self)) {
            (true, false) => Ok(JoinResult::Unchanged),
            (false, true) => Ok(JoinResult::Incoming),
            _ => self.mergeable().join(&incoming.mergeable()),
        }
    }

    fn supersedes(&self, other: &Self) -> bool {
        let head = &self.0.head;
        head.covers(&other.0.head)
            || Some(other.0.rank) <= head.mark
            || self.succeeds(other)
            || head.writer(other.reserved_actor(STAND_IN_SERIAL)).is_some()
    }

    /// Returns the state that takes part in a merge. For a shrunk collection, it is a write that
    /// has removed all elements. A deadline that the other side has set during its life wins.
    pub(super) fn mergeable(&self) -> Self {
        if !self.is_shrunk() {
            return self.clone();
        }
        let head = self.0.head.clone();
        let first = self.first_written().max(head.complete().next());
        self.with_only_deadline(head, REMOVAL_SERIAL, first, self.written().next())
    }

    /// Returns the expired state that a write to a shrunk collection restarts, if it keeps history.
    pub(super) fn restartable(&self, author: &Author) -> Option<Self> {
        let state = match self.0.storage {
            Storage::Shrunk(Rewrite::Remove) => self.mergeable(),
            Storage::Shrunk(Rewrite::Hide) => {
                // This head has seen none of the old writes, so a merge keeps their elements.
                let head = Head { mark: self.0.head.mark, writers: Vec::new() };
                let newest = just_before(self.expires_ms());
                self.with_only_deadline(head, STAND_IN_SERIAL, self.written().next(), newest)
            }
            _ => return None,
        };
        (state.has_expired(author.wall_ms) && state.written() < author.time).then_some(state)
    }

    /// Adds a reserved writer to `head`. It has set this collection's deadline at `first`.
    fn with_only_deadline(&self, mut head: Head, serial: u32, first: Hlc, newest: Hlc) -> Self {
        let first = head.mark.map_or(first, |mark| first.max(mark.own.written.next()));
        let newest = newest.max(first);
        let actor = self.reserved_actor(serial);
        let base = self.base();
        head.put(Writer {
            actor,
            base,
            first,
            newest,
            complete: Hlc::ZERO,
            changed: None,
            elements: 0,
        });
        let body = Body::Deadline { expires_ms: self.expires_ms(), changed: None };
        let deadline = Element { id: WriteId { time: first, actor }, body, sum: None };
        Self::normalized(head, vec![Arc::new(deadline)])
    }

    fn reserved_actor(&self, serial: u32) -> Actor {
        pool::with_serial(self.summary_without_base().dot.actor, serial)
    }
}

impl Head {
    /// Returns the complete time that a write may record. A head with a stand-in lacks elements
    /// that its replica once had. It must not claim to have seen them while a refresh may be unknown.
    pub(super) fn claimable(&self, complete: Hlc) -> Hlc {
        let is_open =
            |it: &Writer| pool::has_serial(it.actor, STAND_IN_SERIAL) && complete < it.newest;
        if self.writers.iter().any(is_open) { Hlc::ZERO } else { complete }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::Write::{Expire, HDel, HIncr, HSet};
    use super::super::testing::{Cluster, Write};
    use crate::object::Object;

    /// Writes a hash that expires at 100 ms, and lets all replicas know that they have it.
    fn shared_hash() -> Cluster {
        let mut cluster = Cluster::new();
        for write in [HSet("a", "1"), HSet("b", "1"), HIncr("n", 5), Expire(100)] {
            cluster.write(0, write);
        }
        cluster.settle(&[0, 1, 2]);
        cluster
    }

    fn writes(deadlines_ms: &'static [u64]) -> impl Strategy<Value = Vec<Write>> {
        let changes = &[HSet("a", "2"), HSet("c", "2"), HDel("b"), HDel("c"), HIncr("n", 1)][..];
        let refresh = prop::sample::select(deadlines_ms).prop_map(Expire);
        prop::collection::vec(prop_oneof![2 => prop::sample::select(changes), 1 => refresh], 0..5)
    }

    proptest! {
        #[test]
        fn shrinking_a_shared_collection_changes_no_result(
            in_time in writes(&[0, 200, 90_000]),
            afterwards in [writes(&[0, 90_000]), writes(&[0, 90_000])],
            shrinking in 1_usize..3,
        ) {
            let play = |shrinking: usize| {
                let mut cluster = shared_hash();
                for &write in &in_time {
                    cluster.write(2, write);
                }
                cluster.now_ms = 5_000;
                (0..shrinking).for_each(|at| cluster.shrink(at, true));
                for (at, writes) in [0, 2].into_iter().zip(&afterwards) {
                    for &write in writes {
                        cluster.write(at, write);
                    }
                }
                cluster.healed()
            };
            prop_assert_eq!(play(shrinking), play(0));
        }
    }

    /// A write at replica 0 or 2, or a copy that passes between one of them and replica 1.
    #[derive(Clone, Copy, Debug)]
    enum Event {
        Write(usize, Write),
        Send(usize, usize),
    }

    /// Returns every history of `length` events while the link between replicas 0 and 2 is down.
    /// Each has the states that wait for that link, with their receivers.
    fn histories(length: usize) -> Vec<(Cluster, Vec<(usize, Object)>)> {
        let writes = [HSet("c", "2"), HDel("b"), Expire(200), Expire(90_000)];
        let writes = writes.into_iter().flat_map(|it| [Event::Write(0, it), Event::Write(2, it)]);
        let sends = [(0, 1), (1, 0), (2, 1), (1, 2)].map(|(from, to)| Event::Send(from, to));
        let events: Vec<_> = writes.chain(sends).collect();
        let mut histories = vec![(shared_hash(), Vec::new())];
        for _ in 0..length {
            let longer =
                histories.iter().flat_map(|it| events.iter().map(|&event| (it.clone(), event)));
            let play = |((mut cluster, mut waiting), event): ((Cluster, Vec<_>), Event)| {
                match event {
                    Event::Send(from, to) => cluster.send(from, to),
                    Event::Write(at, write) => {
                        cluster.write_unchecked(at, write);
                        waiting.extend(cluster.replicas[at].object.clone().map(|it| (2 - at, it)));
                    }
                }
                (cluster, waiting)
            };
            histories = longer.map(play).collect();
        }
        histories
    }

    /// Counts the histories whose result changes if replica 1 shrinks after it has heard from both others.
    /// With `adopts`, the others take its head. Otherwise they shrink their own copies.
    fn changed_by_shrinking(adopts: bool) -> usize {
        let is_changed = |(cluster, waiting): &(Cluster, Vec<(usize, Object)>)| {
            let [shrunk, whole] = [true, false].map(|shrinks| {
                let mut cluster = cluster.clone();
                cluster.now_ms = 5_000;
                // The trees have no expired collections.
                for end in [0, 2] {
                    if !cluster.shown(end).is_empty() {
                        cluster.send(end, 1);
                    }
                }
                for at in [1, 0, 2].into_iter().filter(|_| shrinks) {
                    let copies = [1, at].map(|it| &cluster.replicas[it].object);
                    if at == 1 || !adopts {
                        cluster.shrink(at, false);
                    } else if let [Some(Object::Collection(third)), Some(Object::Collection(own))] =
                        copies
                        && third.is_shrunk()
                        && third.has_all_writes_of(own)
                        && own.has_expired(cluster.now_ms)
                    {
                        cluster.replicas[at].object = copies[0].clone();
                    }
                }
                for (to, object) in waiting {
                    cluster.take(*to, object);
                }
                cluster.healed()
            });
            shrunk != whole
        };
        histories(4).iter().filter(|it| is_changed(it)).count()
    }

    #[test]
    #[ignore = "slow"]
    fn the_news_from_a_third_owner_makes_shrinking_safe_in_every_short_history() {
        assert_eq!(changed_by_shrinking(true), 0);
        assert_ne!(changed_by_shrinking(false), 0);
    }

    #[test]
    fn an_earlier_state_without_a_deadline_does_not_return() {
        for is_written_again in [false, true] {
            let mut cluster = Cluster::new();
            cluster.write(0, HSet("old", "1"));
            cluster.send(0, 2);
            cluster.write(0, Expire(100));
            cluster.now_ms = 5_000;
            cluster.shrink(0, true);
            if is_written_again {
                cluster.write(0, HSet("new", "1"));
            }
            assert_eq!(cluster.healed(), if is_written_again { "new=1" } else { "" });
        }
    }

    #[test]
    fn a_separate_life_of_the_key_keeps_its_later_deadline() {
        let mut cluster = Cluster::new();
        cluster.write(0, HSet("ours", "1"));
        cluster.write(0, Expire(100));
        cluster.write(2, HSet("theirs", "1"));
        cluster.write(2, Expire(90_000));
        cluster.write(0, HSet("last", "1"));
        cluster.send(0, 1);
        cluster.now_ms = 5_000;
        cluster.shrink(0, false);
        assert_eq!(cluster.healed(), "theirs=1");
    }
}
