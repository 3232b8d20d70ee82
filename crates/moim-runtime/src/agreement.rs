//! Changes a setting in the cluster record on behalf of a client.

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_protocol::api::{Action, ReplicaError};
use moim_protocol::membership::{Change, Definition};
use moim_protocol::namespace::Namespace;
use moim_protocol::status::changes::Survey;
use moim_protocol::{Input, NodeApi, Outcome, Request};
use moim_router::LocalFuture;

use crate::handle::NodeHandle;

/// The time between two looks at the cluster record.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long a client waits for the members. A node drops a request that is not decided within ten seconds.
const AGREEMENT_WAIT: Duration = Duration::from_secs(9);

/// How long a client waits for a switch from `evict` to `reject`, after the members have agreed on it.
const ENDING_WAIT: Duration = Duration::from_secs(20);

/// How long members have to answer one request for their reports.
const REPORT_TIMEOUT_MS: u32 = 2_000;

/// How long a request is retried while other requests change the same namespace.
pub const CONTENTION_WAIT: Duration = Duration::from_secs(30);

/// The error after [`CONTENTION_WAIT`].
pub const CONTENDED: &str =
    "other requests keep changing this namespace: try again when they have finished";

/// The age that the figures of a namespace can have.
pub const FIGURES_AGE: Duration = Duration::from_millis(1_500);

/// Whether some partitions of a namespace have no owner that reports their size.
pub fn is_size_unknown(node: &dyn NodeApi, policy: &Namespace) -> bool {
    let mut groups = node.copy_counts().into_iter();
    node.namespace_usage(policy.id()).is_partial
        || groups.any(|it| it.namespaces.contains(&policy.name) && it.without_copy() > 0)
}

/// Why a change has not taken effect.
#[derive(Debug, thiserror::Error)]
pub enum NotAgreed {
    /// The change is not possible in this cluster.
    #[error("{0}")]
    Refused(String),
    /// The change may still take effect.
    #[error(
        "a majority of the members must agree, and has not within {} s; the change may still take effect. Check `moim \
         status`, and try again",
        AGREEMENT_WAIT.as_secs()
    )]
    Timeout,
    /// This node's record may be outdated.
    #[error(
        "a majority of the members must confirm the current settings, and has not within {} s; nothing was changed. \
         Check `moim status`, and try again on a server of the majority",
        AGREEMENT_WAIT.as_secs()
    )]
    Unconfirmed,
}

/// Waits until this node has a record with every change that was acknowledged before the call.
///
/// A request that seems to change nothing must call this, and then look at the record again. A
/// node that is cut off would otherwise acknowledge a value that the majority has replaced.
pub async fn confirm_record(handle: &NodeHandle) -> Result<(), NotAgreed> {
    match tokio::time::timeout(AGREEMENT_WAIT, handle.confirm_record()).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(NotAgreed::Unconfirmed),
    }
}

/// Asks for a change, and waits until it is decided and all connected members have the new record.
pub async fn agree(
    handle: &NodeHandle,
    change: &Change,
    is_decided: impl Fn(&dyn NodeApi) -> bool,
) -> Result<(), NotAgreed> {
    handle.view(|node| node.check_change(change)).map_err(NotAgreed::Refused)?;
    handle.input(Input::ChangeRing(change.clone()));
    await_decision(handle, is_decided).await
}

/// Like [`agree`], for a policy. Returns false if another request has changed the namespace first.
pub async fn agree_on_definition(
    handle: &NodeHandle,
    definition: &Definition,
    is_applied: impl Fn(&Namespace) -> bool,
) -> Result<bool, NotAgreed> {
    handle.view(|node| node.check_change(&definition.change())).map_err(NotAgreed::Refused)?;
    handle.input(Input::Define(Box::new(definition.clone())));
    let has_won = Cell::new(false);
    let is_decided = |node: &dyn NodeApi| {
        let current = node.namespaces().by_origin(definition.after.origin());
        has_won.set(has_won.get() || current.is_some_and(&is_applied));
        has_won.get() || !definition.applies_to(current)
    };
    await_decision(handle, is_decided).await?;
    Ok(has_won.get())
}

async fn await_decision(
    handle: &NodeHandle,
    is_decided: impl Fn(&dyn NodeApi) -> bool,
) -> Result<(), NotAgreed> {
    let deadline = Instant::now() + AGREEMENT_WAIT;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_late = Instant::now() >= deadline;
        if handle.view(|node| is_decided(node) && (is_late || node.is_record_everywhere())) {
            return Ok(());
        }
        if is_late {
            return Err(NotAgreed::Timeout);
        }
    }
}

/// Waits until a namespace that was switched to `reject` can lose no more keys.
pub fn await_end_of_eviction(
    handle: &NodeHandle,
    origin: NamespaceId,
) -> LocalFuture<'_, Result<(), String>> {
    Box::pin(async move {
        let deadline = Instant::now() + ENDING_WAIT;
        let holds = |test: fn(&Namespace) -> bool| {
            handle.view(|node| node.namespaces().by_origin(origin).is_some_and(test))
        };
        while holds(Namespace::is_ending_eviction) {
            if Instant::now() >= deadline {
                return Err(format!(
                    "the switch to when_full = 'reject' has not finished within {} s, so keys can still vanish. It continues \
                 until all members have compared their keys: check `moim status`, and repeat this request to wait for it",
                    ENDING_WAIT.as_secs()
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if holds(Namespace::evicts) {
            return Err(
                "another request has cancelled the switch to when_full = 'reject': try again"
                    .to_owned(),
            );
        }
        Ok(())
    })
}

/// Asks all members for the reports that the check of a change needs. An error has the outcome of the request.
pub fn survey(handle: &NodeHandle) -> LocalFuture<'_, Result<Survey, Box<Outcome>>> {
    Box::pin(async move {
        let request = Request {
            namespace: NamespaceId(0),
            key: Bytes::new(),
            action: Action::Heat,
            r: None,
            w: None,
            timeout_ms: Some(REPORT_TIMEOUT_MS),
        };
        let reports = match handle.request(request).await {
            Outcome::Heat(reports) => reports,
            other => return Err(Box::new(other)),
        };
        // A member that hangs keeps its connections, but it counts as unreachable once it has been
        // declared down.
        let down = handle.view(NodeApi::down_members);
        let reports = reports.into_iter().map(|(node, report)| {
            (
                node,
                report.map_err(
                    |why| if down.contains(&node) { ReplicaError::Unreachable } else { why },
                ),
            )
        });
        Ok(Survey { reports: reports.collect(), ..Survey::default() })
    })
}
