//! `moim cluster recover`: makes the surviving members a cluster again after a majority is lost for
//! good.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use moim_api::client::Method;
use moim_api::document::{Member, NamespaceRisk, Nodes, Recovery, RecoveryMember, RingChange};

use super::node::{Call, Node};
use super::{members, path};
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;

/// The interval at which the progress of the ring change is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The command fails if the survivors make no progress for this long.
const STALLED_AFTER: Duration = Duration::from_mins(1);

/// `moim cluster`.
#[derive(Debug, Args)]
pub struct Cluster {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// DANGEROUS: make the surviving servers a cluster again after half of the members or more are
    /// lost for good.
    ///
    /// Run it against any survivor while all survivors are running. Every member that cannot be
    /// reached is excluded and can never serve again with its data directory. Data that only those
    /// members had is lost. If they can be started again, do that instead.
    ///
    /// It also ends the wait of servers that have lost the same partitions to damaged disks.
    Recover(Recover),
}

#[derive(Debug, Args)]
struct Recover {
    /// Only show the survivors, the members that would be excluded, and the data at risk.
    #[arg(long, conflicts_with = "accept_data_loss")]
    dry_run: bool,
    /// Recover, although acknowledged writes may be lost. This cannot be undone.
    #[arg(long)]
    accept_data_loss: bool,
    /// Refuse unless exactly these servers are unreachable. Takes ids, their first letters, or
    /// addresses.
    #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
    lost: Option<Vec<String>>,
    /// Do not wait until the survivors have copied their partitions to each other.
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Cluster {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let Verb::Recover(recover) = self.verb;
        recover.run()
    }
}

impl Recover {
    fn run(&self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let recovery = self.ask(&node)?;
        if node.json() {
            print::json(&recovery)?;
        } else {
            print::raw(report(&recovery).as_bytes())?;
        }
        if !recovery.recovered && !self.dry_run {
            return Err(node.as_asked(Trouble::failed(
                "nothing was changed. A recovery cannot be undone: if the lost servers are gone for good, run the command again \
                 with --accept-data-loss",
            )));
        }
        if recovery.recovered && !self.detach {
            await_data(&node, &recovery)?;
            follow(&node)?;
        }
        if recovery.recovered && !node.json() {
            print::line(if recovery.lost.is_empty() && !self.detach {
                "the servers continue with the data that is left"
            } else if recovery.lost.is_empty() {
                "the servers continue with the data that is left: `moim status` shows when they are ready"
            } else {
                "the survivors are a cluster again: start new servers with --join (`moim node add`)"
            })?;
        }
        Ok(Ending::Done)
    }

    fn ask(&self, node: &Node) -> Result<Recovery, Trouble> {
        let lost = self.lost.as_deref().map(|named| ids(node, named)).transpose()?;
        let mode = if self.accept_data_loss { "accept_data_loss" } else { "dry_run" };
        let path =
            path(&[b"cluster", b"recover"], &[(mode, Some("true")), ("lost", lost.as_deref())]);
        let reply = node.call(Call { method: Method::POST, path, ..Call::default() })?;
        node.document(&reply)
    }
}

/// Returns the ids of the named members, separated by commas.
fn ids(node: &Node, named: &[String]) -> Result<String, Trouble> {
    let nodes: Nodes = node.get("/v1/nodes")?;
    let id = |named: &String| members::find(&nodes, named).map(|it| it.node.clone());
    let ids: Result<Vec<_>, _> = named.iter().map(id).collect();
    Ok(ids.map_err(|trouble| node.as_asked(trouble))?.join(","))
}

/// A part of the overview. Its findings are left out, because a newer server may have checks that this program lacks.
#[derive(serde::Deserialize)]
struct Members {
    members: Vec<Member>,
}

/// Waits until every survivor has refilled its partitions, and has usable copies of its consistent groups.
fn await_data(node: &Node, recovery: &Recovery) -> Result<(), Trouble> {
    let (shown, mut last, mut moved_at) =
        (print::Progress::on_stderr(), String::new(), Instant::now());
    loop {
        let Members { mut members } = node.get("/v1/cluster")?;
        members.retain(|member| recovery.survivors.iter().any(|it| it.node == member.seen.node));
        let parts: Vec<_> = members.iter().filter_map(unfinished_work).collect();
        if parts.is_empty() {
            return Ok(());
        }
        let locals = members.iter().filter_map(|it| it.report.as_ref()).map(|it| &it.local);
        let mut transfers = locals.flat_map(|local| &local.transfers);
        let text = parts.join("; ");
        if text != last
            || transfers.any(|it| matches!(&*it.reason, "refill" | "group") && !it.stalled)
        {
            moved_at = Instant::now();
        } else if moved_at.elapsed() >= STALLED_AFTER {
            return Err(node.as_asked(Trouble::failed(format!(
                "the recovery makes no progress: {text}. The servers keep trying. Run `moim doctor`"
            ))));
        }
        shown.say(&text);
        last = text;
        sleep(POLL_INTERVAL);
    }
}

fn unfinished_work(member: &Member) -> Option<String> {
    let node = &member.seen.node;
    let Some(report) = &member.report else {
        return Some(format!("node {node} does not answer"));
    };
    let refills = report.local.transfers.iter().filter(|it| it.reason == "refill");
    let partitions = refills.map(|it| it.left).fold(report.local.blocked_partitions, u64::max);
    let groups = report.local.groups.copying.max(report.local.groups.without_vote);
    (partitions + groups > 0)
        .then(|| format!("node {node} has {partitions} partitions and {groups} groups left"))
}

/// Shows the progress of the ring change until the lost members are out of the ring.
fn follow(node: &Node) -> Result<(), Trouble> {
    let shown = print::Progress::on_stderr();
    loop {
        let change: RingChange = node.get("/v1/ring/change")?;
        if change.stage == "rests" {
            return Ok(());
        }
        shown.say(&members::bar(&change));
        sleep(POLL_INTERVAL);
    }
}

fn report(recovery: &Recovery) -> String {
    let member = |role: &str, it: &RecoveryMember| {
        let disk = if it.lost_disk { " (has lost its disk, and gets its vote back)" } else { "" };
        format!("{role} {} at {}{disk}\n", it.node, it.peer)
    };
    let label = if recovery.recovered { "excluded:" } else { "exclude: " };
    let mut lines: Vec<_> = recovery.survivors.iter().map(|it| member("survivor:", it)).collect();
    lines.extend(recovery.lost.iter().map(|it| member(label, it)));
    // Most namespaces have the same owners, and so the same risk.
    let mut alike: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for risk in &recovery.namespaces {
        let NamespaceRisk { name, consistent, partitions, without_copy, may_lack_writes } = risk;
        let risk = (*without_copy, *may_lack_writes, *consistent, *partitions);
        alike.entry(risk).or_default().push(print::visible(name.as_bytes()));
    }
    for ((without_copy, may_lack_writes, consistent, partitions), names) in alike.into_iter().rev()
    {
        let plural = if names.len() == 1 { "" } else { "s" };
        let mode = if consistent { "consistent " } else { "" };
        lines.push(format!("{mode}namespace{plural} {}:\n", names.join(", ")));
        if without_copy > 0 {
            lines.push(format!(
                "  {without_copy} of {partitions} partitions have no surviving copy: their keys are missing\n"
            ));
        }
        if may_lack_writes > 0 {
            lines.push(format!(
                "  {may_lack_writes} of {partitions} partitions may lack writes and deletions that only lost copies acknowledged\n"
            ));
        }
        if without_copy + may_lack_writes == 0 {
            lines.push(
                "  the survivors have every write that reached the namespace's level\n".to_owned(),
            );
        } else if consistent {
            lines.push(
                "  if acknowledged writes are lost, a lock may be granted twice and a counter may repeat a number\n".to_owned(),
            );
        }
    }
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_groups_namespaces_by_risk_and_begins_with_the_worst() {
        let member = |node: &str, lost_disk| RecoveryMember {
            node: node.to_owned(),
            peer: format!("{node}:7946"),
            lost_disk,
        };
        let risk = |name: &str, without_copy, may_lack_writes| NamespaceRisk {
            name: name.to_owned(),
            consistent: name == "locks",
            partitions: 256,
            without_copy,
            may_lack_writes,
        };
        let recovery = Recovery {
            recovered: false,
            survivors: vec![member("a", false), member("b", true)],
            lost: vec![member("c", false)],
            namespaces: vec![
                risk("0", 0, 9),
                risk("1", 0, 9),
                risk("all", 0, 0),
                risk("locks", 0, 9),
                risk("one", 7, 0),
            ],
        };
        let expected = "\
survivor: a at a:7946
survivor: b at b:7946 (has lost its disk, and gets its vote back)
exclude:  c at c:7946
namespace one:
  7 of 256 partitions have no surviving copy: their keys are missing
consistent namespace locks:
  9 of 256 partitions may lack writes and deletions that only lost copies acknowledged
  if acknowledged writes are lost, a lock may be granted twice and a counter may repeat a number
namespaces 0, 1:
  9 of 256 partitions may lack writes and deletions that only lost copies acknowledged
namespace all:
  the survivors have every write that reached the namespace's level
";
        assert_eq!(report(&recovery), expected);
    }
}
