//! `moim advise`: recommends what to do about uneven or excessive load and disk usage.
//!
//! Load calls for action only if a node is busy. A single hot key is checked first, because it
//! keeps its owners whatever the weights or the number of machines. A lower weight is recommended
//! only if another machine could hold the copies.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use moim_api::document::{Copies, Hot, HotNode, Namespace, Nodes};
use serde::{Deserialize, Serialize};

use super::hot;
use super::node::Node;
use crate::Ended;
use crate::ending::Ending;
use crate::options::Connection;
use crate::print;

/// A machine is busy if it runs or waits for a CPU for this fraction of the time.
const BUSY_SHARE_MIN: f64 = 0.7;

/// A single key is the cause if it gets this fraction of all requests.
const KEY_SHARE_MIN: f64 = 0.2;

/// Load is uneven if one machine is this many times as busy as the average.
const UNEQUAL_TIMES_MIN: f64 = 1.4;

/// A disk is filling up above this usage. Compactions need the rest.
const DISK_SHARE_MAX: f64 = 0.75;

/// Disk usage is uneven if one disk is this much above the average.
const DISK_SHARE_APART: f64 = 0.15;

/// A weight is lowered by at most this factor at once, because load does not follow it exactly.
const WEIGHT_TIMES_MIN: f64 = 0.5;

/// `moim advise`.
#[derive(Debug, Args)]
pub struct Advise {
    #[command(flatten)]
    connection: Connection,
}

/// One recommendation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Advice {
    /// `key`, `weight`, `machine`, or `look` where another command tells more.
    kind: &'static str,
    why: String,
    /// The command to run, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
}

/// The output of `advise --json`.
#[derive(Serialize)]
struct Document {
    advice: Vec<Advice>,
}

/// The findings of `/v1/cluster`. A newer server may have checks that this program lacks, so a check is text.
#[derive(Deserialize)]
struct Overview {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    check: String,
    server: Option<String>,
    problem: String,
}

impl Advise {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let copies = node.get::<Namespace>("/v1/namespaces/0")?.n;
        let mut advice = advise(&node.get("/v1/hot")?, &node.get("/v1/nodes")?, &copies);
        let Overview { findings } = node.get("/v1/cluster")?;
        advice.extend(findings.into_iter().filter_map(about_delay));
        if node.json() {
            print::json(&Document { advice })?;
            return Ok(Ending::Done);
        }
        if advice.is_empty() {
            print::line("Nothing to do: no machine is busy, and no disk is slow or filling up.")?;
        }
        for Advice { why, command, .. } in advice {
            print::line(&why)?;
            if let Some(command) = command {
                print::line(&format!("    {command}"))?;
            }
        }
        Ok(Ending::Done)
    }
}

/// The combined load of a machine's nodes.
#[derive(Debug)]
struct Machine<'a> {
    /// One of its nodes. Commands apply to all nodes of a server.
    node: &'a str,
    weight: u32,
    /// The load of the machine's busiest node. Each node has its own thread.
    busy: f64,
    disk: f64,
    /// Whether another machine could take over some of its copies.
    can_shed: bool,
}

impl<'a> Machine<'a> {
    fn of(nodes: &[&'a HotNode], can_shed: bool) -> Self {
        let most =
            |figure: fn(&HotNode) -> f64| nodes.iter().copied().map(figure).fold(0.0, f64::max);
        Self {
            node: &nodes[0].node,
            weight: nodes.iter().map(|it| it.weight).sum(),
            busy: most(|it| it.busy),
            disk: most(disk_share),
            can_shed,
        }
    }

    /// Says where a new machine would relieve this one.
    fn beside(&self) -> &'static str {
        if self.can_shed { "" } else { " in the same zone" }
    }

    /// Returns the command that multiplies its weight by `times`.
    fn weigh(&self, times: f64) -> String {
        let weight = f64::from(self.weight) * times.max(WEIGHT_TIMES_MIN);
        format!("moim node weight {} {:.0}", self.node, weight.max(1.0))
    }
}

#[expect(clippy::cast_precision_loss, reason = "a share for people")]
fn disk_share(node: &HotNode) -> f64 {
    let used = node.disk_size_bytes.saturating_sub(node.disk_available_bytes);
    if node.disk_size_bytes == 0 { 0.0 } else { used as f64 / node.disk_size_bytes as f64 }
}

/// Whether a machine would hold less with a lower weight. Copies go to different zones first. With
/// no more zones than copies, every zone holds every key, and so does a machine that is alone in
/// its zone.
fn can_shed(machine: &str, members: &Nodes, copies: &Copies) -> bool {
    let Some(own) = members.nodes.iter().find(|it| it.machine == machine) else { return true };
    let (copies, dc) = match copies {
        Copies::Anywhere(copies) => (*copies, None),
        Copies::Within(centres) => (centres.get(&own.dc).copied().unwrap_or(0), Some(&own.dc)),
    };
    let beside = members.nodes.iter().filter(|it| dc.is_none_or(|dc| it.dc == *dc));
    let machines: BTreeSet<_> = beside.map(|it| ((&it.dc, &it.zone), &it.machine)).collect();
    let zones: BTreeSet<_> = machines.iter().map(|(zone, _)| zone).collect();
    let in_zone = machines.iter().filter(|(zone, _)| *zone == (&own.dc, &own.zone)).count();
    in_zone > usize::from(copies) / zones.len()
}

/// Returns the advice, most important first.
fn advise(hot: &Hot, members: &Nodes, copies: &Copies) -> Vec<Advice> {
    let mut machines = BTreeMap::<&str, Vec<&HotNode>>::new();
    for node in hot.nodes.iter().filter(|node| node.silent.is_none()) {
        machines.entry(&node.machine).or_default().push(node);
    }
    let machine =
        |(machine, nodes): (&&str, &Vec<_>)| Machine::of(nodes, can_shed(machine, members, copies));
    let machines: Vec<_> = machines.iter().map(machine).collect();
    let about_load = about_key(hot, &machines).or_else(|| about_load(&machines));
    let silent = hot.nodes.iter().filter_map(|node| {
        let why = node.silent.as_ref()?;
        let why = format!("Node {} did not report its load: {why}.", node.node);
        Some(Advice { kind: "look", why, command: Some("moim status".to_owned()) })
    });
    about_load.into_iter().chain(about_disks(&machines)).chain(silent).collect()
}

fn busiest<'a>(machines: &'a [Machine<'a>]) -> Option<&'a Machine<'a>> {
    let busy = machines.iter().filter(|machine| machine.busy >= BUSY_SHARE_MIN);
    busy.max_by(|a, b| a.busy.total_cmp(&b.busy))
}

fn mean(machines: &[Machine<'_>], figure: fn(&Machine<'_>) -> f64) -> f64 {
    let count = u32::try_from(machines.len()).unwrap_or(u32::MAX);
    machines.iter().map(figure).sum::<f64>() / f64::from(count.max(1))
}

fn about_key(hot: &Hot, machines: &[Machine<'_>]) -> Option<Advice> {
    let key = hot.keys.first().filter(|key| key.share >= KEY_SHARE_MIN)?;
    busiest(machines)?;
    let why = format!(
        "One key takes {} of all requests, {} a second: {} in namespace {}. Cache it in the client, or split it into \
         several keys. Neither weights nor more machines help, because a key always has the same number of owners.",
        print::percent(key.share),
        print::rate(key.operations_per_second),
        hot::name(key),
        print::visible(key.namespace.as_bytes()),
    );
    Some(Advice { kind: "key", why, command: None })
}

fn about_load(machines: &[Machine<'_>]) -> Option<Advice> {
    let (busiest, mean) = (busiest(machines)?, mean(machines, |machine| machine.busy));
    if busiest.can_shed && busiest.busy >= mean * UNEQUAL_TIMES_MIN {
        let why = format!(
            "The machine of node {} is busy {} of the time, and the average is {}: give it a smaller share.",
            busiest.node,
            print::percent(busiest.busy),
            print::percent(mean),
        );
        let command = Some(busiest.weigh(mean / busiest.busy));
        return Some(Advice { kind: "weight", why, command });
    }
    let why = format!(
        "Machines are busy {} of the time on average, that of node {} {}: add one{}.",
        print::percent(mean),
        busiest.node,
        print::percent(busiest.busy),
        busiest.beside(),
    );
    Some(Advice { kind: "machine", why, command: Some("moim node add".to_owned()) })
}

fn about_disks(machines: &[Machine<'_>]) -> Option<Advice> {
    let fullest = machines.iter().max_by(|a, b| a.disk.total_cmp(&b.disk))?;
    if fullest.disk < DISK_SHARE_MAX {
        return None;
    }
    let mean = mean(machines, |machine| machine.disk);
    let used =
        format!("The disk of node {} is {} full", fullest.node, print::percent(fullest.disk));
    if fullest.can_shed && fullest.disk >= mean + DISK_SHARE_APART {
        let why = format!(
            "{used}, and the average is {}: give it a smaller share.",
            print::percent(mean)
        );
        return Some(Advice {
            kind: "weight",
            why,
            command: Some(fullest.weigh(mean / fullest.disk)),
        });
    }
    let why = format!(
        "{used}, and no other machine can take over part of its data: add a machine{}.",
        fullest.beside()
    );
    Some(Advice { kind: "machine", why, command: Some("moim node add".to_owned()) })
}

/// Repeats a finding about a slow disk or link. Its clients wait although no machine is busy.
fn about_delay(Finding { check, server, problem }: Finding) -> Option<Advice> {
    let why = server.map_or_else(String::new, |server| format!("{server}: ")) + &problem;
    let (why, command) = (print::visible(why.as_bytes()), Some("moim doctor".to_owned()));
    (check == "slow").then_some(Advice { kind: "look", why, command })
}

#[cfg(test)]
mod tests {
    use moim_api::document::{self, HotKey};

    use super::*;

    /// Builds a cluster with one node per machine, from each machine's load and disk usage in percent.
    fn cluster(machines: &[(u32, u32)]) -> Hot {
        let node = |(at, &(busy, full)): (usize, &(u32, u32))| HotNode {
            node: format!("n{at}"),
            machine: format!("m{at}"),
            weight: 100,
            busy: f64::from(busy) / 100.0,
            disk_size_bytes: 100,
            disk_available_bytes: u64::from(100 - full),
            ..HotNode::default()
        };
        let nodes: Vec<_> = machines.iter().enumerate().map(node).collect();
        Hot { copies: 3, machines: nodes.len(), nodes, ..Hot::default() }
    }

    /// The members, in these zones.
    fn members(hot: &Hot, zones: &str) -> Nodes {
        let node = |(it, zone): (&HotNode, char)| document::Node {
            machine: it.machine.clone(),
            zone: zone.to_string(),
            ..document::Node::default()
        };
        Nodes { nodes: hot.nodes.iter().zip(zones.chars()).map(node).collect() }
    }

    fn check(hot: &Hot, expected: &[(&str, Option<&str>)]) {
        let advice = advise(hot, &members(hot, "aaaaa"), &Copies::Anywhere(3));
        let told: Vec<_> = advice.iter().map(|it| (it.kind, it.command.as_deref())).collect();
        assert_eq!(told, expected, "{hot:?}");
    }

    #[test]
    fn advice_follows_from_load_and_disk_usage() {
        const ADD: (&str, Option<&str>) = ("machine", Some("moim node add"));
        for (machines, expected) in [
            (&[(10, 20), (60, 20), (5, 20), (5, 20)][..], &[][..]),
            (
                &[(90, 20), (40, 20), (40, 20), (30, 20)],
                &[("weight", Some("moim node weight n0 56"))],
            ),
            (&[(95, 20), (5, 20), (5, 20), (5, 20)], &[("weight", Some("moim node weight n0 50"))]),
            (&[(90, 20), (85, 20), (80, 20), (90, 20)], &[ADD]),
            // Every machine holds all data, so a change of weights would move nothing.
            (&[(90, 20), (30, 20), (30, 20)], &[ADD]),
            (&[(5, 80), (5, 78), (5, 76), (5, 79)], &[ADD]),
            (&[(5, 80), (5, 40), (5, 40), (5, 40)], &[("weight", Some("moim node weight n0 62"))]),
            (&[(90, 90), (90, 90), (90, 90)], &[ADD, ADD]),
        ] {
            check(&cluster(machines), expected);
        }
    }

    #[test]
    fn one_key_is_no_reason_for_weights_or_machines() {
        let mut hot = cluster(&[(90, 20), (40, 20), (40, 20), (30, 20)]);
        hot.keys.push(HotKey { key: Some("k".to_owned()), share: 0.5, ..HotKey::default() });
        check(&hot, &[("key", None)]);
        let advice = advise(&hot, &members(&hot, "aaaa"), &Copies::Anywhere(3));
        assert!(advice[0].why.contains("50.0 % of all requests"), "{advice:?}");
        hot.nodes[0].busy = 0.3;
        check(&hot, &[]);
    }

    #[test]
    fn a_machine_alone_in_its_zone_keeps_its_share() {
        let hot = cluster(&[(5, 80), (5, 40), (5, 40), (5, 40), (5, 40)]);
        let command = |zones, copies: &Copies| {
            advise(&hot, &members(&hot, zones), copies)[0].command.clone().unwrap()
        };
        let three = Copies::Anywhere(3);
        assert_eq!(command("abbcc", &three), "moim node add");
        assert_eq!(command("aabbc", &three), "moim node weight n0 60");
        assert_eq!(command("abcde", &three), "moim node weight n0 60");
        let there = |copies| Copies::Within([(String::new(), copies)].into());
        assert_eq!(command("aaaaa", &there(5)), "moim node add");
        assert_eq!(command("aaaaa", &there(4)), "moim node weight n0 60");
    }

    #[test]
    fn a_server_has_the_weights_of_all_its_nodes() {
        let mut hot = cluster(&[(90, 20), (90, 20), (40, 20), (40, 20), (40, 20), (30, 20)]);
        hot.nodes[1].machine = "m0".to_owned();
        for node in &mut hot.nodes[..2] {
            node.weight = 50;
        }
        check(&hot, &[("weight", Some("moim node weight n0 53"))]);
    }

    #[test]
    fn a_silent_node_is_named_and_not_counted() {
        let mut hot = cluster(&[(10, 20), (10, 20), (10, 20)]);
        hot.nodes[1].silent = Some("unreachable".to_owned());
        check(&hot, &[("look", Some("moim status"))]);
    }
}
