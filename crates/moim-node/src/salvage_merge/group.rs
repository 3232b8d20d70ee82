//! Completes the damaged keys of a consistent group from the copies of the other owners.
//!
//! Only the most advanced owner does this. The group is closed meanwhile, so the other copies do not change. Each key gets
//! the latest value that any copy has. A deletion leaves no tombstone, so a key that a copy lacks is either lost or
//! deleted. It counts as deleted if that copy cannot have lost it ([`LostWrites`]).
//!
//! The job stores a bookmark with its writes. A later job resumes there if the owners still have the same copies.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::Reader;
use moim_core::merkle::Place;
use moim_core::object::{Header, Location, Object};
use moim_protocol::consensus::State;
use moim_protocol::keyspace;
use moim_protocol::recovery::{GroupCopy, RawChunk, RawRead, RawRecords};
use moim_protocol::stored::StoredObject;
use moim_state::lost_writes::{self, LostWrites};
use moim_state::node_state::{NodeState, field_deadline_ms, key_deadline_ms};
use moim_state::owners::Owners;
use moim_state::rows::StoredRows;
use moim_storage::{Family, Write};

use super::collection::{Merge, Outdated, Source};
use super::reads::next_key;
use super::{Action, Next};

/// A position in the keys of one owner.
#[derive(Debug)]
struct Cursor {
    owner: NodeId,
    copy: GroupCopy,
    lost: LostWrites,
    listed: VecDeque<(Bytes, Bytes)>,
    next: Option<Bytes>,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// The owners are asked for the states of their copies.
    Survey,
    /// They are asked for the writes that they may have lost.
    Losses,
    Keys,
}

/// The salvage merge of one group.
#[derive(Debug)]
pub(super) struct GroupJob {
    pub(super) place: Place,
    /// The owners that the next chunks come from.
    asked: Owners,
    cursors: Vec<Cursor>,
    phase: Phase,
    /// The large collection that is being merged, and this node's object for its key.
    merge: Option<(Merge, Option<StoredObject>)>,
    /// The state of the keys that have been written.
    state: State,
    /// The last of those keys, unless the bookmark already names it.
    unsaved: Option<Bytes>,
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
            unsaved: None,
        }
    }

    /// Takes the chunks of the last step. `own` is this node's copy now.
    pub(super) fn advance(
        &mut self,
        chunks: Vec<RawChunk>,
        own: Option<GroupCopy>,
        state: &mut NodeState,
    ) -> Next {
        let Some(own) = own.filter(|copy| copy.damaged_until.is_some()) else {
            return Next::End(None);
        };
        let is_unchanged = |(owner, chunk): (&NodeId, &RawChunk)| {
            self.cursors.iter().any(|it| it.owner == *owner && chunk.copy == Some(it.copy))
        };
        let next = match self.phase {
            Phase::Survey => self.survey(&chunks, own, state),
            _ if !self.asked.iter().zip(&chunks).all(is_unchanged) => Next::End(None),
            _ => self.take(chunks, state).unwrap_or_else(|| self.continue_pass(state)),
        };
        self.save_bookmark(state);
        if let Next::Read(reads) = &next {
            self.asked = reads.iter().map(|(owner, _)| *owner).collect();
        } else if let Next::Fetch(owner, ..) = next {
            self.asked = std::iter::once(owner).collect();
        }
        next
    }

    fn survey(&mut self, chunks: &[RawChunk], own: GroupCopy, state: &mut NodeState) -> Next {
        let (place, [keys, _]) = (self.place, keyspace::group_ranges(self.place));
        if !self.asked.iter().all(|&owner| state.can_ask(owner)) {
            return Next::End(None);
        }
        if chunks.is_empty() {
            let read = RawRead {
                records: RawRecords::Group(place),
                to: keyspace::after(&keys.start),
                from: keys.start,
            };
            return Next::Read(self.asked.iter().map(|&owner| (owner, read.clone())).collect());
        }
        let cursor = |(&owner, chunk): (&NodeId, &RawChunk)| {
            let is_damaged = chunk.copy?.damaged_until.is_some();
            Some(Cursor {
                owner,
                copy: chunk.copy?,
                lost: if is_damaged { LostWrites::default() } else { LostWrites::none() },
                listed: VecDeque::new(),
                next: is_damaged.then(|| keys.start.clone()),
            })
        };
        self.cursors = self.asked.iter().zip(chunks).filter_map(cursor).collect();
        let Some(best) = self.cursors.iter().min_by_key(|it| Reverse(it.copy.rank())) else {
            return Next::End(None);
        };
        if best.owner != state.own() {
            let is_intact = best.copy.damaged_until.is_none();
            return Next::End(is_intact.then_some(Action::Replace(place, best.owner)));
        }
        if own.has_accepted {
            return Next::End(Some(Action::ApplyAccepted(place)));
        }
        let time = self.cursors.iter().map(|it| it.copy.time()).fold(Hlc::ZERO, Hlc::max);
        self.state = State { time, keys: 0, next_deadline_ms: 0, ..own.applied };
        self.phase = Phase::Losses;
        self.continue_pass(state)
    }

    /// Passes the chunks to the merge or to the cursors. Returns the next step if a merge has one.
    fn take(&mut self, mut chunks: Vec<RawChunk>, state: &mut NodeState) -> Option<Next> {
        if let Some((merge, _)) = &mut self.merge {
            let merged = match merge.advance(chunks.pop(), state) {
                ControlFlow::Continue(next) => return Some(next),
                ControlFlow::Break(Ok(merged)) => merged,
                ControlFlow::Break(Err(Outdated)) => return Some(Next::End(None)),
            };
            let (merge, old) = self.merge.take()?;
            let new = merged.map(|it| StoredObject {
                encoded: Object::Collection(it.clone()).encode(),
                header: Header::Collection(it),
            });
            self.write(&merge.key, old.as_ref(), new, state);
        }
        let asked = self.cursors.iter_mut().filter(|it| self.asked.contains(&it.owner));
        for (cursor, RawChunk { listed, .. }) in asked.zip(chunks) {
            cursor.next = next_key(&listed);
            if self.phase == Phase::Losses {
                cursor
                    .lost
                    .add_records(&keyspace::group_ranges(self.place)[0].start, listed.entries);
            } else {
                cursor.listed = listed.entries.into();
            }
        }
        None
    }

    /// Visits keys in order, until a cursor needs its next chunk.
    fn continue_pass(&mut self, state: &mut NodeState) -> Next {
        let [keys, _] = keyspace::group_ranges(self.place);
        while self.merge.is_none() {
            let records = if self.phase == Phase::Losses {
                RawRecords::LostWrites(Some(self.place))
            } else {
                RawRecords::Group(self.place)
            };
            let empty = self.cursors.iter().filter(|it| it.listed.is_empty());
            let read = |it: &Cursor| {
                Some((it.owner, RawRead { records, from: it.next.clone()?, to: keys.end.clone() }))
            };
            let reads: Vec<_> = empty.filter_map(read).collect();
            if !reads.is_empty() {
                return Next::Read(reads);
            }
            if let Some((key, _)) = self.cursors.iter().filter_map(|it| it.listed.front()).min() {
                self.visit(&Bytes::copy_from_slice(key), state);
            } else if self.phase == Phase::Losses {
                self.begin_keys(&keys.start, state);
            } else {
                return Next::End(Some(Action::Adopt(self.place, self.state)));
            }
        }
        Next::Yield
    }

    /// Identifies the copies that the job reads.
    fn fingerprint(&self) -> [u8; 8] {
        let mut bytes = Vec::new();
        for Cursor { owner, copy, .. } in &self.cursors {
            bytes.extend([owner.0, copy.time().as_u64()].into_iter().flat_map(u64::to_be_bytes));
            copy.applied.put(&mut bytes);
        }
        moim_core::fingerprint(&bytes).to_be_bytes()
    }

    /// Moves all cursors to the bookmark, or else to `start`.
    fn begin_keys(&mut self, start: &Bytes, state: &NodeState) {
        let own = self.cursors.iter().find(|it| it.owner == state.own());
        let resumed = own.and_then(|own| {
            let position = own.lost.bookmark.strip_prefix(&self.fingerprint())?;
            let mut reader = Reader::new(Bytes::copy_from_slice(position));
            Some((State::take(&mut reader).ok()?, keyspace::after(&reader.rest())))
        });
        let (group_state, next) = resumed.unwrap_or_else(|| (self.state, start.clone()));
        (self.phase, self.state) = (Phase::Keys, group_state);
        for cursor in &mut self.cursors {
            cursor.next = Some(next.clone());
        }
    }

    fn save_bookmark(&mut self, state: &mut NodeState) {
        let Some(key) = self.unsaved.take() else { return };
        let mut bookmark = self.fingerprint().to_vec();
        self.state.put(&mut bookmark);
        bookmark.extend_from_slice(&key);
        if let Some(own) = self.cursors.iter_mut().find(|it| it.owner == state.own()) {
            own.lost.bookmark = bookmark.into();
            store_summary(&own.lost, &keyspace::group_ranges(self.place)[0].start, state);
        }
    }

    fn visit(&mut self, key: &Bytes, state: &mut NodeState) {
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
        let written = latest.header.written();
        let is_deleted = copies().any(|(it, object)| {
            object.is_none() && it.copy.time() >= written && !it.lost.includes(key, written)
        });
        let old =
            copies().find(|(it, _)| it.owner == state.own()).and_then(|(_, object)| object.clone());
        match latest.header.large() {
            _ if is_deleted => self.write(key, old.as_ref(), None, state),
            None => self.write(key, old.as_ref(), Some(latest.clone()), state),
            Some(stub) => {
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
        state: &mut NodeState,
    ) {
        self.unsaved = Some(key.clone());
        if let Some(new) = &new {
            self.count(key, &new.header, state);
        }
        if old.map(|it| &it.encoded) == new.as_ref().map(|it| &it.encoded) {
            return;
        }
        let old_rows = old.and_then(|it| {
            Some(StoredRows { id: it.header.large()?.location()?.rows, state: None })
        });
        let large = new.as_ref().and_then(|it| it.header.large());
        let volume =
            state.store.write_pages(|pages, writes| pages.store_salvaged(key, large?, writes));
        let unpaged = large.filter(|it| !it.is_paged());
        let rows =
            state.store.write_rows(|rows, writes| rows.replace(key, old_rows, unpaged, writes));
        let stub = large.zip(rows.or(volume)).map(|(it, rows)| {
            it.to_stub(Location { node: state.own(), rows, is_paged: it.is_paged() })
        });
        if let Some(stub) = &stub {
            // A job that starts again must not bring back the elements that this merge has dropped.
            store_summary(&LostWrites::none(), &lost_writes::scope_of(key, stub).start, state);
        }
        state.store.overwrite(
            key.clone(),
            stub.map(|it| StoredObject::new(Object::Collection(it))).or(new),
        );
    }

    /// Adds a key to the state and to the group's index of deadlines, which may have lost rows too.
    fn count(&mut self, key: &Bytes, object: &Header, state: &mut NodeState) {
        let group_state = &mut self.state;
        (group_state.keys, group_state.time) = (
            group_state.keys + State::count_of(&key[keyspace::PREFIX_BYTES..]),
            group_state.time.max(object.written()),
        );
        let deadline_ms =
            key_deadline_ms(object).into_iter().chain(field_deadline_ms(object)).min();
        let Some((deadline_ms, (.., user_key))) = deadline_ms.zip(keyspace::place_of(key)) else {
            return;
        };
        if !(1..=deadline_ms).contains(&group_state.next_deadline_ms) {
            group_state.next_deadline_ms = deadline_ms;
        }
        let key =
            keyspace::group_row(self.place, &keyspace::group_deadline_name(deadline_ms, user_key));
        state.store.write_group_row(Write::Put { family: Family::Data, key, value: Bytes::new() });
    }
}

fn store_summary(lost: &LostWrites, start: &[u8], state: &mut NodeState) {
    state.store.write(lost.to_write(start));
}
