//! Rules about slow disks and slow peer links.
//!
//! Each rule has a fixed limit, so it also reports a fault that all servers share. A comparison only
//! finds a slow disk earlier, or tells which end of the slow links is at fault.

use moim_core::maps::VecMap;

use super::list;
use super::machines::locals;
use crate::doctor::survey::{Answer, Server, Survey};
use crate::document::{Check, Finding};
use crate::duration::print_ms;

/// A disk is slow if a commit takes this many milliseconds. The alert `MoimCommitsSlow` has the same limit.
const COMMIT_MS_SLOW: u64 = 100;

/// From this many milliseconds on, a disk is also slow if another one is [`FACTOR`] times as fast. A
/// node with the default settings then passes its work to others.
const COMMIT_MS_MIN: u64 = 25;
const FACTOR: u64 = 4;

/// A slow link takes at least this many milliseconds for a ping. A lost packet costs 100 or more.
const PING_MS_MIN: u64 = 75;

/// A ping also waits for the threads of both nodes. So this higher limit applies if a node of the data
/// centre is busy for [`BUSY_PERCENT_MIN`] of the time. A lost packet usually still exceeds it.
const BUSY_PING_MS_MIN: u64 = 150;
const BUSY_PERCENT_MIN: u64 = 70;

/// Reports servers whose commits take long, or much longer than those of the fastest server in their data centre.
pub(super) fn disks(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Check its volume, the kernel's log, and other programs that use the disk \
         (docs/runbooks/slow-server.md).";
    let commit_ms = |answer: &Answer| locals(answer).iter().filter_map(|it| it.commit_ms).max();
    let check = |(server, answer): (&Server, &Answer)| {
        let own_ms = commit_ms(answer).filter(|ms| *ms >= COMMIT_MS_MIN)?;
        let own = format!("The server's disk takes {} for a commit.", print_ms(own_ms));
        let problem = match survey.neighbours(server).filter_map(commit_ms).min() {
            Some(fastest_ms) if own_ms / FACTOR >= fastest_ms => {
                format!("{own} The fastest other server takes {}.", print_ms(fastest_ms))
            }
            _ if own_ms >= COMMIT_MS_SLOW => own,
            _ => return None,
        };
        Some(Finding::warning(Check::Slow, problem, REMEDY).at(&server.address))
    };
    survey.answers().filter_map(check).collect()
}

/// Reports servers whose links are mostly slow. A data centre gets one finding if half of its servers
/// are affected, because the links of its healthy servers are then mostly slow too.
pub(super) fn links(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Check the network for lost packets, the CPU, and `SLOWLOG GET` for slow \
         commands (docs/runbooks/slow-server.md).";
    let links = measured_links(survey);
    let mut centres = VecMap::<_, Vec<&Server>>::new();
    for (server, _) in survey.answers() {
        centres.entry(server.dc()).or_default().push(server);
    }
    let mut findings = Vec::new();
    for servers in centres.values() {
        let mut nodes = servers.iter().flat_map(|it| &it.answer).flat_map(locals);
        let is_busy = nodes.any(|it| it.busy_percent >= Some(BUSY_PERCENT_MIN));
        let limit_ms = if is_busy { BUSY_PING_MS_MIN } else { PING_MS_MIN };
        let slow_ms = |server: &Server| {
            let own = links.iter().filter(|(ends, _)| ends.contains(&server.address.as_str()));
            let own: Vec<u64> = own.map(|(_, &ms)| ms).collect();
            // One slow link among several servers does not show which of its ends is at fault.
            if own.len() < 2 && servers.len() > 2 {
                return None;
            }
            lower_median(own)
                .filter(|ms| *ms >= limit_ms && is_slow_for_a_peer(server, limit_ms, survey))
        };
        let slow: Vec<_> =
            servers.iter().filter_map(|it| Some((&it.address, slow_ms(it)?))).collect();
        if 2 * slow.len() >= servers.len() {
            let problem = format!(
                "Pings often take {} between all or most of these servers: {}.",
                print_ms(slow.iter().map(|(_, ms)| *ms).min().unwrap_or(0)),
                list(servers.iter().map(|it| &it.address))
            );
            findings.push(Finding::warning(Check::Slow, problem, REMEDY));
            continue;
        }
        for (address, ms) in slow {
            let problem =
                format!("Pings between this server and its peers often take {}.", print_ms(ms));
            findings.push(Finding::warning(Check::Slow, problem, REMEDY).at(address));
        }
    }
    findings
}

/// Returns the longest ping of each pair of servers in one data centre, by their addresses.
/// A delay shows at both ends of a link, so one end is enough.
fn measured_links(survey: &Survey) -> VecMap<[&str; 2], u64> {
    let mut links = VecMap::new();
    for (server, answer) in survey.answers() {
        for seen in &answer.nodes {
            let Some(ms) = seen.ping_ms else { continue };
            let (one, other) = (server.address.as_str(), seen.addresses.http.as_str());
            let longest_ms = links.entry([one.min(other), one.max(other)]).or_default();
            *longest_ms = ms.max(*longest_ms);
        }
    }
    links
}

/// Whether another server has measured a slow ping to this one. A healthy server among stalled ones
/// measures slow pings too, but answers quickly.
fn is_slow_for_a_peer(server: &Server, limit_ms: u64, survey: &Survey) -> bool {
    let mut views = survey.neighbours(server).flat_map(|answer| &answer.nodes);
    views.any(|seen| seen.addresses.http == server.address && seen.ping_ms >= Some(limit_ms))
}

fn lower_median(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}
