//! Finds the *orphans* of a damaged volume: pages that have elements or edits for its gaps, and are not known to be outdated.
//!
//! Only a scan of all rows finds them. It keeps the first key of as many orphans as its memory allows, and another scan
//! follows when those are used up. Where leaves overlap, the newest counts. The edits of later branches apply to it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::super::super::Element;
use super::super::super::element::Key;
use super::super::super::tree::{Edit, Label, Node, PageReader, Role, Tree, base_of};
use super::super::rebuild::work_of;
use super::super::{Garbage, Name, PagedVersion, Rule, Volume};
use super::{FetchedRows, Queue, Walk, if_readable};
use crate::codec::Reader;
use crate::sort::CompactSort as _;

/// The orphans of one scan may take this many times [`Shape::turn_bytes`](super::Shape::turn_bytes).
const LISTED_TURNS: u64 = 4;

#[derive(Debug)]
struct Orphan {
    first: Element,
    id: u64,
}

impl Orphan {
    fn order(&self) -> (Key<'_>, u64) {
        (self.first.key(), self.id)
    }
}

/// The remaining changes of an orphan, by key. A leaf adds its elements.
#[derive(Debug)]
struct Changes {
    is_leaf: bool,
    edits: VecDeque<Edit>,
}

#[derive(Debug)]
pub(super) struct Orphans {
    volume: Arc<Volume>,
    rows: Arc<FetchedRows>,
    label: Option<Arc<Label>>,
    /// The number of the stored version, and the end of the names of its pages.
    number: u64,
    end: Bytes,
    /// The ids of dropped pages, and of the bases of patches.
    pub(super) outdated: BTreeSet<u64>,
    /// The dropped pages that are not in that set yet.
    dropped: Vec<Garbage>,
    /// The name at which the running scan continues.
    scan: Option<Bytes>,
    /// The orphans that were found. After a scan, they are sorted from the last to the next.
    listed: Vec<Orphan>,
    listed_bytes: u64,
    /// The first orphan of this scan and that of the next one, if there are several scans.
    window: [Option<Orphan>; 2],
    /// The orphans that are being read, by id.
    open: BTreeMap<u64, Changes>,
}

impl Orphans {
    pub(super) fn new(
        volume: Arc<Volume>,
        rows: Arc<FetchedRows>,
        version: Option<&PagedVersion>,
    ) -> Self {
        let copied_label = || {
            let mut reader = Reader::new(volume.read(Name::Label)?);
            reader.u8("label format").and_then(|_| Label::take(&mut reader)).ok()?
        };
        Self {
            label: version.map_or_else(copied_label, |it| it.label.clone()),
            number: version.map_or(u64::MAX, |it| it.position().number),
            end: volume.key(Name::Page(version.map_or(u64::MAX, |it| it.position().next_id))),
            outdated: BTreeSet::new(),
            dropped: Vec::new(),
            scan: Some(volume.key(Name::Garbage(0))),
            listed: Vec::new(),
            listed_bytes: 0,
            window: [None, None],
            open: BTreeMap::new(),
            volume,
            rows,
        }
    }

    /// Does a little work to fill the queue. Returns true instead if it has an element, or if none is left.
    pub(super) fn fill(&mut self, queue: &mut Queue, survey: &Walk) -> bool {
        if !queue.is_empty() {
            return true;
        }
        let fronts = self.open.values().filter_map(|it| Some(&it.edits.front()?.element));
        let next = fronts.min_by_key(|it| it.key()).cloned();
        let is_due = |it: &&Orphan| next.as_ref().is_none_or(|next| it.first.key() <= next.key());
        if let Some(&page) = self.dropped.last() {
            let children = self.volume.children_of(page);
            self.dropped.pop();
            self.dropped.extend(children);
            self.outdated.insert(page.id);
        } else if let Some(from) = self.scan.clone() {
            self.continue_scan(from, survey);
        } else if let Some(&Orphan { id, .. }) = self.listed.last().filter(is_due) {
            let items = self.read(id, survey);
            self.open.extend(items.map(|items| (id, items)));
            self.listed.pop();
        } else if self.listed.is_empty() && self.window[1].is_some() {
            self.window = [self.window[1].take(), None];
            (self.scan, self.listed_bytes) = (Some(self.volume.key(Name::Page(0))), 0);
        } else if let Some(next) = next {
            // Each open orphan covers this key, and the newest is visited last.
            self.open.retain(|_, Changes { is_leaf, edits }| {
                if *is_leaf {
                    queue.clear();
                }
                while let Some(edit) = edits.pop_front_if(|it| it.element.key() == next.key()) {
                    // A key with an edit has only one element.
                    if !*is_leaf {
                        queue.clear();
                    }
                    if !edit.is_removal {
                        queue.push_back(edit.element);
                    }
                }
                !edits.is_empty()
            });
        } else {
            return true;
        }
        false
    }

    fn continue_scan(&mut self, from: Bytes, survey: &Walk) {
        if from >= self.end {
            self.sort();
            self.scan = None;
            return;
        }
        let (name, rest) = self.rows.step(from..self.end.clone()).unwrap_or_else(|it| it.raise());
        match name {
            Some(list @ Name::Garbage(number)) if number <= self.number => {
                self.dropped = self.volume.read_garbage(list);
            }
            Some(Name::Page(id)) => {
                if let Some(Changes { edits, .. }) = self.read(id, survey) {
                    self.list(Orphan { first: edits[0].element.separator(), id });
                }
            }
            _ => {}
        }
        self.scan = Some(rest);
    }

    /// Returns the changes of a page that are in gaps, if it is an orphan.
    fn read(&mut self, id: u64, survey: &Walk) -> Option<Changes> {
        if self.outdated.contains(&id) {
            return None;
        }
        let row = self.volume.read(Name::Page(id))?;
        self.outdated.extend(base_of(&row));
        let source = PageReader::new(&self.volume, Role::Elements, self.label.as_ref());
        let (Role::Elements, node) = if_readable(|| source.decode_row(id, &row))?? else {
            return None;
        };
        let is_leaf = matches!(node, Node::Leaf(_));
        let mut edits: Vec<_> = match node {
            Node::Leaf(items) => items.into_iter().map(Edit::adding).collect(),
            Node::Branch(_) if !Rule::SalvageReadsEdits.holds() => return None,
            Node::Branch(children) => {
                if_readable(|| children.iter().flat_map(Tree::edits).collect())?
            }
        };
        edits.retain(|it| survey.has_gap_at(&it.element));
        // No checksum protects the order. The sort is stable, so the edits of one key keep theirs.
        edits.compact_sort_by(|a, b| a.element.key().cmp(&b.element.key()));
        (!edits.is_empty()).then(|| Changes { is_leaf, edits: edits.into() })
    }

    fn list(&mut self, orphan: Orphan) {
        let [start, end] = self.window.each_ref().map(|it| it.as_ref().map(Orphan::order));
        if start > Some(orphan.order()) || end.is_some_and(|end| end <= orphan.order()) {
            return;
        }
        self.listed_bytes += work_of(&orphan.first);
        self.listed.push(orphan);
        if self.listed_bytes > LISTED_TURNS * self.volume.pager.shape.turn_bytes
            && self.listed.len() > 1
        {
            self.sort();
            self.window[1] = self.listed.drain(..self.listed.len().div_ceil(4)).next_back();
            self.listed_bytes = self.listed.iter().map(|it| work_of(&it.first)).sum();
        }
    }

    fn sort(&mut self) {
        self.listed.compact_sort_by(|a, b| b.order().cmp(&a.order()));
    }
}
