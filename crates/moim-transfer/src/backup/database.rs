//! The operations that backups need from a cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use moim_api::client::{Client, Page, PageRequest, parallel};
use moim_api::document::{Fingerprint, Namespace, RecordsWritten, Restore, SavedUser};
use moim_api::record::{BATCH_BYTES, KeyRecord};

use crate::{Cluster, Error, Result};

/// The sizes of a page and of a batch in a cluster with several data centres.
const REMOTE_PAGE_BYTES: u32 = 8 << 20;
const REMOTE_BATCH_BYTES: usize = 4 << 20;

/// The namespaces that are summarised at once in such a cluster.
const REMOTE_SURVEYS_MAX: usize = 8;

/// The source of a backup, or the target of a restore. The methods are those of
/// [`moim_api::client::Client`], with retries. Unit tests implement them in memory.
pub trait Database {
    /// The id of the cluster.
    fn cluster_id(&self) -> Result<String>;
    /// The cluster's feature level.
    fn level(&self) -> u8;
    /// The user that the requests log in as.
    fn own_user(&self) -> String;
    /// The policies of all namespaces.
    fn namespaces(&self) -> Result<Vec<Namespace>>;
    /// Creates a namespace, or changes its policy.
    fn define_namespace(&self, policy: &Namespace) -> Result<()>;
    /// The values of `notify-keyspace-events` that are not empty, by namespace.
    fn events(&self) -> Result<BTreeMap<String, String>>;
    /// Sets a namespace's `notify-keyspace-events`.
    fn restore_events(&self, namespace: &str, classes: &str) -> Result<()>;
    /// Reads a page of records.
    fn read_page(&self, namespace: &str, request: &PageRequest<'_>) -> Result<Page>;
    /// Reads the part of a very large key that has this token and index.
    fn read_part(&self, namespace: &str, part: (u64, u64)) -> Result<KeyRecord>;
    /// Summarises a range of partitions, or all of them.
    fn fingerprint(&self, namespace: &str, partitions: Option<Range<u16>>) -> Result<Fingerprint>;
    /// Summarises whole namespaces at once, if that saves round trips between data centres. The
    /// caller must request the missing ones with [`Self::fingerprint`], which also reports errors.
    fn prefetch_fingerprints(&self, _namespaces: &[String]) -> BTreeMap<String, Fingerprint> {
        BTreeMap::new()
    }
    /// The size that a batch of records should have.
    fn batch_bytes(&self) -> usize {
        BATCH_BYTES
    }
    /// The cluster's time, in Unix milliseconds.
    fn now_ms(&self) -> u64;
    /// Lets pages and fingerprints read one namespace, or all, as of now. Returns that time.
    fn take_cut(&self, namespace: Option<&str>) -> Result<u64>;
    /// Lets them read the current data again.
    fn end_cut(&self);
    /// Replaces the keys of these records, if the restore mark has the expected position.
    fn write_records(
        &self,
        namespace: &str,
        records: &[KeyRecord],
        expected: Option<u64>,
    ) -> Result<RecordsWritten>;
    /// Writes the records whose keys are missing.
    fn write_missing(&self, namespace: &str, records: &[KeyRecord]) -> Result<RecordsWritten>;
    /// The restore mark of a namespace.
    fn restore_mark(&self, namespace: &str) -> Result<Restore>;
    /// Marks an empty namespace as being restored, or raises the position of its mark from the
    /// expected one. Returns the stored mark.
    fn set_restore_mark(
        &self,
        namespace: &str,
        mark: &Restore,
        expected: Option<u64>,
    ) -> Result<Restore>;
    /// Removes the restore mark if it has the expected position, so that clients can use the namespace.
    fn remove_restore_mark(&self, namespace: &str, expected: u64) -> Result<()>;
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

    fn level(&self) -> u8 {
        self.status().upgrade.as_ref().map_or(0, |it| it.level)
    }

    fn now_ms(&self) -> u64 {
        crate::now_ms()
    }

    fn take_cut(&self, namespace: Option<&str>) -> Result<u64> {
        self.begin_cut(namespace)
    }

    fn end_cut(&self) {
        self.drop_cut();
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

    fn events(&self) -> Result<BTreeMap<String, String>> {
        self.retry(Client::events)
    }

    fn restore_events(&self, namespace: &str, classes: &str) -> Result<()> {
        self.retry(|client| client.restore_events(namespace, classes))
    }

    fn read_page(&self, namespace: &str, request: &PageRequest<'_>) -> Result<Page> {
        let usual = self.spans_data_centres().then_some(REMOTE_PAGE_BYTES);
        let cut = self.cut();
        let request =
            PageRequest { bytes: request.bytes.or(usual), cut: cut.as_deref(), ..*request };
        self.retry(|client| client.read_page(namespace, &request))
    }

    fn prefetch_fingerprints(&self, namespaces: &[String]) -> BTreeMap<String, Fingerprint> {
        if !self.spans_data_centres() {
            return BTreeMap::new();
        }
        let found = self.retry(|client| {
            let ask = |name: &String| {
                Ok((name.clone(), client.fingerprint(name, None, self.cut().as_deref())?))
            };
            let groups = namespaces.chunks(REMOTE_SURVEYS_MAX);
            groups.flat_map(|group| parallel(group, REMOTE_SURVEYS_MAX, ask)).collect()
        });
        found.unwrap_or_default()
    }

    fn batch_bytes(&self) -> usize {
        if self.spans_data_centres() { REMOTE_BATCH_BYTES } else { BATCH_BYTES }
    }

    fn read_part(&self, namespace: &str, part: (u64, u64)) -> Result<KeyRecord> {
        self.retry(|client| client.read_part(namespace, part))
    }

    fn fingerprint(&self, namespace: &str, partitions: Option<Range<u16>>) -> Result<Fingerprint> {
        self.retry(|client| {
            client.fingerprint(namespace, partitions.clone(), self.cut().as_deref())
        })
    }

    fn write_records(
        &self,
        namespace: &str,
        records: &[KeyRecord],
        expected: Option<u64>,
    ) -> Result<RecordsWritten> {
        self.write_with(namespace, records, &|client, rest| {
            client.restore_records(namespace, rest, expected)
        })
    }

    fn write_missing(&self, namespace: &str, records: &[KeyRecord]) -> Result<RecordsWritten> {
        self.write_with(namespace, records, &|client, rest| client.write_missing(namespace, rest))
    }

    fn restore_mark(&self, namespace: &str) -> Result<Restore> {
        self.retry(|client| client.restoring(namespace))
    }

    fn set_restore_mark(
        &self,
        namespace: &str,
        mark: &Restore,
        expected: Option<u64>,
    ) -> Result<Restore> {
        self.retry(|client| client.mark_restore(namespace, mark, expected))
    }

    fn remove_restore_mark(&self, namespace: &str, expected: u64) -> Result<()> {
        self.retry(|client| client.end_restore(namespace, Some(expected)))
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
