//! Recognises the connections of Sentinel clients, which send the same commands as other clients.
//!
//! A Sentinel tells the master the IP address of each client that it refers there. A connection from that address at about
//! that time counts as a Sentinel client's. The connection can arrive before the Sentinel's message.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The longest time between a referral and its connection.
const WINDOW: Duration = Duration::from_secs(1);

/// The most addresses that are expected at once. Further referrals are ignored.
const ADDRESSES_MAX: usize = 10_000;

/// The time of the latest referral of each address.
#[derive(Debug, Default)]
pub(crate) struct Referrals(BTreeMap<IpAddr, Instant>);

impl Referrals {
    pub(crate) fn add(&mut self, client: IpAddr, now: Instant) {
        if self.0.len() < ADDRESSES_MAX {
            self.0.insert(client.to_canonical(), now);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a connection that was made at this time follows a referral.
    pub(crate) fn covers(&self, client: IpAddr, connected: Instant) -> bool {
        self.0
            .get(&client.to_canonical())
            .is_some_and(|&at| at.max(connected) - at.min(connected) <= WINDOW)
    }

    /// Forgets the referrals that no later connection can follow.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, at| now <= *at + WINDOW);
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
}
