//! Tells whether a field or member is new, usually without reading a page.
//!
//! The entry of a leaf in a large tree has a *fingerprint* of two bytes for each name. The lowest
//! branches collect those of their leaves and of their children's edits. Such a list stays in memory
//! when its branch is evicted. The branches of version 0.6.0 have none.

use bytes::Bytes;

use super::super::element::Key;
use super::{Batch, Node, Page, Tree};

type Fingerprint = [u8; 2];

fn fingerprint(name: &[u8]) -> Fingerprint {
    let [.., high, low] = crate::fingerprint(name).to_be_bytes();
    [high, low]
}

impl Node {
    /// Returns the fingerprints of a leaf, or of all names below the lowest branch. Returns `None`
    /// if a leaf of that branch has none.
    pub(super) fn fingerprints(&self) -> Option<Bytes> {
        let mut all = Vec::new();
        match self {
            Self::Leaf(items) => all.extend(items.iter().flat_map(|it| fingerprint(it.name()))),
            Self::Branch(children) => {
                for child in children {
                    all.extend_from_slice(child.page()?.fingerprints.get()?.as_ref()?);
                    all.extend(child.edits().iter().flat_map(|it| fingerprint(it.element.name())));
                }
            }
        }
        Some(all.into())
    }
}

impl Page {
    /// Whether its fingerprints show that it lacks a name.
    fn lacks(&self, name: &[u8]) -> bool {
        let known = match self.height {
            0 => self.fingerprints.get(),
            1 => Some(self.fingerprints.get_or_init(|| self.node().fingerprints())),
            _ => None,
        };
        let wanted = fingerprint(name);
        // The comparison has no early exit, so that the compiler can use vector instructions.
        let is_among = |all: &Bytes| {
            all.as_chunks().0.iter().fold(0, |found, it| found | u8::from(*it == wanted)) > 0
        };
        known.and_then(Option::as_ref).is_some_and(|all| !is_among(all))
    }
}

impl Tree {
    /// Returns false only if no element has the key of this field or member. This computes no view.
    pub(in crate::object::collection) fn may_contain(&self, key: Key<'_>, name: &[u8]) -> bool {
        if let Some(Batch { base, added, .. }) = self.batch() {
            return added.may_contain(key, name) || base.may_contain(key, name);
        }
        if let Some(reference) = self.reference() {
            if memchr::memmem::find(&reference.edits, name).is_some()
                && self.edits().iter().any(|it| it.element.key() == key)
            {
                return true;
            }
            if reference.page.lacks(name) {
                return false;
            }
        }
        match self.stored_node() {
            Node::Leaf(items) => items.binary_search_by(|it| it.key().cmp(&key)).is_ok(),
            Node::Branch(children) => {
                let ends_before = |it: &Self| it.bound().is_some_and(|last| last.key() < key);
                let child = children.get(children.partition_point(ends_before));
                child.is_some_and(|it| it.may_contain(key, name))
            }
        }
    }

    /// Whether a leaf has the right fingerprints, or none.
    pub(crate) fn has_valid_fingerprints(&self) -> bool {
        let stored = self.page().and_then(|page| page.fingerprints.get()?.clone());
        stored.is_none() || stored == self.stored_node().fingerprints()
    }
}
