//! Lets the host run the long computations of a large removal outside the node's turns.
//!
//! The elements that a removal takes from a hash or set are scattered over the pages of its indexes. Trees are immutable, so
//! another thread can compute the next ones. Meanwhile the work that needs them gets [`Miss::Later`], as it does for a slow
//! page. A computation stores nothing, so its result can always be dropped or computed again.
//!
//! A wide step uses no background job, and neither does a program with more than four large
//! removals. The leader always compares the two states within one turn. It also runs the command
//! there if the program has already cut a range out of that key.

use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};

use super::miss::background_allowance;
use super::volume::locked;
use super::{Miss, PagedVersion, Pager, Trees};

/// Runs jobs outside the turns of a node.
pub trait Background: Debug + Send + Sync {
    /// Runs a job after the current turn, and after all earlier jobs.
    fn spawn(&self, job: Box<dyn FnOnce() + Send>);

    /// A removal of fewer elements is computed within a turn. Must be at least 1.
    fn removals_min(&self) -> usize {
        1_024
    }
}

/// The jobs of one pager.
#[derive(Debug)]
pub(super) struct Jobs {
    background: Arc<dyn Background>,
    pub(super) computing: Arc<JobCounts>,
    pub(super) freeing: Arc<JobCounts>,
}

#[derive(Debug, Default)]
pub(super) struct JobCounts {
    pub(super) spawned: AtomicUsize,
    pub(super) ended: AtomicUsize,
}

impl JobCounts {
    pub(super) fn is_busy(&self) -> bool {
        self.ended.load(SeqCst) < self.spawned.load(SeqCst)
    }
}

/// Counts a job as ended when it is dropped, so also after a panic.
struct Running(Arc<JobCounts>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, SeqCst);
    }
}

/// Fails a computation whose job has ended without a result. Its key would otherwise wait for ever.
struct Promise<R>(Arc<OnceLock<Result<R, Miss>>>);

impl<R> Promise<R> {
    fn keep(self, result: Result<R, Miss>) {
        _ = self.0.set(result);
    }
}

impl<R> Drop for Promise<R> {
    fn drop(&mut self) {
        _ = self.0.set(Err(Miss::Unreadable));
    }
}

impl Jobs {
    pub(super) fn new(background: Arc<dyn Background>) -> Arc<Self> {
        Arc::new(Self { background, computing: Arc::default(), freeing: Arc::default() })
    }

    fn spawn(&self, counts: &Arc<JobCounts>, job: impl FnOnce() + Send + 'static) {
        counts.spawned.fetch_add(1, SeqCst);
        let running = Running(Arc::clone(counts));
        self.background.spawn(Box::new(move || {
            job();
            drop(running);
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

impl<K: Clone + PartialEq, R: Clone + Send + Sync> Memo<K, R> {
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
            let promise = Promise(Arc::clone(&result));
            jobs.spawn(&jobs.computing, move || {
                promise.keep(allowance.attempt(compute));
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

    pub(crate) fn input(&self) -> Option<K> {
        locked(&self.0).as_ref().map(|it| it.input.clone())
    }

    pub(crate) fn clear(&self) {
        let computation = locked(&self.0).take();
        drop(computation);
    }

    /// Returns the result of a computation that has succeeded.
    pub(super) fn finished(&self) -> Option<R> {
        locked(&self.0).as_ref()?.result.get()?.clone().ok()
    }
}

impl Pager {
    /// Returns the number of background computations that have been queued. They end in that order.
    pub fn computations(&self) -> usize {
        self.jobs.as_ref().map_or(0, |it| it.computing.spawned.load(SeqCst))
    }

    /// Whether this many background computations have ended.
    pub fn has_computed(&self, count: usize) -> bool {
        self.jobs.as_ref().is_none_or(|it| it.computing.ended.load(SeqCst) >= count)
    }
}

impl PagedVersion {
    /// Whether a removal of this many elements needs a background job, and the running work can wait for one.
    pub(crate) fn removes_in_background(&self, count: usize) -> bool {
        let jobs = self.volume().pager.jobs.as_ref();
        jobs.is_some_and(|it| count >= it.background.removals_min())
            && background_allowance().is_some()
    }
}
