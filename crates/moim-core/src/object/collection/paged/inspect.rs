//! Checks volumes, and finds the elements that are left in a damaged one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::super::tree::{Node, Role, Summary, Tree, decode_page};
use super::super::{Collection, Element};
use super::{Miss, NAME_BYTES, Name, PageSource, Pager, Shape, Trees, Volume, attempt};

/// All rows of one volume, in memory.
#[derive(Clone, Debug, Default)]
pub struct VolumeRows(BTreeMap<Bytes, Bytes>);

impl PageSource for VolumeRows {
    fn read(&self, key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        Ok(self.0.get(key).cloned())
    }
}

/// The keys above the first element, up to and including the second. `None` is an end of the collection.
#[derive(Debug)]
pub(crate) struct Gap(Option<Arc<Element>>, Option<Arc<Element>>);

impl Gap {
    pub(crate) fn contains(&self, element: &Element) -> bool {
        self.0.as_ref().is_none_or(|after| after.key() < element.key())
            && self.1.as_ref().is_none_or(|last| element.key() <= last.key())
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
            for tree in trees.all() {
                for_each_page(tree, &mut |page| {
                    are_distinct &= page.page_id().is_none_or(|(id, _)| ids.insert(id));
                });
            }
            for_each_page(&trees.elements, &mut |page| {
                is_summarised &= Summary::of_node(page.node()) == *page.summary();
            });
            let is_accounted = |name: &Name| match *name {
                Name::Root => true,
                Name::Garbage(number) => {
                    number > position.collected && (number <= position.number || !is_new)
                }
                Name::Page(id) => ids.contains(&id) || (id >= position.next_id && !is_new),
            };
            let resident = whole.resident();
            let elements = resident.elements();
            let checks = [
                (are_distinct, "a page in use is listed as garbage"),
                (names.iter().all(is_accounted), "a row is neither in use nor listed as garbage"),
                (
                    is_summarised && elements.summary() == trees.elements.summary(),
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

    /// Returns the elements that can still be read, and the keys of the lost pages.
    /// In place of a lost branch, it takes the newest leaves with its keys.
    pub(crate) fn remaining_elements(self, stub: &Collection) -> (Vec<Arc<Element>>, Vec<Gap>) {
        let (volume, names) = self.into_volume();
        let (mut found, mut gaps) = (Vec::new(), Vec::new());
        let version = attempt(|| volume.open(stub)).ok().and_then(|it| it.base_version().cloned());
        match &version {
            Some(version) => read_remaining(&version.trees.elements, None, &mut found, &mut gaps),
            None => gaps.push(Gap(None, None)),
        }
        let (number, next_id) = version
            .map_or((u64::MAX, u64::MAX), |it| (it.position().number, it.position().next_id));
        let dropped = attempt(|| dropped(&volume, &names, number)).unwrap_or_default();
        let is_candidate =
            |name: &&Name| matches!(name, Name::Page(id) if *id < next_id && !dropped.contains(id));
        let leaf = |name: &Name| match decode_page(attempt(|| volume.read(*name)).ok()??, &volume) {
            Ok((Role::Elements, Node::Leaf(items))) => Some(items),
            _ => None,
        };
        let leaves: Vec<_> = names
            .iter()
            .rev()
            .filter(|_| !gaps.is_empty())
            .filter(is_candidate)
            .filter_map(leaf)
            .collect();
        // The first key of each leaf that was taken, by its last key.
        let mut taken = BTreeMap::new();
        for items in &leaves {
            let is_lost = |it: &&Arc<Element>| {
                gaps.iter().any(|gap| gap.contains(it))
                    && taken.range(it.key()..).next().is_none_or(|(_, first)| it.key() < *first)
            };
            let lost: Vec<_> = items.iter().filter(is_lost).collect();
            taken.extend(
                lost.last()
                    .copied()
                    .zip(lost.first().copied())
                    .map(|(last, first)| (last.key(), first.key())),
            );
            found.extend(lost.into_iter().cloned());
        }
        (found, gaps)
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

fn read_remaining(
    tree: &Tree,
    mut after: Option<Arc<Element>>,
    found: &mut Vec<Arc<Element>>,
    gaps: &mut Vec<Gap>,
) {
    match attempt(|| tree.node()) {
        Ok(Node::Leaf(items)) => found.extend_from_slice(items),
        Ok(Node::Branch(children)) => {
            for child in children {
                read_remaining(
                    child,
                    std::mem::replace(&mut after, child.bound().cloned()),
                    found,
                    gaps,
                );
            }
        }
        Err(_) => gaps.push(Gap(after, tree.bound().cloned())),
    }
}

fn for_each_page(tree: &Tree, visit: &mut impl FnMut(&Tree)) {
    visit(tree);
    if let Node::Branch(children) = tree.node() {
        for child in children {
            for_each_page(child, visit);
        }
    }
}

/// Returns the row that was read last, whatever its key.
#[derive(Debug, Default)]
struct LastRow(Mutex<Option<Bytes>>);

impl PageSource for LastRow {
    fn read(&self, _key: &Bytes, _may_defer: bool) -> Result<Option<Bytes>, Miss> {
        Ok(self.0.lock().unwrap_or_else(PoisonError::into_inner).take())
    }
}

/// Whether all pages of a stub's collection exist and match their checksums. `read` returns the row with a name.
pub fn is_intact<E>(
    stub: &Collection,
    read: impl Fn(&[u8]) -> Result<Option<Bytes>, E>,
) -> Result<bool, E> {
    let last = Arc::<LastRow>::default();
    let volume =
        Volume::new(&Pager::new(Arc::<LastRow>::clone(&last), Shape::DEFAULT), Bytes::new());
    let supply = |name| {
        read(&volume.key(name))
            .map(|row| *last.0.lock().unwrap_or_else(PoisonError::into_inner) = row)
    };
    supply(Name::Root)?;
    let Ok(whole) = attempt(|| volume.open(stub)) else { return Ok(false) };
    let mut unread: Vec<Tree> = whole
        .base_version()
        .into_iter()
        .flat_map(|it| it.trees.all())
        .map(Tree::unloaded)
        .collect();
    while let Some(tree) = unread.pop() {
        let Some((id, _)) = tree.page_id() else { continue };
        supply(Name::Page(id))?;
        match attempt(|| tree.node()) {
            Ok(Node::Branch(children)) => unread.extend(children.iter().rev().cloned()),
            Ok(Node::Leaf(_)) => {}
            Err(_) => return Ok(false),
        }
    }
    Ok(true)
}
