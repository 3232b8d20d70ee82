//! Switches a namespace to one slot or converts it, as an operator or the configuration asks.

use std::time::Duration;

use moim_protocol::membership::{Change, Conversion};
use moim_protocol::namespace::{Namespace, Slots};
use moim_protocol::status::PeerState;
use moim_protocol::{Input, NodeApi};
use moim_router::LocalFuture;
use tokio::time::{Instant, sleep};
use tracing::{error, info};

use crate::handle::NodeHandle;

/// Between two looks at the cluster record.
const LOOK: Duration = Duration::from_millis(5);

/// Between two looks at whether all members are there.
const MEMBERS_LOOK: Duration = Duration::from_millis(50);

/// How long members may take to decide. They cancel a switch after ten seconds.
const DECISION_WAIT: Duration = Duration::from_secs(15);

/// A deletion may still be on its way to the last replica, so a refusal is tried again this often, after this pause.
const RETRIES: usize = 2;
const RETRY_PAUSE: Duration = Duration::from_millis(400);

/// Why a namespace was not switched.
#[derive(Debug)]
pub enum NotSwitched {
    /// It keeps its settings, for this reason.
    Refused(String),
    /// The members have not decided in time.
    Undecided,
}

/// Switches a namespace to one slot, and waits until all connected members have adopted that.
pub fn switch<'a>(
    handle: &'a NodeHandle,
    policy: &'a Namespace,
) -> LocalFuture<'a, Result<(), NotSwitched>> {
    run(handle, policy, Change::OneSlot(policy.id()))
}

/// Converts an empty database, and waits until all connected members have adopted that.
pub fn convert<'a>(
    handle: &'a NodeHandle,
    conversion: &'a Conversion,
) -> LocalFuture<'a, Result<(), NotSwitched>> {
    run(handle, &conversion.before, Change::Convert(Box::new(conversion.clone())))
}

fn run<'a>(
    handle: &'a NodeHandle,
    policy: &'a Namespace,
    change: Change,
) -> LocalFuture<'a, Result<(), NotSwitched>> {
    Box::pin(async move {
        for _ in 0..RETRIES {
            match attempt(handle, policy, &change).await {
                Err(NotSwitched::Refused(_)) => sleep(RETRY_PAUSE).await,
                ended => return ended,
            }
        }
        attempt(handle, policy, &change).await
    })
}

async fn attempt(
    handle: &NodeHandle,
    policy: &Namespace,
    change: &Change,
) -> Result<(), NotSwitched> {
    let id = policy.id();
    let deadline = Instant::now() + DECISION_WAIT;
    let is_done = |node: &dyn NodeApi| match change {
        Change::Convert(conversion) => conversion.is_done(node.namespaces()),
        _ => node.record().is_some_and(|record| record.one_slot.contains(&id)),
    };
    let is_outdated = |node: &dyn NodeApi| match change {
        Change::Convert(conversion) => conversion.is_outdated(node.namespaces()),
        _ => node.namespaces().get(id).is_none(),
    };
    let version = |node: &dyn NodeApi| node.record().map_or(0, |record| record.version);
    let asked_at = handle.view(version);
    if !handle.view(is_done) {
        handle.view(|node| node.check_change(change)).map_err(NotSwitched::Refused)?;
        handle.input(Input::ChangeRing(change.clone()));
    }
    let is_cancelled = |node: &dyn NodeApi| {
        version(node) > asked_at
            && !node.changes_asked().contains(change)
            && node.record().is_some_and(|record| !record.switching.contains(&id))
            && !is_done(node)
    };
    while Instant::now() < deadline {
        sleep(LOOK).await;
        if handle.view(|node| is_outdated(node) && !is_done(node)) {
            let name = &policy.name;
            let why =
                format!("another request has just changed, deleted or flushed namespace '{name}'");
            return Err(NotSwitched::Refused(why));
        }
        if handle.view(|node| is_done(node) && node.is_record_everywhere()) {
            return Ok(());
        }
        if handle.view(is_cancelled) {
            let known = handle.view(|node| node.check_change(change)).err();
            return Err(NotSwitched::Refused(known.unwrap_or_else(|| {
                format!(
                    "a member did not answer, or {}",
                    moim_protocol::status::changes::holds_keys(&policy.name)
                )
            })));
        }
    }
    Err(NotSwitched::Undecided)
}

/// Namespaces that the configuration gives one slot and the cluster record does not.
pub fn unmet(node: &dyn NodeApi) -> Vec<Namespace> {
    let configured = node.configured_namespaces().all().filter(|it| it.slots == Slots::One);
    // A conversion overrides the configuration.
    let in_force = configured.filter_map(|policy| {
        node.namespaces().by_name(&policy.name).filter(|it| it.stores_like(policy))
    });
    in_force.filter(|policy| policy.slots != Slots::One).cloned().collect()
}

/// Switches the namespaces that the configuration gives one slot, once all members are there.
pub fn follow_configuration(handle: NodeHandle) -> LocalFuture<'static, ()> {
    Box::pin(async move {
        let waits = |node: &dyn NodeApi| {
            let is_away = || node.peers().iter().any(|peer| peer.state != PeerState::Up);
            node.readiness().is_err() || (!unmet(node).is_empty() && is_away())
        };
        while handle.view(waits) {
            sleep(MEMBERS_LOOK).await;
        }
        for policy in handle.view(unmet) {
            let name = &policy.name;
            let why = match switch(&handle, &policy).await {
                Ok(()) => {
                    info!("namespace '{name}' now has one slot, as configured");
                    continue;
                }
                Err(NotSwitched::Refused(why)) => why,
                Err(NotSwitched::Undecided) => "the members did not decide in time".to_owned(),
            };
            error!(
                "namespace '{name}' is configured with slots = 'one', but still places its keys by key: {why}. To try again, run \
             `moim namespace set {name} slots=one`"
            );
        }
    })
}
