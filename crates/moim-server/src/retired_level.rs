//! Starts a node whose stored cluster record has a retired feature level.
//!
//! The node runs at the base level at once, because a member may be dead and a vote might never end. It cannot go back after that,
//! and it rejects older peers. So it first makes sure that the cluster has stopped: beside running members of an older
//! version it would be of no use, and they could not finish their upgrade without it.

use std::rc::Rc;
use std::time::Duration;

use moim_protocol::membership::{ClusterRecord, FeatureLevel};
use moim_runtime::handle::NodeHandle;
use moim_runtime::links::Links;
use tokio::task::JoinSet;
use tracing::warn;

use super::directory::Notes;
use super::error::ServerError;

/// The longest wait for the members' hellos. A member that is starting like this node sends none.
const HELLOS_WAIT: Duration = Duration::from_secs(2);

/// Marks the directory if its record has a retired level, or fails if an older member is running. It must be called before
/// the node's first turn.
pub(super) async fn leave(
    handle: &NodeHandle,
    links: &Rc<Links>,
    notes: &Notes,
) -> Result<(), ServerError> {
    let record = handle.view(|node| node.record().filter(|it| it.level.is_retired()).cloned());
    let Some(record) = record else { return Ok(()) };
    if notes.is_raised()? {
        return Ok(());
    }
    let own = handle.view(|node| node.info().member.node);
    let others = record.members.iter().filter(|info| info.member.node != own);
    let addresses = others.map(|info| info.peer_address.clone()).collect();
    let found = tokio::time::timeout(HELLOS_WAIT, older_member(addresses, &record, links)).await;
    if let Ok(Some(address)) = found {
        return Err(ServerError::UnfinishedUpgrade { level: record.level.get(), address });
    }
    notes.has_level(record.level)?;
    warn!(
        "the cluster was stopped at feature level {}, and runs at level {} from now on: earlier versions refuse this data \
         directory",
        record.level,
        FeatureLevel::BASE
    );
    Ok(())
}

/// Returns an address at which a member runs a version that obeys the record's level.
async fn older_member(
    addresses: Vec<String>,
    record: &ClusterRecord,
    links: &Rc<Links>,
) -> Option<String> {
    let (cluster, protocol_min) = (Some(record.cluster), record.level.protocol());
    let mut probes = JoinSet::new();
    for address in addresses {
        let links = Rc::clone(links);
        probes.spawn_local(async move {
            let hellos = links.hellos_at(&address).await;
            let is_older =
                hellos.iter().any(|it| it.cluster == cluster && it.protocol < protocol_min);
            is_older.then_some(address)
        });
    }
    while let Some(probe) = probes.join_next().await {
        if let Ok(Some(address)) = probe {
            return Some(address);
        }
    }
    None
}
