//! `/v1/ring/change/cancel`: cancels the running change of the ring and all queued ones.
//!
//! The response lists only what was seen to be cancelled. A change can finish while its
//! cancellation is being decided, and a member that cannot be reached may keep a queued change.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::http::request::Parts;
use moim_api::document::Cancellation;
use moim_core::NamespaceId;
use moim_core::ring::{Copies, Member};
use moim_protocol::membership::Change;
use moim_protocol::status::changes::Survey;
use moim_protocol::{Input, NodeApi};
use tokio::time::{Instant, sleep};

use super::change_check::{assess, survey};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::ring_change::{await_node, describe, has_begun, not_agreed, words};
use super::site::Site;

/// How long the members have to drop their queued changes.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval at which the members are asked whether they have.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Handles a request to cancel.
pub(super) async fn cancel(site: &Site, request: &Parts) -> HttpResult {
    let dry_run = Query::parse(request.uri.query(), &["dry_run"])?.flag("dry_run")?;
    let handle = &site.context.handle;
    let cancel = Change::Cancel(describe(site)?.version);
    let members = survey(site).await?;
    let found = assess(site, std::slice::from_ref(&cancel), Kind::RingRefused).await?;
    let (before, running) = handle.view(|node| (Layout::of(node), running(node)));
    let queued = handle.view(|node| queued(node, &members));
    let state = describe(site)?;
    if running.is_empty() && queued.is_empty() {
        return Err(Kind::RingRefused.because(if state.stage == "rests" {
            "no change of the ring is running or queued, so there is nothing to cancel"
        } else if site.context.handle.view(|node| node.record().is_some_and(|it| it.gone.is_empty())) {
            "a server is adding shards, and that cannot be cancelled: let it finish"
        } else {
            "only a removal is running, and a removal cannot be cancelled: let it finish, then add the server again with \
             `moim node add`"
        }));
    }
    let cancel = Change::Cancel(state.version);
    if !dry_run {
        handle.input(Input::ChangeRing(cancel.clone()));
        await_withdrawal(site).await?;
    }
    if found.lacks_majority && !running.is_empty() {
        let withdrawn = if dry_run || queued.is_empty() {
            ""
        } else {
            "the queued changes were withdrawn, but "
        };
        let reason = found.refusals.join(". ");
        return Err(Kind::Unavailable.because(format!(
            "{withdrawn}the running change cannot be cancelled, because {reason}"
        )));
    }
    if !dry_run {
        // Queued changes are withdrawn without a vote, but one of them may have begun meanwhile.
        let is_over = |node: &dyn NodeApi| {
            has_begun(node, &cancel)
                || !(node.changes_asked().contains(&cancel) || node.has_cancellable_change())
        };
        if !await_node(site, is_over).await {
            return Err(not_agreed(site, "/v1/ring/change"));
        }
        if handle.view(|node| before.has_changed(node)) {
            return Err(Kind::RingRefused.because(
                "the change finished before it could be cancelled: see `moim nodes`, and make the opposite change to undo it",
            ));
        }
    }
    let mut warnings = found.warnings;
    let silent = members.reports.iter().filter(|(_, report)| report.is_err());
    warnings.extend(silent.map(|(node, _)| {
        format!("node {node} did not answer: if it is running and has a queued change, that change can still begin")
    }));
    let cancelled = running.into_iter().chain(queued).collect();
    Ok(reply::json(&Cancellation { cancelled, warnings, change: describe(site)? }))
}

/// Waits until no member that answers has a queued change.
async fn await_withdrawal(site: &Site) -> Result<(), Refusal> {
    let deadline = Instant::now() + WITHDRAW_TIMEOUT;
    loop {
        let members = survey(site).await?;
        let left = site.context.handle.view(|node| queued(node, &members));
        if left.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Kind::Timeout.because(format!(
                "these changes are still queued: {}. Try again, or stop the servers that ask to join",
                left.join(", ")
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes the parts of the running change that can be cancelled.
fn running(node: &dyn NodeApi) -> Vec<String> {
    let Some((record, next)) = node.record().and_then(|it| Some((it, it.next.as_ref()?))) else {
        return Vec::new();
    };
    let members = record.members.iter().filter(|info| !record.gone.contains(&info.member.node));
    let changes = members.filter_map(|info| {
        let id = info.member.node;
        match (record.ring.member(id), next.member(id)) {
            _ if record.adds_shards_beside(id) => None,
            (None, _) => Some(Change::Join(Box::new(info.clone()))),
            (_, None) => Some(Change::Leave(id)),
            (Some(was), Some(is)) => {
                (was.weight != is.weight).then_some(Change::Weight(id, is.weight))
            }
        }
    });
    let copies = node.namespaces().all().filter_map(|policy| {
        Some(format!("namespace {} n={}", policy.name, policy.next_n.as_ref()?))
    });
    let endings = node.namespaces().all().filter(|policy| policy.is_ending_eviction());
    let endings = endings.map(|policy| format!("namespace {} when_full=reject", policy.name));
    changes.filter_map(|change| words(&change)).chain(copies).chain(endings).collect()
}

/// Describes the queued changes. Other members report only how many they have, and a join is queued
/// on all of them.
fn queued(node: &dyn NodeApi, members: &Survey) -> Vec<String> {
    let count = |id| {
        let fitness = members.reports.get(id).and_then(|it| Some(&it.as_ref().ok()?.fitness));
        fitness.map_or(0, |fitness| fitness.queued_changes)
    };
    let mut queued = Vec::new();
    let own = node.changes_asked().iter().filter(|it| !matches!(it, Change::Cancel(_)));
    let joins = own.clone().filter(|it| matches!(it, Change::Join(_))).count() as u64;
    for id in members.reports.keys().filter(|id| count(id) > 0) {
        if *id == node.info().member.node {
            queued.extend(own.clone().filter_map(words).map(|words| format!("{words} (queued)")));
        } else if count(id) > joins {
            queued.push(format!("{} queued on node {id}", count(id) - joins));
        }
    }
    queued
}

/// The members and replication factors that are in force. A change that finishes alters them, and a
/// cancelled one does not.
struct Layout {
    members: Vec<Member>,
    copies: BTreeMap<NamespaceId, Copies>,
}

impl Layout {
    fn of(node: &dyn NodeApi) -> Self {
        let members = node
            .record()
            .iter()
            .flat_map(|record| {
                record.ring.members().iter().filter(|member| !record.gone.contains(&member.node))
            })
            .cloned()
            .collect();
        Self {
            members,
            copies: node.namespaces().all().map(|it| (it.id(), it.n.clone())).collect(),
        }
    }

    fn has_changed(&self, node: &dyn NodeApi) -> bool {
        let now = Self::of(node);
        let differs = |(id, n)| now.copies.get(id).is_some_and(|now| now != n);
        now.members != self.members || self.copies.iter().any(differs)
    }
}
