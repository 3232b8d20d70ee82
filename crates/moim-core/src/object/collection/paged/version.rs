//! The versions of a volume: writing the next one, and opening the one that a stub names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{BufMut, Bytes};

use super::super::large::ROW_FORMAT;
use super::super::tree::{Label, Labeller, PageReader, PageWriter, Role, Tree};
use super::super::{Collection, Storage};
use super::volume::Pin;
use super::{Garbage, Miss, Name, PageWrites, Paged, Position, Shape, Trees, Volume, garbage};
use crate::codec::{DecodeError, Put, Reader};

/// Trees that consist only of pages. Those pages stay on disk while this value exists.
#[derive(Clone, Debug)]
pub struct PagedVersion {
    volume: Arc<Volume>,
    pub(super) trees: Arc<Trees>,
    pub(super) pin: Arc<Pin>,
    /// The digest of the stub that was written with it. A staged version has none.
    digest: Option<u128>,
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
        self.digest == Some(stub.digest()) && !self.is_revoked() && !self.is_renamed
    }

    /// Whether it was stored as this state of a collection that has been renamed since.
    pub fn is_renamed_from(&self, stub: &Collection) -> bool {
        self.digest == Some(stub.digest()) && !self.is_revoked() && self.is_renamed
    }

    pub(super) fn renamed(&self, labeller: Labeller) -> Self {
        let elements = labeller.label_stored(&self.trees.elements);
        let trees = Arc::new(self.trees.with_labelled(elements));
        Self { trees, label: Some(labeller.label), is_renamed: true, ..self.clone() }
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
        Self { trees: Arc::new(self.trees.map(change)), ..self.clone() }
    }

    pub(crate) fn shape(&self) -> Shape {
        self.volume.pager.shape
    }

    /// Makes the pages of trees that were made from this version's.
    pub(super) fn encode_next(&self, new: &Trees) -> EncodedPages {
        let Self { trees: old, volume, label, .. } = self;
        let (mut next_id, mut dropped, mut rows) =
            (self.position().next_id, Vec::new(), Vec::new());
        if self.is_renamed {
            let mut row = vec![ROW_FORMAT];
            Label::put(label.as_deref(), &mut row);
            rows.push((volume.key(Name::Label), Some(row.into())));
        }
        let mut write = |old, new, role| {
            let source = PageReader::new(volume, role, label.as_ref());
            PageWriter::new(source, role, &mut next_id, &mut rows).write(old, new, &mut dropped)
        };
        let trees = Trees {
            elements: write(&old.elements, &new.elements, Role::Elements),
            by_score: write(&old.by_score, &new.by_score, Role::Index),
            by_hash: write(&old.by_hash, &new.by_hash, Role::Index),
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
        let position = Position { number: self.position().number + 1, next_id, collected };
        writes.push((volume.key(Name::Garbage(position.number)), Some(garbage::encode(&dropped))));
        Self {
            pin: volume.pin(position),
            volume,
            trees: Arc::new(trees),
            digest: None,
            label,
            is_renamed: false,
        }
    }

    fn encode_root(&self, digest: u128) -> Bytes {
        let (Position { number, next_id, collected }, mut out) =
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
        out.put_u64(crate::fingerprint(&out));
        out.into()
    }

    fn decode_root(encoded: &Bytes, volume: &Arc<Volume>) -> Result<Self, DecodeError> {
        let checked = encoded
            .split_last_chunk()
            .filter(|(front, sum)| crate::fingerprint(front).to_be_bytes() == **sum);
        let mut reader = Reader::new(
            encoded.slice_ref(checked.ok_or(DecodeError::Invalid("checksum of a root"))?.0),
        );
        reader.count("root format", ROW_FORMAT.into())?;
        let digest = Some(reader.u128("digest of a root")?);
        let position = Position {
            number: reader.varint("version of a root")?,
            next_id: reader.varint("next page")?,
            collected: reader.varint("collected version")?,
        };
        let mut writers = BTreeMap::new();
        for _ in 0..reader.varint("writers of a root")? {
            writers.insert(
                reader.u64("writer")?,
                reader.count("elements of a writer", usize::MAX >> 20)?,
            );
        }
        let label = Label::take(&mut reader)?;
        let mut take = |role| {
            Tree::take_root(&mut reader, role, &PageReader::new(volume, role, label.as_ref()))
        };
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
            label,
            is_renamed: false,
        })
    }
}

impl Volume {
    /// Returns the collection of the stub that names this volume. This reads one row, and must run in an attempt.
    pub fn open(self: &Arc<Self>, stub: &Collection) -> Collection {
        let version =
            self.read(Name::Root).and_then(|root| PagedVersion::decode_root(&root, self).ok());
        let mut head = stub.0.head.clone();
        let Some(version) =
            version.filter(|it| it.is_stored_as(stub) && it.trees.count_into(&mut head))
        else {
            Miss::Unreadable.raise()
        };
        stub.with_form(Collection::new(
            head,
            stub.0.outline,
            Storage::Paged(Box::new(Paged::of(version))),
        ))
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
        let next = base.write_next(pages, collected, u64::MAX, writes);
        writes.push((next.volume.key(Name::Root), Some(next.encode_root(self.digest()))));
        self.with_paged(Paged::of(PagedVersion { digest: Some(self.digest()), ..next }))
    }
}
