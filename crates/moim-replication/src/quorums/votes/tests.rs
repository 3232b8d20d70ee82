use super::*;

fn votes(needed: u8) -> Votes {
    Votes::new(&[NodeId(1), NodeId(2), NodeId(3)], needed, 2)
}

#[test]
fn an_owner_and_its_fallback_count_once() {
    let mut votes = votes(2);
    votes.owners_are_late();
    assert_eq!(votes.vacant(u32::MAX).count(), 3);
    votes.appoint(NodeId(4), NodeId(1));
    assert!(votes.vote(NodeId(4), Vote::Stored));
    assert!(votes.vote(NodeId(1), Vote::Stored), "a late vote still counts");
    assert_eq!((votes.got(), votes.standing().verdict), (1, Verdict::Pending));
    assert!(votes.vote(NodeId(2), Vote::Stored));
    assert_eq!((votes.got(), votes.standing().verdict), (2, Verdict::Reached));
    assert!(!votes.is_sloppy(), "owners alone suffice");
}

#[test]
fn fallbacks_are_wanted_only_when_owners_do_not_suffice() {
    let mut votes = votes(2);
    votes.skip(NodeId(1), ReplicaError::Unreachable);
    assert_eq!(votes.standing().shortage, 0, "two owners are waited for");
    votes.skip(NodeId(2), ReplicaError::Unreachable);
    assert_eq!(votes.standing().shortage, 1);
    assert_eq!(votes.vacant(u32::MAX).collect::<Vec<_>>(), [NodeId(1), NodeId(2)]);
    votes.appoint(NodeId(4), NodeId(1));
    assert_eq!(votes.standing().shortage, 0);
    assert!(votes.vote(NodeId(4), Vote::Failed(ReplicaError::HintsFull(9))));
    assert_eq!(votes.standing().shortage, 1);
    assert!(votes.has_asked(NodeId(4)), "a failed fallback is not asked again");
    votes.appoint(NodeId(5), NodeId(1));
    assert!(votes.vote(NodeId(5), Vote::Stored));
    assert!(votes.vote(NodeId(3), Vote::Stored));
    assert_eq!(votes.standing().verdict, Verdict::Reached);
    assert!(votes.is_sloppy());
    assert_eq!(votes.lacking(|_| false), [NodeId(2)], "a hint replaces the retry for node 1");
}

#[test]
fn a_full_hint_store_is_reported_only_if_no_node_can_have_the_write() {
    let full = |answers: &[Vote]| {
        let mut votes = Votes::new(&[NodeId(1), NodeId(2)], 1, 2);
        votes.skip(NodeId(1), ReplicaError::Unreachable);
        votes.appoint(NodeId(4), NodeId(1));
        assert!(votes.vote(NodeId(4), Vote::Failed(ReplicaError::HintsFull(9))));
        for vote in answers {
            assert!(votes.vote(NodeId(2), vote.clone()));
        }
        votes.hints_full()
    };
    assert_eq!(full(&[]), None, "an owner may still take it");
    assert_eq!(full(&[Vote::Failed(ReplicaError::Overloaded)]), Some(9));
    assert_eq!(full(&[Vote::Failed(ReplicaError::NoAnswer(1))]), None);
    assert_eq!(
        full(&[Vote::Failed(ReplicaError::Unreachable)]),
        None,
        "the answer may have got lost"
    );
    assert_eq!(
        full(&[Vote::Failed(ReplicaError::NotReady)]),
        None,
        "a replica that is not ready still stores it"
    );
    assert_eq!(full(&[Vote::Superseded]), None);
}

/// A write is restamped only if no read can have returned it. Otherwise clients would see it,
/// lose it and see it again.
#[test]
fn a_write_that_may_have_been_read_is_not_restamped() {
    use Vote::{Stored, Superseded, Waiting};
    let after = |needed, answers: [Vote; 3]| {
        let mut votes = votes(needed);
        for (node, vote) in (1..).map(NodeId).zip(answers) {
            assert!(vote == Waiting || votes.vote(node, vote));
        }
        let standing = votes.standing();
        (standing.verdict, standing.outranked)
    };
    let failed = || Vote::Failed(ReplicaError::Unreachable);
    assert_eq!(after(2, [Superseded, Waiting, Waiting]), (Verdict::Pending, false));
    assert_eq!(after(2, [Superseded, Stored, Waiting]), (Verdict::Pending, false));
    assert_eq!(after(2, [Superseded, Stored, Stored]), (Verdict::Reached, false));
    assert_eq!(after(2, [Superseded, Superseded, Waiting]), (Verdict::Impossible, true));
    assert_eq!(after(2, [Superseded, Stored, failed()]), (Verdict::Impossible, false));
    assert_eq!(after(3, [Superseded, Stored, Stored]), (Verdict::Reached, false));
    assert_eq!(after(3, [Stored, Stored, failed()]), (Verdict::Impossible, false));
}

/// Fallbacks that never saw the later version must not acknowledge a write while two owners are
/// slow.
#[test]
fn fallbacks_do_not_count_once_an_owner_holds_a_later_version() {
    let mut votes = votes(2);
    assert!(votes.vote(NodeId(1), Vote::Superseded));
    votes.owners_are_late();
    for (fallback, owner) in [(4, 2), (5, 3)] {
        votes.appoint(NodeId(fallback), NodeId(owner));
        assert!(votes.vote(NodeId(fallback), Vote::Stored));
    }
    let VoteSummary { verdict, contested, .. } = votes.standing();
    assert_eq!((verdict, contested), (Verdict::Pending, true));
    assert!(votes.vote(NodeId(2), Vote::Stored) && votes.vote(NodeId(3), Vote::Stored));
    assert_eq!(votes.standing().verdict, Verdict::Reached);
}

#[test]
fn closing_a_round_fails_the_pending_votes() {
    let mut votes = votes(3);
    votes.owners_are_late();
    votes.appoint(NodeId(4), NodeId(2));
    assert_eq!(
        votes.close(&ReplicaError::NoAnswer(5)),
        [NodeId(1), NodeId(2), NodeId(3), NodeId(4)]
    );
    assert_eq!(votes.standing().verdict, Verdict::Impossible);
    assert_eq!(votes.missing().count(), 4);
}

/// Nodes 1, 2 and 3 are the current owners, and node 4 replaces node 3.
#[test]
fn while_a_partition_moves_both_sets_have_to_be_reached() {
    let sets = OwnerSets { in_force: 3, next: 0b1011 };
    let after = |stored: &[u64], failed: &[u64]| {
        let quota = Quota { voters: sets.voters(), needed: 2, needed_next: 2, shown: 2 };
        let mut votes = Votes::among(&[1, 2, 3, 4].map(NodeId), SmallVec::from_iter([quota]));
        for &node in stored {
            assert!(votes.vote(NodeId(node), Vote::Stored));
        }
        for &node in failed {
            assert!(votes.vote(NodeId(node), Vote::Failed(ReplicaError::Unreachable)));
        }
        votes.standing().verdict
    };
    assert_eq!(after(&[1, 2], &[]), Verdict::Reached, "both nodes are in both sets");
    assert_eq!(after(&[1, 3], &[]), Verdict::Pending, "only one next owner has it");
    assert_eq!(after(&[1, 4], &[]), Verdict::Pending, "only one current owner has it");
    assert_eq!(after(&[1, 3, 4], &[]), Verdict::Reached);
    assert_eq!(after(&[1, 3], &[2, 4]), Verdict::Impossible);
    assert_eq!(after(&[], &[1]), Verdict::Pending);
}

/// The owners are the same as above, and node 5 is a fallback for one of them.
#[test]
fn a_fallback_makes_a_write_sloppy_where_one_of_the_sets_needs_it() {
    let sets = OwnerSets { in_force: 3, next: 0b1011 };
    let is_sloppy = |stored: &[u64], away: u64| {
        let quota = Quota { voters: sets.voters(), needed: 2, needed_next: 2, shown: 2 };
        let mut votes = Votes::among(&[1, 2, 3, 4].map(NodeId), SmallVec::from_iter([quota]));
        votes.skip(NodeId(away), ReplicaError::Unreachable);
        votes.appoint(NodeId(5), NodeId(away));
        for &node in stored.iter().chain(&[5]) {
            assert!(votes.vote(NodeId(node), Vote::Stored));
        }
        assert_eq!(votes.standing().verdict, Verdict::Reached);
        votes.is_sloppy()
    };
    assert!(is_sloppy(&[1, 4], 2), "only one current owner has it");
    assert!(is_sloppy(&[1, 3], 2), "only one next owner has it");
    assert!(!is_sloppy(&[1, 3, 4], 2) && !is_sloppy(&[1, 2], 3));
}

#[test]
fn superseded_votes_do_not_make_a_write_sloppy() {
    let mut votes = Votes::new(&[1, 2, 3].map(NodeId), 3, 2);
    for (node, vote) in [(1, Vote::Stored), (2, Vote::Stored), (3, Vote::Superseded)] {
        assert!(votes.vote(NodeId(node), vote));
    }
    assert_eq!((votes.standing().verdict, votes.is_sloppy()), (Verdict::Reached, false));
}

/// Nodes 1, 2 and 3 are in this data centre, and nodes 4 and 5 are in another.
#[test]
fn each_data_centre_has_its_quota() {
    let quota = |in_force, needed| Quota {
        voters: Voters { in_force, next: 0 },
        needed,
        needed_next: needed,
        shown: 2,
    };
    let after = |quotas: &[Quota], stored: &[u64], later: &[u64]| {
        let mut votes =
            Votes::among(&[1, 2, 3, 4, 5].map(NodeId), quotas.iter().copied().collect());
        for &node in stored {
            assert!(votes.vote(NodeId(node), Vote::Stored));
        }
        for &node in later {
            assert!(votes.vote(NodeId(node), Vote::Superseded));
        }
        let standing = votes.standing();
        (standing.verdict, standing.outranked)
    };
    let (here, there) = (quota(0b00111, 2), quota(0b11000, 2));
    assert_eq!(after(&[here], &[1, 3], &[]), (Verdict::Reached, false));
    assert_eq!(after(&[here], &[1, 4, 5], &[]), (Verdict::Pending, false));
    assert_eq!(after(&[here, there], &[1, 2, 3, 4], &[]), (Verdict::Pending, false));
    assert_eq!(after(&[here, there], &[1, 2, 4, 5], &[]), (Verdict::Reached, false));
    let beside = after(&[here], &[3, 4, 5], &[1, 2]);
    assert_eq!(beside, (Verdict::Impossible, true), "remote copies do not count here");
}

/// Nodes 1 and 2 are in this data centre, and node 3 is in another. A read at `QUORUM` may ask 1 and 3.
#[test]
fn a_local_write_keeps_its_timestamp_if_a_global_read_may_have_returned_it() {
    let after = |remote: Option<Vote>| {
        let voters = Voters { in_force: 0b011, next: 0 };
        let here = Quota { voters, needed: 2, needed_next: 2, shown: 2 };
        let owners = [1, 2, 3].map(NodeId);
        let mut votes = Votes::among(&owners, SmallVec::from_iter([here]))
            .shown_globally_at(Voters { in_force: 0b111, next: 0 }, 2)
            .again(&owners);
        assert!(votes.vote(NodeId(1), Vote::Stored) && votes.vote(NodeId(2), Vote::Superseded));
        assert!(remote.is_none_or(|vote| votes.vote(NodeId(3), vote)));
        let standing = votes.standing();
        (standing.verdict, standing.outranked)
    };
    assert_eq!(after(None), (Verdict::Pending, false));
    assert_eq!(after(Some(Vote::Stored)), (Verdict::Reached, false));
    assert_eq!(after(Some(Vote::Superseded)), (Verdict::Impossible, true));
    let unreachable = Vote::Failed(ReplicaError::Unreachable);
    assert_eq!(after(Some(unreachable)), (Verdict::Impossible, false));
}
