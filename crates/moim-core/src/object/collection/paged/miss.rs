//! Ends work that cannot get a page.
//!
//! Commands and merges borrow elements from trees, and do not know which nodes are on disk. If a page is not available, the
//! tree unwinds the stack to the nearest [`attempt`]. That is safe because such work changes only its own clones of a tree.
//! The pages that it has read stay in the shared cells, so the next attempt gets further.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Work that can wait pauses after it has loaded this many bytes, and again whenever its total has doubled.
const PAUSE_BYTES: u64 = 16 << 20;

/// The reason that work on a paged collection has ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// A page or the result of a background job is not available yet. The work should run again in a later turn.
    Later,
    /// The work has used up its [`Allowance`].
    TooLarge,
    /// The disk has failed to read a page, or the page has been deleted.
    Unreadable,
}

impl Miss {
    pub(crate) fn raise(self) -> ! {
        assert!(CURRENT.get().is_some(), "a page was missed outside an attempt: {self:?}");
        resume_unwind(Box::new(self))
    }
}

/// Limits the pages that one piece of work may load, in all its attempts together.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    /// The memory of the pages that it has loaded.
    pub loaded_bytes: u64,
    bytes_max: u64,
    /// The total at which the current attempt pauses, or `None` if the work cannot wait.
    pause_bytes: Option<u64>,
    has_background: bool,
}

thread_local! {
    /// The allowance of the running attempt. No state remains here between attempts.
    static CURRENT: Cell<Option<Allowance>> = const { Cell::new(None) };
}

impl Allowance {
    /// For work that runs again after [`Miss::Later`].
    pub const fn deferring(bytes_max: u64) -> Self {
        Self { loaded_bytes: 0, bytes_max, pause_bytes: Some(0), has_background: false }
    }

    /// For work that cannot run again. Its reads wait for the disk.
    pub const fn blocking(bytes_max: u64) -> Self {
        Self { loaded_bytes: 0, bytes_max, pause_bytes: None, has_background: false }
    }

    /// Lets a large removal wait for a [`Background`](super::Background) job. The caller must repeat the work on the same
    /// state, as often as necessary.
    #[must_use]
    pub const fn with_background(self) -> Self {
        Self { has_background: true, ..self }
    }

    /// Runs work that may read pages. After a miss, the caller must discard every tree that the work was changing.
    pub fn attempt<R>(&mut self, work: impl FnOnce() -> R) -> Result<R, Miss> {
        self.pause_bytes =
            self.pause_bytes.map(|_| self.loaded_bytes + self.loaded_bytes.max(PAUSE_BYTES));
        let outer = CURRENT.replace(Some(*self));
        let result = catch_unwind(AssertUnwindSafe(work));
        *self = CURRENT.replace(outer).unwrap_or(*self);
        result.map_err(|cause| {
            cause.downcast().map_or_else(|panic| resume_unwind(panic), |miss| *miss)
        })
    }
}

/// Like [`Allowance::attempt`], within the allowance of the enclosing attempt. Without one, reads block and have no limit.
pub fn attempt<R>(work: impl FnOnce() -> R) -> Result<R, Miss> {
    if CURRENT.get().is_none() {
        return Allowance::blocking(u64::MAX).attempt(work);
    }
    let result = catch_unwind(AssertUnwindSafe(work));
    result.map_err(|cause| cause.downcast().map_or_else(|panic| resume_unwind(panic), |miss| *miss))
}

/// Checks that the running work may read another page. Returns whether it can wait for that page.
pub(super) fn admit_read() -> bool {
    let current = CURRENT.get();
    debug_assert!(current.is_some(), "a page was read outside an attempt");
    match current {
        Some(it) if it.loaded_bytes >= it.bytes_max => Miss::TooLarge.raise(),
        Some(it) if it.pause_bytes.is_some_and(|bytes| it.loaded_bytes >= bytes) => {
            Miss::Later.raise()
        }
        _ => current.is_some_and(|it| it.pause_bytes.is_some()),
    }
}

/// Whether the running work may be deferred for another reason than a background job.
pub(crate) fn may_defer() -> bool {
    CURRENT.get().is_some_and(|it| it.pause_bytes.is_some())
}

/// Returns the allowance for a background job, if the running work can wait for one.
pub(super) fn background_allowance() -> Option<Allowance> {
    let current = CURRENT.get().filter(|it| it.has_background)?;
    Some(Allowance { pause_bytes: None, has_background: false, ..current })
}

pub(crate) fn count_loaded(bytes: u64) {
    CURRENT.set(CURRENT.get().map(|it| Allowance { loaded_bytes: it.loaded_bytes + bytes, ..it }));
}
