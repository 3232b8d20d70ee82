//! `moim plan`: estimates how many servers a workload needs, and how much headroom they have.
//!
//! `model` does the arithmetic, `availability` the probabilities, and `measured` supplies the cost of operations. All
//! of them are pure functions. The command prints its assumptions with the answer, so that the user can check them.

mod amount;
mod availability;
mod clients;
mod disk_writes;
mod figures;
mod growth;
mod leases;
mod measured;
mod memory;
mod model;
mod remarks;
mod report;
mod shard;

use std::path::PathBuf;

use clap::{ArgGroup, Args};

use self::availability::{Cycle, Failures, Placement, unavailable};
use self::clients::Plans;
use self::growth::Growth;
use self::model::{Data, Machine, Model, Resource, SERVERS_MAX, Workload};
use self::report::{Answer, Latency, Wanted};
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Output;
use crate::print;

/// `moim plan`.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("data").required(true), after_help = "\
Examples:
  moim plan --reads 1M --writes 200k --keys 50M --p99 10ms --availability 99.999% --zones 3
  moim plan --used 2TB --grow 3TB --disk 500GB --servers 10     would ten servers do?")]
pub struct Arguments {
    /// Reads per second.
    #[arg(long, value_name = "COUNT", default_value = "0", value_parser = amount::count)]
    reads: f64,
    /// Writes per second.
    #[arg(long, value_name = "COUNT", default_value = "0", value_parser = amount::count)]
    writes: f64,
    /// The number of keys.
    #[arg(long, value_name = "COUNT", group = "data", value_parser = amount::count)]
    keys: Option<f64>,
    /// The disk space in use on all servers together, counting all copies. Use it instead of --keys.
    #[arg(long, value_name = "SIZE", group = "data", value_parser = amount::bytes)]
    used: Option<f64>,
    /// The expected growth of the data, counting all copies.
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = amount::bytes)]
    grow: f64,
    /// The size of a key and its value together.
    #[arg(long, value_name = "SIZE", default_value = "2KB", value_parser = amount::bytes)]
    value_size: f64,
    /// The share of --keys that expire. They take a quarter more disk space, whatever their lifetime.
    #[arg(long, value_name = "SHARE", default_value = "100%", value_parser = amount::share)]
    expiring: f64,
    /// Assume that the values are hashes, which clients read with HGETALL and write with HSET.
    #[arg(long)]
    hashes: bool,
    /// Data centres that each hold all data and serve their own clients. Servers, zones, copies and --used count for each.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=8))]
    data_centres: u32,
    /// The number of client processes in a data centre.
    #[arg(long, value_name = "COUNT", value_parser = amount::count)]
    clients: Option<f64>,
    /// Also estimate how long the cluster takes to grow from this number of servers.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    from: Option<u32>,
    /// The bytes that a server may move each second while the cluster grows (`node.background_bytes_per_second_max`).
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = amount::bytes)]
    background_rate: f64,
    /// Copies of each value.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=16))]
    copies: u32,
    /// The minimum share of the data that must fit in memory.
    #[arg(long, value_name = "SHARE", default_value = "0%", value_parser = amount::share)]
    in_memory: f64,
    /// Assume that clients are not Redis Cluster clients, and send each request to any node. This is the default.
    #[arg(long)]
    plain_clients: bool,
    /// Assume Redis Cluster clients, which send each request to an owner of its key.
    #[arg(long, conflicts_with = "plain_clients")]
    cluster_clients: bool,
    /// Assume read leases, and that they answer this share of the reads. Use --measured only with runs without leases.
    #[arg(long, value_name = "SHARE", value_parser = amount::share)]
    leased_reads: Option<f64>,
    /// The target for the 99th percentile of latency.
    #[arg(long, value_name = "DURATION", value_parser = amount::duration)]
    p99: Option<u64>,
    /// The share of requests that must find a quorum.
    #[arg(long, value_name = "SHARE", value_parser = amount::share)]
    availability: Option<f64>,
    /// Evaluate this number of servers, instead of the smallest sufficient number.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(SERVERS_MAX)))]
    servers: Option<u32>,
    #[command(flatten)]
    machine: MachineFlags,
    #[command(flatten)]
    failures: FailureFlags,
    /// Take the cost of operations from the output of `moim bench --json FILE`. Repeat it to give separate runs for reads
    /// and writes.
    #[arg(long, value_name = "FILE")]
    measured: Vec<PathBuf>,
    #[command(flatten)]
    output: Output,
}

/// The resources of each server.
#[derive(Clone, Debug, Args)]
struct MachineFlags {
    /// Cores of a machine.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    cores: u32,
    /// Memory of a machine.
    #[arg(long, value_name = "SIZE", default_value = "32GB", value_parser = amount::bytes)]
    memory: f64,
    /// Disk of a machine.
    #[arg(long, value_name = "SIZE", default_value = "1TB", value_parser = amount::bytes)]
    disk: f64,
    /// How much of a disk may be used; compactions need some of the rest.
    #[arg(long, value_name = "SHARE", default_value = "80%", value_parser = amount::share)]
    disk_used: f64,
    /// The bytes that a disk can write each second.
    #[arg(long, value_name = "SIZE", value_parser = amount::bytes)]
    disk_speed: Option<f64>,
    /// The endurance of a disk, in drive writes per day. The default is that of a mixed-use SSD.
    #[arg(long, value_name = "COUNT", default_value = "3", value_parser = amount::count)]
    disk_wear: f64,
    /// How much of the processors may be used.
    #[arg(long, value_name = "SHARE", default_value = "45%", value_parser = amount::share)]
    cores_used: f64,
    /// How much of a shard's capacity may be used. The capacity is the highest rate that a shard serves within 10 ms
    /// [default: that of --cores-used].
    #[arg(long, value_name = "SHARE", value_parser = amount::share)]
    capacity_used: Option<f64>,
}

/// How often servers and zones fail. The defaults are assumptions.
#[derive(Clone, Debug, Args)]
struct FailureFlags {
    /// Zones that the servers are spread over.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    zones: u32,
    /// How long a server runs between two failures.
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = amount::duration)]
    server_fails_after: u64,
    /// How long a failed server stays down.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = amount::duration)]
    server_back_after: u64,
    /// How long a zone works between two failures.
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = amount::duration)]
    zone_fails_after: u64,
    /// How long a failed zone stays down.
    #[arg(long, value_name = "DURATION", default_value = "4h", value_parser = amount::duration)]
    zone_back_after: u64,
}

impl Arguments {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let reports = self.measured.iter().map(|path| measured::read(path));
        let reports = reports.collect::<Result<Vec<_>, _>>();
        let answer = reports.and_then(|reports| self.answer(&reports)).map_err(|trouble| {
            if !self.output.json {
                return trouble;
            }
            let document = serde_json::json!({ "detail": trouble.to_string() }).to_string();
            trouble.in_json(document)
        })?;
        if self.output.json {
            print::json(&answer)?;
        } else {
            print::raw(answer.text().as_bytes())?;
        }
        Ok(Ending::Done)
    }

    fn answer(&self, reports: &[measured::Report]) -> Result<Answer, Trouble> {
        let model = self.model(reports)?;
        let (servers_needed, decided_by) =
            model.least().map_err(|resource| too_much(&model, resource))?;
        let usage = model.usage(self.servers.unwrap_or(servers_needed));
        let failures = self.failures.model();
        let zones = model.zones;
        let placement =
            Placement { servers: usage.servers, zones, copies: self.copies.min(usage.servers) };
        let seen: Vec<_> = reports.iter().map(measured::Report::seen).collect();
        let cores_busy = usage.processors_used * usage.usable_cores;
        if let Some(from) = self.from.filter(|&from| from >= usage.servers) {
            let to = usage.servers;
            return Err(Trouble::usage(format!(
                "--from {from}: the plan has {to} servers; ask for more with --servers"
            )));
        }
        // The cluster grows before the expected data arrives.
        let stored_bytes = model.stored_bytes() - self.grow;
        Ok(Answer {
            growth: self
                .from
                .map(|it| Growth::new(it, usage.servers, stored_bytes, self.background_rate)),
            simulated: figures::simulated().filter(|it| remarks::is_like(it, &model, &usage)),
            is_own_measurement: !reports.is_empty(),
            servers_needed,
            decided_by,
            plans: Plans::of(&model),
            needs: model.needs(),
            usage,
            processors_used_without_a_zone: model.without_a_zone(&usage).processors_used,
            capacity_used_without_a_zone: model.without_a_zone(&usage).capacity_used,
            unavailable: unavailable(placement, &failures),
            latency: Latency::at(cores_busy, &seen),
            wanted: Wanted {
                p99_ms: self.p99,
                availability: self.availability,
                clients: self.clients,
            },
            failures,
            model,
        })
    }

    fn model(&self, reports: &[measured::Report]) -> Result<Model, Trouble> {
        let MachineFlags {
            cores,
            memory,
            disk,
            disk_used,
            disk_speed,
            disk_wear,
            cores_used,
            capacity_used,
        } = self.machine;
        let capacity_used = capacity_used.unwrap_or(cores_used);
        let positive = [
            ("--value-size", self.value_size),
            ("--memory", memory),
            ("--disk", disk),
            ("--disk-used", disk_used),
            ("--cores-used", cores_used),
            ("--capacity-used", capacity_used),
            ("--background-rate", self.background_rate),
        ];
        if let Some((flag, _)) = positive.iter().find(|(_, amount)| *amount <= 0.0) {
            return Err(Trouble::usage(format!("{flag}: must be greater than zero")));
        }
        if disk_wear <= 0.0 && self.writes > 0.0 {
            return Err(Trouble::usage(
                "--disk-wear: must be greater than zero; give a high number, such as 1000, to ignore wear",
            ));
        }
        let data = self.used.map(Data::UsedBytes).or_else(|| self.keys.map(Data::Keys));
        Ok(Model {
            workload: Workload {
                reads_per_second: self.reads,
                writes_per_second: self.writes,
                pair_bytes: self.value_size,
                is_hash: self.hashes,
                expiring: self.expiring,
                data: data.unwrap_or(Data::Keys(0.0)),
                copies: self.copies,
                in_memory: self.in_memory,
                ask_any_node: self.plain_clients || !self.cluster_clients,
            },
            grows_by_bytes: self.grow,
            machine: Machine {
                cores: f64::from(cores),
                memory_bytes: memory,
                disk_bytes: disk,
                processors_used_max: cores_used,
                capacity_used_max: capacity_used,
                disk_used_max: disk_used,
                disk_bytes_per_second: (disk_wear * disk / remarks::DAY_SECONDS)
                    .min(disk_speed.unwrap_or(f64::INFINITY)),
            },
            zones: self.failures.zones,
            data_centres: self.data_centres,
            costs: measured::costs(self.copies, self.hashes, reports)
                .with_leases(self.leased_reads, self.copies),
        })
    }
}

impl FailureFlags {
    fn model(&self) -> Failures {
        Failures {
            server: Cycle { up_ms: self.server_fails_after, down_ms: self.server_back_after },
            zone: Cycle { up_ms: self.zone_fails_after, down_ms: self.zone_back_after },
        }
    }
}

fn too_much(model: &Model, resource: Resource) -> Trouble {
    let log = amount::show_bytes(model.usage(model.servers_max()).log_bytes);
    let remedy = match resource {
        Resource::Processors => {
            let limit = "a cluster has at most 1,000 nodes, and each node has a limited capacity";
            if let Some((clusters, servers)) = model.divided() {
                let place = if model.data_centres > 1 { " in each data centre" } else { "" };
                return Trouble::failed(format!(
                    "{} servers are needed{place}, but {limit}: divide the keys among {clusters} clusters of {servers} servers. \
                     The load takes {}",
                    clusters * servers,
                    Plans::of(model)
                ));
            }
            format!(
                "raise --capacity-used and --cores-used, or plan for a part of the load; {limit}"
            )
        }
        Resource::Memory => {
            "take machines with more memory (--memory), or hold less in it (--in-memory)".to_owned()
        }
        Resource::Disk => {
            format!("take larger disks (--disk); the commit log alone takes {log} on each")
        }
        Resource::DiskWrites => {
            "take disks that can write more (--disk, --disk-wear, --disk-speed)".to_owned()
        }
        Resource::Copies => "take fewer copies (--copies)".to_owned(),
    };
    Trouble::failed(format!("{} of these machines are not enough: {remedy}", model.servers_max()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        plan: Arguments,
    }

    fn plan(line: &str) -> Result<Answer, String> {
        let words = std::iter::once("plan").chain(line.split(' '));
        let plan = Line::try_parse_from(words).map_err(|error| error.to_string())?.plan;
        plan.answer(&[]).map_err(|trouble| trouble.words().to_owned())
    }

    #[test]
    fn the_planned_capacity_is_the_simulated_one() {
        for (kind, rate) in ["cluster", "plain"].into_iter().zip(figures::capacities()) {
            let [reads, writes] = [5.0, 1.0].map(|share| (rate * 36.0 * share / 6.0).round());
            let line = format!(
                "--keys 1M --reads {reads} --writes {writes} --servers 9 --cores 8 --{kind}-clients"
            );
            let used = plan(&line).unwrap().usage.capacity_used.unwrap();
            assert!((used - 1.0).abs() < 0.15, "{used} with {kind} clients");
        }
    }

    #[test]
    fn leases_lower_the_price_only_if_they_answer_most_reads() {
        let read_us =
            |flag| plan(&format!("--reads 1M --keys 1M{flag}")).unwrap().model.costs.read_us;
        assert!(read_us(" --leased-reads 100%") < read_us(""));
        assert!(read_us(" --leased-reads 30%") > read_us(""));
    }

    #[test]
    fn expiring_keys_take_a_quarter_more_disk() {
        let data_bytes = |line: &str| {
            let usage = plan(&format!("{line} --servers 5 --disk 1TB")).unwrap().usage;
            usage.disk_used * 1e12 - usage.log_bytes
        };
        for (data, factor) in [("--keys 100M", 1.25), ("--used 2TB", 1.0)] {
            let ratio = data_bytes(data) / data_bytes(&format!("{data} --expiring 0%"));
            assert!((ratio - factor).abs() < 1e-6, "{ratio} with {data}");
        }
    }

    #[test]
    fn indexes_raise_the_budget_and_then_the_number_of_servers() {
        let with = |memory| plan(&format!("--disk 500GB --used 2TB --memory {memory}")).unwrap();
        let enough = with("4GB");
        assert_eq!(enough.servers_needed, 5);
        assert!(enough.usage.memory_bytes > 3e9 && enough.usage.index_bytes > 9e8);
        let small = with("2GB");
        assert!(small.servers_needed > 5 && small.decided_by == Resource::Memory);
        assert!(small.usage.index_bytes < small.usage.memory_bytes / 2.0);
    }

    #[test]
    fn flags_reach_the_model() {
        let line = "--reads 1M --writes 200k --keys 50M --p99 10ms --availability 99.999% --cores 16 --memory 64GB";
        let answer =
            plan(&format!("{line} --cluster-clients --disk-wear 1k --disk-speed 10GB")).unwrap();
        assert_eq!(answer.model.workload, model::tests::sessions().workload);
        assert_eq!(answer.model.machine, model::tests::sessions().machine);
        assert_eq!(answer.model.costs, measured::costs(3, false, &[]));
        assert_eq!(answer.servers_needed, answer.usage.servers);
        let ten = plan("--used 2TB --grow 3TB --disk 500GB --servers 10").unwrap();
        assert_eq!((ten.servers_needed, ten.usage.servers), (13, 10));
    }

    #[test]
    fn the_defaults_are_plain_clients_and_three_drive_writes_a_day() {
        let line = "--writes 50k --keys 10M";
        let answer = plan(line).unwrap();
        assert_eq!(
            answer.model,
            plan(&format!("{line} --plain-clients --disk-wear 3")).unwrap().model
        );
        assert_eq!(answer.decided_by, Resource::DiskWrites);
        assert!(answer.text().contains("servers are enough if each disk sustains"));
    }

    #[test]
    fn every_kind_of_session_store_has_a_plan_that_grows_with_its_load() {
        for kind in ["", " --hashes", " --cluster-clients", " --hashes --cluster-clients"] {
            for disk in ["1TB", "100TB"] {
                let servers = |load: &str| {
                    let line = format!("{load} --cores 8 --memory 64GB --disk {disk}{kind}");
                    f64::from(plan(&line).unwrap().servers_needed)
                };
                let ratio = servers("--keys 50M --reads 1M --writes 200k")
                    / servers("--keys 25M --reads 500k --writes 100k");
                assert!((1.7..2.2).contains(&ratio), "{ratio} with {disk}{kind}");
            }
        }
    }

    #[test]
    fn either_kind_of_clients_gets_the_plans_for_both() {
        let line = "--keys 50M --reads 1M --writes 200k --cores 16 --disk 8TB";
        let plain = plan(line).unwrap();
        let cluster = plan(&format!("{line} --cluster-clients --servers 50")).unwrap();
        assert!(cluster.servers_needed < plain.servers_needed);
        for answer in [&plain, &cluster] {
            let json = serde_json::to_value(answer).unwrap();
            for (kind, servers) in
                [("plain", plain.servers_needed), ("cluster", cluster.servers_needed)]
            {
                assert_eq!(json["plans"][format!("{kind}_clients")]["servers_needed"], servers);
                assert!(answer.text().contains(&format!("{servers} servers with {kind} clients")));
            }
        }
    }

    #[test]
    fn both_plans_are_shown_if_only_cluster_clients_fit_into_one_cluster() {
        let mut lines = (1..100).map(|it| format!("--keys 1M --reads {it}M --cores 16"));
        let line = lines.find(|line| plan(line).is_err()).unwrap();
        let plans = plan(&format!("{line} --cluster-clients")).unwrap().plans;
        assert!(plans.plain_clients.unwrap().clusters > 1);
        assert!(plan(&line).unwrap_err().ends_with(&plans.to_string()));
    }

    #[test]
    fn the_flag_and_the_field_for_cores_keep_their_meaning() {
        let with = |share| {
            plan(&format!("--keys 1M --reads 600k --cores 8 --cores-used {share}")).unwrap()
        };
        assert!(3 * with("80%").servers_needed < 2 * with("45%").servers_needed);
        assert_eq!(
            serde_json::json!(with("45%"))["usage"]["cores"],
            4.0,
            "scripts set node.shards from it"
        );
    }

    #[test]
    fn a_load_that_exceeds_one_cluster_is_divided() {
        let load = |millions| plan(&format!("--keys {millions}M --reads {millions}M --cores 16"));
        let largest = (1..100).take_while(|&it| load(it).is_ok()).last().unwrap();
        let servers = load(largest).unwrap().servers_needed;
        let error = load(2 * largest).unwrap_err();
        let total: u32 = error.split(' ').next().unwrap().parse().unwrap();
        assert!((servers..=2 * servers).contains(&total), "{error}");
        assert!(error.contains("divide the keys among"), "{error}");
    }

    #[test]
    fn the_reference_example_is_what_is_printed() {
        for language in ["en", "ko"] {
            keep_example(&format!("docs/guide/{language}/session-store.md"));
        }
    }

    /// Checks the first example of a page, which shows the answer without its sources.
    fn keep_example(file: &str) {
        let prompt = "$ plan ";
        let page = figures::tests::read(file);
        let (before, example) = page.split_once(prompt).unwrap();
        let (command, shown) = example.split_once("GB\n").unwrap();
        let (_, after) = shown.split_once("```").unwrap();
        let words: Vec<_> = command.split_whitespace().filter(|word| *word != "\\").collect();
        let text = plan(&format!("{}GB", words.join(" "))).unwrap().text();
        let (answer, _) = text.split_once("\nCalculated from").unwrap();
        figures::tests::keep_current(
            file,
            &format!("{before}{prompt}{command}GB\n{answer}```{after}"),
        );
    }

    #[test]
    fn the_answer_names_its_limits_and_its_evidence() {
        let line = "--keys 50M --reads 1M --writes 200k --p99 10ms --cores 32 --memory 64GB --servers 24 --from 12";
        let mut answer =
            plan(&format!("{line} --cluster-clients --clients 2000 --data-centres 2")).unwrap();
        answer.simulated = Some(figures::Simulated {
            requests_per_node: 1.0,
            healthy_p99_ms: 2.0,
            failing_p99_ms: 4.0,
        });
        let text = answer.text();
        for part in [
            "node.redis_connections_max = 32000",
            "node.shards = \"auto\" chooses",
            "768 nodes, and clusters above 300 are untested",
            "from 12 servers moves 158 GB",
            "400 MB/s",
            "2 ms simulated, and 4 ms while a server fails",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn mistakes_say_what_to_do() {
        assert!(plan("--reads 5").unwrap_err().contains("--keys"));
        assert!(plan("--keys 5 --used 2TB").unwrap_err().contains("cannot be used with"));
        assert!(
            plan("--keys 5 --disk 0").unwrap_err().contains("--disk: must be greater than zero")
        );
        assert!(plan("--keys 5 --writes 1 --disk-wear 0").unwrap_err().contains("to ignore wear"));
        assert!(plan("--used 799.9TB --zones 3").unwrap_err().contains("take larger disks"));
        let small = plan("--keys 5 --disk 1GB").unwrap_err();
        assert!(small.contains("the commit log alone takes 2.32 GB"), "{small}");
        assert!(plan("--keys 5 --from 3").unwrap_err().contains("ask for more with --servers"));
    }
}
