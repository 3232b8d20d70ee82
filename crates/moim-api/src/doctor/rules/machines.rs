//! Rules about the machines that the servers run on: disks, clocks, cores and the limit of open files.

use moim_core::sort::CompactSort as _;

use crate::document::{self, Local};
use crate::duration::print_ms;

use crate::doctor::survey::{Answer, Survey};
use crate::document::{Check, Finding};
use crate::words;

/// The default of `node.disk_used_percent_max`, for servers that do not report the setting.
const DISK_USED_PERCENT_MAX_DEFAULT: u8 = 90;

/// A disk gets a warning this many percentage points below its limit.
const DISK_MARGIN_PERCENT: u8 = 5;

/// A forecast is reported if the disk will be full within three days, in milliseconds.
const FORECAST_MS_MAX: u64 = 72 * 3_600_000;

/// With a limit of 100 %, a disk gets no warning while this much is free. Any compaction fits into that space.
const DISK_AMPLE_BYTES: u64 = 1 << 30;

/// A server gets a warning when it has this percentage of its limit of files open.
const FILES_USED_PERCENT_MAX: u64 = 80;

/// A node's thread is saturated if it is busy for this percentage of the time, and if its inputs wait
/// this many microseconds. A thread is already that busy at half of its capacity.
const BUSY_PERCENT_MIN: u64 = 90;
const INPUT_WAIT_US_MIN: u64 = 1_000;

/// The most shards that the doctor recommends at once, like `node.shards = "auto"`.
const SHARDS_RECOMMENDED_MAX: u32 = 16;

/// A busy thread mostly waits for other processes if its own process uses fewer cores than this.
const RUNNING_CORES_MIN: f64 = 0.8;

/// Another shard needs about this many cores.
const UNUSED_CORES_MIN: f64 = 0.8;

const DISK_REMEDY: &str = "Free space on that file system, enlarge it, delete keys, or add servers \
     (docs/runbooks/disks-full.md).";

const CLOCK_REMEDY: &str = "Correct that machine's clock and keep it synchronised with NTP \
     (docs/runbooks/wrong-clock.md).";

/// The figures of each of a server's nodes.
pub(super) fn locals(answer: &Answer) -> Vec<&Local> {
    answer.status.shards.iter().map(|shard| &shard.local).collect()
}

/// Reports disks that are full or nearly full, and damaged data that was set aside.
pub(super) fn disks(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (server, answer) in survey.answers() {
        findings.extend(disk_room(answer).map(|finding| finding.at(&server.address)));
        let set_aside: Vec<_> = locals(answer).into_iter().flat_map(|it| &it.set_aside_s).collect();
        if let Some(last_s) = set_aside.iter().max() {
            let problem = format!(
                "The server found damaged data {}, and kept it last as data.corrupt-{last_s}.",
                words::counted(set_aside.len(), "time")
            );
            let remedy = "Check the disk and the memory (smartctl, kernel log). Then delete the \
                 data.corrupt-* directories in its data directory.";
            findings.push(Finding::warning(Check::Disk, problem, remedy).at(&server.address));
        }
    }
    findings
}

/// Says when a growing disk will be full, if a member is away.
pub(super) fn disk_forecasts(survey: &Survey) -> Vec<Finding> {
    let Some(away) = survey.best.nodes.iter().find(|node| node.state == "unreachable") else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for (server, answer) in survey.answers() {
        let Some(left_ms @ ..=FORECAST_MS_MAX) = disk_full_in_ms(answer) else { continue };
        let problem = format!(
            "At its present growth, the disk will reject new values in {}. Some deleted and expired \
             keys keep their space while node {} is away.",
            print_ms(left_ms),
            away.node
        );
        let remedy = "Bring that node back, or remove it if it is gone for good. Until then, enlarge \
             the disk or write less (docs/runbooks/disks-full.md).";
        findings.push(Finding::warning(Check::Disk, problem, remedy).at(&server.address));
    }
    findings
}

/// Returns when the disk will reach its limit, if it is below that and growing.
fn disk_full_in_ms(answer: &Answer) -> Option<u64> {
    let local = *locals(answer).first()?;
    let used_bytes = local.disk_size_bytes.saturating_sub(local.disk_available_bytes);
    let limit_bytes =
        u128::from(local.disk_size_bytes) * u128::from(disk_limit_percent(answer)) / 100;
    let left_bytes = limit_bytes.checked_sub(used_bytes.into())?;
    (left_bytes * 3_600_000).checked_div(local.disk_growth_bytes_per_hour?.into())?.try_into().ok()
}

fn disk_limit_percent(answer: &Answer) -> u8 {
    answer
        .status
        .server
        .as_ref()
        .map_or(DISK_USED_PERCENT_MAX_DEFAULT, |it| it.disk_used_percent_max)
}

fn disk_room(answer: &Answer) -> Option<Finding> {
    let locals = locals(answer);
    let limit = disk_limit_percent(answer);
    // The shards of a server share a file system.
    let Local { disk_available_bytes: available, disk_size_bytes: size, .. } = **locals.first()?;
    let used =
        (u128::from(size.saturating_sub(available)) * 100).checked_div(size.into()).unwrap_or(0);
    let usage = format!("The disk is {used} % full, with {} left.", words::bytes(available));
    let is = |room: &str| locals.iter().any(|local| local.disk_room == room);
    if is("exhausted") {
        let problem = format!(
            "{usage} A commit did not fit, so the server stores nothing, not even deletions."
        );
        return Some(Finding::critical(Check::Disk, problem, DISK_REMEDY));
    }
    if is("low") {
        let problem = format!(
            "{usage} The server rejects new values (node.disk_used_percent_max is {limit})."
        );
        return Some(Finding::critical(Check::Disk, problem, DISK_REMEDY));
    }
    if limit == 100 && available >= DISK_AMPLE_BYTES {
        return None;
    }
    let is_near = size > 0 && used >= limit.saturating_sub(DISK_MARGIN_PERCENT).into();
    let problem = format!("{usage} The server will reject new values above {limit} %.");
    is_near.then(|| Finding::warning(Check::Disk, problem, DISK_REMEDY))
}

/// Compares each server's clock with the median of all servers' clocks, and that median with this
/// machine's clock. Only the second comparison notices that most servers are wrong.
///
/// A finding needs a difference that is certain: the errors of both measurements are subtracted, so
/// a slow answer never looks like a wrong clock.
pub(super) fn clocks(survey: &Survey) -> Vec<Finding> {
    let measured: Vec<_> = survey
        .answers()
        .filter_map(|(server, answer)| {
            Some((server, answer, answer.clock?, answer.status.server.as_ref()?))
        })
        .collect();
    let mut offsets: Vec<_> = measured.iter().map(|&(_, _, clock, _)| clock).collect();
    offsets.compact_sort_by_key(|clock| clock.ahead_ms);
    // Of two middle clocks, the one nearer to this machine's is taken to be right.
    let middle = [offsets.len().saturating_sub(1) / 2, offsets.len() / 2];
    let middle = middle.into_iter().filter_map(|at| offsets.get(at));
    let Some(&median) = middle.min_by_key(|clock| clock.ahead_ms.unsigned_abs()) else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for &(server, answer, clock, settings) in &measured {
        let ahead_ms = clock.ahead_ms.saturating_sub(median.ahead_ms);
        let certain_ms = ahead_ms.unsigned_abs().saturating_sub(clock.error_ms + median.error_ms);
        let finding = wrong_clock(ahead_ms, certain_ms, settings)
            .or_else(|| timestamps_ahead(answer, settings));
        findings.extend(finding.map(|finding| finding.at(&server.address)));
    }
    let skew_ms =
        measured.iter().map(|(.., settings)| settings.max_clock_skew_ms).min().unwrap_or(0);
    if median.ahead_ms.unsigned_abs().saturating_sub(median.error_ms) > skew_ms / 2 {
        findings.push(Finding::warning(
            Check::Clock,
            format!(
                "The clocks of most servers are {} the clock of this machine.",
                difference(median.ahead_ms)
            ),
            "Find out which side is right. Keys expire by the servers' clocks.",
        ));
    }
    findings
}

fn wrong_clock(ahead_ms: i64, certain_ms: u64, settings: &document::Server) -> Option<Finding> {
    /// The alert `MoimClockSkew` fires above this error, and its runbook asks the doctor.
    const ALERT_MS: u64 = 250;
    let limit_ms = settings.max_clock_skew_ms;
    let problem = format!(
        "The server's clock is {} the clocks of the other servers. It depends on them for its \
         time. Clocks may differ by {} (cluster.max_clock_skew_ms).",
        difference(ahead_ms),
        print_ms(limit_ms)
    );
    if certain_ms > limit_ms {
        return Some(Finding::critical(Check::Clock, problem, CLOCK_REMEDY));
    }
    // Two clocks that are each half of the limit off, in opposite directions, reach the limit.
    if certain_ms > limit_ms / 2 {
        return Some(Finding::warning(Check::Clock, problem, CLOCK_REMEDY));
    }
    (certain_ms > ALERT_MS).then(|| Finding::note(Check::Clock, problem, CLOCK_REMEDY))
}

fn timestamps_ahead(answer: &Answer, settings: &document::Server) -> Option<Finding> {
    let ahead_ms = locals(answer).iter().map(|local| local.timestamps_ahead_ms).max()?;
    let problem = format!(
        "The server's clock was set back, and its timestamps are still {} ahead. Until then, a \
         ring change cannot finish. Writes that failed while the clock was wrong can take effect \
         then.",
        print_ms(ahead_ms)
    );
    let remedy = "Wait, or refill the server from the others (docs/runbooks/wrong-clock.md).";
    (ahead_ms > settings.max_clock_skew_ms).then(|| Finding::warning(Check::Clock, problem, remedy))
}

fn difference(ahead_ms: i64) -> String {
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!("{} {direction}", print_ms(ahead_ms.unsigned_abs()))
}

/// Reports servers whose limit of open files is too low.
pub(super) fn open_files(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Raise the hard limit (ulimit -Hn, LimitNOFILE= in systemd, --ulimit nofile= in Docker) \
         and restart the server, or lower node.redis_connections_max and \
         node.http_connections_max.";
    let mut findings = Vec::new();
    for (server, answer) in survey.answers() {
        let Some(process) = &answer.status.server else { continue };
        let Some(limit) = process.files_max else { continue };
        let problem = if process.files_open.saturating_mul(100)
            >= limit.saturating_mul(FILES_USED_PERCENT_MAX)
        {
            format!(
                "The server has {} files and connections open, and may open {limit}.",
                process.files_open
            )
        } else if process.connections_reduced {
            format!(
                "The server may open only {limit} files, so it accepts fewer connections than \
                 its settings allow."
            )
        } else {
            continue;
        };
        findings.push(Finding::warning(Check::Files, problem, REMEDY).at(&server.address));
    }
    findings
}

/// Reports servers that leave cores unused although one of their nodes is saturated.
pub(super) fn cores(survey: &Survey) -> Vec<Finding> {
    let check = |answer: &Answer| {
        let status = &answer.status;
        let (used, limit) = (status.local.cpu_cores?, status.server.as_ref()?.cpu_limit_cores?);
        let is_behind =
            |local: &&Local| local.input_wait_us.is_none_or(|us| us >= INPUT_WAIT_US_MIN);
        let busy = locals(answer)
            .into_iter()
            .filter(is_behind)
            .filter_map(|local| local.busy_percent)
            .max()?;
        let fitting = (1..=SHARDS_RECOMMENDED_MAX).filter(|&it| f64::from(2 * it) <= limit).count();
        let remedy = format!(
            "If the other servers are less busy, run `moim status --hot` and spread the clients over all servers. \
             Otherwise restart each server with node.shards = {} (docs/operations/resizing.md#add-shards).",
            fitting.max(locals(answer).len() + 1)
        );
        let problem = format!(
            "A node runs on one core, and is busy {busy} % of the time. The server uses only {used:.1} of its {limit} cores."
        );
        (busy >= BUSY_PERCENT_MIN && used >= RUNNING_CORES_MIN && limit - used >= UNUSED_CORES_MIN)
            .then(|| Finding::note(Check::Cores, problem, remedy))
    };
    survey
        .answers()
        .filter_map(|(server, answer)| Some(check(answer)?.at(&server.address)))
        .collect()
}
