//! Lets the host run the long computations of a large removal outside the node's turns.
//!
//! The elements that a removal takes from a hash or set are scattered over the pages of its indexes. Trees are immutable, so
//! another thread can compute the next ones. Meanwhile the work that needs them gets [`Miss::Later`], as it does for a slow
//! page. A computation stores nothing, so its result can always be dropped or computed again.

use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};

use super::miss::background_allowance;
use super::volume::locked;
use super::{Miss, PagedVersion, Trees};

/// A removal of fewer elements is computed within a turn.
pub(crate) const BACKGROUND_REMOVALS_MIN: usize = 1_024;

/// Runs jobs outside the turns of a node.
pub trait Background: Debug + Send + Sync {
    /// Runs a job after the current turn, and after all earlier jobs.
    fn spawn(&self, job: Box<dyn FnOnce() + Send>);
}

/// The jobs of one pager.
#[derive(Debug)]
pub(super) struct Jobs {
    background: Arc<dyn Background>,
    pub(super) computing: Arc<AtomicUsize>,
    pub(super) freeing: Arc<AtomicUsize>,
}

impl Jobs {
    pub(super) fn new(background: Arc<dyn Background>) -> Arc<Self> {
        Arc::new(Self { background, computing: Arc::default(), freeing: Arc::default() })
    }

    fn spawn(&self, counter: &Arc<AtomicUsize>, job: impl FnOnce() + Send + 'static) {
        let counter = Arc::clone(counter);
        counter.fetch_add(1, Relaxed);
        self.background.spawn(Box::new(move || {
            job();
            counter.fetch_sub(1, Relaxed);
        }));
    }
}

/// Holds at most one background computation, with the input `K` and the result `R`.
#[derive(Debug)]
pub(crate) struct Memo<K, R: Send + Sync + 'static>(Mutex<Option<Box<Computation<K, R>>>>);

#[derive(Debug)]
struct Computation<K, R: Send + Sync + 'static> {
    input: K,
    result: Arc<OnceLock<Result<R, Miss>>>,
    /// The trees whose pages the computation loads.
    loaded: Arc<Trees>,
    jobs: Arc<Jobs>,
}

impl<K, R: Send + Sync> Drop for Computation<K, R> {
    /// Freeing the elements takes long too, so a job gets the last references.
    fn drop(&mut self) {
        let garbage = (std::mem::take(&mut self.result), Arc::clone(&self.loaded));
        self.jobs.spawn(&self.jobs.freeing, move || drop(garbage));
    }
}

impl<K, R: Send + Sync> Default for Memo<K, R> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<K: PartialEq, R: Clone + Send + Sync> Memo<K, R> {
    /// Starts `compute` on the pages of `base`, and raises [`Miss::Later`] until it can return the result. Returns `None` if
    /// the running work cannot wait, or if the memo has another input. The caller must then do the work itself.
    pub(crate) fn get(
        &self,
        base: &PagedVersion,
        input: K,
        compute: impl FnOnce() -> R + Send + 'static,
    ) -> Option<R> {
        let (jobs, mut allowance) = base.volume().pager.jobs.as_ref().zip(background_allowance())?;
        let mut slot = locked(&self.0);
        if slot.as_ref().is_some_and(|it| it.input != input) {
            return None;
        }
        let computation = slot.get_or_insert_with(|| {
            let (result, pinned) = (Arc::new(OnceLock::new()), base.clone());
            let shared = Arc::clone(&result);
            jobs.spawn(&jobs.computing, move || {
                _ = shared.set(allowance.attempt(compute));
                drop(pinned);
            });
            let (loaded, jobs) = (Arc::clone(&base.trees), Arc::clone(jobs));
            Box::new(Computation { input, result, loaded, jobs })
        });
        let result = computation.result.get().cloned();
        slot.take_if(|_| matches!(result, Some(Err(_))));
        drop(slot);
        Some(result.unwrap_or(Err(Miss::Later)).unwrap_or_else(|miss| miss.raise()))
    }

    /// Returns the result of a computation that has succeeded.
    pub(super) fn finished(&self) -> Option<R> {
        locked(&self.0).as_ref()?.result.get()?.clone().ok()
    }
}

impl PagedVersion {
    /// Whether the running work can wait for a background computation on these pages.
    pub(crate) fn has_background(&self) -> bool {
        self.volume().pager.jobs.is_some() && background_allowance().is_some()
    }
}
