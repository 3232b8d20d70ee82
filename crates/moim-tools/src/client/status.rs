//! `moim status` and `moim nodes`: show the cluster as one node sees it, together with each node's
//! own figures.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use moim_api::document::{self, Local, Shard, Transfer};
use moim_api::duration::{parse_ms, print_ms};
use moim_api::lag::{self, Lag};
use serde::Serialize;

use super::node::Node;
use super::replicas::name as short_name;
use super::{copies, groups, hot, members, parallel, watch};
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;

/// The timeout for the status of another server.
const SERVER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The shortest interval of `--watch`. Each report sends a request to every server.
const INTERVAL_MS_MIN: u64 = 100;

/// How long deletions are kept when no member holds them back, in milliseconds.
const DELETES_MS_USUAL: u64 = 120_000;

/// `moim status`.
#[derive(Debug, Args)]
pub struct Status {
    /// Show the busiest keys and partitions, and each node's load compared with its fair share.
    #[arg(long)]
    hot: bool,
    /// Refresh the report until Ctrl-C. If the node stops answering, another member is asked. With
    /// --json, each report is one line.
    #[arg(long)]
    watch: bool,
    /// The time between two reports of --watch, at least 100ms.
    #[arg(long, value_name = "DURATION", default_value = "1s", requires = "watch", value_parser = interval)]
    interval: Duration,
    #[command(flatten)]
    connection: Connection,
}

/// `moim nodes`.
#[derive(Debug, Args)]
pub struct Nodes {
    /// Show each member's heartbeat, and the members that suspect it.
    #[arg(long)]
    gossip: bool,
    /// Show the hints and write retries that the asked node keeps for each member.
    #[arg(long, conflicts_with = "gossip")]
    hints: bool,
    #[command(flatten)]
    connection: Connection,
}

/// The output of `status --json`.
#[derive(Serialize)]
struct Document {
    status: document::Status,
    nodes: Vec<Member>,
}

/// A member as the asked node sees it, with the member's own report if it answered.
#[derive(Default, Serialize)]
struct Member {
    #[serde(flatten)]
    node: document::Node,
    local: Option<Local>,
    version: Option<String>,
    /// The version with the commit.
    build: Option<String>,
    /// The reason why it does not serve.
    reason: Option<String>,
}

impl Status {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let report: watch::Report = if self.hot { hot::report } else { report };
        if self.watch {
            return watch::run(&node, report, self.interval);
        }
        print::raw(report(&node)?.as_bytes())?;
        Ok(Ending::Done)
    }
}

fn interval(text: &str) -> Result<Duration, String> {
    match parse_ms(text)? {
        ms if ms < INTERVAL_MS_MIN => Err(format!("must be at least {INTERVAL_MS_MIN}ms")),
        ms => Ok(Duration::from_millis(ms)),
    }
}

/// Fetches the state of the cluster and formats it.
fn report(node: &Node) -> Result<String, Trouble> {
    let status: document::Status = node.get("/v1/status")?;
    let members = members(node, &status)?;
    if node.json() {
        return Ok(print::json_line(&Document { status, nodes: members }));
    }
    let mut text = format!("{}\n{}", summary(&status, &members), print::table(&rows(&members)));
    text.extend(remarks(&members).into_iter().map(|remark| remark + "\n"));
    Ok(text)
}

impl Nodes {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let nodes: document::Nodes = node.get("/v1/nodes")?;
        if node.json() {
            print::json(&nodes)?;
        } else if self.gossip || self.hints {
            let describe = if self.gossip { gossip_of } else { hints_for };
            for member in &nodes.nodes {
                print::line(&format!("{} {}", short_name(&member.node), describe(member)))?;
            }
        } else {
            let members = members(&node, &node.get("/v1/status")?)?;
            print::raw(print::table(&addresses(&members)).as_bytes())?;
            members::show_if_waiting(&node)?;
        }
        Ok(Ending::Done)
    }
}

fn gossip_of(member: &document::Node) -> String {
    let mut reporters: Vec<_> = member.reporters.iter().map(|id| short_name(id)).collect();
    reporters.sort_unstable();
    let suspicion = if reporters.is_empty() { "not suspected" } else { "suspected by " };
    format!("{}, heartbeat {}, {suspicion}{}", member.agreed, member.heartbeat, reporters.join(" "))
}

fn hints_for(member: &document::Node) -> String {
    format!("hints {}, write retries {}", member.hints, member.tasks)
}

/// Returns the members with their own reports. Each server is asked once, for all of its nodes.
fn members(asked: &Node, own: &document::Status) -> Result<Vec<Member>, Trouble> {
    let document::Nodes { nodes } = asked.get("/v1/nodes")?;
    let others = nodes
        .iter()
        .filter(|node| shard_of(own, &node.node).is_none() && asked.client().may_log_in_at(node));
    let addresses: BTreeSet<_> = others.map(|node| &node.addresses.http).collect();
    let addresses: Vec<_> = addresses.into_iter().collect();
    let statuses = parallel(&addresses, |&address| {
        asked.beside(address.clone(), SERVER_TIMEOUT).get::<document::Status>("/v1/status").ok()
    });
    // Reports are matched by node id, because another server may have taken a member's address.
    let member = |node: &document::Node| {
        let mut all = std::iter::once(own).chain(statuses.iter().flatten());
        let node = node.clone();
        match all.find_map(|status| Some((status, shard_of(status, &node.node)?))) {
            Some((status, Shard { local, reason, .. })) => Member {
                node,
                local: Some(local),
                version: Some(status.version_in_words()),
                build: Some(status.build()),
                reason,
            },
            None => Member { node, ..Member::default() },
        }
    };
    Ok(nodes.iter().map(member).collect())
}

/// Finds a node's report in its server's status.
fn shard_of(status: &document::Status, node: &str) -> Option<Shard> {
    status.shards.iter().find(|shard| shard.node == node).cloned()
}

fn summary(status: &document::Status, members: &[Member]) -> String {
    let locals = || members.iter().filter_map(|member| member.local.as_ref());
    let rate =
        |figure: fn(&Local) -> f64| print::rate(locals().map(figure).fold(0.0, |a, b| a + b));
    let total = |figure: fn(&Local) -> u64| locals().map(figure).sum::<u64>();
    let partial = match members.len() - locals().count() {
        0 => String::new(),
        silent => format!(" (without {} that did not answer)", print::counted(silent, "node")),
    };
    let ring = match (status.ring_version, status.partitions) {
        (Some(version), Some(partitions)) => format!("version {version}, {partitions} partitions"),
        _ => "none yet".to_owned(),
    };
    let traffic = format!(
        "{} reads/s, {} writes/s, {} failures/s{partial}",
        rate(|local| local.reads_per_second),
        rate(|local| local.writes_per_second),
        rate(|local| local.failures_per_second),
    );
    let reports = members.iter().filter_map(|it| Some((it.node.dc.as_str(), it.local.as_ref()?)));
    let lags = lag::of_data_centres(reports);
    let is_lagging = lags.iter().any(|it| it.ms > lag::WARNING_MS);
    let caveat = if is_lagging { "; some copies may lack recent writes" } else { "" };
    let mut rows = vec![("state", state_in_words(status, is_lagging))];
    rows.extend(status.cluster_name.iter().map(|it| ("cluster", print::visible(it.as_bytes()))));
    rows.push(("nodes", nodes_in_words(status)));
    rows.extend(copies_in_words(status).into_iter().map(|words| ("copies", words + caveat)));
    rows.extend(lags_in_words(&lags, members).into_iter().map(|words| ("lag", words)));
    rows.extend(status.losses.iter().map(|loss| ("lost", copies::describe_loss(loss))));
    rows.extend(status.restores.iter().map(|(name, mark)| {
        let command = format!("moim backup restore --from PLACE {}", mark.flags(name));
        let words = format!(
            "namespace {name} answers -LOADING; if no restore runs, continue with `{command}`"
        );
        ("restore", print::visible(words.as_bytes()))
    }));
    rows.extend(groups::describe(status, total).into_iter().map(|words| ("groups", words)));
    rows.push(("ring", ring));
    rows.extend(status.ring_change.iter().map(|change| ("change", members::bar(change))));
    rows.extend([
        ("traffic", traffic),
        ("retries", format!("{} for nodes that missed a write{partial}", total(|it| it.tasks))),
        ("disks", format!("{}{partial}", disks_in_words(members))),
        ("hints", format!("{} kept for nodes that are away{partial}", total(|it| it.hints))),
        ("deletes", deletes_in_words(members)),
    ]);
    rows.extend(
        status.upgrade.iter().map(|upgrade| {
            ("level", format!("{} (feature level)", super::upgrade::summary(upgrade)))
        }),
    );
    let uptime = print_ms(status.uptime_ms);
    rows.push(("asked", format!("node {}, version {}, up {uptime}", status.node, status.build())));
    let rows: Vec<_> = rows.into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect();
    print::table(&rows)
}

/// Returns one line for each pair of data centres. A node that did not answer may lag more.
fn lags_in_words(lags: &[Lag<'_>], members: &[Member]) -> Vec<String> {
    let silent = members.iter().filter(|it| it.local.is_none());
    let silent: BTreeSet<_> = silent.map(|it| it.node.dc.as_str()).collect();
    let mut lines = Vec::new();
    for Lag { to, from, ms } in lags {
        let partial =
            if silent.contains(to) { " (without the nodes that did not answer)" } else { "" };
        lines.push(if *ms > lag::KNOWN_MS_MAX {
            format!("unknown for {to} behind {from}")
        } else {
            format!("{to} is up to {} behind {from}{partial}", print_ms(*ms))
        });
    }
    for centre in silent {
        if !lags.is_empty() && lags.iter().all(|it| it.to != centre) {
            lines.push(format!("unknown for {centre}, which did not answer"));
        }
    }
    lines.iter().map(|line| print::visible(line.as_bytes())).collect()
}

fn state_in_words(status: &document::Status, is_lagging: bool) -> String {
    let has_gaps = status.redundancy.iter().any(|counts| counts.without_copy > 0);
    match &status.reason {
        Some(reason) => format!("not ready: {}", print::visible(reason.as_bytes())),
        None if has_gaps => {
            "serving, but some keys have no live copy; run `moim doctor`".to_owned()
        }
        None if !status.restores.is_empty() => {
            "serving, except for the namespaces that are being restored".to_owned()
        }
        None if is_lagging => "serving, but a data centre lags; run `moim doctor`".to_owned(),
        None => "serving".to_owned(),
    }
}

/// Returns one line for each group of namespaces that have the same owners. Consistent namespaces have their own lines.
fn copies_in_words(status: &document::Status) -> Vec<String> {
    let has_available = |counts: &&document::CopyCounts| {
        counts.namespaces.is_empty()
            || counts.namespaces.iter().any(|name| !status.consistent_namespaces.contains(name))
    };
    let listed: Vec<_> = status.redundancy.iter().filter(has_available).collect();
    match listed.as_slice() {
        [] if !status.redundancy.is_empty() => Vec::new(),
        [] => vec!["none yet".to_owned()],
        [only] => vec![copies::describe(only)],
        groups => {
            let line = |counts: &document::CopyCounts| {
                format!(
                    "{} ({})",
                    copies::describe(counts),
                    copies::namespaces_of(&counts.namespaces)
                )
            };
            groups.iter().copied().map(line).collect()
        }
    }
}

/// Returns one line for each other node that is not ready, and one for each transfer.
fn remarks(members: &[Member]) -> Vec<String> {
    let mut lines = Vec::new();
    for Member { node, local, reason, .. } in members {
        let reason = reason.iter().filter(|_| !node.own);
        let reason =
            reason.map(|reason| format!("not ready: {}", print::visible(reason.as_bytes())));
        let transfers = local.iter().flat_map(|local| &local.transfers).map(transfer);
        lines.extend(reason.chain(transfers).map(|remark| format!("{}: {remark}", node.node)));
    }
    lines
}

fn transfer(it: &Transfer) -> String {
    let Transfer { left, total, bytes, .. } = it;
    let parts = format!("{left} of {total} partitions left, {} moved", print::bytes(*bytes));
    let what = match (it.reason.as_str(), &it.peer) {
        ("group", _) => format!("copying {}", print::counted(*left, "consistent group")),
        ("collection", _) => format!("loading {}", print::counted(*left, "large collection")),
        ("refill", _) => format!("refilling after data loss, {parts}"),
        ("hint", Some(peer)) => format!("handing off {left} hints to {peer}"),
        ("comparison", Some(peer)) => format!("overdue comparison with {peer}, {parts}"),
        ("sweep", _) => format!("the sweep cannot read {}", print::counted(*left, "partition")),
        (reason, _) => format!("{reason}, {parts}"),
    };
    let alarm = if it.stalled {
        format!("; ALARM: no progress for {}", print_ms(it.idle_ms))
    } else {
        String::new()
    };
    format!("{what}, for {}{alarm}", print_ms(it.running_ms))
}

/// Members agree only after some seconds that a node is down. Until then it is unreachable.
fn nodes_in_words(status: &document::Status) -> String {
    let document::Status { nodes_up, nodes, nodes_down, machines, .. } = *status;
    let unreachable = nodes.saturating_sub(nodes_up + nodes_down);
    let part = |count, state| if count > 0 { format!(", {count} {state}") } else { String::new() };
    format!(
        "{nodes_up} of {nodes} up{}{}, on {}",
        part(nodes_down, "down"),
        part(unreachable, "unreachable"),
        print::counted(machines, "machine")
    )
}

/// Names the nodes whose disks need attention.
fn disks_in_words(members: &[Member]) -> String {
    let mut cares = Vec::new();
    for Member { node, local, .. } in members {
        let Some(local) = local else { continue };
        let name = node.node.get(..8).unwrap_or(&node.node);
        let left = print::bytes(local.disk_available_bytes);
        match local.disk_room.as_str() {
            "low" => cares.push(format!("{name} rejects new values, {left} left")),
            "exhausted" => cares.push(format!("{name} is full, and its writes are waiting")),
            _ => {}
        }
        if let Some(last_s) = local.set_aside_s.last() {
            let count = local.set_aside_s.len();
            cares.push(format!(
                "{name} keeps {count} damaged data directories (inspect and delete them; the \
                 latest is data.corrupt-{last_s})"
            ));
        }
    }
    if cares.is_empty() { "enough room".to_owned() } else { cares.join("; ") }
}

/// Deletions are kept until every member has them. This names the member that they have waited for
/// longest.
fn deletes_in_words(members: &[Member]) -> String {
    let figures = members.iter().filter_map(|member| member.local.as_ref());
    let late = figures.filter(|local| local.settled_lag_ms > DELETES_MS_USUAL);
    let held =
        late.filter_map(|local| Some((local.settled_lag_ms, local.settled_held_back_by.as_ref()?)));
    match held.max() {
        None => "reclaimed once all nodes have them".to_owned(),
        Some((lag_ms, by)) => format!("kept for {}, waiting for {by}", print_ms(lag_ms)),
    }
}

/// Describes a member's state in gossip. For a suspected member, it adds the strength of the
/// suspicion and the reporters.
fn agreement(node: &document::Node) -> String {
    let since = format!("{} {}", node.agreed, print_ms(node.agreed_for_ms));
    match node.reporters.as_slice() {
        [] => since,
        reporters => {
            let names: Vec<_> =
                reporters.iter().map(|name| name.get(..8).unwrap_or(name)).collect();
            format!("{since}, phi {:.1}, reported by {}", node.phi, names.join(" "))
        }
    }
}

fn rows(members: &[Member]) -> Vec<Vec<String>> {
    let heading = [
        "node", "state", "for", "dc", "zone", "share", "keys", "reads/s", "writes/s", "p99",
        "disk", "room", "memory", "retries", "hints", "address", "agreed",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for Member { node, local, .. } in members {
        let figure =
            |shown: &dyn Fn(&Local) -> String| local.as_ref().map_or_else(|| "–".to_owned(), shown);
        rows.push(vec![
            format!("{}{}", node.node, if node.own { " *" } else { "" }),
            node.state.clone(),
            print_ms(node.state_for_ms),
            print::visible(node.dc.as_bytes()),
            print::visible(node.zone.as_bytes()),
            print::percent(node.share),
            figure(&|local| local.keys.unwrap_or(local.keys_estimate).to_string()),
            figure(&|local| print::rate(local.reads_per_second)),
            figure(&|local| print::rate(local.writes_per_second)),
            figure(&|local| local.p99_ms.map_or_else(|| "–".to_owned(), |ms| format!("{ms} ms"))),
            figure(&|local| {
                print::bytes(local.disk_bytes.saturating_add(local.commit_log_bytes.unwrap_or(0)))
            }),
            figure(&|local| print::bytes(local.disk_available_bytes)),
            figure(&|local| print::bytes(local.memory_bytes)),
            node.tasks.to_string(),
            figure(&|local| local.hints.to_string()),
            print::visible(node.addresses.http.as_bytes()),
            agreement(node),
        ]);
    }
    rows
}

fn addresses(members: &[Member]) -> Vec<Vec<String>> {
    let heading = [
        "node", "state", "for", "dc", "zone", "weight", "share", "redis", "cluster", "http",
        "peer", "version",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for Member { node, build, .. } in members {
        rows.push(vec![
            format!("{}{}", node.node, if node.own { " *" } else { "" }),
            node.state.clone(),
            print_ms(node.state_for_ms),
            print::visible(node.dc.as_bytes()),
            print::visible(node.zone.as_bytes()),
            node.weight.to_string(),
            print::percent(node.share),
            node.addresses.redis.clone(),
            node.addresses.cluster.clone(),
            node.addresses.http.clone(),
            node.addresses.peer.clone(),
            print::visible(build.as_deref().unwrap_or("–").as_bytes()),
        ]);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_transfer_is_an_alarm() {
        let mut it = Transfer {
            reason: "refill".to_owned(),
            left: 812,
            total: 4_096,
            bytes: 3 << 20,
            running_ms: 90_400,
            ..Transfer::default()
        };
        let words =
            "refilling after data loss, 812 of 4096 partitions left, 3.0 MiB moved, for 1m 30s";
        assert_eq!(transfer(&it), words);
        it.stalled = true;
        it.idle_ms = 61_000;
        assert_eq!(transfer(&it), format!("{words}; ALARM: no progress for 1m 1s"));
    }

    #[test]
    fn a_report_is_matched_by_node_id() {
        let local = |keys_estimate| Local { keys_estimate, ..Local::default() };
        let shard = |node: &str, keys| Shard {
            node: node.to_owned(),
            local: local(keys),
            ..Default::default()
        };
        let status =
            document::Status { shards: vec![shard("a", 1), shard("b", 2)], ..Default::default() };
        let keys = |status: &_, node| shard_of(status, node).map(|shard| shard.local.keys_estimate);
        assert_eq!((keys(&status, "b"), keys(&status, "c")), (Some(2), None));
    }

    #[test]
    fn the_counts_of_nodes_add_up() {
        let status = document::Status {
            nodes: 7,
            nodes_up: 4,
            nodes_down: 2,
            machines: 7,
            ..Default::default()
        };
        assert_eq!(nodes_in_words(&status), "4 of 7 up, 2 down, 1 unreachable, on 7 machines");
    }

    #[test]
    fn a_peer_that_is_up_but_not_ready_is_named() {
        let node = document::Node { node: "b".to_owned(), ..Default::default() };
        let member = Member { node, reason: Some("refilling".to_owned()), ..Member::default() };
        assert_eq!(remarks(&[member]), ["b: not ready: refilling"]);
    }

    #[test]
    fn a_member_that_does_not_answer_is_listed_and_excluded_from_totals() {
        let node = document::Node {
            node: "a1".to_owned(),
            state: "unreachable".to_owned(),
            ..Default::default()
        };
        let members = [Member { node, ..Member::default() }];
        let table = print::table(&rows(&members));
        assert!(table.lines().nth(1).unwrap().contains("unreachable"), "{table}");
        assert!(table.contains('–'));
        let suspect = document::Node {
            agreed: "suspect".to_owned(),
            agreed_for_ms: 2_000,
            phi: 8.25,
            reporters: vec!["00000000000000a1".to_owned()],
            ..Default::default()
        };
        let words = agreement(&suspect);
        assert!(words.contains("suspect 2s, phi 8.2, reported by 00000000"), "{words}");
        let status = document::Status {
            reason: Some("1 of 3".to_owned()),
            nodes: 3,
            nodes_up: 1,
            ..Default::default()
        };
        let text = summary(&status, &members);
        assert!(text.contains("enough room (without 1 node that did not answer)"), "{text}");
        assert!(text.contains("not ready: 1 of 3") && text.contains("1 of 3 up"), "{text}");
    }

    #[test]
    fn the_member_that_holds_deletions_back_is_named() {
        let of = |settled_lag_ms, by: Option<&str>| Member {
            node: document::Node::default(),
            local: Some(Local {
                settled_lag_ms,
                settled_held_back_by: by.map(str::to_owned),
                ..Default::default()
            }),
            ..Member::default()
        };
        let usual = [of(130_000, None), of(70_000, Some("c"))];
        assert_eq!(deletes_in_words(&usual), "reclaimed once all nodes have them");
        let words = deletes_in_words(&[of(240_000, Some("c")), of(180_000, Some("c"))]);
        assert_eq!(words, "kept for 4m, waiting for c");
    }

    #[test]
    fn disks_that_need_attention_are_named() {
        let of = |name: &str, room: &str, set_aside_s: &[u64]| Member {
            node: document::Node { node: name.to_owned(), ..Default::default() },
            local: Some(Local {
                disk_room: room.to_owned(),
                disk_available_bytes: 3 << 30,
                set_aside_s: set_aside_s.to_vec(),
                ..Default::default()
            }),
            ..Member::default()
        };
        let well = of("a", "enough", &[]);
        assert_eq!(disks_in_words(&[well]), "enough room");
        let words = disks_in_words(&[of("a", "low", &[]), of("b", "exhausted", &[7, 9])]);
        for part in ["a rejects new values", "b is full", "b keeps 2 damaged", "data.corrupt-9"] {
            assert!(words.contains(part), "{words}");
        }
    }

    #[test]
    fn a_lagging_data_centre_is_named_and_changes_the_state() {
        let member = |dc: &str, lag_ms: Option<u64>| Member {
            node: document::Node { dc: dc.to_owned(), ..Default::default() },
            local: lag_ms.map(|ms| Local {
                replication_lag_ms: [("a".to_owned(), ms)].into(),
                ..Local::default()
            }),
            ..Member::default()
        };
        let status = document::Status::default();
        let text = summary(&status, &[member("b", Some(2_000))]);
        assert!(text.contains("serving\n") && text.contains("b is up to 2s behind a\n"), "{text}");
        let members = [member("a", None), member("b", Some(45_000)), member("b", Some(2_000))];
        let text = summary(&status, &members);
        for part in ["a data centre lags", "may lack recent", "45s behind a", "unknown for a"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
