//! Renames a paged collection without reading or writing its elements.
//!
//! For a join, the result is a collection whose elements were all added by one write, as after a copy. It is made in two
//! steps. The first drops the history of the old key: hidden elements go, and concurrent elements are resolved. The second
//! [labels](super::tree::Labeller) the tree with the new write. The delta has only the changes of the first step.

use std::sync::Arc;

use super::contents::{Elements, PagedOrigin, find, ranks_with};
use super::element::{Body, Key, WriteId};
use super::head::Head;
use super::large::rename_delta;
use super::paged::{Lineage, Paged};

use super::{Collection, Contents, Element, Outline, Size, current, receipt};

impl Collection {
    /// Returns the collection of the new key. `head` includes the write `id`.
    pub(super) fn renamed(
        mut head: Head,
        id: WriteId,
        contents: &Contents,
        origin: &PagedOrigin,
    ) -> Self {
        let stored = contents.stored();
        let visible = without_history(&stored, contents, id);
        let (elements, lineage) = origin.lineage.labelled(&visible, id);
        head.recount(&elements);
        head.prune();
        let mut paged = Paged::new(elements, lineage);
        paged.rename_delta = Some(rename_delta(origin.digest, stored.changes_to(&visible), &head));
        let kind = (!contents.is_empty()).then_some((id, contents.kind()));
        let (expires_ms, fields) = (contents.expires_ms(), contents.field_deadlines());
        Self::paged_if_large(head, Outline { kind, expires_ms, fields }, paged)
    }
}

/// Changes the `stored` elements into those of `contents` and their deadline. New elements get the write `id`.
fn without_history(stored: &Elements, contents: &Contents, id: WriteId) -> Elements {
    let (changes, mut elements) = (stored.changes_to(&contents.elements), stored.clone());
    changes.removed.into_iter().rev().for_each(|ranks| elements.cut(ranks));
    // A resolved or corrected element has the write of a stored one, so the comparison does not notice its value.
    let corrected: Vec<_> = receipt::corrections(&current(stored)).collect();
    let resolved = stored.concurrent_keys().into_iter().chain(&corrected);
    let resolved = resolved.filter_map(|it| find(&contents.elements, it.key()).1);
    let expires_ms = contents.expires_ms();
    let deadline = (expires_ms != 0).then_some(Body::Deadline { expires_ms, changed: None });
    for mut body in resolved.chain(changes.added).map(|it| it.body.clone()).chain(deadline) {
        if let Body::Item { place, .. } = &mut body {
            place.assign(id.tiebreak());
        }
        let element = Element { id, body, sum: None };
        let ranks = ranks_with(&elements, element.key());
        elements.cut(ranks.clone());
        elements.insert(ranks.start, Arc::new(element));
    }
    elements
}

/// Whether all these elements could have been added by the write `id`.
pub(super) fn can_label(elements: &Elements, id: WriteId) -> bool {
    let summary = elements.summary();
    summary.keys == elements.len()
        && summary.newest <= id.time
        && !summary.has_several_kinds()
        && receipt::ranks(elements).start == find(elements, Key::Deadline).0
}

/// Gives all elements the write `id`. This takes O(n) if they do not stay paged.
///
/// The result needs no further read. Its cells are new, so a deferred attempt would lose the pages that it has read there.
pub(super) fn label(
    elements: &Elements,
    lineage: Option<&Lineage>,
    id: WriteId,
) -> (Elements, Option<Lineage>) {
    let size = Size { elements: elements.len() as u64, bytes: elements.summary().bytes };
    if let Some(lineage) = lineage.filter(|it| it.shape().is_paged(size, true)) {
        let (elements, lineage) = lineage.labelled(elements, id);
        return (elements, Some(lineage));
    }
    let copies = elements.iter().map(|it| Arc::new(Element::clone(it).labelled(id)));
    (copies.collect::<Vec<_>>().into(), None)
}
