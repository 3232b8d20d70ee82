//! Recognises the connections of Sentinel clients, which send the same commands as other clients.
//!
//! A Sentinel tells the master the IP address of each client that it refers there. A connection from that address at about
//! that time counts as a Sentinel client's. The connection can arrive before the Sentinel's message.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The longest time between a referral and its connection.
const WINDOW: Duration = Duration::from_secs(1);

/// The most addresses that are expected at once. Further referrals are ignored.
pub(crate) const ADDRESSES_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Referrals {
    /// The time of the latest referral of each address.
    latest: BTreeMap<IpAddr, Instant>,
    /// The addresses of earlier referrals too.
    known: BTreeSet<IpAddr>,
    /// When the other Sentinels had just fallen silent.
    silence: Option<Instant>,
}

impl Referrals {
    pub(crate) fn add(&mut self, client: IpAddr, now: Instant) {
        if self.latest.len() < ADDRESSES_MAX {
            self.latest.insert(client.to_canonical(), now);
        }
        if self.known.len() >= ADDRESSES_MAX {
            self.known.clear();
        }
        self.known.insert(client.to_canonical());
    }

    /// Expects all known addresses. The other Sentinels may still name this server, but their messages no longer arrive.
    pub(crate) fn note_silence(&mut self, now: Instant) {
        self.silence = Some(now);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.silence.is_none()
    }

    /// Whether a connection that was made at this time follows a referral.
    pub(crate) fn covers(&self, client: IpAddr, connected: Instant) -> bool {
        let client = client.to_canonical();
        let is_near = |at: Instant| at.max(connected) - at.min(connected) <= WINDOW;
        self.latest.get(&client).copied().is_some_and(is_near)
            || (self.silence.is_some_and(is_near) && self.known.contains(&client))
    }

    /// Forgets the referrals that no later connection can follow.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.latest.retain(|_, at| now <= *at + WINDOW);
        self.silence = self.silence.filter(|at| now <= *at + WINDOW);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_referral_covers_only_its_address_at_about_its_time() {
        let start = Instant::now();
        let client = IpAddr::from([10, 0, 0, 1]);
        let mut referrals = Referrals::default();
        referrals.add(client, start + 2 * WINDOW);
        let covered =
            [0, 1, 3, 4].map(|windows| referrals.covers(client, start + windows * WINDOW));
        assert_eq!(covered, [false, true, true, false]);
        assert!(!referrals.covers(IpAddr::from([10, 0, 0, 2]), start + 2 * WINDOW));
        referrals.expire(start + 4 * WINDOW);
        assert!(referrals.is_empty());
    }

    #[test]
    fn a_known_address_needs_no_referral_while_the_sentinels_fall_silent() {
        let start = Instant::now();
        let (client, later) = (IpAddr::from([10, 0, 0, 1]), start + 9 * WINDOW);
        let mut referrals = Referrals::default();
        referrals.add(client, start);
        referrals.expire(later);
        assert!(!referrals.covers(client, later));
        referrals.note_silence(later);
        assert!(referrals.covers(client, later));
        assert!(!referrals.covers(client, start + 5 * WINDOW));
        assert!(!referrals.covers(IpAddr::from([10, 0, 0, 2]), later));
    }
}
