//! Connects to the target, and notices when it loses keys.

use std::collections::BTreeMap;

use moim_commands::payload::FIRST_VALKEY_VERSION;

use crate::clock::checked_info;
use crate::import::live::Access;
use crate::import::live::connection::Connection;
use crate::text::counted;
use crate::{Error, ErrorKind, Job, Result};

/// A connection to the target.
pub(super) struct Server {
    pub(super) connection: Connection,
    /// The newest version of the RDB format that both sides know.
    pub(super) version: u16,
    /// Differs after each restart.
    pub(super) run_id: String,
    /// The replication id. It changes when the target becomes a replica, and when it gets its first one.
    replication_id: Option<String>,
    /// The keys that the target had evicted when the export connected.
    evicted: u64,
    /// The calls of the commands that empty a database, at the same time.
    flushes: u64,
}

/// Connects to the target, and checks that it is one writable Redis or Valkey server.
pub(super) fn connect(access: &Access, job: &Job) -> Result<Server> {
    let mut connection = Connection::open(access, &access.url.address, &job.interrupt)?;
    let info = checked_info(&mut connection, "default").map_err(|error| match error.kind() {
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
    let run_id = field("run_id").unwrap_or_default().to_owned();
    let flushes = flushes(&mut connection)?;
    let replication_id = info.get("master_replid").cloned();
    Ok(Server { connection, version, run_id, replication_id, evicted: evicted(&info), flushes })
}

fn evicted(info: &BTreeMap<String, String>) -> u64 {
    info.get("evicted_keys").and_then(|it| it.parse().ok()).unwrap_or(0)
}

fn flushes(connection: &mut Connection) -> Result<u64> {
    let info = connection.info("commandstats")?;
    let calls = |name: &str| -> Option<u64> {
        info.get(name)?.strip_prefix("calls=")?.split(',').next()?.parse().ok()
    };
    Ok(["cmdstat_flushall", "cmdstat_flushdb", "cmdstat_swapdb"]
        .into_iter()
        .filter_map(calls)
        .sum())
}

impl Server {
    /// Fails if the target may have lost keys. A restart shows as a broken connection.
    pub(super) fn check(&mut self) -> Result<()> {
        let connection = &mut self.connection;
        if flushes(connection)? != self.flushes {
            return Err(Error::unavailable(format!(
                "a client has flushed or swapped a database of {connection}"
            )));
        }
        let info = checked_info(connection, "default")?;
        if info.get("role").is_some_and(|it| it == "slave") {
            return Err(Error::failed(format!(
                "{connection} has become a replica, so it has lost the exported keys; name its master in --to"
            )));
        }
        if info.get("master_replid") != self.replication_id.as_ref() {
            return Err(Error::unavailable(format!(
                "{connection} may have been a replica meanwhile"
            )));
        }
        match evicted(&info).saturating_sub(self.evicted) {
            0 => Ok(()),
            count => Err(Error::failed(format!(
                "{connection} has evicted {}; raise its maxmemory, and run the same command again",
                counted(count, "key")
            ))),
        }
    }
}
