//! A request in a slot's queue or step, with the results of its programs so far.

use std::collections::BTreeSet;
use std::sync::Arc;

use moim_commands::program::Access;
use moim_core::object::Collection;
use moim_protocol::api::{Action, Failure, Outcome, Request};
use moim_protocol::consensus::{Ballot, RequestKey};
use moim_protocol::program::Program;
use moim_protocol::pushes;
use moim_protocol::rule::FenceRule;
use moim_protocol::update::Update;
use moim_replication::quorums::{Job, Origin};
use moim_state::admitted::AdmittedRequest;
use moim_state::locks::LockRequest;
use moim_state::locks::parts::PartRequest;
use moim_state::node_state::NodeState;
use moim_state::wanted::Wanted;

use crate::runner;

/// Logging a reply of this many bytes on all owners takes about as long as another step.
const LARGE_READ_BYTES: u64 = 256 << 10;

/// Whether a program only reads, and publishes no messages.
fn is_repeatable(program: &Program) -> bool {
    program.access() == Access::Read && program.code.ticket.is_none() && !program.code.may_publish()
}

/// The work that a request asks the slot's owner to do.
#[derive(Debug)]
pub(crate) enum Task {
    Update(Update),
    Program(Box<Program>),
    /// A request of a wide step about a lock table, with the program that has carried it.
    Lock(Box<Program>, Arc<LockRequest>),
    /// The same for a request about a part.
    Part(Box<Program>, Arc<PartRequest>),
    /// A step may run only a prefix of these. The client's node then sends the rest again.
    Pipeline(Vec<Program>),
}

impl Task {
    pub(crate) fn of_program(program: Box<Program>) -> Self {
        if let Some(request) = LockRequest::of(&program) {
            Self::Lock(program, Arc::new(request))
        } else if let Some(request) = PartRequest::of(&program) {
            Self::Part(program, Arc::new(request))
        } else {
            Self::Program(program)
        }
    }

    pub(super) fn programs(&self) -> &[Program] {
        match self {
            Self::Update(_) => &[],
            Self::Program(program) | Self::Lock(program, _) | Self::Part(program, _) => {
                std::slice::from_ref(program)
            }
            Self::Pipeline(programs) => programs,
        }
    }
}

/// A request in a slot's queue or step.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(super) struct Waiter {
    pub(super) origin: Origin,
    pub(super) admitted: AdmittedRequest,
    /// Whether the request arrived when this node was already stopping.
    pub(super) is_late: bool,
    pub(super) task: Task,
    /// Whether the request had no group when it arrived.
    had_no_group: bool,
    /// The results of the request's programs that have run.
    pub(super) results: Vec<Outcome>,
    /// The large collections that the next program has asked for.
    pub(super) wanted: Wanted,
    pub(super) loads: WaiterLoads,
    /// Whether the request needs a step of its own, because the values of other requests have left it no room.
    pub(super) needs_all_memory: bool,
    /// Whether the request has let others run while it waited for keys that it had not declared.
    pub(super) has_yielded: bool,
}

impl Waiter {
    pub(super) fn new(
        origin: Origin,
        admitted: AdmittedRequest,
        task: Task,
        state: &NodeState,
    ) -> Self {
        let (wanted, loads) = (Wanted::default(), WaiterLoads::default());
        Self {
            origin,
            had_no_group: !admitted.is_fenced && !admitted.has_fenced_steps(),
            admitted,
            is_late: state.is_stopping(),
            task,
            results: Vec::new(),
            wanted,
            loads,
            needs_all_memory: false,
            has_yielded: false,
        }
    }

    pub(super) fn programs(&self) -> &[Program] {
        self.task.programs()
    }

    /// Whether a ring change has made the request's steps fenced while it waited for a merging one.
    pub(super) fn has_gained_group(&self) -> bool {
        self.had_no_group && !self.origin.is_deadline() && self.admitted.has_fenced_steps()
    }

    /// Whether this node's delivery counts the request already, because it waits for the answer.
    pub(super) fn is_own_attempt(&self, state: &NodeState) -> bool {
        matches!(&self.origin, Origin::Fenced(it) if it.id.origin.0 == state.own())
    }

    pub(super) fn is_lock_request(&self) -> bool {
        matches!(self.task, Task::Lock(..) | Task::Part(..))
    }

    /// Whether the request declares this key.
    pub(super) fn names(&self, key: &[u8]) -> bool {
        self.named_keys().any(|named| named == key)
    }

    pub(super) fn named_keys(&self) -> impl Iterator<Item = &[u8]> {
        let keys = self.task.programs().iter().flat_map(|program| &program.keys);
        std::iter::once(self.admitted.target.key()).chain(keys.map(|key| &key[..]))
    }

    pub(super) fn may_write(&self) -> bool {
        let writes = |program: &Program| program.access() != Access::Read;
        matches!(self.task, Task::Update(_)) || self.task.programs().iter().any(writes)
    }

    /// The failure for a request whose time ran out while it waited.
    pub(super) fn timeout(&self, state: &mut NodeState) -> Option<Failure> {
        if self.admitted.deadline_mono_ms > state.now.mono_ms {
            return None;
        }
        state.stats.expired += 1;
        let waited_ms = self.admitted.waited_ms(state.now.mono_ms);
        Some(Failure::Timeout { node: state.own(), waited_ms })
    }

    /// The number of a pipeline's results without its last reads. The router can send those reads again.
    pub(super) fn results_before_reads(&self) -> usize {
        let ran = self.programs().iter().take(self.results.len());
        self.results.len() - ran.rev().take_while(|it| is_repeatable(it)).count()
    }

    /// Whether a fenced pipeline should end here, because its next write would put a large reply of a read into the vote.
    fn would_log_large_read(&self) -> bool {
        let is_large = |it: &Outcome| runner::reply_bytes(it) >= LARGE_READ_BYTES;
        matches!(self.origin, Origin::Fenced(_))
            && !self.admitted.sets.is_single()
            && self.next_program().is_some_and(|it| !is_repeatable(it))
            && self.results[self.results_before_reads()..].iter().any(is_large)
            // The router would mistake the cut for one that serves blocked clients.
 && pushes::removals(self.programs().iter(), |_| true).is_empty()
    }

    /// Whether a retry could bring these written keys to the request's level.
    pub(super) fn may_complete<'a>(&self, mut written: impl Iterator<Item = &'a [u8]>) -> bool {
        if !matches!(&self.origin, Origin::Fenced(ticket) if ticket.is_completed_by_name) {
            return true;
        }
        let named: BTreeSet<_> = self.named_keys().collect();
        written.all(|key| named.contains(key))
    }

    /// The outcome that a retry of the request gets, once it has run.
    pub(super) fn kept_outcome(&self) -> Outcome {
        match self.task {
            Task::Pipeline(_) => {
                Outcome::Pipeline(self.results[..self.results_before_reads().max(1)].to_vec())
            }
            _ => self.results.last().cloned().expect("a request that has run has a result"),
        }
    }

    /// Takes the outcome for the request's origin.
    pub(super) fn take_outcome(&mut self) -> Outcome {
        if let Origin::Fenced(ticket) = &mut self.origin {
            ticket.has_run = true;
        }
        match self.task {
            Task::Pipeline(_) => Outcome::Pipeline(std::mem::take(&mut self.results)),
            _ => self.results.pop().expect("a request that has run has a result"),
        }
    }

    /// Turns the waiter back into a request that another node can run from the start.
    pub(super) fn into_request(self) -> (Job, Request) {
        let Self { origin, admitted, task, .. } = self;
        let action = match task {
            Task::Update(update) => Action::Update(update),
            Task::Program(program) | Task::Lock(program, _) | Task::Part(program, _) => {
                Action::Run(program)
            }
            Task::Pipeline(programs) => Action::Pipeline(programs),
        };
        let (namespace, key) = (admitted.target.namespace, admitted.target.shared_key());
        let (r, w) = (Some(admitted.r), Some(admitted.w));
        (Job { origin, admitted }, Request { namespace, key, action, r, w, timeout_ms: None })
    }

    /// The program to run next; `None` for an update.
    pub(super) fn next_program(&self) -> Option<&Program> {
        self.task.programs().get(self.results.len())
    }

    pub(super) fn has_more(&self) -> bool {
        runner::next_program(self.task.programs(), &self.results).is_some()
            && !self.would_log_large_read()
    }

    /// The ballot under which the request may run, if its step is fenced.
    pub(super) fn ballot(&self) -> Option<Ballot> {
        if let Origin::Fenced(ticket) = &self.origin { Some(ticket.ballot) } else { None }
    }

    /// Whether a ring change has replaced the request's group. A step would then not read all keys of its requests.
    pub(super) fn has_lost_group(&self, state: &NodeState) -> bool {
        matches!(&self.origin, Origin::Fenced(it) if it.ballot.record < state.placement.version()
            && it.group != state.placement.group_of(self.admitted.target.place(), it.group.voting()))
    }

    /// The id under which the entry keeps the request's reply. A request that has changed nothing
    /// needs that only if another attempt could still run it.
    pub(super) fn kept_id(&self, has_edits: bool, state: &NodeState) -> Option<RequestKey> {
        let Origin::Fenced(ticket) = &self.origin else { return None };
        let is_retry = ticket.is_retry && state.keeps(FenceRule::KeepRetries);
        (self.may_write() && ((has_edits && self.results_before_reads() > 0) || is_retry))
            .then_some(ticket.id)
    }
}

/// A request's state concerning large collections.
#[derive(Debug, Default)]
pub(super) struct WaiterLoads {
    pub(super) times_set_aside: u8,
    /// Whether the request has waited for the sync of a collection. It does so only once.
    pub(super) has_awaited_sync: bool,
    /// The collections that were loaded for the request. They stay in memory until it ends.
    pub(super) kept: Option<Arc<[Collection]>>,
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use moim_core::{NamespaceId, NodeId};
    use moim_protocol::scope::GroupId;
    use moim_replication::quorums::Quorums;
    use moim_state::fence_tasks::Ticket;

    use super::*;

    #[test]
    fn a_request_loses_its_group_only_if_a_later_record_has_another() {
        let mut state = NodeState::first_of_three();
        let (namespace, key) = (NamespaceId(0), Bytes::from_static(b"k"));
        let request =
            Request { namespace, key, action: Action::Get, r: None, w: None, timeout_ms: None };
        let admitted = Quorums::new(1).admit(&request, 0, 0, &mut state).unwrap();
        let has_lost = |group: GroupId, record: u64| {
            let ticket = Ticket {
                group,
                ballot: Ballot { record, ..Ballot::default() },
                id: RequestKey { origin: (NodeId(1), 1), number: 1 },
                is_retry: false,
                checks_expiry: false,
                may_pass_on: false,
                is_completed_by_name: false,
                overtime_ms: 0,
                has_run: false,
                is_patient: false,
                needs_more_time: false,
            };
            let (origin, task) = (Origin::Fenced(Box::new(ticket)), Task::Pipeline(Vec::new()));
            Waiter::new(origin, admitted.clone(), task, &state).has_lost_group(&state)
        };
        let (current, version) = (
            state.placement.group_of(admitted.target.place(), admitted.voting),
            state.placement.version(),
        );
        assert!(!has_lost(current, version));
        assert!(!has_lost(current, version - 1));
        assert!(has_lost(GroupId { scope: 7, ..current }, version - 1));
    }
}
