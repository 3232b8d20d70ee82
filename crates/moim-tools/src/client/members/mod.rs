//! `moim node add|leave|remove|weight|cancel`: grows and shrinks the cluster while it serves.
//!
//! The members carry out a change by themselves. These commands request it and show its progress,
//! so interrupting a command does not stop the change, and running the command again resumes the
//! display.
//!
//! | file | contents |
//! |---|---|
//! | `add` | the command line for a new server |
//! | `change` | requesting a leave, removal or weight, and following it to its end |
//! | `cancel` | cancelling running and queued changes |
//! | `progress` | the text for plans and progress |

mod add;
mod cancel;
mod change;
mod progress;

pub(crate) use add::command;
pub(crate) use change::{Change, ChangeKind, follow_changes, follow_join};
use clap::{Args, Subcommand};
use moim_api::document::{self, Nodes, RingChange, RingPlan};
pub(crate) use progress::{amount, bar, show_if_waiting, warn};

use super::node::Node;
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;

/// `moim node`.
#[derive(Debug, Args)]
pub struct Members {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Print the command that starts a new server, and show the server receiving its share.
    ///
    /// The cluster needs no preparation: a server joins as soon as it starts. With --json, this
    /// prints the command and does not wait.
    Add(add::Add),
    /// Make a running server hand over its data and exit.
    ///
    /// Once begun, the change continues without this command.
    Leave(Named),
    /// Remove servers that are lost for good, and copy their partitions from the other owners.
    ///
    /// Once begun, the change continues without this command, and cannot be cancelled.
    Remove(Lost),
    /// Change a server's share of the data.
    ///
    /// Once begun, the change continues without this command.
    Weight(Weigh),
    /// Cancel the running join, leave, or change of weight or copies, and all queued changes.
    ///
    /// No data is lost, because the current owners keep theirs until a change ends. A server that
    /// was joining stops.
    Cancel(cancel::Cancel),
}

/// `moim node remove`.
#[derive(Debug, Args)]
struct Lost {
    /// For each lost server, a node's id, a prefix of the id, one of its addresses, or its host.
    /// Name all of them, because no change ends while a member is down.
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    #[command(flatten)]
    how: How,
}

/// `moim node leave`.
#[derive(Debug, Args)]
struct Named {
    /// A node's id, a prefix of the id, one of its addresses, or its host. The command applies to
    /// all nodes of that server.
    node: String,
    #[command(flatten)]
    how: How,
}

/// `moim node weight`.
#[derive(Debug, Args)]
struct Weigh {
    /// A node's id, a prefix of the id, one of its addresses, or its host. The command applies to
    /// all nodes of that server.
    node: String,
    /// The server's capacity relative to the others. Servers start with 100 by default.
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    weight: u32,
    #[command(flatten)]
    how: How,
}

#[derive(Debug, Args)]
struct How {
    /// Check the change and print what would move, without starting it.
    #[arg(long)]
    dry_run: bool,
    /// Go ahead even if the change would destroy data or cannot finish.
    #[arg(long)]
    force: bool,
    /// Request the change and do not wait for it to finish.
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Members {
    /// Runs the command.
    pub fn run(self) -> Ended {
        match self.what {
            What::Add(add) => add.run(),
            What::Leave(Named { node, how }) => how.ask(&[node], ChangeKind::Leave),
            What::Remove(Lost { nodes, how }) => how.ask(&nodes, ChangeKind::Remove),
            What::Weight(Weigh { node, weight, how }) => {
                how.ask(&[node], ChangeKind::Weight(weight))
            }
            What::Cancel(cancel) => cancel.run(),
        }
    }
}

impl How {
    /// Checks the change of each named server. Nothing starts unless all checks pass.
    fn plan(&self, names: &[String], kind: ChangeKind) -> Result<Vec<(Change, RingPlan)>, Trouble> {
        let asked = Node::choose(&self.connection)?;
        let nodes: Nodes = asked.get("/v1/nodes")?;
        let mut changes = Vec::new();
        let mut affected = Vec::new();
        for name in names {
            let target = find(&nodes, name).map_err(|trouble| asked.as_asked(trouble))?;
            if affected.contains(&target.node) {
                continue;
            }
            let client = asked.like(asked.address().to_owned());
            let mut change = Change::of(client, &nodes, target, kind).forced(self.force);
            let plan = change.plan()?;
            if !asked.json() {
                warn(&plan.warnings);
            }
            affected.extend_from_slice(&plan.nodes);
            changes.push((change, plan));
        }
        for (change, _) in &mut changes {
            change.runs_with(&affected);
        }
        Ok(changes)
    }

    fn ask(&self, names: &[String], kind: ChangeKind) -> Ended {
        let json = self.connection.output.json;
        let mut changes = self.plan(names, kind)?;
        let plans: Vec<_> = changes.iter().map(|(_, plan)| plan).collect();
        let amounts = plans.iter().copied().map(amount).collect::<Vec<_>>().join(", and ");
        if self.dry_run {
            match json {
                true if names.len() == 1 => print::json(plans[0])?,
                true => print::json(&plans)?,
                false => print::line(&format!("would move {amounts}"))?,
            };
            return Ok(Ending::Done);
        }
        let mut last = RingChange::default();
        let mut warnings = Vec::new();
        for (change, plan) in &changes {
            last = change.begin()?;
            if !json {
                last.warnings.retain(|it| !plan.warnings.contains(it));
                warn(&last.warnings);
            }
            warnings.append(&mut last.warnings);
        }
        if !self.detach {
            if !json {
                print::note(&format!("moving {amounts}; Ctrl-C does not stop the change"));
            }
            for (change, _) in &mut changes {
                last = change.follow()?;
                if !json {
                    print::line(&change.outcome()?)?;
                }
            }
        }
        if json {
            print::json(&RingChange { warnings, ..last })?;
        } else if self.detach {
            print::line("requested; `moim status` shows the progress")?;
        }
        Ok(Ending::Done)
    }
}

/// Finds a member by its id, one of its addresses, a prefix of its id, or its host.
pub(crate) fn find<'a>(nodes: &'a Nodes, named: &str) -> Result<&'a document::Node, Trouble> {
    let all = &nodes.nodes;
    let is_at = |it: &&document::Node| {
        let document::Addresses { redis, cluster, http, peer } = &it.addresses;
        [redis, cluster, http, peer].contains(&&named.to_owned())
    };
    if let Some(found) = all.iter().find(|it| it.node == named) {
        return Ok(found);
    }
    if let Some(first) = all.iter().find(is_at) {
        // The nodes of one server share addresses. Two servers do when one took the other's.
        let Some(other) = all.iter().filter(is_at).find(|it| it.machine != first.machine) else {
            return Ok(first);
        };
        return Err(Trouble::failed(format!(
            "two members have the address {named}: {} ({}) and {} ({}); name one by its id",
            first.node, first.state, other.node, other.state
        )));
    }
    let begins = |it: &&document::Node| !named.is_empty() && it.node.starts_with(named);
    let found: Vec<_> = all.iter().filter(begins).collect();
    match found.as_slice() {
        [one] => Ok(one),
        [] => find_by_host(all, named),
        several => {
            let ids: Vec<_> = several.iter().map(|it| it.node.as_str()).collect();
            Err(Trouble::failed(format!(
                "'{named}' may be {}: give a longer prefix",
                ids.join(" or ")
            )))
        }
    }
}

/// Finds a node of the only server on a host.
fn find_by_host<'a>(all: &'a [document::Node], named: &str) -> Result<&'a document::Node, Trouble> {
    let wanted = named.trim_matches(['[', ']']);
    let mut found = all.iter().filter(|it| {
        let document::Addresses { redis, cluster, http, peer } = &it.addresses;
        let mut hosts =
            [redis, cluster, http, peer].into_iter().filter_map(|it| it.rsplit_once(':'));
        hosts.any(|(host, _)| host.trim_matches(['[', ']']).eq_ignore_ascii_case(wanted))
    });
    let Some(first) = found.next() else {
        return Err(Trouble::failed(format!(
            "no member has the id or address '{}': `moim nodes` lists them",
            print::visible(named.as_bytes())
        )));
    };
    if found.any(|it| it.machine != first.machine || it.addresses.http != first.addresses.http) {
        return Err(Trouble::failed(format!(
            "several servers have the host {named}; name one by its id, which `moim nodes` shows"
        )));
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str, port: u16) -> document::Node {
        let at = |distance: u16| format!("127.0.0.1:{}", port + distance);
        let (redis, cluster, http, peer) = (at(0), at(100), at(1_000), at(2_000));
        let addresses = document::Addresses { redis, cluster, http, peer };
        let (node, state) = (id.to_owned(), "up".to_owned());
        let (dc, zone) = (add::UNNAMED.to_owned(), add::UNNAMED.to_owned());
        document::Node { node, state, addresses, dc, zone, ..document::Node::default() }
    }

    pub(super) fn three() -> Nodes {
        Nodes { nodes: vec![member("a1f0", 7_001), member("a2", 7_002), member("b3", 7_003)] }
    }

    #[test]
    fn an_address_that_two_servers_have_names_neither() {
        let successor = document::Node { machine: "other".to_owned(), ..member("c4", 7_003) };
        let nodes = Nodes { nodes: vec![member("b3", 7_003), successor] };
        let refused = find(&nodes, "127.0.0.1:9003").unwrap_err();
        assert!(refused.words().contains("b3 (up) and c4 (up)"), "{refused}");
    }

    #[test]
    fn a_host_names_its_only_server() {
        let mut nodes = three();
        nodes.nodes[1].addresses.peer = "[fd00::2]:8379".to_owned();
        nodes.nodes[2].addresses.peer = "10.0.0.3:8379".to_owned();
        for (host, id) in [("10.0.0.3", "b3"), ("fd00::2", "a2"), ("[fd00::2]", "a2")] {
            assert_eq!(find(&nodes, host).unwrap().node, id);
        }
        assert!(find(&nodes, "127.0.0.1").unwrap_err().words().contains("several servers"));
        assert!(find(&nodes, "10.0.0").unwrap_err().words().contains("no member"));
    }

    #[test]
    fn a_member_is_found_by_id_prefix_or_address() {
        let nodes = three();
        let found = |named: &str| find(&nodes, named).map(|it| it.node.as_str());
        assert_eq!(found("a2"), Ok("a2"));
        assert_eq!(found("b"), Ok("b3"));
        assert_eq!(found("127.0.0.1:9001"), Ok("a1f0"));
        assert!(found("a").unwrap_err().words().contains("'a' may be a1f0 or a2"));
        for unknown in ["", "c", "127.0.0.1:1"] {
            assert!(found(unknown).unwrap_err().words().contains("`moim nodes` lists them"));
        }
    }
}
