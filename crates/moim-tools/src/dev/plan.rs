//! The layout of a development cluster: its nodes, their ports and their flags.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::path::Path;

use moim_runtime::config::Allowance;
use serde::{Deserialize, Serialize};

use super::Wishes;
use crate::ending::Trouble;

/// The memory budget of each server, which is small because they share a machine. With several shards, each gets half
/// of it. The budget is lower if the machine or container has too little memory.
const MODEST_BYTES: u64 = 256 << 20;

/// The minimum memory for each shard.
const LEAST_BYTES: u64 = 64 << 20;

/// The variable with which a user sets the memory budget.
const MEMORY_VARIABLE: &str = "MOIM_NODE_MEMORY_BYTES";

/// The variable with which a user sets a limit on the disk's usage.
const DISK_LIMIT_VARIABLE: &str = "MOIM_NODE_DISK_USED_PERCENT_MAX";

/// The engine that stores data on disk.
pub(super) const ENGINE_DEFAULT: &str = "lsm";

/// Copies in each data centre, if there are several.
const COPIES_EACH: u16 = 3;

/// The namespaces of a new cluster, unless the user redefines them.
const NAMESPACES_DEFAULT: [&str; 4] = [
    "carts:conflict=siblings,sloppy=false",
    "locks:mode=consistent,slots=one,n=3",
    "cache:preset=cache,max_bytes=64MiB",
    "sessions:preset=sessions",
];

/// The engine that keeps data only in memory.
pub(super) const FORGETFUL: &str = "memory";

/// The offset of each port from the base port.
const PORTS: [(&str, u16); 5] =
    [("redis", 0), ("cluster", 100), ("memcached", 900), ("http", 1_000), ("peer", 2_000)];

/// The highest node number. A higher Redis port would collide with the cluster ports.
pub(super) const NUMBER_MAX: u16 = 99;

/// A cluster on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent flag of `moim dev`")]
pub(super) struct Plan {
    /// The highest number of a node.
    pub(super) nodes: u16,
    /// Numbers of nodes that have left.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) left: BTreeSet<u16>,
    /// Whether nodes have joined or left since it was founded.
    #[serde(default)]
    pub(super) has_changed: bool,
    /// The number of shards in each process. `moim dev` calls the whole process a node.
    #[serde(default = "one")]
    pub(super) shards: u16,
    pub(super) zones: u16,
    #[serde(default = "one")]
    pub(super) dcs: u16,
    /// The simulated round-trip time between data centres.
    #[serde(default)]
    pub(super) delay_ms: u64,
    pub(super) base_port: u16,
    /// Whether the nodes serve Memcached clients.
    #[serde(default)]
    pub(super) memcached: bool,
    pub(super) namespaces: Vec<String>,
    pub(super) engine: String,
    /// Whether the nodes require TLS.
    #[serde(default)]
    pub(super) tls: bool,
    /// Whether write retries and scheduled anti-entropy are off.
    #[serde(default)]
    pub(super) manual_repair: bool,
}

/// The default for fields that older state files lack.
fn one() -> u16 {
    1
}

/// Adds each default namespace whose name the user has not used.
fn with_default_namespaces(given: &[String]) -> Vec<String> {
    let is_free =
        |default: &&str| given.iter().all(|it| it.split(':').next() != default.split(':').next());
    NAMESPACES_DEFAULT
        .into_iter()
        .filter(is_free)
        .map(str::to_owned)
        .chain(given.iter().cloned())
        .collect()
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            nodes: 3,
            left: BTreeSet::new(),
            has_changed: false,
            shards: 1,
            zones: 1,
            dcs: 1,
            delay_ms: 0,
            base_port: 7_000,
            memcached: false,
            namespaces: NAMESPACES_DEFAULT.map(str::to_owned).into(),
            engine: ENGINE_DEFAULT.to_owned(),
            tls: false,
            manual_repair: false,
        }
    }
}

impl Plan {
    /// Applies the flags to the layout of an existing or a new cluster. Rejects changes of fixed properties.
    pub(super) fn settle(founded: Option<&Self>, wishes: &Wishes) -> Result<Self, Trouble> {
        let mut before = founded.cloned().unwrap_or_default();
        // The memory engine does not keep the cluster record either, so its layout can change.
        let is_fixed = founded.is_some_and(Self::keeps);
        if !is_fixed {
            // The memory engine applies to one run only. Without the flag, the user expects data to persist.
            before.engine = Self::default().engine;
            before = Self { nodes: before.count(), ..before };
            before.left.clear();
            before.has_changed = false;
        }
        if let Some(nodes) = wishes.nodes.filter(|&nodes| is_fixed && nodes != before.count()) {
            return Err(Trouble::usage(format!(
                "--nodes {nodes}: the cluster in this directory has {}; while it runs, `moim dev add` and `moim dev remove N` \
                 change that",
                before.count()
            )));
        }
        let dcs = wishes.dcs.unwrap_or(before.dcs);
        if !is_fixed && dcs != before.dcs {
            before.nodes = dcs * COPIES_EACH;
        }
        let plan = Self {
            dcs,
            tls: wishes.tls.unwrap_or(before.tls),
            manual_repair: wishes.manual_repair.unwrap_or(before.manual_repair),
            delay_ms: wishes.delay.unwrap_or(before.delay_ms),
            nodes: wishes.nodes.filter(|_| !is_fixed).unwrap_or(before.nodes),
            left: before.left.clone(),
            has_changed: before.has_changed,
            shards: wishes.shards.unwrap_or(before.shards),
            zones: wishes.zones.unwrap_or(before.zones),
            base_port: wishes.base_port.unwrap_or(before.base_port),
            memcached: wishes.memcached.unwrap_or(before.memcached),
            namespaces: if is_fixed || wishes.namespace.is_empty() {
                // An existing namespace keeps its data, so it stays. If a setting is given twice, the last value wins.
                let is_new = |wished: &&String| !before.namespaces.contains(wished);
                let added = wishes.namespace.iter().filter(is_new);
                before.namespaces.iter().chain(added).cloned().collect()
            } else {
                with_default_namespaces(&wishes.namespace)
            },
            engine: wishes.engine.as_ref().unwrap_or(&before.engine).clone(),
        };
        let fixed = [
            ("shards", plan.shards.to_string(), before.shards.to_string()),
            ("zones", plan.zones.to_string(), before.zones.to_string()),
            ("dcs", plan.dcs.to_string(), before.dcs.to_string()),
            ("base-port", plan.base_port.to_string(), before.base_port.to_string()),
            ("engine", plan.engine.clone(), before.engine.clone()),
        ];
        if let Some((flag, wished, was)) =
            fixed.iter().find(|(_, wished, was)| is_fixed && wished != was)
        {
            return Err(Trouble::usage(format!(
                "--{flag} {wished}: the cluster in this directory was founded with {was}, which cannot be changed; create \
                a new cluster in another directory (--data)"
            )));
        }
        match plan.base_port.checked_add(2_000 + plan.nodes * plan.shards) {
            Some(_) => Ok(plan),
            None => Err(Trouble::usage(format!(
                "--base-port {}: the highest port would exceed 65535",
                plan.base_port
            ))),
        }
    }

    /// Replaces the names that a plan of an earlier release may store.
    pub(super) fn replace_retired_names(&mut self) {
        if self.keeps() {
            ENGINE_DEFAULT.clone_into(&mut self.engine);
        }
        for namespace in &mut self.namespaces {
            *namespace = namespace.replace("preset=carts", "preset=siblings");
        }
    }

    /// Whether data outlives the processes.
    pub(super) fn keeps(&self) -> bool {
        self.engine != FORGETFUL
    }

    /// The numbers of its nodes.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u16> + use<> {
        let left = self.left.clone();
        (1..=self.nodes).filter(move |number| !left.contains(number))
    }

    /// Returns the number of nodes.
    pub(super) fn count(&self) -> u16 {
        self.nodes - u16::try_from(self.left.len()).unwrap_or(self.nodes)
    }

    /// Checks that a node exists.
    pub(super) fn check(&self, number: u16) -> Result<(), Trouble> {
        if self.numbers().any(|known| known == number) {
            return Ok(());
        }
        let nodes = if self.left.is_empty() {
            format!("1 to {}", self.nodes)
        } else {
            self.numbers().map(|known| known.to_string()).collect::<Vec<_>>().join(", ")
        };
        Err(Trouble::usage(format!("there is no node {number}: this cluster has nodes {nodes}")))
    }

    /// The names of the ports that are on.
    fn listeners(&self) -> impl Iterator<Item = &'static str> {
        PORTS
            .into_iter()
            .map(|(what, _)| what)
            .filter(|what| self.memcached || *what != "memcached")
    }

    /// The address of a node's Memcached port, if that is on.
    pub(super) fn memcached_address(&self, number: u16) -> Option<String> {
        self.memcached.then(|| self.address("memcached", number))
    }

    /// Returns the address of the port named `what`.
    pub(super) fn address(&self, what: &str, number: u16) -> String {
        format!("127.0.0.1:{}", self.ports(what, number).start())
    }

    /// The address of a node's dashboard.
    pub(super) fn url(&self, number: u16) -> String {
        format!("{}://{}/", if self.tls { "https" } else { "http" }, self.address("http", number))
    }

    /// Returns the ports named `what`. Each shard has its own cluster port and peer port.
    fn ports(&self, what: &str, number: u16) -> RangeInclusive<u16> {
        let distance =
            PORTS.iter().find(|(name, _)| *name == what).map_or(0, |&(_, distance)| distance);
        let each = if matches!(what, "cluster" | "peer") { self.shards } else { 1 };
        let first = self.base_port + distance + (number - 1) * each + 1;
        first..=first + each - 1
    }

    /// Formats those ports as an address with a range.
    pub(super) fn addresses(&self, what: &str, number: u16) -> String {
        let ports = self.ports(what, number);
        let more = if ports.len() > 1 { format!("-{}", ports.end()) } else { String::new() };
        format!("127.0.0.1:{}{more}", ports.start())
    }

    /// The data centre of a node.
    pub(super) fn dc(&self, number: u16) -> String {
        format!("dc-{}", (number - 1) % self.dcs + 1)
    }

    /// The zone of a node.
    pub(super) fn zone(&self, number: u16) -> String {
        format!("zone-{}", (number - 1) / self.dcs % self.zones + 1)
    }

    /// Formats a node's zone, with its data centre if there are several.
    pub(super) fn place(&self, number: u16) -> String {
        let dc = if self.dcs > 1 { format!("{}, ", self.dc(number)) } else { String::new() };
        format!("{dc}{}", self.zone(number))
    }

    /// Returns the settings for several data centres: copies in each, and local levels.
    fn centre_settings(&self) -> Vec<String> {
        let copies: Vec<_> =
            (1..=self.dcs).map(|dc| format!("{}:{COPIES_EACH}", self.dc(dc))).collect();
        vec![
            format!("cluster.n={}", copies.join(",")),
            format!("node.far_delay_ms={}", self.delay_ms / 2),
        ]
    }

    /// The command line of a node that keeps its data in `directory`.
    pub(super) fn arguments(&self, number: u16, directory: &Path) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = vec!["server".into(), "--data".into(), directory.into()];
        let mut add = |flag: &str, value: String| arguments.extend([flag.into(), value.into()]);
        for what in self.listeners() {
            add(&format!("--listen-{what}"), self.address(what, number));
        }
        // The flag is also passed after a restart. A node with a cluster record ignores it.
        let (how, besides) = if self.has_changed { ("--join", number) } else { ("--found", 0) };
        let others = self.numbers().filter(|&other| other != besides);
        let others: Vec<_> = others.map(|other| self.address("peer", other)).collect();
        if !others.is_empty() {
            add(how, others.join(","));
        }
        // The flag is always passed, so that it overrides a variable in the user's environment.
        add("--shards", self.shards.to_string());
        add("--zone", self.zone(number));
        add("--engine", self.engine.clone());
        // The node's short name is then its number, and keys have the same owners in every run.
        if self.shards == 1 {
            add("--set", format!("node.id_prefix={number:08}"));
        }
        if self.manual_repair {
            add("--set", "node.manual_repair=true".to_owned());
        }
        if self.dcs > 1 {
            add("--dc", self.dc(number));
            for setting in self.centre_settings() {
                add("--set", setting);
            }
        }
        for namespace in &self.namespaces {
            add("--namespace", namespace.clone());
        }
        // A flag would override the budget that the user has set.
        if std::env::var_os(MEMORY_VARIABLE).is_none() {
            let shards = u64::from(self.shards);
            let share = Allowance::of_this_process().map(|all| all.share(self.count().into()));
            let modest_bytes = MODEST_BYTES.max(MODEST_BYTES / 2 * shards);
            let memory_bytes = share.map_or(modest_bytes, |share| share.min(modest_bytes));
            let memory_bytes = memory_bytes.max(LEAST_BYTES * shards);
            add("--set", format!("node.memory_bytes={memory_bytes}"));
        }
        // A developer's disk is often over 90 % full of other files, and still has ample room.
        if self.keeps() && std::env::var_os(DISK_LIMIT_VARIABLE).is_none() {
            add("--set", "node.disk_used_percent_max=100".to_owned());
        }
        arguments.push("--dev-faults".into());
        arguments
    }

    /// Checks that a node's ports are free.
    pub(super) fn check_ports(&self, number: u16) -> Result<(), Trouble> {
        let ports = |what| self.ports(what, number).map(move |port| (what, port));
        for (what, port) in self.listeners().flat_map(ports) {
            let address = format!("127.0.0.1:{port}");
            if let Err(error) = TcpListener::bind(&address) {
                return Err(Trouble::failed(format!(
                    "node {number} cannot listen on {address} ({what}): {error}; stop the program that uses the port, or \
                choose other ports with --base-port"
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_those_of_the_contract() {
        let plan = Plan::default();
        assert_eq!(plan.address("redis", 1), "127.0.0.1:7001");
        assert_eq!(plan.address("cluster", 2), "127.0.0.1:7102");
        assert_eq!(plan.address("http", 3), "127.0.0.1:8003");
        assert_eq!(plan.address("peer", 1), "127.0.0.1:9001");
    }

    #[test]
    fn the_memcached_port_is_on_from_its_flag_until_it_is_turned_off() {
        let listens =
            |plan: &Plan| plan.arguments(2, Path::new("/d")).contains(&"127.0.0.1:7902".into());
        assert!(!listens(&Plan::default()));
        let wish = |memcached| Wishes { memcached, ..Wishes::default() };
        let on = Plan::settle(None, &wish(Some(true))).unwrap();
        assert!(listens(&on) && listens(&Plan::settle(Some(&on), &wish(None)).unwrap()));
        assert!(!listens(&Plan::settle(Some(&on), &wish(Some(false))).unwrap()));
    }

    #[test]
    fn data_centres_have_nodes_in_turn_and_copies_each() {
        let wishes = Wishes { dcs: Some(2), delay: Some(40), ..Wishes::default() };
        let plan = Plan::settle(None, &wishes).unwrap();
        assert_eq!((plan.nodes, plan.dc(1), plan.dc(4)), (6, "dc-1".into(), "dc-2".into()));
        let arguments = plan.arguments(4, Path::new("/d"));
        for word in ["--dc", "dc-2", "cluster.n=dc-1:3,dc-2:3", "node.far_delay_ms=20"] {
            assert!(arguments.iter().any(|said| said == word), "{word}");
        }
    }

    #[test]
    fn shards_have_ports_in_a_row() {
        let plan = Plan { shards: 2, ..Plan::default() };
        assert_eq!(plan.addresses("cluster", 2), "127.0.0.1:7103-7104");
        assert_eq!(plan.addresses("redis", 2), "127.0.0.1:7002");
        assert_eq!(plan.address("peer", 3), "127.0.0.1:9005");
        let arguments = plan.arguments(1, Path::new("/d"));
        let line =
            arguments.iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ");
        assert!(
            line.contains("--found 127.0.0.1:9001,127.0.0.1:9003,127.0.0.1:9005 --shards 2"),
            "{line}"
        );
        let old = serde_json::to_string(&Plan::default()).unwrap().replace("\"shards\":1,", "");
        assert_eq!(serde_json::from_str::<Plan>(&old).unwrap(), Plan::default());
    }

    #[test]
    fn nodes_are_spread_over_zones_and_told_of_each_other() {
        let plan = Plan { nodes: 3, zones: 2, ..Plan::default() };
        assert_eq!([1, 2, 3].map(|number| plan.zone(number)), ["zone-1", "zone-2", "zone-1"]);
        assert_eq!(plan.place(2), "zone-2");
        assert_eq!(Plan { dcs: 2, ..plan.clone() }.place(4), "dc-2, zone-2");
        let arguments = plan.arguments(2, Path::new("/d"));
        let line =
            arguments.iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ");
        assert!(line.starts_with("server --data /d --listen-redis 127.0.0.1:7002"), "{line}");
        assert!(
            line.contains(
                "--found 127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003 --shards 1 --zone zone-2"
            ),
            "{line}"
        );
        let has_no_limit = line.contains("--set node.disk_used_percent_max=100");
        assert_eq!(has_no_limit, std::env::var_os(DISK_LIMIT_VARIABLE).is_none(), "{line}");
        assert!(line.contains("--namespace carts:conflict=siblings,sloppy=false"), "{line}");
    }

    #[test]
    fn a_new_cluster_gets_the_default_namespaces_that_are_not_redefined() {
        let namespaces = |founded, wishes| Plan::settle(founded, &wishes).unwrap().namespaces;
        assert!(namespaces(None, Wishes::default()).contains(&NAMESPACES_DEFAULT[1].to_owned()));
        let earlier =
            Plan { namespaces: vec![NAMESPACES_DEFAULT[0].to_owned()], ..Plan::default() };
        assert_eq!(namespaces(Some(&earlier), Wishes::default()), earlier.namespaces);
        let own = vec!["locks:conflict=siblings".to_owned()];
        assert_eq!(
            namespaces(None, Wishes { namespace: own, ..Wishes::default() }),
            [
                NAMESPACES_DEFAULT[0],
                NAMESPACES_DEFAULT[2],
                NAMESPACES_DEFAULT[3],
                "locks:conflict=siblings"
            ]
        );
    }

    #[test]
    fn a_founded_cluster_keeps_its_shape() {
        let founded = Plan { nodes: 5, ..Plan::default() };
        let as_it_was = Plan::settle(Some(&founded), &Wishes::default()).unwrap();
        assert_eq!(as_it_was, founded);
        let stored = |engine: &str, preset: &str| Plan {
            engine: engine.to_owned(),
            namespaces: vec![format!("carts:preset={preset}")],
            ..founded.clone()
        };
        let mut old = stored("rocksdb", "carts");
        old.replace_retired_names();
        assert_eq!(old, stored("lsm", "siblings"));
        let larger = vec!["0:max_pair_bytes=2097152".to_owned()];
        let wishes = Wishes { namespace: larger.clone(), ..Wishes::default() };
        let raised = Plan::settle(Some(&founded), &wishes).unwrap().namespaces;
        assert_eq!(raised, [founded.namespaces.clone(), larger].concat());
        assert_eq!(Plan::settle(None, &wishes).unwrap().namespaces, raised);
        let larger = Wishes { nodes: Some(6), ..Wishes::default() };
        let refused = Plan::settle(Some(&founded), &larger).unwrap_err();
        assert!(refused.words().contains("this directory has 5; while it runs"), "{refused}");
        let zones = Wishes { zones: Some(2), ..Wishes::default() };
        let refused = Plan::settle(Some(&founded), &zones).unwrap_err();
        assert!(refused.words().contains("founded with 1"), "{refused}");
        assert_eq!(Plan::settle(None, &larger).unwrap().nodes, 6);
        let high = Wishes { base_port: Some(64_000), ..Wishes::default() };
        assert!(Plan::settle(None, &high).unwrap_err().words().contains("65535"));
    }

    #[test]
    fn a_cluster_that_has_changed_has_the_nodes_that_it_had() {
        let changed = Plan { nodes: 5, left: [2, 3].into(), has_changed: true, ..Plan::default() };
        assert_eq!(Plan::settle(Some(&changed), &Wishes::default()).unwrap(), changed);
        assert_eq!((changed.count(), changed.numbers().collect()), (3, vec![1, 4, 5]));
        assert!(changed.check(2).unwrap_err().words().contains("has nodes 1, 4, 5"));
        let line = format!("{:?}", changed.arguments(4, Path::new("/d")));
        assert!(line.contains(r#""--join", "127.0.0.1:9001,127.0.0.1:9005""#), "{line}");
        let forgetful = Plan { engine: FORGETFUL.to_owned(), ..changed };
        let again = Plan::settle(Some(&forgetful), &Wishes::default()).unwrap();
        assert_eq!(again, Plan::default(), "it is founded anew");
    }

    #[test]
    fn a_cluster_without_stored_data_does_not_constrain_the_next() {
        let forgetful = Plan { nodes: 5, engine: FORGETFUL.to_owned(), ..Plan::default() };
        let settle = |wishes| Plan::settle(Some(&forgetful), &wishes).unwrap();
        assert_eq!(settle(Wishes { nodes: Some(6), ..Wishes::default() }).nodes, 6);
        let again = settle(Wishes::default());
        assert_eq!((again.nodes, again.engine), (5, Plan::default().engine));
        let kept = Wishes { engine: Some("lsm".to_owned()), ..Wishes::default() };
        assert!(settle(kept).keeps());
    }
}
