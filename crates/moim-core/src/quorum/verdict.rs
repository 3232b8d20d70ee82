//! Decides from the replies so far whether a quorum is reached, still pending or impossible.

/// The state of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Too few have voted yes so far, but enough still can.
    Pending,
    /// Enough have voted yes.
    Reached,
    /// Too many have voted no or can no longer reply.
    Impossible,
}

impl Verdict {
    /// Returns the state of a vote. `no` includes the voters that can no longer reply. If `needed` exceeds `voters`,
    /// the vote is impossible from the start.
    pub fn of(voters: u8, needed: u8, yes: u8, no: u8) -> Self {
        assert!(needed > 0, "a quorum needs at least one vote");
        assert!(yes + no <= voters, "more votes than voters");
        match () {
            () if yes >= needed => Self::Reached,
            () if voters - no < needed => Self::Impossible,
            () => Self::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A reference implementation that counts the individual votes.
    fn recount(needed: usize, votes: &[Option<bool>]) -> Verdict {
        let yes = votes.iter().filter(|&&vote| vote == Some(true)).count();
        let silent = votes.iter().filter(|vote| vote.is_none()).count();
        if yes >= needed {
            Verdict::Reached
        } else if yes + silent >= needed {
            Verdict::Pending
        } else {
            Verdict::Impossible
        }
    }

    proptest! {
        #[test]
        fn a_verdict_equals_a_dumb_recount(
            votes in prop::collection::vec(any::<Option<bool>>(), 0..16),
            needed in 1_u8..18,
        ) {
            let said = |wanted| {
                u8::try_from(votes.iter().filter(|&&vote| vote == Some(wanted)).count()).unwrap()
            };
            let voters = u8::try_from(votes.len()).unwrap();
            let verdict = Verdict::of(voters, needed, said(true), said(false));
            prop_assert_eq!(verdict, recount(usize::from(needed), &votes));
        }
    }
}
