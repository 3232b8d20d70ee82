//! A cluster and a place in memory. Each of their operations first passes a shared [`Gate`].

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::thread::{self, ThreadId};

use moim_api::client::{Page, PageRequest};
use moim_api::document::{
    Fingerprint, Namespace, RecordsWritten, RejectedRecord, RejectionReason, Restore, SavedUser,
};
use moim_api::record::{Bytes, Cursor, KeyRecord, SCRIPTS, ValueType};
use parking_lot::Mutex;
use serde_json::json;

use super::gate::{Gate, Variable};
use crate::backup::place::{FileInfo, Folder, Store};
use crate::backup::sealed::sha256;
use crate::backup::{Database, Place};
use crate::{Error, ErrorKind, Result};

pub(super) const PARTITIONS: u16 = 8;
const PAGE_RECORDS: usize = 2;

/// The content and the modification time of each file.
pub(super) type Files = BTreeMap<(Folder, String), (Bytes, u64)>;

#[derive(Clone)]
pub(super) struct MemoryStore {
    pub(super) gate: Arc<Gate>,
    pub(super) files: Arc<Mutex<Files>>,
}

impl MemoryStore {
    pub(super) fn place(&self) -> Place {
        Place::with_store("memory", Box::new(self.clone()))
    }

    pub(super) fn names(&self, folder: Folder) -> Vec<String> {
        self.files.lock().keys().filter(|it| it.0 == folder).map(|it| it.1.clone()).collect()
    }

    /// Changes one bit of a file. A second call repairs the file.
    pub(super) fn flip_bit(&self, folder: Folder, name: &str) {
        let mut files = self.files.lock();
        let (content, _) = files.get_mut(&(folder, name.to_owned())).unwrap();
        let mut changed = content.to_vec();
        changed[content.len() / 2] ^= 1;
        *content = changed.into();
    }

    pub(super) fn age_by_hours(&self, hours: u64) {
        self.gate.elapsed_ms.update(|ms| ms + hours * 3_600_000);
    }
}

impl Store for MemoryStore {
    fn list(&self, folder: Folder) -> Result<Vec<FileInfo>> {
        self.gate.pass()?;
        let info = |name: String| {
            let (content, modified_ms) = self.files.lock()[&(folder, name.clone())].clone();
            FileInfo { name, bytes: content.len() as u64, modified_ms }
        };
        Ok(self.names(folder).into_iter().map(info).collect())
    }

    fn get(&self, folder: Folder, name: &str) -> Result<Option<Bytes>> {
        self.gate.pass()?;
        Ok(self.files.lock().get(&(folder, name.to_owned())).map(|file| file.0.clone()))
    }

    fn put(&self, folder: Folder, name: &str, content: Bytes) -> Result<()> {
        self.gate.pass_as(folder == Folder::Backups)?;
        let old =
            self.files.lock().insert((folder, name.to_owned()), (content, self.gate.now_ms()));
        assert!(old.is_none(), "{name} was written twice");
        Ok(())
    }

    fn now_us(&self) -> u64 {
        self.gate.now_ms() * 1_000
    }

    fn delete(&self, folder: Folder, name: &str) -> Result<()> {
        self.gate.pass()?;
        self.files.lock().remove(&(folder, name.to_owned()));
        Ok(())
    }
}

/// The contents of a cluster that a restore must reproduce.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) policies: BTreeMap<String, Namespace>,
    pub(super) records: BTreeMap<(String, Cursor), KeyRecord>,
    pub(super) marks: BTreeMap<String, Restore>,
    pub(super) users: Vec<SavedUser>,
    pub(super) functions: Vec<u8>,
}

impl Contents {
    pub(super) fn has_keys(&self, namespace: &str) -> bool {
        self.records.keys().any(|(name, _)| name == namespace)
    }

    fn check_owner(&self, namespace: &str, expected: Option<u64>) -> Result<()> {
        if expected.is_none() || self.marks.get(namespace).map(|mark| mark.position) == expected {
            return Ok(());
        }
        Err(Error::failed("another command has taken over"))
    }
}

#[derive(Default)]
pub(super) struct MemoryCluster {
    gate: Arc<Gate>,
    pub(super) contents: Mutex<Contents>,
    pub(super) number: Variable<u8>,
    pub(super) lacks_quorum: Variable<bool>,
    /// The expired values that each fingerprint still counts.
    pub(super) expired_values: Variable<u64>,
    pub(super) records_read: Variable<usize>,
    pub(super) parts_read: Variable<usize>,
    pub(super) records_written: Variable<usize>,
    pub(super) reported_ms: Variable<Option<u64>>,
    /// The contents at the time of the cut that each command reads.
    pub(super) pinned: Mutex<HashMap<ThreadId, Contents>>,
    pub(super) is_cut_lost: Variable<bool>,
    pub(super) refuses_cuts: Variable<bool>,
    pub(super) forbids_users: Variable<bool>,
}

pub(super) fn policy(name: &str) -> Namespace {
    let policy = json!({"name": name, "n": 3, "r": "QUORUM", "w": "QUORUM", "conflict": "lww",
        "mode": "available", "sloppy": true, "max_pair_bytes": 1_000});
    serde_json::from_value(policy).unwrap()
}

/// Keys are decimal numbers.
pub(super) fn position(key: &[u8]) -> Cursor {
    let number: u16 = str::from_utf8(key).unwrap().parse().unwrap();
    Cursor { partition: number % PARTITIONS, hash: number.into() }
}

impl MemoryCluster {
    /// A cluster with the empty namespaces 0 and 1.
    pub(super) fn new(gate: &Arc<Gate>) -> Arc<Self> {
        let cluster = Self { gate: Arc::clone(gate), ..Self::default() };
        cluster.contents.lock().policies = ["0", "1"].map(|it| (it.into(), policy(it))).into();
        Arc::new(cluster)
    }

    pub(super) fn set(&self, namespace: &str, key: u16, value: &str) {
        let record =
            KeyRecord::new(key.to_string().into(), ValueType::String, value.to_owned().into(), 0);
        self.write(namespace, record);
    }

    /// Stores a record as a client would. A record without a value deletes the key.
    pub(super) fn write(&self, namespace: &str, record: KeyRecord) {
        let at = (namespace.to_owned(), position(&record.key));
        if record.versions.is_empty() {
            self.contents.lock().records.remove(&at);
        } else {
            self.contents.lock().records.insert(at, record);
        }
    }

    /// Creates a key in namespace 0 with this write time, and deletes it after some operations.
    pub(super) fn set_briefly(self: &Arc<Self>, key: u16, written_ms: u64, operations: usize) {
        self.set("0", key, "brief");
        let at = ("0".to_owned(), position(key.to_string().as_bytes()));
        self.contents.lock().records.get_mut(&at).unwrap().versions[0].written_ms = written_ms;
        let cluster = Arc::clone(self);
        self.gate.after(operations, move || drop(cluster.contents.lock().records.remove(&at)));
    }

    pub(super) fn snapshot(&self) -> Contents {
        self.contents.lock().clone()
    }

    fn records(&self, namespace: &str, from: Cursor, to: u16) -> Result<Vec<KeyRecord>> {
        let range = (namespace.to_owned(), from)..(namespace.to_owned(), Cursor::start_of(to));
        let (pinned, current) = (self.pinned.lock(), self.contents.lock());
        let pinned = pinned.get(&thread::current().id());
        if pinned.is_some() && self.is_cut_lost.get() {
            return Err(Error::new(ErrorKind::Gone, "the cut is lost"));
        }
        let records = pinned.unwrap_or(&current).records.range(range);
        Ok(records.map(|(_, record)| record.clone()).collect())
    }

    fn with<T>(&self, operation: impl FnOnce(&mut Contents) -> T) -> Result<T> {
        self.gate.pass()?;
        Ok(operation(&mut self.contents.lock()))
    }
}

impl Database for MemoryCluster {
    /// The token of a key in parts is its number, and the key has three parts.
    fn read_part(&self, namespace: &str, (token, index): (u64, u64)) -> Result<KeyRecord> {
        let at = (namespace.to_owned(), position(token.to_string().as_bytes()));
        let part = Some(moim_api::record::Part { token, index, is_last: index == 2 });
        let mut record = self.with(|it| KeyRecord { part, ..it.records[&at].clone() })?;
        record.versions[0].value.truncate(1);
        self.parts_read.update(|count| count + 1);
        Ok(record)
    }

    fn cluster_id(&self) -> Result<String> {
        Ok(format!("cluster-{}", self.number.get()))
    }

    fn level(&self) -> u8 {
        7
    }

    fn own_user(&self) -> String {
        "default".to_owned()
    }

    fn namespaces(&self) -> Result<Vec<Namespace>> {
        self.with(|it| it.policies.values().cloned().collect())
    }

    fn define_namespace(&self, policy: &Namespace) -> Result<()> {
        self.with(|it| drop(it.policies.insert(policy.name.clone(), policy.clone())))
    }

    fn read_page(&self, namespace: &str, request: &PageRequest<'_>) -> Result<Page> {
        self.gate.pass()?;
        let is_incomplete = self.lacks_quorum.get();
        if is_incomplete && !request.allow_incomplete {
            return Err(Error::unavailable("too few nodes"));
        }
        let to = request.to_partition.unwrap_or(PARTITIONS);
        let mut records = self.records(namespace, request.from, to)?;
        let next = records.get(PAGE_RECORDS).map(|record| position(&record.key));
        records.truncate(PAGE_RECORDS);
        self.records_read.update(|count| count + records.len());
        records.retain(|record| record.key.starts_with(request.prefix));
        Ok(Page { records, next, complete_for_w: 1, is_incomplete })
    }

    fn fingerprint(&self, namespace: &str, partitions: Option<Range<u16>>) -> Result<Fingerprint> {
        self.gate.pass()?;
        let range = partitions.unwrap_or(0..PARTITIONS);
        let records = self.records(namespace, Cursor::start_of(range.start), range.end)?;
        Ok(Fingerprint {
            fingerprint: (!self.lacks_quorum.get())
                .then(|| sha256(&KeyRecord::encode_all(&records))),
            values: records.len() as u64 + self.expired_values.get(),
            partitions: PARTITIONS,
            complete_for_w: 1,
        })
    }

    fn now_ms(&self) -> u64 {
        self.gate.now_ms()
    }

    fn take_cut(&self, _namespace: Option<&str>) -> Result<u64> {
        self.gate.pass()?;
        if self.refuses_cuts.get() {
            return Err(Error::unavailable("no rest"));
        }
        self.is_cut_lost.set(false);
        let contents = self.snapshot();
        self.pinned.lock().insert(thread::current().id(), contents);
        Ok(self.now_ms())
    }

    fn end_cut(&self) {
        self.pinned.lock().remove(&thread::current().id());
    }

    fn write_records(
        &self,
        namespace: &str,
        records: &[KeyRecord],
        expected: Option<u64>,
    ) -> Result<RecordsWritten> {
        self.with(|it| {
            it.check_owner(namespace, expected)?;
            let policy = it.policies.get(namespace).cloned();
            assert!(namespace == SCRIPTS || policy.is_some(), "there is no namespace {namespace}");
            let mut written = RecordsWritten::default();
            for (index, record) in records.iter().enumerate() {
                if policy.as_ref().is_some_and(|it| record.bytes() as u64 > it.max_pair_bytes) {
                    let (reason, detail) = (RejectionReason::TooLarge, "too large".to_owned());
                    written.rejected.push(RejectedRecord { index, reason, detail });
                } else {
                    written.shortened +=
                        u64::from(policy.as_ref().is_some_and(|it| it.max_ttl_ms.is_some()));
                    it.records
                        .insert((namespace.to_owned(), position(&record.key)), record.clone());
                }
            }
            self.records_written.update(|count| count + records.len());
            Ok(written)
        })?
    }

    fn write_missing(&self, namespace: &str, records: &[KeyRecord]) -> Result<RecordsWritten> {
        let mut missing = records.to_vec();
        self.with(|it| {
            missing.retain(|record| {
                !it.records.contains_key(&(namespace.to_owned(), position(&record.key)))
            });
        })?;
        let kept = (records.len() - missing.len()) as u64;
        Ok(RecordsWritten { kept, ..self.write_records(namespace, &missing, None)? })
    }

    fn restore_mark(&self, namespace: &str) -> Result<Restore> {
        self.with(|it| it.marks.get(namespace).cloned().unwrap_or_default())
    }

    fn set_restore_mark(
        &self,
        namespace: &str,
        mark: &Restore,
        expected: Option<u64>,
    ) -> Result<Restore> {
        self.with(|it| {
            it.check_owner(namespace, expected)?;
            if !it.marks.contains_key(namespace) && it.has_keys(namespace) {
                return Err(Error::failed("not empty"));
            }
            let stored = it.marks.entry(namespace.to_owned()).or_insert_with(|| mark.clone());
            if stored.backup != mark.backup {
                return Err(Error::failed("another backup is being restored"));
            }
            stored.position = stored.position.max(mark.position);
            Ok(stored.clone())
        })?
    }

    fn remove_restore_mark(&self, namespace: &str, expected: u64) -> Result<()> {
        self.with(|it| {
            it.check_owner(namespace, it.marks.contains_key(namespace).then_some(expected))?;
            it.marks.remove(namespace);
            Ok(())
        })?
    }

    fn users(&self) -> Result<Vec<SavedUser>> {
        let users = self.with(|it| it.users.clone())?;
        if self.forbids_users.get() { Err(Error::failed("forbidden")) } else { Ok(users) }
    }

    fn restore_user(&self, user: &SavedUser) -> Result<()> {
        self.with(|it| {
            it.users.retain(|other| other.name != user.name);
            it.users.push(user.clone());
        })
    }

    fn functions(&self) -> Result<Vec<u8>> {
        self.with(|it| it.functions.clone())
    }

    fn restore_functions(&self, payload: &[u8]) -> Result<()> {
        self.with(|it| it.functions = payload.to_vec())
    }

    fn events(&self) -> Result<BTreeMap<String, String>> {
        Ok(BTreeMap::new())
    }

    fn restore_events(&self, namespace: &str, classes: &str) -> Result<()> {
        panic!("the backup has no events, but {namespace} gets {classes}")
    }

    fn report_backup(&self, started_ms: u64) -> Result<()> {
        self.with(|_| self.reported_ms.set(Some(started_ms)))
    }
}
