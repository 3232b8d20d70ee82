//! Writes a snapshot that Redis and Valkey load.
//!
//! A server rejects a file whose version is above its own, and Redis and Valkey reject each other's newest versions. The
//! file therefore gets the lowest version that holds its values, which is known only at the end.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};

use moim_api::document::Fingerprint;
use moim_api::record::{Bytes, KeyRecord, ValueType, Version};
use moim_commands::payload::{
    Checksum, FIRST_VALKEY_VERSION, PieceWriter, encode_libraries, snapshot,
};

use super::{Report, Request, tally};
use crate::rows::excerpt;
use crate::rows::large::Pieces;
use crate::{Error, Job, Result, value};

/// The versions that can be written, each with the servers that load it.
pub const RDB_VERSIONS: [(u16, &str); 5] = [
    (9, "Redis 5 and later, and Valkey"),
    (10, "Redis 7.0 and later, and Valkey"),
    (11, "Redis 7.2 and later, and Valkey"),
    (12, "Redis 7.4 and later"),
    (FIRST_VALKEY_VERSION, "Valkey 9 and later"),
];

/// Takes the place of the header until the file is finished. No server loads a file that begins with it.
pub(super) const UNFINISHED_HEADER: &[u8; 9] = b"PARTIAL..";

/// The first version that has function libraries.
pub(super) const LIBRARIES_VERSION: u16 = 10;

/// The bytes of the version and the checksum that end a payload.
const PAYLOAD_END_BYTES: usize = 10;

const EXPIRES_MS: u8 = 0xfc;
const SELECT_DATABASE: u8 = 0xfe;
const END: u8 = 0xff;

/// The number of Redis's databases. They correspond to the numbered namespaces.
pub const DATABASES: u8 = 16;

const NAMED_NAMESPACE: &str =
    "Redis has no database for a named namespace; give it one with --database NAME=NUMBER";
const TAKEN_DATABASE: &str =
    "--database gives their database to another namespace; choose an empty one";
const SIBLINGS: &str = "RDB has no siblings; resolve them, or export JSON Lines";
const FIELD_DEADLINES: &str =
    "this RDB version has no deadlines of fields; use --rdb-version 12 for Redis, or 80 for Valkey";
pub(super) const FLAGS: &str = "RDB has no Memcached flags";
pub(super) const STREAM_COUNTERS: &str =
    "RDB version 9 has no counters of a stream, so XINFO may show another lag";

/// The servers that load a file of this version.
pub fn readers_of_rdb(version: u16) -> Option<&'static str> {
    RDB_VERSIONS.iter().find(|(known, _)| *known == version).map(|(_, readers)| *readers)
}

/// The database of a namespace, or the reason why it has none.
pub(super) fn database_of(
    request: &Request,
    namespace: &str,
) -> std::result::Result<u8, &'static str> {
    if let Some(&chosen) = request.databases.get(namespace) {
        return Ok(chosen);
    }
    match (0..DATABASES).find(|number| number.to_string() == namespace) {
        // Redis rejects a file that has a key twice in one database.
        Some(number) if request.databases.values().any(|&it| it == number) => Err(TAKEN_DATABASE),
        Some(number) => Ok(number),
        // A named namespace that is exported alone becomes database 0.
        None if request.namespace.is_some() => Ok(0),
        None => Err(NAMED_NAMESPACE),
    }
}

/// Rejects a choice of databases that names an unknown namespace, or mixes two.
pub(super) fn check_databases(
    request: &Request,
    exported: &BTreeMap<String, Fingerprint>,
) -> Result<()> {
    for (name, number) in &request.databases {
        if !exported.contains_key(name) {
            return Err(Error::usage(format!(
                "the export has no namespace '{name}'; check the name in --database with `moim namespace list`, and that the export includes it"
            )));
        }
        let shares = |(other, found): &(&String, &Fingerprint)| match request.databases.get(*other)
        {
            Some(chosen) => chosen == number && *other != name,
            None => **other == number.to_string() && found.values > 0,
        };
        if let Some((other, _)) = exported.iter().find(shares) {
            return Err(Error::usage(format!(
                "the namespaces '{name}' and '{other}' would share database {number}; choose an empty database"
            )));
        }
    }
    Ok(())
}

/// Writes the entry of a value that arrives in pieces.
pub(super) fn write_large(
    request: &Request,
    namespace: &str,
    record: &KeyRecord,
    pieces: Pieces<'_>,
    report: &mut Report,
    out: &mut dyn FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let database = match database_of(request, namespace) {
        Ok(database) => database,
        Err(reason) => {
            tally(&mut report.left_out, reason, &record.key);
            return Ok(());
        }
    };
    let mut writer = None::<PieceWriter>;
    pieces(&mut |piece| {
        writer.get_or_insert_default().count(&piece);
        Ok(())
    })?;
    let Some((writer, value)) = writer.zip(record.versions.first()) else { return Ok(()) };
    let mut bytes = vec![SELECT_DATABASE, database];
    let Some(version) =
        begin(&mut bytes, record, value, request.rdb_version, writer.version(), report)
    else {
        return Ok(());
    };
    writer.put_start(&mut bytes, &record.key, version);
    pieces(&mut |piece| {
        writer.put_piece(&mut bytes, &piece, version);
        out(&std::mem::take(&mut bytes))
    })?;
    writer.put_end(&mut bytes, version);
    out(&bytes)
}

/// Encodes the entries of a page.
pub(super) fn encode(
    request: &Request,
    namespace: &str,
    records: &[KeyRecord],
    report: &mut Report,
) -> Result<Vec<u8>> {
    let database = database_of(request, namespace);
    let mut out = Vec::new();
    for record in records {
        match (database, &record.versions[..]) {
            (Err(reason), _) => tally(&mut report.left_out, reason, &record.key),
            (Ok(database), [version]) => {
                if out.is_empty() {
                    out.extend([SELECT_DATABASE, database]);
                }
                put(&mut out, record, version, request.rdb_version, report)?;
            }
            (Ok(_), _) => tally(&mut report.left_out, SIBLINGS, &record.key),
        }
    }
    Ok(out)
}

fn put(
    out: &mut Vec<u8>,
    record: &KeyRecord,
    value: &Version,
    rdb_version: Option<u16>,
    report: &mut Report,
) -> Result<()> {
    let content = value::content(record.value_type, &value.value).map_err(|error| {
        let key = excerpt(&record.key);
        Error::failed(format!("cannot decode the value of the key {key}: {error:?}"))
    })?;
    let needed = snapshot::version_for(&content);
    if let Some(version) = begin(out, record, value, rdb_version, needed, report) {
        snapshot::put_entry(out, &record.key, &content, version);
    }
    Ok(())
}

/// Counts a key and writes its deadline. Returns the version for its entry, or `None` if the key is left out.
fn begin(
    out: &mut Vec<u8>,
    record: &KeyRecord,
    value: &Version,
    rdb_version: Option<u16>,
    needed: u16,
    report: &mut Report,
) -> Option<u16> {
    let rdb_version = rdb_version.unwrap_or(needed);
    match record.value_type {
        ValueType::Stream if rdb_version < needed => {
            tally(&mut report.simplified, STREAM_COUNTERS, &record.key);
        }
        _ if rdb_version < needed => {
            tally(&mut report.left_out, FIELD_DEADLINES, &record.key);
            return None;
        }
        _ if value.flags != 0 => tally(&mut report.simplified, FLAGS, &record.key),
        _ => {}
    }
    if value.expires_ms != 0 {
        out.push(EXPIRES_MS);
        out.extend(i64::try_from(value.expires_ms).unwrap_or(i64::MAX).to_le_bytes());
    }
    report.keys += 1;
    report.rdb_version = report.rdb_version.max(Some(rdb_version));
    Some(rdb_version)
}

/// Encodes the entries of function libraries.
pub(super) fn libraries(codes: &[Bytes]) -> Bytes {
    let payload = encode_libraries(codes.iter().map(|code| &code[..]));
    payload.slice(..payload.len() - PAYLOAD_END_BYTES)
}

/// Writes the header and appends the end of the file with its checksum. Returns the version.
pub(super) fn seal(
    file: &mut File,
    request: &Request,
    report: &Report,
    job: &Job,
) -> io::Result<u16> {
    let version = request.rdb_version.or(report.rdb_version).unwrap_or(RDB_VERSIONS[0].0);
    let header = match version {
        FIRST_VALKEY_VERSION.. => format!("VALKEY{version:03}"),
        _ => format!("REDIS{version:04}"),
    };
    let (mut checksum, mut buffer) = (Checksum::default(), vec![0; 1 << 20]);
    checksum.update(header.as_bytes());
    let (mut done, total) = (0, file.metadata()?.len());
    file.seek(io::SeekFrom::Start(UNFINISHED_HEADER.len() as u64))?;
    job.progress.begin("computing the checksum");
    while let read @ 1.. = file.read(&mut buffer)? {
        job.interrupt.check().map_err(io::Error::other)?;
        checksum.update(&buffer[..read]);
        done += read as u64;
        job.progress.set_position(done, total);
    }
    checksum.update(&[END]);
    file.write_all(&[END])?;
    file.write_all(&checksum.value().to_le_bytes())?;
    file.rewind()?;
    file.write_all(header.as_bytes())?;
    Ok(version)
}
