//! Samples the load of a cluster through its public interfaces: `/v1/status`, `/v1/nodes`, `/v1/namespaces` and
//! `/metrics` (INV-10).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use moim_api::document::{self, Copies, Local, Namespaces, Nodes, Status};

use super::decide::{Obstacle, Sample, Server};
use crate::client::node::{Call, Node};
use crate::ending::Trouble;

/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_secs(3);

/// Servers asked at once.
const AT_ONCE: usize = 32;

/// Processor time of a process, in seconds.
const CPU_METRIC: &str = "moim_process_cpu_seconds_total ";

/// The number of cores that a process may use.
const CPU_LIMIT_METRIC: &str = "moim_process_cpu_limit_cores ";

/// The number of members whose addresses a new server gets. One suffices, but it may be down.
const HOSTS_MAX: usize = 3;

/// Samples a cluster.
#[derive(Debug)]
pub(super) struct Observer {
    /// The node to query.
    node: Node,
    /// The HTTP addresses of the other servers, in case that node does not answer.
    others: Vec<String>,
    began: Instant,
    /// The number of cores that count as 100 percent. If 0, it is one for each node of a server, or the server's CPU
    /// limit if that is lower.
    cores: u32,
    /// Each server's CPU time in the previous sample.
    cpu: BTreeMap<String, Cpu>,
    nodes: Nodes,
}

#[derive(Clone, Copy, Debug)]
struct Cpu {
    at: Instant,
    seconds: f64,
    limit_cores: Option<f64>,
}

/// A server's report about itself.
struct Answer {
    locals: Vec<Local>,
    is_ready: bool,
    cpu: Cpu,
}

impl Observer {
    pub(super) fn new(node: &Node, cores: u32) -> Self {
        let node = node.beside(node.address().to_owned(), PATIENCE);
        let (others, cpu, nodes) = (Vec::new(), BTreeMap::new(), Nodes::default());
        Self { node, others, began: Instant::now(), cores, cpu, nodes }
    }

    /// A node that answered the last time.
    pub(super) fn node(&self) -> &Node {
        &self.node
    }

    /// The members that were seen last.
    pub(super) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// Returns the data centre and zone with the fewest nodes, where the next server belongs.
    pub(super) fn emptiest_zone(&self) -> Option<(String, String)> {
        let mut zones = BTreeMap::<_, usize>::new();
        for node in &self.nodes.nodes {
            *zones.entry((&node.dc, node.configured_zone())).or_default() += 1;
        }
        let ((dc, zone), _) = zones.into_iter().min_by_key(|(_, nodes)| *nodes)?;
        Some((dc.clone(), zone.to_owned()))
    }

    /// Returns peer addresses for a joining server.
    pub(super) fn hosts(&self) -> String {
        let all = self.nodes.nodes.iter().filter(|it| it.state == "up");
        let hosts: Vec<_> = all.take(HOSTS_MAX).map(|it| it.addresses.peer.as_str()).collect();
        hosts.join(",")
    }

    /// Takes a sample.
    pub(super) fn look(&mut self) -> Sample {
        let at_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let (status, nodes, namespaces) = match self.ask() {
            Ok(answered) => answered,
            Err(trouble) => {
                return Sample {
                    at_ms,
                    obstacle: Some(Obstacle::Unrest(trouble.to_string())),
                    ..Sample::default()
                };
            }
        };
        let mut sample = Sample {
            at_ms,
            ring_version: status.ring_version.unwrap_or(0),
            copies: copies(&namespaces),
            copies_within: copies_within(&namespaces),
            servers: Vec::new(),
            obstacle: unrest(&status, &nodes).map(Obstacle::Unrest),
        };
        for (address, answer) in self.ask_all(&nodes) {
            let members: Vec<_> =
                nodes.nodes.iter().filter(|it| it.addresses.http == address).collect();
            let place = members.first().map(|it| (it.dc.clone(), it.zone.clone()));
            let (dc, zone) = place.unwrap_or_default();
            let server = self.server(&address, members.len(), answer);
            if let Err(missing) = &server {
                let missing = || Obstacle::Missing(format!("{address} {missing}"));
                sample.obstacle.get_or_insert_with(missing);
            }
            let figures = server.unwrap_or_default();
            sample.servers.push(Server { address, dc, zone, figures });
        }
        self.cpu.retain(|address, _| sample.servers.iter().any(|it| it.address == *address));
        self.nodes = nodes;
        sample
    }

    /// Queries the node. If it does not answer, for example because it has left, tries the next one.
    fn ask(&mut self) -> Result<(Status, Nodes, Namespaces), Trouble> {
        let ask = |node: &Node| {
            let status = node.get::<Status>("/v1/status")?;
            Ok::<_, Trouble>((status, node.get::<Nodes>("/v1/nodes")?, node.get("/v1/namespaces")?))
        };
        let trouble = match ask(&self.node) {
            Ok(answered) => {
                self.remember(&answered.1);
                return Ok(answered);
            }
            Err(trouble) => trouble,
        };
        for address in self.others.clone() {
            let node = self.node.beside(address, PATIENCE);
            if let Ok(answered) = ask(&node) {
                self.node = node;
                self.remember(&answered.1);
                return Ok(answered);
            }
        }
        Err(trouble)
    }

    fn remember(&mut self, nodes: &Nodes) {
        let others = nodes.nodes.iter().filter(|it| it.state == "up" && !it.own);
        self.others = others.map(|it| it.addresses.http.clone()).take(AT_ONCE).collect();
        self.others.dedup();
    }

    /// Queries each server once, however many nodes it runs.
    fn ask_all(&self, nodes: &Nodes) -> BTreeMap<String, Option<Answer>> {
        let trusted = nodes.nodes.iter().filter(|it| self.node.client().may_log_in_at(it));
        let all: BTreeSet<_> = trusted.map(|it| it.addresses.http.as_str()).collect();
        let all: Vec<&str> = all.into_iter().collect();
        let mut answers = BTreeMap::new();
        for some in all.chunks(AT_ONCE) {
            std::thread::scope(|scope| {
                let ask = |address: &&str| {
                    let address = (*address).to_owned();
                    (
                        address.clone(),
                        scope.spawn(move || answer(&self.node.beside(address, PATIENCE))),
                    )
                };
                let threads: Vec<_> = some.iter().map(ask).collect();
                answers.extend(
                    threads.into_iter().map(|(address, it)| (address, it.join().ok().flatten())),
                );
            });
        }
        answers
    }

    /// Returns a server's figures, or says which are missing.
    fn server(
        &mut self,
        address: &str,
        nodes: usize,
        answer: Option<Answer>,
    ) -> Result<super::decide::Figures, &'static str> {
        let Some(Answer { locals, is_ready, cpu }) = answer else {
            self.cpu.remove(address);
            return Err("does not report its status");
        };
        let before = self.cpu.insert(address.to_owned(), cpu);
        if !is_ready || locals.len() < nodes {
            return Err("does not serve yet");
        }
        let before = before.filter(|before| before.seconds <= cpu.seconds);
        let before = before.ok_or("has not been observed long enough to measure its load")?;
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
        let usable = cpu.limit_cores.unwrap_or(f64::MAX).min(nodes.into());
        let cores = if self.cores > 0 { self.cores.into() } else { usable };
        let passed = cpu.at.duration_since(before.at).as_secs_f64().max(0.001);
        let most = |figure: fn(&Local) -> f64| locals.iter().map(figure).fold(0.0, f64::max);
        Ok([
            (cpu.seconds - before.seconds) / passed / cores * 100.0,
            locals.iter().map(|it| it.reads_per_second + it.writes_per_second).sum(),
            // A node with few requests reports no latency, and counts as fast.
            most(|local| local.p99_ms.map_or(0.0, f64::from)),
            most(disk_percent),
            most(|local| {
                local.input_wait_us.map_or(0, |us| u32::try_from(us).unwrap_or(u32::MAX)).into()
            }),
        ])
    }
}

#[expect(clippy::cast_precision_loss, reason = "a percentage of bytes")]
fn disk_percent(local: &Local) -> f64 {
    let used = local.disk_size_bytes.saturating_sub(local.disk_available_bytes);
    // The memory engine reports a disk size of 0.
    used as f64 / local.disk_size_bytes.max(1) as f64 * 100.0
}

/// Returns the current and the pending number of replicas of each namespace.
fn all_copies(namespaces: &Namespaces) -> impl Iterator<Item = &Copies> {
    namespaces.namespaces.iter().flat_map(|it| [Some(&it.n), it.next_n.as_ref()]).flatten()
}

/// The most copies that any namespace has.
fn copies(namespaces: &Namespaces) -> u32 {
    let total = |copies: &Copies| match copies {
        Copies::Anywhere(copies) => u32::from(*copies),
        Copies::Within(centres) => centres.values().copied().map(u32::from).sum(),
    };
    all_copies(namespaces).map(total).max().unwrap_or(1)
}

/// Returns the most replicas that any namespace needs in each data centre.
fn copies_within(namespaces: &Namespaces) -> BTreeMap<String, u32> {
    let mut all = BTreeMap::<String, u32>::new();
    for copies in all_copies(namespaces) {
        let Copies::Within(centres) = copies else { continue };
        for (dc, copies) in centres {
            let most = all.entry(dc.clone()).or_default();
            *most = (*most).max((*copies).into());
        }
    }
    all
}

fn answer(node: &Node) -> Option<Answer> {
    let status: Status = node.get("/v1/status").ok()?;
    let metrics = node.call(Call { path: "/metrics".to_owned(), ..Call::default() }).ok()?;
    let at = Instant::now();
    let metrics = String::from_utf8(metrics.body).ok()?;
    let value = |name| metrics.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
    let seconds = value(CPU_METRIC)?;
    let limit_cores = value(CPU_LIMIT_METRIC).filter(|&cores: &f64| cores > 0.0);
    let is_ready = status.ready && status.shards.iter().all(|shard| shard.ready);
    let locals = status.shards.into_iter().map(|shard| shard.local).collect();
    Some(Answer { locals, is_ready, cpu: Cpu { at, seconds, limit_cores } })
}

/// Returns the reason why the ring must not change now, if there is one.
fn unrest(status: &Status, nodes: &Nodes) -> Option<String> {
    let is_well = |it: &&document::Node| it.state == "up" && it.agreed == "alive";
    if status.ring_version.is_none() {
        return Some("the cluster is not founded yet".to_owned());
    }
    if status.ring_change.is_some() {
        return Some("the ring is changing".to_owned());
    }
    let ill = nodes.nodes.iter().find(|it| !is_well(it))?;
    let state = if ill.state == "up" { &ill.agreed } else { &ill.state };
    Some(format!("node {} is {state}", ill.node))
}

#[cfg(test)]
mod tests {
    use document::RingChange;

    use super::*;

    fn nodes(states: &[(&str, &str)]) -> Nodes {
        let node = |&(state, agreed): &(&str, &str)| document::Node {
            node: "a1".to_owned(),
            state: state.to_owned(),
            agreed: agreed.to_owned(),
            ..document::Node::default()
        };
        Nodes { nodes: states.iter().map(node).collect() }
    }

    #[test]
    fn a_ring_that_is_not_at_rest_is_left_alone() {
        let founded = Status { ring_version: Some(1), ..Status::default() };
        let well = nodes(&[("up", "alive"), ("up", "alive")]);
        assert_eq!(unrest(&founded, &well), None);
        assert!(unrest(&Status::default(), &well).unwrap().contains("not founded"));
        let changing = Status { ring_change: Some(RingChange::default()), ..founded.clone() };
        assert!(unrest(&changing, &well).unwrap().contains("is changing"));
        for ill in [("up", "suspect"), ("unreachable", "alive"), ("up", "down")] {
            let found = unrest(&founded, &nodes(&[("up", "alive"), ill])).unwrap();
            assert!(found.contains(if ill.0 == "up" { ill.1 } else { ill.0 }), "{found}");
        }
    }

    /// The cluster must not shrink below the current or pending replicas of any namespace.
    #[test]
    fn copies_are_those_of_all_namespaces() {
        let namespace = |n, next_n| document::Namespace {
            name: "carts".to_owned(),
            n,
            next_n,
            r: "QUORUM".to_owned(),
            w: "QUORUM".to_owned(),
            conflict: "lww".to_owned(),
            mode: "available".to_owned(),
            slots: "by-key".to_owned(),
            key_by_key: None,
            pipeline_order: None,
            sloppy: false,
            read_leases: false,
            ttl_ms: None,
            max_ttl_ms: None,
            refresh_slack_percent: None,
            max_pair_bytes: 0,
            max_bytes: None,
            when_full: None,
            client_eviction: None,
        };
        let within = |dc: &str, n| Copies::Within([(dc.to_owned(), n)].into());
        let all = Namespaces {
            namespaces: vec![
                namespace(Copies::Anywhere(3), None),
                namespace(within("seoul", 2), Some(within("seoul", 4))),
                namespace(within("oregon", 1), None),
            ],
            ..Namespaces::default()
        };
        assert_eq!(copies(&all), 4);
        let centres = [("seoul".to_owned(), 4), ("oregon".to_owned(), 1)];
        assert_eq!(copies_within(&all), centres.into());
    }

    #[test]
    fn cpu_load_is_measured_against_the_quota() {
        let percent = |cores, limit_cores| {
            let node = Node::at("127.0.0.1:1".to_owned(), PATIENCE);
            let (mut observer, began) = (Observer::new(&node, cores), Instant::now());
            let mut look = |after_s, seconds| {
                let cpu = Cpu { at: began + Duration::from_secs(after_s), seconds, limit_cores };
                let answer = Answer { locals: vec![Local::default()], is_ready: true, cpu };
                observer.server("a", 1, Some(answer)).map(|figures| figures[0])
            };
            assert!(look(0, 0.0).is_err());
            look(8, 4.0)
        };
        assert_eq!(percent(0, Some(0.5)), Ok(100.0));
        assert_eq!(percent(0, Some(8.0)), Ok(50.0), "one node uses about one core");
        assert_eq!(percent(2, Some(0.5)), Ok(25.0), "the operator's number wins");
    }

    #[test]
    fn a_server_has_figures_from_the_second_look_on() {
        let node = Node::at("127.0.0.1:1".to_owned(), PATIENCE);
        let mut observer = Observer::new(&node, 0);
        let began = Instant::now();
        let answer = |after_s, seconds| Answer {
            locals: vec![
                Local {
                    reads_per_second: 5.0,
                    disk_size_bytes: 100,
                    disk_available_bytes: 40,
                    ..Local::default()
                },
                Local { writes_per_second: 2.0, p99_ms: Some(7), ..Local::default() },
            ],
            is_ready: true,
            cpu: Cpu { at: began + Duration::from_secs(after_s), seconds, limit_cores: None },
        };
        assert!(observer.server("a", 2, Some(answer(0, 8.0))).is_err());
        assert_eq!(
            observer.server("a", 2, Some(answer(10, 18.0))),
            Ok([50.0, 7.0, 7.0, 60.0, 0.0])
        );
        assert!(observer.server("a", 2, Some(answer(20, 1.0))).is_err(), "it has started again");
        assert!(observer.server("a", 3, Some(answer(30, 2.0))).is_err(), "a node is missing");
        assert!(observer.server("a", 2, None).is_err());
        assert!(observer.server("a", 2, Some(answer(50, 3.0))).is_err());
    }
}
