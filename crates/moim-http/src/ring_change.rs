//! `/v1/nodes/{id}/leave|remove|weight`, `/v1/ring/change` and `/v1/ring/plan`: changes of the
//! cluster's members.
//!
//! Operators manage servers, not nodes. A request that names one node therefore applies to all
//! nodes of its server.

use std::collections::BTreeSet;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use moim_core::ring::{Member, Ring};
use moim_core::sort::CompactSort as _;
use moim_core::{MachineId, NodeId};
use moim_protocol::api::Intent;
use moim_protocol::membership::{Change, ClusterRecord, MemberInfo};
use moim_protocol::status::MoveProgress;
use moim_protocol::{Input, NodeApi};
use tokio::time::{Instant, sleep};

use super::body;
use super::change_check::{Mode, check};
use super::document::{MovingNode, RingChange, RingPlan, Weight};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::routes::Page;
use super::site::Site;

/// The interval at which a request checks whether the node has acted on it.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long a request waits for the members to agree on a change.
const AGREEMENT_WAIT: Duration = Duration::from_secs(5);

/// The same for a ring change, whose vote starts later.
const DECISION_WAIT: Duration = Duration::from_secs(8);

/// The largest JSON body for a weight.
const BODY_BYTES_MAX: u64 = 1_024;

/// A server's default weight.
const WEIGHT_DEFAULT: u32 = 100;

/// Answers a request for the change that is under way.
pub(super) fn show(site: &Site, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    Ok(reply::json(&describe(site)?))
}

/// Describes the running and queued changes.
pub(super) fn describe(site: &Site) -> Result<RingChange, Refusal> {
    look(site, |view| view.describe())
}

/// Handles a request for what would move if a server with this weight joined.
pub(super) async fn plan_join(site: &Site, request: &Parts) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["weight", "force"])?;
    let weight = query.whole("weight")?.unwrap_or(WEIGHT_DEFAULT);
    let change = look(site, |View { node, record, .. }| {
        let own = &node.info().member;
        let unused = |id: &u64| record.members.iter().all(|info| info.member.node.0 != *id);
        let id = (0..=u64::MAX).find(unused).expect("members are fewer than numbers");
        let (node, machine) = (NodeId(id), MachineId(id));
        let (zone, dc) = (moim_core::ring::configured_zone(&own.zone).to_owned(), own.dc.clone());
        let member = Member { node, machine, zone, dc, weight };
        // The plan is for a server on a new host.
        let peer_address = "new.invalid:0".to_owned();
        Change::Join(Box::new(MemberInfo { member, peer_address, ..record.members[0].clone() }))
    })?;
    let plan = check(site, &[change], query.flag("force")?, Kind::RingRefused).await?;
    let credentials = Some(site.context.settings.credentials.clone());
    Ok(reply::json(&RingPlan { credentials, ..plan }))
}

/// Answers a request to let a member leave, to remove it, or to give it another weight.
pub(super) async fn ask(
    site: &Site,
    page: Page,
    (request, path): (&Parts, &[&str]),
    body: &mut Incoming,
) -> HttpResult {
    assert_eq!(request.method, Method::POST, "the table of routes takes nothing else");
    let known: &[&str] =
        if page == Page::Weight { &["dry_run", "force", "weight"] } else { &["dry_run", "force"] };
    let query = Query::parse(request.uri.query(), known)?;
    let mode = Mode::of(&query)?;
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
    // A queued change is only in this node's memory. A decided one is on the disks of a majority.
    let is_decided = |node: &dyn NodeApi| changes.iter().all(|change| has_begun(node, change));
    // A member that has left cannot ask the others, so only a weight is confirmed.
    if page == Page::Weight && !mode.dry_run && site.context.handle.view(is_decided) {
        confirm_record(site).await?;
    }
    let mut plan = check(site, &changes, mode.force, Kind::RingRefused).await?;
    if site.context.handle.view(is_decided) {
        plan.warnings.push(
            "the request changes nothing, because this change is already done or running"
                .to_owned(),
        );
    }
    if mode.dry_run {
        return Ok(reply::json(&plan));
    }
    begin(site, &changes).await?;
    let mut accepted = RingChange { warnings: plan.warnings, ..describe(site)? };
    let patience = if mode.force { AGREEMENT_WAIT } else { DECISION_WAIT };
    let is_dropped = |node: &dyn NodeApi| !is_taken(node, &changes);
    await_node_for(site, patience, |node| is_decided(node) || is_dropped(node)).await;
    if site.context.handle.view(is_dropped) {
        return Err(Kind::RingRefused.because("the change was cancelled, or dropped because a member came back: check `moim nodes`, and repeat the request"));
    }
    if !site.context.handle.view(is_decided) {
        // Operators use `force` to queue a change while there is no majority.
        if !mode.force {
            return Err(not_agreed_within(site, patience, "/v1/ring/change"));
        }
        accepted.warnings.push(
            "the change is only queued on this node: repeat the request if the node restarts first"
                .to_owned(),
        );
    }
    Ok(reply::json_with(StatusCode::ACCEPTED, &accepted))
}

/// Whether the node has queued or started all these changes.
fn is_taken(node: &dyn NodeApi, changes: &[Change]) -> bool {
    changes.iter().all(|it| node.changes_asked().contains(it) || has_begun(node, it))
}

/// Passes the changes to the node, and waits until it has queued or started them.
async fn begin(site: &Site, changes: &[Change]) -> Result<(), Refusal> {
    for change in changes {
        site.context.handle.input(Input::ChangeRing(change.clone()));
    }
    if await_node(site, |node| is_taken(node, changes)).await {
        return Ok(());
    }
    Err(Kind::Overloaded
        .because("the node did not queue the change, because its queue is full: try again later"))
}

/// Waits for a condition on the node. Returns false if it does not hold within [`AGREEMENT_WAIT`].
pub(super) async fn await_node(site: &Site, holds: impl Fn(&dyn NodeApi) -> bool) -> bool {
    await_node_for(site, AGREEMENT_WAIT, holds).await
}

async fn await_node_for(
    site: &Site,
    patience: Duration,
    holds: impl Fn(&dyn NodeApi) -> bool,
) -> bool {
    let deadline = Instant::now() + patience;
    while !site.context.handle.view(&holds) {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// Waits until this node has the latest record, for a request that seems to change nothing.
pub(super) async fn confirm_record(site: &Site) -> Result<(), Refusal> {
    let confirmed = moim_runtime::agreement::confirm_record(&site.context.handle).await;
    confirmed.map_err(|why| Kind::Timeout.because(why.to_string()))
}

/// Proposes a change, and waits until all reachable members have adopted it. An invalid change is
/// refused as a problem of the given kind.
pub(super) async fn agree_on(site: &Site, change: Change, kind: Kind) -> Result<(), Refusal> {
    if site.context.handle.view(|node| has_begun(node, &change)) {
        confirm_record(site).await?;
    }
    let request = Input::ChangeRing(change.clone());
    propose_until(site, &change, request, kind, |node| has_begun(node, &change)).await
}

/// Like [`agree_on`], for a change that another change can make obsolete.
pub(super) async fn propose_until(
    site: &Site,
    change: &Change,
    request: Input,
    kind: Kind,
    is_decided: impl Fn(&dyn NodeApi) -> bool,
) -> Result<(), Refusal> {
    let handle = &site.context.handle;
    site.check_serving(Intent::Write)?;
    handle.view(|node| node.check_change(change)).map_err(|why| kind.because(why))?;
    handle.input(request);
    if await_node(site, |node| is_decided(node) && node.is_record_everywhere()).await {
        return Ok(());
    }
    Err(not_agreed(
        site,
        if matches!(change, Change::Raise(_)) { "/v1/upgrade" } else { "/v1/namespaces" },
    ))
}

/// Returns the problem for a change that was not decided in time. `path` is where the client can
/// see the outcome.
pub(super) fn not_agreed(site: &Site, path: &str) -> Refusal {
    not_agreed_within(site, AGREEMENT_WAIT, path)
}

fn not_agreed_within(site: &Site, waited: Duration, path: &str) -> Refusal {
    let waiting = site.context.handle.view(NodeApi::ring_change_waiting);
    let reason = if waiting.obstacles.is_empty() { String::new() } else { format!(" ({waiting})") };
    Kind::Timeout.because(format!(
        "the members have not agreed within {} s{reason}. The change may still take effect: check with GET {path}",
        waited.as_secs()
    ))
}

/// Whether the record already contains a change.
pub(super) fn has_begun(node: &dyn NodeApi, change: &Change) -> bool {
    let Some(record) = node.record() else { return false };
    let wanted = record.next.as_ref().unwrap_or(&record.ring);
    match change {
        Change::Leave(node) => wanted.member(*node).is_none(),
        Change::Remove(node) => record.member(*node).is_none() || record.gone.contains(node),
        Change::Cancel(version) => {
            !node.has_cancellable_change() && (record.version > *version || record.next.is_some())
        }
        Change::Weight(node, weight) => {
            wanted.member(*node).is_some_and(|member| member.weight == *weight)
        }
        Change::Define(policy) => {
            let known = node.namespaces().by_origin(policy.origin());
            known.is_some_and(|known| {
                let mut wanted = known.wanted();
                wanted.generation = policy.generation;
                wanted == **policy
            })
        }
        Change::Replace(change) => !record.replacements.awaits(change),
        Change::Delete(id) => node.namespaces().by_origin(*id).is_none(),
        Change::OneSlot(id) => record.one_slot.contains(id) || record.switching.contains(id),
        Change::Convert(conversion) => conversion.is_done(node.namespaces()),
        Change::Backup(change) => !record.backups.awaits(change),
        Change::User(user) => record.users.get(&user.name) == user.after.as_ref(),
        Change::Libraries(libraries) => record.libraries == *libraries,
        Change::Events(id, classes) => record.events_at(*id) == *classes,
        Change::Raise(level) => record.level >= *level,
        Change::Join(_) | Change::Disk(..) => true,
    }
}

/// A snapshot of the cluster as this node knows it.
struct View<'a> {
    node: &'a dyn NodeApi,
    record: &'a ClusterRecord,
    down: BTreeSet<NodeId>,
}

/// Calls `look` with a snapshot of the cluster. Fails if the node is not in a cluster.
fn look<T>(site: &Site, look: impl FnOnce(View<'_>) -> T) -> Result<T, Refusal> {
    let handle = &site.context.handle;
    let found = handle.view(|node| {
        let record = node.record()?;
        Some(look(View { node, record, down: node.down_members() }))
    });
    found.ok_or_else(|| match handle.readiness() {
        Err(failure) => site.refuse(&failure, Intent::Read),
        Ok(()) => Kind::NotReady.because("this node belongs to no cluster yet"),
    })
}

impl View<'_> {
    /// Returns the ring that the running change leads to, or the current one.
    fn wanted(&self) -> &Ring {
        self.record.next.as_ref().unwrap_or(&self.record.ring)
    }

    /// All nodes of the server that the named one belongs to, in the order of their ports.
    fn server_of(&self, named: &str) -> Result<Vec<NodeId>, Refusal> {
        let id = u64::from_str_radix(named, 16).ok().map(NodeId);
        let Some(found) = id.and_then(|id| self.record.member(id)) else {
            let shown: String = named.chars().take(32).collect();
            return Err(Kind::NoSuchNode.because(format!(
                "'{shown}' is not the id of a member: GET /v1/nodes (`moim nodes`) lists them"
            )));
        };
        let is_beside = |info: &&MemberInfo| {
            info.member.machine == found.member.machine && info.http_address == found.http_address
        };
        let mut server: Vec<_> = self.record.members.iter().filter(is_beside).collect();
        server.compact_sort_by_key(|info| (info.peer_address.len(), &info.peer_address));
        Ok(server.iter().map(|info| info.member.node).collect())
    }

    fn leave(&self, server: &[NodeId]) -> Result<Vec<Change>, Refusal> {
        if let Some(down) = server.iter().find(|id| self.down.contains(id)) {
            return Err(Kind::RingRefused.because(format!(
                "node {down} is down and cannot hand over its data: start it first, or if it is gone for good, run \
                 `moim node remove {down}`"
            )));
        }
        self.others_stay(server)?;
        Ok(server.iter().copied().map(Change::Leave).collect())
    }

    fn remove(&self, server: &[NodeId]) -> Result<Vec<Change>, Refusal> {
        if let Some(living) = server.iter().find(|id| !self.down.contains(id)) {
            return Err(Kind::RingRefused.because(format!(
                "node {living} is not down, and only a server that is lost can be removed: run `moim node leave \
                 {living}` instead. If it has just stopped, try again in a few seconds"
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
            "it is the last server of the cluster, so no server could take over its data: stop it instead",
        ))
    }

    /// Returns the document that describes the current ring change.
    fn describe(&self) -> RingChange {
        let members = self.record.ring.members().len() as u64;
        let waiting = self.node.ring_change_waiting();
        let resting = RingChange {
            waits_for: (!waiting.obstacles.is_empty()).then(|| waiting.to_string()),
            stalled: waiting.is_stalled,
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
            nodes,
            ..resting
        }
    }

    /// Describes a member's role and progress in the change.
    fn part(&self, id: NodeId, said: Option<MoveProgress>) -> MovingNode {
        let role = match (self.record.ring.member(id), self.wanted().member(id)) {
            (None, _) => "joins",
            (_, None) => LEAVES,
            _ => "stays",
        };
        let MoveProgress { left, total, .. } = said.unwrap_or_default();
        let (node, role) = (id.to_string(), role.to_owned());
        MovingNode { node, role, heard: said.is_some(), left, total }
    }
}

/// The role of a leaving node. Its progress counts objects, whereas other roles count copies of
/// partitions.
const LEAVES: &str = "leaves";

/// Describes a requested change. Returns `None` for changes that are not shown to operators.
pub(super) fn words(change: &Change) -> Option<String> {
    match change {
        Change::Join(info) => Some(format!("join {}", info.member.node)),
        Change::Leave(node) => Some(format!("leave {node}")),
        Change::Remove(node) => Some(format!("remove {node}")),
        Change::Weight(node, weight) => Some(format!("weight {node} {weight}")),
        Change::Define(policy) => Some(format!("namespace {}", policy.name)),
        Change::Raise(level) => Some(format!("feature level {level}")),
        Change::Cancel(_) => Some("cancel".to_owned()),
        Change::Disk(..)
        | Change::Delete(_)
        | Change::OneSlot(_)
        | Change::Convert(_)
        | Change::Backup(_)
        | Change::User(_)
        | Change::Events(..)
        | Change::Replace(_)
        | Change::Libraries(_) => None,
    }
}

/// Returns the running or queued change for the status document, if there is one.
pub(super) fn under_way(site: &Site) -> Option<RingChange> {
    let change = describe(site).ok()?;
    (change.stage != "rests" || !change.asked.is_empty()).then_some(change)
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
            "pass ?weight=N, or send {{\"weight\": N}}, where N is a whole number from 1: {error}"
        ))
    })
}
