//! Records failed reads and damaged data.
//!
//! A failed read affects only its own request. The request gets an error that names the disk, other replicas answer
//! instead, and the node keeps serving. Damage (a checksum mismatch) is saved for the server, which decides whether to
//! discard the engine's data.

use std::sync::atomic::{AtomicU64, Ordering};

use moim_storage::StorageError;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::error;

/// Damage that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The engine's error.
    pub error: StorageError,
    /// Whether writes have become impossible, so that waiting cannot help.
    pub is_final: bool,
}

/// The disk's faults. All threads that use the disk share this record.
#[derive(Debug, Default)]
pub struct Faults {
    damage: Mutex<Option<Damage>>,
    found: Notify,
    corrupt: AtomicU64,
    failed: AtomicU64,
}

impl Faults {
    /// Records a failed read.
    pub fn read(&self, error: &StorageError) {
        let (counter, is_damage) = match error {
            StorageError::Corruption(_) => (&self.corrupt, true),
            _ => (&self.failed, false),
        };
        let so_far = counter.fetch_add(1, Ordering::Relaxed) + 1;
        // Log the first failure, and later ones less and less often.
        if so_far.is_power_of_two() {
            error!(so_far, "a read failed: {error}");
        }
        if is_damage {
            self.damaged(error, false);
        }
    }

    /// Records a failed write, if corruption caused it.
    pub(super) fn write(&self, error: &StorageError) {
        if matches!(error, StorageError::Corruption(_)) {
            self.damaged(error, true);
        }
    }

    /// Records damage. `is_final` means that writes have become impossible.
    pub fn damaged(&self, error: &StorageError, is_final: bool) {
        let mut damage = self.damage.lock();
        if damage.as_ref().is_none_or(|known| is_final && !known.is_final) {
            *damage = Some(Damage { error: error.clone(), is_final });
            self.found.notify_one();
        }
    }

    /// Waits until damage is found. A later call returns only when the damage becomes final.
    pub async fn next_damage(&self) -> Damage {
        loop {
            self.found.notified().await;
            let damage = self.damage.lock();
            if let Some(damage) = damage.as_ref() {
                return damage.clone();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_reported_once_and_again_when_it_is_final() {
        let faults = Faults::default();
        let corrupt = StorageError::Corruption("checksum".to_owned());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let next = || {
            let wait = std::time::Duration::from_millis(20);
            runtime.block_on(async { tokio::time::timeout(wait, faults.next_damage()).await.ok() })
        };
        faults.read(&StorageError::Io("unreadable".to_owned()));
        assert_eq!(next(), None);
        faults.read(&corrupt);
        faults.read(&corrupt);
        assert_eq!(next().map(|damage| damage.is_final), Some(false));
        faults.read(&corrupt);
        assert_eq!(next(), None);
        faults.write(&corrupt);
        assert_eq!(next().map(|damage| damage.is_final), Some(true));
    }
}
