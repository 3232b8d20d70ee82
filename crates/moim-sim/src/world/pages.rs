//! The source from which a simulated node reads the pages of collections, and the checks of those pages.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use moim_core::object::paged::{Background, Miss, NAME_BYTES, Name, PageSource};
use moim_node::salvage;
use moim_protocol::keyspace;
use moim_storage::{Family, Write};

use super::World;
use super::disk::Disk;
use crate::random::Random;

/// Reads of a thousand that are deferred, if the node allows it.
const DEFERRED: u32 = 100;

/// Turns of a thousand before which the next background job ends.
const JOB_ENDS: u32 = 600;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Debug)]
struct JobSender {
    queue: Sender<Job>,
    removals_min: usize,
}

impl Background for JobSender {
    fn spawn(&self, job: Job) {
        drop(self.queue.send(job));
    }

    fn removals_min(&self) -> usize {
        self.removals_min
    }
}

/// The background jobs of one node. They refer to its [`DiskPages`], which therefore must not own them.
#[derive(Debug)]
pub(super) struct Jobs {
    queue: Receiver<Job>,
    random: Random,
}

/// The pages on one disk. Like a real engine, it shows a write only once that is synced.
#[derive(Debug)]
pub(crate) struct DiskPages(Mutex<State>, Arc<JobSender>);

#[derive(Debug)]
struct State {
    rows: BTreeMap<Bytes, Bytes>,
    random: Random,
    /// Reads of a thousand that fail.
    errors: u32,
    /// Whether every read is deferred, if the node allows it.
    is_stalled: bool,
}

impl DiskPages {
    pub(super) fn new(disk: &Disk, random: Random, removals_min: usize) -> (Arc<Self>, Jobs) {
        let rows =
            disk.all(Family::Data).filter(|(key, _)| keyspace::is_row_of_volume(key)).collect();
        let (sender, queue) = channel();
        let jobs = Jobs { queue, random: random.fork("jobs") };
        let sender = Arc::new(JobSender { queue: sender, removals_min });
        (
            Arc::new(Self(
                Mutex::new(State { rows, random, errors: 0, is_stalled: false }),
                sender,
            )),
            jobs,
        )
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a run has one thread")
    }

    #[cfg(test)]
    pub(super) fn stall(&self, is_stalled: bool) {
        self.state().is_stalled = is_stalled;
    }

    pub(super) fn apply(&self, batch: &[Write]) {
        let rows = &mut self.state().rows;
        for write in batch {
            match write {
                Write::Put { family: Family::Data, key, value }
                    if keyspace::is_row_of_volume(key) =>
                {
                    rows.insert(key.clone(), value.clone());
                }
                Write::Delete { family: Family::Data, key } => drop(rows.remove(key)),
                Write::DeleteRange { family: Family::Data, from, to } => {
                    rows.retain(|key, _| key < from || key >= to);
                }
                _ => {}
            }
        }
    }
}

impl PageSource for DiskPages {
    fn background(&self) -> Option<Arc<dyn Background>> {
        Some(Arc::<JobSender>::clone(&self.1))
    }

    fn read(&self, key: &Bytes, may_defer: bool) -> Result<Option<Bytes>, Miss> {
        let State { rows, random, errors, is_stalled } = &mut *self.state();
        if may_defer && (*is_stalled || random.chance(DEFERRED)) {
            return Err(Miss::Later);
        }
        if random.chance(*errors) { Err(Miss::Unreadable) } else { Ok(rows.get(key).cloned()) }
    }
}

impl World {
    /// Runs some of a node's background jobs, in order.
    pub(super) fn run_page_jobs(&mut self, node: usize) {
        while let Some(jobs) = &mut self.servers[node].disk.jobs
            && jobs.random.chance(JOB_ENDS)
            && let Ok(job) = jobs.queue.try_recv()
        {
            job();
            self.count("background jobs on pages");
        }
    }

    /// Lets the reads of pages in a node's next turn fail as often as its other reads.
    pub(super) fn set_page_errors(&self, node: usize) {
        let server = &self.servers[node];
        if let Some(pages) = &server.disk.pages {
            pages.state().errors = self.plan.shape.read_errors.max(server.read_errors);
        }
    }

    /// Returns the first fault in the pages of any member. No copy of a group may be in progress.
    pub(super) fn damaged_pages(&self) -> Option<String> {
        self.members().into_iter().find_map(|node| {
            let disk = &self.servers[node].disk;
            let mut rows =
                disk.all(Family::Data).filter(|(key, _)| !keyspace::is_row_of_volume(key));
            rows.find_map(|(key, value)| {
                let object = moim_core::object::Object::decode(value).ok()?;
                let stub =
                    object.stub().filter(|it| it.location().is_some_and(|at| at.is_paged))?;
                let what = disk.pages_of(&key, stub).audit(stub, false).err()?;
                Some(format!("in the pages of {key:?} on n{node}, {what}"))
            })
        })
    }

    /// Audits the paged collections whose rows a committed batch has changed.
    pub(super) fn check_pages(&mut self, node: usize, batch: &[Write]) {
        let mut volumes = BTreeMap::new();
        for write in batch {
            if let Write::Put { family: Family::Data, key, .. }
            | Write::Delete { family: Family::Data, key } = write
                && keyspace::is_row_of_volume(key)
            {
                // A stored version ends with its root or its tail. A staged version has neither.
                let is_new = volumes.entry(&key[..key.len() - NAME_BYTES]).or_insert(false);
                if let Write::Put { .. } = write {
                    let is_tail = matches!(Name::of_key(key), Some(Name::Tail(_)));
                    *is_new = is_tail || key.ends_with(&[0; NAME_BYTES]);
                    if is_tail {
                        self.count("writes stored in tails");
                    }
                }
            }
        }
        for (prefix, is_new) in volumes {
            let disk = &self.servers[node].disk;
            let Some((key, stub)) = disk.stub_of_rows(prefix) else { continue };
            // The copy of a group is incomplete until its last entry. The final audit compares those rows.
            let group = keyspace::place_of(&key).map(|it| keyspace::group_key(it.0, None));
            if group.and_then(|it| disk.get(Family::Meta, &it)).is_some_and(salvage::is_copying) {
                self.count("volumes of pages in unfinished copies");
                continue;
            }
            if let Err(what) = disk.pages_of(&key, &stub).audit(&stub, is_new) {
                self.broken
                    .get_or_insert_with(|| format!("in the pages of {key:?} on n{node}, {what}"));
            }
            self.count("volumes of pages audited");
        }
    }
}
