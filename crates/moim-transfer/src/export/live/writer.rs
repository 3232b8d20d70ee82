//! Writes keys and function libraries to the target in batches.

use std::collections::{BTreeMap, BTreeSet};

use moim_api::record::{BATCH_BYTES, Bytes, KeyRecord, ValueType};
use moim_commands::payload::{self, PieceWriter};

use super::Space;
use super::owned::Owned;
use super::server::Server;
use crate::export::{Report, rdb, remainder, tally};
use crate::import::entry::{id, split_id};
use crate::import::live::connection::Reply;
use crate::rows::excerpt;
use crate::rows::large::Pieces;
use crate::{Error, ErrorKind, Job, Result, text};

const BATCH_KEYS_MAX: usize = 1_000;

/// Redis accepts no longer argument by default.
const PAYLOAD_BYTES_MAX: usize = 512 << 20;

/// The lowest value of `proto-max-bulk-len`. Redis closes the connection of a client that exceeds that setting.
const BULK_BYTES_MIN: usize = 1 << 20;

/// The most keys that stay in the report only while they cannot be copied. Further keys stay until the next full copy.
const REMEMBERED_MAX: usize = 1_000;

/// The name of the function libraries in the ledger, in place of a database.
const LIBRARIES: &str = "libraries";

/// The ledger has an entry with this name for each database that the export may fill.
const DATABASES: &str = "databases";

/// A key that is deleted this close to its deadline may have expired on Moim's clock.
const CLOCK_ERROR_MS: u64 = 1_000;

const SIBLINGS: &str = "Redis has no siblings; resolve them, or export JSON Lines";
const FIELD_DEADLINES: &str = "the target has no deadlines of fields; use Redis 7.4 or Valkey 9";
const TOO_LARGE: &str = "Redis accepts at most 512 MiB in one RESTORE; export an RDB file instead";

/// A key, with its payload and deadline unless it is deleted.
type Entry = (Bytes, Option<(Bytes, u64)>);

pub(super) struct Writer<'a> {
    job: &'a Job,
    pub(super) server: Server,
    owned: Owned,
    overwrites: bool,
    /// The databases that this process may fill, even after a restart of the target.
    claimed: BTreeSet<u8>,
    /// The database of the batch.
    database: u8,
    batch: Vec<Entry>,
    batch_bytes: usize,
    /// The ids of keys that were left out, each with the reason.
    left_out: BTreeMap<Vec<u8>, &'static str>,
    warned: BTreeSet<&'static str>,
    pub(super) report: Report,
    /// Whether a full copy has ended, so that writes count as changes.
    pub(super) is_updating: bool,
    /// If it is set, the writer records here whether an update has changed a value or a deadline.
    pub(super) has_changed: Option<bool>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(job: &'a Job, server: Server, owned: Owned, overwrites: bool) -> Self {
        Self {
            job,
            server,
            owned,
            overwrites,
            claimed: BTreeSet::new(),
            database: 0,
            batch: Vec::new(),
            batch_bytes: 0,
            left_out: BTreeMap::new(),
            warned: BTreeSet::new(),
            report: Report::default(),
            is_updating: false,
            has_changed: None,
        }
    }

    /// Continues on a new connection, without the unsent batch.
    pub(super) fn switch_to(&mut self, server: Server) {
        (self.server, self.batch, self.batch_bytes) = (server, Vec::new(), 0);
        self.is_updating = false;
    }

    /// Begins a full copy, and passes the id of each key that the export has written to `visit`.
    pub(super) fn begin_copy(
        &mut self,
        spaces: &[Space],
        visit: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        self.report = Report { changes: self.report.changes, ..Report::default() };
        self.left_out.clear();
        self.is_updating = false;
        self.owned.list(visit)?;
        let mut used = spaces.iter().filter(|it| it.is_used).filter_map(|it| it.database.ok());
        used.try_for_each(|number| self.claim(number))
    }

    /// Fails if a database has keys of its own before the export's first write. An earlier export's claim holds only
    /// for the same run of the target, because another server may have its address now.
    fn claim(&mut self, number: u8) -> Result<()> {
        let entry = Bytes::from(format!("{number} {}", self.server.run_id));
        if !self.owned.may_have(DATABASES, &entry) {
            let connection = &mut self.server.connection;
            if !self.overwrites
                && !self.claimed.contains(&number)
                && connection.info("keyspace")?.contains_key(&format!("db{number}"))
            {
                return Err(Error::failed(format!(
                    "database {number} of {connection} has keys of its own. If they are an old copy, delete them with FLUSHDB. \
                     Otherwise choose an empty database with --database, or add --overwrite to replace the keys that Moim has too"
                )));
            }
            self.owned.add(DATABASES, [&entry].into_iter())?;
        }
        self.claimed.insert(number);
        Ok(())
    }

    /// Loads function libraries. The report names those that the target rejects.
    pub(super) fn load_libraries(&mut self, codes: &[Bytes]) -> Result<()> {
        let connection = &mut self.server.connection;
        let existing = if codes.is_empty() {
            BTreeSet::new()
        } else {
            connection.libraries()?.unwrap_or_default()
        };
        for code in codes {
            let name = Bytes::copy_from_slice(remainder::library_name(code));
            if !existing.contains(code) {
                let mut words: Vec<&[u8]> = vec![b"FUNCTION", b"LOAD", code];
                if self.overwrites || self.owned.may_have(LIBRARIES, &name) {
                    words.insert(2, b"REPLACE");
                }
                if let Reply::Error(error) = connection.call(&words)? {
                    let remedy = if error.contains("already exists") {
                        "; --overwrite replaces a library with the same name"
                    } else {
                        ""
                    };
                    self.report.stays_behind.push(remainder::library(
                        code,
                        &format!("the target answered {error}{remedy}"),
                    ));
                    continue;
                }
                self.owned.add(LIBRARIES, [&name].into_iter())?;
            }
            self.report.libraries += 1;
        }
        Ok(())
    }

    /// Makes the target's key equal to a record. If the target cannot hold the value, its earlier copy is deleted.
    pub(super) fn put(
        &mut self,
        space: &Space,
        record: &KeyRecord,
        pieces: Pieces<'_>,
    ) -> Result<()> {
        let (key, id) = (&record.key, id(&space.policy.name, &record.key));
        self.left_out.remove(&id);
        let encoded = match (space.database, &record.versions[..]) {
            (_, []) => Ok(None),
            (Err(reason), _) => Err(reason),
            (Ok(_), [value]) => {
                self.encode(record, pieces)?.map(|it| it.map(|payload| (payload, value.expires_ms)))
            }
            (Ok(_), _) => Err(SIBLINGS),
        };
        if let Err(reason) = encoded {
            if self.warned.insert(reason) {
                self.job.progress.note(&format!("warning: leaving out {}: {reason}", excerpt(key)));
            }
            if self.left_out.len() < REMEMBERED_MAX {
                self.left_out.insert(id, reason);
            } else {
                tally(&mut self.report.left_out, reason, key);
            }
        }
        match (space.database, encoded) {
            (Ok(database), Ok(Some(value))) => self.push(database, key, Some(value)),
            (Ok(database), _) => self.delete(database, key),
            (Err(_), _) => Ok(()),
        }
    }

    /// Returns the payload for `RESTORE`, or the reason why there is none. A hash whose fields have all expired has `None`.
    fn encode(
        &mut self,
        record: &KeyRecord,
        pieces: Pieces<'_>,
    ) -> Result<Result<Option<Bytes>, &'static str>> {
        let (mut writer, version) = (None::<PieceWriter>, self.server.version);
        pieces(&mut |piece| {
            writer.get_or_insert_default().count(&piece);
            Ok(())
        })?;
        let Some(writer) = writer else { return Ok(Ok(None)) };
        let simplified = match record.value_type {
            ValueType::Stream if version < writer.version() => Some(rdb::STREAM_COUNTERS),
            _ if version < writer.version() => return Ok(Err(FIELD_DEADLINES)),
            _ => record.versions.iter().any(|it| it.flags != 0).then_some(rdb::FLAGS),
        };
        if let Some(reason) = simplified
            && !self.is_updating
        {
            tally(&mut self.report.simplified, reason, &record.key);
        }
        // A payload is a snapshot's entry without the key. The empty key takes the second byte.
        let mut body = Vec::new();
        writer.put_start(&mut body, b"", version);
        body.remove(1);
        pieces(&mut |piece| {
            if body.len() <= PAYLOAD_BYTES_MAX {
                writer.put_piece(&mut body, &piece, version);
            }
            Ok(())
        })?;
        writer.put_end(&mut body, version);
        let payload = payload::seal(body, version);
        Ok(if payload.len() > PAYLOAD_BYTES_MAX { Err(TOO_LARGE) } else { Ok(Some(payload)) })
    }

    /// Deletes a key, unless it is the target's own.
    pub(super) fn delete(&mut self, database: u8, key: &[u8]) -> Result<()> {
        if !self.owned.may_have(&database.to_string(), key) {
            return Ok(());
        }
        self.push(database, key, None)
    }

    fn push(&mut self, database: u8, key: &[u8], value: Option<(Bytes, u64)>) -> Result<()> {
        // A new key is written without `REPLACE`, so a batch must not have it twice.
        if database != self.database
            || self.batch.iter().any(|it| it.0 == key)
            || self.batch.len() >= BATCH_KEYS_MAX
            || self.batch_bytes >= BATCH_BYTES
        {
            self.flush()?;
        }
        if self.is_updating {
            self.report.changes += 1;
        } else {
            self.report.keys += u64::from(value.is_some());
        }
        self.database = database;
        self.batch_bytes += key.len() + value.as_ref().map_or(0, |(payload, _)| payload.len());
        self.batch.push((Bytes::copy_from_slice(key), value));
        Ok(())
    }

    /// Sends the batch, and waits for the replies.
    pub(super) fn flush(&mut self) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        let sizes = batch.iter().filter_map(|(key, value)| Some((value.as_ref()?.0.len(), key)));
        let largest = sizes.max().filter(|(bytes, _)| *bytes > BULK_BYTES_MIN);
        self.send(&batch).map_err(|error| match largest {
            Some((bytes, key)) if error.kind() == ErrorKind::Unavailable => error.with_remedy(format!(
                "the key {} has {}, so check that the target's proto-max-bulk-len and client-query-buffer-limit allow that",
                excerpt(key),
                text::bytes(bytes as u64)
            )),
            _ => error,
        })
    }

    fn send(&mut self, batch: &[Entry]) -> Result<()> {
        let database = self.database.to_string();
        self.claim(self.database)?;
        self.server.connection.select(self.database.into())?;
        let written = || batch.iter().filter(|it| it.1.is_some()).map(|it| &it.0);
        let new: BTreeSet<_> =
            written().filter(|key| !self.owned.may_have(&database, key)).collect();
        if !self.overwrites {
            self.check_free(&new)?;
        }
        self.owned.add(&database, written())?;
        let reads = if self.is_updating && self.has_changed.is_some() { 2 } else { 0 };
        let connection = &mut self.server.connection;
        for (key, value) in batch {
            let deadline = value.as_ref().map_or_default(|it| it.1.to_string());
            let mut words: Vec<&[u8]> = vec![b"UNLINK", key];
            if let Some((payload, _)) = value {
                words = vec![b"RESTORE", key, deadline.as_bytes(), payload, b"ABSTTL"];
                words.extend((self.overwrites || !new.contains(key)).then_some(&b"REPLACE"[..]));
            }
            let both: [&[&[u8]]; 2] = [&[b"DUMP", key], &[b"PEXPIRETIME", key]];
            for command in both[..reads].iter().chain([&&words[..]]).chain(&both[..reads]) {
                connection.queue(command);
            }
        }
        connection.flush()?;
        let (mut unwritten, mut rejected) = (Vec::new(), None);
        for (key, value) in batch {
            let replies =
                (0..=2 * reads).map(|_| connection.receive()).collect::<Result<Vec<_>>>()?;
            if reads > 0 && is_change(&replies[..reads], &replies[reads + 1..], value.is_none()) {
                self.has_changed = Some(true);
            }
            if let Reply::Error(error) = &replies[reads] {
                unwritten.extend(new.contains(key).then(|| key.clone()));
                rejected = Some((key, error.clone()));
            }
        }
        self.owned.remove(&database, &unwritten)?;
        match rejected {
            Some((key, error)) if error.starts_with("BUSYKEY") => Err(self.taken(key)),
            Some((key, error)) => Err(Error::failed(format!(
                "{connection} rejected the key {}: {error}; correct that, and run the same command again",
                excerpt(key)
            ))),
            None => {
                self.job.advance(batch.len() as u64, std::mem::take(&mut self.batch_bytes) as u64)
            }
        }
    }

    /// Fails if the target has one of these keys. This comes before the ledger names them, because the reply to a write
    /// can be lost.
    fn check_free(&mut self, keys: &BTreeSet<&Bytes>) -> Result<()> {
        let connection = &mut self.server.connection;
        for key in keys {
            connection.queue(&[b"EXISTS", key]);
        }
        connection.flush()?;
        for key in keys {
            match self.server.connection.receive()? {
                Reply::Integer(0) => {}
                Reply::Error(error) => {
                    let target = &self.server.connection;
                    return Err(Error::failed(format!("{target} rejected EXISTS: {error}")));
                }
                _ => return Err(self.taken(key)),
            }
        }
        Ok(())
    }

    fn taken(&self, key: &[u8]) -> Error {
        Error::failed(format!(
            "another client has written the key {} in database {} of {}, and Moim has it too; stop that client, and run \
             the command again with --overwrite or after deleting the key",
            excerpt(key),
            self.database,
            self.server.connection
        ))
    }

    pub(super) fn finish(mut self) -> Report {
        for (id, reason) in &self.left_out {
            tally(&mut self.report.left_out, reason, split_id(id).map_or(&[], |(_, key, _)| key));
        }
        self.report
    }
}

/// Whether a client's write has changed a key. `before` and `after` are the replies to `DUMP` and `PEXPIRETIME`.
fn is_change(before: &[Reply], after: &[Reply], is_deletion: bool) -> bool {
    let is_due = |ms: i64| u64::try_from(ms).is_ok_and(|ms| ms <= crate::now_ms() + CLOCK_ERROR_MS);
    match before {
        // A rejected command does not show that the value or the deadline is the same.
        [Reply::Error(_), _] => true,
        // Redis 6.2 has no `PEXPIRETIME`. Only a deleted key is certain not to have got another deadline.
        [before, Reply::Error(_)] => !is_deletion || *before != Reply::Null,
        [_, Reply::Integer(deadline_ms)] if is_deletion && is_due(*deadline_ms) => false,
        _ => before != after,
    }
}
