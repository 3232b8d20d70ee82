//! Chooses the id of a run, and the earlier backup and the journal whose files it may reuse.

use super::CreateOptions;
use crate::backup::data_file::Sizes;
use crate::backup::id;
use crate::backup::journal::{self, Header, Journal, Run};
use crate::backup::manifest::{self, Manifest, Scope};
use crate::backup::place::Place;
use crate::{Job, Result};

/// The state from which a run starts.
pub(super) struct Start<'a> {
    pub(super) header: Header,
    pub(super) journal: Journal<'a>,
    pub(super) base: Option<Manifest>,
    /// Whether the run reads a cut. Only then does a fingerprint describe the records that were read.
    pub(super) has_cut: bool,
}

impl<'a> Start<'a> {
    /// Writes the header of a new journal.
    pub(super) fn begin(
        place: &'a Place,
        scope: Scope,
        (started_ms, has_cut): (u64, bool),
        options: &CreateOptions,
        job: &Job,
    ) -> Result<Self> {
        let (ids, runs) = (manifest::ids(place)?, journal::runs(place)?);
        let mut base = newest_of_scope(place, &ids, &scope, job)?;
        let mut header = Header {
            id: id::after(ids.last().max(runs.last().map(|run| &run.id)), started_ms * 1_000),
            scope,
            started_ms,
            base: base.as_ref().map(|base| base.id.clone()),
            recipients: options.recipients.names(),
            inherited: Vec::new(),
            inherited_since_ms: None,
        };
        let unfinished = runs.iter().rev().filter(|run| !ids.contains(&run.id));
        let continued = inherit(place, unfinished, &mut header)?;
        if let Some((_, started_ms)) = continued.filter(|_| options.allow_stale) {
            header.started_ms = header.started_ms.min(started_ms);
        }
        let journal = Journal::begin(place, &header)?;

        // If another backup finished before the header was there, a prune may be removing the files.
        let ids_now = manifest::ids(place)?;
        if ids_now != ids
            && newest_of_scope(place, &ids_now, &header.scope, job)?.map(|it| it.id) != header.base
        {
            (base, header.inherited) = (None, Vec::new());
        }
        if continued.as_ref().is_some_and(|(run, _)| !run.is_resumable(place)) {
            header.inherited.clear();
        }
        if let Some((run, _)) = continued.filter(|_| !header.inherited.is_empty()) {
            job.progress.note(&format!("continuing from the unfinished backup {}", run.id));
        }
        let base = base.filter(|base| base.recipients == header.recipients);
        Ok(Self { header, journal, base, has_cut })
    }
}

/// Copies the entries of the newest journal that fits into the header. That journal's run may still
/// be working. Returns the run, and the time since which its files were read.
fn inherit<'r>(
    place: &Place,
    newest_first: impl Iterator<Item = &'r Run>,
    header: &mut Header,
) -> Result<Option<(&'r Run, u64)>> {
    for run in newest_first.filter(|run| run.is_resumable(place)) {
        let fits = |other: &Header| {
            (&other.scope, &other.base, &other.recipients)
                == (&header.scope, &header.base, &header.recipients)
        };
        if let Some(other) = run.header(place)?.filter(fits)
            && let Some(steps) = run.read(place)?
        {
            header.inherited = steps.segments(&Sizes::list(place)?);
            if !header.inherited.is_empty() {
                let since_ms = other.inherited_since_ms.unwrap_or(other.started_ms);
                header.inherited_since_ms = Some(since_ms);
                return Ok(Some((run, since_ms)));
            }
        }
    }
    Ok(None)
}

fn newest_of_scope(
    place: &Place,
    ids: &[String],
    scope: &Scope,
    job: &Job,
) -> Result<Option<Manifest>> {
    for id in ids.iter().rev() {
        match Manifest::fetch(place, id)? {
            Ok(manifest) if manifest.scope == *scope => return Ok(Some(manifest)),
            Ok(_) => {}
            Err(error) => job.progress.note(&format!("warning: {error}")),
        }
    }
    Ok(None)
}
