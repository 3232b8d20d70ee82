//! `/v1/nodes/{id}/leave|remove|weight`, `/v1/ring/change` and `/v1/ring/plan`: members that come and go.
//!
//! People run servers. One that has several nodes leaves, is removed and weighs as a whole, whichever of them is named: it
//! ends as a whole, too.

use std::time::Duration;

use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use moim_core::ring::{Member, Ring};
use moim_core::{MachineId, NodeId};
use moim_node::api::Intent;
use moim_node::membership::{Change, MemberInfo, Record};
use moim_node::status::{MemberState, MemberView, MoveProgress, PeerState, RingChangeView};
use moim_node::{Input, Node};
use tokio::time::{Instant, sleep};

use super::body;
use super::cluster::{copies, engine_stats};
use super::document::{MovingNode, RingChange, RingPlan, Weight};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::ring::Shares;
use super::routes::Page;
use super::site::Site;

/// The loop takes what it is told within a turn; this often is looked whether it has.
const LOOK: Duration = Duration::from_millis(2);

/// Looks until something must be wrong.
const LOOKS_MAX: usize = 2_500;

/// How long a request waits for the members to agree on a change.
const AGREEMENT_WAIT: Duration = Duration::from_secs(5);

/// Bytes of a weight in JSON at the most.
const BODY_BYTES_MAX: u64 = 1_024;

/// A member that has not been heard of since this node started counts as down when it was unreachable for so long.
const UNKNOWN_MS: u64 = 10_000;

/// The weight of a server unless it is told one.
const WEIGHT_DEFAULT: u32 = 100;

/// Answers a request for the change that is under way.
pub(super) fn show(site: &Site, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    Ok(reply::json(&look(site, |view| view.describe())?))
}

/// Answers what would move if a server with this weight joined.
pub(super) async fn plan_join(site: &Site, request: &Parts) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["weight"])?;
    let weight = query.whole("weight")?.unwrap_or(WEIGHT_DEFAULT);
    let change = look(site, |View { node, record, .. }| {
        let own = &node.info().member;
        let unused = |id: &u64| record.members.iter().all(|info| info.member.node.0 != *id);
        let id = (0..=u64::MAX).find(unused).expect("members are fewer than numbers");
        let (node, machine) = (NodeId(id), MachineId(id));
        let (zone, dc) = (own.zone.clone(), own.dc.clone());
        let member = Member { node, machine, zone, dc, weight };
        Change::Join(Box::new(MemberInfo { member, ..record.members[0].clone() }))
    })?;
    Ok(reply::json(&plan(site, &[change]).await?))
}

/// Answers a request to let a member leave, to remove it, or to give it another weight.
pub(super) async fn ask(
    site: &Site,
    page: Page,
    (request, path): (&Parts, &[&str]),
    body: &mut Incoming,
) -> HttpResult {
    assert_eq!(request.method, Method::POST, "the table of routes takes nothing else");
    let known: &[&str] = if page == Page::Weight { &["dry_run", "weight"] } else { &["dry_run"] };
    let query = Query::parse(request.uri.query(), known)?;
    let is_dry = query.flag("dry_run")?;
    let weight = if page == Page::Weight { weight(site, &query, body).await? } else { 0 };
    let named = path.first().copied().unwrap_or_default();
    let changes = look(site, |view| {
        let server = view.server_of(named)?;
        match page {
            Page::Leave => view.leave(&server),
            Page::Remove => view.remove(&server),
            _ => weigh(&server, weight),
        }
    })??;
    let planned = plan(site, &changes).await?;
    if is_dry {
        return Ok(reply::json(&planned));
    }
    begin(site, changes).await?;
    Ok(reply::json_with(StatusCode::ACCEPTED, &look(site, |view| view.describe())?))
}

/// Has the node take the changes, and waits until it has.
async fn begin(site: &Site, changes: Vec<Change>) -> Result<(), Refusal> {
    let handle = &site.context.handle;
    let is_kept = || handle.view(|node| changes.iter().all(|it| node.changes_asked().contains(it)));
    for change in &changes {
        handle.input(Input::ChangeRing(change.clone()));
    }
    for _ in 0..LOOKS_MAX {
        if is_kept() || handle.view(|node| changes.iter().all(|change| has_begun(node, change))) {
            return Ok(());
        }
        sleep(LOOK).await;
    }
    Err(Kind::Overloaded.because("the node has taken as many changes as it keeps: try again later"))
}

/// Has the members decide on a change, and waits until all that can be reached act by it. A change that cannot be made is
/// refused as a problem of the given kind.
pub(super) async fn agree_on(site: &Site, change: Change, kind: Kind) -> Result<(), Refusal> {
    let handle = &site.context.handle;
    handle.readiness().map_err(|failure| site.refuse(&failure, Intent::Write))?;
    handle.view(|node| node.check_change(&change)).map_err(|why| kind.because(why))?;
    handle.input(Input::ChangeRing(change.clone()));
    let deadline = Instant::now() + AGREEMENT_WAIT;
    while Instant::now() < deadline {
        if handle.view(|node| has_begun(node, &change) && node.is_record_everywhere()) {
            return Ok(());
        }
        sleep(LOOK).await;
    }
    let tells = match change {
        Change::Raise(_) => "/v1/upgrade",
        _ => "/v1/namespaces",
    };
    Err(Kind::Timeout.because(format!(
        "most members of the cluster have not agreed within {} s: the change may still be made, or not; GET {tells} tells",
        AGREEMENT_WAIT.as_secs()
    )))
}

/// Whether the record has a change already.
fn has_begun(node: &Node, change: &Change) -> bool {
    let Some(record) = node.record() else { return false };
    let wanted = record.next.as_ref().unwrap_or(&record.ring);
    match change {
        Change::Leave(node) | Change::Remove(node) => wanted.member(*node).is_none(),
        Change::Weight(node, weight) => {
            wanted.member(*node).is_some_and(|member| member.weight == *weight)
        }
        Change::Define(policy) => {
            let known = node.namespaces().get(policy.id());
            known.is_some_and(|known| known.wanted() == **policy)
        }
        Change::Delete(id) => node.namespaces().get(*id).is_none(),
        Change::OneSlot(id) => record.one_slot.contains(id) || record.switching.contains(id),
        Change::Raise(level) => record.level >= *level,
        Change::Join(_) | Change::Disk(..) => true,
    }
}

/// The cluster as the node of this thread knows it, at this moment.
struct View<'a> {
    node: &'a Node,
    record: &'a Record,
    members: Vec<MemberView>,
    mono_ms: u64,
}

/// Looks at the cluster, if the node is in one.
fn look<T>(site: &Site, look: impl FnOnce(View<'_>) -> T) -> Result<T, Refusal> {
    let handle = &site.context.handle;
    let mono_ms = handle.now().mono_ms;
    let found = handle.view(|node| {
        let record = node.record()?;
        Some(look(View { node, record, members: node.members(), mono_ms }))
    });
    found.ok_or_else(|| match handle.readiness() {
        Err(failure) => site.refuse(&failure, Intent::Read),
        Ok(()) => Kind::NotReady.because("this node belongs to no cluster yet"),
    })
}

impl View<'_> {
    /// Who is a member once all that is under way is done.
    fn wanted(&self) -> &Ring {
        self.record.next.as_ref().unwrap_or(&self.record.ring)
    }

    /// All nodes of the server that the named one belongs to, in the order of their ports.
    fn server_of(&self, named: &str) -> Result<Vec<NodeId>, Refusal> {
        let id = u64::from_str_radix(named, 16).ok().map(NodeId);
        let Some(found) = id.and_then(|id| self.record.member(id)) else {
            let shown: String = named.chars().take(32).collect();
            return Err(Kind::NoSuchNode.because(format!(
                "'{shown}' is the id of no member: GET /v1/nodes (`moim nodes`) lists them"
            )));
        };
        let is_beside = |info: &&MemberInfo| {
            info.member.machine == found.member.machine && info.http_address == found.http_address
        };
        let mut server: Vec<_> = self.record.members.iter().filter(is_beside).collect();
        server.sort_by_key(|info| (info.peer_address.len(), &info.peer_address));
        Ok(server.iter().map(|info| info.member.node).collect())
    }

    fn leave(&self, server: &[NodeId]) -> Result<Vec<Change>, Refusal> {
        if let Some(down) = server.iter().find(|&&id| self.is_down(id)) {
            return Err(Kind::RingRefused.because(format!(
                "node {down} is down and cannot hand over what it has: start it first, or if it is gone for good, remove \
                 it (`moim node remove {down}`)"
            )));
        }
        self.others_stay(server)?;
        Ok(server.iter().copied().map(Change::Leave).collect())
    }

    fn remove(&self, server: &[NodeId]) -> Result<Vec<Change>, Refusal> {
        if let Some(living) = server.iter().find(|&&id| !self.is_down(id)) {
            return Err(Kind::RingRefused.because(format!(
                "node {living} is not down, and only what is gone for good is removed: let it leave (`moim node leave \
                 {living}`). If it has just ended, members agree on that within some seconds"
            )));
        }
        self.others_stay(server)?;
        Ok(server.iter().copied().map(Change::Remove).collect())
    }

    fn others_stay(&self, server: &[NodeId]) -> Result<(), Refusal> {
        if self.wanted().members().iter().any(|member| !server.contains(&member.node)) {
            return Ok(());
        }
        Err(Kind::RingRefused.because(
            "it is the last server of the cluster, and nobody would take over what it has: stop it instead",
        ))
    }

    /// Whether members agree that a node is down; or nothing was heard of it since this node started, and it is out of reach.
    fn is_down(&self, id: NodeId) -> bool {
        match self.members.iter().find(|member| member.info.member.node == id) {
            Some(member) if member.state == MemberState::Unknown => {
                let peers = self.node.peers();
                let peer = peers.iter().find(|peer| peer.info.member.node == id);
                peer.is_some_and(|peer| {
                    peer.state == PeerState::Unreachable
                        && self.mono_ms >= peer.since_mono_ms + UNKNOWN_MS
                })
            }
            member => member.is_some_and(|member| member.state == MemberState::Down),
        }
    }

    /// The change that is under way, for people and programs.
    fn describe(&self) -> RingChange {
        let members = self.record.ring.members().len() as u64;
        let resting = RingChange {
            version: self.record.version,
            stage: "rests".to_owned(),
            members_before: members,
            members_after: members,
            asked: self.node.changes_asked().iter().filter_map(words).collect(),
            ..RingChange::default()
        };
        let Some(change) = self.node.ring_change() else { return resting };
        let nodes: Vec<_> = change.progress.iter().map(|&(id, said)| self.part(id, said)).collect();
        let copies = |of: fn(&MovingNode) -> u64| {
            nodes.iter().filter(|node| node.role != LEAVES).map(of).sum()
        };
        RingChange {
            stage: "moving".to_owned(),
            members_after: change.members.1,
            partitions: change.partitions,
            copies_left: copies(|node| node.left),
            copies: copies(|node| node.total),
            waits_for: self.waits_for(&change),
            nodes,
            ..resting
        }
    }

    /// What a member has to do with the change.
    fn part(&self, id: NodeId, said: Option<MoveProgress>) -> MovingNode {
        let role = match (self.record.ring.member(id), self.wanted().member(id)) {
            (None, _) => "joins",
            (_, None) => LEAVES,
            _ => "stays",
        };
        let MoveProgress { left, total } = said.unwrap_or_default();
        let (node, role) = (id.to_string(), role.to_owned());
        MovingNode { node, role, heard: said.is_some(), left, total }
    }

    /// A member that is down holds up the change until somebody does something, whatever it said before.
    fn waits_for(&self, change: &RingChangeView) -> Option<String> {
        let (down, _) = change.progress.iter().find(|&&(id, _)| self.is_down(id))?;
        let address = self.record.member(*down).map_or("", |info| info.peer_address.as_str());
        Some(format!(
            "node {down} at {address} is down: start it, or if it is gone for good, `moim node remove {down}`"
        ))
    }
}

/// The part of a node that hands over what it has: it counts objects, where the others count copies of partitions.
const LEAVES: &str = "leaves";

/// A change that was asked for, in words; nothing for what nodes ask of each other by themselves.
fn words(change: &Change) -> Option<String> {
    match change {
        Change::Join(info) => Some(format!("join {}", info.member.node)),
        Change::Leave(node) => Some(format!("leave {node}")),
        Change::Remove(node) => Some(format!("remove {node}")),
        Change::Weight(node, weight) => Some(format!("weight {node} {weight}")),
        Change::Define(policy) => Some(format!("namespace {}", policy.name)),
        Change::Raise(level) => Some(format!("feature level {level}")),
        Change::Disk(..) | Change::Delete(_) | Change::OneSlot(_) => None,
    }
}

/// The change that is under way, if one is: for the cluster at a glance.
pub(super) fn under_way(site: &Site) -> Option<RingChange> {
    let change = look(site, |view| view.describe()).ok()?;
    (change.stage != "rests" || !change.asked.is_empty()).then_some(change)
}

/// What changes would move, and how many bytes that is.
async fn plan(site: &Site, changes: &[Change]) -> Result<RingPlan, Refusal> {
    let engine = engine_stats(site).await?;
    let held_bytes = engine.live_bytes + engine.memtable_bytes;
    look(site, |view| {
        let plan = view.node.plan_changes(changes).map_err(|why| Kind::RingRefused.because(why))?;
        let own = view.node.info().member.node;
        let held = Shares::of(&view.record.ring, &copies(view.node)).copies_of(own);
        let before = view.wanted().members().len() as u64;
        let (mut after, mut nodes) = (before, Vec::new());
        for change in changes {
            match change {
                Change::Join(_) => after += 1,
                Change::Leave(node) | Change::Remove(node) => {
                    after -= u64::from(view.wanted().member(*node).is_some());
                    nodes.push(node.to_string());
                }
                Change::Weight(node, _) | Change::Disk(node, _) => nodes.push(node.to_string()),
                Change::Define(_) | Change::Delete(_) | Change::OneSlot(_) | Change::Raise(_) => {}
            }
        }
        Ok(RingPlan {
            nodes,
            copies_moved: plan.moved,
            copies: plan.copies,
            bytes: held_bytes * plan.moved / u64::from(held.max(1)),
            members_before: before,
            members_after: after,
        })
    })?
}

/// Divides a server's weight among its nodes, as the configuration does.
fn weigh(server: &[NodeId], weight: u32) -> Result<Vec<Change>, Refusal> {
    let nodes = u32::try_from(server.len()).unwrap_or(u32::MAX);
    if weight < nodes {
        return Err(Kind::BadRequest.because(format!(
            "weight {weight}: it must be at least {nodes}, one for each node of the server"
        )));
    }
    let of = |at| weight / nodes + u32::from(at < weight % nodes);
    Ok((0..).zip(server).map(|(at, id)| Change::Weight(*id, of(at))).collect())
}

/// The weight that a request gives, in its query or in its body.
async fn weight(site: &Site, query: &Query, body: &mut Incoming) -> Result<u32, Refusal> {
    if let Some(weight) = query.whole("weight")? {
        return Ok(weight);
    }
    let patience = site.context.settings.body_patience;
    let body = body::read(body, BODY_BYTES_MAX, patience).await;
    let too_large =
        |_| Kind::TooLarge.because(format!("a weight takes less than {BODY_BYTES_MAX} bytes"));
    let body = body.map_err(|refused| refused.or_too_large(too_large))?;
    let given: Result<Weight, _> = serde_json::from_slice(&body);
    given.map(|given| given.weight).map_err(|error| {
        Kind::BadRequest.because(format!(
            "say ?weight=N, or send {{\"weight\": N}}, N a whole number from 1: {error}"
        ))
    })
}
