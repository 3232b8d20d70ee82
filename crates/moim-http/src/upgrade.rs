//! `/v1/upgrade`: shows the cluster's feature level, and raises it once every member supports that.

use hyper::http::request::Parts;
use moim_protocol::NodeApi;
use moim_protocol::api::Intent;
use moim_protocol::membership::{Change, FeatureLevel};
use moim_protocol::status::LevelBlocker;

use super::document::{Blocker, Upgrade};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::ring_change::agree_on;
use super::site::Site;

/// Answers a request for the level.
pub(super) fn show(site: &Site, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    Ok(reply::json(&current(site)?))
}

/// Answers a request to raise the level to the highest that this version supports.
pub(super) async fn finish(site: &Site, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let Upgrade { level, latest_level, strict_databases, .. } = current(site)?;
    if level < latest_level {
        agree_on(site, Change::Raise(FeatureLevel::LATEST), Kind::UpgradeRefused).await?;
    }
    Ok(reply::json(&Upgrade { strict_databases, ..current(site)? }))
}

fn current(site: &Site) -> Result<Upgrade, Refusal> {
    let handle = &site.context.handle;
    match (handle.view(describe), handle.readiness()) {
        (Some(upgrade), _) => Ok(upgrade),
        (None, Err(failure)) => Err(site.refuse(&failure, Intent::Read)),
        (None, Ok(())) => Err(Kind::NotReady.because("this node is not in a cluster yet")),
    }
}

/// The level as a node sees it, if the node is in a cluster.
pub(super) fn describe(node: &dyn NodeApi) -> Option<Upgrade> {
    node.record()?;
    let view = node.level_view();
    let blocker = |blocker: &LevelBlocker| Blocker {
        node: blocker.info.member.node.to_string(),
        peer: blocker.info.peer_address.clone(),
        protocol: blocker.protocol.map(|protocol| format!("{protocol:#06x}")),
        reason: blocker.reason(),
    };
    let sloppy = node.namespaces().all();
    let sloppy = sloppy.filter(|it| view.level < FeatureLevel::SEVEN && it.is_sloppy_database());
    Some(Upgrade {
        strict_databases: sloppy.map(|it| it.name.clone()).collect(),
        level: view.level.get(),
        latest_level: view.latest.get(),
        can_finish: view.can_be_raised(),
        blockers: view.blockers.iter().map(blocker).collect(),
    })
}
