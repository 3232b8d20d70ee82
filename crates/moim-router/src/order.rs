//! The order in which the commands of one connection take effect.
//!
//! **Within a slot** commands keep their order. Each slot has a *lane*: one request runs, and later ones wait and then
//! travel together. The node gives concurrent requests no order, even on one key: it may restamp an earlier write above a
//! later one, and an earlier read may find a newer value than a later one.
//!
//! **Programs across slots** share one more lane. They wait for earlier commands on the slots that they name, and later
//! commands on those slots wait for them.
//!
//! **An ordered command** overtakes nothing, and nothing overtakes it. On the plain port that is every command by default (see [`crate::runs`]).
//!
//! **Other commands in different slots** run in parallel, except where a lock depends on their order. No other kind of command
//! overtakes one that may take a lock, and a command that may release a lock overtakes nothing of another kind. A script
//! may do both. The connection stops taking commands until such a command can start.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use foldhash::fast::FixedState;
use moim_core::NamespaceId;
use moim_core::ring::{SLOTS, Slot};

/// A slot of a namespace. Without a slot, it stands for the programs across slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LaneId(pub(crate) NamespaceId, pub(crate) Option<Slot>);

/// The effect that a command may have on a client's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It neither takes nor releases a lock.
    Plain,
    /// It may take a lock: `SET NX` and its relatives.
    Acquire,
    /// It may release a lock: `DEL` and its relatives.
    Release,
    /// It may do both. Calls of the same script, given by its hash, run in parallel. They must stay in their slots.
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

/// The lanes in which a request runs, each with the requests that wait behind it.
#[expect(clippy::disallowed_types, reason = "the hasher is fixed, and the map is never iterated")]
type Lanes<T> = std::collections::HashMap<LaneId, VecDeque<T>, FixedState>;

/// One bit for each slot.
type SlotBits = Box<[u8; SLOTS as usize / 8]>;

fn bit_of(slot: Slot) -> (usize, u8) {
    ((slot.get() / 8).into(), 1 << (slot.get() % 8))
}

/// The requests of one connection that run or wait. `T` is a waiting request.
#[derive(Debug)]
pub(crate) struct Order<T> {
    lanes: Lanes<T>,
    /// The roles of those requests, and how many have each.
    roles: Vec<(Role, u32)>,
    /// The slots that programs across slots have named since their lane was last idle.
    spanned: Vec<(NamespaceId, SlotBits)>,
    /// The requests that have no lane yet, because they or earlier ones are ordered.
    pub(crate) backlog: VecDeque<T>,
}

impl<T> Default for Order<T> {
    fn default() -> Self {
        Self {
            lanes: Lanes::default(),
            roles: Vec::new(),
            spanned: Vec::new(),
            backlog: VecDeque::new(),
        }
    }
}

impl<T> Order<T> {
    /// Whether no request runs or waits.
    pub(crate) fn is_idle(&self) -> bool {
        self.lanes.is_empty() && self.backlog.is_empty()
    }

    /// Whether a request runs or waits in any lane.
    pub(crate) fn has_busy_lane(&self) -> bool {
        !self.lanes.is_empty()
    }

    /// Whether a new request has to wait for an ordered one, or for the backlog.
    pub(crate) fn has_ordered(&self) -> bool {
        !self.backlog.is_empty() || self.roles.iter().any(|(role, _)| *role == Role::Ordered)
    }

    /// Moves the first requests of the backlog into a lane, as ordered ones. [`Self::end`] then takes them.
    pub(crate) fn start_run(&mut self, lane: LaneId, length: usize) {
        assert!(self.lanes.is_empty(), "a run starts only after all earlier requests");
        let rest = self.backlog.split_off(length);
        self.lanes.insert(lane, std::mem::replace(&mut self.backlog, rest));
        (0..length).for_each(|_| self.enter(Role::Ordered));
    }

    /// Whether all requests are in this lane, which keeps them in order by itself.
    pub(crate) fn is_only(&self, lane: LaneId) -> bool {
        self.lanes.len() == 1 && self.lanes.contains_key(&lane)
    }

    /// Whether a command with this role may start beside the requests of other lanes.
    ///
    /// Consecutive deletions go in parallel, so that bulk deletes are fast. Only the last one waits for the others, because
    /// that is where a lock is released. `deletes_next` says whether the next command is a deletion too.
    pub(crate) fn admits(&self, role: Role, deletes_next: impl FnOnce() -> bool) -> bool {
        !self.roles.iter().any(|&(earlier, _)| role.waits_for(earlier))
            && (role != Role::Release || deletes_next())
    }

    /// Whether a request runs or waits in this lane.
    pub(crate) fn is_busy(&self, lane: LaneId) -> bool {
        self.lanes.contains_key(&lane)
    }

    /// Whether a program across slots may still use this slot.
    pub(crate) fn is_spanned(&self, lane: impl FnOnce() -> LaneId) -> bool {
        if self.spanned.is_empty() {
            return false;
        }
        let LaneId(namespace, slot) = lane();
        let Some((at, bit)) = slot.map(bit_of) else { return false };
        self.spanned.iter().any(|(known, bits)| *known == namespace && bits[at] & bit != 0)
    }

    /// Records the slots of a program across slots.
    pub(crate) fn span(&mut self, lanes: impl Iterator<Item = LaneId>) {
        for LaneId(namespace, slot) in lanes {
            let known = self.spanned.iter().position(|it| it.0 == namespace).unwrap_or_else(|| {
                self.spanned.push((namespace, Box::new([0; SLOTS as usize / 8])));
                self.spanned.len() - 1
            });
            if let Some((at, bit)) = slot.map(bit_of) {
                self.spanned[known].1[at] |= bit;
            }
        }
    }

    /// Counts a request until [`Self::leave`].
    pub(crate) fn enter(&mut self, role: Role) {
        match self.roles.iter_mut().find(|(known, _)| *known == role) {
            Some((_, count)) => *count += 1,
            None => self.roles.push((role, 1)),
        }
    }

    /// Stops counting a request that has its reply.
    pub(crate) fn leave(&mut self, role: Role) {
        let at = self.roles.iter().position(|(known, _)| *known == role);
        let at = at.expect("a request leaves after it has entered");
        self.roles[at].1 -= 1;
        if self.roles[at].1 == 0 {
            self.roles.swap_remove(at);
        }
    }

    /// Lets a request run if its lane is idle. Otherwise returns the queue in which it has to wait.
    pub(crate) fn start(&mut self, lane: LaneId) -> Result<(), &mut VecDeque<T>> {
        match self.lanes.entry(lane) {
            Entry::Occupied(waiting) => Err(waiting.into_mut()),
            Entry::Vacant(place) => {
                place.insert(VecDeque::new());
                Ok(())
            }
        }
    }

    /// The request of this lane has ended. If others wait, `take` takes the next ones from the queue.
    pub(crate) fn end<R>(
        &mut self,
        lane: LaneId,
        take: impl FnOnce(&mut VecDeque<T>) -> R,
    ) -> Option<R> {
        let Entry::Occupied(mut entry) = self.lanes.entry(lane) else { return None };
        if entry.get().is_empty() {
            if let (LaneId(namespace, None), _) = entry.remove_entry() {
                self.spanned.retain(|lane| lane.0 != namespace);
            }
            return None;
        }
        Some(take(entry.get_mut()))
    }

    /// The first request that waits in a lane.
    pub(crate) fn first_waiting(&self, lane: LaneId) -> Option<&T> {
        self.lanes.get(&lane)?.front()
    }

    /// The requests that wait in a lane.
    pub(crate) fn waiting(&mut self, lane: LaneId) -> Option<&mut VecDeque<T>> {
        self.lanes.get_mut(&lane)
    }

    /// Puts requests back at the front of a lane's queue, in this order.
    pub(crate) fn put_back(&mut self, lane: LaneId, requests: impl DoubleEndedIterator<Item = T>) {
        let lane = self.lanes.get_mut(&lane).expect("the lane of a running request exists");
        requests.rev().for_each(|request| lane.push_front(request));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lane(key: &str) -> LaneId {
        LaneId(NamespaceId(0), Some(Slot::of_key(key.as_bytes())))
    }

    #[test]
    fn a_request_does_not_overtake_those_that_wait() {
        let mut order = Order::default();
        order.start(lane("a")).unwrap();
        order.start(lane("a")).unwrap_err().push_back("update");
        order.start(lane("a")).unwrap_err().push_back("read");
        assert_eq!(order.end(lane("a"), VecDeque::pop_front), Some(Some("update")));
        assert_eq!(order.end(lane("a"), VecDeque::pop_front), Some(Some("read")));
        assert_eq!(order.end(lane("a"), VecDeque::pop_front), None);
        assert!(order.is_idle());
    }

    #[test]
    fn across_slots_only_locks_and_transactions_keep_commands_waiting() {
        use Role::{Acquire, Ordered, Plain, Release, Script};
        for (earlier, later, deletes_next, admitted) in [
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
            assert_eq!(order.admits(later, || deletes_next), admitted, "{earlier:?}, {later:?}");
        }
    }
}
