//! Admits a client request: checks it against the limits, resolves its read and write levels, and
//! looks up the owners of its key. When the ring changes, this module also gives running requests
//! their new owners.

use moim_core::object::Context;
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Failure, Intent, NotReady, Queue, Request};
use moim_protocol::consistent::{Operation as ConsistentOperation, Watch};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::options::FAR_TIMEOUTS;
use moim_protocol::program::Program;
use moim_protocol::route::Voting;
use moim_protocol::target::Target;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;
use moim_state::node_state::voting::{levels_of, placing_of};
use moim_state::owners::{Centres, OwnerSets, Owners, Voters, majority};
use smallvec::SmallVec;

use super::voting;
use super::{Operation, Quorums};

/// The size of a write's value or commands.
fn sent_bytes(action: &Action) -> usize {
    match action {
        Action::Put { value, .. } => value.value().len(),
        Action::Update(update) => usize::try_from(update.bytes_at_least()).unwrap_or(usize::MAX),
        _ => action.programs().iter().map(|it| it.code.weight()).sum(),
    }
}

impl Quorums {
    /// Admits a request. `allowed_bytes` is the size limit of the node that the client asked, or 0 for this node's limit.
    /// `elsewhere` is the number of requests that the higher parts hold.
    pub fn admit(
        &mut self,
        request: &Request,
        allowed_bytes: u64,
        elsewhere: usize,
        state: &mut NodeState,
    ) -> Result<AdmittedRequest, Failure> {
        if self.load() - self.operations.grouped() + elsewhere >= state.options.operations_max {
            let limit = state.options.operations_max as u64;
            return Err(Failure::Overloaded { queue: Queue::Operations, limit });
        }
        let (namespace, key) = (request.namespace, &request.key);
        let target = match request.action {
            Action::Keys(ref range) => Some(Target::new(namespace, key, range.from.0)),
            Action::Count { from } => Some(Target::new(namespace, key, from)),
            Action::Objects { query, .. } => {
                Some(Target::new(namespace, key, query.partitions().0))
            }
            _ => state.target(namespace, key),
        };
        let policy = state.placement.policy(request.namespace).ok_or(Failure::NoSuchNamespace)?;
        // The limit of the node that the client asked applies, so the result does not depend on the coordinator.
        let pair_bytes_max = match allowed_bytes {
            // Only a restore gets here. Its values were accepted when they were written, perhaps under a higher limit.
            0 if state.awaits_restore(request) => PAIR_BYTES_MAX,
            0 => policy.pair_bytes_max(),
            forwarded => forwarded.min(PAIR_BYTES_MAX),
        };
        check_size(pair_bytes_max, request)?;
        let (r, w) = levels_of(request, policy);
        let (started_mono_ms, deadline_mono_ms) = time_span(request, (r, w), state)?;
        if !request.action.is_read() {
            if state.placement.is_switching(namespace) {
                return Err(Failure::NotReady(NotReady::Switching));
            }
            // The owners of a group do not wait for this node's disk.
            if !policy.is_consistent() {
                state.admit_write(deadline_mono_ms, || sent_bytes(&request.action))?;
            }
        }
        let unfounded = Failure::NotReady(NotReady::Stopping);
        let target = target.ok_or(unfounded)?;
        let placing = placing_of(request, policy, state);
        check_levels(&request.action, r, w, placing.replication.copies)?;
        let mut admitted = AdmittedRequest {
            record: state.placement.version(),
            centres: Centres::new(),
            voting: Voting::Merging,
            placing,
            usual: (policy.r, policy.w),
            pair_bytes_max,
            target,
            owners: Owners::new(),
            sets: OwnerSets::at_rest(0),
            conflict: policy.conflict,
            sloppy: policy.sloppy,
            r,
            w,
            deadline_mono_ms,
            has_default_timeout: request.timeout_ms.is_none(),
            started_mono_ms,
            admitted_wall_ms: state.now.wall_ms,
            begun: state.clock.last(),
            is_use: !matches!(request.action, Action::Peek),
            wants_elements: matches!(request.action, Action::Fetch),
            atomic: None,
            frees_room: false,
            counts_misses: true,
            is_fenced: false,
            rereads: 0,
            lock: moim_state::admitted::LockState::Unseen,
            pass: None,
        };
        voting::place(&mut admitted, policy, state);
        Ok(admitted)
    }

    /// How many replicas must hold a joined version before a read may return it, for each group of
    /// owners that the read has to hear from.
    ///
    /// The number must overlap with every later read at the namespace's default level. It must also
    /// be a majority, so that a coordinator that restamps the version meets a replica that has it.
    /// A read at a lower level needs no more, or it would fail whenever one owner is down.
    /// One replica suffices if the namespace's levels do not promise strong reads.
    pub(super) fn write_back(
        admitted: &AdmittedRequest,
        state: &NodeState,
    ) -> SmallVec<(Voters, u8), 1> {
        let groups = admitted.sets.voters_for(admitted.r, &admitted.centres);
        if !admitted.is_strong(groups[0].count()) {
            return SmallVec::from_iter([(admitted.sets.voters(), 1)]);
        }
        let lasting = |copies| Self::lasting(admitted.usual.0.resolve(copies), copies, state);
        groups
            .into_iter()
            .flat_map(Voters::each_set)
            .map(|set| (set, lasting(set.count())))
            .collect()
    }

    /// The further quotas of a read across regions, so that the steps of this region see its result.
    pub(super) fn local_write_back(
        admitted: &AdmittedRequest,
        state: &NodeState,
    ) -> SmallVec<(Voters, u8), 1> {
        if admitted.voting != Voting::Regional || admitted.placing.is_narrow {
            return SmallVec::new();
        }
        let local = admitted.sets.voters_for(Level::LocalQuorum, &admitted.centres)[0];
        if !local.is_reached(Level::Quorum, &admitted.owners, |it| state.can_ask(it)) {
            return SmallVec::new();
        }
        local.each_set().map(|set| (set, majority(set.count()))).collect()
    }

    /// The number of current owners that must hold a version before a read may have returned it.
    /// From then on, later reads must find the version too.
    ///
    /// If the namespace's levels do not promise strong reads, this is all owners, because a write
    /// at level ALL must not lose against an older write there.
    pub(super) fn shown(admitted: &AdmittedRequest, state: &NodeState) -> u8 {
        let in_force = admitted.sets.in_force;
        let shown = if admitted.is_strong(in_force) {
            Self::lasting(Self::least_read(admitted), in_force, state).max(majority(in_force))
        } else {
            in_force
        };
        debug_assert!((1..=in_force).contains(&shown), "the threshold is out of range");
        shown
    }

    /// The smallest number of replicas that a read of this key may ask.
    fn least_read(admitted: &AdmittedRequest) -> u8 {
        let copies = admitted.sets.in_force;
        admitted.usual.0.resolve(copies).min(admitted.r.resolve(copies))
    }

    /// How many of `copies` replicas must hold a version so that every later read of `r` replicas finds it.
    fn lasting(r: u8, copies: u8, state: &NodeState) -> u8 {
        let readers = copies.saturating_sub(r) + 1;
        if state.has_bug(Mutation::WriteBackFew) { readers } else { readers.max(majority(copies)) }
    }

    /// Reacts to a ring change since record version `before`. Operations on partitions whose owners
    /// changed start again, and their earlier votes are discarded.
    pub fn ring_changed(&mut self, before: u64, state: &mut NodeState) {
        let has_moved = |target: &Target, state: &NodeState| {
            !state.placement.is_known_at(before, target.partition)
        };
        for id in self.operations.ids() {
            let target = self.operations.get(id).and_then(Operation::target);
            if target.is_none_or(|target| !has_moved(target, state)) {
                continue;
            }
            match self.operations.remove(id) {
                Some(Operation::Write(write)) => self.write_anew(write, state),
                Some(Operation::Read(read)) => self.restart_read(id, read, state),
                _ => unreachable!("only writes and reads have a target"),
            }
        }
    }

    /// Updates the owners of a request if the ring has changed while the request was waiting.
    pub fn follow_ring(admitted: &mut AdmittedRequest, state: &NodeState) {
        if admitted.record != state.placement.version() {
            Self::place_anew(admitted, state);
        }
    }

    /// Looks up the owners of an admitted request again.
    pub fn place_anew(admitted: &mut AdmittedRequest, state: &NodeState) {
        let Some(policy) = state.placement.policy(admitted.target.namespace) else { return };
        admitted.placing.replication = state.placement.replication(policy);
        voting::place(admitted, policy, state);
        admitted.usual = (if admitted.is_fenced { admitted.usual.0 } else { policy.r }, policy.w);
        debug_assert!(
            admitted.record <= state.placement.version(),
            "the record version moved backwards"
        );
        admitted.record = state.placement.version();
    }
}

/// The version vector in the context of a `siblings` write. An `lww` context is rejected.
pub(crate) fn seen_by(
    context: Option<Context>,
) -> Result<moim_core::clock::VersionVector, Failure> {
    match context {
        None => Ok(moim_core::clock::VersionVector::new()),
        Some(Context::Siblings(vector)) => Ok(vector),
        Some(Context::Lww(_)) => Err(Failure::BadContext),
    }
}

/// Rejects a client's request if it adds data to a full namespace. Programs are checked when they run.
///
/// Replicas do not check the limit. A write that only some of them reject would fail and still leave a version behind.
#[inline]
pub fn check_limit(request: &Request, state: &mut NodeState) -> Result<(), Failure> {
    let adds_data = match &request.action {
        Action::Put { .. } | Action::Update(_) => true,
        Action::Consistent(it) => {
            matches!(**it, ConsistentOperation::WriteIf { value: Some(_), .. })
        }
        _ => false,
    };
    let fullness = if adds_data { state.fullness(request.namespace) } else { None };
    fullness.map_or(Ok(()), |it| Err(Failure::NamespaceFull(it)))
}

fn check_pair(limit_bytes: u64, key: &[u8], value_bytes: u64) -> Result<(), Failure> {
    let pair_bytes = key.len() as u64 + value_bytes;
    if pair_bytes > limit_bytes {
        Err(Failure::TooLarge { pair_bytes, limit_bytes })
    } else {
        Ok(())
    }
}

/// Rejects a level that needs more replicas than exist, before anything is written.
fn check_levels(action: &Action, r: Level, w: Level, copies: u8) -> Result<(), Failure> {
    let asked = match action {
        Action::Get | Action::Peek | Action::Fetch | Action::GetEach(..) => {
            [Some((Intent::Read, r)), None]
        }
        Action::Put { .. } | Action::Delete { .. } => [None, Some((Intent::Write, w))],
        Action::Update(_) | Action::Run(_) | Action::Pipeline(_) => {
            [Some((Intent::Read, r)), (!action.is_read()).then_some((Intent::Write, w))]
        }
        Action::Idle
        | Action::Inspect
        | Action::Keys(_)
        | Action::Count { .. }
        | Action::Objects { .. }
        | Action::Consistent(_)
        | Action::Moment(_)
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

/// Returns when a request arrived and when it times out. Fails if it has spent its time waiting for the turn.
fn time_span(
    request: &Request,
    (r, w): (Level, Level),
    state: &NodeState,
) -> Result<(u64, u64), Failure> {
    let started_mono_ms = state.now.mono_ms.saturating_sub(u64::from(state.queued_ms));
    let timeout_ms = request.timeout_ms.unwrap_or_else(|| {
        let extra = request.action.programs().iter().map(Program::extra_time_ms);
        let has_centres = state.placement.ring().is_some_and(|it| !it.centres().is_empty());
        let timeouts =
            if has_centres && !(r.is_local() && w.is_local()) { FAR_TIMEOUTS } else { 1 };
        extra.fold(state.options.request_timeout_ms.saturating_mul(timeouts), u32::saturating_add)
    });
    let timeout_ms = timeout_ms.min(state.options.request_timeout_max_ms);
    let wait_ms = request.action.watch().map_or(0, Watch::bounded_wait_ms);
    let deadline_mono_ms = started_mono_ms + u64::from(timeout_ms) + u64::from(wait_ms);
    if timeout_ms > 0 && deadline_mono_ms <= state.now.mono_ms {
        let limit = u64::from(timeout_ms);
        return Err(Failure::Overloaded { queue: Queue::TurnDelay, limit });
    }
    Ok((started_mono_ms, deadline_mono_ms))
}

fn check_size(limit_bytes: u64, request: &Request) -> Result<(), Failure> {
    let value_bytes = match &request.action {
        Action::Put { value, .. } => value.value().len() as u64,
        Action::Update(update) => update.bytes_at_least(),
        Action::Consistent(operation) => match &**operation {
            ConsistentOperation::WriteIf { value: Some((value, _)), .. } => {
                value.value().len() as u64
            }
            _ => 0,
        },
        Action::Get
        | Action::Peek
        | Action::Fetch
        | Action::GetEach(..)
        | Action::Idle
        | Action::Delete { .. }
        | Action::Run(_)
        | Action::Pipeline(_)
        | Action::Inspect
        | Action::Keys(_)
        | Action::Count { .. }
        | Action::Objects { .. }
        | Action::Moment(_)
        | Action::Heat => 0,
    };
    check_pair(limit_bytes, &request.key, value_bytes)
}
