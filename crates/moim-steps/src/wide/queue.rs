//! The requests across slots that wait for a step.
//!
//! A node runs several wide steps at once, but never two that name the same key. Requests for a hot key therefore wait
//! here, and then share one step.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::step::Step;
use super::work::Work;

/// The requests that have no step.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The requests that may be able to start, in order.
    pub(super) new: VecDeque<Work>,
    /// The requests that name a key of a running step, or of an earlier request in this list.
    pub(super) blocked: Vec<Work>,
    /// The requests that wait for the step of another coordinator, by number.
    pub(super) waiting: BTreeMap<u64, Work>,
    /// The short pipelines that wait for earlier steps of such pipelines.
    pub(super) gathered: Vec<Work>,
    /// The requests that start again at the next tick.
    pub(super) failed: Vec<Work>,
    /// The hashes of the keys of running steps, and of blocked requests.
    pub(super) running_keys: BTreeSet<u64>,
    pub(super) blocked_keys: BTreeSet<u64>,
}

/// The steps of pipelines, by number.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// The steps for which short pipelines may have to wait.
    pub(super) running: Vec<u64>,
    /// The committed steps whose finishes wait.
    pub(super) finishing: Vec<u64>,
    /// The end of that wait, and the time of the last commit of pipelines.
    pub(super) until_mono_ms: u64,
    pub(super) committed_mono_ms: Option<u64>,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.new.len()
            + self.blocked.len()
            + self.waiting.len()
            + self.failed.len()
            + self.gathered.len()
    }

    /// Lets other steps use the keys that a step has named.
    pub(super) fn release(&mut self, step: &mut Step) {
        let hashes = std::mem::take(&mut step.named);
        for hash in &hashes {
            let was_running = self.running_keys.remove(hash);
            assert!(was_running, "only one running step of a coordinator names a key");
        }
        if !hashes.is_disjoint(&self.blocked_keys) {
            self.unblock();
        }
    }

    pub(super) fn release_gathered(&mut self) {
        self.gathered.drain(..).rev().for_each(|work| self.new.push_front(work));
    }

    pub(super) fn unblock(&mut self) {
        self.blocked_keys.clear();
        self.blocked.sort_by_key(|work| work.age_ms);
        self.blocked.drain(..).rev().for_each(|work| self.new.push_front(work));
    }
}
