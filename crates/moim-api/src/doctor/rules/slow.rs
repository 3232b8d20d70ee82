//! Rules about a server whose disk or peer links are much slower than those of the others.
//!
//! A finding needs a delay that clients notice, and that is several times the delay of the other
//! servers in the same data centre. So distance, load on all servers and a faster machine cause none.

use moim_core::maps::VecMap;

use super::machines::locals;
use crate::doctor::survey::{Answer, Server, Survey};
use crate::document::{Check, Finding};
use crate::duration::print_ms;

/// A slow server's waits are at least this many times as long as those of the others.
const FACTOR: u64 = 4;

/// A slow disk takes at least this many milliseconds for a commit. From about this time on, a node
/// with the default settings passes its work to others.
const COMMIT_MS_MIN: u64 = 25;

/// A slow link takes at least this many milliseconds for a ping. A lost packet costs 100 or more.
const PING_MS_MIN: u64 = 75;

/// Reports servers whose commits take much longer than those of most other servers.
pub(super) fn disks(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Check its volume, the kernel's log, and other programs that use the disk \
         (docs/runbooks/slow-server.md).";
    let commit_ms = |answer: &Answer| locals(answer).iter().filter_map(|it| it.commit_ms).max();
    let check = |(server, answer): (&Server, &Answer)| {
        let own_ms = commit_ms(answer).filter(|ms| *ms >= COMMIT_MS_MIN)?;
        let mut others: Vec<u64> = survey.neighbours(server).filter_map(commit_ms).collect();
        others.sort_unstable();
        let usual_ms = *others.get(others.len() / 2)?;
        let problem = format!(
            "The server's disk takes {} for a commit, and those of the other servers take {}.",
            print_ms(own_ms),
            print_ms(usual_ms)
        );
        (own_ms / FACTOR >= usual_ms)
            .then(|| Finding::warning(Check::Slow, problem, REMEDY).at(&server.address))
    };
    survey.answers().filter_map(check).collect()
}

/// Reports servers whose links are mostly much slower than the links between the other servers.
pub(super) fn links(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Check its network for lost packets, its CPU, and `SLOWLOG GET` for slow \
         commands (docs/runbooks/slow-server.md).";
    let links = measured_links(survey);
    let check = |server: &Server| {
        let (dc, address) = (server.dc()?, server.address.as_str());
        let pings = |are_own: bool| -> Vec<u64> {
            let chosen = links
                .iter()
                .filter(|((it, ends), _)| *it == dc && ends.contains(&address) == are_own);
            chosen.map(|(_, &ms)| ms).collect()
        };
        let own = pings(true);
        // One slow link does not show which of its ends is at fault.
        if own.len() < 2 {
            return None;
        }
        let own_ms = lower_median(own)?;
        if own_ms < PING_MS_MIN || !is_slow_for_a_peer(server, survey) {
            return None;
        }
        // A link without a figure is too busy to be pinged, so it has not stalled.
        let usual_ms = lower_median(pings(false)).unwrap_or(0);
        let problem = format!(
            "Pings between this server and its peers often take {}, which is much longer than \
             between the other servers.",
            print_ms(own_ms)
        );
        (own_ms / FACTOR >= usual_ms)
            .then(|| Finding::warning(Check::Slow, problem, REMEDY).at(address))
    };
    survey.servers.iter().filter_map(check).collect()
}

/// Returns the longest ping of each pair of servers, by their data centre and their addresses.
/// A delay shows at both ends of a link, so one end is enough.
fn measured_links(survey: &Survey) -> VecMap<(&str, [&str; 2]), u64> {
    let mut links = VecMap::new();
    for (server, answer) in survey.answers() {
        for seen in &answer.nodes {
            let Some(ms) = seen.ping_ms else { continue };
            let (one, other) = (server.address.as_str(), seen.addresses.http.as_str());
            let ends = [one.min(other), one.max(other)];
            let longest_ms = links.entry((seen.dc.as_str(), ends)).or_default();
            *longest_ms = ms.max(*longest_ms);
        }
    }
    links
}

/// Whether another server has measured a slow ping to this one. A healthy server among stalled ones
/// measures slow pings too, but answers quickly.
fn is_slow_for_a_peer(server: &Server, survey: &Survey) -> bool {
    let mut views = survey.neighbours(server).flat_map(|answer| &answer.nodes);
    views.any(|seen| seen.addresses.http == server.address && seen.ping_ms >= Some(PING_MS_MIN))
}

fn lower_median(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}
