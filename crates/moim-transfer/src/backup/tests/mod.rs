//! Tests of whole commands, on a cluster and a place in memory.

mod creating;
mod fakes;
mod pruning;
mod restoring;

use std::rc::Rc;
use std::time::Duration;

use moim_api::document::SavedUser;
use moim_api::record::SCRIPTS;

use self::fakes::{Contents, Gate, MemoryCluster, MemoryStore, policy};
use super::place::Folder;
use super::*;
use crate::{ErrorKind, Job, Result};

/// The number of records in the source, including one script.
const RECORDS: usize = 24 + 5 + 1;

/// A source cluster with data, an empty target cluster and an empty place.
#[derive(Clone)]
struct World {
    gate: Rc<Gate>,
    store: MemoryStore,
    source: Rc<MemoryCluster>,
    target: Rc<MemoryCluster>,
}

/// Each page becomes a file, and namespace 0 has two segments.
fn small_files() -> CreateOptions {
    CreateOptions { file_bytes: 1, segment_keys: 12, ..CreateOptions::default() }
}

fn everything() -> RestoreOptions {
    RestoreOptions { users: true, checkpoint_interval: Duration::ZERO, ..RestoreOptions::default() }
}

impl World {
    fn new() -> Self {
        let gate = Rc::new(Gate::default());
        let (source, target) = (MemoryCluster::new(&gate), MemoryCluster::new(&gate));
        for (namespace, count) in [("0", 24), ("carts", 5), (SCRIPTS, 1)] {
            for key in 0..count {
                source.set(namespace, key, namespace);
            }
        }
        let mut contents = source.contents.borrow_mut();
        contents.policies.insert("carts".to_owned(), policy("carts"));
        contents.policies.get_mut("1").unwrap().ttl_ms = Some(1_000);
        contents.users = vec![SavedUser { name: "app".to_owned(), rules: vec!["on".to_owned()] }];
        contents.functions = b"a payload with a library".to_vec();
        drop(contents);
        let store = MemoryStore { gate: Rc::clone(&gate), files: Rc::default() };
        Self { gate, store, source, target }
    }

    fn create_with(&self, options: &CreateOptions) -> Result<Created> {
        create(&*self.source, &self.store.place(), options, &Job::default())
    }

    fn create(&self) -> Result<Created> {
        self.create_with(&small_files())
    }

    fn restore(&self, options: &RestoreOptions) -> Result<Restored> {
        restore(&*self.target, &self.store.place(), options, &Job::default())
    }

    fn verify(&self) -> Result<Summary> {
        verify(&self.store.place(), None, &Job::default())
    }

    /// Removes all backups but the newest.
    fn prune(&self) -> Result<()> {
        let (place, job) = (self.store.place(), Job::default());
        plan_prune(&place, Retention::default(), &job)?.execute(&place, &job)
    }

    fn list(&self) -> Listing {
        list(&self.store.place(), None).unwrap()
    }

    /// Restores the newest backup into a new cluster.
    fn contents_of_backup(&self) -> Contents {
        let world = Self { target: MemoryCluster::new(&self.gate), ..self.clone() };
        world.restore(&everything()).unwrap();
        world.target.snapshot()
    }

    fn assert_backup_equals_source(&self) {
        assert_eq!(self.contents_of_backup(), self.source.snapshot());
    }
}

/// Runs a test in new worlds with 0, 1, 2, … as the number of operations after which it acts. The
/// test returns `false` when the command had fewer operations.
fn at_every_operation(test: impl Fn(&World, usize) -> bool) {
    let operations = (0..1_000).find(|operations| !test(&World::new(), *operations)).unwrap();
    assert!(operations > 5, "the test acted at only {operations} points");
}
