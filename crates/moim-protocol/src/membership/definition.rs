//! A conditional change of a namespace's policy, so that concurrent requests do not overwrite each other.

use super::Change;
use crate::namespace::{Namespace, Slots};

/// A new policy, and the policy that it was derived from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    /// The policy that the request has read, or `None` if the request creates the namespace.
    pub before: Option<Namespace>,
    /// The new policy.
    pub after: Namespace,
}

impl Definition {
    /// Returns the change without its condition.
    pub fn change(&self) -> Change {
        Change::Define(Box::new(self.after.clone()))
    }

    /// Whether the namespace still has the policy that the request has read. A new generation does not count,
    /// and neither does a switch to one slot that the new policy includes.
    pub fn applies_to(&self, current: Option<&Namespace>) -> bool {
        let settings = |policy: &Namespace| Namespace {
            slots: if self.after.slots == Slots::One { Slots::One } else { policy.slots },
            generation: None,
            ..policy.wanted()
        };
        self.before.as_ref().map(settings) == current.map(settings)
    }
}
