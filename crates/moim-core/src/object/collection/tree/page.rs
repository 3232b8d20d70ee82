//! Nodes that are pages on disk: their encoding, and how they enter and leave memory.
//!
//! A node that was read stays in its cell, because callers borrow its elements. Eviction therefore makes a new tree with
//! empty cells. The memory is freed when the last clone of the old tree is dropped.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes};

use super::super::large::{ROW_FORMAT, RowCodec};
use super::super::paged::{Miss, Name, Volume, count_loaded};
use super::{Cell, Element, Node, Origin, Summary, Tree};
use crate::codec::{DecodeError, Put, Reader};

/// The memory that a decoded element and a decoded child take in addition to their encoding, in bytes.
const ELEMENT_BYTES: usize = 170;
const CHILD_BYTES: usize = 450;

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

/// The reference to a page.
pub(super) struct Page {
    volume: Arc<Volume>,
    pub(super) id: u64,
    checksum: u32,
    /// The separator of the last element.
    pub(super) bound: Arc<Element>,
    /// The encoded reference, which the parent stores.
    pub(super) entry: Bytes,
    /// The memory that the node takes. It is 0 until the node is read.
    memory_bytes: AtomicU64,
    is_used: AtomicBool,
}

impl Page {
    fn new(
        volume: &Arc<Volume>,
        id: u64,
        checksum: u32,
        bound: Arc<Element>,
        entry: Bytes,
    ) -> Self {
        Self {
            volume: Arc::clone(volume),
            id,
            checksum,
            bound,
            entry,
            memory_bytes: 0.into(),
            is_used: false.into(),
        }
    }

    pub(super) fn note_use(&self) {
        self.is_used.store(true, Relaxed);
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        (self.id, self.checksum) == (other.id, other.checksum)
            && Arc::ptr_eq(&self.volume, &other.volume)
    }

    /// Reads the node of `tree`, or raises a [`Miss`].
    pub(super) fn read(&self, tree: &Tree) -> Node {
        let encoded =
            self.volume.read(Name::Page(self.id)).filter(|it| checksum(it) == self.checksum);
        let Some(encoded) = encoded else { Miss::Unreadable.raise() };
        let node = match decode_page(encoded.clone(), &self.volume) {
            Ok((_, node)) if (node.len(), node.height()) == (tree.len, tree.cell.height) => node,
            _ => Miss::Unreadable.raise(),
        };
        let bytes = memory_bytes(&node, &encoded);
        count_loaded(bytes);
        self.charge(bytes);
        node
    }

    fn charge(&self, bytes: u64) {
        self.memory_bytes.store(bytes, Relaxed);
        self.volume.pager.loaded_bytes.fetch_add(bytes, Relaxed);
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        if let bytes @ 1.. = *self.memory_bytes.get_mut() {
            self.volume.pager.loaded_bytes.fetch_sub(bytes, Relaxed);
        }
    }
}

fn checksum(encoded: &[u8]) -> u32 {
    (crate::fingerprint(encoded) >> 32) as u32
}

fn memory_bytes(node: &Node, encoded: &[u8]) -> u64 {
    let each = if let Node::Leaf(_) = node { ELEMENT_BYTES } else { CHILD_BYTES };
    (encoded.len() + each * node.width()) as u64
}

/// Decodes a page. Its elements share the allocation of `encoded`.
pub(crate) fn decode_page(
    encoded: Bytes,
    volume: &Arc<Volume>,
) -> Result<(Role, Node), DecodeError> {
    let (mut reader, mut codec) = (Reader::new(encoded), RowCodec::new());
    reader.count("page format", ROW_FORMAT.into())?;
    let role = [Role::Elements, Role::Index][reader.count("role of a page", 1)?];
    let (height, width) =
        (reader.u8("height of a page")?, reader.count("width of a page", reader.remaining())?);
    if width == 0 {
        return Err(DecodeError::Invalid("width of a page"));
    }
    let node = if height == 0 {
        Node::Leaf(
            (0..width)
                .map(|_| codec.take_next(&mut reader).map(Arc::new))
                .collect::<Result<_, _>>()?,
        )
    } else {
        let child = |_| {
            Tree::of_entry(reader.slice("entry of a page")?, (role, height - 1), volume, &mut codec)
        };
        Node::Branch((0..width).map(child).collect::<Result<_, _>>()?)
    };
    reader.finish().map(|()| (role, node))
}

impl Tree {
    /// Makes a page of a node whose children are pages. Returns it with its encoding. `out` is a buffer.
    pub(super) fn new_page(
        node: Node,
        role: Role,
        (volume, id): (&Arc<Volume>, u64),
        out: &mut Vec<u8>,
    ) -> (Self, Bytes) {
        let (len, height, mut codec) = (node.len(), node.height(), RowCodec::new());
        out.clear();
        out.put_slice(&[ROW_FORMAT, role as u8, height]);
        out.put_varint(node.width() as u64);
        let last = match &node {
            Node::Leaf(items) => {
                for item in items {
                    codec.put_next(out, item);
                }
                items.last()
            }
            Node::Branch(children) => {
                for child in children {
                    out.put_length_prefixed(
                        &child.page().expect("children are written first").entry,
                    );
                }
                children.last().and_then(Self::bound)
            }
        };
        let bound = Arc::new(last.expect("a page is not empty").separator());
        let (encoded, checksum, summary) =
            (Bytes::copy_from_slice(out), checksum(out), OnceLock::new());
        out.clear();
        out.put_varint(id);
        out.put_u32(checksum);
        out.put_varint(len as u64);
        if role == Role::Elements {
            summary.get_or_init(|| Summary::of_node(&node)).put(out);
        }
        codec.restart();
        codec.put_next(out, &bound);
        let page = Page::new(volume, id, checksum, bound, Bytes::copy_from_slice(out));
        page.charge(memory_bytes(&node, &encoded));
        page.note_use();
        let cell =
            Cell { height, node: node.into(), summary, origin: Origin::Page(Box::new(page)) };
        (Self { len, cell: Arc::new(cell) }, encoded)
    }

    fn of_entry(
        entry: Bytes,
        (role, height): (Role, u8),
        volume: &Arc<Volume>,
        codec: &mut RowCodec,
    ) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(entry.clone());
        let (id, checksum) = (reader.varint("id of a page")?, reader.u32("checksum of a page")?);
        let len = reader.count("length of a page", LEN_MAX)?;
        if len == 0 || height > HEIGHT_MAX {
            return Err(DecodeError::Invalid("entry of a page"));
        }
        let summary = match role {
            Role::Elements => Summary::take(&mut reader, len)?.into(),
            Role::Index => OnceLock::new(),
        };
        let page = Page::new(volume, id, checksum, Arc::new(codec.take_next(&mut reader)?), entry);
        let cell =
            Cell { height, node: OnceLock::new(), summary, origin: Origin::Page(Box::new(page)) };
        reader.finish().map(|()| Self { len, cell: Arc::new(cell) })
    }

    /// Writes the reference to a tree that is a page or is empty.
    pub(crate) fn put_root(&self, out: &mut Vec<u8>) {
        out.push(self.cell.height);
        out.put_length_prefixed(self.page().map_or(&[], |page| &page.entry));
    }

    pub(crate) fn take_root(
        reader: &mut Reader,
        role: Role,
        volume: &Arc<Volume>,
    ) -> Result<Self, DecodeError> {
        let (height, entry) = (reader.u8("height of a tree")?, reader.slice("root of a tree")?);
        if entry.is_empty() {
            return Ok(Self::default());
        }
        Self::of_entry(entry, (role, height), volume, &mut RowCodec::new())
    }

    /// Returns the id of the root's page, and whether that page is a branch.
    pub(crate) fn page_id(&self) -> Option<(u64, bool)> {
        self.page().map(|page| (page.id, self.cell.height > 0))
    }

    /// Returns an equal tree in which no page has been read.
    pub(crate) fn unloaded(&self) -> Self {
        match (&self.cell.origin, self.cell.node.get()) {
            (Origin::Page(page), _) => self.with_node(page, None),
            (Origin::Resolved(tree), _) => tree.unloaded().resolved(),
            (_, Some(Node::Branch(children))) => {
                Self::of(Node::Branch(children.iter().map(Self::unloaded).collect()))
            }
            _ => self.clone(),
        }
    }

    /// Evicts pages that have not been used since the last call passed them, and subtracts their memory from `bytes`.
    /// `round` varies the child at which the search starts.
    pub(crate) fn evict(&mut self, bytes: &mut u64, round: usize) {
        let (Some(page), Some(node), 1..) = (self.page(), self.cell.node.get(), *bytes) else {
            return;
        };
        let (was_used, before) = (page.is_used.swap(false, Relaxed), *bytes);
        let mut children =
            if let Node::Branch(children) = node { children.clone() } else { Vec::new() };
        let width = children.len();
        for at in 0..width {
            children[(round + at) % width].evict(bytes, round / width);
        }
        if !was_used && children.iter().all(|child| child.cell.node.get().is_none()) {
            *bytes = bytes.saturating_sub(page.memory_bytes.load(Relaxed));
            *self = self.with_node(page, None);
        } else if *bytes < before {
            *self = self.with_node(page, Some(Node::Branch(children)));
        }
    }

    /// Returns the same page in a new cell.
    fn with_node(&self, page: &Page, node: Option<Node>) -> Self {
        let copy = Page::new(
            &page.volume,
            page.id,
            page.checksum,
            Arc::clone(&page.bound),
            page.entry.clone(),
        );
        if node.is_some() {
            copy.charge(page.memory_bytes.load(Relaxed));
        }
        let cell = Cell {
            height: self.cell.height,
            node: node.map_or_else(OnceLock::new, OnceLock::from),
            summary: self.cell.summary.clone(),
            origin: Origin::Page(Box::new(copy)),
        };
        Self { len: self.len, cell: Arc::new(cell) }
    }
}
