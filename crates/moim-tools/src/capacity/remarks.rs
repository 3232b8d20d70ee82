//! The lines of the answer about disks, connections, growth, settings, and the evidence for it all.

use moim_runtime::config::offered_shards;

use super::amount::{show, show_bytes, show_count, show_seconds, show_share};
use super::figures::{self, Simulated};
use super::growth::Growth;
use super::model::{Model, Usage};
use super::report::Answer;

pub(super) const DAY_SECONDS: f64 = 86_400.0;

/// The defaults of `node.redis_connections_max` and `node.weight`.
const CONNECTIONS_DEFAULT: f64 = 10_000.0;
const WEIGHT_DEFAULT: f64 = 100.0;

/// Up to this many shards, the default weight gives them equal shares.
const SHARDS_ROUNDED_MAX: f64 = 16.0;

/// Every node connects to every other and votes on the record. That is not meant for more nodes than this.
const NODES_TESTED_MAX: f64 = 300.0;

/// The capacity with plain clients was simulated on this many servers.
const SERVERS_SIMULATED: u32 = 9;

/// The prices are those of small values, and say little above this size.
const PAIR_BYTES_PRICED_MAX: f64 = 10_000.0;

fn pipelines(costs: [f64; 6]) -> String {
    let [plain, cluster] =
        [&costs[..3], &costs[3..]].map(|it| format!("{}, {} and {} µs", it[0], it[1], it[2]));
    format!(
        "a pipelined command of a session on 3, 5 and 9 servers: {plain} with plain clients, {cluster} with cluster clients; \
         this plan assumes lone commands, or pipeline_order=slot"
    )
}

/// Whether a planned node has at most the work of a simulated one.
pub(super) fn is_like(simulated: &Simulated, model: &Model, usage: &Usage) -> bool {
    let workload = &model.workload;
    let writes_per_node = workload.writes_per_second / f64::from(usage.servers) / usage.shards;
    usage.requests_per_node.round() <= simulated.requests_per_node
        && (6.0 * writes_per_node).round() <= simulated.requests_per_node
        && usage.in_memory >= 1.0
        && workload.pair_bytes <= 2_048.0
        && workload.copies == 3
        && !workload.is_hash
        && !workload.ask_any_node
}

impl Answer {
    pub(super) fn disk_writes(&self) -> Option<String> {
        let Usage { log_bytes_per_second: log, disk_bytes_per_second_max: all, .. } = self.usage;
        (log > 0.0).then(|| {
            format!(
                "each disk takes {}/s, of which {}/s are log records: {} drive writes a day if this load never pauses; {} syncs/s",
                show_bytes(all),
                show_bytes(log),
                show(all * DAY_SECONDS / self.model.machine.disk_bytes),
                show_count(self.usage.syncs_per_second)
            )
        })
    }

    /// Names the disks with which fewer servers are enough.
    pub(super) fn with_better_disks(&self) -> Option<String> {
        let mut model = self.model.clone();
        model.machine.disk_bytes_per_second = f64::INFINITY;
        let (servers, _) = model.least().ok()?;
        let daily_bytes = model.usage(servers).disk_bytes_per_second_max * DAY_SECONDS;
        (servers < self.servers_needed).then(|| {
            format!(
                "{servers} servers are enough if each disk sustains {} of writes a day (--disk, --disk-wear, --disk-speed)",
                show_bytes(daily_bytes)
            )
        })
    }

    /// The connections to one server for each client process. A cluster client connects to every node.
    fn connections_per_client(&self) -> f64 {
        if self.model.workload.ask_any_node {
            1.0 / f64::from(self.usage.servers)
        } else {
            self.usage.shards
        }
    }

    fn connections_max(&self) -> f64 {
        (self.wanted.clients.unwrap_or(0.0) * self.connections_per_client())
            .ceil()
            .max(CONNECTIONS_DEFAULT)
    }

    pub(super) fn clients(&self) -> String {
        let clients = show_count((self.connections_max() / self.connections_per_client()).floor());
        let each = if self.model.workload.ask_any_node { "each" } else { "to each node" };
        format!("up to {clients} processes, with one connection {each}")
    }

    pub(super) fn distance(&self) -> Option<String> {
        let Model { workload, data_centres, .. } = &self.model;
        let rate = workload.writes_per_second * workload.pair_bytes * f64::from(data_centres - 1);
        (*data_centres > 1)
            .then(|| format!("{}/s of writes cross between the data centres", show_bytes(rate)))
    }

    pub(super) fn growth(&self) -> Option<String> {
        let Growth { from_servers, moved_bytes, bytes_per_second, seconds, seconds_at_worst } =
            self.growth?;
        Some(format!(
            "from {from_servers} servers moves {}: {} at {}/s for each server, {} if clients leave no room",
            show_bytes(moved_bytes),
            show_seconds(seconds),
            show_bytes(bytes_per_second),
            show_seconds(seconds_at_worst)
        ))
    }

    pub(super) fn shards(&self) -> String {
        let Usage { shards, memory_bytes, capacity_used, .. } = self.usage;
        let used = capacity_used.filter(|it| *it > 0.0);
        let used = used
            .map_or_else(String::new, |it| format!(", at {} of their capacity", show_share(it)));
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a positive size"
        )]
        let offer = f64::from(offered_shards(self.model.machine.cores, memory_bytes as u64));
        let auto = if shards > 1.0 && (offer - shards).abs() < 0.5 {
            "; node.shards = \"auto\" chooses that number"
        } else {
            ""
        };
        format!("{shards} on each server{used}{auto}")
    }

    pub(super) fn settings(&self) -> String {
        let Usage { shards, memory_bytes, .. } = self.usage;
        let mut settings =
            vec![format!("node.shards = {shards}, node.memory_bytes = {memory_bytes:.0}")];
        // The shards divide the weight into whole numbers. A server itself rounds the default for a few shards.
        let weight = (WEIGHT_DEFAULT / shards).ceil() * shards;
        if weight > WEIGHT_DEFAULT && shards > SHARDS_ROUNDED_MAX {
            settings.push(format!("node.weight = {weight}"));
        }
        if self.connections_max() > CONNECTIONS_DEFAULT {
            settings.push(format!("node.redis_connections_max = {}", self.connections_max()));
        }
        settings.join(", ")
    }

    /// Says which figures are measured, simulated or calculated.
    pub(super) fn evidence(&self) -> Vec<Vec<String>> {
        let Model { workload, data_centres, .. } = &self.model;
        let mut rows = vec![(
            "measured",
            "the size of a copy, and the disk writes of a scaled-down storage engine".to_owned(),
        )];
        let rate = self.usage.requests_per_node;
        if rate > 0.0 {
            let how =
                if self.is_own_measurement { "in your runs" } else { "on three to nine nodes" };
            rows.push(("measured", format!("CPU time, {how}")));
            rows.extend(figures::pipelined_us().map(|costs| ("measured", pipelines(costs))));
            if self.usage.capacity_used.is_some() {
                rows.push((
                    "simulated",
                    "the capacity of a shard, and its CPU time at each load".to_owned(),
                ));
            }
        }
        if self.simulated.is_some() && self.wanted.p99_ms.is_some() {
            rows.push((
                "simulated",
                "latency, with a disk for each node; real nodes on shared cores were far slower (docs/internals/large-clusters.md)".to_owned(),
            ));
        }
        rows.push((
            "calculated",
            "everything else, from these figures and the assumed failures".to_owned(),
        ));
        if self.usage.usable_cores + 1.0 < self.model.machine.cores
            && let Some((clusters, servers)) = self.model.divided()
            && clusters * servers < self.servers_needed
        {
            let text = format!(
                "the limit of 1,000 nodes leaves cores unused; {clusters} clusters of {servers} servers are enough"
            );
            rows.push(("calculated", text));
        }
        if rate > 0.0 && workload.pair_bytes > PAIR_BYTES_PRICED_MAX {
            let text =
                "values of this size; the plan ignores the limits of the network and of disk reads";
            rows.push(("untested", text.to_owned()));
        }
        if self.usage.shards > 2.0 {
            rows.push((
                "untested",
                "that each shard adds a whole core, and that the shards can share one disk"
                    .to_owned(),
            ));
        }
        let nodes = f64::from(self.usage.servers * data_centres) * self.usage.shards;
        if workload.ask_any_node && rate > 0.0 && self.usage.servers > SERVERS_SIMULATED {
            rows.push((
                "untested",
                "the price of plain clients above nine servers, where fewer requests share a message"
                    .to_owned(),
            ));
        }
        if nodes > NODES_TESTED_MAX {
            rows.push((
                "untested",
                format!(
                    "the plan has {nodes} nodes, and clusters above {NODES_TESTED_MAX} are untested"
                ),
            ));
        }
        rows.into_iter().map(|(name, words)| vec![format!("  {name}"), words]).collect()
    }
}
