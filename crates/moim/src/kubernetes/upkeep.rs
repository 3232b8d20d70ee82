//! Repairs differences between the pods and the members. Only founders do this, because they exist
//! at every size of the cluster. Several of them may request the same repair, which is harmless.
//!
//! - The manifests set no number of replicas, so that applying them again does not resize the
//!   cluster. Kubernetes then starts with one replica, and the first pod raises that number.
//! - A founder with a new volume joins the cluster that exists, instead of waiting to found one.
//! - A member is removed if its pod was scaled away without leaving, or has a new volume. That
//!   happens only if the other members are verified to have all the writes that it acknowledged.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use moim_api::document::{self, Nodes, Outsider, RingChange, RingPlan, Status};
use moim_tools::client::node::Node;
use moim_tools::client::path;
use moim_tools::ending::Trouble;
use tracing::info;

use super::api::ApiError;
use super::pod::Pod;
use super::{Context, WarningLog, post};

/// The pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The number of replicas of a `StatefulSet` whose manifest sets none.
const REPLICAS_DEFAULT: u32 = 1;

/// Starts the thread, if this pod is a founder.
pub(super) fn start(context: Arc<Context>, data_dir: PathBuf, remove_after_ms: u64) {
    if !context.pod.is_founder() {
        return;
    }
    std::thread::spawn(move || {
        let mut log = WarningLog::default();
        while !context.is_terminating.load(Ordering::SeqCst) {
            let checked = if context.is_open.load(Ordering::SeqCst) {
                check(&context, remove_after_ms)
            } else if data_dir.exists() {
                // The data may list more members than the founders, and too few replicas would remove them.
                Ok(())
            } else {
                // With `node.shards=auto`, a new server opens only after the other founders have answered.
                raise_default_replicas(&context, context.pod.founders)
            };
            match checked {
                Ok(()) => log = WarningLog::default(),
                Err(trouble) => {
                    log.warn(format!("cannot match the members to the pods: {trouble}"));
                }
            }
            sleep(CHECK_INTERVAL);
        }
    });
}

fn check(context: &Context, remove_after_ms: u64) -> Result<(), Trouble> {
    let pod = &context.pod;
    let server = context.server()?;
    let status: Status = server.get("/v1/status")?;
    let outsiders = status.server.map_or_default(|it| it.outsiders);
    if status.cluster.is_none() {
        // A member sends its record to a founder that the cluster knows, and disconnects any other.
        if outsiders.iter().any(|it| it.has_rejected) && context.switch_to_joining() {
            info!("the cluster exists already: restarting this server to join it");
        }
        return raise_default_replicas(context, pod.founders);
    }
    if status.nodes_up == status.nodes {
        return Ok(());
    }
    let members: Nodes = server.get("/v1/nodes")?;
    raise_default_replicas(context, replicas_for(pod, &members))?;
    for (ordinal, member) in absent(pod, &members, remove_after_ms) {
        if pod.is_surplus(ordinal, context.api.replicas(&pod.set).map_err(ApiError::into_trouble)?)
        {
            remove(&server, member, "its pod was scaled away")?;
        } else if has_new_volume(pod, member, &members, &outsiders) {
            remove(&server, member, "its pod has a new volume")?;
        }
    }
    Ok(())
}

fn raise_default_replicas(context: &Context, wanted: u32) -> Result<(), Trouble> {
    let pod = &context.pod;
    if pod.ordinal == 0
        && pod.founders > REPLICAS_DEFAULT
        && context
            .api
            .replace_replicas(&pod.set, REPLICAS_DEFAULT, wanted)
            .map_err(ApiError::into_trouble)?
    {
        info!(replicas = wanted, "scaled the StatefulSet up from one replica");
    }
    Ok(())
}

/// The number of replicas that gives every member a pod.
fn replicas_for(pod: &Pod, members: &Nodes) -> u32 {
    let ordinals = members.nodes.iter().filter_map(|it| pod.ordinal_of(&it.addresses.http));
    ordinals.map(|ordinal| ordinal.saturating_add(1)).fold(pod.founders, u32::max)
}

/// The members in this set that have been unreachable for at least `for_ms`, with their ordinals.
fn absent<'a>(pod: &Pod, members: &'a Nodes, for_ms: u64) -> Vec<(u32, &'a document::Node)> {
    let all = members.nodes.iter();
    let absent = all.filter(|it| it.state == "unreachable" && it.state_for_ms >= for_ms);
    absent.filter_map(|it| Some((pod.ordinal_of(&it.addresses.http)?, it))).collect()
}

/// Whether the member's pod now runs another server, which has proven the cluster's secret. All nodes
/// of a server share its machine id.
fn has_new_volume(
    pod: &Pod,
    member: &document::Node,
    members: &Nodes,
    outsiders: &[Outsider],
) -> bool {
    let others = members.nodes.iter().filter(|it| it.machine != member.machine && it.state == "up");
    let mut addresses =
        others.map(|it| &it.addresses.http).chain(outsiders.iter().map(|it| &it.peer_address));
    addresses.any(|address| pod.ordinal_of(address) == pod.ordinal_of(&member.addresses.http))
}

fn remove(server: &Node, member: &document::Node, reason: &str) -> Result<(), Trouble> {
    let (id, address) = (&member.node, &member.addresses.http);
    let request = |dry_run| path(&[b"nodes", id.as_bytes(), b"remove"], &[("dry_run", dry_run)]);
    let plan: RingPlan = post(server, request(Some("true")))?;
    if plan.members_after == plan.members_before {
        // The removal is running already.
        return Ok(());
    }
    if !plan.data_is_elsewhere {
        return Err(Trouble::failed(format!(
            "the member {id} at {address} is down and {reason}, but it may hold the only copy of some writes. Bring \
             back all members that are down, or accept the loss with `moim node remove {id}`"
        )));
    }
    info!(node = id, address, "removing a member that is down, because {reason}");
    post::<RingChange>(server, request(None)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(rows: &[(&str, &str, u64)]) -> Nodes {
        let member = |&(host, state, state_for_ms): &(&str, &str, u64)| {
            let mut node = document::Node { state_for_ms, ..document::Node::default() };
            (node.state, node.addresses.http) = (state.to_owned(), format!("{host}:7379"));
            node
        };
        Nodes { nodes: rows.iter().map(member).collect() }
    }

    #[test]
    fn a_pod_has_a_new_volume_if_another_server_has_its_name() {
        let pod = Pod::new("moim-0", "shop", 3).unwrap();
        let (first, second) = ("moim-1.moim.shop.svc", "moim-2.moim.shop.svc");
        let mut members =
            members(&[(first, "unreachable", 9_000), (first, "up", 0), (second, "up", 0)]);
        members.nodes[2].machine = "second".to_owned();
        let is_new = |members: &Nodes, host: &str| {
            let outsider = Outsider { peer_address: format!("{host}:8379"), ..Outsider::default() };
            has_new_volume(&pod, &members.nodes[0], members, &[outsider])
        };
        assert!(is_new(&members, first));
        assert!(!is_new(&members, second), "another shard of the same server does not count");
        members.nodes[1].machine = "new".to_owned();
        assert!(is_new(&members, second));
    }

    #[test]
    fn only_long_unreachable_pods_of_this_set_are_absent() {
        let members = members(&[
            ("moim-0.moim.shop.svc", "up", 9_000),
            ("moim-3.moim.shop.svc", "unreachable", 999),
            ("moim-4.moim.shop.svc", "unreachable", 1_000),
            ("moim-5.moim.shop.svc", "silent", 9_000),
            ("moim-6.moim.other.svc", "unreachable", 9_000),
        ]);
        let pod = Pod::new("moim-0", "shop", 3).unwrap();
        let ordinals: Vec<_> = absent(&pod, &members, 1_000).iter().map(|it| it.0).collect();
        assert_eq!(ordinals, [4]);
        assert_eq!(replicas_for(&pod, &members), 6);
        assert_eq!(replicas_for(&pod, &Nodes { nodes: Vec::new() }), 3);
    }
}
