//! Starts the requests that cause keyspace notifications without being programs: puts, deletes, and the examination of keys
//! whose deadline rows are due. `quorums/notifying` explains probes.

use bytes::Bytes;
use moim_commands::OwnedArguments;
use moim_commands::events::{Class, Notifier};
use moim_commands::program::Code;
use moim_protocol::api::{Action, Request, RequestId};
use moim_protocol::keyspace;
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::program::Program;
use moim_protocol::pubsub::Publication;
use moim_protocol::route::Route;
use moim_protocol::target::Target;
use moim_replication::quorums::{Job, Notifying, Origin, messages_of};
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{CheckResult, NodeState};

use super::Delivery;
use crate::executor::Task;

/// The action that asks whether a key exists, in the queue of its slot.
fn probe_of(key: &[u8]) -> Action {
    Action::Run(Box::new(Program::of(Code::single(OwnedArguments::of(&[b"exists", key])), [])))
}

impl Delivery {
    /// Coordinates a request of this node's client.
    #[inline]
    pub fn coordinate_for_client(
        &mut self,
        id: RequestId,
        mut request: Request,
        state: &mut NodeState,
    ) {
        if matches!(request.action, Action::Put { .. } | Action::Delete { .. })
            && let Some(notifier) = state.notifier(request.namespace)
        {
            let is_delete = matches!(request.action, Action::Delete { .. });
            if notifier.classes.need_reads() || (is_delete && notifier.classes.has(Class::Generic))
            {
                return self.probe(id, request, Some(notifier), state);
            }
            let messages = messages_of(&request, Some((&notifier, true)), state);
            return self.write_and_announce(id, request, messages, state);
        }
        state.issue_tickets(&mut request);
        self.coordinate(Origin::Client(id), request, 0, state);
    }

    /// Coordinates a request that causes no events of its own. A value that it overwrites may still expire first.
    pub fn on_silent_request(&mut self, id: RequestId, request: Request, state: &mut NodeState) {
        let notifier = state.notifier(request.namespace);
        let announces_expiry = notifier.is_some_and(|it| it.classes.has(Class::Expired));
        if announces_expiry && matches!(request.action, Action::Put { .. }) {
            self.probe(id, request, None, state);
        } else {
            self.write_and_announce(id, request, Vec::new(), state);
        }
    }

    fn probe(
        &mut self,
        id: RequestId,
        write: Request,
        notifier: Option<Notifier>,
        state: &mut NodeState,
    ) {
        let probe = Request { key: write.key.clone(), action: probe_of(&write.key), ..write };
        let origin = Origin::Notifying(Box::new(Notifying::Probe(id, write, notifier)));
        self.coordinate(origin, probe, 0, state);
    }

    /// Starts a write. Its messages are published when it is acknowledged.
    pub(crate) fn write_and_announce(
        &mut self,
        id: RequestId,
        write: Request,
        messages: Vec<Publication>,
        state: &mut NodeState,
    ) {
        let origin = Origin::Notifying(Box::new(Notifying::Reply(id, messages)));
        self.coordinate(origin, write, 0, state);
    }

    /// Starts to examine the keys whose deadline rows are due.
    pub fn check_deadlines(&mut self, state: &mut NodeState) {
        for (row, target) in state.take_due_rows() {
            self.check_deadline(row, &target, state);
        }
    }

    fn check_deadline(&mut self, row: Bytes, target: &Target, state: &mut NodeState) {
        if state.has_bug(Mutation::ExpiryUnread) {
            state.announce_expiry(target, keyspace::split_deadline_row(&row).0);
        }
        let (namespace, key, action) =
            (target.namespace, target.shared_key(), probe_of(target.key()));
        let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
        // The key was accepted when it was written, whatever the size limit is now.
        let Ok(admitted) = self.admit(&request, PAIR_BYTES_MAX, state) else {
            return state.end_check(row, CheckResult::Failed);
        };
        let origin = Origin::Notifying(Box::new(Notifying::Deadline(row)));
        let job = Job { origin, admitted: AdmittedRequest { is_use: false, ..admitted } };
        if super::entry::route_in_slot(&job.origin, &request, &job.admitted, state) == Route::Group
        {
            self.begin_attempts(job, request, state);
        } else {
            self.examine_here(job, request.action, state);
        }
    }

    /// Examines a key whose deadline row is due in a merging step on this node.
    pub(super) fn examine_here(&mut self, job: Job, probe: Action, state: &mut NodeState) {
        if let Action::Run(program) = probe {
            self.queues.queue_update(job, Task::Program(program), &mut self.quorums, state);
        }
    }
}
