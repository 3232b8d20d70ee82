//! Keeps small changes beside a page as its *edits*, instead of writing a new page.
//!
//! A page's entry in its parent stores the edits. A page is written again when they exceed
//! [`Shape::edit_bytes`](super::super::paged::Shape::edit_bytes). A branch then passes its edits on
//! to its children. Many scattered changes therefore share the cost of each page, in a tree of any
//! size. An edit by key does not even read the page.
//!
//! The page's own node stays as it is on disk. A cell with edits has a second node, its *view*,
//! which includes them. The view can be dropped and computed again. It may contain changed nodes,
//! so only the page's own node tells which rows are in use.
//!
//! An edit never changes the last element of its page, nor a key that has several elements. So the
//! page's entry stays valid without a read.

use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::super::element::WriteId;
use super::super::large::{RowCodec, SequenceEncoder};
use super::super::paged::{Miss, Rule};
use super::change::merge_narrow;
use super::{Element, Node, Origin, Reference, Role, Summary, Tree};
use crate::codec::{DecodeError, Reader};

/// Lower trees have no edits, because their changes share their few pages anyway. A write with few
/// changes needs one level more.
const HEIGHT_MIN: u8 = 2;

/// The memory of a leaf's decoded edit, as a multiple of its encoding.
const DECODED_FACTOR: usize = 4;

/// The addition or removal of an element.
#[derive(Clone, Debug)]
pub(crate) struct Edit {
    pub(crate) element: Arc<Element>,
    pub(crate) is_removal: bool,
}

impl Edit {
    pub(crate) fn adding(element: Arc<Element>) -> Self {
        Self { element, is_removal: false }
    }

    pub(crate) fn removing(element: Arc<Element>) -> Self {
        Self { element, is_removal: true }
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.is_removal.into());
        SequenceEncoder::new().put_next(out, &self.element);
    }

    /// Returns the position of the child that has the edit's key.
    pub(crate) fn child_among(&self, children: &[Tree], role: Role) -> usize {
        let ends_before = |it: &Arc<Element>| role.order(it, &self.element).is_lt();
        children[..children.len() - 1].partition_point(|it| it.bound().is_some_and(ends_before))
    }

    /// Changes the items of a leaf. Returns false if the edit does not fit them.
    pub(crate) fn apply_to(&self, items: &mut Vec<Arc<Element>>, role: Role) -> bool {
        match (items.binary_search_by(|it| role.order(it, &self.element)), self.is_removal) {
            (Ok(at), true) => drop(items.remove(at)),
            (Err(at), false) => items.insert(at, Arc::clone(&self.element)),
            _ => return false,
        }
        true
    }

    fn len_after(&self, len: usize) -> usize {
        if self.is_removal { len.saturating_sub(1) } else { len + 1 }
    }
}

impl Role {
    /// The order of the elements that edits change.
    pub(crate) fn order(self, a: &Element, b: &Element) -> Ordering {
        match self {
            Self::Elements => a.key().cmp(&b.key()),
            Self::Index => a.kind().cmp(&b.kind()).then_with(|| a.score_order(b)),
        }
    }
}

/// Decodes edits, and returns them from the oldest to the newest.
fn decode(encoded: &Bytes) -> Result<Vec<Edit>, DecodeError> {
    let mut reader = Reader::new(encoded.clone());
    let mut codec = RowCodec::new();
    let mut edits = Vec::new();
    while reader.remaining() > 0 {
        let is_removal = reader.count("flag of an edit", 1)? == 1;
        edits.push(Edit { element: Arc::new(codec.take_alone(&mut reader)?), is_removal });
    }
    edits.reverse();
    Ok(edits)
}

/// Encodes `newer` edits before `older` ones. The end of an entry then stays the same, which keeps
/// the patches of its parent small.
fn encode(newer: &[Edit], older: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(older.len() + 80 * newer.len());
    for edit in newer.iter().rev() {
        edit.put(&mut out);
    }
    out.extend_from_slice(older);
    out.into()
}

/// Gives the write of a rename to the elements of these edits.
pub(super) fn labelled(encoded: &Bytes, id: WriteId) -> Result<Bytes, DecodeError> {
    let mut edits = decode(encoded)?;
    if Rule::LabelCoversEdits.holds() {
        for edit in &mut edits {
            edit.element = Arc::new(Element::clone(&edit.element).labelled(id));
        }
    }
    Ok(encode(&edits, &[]))
}

/// The kind of work that changes a tree. It limits the edits of a page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The tree is too low for the edits of this write.
    LowTree,
    /// A write with few changes. It leaves edits only in a volume with tails. Otherwise each write
    /// stores the upper pages, and edits would make those larger.
    Few,
    /// A write with many changes.
    Many,
    /// A view passes an edit on. A child may then have twice the usual edits, because reading that
    /// child would be wasted on a view.
    View,
}

/// The state of a page with its edits, which a cell can take on.
pub(super) struct Edited {
    reference: Reference,
    summary: Option<Summary>,
}

impl Edited {
    /// Adds edits. Returns `None` if the page must be written again instead.
    pub(super) fn with(self, edits: &[Edit], purpose: Purpose) -> Option<Self> {
        let Self { mut reference, mut summary } = self;
        let volume = &reference.page.source.volume;
        let bytes_max = match purpose {
            Purpose::Few if volume.has_tails() => volume.pager.edit_bytes(),
            Purpose::Few | Purpose::LowTree => 0,
            Purpose::Many => volume.pager.edit_bytes(),
            Purpose::View => 2 * volume.pager.shape.edit_bytes,
        };
        let role = reference.page.source.role;
        let mut bytes = reference.edits.len() as u64;
        for Edit { element, is_removal } in edits {
            bytes += element.bytes();
            if bytes > bytes_max || role.order(element, &reference.bound).is_ge() {
                return None;
            }
            if role == Role::Elements {
                // The last element stays, so the page keeps its kinds.
                let is_plain = element.is_scanned() && !element.is_pending();
                if !is_plain || element.kind() != reference.bound.kind() {
                    return None;
                }
                summary = Some(summary?.edited(element, *is_removal)?);
            }
        }
        reference.edits = encode(edits, &reference.edits);
        Some(Self { reference, summary })
    }
}

impl Tree {
    /// Adds an entry to an index, or removes an existing one. This rarely reads a page. The write
    /// has this many `changes`.
    pub(crate) fn edit_index(&mut self, edit: &Edit, changes: usize) {
        let purpose = self.purpose_of(changes);
        self.node_mut().edit(edit, Role::Index, purpose);
        self.len = edit.len_after(self.len);
        self.raise_root();
        self.lower_root();
    }

    /// Whether the pages below this root may get edits.
    pub(crate) fn allows_edits(&self) -> bool {
        self.cell.height >= HEIGHT_MIN
    }

    pub(super) fn purpose_of(&self, changes: usize) -> Purpose {
        if self.prefers_batch(changes) {
            Purpose::Many
        } else if self.cell.height > HEIGHT_MIN {
            Purpose::Few
        } else {
            Purpose::LowTree
        }
    }

    /// Returns the edits of the root's page, from the oldest to the newest.
    pub(crate) fn edits(&self) -> Vec<Edit> {
        let encoded = self.reference().map(|it| &it.edits);
        encoded.map_or(Ok(Vec::new()), decode).unwrap_or_else(|_| Miss::Unreadable.raise())
    }

    /// Returns the state of a page before a change. Pass it to [`Self::end_change`] afterwards.
    pub(super) fn edited(&self, purpose: Purpose) -> Option<Edited> {
        if purpose == Purpose::LowTree {
            return None;
        }
        let reference = self.reference()?.clone();
        Some(Edited { reference, summary: self.cell.summary.get().copied() })
    }

    /// Lets a changed node stand for its old page with edits. Its node becomes their view.
    pub(super) fn end_change(&mut self, edited: Option<Edited>) {
        let Some(Edited { reference, summary }) = edited else { return };
        self.page_id = reference.page.ids.own;
        let cell = Arc::get_mut(&mut self.cell).expect("a changed cell is not shared");
        cell.summary = summary.map_or_default(Into::into);
        cell.origin = Origin::Page(reference);
        self.charge_view(self.node());
    }

    /// Writes the children again that have received too many edits from this changed node.
    pub(super) fn settle(&mut self) {
        if !self.is_branch() {
            return;
        }
        let Node::Branch(children) = self.node_mut() else { return };
        for child in children {
            let is_full = |it: &Reference| {
                it.edits.len() as u64 > it.page.source.volume.pager.shape.edit_bytes
            };
            if child.reference().is_some_and(is_full) {
                child.node_mut();
                child.settle();
            }
        }
    }

    /// Applies the edits to a copy of the page's node.
    pub(super) fn view(&self, reference: &Reference) -> Node {
        let mut node = reference.page.node().clone();
        for edit in self.edits() {
            node.edit(&edit, reference.page.source.role, Purpose::View);
        }
        if node.len() != self.len {
            Miss::Unreadable.raise();
        }
        self.charge_view(&node);
        node
    }

    /// Counts the memory of a view.
    fn charge_view(&self, view: &Node) {
        let Some(reference) = self.reference() else { return };
        // The children of a branch count the edits that it has passed on.
        let bytes = match view {
            Node::Leaf(items) => DECODED_FACTOR * reference.edits.len() + size_of_val(&items[..]),
            Node::Branch(children) => reference.edits.len() + size_of_val(&children[..]),
        };
        self.cell.charge(bytes as u64);
    }

    /// Changes a child of the node that is being edited.
    fn edit_child(&mut self, edit: &Edit, role: Role, purpose: Purpose) {
        let was_page = self.is_page();
        let edited =
            self.edited(purpose).and_then(|it| it.with(std::slice::from_ref(edit), purpose));
        let len = edit.len_after(self.len);
        match edited {
            Some(Edited { reference, summary })
                if purpose == Purpose::View
                    || !reference.page.is_searched.load(Relaxed)
                    || self.loaded_node().is_none() =>
            {
                let bytes = reference.edits.len() as u64;
                *self = Self::of_page(len, reference, summary);
                self.cell.charge(bytes);
            }
            edited => {
                self.node_mut().edit(edit, role, purpose);
                self.len = len;
                if edited.is_none() && was_page && purpose != Purpose::View {
                    self.settle();
                }
                self.end_change(edited);
            }
        }
    }
}

impl Node {
    /// Returns the size of its children's edits.
    pub(super) fn edit_bytes(&self) -> u64 {
        let Self::Branch(children) = self else { return 0 };
        children.iter().filter_map(Tree::reference).map(|it| it.edits.len() as u64).sum()
    }

    pub(super) fn edit(&mut self, edit: &Edit, role: Role, purpose: Purpose) {
        match self {
            Self::Leaf(items) => {
                if !edit.apply_to(items, role) {
                    Miss::Unreadable.raise();
                }
            }
            Self::Branch(children) => {
                let at = edit.child_among(children, role);
                children[at].edit_child(edit, role, purpose);
                if let Some(right) = children[at].split() {
                    children.insert(at + 1, right);
                }
                if edit.is_removal && children[at].is_narrow() {
                    merge_narrow(children);
                }
            }
        }
    }
}

impl super::Cell {
    /// Adds memory to that which the pager counts for this cell.
    fn charge(&self, bytes: u64) {
        if let Origin::Page(reference) = &self.origin {
            self.memory_bytes.fetch_add(bytes, Relaxed);
            reference.page.source.volume.pager.loaded_bytes.fetch_add(bytes, Relaxed);
        }
    }

    /// Takes back all charges.
    pub(super) fn discharge(&mut self) {
        let bytes = std::mem::take(self.memory_bytes.get_mut());
        if let Origin::Page(reference) = &self.origin
            && bytes > 0
        {
            reference.page.source.volume.pager.loaded_bytes.fetch_sub(bytes, Relaxed);
        }
    }
}
