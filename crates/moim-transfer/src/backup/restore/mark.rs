//! The mark that closes a namespace during a restore, and that has only one owner.
//!
//! The upper half of a mark's position numbers the run that owns the restore. The lower half counts
//! the files that are written. A new run takes the restore over by raising the upper half. Each
//! request names the position that it expects, so the cluster rejects the requests of an older run.
//! That run could otherwise overwrite the writes of clients after the namespace has opened.

use moim_api::document::Restore;

use crate::backup::database::Database;
use crate::{Error, Result};

const RUN_SHIFT: u32 = 32;

/// How far the restore of one namespace has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// This many files are written, and no key of them is left out or changed.
    Written(u32),
    /// All namespaces are written, and their marks are being removed.
    Opening,
    /// Likewise, but some keys of the backup were left out.
    OpeningWithGaps,
}

impl Stage {
    const OPENING: u32 = u32::MAX - 1;

    pub(super) fn of(mark: &Restore) -> Self {
        match u32::try_from(mark.position % (1 << RUN_SHIFT)).unwrap_or(0) {
            Self::OPENING => Self::Opening,
            u32::MAX => Self::OpeningWithGaps,
            files => Self::Written(files),
        }
    }

    /// The number of files that need not be written again.
    pub(super) fn files(self, total: usize) -> usize {
        match self {
            Self::Written(files) => total.min(files as usize),
            Self::Opening | Self::OpeningWithGaps => total,
        }
    }

    fn number(self) -> u64 {
        u64::from(match self {
            Self::Written(files) => files,
            Self::Opening => Self::OPENING,
            Self::OpeningWithGaps => u32::MAX,
        })
    }
}

/// A mark that this run owns.
pub(super) struct Claim<'a> {
    database: &'a dyn Database,
    namespace: &'a str,
    text: &'a str,
    run: u64,
    pub(super) stage: Stage,
}

impl<'a> Claim<'a> {
    /// Takes over an existing mark. The restore continues at `stage`, unless the mark is behind that.
    pub(super) fn take(
        database: &'a dyn Database,
        namespace: &'a str,
        text: &'a str,
        stage: Stage,
    ) -> Result<Self> {
        let found = database.restore_mark(namespace)?;
        // Two runs that start together get different numbers.
        let run = (found.position >> RUN_SHIFT) + fastrand::u64(1..=1_024);
        let stage = match Stage::of(&found) {
            Stage::OpeningWithGaps if stage >= Stage::Opening => Stage::OpeningWithGaps,
            found => stage.min(found),
        };
        let claim = Self { database, namespace, text, run, stage };
        if found.backup.as_deref() != Some(text) {
            return Err(claim.lost());
        }
        claim.write(found.position)?;
        Ok(claim)
    }

    pub(super) fn position(&self) -> u64 {
        self.run << RUN_SHIFT | self.stage.number()
    }

    /// Saves the progress. It also checks that this run still owns the mark.
    pub(super) fn advance(&mut self, stage: Stage) -> Result<()> {
        let expected = self.position();
        self.stage = self.stage.max(stage);
        self.write(expected)
    }

    /// Removes the mark, so that clients can use the namespace.
    pub(super) fn release(&self) -> Result<()> {
        self.database.remove_restore_mark(self.namespace, self.position())
    }

    fn write(&self, expected: u64) -> Result<()> {
        let wanted = Restore { backup: Some(self.text.to_owned()), position: self.position() };
        let stored = self.database.set_restore_mark(self.namespace, &wanted, Some(expected))?;
        if stored == wanted { Ok(()) } else { Err(self.lost()) }
    }

    fn lost(&self) -> Error {
        let name = self.namespace;
        Error::failed(format!(
            "another command has taken over or ended the restore of namespace '{name}'"
        ))
    }
}
