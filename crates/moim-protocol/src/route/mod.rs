//! Chooses the protocol that serves a request. The router and the node both call [`choose`].
//!
//! The router knows the command, and acts only on [`Route::Divided`]. The node also knows the
//! groups of the keys and the health of their owners. If a route fails without any effect, the
//! caller adds a [`Refusal`] to the facts and chooses again.
//!
//! | file | contents |
//! |---|---|
//! | `facts` | the inputs of the choice |
//! | `replication` | a namespace's copies and levels, and the voters of its steps |
//! | `counts` | the names and counters of the routes |
//! | `table` | the tests, which also generate the tables of `docs/reference/routes.md` |

mod counts;
mod facts;
mod replication;
#[cfg(test)]
mod table;

pub use self::counts::RouteCounts;
pub use self::facts::{Command, Facts, Kind, Refusal, Spread};
pub use self::replication::{REGION_COPIES_MIN, Replication};
use crate::namespace::Conflict;
pub use crate::program::Size;
pub use crate::voting::Voting;

/// The protocol that serves a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// A quorum read or write, without a step.
    Plain,
    /// The log of one consistent group.
    Log,
    /// One fenced step of a group, or a snapshot read in its place.
    Group,
    /// A wide step that reads its keys twice, and takes no locks.
    Reread,
    /// A wide step that prepares a part in each group.
    Parts,
    /// A wide step that locks each slot before it reads.
    Locks(Reason),
    /// Steps without a vote. A request across slots also locks each slot.
    Merging(Reason),
    /// Several requests, which are not atomic together.
    Divided(Reason),
}

/// Why a request takes a slower or weaker route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The namespace's policy, or a copy to another namespace.
    Namespace,
    /// The read or write level.
    Level,
    /// The number of keys or bytes.
    Size,
    /// Other requests use the same keys.
    Conflict,
    /// An owner is unreachable or has a full disk, or the owners are changing.
    Owners,
}

/// Returns the best route that the facts allow.
#[inline]
pub fn choose(facts: &Facts) -> Route {
    if let Some(command) = facts.command
        && let Some(reason) = reason_to_divide(facts, command)
    {
        Route::Divided(reason)
    } else if facts.spread == Spread::Slot {
        within_slot(facts)
    } else {
        across_slots(facts)
    }
}

#[inline]
fn within_slot(facts: &Facts) -> Route {
    if facts.is_consistent {
        Route::Log
    } else if facts.kind == Kind::Plain {
        Route::Plain
    } else if facts.replication.conflict == Conflict::Siblings {
        Route::Merging(Reason::Namespace)
    } else if !facts.has_fenced_steps() {
        Route::Merging(Reason::Level)
    } else if facts.refusal.is_some() {
        Route::Merging(Reason::Owners)
    } else {
        Route::Group
    }
}

fn across_slots(facts: &Facts) -> Route {
    if facts.refusal.is_none() && facts.fits_group_step() {
        return Route::Group;
    }
    let Some(reason) = reason_to_lock(facts) else {
        let rereads = facts.kind == Kind::Read && facts.refusal != Some(Refusal::HotKeys);
        return if rereads { Route::Reread } else { Route::Parts };
    };
    if facts.refusal == Some(Refusal::NoMajority) {
        Route::Merging(Reason::Owners)
    } else if facts.is_consistent || facts.has_fenced_steps() || facts.replication.copies == 1 {
        Route::Locks(reason)
    } else {
        Route::Merging(Reason::Level)
    }
}

/// Why a wide step must lock its keys before it reads them.
fn reason_to_lock(facts: &Facts) -> Option<Reason> {
    let refused = match facts.refusal {
        Some(Refusal::NeedsLocks(reason)) => Some(reason),
        Some(Refusal::NoMajority) => Some(Reason::Owners),
        Some(Refusal::Group(_) | Refusal::HotKeys) | None => None,
    };
    if facts.kind == Kind::Read && facts.refusal != Some(Refusal::HotKeys) {
        return refused;
    }
    // Only its owner can abort the part of a single copy. If that server were lost, the other parts
    // would stay locked.
    if facts.is_consistent || (facts.replication.copies == 1 && !facts.is_one_server) {
        return Some(Reason::Namespace);
    }
    if !facts.levels_allow_parts() {
        return Some(Reason::Level);
    }
    if facts.has_staged_copy {
        return Some(Reason::Size);
    }
    // The only group would refuse a part for the same reason as the step.
    if let (Spread::OnlyGroup, Some(Refusal::Group(reason))) = (facts.spread, facts.refusal)
        && !facts.is_bulk
    {
        return Some(if facts.fits_group_step() { reason } else { Reason::Level });
    }
    if facts.has_unfit_owner { Some(Reason::Owners) } else { refused }
}

/// Why the router must not send a command as one program.
fn reason_to_divide(facts: &Facts, command: Command) -> Option<Reason> {
    let has_siblings = facts.replication.conflict == Conflict::Siblings;
    if facts.spread == Spread::Slot {
        // `MSET` adds a sibling to each key, which no program does.
        let adds_siblings = has_siblings && command.is_per_key && command.overwrites;
        return adds_siblings.then_some(Reason::Namespace);
    }
    if has_siblings || (command.is_per_key && command.prefers_key_by_key) {
        return Some(Reason::Namespace);
    }
    if !command.is_per_key || facts.is_consistent {
        return None;
    }
    // At a weak level, a wide step would cost more and still not be isolated. The size of the
    // cluster must not change that choice.
    let configured = Replication { copies: command.n, ..facts.replication };
    let level = if facts.is_read() { facts.r } else { facts.w };
    let is_weak = !configured.has_fenced_steps() || level.is_some_and(|it| configured.is_weak(it));
    (is_weak || facts.waits_for_other_regions()).then_some(Reason::Level)
}
