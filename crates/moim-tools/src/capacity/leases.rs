//! The price of a read in a namespace with read leases.

use super::amount::show_share;
use super::figures;
use super::model::Costs;

/// A read that finds no promise also asks for one, which a write recalls later. This factor on its price is an estimate.
const MISS_COST: f64 = 2.0;

impl Costs {
    /// Returns the prices if leases answer this share of the reads.
    pub(super) fn with_leases(self, share: Option<f64>, copies: u32) -> Self {
        let Some(share) = share.filter(|_| copies > 1) else { return self };
        // The measurement compares one owner with two. Without it, each owner is assumed to do the same work.
        let hit_cost = figures::leased_read_cost().unwrap_or(0.5) * 2.0 / f64::from(copies / 2 + 1);
        Self {
            read_us: self.read_us * (share * hit_cost + (1.0 - share) * MISS_COST),
            source: format!(
                "{}; estimated for leases that answer {} of the reads, and that delay writes when a server fails",
                self.source,
                show_share(share)
            ),
            ..self
        }
    }
}
