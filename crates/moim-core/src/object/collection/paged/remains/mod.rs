//! Reads the elements that are left in a damaged volume, in order and a page at a time.
//!
//! A first walk over the tree finds the *gaps*, which are the keys of its unreadable pages. A second walk returns the
//! elements. For the keys of the gaps, it uses pages that the tree no longer reaches.
//!
//! | file | contents |
//! |---|---|
//! | `fetched` | getting the rows |
//! | `names` | the fields and members that the gaps no longer had |
//! | `orphans` | finding and reading the pages for the gaps |
//! | `tail` | the writes that the pages do not include |

mod fetched;
mod names;
mod orphans;
mod tail;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

pub use self::fetched::FetchedRows;
use self::names::Names;
use self::orphans::Orphans;
use self::tail::TailChanges;
pub(crate) use self::tail::TailScan;
use super::super::tree::{Edit, Node, Role, Tree};
use super::super::{Collection, Element};
use super::{Miss, Pager, Shape, Volume, attempt};

/// Elements in storage order.
pub(crate) type Queue = VecDeque<Arc<Element>>;

/// The keys above the first element, up to and including the second. `None` is an end of the collection.
type Gap = (Option<Arc<Element>>, Option<Arc<Element>>);

/// Returns `None` if the work meets a page that is lost or damaged.
fn if_readable<R>(work: impl FnOnce() -> R) -> Option<R> {
    match attempt(work) {
        Ok(result) => Some(result),
        Err(Miss::Unreadable) => None,
        Err(miss) => miss.raise(),
    }
}

/// A position in a damaged tree.
#[derive(Debug)]
struct Walk {
    role: Role,
    /// The subtrees that are left, from the last to the next. Each has the edits of its ancestors.
    unread: Vec<(Tree, Vec<Edit>)>,
    /// The end of the keys that were passed.
    passed: Option<Arc<Element>>,
    gaps: Vec<Gap>,
}

impl Walk {
    fn new(root: Option<&Tree>, role: Role) -> Self {
        let gaps = root.is_none().then_some((None, None)).into_iter().collect();
        let unread = root.map(|it| (it.unloaded(), Vec::new())).into_iter().collect();
        Self { role, unread, passed: None, gaps }
    }

    /// Reads the next page. Returns its elements if it is a leaf.
    fn step(&mut self) -> Queue {
        let Some((tree, _)) = self.unread.last().cloned() else { return Queue::new() };
        // A view is not used, because it fails with any lost page that it needs.
        let node = if_readable(|| tree.stored_node());
        let mut edits = if_readable(|| tree.edits()).unwrap_or_default();
        edits.extend(self.unread.pop().into_iter().flat_map(|(_, later)| later));
        if let Some(Node::Branch(children)) = node {
            let mut parts: Vec<_> = children.iter().map(|it| (it.clone(), Vec::new())).collect();
            for edit in edits {
                parts[edit.child_among(children, self.role)].1.push(edit);
            }
            self.unread.extend(parts.into_iter().rev());
            return Queue::new();
        }
        let last = tree.bound().map(|it| Arc::new(it.separator()));
        let after = std::mem::replace(&mut self.passed, last.clone());
        if let Some(Node::Leaf(items)) = node {
            let mut items = items.clone();
            for edit in edits {
                edit.apply_to(&mut items, self.role);
            }
            return items.into();
        }
        match self.gaps.last_mut() {
            Some((_, end)) if *end == after => *end = last,
            _ => self.gaps.push((after, last)),
        }
        Queue::new()
    }

    fn has_gap_at(&self, element: &Element) -> bool {
        let is_before = |end: &Arc<Element>| end.key() < element.key();
        let at = self.gaps.partition_point(|(_, last)| last.as_ref().is_some_and(is_before));
        self.gaps.get(at).is_some_and(|(after, _)| after.as_ref().is_none_or(is_before))
    }
}

/// The reader of one volume. Its methods must run in an attempt, and may be repeated after a miss.
#[derive(Debug)]
pub(crate) struct Remains {
    survey: Walk,
    walk: Walk,
    names: Names,
    orphans: Orphans,
    tail: TailChanges,
}

impl Remains {
    pub(crate) fn open(
        stub: &Collection,
        rows: &Arc<FetchedRows>,
        tail: &TailScan,
        shape: Shape,
    ) -> Self {
        let volume = Volume::new(&Pager::new(Arc::<FetchedRows>::clone(rows), shape), Bytes::new());
        let stored = if_readable(|| volume.read_root());
        let version = stored.as_ref().filter(|it| tail.length(it, stub).is_some());
        let root = version.map(|it| &it.trees.elements);
        let orphans = Orphans::new(volume, Arc::clone(rows), version);
        Self {
            survey: Walk::new(root, Role::Elements),
            walk: Walk::new(root, Role::Elements),
            names: Names::new(version),
            orphans,
            tail: tail.changes(version, stub),
        }
    }

    /// Does a little work to fill an empty queue. Returns true instead if each queue has its next element or has ended.
    pub(crate) fn fill(&mut self, [of_tree, of_orphans, of_tail]: &mut [Queue; 3]) -> bool {
        of_tail.append(&mut self.tail.added);
        if let Some((tree, _)) = self.survey.unread.last() {
            self.orphans.outdated.extend(tree.page_ids().and_then(|ids| ids.base));
            self.survey.step();
            return false;
        }
        if !self.survey.gaps.is_empty() && !self.names.advance() {
            return false;
        }
        if of_tree.is_empty() && !self.walk.unread.is_empty() {
            *of_tree = self.walk.step();
            return false;
        }
        if self.survey.gaps.is_empty() || self.orphans.fill(of_orphans, &self.survey) {
            return true;
        }
        of_orphans.retain(|it| !self.names.lacks(it));
        false
    }

    /// Whether the tail has removed an element. The queues still have such elements.
    pub(crate) fn has_removed(&self, element: &Element) -> bool {
        self.tail.removes(element)
    }

    /// Whether an element would be in a lost row. The reader must have reached its key.
    pub(crate) fn may_have_lost(&self, element: &Element) -> bool {
        let is_in_lost_page = self.walk.has_gap_at(element) && !self.names.lacks(element);
        (is_in_lost_page || self.tail.may_have_lost(element)) && !self.has_removed(element)
    }
}
