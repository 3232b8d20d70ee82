//! What is let in, and who owns what it is about: its limits, levels and owners, found out anew when other nodes own it.

use moim_core::object::Context;
use moim_core::quorum::Level;
use moim_core::ring::Partition;
use smallvec::SmallVec;

use super::{Coordinator, Operation};
use crate::admitted::Admitted;
use crate::api::{Action, DiskRoom, Failure, Intent, NotReady, Queue, Request};
use crate::namespace::{Namespace, PAIR_BYTES_MAX};
use crate::options::Mutation;
use crate::owners::{OwnerSets, Owners, Voters, majority};
use crate::program::Program;
use crate::target::Target;
use crate::turn::Turn;

impl Coordinator {
    pub(super) fn admit(
        &mut self,
        request: &Request,
        allowed_bytes: u64,
        turn: &mut Turn,
    ) -> Result<Admitted, Failure> {
        if self.load() - self.operations.grouped() + self.updates.len()
            >= turn.options.operations_max
        {
            let limit = turn.options.operations_max as u64;
            return Err(Failure::Overloaded { queue: Queue::Operations, limit });
        }
        let (namespace, key) = (request.namespace, &request.key);
        let target = match request.action {
            Action::Keys { partition, .. } | Action::Count { from: partition } => {
                Some(Target::new(namespace, key, partition))
            }
            _ => turn.target(namespace, key),
        };
        let policy = turn.placement.policy(request.namespace).ok_or(Failure::NoSuchNamespace)?;
        // The limit of the node that the client asked applies, so the result does not depend on the coordinator.
        let pair_bytes_max = match allowed_bytes {
            0 => policy.pair_bytes_max(),
            forwarded => forwarded.min(PAIR_BYTES_MAX),
        };
        check_size(pair_bytes_max, request)?;
        let started_mono_ms = turn.now.mono_ms.saturating_sub(u64::from(turn.queued_ms));
        let timeout_ms = request.timeout_ms.unwrap_or_else(|| {
            let extra = request.action.programs().iter().map(Program::extra_time_ms);
            extra.fold(turn.options.request_timeout_ms, u32::saturating_add)
        });
        let timeout_ms = timeout_ms.min(turn.options.request_timeout_max_ms);
        let deadline_mono_ms = started_mono_ms + u64::from(timeout_ms);
        if timeout_ms > 0 && deadline_mono_ms <= turn.now.mono_ms {
            let limit = u64::from(timeout_ms);
            return Err(Failure::Overloaded { queue: Queue::TurnDelay, limit });
        }
        if !request.action.is_read() {
            if turn.placement.is_switching(namespace) {
                return Err(Failure::NotReady(NotReady::Switching));
            }
            Self::admit_change(deadline_mono_ms, turn)?;
        }
        let unfounded = Failure::NotReady(NotReady::Stopping);
        let target = target.ok_or(unfounded)?;
        let (owners, sets) = Self::owners(target.partition, policy, turn);
        let (r, w) = (request.r.unwrap_or(policy.r), request.w.unwrap_or(policy.w));
        check_levels(&request.action, (r, w), sets)?;
        let centres = turn.placement.centres(&owners, policy);
        Ok(Admitted {
            record: turn.placement.version(),
            centres,
            usual: (policy.r, policy.w),
            pair_bytes_max,
            target,
            owners,
            sets,
            conflict: policy.conflict,
            sloppy: policy.sloppy,
            r,
            w,
            deadline_mono_ms,
            started_mono_ms,
            begun: turn.clock.last(),
            is_use: !matches!(request.action, Action::Peek),
            group: None,
            counts_misses: true,
        })
    }

    /// Refuses what would have to wait too long for the disk. One that is full is no overload: then another node
    /// coordinates, or a refusal of its own says why (see `serve`).
    fn admit_change(deadline_mono_ms: u64, turn: &Turn) -> Result<(), Failure> {
        if turn.disk_room == DiskRoom::Exhausted {
            return Ok(());
        }
        if turn.store.unsynced_bytes() >= turn.options.unsynced_bytes_max {
            let limit = turn.options.unsynced_bytes_max;
            return Err(Failure::Overloaded { queue: Queue::UnsyncedBytes, limit });
        }
        if turn.sync_outlasts(deadline_mono_ms) {
            let limit = deadline_mono_ms.saturating_sub(turn.now.mono_ms);
            return Err(Failure::Overloaded { queue: Queue::SyncDelay, limit });
        }
        Ok(())
    }

    /// Copies that must hold a joined version before a read returns it: enough to meet every later read at the
    /// namespace's own level, and a majority, so that whoever writes it anew meets one that has it. One where the
    /// namespace's levels promise no strong reads. Each group of owners that the read has to hear from counts by itself.
    pub(super) fn write_back(admitted: &Admitted, turn: &Turn) -> SmallVec<[(Voters, u8); 1]> {
        let groups = admitted.sets.voters_for(admitted.r, &admitted.centres);
        if !admitted.is_strong(groups[0].count()) {
            return SmallVec::from_iter([(admitted.sets.voters(), 1)]);
        }
        let lasting = |copies| Self::lasting(admitted, copies, turn);
        groups.into_iter().map(|readers| (readers, readers.threshold(lasting))).collect()
    }

    /// With how many of the owners in force a read may have shown a version, and later reads have to find it. With all of them where
    /// the namespace's levels promise no strong reads: there a write that asks all to take it must not give way to an older one.
    pub(super) fn shown(admitted: &Admitted, turn: &Turn) -> u8 {
        let in_force = admitted.sets.in_force;
        let shown = if admitted.is_strong(in_force) {
            Self::lasting(admitted, in_force, turn).max(majority(in_force))
        } else {
            in_force
        };
        debug_assert!((1..=in_force).contains(&shown), "what is shown is held by owners");
        shown
    }

    /// How many copies others may be content with to read the key.
    pub(super) fn least_read(admitted: &Admitted) -> u8 {
        Self::least_r(admitted, admitted.sets.in_force)
    }

    fn least_r(admitted: &Admitted, copies: u8) -> u8 {
        admitted.usual.0.resolve(copies).min(admitted.r.resolve(copies))
    }

    /// How many of so many copies are met by every later read.
    fn lasting(admitted: &Admitted, copies: u8, turn: &Turn) -> u8 {
        let least_r = Self::least_r(admitted, copies);
        let readers = copies.saturating_sub(least_r) + 1;
        match turn.options.mutation {
            Some(Mutation::WriteBackFew) => readers,
            _ => readers.max(majority(copies)),
        }
    }

    /// Other nodes own things from now on than by the record of the version `before`: what is under way about them begins anew,
    /// and votes that were counted among others count no more.
    pub(crate) fn ring_changed(&mut self, before: u64, turn: &mut Turn) {
        let has_moved =
            |target: &Target, turn: &Turn| !turn.placement.is_known_at(before, target.partition);
        self.updates.place_anew(|admitted| {
            if has_moved(&admitted.target, turn) {
                Self::place_anew(admitted, turn);
            }
        });
        for id in self.operations.ids() {
            let target = self.operations.get(id).and_then(Operation::target);
            if target.is_none_or(|target| !has_moved(target, turn)) {
                continue;
            }
            match self.operations.remove(id) {
                Some(Operation::Write(write)) => self.write_anew(write, turn),
                Some(Operation::Read(mut read)) => {
                    let next = read.next.take();
                    let mut job = read.into_job();
                    Self::place_anew(&mut job.admitted, turn);
                    self.begin_read(job, turn);
                    self.read_ended(id, next, turn);
                }
                _ => unreachable!("only writes and reads have a target"),
            }
        }
    }

    fn owners(partition: Partition, policy: &Namespace, turn: &Turn) -> (Owners, OwnerSets) {
        let (mut owners, sets) = turn.placement.owners_for(partition, policy);
        if turn.options.mutation != Some(Mutation::NextOwnersIgnored) {
            return (owners, sets);
        }
        owners.truncate(usize::from(sets.in_force));
        (owners, OwnerSets { next: 0, ..sets })
    }

    /// Makes sure that a request is about the owners that there are now: it may have waited for something while the ring changed.
    pub(super) fn follow_ring(admitted: &mut Admitted, turn: &Turn) {
        if admitted.record != turn.placement.version() {
            Self::place_anew(admitted, turn);
        }
    }

    /// Finds out anew who the owners of an admitted request are.
    pub(super) fn place_anew(admitted: &mut Admitted, turn: &Turn) {
        let Some(policy) = turn.placement.policy(admitted.target.namespace) else { return };
        let (owners, sets) = Self::owners(admitted.target.partition, policy, turn);
        admitted.centres = turn.placement.centres(&owners, policy);
        admitted.usual = (policy.r, policy.w);
        debug_assert!(
            admitted.record <= turn.placement.version(),
            "owners are never those of before"
        );
        admitted.record = turn.placement.version();
        (admitted.owners, admitted.sets) = (owners, sets);
    }
}

/// The seen part of a context, if it fits the namespace's kind.
pub(crate) fn seen_by(
    context: Option<Context>,
) -> Result<moim_core::clock::VersionVector, Failure> {
    match context {
        None => Ok(moim_core::clock::VersionVector::new()),
        Some(Context::Siblings(vector)) => Ok(vector),
        Some(Context::Lww(_)) => Err(Failure::BadContext),
    }
}

fn check_pair(limit_bytes: u64, key: &[u8], value_bytes: u64) -> Result<(), Failure> {
    let pair_bytes = key.len() as u64 + value_bytes;
    if pair_bytes > limit_bytes {
        Err(Failure::TooLarge { pair_bytes, limit_bytes })
    } else {
        Ok(())
    }
}

/// Refuses levels that all copies together cannot reach, before anything is written.
fn check_levels(action: &Action, (r, w): (Level, Level), sets: OwnerSets) -> Result<(), Failure> {
    let copies = sets.in_force;
    let asked = match action {
        Action::Get | Action::Peek => [Some((Intent::Read, r)), None],
        Action::Put { .. } | Action::Delete { .. } => [None, Some((Intent::Write, w))],
        Action::Update(_) | Action::Run(_) | Action::Pipeline(_) => {
            [Some((Intent::Read, r)), Some((Intent::Write, w)).filter(|_| !action.is_read())]
        }
        Action::Idle
        | Action::Inspect
        | Action::Keys { .. }
        | Action::Count { .. }
        | Action::Heat => [None, None],
    };
    for (intent, level) in asked.into_iter().flatten() {
        let needed = level.resolve(copies);
        if needed > copies {
            return Err(Failure::Unavailable {
                intent,
                level,
                needed,
                got: 0,
                missing: Vec::new(),
            });
        }
    }
    Ok(())
}

fn check_size(limit_bytes: u64, request: &Request) -> Result<(), Failure> {
    let value_bytes = match &request.action {
        Action::Put { value, .. } => value.value().len() as u64,
        Action::Update(update) => update.bytes_at_least(),
        Action::Get
        | Action::Peek
        | Action::Idle
        | Action::Delete { .. }
        | Action::Run(_)
        | Action::Pipeline(_)
        | Action::Inspect
        | Action::Keys { .. }
        | Action::Count { .. }
        | Action::Heat => 0,
    };
    check_pair(limit_bytes, &request.key, value_bytes)
}
