//! The requests of backups, imports and exports.
//!
//! Each method sends one request, and every request is safe to repeat. The caller retries it while
//! [`RequestError::is_temporary`], so that it can also show progress and react to an interruption.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Call, Client, Error, Method, Reply, is_beyond_copies, path};
use crate::document::{
    Cut, Fingerprint, LastBackup, Namespace, Namespaces, Problem, RecordsWritten, Restore,
    SavedUser, SavedUsers, Source, Status,
};
use crate::percent;
use crate::record::{COMPLETE_FOR_HEADER, Cursor, INCOMPLETE_HEADER, KeyRecord, NEXT_HEADER};

/// Why a request failed.
#[derive(Debug)]
pub enum RequestError {
    /// There was no response.
    NoResponse(Error),
    /// The node rejected the request.
    Rejected(Box<Problem>),
    /// The response is not what this version of Moim sends.
    Malformed(String),
}

impl RequestError {
    /// Whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::NoResponse(_) => true,
            Self::Rejected(problem) => {
                matches!(problem.status, 408 | 429 | 503 | 504) && !is_beyond_copies(problem)
            }
            Self::Malformed(_) => false,
        }
    }

    /// Whether the request failed because too few members answered.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Rejected(problem) if problem.kind.ends_with(":unavailable"))
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoResponse(error) => write!(f, "the node did not answer: {error}"),
            Self::Rejected(problem) => f.write_str(&problem.detail),
            Self::Malformed(why) => write!(f, "the node's response cannot be read: {why}"),
        }
    }
}

impl std::error::Error for RequestError {}

/// Selects a page of records. The default is the first page of a whole namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageRequest<'a> {
    /// The position of the page's first key.
    pub from: Cursor,
    /// The first partition that is not read, or `None` to read up to the end.
    pub to_partition: Option<u16>,
    /// Only keys that start with these bytes are returned.
    pub prefix: &'a [u8],
    /// The approximate size of the page in bytes, or `None` for 1 MiB. One large key can exceed it.
    pub bytes: Option<u32>,
    /// The page must contain the writes that were acknowledged at this level, such as `ONE`. With `None`, the
    /// namespace's default write level applies.
    pub w: Option<&'a str>,
    /// Whether to accept a page for which too few nodes answered.
    pub allow_incomplete: bool,
    /// Whether the page may have only the first part of a very large collection. [`Client::read_part`] returns the others.
    pub accepts_parts: bool,
    /// The id of the cut to read, or `None` for the current data.
    pub cut: Option<&'a str>,
}

/// A page of records. For each key, it has the last write that was acknowledged before the request, or a later one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys that have a live value. A page can be empty although more pages follow.
    pub records: Vec<KeyRecord>,
    /// The position of the next page, or `None` after the last page of the range.
    pub next: Option<Cursor>,
    /// The page contains every write that at least this many nodes acknowledged. It is 1 if all nodes answered.
    pub complete_for_w: u8,
    /// Whether too few nodes answered for the requested level. That needs [`PageRequest::allow_incomplete`].
    pub is_incomplete: bool,
}

impl Client {
    /// Reads a page of a namespace, or of [`SCRIPTS`](crate::record::SCRIPTS).
    pub fn read_page(
        &self,
        namespace: &str,
        request: &PageRequest<'_>,
    ) -> Result<Page, RequestError> {
        let to = request.to_partition.map(|partition| partition.to_string());
        let bytes = request.bytes.map(|bytes| bytes.to_string());
        let mut path = path(
            &[b"objects", namespace.as_bytes()],
            &[
                ("from", Some(&request.from.to_string())),
                ("to", to.as_deref()),
                ("bytes", bytes.as_deref()),
                ("w", request.w),
                ("cut", request.cut),
                ("allow_incomplete", request.allow_incomplete.then_some("true")),
            ],
        );
        if !request.prefix.is_empty() {
            path = format!("{path}&prefix={}", percent::encode(request.prefix));
        }
        let reply = self.send_call(Call {
            method: Method::GET,
            path,
            accepts_parts: request.accepts_parts,
            ..Call::default()
        })?;
        let next = reply.header(NEXT_HEADER).map(str::parse).transpose().map_err(malformed)?;
        let complete_for = reply.header(COMPLETE_FOR_HEADER).unwrap_or_default();
        let complete_for_w = complete_for.parse().map_err(malformed)?;
        let is_incomplete = reply.header(INCOMPLETE_HEADER) == Some("true");
        let records = KeyRecord::decode_all(reply.body.into()).collect::<Result<_, _>>();
        Ok(Page { records: records.map_err(malformed)?, next, complete_for_w, is_incomplete })
    }

    /// Reads the part with this token and index, from the node that has returned the previous one.
    pub fn read_part(
        &self,
        namespace: &str,
        (token, index): (u64, u64),
    ) -> Result<KeyRecord, RequestError> {
        let path = path(
            &[b"objects", namespace.as_bytes()],
            &[("part", Some(&format!("{token}.{index}")))],
        );
        let record = KeyRecord::decode_all(self.send(Method::GET, path, Vec::new())?.body.into())
            .next()
            .transpose()
            .map_err(malformed)?;
        let is_wanted =
            |it: &KeyRecord| it.part.is_some_and(|part| (part.token, part.index) == (token, index));
        record.filter(is_wanted).ok_or_else(|| malformed("it is not the requested part"))
    }

    /// Summarises a range of partitions, or all of them. The records that a cut has in a range stay current for as long as
    /// the range keeps the fingerprint that it has in that cut.
    pub fn fingerprint(
        &self,
        namespace: &str,
        partitions: Option<Range<u16>>,
        cut: Option<&str>,
    ) -> Result<Fingerprint, RequestError> {
        let (from, to) = partitions.map(|it| (it.start.to_string(), it.end.to_string())).unzip();
        let parameters = [("from", from.as_deref()), ("to", to.as_deref()), ("cut", cut)];
        self.get(path(&[b"fingerprints", namespace.as_bytes()], &parameters))
    }

    /// Takes a cut of one namespace, or of all. It ends after 30 seconds unless it is renewed.
    pub fn take_cut(&self, namespace: Option<&str>) -> Result<Cut, RequestError> {
        document(&self.send(
            Method::POST,
            path(&[b"cuts"], &[("namespace", namespace)]),
            Vec::new(),
        )?)
    }

    /// Renews a cut, or ends it.
    pub fn keep_cut(&self, id: &str, keeps: bool) -> Result<(), RequestError> {
        let method = if keeps { Method::PUT } else { Method::DELETE };
        self.send(method, path(&[b"cuts", id.as_bytes()], &[]), Vec::new()).map(drop)
    }

    /// Replaces or deletes the keys of these records. If a key occurs twice, its last record wins. After an error, any
    /// part of the batch may have been written. It fails with status 409 while `moim backup restore` owns the namespace.
    pub fn write_records(
        &self,
        namespace: &str,
        records: &[KeyRecord],
    ) -> Result<RecordsWritten, RequestError> {
        self.restore_records(namespace, records, None)
    }

    /// Like [`Self::write_records`]. It fails with status 409 unless the namespace's mark has the expected position.
    pub fn restore_records(
        &self,
        namespace: &str,
        records: &[KeyRecord],
        expected: Option<u64>,
    ) -> Result<RecordsWritten, RequestError> {
        self.post_records(path(&[b"objects", namespace.as_bytes()], &[]), records, expected)
    }

    /// Like [`Self::write_records`], but existing keys keep their values.
    pub fn write_missing(
        &self,
        namespace: &str,
        records: &[KeyRecord],
    ) -> Result<RecordsWritten, RequestError> {
        let path = path(&[b"objects", namespace.as_bytes()], &[("missing", Some("true"))]);
        self.post_records(path, records, None)
    }

    fn post_records(
        &self,
        path: String,
        records: &[KeyRecord],
        expected: Option<u64>,
    ) -> Result<RecordsWritten, RequestError> {
        document(&self.send_call(Call {
            method: Method::POST,
            path,
            restore_position: expected,
            has_deadline: true,
            body: KeyRecord::encode_all(records),
            ..Call::default()
        })?)
    }

    /// The mark of a namespace. It names no backup unless the namespace is being restored.
    pub fn restoring(&self, namespace: &str) -> Result<Restore, RequestError> {
        let mark = |mut source: Source| source.restores.remove(namespace).unwrap_or_default();
        self.or_source(self.get(restore_path(namespace)), mark)
    }

    /// Marks an empty namespace as being restored, so that clients get `-LOADING`. If the namespace already has the
    /// mark of this backup, only its position is raised. Returns the stored mark.
    ///
    /// It fails with status 409 if the namespace has keys, the mark of another backup, or not the expected position.
    pub fn mark_restore(
        &self,
        namespace: &str,
        mark: &Restore,
        expected: Option<u64>,
    ) -> Result<Restore, RequestError> {
        let body = serde_json::to_vec(mark).map_err(malformed)?;
        document(&self.send_for_restore(Method::PUT, restore_path(namespace), body, expected)?)
    }

    /// Removes the mark of a restore, if there is one. It fails with status 409 if the mark has another position.
    pub fn end_restore(&self, namespace: &str, expected: Option<u64>) -> Result<(), RequestError> {
        self.send_for_restore(Method::DELETE, restore_path(namespace), Vec::new(), expected)
            .map(drop)
    }

    /// The policies of all namespaces.
    pub fn namespaces(&self) -> Result<Vec<Namespace>, RequestError> {
        let all = self.get(path(&[b"namespaces"], &[])).map(|all: Namespaces| all.namespaces);
        self.or_source(all, |source| source.namespaces)
    }

    /// The node's status. A user who may only read keys gets just the cluster's id and its number of partitions.
    pub fn transfer_status(&self) -> Result<Status, RequestError> {
        self.or_source(self.get(path(&[b"status"], &[])), |source| Status {
            cluster: Some(source.cluster),
            partitions: Some(source.partitions),
            time_ms: source.time_ms,
            ready: true,
            ..Status::default()
        })
    }

    /// Replaces a forbidden request by one that needs only the right to read keys.
    fn or_source<T>(
        &self,
        result: Result<T, RequestError>,
        part: impl FnOnce(Source) -> T,
    ) -> Result<T, RequestError> {
        if !matches!(&result, Err(RequestError::Rejected(problem)) if problem.status == 403) {
            return result;
        }
        match self.get(path(&[b"backup", b"source"], &[])) {
            Err(error) if !error.is_temporary() => result,
            source => source.map(part),
        }
    }

    /// Creates the namespace that the policy names, or changes its policy.
    pub fn define_namespace(&self, policy: &Namespace) -> Result<(), RequestError> {
        let n = policy.next_n.as_ref().unwrap_or(&policy.n).clone();
        let settings = Namespace { n, next_n: None, ..policy.clone() };
        self.put(path(&[b"namespaces", policy.name.as_bytes()], &[]), &settings)
    }

    /// The values of `notify-keyspace-events` that are not empty, by namespace.
    pub fn events(&self) -> Result<BTreeMap<String, String>, RequestError> {
        self.get(path(&[b"backup", b"source"], &[])).map(|source: Source| source.events)
    }

    /// Sets a namespace's `notify-keyspace-events`.
    pub fn restore_events(&self, namespace: &str, classes: &str) -> Result<(), RequestError> {
        let path =
            path(&[b"backup", b"events", namespace.as_bytes()], &[("classes", Some(classes))]);
        self.send(Method::POST, path, Vec::new()).map(drop)
    }

    /// All users, with the hashes of their passwords.
    pub fn saved_users(&self) -> Result<Vec<SavedUser>, RequestError> {
        self.get(path(&[b"backup", b"users"], &[])).map(|all: SavedUsers| all.users)
    }

    /// Creates a user, or replaces all its rules and passwords.
    pub fn restore_user(&self, user: &SavedUser) -> Result<(), RequestError> {
        self.put(path(&[b"backup", b"users"], &[]), &SavedUsers { users: vec![user.clone()] })
    }

    /// All function libraries, as the payload of `FUNCTION DUMP`.
    pub fn dump_functions(&self) -> Result<Vec<u8>, RequestError> {
        self.send(Method::GET, path(&[b"functions"], &[]), Vec::new()).map(|reply| reply.body)
    }

    /// Stores the libraries in a payload of `FUNCTION DUMP`, or the code of one library. It replaces libraries with the
    /// same names.
    pub fn restore_functions(&self, payload: Vec<u8>) -> Result<(), RequestError> {
        self.send(Method::POST, path(&[b"functions"], &[]), payload).map(drop)
    }

    /// Tells the cluster that a backup which began at this time, in Unix milliseconds, has succeeded.
    pub fn report_backup(&self, started_ms: u64) -> Result<(), RequestError> {
        self.put(path(&[b"backup", b"last"], &[]), &LastBackup { started_ms: Some(started_ms) })
    }

    /// Tells the cluster that a backup has failed.
    pub fn report_failed_backup(&self) -> Result<(), RequestError> {
        self.put(
            path(&[b"backup", b"last"], &[("failed", Some("true"))]),
            &LastBackup { started_ms: None },
        )
    }

    /// Reads the JSON document at a path.
    pub fn get<T: DeserializeOwned>(&self, path: String) -> Result<T, RequestError> {
        document(&self.send(Method::GET, path, Vec::new())?)
    }

    fn put(&self, path: String, body: &impl Serialize) -> Result<(), RequestError> {
        self.send(Method::PUT, path, serde_json::to_vec(body).map_err(malformed)?).map(drop)
    }

    /// Sends a request, and returns the response if it reports success.
    pub fn send(&self, method: Method, path: String, body: Vec<u8>) -> Result<Reply, RequestError> {
        self.send_for_restore(method, path, body, None)
    }

    fn send_for_restore(
        &self,
        method: Method,
        path: String,
        body: Vec<u8>,
        restore_position: Option<u64>,
    ) -> Result<Reply, RequestError> {
        self.send_call(Call { method, path, restore_position, body, ..Call::default() })
    }

    fn send_call(&self, call: Call<'_>) -> Result<Reply, RequestError> {
        let reply = self.call(call).map_err(RequestError::NoResponse)?;
        if (200..300).contains(&reply.status) {
            return Ok(reply);
        }
        let problem: Problem = serde_json::from_slice(&reply.body).unwrap_or_else(|_| Problem {
            status: reply.status,
            detail: format!("the server answered with the HTTP status {}", reply.status),
            ..Problem::default()
        });
        Err(RequestError::Rejected(Box::new(problem)))
    }
}

fn restore_path(namespace: &str) -> String {
    path(&[b"restores", namespace.as_bytes()], &[])
}

fn document<T: DeserializeOwned>(reply: &Reply) -> Result<T, RequestError> {
    serde_json::from_slice(&reply.body).map_err(malformed)
}

fn malformed(error: impl fmt::Display) -> RequestError {
    RequestError::Malformed(error.to_string())
}
