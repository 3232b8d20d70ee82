//! The answer of `moim plan`, as text and as JSON.

use moim_api::duration::print_ms;
use serde::Serialize;

use super::amount::{show, show_bytes, show_count, show_seconds, show_share};
use super::availability::{Cycle, Failures, Unavailable};
use super::clients::Plans;
use super::figures::Simulated;
use super::growth::Growth;
use super::measured::Seen;
use super::model::{Data, Model, Need, Resource, Usage, Workload};
use super::remarks::DAY_SECONDS;
use crate::print;

/// The number of servers in the benchmark that the answer suggests.
const SERVERS_MEASURED: f64 = 3.0;

/// The result of `moim plan`. Programs read its fields as JSON, so their names must not change.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Answer {
    pub(super) servers_needed: u32,
    pub(super) decided_by: Resource,
    /// The other fields describe only the plan for the chosen kind of clients.
    pub(super) plans: Plans,
    pub(super) needs: Vec<Need>,
    /// The usage with the number of servers from `--servers`, or else with `servers_needed`.
    pub(super) usage: Usage,
    pub(super) processors_used_without_a_zone: f64,
    pub(super) capacity_used_without_a_zone: Option<f64>,
    pub(super) unavailable: Unavailable,
    pub(super) latency: Latency,
    /// The simulator's latency, if it applies to this plan.
    pub(super) simulated: Option<Simulated>,
    pub(super) growth: Option<Growth>,
    /// Whether the costs come from `--measured`.
    pub(super) is_own_measurement: bool,
    pub(super) wanted: Wanted,
    pub(super) failures: Failures,
    pub(super) model: Model,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Wanted {
    pub(super) p99_ms: Option<u64>,
    pub(super) availability: Option<f64>,
    pub(super) clients: Option<f64>,
}

/// The bound that the measurements give for the p99 latency.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Latency {
    Unknown,
    /// It was measured at this load or a higher one.
    AtMost(Seen),
    /// All measurements had a lower load. This is the one with the highest load.
    MoreThan(Seen),
}

impl Latency {
    /// Returns the bound for servers with this number of busy cores.
    pub(super) fn at(cores_busy: f64, seen: &[Seen]) -> Self {
        let by_load = |a: &&Seen, b: &&Seen| a.cores_busy.total_cmp(&b.cores_busy);
        let above = seen.iter().filter(|it| it.cores_busy >= cores_busy).min_by(by_load);
        let below =
            || seen.iter().max_by(by_load).map_or(Self::Unknown, |seen| Self::MoreThan(*seen));
        above.map_or_else(below, |seen| Self::AtMost(*seen))
    }
}

impl Answer {
    pub(super) fn text(&self) -> String {
        let facts = [
            Some(("headroom", self.headroom())),
            self.wanted.p99_ms.map(|wanted_ms| ("p99", self.p99(wanted_ms))),
            Some(("available", self.availability())),
            self.disk_writes().map(|words| ("writes", words)),
            self.with_better_disks().map(|words| ("disks", words)),
            (self.has_load() || self.wanted.clients.is_some()).then(|| ("clients", self.clients())),
            self.has_load().then(|| ("plans", self.plans.to_string())),
            self.distance().map(|words| ("distance", words)),
            self.growth().map(|words| ("growth", words)),
            self.has_load().then(|| ("shards", self.shards())),
            Some(("settings", self.settings())),
        ];
        let facts: Vec<_> =
            facts.into_iter().flatten().map(|(name, words)| vec![name.to_owned(), words]).collect();
        format!(
            "{}\n\n{}\n{}\nCalculated from:\n{}\nEvidence:\n{}",
            self.headline(),
            print::table(&self.resources()),
            print::table(&facts),
            print::table(&self.inputs()),
            print::table(&self.evidence())
        )
    }

    fn headline(&self) -> String {
        let why = match self.decided_by {
            Resource::Processors => "processors decide",
            Resource::Memory => "memory decides",
            Resource::Disk => "disks decide",
            Resource::DiskWrites => "the writes to disks decide",
            Resource::Copies => "each copy needs a machine of its own",
        };
        let each = if self.model.data_centres > 1 { " in each data centre" } else { "" };
        let needed = format!("{} servers are needed{each}: {why}.", self.servers_needed);
        match self.usage.servers {
            servers if servers < self.servers_needed => format!("{needed} {servers} are too few:"),
            servers if servers > self.servers_needed => format!("{needed} With {servers}:"),
            _ => needed,
        }
    }

    fn resources(&self) -> Vec<Vec<String>> {
        let Usage {
            servers,
            usable_cores: each_cores,
            processors_used,
            disk_used,
            in_memory,
            network_bytes_per_second,
            ..
        } = self.usage;
        let (machine, all) = (&self.model.machine, f64::from(servers));
        let cores = |count: f64| format!("{} cores", show_count(count));
        let rate = |bytes: f64| format!("{}/s", show_bytes(bytes));
        let row = |name: &str, show: &dyn Fn(f64) -> String, each: f64, more: [String; 3]| {
            let [used, most, needs] = more;
            vec![name.to_owned(), show(each), show(each * all), used, most, needs]
        };
        let used = |resource, used: f64, most: f64| {
            [show_share(used), show_share(most), self.needed_for(resource)]
        };
        let heading = ["", "each", "all", "in use", "at most", "servers for it"];
        let processors = used(Resource::Processors, processors_used, machine.processors_used_max);
        let disk = used(Resource::Disk, disk_used, machine.disk_used_max);
        let holds = format!("{} of the data", show_share(in_memory));
        let memory = [holds, String::new(), self.needed_for(Resource::Memory)];
        let mut rows = vec![
            heading.map(str::to_owned).to_vec(),
            row("disk", &show_bytes, machine.disk_bytes, disk),
            row("memory", &show_bytes, machine.memory_bytes, memory),
        ];
        let written = self.usage.disk_bytes_per_second_max;
        if written > 0.0 {
            let limit = machine.disk_bytes_per_second;
            rows.push(row(
                "disk writes",
                &rate,
                limit,
                used(Resource::DiskWrites, written / limit, 1.0),
            ));
        }
        if self.has_load() {
            rows.push(row("processors", &cores, each_cores, processors));
            rows.push(row("network", &rate, network_bytes_per_second, Default::default()));
        }
        rows
    }

    fn needed_for(&self, resource: Resource) -> String {
        let need = self.needs.iter().find(|need| need.resource == resource);
        need.and_then(|need| need.servers).map_or_else(String::new, |servers| servers.to_string())
    }

    fn headroom(&self) -> String {
        let (usage, machine) = (&self.usage, &self.model.machine);
        let data = format!("{} times the data", show(machine.disk_used_max / usage.disk_used));
        if !self.has_load() {
            return data;
        }
        let away = if self.model.zones > 1 { "zone" } else { "server" };
        let used = match self.capacity_used_without_a_zone {
            Some(used) => format!("{} of the capacity is", show_share(used)),
            None => {
                format!("{} of the processors are", show_share(self.processors_used_without_a_zone))
            }
        };
        format!(
            "{} times the load, {data}; with a {away} away, {used} in use",
            show(self.model.load_headroom(usage.servers)),
        )
    }

    fn has_load(&self) -> bool {
        self.usage.processors_used > 0.0
    }

    fn p99(&self, wanted_ms: u64) -> String {
        let rate =
            (self.usage.requests_per_node * self.usage.shards * SERVERS_MEASURED).round().max(1.0);
        let measure =
            format!("`moim bench --rate {rate:.0} --json FILE` on three such machines measures it");
        let wanted = format!("{wanted_ms} ms wanted");
        match self.latency {
            Latency::Unknown if let Some(it) = self.simulated => {
                let [healthy, failing] = [it.healthy_p99_ms, it.failing_p99_ms].map(show);
                format!(
                    "{wanted}, {healthy} ms simulated, and {failing} ms while a server fails; {measure}"
                )
            }
            Latency::Unknown => {
                format!("{wanted}, not predicted: disks and network decide it; {measure}")
            }
            Latency::MoreThan(Seen { p99_ms, .. }) => {
                format!(
                    "{wanted}, {} ms measured, but at a lower load than this; {measure}",
                    show(p99_ms)
                )
            }
            Latency::AtMost(Seen { p99_ms, .. }) => {
                #[expect(
                    clippy::cast_precision_loss,
                    reason = "milliseconds that somebody waits for"
                )]
                let is_kept = p99_ms <= wanted_ms as f64;
                let verdict = if is_kept {
                    "met"
                } else {
                    "NOT met: lower the limit on processor use (--cores-used)"
                };
                format!("{wanted}, {} ms measured at this load or more: {verdict}", show(p99_ms))
            }
        }
    }

    fn availability(&self) -> String {
        let Unavailable { key, any_key } = self.unavailable;
        let verdict = match self.wanted.availability {
            None => String::new(),
            Some(wanted) if 1.0 - key >= wanted => format!("; {} wanted: met", show_share(wanted)),
            Some(wanted) => format!(
                "; {} wanted: NOT met: use more zones (--zones) or copies (--copies)",
                show_share(wanted)
            ),
        };
        format!(
            "{} of requests find a quorum{verdict}. Some keys lack one for up to {} a year",
            show_share(1.0 - key),
            show_seconds(any_key * 365.0 * DAY_SECONDS)
        )
    }

    /// Returns the inputs of the calculation that the table of resources does not show.
    fn inputs(&self) -> Vec<Vec<String>> {
        let Model { workload, grows_by_bytes, zones, .. } = &self.model;
        let data = match workload.data {
            Data::Keys(keys) => format!(
                "{} keys, of which {} expire",
                show_count(keys),
                show_share(workload.expiring)
            ),
            Data::UsedBytes(bytes) => format!("{} on all disks", show_bytes(bytes)),
        };
        let more = match *grows_by_bytes {
            0.0 => String::new(),
            bytes => format!(", and {} more", show_bytes(bytes)),
        };
        let spread = if *zones > 1 { format!("{zones} zones") } else { "one zone".to_owned() };
        let fails =
            |of: Cycle| format!("fails every {}, for {}", print_ms(of.up_ms), print_ms(of.down_ms));
        let mut rows = vec![
            ("data", data + &more),
            ("pairs", format!("{} each", show_bytes(workload.pair_bytes))),
            ("copies", format!("{} in {spread}", workload.copies)),
            ("in memory", format!("{} of the data at least", show_share(workload.in_memory))),
            ("indexes", format!("{} of each server's memory", show_bytes(self.usage.index_bytes))),
            ("a server", fails(self.failures.server)),
            ("a zone", fails(self.failures.zone)),
        ];
        if self.has_load() {
            rows.extend(self.load());
        }
        rows.into_iter().map(|(name, words)| vec![format!("  {name}"), words]).collect()
    }

    fn load(&self) -> [(&'static str, String); 6] {
        let Model { workload, costs, .. } = &self.model;
        let Workload { reads_per_second, writes_per_second, ask_any_node, .. } = workload;
        let [reads, writes] = [*reads_per_second, *writes_per_second].map(show_count);
        let clients = match ask_any_node {
            true => format!(
                "ask any node, which adds {} µs unless its server owns the key",
                show(costs.forward_us)
            ),
            false => "ask an owner of the key".to_owned(),
        };
        let node = if costs.busy_shares.is_empty() {
            "its fixed cost is part of these prices"
        } else {
            "pays these prices when it is full, and more at a lower load"
        };
        let read = format!("{} µs of all servers' processors, from memory", show(costs.read_us));
        [
            ("load", format!("{reads} reads/s, {writes} writes/s")),
            ("clients", clients),
            ("a read", read),
            ("a write", format!("{} µs", show(costs.write_us))),
            ("a node", node.to_owned()),
            ("source", costs.source.clone()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_holds_up_to_the_load_that_it_was_measured_at() {
        let seen = |cores_busy, p99_ms| Seen { p99_ms, cores_busy };
        let all = [seen(1.0, 2.0), seen(4.0, 9.0), seen(3.0, 5.0)];
        assert_eq!(Latency::at(2.0, &all), Latency::AtMost(all[2]));
        assert_eq!(Latency::at(3.5, &all), Latency::AtMost(all[1]));
        assert_eq!(Latency::at(5.0, &all), Latency::MoreThan(all[1]));
        assert_eq!(Latency::at(5.0, &[]), Latency::Unknown);
    }
}
