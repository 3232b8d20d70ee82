//! Tells the node's code whether a deliberate bug is enabled.

use super::Mutation;
use crate::rule::{EvictionRule, FenceRule, LeaseRule, RegionRule, Rule, Safeguard, WideRule};

/// A copy of [`Options::mutation`](crate::options::Options::mutation), for the types that have no access to the options.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bugs(pub(crate) Option<Mutation>);

impl Bugs {
    /// Whether this bug is enabled.
    #[inline]
    pub fn has(self, bug: Mutation) -> bool {
        self.enabled() == Some(bug)
    }

    /// Returns the enabled bug. Without debug assertions this is always `None`, so the compiler removes the bugs.
    #[inline]
    pub fn enabled(self) -> Option<Mutation> {
        if cfg!(any(test, debug_assertions)) { self.0 } else { None }
    }
}

/// A rule from [`crate::rule`].
pub trait ProtocolRule {
    /// Returns the mutation that switches this rule off.
    fn broken(self) -> Mutation;
}

impl ProtocolRule for Rule {
    #[inline]
    fn broken(self) -> Mutation {
        Mutation::Without(self)
    }
}

impl ProtocolRule for FenceRule {
    #[inline]
    fn broken(self) -> Mutation {
        Mutation::Unfenced(self)
    }
}

impl ProtocolRule for WideRule {
    #[inline]
    fn broken(self) -> Mutation {
        Mutation::Unlocked(self)
    }
}

impl ProtocolRule for EvictionRule {
    #[inline]
    fn broken(self) -> Mutation {
        Mutation::Evicting(self)
    }
}

impl ProtocolRule for RegionRule {
    #[inline]
    fn broken(self) -> Mutation {
        Mutation::Regional(self)
    }
}

impl ProtocolRule for LeaseRule {
    #[inline]
    fn broken(self) -> Mutation {
        Mutation::Lease(self)
    }
}

impl ProtocolRule for Safeguard {
    #[inline]
    fn broken(self) -> Mutation {
        Mutation::Unguarded(self)
    }
}
