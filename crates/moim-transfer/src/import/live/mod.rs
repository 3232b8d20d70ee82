//! Imports from a running Redis or Valkey, which may be a cluster.
//!
//! Keys are always copied whole, with `DUMP`. To follow a source, the import learns only *which* keys have changed, and
//! copies those again. That is safe to repeat, unlike a command such as `INCR`, and it also covers commands that Moim
//! lacks. Whenever changes may have been missed, both sides are compared. That is also how an import resumes.
//!
//! | file | contents |
//! |---|---|
//! | `address`, `connection` | the URL, TLS, the login and the Redis protocol |
//! | `source` | finds the masters, and reads their keys |
//! | `compare`, `ledger` | find the keys that differ, and those that the import may delete |
//! | `follow` | copies changes until the cut-over |
//! | `feed`, `replication`, `notifications` | learn which keys have changed |

mod address;
mod compare;
mod connection;
mod feed;
mod follow;
mod ledger;
mod notifications;
mod replication;
mod source;

use std::collections::BTreeSet;
use std::time::Duration;

use moim_api::record::{Bytes, Cursor, Record};

pub use self::address::{Access, Url};
use self::compare::Comparison;
pub(super) use self::ledger::Ledger;
use self::source::{PIPELINE_KEYS_MAX, Source};
use super::entry::{Entry, Item, split_id};
use super::sorter::Sorter;
use super::state::State;
use super::writer::Writer;
use super::{Import, Report, check_exists};
use crate::text::counted;
use crate::{Error, ErrorKind, Interrupt, Result};

/// The most retries in a row. Their waits add up to half a minute, or to five minutes while the import follows.
const RETRIES_MAX: u32 = 5;
const FOLLOWING_RETRIES_MAX: u32 = 14;
const RETRY_WAIT_MAX: Duration = Duration::from_secs(30);

/// The error of a deadline that is computed from `PTTL`.
const DEADLINE_TOLERANCE_MS: u64 = 1_000;

/// Copies the keys of a source. With `cut_over`, it then copies changes until that flag is raised.
pub fn import(import: &Import, access: &Access, cut_over: Option<&Interrupt>) -> Result<Report> {
    let mut source = Source::connect(access, &import.job.interrupt).map_err(|error| {
        if error.kind() != ErrorKind::Unavailable || access.url.uses_tls {
            return error;
        }
        error.with_remedy("check the address, and use rediss:// if the server requires TLS")
    })?;
    let databases = Databases::choose(import, &mut source)?;
    let state = State::open(import, &format!("{:?}", (&access.url.address, access.url.database)))?;
    let mut writer = Writer::new(import);
    writer.ledger = Some(Ledger::open(state.directory())?);
    let mut copier = Copier { import, source, databases, writer, retries: 0 };
    copier
        .run(cut_over)
        .map_err(|error| error.with_remedy("run the same command again to resume"))?;
    state.remove()?;
    Ok(copier.writer.report)
}

/// Which databases are imported, and into which namespaces.
#[derive(Clone, Debug)]
enum Databases {
    /// Each goes to the namespace with its number.
    All,
    One(u32, String),
}

impl Databases {
    fn choose(import: &Import, source: &mut Source) -> Result<Self> {
        let used: Vec<u32> = source.databases()?.into_keys().collect();
        let databases = match (source.access.url.database, import.namespace.clone(), &used[..]) {
            (None, None, _) => Self::All,
            (Some(number), namespace, _) => {
                Self::One(number, namespace.unwrap_or_else(|| number.to_string()))
            }
            (None, Some(namespace), [] | [_]) => {
                let number = used.first().copied().unwrap_or(0);
                import.job.progress.note(&format!("importing only the database {number}"));
                Self::One(number, namespace)
            }
            (None, Some(_), _) => {
                return Err(Error::usage(format!(
                    "-n would mix the databases {used:?}; add /DB to the address to choose one, or omit -n"
                )));
            }
        };
        let existing = import.target.namespaces()?;
        databases.among(used).iter().try_for_each(|(_, name)| check_exists(name, &existing))?;
        Ok(databases)
    }

    /// The databases to read, given those that have keys, each with its namespace.
    fn among(&self, used: impl IntoIterator<Item = u32>) -> BTreeSet<(u32, String)> {
        match self {
            Self::All => used.into_iter().chain([0]).map(|it| (it, it.to_string())).collect(),
            Self::One(number, namespace) => [(*number, namespace.clone())].into(),
        }
    }

    fn namespace(&self, database: u32) -> Option<String> {
        match self {
            Self::All => Some(database.to_string()),
            Self::One(number, namespace) => (*number == database).then(|| namespace.clone()),
        }
    }

    fn database(&self, namespace: &str) -> Result<u32> {
        match self {
            Self::All => namespace.parse().map_err(|_invalid| damaged_state()),
            Self::One(number, _) => Ok(*number),
        }
    }
}

fn damaged_state() -> Error {
    Error::failed("the saved progress of this import is damaged; discard it with --restart")
}

struct Copier<'a> {
    import: &'a Import,
    source: Source,
    databases: Databases,
    writer: Writer,
    /// The number of retries since the import last caught up with the source.
    retries: u32,
}

impl Copier<'_> {
    /// Runs the import, and starts it again after a failure that may pass.
    fn run(&mut self, cut_over: Option<&Interrupt>) -> Result<()> {
        let job = &self.import.job;
        let mut result = self.attempt(cut_over);
        while let Err(error) = result {
            self.writer.abandon();
            let is_following = cut_over.is_some_and(|flag| !flag.is_raised());
            let retries_max = if is_following { FOLLOWING_RETRIES_MAX } else { RETRIES_MAX };
            if error.kind() != ErrorKind::Unavailable || self.retries >= retries_max {
                return Err(error);
            }
            job.progress.note(&format!("{error}; retrying"));
            job.interrupt.sleep(Duration::from_secs(1 << self.retries).min(RETRY_WAIT_MAX))?;
            self.retries += 1;
            result = self.source.reconnect().and_then(|()| self.attempt(cut_over));
        }
        Ok(())
    }

    fn attempt(&mut self, cut_over: Option<&Interrupt>) -> Result<()> {
        if let Some(cut_over) = cut_over {
            return self.follow(cut_over);
        }
        self.copy_all()?;
        self.compare()?;
        if self.writer.report.changes > 0 {
            self.import.job.progress.note(&format!(
                "warning: {} changed during the import, so the source may still be written to; \
                 --follow copies all changes until the cut-over",
                counted(self.writer.report.changes, "key")
            ));
        }
        Ok(())
    }

    fn ledger(&mut self) -> &mut Ledger {
        self.writer.ledger.as_mut().expect("an import from a server has a ledger")
    }

    /// Copies all keys and libraries. If an earlier attempt has written keys, it copies only those that differ.
    fn copy_all(&mut self) -> Result<()> {
        if self.ledger().is_empty() {
            let databases = self.begin_scan("copying")?;
            self.scan(&databases, |writer, entry| match &entry.item {
                Item::Record(record) if record.versions.is_empty() => Ok(()),
                _ => writer.push(entry),
            })?;
            self.writer.flush()?;
        } else {
            self.import.job.progress.note("resuming: only the keys that differ are copied");
            self.compare()?;
        }
        self.writer.is_updating = true;

        self.copy_libraries()
    }

    /// Begins a stage that reads the whole source. Returns the databases, and the number of their keys.
    fn begin_scan(&mut self, stage: &str) -> Result<(BTreeSet<(u32, String)>, u64)> {
        self.import.job.progress.begin(stage);
        let used = self.source.databases()?;
        let databases = self.databases.among(used.keys().copied());
        let keys = databases.iter().filter_map(|(number, _)| used.get(number));
        let keys = keys.fold(0, |sum: u64, keys| sum.saturating_add(*keys));
        Ok((databases, keys))
    }

    fn scan(
        &mut self,
        (databases, keys): &(BTreeSet<(u32, String)>, u64),
        mut visit: impl FnMut(&mut Writer, Entry) -> Result<()>,
    ) -> Result<()> {
        let mut done = 0;
        for (number, namespace) in databases {
            self.source.scan(*number, &mut |item| {
                self.import.job.progress.set_position(done, *keys);
                done += 1;
                visit(&mut self.writer, Entry { namespace: namespace.clone(), place: None, item })
            })?;
        }
        Ok(())
    }

    /// Compares every key, and copies those that differ.
    fn compare(&mut self) -> Result<()> {
        let Import { job, target, state_directory, .. } = self.import;
        let tolerance_ms = if self.source.has_exact_deadlines { 0 } else { DEADLINE_TOLERANCE_MS };
        let mut comparison = Comparison::new(state_directory, tolerance_ms);
        let databases = self.begin_scan("comparing, reading the source")?;
        self.scan(&databases, |_, entry| {
            job.advance(1, entry.item.bytes() as u64)?;
            comparison.add_source(&entry.namespace, &entry.item)
        })?;
        job.progress.begin("comparing, reading Moim");
        let mut namespaces = BTreeSet::new();
        self.ledger().compact(|id| {
            namespaces.insert(split_id(id).ok_or_else(damaged_state)?.0.to_owned());
            comparison.add_ledger(id)
        })?;
        for namespace in &namespaces {
            let mut next = Some(Cursor::default());
            while let Some(cursor) = next {
                let records;
                (records, next) = target.read(namespace, cursor)?;
                records.iter().try_for_each(|record| comparison.add_cluster(namespace, record))?;
                job.advance(
                    records.len() as u64,
                    records.iter().map(|it| it.bytes() as u64).sum(),
                )?;
            }
        }
        let mut differing = Sorter::new(state_directory);
        let source_keys = comparison.finish(&mut differing)?;
        job.progress.begin("copying the differences");
        self.writer.report.clear_omitted_keys();
        self.copy_keys(differing)?;
        let report = &mut self.writer.report;
        report.keys = source_keys.saturating_sub(report.omitted_keys());
        Ok(())
    }

    /// Copies the keys with these ids, and deletes those that the source does not have.
    fn copy_keys(&mut self, ids: Sorter) -> Result<()> {
        let (mut namespace, mut keys) = (String::new(), Vec::new());
        ids.drain(|id| {
            let (next_namespace, key, _) = split_id(id).ok_or_else(damaged_state)?;
            if next_namespace != namespace || keys.len() >= PIPELINE_KEYS_MAX {
                self.copy_some(&namespace, &std::mem::take(&mut keys))?;
                next_namespace.clone_into(&mut namespace);
            }
            keys.push(Bytes::copy_from_slice(key));
            Ok(())
        })?;
        self.copy_some(&namespace, &keys)?;
        self.writer.flush()
    }

    fn copy_some(&mut self, namespace: &str, keys: &[Bytes]) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        self.source.fetch(self.databases.database(namespace)?, keys, &mut |item| {
            let item = if let Item::Expired(key) = item {
                Item::Record(Record::deletion(key))
            } else {
                item
            };
            self.writer.push(Entry { namespace: namespace.to_owned(), place: None, item })
        })
    }

    fn copy_libraries(&mut self) -> Result<()> {
        let codes = self.source.libraries()?.unwrap_or_else(|error| {
            let warning = format!("warning: function libraries are not imported: {error}");
            self.import.job.progress.note(&warning);
            BTreeSet::new()
        });
        self.writer.report.libraries = 0;
        for code in codes {
            let item = Item::Library(code);
            self.writer.push(Entry { namespace: String::new(), place: None, item })?;
        }
        self.writer.flush()
    }
}
