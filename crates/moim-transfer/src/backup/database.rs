//! The operations that backups need from a cluster.

use std::ops::Range;

use moim_api::client::{Client, Page, PageRequest};
use moim_api::document::{Fingerprint, Namespace, RecordsWritten, Restore, SavedUser};
use moim_api::record::Record;

use crate::{Cluster, Error, Result};

/// The source of a backup, or the target of a restore. The methods are those of
/// [`moim_api::client::Client`], with retries. Unit tests implement them in memory.
pub trait Database {
    /// The id of the cluster.
    fn cluster_id(&self) -> Result<String>;
    /// The user that the requests log in as.
    fn own_user(&self) -> String;
    /// The policies of all namespaces.
    fn namespaces(&self) -> Result<Vec<Namespace>>;
    /// Creates a namespace, or changes its policy.
    fn define_namespace(&self, policy: &Namespace) -> Result<()>;
    /// Reads a page of records.
    fn read_page(&self, namespace: &str, request: &PageRequest<'_>) -> Result<Page>;
    /// Summarises a range of partitions, or all of them.
    fn fingerprint(&self, namespace: &str, partitions: Option<Range<u16>>) -> Result<Fingerprint>;
    /// Replaces the keys of these records.
    fn write_records(&self, namespace: &str, records: &[Record]) -> Result<RecordsWritten>;
    /// The restore mark of a namespace.
    fn restore_mark(&self, namespace: &str) -> Result<Restore>;
    /// Marks an empty namespace as being restored, or updates the position of its mark.
    fn set_restore_mark(&self, namespace: &str, backup: &str, position: u64) -> Result<()>;
    /// Removes the restore mark, so that clients can use the namespace.
    fn remove_restore_mark(&self, namespace: &str) -> Result<()>;
    /// All users, with the hashes of their passwords.
    fn users(&self) -> Result<Vec<SavedUser>>;
    /// Creates or replaces a user.
    fn restore_user(&self, user: &SavedUser) -> Result<()>;
    /// All function libraries, as `FUNCTION DUMP` returns them.
    fn functions(&self) -> Result<Vec<u8>>;
    /// Creates or replaces the function libraries of a payload.
    fn restore_functions(&self, payload: &[u8]) -> Result<()>;
    /// Records the start time of a successful backup, for the cluster's metrics.
    fn report_backup(&self, started_ms: u64) -> Result<()>;
}

impl Database for Cluster {
    fn cluster_id(&self) -> Result<String> {
        let id = self.status().cluster.clone();
        id.ok_or_else(|| Error::unavailable("the node is not in a cluster yet"))
    }

    fn own_user(&self) -> String {
        self.user()
    }

    fn namespaces(&self) -> Result<Vec<Namespace>> {
        self.retry(Client::namespaces)
    }

    fn define_namespace(&self, policy: &Namespace) -> Result<()> {
        self.retry(|client| client.define_namespace(policy))
    }

    fn read_page(&self, namespace: &str, request: &PageRequest<'_>) -> Result<Page> {
        self.retry(|client| client.read_page(namespace, request))
    }

    fn fingerprint(&self, namespace: &str, partitions: Option<Range<u16>>) -> Result<Fingerprint> {
        self.retry(|client| client.fingerprint(namespace, partitions.clone(), None))
    }

    fn write_records(&self, namespace: &str, records: &[Record]) -> Result<RecordsWritten> {
        self.write_batch(namespace, records)
    }

    fn restore_mark(&self, namespace: &str) -> Result<Restore> {
        self.retry(|client| client.restoring(namespace))
    }

    fn set_restore_mark(&self, namespace: &str, backup: &str, position: u64) -> Result<()> {
        self.retry(|client| client.begin_restore(namespace, backup, position))
    }

    fn remove_restore_mark(&self, namespace: &str) -> Result<()> {
        self.retry(|client| client.end_restore(namespace))
    }

    fn users(&self) -> Result<Vec<SavedUser>> {
        self.retry(Client::saved_users)
    }

    fn restore_user(&self, user: &SavedUser) -> Result<()> {
        self.retry(|client| client.restore_user(user))
    }

    fn functions(&self) -> Result<Vec<u8>> {
        self.retry(Client::dump_functions)
    }

    fn restore_functions(&self, payload: &[u8]) -> Result<()> {
        self.retry(|client| client.restore_functions(payload.to_vec()))
    }

    fn report_backup(&self, started_ms: u64) -> Result<()> {
        self.retry(|client| client.report_backup(started_ms))
    }
}
