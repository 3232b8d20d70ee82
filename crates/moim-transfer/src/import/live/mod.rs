//! Imports from a running Redis or Valkey, which may be a cluster.
//!
//! Keys are always copied whole, with `DUMP`. To follow a source, the import learns only *which* keys have changed, and
//! copies those again. That is safe to repeat, unlike a command such as `INCR`, and it also covers commands that Moim
//! lacks. Whenever changes may have been missed, both sides are compared. That is also how an import resumes.
//!
//! | file | contents |
//! |---|---|
//! | `address`, `connection` | the URL, TLS, the login and the Redis protocol |
//! | `source`, `dump` | find the masters, and read their keys |
//! | `health`, `history` | notice a source whose data is old or lost |
//! | `ledger` | the keys that the import may delete |
//! | `settings` | names the settings that are not copied |
//! | `verify` | compares both sides without a change |
//! | `follow` | copies changes until the cut-over |
//! | `feed`, `replication`, `notifications` | learn which keys have changed |

mod address;
pub(crate) mod connection;
pub(crate) mod dump;
mod feed;
mod follow;
mod health;
mod history;
mod ledger;
mod notifications;
mod replication;
mod settings;
mod source;
mod verify;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use moim_api::record::{Bytes, KeyRecord};

pub use self::address::{Access, Role, Url};
use self::history::History;
pub(crate) use self::ledger::Ledger;
use self::source::{PIPELINE_KEYS_MAX, Source};
pub use self::verify::{Differing, NamedKey, Verification, verify};
use super::compare::{Comparison, Difference};
use super::entry::{Entry, Item, split_id};
use super::sorter::Sorter;
use super::state::State;
use super::writer::Writer;
use super::{Import, Report, check_exists, with_resume_remedy};
use crate::text::counted;
use crate::{Error, ErrorKind, Interrupt, Job, Result};

/// The most retries in a row. Their waits add up to half a minute, or to five minutes while the import follows.
const RETRIES_MAX: u32 = 5;
const FOLLOWING_RETRIES_MAX: u32 = 14;
const RETRY_WAIT_MAX: Duration = Duration::from_secs(30);

/// The error of a deadline that is computed from `PTTL`.
const DEADLINE_TOLERANCE_MS: u64 = 1_000;

/// The most comparisons that may find changes before the import gives up.
const COMPARISONS_MAX: u32 = 3;

/// The file with the [`History`] of the source.
const HISTORY: &str = "source.json";

/// The risks that the operator has accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Consent {
    /// The copy may be old, because clients still write to the source, or because it is a replica without a master.
    pub allows_stale: bool,
    /// Moim follows the source even if the source has restarted and lost keys.
    pub trusts_source: bool,
}

/// Copies the keys of a source. With `cut_over`, it then copies changes until that flag is raised.
pub fn import(
    import: &Import,
    access: &Access,
    consent: Consent,
    cut_over: Option<&Interrupt>,
) -> Result<Report> {
    let mut source = connect(import, access, consent)?;
    let databases = Databases::choose(import, &mut source)?;
    let state = State::open(import, &format!("{:?}", (&access.url.address, access.url.database)))?;
    if !source.is_cluster() {
        import.job.progress.note(
            "the source is a standalone Redis, so set node.plain_port_mode = \"standalone\" on Moim's servers if you \
             have not yet. Without it, clients that detect a cluster, such as JuiceFS, may not find the imported keys",
        );
    }
    let mut writer = Writer::new(import);
    writer.ledger = Some(Ledger::open(state.directory())?);
    let history = state.read(HISTORY)?.map(|saved| serde_json::from_slice(&saved)).transpose();
    let history = history.map_err(|_malformed| damaged_state())?.unwrap_or_default();
    let mut copier =
        Copier { import, consent, source, databases, writer, state, history, retries: 0 };
    copier.run(cut_over).map_err(with_resume_remedy)?;
    copier.state.remove()?;
    Ok(copier.writer.report)
}

/// Waits before another attempt. Returns the error instead if it is permanent, or if the retries are used up.
pub(crate) fn await_retry(
    job: &Job,
    error: Error,
    retries: u32,
    cut_over: Option<&Interrupt>,
) -> Result<()> {
    let is_following = cut_over.is_some_and(|flag| !flag.is_raised());
    let retries_max = if is_following { FOLLOWING_RETRIES_MAX } else { RETRIES_MAX };
    if !matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Gone) || retries >= retries_max {
        return Err(error);
    }
    job.progress.note(&format!("{error}; retrying"));
    job.interrupt.sleep(Duration::from_secs(1 << retries).min(RETRY_WAIT_MAX))
}

fn connect(import: &Import, access: &Access, consent: Consent) -> Result<Source> {
    let mut source = Source::connect(access, import).map_err(|error| {
        if error.kind() != ErrorKind::Unavailable || access.url.uses_tls {
            return error;
        }
        error.with_remedy("check the address, and use rediss:// if the server requires TLS")
    })?;
    match source.check_current() {
        Err(error) if consent.allows_stale => {
            import.job.progress.note(&format!("warning: {error}"));
        }
        Err(error) => return Err(error),
        Ok(_silence) => {}
    }
    source.allows_stale = consent.allows_stale;
    Ok(source)
}

/// Passes every key of the source to `visit`.
fn scan(
    import: &Import,
    source: &mut Source,
    databases: &Databases,
    mut visit: impl FnMut(Entry) -> Result<()>,
) -> Result<()> {
    source.check_current()?;
    let used = source.databases()?;
    let databases = databases.among(used.keys().copied());
    let keys = databases.iter().filter_map(|(number, _)| used.get(number));
    let (mut done, keys) = (0, keys.fold(0, |sum: u64, keys| sum.saturating_add(*keys)));
    for (number, namespace) in databases {
        source.scan(number, &mut |item| {
            import.job.progress.set_position(done, keys);
            done += 1;
            visit(Entry { namespace: namespace.clone(), place: None, item })
        })?;
    }
    Ok(())
}

/// Adds every key of the source to a comparison.
fn read_source(
    import: &Import,
    source: &mut Source,
    databases: &Databases,
    comparison: &mut Comparison<'_>,
) -> Result<()> {
    import.job.progress.begin("comparing, reading the source");
    comparison.tolerance_ms = if source.has_exact_deadlines { 0 } else { DEADLINE_TOLERANCE_MS };
    scan(import, source, databases, |entry| {
        import.job.advance(1, entry.item.source_bytes() as u64)?;
        comparison.add_source(&entry.namespace, &entry.item)
    })
}

/// Which databases are imported, and into which namespaces.
#[derive(Clone, Debug)]
enum Databases {
    /// Each goes to the namespace with its number.
    All,
    One(u32, String),
}

impl Databases {
    /// Also checks the namespaces, and warns of the settings that they lack.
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
        let names: Vec<_> = databases.among(used).into_iter().map(|(_, name)| name).collect();
        names.iter().try_for_each(|name| check_exists(name, &existing))?;
        settings::report(import, &source.access, &names);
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
    consent: Consent,
    source: Source,
    databases: Databases,
    writer: Writer,
    state: State,
    /// The servers whose data the cluster has.
    history: History,
    /// The number of retries since the import last caught up with the source.
    retries: u32,
}

impl Copier<'_> {
    /// Runs the import, and starts it again after a temporary failure.
    fn run(&mut self, cut_over: Option<&Interrupt>) -> Result<()> {
        let mut result = self.attempt(cut_over);
        while let Err(error) = result {
            self.writer.abandon();
            await_retry(&self.import.job, error, self.retries, cut_over)?;
            self.retries += 1;
            result = self.source.reconnect().and_then(|()| self.attempt(cut_over));
        }
        Ok(())
    }

    fn attempt(&mut self, cut_over: Option<&Interrupt>) -> Result<()> {
        if let Some(cut_over) = cut_over {
            return self.follow(cut_over);
        }
        let began = Instant::now();
        self.copy_all()?;
        self.source.await_master(began, &self.import.job.interrupt)?;
        // A scan can miss a key that is renamed meanwhile.
        self.compare_until_equal(
            "stop the source's writers and run the same command again, or use --follow",
        )
    }

    /// Compares both sides, copies the differences, and returns their number.
    fn copy_differences(&mut self) -> Result<u64> {
        let before = self.writer.report.changes;
        self.compare()?;
        self.source.check_current()?;
        Ok(self.writer.report.changes - before)
    }

    /// Compares both sides and copies the differences, until a comparison finds none.
    fn compare_until_equal(&mut self, remedy: &str) -> Result<()> {
        let mut changes = 0;
        for _ in 0..if self.consent.allows_stale { 1 } else { COMPARISONS_MAX } {
            changes = self.copy_differences()?;
            if changes == 0 {
                return Ok(());
            }
        }
        let keys = counted(changes, "key");
        self.fail_as_stale(&format!("the last comparison still found {keys} changed"), remedy)
    }

    /// Fails because clients still write to the source, unless the operator has accepted that.
    fn fail_as_stale(&self, evidence: &str, remedy: &str) -> Result<()> {
        let why = format!("{evidence}, so Moim may lack the source's latest writes");
        if self.consent.allows_stale {
            self.import.job.progress.note(&format!("warning: {why}"));
            return Ok(());
        }
        Err(Error::failed(format!("{why}; {remedy}. --allow-stale accepts an old copy")))
    }

    /// Also compares the clocks.
    fn read_history(&mut self) -> Result<History> {
        self.import.target.renew_time()?;
        self.source.history()
    }

    fn save_history(&mut self, history: History) -> Result<()> {
        let saved = serde_json::to_vec(&history).expect("a history has only text and numbers");
        self.history = history;
        self.state.write(HISTORY, &saved)
    }

    fn ledger(&mut self) -> &mut Ledger {
        self.writer.ledger.as_mut().expect("an import from a server has a ledger")
    }

    /// Copies all keys and libraries. If an earlier attempt has written keys, it copies only those that differ.
    fn copy_all(&mut self) -> Result<()> {
        if self.ledger().is_empty() {
            let history = self.read_history()?;
            self.save_history(history)?;
            self.import.job.progress.begin("copying");
            scan(self.import, &mut self.source, &self.databases, |entry| match &entry.item {
                Item::Record(record) if record.versions.is_empty() => Ok(()),
                _ => self.writer.push(entry),
            })?;
            self.writer.flush()?;
        } else {
            self.import.job.progress.note("resuming: only the keys that differ are copied");
            self.compare()?;
        }
        self.writer.is_updating = true;

        self.copy_libraries()
    }

    /// Compares every key, and copies those that differ.
    fn compare(&mut self) -> Result<()> {
        let Import { job, target, state_directory, .. } = self.import;
        let mut comparison = Comparison::new(self.import);
        comparison.shortening = target.shortening_namespaces()?;
        read_source(self.import, &mut self.source, &self.databases, &mut comparison)?;
        let history = self.read_history()?;
        job.progress.begin("comparing, reading Moim");
        let mut namespaces = BTreeSet::new();
        self.ledger().compact(|id| {
            namespaces.insert(split_id(id).ok_or_else(damaged_state)?.0.to_owned());
            comparison.add_ledger(id)
        })?;
        namespaces.iter().try_for_each(|namespace| comparison.add_cluster(namespace))?;
        let [mut differing, mut expiring] = [(); 2].map(|()| Sorter::new(state_directory));
        let (mut source_keys, mut overwritten) = (0, 0);
        comparison.finish(|finding| {
            source_keys += u64::from(finding.is_in_source);
            match (finding.difference, finding.is_in_ledger) {
                // Keys that other clients have written stay.
                (_, false) if !finding.is_in_source => Ok(()),
                // Neither side shows the key, but a killed import may have left a part of it in Moim.
                (None, true) if !finding.is_in_source => expiring.push(finding.id.to_vec()),
                (None, true) => Ok(()),
                (Some(Difference::ExpiredField), _) => expiring.push(finding.id.to_vec()),
                (
                    Some(Difference::OnlyInCluster | Difference::Value | Difference::Deadline),
                    true,
                ) => {
                    overwritten += 1;
                    differing.push(finding.id.to_vec())
                }
                // A key that is equal by chance is written too, so that the ledger learns of it.
                _ => differing.push(finding.id.to_vec()),
            }
        })?;
        if overwritten > 0 && !history.continues(&self.history) && !self.consent.trusts_source {
            return Err(Error::failed(format!(
                "the source has restarted or was replaced, and may have lost data. To follow it, the import would \
                 delete or overwrite {} in Moim, so it has stopped. If the source is right, run the same command \
                 with --trust-source",
                counted(overwritten, "key")
            )));
        }
        job.progress.begin("copying the differences");
        self.writer.report.clear_omitted_keys();
        self.copy_keys(differing)?;
        // Expiry does not count as a change of the source.
        let changes = self.writer.report.changes;
        self.copy_keys(expiring)?;
        let report = &mut self.writer.report;
        (report.changes, report.keys) =
            (changes, source_keys.saturating_sub(report.omitted_keys()));
        self.save_history(history)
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
                Item::Record(KeyRecord::deletion(key))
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
