//! Checks that volumes are complete and valid.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::super::Collection;
use super::super::tree::{Node, Summary, Tree};
use super::{Miss, NAME_BYTES, Name, PageSource, Pager, Shape, Trees, Volume, attempt};

/// All rows of one volume, in memory.
#[derive(Clone, Debug, Default)]
pub struct VolumeRows(BTreeMap<Bytes, Bytes>);

impl PageSource for VolumeRows {
    fn read(&self, key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        Ok(self.0.get(key).cloned())
    }
}

impl VolumeRows {
    /// Adds rows with their persisted keys.
    pub fn add(&mut self, rows: impl IntoIterator<Item = (Bytes, Bytes)>) {
        self.0.extend(
            rows.into_iter()
                .map(|(key, row)| (key.slice(key.len().saturating_sub(NAME_BYTES)..), row)),
        );
    }

    fn into_volume(self) -> (Arc<Volume>, Vec<Name>) {
        let names = self.0.keys().filter_map(|key| Name::of_key(key)).collect();
        (Volume::new(&Pager::new(Arc::new(self), Shape::DEFAULT), Bytes::new()), names)
    }

    /// Returns the collection of `stub` with all elements in memory, or the invariant that the rows violate. If the stub
    /// `is_new`, no later version may be staged.
    pub fn audit(self, stub: &Collection, is_new: bool) -> Result<Collection, &'static str> {
        let (volume, names) = self.into_volume();
        let audit = || {
            let whole = volume.open(stub);
            let version = whole.base_version().expect("an opened collection is paged");
            let (trees, position) = (&version.trees, version.position());
            let (mut ids, mut are_distinct, mut is_summarised) =
                (dropped(&volume, &names, position.number), true, true);
            let pages = volume.read_root().trees;
            for tree in pages.all() {
                for_each_page(tree, &mut |page| {
                    are_distinct &= rows_of(page).all(|id| ids.insert(id));
                });
            }
            for_each_page(&pages.elements, &mut |page| {
                is_summarised &= page.has_valid_fingerprints();
                let exact = Summary::of_node(page.node());
                is_summarised &= exact == *page.summary()
                    || (!page.edits().is_empty() && page.summary().covers(&exact));
            });
            let is_accounted = |name: &Name| match *name {
                Name::Root | Name::Label => true,
                Name::Tail(number) => position.tail().contains(&number),
                Name::Garbage(number) => {
                    number > position.collected && (number <= position.number || !is_new)
                }
                Name::Page(id) => ids.contains(&id) || (id >= position.next_id && !is_new),
            };
            let resident = whole.resident();
            let elements = resident.elements();
            let checks = [
                (pages.all().iter().all(|it| it.edits().is_empty()), "a root has edits"),
                (are_distinct, "a page in use is listed as garbage"),
                (names.iter().all(is_accounted), "a row is neither in use nor listed as garbage"),
                (
                    is_summarised && trees.elements.summary().covers(elements.summary()),
                    "an entry does not match its page",
                ),
                (
                    elements.iter().is_sorted_by(|a, b| a.storage_order(b).is_lt()),
                    "the elements are not in order",
                ),
                (resident.whole().size() == stub.size(), "the stub has another size"),
                (
                    Trees::default().with_elements(&elements) == **trees,
                    "an index does not match the elements",
                ),
                (
                    whole.contents() == resident.contents(),
                    "readers see other elements than without pages",
                ),
            ];
            checks
                .iter()
                .find(|(holds, _)| !holds)
                .map_or(Ok(resident), |(_, violation)| Err(*violation))
        };
        attempt(audit).unwrap_or(Err("a page is missing or damaged"))
    }
}

/// Returns the ids of the pages that the versions up to `until` list as garbage.
fn dropped(volume: &Arc<Volume>, names: &[Name], until: u64) -> BTreeSet<u64> {
    let lists =
        names.iter().filter(|name| matches!(name, Name::Garbage(number) if *number <= until));
    let (mut pages, mut ids): (Vec<_>, _) =
        (lists.flat_map(|&name| volume.read_garbage(name)).collect(), BTreeSet::new());
    while let Some(page) = pages.pop() {
        if ids.insert(page.id) {
            pages.extend(volume.children_of(page));
        }
    }
    ids
}

/// Returns the ids of the rows that store the root of a tree.
pub(super) fn rows_of(tree: &Tree) -> impl Iterator<Item = u64> {
    tree.page_ids().into_iter().flat_map(|ids| ids.base.into_iter().chain([ids.own]))
}

fn for_each_page(tree: &Tree, visit: &mut impl FnMut(&Tree)) {
    visit(tree);
    if let Node::Branch(children) = tree.stored_node() {
        for child in children {
            for_each_page(child, visit);
        }
    }
}

/// Returns each row once, after the caller has read it.
#[derive(Debug, Default)]
struct SuppliedRows(Mutex<BTreeMap<Bytes, Bytes>>);

impl PageSource for SuppliedRows {
    fn read(&self, key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        Ok(self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(key))
    }
}

/// Whether the tail and all pages of a stub's collection exist and match their checksums. `read` returns the row with a name.
pub fn is_intact<E>(
    stub: &Collection,
    read: impl Fn(&[u8]) -> Result<Option<Bytes>, E>,
) -> Result<bool, E> {
    let supplied = Arc::<SuppliedRows>::default();
    let volume = Volume::new(
        &Pager::new(Arc::<SuppliedRows>::clone(&supplied), Shape::DEFAULT),
        Bytes::new(),
    );
    let supply = |name| -> Result<(), E> {
        let key = volume.key(name);
        let row = read(&key)?.map(|row| (key, row));
        supplied.0.lock().unwrap_or_else(PoisonError::into_inner).extend(row);
        Ok(())
    };
    supply(Name::Root)?;
    // The caller keeps only the rows that were read.
    supply(Name::Label)?;
    let Ok(root) = attempt(|| volume.read_root()) else { return Ok(false) };
    let (mut digest, mut number) = (root.digest, root.position().tail().start);
    while digest != Some(stub.digest()) {
        supply(Name::Tail(number))?;
        let Ok(Some(row)) = attempt(|| volume.read_tail(number)) else { return Ok(false) };
        (digest, number) = (Some(row.digest), number + 1);
    }
    let mut unread = Vec::from(root.trees.all().map(Tree::unloaded));
    while let Some(tree) = unread.pop() {
        rows_of(&tree).try_for_each(|id| supply(Name::Page(id)))?;
        match attempt(|| tree.stored_node()) {
            Ok(Node::Branch(children)) => unread.extend(children.iter().rev().cloned()),
            Ok(Node::Leaf(_)) => {}
            Err(_) => return Ok(false),
        }
    }
    Ok(true)
}
