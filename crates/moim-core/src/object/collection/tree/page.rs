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
use super::{Cell, Label, NO_PAGE, Node, Origin, Summary, Tree};
use crate::codec::{DecodeError, Put, Reader};

/// The memory that a decoded element and a decoded child take in addition to their encoding, in bytes.
const ELEMENT_BYTES: usize = 170;
const CHILD_BYTES: usize = 520;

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
    pub(super) label: Option<Arc<Label>>,
}

/// The rows that store a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageIds {
    pub(crate) own: u64,
    /// The base, if the page is stored as a patch.
    pub(crate) base: Option<u64>,
}

/// The reference to a page.
pub(super) struct Page {
    pub(super) source: PageReader,
    pub(super) ids: PageIds,
    checksum: u32,
    /// The encoded reference, which the parent stores.
    pub(super) entry: Bytes,
    /// Its own row. It is kept because the read of the base may be deferred.
    row: OnceLock<Bytes>,
    /// The base for a patch that replaces this page. It is set together with the node.
    pub(super) base: OnceLock<Arc<Base>>,
    /// The memory that the node takes. It is 0 until the node is read.
    memory_bytes: AtomicU64,
    is_used: AtomicBool,
}

impl PageReader {
    pub(crate) fn new(volume: &Arc<Volume>, role: Role, label: Option<&Arc<Label>>) -> Self {
        Self {
            volume: Arc::clone(volume),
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
                    children.push(Tree::of_entry(entry, role, height - 1, self, &mut codec)?);
                }
            }
        }
        Ok((role, node))
    }
}

impl Page {
    fn new(source: &PageReader, ids: PageIds, checksum: u32, entry: Bytes) -> Self {
        Self {
            source: source.clone(),
            ids,
            checksum,
            entry,
            row: OnceLock::new(),
            base: OnceLock::new(),
            memory_bytes: 0.into(),
            is_used: false.into(),
        }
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

    /// Reads the node of `tree`, or raises a [`Miss`].
    pub(super) fn read(&self, tree: &Tree) -> Node {
        let (source, id) = (&self.source, self.ids.own);
        let row = self.row.get_or_init(|| {
            source.volume.read(Name::Page(id)).unwrap_or_else(|| Miss::Unreadable.raise())
        });
        let page = source
            .expand(id, row)
            .filter(|(page, _)| checksum(page) == self.checksum || !Rule::PageChecksum.holds());
        let Some((encoded, base)) = page else { Miss::Unreadable.raise() };
        let node = match source.decode(id, encoded.clone()) {
            Ok((_, node)) if (node.len(), node.height()) == (tree.len, tree.cell.height) => node,
            _ => Miss::Unreadable.raise(),
        };
        let row_bytes = self.ids.base.map_or(0, |_| row.len() + base.page.len());
        let bytes = memory_bytes(&node, encoded.len() + row_bytes);
        count_loaded(bytes);
        self.charge(bytes);
        self.base.get_or_init(|| Arc::new(base));
        node
    }

    fn charge(&self, bytes: u64) {
        self.memory_bytes.store(bytes, Relaxed);
        self.source.volume.pager.loaded_bytes.fetch_add(bytes, Relaxed);
    }
}

impl Drop for Page {
    fn drop(&mut self) {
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
                    out.put_length_prefixed(
                        &child.page().expect("children are written first").entry,
                    );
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
        role: Role,
        (id, base): (u64, Base),
        out: &mut Vec<u8>,
    ) -> Self {
        let last = match &node {
            Node::Leaf(items) => items.last(),
            Node::Branch(children) => children.last().and_then(Self::bound),
        };
        let bound = Arc::new(last.expect("a page is not empty").separator());
        let (len, height) = (node.len(), node.height());
        let (checksum, summary) = (checksum(encoded), OnceLock::new());
        out.clear();
        out.reserve(256);
        out.put_varint(id);
        out.put_varint(id - base.id);
        out.put_u32(checksum);
        out.put_varint(len as u64);
        if role == Role::Elements {
            debug_assert!(
                known.is_none_or(|it| *it == Summary::of_node(&node)),
                "a summary is outdated"
            );
            summary
                .get_or_init(|| known.copied().unwrap_or_else(|| Summary::of_node(&node)))
                .put(out, len);
        }
        SequenceEncoder::new().put_next(out, &bound);
        let ids = PageIds { own: id, base: Some(base.id).filter(|base| *base != id) };
        let mut page = Page::new(source, ids, checksum, Bytes::copy_from_slice(out));
        page.charge(memory_bytes(&node, encoded.len() + base.page.len()));
        page.note_use();
        page.base = Arc::new(base).into();
        let cell = Cell {
            height,
            changed_nodes: 0.into(),
            node: node.into(),
            summary,
            origin: Origin::Page(Box::new(page), bound),
        };
        Self::of_cell(len, cell)
    }

    fn of_entry(
        entry: Bytes,
        role: Role,
        height: u8,
        source: &PageReader,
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
            Role::Elements => {
                Summary::take(&mut reader, len)?.with_write(source.write_of(id)).into()
            }
            Role::Index => OnceLock::new(),
        };
        let ids = PageIds { own: id, base: (distance > 0).then_some(id - distance) };
        let bound = Arc::new(codec.take_next(&mut reader)?);
        let page = Page::new(source, ids, checksum, entry);
        let cell = Cell {
            height,
            changed_nodes: 0.into(),
            node: OnceLock::new(),
            summary,
            origin: Origin::Page(Box::new(page), bound),
        };
        reader.finish().map(|()| Self::of_cell(len, cell))
    }

    /// Writes the reference to a tree that is a page or is empty.
    pub(crate) fn put_root(&self, out: &mut Vec<u8>) {
        out.push(self.cell.height);
        out.put_length_prefixed(self.page().map_or(&[], |page| &page.entry));
    }

    pub(crate) fn take_root(
        reader: &mut Reader,
        role: Role,
        source: &PageReader,
    ) -> Result<Self, DecodeError> {
        let (height, entry) = (reader.u8("height of a tree")?, reader.slice("root of a tree")?);
        if entry.is_empty() {
            return Ok(Self::default());
        }
        Self::of_entry(entry, role, height, source, &mut RowCodec::new())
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
            (Origin::Page(page, _), _) => self.with_node(page, &page.source, None),
            (Origin::Resolved(tree), _) => tree.unloaded().resolved(),
            (_, Some(Node::Branch(children))) => {
                Self::of(Node::Branch(children.iter().map(Self::unloaded).collect()))
            }
            _ => self.clone(),
        }
    }

    /// Whether one of its pages is in memory.
    pub(crate) fn has_loaded_page(&self) -> bool {
        match (self.page(), self.cell.node.get()) {
            (Some(_), node) => node.is_some(),
            (None, Some(Node::Branch(children))) => children.iter().any(Self::has_loaded_page),
            (None, _) => false,
        }
    }

    /// Evicts pages that have not been used since the last call passed them, and subtracts their memory from `bytes`.
    /// `round` varies the child at which the search starts.
    pub(crate) fn evict(&mut self, bytes: &mut u64, round: usize) {
        let (Some(node), before @ 1..) = (self.cell.node.get(), *bytes) else { return };
        let mut children =
            if let Node::Branch(children) = node { children.clone() } else { Vec::new() };
        let width = children.len();
        for at in 0..width {
            children[(round + at) % width].evict(bytes, round / width);
        }
        let Some(page) = self.page() else {
            if *bytes < before {
                *self = Self::with_base(Node::Branch(children), self.base().cloned());
            }
            return;
        };
        let was_used = page.is_used.swap(false, Relaxed);
        if !was_used && children.iter().all(|child| child.cell.node.get().is_none()) {
            *bytes = bytes.saturating_sub(page.memory_bytes.load(Relaxed));
            *self = self.with_node(page, &page.source, None);
        } else if *bytes < before {
            *self = self.with_node(page, &page.source, Some(Node::Branch(children)));
        }
    }

    /// Returns the same page in a new cell.
    pub(super) fn with_node(&self, page: &Page, source: &PageReader, node: Option<Node>) -> Self {
        let bound = Arc::clone(self.bound().expect("a page is not empty"));
        let mut copy = Page::new(source, page.ids, page.checksum, page.entry.clone());
        if node.is_some() {
            copy.charge(page.memory_bytes.load(Relaxed));
            copy.base.clone_from(&page.base);
        }
        let summary =
            self.cell.summary.get().map(|it| it.with_write(source.write_of(page.ids.own)));
        let cell = Cell {
            height: self.cell.height,
            changed_nodes: 0.into(),
            node: node.map_or_else(OnceLock::new, OnceLock::from),
            summary: summary.map_or_else(OnceLock::new, OnceLock::from),
            origin: Origin::Page(Box::new(copy), bound),
        };
        Self::of_cell(self.len, cell)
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
