//! Collections that keep their [`Contents`], so that reading them takes constant time.

use std::sync::Arc;

use super::{Collection, Contents, State, Storage};

impl Collection {
    /// Returns an equal collection that keeps its contents. This takes O(n), and several times the memory of the encoded
    /// collection.
    #[must_use]
    pub fn indexed(&self) -> Self {
        self.keeping(self.contents())
    }

    /// Like [`Self::indexed`], for a collection that [`Self::revise`] has made from `written`. This takes O(log n) for
    /// each changed element, unless it is a stream or concurrent writes have left hidden elements.
    #[must_use]
    pub fn indexed_after(&self, written: Contents) -> Self {
        written.once_stored(self.elements()).map_or_else(|| self.indexed(), |it| self.keeping(it))
    }

    fn keeping(&self, contents: Contents) -> Self {
        if self.kind().is_none() {
            return self.clone();
        }
        let State { ref head, rank, digest, outline, .. } = *self.0;
        let storage = Storage::Indexed(Box::new(contents));
        Self(Arc::new(State { head: head.clone(), rank, digest, outline, storage }))
    }
}
