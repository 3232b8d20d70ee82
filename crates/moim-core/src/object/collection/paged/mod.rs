//! Paged collections, which live on disk and need memory only for the parts in use.
//!
//! The nodes of the collection's trees are *pages*: rows that never change. A write stores new pages for the nodes that it
//! has changed, which makes the next *version* of the collection's volume. A state in memory is a version and the changes
//! since then, so it stays readable while later versions are written.
//!
//! Paging is local to a node. Heads, digests, deltas and the order of elements are those of any other collection.
//!
//! **Code that looks at the elements of a paged collection must run in an [`attempt`].**
//!
//! | file | contents |
//! |---|---|
//! | `miss` | attempts, and their limits |
//! | `background` | computing large removals outside the turns |
//! | `volume`, `version`, `garbage` | the rows on disk, and their life cycle |
//! | `tail`, `open` | storing small writes without their pages, and replaying them |
//! | `trees`, `scan_index` | keeping the indexes up to date |
//! | `read` | the contents that commands see |
//! | `rebuild` | merging and copying in bounded steps |
//! | `mirror` | fetching another node's state by comparing sums |
//! | `inspect` | checking a volume |
//! | `remains` | reading a damaged volume |
//! | `rule` | the rules that tests switch off |

mod background;
mod garbage;
mod inspect;
mod mirror;
mod miss;
mod open;
mod read;
mod rebuild;
mod remains;
mod rule;
pub(super) mod scan_index;
mod tail;
#[cfg(test)]
mod tests;
mod trees;
mod version;
mod volume;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

pub use self::background::Background;
pub(super) use self::background::Memo;
pub(super) use self::garbage::Garbage;
pub use self::inspect::{VolumeRows, is_intact};
pub use self::mirror::Mirror;
pub use self::miss::{Allowance, Miss, attempt};
pub(super) use self::miss::{count_loaded, may_defer};
pub use self::open::Opening;
pub(super) use self::rebuild::work_of;
pub use self::rebuild::{PagedDraft, Rebuild};
pub use self::remains::FetchedRows;
pub(super) use self::remains::{Queue, Remains, TailScan};
pub(super) use self::rule::Rule;
pub(super) use self::trees::Trees;
use self::version::EncodedPages;
pub use self::version::PagedVersion;
pub use self::volume::{NAME_BYTES, Name, PageSource, PageWrites, Pager, Position, Shape, Volume};
use super::element::WriteId;
use super::head::Head;
use super::tree::{Labeller, Tree};
use super::{Assembly, Collection, Contents, Outline, State, Storage};

/// The memory that a paged collection takes apart from its pages, in bytes.
const OPEN_BYTES: u64 = 8 << 10;

/// The origin of a paged state's elements.
#[derive(Clone, Debug)]
pub(super) struct Lineage {
    pub(super) base: PagedVersion,
    /// The trees of the latest ancestor whose indexes are known.
    known: Arc<Trees>,
    /// Whether the elements were made by changing the very cells of `base`. Only then can a write tell which pages they drop.
    is_direct: bool,
}

impl Lineage {
    pub(super) fn shape(&self) -> Shape {
        self.base.shape()
    }

    /// Gives the write of a rename to elements with this lineage. Returns them with their new lineage.
    pub(super) fn labelled(&self, elements: &Tree, id: WriteId) -> (Tree, Self) {
        let trees = self.known.with_elements(elements);
        let mut labeller = Labeller::new(id, self.base.position().next_id);
        let elements = labeller.label_changed(elements);
        let known = Arc::new(trees.with_labelled(elements.clone()));
        (elements, Self { base: self.base.renamed(labeller), known, is_direct: self.is_direct })
    }
}

/// The elements of a paged state.
#[derive(Debug)]
pub(super) struct Paged {
    pub(super) elements: Tree,
    lineage: Lineage,
    trees: OnceLock<Arc<Trees>>,
    contents: OnceLock<Contents>,
    /// Whether the state results from a write, which leaves no contradicting records in a stream.
    is_reconciled: bool,
    /// The delta for the replicas, if this node has made the state by a rename.
    pub(super) rename_delta: Option<Bytes>,
    /// The trees and the new pages, if the state results from a large removal.
    encoded: Memo<(), (Arc<Trees>, Arc<EncodedPages>)>,
    /// The result of a delta that removes many elements from this state, by its digest.
    pub(super) next: Memo<u128, Option<Assembly>>,
}

impl Paged {
    pub(super) fn new(elements: Tree, lineage: Lineage) -> Self {
        let is_known = elements.is_same(&lineage.known.elements);
        let trees = if is_known { Arc::clone(&lineage.known).into() } else { OnceLock::new() };
        Self {
            elements,
            lineage,
            trees,
            contents: OnceLock::new(),
            is_reconciled: false,
            rename_delta: None,
            encoded: Memo::default(),
            next: Memo::default(),
        }
    }

    fn of(base: PagedVersion) -> Self {
        Self::new(
            base.trees.elements.clone(),
            Lineage { known: Arc::clone(&base.trees), base, is_direct: true },
        )
    }

    fn trees(&self) -> &Arc<Trees> {
        self.trees.get_or_init(|| Arc::new(self.lineage.known.with_elements(&self.elements)))
    }

    /// Whether shrinking the `old` elements to this length needs a background job. Without an index, the work depends on
    /// the number of places that change, and not on the length of a removed range.
    pub(super) fn is_large_removal(
        &self,
        old: &Tree,
        new_len: usize,
        places: impl FnOnce() -> usize,
    ) -> bool {
        let base = &self.lineage.base;
        base.removes_in_background(old.len().saturating_sub(new_len))
            && (old.summary().has_indexed()
                || base.removes_in_background(places().saturating_mul(base.shape().width.into())))
    }

    /// Lets a background job compute the trees and the pages that result from a large removal.
    fn encode_in_background(&self) {
        let Lineage { base, known, is_direct } = &self.lineage;
        if !is_direct
            || self.trees.get().is_some()
            || !self.is_large_removal(&known.elements, self.elements.len(), || {
                self.elements.changed_leaves()
            })
        {
            return;
        }
        let (lineage, elements) = (self.lineage.clone(), self.elements.clone());
        let encode = move || {
            let trees = lineage.known.with_elements(&elements);
            let pages = lineage.base.encode_next(&trees);
            (Arc::new(trees), Arc::new(pages))
        };
        if let Some((trees, _)) = self.encoded.get(base, (), encode) {
            self.trees.get_or_init(|| trees);
        }
    }

    /// Returns the lineage of a state that is made from this one.
    pub(super) fn lineage(&self) -> Lineage {
        Lineage {
            known: Arc::clone(self.trees.get().unwrap_or(&self.lineage.known)),
            ..self.lineage.clone()
        }
    }

    pub(super) fn has_contents(&self) -> bool {
        self.contents.get().is_some()
    }

    fn is_unchanged(&self) -> bool {
        self.elements.is_same(&self.lineage.base.trees.elements)
    }
}

impl Collection {
    /// Returns the collection with these elements. It is paged if they come from a paged state, and are still many.
    pub(super) fn derived(
        head: Head,
        outline: Outline,
        elements: Tree,
        lineage: Option<Lineage>,
        is_reconciled: bool,
    ) -> Self {
        let Some(lineage) = lineage else {
            return Self::new(head, outline, Storage::Decoded(elements));
        };
        Self::paged_if_large(
            head,
            outline,
            Paged { is_reconciled, ..Paged::new(elements, lineage) },
        )
    }

    pub(super) fn paged_if_large(head: Head, outline: Outline, paged: Paged) -> Self {
        let shape = paged.lineage.shape();
        let paged = Self::new(head, outline, Storage::Paged(Box::new(paged)));
        if paged.can_be_large() && shape.is_paged(paged.size(), true) {
            paged
        } else {
            paged.resident()
        }
    }

    pub(super) fn paged(&self) -> Option<&Paged> {
        match &self.0.storage {
            Storage::Paged(paged) => Some(paged),
            Storage::Large(large) => large.whole.as_ref()?.paged(),
            _ => None,
        }
    }

    /// Whether its elements are read from this node's disk on demand.
    pub fn is_paged(&self) -> bool {
        self.paged().is_some()
    }

    /// Whether all its elements are in memory, so that they can be used outside an [`attempt`].
    pub fn is_resident(&self) -> bool {
        self.has_elements() && !self.is_paged()
    }

    /// Returns the memory that it takes with its elements. The [`Pager`] counts pages, so they are not included.
    pub fn memory_bytes(&self) -> u64 {
        let is_paged = self.base_version().map_or_else(
            || self.location().is_some_and(|it| it.is_paged),
            |it| it.position().number > 0,
        );
        let open_bytes = OPEN_BYTES + self.base_version().map_or(0, PagedVersion::tail_bytes);
        self.size().memory_bytes().min(if is_paged { open_bytes } else { u64::MAX })
    }

    /// Returns the version whose pages it uses.
    pub fn base_version(&self) -> Option<&PagedVersion> {
        self.paged().map(|paged| &paged.lineage.base)
    }

    /// Returns the version after which it can be written without reading a page. See [`Self::update_indexes`].
    pub fn writable_base(&self) -> Option<&PagedVersion> {
        self.paged()
            .filter(|it| it.lineage.is_direct && it.trees.get().is_some())
            .map(|it| &it.lineage.base)
    }

    /// Applies its changes to the indexes of its version. This must run in an attempt.
    pub fn update_indexes(&self) {
        if let Some(paged) = self.paged() {
            paged.encode_in_background();
            paged.trees();
        }
    }

    /// Whether the two may have an element in common.
    pub fn shares_writer_with(&self, other: &Self) -> bool {
        self.0.head.writers.iter().any(|it| other.0.head.writer(it.actor).is_some())
    }

    /// Returns an equal collection with all elements in memory. This must run in an attempt.
    #[must_use]
    pub fn resident(&self) -> Self {
        let Some(paged) = self.paged() else { return self.clone() };
        self.with_storage(Storage::Decoded(
            paged.elements.iter().cloned().collect::<Vec<_>>().into(),
        ))
    }

    /// Returns an equal collection that shares no loaded page with this one. The pages that it reads are freed with it.
    #[must_use]
    pub fn unloaded(&self) -> Self {
        let Some(paged) = self.paged() else { return self.clone() };
        let Lineage { base, known, .. } = paged.lineage();
        if paged.is_unchanged() {
            return self.with_paged(Paged::of(base.unloaded()));
        }
        let lineage = Lineage {
            base: base.unloaded(),
            known: Arc::new(known.map(Tree::unloaded)),
            is_direct: false,
        };
        self.with_paged(Paged::new(paged.elements.unloaded(), lineage))
    }

    /// Returns an equal collection without some pages that were not used recently, and subtracts their memory from `bytes`.
    /// `round` should differ in each call. Returns `None` if no page was evicted.
    pub fn evicting(&self, bytes: &mut u64, round: u16) -> Option<Self> {
        let (base, before) = (&self.paged().filter(|it| it.is_unchanged())?.lineage.base, *bytes);
        let mut trees_left = base.trees.all().iter().filter(|tree| tree.len() > 0).count() as u64;
        let frees_replaced = base.holds_replaced_pages();
        let base = base.map(|tree| {
            let (mut tree, mut share) = (tree.clone(), bytes.div_ceil(trees_left.max(1)));
            trees_left -= u64::from(tree.len() > 0);
            *bytes -= share;
            tree.evict(&mut share, round.into());
            *bytes += share;
            tree
        });
        (*bytes < before || frees_replaced).then(|| self.with_paged(Paged::of(base)))
    }

    /// Whether it is paged although it is below [`Shape::paged_bytes`], and has no page in memory.
    pub fn is_small_and_unloaded(&self) -> bool {
        self.base_version().is_some_and(|base| {
            !base.volume.pager.shape.is_paged(self.size(), true)
                && !base.holds_replaced_pages()
                && !base.trees.all().into_iter().any(Tree::has_loaded_page)
        })
    }

    fn with_paged(&self, paged: Paged) -> Self {
        let is_reconciled = self.paged().is_some_and(|it| it.is_reconciled);
        self.with_storage(Storage::Paged(Box::new(Paged { is_reconciled, ..paged })))
    }

    fn with_storage(&self, storage: Storage) -> Self {
        let State { ref head, rank, digest, outline, .. } = *self.whole().0;
        self.with_form(Self(Arc::new(State { head: head.clone(), rank, digest, outline, storage })))
    }
}
