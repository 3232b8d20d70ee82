//! Removes old backups, and the data files that nothing names any more.
//!
//! Backups may run meanwhile. These rules keep their files safe without a lock:
//!
//! - A run names a new file in its journal before it uploads the file, and it writes its manifest
//!   before it removes its journal. `prune` lists the data files first, then reads the journals, and
//!   then reads the manifests. So it sees a name for each listed file that a run needs.
//! - The only old files that a run names are those of its base, which was the newest backup of its
//!   scope. `prune` keeps the newest backup of each scope, and the base of each journal.
//! - `prune` removes manifests before data files, so an interruption leaves only whole backups.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::journal::{self, Run};
use super::manifest::{self, Manifest, Summary};
use super::place::{Folder, Place};
use super::{data_file, id};
use crate::{Job, Result};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// A journal that has not changed for this long belongs to an abandoned run.
const ABANDONED_AFTER_MS: u64 = 2 * DAY_MS;

/// Which backups to keep. The rules apply separately to each cluster, and to each namespace that was
/// backed up alone. The newest backup and the newest complete backup are always kept.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// Keep this many of the newest backups.
    pub last: usize,
    /// Keep the newest complete backup of each of the last UTC days that have one.
    pub daily: usize,
    /// Likewise for weeks, which begin on Monday.
    pub weekly: usize,
}

/// The backups and files that a prune removes.
#[derive(Debug, Default, Serialize)]
pub struct PrunePlan {
    /// The ids of the backups that stay.
    pub kept: Vec<String>,
    /// The ids of the backups to remove.
    pub removed: Vec<String>,
    /// The number of data files to remove.
    pub files: usize,
    /// Their size.
    pub bytes: u64,
    #[serde(skip)]
    unused_files: BTreeMap<String, u64>,
    #[serde(skip)]
    ended_runs: Vec<Run>,
}

/// Finds out what a prune removes, and changes nothing.
pub fn plan_prune(place: &Place, retention: Retention, job: &Job) -> Result<PrunePlan> {
    let files = place.list(Folder::Data)?.into_iter().filter(|it| data_file::is_name(&it.name));
    let unused_files = files.map(|file| (file.name, file.bytes)).collect();
    let mut plan = PrunePlan { unused_files, ..PrunePlan::default() };

    let mut backups = Vec::new();
    for id in manifest::ids(place)? {
        backups.push(read(place, &id, job)?.summary());
    }
    if backups.is_empty() {
        return Err(manifest::no_backup(place));
    }
    let kept = retention.select(&backups);
    plan.removed = backups.iter().map(|it| it.id.clone()).filter(|id| !kept.contains(id)).collect();

    for run in journal::runs(place)? {
        let is_abandoned = id::now_ms().saturating_sub(run.active_ms) > ABANDONED_AFTER_MS;
        if is_abandoned || backups.iter().any(|backup| backup.id == run.id) {
            plan.ended_runs.push(run);
            continue;
        }
        let base = run.header(place)?.and_then(|header| header.base);
        plan.removed.retain(|id| Some(id) != base.as_ref());
        for file in run.entries(place)?.iter().flat_map(|entry| &entry.segment.files) {
            plan.unused_files.remove(&file.sha256);
        }
    }

    // A run may have finished since the first listing.
    plan.kept = manifest::ids(place)?.into_iter().filter(|id| !plan.removed.contains(id)).collect();
    for id in &plan.kept {
        for file in read(place, id, job)?.files() {
            plan.unused_files.remove(&file.sha256);
        }
    }
    (plan.files, plan.bytes) = (plan.unused_files.len(), plan.unused_files.values().sum());
    Ok(plan)
}

/// Reads a manifest. If one is damaged, it is unknown which files are in use.
fn read(place: &Place, id: &str, job: &Job) -> Result<Manifest> {
    job.interrupt.check()?;
    let remedy = "nothing was removed; repair or delete that file, and prune again";
    Manifest::fetch(place, id)?.map_err(|error| error.with_remedy(remedy))
}

impl PrunePlan {
    /// Removes the backups and files.
    pub fn execute(&self, place: &Place, job: &Job) -> Result<()> {
        job.progress.begin("pruning");
        for run in &self.ended_runs {
            run.remove(place)?;
        }
        for id in &self.removed {
            place.delete(Folder::Backups, &manifest::file_name(id))?;
        }
        for (done, (name, bytes)) in (0..).zip(&self.unused_files) {
            job.interrupt.check()?;
            job.progress.set_position(done, self.files as u64);
            place.delete(Folder::Data, name)?;
            job.progress.add(0, *bytes);
        }
        place.remove_leftovers()
    }
}

impl Retention {
    /// The ids to keep. The backups are sorted from oldest to newest.
    fn select(self, backups: &[Summary]) -> BTreeSet<String> {
        let mut scopes = BTreeMap::<_, Vec<&Summary>>::new();
        for backup in backups.iter().rev() {
            scopes.entry((&backup.cluster, &backup.namespace)).or_default().push(backup);
        }
        let day = |backup: &Summary| backup.started_ms / DAY_MS;
        let mut kept: Vec<&Summary> = Vec::new();
        for newest_first in scopes.values() {
            let complete = || newest_first.iter().copied().filter(|backup| backup.complete);
            kept.extend(newest_first.iter().copied().take(self.last.max(1)));
            kept.extend(complete().next());
            let (mut days, mut weeks) = (BTreeSet::new(), BTreeSet::new());
            kept.extend(complete().filter(|it| days.insert(day(it))).take(self.daily));
            // The first day of Unix time was a Thursday.
            kept.extend(complete().filter(|it| weeks.insert((day(it) + 3) / 7)).take(self.weekly));
        }
        kept.into_iter().map(|backup| backup.id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup at an hour of a day in January 2024, which began on a Monday.
    fn backup(day: u8, hour: u8) -> Summary {
        let started_ms =
            id::parse(&format!("202401{day:02}T{hour:02}0000.000000Z")).unwrap() / 1_000;
        Summary {
            id: format!("{day:02}/{hour:02}"),
            cluster: "c".to_owned(),
            namespace: None,
            started_ms,
            finished_ms: started_ms,
            namespaces: Vec::new(),
            keys: 0,
            files: 0,
            bytes: 0,
            complete: true,
            complete_for_w: 1,
        }
    }

    fn kept(backups: &[Summary], last: usize, daily: usize, weekly: usize) -> String {
        Vec::from_iter(Retention { last, daily, weekly }.select(backups)).join(" ")
    }

    #[test]
    fn each_rule_keeps_the_newest_backup_of_its_periods() {
        let days = [1, 7, 8, 14, 15, 20];
        let backups: Vec<_> =
            days.iter().flat_map(|day| [backup(*day, 0), backup(*day, 23)]).collect();
        assert_eq!(kept(&backups, 0, 0, 0), "20/23");
        assert_eq!(kept(&backups, 3, 0, 0), "15/23 20/00 20/23");
        assert_eq!(kept(&backups, 1, 3, 0), "14/23 15/23 20/23");
        assert_eq!(kept(&backups, 2, 0, 9), "07/23 14/23 20/00 20/23");
    }

    #[test]
    fn a_lesser_backup_does_not_replace_the_last_whole_one() {
        let backups = [
            backup(1, 0),
            backup(2, 0),
            Summary { complete: false, ..backup(3, 0) },
            Summary { namespace: Some("carts".to_owned()), ..backup(4, 0) },
            Summary { cluster: "new".to_owned(), ..backup(5, 0) },
        ];
        assert_eq!(kept(&backups, 1, 0, 0), "02/00 03/00 04/00 05/00");
    }
}
