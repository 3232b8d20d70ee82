//! Opens the collection that a stub names: reads the root, and replays the tail until the digest is that of the stub.

use std::sync::Arc;

use super::super::{Collection, Storage};
use super::tail::{ROWS_MAX, TailRow};
use super::{Miss, Name, Paged, PagedVersion, Volume};

/// A collection that is being opened. It keeps its progress after a miss.
#[derive(Debug)]
pub struct Opening {
    stub: Collection,
    version: PagedVersion,
    /// The write whose pages are being read.
    next: Option<TailRow>,
}

impl Opening {
    /// Whether it can go on to open this stub.
    pub fn is_for(&self, stub: &Collection) -> bool {
        self.stub.digest() == stub.digest() && !self.version.is_obsolete()
    }

    /// Returns the collection. This reads the pages that the tail changes, and must run in an attempt.
    pub fn finish(&mut self) -> Collection {
        while self.version.digest != Some(self.stub.digest()) {
            self.version = self.replay_next().unwrap_or_else(|| Miss::Unreadable.raise());
            self.next = None;
        }
        let mut head = self.stub.0.head.clone();
        if !self.version.trees.count_into(&mut head) {
            Miss::Unreadable.raise();
        }
        let storage = Storage::Paged(Box::new(Paged::of(self.version.clone())));
        self.stub.with_form(Collection::new(head, self.stub.0.outline, storage))
    }

    fn replay_next(&mut self) -> Option<PagedVersion> {
        let (version, position) = (&self.version, self.version.position());
        // The volume of another node may already be ahead of the stub.
        (version.written() < self.stub.written() && position.tail_rows < ROWS_MAX).then_some(())?;
        if self.next.is_none() {
            self.next = version.volume.read_tail(position.tail().end);
        }
        let row = self.next.as_ref()?;
        let trees = version.trees.with_elements(&row.apply(&version.trees.elements)?);
        Some(version.extended(row, Arc::new(trees), position.collected))
    }
}

impl Volume {
    /// Starts to open the collection of the stub that names this volume. This reads one row, and must run in an attempt.
    pub fn begin_open(self: &Arc<Self>, stub: &Collection) -> Opening {
        Opening { stub: stub.clone(), version: self.read_root(), next: None }
    }

    /// Opens that collection in one attempt.
    pub fn open(self: &Arc<Self>, stub: &Collection) -> Collection {
        self.begin_open(stub).finish()
    }

    pub(super) fn read_tail(&self, number: u64) -> Option<TailRow> {
        TailRow::decode(&self.read(Name::Tail(number))?).ok()
    }
}
