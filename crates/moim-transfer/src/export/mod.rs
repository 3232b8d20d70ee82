//! Exports keys as JSON Lines, CSV, RDB or Parquet, or to a running Redis.
//!
//! An export reads a cut, as a backup does, and encodes one page at a time. It writes them into a partial file that a
//! later run can continue. The file gets its final name only when it is complete.
//!
//! | file | contents |
//! |---|---|
//! | `output` | the partial file and its checkpoints, or standard output |
//! | `rdb` | the entries, the version and the checksum of a Redis snapshot |
//! | `parquet` | converting the collected rows to Parquet |
//! | `remainder` | names the libraries, users and settings that an export does not carry |
//! | [`live`] | a running Redis or Valkey |

pub mod live;
mod output;
#[cfg(feature = "full")]
mod parquet;
mod rdb;
mod remainder;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use moim_api::client::PageRequest;
use moim_api::document::Fingerprint;
use moim_api::record::{Bytes, Cursor, KeyRecord};
use serde::{Deserialize, Serialize};

use self::output::Output;
pub use self::rdb::{DATABASES, RDB_VERSIONS, readers_of_rdb};
use crate::backup::Database as _;
pub use crate::moment::Consent;
use crate::moment::read_at_one_moment;
use crate::pieces::{self, Visit};
use crate::rows::{CSV_HEADER, Row, excerpt, large};
use crate::{Cluster, Error, Job, Result};

/// A value of Parquet must fit into one page. The size of a page with its header is an `i32`.
const PARQUET_VALUE_BYTES_MAX: u64 = (1 << 31) - 64;

/// The format of an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Format {
    /// One JSON object on each line.
    #[default]
    JsonLines,
    /// Comma-separated values.
    Csv,
    /// A snapshot that Redis and Valkey load.
    Rdb,
    /// Apache Parquet.
    Parquet,
}

impl Format {
    /// The format with this name, which is also the extension of its files.
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "jsonl" | "ndjson" => Some(Self::JsonLines),
            "csv" => Some(Self::Csv),
            "rdb" => Some(Self::Rdb),
            "parquet" => Some(Self::Parquet),
            _ => None,
        }
    }

    /// The format that a file's extension names.
    pub fn of_path(path: &Path) -> Option<Self> {
        Self::named(path.extension()?.to_str()?)
    }

    /// Whether the format is text that can be written line by line.
    pub fn is_text(self) -> bool {
        matches!(self, Self::JsonLines | Self::Csv)
    }
}

/// The options of an export. An interrupted export continues only with the same request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The format.
    pub format: Format,
    /// The namespace, or `None` for all.
    pub namespace: Option<String>,
    /// Only keys that start with these bytes are exported.
    pub prefix: Vec<u8>,
    /// The version of an RDB file, or `None` for the lowest one that holds the data.
    pub rdb_version: Option<u16>,
    /// The databases of an RDB file that the operator has chosen for namespaces.
    #[serde(default)]
    pub databases: BTreeMap<String, u8>,
}

/// The result of an export, including the runs that it has continued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The keys that were exported.
    pub keys: u64,
    /// The keys that were left out because the format cannot hold them, by reason.
    pub left_out: BTreeMap<String, Tally>,
    /// The keys that were exported without some of their metadata, by reason.
    pub simplified: BTreeMap<String, Tally>,
    /// Whether too few nodes answered for some page, so that acknowledged writes may be missing.
    pub incomplete: bool,
    /// The version of an RDB file.
    pub rdb_version: Option<u16>,
    /// The function libraries that were exported.
    #[serde(default)]
    pub libraries: u64,
    /// The changes that were copied to a server after its first copy.
    #[serde(default)]
    pub changes: u64,
    /// Describes the function libraries, users and settings that the export does not carry.
    #[serde(default)]
    pub stays_behind: Vec<String>,
}

impl Report {
    /// One line for each item that stays behind.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.stays_behind.iter().map(|item| format!("warning: the export does not carry {item}"))
    }
}

/// The keys that one reason applies to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// Their number.
    pub count: u64,
    /// The first of them, in quotes, escaped and shortened for a terminal.
    pub example: String,
}

/// Counts a key under a reason.
fn tally(tallies: &mut BTreeMap<String, Tally>, reason: &str, key: &[u8]) {
    let first = || Tally { count: 0, example: excerpt(key) };
    tallies.entry(reason.to_owned()).or_insert_with(first).count += 1;
}

/// How far an export has come. It describes the output up to the end of a page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    cluster: Option<String>,
    request: Request,
    /// The namespaces that are not finished, in order.
    namespaces: Vec<String>,
    /// The partition and the hash of the next page in the first of them.
    cursor: (u16, u32),
    report: Report,
    /// The fingerprints that describe the rows, if there are any.
    #[serde(default)]
    fingerprints: Option<BTreeMap<String, String>>,
}

/// Exports keys to a file, or to standard output.
pub fn export(
    cluster: &Cluster,
    job: &Job,
    request: &Request,
    to: Option<&Path>,
    consent: Consent,
) -> Result<Report> {
    if request.format == Format::Parquet && !cfg!(feature = "full") {
        return Err(Error::usage(
            "this build of moim cannot write Parquet; build it with `cargo build --release -p moim`, or export JSON Lines",
        ));
    }
    let is_file = to.is_some_and(|path| path.is_file() || !path.exists());
    let only = request.namespace.as_deref();
    let output = read_at_one_moment(cluster, only, (consent, is_file), job, |cut_ms| {
        write(cluster, job, request, to, (consent, cut_ms.is_some()))
    })?;
    output.finish(job)
}

/// Writes all keys and libraries, or continues an earlier run.
fn write(
    cluster: &Cluster,
    job: &Job,
    request: &Request,
    to: Option<&Path>,
    (consent, has_cut): (Consent, bool),
) -> Result<Output> {
    let namespaces = if let Some(name) = &request.namespace {
        vec![name.clone()]
    } else {
        let all = cluster.retry(moim_api::client::Client::namespaces)?;
        all.into_iter().map(|policy| policy.name).collect()
    };
    let (id, request) = (cluster.status().cluster.clone(), request.clone());
    // A wrong namespace is reported before a file is created.
    let values = survey(cluster, &namespaces)?;
    rdb::check_databases(&request, &values)?;
    let (libraries, stays_behind) = remainder::read(cluster, &values)?;
    let known = |(name, it): (&String, &Fingerprint)| Some((name.clone(), it.fingerprint.clone()?));
    let fingerprints = values.iter().map(known).collect::<Option<_>>().filter(|_| has_cut);
    let start = Position { cluster: id, request, namespaces, fingerprints, ..Position::default() };
    let mut output = Output::open(to.map(Path::to_owned), start, consent, job)?;
    copy(cluster, job, &mut output, &values, consent.allows_incomplete)
        // A restore may have begun before the cut.
        .and_then(|()| values.keys().try_for_each(|name| reject_restore(cluster, name)))
        .map_err(|error| output.suspend(error))?;
    append_libraries(&mut output, &libraries, stays_behind)?;
    Ok(output)
}

/// Ends an RDB file with the function libraries. If the format has none, they stay behind too.
fn append_libraries(output: &mut Output, codes: &[Bytes], stays_behind: Vec<String>) -> Result<()> {
    let mut end = output.position().clone();
    let Position { request, report, .. } = &mut end;
    (report.libraries, report.stays_behind) = (0, stays_behind);
    let fits = request.format == Format::Rdb
        && request.rdb_version.is_none_or(|version| version >= rdb::LIBRARIES_VERSION);
    if !fits || codes.is_empty() {
        let why = "export an RDB file of version 10 or later, or export to a server";
        report.stays_behind.extend(codes.iter().map(|code| remainder::library(code, why)));
        return output.append(b"", end);
    }
    report.libraries = codes.len() as u64;
    report.rdb_version = report.rdb_version.max(Some(rdb::LIBRARIES_VERSION));
    output.append(b"", end)?;
    // The libraries follow the last checkpoint, so a later run does not write them twice.
    output.append_part(&rdb::libraries(codes))
}

/// The fingerprint and the number of values of each namespace. Fails for a namespace that is being restored.
fn survey(cluster: &Cluster, namespaces: &[String]) -> Result<BTreeMap<String, Fingerprint>> {
    let mut prefetched = cluster.prefetch_fingerprints(namespaces);
    let count = |name: &String| {
        reject_restore(cluster, name)?;
        let found = prefetched.remove(name).map_or_else(|| cluster.fingerprint(name, None), Ok)?;
        Ok((name.clone(), found))
    };
    namespaces.iter().map(count).collect()
}

fn reject_restore(cluster: &Cluster, name: &str) -> Result<()> {
    let Some(backup) = cluster.restore_mark(name)?.backup else { return Ok(()) };
    Err(Error::failed(format!(
        "backup {backup} is being restored into namespace '{name}'; export it when the restore has finished"
    )))
}

/// Reads and writes the pages that are left.
fn copy(
    cluster: &Cluster,
    job: &Job,
    output: &mut Output,
    values: &BTreeMap<String, Fingerprint>,
    allow_incomplete: bool,
) -> Result<()> {
    job.progress.begin("exporting");
    let partitions = u64::from(cluster.status().partitions.unwrap_or(1));
    let total: u64 = values.values().map(|it| it.values).sum();
    while let Some(namespace) = output.position().namespaces.first().cloned()
        && !output.has_lost_reader()
    {
        let mut next = output.position().clone();
        let (partition, hash) = next.cursor;
        let of = |name: &String| values.get(name).map_or(0, |it| it.values);
        let passed = of(&namespace) * u64::from(partition) / partitions;
        let left = next.namespaces.iter().map(of).sum::<u64>() - passed;
        job.progress.set_position(total.saturating_sub(left), total);

        let (from, prefix) = (Cursor { partition, hash }, &next.request.prefix);
        let request = PageRequest {
            from,
            prefix,
            allow_incomplete,
            accepts_parts: true,
            ..PageRequest::default()
        };
        let page = if values.get(&namespace).is_some_and(Fingerprint::is_empty) {
            moim_api::client::Page::default()
        } else {
            cluster.read_page(&namespace, &request)?
        };
        let (large, whole): (Vec<_>, Vec<_>) =
            page.records.iter().cloned().partition(|it| it.part.is_some());
        for first in &large {
            copy_parts(cluster, job, &namespace, first, &mut next, output)?;
        }
        let encoded = encode(&next.request, &namespace, &whole, &mut next.report)?;
        next.report.incomplete |= page.is_incomplete;
        next.cursor = page.next.map_or((0, 0), |cursor| (cursor.partition, cursor.hash));
        if page.next.is_none() {
            next.namespaces.remove(0);
        }
        output.append(&encoded, next)?;
        let bytes: usize = page.records.iter().map(KeyRecord::bytes).sum();
        job.advance(page.records.len() as u64, bytes as u64)?;
    }
    Ok(())
}

/// Exports a key of which the page has only the first part. It reads the other parts twice, and holds one at a time.
fn copy_parts(
    cluster: &Cluster,
    job: &Job,
    namespace: &str,
    first: &KeyRecord,
    Position { request, report, .. }: &mut Position,
    output: &mut Output,
) -> Result<()> {
    let read_part = |part| {
        let record = cluster.retry(|client| client.read_part(namespace, part))?;
        job.advance(0, record.bytes() as u64).map(|()| record)
    };
    let now_ms = crate::now_ms();
    let pieces = |visit: Visit<'_>| pieces::for_each(first, &read_part, now_ms, visit);
    let out = &mut |bytes: &[u8]| output.append_part(bytes);
    if request.format == Format::Rdb {
        return rdb::write_large(request, namespace, first, &pieces, report, out);
    }
    let is_csv = request.format == Format::Csv;
    let check = |bytes| check_length(request.format, &first.key, bytes);
    report.keys += u64::from(large::write((namespace, first), &pieces, is_csv, check, out)?);
    Ok(())
}

/// Fails if the format cannot hold a value whose text has this many bytes.
fn check_length(format: Format, key: &[u8], bytes: u64) -> Result<()> {
    if format != Format::Parquet || bytes <= PARQUET_VALUE_BYTES_MAX {
        return Ok(());
    }
    Err(Error::failed(format!(
        "the key {} has more than 2 GiB of JSON, which is the limit of one value in Parquet. Export it as JSON Lines, CSV \
         or RDB, and choose a --prefix without it for Parquet. Or make the key smaller",
        excerpt(key)
    )))
}

/// The bytes with which a partial file begins.
fn header(format: Format) -> &'static [u8] {
    match format {
        Format::JsonLines | Format::Parquet => b"",
        Format::Csv => CSV_HEADER.as_bytes(),
        Format::Rdb => rdb::UNFINISHED_HEADER,
    }
}

/// Encodes a page. The rows of a Parquet file are first collected as JSON Lines.
fn encode(
    request: &Request,
    namespace: &str,
    records: &[KeyRecord],
    report: &mut Report,
) -> Result<Vec<u8>> {
    if request.format == Format::Rdb {
        return rdb::encode(request, namespace, records, report);
    }
    let write = if request.format == Format::Csv { Row::write_csv } else { Row::write_json };
    let mut out = Vec::new();
    for record in records {
        for row in Row::of(namespace, record)? {
            write(&row, &mut out);
        }
        report.keys += 1;
    }
    Ok(out)
}
