//! Checks the target, and writes keys and function libraries to it in batches.

use std::collections::{BTreeMap, BTreeSet};

use moim_api::record::{BATCH_BYTES, Bytes, KeyRecord, ValueType};
use moim_commands::payload::{self, FIRST_VALKEY_VERSION, PieceWriter};

use super::Space;
use super::owned::Owned;
use crate::export::{Report, rdb, remainder, tally};
use crate::import::entry::{id, split_id};
use crate::import::live::Access;
use crate::import::live::connection::{Connection, Reply};
use crate::rows::excerpt;
use crate::rows::large::Pieces;
use crate::text::counted;
use crate::{Error, ErrorKind, Job, Result};

const BATCH_KEYS_MAX: usize = 1_000;

/// Redis accepts no longer argument by default.
const PAYLOAD_BYTES_MAX: usize = 512 << 20;

/// The most keys that stay in the report only while they cannot be copied. Further keys stay until the next full copy.
const REMEMBERED_MAX: usize = 1_000;

/// The name of the function libraries in the ledger, in place of a database.
const LIBRARIES: &str = "libraries";

const SIBLINGS: &str = "Redis has no siblings; resolve them, or export JSON Lines";
const FIELD_DEADLINES: &str = "the target has no deadlines of fields; use Redis 7.4 or Valkey 9";
const TOO_LARGE: &str = "Redis accepts at most 512 MiB in one RESTORE; export an RDB file instead";

/// A connection to the target.
pub(super) struct Server {
    connection: Connection,
    /// The newest version of the RDB format that both sides know.
    version: u16,
    /// The keys that the target had evicted when the export connected.
    evicted: u64,
}

/// Connects to the target, and checks that it is one writable Redis or Valkey server.
pub(super) fn connect(access: &Access, job: &Job) -> Result<Server> {
    let mut connection = Connection::open(access, &access.url.address, &job.interrupt)?;
    let info = connection.info("default").map_err(|error| match error.kind() {
        ErrorKind::Unavailable if !access.url.uses_tls => {
            error.with_remedy("use rediss:// if the server requires TLS")
        }
        _ => error,
    })?;
    let field = |name: &str| info.get(name).map(String::as_str);
    let release = |name: &str| -> Vec<u32> {
        field(name).unwrap_or_default().split('.').map_while(|it| it.parse().ok()).collect()
    };
    let unfit = match (field("redis_mode").or_else(|| field("server_mode")), field("role")) {
        _ if info.contains_key("moim_version") => {
            Some("Moim; run `moim import` on that cluster instead")
        }
        (Some("cluster"), _) => {
            Some("a Redis Cluster; export to one server that is not in cluster mode")
        }
        (Some("sentinel"), _) => Some("a Sentinel; name the master in --to"),
        (_, Some("slave")) => Some("a replica; name its master in --to"),
        _ => None,
    };
    if let Some(unfit) = unfit {
        return Err(Error::failed(format!("{connection} is {unfit}")));
    }
    // Valkey calls itself Redis 7.2.
    let version = match (&release("valkey_version")[..], &release("redis_version")[..]) {
        ([9..=u32::MAX, ..], _) => FIRST_VALKEY_VERSION,
        (_, [8..=u32::MAX, ..] | [7, 4..=u32::MAX, ..]) => 12,
        (_, [7, 2..=u32::MAX, ..]) => 11,
        (_, [7, ..]) => 10,
        _ => 9,
    };
    Ok(Server { connection, version, evicted: evicted(&info) })
}

fn evicted(info: &BTreeMap<String, String>) -> u64 {
    info.get("evicted_keys").and_then(|it| it.parse().ok()).unwrap_or(0)
}

pub(super) struct Writer<'a> {
    job: &'a Job,
    server: Server,
    owned: Owned,
    overwrites: bool,
    /// The database of the batch.
    database: u8,
    /// The keys of the batch, each with its payload and deadline unless it is deleted.
    batch: Vec<(Bytes, Option<(Bytes, u64)>)>,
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
        if self.owned.is_empty() && !self.overwrites {
            let connection = &mut self.server.connection;
            let keyspace = connection.info("keyspace")?;
            let mut used = spaces.iter().filter(|it| it.is_used).filter_map(|it| it.database.ok());
            if let Some(number) = used.find(|number| keyspace.contains_key(&format!("db{number}")))
            {
                return Err(Error::failed(format!(
                    "database {number} of {connection} has keys of its own. If they are an old copy, delete them with FLUSHDB. \
                     Otherwise choose an empty database with --database, or add --overwrite to replace the keys that Moim has too"
                )));
            }
        }
        self.report = Report { changes: self.report.changes, ..Report::default() };
        self.left_out.clear();
        self.is_updating = false;
        self.owned.list(visit)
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
        if database != self.database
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
        let (batch, database) = (std::mem::take(&mut self.batch), self.database.to_string());
        let is_watching = self.is_updating && self.has_changed.is_some();
        let connection = &mut self.server.connection;
        connection.select(self.database.into())?;
        for (key, value) in &batch {
            let Some((payload, expires_ms)) = value else {
                connection.queue(&[b"UNLINK", key]);
                continue;
            };
            let deadline = expires_ms.to_string();
            let mut words: Vec<&[u8]> =
                vec![b"RESTORE", key, deadline.as_bytes(), payload, b"ABSTTL"];
            if self.overwrites || self.owned.may_have(&database, key) {
                words.push(b"REPLACE");
            }
            let reads: [&[&[u8]]; 2] = [&[b"DUMP", key], &[b"PEXPIRETIME", key]];
            let reads = &reads[..if is_watching { 2 } else { 0 }];
            for command in reads.iter().chain([&&words[..]]).chain(reads) {
                connection.queue(command);
            }
        }
        self.owned.add(&database, batch.iter().filter(|it| it.1.is_some()).map(|it| &it.0))?;
        connection.flush()?;
        let (mut taken, mut rejected) = (Vec::new(), None);
        for (key, value) in &batch {
            let reads = if is_watching && value.is_some() { 2 } else { 0 };
            let replies =
                (0..=2 * reads).map(|_| connection.receive()).collect::<Result<Vec<_>>>()?;
            // A rejected `DUMP` does not show that the value is the same.
            if reads > 0
                && (replies[..reads] != replies[reads + 1..]
                    || matches!(replies[0], Reply::Error(_)))
            {
                self.has_changed = Some(true);
            }
            match &replies[reads] {
                Reply::Error(error) if error.starts_with("BUSYKEY") => taken.push(key.clone()),
                Reply::Error(error) => {
                    rejected = Some(format!("the key {}: {error}", excerpt(key)));
                }
                _ => {}
            }
        }
        self.owned.remove(&database, &taken)?;
        if let Some(key) = taken.first() {
            return Err(Error::failed(format!(
                "another client has written the key {} in database {database} of {connection}, and Moim has it too; stop \
                 that client, and run the command again with --overwrite or after deleting the key",
                excerpt(key)
            )));
        }
        if let Some(rejected) = rejected {
            return Err(Error::failed(format!(
                "{connection} rejected {rejected}; correct that, and run the same command again"
            )));
        }
        self.job.advance(batch.len() as u64, std::mem::take(&mut self.batch_bytes) as u64)
    }

    /// Fails if the target may have lost keys. A restart shows as a broken connection.
    pub(super) fn check_target(&mut self) -> Result<()> {
        let Server { connection, evicted: before, .. } = &mut self.server;
        match evicted(&connection.info("stats")?).saturating_sub(*before) {
            0 => Ok(()),
            count => Err(Error::failed(format!(
                "{connection} has evicted {}; raise its maxmemory, and run the same command again",
                counted(count, "key")
            ))),
        }
    }

    pub(super) fn finish(mut self) -> Report {
        for (id, reason) in &self.left_out {
            tally(&mut self.report.left_out, reason, split_id(id).map_or(&[], |(_, key, _)| key));
        }
        self.report
    }
}
