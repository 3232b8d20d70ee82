//! Answers reads from this node's cache, without an operation or a message. That is possible if the level needs only one
//! owner, or if the other owners that it needs have promised the same copy (`leases`). In any doubt the caller sends an
//! ordinary request.

use moim_core::NamespaceId;
use moim_core::hidden::is_hidden;
use moim_core::quorum::Level;
use moim_protocol::api::{Found, Now};
use moim_protocol::lease::LocalRead;
use moim_protocol::route::{Route, Voting};
use moim_protocol::rule::LeaseRule;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::expires_between;
use moim_state::owners::{Owners, majority};

use super::Node;

/// A copy that a read may return.
struct LocalCopy {
    stored: Option<StoredObject>,
    is_leased: bool,
}

impl Node {
    /// Returns the result of a read between two turns, if this node can answer it alone. `clock` is called at most once,
    /// and must read the machine's clocks. The caller must keep the read in order with its own requests for the key.
    #[inline]
    pub fn read_locally(
        &mut self,
        read: LocalRead,
        key: &[u8],
        clock: impl FnOnce() -> Now,
    ) -> Option<Found> {
        let r = self.local_level(read)?;
        self.read_one(read, r, key, self.certain_time(clock())?)
    }

    fn read_one(&mut self, read: LocalRead, r: Level, key: &[u8], now: Now) -> Option<Found> {
        if self.expects_promise(read.namespace, r, key, now) {
            return None;
        }
        let target = self.local_target(read.namespace, key)?;
        let copy = self.local_copy(&target, r, now)?;
        if !copy.is_leased
            && self.coordinator.quorums_mut().diverts_local_read(now.mono_ms, &self.state)
        {
            return None;
        }
        Some(self.answer_client(&target, &copy, read.is_use, now))
    }

    /// Reads several keys at one moment, if a majority has promised all of them. The result has no part of a step.
    pub fn read_all_locally(
        &mut self,
        read: LocalRead,
        keys: &mut dyn Iterator<Item = &[u8]>,
        machine: Now,
    ) -> Option<Vec<Found>> {
        let now = self.certain_time(machine)?;
        let r = self.local_level(read).filter(|_| self.state.has_leases(read.namespace))?;
        let n = self.state.placement.policy(read.namespace)?.n.total();
        let of_group = self.state.placement.usual_voting(read.namespace).majority();
        let r = if r.is_local() || r.resolve(n) < majority(n) { of_group } else { r };
        let (mut copies, mut has_all) = (Vec::with_capacity(keys.size_hint().0), true);
        // The loop continues after a miss, so that it asks for all missing promises.
        for key in keys {
            let target = self.local_target(read.namespace, key)?;
            match self.local_copy(&target, r, now) {
                Some(copy) => copies.push((target, copy)),
                None => has_all = false,
            }
        }
        let answer = |(target, copy): &(Target, LocalCopy)| {
            self.answer_client(target, copy, read.is_use, now)
        };
        has_all.then(|| copies.iter().map(answer).collect())
    }

    /// Whether a local read has returned an expiring value that a client may cache. The next turn sets its timer.
    pub fn needs_turn(&self) -> bool {
        !self.state.store.observed.list.is_empty()
    }

    /// Returns the level of a read, unless no key of its namespace can be read locally.
    #[inline]
    fn local_level(&self, read: LocalRead) -> Option<Level> {
        let (policy, record) = (self.state.placement.policy(read.namespace)?, self.state.record()?);
        let r = read.r.unwrap_or(policy.r);
        let may_be_local = policy.read_leases
            || r.resolve(policy.n.total()) == 1
            || record.members.len() == 1
            || self.state.placement.has_one_server();
        let is_open = || {
            !record.backups.restores.contains_key(&read.namespace)
                && self.state.admission().is_ok()
                && !self.moments.holds(policy)
                && self.undecided_switches.failure(read.namespace, &self.state).is_none()
        };
        (may_be_local && !policy.is_consistent() && is_open()).then_some(r)
    }

    /// Whether a read needs one promise, lacks it, and will get it with the peer's reply.
    #[inline]
    fn expects_promise(&mut self, namespace: NamespaceId, r: Level, key: &[u8], now: Now) -> bool {
        let policy = self.state.placement.policy(namespace);
        policy.is_some_and(|it| it.read_leases && !r.is_local() && r.resolve(it.n.total()) == 2)
            && self.leases.expects_promise(namespace, key, now, &self.state)
    }

    /// Locates a key that this node owns, and that a client may read.
    fn local_target(&mut self, namespace: NamespaceId, key: &[u8]) -> Option<Target> {
        let placement = &self.state.placement;
        let (policy, partition) =
            (placement.policy(namespace)?, placement.partition_of(namespace, key)?);
        (!is_hidden(key)
            && key.len() as u64 <= policy.pair_bytes_max()
            && placement.is_in_force(partition, policy))
        .then(|| Target::new_in(&mut self.read_buffer, namespace, key, partition))
    }

    /// Returns the owners of a key, and the number of promises that a read needs beside this node's copy.
    fn promises_needed(&self, target: &Target, r: Level) -> Option<(Owners, usize)> {
        let state = &self.state;
        let policy = state.placement.policy(target.namespace)?;
        let voting = if r.is_local() {
            state.placement.replication(policy).voting(true)
        } else {
            Voting::Global
        };
        let (owners, sets) = state.placement.voters_of(target.partition, policy, voting);
        let serves =
            state.halted.is_none() && state.completeness.serves(target.partition, target.namespace);
        if !serves || sets.is_moving() || !owners.contains(&state.own()) || r == Level::EachQuorum {
            return None;
        }
        let voters = if r.is_local() {
            sets.voters_for(r, &state.placement.centres(&owners, policy))[0].count()
        } else {
            sets.in_force
        };
        // A client that raises its level wants the owners to be asked.
        let (needed, usual) = (r.resolve(voters), policy.r.resolve(voters).max(majority(voters)));
        (needed == 1 || (needed <= usual && state.has_leases(target.namespace)))
            .then(|| (owners, usize::from(needed.saturating_sub(1))))
    }

    /// Returns this node's copy if a quorum read could return it now. Asks for missing promises.
    fn local_copy(&mut self, target: &Target, r: Level, now: Now) -> Option<LocalCopy> {
        let (owners, needed) = self.promises_needed(target, r)?;
        let (stored, batch) =
            self.state.store.cached_in(&mut self.read_buffer, &target.data_key)?;
        let header = stored.as_ref().map(|stored| &stored.header);
        // An evicted key reads as a tombstone whose time rises without a recall.
        let is_evicted = self.state.implied(&target.data_key, header).is_some();
        if is_evicted || header.is_some_and(|header| header.large().is_some()) {
            return None;
        }
        // A step on other owners may be about to extend the life of the key or of a field.
        let has_expired = |it| expires_between(it, 0, now.wall_ms);
        if needed > 0 && header.is_some_and(has_expired) {
            return None;
        }
        if needed > 0 && !self.leases.confirms(target, header, &owners, needed, now, &self.state) {
            if self.may_lease() {
                self.leases.ask_for(target, &owners, needed, now, &mut self.state);
            }
            return None;
        }
        let is_reserved = self.fence.reserves(target) && self.state.keeps(LeaseRule::OpenVotes);
        (!is_reserved && self.leases.may_reveal(target, batch, &mut self.state))
            .then_some(LocalCopy { stored, is_leased: needed > 0 })
    }

    fn answer_client(
        &mut self,
        target: &Target,
        copy: &LocalCopy,
        is_use: bool,
        now: Now,
    ) -> Found {
        self.state.routes.add(Route::Plain, 1);
        self.state.count_command(target, true);
        self.count_read(target, copy, is_use, now);
        let found = self.state.store.found(copy.stored.as_ref(), now.wall_ms);
        if is_use {
            self.state.limits.note_use(target, !found.versions.is_empty(), 1);
        }
        found
    }

    fn count_read(&mut self, target: &Target, copy: &LocalCopy, is_use: bool, now: Now) {
        let state = &mut self.state;
        state.stats.replica_requests += 1;
        state.stats.cache_hits += 1;
        state.stats.local_reads += 1;
        state.stats.leased_reads += u64::from(copy.is_leased);
        if is_use {
            let uptime_ms = state.uptime_ms() + now.mono_ms.saturating_sub(state.now.mono_ms);
            state.store.note_read(&target.data_key, uptime_ms);
        }
    }
}
