//! Changes a setting in the cluster record on behalf of a client.

use std::time::{Duration, Instant};

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_protocol::api::{Action, ReplicaError};
use moim_protocol::membership::Change;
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
}

/// Asks for a change, and waits until it is decided and all connected members have the new record.
pub async fn agree(
    handle: &NodeHandle,
    change: &Change,
    is_decided: impl Fn(&dyn NodeApi) -> bool,
) -> Result<(), NotAgreed> {
    let deadline = Instant::now() + AGREEMENT_WAIT;
    handle.view(|node| node.check_change(change)).map_err(NotAgreed::Refused)?;
    handle.input(Input::ChangeRing(change.clone()));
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
    id: NamespaceId,
) -> LocalFuture<'_, Result<(), String>> {
    Box::pin(async move {
        let deadline = Instant::now() + ENDING_WAIT;
        let holds = |test: fn(&Namespace) -> bool| {
            handle.view(|node| node.namespaces().get(id).is_some_and(test))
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
