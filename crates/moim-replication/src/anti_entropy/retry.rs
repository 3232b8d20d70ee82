//! Retries a step of an exchange after a late answer or a passing refusal.
//!
//! An exchange can take minutes. If one slow answer ended it, the next exchange would read the same
//! differing ranges again, and might fail in the same way. After a few failures of one step, the
//! exchange finishes the other partitions that it has begun, and ends. The next exchange starts
//! behind the failed partition, so that one partition cannot hold up the rest.

use moim_core::ring::Partition;
use moim_protocol::api::ReplicaError;

use super::asking::Asking;
use super::exchange::{Failure, Step, Task};
use super::objects::Transfers;

/// The most retries of one step.
const RETRIES_MAX: u8 = 3;

/// The pause before a retry, in milliseconds.
const PAUSE_MS: u64 = 250;

impl Asking<'_> {
    pub(super) fn on_refusal(&mut self, task: u64, why: &ReplicaError) {
        let is_passing = matches!(why, ReplicaError::Overloaded | ReplicaError::CatchUp);
        self.fail(task, &why.to_string(), is_passing);
    }

    pub(super) fn on_timeout(&mut self, task: u64) {
        if self.exchange.failure.as_ref().is_some_and(|failure| task > failure.last_task) {
            // The remaining steps would probably time out too, one after another.
            self.abort("no answer");
        } else {
            self.fail(task, "no answer", true);
        }
    }

    /// Ends a task that has failed. `is_passing` says that its step may succeed a moment later.
    pub(super) fn fail(&mut self, number: u64, why: &str, is_passing: bool) {
        let Some(Task { mut step, retries, .. }) = self.drop_task(number) else { return };
        let may_retry = is_passing && retries < RETRIES_MAX && self.exchange.failure.is_none();
        if may_retry && !matches!(step, Step::Begin) {
            if let Step::Bulk(from) = &mut step {
                // The cursor passes the chunks in order, so the transfer returns to it.
                *from = None;
                self.drop_all_steps();
            }
            self.exchange.queued.push_front((step, retries + 1));
            return self.pause(PAUSE_MS);
        }
        let Some(partition) = step.partition() else { return self.abort(why) };
        self.note_failure(why, Some(partition));
        if let Some(work) = self.exchange.partitions.get_mut(&partition) {
            work.partial = true;
        }
        self.end_step_of(partition);
    }

    /// Ends the exchange at once.
    pub(super) fn abort(&mut self, why: &str) {
        self.note_failure(why, None);
        self.drop_all_steps();
    }

    fn note_failure(&mut self, why: &str, partition: Option<Partition>) {
        let failure =
            Failure { why: why.to_owned(), partition, last_task: self.exchange.last_task };
        self.exchange.failure.get_or_insert(failure);
    }

    fn drop_task(&mut self, number: u64) -> Option<Task> {
        let task = self.exchange.tasks.remove(&number)?;
        self.exchange.window.fail(task.reservation);
        self.exchange.transfers.drop_task(number, task.objects);
        if task.step.is_paced() {
            self.pay();
        }
        Some(task)
    }

    fn drop_all_steps(&mut self) {
        for task in std::mem::take(&mut self.exchange.tasks).into_values() {
            self.exchange.window.fail(task.reservation);
        }
        self.exchange.transfers = Transfers::default();
        self.exchange.queued.clear();
        self.exchange.bulk.clear();
    }
}
