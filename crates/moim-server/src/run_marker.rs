//! The file that exists while a node runs. It names the kernel's boot id and says whether every write is synced.
//!
//! A node that finds the file has not stopped cleanly. If the boot id is the same, only the process ended, and the
//! operating system still has every write. Otherwise the machine may have lost power, and with it the writes that the
//! node had acknowledged without a sync (INV-6).

use std::io::ErrorKind;

use moim_runtime::config::DurabilityKind;
use moim_storage::Engine;
use moim_storage::salvage::Ending;
use toml::Table;
use tracing::warn;

use super::directory::{self, Directory};

const FILE: &str = "running.toml";

/// Linux draws this id at every boot.
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// How the previous run of a node has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastRun {
    /// It stopped cleanly, or there was none.
    Stopped,
    /// Its process ended, and the machine kept running.
    Killed,
    /// The machine may have lost power.
    Interrupted { synced_every_write: bool },
}

impl LastRun {
    pub(super) fn read(directory: &Directory) -> Self {
        match std::fs::read(directory.path().join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Self::Stopped,
            text => Self::parse(&String::from_utf8_lossy(&text.unwrap_or_default()), &boot_id()),
        }
    }

    /// A damaged file and an unknown boot id count as the worst case.
    fn parse(text: &str, boot_id: &str) -> Self {
        let table: Table = text.parse().unwrap_or_default();
        let stored = table.get("boot_id").and_then(toml::Value::as_str);
        if !boot_id.is_empty() && stored == Some(boot_id) {
            return Self::Killed;
        }
        let synced = table.get("syncs_every_write").and_then(toml::Value::as_bool);
        Self::Interrupted { synced_every_write: synced == Some(true) }
    }

    pub(super) fn may_have_lost_writes(self) -> bool {
        self == Self::Interrupted { synced_every_write: false }
    }

    pub(super) fn ending(self) -> Ending {
        if self == Self::Killed { Ending::MachineKeptRunning } else { Ending::Unknown }
    }
}

/// Returns an empty string if the system has no boot id.
fn boot_id() -> String {
    let id = std::fs::read_to_string(BOOT_ID_PATH).unwrap_or_default();
    id.chars().filter(|&it| it == '-' || it.is_ascii_hexdigit()).collect()
}

fn text(boot_id: &str, durability: DurabilityKind) -> String {
    format!(
        "# This node is running, or has not stopped cleanly. Moim writes this file; never edit or delete it.\n\
         boot_id = \"{boot_id}\"\n\
         syncs_every_write = {}\n",
        durability == DurabilityKind::Sync
    )
}

/// Writes the marker, before the node's first write. A failure does not stop the node, which must be able to start on a
/// full disk in order to free space.
pub(super) fn write(directory: &Directory, durability: DurabilityKind) {
    store(directory, &text(&boot_id(), durability));
}

/// Removes the marker if all writes can be synced. Otherwise the next start treats the unsynced writes as lost.
/// The marker also stays if the node has crashed, so that the next run can report the crash.
pub(super) fn end(
    directory: &Directory,
    engine: &dyn Engine,
    durability: DurabilityKind,
    has_crashed: bool,
) {
    if engine.sync().is_err() {
        return store(directory, &text("", durability));
    }
    // A marker that stays only costs a comparison with the other owners.
    if !has_crashed && std::fs::remove_file(directory.path().join(FILE)).is_ok() {
        drop(directory::sync(directory.path()));
    }
}

fn store(directory: &Directory, text: &str) {
    if let Err(error) = directory::write(directory.path(), FILE, text) {
        warn!(
            "{error}; after a power failure, this node may not notice that it has lost unsynced writes"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_lost_only_if_they_were_unsynced_and_the_machine_restarted() {
        for (stored, durability, current, is_lost) in [
            ("a", DurabilityKind::Interval, "a", false),
            ("a", DurabilityKind::Interval, "b", true),
            ("a", DurabilityKind::Os, "b", true),
            ("a", DurabilityKind::Sync, "b", false),
            ("", DurabilityKind::Interval, "", true),
        ] {
            let last_run = LastRun::parse(&text(stored, durability), current);
            assert_eq!(
                last_run.may_have_lost_writes(),
                is_lost,
                "{stored} {durability:?} {current}"
            );
        }
        assert!(LastRun::parse("boot_", "a").may_have_lost_writes());
    }
}
