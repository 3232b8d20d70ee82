//! The order in which the commands of one connection take effect.
//!
//! **Within a slot** commands keep their order. Each slot has a *lane*: one request runs, and later ones wait and then
//! travel together. Only plain reads of one key, or plain writes of one key, run side by side. In a consistent
//! namespace nothing does, because the node gives concurrent requests no order there.
//!
//! **Across slots** commands run in parallel, except where a lock depends on their order. No other kind of command
//! overtakes one that may take a lock, and a command that may release a lock overtakes nothing of another kind. A script
//! may do both. By default a transaction overtakes nothing, and nothing overtakes it. The connection stops taking
//! commands until such a command can start.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use foldhash::fast::FixedState;
use moim_core::NamespaceId;
use moim_core::ring::Slot;

/// A slot of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LaneId(pub(crate) NamespaceId, pub(crate) Slot);

/// How a request uses its lane. Keys are given by their hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// A plain read. Reads of one key share a quorum read.
    Read(u64),
    /// A plain write. The node stamps writes of one key in the order in which it gets them.
    Write(u64),
    /// Anything else, which runs alone in its lane.
    Alone,
}

/// What a command may have to do with locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Nothing.
    Plain,
    /// It may take a lock: `SET NX` and its relatives.
    Acquire,
    /// It may release a lock: `DEL` and its relatives.
    Release,
    /// It may do both. Calls of the same script, given by its hash, run in parallel.
    Script(u64),
    /// It keeps its order with all other commands, even those with the same role.
    Ordered,
}

impl Role {
    /// The role of a transaction that contains commands with these two roles.
    pub(crate) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Plain, role) | (role, Self::Plain) => role,
            (Self::Ordered, _) | (_, Self::Ordered) => Self::Ordered,
            _ if self == other => self,
            (Self::Script(one), Self::Script(other)) => Self::Script(one.rotate_left(1) ^ other),
            (Self::Script(hash), _) | (_, Self::Script(hash)) => Self::Script(hash),
            _ => Self::Script(0),
        }
    }

    fn waits_for(self, earlier: Self) -> bool {
        let acquires = matches!(earlier, Self::Acquire | Self::Script(_));
        let releases = matches!(self, Self::Release | Self::Script(_));
        self == Self::Ordered
            || earlier == Self::Ordered
            || self != earlier && (acquires || releases)
    }
}

#[derive(Debug)]
struct Lane<T> {
    usage: Usage,
    running: u32,
    waiting: VecDeque<T>,
}

#[expect(clippy::disallowed_types, reason = "the hasher is fixed, and the map is never iterated")]
type Lanes<T> = std::collections::HashMap<LaneId, Lane<T>, FixedState>;

/// The requests of one connection that run or wait. `T` is a waiting request.
#[derive(Debug)]
pub(crate) struct Order<T> {
    lanes: Lanes<T>,
    /// The roles of those requests, and how many have each.
    roles: Vec<(Role, u32)>,
}

impl<T> Default for Order<T> {
    fn default() -> Self {
        Self { lanes: Lanes::default(), roles: Vec::new() }
    }
}

impl<T> Order<T> {
    /// Whether no request runs or waits.
    pub(crate) fn is_idle(&self) -> bool {
        self.lanes.is_empty()
    }

    /// Whether all requests are in this lane, which keeps them in order by itself.
    pub(crate) fn is_only(&self, lane: LaneId) -> bool {
        self.lanes.len() == 1 && self.lanes.contains_key(&lane)
    }

    /// Whether a command with this role may start beside the requests of other lanes.
    ///
    /// A run of deletions goes in parallel, so that bulk deletes are fast. Only the last one waits for the others, because
    /// that is where a lock is released. `is_in_run` says whether the next command is a deletion too.
    pub(crate) fn admits(&self, role: Role, is_in_run: impl FnOnce() -> bool) -> bool {
        !self.roles.iter().any(|&(earlier, _)| role.waits_for(earlier))
            && (role != Role::Release || is_in_run())
    }

    /// Counts a request until [`Self::leave`].
    pub(crate) fn enter(&mut self, role: Role) {
        match self.roles.iter_mut().find(|(known, _)| *known == role) {
            Some((_, count)) => *count += 1,
            None => self.roles.push((role, 1)),
        }
    }

    /// A request has its reply.
    pub(crate) fn leave(&mut self, role: Role) {
        let at = self.roles.iter().position(|(known, _)| *known == role);
        let at = at.expect("a request leaves after it has entered");
        self.roles[at].1 -= 1;
        if self.roles[at].1 == 0 {
            self.roles.swap_remove(at);
        }
    }

    /// Lets a request run if its lane allows that. Otherwise returns the queue in which it has to wait.
    pub(crate) fn start(&mut self, lane: LaneId, usage: Usage) -> Result<(), &mut VecDeque<T>> {
        let lane = match self.lanes.entry(lane) {
            Entry::Occupied(lane) => lane.into_mut(),
            Entry::Vacant(place) => {
                place.insert(Lane { usage, running: 1, waiting: VecDeque::new() });
                return Ok(());
            }
        };
        if usage == Usage::Alone || lane.usage != usage || !lane.waiting.is_empty() {
            return Err(&mut lane.waiting);
        }
        lane.running += 1;
        Ok(())
    }

    /// A request of this lane has ended. If it was the last one and others wait, `take` takes the next ones from the
    /// queue, and they run alone.
    pub(crate) fn end<R>(
        &mut self,
        lane: LaneId,
        take: impl FnOnce(&mut VecDeque<T>) -> R,
    ) -> Option<R> {
        let Entry::Occupied(mut entry) = self.lanes.entry(lane) else { return None };
        let lane = entry.get_mut();
        lane.running -= 1;
        if lane.running > 0 {
            return None;
        }
        if lane.waiting.is_empty() {
            entry.remove();
            return None;
        }
        (lane.usage, lane.running) = (Usage::Alone, 1);
        Some(take(&mut lane.waiting))
    }

    /// Puts requests back at the front of a lane's queue, in this order.
    pub(crate) fn put_back(&mut self, lane: LaneId, requests: impl DoubleEndedIterator<Item = T>) {
        let lane = self.lanes.get_mut(&lane).expect("the lane of a running request exists");
        requests.rev().for_each(|request| lane.waiting.push_front(request));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lane(key: &str) -> LaneId {
        LaneId(NamespaceId(0), Slot::of_key(key.as_bytes()))
    }

    #[test]
    fn only_plain_requests_of_one_key_share_a_lane() {
        for (first, second, shares) in [
            (Usage::Read(1), Usage::Read(1), true),
            (Usage::Write(1), Usage::Write(1), true),
            (Usage::Read(1), Usage::Read(2), false),
            (Usage::Write(1), Usage::Write(2), false),
            (Usage::Read(1), Usage::Write(1), false),
            (Usage::Write(1), Usage::Read(1), false),
            (Usage::Alone, Usage::Alone, false),
        ] {
            let mut order = Order::<()>::default();
            assert!(order.start(lane("a"), first).is_ok());
            assert!(order.start(lane("b"), second).is_ok());
            assert_eq!(order.start(lane("a"), second).is_ok(), shares, "{first:?}, {second:?}");
        }
    }

    #[test]
    fn a_request_does_not_overtake_those_that_wait() {
        let mut order = Order::default();
        order.start(lane("a"), Usage::Read(1)).unwrap();
        order.start(lane("a"), Usage::Alone).unwrap_err().push_back("update");
        order.start(lane("a"), Usage::Read(1)).unwrap_err().push_back("read");
        assert_eq!(order.end(lane("a"), VecDeque::pop_front), Some(Some("update")));
        assert_eq!(order.end(lane("a"), VecDeque::pop_front), Some(Some("read")));
        assert_eq!(order.end(lane("a"), VecDeque::pop_front), None);
        assert!(order.is_idle());
    }

    #[test]
    fn across_slots_only_locks_and_transactions_keep_commands_waiting() {
        use Role::{Acquire, Ordered, Plain, Release, Script};
        for (earlier, later, is_in_run, admitted) in [
            (Plain, Plain, false, true),
            (Plain, Acquire, false, true),
            (Acquire, Acquire, false, true),
            (Acquire, Plain, false, false),
            (Plain, Release, true, false),
            (Release, Plain, false, true),
            (Release, Release, true, true),
            (Release, Release, false, false),
            (Script(1), Script(1), false, true),
            (Script(1), Script(2), false, false),
            (Script(1), Plain, false, false),
            (Plain, Script(1), false, false),
            (Ordered, Ordered, false, false),
            (Ordered, Plain, false, false),
            (Plain, Ordered, false, false),
        ] {
            let mut order = Order::<()>::default();
            order.enter(earlier);
            assert_eq!(order.admits(later, || is_in_run), admitted, "{earlier:?}, {later:?}");
        }
    }
}
