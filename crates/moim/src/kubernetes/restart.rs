//! Delays the restart of a server until the other members are ready.
//!
//! The founders must start together, so the `StatefulSet` has the policy `Parallel`. With that policy, a rolling update
//! deletes a pod even while a pod with a lower number is down, and the disruption budget does not apply to updates. The
//! terminating server therefore keeps serving until the cluster can do without it, or until its grace period ends.

use std::thread::sleep;
use std::time::{Duration, Instant};

use moim_api::document::{self, Nodes};
use tracing::{info, warn};

use super::api::ApiError;
use super::{Context, RETRY_INTERVAL, WarningLog};

/// How long a member must have been up, so that it has received the writes that it missed. Kubernetes does not always
/// honour `minReadySeconds` for this policy.
const UP_MS_MIN: u64 = 10_000;

/// How long a ready server may fail to list the members before it stops anyway.
const MEMBERS_WAIT: Duration = Duration::from_mins(1);

/// Returns when this server may stop.
pub(super) fn wait_for_other_members(context: &Context) {
    let pod = &context.pod;
    let (mut log, mut listed) = (WarningLog::default(), Instant::now());
    // Do not wait if this server is not ready. It serves no clients, and the restart may fix it.
    while context.is_ready(pod.ordinal) {
        match context.api.replicas(&pod.set) {
            // The whole cluster is being stopped or deleted.
            Ok(replicas) if replicas < pod.founders => return,
            Err(ApiError::Rejected(_)) => return,
            Ok(_) | Err(ApiError::Unavailable(_)) => {}
        }
        match context.server().and_then(|server| server.get::<Nodes>("/v1/nodes")) {
            Ok(members) => {
                listed = Instant::now();
                let is_serving = |member: &document::Node| {
                    pod.ordinal_of(&member.addresses.http).is_none_or(|it| context.is_ready(it))
                };
                match awaited(&members, is_serving) {
                    None => return,
                    Some(Awaited::CatchingUp(address)) => {
                        info!("delaying the restart, because the member at {address} has only just come up");
                    }
                    Some(Awaited::NotReady(address)) => log.warn(format!(
                        "delaying the restart until the member at {address} is ready, or has been removed. To stop \
                         this server anyway, run `kubectl delete pod {}-{} --grace-period=1`",
                        pod.set, pod.ordinal
                    )),
                }
            }
            Err(trouble) if listed.elapsed() > MEMBERS_WAIT => {
                return warn!(
                    "stopping although the state of the other members is unknown: {trouble}"
                );
            }
            Err(trouble) => log.warn(format!("cannot list the members; retrying: {trouble}")),
        }
        sleep(RETRY_INTERVAL);
    }
}

/// A member that delays the restart, by its address.
#[derive(Debug, PartialEq, Eq)]
enum Awaited<'a> {
    NotReady(&'a str),
    CatchingUp(&'a str),
}

/// Returns a member on another machine that this server must wait for.
fn awaited(members: &Nodes, is_serving: impl Fn(&document::Node) -> bool) -> Option<Awaited<'_>> {
    let own = members.nodes.iter().find(|member| member.own)?;
    let others = || members.nodes.iter().filter(|member| member.machine != own.machine);
    let not_ready = others().find(|member| member.state != "up" || !is_serving(member));
    let catching_up = others().find(|member| member.state_for_ms < UP_MS_MIN);
    not_ready
        .map(|member| Awaited::NotReady(&member.addresses.http))
        .or_else(|| catching_up.map(|member| Awaited::CatchingUp(&member.addresses.http)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_waits_until_the_other_servers_have_been_ready_for_a_while() {
        let member = |machine: &str, state: &str, state_for_ms| {
            let mut node = document::Node { state_for_ms, ..document::Node::default() };
            (node.machine, node.state) = (machine.to_owned(), state.to_owned());
            node.addresses.http = machine.to_owned();
            node
        };
        for (other, is_serving, expected) in [
            (member("other", "up", UP_MS_MIN), true, None),
            (member("other", "up", UP_MS_MIN - 1), true, Some(Awaited::CatchingUp("other"))),
            (member("other", "up", UP_MS_MIN), false, Some(Awaited::NotReady("other"))),
            (member("other", "unreachable", UP_MS_MIN), true, Some(Awaited::NotReady("other"))),
            (member("own", "silent", 0), false, None),
        ] {
            let own = document::Node { own: true, ..member("own", "up", 0) };
            assert_eq!(awaited(&Nodes { nodes: vec![own, other] }, |_| is_serving), expected);
        }
    }
}
