//! Collections that keep their [`Contents`], so that reading them takes constant time.
//!
//! Indexing an unpaged collection takes linear time within one turn.

use std::sync::Arc;

use super::stream::Stream;
use super::{Collection, Contents, State, Storage};

impl Collection {
    /// Returns an equal collection that keeps its contents. This takes O(n), and several times the memory of the encoded
    /// collection.
    #[must_use]
    pub fn indexed(&self) -> Self {
        self.keeping(self.contents())
    }

    /// Like [`Self::indexed`], for a collection that [`Self::revise`] has made from `written`. This takes O(log n) for
    /// each changed element.
    #[must_use]
    pub fn indexed_after(&self, written: Contents) -> Self {
        if self.is_paged() {
            return self.clone();
        }
        if written.is_paged() {
            return self.indexed();
        }
        written.once_stored(self.elements()).map_or_else(|| self.indexed(), |it| self.keeping(it))
    }

    /// Whether it keeps its contents.
    pub fn is_indexed(&self) -> bool {
        if let Some(paged) = self.paged() {
            return paged.has_contents();
        }
        self.has_elements() && matches!(self.whole().0.storage, Storage::Indexed(_))
    }

    /// Returns the number of fields, members, items or entries that readers see, if that takes no look at the elements.
    /// Fields that have expired are included.
    pub fn known_length(&self) -> Option<usize> {
        let contents = (self.is_indexed() && !self.is_paged()).then(|| self.contents())?;
        Some(Stream::of(contents.clone()).map_or(contents.len(), |it| it.len()))
    }

    fn keeping(&self, contents: Contents) -> Self {
        if self.kind().is_none() || self.is_paged() {
            return self.clone();
        }
        if self.is_large() {
            return self.with_form(self.whole().keeping(contents));
        }
        let State { ref head, rank, digest, outline, .. } = *self.0;
        let storage = Storage::Indexed(Box::new(contents));
        Self(Arc::new(State { head: head.clone(), rank, digest, outline, storage }))
    }
}
