//! Reads objects from a pin of a [cut](crate::cut). These reads may block, so the server runs them on its reader threads.
//!
//! The node's cache and volumes follow the current data, so a read uses neither. It opens each large collection from the pin.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use moim_commands::transfer::{FULL_PART, encode_part};
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::object::paged::{Miss, PageSource, Pager, Shape, Volume, attempt};
use moim_core::object::{Assembly, Collection, Object};
use moim_storage::{Family, PageLimit, Snapshot};

use crate::api::{BatchId, Input, ReadId, ReplicaError};
use crate::keyspace;
use crate::message::{OpId, clamp_limit};
use crate::objects::{Answer, Listed, Listing, Part, Span};
use crate::stored::StoredObject;

/// A listing ends once its objects have this many bytes.
const LISTING_BYTES: usize = 2 << 20;

/// Work on a pin that must not run on the node's thread.
#[derive(Debug)]
pub enum PinWork {
    /// [Fill](View::fill) the view with a snapshot that has this batch, and no later one.
    Take(BatchId, View),
    /// [Run](PinRead::run) the read, and pass its result to the node.
    Read(PinRead),
    /// Drop the view. That can free much memory, and delete files.
    Drop(View),
}

/// A snapshot of a node's disk. It is empty until the disk has applied the batches that belong to it.
#[derive(Clone, Debug, Default)]
pub struct View {
    rows: Arc<Rows>,
    /// The collection that is being read in parts. Opening one that is not paged reads all its rows.
    opened: Arc<Mutex<Option<Collection>>>,
}

#[derive(Default)]
struct Rows(OnceLock<Box<dyn Snapshot>>);

/// A coordinator's question to a pin.
#[derive(Debug)]
pub struct PinRead {
    /// Identifies the read.
    pub id: ReadId,
    /// The coordinator, and its operation.
    pub asker: (NodeId, OpId),
    /// The pin.
    pub view: View,
    /// The partition and the namespace.
    pub place: Place,
    /// What to return. It is no summary, because the node has those in memory.
    pub part: Part,
    /// How far the node was complete at the cut.
    pub complete_until: Hlc,
    /// The node's sizes of pages.
    pub shape: Shape,
    /// A paged collection is listed as a stub if it would take more memory than this. Others may be four times as large.
    pub whole_bytes_max: u64,
}

impl View {
    /// Makes the view readable.
    pub fn fill(&self, snapshot: Box<dyn Snapshot>) {
        self.rows.0.get_or_init(|| snapshot);
    }

    /// Whether the view is readable.
    pub fn is_filled(&self) -> bool {
        self.rows.0.get().is_some()
    }
}

impl fmt::Debug for Rows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Rows")
    }
}

impl Rows {
    /// Passes the entries of a range to `visit` until it breaks. Each read from disk takes up to `entries_max` of them.
    fn visit(
        &self,
        family: Family,
        (mut from, to): (Bytes, Bytes),
        entries_max: usize,
        mut visit: impl FnMut(Bytes, Bytes) -> Option<ControlFlow<()>>,
    ) -> Option<()> {
        let limit = PageLimit { entries_max, bytes_max: LISTING_BYTES };
        loop {
            let page = self.0.get()?.scan(family, &from[..]..&to[..], limit).ok()?;
            let next = page.entries.last().filter(|_| page.more).map(|it| keyspace::after(&it.0));
            for (key, value) in page.entries {
                if visit(key, value)?.is_break() {
                    return Some(());
                }
            }
            let Some(next) = next else { return Some(()) };
            from = next;
        }
    }

    fn get(&self, family: Family, key: &Bytes) -> Result<Option<Bytes>, Miss> {
        let mut found = None;
        let keep = |_, value| {
            found = Some(value);
            Some(ControlFlow::Break(()))
        };
        self.visit(family, (key.clone(), keyspace::after(key)), 1, keep).ok_or(Miss::Unreadable)?;
        Ok(found)
    }
}

impl PageSource for Rows {
    fn read(&self, key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        self.get(Family::Data, key)
    }
}

impl PinRead {
    /// Reads the answer. A backup must not omit a damaged object, so any damage is an error.
    pub fn run(&self) -> Input {
        let answer = match &self.part {
            Part::Hints(span) | Part::Objects(span) | Part::Digests(span) => {
                self.list(span).map(Answer::Listing)
            }
            Part::Elements(key, from) => self.elements(key, *from),
            Part::HintedPartitions | Part::Roots => None,
        };
        Input::PinRead(self.id, Box::new((self.asker, answer.ok_or(ReplicaError::Disk))))
    }

    /// A listing never ends between two keys with the same hash, because the next chunk starts at a hash.
    fn list(&self, span: &Span) -> Option<Listing> {
        let limit = usize::from(clamp_limit(span.limit));
        let mut listing = Listing { complete_until: self.complete_until, ..Listing::default() };
        let (mut seen, mut bytes, mut last_hash) = (0, 0, None);
        let add = |persisted: Bytes, encoded: Bytes| {
            let (_, hash, key) = keyspace::split_data_key(&persisted)?;
            if last_hash.replace(hash) != Some(hash) && (seen >= limit || bytes >= LISTING_BYTES) {
                listing.complete_below = Some(hash);
                return Some(ControlFlow::Break(()));
            }
            (seen, bytes) = (seen + 1, bytes + encoded.len());
            let is_wanted = !keyspace::is_unlisted(&persisted)
                && (span.only.is_empty() || span.only.binary_search(&hash).is_ok())
                && (!matches!(self.part, Part::Hints(_))
                    || self.view.rows.get(Family::Hints, &persisted).ok()?.is_some());
            if is_wanted {
                let listed = self.listed(&persisted, encoded)?;
                if let Listed::Whole(_, whole) = &listed {
                    bytes += whole.len();
                }
                listing.entries.push((key, listed));
            }
            Some(ControlFlow::Continue(()))
        };
        self.view.rows.visit(Family::Data, span.range(self.place), limit + 1, add)?;
        Some(listing)
    }

    fn listed(&self, key: &Bytes, encoded: Bytes) -> Option<Listed> {
        let StoredObject { header, encoded, .. } = StoredObject::decode(encoded).ok()?;
        if matches!(self.part, Part::Digests(_)) {
            return Some(Listed::Digest(header.digest()));
        }
        let fits = |stub: &&Collection| {
            let factor = if is_paged(stub) { 1 } else { 4 };
            stub.size().memory_bytes() <= factor * self.whole_bytes_max
        };
        let Some(stub) = header.stub().filter(fits) else { return Some(Listed::Object(encoded)) };
        let opened = self.open(key, stub)?;
        let whole = attempt(|| Object::Collection(opened.whole().clone()).encode()).ok()?;
        Some(Listed::Whole(stub.digest(), whole))
    }

    fn elements(&self, key: &[u8], from: u64) -> Option<Answer> {
        let key = keyspace::data_key(self.place.partition, self.place.namespace, key);
        let stored = StoredObject::decode(self.view.rows.get(Family::Data, &key).ok()??).ok()?;
        let stub = stored.header.stub()?;
        let mut opened = self.view.opened.lock().unwrap_or_else(PoisonError::into_inner);
        let known = opened.take().filter(|it| it.digest() == stub.digest());
        let collection = known.or_else(|| self.open(&key, stub))?;
        let from = usize::try_from(from).ok()?;
        let (part, next) =
            attempt(|| encode_part(&collection.unloaded().contents(), from, FULL_PART)).ok()?;
        *opened = next.map(|_| collection);
        Some(Answer::Elements(part, next.map(|rank| rank as u64)))
    }

    fn open(&self, key: &[u8], stub: &Collection) -> Option<Collection> {
        let prefix = keyspace::rows_prefix(key, stub.location()?.rows);
        if is_paged(stub) {
            let pager = Pager::new(Arc::<Rows>::clone(&self.view.rows), self.shape);
            pager.allow_edits();
            let volume = Volume::new(&pager, prefix.into());
            volume.allow_any_size();
            return attempt(|| volume.open(stub)).ok();
        }
        let mut assembly = Assembly::new(stub, None);
        let add = |_, row| assembly.add_rows(std::iter::once(row)).ok().map(ControlFlow::Continue);
        self.view.rows.visit(Family::Data, keyspace::rows_range(&prefix), 4_096, add)?;
        assembly.finish(self.asker.0).ok().filter(|it| it.size() == stub.size())
    }
}

fn is_paged(stub: &Collection) -> bool {
    stub.location().is_some_and(|it| it.is_paged)
}
