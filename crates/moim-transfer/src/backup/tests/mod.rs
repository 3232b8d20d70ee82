//! Tests of whole commands, on a cluster and a place in memory.

mod caches;
mod choosing;
mod creating;
#[cfg(feature = "full")]
mod encrypting;
mod fakes;
mod gate;
mod moments;
mod parts;
mod pruning;
mod random;
mod restoring;
mod verifying;

use std::sync::Arc;
use std::time::Duration;

use moim_api::document::{Restore, SavedUser};
use moim_api::record::{KeyRecord, SCRIPTS};

use self::fakes::{Contents, MemoryCluster, MemoryStore, policy};
use self::gate::Gate;
use super::place::Folder;
use super::*;
use crate::{ErrorKind, Job, Result};

/// The number of records in the source, including one script.
const RECORDS: usize = 24 + 5 + 1;

/// A source cluster with data, an empty target cluster and an empty place.
#[derive(Clone)]
struct World {
    gate: Arc<Gate>,
    store: MemoryStore,
    source: Arc<MemoryCluster>,
    target: Arc<MemoryCluster>,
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
        let gate = Arc::new(Gate::default());
        let (source, target) = (MemoryCluster::new(&gate), MemoryCluster::new(&gate));
        for (namespace, count) in [("0", 24), ("carts", 5), (SCRIPTS, 1)] {
            for key in 0..count {
                source.set(namespace, key, namespace);
            }
        }
        let mut contents = source.contents.lock();
        contents.policies.insert("carts".to_owned(), policy("carts"));
        contents.policies.get_mut("1").unwrap().ttl_ms = Some(1_000);
        contents.users = vec![SavedUser { name: "app".to_owned(), rules: vec!["on".to_owned()] }];
        contents.functions = b"a payload with a library".to_vec();
        drop(contents);
        let store = MemoryStore { gate: Arc::clone(&gate), files: Arc::default() };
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
        self.verify_id(None)
    }

    fn verify_id(&self, id: Option<&str>) -> Result<Summary> {
        let options = VerifyOptions { id: id.map(str::to_owned), ..VerifyOptions::default() };
        verify(&self.store.place(), &options, &Job::default())
    }

    /// Runs a backup, and kills it when it has uploaded this many files.
    fn kill_backup_after(&self, uploads: usize, options: &CreateOptions) {
        let (world, files) = (self.clone(), self.store.names(Folder::Data).len() + uploads);
        self.gate.kill_when(move || world.store.names(Folder::Data).len() >= files);
        self.create_with(options).unwrap_err();
        self.gate.reset();
    }

    /// Removes all backups but the newest.
    fn prune(&self) -> Result<PrunePlan> {
        let (place, job) = (self.store.place(), Job::default());
        let plan = plan_prune(&place, Retention::default(), &job)?;
        plan.execute(&place, &job).map(|()| plan)
    }

    fn list(&self) -> Listing {
        list(&self.store.place(), None).unwrap()
    }

    /// Restores the newest backup into a new cluster.
    fn contents_of_backup(&self) -> Contents {
        self.contents_of(&self.list().backups.pop().unwrap().id).unwrap()
    }

    fn contents_of(&self, id: &str) -> Result<Contents> {
        let world = Self { target: MemoryCluster::new(&self.gate), ..self.clone() };
        world.restore(&RestoreOptions { id: Some(id.to_owned()), ..everything() })?;
        Ok(world.target.snapshot())
    }

    /// Makes the namespace `carts` consistent.
    fn with_groups(self) -> Self {
        self.source.contents.lock().policies.get_mut("carts").unwrap().mode =
            "consistent".to_owned();
        self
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
