//! `/v1/cluster/recover`: makes the surviving members a cluster again after a majority is lost for
//! good.

use std::collections::BTreeSet;
use std::time::Duration;

use hyper::http::request::Parts;
use moim_core::NodeId;
use moim_protocol::api::Intent;
use moim_protocol::membership::{ClusterRecord, MemberInfo};
use moim_protocol::recovery::{LOST_AFTER_MS, RecoveryOutcome, RecoveryPlan, RecoveryRequest};
use moim_protocol::{Input, NodeApi};
use tokio::time::{Instant, sleep};

use super::document::{NamespaceRisk, Recovery, RecoveryMember};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;

/// The interval at which the node is polled for a result.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The pause before a recovery that was refused for a passing reason is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long such a recovery is retried. A member that was killed just now counts as lost within
/// this time, even if its connection had to time out first.
const RETRY_TIMEOUT: Duration = Duration::from_millis(LOST_AFTER_MS + 10_000);

/// How long the node may take to return an outcome, and the survivors to store the record.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);

/// Answers a request for a recovery.
pub(super) async fn recover(site: &Site, request: &Parts) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["dry_run", "accept_data_loss", "lost"])?;
    let (is_dry_run, is_accepted) = (query.flag("dry_run")?, query.flag("accept_data_loss")?);
    if !is_dry_run && !is_accepted {
        return Err(Kind::BadRequest.because(
            "a recovery may lose acknowledged writes and cannot be undone: see what is at risk with ?dry_run=true, then confirm \
             with ?accept_data_loss=true",
        ));
    }
    let handle = &site.context.handle;
    let Some(record) = handle.view(|node| node.record().cloned()) else {
        handle.readiness().map_err(|failure| site.refuse(&failure, Intent::Write))?;
        return Err(Kind::NotReady.because("this node belongs to no cluster yet"));
    };
    let lost = query.text("lost")?.map(|list| lost_nodes(&record, list)).transpose()?;
    let plan = plan_when_possible(site, lost, is_dry_run).await?;
    let is_adopted = |node: &dyn NodeApi| {
        node.record().is_some_and(|it| it.version >= plan.version) && node.is_record_everywhere()
    };
    if !is_dry_run && poll(site, |node| is_adopted(node).then_some(())).await.is_none() {
        return Err(Kind::Timeout.because(format!(
            "the recovery is decided, but not every survivor has stored it within {} s. It takes effect when they have: check \
             their disks and connections, and watch `moim status`",
            STEP_TIMEOUT.as_secs()
        )));
    }
    Ok(reply::json(&describe(&plan, !is_dry_run)))
}

/// Parses a list of node ids. Each stands for all nodes of its server.
fn lost_nodes(record: &ClusterRecord, list: &str) -> Result<BTreeSet<NodeId>, Refusal> {
    let mut lost = BTreeSet::new();
    for named in list.split(',').filter(|named| !named.is_empty()) {
        let id = u64::from_str_radix(named, 16).ok().map(NodeId);
        let Some(found) = id.and_then(|id| record.member(id)) else {
            let shown: String = named.chars().take(32).collect();
            return Err(Kind::NoSuchNode.because(format!(
                "'{shown}' is not the id of a member: GET /v1/nodes (`moim nodes`) lists them"
            )));
        };
        let is_beside = |info: &&MemberInfo| {
            info.member.machine == found.member.machine && info.http_address == found.http_address
        };
        lost.extend(record.members.iter().filter(is_beside).map(|info| info.member.node));
    }
    Ok(lost)
}

/// Asks the node for the recovery, and retries while it is refused for a reason that may pass.
async fn plan_when_possible(
    site: &Site,
    lost: Option<BTreeSet<NodeId>>,
    is_dry_run: bool,
) -> Result<RecoveryPlan, Refusal> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        // A real attempt stops the members from voting for some seconds, so a dry run has to pass
        // first.
        let mut outcome = ask(site, lost.clone(), true).await?;
        if outcome.is_ok() && !is_dry_run {
            outcome = ask(site, lost.clone(), false).await?;
        }
        match outcome {
            Err(refused) if refused.may_pass() && Instant::now() < deadline => {}
            outcome => return outcome.map_err(|why| Kind::RingRefused.because(why.to_string())),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn ask(
    site: &Site,
    lost: Option<BTreeSet<NodeId>>,
    is_dry_run: bool,
) -> Result<RecoveryOutcome, Refusal> {
    let id = getrandom::u64()
        .map_err(|error| Kind::Overloaded.because(format!("cannot draw a request id: {error}")))?;
    site.context.handle.input(Input::Recover(RecoveryRequest { id, is_dry_run, lost }));
    poll(site, |node| node.recovery_outcome(id).cloned()).await.ok_or_else(|| {
        Kind::Timeout.because("the node has not decided on the recovery in time: run it again")
    })
}

/// Polls the node until `look` returns something, for at most [`STEP_TIMEOUT`].
async fn poll<T>(site: &Site, look: impl Fn(&dyn NodeApi) -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let found = site.context.handle.view(&look);
        if found.is_some() || Instant::now() >= deadline {
            return found;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(plan: &RecoveryPlan, recovered: bool) -> Recovery {
    let member = |info: &MemberInfo| RecoveryMember {
        node: info.member.node.to_string(),
        peer: info.peer_address.clone(),
        lost_disk: plan.emptied.contains(&info.member.node),
    };
    let risks = plan.namespaces.iter().map(|risk| NamespaceRisk {
        name: risk.name.clone(),
        consistent: risk.is_consistent,
        partitions: risk.partitions,
        without_copy: risk.without_copy,
        may_lack_writes: risk.may_lack_writes,
    });
    Recovery {
        recovered,
        survivors: plan.survivors.iter().map(member).collect(),
        lost: plan.lost.iter().map(member).collect(),
        namespaces: risks.collect(),
    }
}
