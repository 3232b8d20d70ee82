//! Completes the damaged keys of a consistent group from the copies of the other owners.
//!
//! Only the most advanced owner does this. The group is closed meanwhile, so the other copies do not change. Each key gets
//! the latest value that any copy has. A deletion leaves no tombstone, so a key that a copy lacks is either lost or
//! deleted. The group's number of keys decides that: a first pass counts the keys by their [`Support`], and a second pass
//! writes them.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::object::{Header, Location, Object, Support, Tally};
use moim_storage::{Family, Write};

use super::collection::{Merge, Source};
use super::reads::next_key;
use super::{Action, Next};
use crate::group::State;
use crate::keyspace;
use crate::owners::Owners;
use crate::recovery::{GroupCopy, RawPage, RawRead, RawRecords};
use crate::rows::StoredRows;
use crate::stored::StoredObject;
use crate::turn::{Turn, field_deadline_ms, key_deadline_ms};

impl GroupCopy {
    /// Orders the copies by their progress. Of two copies with the same entries, the intact one is better.
    fn rank(&self) -> impl Ord + use<> {
        let ((recoveries, index), is_intact) =
            (self.applied.progress(), self.damaged_until.is_none());
        let reached = if is_intact { index } else { (index + u64::from(self.has_accepted)).max(1) };
        (recoveries, reached, is_intact, index)
    }

    /// Returns the time up to which the copy has had all writes.
    fn time(&self) -> Hlc {
        self.applied.time.max(self.damaged_until.unwrap_or_default())
    }
}

/// A position in the keys of one owner.
#[derive(Debug)]
struct Cursor {
    owner: NodeId,
    copy: GroupCopy,
    listed: VecDeque<(Bytes, Bytes)>,
    next: Option<Bytes>,
}

#[derive(Debug)]
enum Phase {
    /// The owners are asked for the states of their copies.
    Survey,
    Count(Tally),
    /// The keys with at least this support are kept.
    Write(Support),
}

/// The mending of one group.
#[derive(Debug)]
pub(super) struct GroupJob {
    pub(super) place: Place,
    /// The owners that the next pages come from.
    asked: Owners,
    cursors: Vec<Cursor>,
    phase: Phase,
    /// The large collection that is being merged, and this node's object for its key.
    merge: Option<(Merge, Option<StoredObject>)>,
    /// The state of the keys that have been written.
    state: State,
}

impl GroupJob {
    pub(super) fn new(place: Place, owners: Owners) -> Self {
        Self {
            place,
            asked: owners,
            cursors: Vec::new(),
            phase: Phase::Survey,
            merge: None,
            state: State::default(),
        }
    }

    /// Takes the pages of the last step. `own` is this node's copy now.
    pub(super) fn advance(
        &mut self,
        pages: Vec<RawPage>,
        own: Option<GroupCopy>,
        turn: &mut Turn,
    ) -> Next {
        let Some(own) = own.filter(|copy| copy.damaged_until.is_some()) else {
            return Next::End(None);
        };
        let is_unchanged = |(owner, page): (&NodeId, &RawPage)| {
            self.cursors.iter().any(|it| it.owner == *owner && page.copy == Some(it.copy))
        };
        let next = match self.phase {
            Phase::Survey => self.survey(&pages, own, turn),
            _ if !self.asked.iter().zip(&pages).all(is_unchanged) => Next::End(None),
            _ => self.take(pages, turn).unwrap_or_else(|| self.continue_pass(own, turn)),
        };
        if let Next::Read(reads) = &next {
            self.asked = reads.iter().map(|(owner, _)| *owner).collect();
        }
        next
    }

    fn survey(&mut self, pages: &[RawPage], own: GroupCopy, turn: &mut Turn) -> Next {
        let (place, [keys, _]) = (self.place, keyspace::group_ranges(self.place));
        if !self.asked.iter().all(|&owner| turn.can_ask(owner)) {
            return Next::End(None);
        }
        if pages.is_empty() {
            let read = RawRead {
                records: RawRecords::Group(place),
                to: keyspace::after(&keys.start),
                from: keys.start,
            };
            return Next::Read(self.asked.iter().map(|&owner| (owner, read.clone())).collect());
        }
        let cursor = |(&owner, page): (&NodeId, &RawPage)| {
            Some(Cursor {
                owner,
                copy: page.copy?,
                listed: VecDeque::new(),
                next: Some(keys.start.clone()),
            })
        };
        self.cursors = self.asked.iter().zip(pages).filter_map(cursor).collect();
        let Some(best) = self.cursors.iter().min_by_key(|it| Reverse(it.copy.rank())) else {
            return Next::End(None);
        };
        if best.owner != turn.own() {
            let is_intact = best.copy.damaged_until.is_none();
            return Next::End(is_intact.then_some(Action::Replace(place, best.owner)));
        }
        if own.has_accepted {
            return Next::End(Some(Action::ApplyAccepted(place)));
        }
        let time = self.cursors.iter().map(|it| it.copy.time()).fold(Hlc::ZERO, Hlc::max);
        self.state = State { time, keys: 0, next_deadline_ms: 0, ..own.applied };
        self.phase = Phase::Count(Tally::default());
        self.continue_pass(own, turn)
    }

    /// Passes the pages to the merge or to the cursors. Returns the next step if a merge has one.
    fn take(&mut self, mut pages: Vec<RawPage>, turn: &mut Turn) -> Option<Next> {
        if let Some((merge, _)) = &mut self.merge {
            let merged = match merge.advance(pages.pop(), turn) {
                ControlFlow::Continue(next) => return Some(next),
                ControlFlow::Break(merged) => merged,
            };
            let (merge, old) = self.merge.take()?;
            let new = merged.map(|it| StoredObject {
                encoded: Object::Collection(it.clone()).encode(),
                header: Header::Collection(it),
            });
            self.write(&merge.key, old.as_ref(), new, turn);
        }
        let asked = self.cursors.iter_mut().filter(|it| self.asked.contains(&it.owner));
        for (cursor, RawPage { listed, .. }) in asked.zip(pages) {
            (cursor.next, cursor.listed) = (next_key(&listed), listed.entries.into());
        }
        None
    }

    /// Visits keys in order, until a cursor needs its next page.
    fn continue_pass(&mut self, own: GroupCopy, turn: &mut Turn) -> Next {
        let (records, [keys, _]) =
            (RawRecords::Group(self.place), keyspace::group_ranges(self.place));
        while self.merge.is_none() {
            let empty = self.cursors.iter().filter(|it| it.listed.is_empty());
            let read = |it: &Cursor| {
                Some((it.owner, RawRead { records, from: it.next.clone()?, to: keys.end.clone() }))
            };
            let reads: Vec<_> = empty.filter_map(read).collect();
            if !reads.is_empty() {
                return Next::Read(reads);
            }
            if let Some((key, _)) = self.cursors.iter().filter_map(|it| it.listed.front()).min() {
                self.visit(&Bytes::copy_from_slice(key), turn);
            } else if let Phase::Count(tally) = self.phase {
                // A key that is later than the state shows that the state's number of keys is outdated.
                let is_known = self.state.time == own.applied.time;
                self.phase =
                    Phase::Write(tally.needed(if is_known { own.applied.keys } else { u64::MAX }));
                for cursor in &mut self.cursors {
                    cursor.next = Some(keys.start.clone());
                }
            } else {
                return Next::End(Some(Action::Adopt(self.place, self.state)));
            }
        }
        Next::Yield
    }

    fn visit(&mut self, key: &Bytes, turn: &mut Turn) {
        let take = |cursor: &mut Cursor| {
            let (_, value) = cursor.listed.pop_front_if(|(first, _)| first == key)?;
            StoredObject::decode(Bytes::copy_from_slice(&value)).ok()
        };
        let objects: Vec<_> = self.cursors.iter_mut().map(take).collect();
        let (found, copies) = (|| objects.iter().flatten(), || self.cursors.iter().zip(&objects));
        // A wrong correction changes a value and not its stamp, so the most common bytes win.
        let rank = |it: &&StoredObject| {
            (it.header.written(), found().filter(|other| other.encoded == it.encoded).count())
        };
        let Some(latest) = found().max_by_key(rank) else { return };
        let lacking = copies()
            .filter(|(it, object)| object.is_none() && it.copy.time() >= latest.header.written());
        let is_deleted = lacking.clone().any(|(it, _)| it.copy.damaged_until.is_none());
        let support = (!is_deleted).then(|| Support::of(found().count(), lacking.count()));
        let old =
            copies().find(|(it, _)| it.owner == turn.own()).and_then(|(_, object)| object.clone());
        match (&mut self.phase, latest.header.large()) {
            (Phase::Count(tally), _) => support.into_iter().for_each(|support| tally.add(support)),
            (Phase::Write(needed), _) if support < Some(*needed) => {
                self.write(key, old.as_ref(), None, turn);
            }
            (_, None) => self.write(key, old.as_ref(), Some(latest.clone()), turn),
            (_, Some(stub)) => {
                let sources = copies().filter_map(|(it, object)| match &object.as_ref()?.header {
                    Header::Collection(copy) if !copy.is_remnant() && stub.has_seen(copy) => {
                        Some(Source {
                            owner: it.owner,
                            copy: copy.clone(),
                            is_intact: it.copy.damaged_until.is_none(),
                        })
                    }
                    _ => None,
                });
                let merge =
                    Merge::new(key.clone(), RawRecords::Group(self.place), sources.collect());
                self.merge = Some((merge, old));
            }
        }
    }

    /// Replaces this node's object for a key. A large collection must have its elements.
    fn write(
        &mut self,
        key: &Bytes,
        old: Option<&StoredObject>,
        new: Option<StoredObject>,
        turn: &mut Turn,
    ) {
        if let Some(new) = &new {
            self.count(key, &new.header, turn);
        }
        if old.map(|it| &it.encoded) == new.as_ref().map(|it| &it.encoded) {
            return;
        }
        let old_rows = old.and_then(|it| {
            Some(StoredRows { id: it.header.large()?.location()?.rows, state: None })
        });
        let large = new.as_ref().and_then(|it| it.header.large());
        let rows =
            turn.store.write_rows(|rows, writes| rows.replace(key, (old_rows, large), writes));
        let stub =
            large.zip(rows).map(|(it, rows)| it.to_stub(Location { node: turn.own(), rows }));
        turn.store.overwrite(
            key.clone(),
            stub.map(|it| StoredObject::new(Object::Collection(it))).or(new),
        );
    }

    /// Adds a key to the state and to the group's index of deadlines, which may have lost rows too.
    fn count(&mut self, key: &Bytes, object: &Header, turn: &mut Turn) {
        let state = &mut self.state;
        (state.keys, state.time) = (state.keys + 1, state.time.max(object.written()));
        let deadline_ms =
            key_deadline_ms(object).into_iter().chain(field_deadline_ms(object)).min();
        let Some((deadline_ms, (.., user_key))) = deadline_ms.zip(keyspace::place_of(key)) else {
            return;
        };
        if !(1..=deadline_ms).contains(&state.next_deadline_ms) {
            state.next_deadline_ms = deadline_ms;
        }
        let key =
            keyspace::group_row(self.place, &keyspace::group_deadline_name(deadline_ms, user_key));
        turn.store.write_group_row(Write::Put { family: Family::Data, key, value: Bytes::new() });
    }
}
