//! Removes old backups, and the data files that no backup or journal references.
//!
//! Backups and other prunes may run meanwhile. These rules keep the files safe without a lock:
//!
//! - A new file has a name that no file had before, so an old plan cannot remove it.
//! - A run names a new file in its journal before it uploads the file, and it writes its manifest
//!   before it removes its journal. `prune` lists the data files first, then reads the journals, and
//!   then reads the manifests. So it sees a name for each listed file that a run needs.
//! - If a journal or a manifest disappears before `prune` has read it, `prune` starts again.
//! - A run takes old files only from the newest backup of its scope, and from a recent journal. Its
//!   header names both. If that backup is no longer the newest after the header is written, the run
//!   takes no old files. `prune` keeps the newest backup of each scope, and the base of each journal.
//! - A run that was idle for a day gives up. `prune` removes its journal after two days.
//! - `prune` removes manifests before data files, so an interruption leaves only whole backups.
//!
//! Before it removes a backup, `prune` reads a complete backup of the same scope that stays.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::data_file;
use super::journal::{self, Run};
use super::loss::Loss;
use super::manifest::{self, Manifest, Summary};
use super::place::{Folder, Place};
use super::verify::{Check, verify_files};
use crate::{Error, ErrorKind, Job, Result, text};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// How often the planning starts because other commands have removed files meanwhile.
const ATTEMPTS_MAX: usize = 10;

/// Which backups to keep. The rules apply separately to each cluster, and to each namespace that was
/// backed up alone. The newest backup and the newest complete backup are always kept. So is the newest
/// complete backup that has keys.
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
    /// A message for each backup that was read and found damaged.
    pub damaged: Vec<String>,
    #[serde(skip)]
    unused_files: BTreeMap<String, u64>,
    #[serde(skip)]
    ended_runs: Vec<Run>,
}

/// Plans a prune without changing any file.
pub fn plan_prune(place: &Place, retention: Retention, job: &Job) -> Result<PrunePlan> {
    let mut planner = Planner { place, job, verdicts: BTreeMap::new() };
    for _ in 0..ATTEMPTS_MAX {
        if let Some(plan) = planner.attempt(retention)? {
            return Ok(plan);
        }
    }
    Err(Error::unavailable(format!(
        "other commands keep changing {place}; nothing was removed, so prune again later"
    )))
}

/// Its methods return `None` if another command has removed a file that they need.
struct Planner<'a> {
    place: &'a Place,
    job: &'a Job,
    /// The result of reading each backup, by id.
    verdicts: BTreeMap<String, Result<()>>,
}

impl Planner<'_> {
    fn attempt(&mut self, retention: Retention) -> Result<Option<PrunePlan>> {
        let place = self.place;
        let files = place.list(Folder::Data)?.into_iter().filter(|it| data_file::is_name(&it.name));
        let unused_files = files.map(|file| (file.name, file.bytes)).collect();
        let mut plan = PrunePlan { unused_files, ..PrunePlan::default() };

        let mut backups = Vec::new();
        for id in manifest::ids(place)? {
            let Some(manifest) = self.read(&id)? else { return Ok(None) };
            backups.push(manifest.summary());
        }
        if backups.is_empty() {
            return Err(manifest::no_backup(place));
        }
        let mut kept = retention.select(&backups);
        for newest_first in by_scope(&backups) {
            for loss in retention.keep_losses(&newest_first, &mut kept) {
                self.job.progress.note(&format!("{loss}, so both stay"));
            }
            if newest_first.iter().any(|backup| !kept.contains(&backup.id)) {
                let Some(more) = self.find_last_copies(&newest_first)? else { return Ok(None) };
                kept.extend(more);
            }
        }
        plan.removed =
            backups.iter().map(|it| it.id.clone()).filter(|id| !kept.contains(id)).collect();

        for run in journal::runs(place)? {
            if run.is_abandoned || backups.iter().any(|backup| backup.id == run.id) {
                plan.ended_runs.push(run);
                continue;
            }
            let Some(steps) = run.read(place)? else { return Ok(None) };
            let base = steps.header.and_then(|header| header.base);
            plan.removed.retain(|id| Some(id) != base.as_ref());
            for file in steps.entries.iter().flat_map(|entry| &entry.segment.files) {
                plan.unused_files.remove(&file.sha256);
            }
        }

        // A run may have finished since the first listing.
        plan.kept = manifest::ids(place)?;
        plan.kept.retain(|id| !plan.removed.contains(id));
        for id in &plan.kept {
            let Some(manifest) = self.read(id)? else { return Ok(None) };
            for file in manifest.files() {
                plan.unused_files.remove(&file.sha256);
            }
        }
        let verdicts = backups.iter().filter_map(|backup| self.verdicts.get(&backup.id));
        plan.damaged = verdicts.filter_map(|it| Some(it.as_ref().err()?.to_string())).collect();
        (plan.files, plan.bytes) = (plan.unused_files.len(), plan.unused_files.values().sum());
        Ok(Some(plan))
    }

    /// Returns the backups that must stay under any retention. One is the newest undamaged backup. For each
    /// cache or snapshot that it lacks, the newest undamaged backup with that namespace stays too.
    fn find_last_copies(&mut self, newest_first: &[&Summary]) -> Result<Option<Vec<String>>> {
        let Some(mut ids) = self.find_undamaged(newest_first)? else { return Ok(None) };
        let newest = newest_first.iter().find(|backup| ids.contains(&backup.id));
        let lacking =
            newest.into_iter().flat_map(|it| it.missing_caches().chain(&it.without_snapshot));
        for name in lacking {
            let mut whole = newest_first.to_vec();
            whole.retain(|it| it.has_whole(name));
            // Routine backups never replace an excluded cache, so each prune would read its only backup again.
            if let [only] = whole[..]
                && newest.is_some_and(|it| it.excluded_caches.contains(name))
            {
                self.job.progress.note(&format!(
                    "backup {0} stays as the last one with the cache '{1}'; to remove it, delete backups/{0}.json and prune again",
                    only.id,
                    text::visible(name.as_bytes())
                ));
                ids.push(only.id.clone());
                continue;
            }
            let Some(more) = self.find_undamaged(&whole)? else { return Ok(None) };
            ids.extend(more);
        }
        Ok(Some(ids))
    }

    /// Returns the id of the newest complete backup whose files are undamaged. If there is none, it
    /// returns all ids, because each backup may then have keys that the others lack.
    fn find_undamaged(&mut self, newest_first: &[&Summary]) -> Result<Option<Vec<String>>> {
        let has_complete = newest_first.iter().any(|backup| backup.complete);
        let mut candidates = newest_first.to_vec();
        candidates.retain(|backup| backup.complete || !has_complete);
        // An empty backup is always undamaged, but it cannot replace one that has keys.
        let has_keys = candidates.iter().any(|backup| backup.keys > 0);
        candidates.retain(|backup| backup.keys > 0 || !has_keys);
        for Summary { id, .. } in candidates {
            if !self.verdicts.contains_key(id) {
                let Some(manifest) = self.read(id)? else { return Ok(None) };
                let files: Vec<_> = manifest.files().collect();
                let (check, remedy) = (Check::Checksum(self.place), "create a new backup");
                let verdict = verify_files(check, id, &files, remedy, self.job)?;
                if verdict.is_err() && self.read(id)?.is_none() {
                    return Ok(None);
                }
                self.verdicts.insert(id.clone(), verdict);
            }
            if self.verdicts[id].is_ok() {
                return Ok(Some(vec![id.clone()]));
            }
        }
        Ok(Some(newest_first.iter().map(|backup| backup.id.clone()).collect()))
    }

    /// Reads a manifest. If one is damaged, it is unknown which files are in use.
    fn read(&self, id: &str) -> Result<Option<Manifest>> {
        self.job.interrupt.check()?;
        let remedy = "nothing was removed; repair or delete that file, and prune again";
        let manifest = Manifest::fetch_if_present(self.place, id)?.transpose();
        manifest.map_err(|error| error.with_remedy(remedy))
    }
}

/// Divides backups that are sorted from oldest to newest by their scope, and reverses their order.
fn by_scope(backups: &[Summary]) -> impl Iterator<Item = Vec<&Summary>> {
    let mut scopes = BTreeMap::<_, Vec<&Summary>>::new();
    for it in backups.iter().rev() {
        scopes.entry((&it.cluster, &it.namespace, it.keys_only)).or_default().push(it);
    }
    scopes.into_values()
}

impl PrunePlan {
    /// Removes the backups and files.
    pub fn execute(&self, place: &Place, job: &Job) -> Result<()> {
        job.progress.begin("pruning");
        for run in &self.ended_runs {
            match run.remove(place) {
                // A bucket's retention may still protect a journal when it has released old backups.
                Err(error) if error.kind() == ErrorKind::Failed => {
                    job.progress.note(&format!("warning: {error}"));
                }
                other => other?,
            }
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
    /// Adds the backups around each loss in the longest period of the rules, and returns the losses
    /// that have added one. The backup after a loss stays too, so that the next prune still sees the
    /// loss when the namespace has grown again.
    fn keep_losses<'a>(
        self,
        newest_first: &[&'a Summary],
        kept: &mut BTreeSet<String>,
    ) -> Vec<Loss<'a>> {
        let days = self.daily.max(self.weekly.saturating_mul(7)) as u64;
        let period_start_ms =
            newest_first[0].started_ms.saturating_sub(days.saturating_mul(DAY_MS));
        let staying = self.by_rules(newest_first).into_iter();
        let since_ms = staying.map(|it| it.started_ms).fold(period_start_ms, u64::min);
        let mut losses = Loss::largest_since(newest_first, since_ms);
        losses.retain(|loss| {
            let count = kept.len();
            kept.extend([loss.before.id.clone(), loss.after.id.clone()]);
            kept.len() > count
        });
        losses
    }

    /// The backups of one scope that the three rules keep.
    fn by_rules<'a>(self, newest_first: &[&'a Summary]) -> Vec<&'a Summary> {
        let day = |backup: &Summary| backup.started_ms / DAY_MS;
        let mut kept: Vec<_> = newest_first.iter().copied().take(self.last.max(1)).collect();
        kept.extend(newest_of_periods(newest_first, day, self.daily));
        // The first day of Unix time was a Thursday.
        kept.extend(newest_of_periods(newest_first, |it| (day(it) + 3) / 7, self.weekly));
        kept
    }

    /// The ids to keep. The backups are sorted from oldest to newest.
    fn select(self, backups: &[Summary]) -> BTreeSet<String> {
        let mut kept: Vec<&Summary> = Vec::new();
        for newest_first in by_scope(backups) {
            let complete = || newest_first.iter().copied().filter(|backup| backup.complete);
            kept.extend(self.by_rules(&newest_first));
            kept.extend(complete().next());
            kept.extend(complete().find(|backup| backup.keys > 0));
        }
        kept.into_iter().map(|backup| backup.id.clone()).collect()
    }
}

/// Returns the newest complete backup of each of the last `count` periods. If it lacks a cache, the period's newest backup
/// with that cache is returned too.
fn newest_of_periods<'a>(
    newest_first: &[&'a Summary],
    period: impl Fn(&Summary) -> u64,
    count: usize,
) -> Vec<&'a Summary> {
    let complete = || newest_first.iter().copied().filter(|backup| backup.complete);
    let mut periods = BTreeSet::new();
    let mut kept = Vec::new();
    for newest in complete().filter(|it| periods.insert(period(it))).take(count) {
        kept.push(newest);
        for name in newest.missing_caches() {
            kept.extend(complete().find(|it| period(it) == period(newest) && it.has_whole(name)));
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::id;

    /// A backup at an hour of a day in January 2024, which began on a Monday.
    fn backup(day: u8, hour: u8) -> Summary {
        let started_ms =
            id::parse(&format!("202401{day:02}T{hour:02}0000.000000Z")).unwrap() / 1_000;
        Summary {
            id: format!("{day:02}/{hour:02}"),
            cluster: "c".to_owned(),
            started_ms,
            complete: true,
            ..Summary::default()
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
    fn each_period_keeps_its_newest_backup_with_a_whole_cache() {
        let pages = || vec!["pages".to_owned()];
        let whole = |day, hour| Summary { namespaces: pages(), ..backup(day, hour) };
        let backups = [
            whole(1, 0),
            whole(2, 0),
            Summary { partial_caches: pages(), ..whole(2, 9) },
            whole(3, 0),
            Summary { excluded_caches: pages(), ..backup(3, 9) },
        ];
        assert_eq!(kept(&backups, 1, 2, 0), "02/00 02/09 03/00 03/09");
        assert_eq!(kept(&backups, 1, 0, 1), "03/00 03/09");
    }

    /// Adds a backup in which namespace 0 has this many keys, prunes, and returns the ids that stay.
    fn add_and_prune(backups: &mut Vec<Summary>, new: Summary, keys: u64) -> String {
        let namespace_keys = [("0".to_owned(), keys), ("large".to_owned(), 1 << 20)].into();
        backups.push(Summary { namespace_keys, ..new });
        let retention = Retention { last: 1, daily: 0, weekly: 1 };
        let mut kept = retention.select(backups);
        retention.keep_losses(&backups.iter().rev().collect::<Vec<_>>(), &mut kept);
        backups.retain(|it| kept.contains(&it.id));
        Vec::from_iter(kept).join(" ")
    }

    #[test]
    fn the_backup_before_a_loss_stays_for_the_longest_period() {
        let backups = &mut Vec::new();
        add_and_prune(backups, backup(1, 0), 2_000);
        add_and_prune(backups, Summary { complete: false, ..backup(1, 1) }, 1);
        assert_eq!(add_and_prune(backups, backup(1, 2), 3), "01/00 01/02");
        add_and_prune(backups, backup(2, 0), 5_000);
        assert_eq!(add_and_prune(backups, backup(8, 2), 5_000), "01/00 01/02 08/02");
        assert_eq!(add_and_prune(backups, backup(8, 3), 2_500), "08/03");
    }

    #[test]
    fn many_small_losses_neither_pile_up_nor_displace_a_large_one() {
        let backups = &mut Vec::new();
        add_and_prune(backups, backup(1, 0), 2_000);
        for hour in 1..24 {
            add_and_prune(backups, backup(1, hour), if hour % 2 == 0 { 10 } else { 0 });
        }
        assert_eq!((backups[0].id.as_str(), backups.len()), ("01/00", 6));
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
