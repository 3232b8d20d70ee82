//! The receivers of outcomes.
//!
//! [`Quorums`] never calls the parts above it. It queues an event for a step or a wide step, and that part takes the event
//! later in the turn.

mod step;
mod wide;

use moim_core::NodeId;
use moim_protocol::route::Reason;

pub use self::step::{Lane, QueueId, StepEvent, StepKeyId};
pub use self::wide::{KeyRead, LockedRead, LockedWrite, WideCall, WideEvent, WideReceiver};
use moim_protocol::api::{Effect, Failure, Found, Outcome, Request, RequestId};
use moim_protocol::message::{Message, OpId};
use moim_protocol::rule::WideRule;
use moim_protocol::stored::StoredObject;
use moim_state::admitted::AdmittedRequest;
use moim_state::fence_tasks::{FenceTask, RecoveryRef, Ticket};
use moim_state::node_state::{NodeState, Task};

use super::Quorums;
use super::notifying::Notifying;
use super::sharing::Reader;

/// The receiver of an operation's outcome.
#[derive(Debug)]
pub enum Origin {
    /// A client of this node.
    Client(RequestId),
    /// A node that forwarded its client's request.
    Forwarded(NodeId, OpId),
    /// This node's `fence`, which leads the request's group.
    Fenced(Box<Ticket>),
    /// This node's `fence`, which recovers from a restart or a dropped vote.
    Recovery(RecoveryRef),
    /// A request that reads its keys in other regions, beside its step.
    RemoteRead(OpId),
    /// A step of a queue.
    Step(StepKeyId),
    /// A deletion that first has to read the versions that it deletes.
    DeleteOfRead(Box<Job>),
    /// Several reads that share one quorum read.
    Readers(Vec<Reader>),
    /// A request that is handled in a special way for the sake of keyspace notifications.
    Notifying(Box<Notifying>),
    /// A wide step, or a request that waits for one.
    Wide(Box<WideReceiver>),
    /// No receiver. Used for read repair.
    Nobody,
}

impl Origin {
    /// Whether the request is the one that a client of this node has sent.
    #[inline]
    pub fn is_of_client(&self) -> bool {
        matches!(self, Self::Client(_)) || matches!(self, Self::Notifying(it) if it.is_of_client())
    }

    /// Whether the outcome goes directly to clients, rather than to a write that depends on it.
    pub(crate) fn is_asked(&self) -> bool {
        matches!(self, Self::Client(_) | Self::Forwarded(..) | Self::Readers(_))
    }

    /// The request of this node's client that gets the outcome.
    pub fn client(&self) -> Option<RequestId> {
        match self {
            Self::Client(id) => Some(*id),
            Self::Notifying(notifying) => notifying.client(),
            _ => None,
        }
    }

    /// Whether the request examines a key whose deadline row is due.
    pub fn is_deadline(&self) -> bool {
        matches!(self, Self::Notifying(it) if matches!(**it, Notifying::Deadline(_)))
            || matches!(self, Self::Fenced(ticket) if ticket.checks_expiry)
    }

    fn is_plain(&self) -> bool {
        self.is_asked() || self.is_of_client()
    }

    /// Whether the origin's read must wait if its key is locked.
    pub(crate) fn waits_for_locks(&self, rule: WideRule, state: &NodeState) -> bool {
        self.is_plain() && state.keeps(rule)
    }
}

/// An admitted request and the receiver of its outcome.
#[derive(Debug)]
pub struct Job {
    pub origin: Origin,
    pub admitted: AdmittedRequest,
}

/// A request that a higher part must continue.
#[derive(Debug)]
pub enum Referral {
    /// A client's put or delete whose probe has ended, with the messages to publish once it is acknowledged.
    Probed(RequestId, Request, Vec<moim_protocol::pubsub::Publication>),
    /// A request whose slot has moved to other nodes while its step was reading.
    Moved(Job, Request),
    /// A request that needs a wide step, with the reason if its group has refused it.
    Wide(Job, Request, Option<Reason>),
    /// A plain read that must wait until its key is unlocked.
    LockedRead(Job),
    /// The end of a read for [`Origin::RemoteRead`], with its failure.
    RemoteRead(OpId, Option<Failure>),
}

impl Quorums {
    /// Delivers an outcome to its origin.
    pub fn finish(&mut self, origin: Origin, outcome: Outcome, state: &mut NodeState) {
        if let Origin::Readers(readers) = origin {
            return self.finish_readers(readers, &outcome, state);
        }
        match &outcome {
            // The client's node counts the failure.
            _ if matches!(
                origin,
                Origin::Fenced(_) | Origin::Recovery(_) | Origin::Wide(_) | Origin::RemoteRead(_)
            ) => {}
            Outcome::Failed(Failure::Unavailable { .. }) => state.stats.unavailable += 1,
            Outcome::Failed(
                Failure::Timeout { .. } | Failure::Outranked { .. } | Failure::Undecided { .. },
            ) => {
                state.stats.timeouts += 1;
            }
            Outcome::Failed(Failure::NoQuorum { .. }) => state.stats.no_quorum += 1,
            Outcome::Failed(Failure::Overloaded { .. }) => state.stats.overloaded += 1,
            _ => {}
        }
        if origin.is_of_client() {
            state.limits.count_rejections(&outcome);
        }
        match origin {
            Origin::Client(id) => {
                let mut outcome = outcome;
                state.publish_for_client(&mut outcome);
                state.effects.push(Effect::Reply(id, outcome));
            }
            Origin::Forwarded(node, op) => {
                state.send_plain(node, Message::ForwardReply { op, outcome });
            }
            Origin::Fenced(ticket) => state.queue_fence(FenceTask::Ended(*ticket, outcome)),
            Origin::Recovery(recovery) => {
                let is_done = !matches!(outcome, Outcome::Failed(_));
                state.queue_fence(FenceTask::Recovered(recovery, is_done));
            }
            Origin::Step(key_id) => self.note_step(key_id, StepEvent::Ended(outcome)),
            Origin::RemoteRead(op) => {
                let failure = if let Outcome::Failed(it) = outcome { Some(it) } else { None };
                self.refer(Referral::RemoteRead(op, failure), state);
            }
            Origin::DeleteOfRead(job) => self.finish(job.origin, outcome, state),
            Origin::Notifying(notifying) => self.finish_notifying(*notifying, outcome, state),
            Origin::Wide(receiver) => self.note_wide(*receiver, WideEvent::Ended(outcome)),
            Origin::Readers(_) | Origin::Nobody => {}
        }
    }

    /// Delivers the result of a read. Origins that continue with a write get the whole object.
    ///
    /// A client sees the key as it was at `wall_ms`, when its request began. A step may have extended a deadline that has passed since.
    pub fn finish_read(
        &mut self,
        (origin, wall_ms): (Origin, u64),
        object: Option<&StoredObject>,
        from_disk: bool,
        state: &mut NodeState,
    ) {
        match origin {
            Origin::Step(key_id) => {
                self.note_step(key_id, StepEvent::Read(object.cloned(), key_id.complete));
            }
            Origin::DeleteOfRead(job) => self.delete_what_was_read(*job, object, state),
            Origin::Wide(receiver) => self.note_wide(*receiver, WideEvent::Read(object.cloned())),
            Origin::Readers(readers) => {
                self.sharing.answered(readers.len());
                for reader in readers {
                    self.finish_read(
                        (reader.origin, reader.admitted_wall_ms),
                        object,
                        from_disk,
                        state,
                    );
                }
            }
            origin => {
                let has_deadlines = object.is_some_and(|it| {
                    moim_state::node_state::field_deadline_ms(&it.header).is_some()
                });
                let begun_ms = if has_deadlines { wall_ms } else { 0 };
                let found = Found { from_disk, begun_ms, ..state.store.found(object, wall_ms) };
                self.finish(origin, Outcome::Found(found), state);
            }
        }
    }

    /// Reports the latency of a finished request to the rate limiter for background work. Read
    /// repairs are not reported, because no client waits for them.
    pub(crate) fn observe_latency(origin: &Origin, started_mono_ms: u64, state: &mut NodeState) {
        let mut observe = |started_mono_ms| {
            let latency_ms = state.now.mono_ms.saturating_sub(started_mono_ms);
            state.rate_limiter.observe(state.now.mono_ms, latency_ms);
        };
        match origin {
            Origin::Nobody | Origin::Recovery(_) => {}
            Origin::Readers(readers) => {
                for reader in readers {
                    observe(reader.started_mono_ms);
                }
            }
            _ => observe(started_mono_ms),
        }
    }

    /// Passes a request to a higher part. That part continues it before the turn's next input.
    pub fn refer(&mut self, referral: Referral, state: &mut NodeState) {
        self.referrals.push_back(referral);
        state.tasks.push_back(Task::Referral);
    }

    /// Returns the request of the oldest [`Task::Referral`].
    pub fn take_referral(&mut self) -> Option<Referral> {
        self.referrals.pop_front()
    }
}
