use moim_core::NamespaceId;
use moim_protocol::mutations::Mutation;

use super::*;

/// Whether this node leaves its group to the next owner, a timeout after it has begun a queue of two jobs.
fn declines_behind_backlog(mutation: Option<Mutation>) -> bool {
    let (mut replica, state) = (Replica::new(1, 0), &mut NodeState::first_of_three());
    state.options.mutation = mutation;
    let target = state.target(NamespaceId(0), b"jobs").unwrap();
    let queue = QueueId::local(&target.data_key);
    for _ in 0..2 {
        let job = Job {
            need: Need::Own,
            waiter: Waiter::Read(state.next_op(), state.own()),
            base: None,
            until_mono_ms: u64::MAX,
            arrived: Hlc::ZERO,
            record: 1,
            bytes: 0,
            background: None,
        };
        replica.collection_transfers.push(&queue, &target, job, state);
    }
    replica.end_job(&queue, Ok(None), state);
    state.now.mono_ms += u64::from(state.options.request_timeout_ms);
    state.has_slow_fetch(target.place())
}

#[test]
fn a_backlog_of_changes_counts_as_a_slow_fetch() {
    assert!(declines_behind_backlog(None));
    assert!(!declines_behind_backlog(Some(Mutation::Unguarded(Safeguard::Backlogs))));
}
