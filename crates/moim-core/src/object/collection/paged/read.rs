//! Derives the contents and the outline of a paged state, without visiting all its elements.

use std::ops::Range;
use std::sync::Arc;

use super::super::contents::PagedOrigin;
use super::super::tree::Tree;
use super::super::{Contents, Kind, Outline, bitmap, current, receipt, stream};
use super::{Paged, Trees, scan_index};

fn ranks_of(kind: Kind, tree: &Tree) -> Range<usize> {
    let start = tree.partition_point(|it| it.kind().is_some_and(|other| other < kind));
    start..tree.partition_point(|it| it.kind().is_some_and(|other| other <= kind))
}

impl Paged {
    /// Returns the elements that readers see. The result is kept.
    pub(crate) fn contents(&self, kind: Kind, expires_ms: u64, digest: u128) -> &Contents {
        self.contents.get_or_init(|| {
            let current = current(&self.elements);
            let mut trees = self.trees().with_elements(&current);
            if current.summary().has_several_kinds() {
                for tree in [&mut trees.elements, &mut trees.by_score] {
                    *tree = tree.slice(ranks_of(kind, tree));
                }
                trees.by_hash = trees.by_hash.slice(scan_index::ranks_of(kind, &trees.by_hash));
            } else if current.bound().is_some_and(|last| last.kind().is_none()) {
                trees
                    .elements
                    .cut(current.partition_point(|it| it.kind().is_some())..current.len());
            }
            let visible = Trees { elements: trees.elements.resolved(), ..trees };
            let origin =
                (self.elements.clone(), Arc::new(PagedOrigin::new(self.lineage(), digest)));
            let contents = Contents::read_paged(
                kind,
                visible,
                receipt::corrections(&current),
                expires_ms,
                origin,
            );
            let contents = if kind == Kind::Stream && !self.is_reconciled {
                stream::reconcile(contents, &trees.elements)
            } else {
                bitmap::reconcile(contents, &current)
            };
            contents.start_trims();
            contents
        })
    }

    pub(in crate::object::collection) fn outline(&self) -> Outline {
        let (mut outline, current) = (Outline::default(), current(&self.elements));
        let mut start = 0;
        while let Some(first) = current.get(start)
            && let Some(kind) = first.kind().filter(|&kind| kind != Kind::Counter)
        {
            let ranks = ranks_of(kind, &current);
            start = ranks.end;
            outline.note(first);
            if current.summary().has_several_kinds() {
                let mut note_from = |time| {
                    let mut newest = first.id.time;
                    current.search(
                        ranks.clone(),
                        |it| it.newest < time,
                        |_, element| {
                            newest = newest.max(element.id.time);
                            outline.note(element);
                        },
                    );
                    newest
                };
                let limit = current.summary_of(ranks.clone()).newest;
                let found = note_from(limit);
                // An edit may have removed the element that set the limit.
                if found < limit {
                    note_from(found);
                }
            }
        }
        current.range(start..current.len()).for_each(|element| outline.note(element));
        if let Some((_, Kind::Hash)) = outline.kind {
            outline.fields = self.contents(Kind::Hash, outline.expires_ms, 0).field_deadlines();
        }
        outline
    }
}
