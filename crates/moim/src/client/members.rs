//! `moim node add|leave|remove|weight`: the cluster grows and shrinks while it serves.
//!
//! The members do it by themselves once they were asked. These commands ask, and show how far it is; whoever stops looking
//! stops nothing, and the same command looks again.

use std::net::{IpAddr, SocketAddr};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use moim_api::client::Method;
use moim_api::document::{self, Nodes, RingChange, RingPlan};
use serde::Serialize;

use super::node::{Call, Node};
use super::path;
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;

/// Between two looks at the progress.
const LOOK: Duration = Duration::from_millis(250);

/// How long all members together may say nothing.
const SILENCE: Duration = Duration::from_secs(30);

/// Members that the command for a new one names: any of them is enough, and one may be down.
const HOSTS_MAX: usize = 3;

/// `moim node`.
#[derive(Debug, Args)]
pub(crate) struct Members {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Say how to start a server that joins, and show how it gets its share.
    ///
    /// Nothing has to be told to the cluster first: a server joins as soon as it is started. With --json, says what to do and does
    /// not wait.
    Add(Add),
    /// Let a server hand over what it has, and end.
    ///
    /// It goes on without this command, once begun.
    Leave(Named),
    /// Give the place of a server that is gone for good to the others.
    ///
    /// It goes on without this command, once begun.
    Remove(Named),
    /// Give a server another share of the data.
    ///
    /// It goes on without this command, once begun.
    Weight(Weigh),
}

/// `moim node add`.
#[derive(Debug, Args)]
struct Add {
    /// Its capacity relative to the others; 100 is usual.
    #[arg(long, value_name = "W", value_parser = clap::value_parser!(u32).range(1..))]
    weight: Option<u32>,
    /// Only say what to do and what would move.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

/// `moim node leave` and `remove`.
#[derive(Debug, Args)]
struct Named {
    /// The id of a node, its first letters, or one of its addresses. All nodes of its server come along.
    node: String,
    #[command(flatten)]
    how: How,
}

/// `moim node weight`.
#[derive(Debug, Args)]
struct Weigh {
    /// The id of a node, its first letters, or one of its addresses. All nodes of its server come along.
    node: String,
    /// The capacity of its server relative to the others; 100 is usual.
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    weight: u32,
    #[command(flatten)]
    how: How,
}

#[derive(Debug, Args)]
struct How {
    /// Only say what would move.
    #[arg(long)]
    dry_run: bool,
    /// Begin and do not wait for the end.
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    connection: Connection,
}

/// What is asked of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    Leave,
    Remove,
    Weight(u32),
}

impl Members {
    pub(crate) fn run(self) -> Ended {
        match self.what {
            What::Add(add) => add.run(),
            What::Leave(Named { node, how }) => how.ask(&node, ChangeKind::Leave),
            What::Remove(Named { node, how }) => how.ask(&node, ChangeKind::Remove),
            What::Weight(Weigh { node, weight, how }) => how.ask(&node, ChangeKind::Weight(weight)),
        }
    }
}

impl How {
    fn ask(&self, named: &str, kind: ChangeKind) -> Ended {
        let asked = Node::choose(&self.connection)?;
        let json = asked.json();
        let nodes: Nodes = asked.get("/v1/nodes")?;
        let target = find(&nodes, named).map_err(|trouble| asked.as_asked(trouble))?;
        let mut change = Change::of(asked, &nodes, target, kind);
        let plan = change.plan()?;
        if self.dry_run {
            if json {
                print::json(&plan)?;
            } else {
                print::line(&format!("would move {}", amount(&plan)))?;
            }
            return Ok(Ending::Done);
        }
        let mut last = change.begin()?;
        if !self.detach {
            if !json {
                print::note(&format!(
                    "{} move; Ctrl-C stops looking, not the change",
                    amount(&plan)
                ));
            }
            last = change.follow()?;
        }
        match json {
            true => print::json(&last)?,
            false if self.detach => print::line("begun; `moim status` shows how far it is")?,
            false => print::line(&change.done())?,
        };
        Ok(Ending::Done)
    }
}

/// The member that is meant.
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
        [] => Err(Trouble::failed(format!(
            "no member has the id or address '{}': `moim nodes` lists them",
            print::visible(named.as_bytes())
        ))),
        several => {
            let ids: Vec<_> = several.iter().map(|it| it.node.as_str()).collect();
            Err(Trouble::failed(format!(
                "'{named}' may be {}: give more letters",
                ids.join(" or ")
            )))
        }
    }
}

/// A change of the ring, and whom to ask about it.
#[derive(Debug)]
pub(crate) struct Change {
    asked: Node,
    /// HTTP addresses of members that stay, in case that the one that was asked ends.
    others: Vec<String>,
    target: String,
    kind: ChangeKind,
    /// The nodes that it is about.
    nodes: Vec<String>,
    /// The version of the cluster record when it was asked for.
    version: u64,
}

impl Change {
    /// A change that is not asked for yet. A server that is to leave is not the one to ask: it ends.
    pub(crate) fn of(
        asked: Node,
        nodes: &Nodes,
        target: &document::Node,
        kind: ChangeKind,
    ) -> Self {
        let at = &target.addresses.http;
        let stays = |it: &&document::Node| it.addresses.http != *at && it.state == "up";
        let mut others: Vec<_> =
            nodes.nodes.iter().filter(stays).map(|it| it.addresses.http.clone()).collect();
        others.dedup();
        let ends = nodes.nodes.iter().any(|it| it.own && it.addresses.http == *at);
        let asked = match others.first().filter(|_| ends && kind == ChangeKind::Leave) {
            Some(other) => asked.like(other.clone()),
            None => asked,
        };
        let target = target.node.clone();
        Self { asked, others, target, kind, nodes: Vec::new(), version: 0 }
    }

    fn post<T: serde::de::DeserializeOwned>(&self, dry_run: Option<&str>) -> Result<T, Trouble> {
        let (verb, weight) = match self.kind {
            ChangeKind::Leave => ("leave", None),
            ChangeKind::Remove => ("remove", None),
            ChangeKind::Weight(weight) => ("weight", Some(weight.to_string())),
        };
        let parameters = [("weight", weight.as_deref()), ("dry_run", dry_run)];
        let path = path(&[b"nodes", self.target.as_bytes(), verb.as_bytes()], &parameters);
        let reply = self.asked.call(Call { method: Method::POST, path, ..Call::default() })?;
        self.asked.document(&reply)
    }

    /// What it would move.
    pub(crate) fn plan(&mut self) -> Result<RingPlan, Trouble> {
        let plan: RingPlan = self.post(Some("true"))?;
        self.nodes.clone_from(&plan.nodes);
        Ok(plan)
    }

    /// Asks for it.
    pub(crate) fn begin(&mut self) -> Result<RingChange, Trouble> {
        let change: RingChange = self.post(None)?;
        // Where nothing is to change, it is over at once.
        let is_over = is_at_rest(&change);
        self.version = if is_over { change.version.saturating_sub(1) } else { change.version };
        Ok(change)
    }

    /// Shows how far it is, until it is over.
    pub(crate) fn follow(&mut self) -> Result<RingChange, Trouble> {
        let mut shown = print::Progress::begin();
        loop {
            let change: RingChange = self.get("/v1/ring/change")?;
            if is_at_rest(&change) && change.version > self.version && self.has_happened()? {
                return Ok(change);
            }
            shown.say(&bar(&change));
            sleep(LOOK);
        }
    }

    /// Whether whoever leaves has left. Members that were not asked may think that another change was this one.
    fn has_happened(&mut self) -> Result<bool, Trouble> {
        if matches!(self.kind, ChangeKind::Weight(_)) {
            return Ok(true);
        }
        let members: Nodes = self.get("/v1/nodes")?;
        Ok(members.nodes.iter().all(|member| !self.nodes.contains(&member.node)))
    }

    /// Asks the same node, or the next one while it does not answer.
    fn get<T: serde::de::DeserializeOwned>(&mut self, path: &str) -> Result<T, Trouble> {
        let began = Instant::now();
        loop {
            let trouble = match self.asked.get(path) {
                Err(trouble) if trouble.ending == Ending::Unavailable => trouble,
                answered => return answered,
            };
            if began.elapsed() > SILENCE {
                return Err(trouble);
            }
            if !self.others.is_empty() {
                self.others.rotate_left(1);
                self.asked = self.asked.like(self.others[0].clone());
            }
            sleep(LOOK);
        }
    }

    fn done(&self) -> String {
        let nodes = self.nodes.join(", ");
        match self.kind {
            ChangeKind::Leave => format!("{nodes} has left, and its server ends by itself"),
            ChangeKind::Remove => format!("{nodes} is removed: all that it had is with the others"),
            ChangeKind::Weight(weight) => format!("{nodes} weighs {weight}"),
        }
    }
}

fn is_at_rest(change: &RingChange) -> bool {
    change.stage == "rests" && change.asked.is_empty()
}

fn amount(plan: &RingPlan) -> String {
    let RingPlan { copies_moved, copies, bytes, members_before, members_after, .. } = plan;
    let members = if members_before == members_after {
        String::new()
    } else {
        format!(" ({members_before} members, then {members_after})")
    };
    let bytes = print::bytes(*bytes);
    format!("{copies_moved} of {copies} copies of partitions, about {bytes}{members}")
}

/// Letters of the bar.
const BAR: u64 = 24;

/// How far a change is, in a line.
pub(crate) fn bar(change: &RingChange) -> String {
    if change.stage == "rests" {
        return match change.asked.as_slice() {
            [] => "the ring rests".to_owned(),
            asked => format!("asked for: {}", asked.join(", ")),
        };
    }
    let RingChange { copies, copies_left, members_before, members_after, .. } = change;
    let done = copies.saturating_sub(*copies_left);
    let letter = |at: u64| if at * copies < done * BAR { '#' } else { '.' };
    let bar: String = (0..BAR).map(letter).collect();
    let progress = match copies {
        // Other numbers of copies may mean the same ones.
        0 => "no copies have to move".to_owned(),
        _ => format!("[{bar}] {done} of {copies} copies are in place"),
    };
    let owed: u64 =
        change.nodes.iter().filter(|it| it.role == "leaves").map(|node| node.left).sum();
    let owed = if owed > 0 { format!(", {owed} objects to hand over") } else { String::new() };
    let waits = change.waits_for.as_ref().map_or(String::new(), |what| format!("; waits: {what}"));
    let members = if members_before == members_after {
        String::new()
    } else {
        format!(", {members_before} → {members_after} members")
    };
    format!("{progress}{owed}{members}{waits}")
}

/// What `node add --json` prints.
#[derive(Serialize)]
struct HowToAdd {
    command: String,
    plan: RingPlan,
}

impl Add {
    fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let weight = self.weight.map(|weight| weight.to_string());
        let plan: RingPlan =
            node.get(&path(&[b"ring", b"plan"], &[("weight", weight.as_deref())]))?;
        let nodes: Nodes = node.get("/v1/nodes")?;
        let namespaces: document::Namespaces = node.get("/v1/namespaces")?;
        let mut command = command(&nodes, &namespaces, self.weight) + &place(&nodes);
        if node.password().is_some() && !command.contains("--password-file") {
            command += &password_flag(self.connection.password_file.as_deref());
        }
        if node.json() {
            print::json(&HowToAdd { command, plan })?;
            return Ok(Ending::Done);
        }
        print::line(&format!(
            "Run this where the new server is to be:\n\n  {command}\n\n\
             If the members have a node.peer_secret_file, add --set node.peer_secret_file=FILE.\n\
             It would get {}.",
            amount(&plan)
        ))?;
        if self.dry_run {
            return Ok(Ending::Done);
        }
        print::note("Waiting for it; Ctrl-C stops looking, not the change.");
        let before: RingChange = node.get("/v1/ring/change")?;
        let after = follow_join(node, &nodes, before.version)?;
        print::line(&format!(
            "{} members have their share (there were {})",
            after.members_after, before.members_before
        ))?;
        Ok(Ending::Done)
    }
}

/// Waits until there is a member beside those that are known, and the ring has changed since this version of the cluster record and
/// rests; shows how far that is.
pub(crate) fn follow_join(asked: Node, known: &Nodes, version: u64) -> Result<RingChange, Trouble> {
    let nodes: Nodes = asked.get("/v1/nodes")?;
    let others = nodes.nodes.into_iter().map(|it| it.addresses.http).collect();
    let (kind, target) = (ChangeKind::Weight(0), String::new());
    let mut change = Change { asked, others, target, kind, nodes: Vec::new(), version };
    loop {
        let after = change.follow()?;
        let members: Nodes = change.get("/v1/nodes")?;
        let is_new = |it: &document::Node| known.nodes.iter().all(|known| known.node != it.node);
        if members.nodes.iter().any(is_new) {
            return Ok(after);
        }
        // Something else has changed, as a namespace.
        change.version = after.version;
    }
}

/// One of a member's addresses.
type AddressOf = fn(&document::Addresses) -> &String;

/// The command that starts a server which joins. Where all members are on this machine, so is the new one, on other ports.
pub(crate) fn command(
    nodes: &Nodes,
    namespaces: &document::Namespaces,
    weight: Option<u32>,
) -> String {
    let mut up: Vec<_> = nodes.nodes.iter().filter(|it| it.state == "up").collect();
    up.dedup_by_key(|it| &it.addresses.http);
    let hosts: Vec<_> = up.iter().take(HOSTS_MAX).map(|it| it.addresses.peer.as_str()).collect();
    let mut words = vec![format!("moim server --data DIR --join {}", hosts.join(","))];
    let here = |it: &document::Node| {
        it.addresses.peer.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback())
    };
    let is_local = nodes.nodes.iter().all(here);
    let listeners: [(&str, u16, AddressOf); 4] = [
        ("redis", 6379, |it| &it.redis),
        ("cluster", 6479, |it| &it.cluster),
        ("http", 7379, |it| &it.http),
        ("peer", 8379, |it| &it.peer),
    ];
    for (name, usual, of) in listeners {
        let ports = nodes.nodes.iter().filter_map(|it| of(&it.addresses).rsplit_once(':'));
        let last = ports.filter_map(|(_, port)| port.parse::<u16>().ok()).max();
        let port = last.filter(|_| is_local).map_or(usual, |last| last.saturating_add(1));
        let host = if is_local { IpAddr::from([127, 0, 0, 1]) } else { IpAddr::from([0; 4]) };
        words.push(format!("--listen-{name} {host}:{port}"));
    }
    if !is_local {
        words.push("--advertise ITS_ADDRESS --password-file FILE".to_owned());
    }
    words.extend(weight.map(|weight| format!("--weight {weight}")));
    if let Some(configured) = &namespaces.configured {
        words.extend(configured.iter().map(namespace));
    } else {
        let named = namespaces.namespaces.iter().filter(|it| it.name.parse::<u8>().is_err());
        words.extend(named.map(namespace));
    }
    words.join(" ")
}

/// Returns the flag that gives the cluster's password to a new server on this machine.
fn password_flag(file: Option<&std::path::Path>) -> String {
    let file = file.and_then(|file| std::path::absolute(file).ok());
    let file = file.map_or_else(|| "FILE".to_owned(), |file| file.display().to_string());
    if file.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter)) {
        format!(" --password-file {file}")
    } else {
        format!(" --password-file '{}'", file.replace('\'', "'\\''"))
    }
}

/// What a data centre or zone is called if nobody says so.
const UNNAMED: &str = "default";

/// Flags to fill in where members say in which data centre or zone they are: for the new one that cannot be changed later.
fn place(nodes: &Nodes) -> String {
    let is_said = |of: fn(&document::Node) -> &str| nodes.nodes.iter().any(|it| of(it) != UNNAMED);
    let dc = if is_said(|it| &it.dc) { " --dc DC" } else { "" };
    let zone = if is_said(|it| &it.zone) { " --zone ZONE" } else { "" };
    format!("{dc}{zone}")
}

/// The flag that defines a namespace.
fn namespace(it: &document::Namespace) -> String {
    let document::Namespace { name, n, r, w, conflict, sloppy, .. } = it;
    let mut text =
        format!("--namespace {name}:conflict={conflict},sloppy={sloppy},n={n},r={r},w={w}");
    let pair_bytes = Some(it.max_pair_bytes).filter(|bytes| *bytes != document::PAIR_BYTES_DEFAULT);
    for (key, value) in
        [("ttl_ms", it.ttl_ms), ("max_ttl_ms", it.max_ttl_ms), ("max_pair_bytes", pair_bytes)]
    {
        text.extend(value.map(|value| format!(",{key}={value}")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use document::MovingNode;

    fn member(id: &str, port: u16) -> document::Node {
        let at = |distance: u16| format!("127.0.0.1:{}", port + distance);
        let (redis, cluster, http, peer) = (at(0), at(100), at(1_000), at(2_000));
        let addresses = document::Addresses { redis, cluster, http, peer };
        let (node, state) = (id.to_owned(), "up".to_owned());
        let (dc, zone) = (UNNAMED.to_owned(), UNNAMED.to_owned());
        document::Node { node, state, addresses, dc, zone, ..document::Node::default() }
    }

    fn three() -> Nodes {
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
    fn the_password_file_is_quoted_for_the_shell() {
        let flag = |file: &str| password_flag(Some(file.as_ref()));
        assert_eq!(flag("/etc/moim.password"), " --password-file /etc/moim.password");
        assert_eq!(flag("/it's here"), r" --password-file '/it'\''s here'");
        assert_eq!(password_flag(None), " --password-file FILE");
    }

    #[test]
    fn a_member_goes_by_id_first_letters_or_address() {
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

    #[test]
    fn the_one_that_leaves_is_not_the_one_to_ask() {
        let mut nodes = three();
        nodes.nodes[0].own = true;
        let asked = || Node::at("127.0.0.1:8001".to_owned(), SILENCE);
        let of = |kind, at: usize| Change::of(asked(), &nodes, &nodes.nodes[at], kind).asked;
        assert_eq!(of(ChangeKind::Leave, 0).address(), "127.0.0.1:8002");
        assert_eq!(of(ChangeKind::Leave, 1).address(), "127.0.0.1:8001");
        assert_eq!(of(ChangeKind::Weight(1), 0).address(), "127.0.0.1:8001");
    }

    #[test]
    fn a_new_server_is_told_where_the_others_are() {
        let carts = document::Namespace {
            name: "carts".to_owned(),
            n: document::Copies::Anywhere(3),
            next_n: None,
            r: "QUORUM".to_owned(),
            w: "QUORUM".to_owned(),
            conflict: "siblings".to_owned(),
            mode: "available".to_owned(),
            slots: "by-key".to_owned(),
            sloppy: false,
            ttl_ms: None,
            max_ttl_ms: None,
            max_pair_bytes: 1,
        };
        let mut namespaces = document::Namespaces { namespaces: vec![carts], configured: None };
        let mut nodes = three();
        let here = command(&nodes, &namespaces, Some(200));
        assert!(here.contains("--join 127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003 "), "{here}");
        assert!(here.contains("--listen-redis 127.0.0.1:7004"), "{here}");
        assert!(here.ends_with(
            "--weight 200 --namespace carts:conflict=siblings,sloppy=false,n=3,r=QUORUM,w=QUORUM,max_pair_bytes=1"
        ));
        assert_eq!(place(&nodes), "");
        // It was made while the cluster served: the new server hears of it from the others.
        namespaces.configured = Some(Vec::new());
        assert!(command(&nodes, &namespaces, None).ends_with("--listen-peer 127.0.0.1:9004"));
        nodes.nodes[1].zone = "b".to_owned();
        assert_eq!(place(&nodes), " --zone ZONE");
        nodes.nodes[1].addresses.peer = "db2:8379".to_owned();
        let elsewhere = command(&nodes, &namespaces, None);
        assert!(elsewhere.contains("--listen-peer 0.0.0.0:8379 --advertise"), "{elsewhere}");
    }

    #[test]
    fn progress_says_what_it_waits_for() {
        let mut change = RingChange {
            stage: "moving".to_owned(),
            copies: 8,
            copies_left: 6,
            members_before: 4,
            members_after: 3,
            nodes: vec![MovingNode { role: "leaves".to_owned(), left: 5, ..Default::default() }],
            ..RingChange::default()
        };
        let words = "[######..................] 2 of 8 copies are in place, 5 objects to hand over, 4 → 3 members";
        assert_eq!(bar(&change), words);
        change.waits_for = Some("node a is down".to_owned());
        assert_eq!(bar(&change), format!("{words}; waits: node a is down"));
        let unmoved = RingChange { stage: "moving".to_owned(), ..RingChange::default() };
        assert_eq!(bar(&unmoved), "no copies have to move");
    }
}
