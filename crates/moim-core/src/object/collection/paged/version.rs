//! The versions of a volume: writing the next one, and reading the stored one.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{BufMut, Bytes};

use super::super::Collection;
use super::super::large::ROW_FORMAT;
use super::super::tree::{Label, Labeller, PageReader, PageWriter, Role, Tree};
use super::tail::{ROW_ELEMENTS_MAX, Tail};
use super::volume::Pin;
use super::{
    Garbage, Miss, Name, PageWrites, Paged, Position, Rule, Shape, Trees, Volume, garbage,
};
use crate::codec::{DecodeError, Put, Reader};

/// The pages of a version, with the changes of its tail. Those pages stay on disk while this value exists.
#[derive(Clone, Debug)]
pub struct PagedVersion {
    pub(super) volume: Arc<Volume>,
    pub(super) trees: Arc<Trees>,
    pub(super) pin: Arc<Pin>,
    /// The digest of the stub that was written with it. A staged version has none.
    pub(super) digest: Option<u128>,
    pub(super) tail: Option<Arc<Tail>>,
    /// The numbers of the tail on disk. A staged version keeps them, because only a new root replaces that tail.
    pub(super) stored_tail: Range<u64>,
    pub(super) label: Option<Arc<Label>>,
    /// Whether a rename has changed the label since the version was written.
    pub(crate) is_renamed: bool,
}

/// The changes of a version that is not written yet.
#[derive(Clone, Debug)]
pub(super) struct EncodedPages {
    trees: Trees,
    rows: PageWrites,
    dropped: Vec<Garbage>,
    next_id: u64,
}

impl PagedVersion {
    /// Returns the version of a volume that has no rows yet.
    pub fn empty(volume: Arc<Volume>) -> Self {
        Self {
            pin: volume.pin(Position::default()),
            volume,
            trees: Arc::default(),
            digest: None,
            tail: None,
            stored_tail: 0..0,
            label: None,
            is_renamed: false,
        }
    }

    /// Returns its volume.
    pub fn volume(&self) -> &Arc<Volume> {
        &self.volume
    }

    /// Returns its place in the history of its volume.
    pub fn position(&self) -> Position {
        self.pin.position
    }

    /// Whether it was stored as this state of the collection.
    pub fn is_stored_as(&self, stub: &Collection) -> bool {
        self.digest == Some(stub.digest()) && !self.is_obsolete() && !self.is_renamed
    }

    /// Whether it was stored as this state of a collection that has been renamed since.
    pub fn is_renamed_from(&self, stub: &Collection) -> bool {
        self.digest == Some(stub.digest()) && !self.is_obsolete() && self.is_renamed
    }

    /// Whether it has been revoked, or replaced by a version with the same digest.
    pub(super) fn is_obsolete(&self) -> bool {
        let is_rewritten = self.position().number < self.volume.rewritten.load(Relaxed);
        self.is_revoked() || (is_rewritten && Rule::RewriteEndsVersion.holds())
    }

    pub(super) fn renamed(&self, labeller: Labeller) -> Self {
        let elements = labeller.label_stored(&self.trees.elements);
        let trees = Arc::new(self.trees.with_labelled(elements));
        Self { trees, label: Some(labeller.label), is_renamed: true, ..self.detached() }
    }

    /// Whether both result from the same write.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.pin, &other.pin) && self.is_renamed == other.is_renamed
    }

    /// Whether its pages have been deleted.
    pub fn is_revoked(&self) -> bool {
        self.pin.is_revoked.load(Relaxed)
    }

    /// Returns the same version with no page in memory.
    #[must_use]
    pub fn unloaded(&self) -> Self {
        self.map(Tree::unloaded)
    }

    pub(super) fn map(&self, change: impl FnMut(&Tree) -> Tree) -> Self {
        Self { trees: Arc::new(self.trees.map(change)), ..self.detached() }
    }

    pub(crate) fn shape(&self) -> Shape {
        let shape = self.volume.pager.shape;
        if self.volume.has_any_size.load(Relaxed) {
            Shape { paged_bytes: 0, ..shape }
        } else {
            shape
        }
    }

    /// Makes the pages of trees that were made from this version's.
    pub(super) fn encode_next(&self, new: &Trees) -> EncodedPages {
        let Self { volume, label, .. } = self;
        let (mut next_id, mut dropped, mut rows) =
            (self.position().next_id, Vec::new(), Vec::new());
        if self.is_renamed {
            let mut row = vec![ROW_FORMAT];
            Label::put(label.as_deref(), &mut row);
            rows.push((volume.key(Name::Label), Some(row.into())));
        }
        let [elements, by_score, by_hash] = self.replaced_by(new);
        // A bulk load would fill the cache with leaves that nobody reads.
        let is_bulk = new.elements.allows_edits()
            && new.elements.summary().has_scanned()
            && new.elements.len() > self.trees.elements.len() + ROW_ELEMENTS_MAX;
        let mut write = |replaced, new, role| {
            let source = PageReader::new(volume, role, label.as_ref());
            PageWriter::new(source, &mut next_id, &mut rows, !is_bulk).write(
                new,
                replaced,
                &mut dropped,
            )
        };
        let trees = Trees {
            elements: write(elements, &new.elements, Role::Elements),
            by_score: write(by_score, &new.by_score, Role::Index),
            by_hash: write(by_hash, &new.by_hash, Role::Index),
            writers: new.writers.clone(),
        };
        EncodedPages { trees, rows, dropped, next_id }
    }

    /// Writes such pages as the next version. No other state may use the pages from the id `private_id` on, so those are
    /// deleted at once if they are dropped.
    pub(super) fn write_next(
        &self,
        EncodedPages { trees, rows, mut dropped, next_id }: EncodedPages,
        collected: u64,
        private_id: u64,
        writes: &mut PageWrites,
    ) -> Self {
        let (volume, label) = (Arc::clone(&self.volume), self.label.clone());
        writes.extend(rows);
        let private = dropped.extract_if(.., |page| page.id >= private_id && !page.has_children);
        writes.extend(private.map(|page| (volume.key(Name::Page(page.id)), None)));
        let position =
            Position { number: self.position().number + 1, next_id, collected, tail_rows: 0 };
        writes.push((volume.key(Name::Garbage(position.number)), Some(garbage::encode(&dropped))));
        Self {
            pin: volume.pin(position),
            volume,
            trees: Arc::new(trees),
            digest: None,
            tail: None,
            stored_tail: self.stored_tail.clone(),
            label,
            is_renamed: false,
        }
    }

    fn encode_root(&self, digest: u128) -> Bytes {
        let (Position { number, next_id, collected, .. }, mut out) =
            (self.position(), Vec::with_capacity(256));
        out.push(ROW_FORMAT);
        out.put_u128(digest);
        for count in [number, next_id, collected, self.trees.writers.len() as u64] {
            out.put_varint(count);
        }
        for (&writer, &elements) in &self.trees.writers {
            out.put_u64(writer);
            out.put_varint(elements as u64);
        }
        Label::put(self.label.as_deref(), &mut out);
        for tree in self.trees.all() {
            tree.put_root(&mut out);
        }
        with_checksum(out)
    }

    fn decode_root(encoded: &Bytes, volume: &Arc<Volume>) -> Result<Self, DecodeError> {
        let mut reader = checked(encoded)?;
        let digest = Some(reader.u128("digest of a root")?);
        let position = Position {
            number: reader.varint("version of a root")?,
            next_id: reader.varint("next page")?,
            collected: reader.varint("collected version")?,
            tail_rows: 0,
        };
        let mut writers = BTreeMap::new();
        for _ in 0..reader.varint("writers of a root")? {
            writers.insert(
                reader.u64("writer")?,
                reader.count("elements of a writer", usize::MAX >> 20)?,
            );
        }
        let label = Label::take(&mut reader)?;
        let mut take =
            |role| Tree::take_root(&mut reader, &PageReader::new(volume, role, label.as_ref()));
        let trees = Arc::new(Trees {
            elements: take(Role::Elements)?,
            by_score: take(Role::Index)?,
            by_hash: take(Role::Index)?,
            writers,
        });
        reader.finish().map(|()| Self {
            pin: volume.pin(position),
            volume: Arc::clone(volume),
            trees,
            digest,
            tail: None,
            stored_tail: 0..0,
            label,
            is_renamed: false,
        })
    }
}

/// Ends a row with its checksum.
pub(super) fn with_checksum(mut row: Vec<u8>) -> Bytes {
    row.put_u64(crate::fingerprint(&row));
    row.into()
}

/// Returns a reader for the bytes between a row's format and its checksum.
pub(super) fn checked(row: &Bytes) -> Result<Reader, DecodeError> {
    let parts = row
        .split_last_chunk()
        .filter(|(front, sum)| crate::fingerprint(front).to_be_bytes() == **sum);
    let (front, _) = parts.ok_or(DecodeError::Invalid("checksum of a row"))?;
    let mut reader = Reader::new(row.slice_ref(front));
    reader.count("row format", ROW_FORMAT.into())?;
    Ok(reader)
}

impl Volume {
    /// Returns the stored version without its tail. This must run in an attempt.
    pub(super) fn read_root(self: &Arc<Self>) -> PagedVersion {
        let version =
            self.read(Name::Root).and_then(|root| PagedVersion::decode_root(&root, self).ok());
        version.unwrap_or_else(|| Miss::Unreadable.raise())
    }
}

impl Collection {
    /// Writes the changes since [`Self::writable_base`] as the next version of that volume. Returns an equal collection that
    /// consists of pages. The caller must store its stub in the same batch.
    #[must_use]
    pub fn write_pages(&self, collected: u64, writes: &mut PageWrites) -> Self {
        let (paged, base) =
            self.paged().zip(self.writable_base()).expect("the caller has prepared the collection");
        let pages = match paged.encoded.finished() {
            Some((_, pages)) => Arc::unwrap_or_clone(pages),
            None => base.encode_next(paged.trees()),
        };
        if Rule::RootDeletesTail.holds() {
            writes
                .extend(base.stored_tail.clone().map(|it| (base.volume.key(Name::Tail(it)), None)));
        }
        let next = base.write_next(pages, collected, u64::MAX, writes);
        if base.digest == Some(self.digest()) {
            next.volume.rewritten.store(next.position().number, Relaxed);
        }
        writes.push((next.volume.key(Name::Root), Some(next.encode_root(self.digest()))));
        self.with_paged(Paged::of(PagedVersion {
            digest: Some(self.digest()),
            stored_tail: 0..0,
            ..next
        }))
    }
}
