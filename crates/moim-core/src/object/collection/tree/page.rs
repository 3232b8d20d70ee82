//! Nodes that are pages on disk: their encoding, and how they enter and leave memory.
//!
//! A node that was read stays in its cell, because callers borrow its elements. Eviction therefore makes a new tree with
//! empty cells. The memory is freed when the last clone of the old tree is dropped.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes};

use super::super::element::WriteId;
use super::super::large::{ROW_FORMAT, RowCodec, SequenceEncoder};
use super::super::paged::{Miss, Name, Rule, Volume, count_loaded};
use super::patch::{Base, PAGE_HEADER_BYTES, base_of};
use super::{Element, Label, NO_PAGE, Node, Origin, Reference, Summary, Tree, edits};
use crate::codec::{DecodeError, Put, Reader};

/// The memory that a decoded element and a decoded child take in addition to their encoding, in bytes.
const ELEMENT_BYTES: usize = 170;
const CHILD_BYTES: usize = 660;

/// Limits for decoding, which no real tree reaches.
const HEIGHT_MAX: u8 = 64;
const LEN_MAX: usize = usize::MAX >> 20;

/// The tree that a page belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Elements,
    /// The entries of an index have no summaries.
    Index,
}

/// The source of a tree's pages.
#[derive(Clone)]
pub(crate) struct PageReader {
    pub(super) volume: Arc<Volume>,
    pub(super) role: Role,
    pub(super) label: Option<Arc<Label>>,
}

/// The rows that store a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageIds {
    pub(crate) own: u64,
    /// The base, if the page is stored as a patch.
    pub(crate) base: Option<u64>,
}

/// A page as it is on disk. The cells that add edits to it share it.
pub(super) struct Page {
    pub(super) source: PageReader,
    pub(super) ids: PageIds,
    checksum: u32,
    len: usize,
    pub(super) height: u8,
    /// Its entry in the parent, up to the edits. It is valid only for a cell without edits.
    pub(super) entry: Bytes,
    pub(super) node: OnceLock<Node>,
    /// Its own row. It is kept because the read of the base may be deferred.
    row: OnceLock<Bytes>,
    /// The base for a patch that replaces this page. It is set together with the node, if at all.
    pub(super) base: OnceLock<Arc<Base>>,
    /// The memory that the node takes. It is 0 until the node is read.
    memory_bytes: AtomicU64,
    is_used: AtomicBool,
    pub(super) is_searched: AtomicBool,
    /// See the module `names`.
    pub(super) fingerprints: OnceLock<Option<Bytes>>,
}

impl PageReader {
    pub(crate) fn new(volume: &Arc<Volume>, role: Role, label: Option<&Arc<Label>>) -> Self {
        Self {
            volume: Arc::clone(volume),
            role,
            label: label.filter(|_| role == Role::Elements).cloned(),
        }
    }

    /// Returns the write that a rename has given to all elements below this page.
    pub(super) fn write_of(&self, id: u64) -> Option<WriteId> {
        self.label.as_ref()?.write_of(id)
    }

    /// Returns the page that a row stands for.
    fn expand(&self, id: u64, row: &Bytes) -> Option<(Bytes, Base)> {
        match base_of(row) {
            Some(base) => Base::apply(row, self.volume.read(Name::Page(base))?).ok(),
            None => Some((row.clone(), Base::new(id, row.clone()))),
        }
    }

    /// Decodes the row of a page whose entry is unknown. This must run in an attempt.
    pub(crate) fn decode_row(&self, id: u64, row: &Bytes) -> Option<(Role, Node)> {
        self.decode(id, self.expand(id, row)?.0).ok()
    }

    /// Decodes a page. Its elements share the allocation of `encoded`.
    fn decode(&self, id: u64, encoded: Bytes) -> Result<(Role, Node), DecodeError> {
        let (mut reader, mut codec) = (Reader::new(encoded), RowCodec::new());
        reader.count("page format", ROW_FORMAT.into())?;
        let role = [Role::Elements, Role::Index][reader.count("role of a page", 1)?];
        let (height, write) = (reader.u8("height of a page")?, self.write_of(id));
        let mut node = if height == 0 { Node::Leaf(Vec::new()) } else { Node::Branch(Vec::new()) };
        while reader.remaining() > 0 || node.width() == 0 {
            match &mut node {
                Node::Leaf(items) => {
                    reader.varint("length of an element")?;
                    let element = codec.take_next(&mut reader)?;
                    items.push(Arc::new(match write {
                        Some(id) => element.labelled(id),
                        None => element,
                    }));
                }
                Node::Branch(children) => {
                    let entry = reader.slice("entry of a page")?;
                    children.push(Tree::of_entry(
                        entry,
                        role,
                        height - 1,
                        self,
                        write,
                        &mut codec,
                    )?);
                }
            }
        }
        Ok((role, node))
    }
}

impl Page {
    fn new(
        source: &PageReader,
        ids: PageIds,
        checksum: u32,
        (len, height): (usize, u8),
        entry: Bytes,
    ) -> Self {
        Self {
            source: source.clone(),
            ids,
            checksum,
            len,
            height,
            entry,
            node: OnceLock::new(),
            row: OnceLock::new(),
            base: OnceLock::new(),
            memory_bytes: 0.into(),
            is_used: false.into(),
            is_searched: false.into(),
            fingerprints: OnceLock::new(),
        }
    }

    /// Returns its node, and reads it first if necessary.
    pub(super) fn node(&self) -> &Node {
        self.note_use();
        self.node.get_or_init(|| self.read())
    }

    /// Returns a copy that has this node in memory.
    pub(super) fn with_node(&self, source: &PageReader, node: Option<Node>) -> Arc<Self> {
        let mut copy =
            Self::new(source, self.ids, self.checksum, (self.len, self.height), self.entry.clone());
        copy.fingerprints.clone_from(&self.fingerprints);
        if let Some(node) = node {
            copy.charge(self.memory_bytes.load(Relaxed));
            copy.base.clone_from(&self.base);
            copy.node = node.into();
        }
        Arc::new(copy)
    }

    pub(super) fn note_use(&self) {
        self.is_used.store(true, Relaxed);
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        let id = self.ids.own;
        (id, self.checksum) == (other.ids.own, other.checksum)
            && Arc::ptr_eq(&self.source.volume, &other.source.volume)
            && self.source.write_of(id) == other.source.write_of(id)
    }

    /// Reads the node, or raises a [`Miss`].
    fn read(&self) -> Node {
        let (source, id) = (&self.source, self.ids.own);
        let row = self.row.get_or_init(|| {
            source.volume.read(Name::Page(id)).unwrap_or_else(|| Miss::Unreadable.raise())
        });
        let page = source
            .expand(id, row)
            .filter(|(page, _)| checksum(page) == self.checksum || !Rule::PageChecksum.holds());
        let Some((encoded, base)) = page else { Miss::Unreadable.raise() };
        let node = match source.decode(id, encoded.clone()) {
            Ok((_, node)) if (node.len(), node.height()) == (self.len, self.height) => node,
            _ => Miss::Unreadable.raise(),
        };
        let edit_bytes = node.edit_bytes();
        let mut bytes = memory_bytes(&node, encoded.len());
        if self.ids.base.is_some() {
            bytes += row.len() as u64;
        }
        // A second copy of many edits is not worth its memory. The page is then written whole.
        if self.ids.base.is_none() || edit_bytes < source.volume.pager.shape.page_bytes / 2 {
            bytes += self.ids.base.map_or(0, |_| base.page.len() as u64);
            self.base.get_or_init(|| Arc::new(base));
        }
        // Edits do not count, so that they do not lower the number of elements that work may visit.
        count_loaded(bytes.saturating_sub(edit_bytes));
        self.charge(bytes);
        node
    }

    /// Writes an entry up to its edits. The length and the summary include the edits.
    fn put_entry(&self, out: &mut Vec<u8>, len: usize, summary: Option<&Summary>, bound: &Element) {
        let PageIds { own, base } = self.ids;
        out.put_varint(own);
        out.put_varint(own - base.unwrap_or(own));
        out.put_u32(self.checksum);
        out.put_varint(len as u64);
        if let Some(summary) = summary {
            summary.put(out, len);
        }
        SequenceEncoder::new().put_next(out, bound);
    }

    fn put_fingerprints(&self, out: &mut Vec<u8>) {
        let known = self.fingerprints.get().and_then(Option::as_deref);
        out.put_length_prefixed(if self.height == 0 { known.unwrap_or_default() } else { &[] });
    }

    fn charge(&self, bytes: u64) {
        self.memory_bytes.store(bytes, Relaxed);
        self.source.volume.pager.loaded_bytes.fetch_add(bytes, Relaxed);
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        if let Some(node) = self.node.get() {
            node.prefetch_counts();
        }
        if let bytes @ 1.. = *self.memory_bytes.get_mut() {
            self.source.volume.pager.loaded_bytes.fetch_sub(bytes, Relaxed);
        }
    }
}

fn checksum(encoded: &[u8]) -> u32 {
    (crate::fingerprint(encoded) >> 32) as u32
}

fn memory_bytes(node: &Node, encoded_bytes: usize) -> u64 {
    let each = if let Node::Leaf(_) = node { ELEMENT_BYTES } else { CHILD_BYTES };
    (encoded_bytes + each * node.width()) as u64
}

/// Appends the output of `put` behind its length. Most items are short, so the length usually fits in one byte.
#[inline]
fn put_with_length(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.push(0);
    put(out);
    let end = out.len();
    let length = end - start - 1;
    if let Ok(short @ ..0x80) = u8::try_from(length) {
        out[start] = short;
        return;
    }
    let prefix_bytes = length.ilog2() as usize / 7 + 1;
    out.resize(start + prefix_bytes + length, 0);
    out.copy_within(start + 1..end, start + prefix_bytes);
    (&mut out[start..]).put_varint(length as u64);
}

impl Node {
    /// Encodes a node whose children are pages. The result replaces the contents of `out`.
    pub(super) fn encode(&self, role: Role, out: &mut Vec<u8>) {
        let header: [u8; PAGE_HEADER_BYTES] = [ROW_FORMAT, role as u8, self.height()];
        out.clear();
        out.reserve(4 << 10);
        out.put_slice(&header);
        match self {
            Self::Leaf(items) => {
                let mut encoder = SequenceEncoder::new();
                for item in items {
                    put_with_length(out, |out| encoder.put_next(out, item));
                }
            }
            Self::Branch(children) => {
                for child in children {
                    child.put_entry(out);
                }
            }
        }
    }
}

impl Tree {
    /// Makes a page of a node and its encoding. The page is a patch unless it has the id of `base`. `out` is a buffer.
    pub(super) fn new_page(
        node: Node,
        known: Option<&Summary>,
        encoded: &[u8],
        source: &PageReader,
        (id, base): (u64, Base),
        has_fingerprints: bool,
        out: &mut Vec<u8>,
    ) -> Self {
        let last = match &node {
            Node::Leaf(items) => items.last(),
            Node::Branch(children) => children.last().and_then(Self::bound),
        };
        let bound = Arc::new(last.expect("a page is not empty").separator());
        let (len, height) = (node.len(), node.height());
        debug_assert!(
            known.is_none_or(|it| *it == Summary::of_node(&node)),
            "a summary is outdated"
        );
        let summary = (source.role == Role::Elements)
            .then(|| known.copied().unwrap_or_else(|| Summary::of_node(&node)));
        let ids = PageIds { own: id, base: Some(base.id).filter(|base| *base != id) };
        let mut page = Page::new(source, ids, checksum(encoded), (len, height), Bytes::new());
        out.clear();
        out.reserve(256);
        page.put_entry(out, len, summary.as_ref(), &bound);
        if has_fingerprints && height == 0 {
            page.fingerprints = node.fingerprints().into();
            page.put_fingerprints(out);
        }
        page.entry = Bytes::copy_from_slice(out);
        page.charge(memory_bytes(&node, encoded.len() + base.page.len()));
        page.note_use();
        page.base = Arc::new(base).into();
        page.node = node.into();
        Self::of_page(len, Reference { page: Arc::new(page), bound, edits: Bytes::new() }, summary)
    }

    /// `write` is that which a rename has given to the elements of the page with this entry.
    fn of_entry(
        entry: Bytes,
        role: Role,
        height: u8,
        source: &PageReader,
        write: Option<WriteId>,
        codec: &mut RowCodec,
    ) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(entry.clone());
        let (id, distance) = (reader.varint("id of a page")?, reader.varint("base of a page")?);
        let checksum = reader.u32("checksum of a page")?;
        let len = reader.count("length of a page", LEN_MAX)?;
        if len == 0 || height > HEIGHT_MAX || distance > id || id == NO_PAGE {
            return Err(DecodeError::Invalid("entry of a page"));
        }
        let summary = match role {
            Role::Elements => Some(Summary::take(&mut reader, len)?),
            Role::Index => None,
        };
        let ids = PageIds { own: id, base: (distance > 0).then_some(id - distance) };
        let bound = Arc::new(codec.take_next(&mut reader)?);
        let mut page = Page::new(source, ids, checksum, (len, height), entry);
        if reader.remaining() > 0 {
            let fingerprints = reader.slice("fingerprints of a page")?;
            if !fingerprints.is_empty() {
                page.fingerprints = Some(fingerprints).into();
            }
        }
        let mut edits = Bytes::new();
        let mut own_write = source.write_of(id);
        if reader.remaining() > 0 {
            page.entry.truncate(page.entry.len() - reader.remaining());
            page.len = reader.count("length of a page without its edits", LEN_MAX)?;
            edits = reader.rest();
            if edits.is_empty() {
                return Err(DecodeError::Invalid("edits of a page"));
            }
            // The edits and the summary are as old as the page that stores them.
            own_write = write;
            if let Some(write) = write {
                edits = edits::labelled(&edits, write)?;
            }
        }
        let summary = summary.map(|it| it.with_write(own_write));
        Ok(Self::of_page(len, Reference { page: Arc::new(page), bound, edits }, summary))
    }

    /// Writes the entry of a page, after its length.
    fn put_entry(&self, out: &mut Vec<u8>) {
        let Reference { page, bound, edits } =
            self.reference().expect("children are written first");
        if edits.is_empty() {
            return out.put_length_prefixed(&page.entry);
        }
        put_with_length(out, |out| {
            page.put_entry(
                out,
                self.len,
                self.cell.summary.get().filter(|_| page.source.role == Role::Elements),
                bound,
            );
            page.put_fingerprints(out);
            out.put_varint(page.len as u64);
            out.put_slice(edits);
        });
    }

    /// Writes the reference to a tree that is a page or is empty.
    pub(crate) fn put_root(&self, out: &mut Vec<u8>) {
        out.push(self.cell.height);
        if self.is_page() { self.put_entry(out) } else { out.put_length_prefixed(&[]) }
    }

    pub(crate) fn take_root(reader: &mut Reader, source: &PageReader) -> Result<Self, DecodeError> {
        let (height, entry) = (reader.u8("height of a tree")?, reader.slice("root of a tree")?);
        if entry.is_empty() {
            return Ok(Self::default());
        }
        Self::of_entry(entry, source.role, height, source, None, &mut RowCodec::new())
    }

    /// Returns the rows of the root's page.
    pub(crate) fn page_ids(&self) -> Option<PageIds> {
        self.page().map(|page| page.ids)
    }

    pub(crate) fn is_branch(&self) -> bool {
        self.cell.height > 0
    }

    /// Returns an equal tree in which no page has been read.
    pub(crate) fn unloaded(&self) -> Self {
        match (&self.cell.origin, self.cell.node.get()) {
            (Origin::Page(it), _) => self.with_node(it, None),
            (Origin::Batch(batch), None) => batch.unloaded(),
            (Origin::Resolved(tree), _) => tree.unloaded().resolved(),
            (_, Some(Node::Branch(children))) => {
                Self::of(Node::Branch(children.iter().map(Self::unloaded).collect()))
            }
            _ => self.clone(),
        }
    }

    /// Whether one of its pages is in memory.
    pub(crate) fn has_loaded_page(&self) -> bool {
        match (self.page(), self.loaded_stored_node()) {
            (Some(_), node) => node.is_some(),
            (None, Some(Node::Branch(children))) => children.iter().any(Self::has_loaded_page),
            (None, _) => false,
        }
    }

    /// Evicts pages that have not been used since the last call passed them, and subtracts their memory from `bytes`.
    /// `round` varies the child at which the search starts.
    pub(crate) fn evict(&mut self, bytes: &mut u64, round: usize) {
        let (Some(node), before @ 1..) = (self.loaded_stored_node(), *bytes) else { return };
        let mut children =
            if let Node::Branch(children) = node { children.clone() } else { Vec::new() };
        let width = children.len();
        for at in 0..width {
            children[(round + at) % width].evict(bytes, round / width);
        }
        let Some(reference) = self.reference() else {
            if *bytes < before {
                *self = Self::with_base(Node::Branch(children), self.base().cloned());
            }
            return;
        };
        let page = &reference.page;
        let was_used = page.is_used.swap(false, Relaxed);
        let node = if !was_used && children.iter().all(|it| it.loaded_stored_node().is_none()) {
            *bytes = bytes.saturating_sub(page.memory_bytes.load(Relaxed));
            None
        } else if *bytes < before {
            Some(Node::Branch(children))
        } else {
            return;
        };
        *bytes = bytes.saturating_sub(self.cell.memory_bytes.load(Relaxed));
        *self = self.with_node(reference, node);
    }

    /// Returns the same page and edits in a new cell. `node` is the page's own.
    fn with_node(&self, old: &Reference, node: Option<Node>) -> Self {
        let page = old.page.with_node(&old.page.source, node);
        let reference = Reference { page, bound: Arc::clone(&old.bound), edits: old.edits.clone() };
        Self::of_page(self.len, reference, self.cell.summary.get().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_gets_the_shortest_length_prefix() {
        let (mut out, mut expected) = (Vec::new(), Vec::new());
        for length in [0, 1, 127, 128, 255, 256, 16_383, 16_384, 1 << 21] {
            let item: Vec<u8> = (1..=251).cycle().take(length).collect();
            put_with_length(&mut out, |out| out.extend_from_slice(&item));
            expected.put_length_prefixed(&item);
            assert!(out == expected, "{length} bytes");
        }
    }
}
