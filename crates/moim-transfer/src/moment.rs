//! Lets a backup or an export read the cluster at one moment.

use crate::backup::Database;
use crate::{ErrorKind, Job, Result};

/// The most cuts that a command takes if servers lose them.
const CUTS_MAX: u32 = 3;

/// The risks that the operator has accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Consent {
    /// The command goes on if too few nodes answer, and then needs no cut.
    pub allows_incomplete: bool,
    /// The command reads without a cut, and keeps what an interrupted run has read.
    pub allows_stale: bool,
}

/// Runs `read` on a cut of one namespace or of all, and passes it the cut's time. If a server loses the cut, `read` runs again
/// on a new one, provided that it `may_repeat`.
pub(crate) fn read_at_one_moment<T>(
    database: &dyn Database,
    namespace: Option<&str>,
    (consent, may_repeat): (Consent, bool),
    job: &Job,
    mut read: impl FnMut(Option<u64>) -> Result<T>,
) -> Result<T> {
    if consent.allows_stale {
        return read(None);
    }
    let mut cuts_left = if may_repeat { CUTS_MAX } else { 1 };
    loop {
        let time_ms = match database.take_cut(namespace) {
            Ok(time_ms) => time_ms,
            Err(error) if error.kind() == ErrorKind::Interrupted => return Err(error),
            Err(error) if error.kind() == ErrorKind::Unavailable && consent.allows_incomplete => {
                job.progress.note(&format!("warning: {error}"));
                return read(None);
            }
            Err(error) => {
                return Err(
                    error.with_remedy("--allow-stale reads the keys one after the other instead")
                );
            }
        };
        let result = read(Some(time_ms));
        database.end_cut();
        cuts_left -= 1;
        match result {
            Err(error) if error.kind() == ErrorKind::Gone && cuts_left > 0 => {
                job.progress.note(&format!("starting again at a new moment: {error}"));
            }
            result => return result,
        }
    }
}
