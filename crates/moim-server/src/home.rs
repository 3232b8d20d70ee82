//! The layout of a server's data directory. A server with one node uses the directory itself, and a
//! server with several has a subdirectory for each.
//!
//! ```text
//! one shard        several
//! lock             lock
//! identity.toml    server.toml    the number of shards, and the machine's id
//! format.toml      shard-0/       a node's directory, with its own lock, identity, format and data
//! data/            shard-1/ …
//! ```
//!
//! A server that began with one shard keeps that node in the directory itself, so that adding shards moves no file.
//!
//! Invariants: all nodes of a server have the same machine id, so no two of them hold replicas of
//! one key. The number of nodes never falls, because the data of an omitted node would be lost.

use std::io::ErrorKind;
use std::path::Path;

use moim_core::MachineId;
use moim_runtime::config::NodeConfig;
use moim_storage::files::lock::Lock;
use toml::Table;

use super::directory::{
    Directory, ENGINE_DIRECTORY, IDENTITY_FILE, LOCK_FILE, bad, draw, fault, lock, make, write,
};
use super::error::ServerError;

pub(super) const SERVER_FILE: &str = "server.toml";

/// Version of the server's file.
const SERVER_FORMAT: i64 = 1;

/// Its version once shards have been added.
const GROWN_SERVER_FORMAT: i64 = 2;

/// The open data directories of a server; locked until dropped.
#[derive(Debug)]
pub(super) struct Home {
    /// One for each node.
    pub(super) directories: Vec<Directory>,
    shards: u32,
    /// The number of shards with which the server was created.
    pub(super) first_shards: u32,
    /// The lock of the parent directory, unless that is the first node's.
    pub(super) lock: Option<Lock>,
}

/// The contents of the server's file.
#[derive(Clone, Copy, Debug)]
struct Layout {
    shards: u32,
    first_shards: u32,
    /// A single shard has the machine id only in its identity.
    machine: Option<MachineId>,
}

impl Home {
    /// Opens or creates the configured directory. It may have fewer shards than the configuration.
    pub(super) fn open(node: &NodeConfig) -> Result<Self, ServerError> {
        let path = &node.data_dir;
        let read = || match Layout::read(path)? {
            Some(it) if it.shards > node.shards => {
                Err(other_shards(node, it.shards, "the number cannot be lowered"))
            }
            layout => Ok(layout),
        };
        // Check before creating anything, and again under the lock.
        let first_shards = read()?.map_or(node.shards, |it| it.first_shards);
        let mut home = Self { directories: Vec::new(), shards: 0, first_shards, lock: None };
        if first_shards == 1 {
            let id_prefix = u32::from_str_radix(&node.id_prefix, 16).ok();
            let machine = read()?.and_then(|it| it.machine);
            home.directories.push(Directory::open_on(path, machine, id_prefix)?);
        } else {
            make(path)?;
            home.lock = Some(lock(&path.join(LOCK_FILE))?);
            if read()?.is_none() {
                write_layout(node, first_shards, MachineId(draw(path)?))?;
            }
        }
        let layout =
            read()?.ok_or_else(|| bad(path, "was emptied during the start: start again"))?;
        home.shards = layout.shards;
        home.directories.extend(open_shards(
            node,
            u32::from(first_shards == 1)..layout.shards,
            layout.machine,
        )?);
        Ok(home)
    }

    /// Returns the number of shards in an existing directory.
    pub(super) fn stored_shards(path: &Path) -> Result<Option<u32>, ServerError> {
        Ok(Layout::read(path)?.map(|it| it.shards))
    }

    /// Creates the directories of the missing shards, unless there is an obstacle.
    pub(super) fn add_shards(
        &self,
        node: &NodeConfig,
        machine: MachineId,
        obstacle: Option<&str>,
    ) -> Result<Vec<Directory>, ServerError> {
        if let Some(why) = obstacle {
            return Err(other_shards(node, self.shards, why));
        }
        write_layout(node, self.first_shards, machine)?;
        open_shards(node, self.shards..node.shards, Some(machine))
    }
}

fn open_shards(
    node: &NodeConfig,
    shards: std::ops::Range<u32>,
    machine: Option<MachineId>,
) -> Result<Vec<Directory>, ServerError> {
    shards.map(|it| Directory::open_on(&node.of_shard(it).data_dir, machine, None)).collect()
}

fn other_shards(node: &NodeConfig, made: u32, why: &str) -> ServerError {
    let shards = if made == 1 { "1 shard".to_owned() } else { format!("{made} shards") };
    let what = format!(
        "has {shards}, not {}, and {why}: set node.shards = {made} (--shards {made}), or start with an empty \
         directory (--data)",
        node.shards
    );
    bad(&node.data_dir, what)
}

impl Layout {
    /// Returns the layout of an existing directory.
    fn read(path: &Path) -> Result<Option<Self>, ServerError> {
        let file = path.join(SERVER_FILE);
        let has_any = |names: [&str; 2]| names.iter().any(|name| path.join(name).exists());
        match std::fs::read_to_string(&file) {
            Ok(text) => Self::parse(&text).map(Some).map_err(|what| bad(&file, what)),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(fault(&file, &error)),
            Err(_missing) if has_any(["shard-0", "shard-1"]) => {
                Err(bad(&file, "is missing, but the directory has shards: restore the file"))
            }
            Err(_missing) => {
                let single = Self { shards: 1, first_shards: 1, machine: None };
                Ok(has_any([IDENTITY_FILE, ENGINE_DIRECTORY]).then_some(single))
            }
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let table: Table = text.parse().map_err(|error: toml::de::Error| error.to_string())?;
        let number = |name: &str| table.get(name).and_then(toml::Value::as_integer);
        let count = |name: &str| number(name).and_then(|it| u32::try_from(it).ok());
        let first_shards = match number("format") {
            Some(SERVER_FORMAT) => count("shards"),
            Some(GROWN_SERVER_FORMAT) => count("first_shards"),
            other => {
                return Err(format!(
                    "has format {other:?}, but this version of Moim reads formats up to {GROWN_SERVER_FORMAT}: start the \
                     version that wrote it"
                ));
            }
        };
        let machine = table.get("machine").and_then(toml::Value::as_str);
        let machine = machine.and_then(|text| u64::from_str_radix(text, 16).ok()).map(MachineId);
        match (count("shards"), first_shards, machine) {
            (Some(shards), Some(first_shards), Some(_)) if (1..=shards).contains(&first_shards) => {
                Ok(Self { shards, first_shards, machine })
            }
            _ => Err("has no shards, or no machine of 16 hexadecimal digits: restore the file from a backup".to_owned()),
        }
    }
}

/// Records the shard count and the machine id, before the new shards are created.
fn write_layout(
    node: &NodeConfig,
    first_shards: u32,
    machine: MachineId,
) -> Result<(), ServerError> {
    let format = if first_shards == node.shards {
        SERVER_FORMAT.to_string()
    } else {
        format!("{GROWN_SERVER_FORMAT}\nfirst_shards = {first_shards}")
    };
    let text = format!(
        "# How many nodes this server has, and the machine that they share, drawn at random once.\n\
         # It belongs to the data: never copy it to another server, never edit it.\n\
         format = {format}\n\
         shards = {}\n\
         machine = \"{machine}\"\n",
        node.shards
    );
    write(&node.data_dir, SERVER_FILE, &text)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn open_unless(path: &Path, shards: u32, obstacle: Option<&str>) -> Result<Home, ServerError> {
        let node = NodeConfig { data_dir: path.to_owned(), shards, ..NodeConfig::default() };
        let mut home = Home::open(&node)?;
        if home.shards < shards {
            let added = home.add_shards(&node, home.directories[0].identity.machine, obstacle)?;
            home.directories.extend(added);
        }
        Ok(home)
    }

    fn open(path: &Path, shards: u32) -> Result<Home, ServerError> {
        open_unless(path, shards, None)
    }

    fn refused(path: &Path, shards: u32) -> String {
        open_unless(path, shards, Some("it has left")).expect_err("must be refused").to_string()
    }

    fn empty() -> (tempfile::TempDir, PathBuf) {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        (parent, path)
    }

    #[test]
    fn shards_have_one_machine_and_identities_of_their_own() {
        let (_parent, path) = empty();
        let first = open(&path, 3).unwrap();
        let identities: Vec<_> = first.directories.iter().map(|one| one.identity).collect();
        assert!(identities.iter().all(|one| one.machine == identities[0].machine));
        assert_ne!(identities[0].node, identities[1].node);
        assert!(path.join("shard-2/identity.toml").exists());
        assert!(refused(&path, 3).contains("another server uses this data directory"));
        drop(first);
        let again = open(&path, 3).unwrap();
        assert!(again.directories.iter().map(|one| one.identity).eq(identities));
    }

    #[test]
    fn one_shard_is_where_it_always_was() {
        let (_parent, path) = empty();
        let directory = Directory::open(&path).unwrap();
        let identity = directory.identity;
        drop(directory);
        assert_eq!(open(&path, 1).unwrap().directories[0].identity, identity);
        assert!(!path.join(SERVER_FILE).exists());
    }

    #[test]
    fn another_number_of_shards_is_refused_and_changes_nothing() {
        let (_parent, path) = empty();
        drop(open(&path, 1).unwrap());
        let words = refused(&path, 2);
        assert!(words.contains("has 1 shard, not 2, and it has left"), "{words}");
        assert!(words.contains("set node.shards = 1 (--shards 1)"), "{words}");
        assert!(!path.join(SERVER_FILE).exists());
        let (_parent, path) = empty();
        drop(open(&path, 2).unwrap());
        assert!(refused(&path, 1).contains("has 2 shards, not 1"));
        assert!(refused(&path, 4).contains("--shards 2"));
        drop(open(&path, 2).unwrap());
    }

    #[test]
    fn added_shards_leave_the_others_in_place() {
        for first_shards in [1, 2] {
            let (_parent, path) = empty();
            let nodes = |home: Home| -> Vec<_> {
                assert_eq!(home.first_shards, first_shards);
                home.directories.iter().map(|it| (it.path().to_owned(), it.identity)).collect()
            };
            let before = nodes(open(&path, first_shards).unwrap());
            let after = nodes(open(&path, 4).unwrap());
            assert!(after.len() == 4 && after.starts_with(&before));
            assert!(after.iter().all(|it| it.1.machine == before[0].1.machine));
            assert_eq!(nodes(open(&path, 4).unwrap()), after);
            assert!(refused(&path, first_shards).contains("cannot be lowered"));
            std::fs::remove_file(path.join(SERVER_FILE)).unwrap();
            assert!(refused(&path, 1).contains("is missing, but the directory has shards"));
        }
    }

    #[test]
    fn a_lost_or_damaged_server_file_is_not_recreated() {
        let (_parent, path) = empty();
        drop(open(&path, 2).unwrap());
        let file = path.join(SERVER_FILE);
        for (text, error) in [
            ("", "has format None"),
            ("format = 1\nshards = 2", "has no shards, or no machine"),
            ("for", "server.toml"),
        ] {
            std::fs::write(&file, text).unwrap();
            assert!(refused(&path, 2).contains(error), "{}", refused(&path, 2));
        }
        std::fs::remove_file(&file).unwrap();
        assert!(refused(&path, 2).contains("is missing, but the directory has shards"));
    }
}
