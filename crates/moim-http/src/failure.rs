//! Turns a node's [`Failure`] into a problem document. The detail comes from the router.

use moim_core::NodeId;
use moim_protocol::api::{Failure, Intent, Queue};
use moim_protocol::limits::Fullness;
use moim_router::failure::text::{Context, Protocol, describe};

use super::document::Missing;
use super::problem::{Kind, Refusal};

/// The value of `Retry-After`, in seconds.
const RETRY_AFTER_S: u32 = 1;

/// The problem document of a failure. `intent` is that of the client's request, and `address` looks
/// up a member's peer address.
pub(super) fn problem(
    failure: &Failure,
    intent: Intent,
    address: impl Fn(NodeId) -> Option<String>,
) -> Refusal {
    let context = Context { protocol: Protocol::Http, namespace: None, address: &address };
    build(failure, intent, context)
}

/// The problem that a key and its value exceed a namespace's limit.
pub(super) fn too_large(pair_bytes: u64, limit_bytes: u64, namespace: &str) -> Refusal {
    let context =
        Context { protocol: Protocol::Http, namespace: Some(namespace), address: &|_| None };
    build(&Failure::TooLarge { pair_bytes, limit_bytes }, Intent::Write, context)
}

fn build(failure: &Failure, intent: Intent, context: Context<'_>) -> Refusal {
    let mut problem = kind(failure).because(describe(failure, context));
    let for_writes = |maybe_applied| (intent == Intent::Write).then_some(maybe_applied);
    match failure {
        Failure::Unavailable { intent: failed, level, needed, got, missing } => {
            let was_sent = *got > 0 || !missing.is_empty();
            problem.maybe_applied = for_writes(was_sent && *failed == Intent::Write);
            problem.level = Some(level.to_string());
            (problem.needed, problem.got) = (Some(*needed), Some(*got));
            let missing = missing.iter().map(|(node, why)| Missing {
                node: node.to_string(),
                address: (context.address)(*node),
                why: why.to_string(),
            });
            problem.missing = missing.collect();
            problem.retry_after_s = Some(RETRY_AFTER_S);
        }
        Failure::Timeout { .. } | Failure::Outranked { .. } | Failure::Undecided { .. } => {
            problem.maybe_applied = for_writes(true);
        }
        Failure::Overloaded { .. } | Failure::NotReady(_) | Failure::NoQuorum { .. } => {
            problem.maybe_applied = for_writes(false);
            problem.retry_after_s = Some(RETRY_AFTER_S);
        }
        Failure::Stopped(_) | Failure::ConditionFailed => problem.maybe_applied = for_writes(false),
        Failure::DiskFull { .. } => {
            problem.maybe_applied = Some(false);
            problem.retry_after_s = Some(RETRY_AFTER_S);
        }
        Failure::TooLarge { limit_bytes, .. }
        | Failure::NamespaceFull(Fullness { max_bytes: limit_bytes, .. }) => {
            problem.maybe_applied = Some(false);
            problem.limit_bytes = Some(*limit_bytes);
        }
        Failure::Conflict { siblings } => {
            problem.maybe_applied = Some(false);
            problem.siblings = Some(*siblings);
        }
        Failure::NoSuchNamespace
        | Failure::BadContext
        | Failure::Update(_)
        | Failure::HistoryGone
        | Failure::NotConsistent => {}
    }
    problem
}

fn kind(failure: &Failure) -> Kind {
    match failure {
        Failure::Unavailable { .. } if failure.is_for_want_of_room() => Kind::DiskFull,
        Failure::Unavailable { .. } => Kind::Unavailable,
        Failure::Timeout { .. } | Failure::Outranked { .. } | Failure::Undecided { .. } => {
            Kind::Timeout
        }
        Failure::NoQuorum { .. } => Kind::NoQuorum,
        Failure::ConditionFailed => Kind::ConditionFailed,
        Failure::HistoryGone => Kind::Gone,
        Failure::NotConsistent => Kind::NotConsistent,
        Failure::Overloaded { queue, .. } => match queue {
            // Only one key or slot is overloaded. The node serves all others normally.
            Queue::UpdatesPerSlot | Queue::ClockPairs => Kind::TooManyRequests,
            Queue::HintStore
            | Queue::Operations
            | Queue::UnsyncedBytes
            | Queue::TurnDelay
            | Queue::SyncDelay => Kind::Overloaded,
        },
        Failure::TooLarge { .. } => Kind::TooLarge,
        Failure::Conflict { .. } => Kind::Conflict,
        Failure::NotReady(_) | Failure::Stopped(_) => Kind::NotReady,
        Failure::DiskFull { .. } => Kind::DiskFull,
        Failure::NamespaceFull(_) => Kind::NamespaceFull,
        Failure::NoSuchNamespace => Kind::NoSuchNamespace,
        Failure::BadContext => Kind::BadContext,
        Failure::Update(_) => Kind::BadRequest,
    }
}

#[cfg(test)]
mod tests {
    use moim_core::quorum::Level;
    use moim_protocol::api::{NotReady, ReplicaError};

    use super::*;

    fn of(failure: &Failure, intent: Intent) -> Refusal {
        problem(failure, intent, |node| (node.0 == 2).then(|| "10.0.0.2:8379".to_owned()))
    }

    #[test]
    fn an_isolated_node_names_the_cause_first() {
        let missing =
            vec![(NodeId(1), ReplicaError::Alone), (NodeId(2), ReplicaError::Unreachable)];
        let failure = Failure::Unavailable {
            intent: Intent::Write,
            level: Level::Quorum,
            needed: 2,
            got: 0,
            missing,
        };
        let detail = of(&failure, Intent::Write).detail;
        assert!(detail.starts_with("this node reaches no other owner"), "{detail}");
        assert!(detail.ends_with("safe to apply twice"), "{detail}");
    }

    #[test]
    fn an_unacknowledged_write_says_that_it_may_have_been_applied() {
        let failure = Failure::Unavailable {
            intent: Intent::Write,
            level: Level::Quorum,
            needed: 2,
            got: 1,
            missing: vec![
                (NodeId(2), ReplicaError::Unreachable),
                (NodeId(3), ReplicaError::NoAnswer(1_000)),
            ],
        };
        let problem = of(&failure, Intent::Write);
        assert_eq!((problem.status, problem.needed, problem.got), (503, Some(2), Some(1)));
        assert_eq!((problem.maybe_applied, problem.retry_after_s), (Some(true), Some(1)));
        assert_eq!(problem.missing[0].address.as_deref(), Some("10.0.0.2:8379"));
        assert_eq!(
            problem.detail,
            "write at QUORUM needs 2 replicas, got 1: 0000000000000002 (10.0.0.2:8379) unreachable, \
             0000000000000003 no answer in 1000 ms; not acknowledged; it may still have been written"
        );
    }

    #[test]
    fn enough_replicas_in_another_data_centre_are_not_enough() {
        let failure = Failure::Unavailable {
            intent: Intent::Read,
            level: Level::LocalQuorum,
            needed: 2,
            got: 2,
            missing: vec![(NodeId(2), ReplicaError::Unreachable)],
        };
        assert_eq!(
            of(&failure, Intent::Read).detail,
            "request at LOCAL_QUORUM needs 2 replicas, got 2, but not in the data centres that the level \
             requires: 0000000000000002 (10.0.0.2:8379) unreachable; nothing was changed"
        );
    }

    #[test]
    fn a_level_beyond_all_copies_says_so() {
        let (intent, level) = (Intent::Write, Level::Count(4));
        let failure =
            Failure::Unavailable { intent, level, needed: 4, got: 0, missing: Vec::new() };
        let problem = of(&failure, Intent::Write);
        assert_eq!((problem.status, problem.needed, problem.got), (503, Some(4), Some(0)));
        assert_eq!(problem.maybe_applied, Some(false));
        assert_eq!(
            problem.detail,
            "write at 4 needs 4 replicas, but the namespace has fewer; the request was not executed. Use a lower \
             level, or raise the namespace's n"
        );
    }

    #[test]
    fn a_quorum_missed_for_want_of_room_says_so() {
        let missed = |missing: Vec<(NodeId, ReplicaError)>| Failure::Unavailable {
            intent: Intent::Write,
            level: Level::Quorum,
            needed: 2,
            got: 0,
            missing,
        };
        let (full, away) = (ReplicaError::DiskFull, ReplicaError::Unreachable);
        let both = missed(vec![(NodeId(2), full.clone()), (NodeId(3), full.clone())]);
        assert_eq!(of(&both, Intent::Write).status, 507);
        let one = missed(vec![(NodeId(2), full), (NodeId(3), away)]);
        assert_eq!(of(&one, Intent::Write).status, 503, "room alone would not have helped");
    }

    #[test]
    fn a_write_whose_read_failed_was_not_applied() {
        let failure = Failure::Unavailable {
            intent: Intent::Read,
            level: Level::ONE,
            needed: 1,
            got: 0,
            missing: Vec::new(),
        };
        assert_eq!(of(&failure, Intent::Write).maybe_applied, Some(false));
        assert_eq!(of(&failure, Intent::Read).maybe_applied, None);
    }

    #[test]
    fn only_an_undecided_write_may_have_been_applied() {
        let maybe_applied = |failure| of(&failure, Intent::Write).maybe_applied;
        assert_eq!(maybe_applied(Failure::Undecided { waited_ms: 5 }), Some(true));
        assert_eq!(maybe_applied(Failure::NoQuorum { owners: 3, reachable: 1 }), Some(false));
        assert_eq!(maybe_applied(Failure::ConditionFailed), Some(false));
    }

    #[test]
    fn each_failure_has_its_status() {
        let founding = NotReady::Founding { met: 1, expected: 3 };
        for (failure, status) in [
            (Failure::Timeout { node: NodeId(1), waited_ms: 5 }, 504),
            (Failure::Outranked { node: NodeId(1), waited_ms: 5 }, 504),
            (Failure::Overloaded { queue: Queue::Operations, limit: 1 }, 503),
            (Failure::Overloaded { queue: Queue::UnsyncedBytes, limit: 1 }, 503),
            (Failure::Overloaded { queue: Queue::UpdatesPerSlot, limit: 1 }, 429),
            (Failure::TooLarge { pair_bytes: 2, limit_bytes: 1 }, 413),
            (Failure::Conflict { siblings: 64 }, 409),
            (Failure::NotReady(founding), 503),
            (Failure::Stopped("no space".to_owned()), 503),
            (Failure::DiskFull { node: NodeId(2), limit_percent: 90 }, 507),
            (Failure::NoSuchNamespace, 404),
            (Failure::BadContext, 400),
            (Failure::NoQuorum { owners: 3, reachable: 1 }, 503),
            (Failure::Undecided { waited_ms: 5 }, 504),
            (Failure::ConditionFailed, 412),
            (Failure::HistoryGone, 410),
            (Failure::NotConsistent, 400),
            (Failure::Update(moim_protocol::update::UpdateError::Overflow), 400),
        ] {
            assert_eq!(of(&failure, Intent::Write).status, status, "{failure:?}");
        }
    }
}
