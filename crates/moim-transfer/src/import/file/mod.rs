//! Imports an RDB, JSON Lines or CSV file.
//!
//! The file is read twice. The first pass checks all of it, so that a damaged or ambiguous file changes nothing. The
//! second pass writes, and saves its position as it goes. A pipe is first copied to a temporary file. Before an import
//! resumes, it checks that the cluster still has the keys that it would skip.
//!
//! | file | contents |
//! |---|---|
//! | `input` | opens the file, and recognises its format |
//! | `rdb` | the snapshots of Redis and Valkey |
//! | `lines` | decodes text |
//! | `csv`, `json_lines` | split the text into rows of named cells |
//! | `layout` | makes keys of those rows |
//! | `long_value` | a value whose text does not fit into memory |

mod csv;
mod input;
mod json_lines;
mod layout;
mod lines;
mod long_value;
pub(super) mod rdb;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use self::input::Input;
use super::compare::{Comparison, Difference};
use super::entry::{Entry, Item, Place, id, split_id};
use super::sorter::Sorter;
use super::state::State;
use super::writer::Writer;
use super::{Import, Report, check_exists, with_resume_remedy};
use crate::rows::excerpt;
use crate::text::counted;
use crate::{Error, ErrorKind, Result};

/// The file with the number of entries that are done, and their report.
const CHECKPOINT: &str = "checkpoint.json";
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A snapshot of Redis or Valkey.
    Rdb,
    /// One JSON object on each line.
    JsonLines,
    /// A table with a header.
    Csv,
}

/// How to read a file. Each `None` is detected from the file.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The format.
    pub format: Option<Format>,
    /// The name of the text's encoding. Without it, the text must be UTF-8 or UTF-16.
    pub encoding: Option<String>,
    /// The separator of a CSV file.
    pub separator: Option<char>,
    /// The line of a CSV file's header.
    pub header_line: Option<u64>,
    /// The only database or namespace of the file to import.
    pub only: Option<String>,
    /// How to make keys of an ordinary table. Without it, the file has the columns of an export.
    pub table: Option<Table>,
}

/// How the rows of an ordinary table become keys.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// The columns whose cells, joined by colons, are the key.
    pub key_columns: Vec<String>,
    /// The text before each key.
    pub key_prefix: String,
    /// The value of each key.
    pub value: TableValue,
}

/// The value that a table's row becomes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TableValue {
    /// A hash with one field for each column.
    #[default]
    Hash,
    /// A string with a JSON object.
    Json,
    /// A string with the cell of this column.
    Column(String),
}

/// The entries of a file. They are the same in each pass, except that keys expire.
trait Entries {
    fn next(&mut self) -> Result<Option<Entry>>;

    /// The warnings about the part of the file that has been read.
    fn warnings(&self) -> Vec<String>;
}

/// Imports a file, or the standard input if there is no path.
pub fn import(import: &Import, path: Option<PathBuf>, options: &Options) -> Result<Report> {
    let input = Input::open(import, path, options)?;
    let identity = format!("{:032x} {options:?}", input.hash(&import.job)?);
    let pass = Pass { import, input: &input, options };
    pass.check().map_err(|error| error.with_remedy("nothing was imported"))?;
    let state = State::open(import, &identity)?;
    let mut writer = Writer::new(import);
    if let Some(saved) = state.read(CHECKPOINT)? {
        let (done, report): (u64, Report) = serde_json::from_slice(&saved).unwrap_or_default();
        let note = match pass.count_lost(done, &report) {
            Ok(0) => {
                let keys = counted(report.keys, "key");
                (writer.done, writer.report) = (done, report);
                format!("resuming after {keys}; --restart would begin again")
            }
            Ok(lost) => format!(
                "beginning again, because {} changed in Moim",
                counted(lost, "imported key")
            ),
            // The user may have the right to write keys, but not to read them.
            Err(error) if error.kind() == ErrorKind::Failed => {
                format!("beginning again, because the imported keys cannot be checked: {error}")
            }
            Err(error) => return Err(error),
        };
        import.job.progress.note(&note);
    }
    if let Err(error) = pass.write(&mut writer, &state) {
        writer.abandon();
        save(&state, &writer)?;
        return Err(with_resume_remedy(error));
    }
    state.remove()?;
    input.check_unchanged()?;
    Ok(writer.report)
}

fn save(state: &State, writer: &Writer) -> Result<()> {
    let checkpoint = serde_json::to_vec(&(writer.done, &writer.report));
    state.write(CHECKPOINT, &checkpoint.expect("the keys of a report's maps are text or numbers"))
}

struct Pass<'a> {
    import: &'a Import,
    input: &'a Input,
    options: &'a Options,
}

impl Pass<'_> {
    /// Reads the whole file, and checks that its namespaces exist and that no key occurs twice.
    fn check(&self) -> Result<()> {
        let job = &self.import.job;
        job.progress.begin("checking");
        let existing = self.import.target.namespaces()?;
        let mut keys = Sorter::new(&self.import.state_directory);
        let mut place_like: fn(u64) -> Place = Place::Line;
        let warnings = self.each_entry(|entry| {
            let (Some(key), Some(place)) = (entry.item.key(), entry.place) else { return Ok(()) };
            check_exists(&entry.namespace, &existing).map_err(|it| self.at(place, it))?;
            let (Place::Line(number) | Place::Offset(number)) = place;
            if let Place::Offset(_) = place {
                place_like = Place::Offset;
            }
            let mut item = id(&entry.namespace, key);
            item.extend(number.to_be_bytes());
            job.progress.add(1, entry.item.source_bytes() as u64);
            job.interrupt.check().and_then(|()| keys.push(item))
        })?;
        self.check_distinct(keys, place_like)?;
        for warning in warnings {
            job.progress.note(&format!("warning: {}: {warning}", self.input.name));
        }
        Ok(())
    }

    /// Each item of `keys` is an id and the number of its place.
    fn check_distinct(&self, keys: Sorter, place: fn(u64) -> Place) -> Result<()> {
        let (mut previous, mut first, mut repeats) = ((Vec::new(), 0), None, 0_u64);
        keys.drain(|item| {
            let (id, number) = item.split_last_chunk().expect("an item ends with a number");
            let number = u64::from_be_bytes(*number);
            if id != previous.0 {
                previous = (id.to_vec(), number);
                return self.import.job.interrupt.check();
            }
            repeats += 1;
            if first.as_ref().is_none_or(|(earliest, _)| number < *earliest) {
                first = Some((number, previous.clone()));
            }
            Ok(())
        })?;
        let Some((number, (id, original))) = first else { return Ok(()) };
        let key = excerpt(split_id(&id).expect("the item began with an id").1);
        let remedy = match self.options.table {
            Some(_) => "remove the duplicates, or name more columns with --key-column",
            None => {
                "remove the duplicates (siblings must be adjacent rows that have \"written_ms\")"
            }
        };
        let error = Error::failed(format!(
            "the key {key} is also at {}, and the file has {} in all",
            place(original),
            counted(repeats, "duplicate")
        ));
        Err(self.at(place(number), error.with_remedy(remedy)))
    }

    /// Counts the keys among the first `done` entries that the cluster no longer has as the file has them. It also loads
    /// the libraries among those entries again.
    fn count_lost(&self, mut done: u64, report: &Report) -> Result<u64> {
        let Import { job, target, .. } = self.import;
        job.progress.begin("checking the imported keys");
        let (mut comparison, mut namespaces) = (Comparison::new(self.import), BTreeSet::new());
        comparison.shortening = target.shortening_namespaces()?;
        self.each_entry(|entry| {
            match &entry.item {
                _ if done == 0 => {}
                Item::Library(code) => drop(target.load_library(code)?),
                item => {
                    comparison.add_source(&entry.namespace, item)?;
                    namespaces.insert(entry.namespace);
                }
            }
            done = done.saturating_sub(1);
            job.interrupt.check()
        })?;
        namespaces.iter().try_for_each(|namespace| comparison.add_cluster(namespace))?;
        let mut lost = 0;
        comparison.finish(|finding| {
            let differs = finding.difference.is_some_and(|it| it != Difference::Unsupported);
            lost += u64::from(differs && finding.is_in_source && !report.has_omitted(finding.id));
            Ok(())
        })?;
        Ok(lost)
    }

    fn write(&self, writer: &mut Writer, state: &State) -> Result<()> {
        self.import.job.progress.begin("importing");
        let (mut to_skip, mut saved) = (writer.done, Instant::now());
        self.each_entry(|entry| {
            if to_skip > 0 {
                to_skip -= 1;
                return self.import.job.interrupt.check();
            }
            writer.push(entry)?;
            if saved.elapsed() >= CHECKPOINT_INTERVAL {
                save(state, writer)?;
                saved = Instant::now();
            }
            Ok(())
        })?;
        writer.flush()
    }

    /// Passes the selected entries to `visit`, each with the namespace that it goes to. Returns the warnings.
    fn each_entry(&self, mut visit: impl FnMut(Entry) -> Result<()>) -> Result<Vec<String>> {
        // After Ctrl-C, the next read of the file fails. That is no fault of the file.
        let named = |error: Error| {
            self.import
                .job
                .interrupt
                .check()
                .err()
                .unwrap_or_else(|| error.context(&self.input.name))
        };
        let mut entries = self.input.entries(self.options, self.import).map_err(named)?;
        let (mut first_origin, mut unselected) = (None, 0_u64);
        while let Some(mut entry) = entries.next().map_err(named)? {
            if entry.item.key().is_some() {
                if entry.namespace.is_empty() {
                    entry.namespace.push('0');
                }
                if self.options.only.as_ref().is_some_and(|only| *only != entry.namespace) {
                    unselected += 1;
                    self.import.job.interrupt.check()?;
                    continue;
                }
                self.redirect(&mut entry, &mut first_origin).map_err(named)?;
            }
            visit(entry)?;
        }
        let mut warnings = entries.warnings();
        if unselected > 0 {
            warnings.push(format!("--only excludes {}", counted(unselected, "key")));
        }
        Ok(warnings)
    }

    /// Applies `-n`. Keys of different databases could overwrite each other, so all must come from one.
    fn redirect(&self, entry: &mut Entry, first_origin: &mut Option<String>) -> Result<()> {
        let Some(namespace) = &self.import.namespace else { return Ok(()) };
        let origin = std::mem::replace(&mut entry.namespace, namespace.clone());
        let first = first_origin.get_or_insert_with(|| origin.clone());
        if *first == origin {
            return Ok(());
        }
        let (first, origin) = (excerpt(first.as_bytes()), excerpt(origin.as_bytes()));
        Err(Error::usage(format!(
            "-n would mix the databases or namespaces {first} and {origin}; choose one with --only, or omit -n"
        )))
    }

    fn at(&self, place: Place, error: Error) -> Error {
        error.context(place).context(&self.input.name)
    }
}

/// An error in a line of a text file.
fn at_line(line: u64, message: impl Into<String>) -> Error {
    Error::failed(message).context(Place::Line(line))
}
