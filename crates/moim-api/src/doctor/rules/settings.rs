//! The rule about settings that clients notice, and that differ between servers.

use moim_core::maps::VecMap;
use moim_core::sort::CompactSort as _;

use super::list;
use crate::doctor::survey::{Server, Survey};
use crate::document::{Check, Finding};

/// The settings that decide whether an acknowledged write survives a power failure.
const DURABILITY: [&str; 2] = ["node.durability", "node.engine"];

const REMEDY: &str =
    "If that is not intended, give all servers the same value, and restart them one at a time.";

/// Reports each setting that has several values. Servers that do not report it are left out.
pub(super) fn differences(survey: &Survey) -> Vec<Finding> {
    let mut by_setting = VecMap::<&str, VecMap<&str, Vec<&Server>>>::new();
    for (server, answer) in survey.answers() {
        for (name, value) in answer.status.server.iter().flat_map(|it| &it.settings) {
            by_setting.entry(name).or_default().entry(value).or_default().push(server);
        }
    }
    let differing = by_setting.into_iter().filter(|(_, values)| values.len() > 1);
    differing.map(|(name, values)| finding(name, values.into_iter().collect())).collect()
}

/// Describes the servers that have each value of a setting, beginning with the rarest value.
fn finding(name: &str, mut groups: Vec<(&str, Vec<&Server>)>) -> Finding {
    groups.compact_sort_by_key(|(_, servers)| servers.len());
    let describe = |(value, servers): &(&str, Vec<&Server>)| {
        format!("{value} is set on {}", list(servers.iter().map(|it| &it.address)))
    };
    let values: Vec<_> = groups.iter().map(describe).collect();
    let problem = format!("The servers differ in {name}: {}.", values.join("; "));
    // Other settings lose no data, and a whole data centre probably differs on purpose.
    let splits_data_centre = groups.iter().enumerate().any(|(at, (_, servers))| {
        let mut earlier = groups[..at].iter().flat_map(|(_, servers)| servers);
        earlier.any(|other| servers.iter().any(|server| server.dc() == other.dc()))
    });
    let is_risky = DURABILITY.contains(&name) && splits_data_centre;
    let create = if is_risky { Finding::warning } else { Finding::note };
    let finding = create(Check::Settings, problem, REMEDY);
    match &groups[..] {
        [(_, few), (_, many)] if few.len() == 1 && many.len() > 1 => finding.at(&few[0].address),
        _ => finding,
    }
}
