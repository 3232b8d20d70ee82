//! Writes: turns the contents that commands have changed into the next state of the collection.

use std::borrow::Cow;
use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::contents::{Delta, Elements, Trim, find, ranks_with};
use super::element::{Body, Key, WriteId};
use super::head::{Head, Rank, Writer};
use super::paged::Paged;
use super::receipt::{self, Receipts};
use super::restart::{KEPT_BYTES_MAX, Restarts};
use super::sum::{self, MISSING, Moment, moment};
use super::tree::{Role, is_many, keeps_few};
use super::{Collection, Contents, Element, Kind, Outline, bitmap};
use crate::clock::{Actor, Dot, Hlc};
use crate::object::{Object, Stamp};

/// A write that replaces a paged collection reads the old elements for its receipts, if they take at most this much memory.
const REPLACED_BYTES_MAX: u64 = 16 << 20;

/// The node that writes a collection, and what it knows about the key's history.
#[derive(Clone, Copy, Debug)]
pub struct Author {
    /// The timestamp of the write. It should be later than the object that was read and than `complete`, and is raised
    /// otherwise.
    pub time: Hlc,
    /// The time at which expiry is judged, in Unix milliseconds.
    pub wall_ms: u64,
    /// The object that was read includes every write to the key up to this time. The collection records that, so that a
    /// replica which still holds an earlier life of the key cannot bring back its elements.
    pub complete: Hlc,
    /// The lowest base for a key that is missing, empty or expired. It must outrank every deletion that this node may
    /// have forgotten.
    pub floor: Stamp,
    /// Whether the key was deleted or overwritten before the elements were added. The write then acts like a `DEL`
    /// followed by a revision.
    pub independent: bool,
    /// An actor that this node may continue. The object that was read must include that actor's latest write to the
    /// key, even if that write failed.
    pub kept: Option<Actor>,
    /// An actor that has never written to the key. It is used if `kept` cannot be continued.
    pub fresh: Actor,
    /// If this many writers hold elements, a further one adds its elements to a pool. That requires `time` to be later than
    /// every earlier write of this node, also in earlier runs.
    pub writers_max: Option<usize>,
}

/// The records that a write keeps for a merge with concurrent writes.
#[derive(Clone, Copy, Debug)]
pub struct History {
    /// The write drops the records up to this time, because all owners have them.
    pub stable: Hlc,
    /// Whether a change of only deadlines is marked as a refresh.
    pub marks_refreshes: bool,
}

impl Author {
    /// Returns the author with a time that is later than the object which it has read.
    pub(super) fn after(&self, written: Hlc) -> Self {
        Self { time: self.time.max(written.max(self.complete).next()), ..*self }
    }

    /// Records the write in a head. Returns the position of its writer, and its id. `changed` is
    /// set for a refresh.
    pub(super) fn begin_write(
        &self,
        head: &mut Head,
        base: Stamp,
        changed: Option<Moment>,
    ) -> (usize, WriteId) {
        let time = self.time;
        let complete = head.claimable(self.complete);
        let kept = self.kept.and_then(|actor| head.writer(actor)).filter(|kept| kept.base == base);
        let writer = match kept {
            Some(kept) => {
                Writer { newest: time, complete: complete.max(kept.complete), changed, ..*kept }
            }
            None => Writer {
                actor: self.fresh,
                base,
                first: time,
                newest: time,
                complete,
                changed,
                elements: 0,
            },
        };
        (head.put(writer), WriteId { time, actor: writer.actor })
    }
}

impl Collection {
    /// Returns the collection that results from writing `contents`, which were read from `held` or started empty. This
    /// takes O(log n) for each changed element.
    pub fn revise<V>(held: Option<&Object<V>>, contents: &Contents, author: &Author) -> Self {
        Self::revise_with_history(held, contents, author, None)
    }

    /// Like [`Self::revise`]. With a `history`, the write records removals and keeps expired
    /// elements, for a merge with concurrent writes.
    pub fn revise_with_history<V>(
        held: Option<&Object<V>>,
        contents: &Contents,
        author: &Author,
        history: Option<History>,
    ) -> Self {
        let author = author.after(held.map_or(Hlc::ZERO, Object::written));
        let records = Records::of(held, contents, &author, history);
        if let Some(origin) = contents.origin.as_ref().filter(|_| contents.is_renamed) {
            let time = author.time.max(contents.stored().summary().newest.next());
            let Revision { head, id, .. } =
                Revision::restarting(held, contents.kind(), &Author { time, ..author }, records);
            return Self::renamed(head, id, contents, origin);
        }
        let mut lineage = contents.origin.as_ref().map(|origin| origin.lineage.clone());
        let (mut revision, delta) = match (held, &contents.delta) {
            (Some(Object::Collection(held)), Some(delta)) if !held.is_remnant() => {
                let start = (held.0.head.clone(), held.base());
                let revision = Revision::new(start, delta.stored.clone(), &author, records);
                (revision.pooled(author.writers_max), Some(delta))
            }
            _ => {
                let revision = Revision::replacing(held, contents, &author, records);
                lineage = match held {
                    Some(Object::Collection(held)) if revision.is_some() => {
                        held.paged().map(Paged::lineage)
                    }
                    _ => None,
                };
                let restart = || Revision::restarting(held, contents.kind(), &author, records);
                (revision.unwrap_or_else(restart), None)
            }
        };
        match delta {
            Some(delta) => revision.apply(delta, contents),
            None => contents.elements.iter().for_each(|it| revision.add(it, records.changed)),
        }
        let expires_ms = contents.expires_ms();
        if delta.map_or(expires_ms != 0, |delta| delta.sets_deadline) {
            revision.remove(ranks_with(&revision.elements, Key::Deadline));
            let deadline = Element::pending(Body::Deadline { expires_ms, changed: None });
            revision.add(&deadline, records.changed);
        }
        if let Some(stable) = records.stable {
            let bytes_max =
                if contents.is_new() { receipt::REFILLED_BYTES_MAX } else { receipt::BYTES_MAX };
            let obsolete =
                receipt::obsolete(&revision.elements, &revision.restarts, stable, bytes_max);
            revision.remove_ranks(&obsolete);
        }
        let Revision { mut head, elements, id, .. } = revision;
        head.prune();
        let kind = (!contents.is_empty()).then_some((id, contents.kind()));
        let fields = contents.field_deadlines();
        Self::derived(
            head,
            Outline { kind, expires_ms, fields },
            elements,
            lineage,
            delta.is_some(),
        )
    }
}

/// Returns the head and the base for contents that replace everything in `held`.
pub(super) fn restart<V>(held: Option<&Object<V>>, kind: Kind, author: &Author) -> (Head, Stamp) {
    let marked = |mark| Head { mark, writers: Vec::new() };
    let held_base = held.and_then(Object::base);
    if author.independent {
        let own = Stamp { written: author.time, dot: Dot { actor: author.fresh, counter: 1 } };
        let base = held_base.map_or(own, |base| base.max(own));
        return (marked(Some(Rank::of_change(base, own))), base);
    }
    let head = match held {
        // A counter or bitmap goes on from a live string, so it keeps the string's base like any revision.
        Some(Object::Lww(version))
            if matches!(kind, Kind::Counter | Kind::Bitmap) && version.is_live(author.wall_ms) =>
        {
            return (marked(Some(Rank::of(version))), version.base());
        }
        None | Some(Object::Siblings(_)) => marked(None),
        Some(Object::Lww(version)) => marked(Some(Rank::of(version))),
        // The key is deleted as of its deadline. Two nodes that restart it concurrently make the same mark, so neither
        // removes the other's new elements.
        Some(Object::Collection(held)) if held.has_expired(author.wall_ms) => {
            let deadline = Hlc::from_millis(held.0.outline.expires_ms).min(author.time);
            let written = Hlc::from_u64(deadline.as_u64().saturating_sub(1)).max(held.written());
            marked(Some(Rank::of_change(held.base(), Stamp { written, dot: Dot::LAST })))
        }
        Some(Object::Collection(held)) => {
            let mut head = held.0.head.clone();
            head.clear_counts();
            head
        }
    };
    (head, held_base.map_or(author.floor, |base| base.max(author.floor)))
}

/// Iterates over the first and the last element of each cut.
pub(super) fn pairs(cuts: &Elements) -> impl Iterator<Item = (&Arc<Element>, &Arc<Element>)> {
    cuts.iter().zip(cuts.iter().skip(1)).step_by(2)
}

/// The [`History`] of one write.
#[derive(Clone, Copy)]
struct Records {
    stable: Option<Hlc>,
    marks_refreshes: bool,
    /// If the whole write is a refresh, the last change of the key.
    changed: Option<Moment>,
}

impl Records {
    fn of<V>(
        held: Option<&Object<V>>,
        contents: &Contents,
        author: &Author,
        history: Option<History>,
    ) -> Self {
        let marks_refreshes = history.is_some_and(|it| it.marks_refreshes);
        let may_be_refresh = marks_refreshes && !author.independent && !contents.is_renamed;
        let refreshed =
            held.filter(|held| may_be_refresh && contents.is_refresh_of(held, author.wall_ms));
        let changed = refreshed.and_then(Object::changed).map(Stamp::moment);
        Self { stable: history.map(|it| it.stable), marks_refreshes, changed }
    }
}

/// A write in progress.
struct Revision {
    head: Head,
    elements: Elements,
    id: WriteId,
    writer: Writer,
    /// The position in the head of the actor in `id`, which is the writer or its pool.
    holder: usize,
    restarts: Restarts,
    wall_ms: u64,
    records: Records,
}

impl Revision {
    fn new(
        (mut head, base): (Head, Stamp),
        elements: Elements,
        author: &Author,
        records: Records,
    ) -> Self {
        let (holder, id) = author.begin_write(&mut head, base, records.changed);
        let (writer, restarts) = (head.writers[holder], Restarts::default());
        let mut revision =
            Self { head, elements, id, writer, holder, restarts, wall_ms: author.wall_ms, records };
        revision.settle_restarts();
        revision
    }

    /// Gives the new elements to a pool, if the head has too many writers.
    fn pooled(mut self, writers_max: Option<usize>) -> Self {
        if let Some(pool) =
            writers_max.and_then(|it| self.head.begin_pooled_write(&self.writer, it))
        {
            (self.holder, self.id.actor) = (pool, self.head.writers[pool].actor);
        }
        self
    }

    /// Starts a write of new contents that drops the history of `held`.
    fn restarting<V>(
        held: Option<&Object<V>>,
        kind: Kind,
        author: &Author,
        records: Records,
    ) -> Self {
        let (head, base) = restart(held, kind, author);
        Self::new((head, bitmap::separated(base, kind)), Elements::default(), author, records)
    }

    /// Starts a write of new contents that keeps the history of `held`. Returns `None` if the history cannot be kept.
    fn replacing<V>(
        held: Option<&Object<V>>,
        contents: &Contents,
        author: &Author,
        records: Records,
    ) -> Option<Self> {
        let Object::Collection(held) = held? else { return None };
        let restartable = held.restartable(author);
        let held = restartable.as_ref().unwrap_or(held);
        if records.stable.is_none()
            || author.independent
            || held.is_remnant()
            || !held.has_elements()
        {
            return None;
        }
        if held.is_paged() && held.size().memory_bytes() > REPLACED_BYTES_MAX {
            return None;
        }
        let has_expired = held.has_expired(author.wall_ms);
        if has_expired && held.size().bytes > KEPT_BYTES_MAX {
            return None;
        }
        let start = (
            held.whole().0.head.clone(),
            bitmap::separated(held.base().max(author.floor), contents.kind()),
        );
        let mut revision = Self::new(start, held.elements(), author, records);
        if !has_expired {
            revision.remove(ranks_with(&revision.elements, Key::Deadline));
            let removed = revision.remove(0..receipt::ranks(&revision.elements).start);
            revision.add_receipts(&removed, contents);
            return Some(revision);
        }
        // Only one expired life is kept, so that a key with a short lifetime stays small.
        if revision.restarts.latest.is_some() {
            return None;
        }
        let (seen, expired_ms) = (held.written(), held.0.outline.expires_ms);
        revision.add(&Element::pending(Body::Restart { seen, expired_ms }), None);
        revision.restarts = Restarts::of(&revision.elements);
        revision.restarts.latest.is_some().then_some(revision)
    }

    /// Removes the restarts that have no effect. Removes the others, with the elements that they hide, if they are stable.
    fn settle_restarts(&mut self) {
        let restarts = Restarts::of(&self.elements);
        self.remove_ranks(&restarts.void);
        if restarts.latest.is_none() || restarts.latest > self.records.stable {
            self.restarts = restarts;
            return;
        }
        let mut ranks = restarts.hidden(&self.elements);
        ranks.extend(ranks_with(&self.elements, Key::Restart));
        ranks.sort_unstable();
        ranks.dedup();
        self.remove_ranks(&ranks);
    }

    /// Whether a removed field without increments gets a receipt, beside `count` recent ones.
    fn has_room_for_receipt(&self, field: &Element, contents: &Contents, count: usize) -> bool {
        let may_be_refreshed =
            count < receipt::UNDATED_MAX || field.expires_ms() != 0 || contents.expiring > 0;
        count < receipt::UNCOUNTED_MAX
            && ((self.records.marks_refreshes && may_be_refreshed)
                || sum::number(field.value()).is_some())
    }

    /// Adds a receipt for each `removed` field or number that `contents` do not continue.
    fn add_receipts(&mut self, removed: &[Arc<Element>], contents: &Contents) {
        let Some(stable) = self.records.stable else { return };
        let receipts = self.elements.range(receipt::ranks(&self.elements));
        let mut count = receipts.filter(|it| it.id.time > stable).count();
        let mut bytes = 0;
        for old in removed.chunk_by(|a, b| a.key() == b.key()) {
            let last = &old[old.len() - 1];
            let Some(kind) = last.kind() else { continue };
            let is_incremented = old.iter().any(|it| it.is_incremented());
            let has_room =
                || kind == Kind::Hash && self.has_room_for_receipt(last, contents, count);
            // Another node may have refreshed an expired field, which must then keep its count.
            if !(is_incremented || has_room()) || (1..=self.wall_ms).contains(&last.expires_ms()) {
                continue;
            }
            let pending = moment(WriteId::pending());
            let has_ended =
                find(&contents.elements, last.key()).1.is_none_or(|new| match &new.sum {
                    Some(sum) if sum.origin != pending => {
                        sum.origin == MISSING && sum.shares.iter().all(|it| it.first == pending)
                    }
                    _ => is_incremented,
                });
            if !has_ended {
                continue;
            }
            let body = Body::Receipt { kind, name: last.name().to_vec().into() };
            let mut new = Element { id: self.id, body, sum: None };
            // A pool also has the receipts of earlier epochs, which the new one does not cover.
            let is_own = |id: WriteId| id.actor == self.id.actor && id.time >= self.writer.first;
            let is_replaced = |it: &Arc<Element>| is_own(it.id) || it.id.time <= stable;
            let ranks = ranks_with(&self.elements, new.key());
            let ranks: Vec<_> =
                ranks.filter(|&rank| self.elements.get(rank).is_some_and(is_replaced)).collect();
            let mut earlier = self.remove_ranks(&ranks);
            earlier.retain(|it| it.id.time > stable);
            let seen = if self.records.marks_refreshes && kind == Kind::Hash {
                receipt::seen_writes(&self.head, &self.writer)
            } else {
                Vec::new()
            };
            new.sum = Some(Box::new(receipt::covering(old, &earlier, seen, &self.writer)));
            (count, bytes) = (count + 1, bytes + new.bytes());
            self.insert(new);
            if bytes >= receipt::BYTES_MAX {
                return;
            }
        }
    }

    fn apply(&mut self, delta: &Delta, contents: &Contents) {
        // Concurrent writes may have left hidden elements of other kinds. They must not reappear.
        let kind = contents.kind();
        let rank_of = |is_before: &dyn Fn(Kind) -> bool| {
            self.elements.partition_point(|element| element.kind().is_some_and(is_before))
        };
        if !contents.is_paged() || self.elements.summary().has_several_kinds() {
            let (start, end) = (rank_of(&|other| other < kind), rank_of(&|other| other <= kind));
            self.cut(end..rank_of(&|_| true));
            self.cut(0..start);
        }
        if let Some(trim) = &delta.trim {
            self.apply_trim(trim, contents);
        }
        if let Some(cuts) = &delta.cuts {
            let incremented = self.incremented_within(cuts);
            self.apply_cuts(cuts, contents.len());
            self.add_receipts(&incremented, contents);
        }
        let removed = self.remove_ranks(&self.ranks_of(&delta.touched, contents.is_paged()));
        self.add_receipts(&removed, contents);
        // The old elements of each key are gone, unless a restart hides them.
        let is_batch = contents.is_paged()
            && self.elements.prefers_batch(delta.touched.len())
            && self.restarts.latest.is_none();
        for touched in delta.touched.iter().filter(|touched| touched.is_pending()) {
            if is_batch && touched.is_scanned() && touched.sum.is_none() && !delta.removes_elements
            {
                let element = self.written(touched, self.inherited_change(touched, &removed));
                self.head.writers[self.holder].elements += 1;
                self.elements.add_later(Arc::new(element), Role::Elements);
            } else if let (_, Some(element)) = find(&contents.elements, touched.key()) {
                self.add(element, self.inherited_change(element, &removed));
            }
        }
    }

    /// Returns the last change of an element's value, if the write changes only its deadline.
    fn inherited_change(&self, element: &Element, removed: &[Arc<Element>]) -> Option<Moment> {
        if !self.records.marks_refreshes || !element.keeps_value() {
            return None;
        }
        // A counter is the key's whole value, so it must stay as long as its writer does.
        if element.kind() == Some(Kind::Counter) {
            return self.records.changed;
        }
        let start = removed.partition_point(|it| it.key() < element.key());
        let replaced = removed[start..].iter().take_while(|it| it.key() == element.key());
        replaced.map(|it| it.changed()).max()
    }

    /// Takes the result of a trim. Its collection has one kind and no restart, so the write has changed no element yet.
    fn apply_trim(&mut self, trim: &Trim, contents: &Contents) {
        let within_cuts = trim.delta.cuts.as_ref().map(|cuts| self.incremented_within(cuts));
        self.elements = trim.kept.clone();
        for writer in &mut self.head.writers {
            writer.elements -= trim.removed.get(&writer.actor).unwrap_or(&0);
        }
        self.add_receipts(&trim.numbers, contents);
        if let Some(mut incremented) = within_cuts {
            self.head.recount(&self.elements);
            incremented.retain(|it| find(&trim.delta.touched, it.key()).1.is_none());
            self.add_receipts(&incremented, contents);
        }
    }

    /// Returns the incremented members between these pairs of elements, as far as their receipts fit. This reads only
    /// the pages that have such members.
    fn incremented_within(&self, cuts: &Elements) -> Vec<Arc<Element>> {
        let elements = &self.elements;
        let wants_any = self.records.stable.is_some() && elements.summary().has_incremented();
        let (left_bytes, mut ranks) =
            (Cell::new(if wants_any { receipt::BYTES_MAX } else { 0 }), BTreeSet::new());
        for (first, last) in pairs(cuts).take_while(|_| left_bytes.get() > 0) {
            let cut = find(elements, first.key()).0..elements.rank_after(last.key());
            elements.search(
                cut,
                |it| left_bytes.get() == 0 || !it.has_incremented(),
                |rank, member| {
                    if member.is_incremented() && !ranks.contains(&rank) {
                        ranks.extend(ranks_with(elements, member.key()));
                        // A receipt has no score.
                        left_bytes.set(
                            left_bytes
                                .get()
                                .saturating_sub(member.bytes() - size_of::<f64>() as u64),
                        );
                    }
                },
            );
        }
        ranks
            .into_iter()
            .filter_map(|rank| elements.get(rank))
            .filter(|it| !self.restarts.hides(it))
            .cloned()
            .collect()
    }

    /// Removes the ranges between these pairs of elements. About `kept` elements remain.
    fn apply_cuts(&mut self, cuts: &Elements, kept: usize) {
        // Counting reads the pages that have several writers, so the smaller part is counted.
        let counts_rest = self.restarts.latest.is_none() && keeps_few(self.elements.len(), kept);
        for (first, last) in pairs(cuts) {
            let ranks = find(&self.elements, first.key()).0..self.elements.rank_after(last.key());
            if counts_rest {
                self.elements.cut(ranks);
            } else {
                self.cut(ranks);
            }
        }
        if counts_rest {
            self.head.recount(&self.elements);
        }
    }

    /// Returns the ranks of all elements that have the key of one of these.
    fn ranks_of(&self, touched: &Elements, is_paged: bool) -> Vec<usize> {
        if is_paged || !is_many(touched.len(), self.elements.len()) {
            let mut finger = self.elements.finger();
            let is_batch = is_paged && self.elements.prefers_batch(touched.len());
            let may_exist = |it: &&Arc<Element>| {
                !is_batch
                    || !it.is_pending()
                    || !it.is_scanned()
                    || self.elements.may_contain(it.key(), it.name())
            };
            return touched
                .iter()
                .filter(may_exist)
                .flat_map(|it| finger.ranks_with(it.key()))
                .collect();
        }
        let (mut touched, mut ranks) = (touched.iter().peekable(), Vec::new());
        for (rank, element) in self.elements.iter().enumerate() {
            while let Some(next) = touched.peek() {
                let order = if Arc::ptr_eq(next, element) {
                    Ordering::Equal
                } else {
                    next.key().cmp(&element.key())
                };
                if order.is_ge() {
                    ranks.extend(order.is_eq().then_some(rank));
                    break;
                }
                touched.next();
            }
        }
        ranks
    }

    /// Like [`Self::remove`], but need not read the elements.
    fn cut(&mut self, ranks: Range<usize>) {
        if ranks.is_empty() {
            return;
        }
        let hidden = self.restarts.latest.map_or_default(|_| self.restarts.hidden(&self.elements));
        let starts =
            hidden.into_iter().rev().filter(|rank| ranks.contains(rank)).map(|rank| rank + 1);
        let mut end = ranks.end;
        for start in starts.chain([ranks.start]) {
            self.head.uncount_range(&self.elements, start..end);
            self.elements.cut(start..end);
            end = start.saturating_sub(1);
        }
    }

    fn remove(&mut self, ranks: Range<usize>) -> Vec<Arc<Element>> {
        self.remove_ranks(&ranks.collect::<Vec<_>>())
    }

    /// Removes and returns the elements with these ranks, except those that a restart hides.
    fn remove_ranks(&mut self, ranks: &[usize]) -> Vec<Arc<Element>> {
        let (mut ranks, mut removed) = (Cow::Borrowed(ranks), Vec::with_capacity(ranks.len()));
        if self.restarts.latest.is_some() {
            ranks
                .to_mut()
                .retain(|&rank| self.elements.get(rank).is_some_and(|it| !self.restarts.hides(it)));
        }
        self.elements.remove_ranks(&ranks, |element| {
            self.head.uncount(element.id.actor);
            removed.push(Arc::clone(element));
        });
        removed
    }

    /// Adds an element. `changed` is set if the write only refreshes it.
    fn add(&mut self, element: &Element, changed: Option<Moment>) {
        self.insert(self.written(element, changed));
    }

    /// Returns a pending element as this write stores it.
    fn written(&self, element: &Element, changed: Option<Moment>) -> Element {
        let writer = self.writer;
        let mut element = Element { id: self.id, ..element.clone() };
        element.inherit_change(changed);
        if let Body::Item { place, .. } = &mut element.body {
            place.assign(self.id.tiebreak());
        }
        if let Some(mut sum) = element.sum.take() {
            let receipts = Receipts::of(&element, &self.elements, &self.restarts);
            // The value has outlived its removal, because a concurrent write changed its deadline. It counts as set again.
            if receipts.cover(sum.origin) || receipts.hide(&sum) {
                sum.origin = moment(self.id);
            }
            // Readers compare the shares with the receipts, so no share is folded while there is a receipt.
            sum.assign(
                self.id,
                writer.first,
                if receipts.is_empty() { writer.complete } else { Hlc::ZERO },
            );
            sum.settle_overwrites(
                self.id,
                self.records.stable.unwrap_or(self.id.time).min(writer.complete),
                self.records.stable.is_some(),
            );
            element.sum = Some(sum);
        }
        element
    }

    fn insert(&mut self, element: Element) {
        self.head.writers[self.holder].elements += 1;
        let rank = self.elements.partition_point(|other| other.storage_order(&element).is_lt());
        self.elements.insert(rank, Arc::new(element));
    }
}
