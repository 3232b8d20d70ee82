//! The data directory of a node. It contains:
//!
//! - a lock, so that two processes never share it;
//! - the node's identity, which is generated once and never reused;
//! - the version of the disk format;
//! - the storage engine's directory;
//! - a marker while the node runs (`run_marker`);
//! - the cluster's name and the node's address at its last start (`clones`);
//! - damaged engine directories that were set aside, which only the operator deletes.
//!
//! Invariant: an identity is synced to disk before any peer learns of it. If it were lost later,
//! another node could issue its dots again (INV-3).

use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use moim_core::sort::CompactSort as _;
use moim_core::{MachineId, NodeId};
use moim_protocol::membership::FeatureLevel;
use moim_storage::files::lock::Lock;
use toml::Table;

use super::error::ServerError;

pub(super) const LOCK_FILE: &str = "lock";
pub(super) const IDENTITY_FILE: &str = "identity.toml";
pub(super) const ENGINE_DIRECTORY: &str = "data";

const FORMAT_FILE: &str = "format.toml";

/// Version of the identity file.
const IDENTITY_FORMAT: i64 = 1;

/// The format version of the engine's files, keys and values (`docs/internals/disk-format.md`).
/// Raise it if a program that knows only the previous version cannot read the new data.
pub const DISK_FORMAT: u32 = 8;

/// The version of what a node writes at [`FeatureLevel::BASE`]. It is the newest that version 0.7.0 opens.
const BASE_DISK_FORMAT: u32 = 7;

/// The oldest version that has the records which a salvage writes.
const SALVAGED_DISK_FORMAT: u32 = 4;

/// The version of release 1's data after its conversion, until the node first runs.
pub(super) const CONVERTED_DISK_FORMAT: u32 = 2;

/// The version of a directory whose node runs under a record of this level.
///
/// Version 0.7.0 must reject a directory with a retired level too. It would obey that level, although the data has newer formats.
fn disk_format_of(level: FeatureLevel) -> u32 {
    if level == FeatureLevel::BASE { BASE_DISK_FORMAT } else { DISK_FORMAT }
}

/// Held while a format file is read and written again: the node's loop and its chores both do that.
static CHANGING: Mutex<()> = Mutex::new(());

/// The disk format of release 1. Its early builds did not record a version.
const FIRST_DISK_FORMAT: u32 = 1;

/// The name of data that was set aside, followed by the time in Unix seconds.
const ASIDE_PREFIX: &str = "data.corrupt-";

/// The names of a salvaged engine's directory while it is being built, and once it is complete.
const SALVAGING_DIRECTORY: &str = "data.salvaging";
const SALVAGED_DIRECTORY: &str = "data.salvaged";

/// Records facts about an open data directory.
#[derive(Clone, Debug)]
pub(super) struct Notes(PathBuf);

impl Notes {
    /// Records that the node has been a member of a cluster with other servers. It never founds a cluster again.
    pub(super) fn was_member(&self) -> Result<(), ServerError> {
        Format::change(&self.0, |format| (format.has_others, format.was_member) = (true, true))
    }

    /// Makes the next start salvage the engine. Opening an engine does not read its blocks, so it would miss the damage.
    pub(super) fn request_salvage(&self) -> Result<(), ServerError> {
        make(&self.0.join(SALVAGING_DIRECTORY))
    }

    /// Whether [`Self::was_member`] has been recorded.
    pub(super) fn is_former_member(&self) -> bool {
        Format::read(&self.0).is_ok_and(|format| format.is_some_and(|format| format.was_member))
    }

    /// Whether version 0.7.0 already rejects the directory.
    pub(super) fn is_raised(&self) -> Result<bool, ServerError> {
        Ok(Format::read(&self.0)?.is_some_and(|format| format.disk_format > BASE_DISK_FORMAT))
    }

    /// The node is about to write data of this feature level. Versions that cannot read it refuse the directory from now on.
    pub(super) fn has_level(&self, level: FeatureLevel) -> Result<(), ServerError> {
        let needed = disk_format_of(level);
        Format::change(&self.0, |format| format.disk_format = format.disk_format.max(needed))
    }
}

/// A node's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) node: NodeId,
    pub(super) machine: MachineId,
}

/// An open data directory; locked until dropped.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    pub(super) identity: Identity,
    /// Whether the identity exists without data, which means that this node's data is lost.
    pub(super) is_emptied: bool,
    /// Whether the directory had only the identity, as after an operator has restored it to a new disk.
    pub(super) is_restored: bool,
    /// Whether the last run requested a salvage, or ended during one. The engine may open without finding the damage.
    pub(super) is_salvage_due: bool,
    _lock: Lock,
}

impl Directory {
    /// Opens a directory. A new identity is entirely random.
    #[cfg(test)]
    pub(super) fn open(path: &Path) -> Result<Self, ServerError> {
        Self::open_on(path, None, None)
    }

    /// Opens a directory, and creates it and its identity if necessary. A new identity gets this
    /// machine, and a node id whose upper half is `id_prefix`. The parts that are not given are random.
    pub(super) fn open_on(
        path: &Path,
        machine: Option<MachineId>,
        id_prefix: Option<u32>,
    ) -> Result<Self, ServerError> {
        make(path)?;
        let lock = lock(&path.join(LOCK_FILE))?;
        let is_salvage_due = path.join(ENGINE_DIRECTORY).exists()
            && [SALVAGING_DIRECTORY, SALVAGED_DIRECTORY].iter().any(|it| path.join(it).exists());
        settle_salvage(path)?;
        let has_data = path.join(ENGINE_DIRECTORY).exists();
        let mut is_emptied = !has_data;
        let identity = match std::fs::read_to_string(path.join(IDENTITY_FILE)) {
            Ok(text) => {
                Identity::parse(&text).map_err(|what| bad(&path.join(IDENTITY_FILE), what))?
            }
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(fault(&path.join(IDENTITY_FILE), &error));
            }
            Err(_missing) if has_data => {
                return Err(bad(
                    &path.join(IDENTITY_FILE),
                    "is missing, but the directory has data: restore the file, or move the data away to start as a \
                     new node",
                ));
            }
            Err(_missing) => {
                is_emptied = false;
                // An identity without this file would look restored.
                Format::change(path, |_| {})?;
                Identity::draw(path, machine, id_prefix)?
            }
        };
        let is_restored = is_emptied && Format::read(path)?.is_none_or(|it| it.is_restored);
        if Format::read(path)?.is_none() {
            let disk_format = if has_data { FIRST_DISK_FORMAT } else { BASE_DISK_FORMAT };
            Format { disk_format, is_restored, ..Format::default() }.write(path)?;
        }
        Ok(Self {
            path: path.to_owned(),
            identity,
            is_emptied,
            is_restored,
            is_salvage_due,
            _lock: lock,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Where the engine keeps its files.
    pub(super) fn engine(&self) -> PathBuf {
        self.path.join(ENGINE_DIRECTORY)
    }

    /// Returns the format version of the engine's directory.
    pub(super) fn disk_format(&self) -> Result<u32, ServerError> {
        Ok(Format::read(&self.path)?.unwrap_or_default().disk_format)
    }

    /// From now on the first release refuses what the engine's directory holds.
    pub(super) fn note_disk_format(&self) -> Result<(), ServerError> {
        self.change(|format| format.disk_format = format.disk_format.max(CONVERTED_DISK_FORMAT))
    }

    /// Records that other servers hold copies of the data, if `has_others` is true. The mark is never removed.
    pub(super) fn note(&self, has_others: bool) -> Result<(), ServerError> {
        self.change(|format| format.has_others |= has_others)
    }

    /// Returns a handle that makes the same note while the directory is in use.
    pub(super) fn notes(&self) -> Notes {
        Notes(self.path.clone())
    }

    fn change(&self, change: impl FnOnce(&mut Format)) -> Result<(), ServerError> {
        Format::change(&self.path, change)
    }

    /// Whether other servers were noted to hold copies of this data.
    pub(super) fn had_others(&self) -> Result<bool, ServerError> {
        // The first release noted nothing, but data that was set aside shows that there was a cluster.
        let noted = Format::read(&self.path)?.is_some_and(|format| format.has_others);
        Ok(noted || !self.set_aside().is_empty())
    }

    /// Whether the node has been a member of a cluster with other servers.
    pub(super) fn was_member(&self) -> Result<bool, ServerError> {
        Ok(Format::read(&self.path)?.is_some_and(|format| format.was_member))
    }

    /// Where a salvage builds the new engine.
    pub(super) fn salvaging(&self) -> PathBuf {
        self.path.join(SALVAGING_DIRECTORY)
    }

    /// Deletes an unfinished salvage.
    pub(super) fn discard_salvage(&self) -> Result<(), ServerError> {
        settle_salvage(&self.path)
    }

    /// Replaces the engine's directory with the salvaged one. Returns the new path of the damaged one, which is named
    /// after the time.
    pub(super) fn adopt_salvage(&self, unix_s: u64) -> Result<PathBuf, ServerError> {
        // If the name for this second exists already, use the next free second.
        let aside = (unix_s..=u64::MAX)
            .map(|second| self.path.join(format!("{ASIDE_PREFIX}{second}")))
            .find(|aside| !aside.exists())
            .expect("there are more seconds than directories");
        self.change(|format| format.disk_format = format.disk_format.max(SALVAGED_DISK_FORMAT))?;
        rename(&self.path, &self.salvaging(), &self.path.join(SALVAGED_DIRECTORY))?;
        rename(&self.path, &self.engine(), &aside)?;
        settle_salvage(&self.path).map(|()| aside)
    }

    /// Returns the time of each set-aside directory that still exists, in Unix seconds, oldest
    /// first.
    pub(super) fn set_aside(&self) -> Vec<u64> {
        let Ok(entries) = std::fs::read_dir(&self.path) else { return Vec::new() };
        let second = |name: &str| name.strip_prefix(ASIDE_PREFIX)?.parse().ok();
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let mut seconds: Vec<u64> = names.filter_map(|name| second(&name)).collect();
        seconds.compact_sort();
        seconds
    }
}

/// Finishes the adoption of a complete salvage if the damaged data has been moved away. Deletes any other salvage.
fn settle_salvage(directory: &Path) -> Result<(), ServerError> {
    let (engine, salvaged) = (directory.join(ENGINE_DIRECTORY), directory.join(SALVAGED_DIRECTORY));
    if salvaged.exists() && !engine.exists() {
        rename(directory, &salvaged, &engine)?;
    }
    for unused in [salvaged, directory.join(SALVAGING_DIRECTORY)].iter().filter(|it| it.exists()) {
        std::fs::remove_dir_all(unused).map_err(|error| fault(unused, &error))?;
    }
    Ok(())
}

/// Renames an entry of a directory, durably.
fn rename(directory: &Path, from: &Path, to: &Path) -> Result<(), ServerError> {
    std::fs::rename(from, to).map_err(|error| fault(to, &error))?;
    sync(directory)
}

impl Identity {
    fn checksum(&self) -> String {
        let text = format!("{} {}", self.node, self.machine);
        format!("{:016x}", moim_core::fingerprint(text.as_bytes()))
    }

    fn draw(
        directory: &Path,
        machine: Option<MachineId>,
        id_prefix: Option<u32>,
    ) -> Result<Self, ServerError> {
        let machine = machine.map_or_else(|| draw(directory).map(MachineId), Ok)?;
        let random = draw(directory)?;
        let node = id_prefix.map_or(random, |prefix| (u64::from(prefix) << 32) | (random >> 32));
        let identity = Self { node: NodeId(node), machine };
        write(directory, IDENTITY_FILE, &identity.text())?;
        Ok(identity)
    }

    fn text(&self) -> String {
        let (Self { node, machine }, checksum) = (self, self.checksum());
        format!(
            "# The identity of this node, generated once. It belongs to the data in this directory: never copy it to \
             another node,\n\
             # never edit it.\n\
             format = {IDENTITY_FORMAT}\n\
             node = \"{node}\"\n\
             machine = \"{machine}\"\n\
             checksum = \"{checksum}\"\n"
        )
    }

    fn parse(text: &str) -> Result<Self, String> {
        let table: Table = text.parse().map_err(|error: toml::de::Error| error.to_string())?;
        let format = table.get("format").and_then(toml::Value::as_integer);
        if format != Some(IDENTITY_FORMAT) {
            return Err(format!(
                "has format {format:?}, but this version of Moim reads format {IDENTITY_FORMAT}: start the version \
                 that wrote it"
            ));
        }
        let id = |name: &str| {
            let text = table.get(name).and_then(toml::Value::as_str);
            let id = text.and_then(|text| u64::from_str_radix(text, 16).ok());
            id.ok_or_else(|| {
                format!("has no {name} of 16 hexadecimal digits: restore the file from a backup")
            })
        };
        let identity = Self { node: NodeId(id("node")?), machine: MachineId(id("machine")?) };
        // Earlier releases wrote no checksum.
        if table.get("checksum").is_some_and(|it| it.as_str() != Some(&identity.checksum())) {
            return Err("does not match its checksum: restore the file from a backup".to_owned());
        }
        Ok(identity)
    }
}

/// 64 random bits for an identity.
pub(super) fn draw(directory: &Path) -> Result<u64, ServerError> {
    getrandom::u64()
        .map_err(|error| bad(directory, format!("failed to generate a random node id: {error}")))
}

/// Describes the contents of the engine's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Format {
    #[expect(clippy::struct_field_names, reason = "the key in the file has this name")]
    disk_format: u32,
    /// Whether nodes of other servers hold copies of it.
    has_others: bool,
    /// Whether the node has been a member of a cluster with other servers.
    was_member: bool,
    /// Whether the directory began with a restored identity. An interrupted first start must not forget that.
    is_restored: bool,
}

impl Default for Format {
    fn default() -> Self {
        Self {
            disk_format: BASE_DISK_FORMAT,
            has_others: false,
            was_member: false,
            is_restored: false,
        }
    }
}

impl Format {
    /// Refuses data that a newer program has written. `None` where no program has written a version.
    fn read(directory: &Path) -> Result<Option<Self>, ServerError> {
        let path = directory.join(FORMAT_FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(fault(&path, &error)),
        };
        let table: Table =
            text.parse().map_err(|error: toml::de::Error| bad(&path, error.to_string()))?;
        let Some(format) = table.get("disk_format").and_then(toml::Value::as_integer) else {
            return Err(bad(&path, "has no disk_format: restore the file from a backup"));
        };
        let known = u32::try_from(format).ok();
        let known = known.filter(|format| (FIRST_DISK_FORMAT..=DISK_FORMAT).contains(format));
        let disk_format = known.ok_or_else(|| {
            bad(
                &path,
                format!(
                    "the data has disk format {format}, and this version of Moim reads {FIRST_DISK_FORMAT} to {DISK_FORMAT} \
                     (`moim version`): start the version that wrote it"
                ),
            )
        })?;
        let flag = |name| table.get(name).and_then(toml::Value::as_bool).unwrap_or(false);
        Ok(Some(Self {
            disk_format,
            has_others: flag("has_others"),
            was_member: flag("was_member"),
            is_restored: flag("is_restored"),
        }))
    }

    /// Applies a change, and rewrites the file if it differs.
    fn change(directory: &Path, change: impl FnOnce(&mut Self)) -> Result<(), ServerError> {
        let _changing = CHANGING.lock().unwrap_or_else(PoisonError::into_inner);
        let noted = Self::read(directory)?;
        let mut format = noted.unwrap_or_default();
        change(&mut format);
        if noted == Some(format) { Ok(()) } else { format.write(directory) }
    }

    fn write(self, directory: &Path) -> Result<(), ServerError> {
        let Self { disk_format, has_others, was_member, is_restored } = self;
        let mut text = format!(
            "# The format of the directory `data`. Moim writes this file; never edit it.\n\
             disk_format = {disk_format}\n"
        );
        if has_others {
            text.push_str("has_others = true\n");
        }
        if was_member {
            text.push_str("was_member = true\n");
        }
        if is_restored {
            text.push_str("is_restored = true\n");
        }
        write(directory, FORMAT_FILE, &text)
    }
}

/// Writes a file atomically and durably.
pub(super) fn write(directory: &Path, name: &str, text: &str) -> Result<(), ServerError> {
    let (new, path) = (directory.join(format!("{name}.new")), directory.join(name));
    let write = || {
        let mut file = File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&new, &path)
    };
    write().map_err(|error| fault(&path, &error))?;
    sync(directory)
}

/// Makes a directory that only this user can read, durably.
pub(super) fn make(path: &Path) -> Result<(), ServerError> {
    let missing: Vec<_> = path.ancestors().take_while(|ancestor| !ancestor.exists()).collect();
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|error| fault(path, &error))?;
    for parent in missing.iter().filter_map(|made| made.parent()) {
        sync(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
    }
    Ok(())
}

pub(super) fn lock(path: &Path) -> Result<Lock, ServerError> {
    Lock::take(path).map_err(|refused| match refused {
        TryLockError::WouldBlock => bad(
            path,
            "another server uses this data directory: stop it, or give this one a directory of its own (--data)",
        ),
        TryLockError::Error(error) => fault(path, &error),
    })
}

/// A rename is durable when the directory is.
pub(super) fn sync(directory: &Path) -> Result<(), ServerError> {
    File::open(directory).and_then(|file| file.sync_all()).map_err(|error| fault(directory, &error))
}

pub(super) fn bad(path: &Path, what: impl Into<String>) -> ServerError {
    ServerError::Directory { path: path.to_owned(), what: what.into() }
}

pub(super) fn fault(path: &Path, error: &std::io::Error) -> ServerError {
    bad(path, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(path: &Path) -> String {
        Directory::open(path).expect_err("must be refused").to_string()
    }

    #[test]
    fn a_restored_identity_is_recognised_after_an_interrupted_start() {
        let root = tempfile::tempdir().unwrap();
        let is_restored = || Directory::open(root.path()).unwrap().is_restored;
        assert_eq!([is_restored(), is_restored()], [false; 2]);
        std::fs::remove_file(root.path().join(FORMAT_FILE)).unwrap();
        assert_eq!([is_restored(), is_restored()], [true; 2]);
    }

    #[test]
    fn an_identity_is_drawn_once() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b");
        let first = Directory::open(&path).unwrap();
        let identity = first.identity;
        assert!(!first.is_emptied);
        drop(first);
        let again = Directory::open(&path).unwrap();
        assert_eq!((again.identity, again.is_emptied), (identity, true));
        drop(again);
        std::fs::create_dir(path.join(ENGINE_DIRECTORY)).unwrap();
        let again = Directory::open(&path).unwrap();
        assert_eq!((again.identity, again.is_emptied), (identity, false));
        let other = Directory::open(&parent.path().join("c")).unwrap();
        assert_ne!(other.identity.node, identity.node);
        assert_ne!(other.identity.machine, identity.machine);
    }

    #[test]
    fn data_of_another_format_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path();
        drop(Directory::open(path).unwrap());
        let file = path.join(FORMAT_FILE);
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.ends_with("disk_format = 7\n"), "{text}");
        for (text, error) in [
            (
                "disk_format = 9",
                "the data has disk format 9, and this version of Moim reads 1 to 8",
            ),
            ("disk_format = 0", "the data has disk format 0"),
            ("", "has no disk_format"),
            ("disk", "format.toml"),
        ] {
            std::fs::write(&file, text).unwrap();
            assert!(refused(path).contains(error), "{}", refused(path));
        }
        // Simulate a directory from a build that recorded no format version.
        std::fs::remove_file(&file).unwrap();
        std::fs::create_dir(path.join(ENGINE_DIRECTORY)).unwrap();
        let old = Directory::open(path).unwrap();
        assert_eq!(old.disk_format().unwrap(), 1);
        old.note(true).unwrap();
        assert_eq!(old.disk_format().unwrap(), 1, "it stays until it is written anew");
        old.note_disk_format().unwrap();
        assert_eq!((old.disk_format().unwrap(), old.had_others().unwrap()), (2, true));
    }

    #[test]
    fn the_disk_format_follows_the_feature_level_and_never_goes_down() {
        for (level, format) in [(2, 8), (4, 8), (5, 8), (6, 7), (7, 8)] {
            let level = FeatureLevel::new(level).unwrap();
            let parent = tempfile::tempdir().unwrap();
            let directory = Directory::open(parent.path()).unwrap();
            directory.notes().has_level(FeatureLevel::BASE).unwrap();
            assert_eq!(directory.disk_format().unwrap(), 7);
            assert!(!directory.notes().is_raised().unwrap());
            directory.notes().has_level(level).unwrap();
            directory.notes().has_level(FeatureLevel::BASE).unwrap();
            directory.note_disk_format().unwrap();
            directory.note(true).unwrap();
            drop(directory);
            let directory = Directory::open(parent.path()).unwrap();
            assert_eq!(directory.disk_format().unwrap(), format, "level {level}");
            assert_eq!(directory.notes().is_raised().unwrap(), format > 7);
        }
    }

    #[test]
    fn that_there_are_others_is_never_forgotten() {
        let parent = tempfile::tempdir().unwrap();
        let directory = Directory::open(parent.path()).unwrap();
        directory.note(false).unwrap();
        assert!(!directory.had_others().unwrap());
        directory.note(true).unwrap();
        directory.note(false).unwrap();
        drop(directory);
        assert!(Directory::open(parent.path()).unwrap().had_others().unwrap());
    }

    #[test]
    fn two_processes_never_share_a_directory() {
        let parent = tempfile::tempdir().unwrap();
        let first = Directory::open(parent.path()).unwrap();
        assert!(refused(parent.path()).contains("another server uses this data directory"));
        drop(first);
        Directory::open(parent.path()).unwrap();
    }

    #[test]
    fn a_lost_or_damaged_identity_is_not_regenerated() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path();
        std::fs::create_dir(path.join(ENGINE_DIRECTORY)).unwrap();
        assert!(refused(path).contains("is missing, but the directory has data"));
        for (text, error) in [
            ("", "has format None"),
            ("format = 2", "has format Some(2)"),
            ("format = 1\nnode = '12'", "has no machine"),
            ("format = 1\nnode = 'xy'\nmachine = '1'", "has no node"),
            ("for", "identity.toml"),
        ] {
            std::fs::write(path.join(IDENTITY_FILE), text).unwrap();
            assert!(refused(path).contains(error), "{}", refused(path));
        }
    }

    #[test]
    fn an_identity_with_a_changed_digit_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let Identity { node, .. } = Directory::open(parent.path()).unwrap().identity;
        let file = parent.path().join(IDENTITY_FILE);
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, text.replace(&node.to_string(), &NodeId(node.0 ^ 1).to_string()))
            .unwrap();
        assert!(refused(parent.path()).contains("does not match its checksum"));
    }

    #[test]
    fn damaged_data_is_set_aside_and_never_overwritten() {
        let parent = tempfile::tempdir().unwrap();
        let directory = Directory::open(parent.path()).unwrap();
        std::fs::create_dir(directory.engine()).unwrap();
        for number in 0..2 {
            std::fs::write(directory.engine().join("file"), number.to_string()).unwrap();
            std::fs::create_dir(directory.salvaging()).unwrap();
            let aside = directory.adopt_salvage(1_000).unwrap();
            assert!(aside.ends_with(format!("data.corrupt-{}", 1_000 + number)));
            assert_eq!(std::fs::read_to_string(aside.join("file")).unwrap(), number.to_string());
        }
        assert_eq!(directory.set_aside(), [1_000, 1_001]);
    }

    #[test]
    fn only_a_complete_salvage_is_adopted_after_a_crash() {
        for (name, is_adopted) in [(SALVAGING_DIRECTORY, false), (SALVAGED_DIRECTORY, true)] {
            let parent = tempfile::tempdir().unwrap();
            drop(Directory::open(parent.path()).unwrap());
            std::fs::create_dir(parent.path().join(name)).unwrap();
            assert_eq!(Directory::open(parent.path()).unwrap().is_emptied, !is_adopted);
            assert!(!parent.path().join(name).exists());
        }
    }
}
