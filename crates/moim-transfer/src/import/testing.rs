//! A cluster in memory, for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use moim_api::document::{RecordsWritten, RejectedRecord, RejectionReason};
use moim_api::record::{Bytes, Cursor, KeyRecord};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::{Import, Target};
use crate::{Error, Job, Result};

/// The fake cluster rejects larger records.
pub(super) const RECORD_BYTES_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct Memory {
    pub(super) keys: Mutex<BTreeMap<(String, Bytes), KeyRecord>>,
    pub(super) libraries: Mutex<Vec<Vec<u8>>>,
    /// A batch with this key fails.
    pub(super) failing_key: Mutex<Option<Bytes>>,
    /// The number of records in all successful batches.
    pub(super) writes: Mutex<usize>,
}

impl Target for Memory {
    fn id(&self) -> String {
        "memory".to_owned()
    }

    fn namespaces(&self) -> Result<Vec<String>> {
        Ok(["0", "3", "carts"].map(str::to_owned).into())
    }

    fn evicting_namespaces(&self) -> Result<BTreeSet<String>> {
        Ok(BTreeSet::new())
    }

    fn keyspace_events(&self) -> Result<BTreeMap<String, String>> {
        Ok(BTreeMap::new())
    }

    fn write(&self, namespace: &str, records: &[KeyRecord]) -> Result<RecordsWritten> {
        let failing_key = self.failing_key.lock().clone();
        if records.iter().any(|record| Some(&record.key) == failing_key.as_ref()) {
            return Err(Error::unavailable("the cluster is down"));
        }
        *self.writes.lock() += records.len();
        let (mut keys, mut rejected) = (self.keys.lock(), Vec::new());
        for (index, record) in records.iter().enumerate() {
            let id = (namespace.to_owned(), record.key.clone());
            if record.bytes() > RECORD_BYTES_MAX {
                let (reason, detail) = (RejectionReason::TooLarge, "raise the limit".to_owned());
                rejected.push(RejectedRecord { index, reason, detail });
            } else if record.versions.is_empty() {
                keys.remove(&id);
            } else {
                keys.insert(id, record.clone());
            }
        }
        Ok(RecordsWritten { rejected, ..RecordsWritten::default() })
    }

    fn shortening_namespaces(&self) -> Result<BTreeSet<String>> {
        Ok(BTreeSet::new())
    }

    fn libraries(&self) -> Result<Vec<Bytes>> {
        Ok(self.libraries.lock().iter().cloned().map(Bytes::from).collect())
    }

    fn read(&self, namespace: &str, _from: Cursor) -> Result<(Vec<KeyRecord>, Option<Cursor>)> {
        Ok((self.records(namespace), None))
    }

    fn read_part(&self, _namespace: &str, _part: (u64, u64)) -> Result<KeyRecord> {
        unreachable!("its pages have only whole keys")
    }

    fn pair_limit_of_parts(&self, _namespace: &str) -> Result<Option<u64>> {
        Ok(None)
    }

    fn load_library(&self, code: &[u8]) -> Result<Option<String>> {
        self.libraries.lock().push(code.to_vec());
        Ok(None)
    }
}

impl Memory {
    /// The records of a namespace, in the order of their keys.
    pub(super) fn records(&self, namespace: &str) -> Vec<KeyRecord> {
        let keys = self.keys.lock();
        keys.iter().filter(|((name, _), _)| name == namespace).map(|(_, it)| it.clone()).collect()
    }
}

/// An import into an empty cluster, and the directory that holds its files.
pub(super) fn import() -> (Import, Arc<Memory>, TempDir) {
    let (memory, directory) = (Arc::new(Memory::default()), tempfile::tempdir().unwrap());
    let import = Import {
        target: memory.clone(),
        job: Job::default(),
        namespace: None,
        state_directory: directory.path().join("state"),
        restart: false,
    };
    (import, memory, directory)
}
