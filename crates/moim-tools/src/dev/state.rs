//! `dev.json`: the file that records a development cluster's layout and processes, so that subcommands can find them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::process::{Process, Seen};
use crate::ending::Trouble;

pub(super) const STATE_FILE: &str = "dev.json";
const LOCK_FILE: &str = "dev.lock";

/// A cluster in its directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) plan: Plan,
    /// Whether the plan is fixed. This is false only after a first start has failed.
    pub(super) is_founded: bool,
    /// Whether it was stopped on purpose.
    pub(super) is_stopped: bool,
    /// The process of each node, which may have exited.
    pub(super) processes: BTreeMap<u16, Process>,
    /// Nodes that were cut off from the others.
    pub(super) cut: BTreeSet<u16>,
    /// The nodes in `cut` that still reach their own data centre. It says nothing about nodes that are not in `cut`.
    #[serde(default)]
    pub(super) cut_from_other_dcs: BTreeSet<u16>,
    /// The first node of each pair refuses its link to the second.
    #[serde(default)]
    pub(super) cut_links: BTreeSet<(u16, u16)>,
    /// Nodes that were told to leave the cluster, and end by themselves.
    #[serde(default)]
    pub(super) leaving: BTreeSet<u16>,
}

/// The directory of a cluster.
#[derive(Clone, Debug)]
pub(super) struct Home {
    directory: PathBuf,
}

impl Home {
    /// The cluster that was founded in this directory.
    pub(super) fn find(directory: &Path) -> Result<Self, Trouble> {
        match directory.canonicalize() {
            Ok(directory) if directory.join(STATE_FILE).exists() => Ok(Self { directory }),
            _ => Err(Trouble::failed(format!(
                "there is no cluster in {}: run `moim dev` to create one, or name its directory with --data",
                directory.display()
            ))),
        }
    }

    /// Opens the directory, and creates it if necessary.
    pub(super) fn make(directory: &Path) -> Result<Self, Trouble> {
        let made = fs::create_dir_all(directory).and_then(|()| directory.canonicalize());
        made.map(|directory| Self { directory })
            .map_err(|error| Trouble::failed(format!("{}: {error}", directory.display())))
    }

    /// Keeps other terminals from changing the state until the lock is dropped.
    pub(super) fn lock(&self) -> Result<File, Trouble> {
        let path = self.directory.join(LOCK_FILE);
        let file = File::options().create(true).truncate(false).write(true).open(&path);
        let locked = file.and_then(|file| file.lock().map(|()| file));
        locked.map_err(|error| fault(&path, &error))
    }

    /// Reads the state, if there is one.
    pub(super) fn read(&self) -> Result<Option<State>, Trouble> {
        let path = self.directory.join(STATE_FILE);
        match fs::read(&path) {
            Ok(text) => {
                let mut state: State = serde_json::from_slice(&text).map_err(|error| {
                    Trouble::failed(format!(
                        "{} is damaged ({error}): stop all nodes, then delete the file",
                        path.display()
                    ))
                })?;
                state.plan.replace_retired_names();
                Ok(Some(state))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(fault(&path, &error)),
        }
    }

    /// Reads the state, which must exist.
    pub(super) fn state(&self) -> Result<State, Trouble> {
        self.read()?.ok_or_else(|| {
            Trouble::failed(format!("there is no cluster in {}", self.directory.display()))
        })
    }

    /// Replaces the state file atomically.
    pub(super) fn write(&self, state: &State) -> Result<(), Trouble> {
        let path = self.directory.join(STATE_FILE);
        let new = self.directory.join("dev.json.new");
        let text = serde_json::to_string_pretty(state)
            .expect("the state has no maps with other keys than numbers");
        fs::write(&new, text)
            .and_then(|()| fs::rename(&new, &path))
            .map_err(|error| fault(&path, &error))
    }

    /// Returns a node's data directory.
    pub(super) fn node(&self, number: u16) -> PathBuf {
        self.directory.join(format!("node-{number}"))
    }

    /// Returns the path of a node's log.
    pub(super) fn log(&self, number: u16) -> PathBuf {
        self.node(number).join("log")
    }

    /// The directory itself.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }
}

impl State {
    /// Returns the state of a cluster that has not started.
    pub(super) fn new(plan: Plan) -> Self {
        Self {
            plan,
            is_founded: false,
            is_stopped: false,
            processes: BTreeMap::new(),
            cut: BTreeSet::new(),
            cut_from_other_dcs: BTreeSet::new(),
            cut_links: BTreeSet::new(),
            leaving: BTreeSet::new(),
        }
    }

    /// Removes a node.
    pub(super) fn forget(&mut self, number: u16) {
        self.plan.left.insert(number);
        self.plan.has_changed = true;
        self.processes.remove(&number);
        self.cut.remove(&number);
        self.cut_links.retain(|link| link.0 != number && link.1 != number);
        self.leaving.remove(&number);
    }

    /// Whether `moim dev cut --from` has cut the link between two nodes.
    pub(super) fn is_link_cut(&self, one: u16, other: u16) -> bool {
        self.cut_links.contains(&(one, other)) || self.cut_links.contains(&(other, one))
    }

    /// Returns the state of a node's process.
    pub(super) fn look(&self, number: u16) -> Seen {
        self.processes.get(&number).map_or(Seen::Gone, Process::look)
    }

    /// Returns the nodes that are running or paused.
    pub(super) fn living(&self) -> Vec<u16> {
        self.plan.numbers().filter(|&number| self.look(number) != Seen::Gone).collect()
    }
}

pub(super) fn fault(path: &Path, error: &std::io::Error) -> Trouble {
    Trouble::failed(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_returns() {
        let directory = tempfile::tempdir().unwrap();
        assert!(Home::find(directory.path()).unwrap_err().words().contains("no cluster"));
        let home = Home::make(&directory.path().join("a/b")).unwrap();
        assert_eq!(home.read().unwrap(), None);
        let mut state = State::new(Plan::default());
        state.processes.insert(2, Process::of(std::process::id()).unwrap());
        state.cut.insert(1);
        let lock = home.lock().unwrap();
        home.write(&state).unwrap();
        drop(lock);
        assert_eq!(home.state().unwrap(), state);
        assert_eq!(state.living(), [2]);
        fs::write(home.directory().join(STATE_FILE), "{").unwrap();
        assert!(home.state().unwrap_err().words().contains("damaged"));
    }
}
