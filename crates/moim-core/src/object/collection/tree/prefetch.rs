//! Loads the memory of a node into the CPU's cache, before a pass over its items.
//!
//! Each item is a separate allocation, and a large collection does not fit into that cache. A
//! change of a reference count is atomic, so a copy or a drop would wait for one cache miss after
//! another. The plain loads here are independent, so their misses overlap. They read no page.

use std::hint::black_box;
use std::sync::Arc;

use super::{Cell, Node, Origin, Tree};

const CACHE_LINE_BYTES: usize = 64;

/// Only this many bytes of a buffer are loaded, because the CPU detects longer sequences itself.
const BUFFER_BYTES_MAX: usize = 8 << 10;

/// Keeps the compiler from removing the loads.
#[inline]
fn load(words: impl Iterator<Item = usize>) {
    black_box(words.fold(0, |all, word| all ^ word));
}

#[inline]
fn ends(bytes: &[u8]) -> usize {
    if let [first, .., last] = bytes { usize::from(first ^ last) } else { 0 }
}

pub(super) fn prefetch_bytes(bytes: &[u8]) {
    let start = &bytes[..bytes.len().min(BUFFER_BYTES_MAX)];
    load(start.as_chunks::<CACHE_LINE_BYTES>().0.iter().map(|line| line[0].into()));
}

impl Node {
    /// Prefetches the reference counts of the items, and the fields beside those counts.
    pub(super) fn prefetch_counts(&self) {
        match self {
            Self::Leaf(items) => load(items.iter().map(Arc::strong_count)),
            Self::Branch(children) => load(children.iter().map(|it| Arc::strong_count(&it.cell))),
        }
    }

    /// Prefetches the memory that the node's encoding reads.
    pub(super) fn prefetch_items(&self) {
        match self {
            Self::Leaf(items) => {
                load(items.iter().map(|it| {
                    Arc::strong_count(it)
                        ^ it.id.actor.epoch.serial as usize
                        ^ usize::from(it.sum.is_some())
                }));
                load(items.iter().map(|it| ends(it.name())));
                if items.first().is_some_and(|it| !it.value().is_empty()) {
                    load(items.iter().map(|it| ends(it.value())));
                }
            }
            Self::Branch(children) => {
                self.prefetch_counts();
                let pages = children.iter().filter_map(Tree::page);
                load(pages.clone().map(|it| it.entry.len()));
                load(pages.map(|it| ends(&it.entry)));
            }
        }
    }
}

impl Cell {
    /// Whether the node is a page or a changed copy of one. Other nodes are new, or belong to a
    /// small collection, so they are usually in the cache.
    pub(super) fn needs_prefetch(&self) -> bool {
        matches!(self.origin, Origin::Page(..) | Origin::Memory(Some(_)))
    }
}

impl Drop for Cell {
    fn drop(&mut self) {
        self.discharge();
        if self.needs_prefetch()
            && let Some(node) = self.node.get()
        {
            node.prefetch_counts();
        }
    }
}
