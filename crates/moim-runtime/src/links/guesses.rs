//! Limits how fast strangers can guess the cluster's secret at the peer port.
//!
//! Each wrong proof counts against its source, and against a limit for all sources together. While
//! a limit is reached, proofs are not checked, so even a right guess fails. Sources that have given
//! a right proof since this server started are exempt from the shared limit. Strangers therefore
//! cannot keep a member from reconnecting from the same address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The most sources that are exempt from the shared limit. It is ten times the largest cluster.
const PROVEN_MAX: usize = 10_000;

/// The limit for one source. It is above the rate at which a node with a wrong secret retries.
pub(super) const PER_SOURCE: Rate = Rate { per_second: 2, burst: 20 };

/// The limit for all sources that have never given a right proof.
pub(super) const IN_TOTAL: Rate = Rate { per_second: 20, burst: 200 };

/// A limit on wrong proofs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rate {
    pub(super) per_second: u32,
    pub(super) burst: u32,
}

/// The recent wrong proofs. Each time says when all of them have stopped counting.
#[derive(Debug, Default)]
pub(super) struct Guesses {
    /// It grows no faster than [`IN_TOTAL`] allows, apart from the proven sources.
    by_source: BTreeMap<IpAddr, Instant>,
    in_total: Option<Instant>,
    proven: BTreeSet<IpAddr>,
}

impl Rate {
    fn interval(self) -> Duration {
        Duration::from_secs(1) / self.per_second
    }

    fn has_room(self, until: Option<Instant>, now: Instant) -> bool {
        self.add(until, now) <= now + self.interval() * self.burst
    }

    fn add(self, until: Option<Instant>, now: Instant) -> Instant {
        until.map_or(now, |until| until.max(now)) + self.interval()
    }
}

impl Guesses {
    /// Runs the check of a proof, unless a limit is reached. An error counts as a wrong guess.
    pub(super) fn check<E>(
        &mut self,
        from: IpAddr,
        now: Instant,
        check: impl FnOnce() -> Result<(), E>,
    ) -> Option<Result<(), E>> {
        let source = from.to_canonical();
        let (own, is_proven) =
            (self.by_source.get(&source).copied(), self.proven.contains(&source));
        if !PER_SOURCE.has_room(own, now) || !(is_proven || IN_TOTAL.has_room(self.in_total, now)) {
            return None;
        }
        let checked = check();
        if checked.is_err() {
            self.by_source.retain(|_, until| *until > now);
            self.by_source.insert(source, PER_SOURCE.add(own, now));
            if !is_proven {
                self.in_total = Some(IN_TOTAL.add(self.in_total, now));
            }
        } else if self.proven.len() < PROVEN_MAX {
            self.proven.insert(source);
        }
        Some(checked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u32) -> IpAddr {
        number.to_be_bytes().into()
    }

    fn wrong(guesses: &mut Guesses, from: u32, now: Instant) -> bool {
        guesses.check(address(from), now, || Err(())).is_some()
    }

    fn right(guesses: &mut Guesses, from: u32, now: Instant) -> bool {
        guesses.check(address(from), now, || Ok::<_, ()>(())).is_some()
    }

    #[test]
    fn one_source_gets_a_burst_and_then_two_guesses_a_second() {
        let (mut guesses, now) = (Guesses::default(), Instant::now());
        assert!((0..1_000).all(|_| right(&mut guesses, 1, now)), "right proofs do not count");
        assert_eq!((0..100).filter(|_| wrong(&mut guesses, 1, now)).count(), 20);
        assert!(!right(&mut guesses, 1, now) && right(&mut guesses, 2, now));
        let later = now + Duration::from_secs(3);
        assert_eq!((0..100).filter(|_| wrong(&mut guesses, 1, later)).count(), 6);
    }

    #[test]
    fn many_sources_share_a_limit_that_does_not_stop_members() {
        let (mut guesses, now) = (Guesses::default(), Instant::now());
        assert!(right(&mut guesses, 0, now));
        assert_eq!((1..5_000).filter(|from| wrong(&mut guesses, *from, now)).count(), 200);
        assert!(right(&mut guesses, 0, now) && !right(&mut guesses, 5_000, now));
        assert!(wrong(&mut guesses, 1, now + Duration::from_mins(1)));
        assert_eq!(guesses.by_source.len(), 1, "old guesses are forgotten");
    }
}
