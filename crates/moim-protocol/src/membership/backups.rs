//! The state of backups and restores in the cluster record.

use std::collections::BTreeMap;

use moim_core::NamespaceId;

/// The longest id of a backup, in bytes.
pub const BACKUP_ID_BYTES_MAX: usize = 128;

/// The last backup, and the restores in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    /// When the last successful backup began, in Unix milliseconds, or 0 if none was reported.
    pub last_ms: u64,
    /// Whether a backup has failed since that one was reported.
    pub has_failed: bool,
    /// The namespaces that reject clients because they are being restored.
    pub restores: BTreeMap<NamespaceId, RestoreMark>,
}

/// The mark of a namespace that is being restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreMark {
    /// The id of the backup.
    pub backup: String,
    /// How far the restore has come. The node does not interpret it.
    pub position: u64,
}

/// A change of [`Backups`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupChange {
    /// A backup that began at this time has succeeded.
    Succeeded(u64),
    /// A backup has failed.
    Failed,
    /// Marks a namespace as being restored, unless it has a mark already.
    BeginRestore(NamespaceId, RestoreMark),
    /// Raises the position in a namespace's mark, if the mark is of this backup.
    ContinueRestore(NamespaceId, RestoreMark),
    /// Removes the mark of this backup from a namespace.
    EndRestore(NamespaceId, String),
}

impl Backups {
    /// Whether the change would have an effect.
    pub fn awaits(&self, change: &BackupChange) -> bool {
        match change {
            BackupChange::Succeeded(started_ms) => *started_ms > self.last_ms,
            BackupChange::Failed => !self.has_failed,
            BackupChange::BeginRestore(namespace, _) => !self.restores.contains_key(namespace),
            BackupChange::ContinueRestore(namespace, next) => {
                let mark = self.restores.get(namespace);
                mark.is_some_and(|it| it.backup == next.backup && it.position < next.position)
            }
            BackupChange::EndRestore(namespace, backup) => {
                self.restores.get(namespace).is_some_and(|mark| mark.backup == *backup)
            }
        }
    }

    /// Makes a change, unless it has been made or no longer applies.
    pub fn apply(&mut self, change: &BackupChange) {
        match change {
            _ if !self.awaits(change) => {}
            BackupChange::Succeeded(started_ms) => {
                self.last_ms = *started_ms;
                self.has_failed = false;
            }
            BackupChange::Failed => self.has_failed = true,
            BackupChange::BeginRestore(namespace, mark)
            | BackupChange::ContinueRestore(namespace, mark) => {
                self.restores.insert(*namespace, mark.clone());
            }
            BackupChange::EndRestore(namespace, _) => {
                self.restores.remove(namespace);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_change_does_not_undo_a_newer_one() {
        let (mut backups, namespace) = (Backups::default(), NamespaceId(3));
        let mark = |backup: &str, position| RestoreMark { backup: backup.to_owned(), position };
        for change in [
            BackupChange::Succeeded(9),
            BackupChange::Failed,
            BackupChange::Succeeded(7),
            BackupChange::BeginRestore(namespace, mark("a", 0)),
            BackupChange::ContinueRestore(namespace, mark("a", 2)),
            BackupChange::ContinueRestore(namespace, mark("a", 1)),
            BackupChange::BeginRestore(namespace, mark("b", 0)),
            BackupChange::ContinueRestore(namespace, mark("b", 5)),
            BackupChange::EndRestore(namespace, "b".to_owned()),
        ] {
            backups.apply(&change);
        }
        let restores = BTreeMap::from([(namespace, mark("a", 2))]);
        assert_eq!(backups, Backups { last_ms: 9, has_failed: true, restores });
        backups.apply(&BackupChange::EndRestore(namespace, "a".to_owned()));
        backups.apply(&BackupChange::ContinueRestore(namespace, mark("a", 3)));
        assert!(backups.restores.is_empty());
    }
}
