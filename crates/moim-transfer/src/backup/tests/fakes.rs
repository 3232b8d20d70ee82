//! A cluster and a place in memory. Each of their operations first passes a shared [`Gate`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use moim_api::client::{Page, PageRequest};
use moim_api::document::{
    Fingerprint, Namespace, RecordsWritten, RejectedRecord, RejectionReason, Restore, SavedUser,
};
use moim_api::record::{Bytes, Cursor, Record, SCRIPTS, ValueType};
use serde_json::json;

use crate::backup::place::{FileInfo, Folder, Store};
use crate::backup::sealed::sha256;
use crate::backup::{Database, Place, id};
use crate::{Error, Result};

const PARTITIONS: u16 = 8;
const PAGE_RECORDS: usize = 2;

/// Lets a test act between any two operations of a command.
#[derive(Default)]
pub(super) struct Gate {
    /// The number of operations before `action` runs.
    countdown: Cell<usize>,
    action: RefCell<Option<Box<dyn FnOnce()>>>,
    is_killed: Cell<bool>,
}

impl Gate {
    /// Runs `action` after this many operations.
    pub(super) fn after(&self, operations: usize, action: impl FnOnce() + 'static) {
        self.countdown.set(operations);
        self.action.replace(Some(Box::new(action)));
    }

    /// Makes all operations fail after this many, as if the command had been killed.
    pub(super) fn kill_after(self: &Rc<Self>, operations: usize) {
        let gate = Rc::clone(self);
        self.after(operations, move || gate.is_killed.set(true));
    }

    /// Lets all operations pass again. Returns whether the action has run.
    pub(super) fn reset(&self) -> bool {
        self.is_killed.set(false);
        self.action.take().is_none()
    }

    fn pass(&self) -> Result<()> {
        if self.countdown.replace(self.countdown.get().saturating_sub(1)) == 0
            && let Some(action) = self.action.take()
        {
            action();
        }
        if self.is_killed.get() { Err(Error::unavailable("killed")) } else { Ok(()) }
    }
}

/// The content and the modification time of each file.
pub(super) type Files = BTreeMap<(Folder, String), (Bytes, u64)>;

#[derive(Clone)]
pub(super) struct MemoryStore {
    pub(super) gate: Rc<Gate>,
    pub(super) files: Rc<RefCell<Files>>,
}

impl MemoryStore {
    pub(super) fn place(&self) -> Place {
        Place::with_store("memory", Box::new(self.clone()))
    }

    pub(super) fn names(&self, folder: Folder) -> Vec<String> {
        self.files.borrow().keys().filter(|it| it.0 == folder).map(|it| it.1.clone()).collect()
    }

    /// Changes one bit of a file. A second call repairs the file.
    pub(super) fn flip_bit(&self, folder: Folder, name: &str) {
        let mut files = self.files.borrow_mut();
        let (content, _) = files.get_mut(&(folder, name.to_owned())).unwrap();
        let mut changed = content.to_vec();
        changed[content.len() / 2] ^= 1;
        *content = changed.into();
    }

    pub(super) fn age_by_hours(&self, hours: u64) {
        for (_, modified_ms) in self.files.borrow_mut().values_mut() {
            *modified_ms -= hours * 3_600_000;
        }
    }
}

impl Store for MemoryStore {
    fn list(&self, folder: Folder) -> Result<Vec<FileInfo>> {
        self.gate.pass()?;
        let info = |name: String| {
            let (content, modified_ms) = self.files.borrow()[&(folder, name.clone())].clone();
            FileInfo { name, bytes: content.len() as u64, modified_ms }
        };
        Ok(self.names(folder).into_iter().map(info).collect())
    }

    fn get(&self, folder: Folder, name: &str) -> Result<Option<Bytes>> {
        self.gate.pass()?;
        Ok(self.files.borrow().get(&(folder, name.to_owned())).map(|file| file.0.clone()))
    }

    fn exists(&self, folder: Folder, name: &str) -> Result<bool> {
        Ok(self.get(folder, name)?.is_some())
    }

    fn put(&self, folder: Folder, name: &str, content: Bytes) -> Result<()> {
        self.gate.pass()?;
        self.files.borrow_mut().insert((folder, name.to_owned()), (content, id::now_ms()));
        Ok(())
    }

    fn delete(&self, folder: Folder, name: &str) -> Result<()> {
        self.gate.pass()?;
        self.files.borrow_mut().remove(&(folder, name.to_owned()));
        Ok(())
    }
}

/// The contents of a cluster that a restore must reproduce.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) policies: BTreeMap<String, Namespace>,
    pub(super) records: BTreeMap<(String, Cursor), Record>,
    pub(super) marks: BTreeMap<String, Restore>,
    pub(super) users: Vec<SavedUser>,
    pub(super) functions: Vec<u8>,
}

#[derive(Default)]
pub(super) struct MemoryCluster {
    gate: Rc<Gate>,
    pub(super) contents: RefCell<Contents>,
    pub(super) lacks_quorum: Cell<bool>,
    /// The expired values that each fingerprint still counts.
    pub(super) expired_values: Cell<u64>,
    pub(super) records_read: Cell<usize>,
    pub(super) records_written: Cell<usize>,
    pub(super) reported_ms: Cell<Option<u64>>,
}

pub(super) fn policy(name: &str) -> Namespace {
    let policy = json!({"name": name, "n": 3, "r": "QUORUM", "w": "QUORUM", "conflict": "lww",
        "mode": "available", "sloppy": true, "max_pair_bytes": 1_000});
    serde_json::from_value(policy).unwrap()
}

/// Keys are decimal numbers.
fn position(key: &[u8]) -> Cursor {
    let number: u16 = str::from_utf8(key).unwrap().parse().unwrap();
    Cursor { partition: number % PARTITIONS, hash: number.into() }
}

impl MemoryCluster {
    /// A cluster with the empty namespaces 0 and 1.
    pub(super) fn new(gate: &Rc<Gate>) -> Rc<Self> {
        let cluster = Self { gate: Rc::clone(gate), ..Self::default() };
        cluster.contents.borrow_mut().policies =
            ["0", "1"].map(|it| (it.into(), policy(it))).into();
        Rc::new(cluster)
    }

    pub(super) fn set(&self, namespace: &str, key: u16, value: &str) {
        let record =
            Record::new(key.to_string().into(), ValueType::String, value.to_owned().into(), 0);
        let at = (namespace.to_owned(), position(&record.key));
        self.contents.borrow_mut().records.insert(at, record);
    }

    /// Creates a key in namespace 0 with this write time, and deletes it after some operations.
    pub(super) fn set_briefly(self: &Rc<Self>, key: u16, written_ms: u64, operations: usize) {
        self.set("0", key, "brief");
        let at = ("0".to_owned(), position(key.to_string().as_bytes()));
        self.contents.borrow_mut().records.get_mut(&at).unwrap().versions[0].written_ms =
            written_ms;
        let cluster = Rc::clone(self);
        self.gate
            .after(operations, move || drop(cluster.contents.borrow_mut().records.remove(&at)));
    }

    pub(super) fn snapshot(&self) -> Contents {
        self.contents.borrow().clone()
    }

    fn records(&self, namespace: &str, from: Cursor, to: u16) -> Vec<Record> {
        let range = (namespace.to_owned(), from)..(namespace.to_owned(), Cursor::start_of(to));
        self.contents.borrow().records.range(range).map(|(_, record)| record.clone()).collect()
    }

    fn with<T>(&self, operation: impl FnOnce(&mut Contents) -> T) -> Result<T> {
        self.gate.pass()?;
        Ok(operation(&mut self.contents.borrow_mut()))
    }
}

impl Database for MemoryCluster {
    fn cluster_id(&self) -> Result<String> {
        Ok("cluster".to_owned())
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
        let mut records = self.records(namespace, request.from, to);
        let next = records.get(PAGE_RECORDS).map(|record| position(&record.key));
        records.truncate(PAGE_RECORDS);
        self.records_read.update(|count| count + records.len());
        Ok(Page { records, next, complete_for_w: 1, is_incomplete })
    }

    fn fingerprint(&self, namespace: &str, partitions: Option<Range<u16>>) -> Result<Fingerprint> {
        self.gate.pass()?;
        let range = partitions.unwrap_or(0..PARTITIONS);
        let records = self.records(namespace, Cursor::start_of(range.start), range.end);
        Ok(Fingerprint {
            fingerprint: (!self.lacks_quorum.get()).then(|| sha256(&Record::encode_all(&records))),
            values: records.len() as u64 + self.expired_values.get(),
            partitions: PARTITIONS,
            complete_for_w: 1,
        })
    }

    fn write_records(&self, namespace: &str, records: &[Record]) -> Result<RecordsWritten> {
        self.with(|it| {
            assert!(namespace == SCRIPTS || it.marks.contains_key(namespace), "clients can write");
            let bytes_max = it.policies.get(namespace).map_or(u64::MAX, |it| it.max_pair_bytes);
            let mut written = RecordsWritten::default();
            for (index, record) in records.iter().enumerate() {
                if record.bytes() as u64 > bytes_max {
                    let (reason, detail) = (RejectionReason::TooLarge, "too large".to_owned());
                    written.rejected.push(RejectedRecord { index, reason, detail });
                } else {
                    it.records
                        .insert((namespace.to_owned(), position(&record.key)), record.clone());
                }
            }
            self.records_written.update(|count| count + records.len());
            written
        })
    }

    fn restore_mark(&self, namespace: &str) -> Result<Restore> {
        self.with(|it| it.marks.get(namespace).cloned().unwrap_or_default())
    }

    fn set_restore_mark(&self, namespace: &str, backup: &str, position: u64) -> Result<()> {
        self.with(|it| {
            let is_allowed = match it.marks.get(namespace) {
                Some(mark) => mark.backup.as_deref() == Some(backup),
                None => it.records.keys().all(|(name, _)| name != namespace),
            };
            let mark = Restore { backup: Some(backup.to_owned()), position };
            is_allowed.then(|| drop(it.marks.insert(namespace.to_owned(), mark)))
        })?
        .ok_or_else(|| Error::failed("not empty"))
    }

    fn remove_restore_mark(&self, namespace: &str) -> Result<()> {
        self.with(|it| drop(it.marks.remove(namespace)))
    }

    fn users(&self) -> Result<Vec<SavedUser>> {
        self.with(|it| it.users.clone())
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

    fn report_backup(&self, started_ms: u64) -> Result<()> {
        self.with(|_| self.reported_ms.set(Some(started_ms)))
    }
}
