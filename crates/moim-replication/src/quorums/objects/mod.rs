//! Reads a namespace for a backup. For each key, a chunk has the last write that was acknowledged before the chunk began,
//! or a later one. Four rules ensure that:
//!
//! 1. The coordinator first asks the nodes that are not owners for their hints, and then asks all owners. In a sloppy
//!    namespace, an acknowledged write may be at no owner yet. In the other order, a hint that is delivered between the
//!    two rounds would be missed.
//! 2. All rounds belong to one operation, which holds back the low watermark. Otherwise a deletion could be forgotten
//!    after an older copy was read and before the deletion is read, and the deleted value would return.
//! 3. One owner sends objects and the others send digests. The coordinator fetches the copies that differ and joins them,
//!    including the deletions. It returns only the live values.
//! 4. Fewer than W of the machines that may hold a write may fail to answer. Otherwise the chunk fails. While a
//!    partition moves, that holds for its next owners too.
//!
//! A chunk repairs nothing. A *survey* asks the same two rounds for the roots of the Merkle trees. It finds the partitions
//! that are empty, or unchanged since an earlier backup.
//!
//! A query of a [cut](moim_protocol::cut) reads the members' pins instead. Only those members answer, and all of them must.
//! A write that is on one pin only would otherwise be in some chunks, and not in others.
//!
//! | file | contents |
//! |---|---|
//! | `chunk` | the rounds of a chunk, and joining the copies of a key |
//! | `cut` | choosing the owners whose pins a chunk reads |
//! | `survey` | the rounds of a survey |
//! | `silence` | counting the machines that did not answer |

mod chunk;
mod cut;
mod silence;
mod survey;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::Collection;
use moim_protocol::api::{Intent, Outcome, ReplicaError};
use moim_protocol::cut::CutMessage;
use moim_protocol::message::{Message, OpId, OverviewMessage};
use moim_protocol::mutations::Mutation;
use moim_protocol::objects::{Answer, Objects, Part, Query, Question};
use moim_protocol::target::Target;
use moim_state::admitted::unavailable;
use moim_state::node_state::{NodeState, Task, Timer};

use self::chunk::ChunkRead;
use self::cut::CutRead;
use self::silence::Silence;
use self::survey::SurveyRead;
use super::{Job, Operation, Quorums};

/// How often a chunk starts again because a large collection was replaced before its elements were read.
const RESTARTS_MAX: u8 = 8;

/// A chunk or a survey in progress. Each round has its own operation id, so a late answer to an earlier round is ignored.
#[derive(Debug)]
pub(crate) struct ObjectsOp {
    job: Job,
    query: Query,
    cut: Option<CutRead>,
    reading: Reading,
    silence: Silence,
    /// The nodes that have not answered the current round yet.
    pending: Vec<NodeId>,
    /// When the current round began, on the monotonic clock.
    asked_mono_ms: u64,
    restarts: u8,
    holds_watermark: bool,
}

#[derive(Debug)]
enum Reading {
    Chunk(Box<ChunkRead>),
    Survey(SurveyRead),
    /// The question to the holder until it is sent, and then its answer.
    Elements(Option<(NodeId, Part)>, Option<Objects>),
}

/// The next action after a round has ended.
enum NextAction {
    /// Ask these nodes.
    Ask(Vec<(NodeId, Part)>),
    /// Get the elements of this stub, which this node has returned.
    Fetch(NodeId, Box<(Target, Collection)>),
    Finish(Outcome),
}

impl ObjectsOp {
    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.pending.contains(&node)
    }

    /// The time at which the operation holds the low watermark.
    pub(super) fn begun(&self) -> Option<Hlc> {
        self.holds_watermark.then_some(self.job.admitted.begun)
    }

    fn step(&mut self, state: &NodeState) -> NextAction {
        let (admitted, (first, last)) = (&self.job.admitted, self.query.partitions());
        let mut partitions = state.partitions_in_force().all().skip(first.get().into());
        let record = self.cut.as_ref().map_or(admitted.record, |cut| cut.record);
        let has_moved = |at| at <= last && !state.placement.is_known_at(record, at);
        if state.halted.is_some() || partitions.any(has_moved) {
            let why =
                if self.cut.is_some() { ReplicaError::Forgotten } else { ReplicaError::NotReady };
            return NextAction::Finish(self.failure(vec![(state.own(), why)]));
        }
        if let Some(failed) = self.cut.as_ref().and_then(|cut| cut.failed(&self.silence, state)) {
            return NextAction::Finish(self.failure(failed));
        }
        match &mut self.reading {
            Reading::Chunk(chunk) => chunk.step(admitted, &self.silence, state),
            Reading::Survey(survey) => survey.step(admitted, &self.silence, state),
            Reading::Elements(question, answer) => match (question.take(), answer.take()) {
                (Some(question), _) => NextAction::Ask(vec![question]),
                (_, Some(part)) => NextAction::Finish(Outcome::Objects(Box::new(part))),
                _ => NextAction::Finish(self.failure(vec![(state.own(), ReplicaError::Forgotten)])),
            },
        }
    }

    /// The outcome if these nodes keep the operation from ending.
    fn failure(&self, missing: Vec<(NodeId, ReplicaError)>) -> Outcome {
        let copies = self.job.admitted.sets.in_force;
        let got = copies.saturating_sub(u8::try_from(missing.len()).unwrap_or(u8::MAX));
        unavailable(Intent::Read, self.job.admitted.w, (copies, got), missing.into_iter())
    }
}

impl Quorums {
    pub fn begin_objects(
        &mut self,
        job: Job,
        (query, cut): (Query, Option<u64>),
        allow_incomplete: bool,
        state: &mut NodeState,
    ) {
        let mut silence = Silence::new(&job.admitted, allow_incomplete, state);
        let cut = match cut.map(|id| CutRead::begin(id, &job.admitted, &mut silence, state)) {
            Some(None) => {
                let missing = std::iter::once((state.own(), ReplicaError::Forgotten));
                let outcome = unavailable(Intent::Read, job.admitted.w, (1, 0), missing);
                return self.finish(job.origin, outcome, state);
            }
            cut => cut.flatten(),
        };
        let reading = match query {
            Query::Chunk { from_hash, limit, .. } => {
                Reading::Chunk(Box::new(ChunkRead::new(from_hash, limit, cut, state)))
            }
            Query::Survey { first, last } => Reading::Survey(SurveyRead::new(first..=last)),
            Query::Elements { holder, from, .. } => {
                let part = Part::Elements(job.admitted.target.shared_key(), from);
                Reading::Elements(Some((holder, part)), None)
            }
            Query::Cut { .. } | Query::Keep(_) => unreachable!("the node takes and keeps cuts"),
        };
        let op = ObjectsOp {
            silence,
            cut,
            job,
            query,
            reading,
            pending: Vec::new(),
            asked_mono_ms: state.now.mono_ms,
            restarts: 0,
            holds_watermark: !state.has_bug(Mutation::BackupHoldsNoWatermark),
        };
        self.advance_objects(Box::new(op), state);
    }

    /// Starts the next round, or ends the operation.
    fn advance_objects(&mut self, mut op: Box<ObjectsOp>, state: &mut NodeState) {
        let deadline = op.job.admitted.deadline_mono_ms;
        loop {
            let mut questions = match op.step(state) {
                NextAction::Ask(questions) => questions,
                NextAction::Fetch(holder, wanted) => {
                    let id = self.register(deadline, Operation::Objects(op), state);
                    let wanted = Box::new((wanted.0, wanted.1, deadline));
                    return state.tasks.push_back(Task::Fetch(id, holder, wanted));
                }
                NextAction::Finish(outcome) => return self.finish(op.job.origin, outcome, state),
            };
            for (node, _) in questions.iter().filter(|(node, _)| !state.can_ask(*node)) {
                op.silence.add(*node, state.why_not(*node));
            }
            questions.retain(|(node, _)| !op.silence.has(*node));
            if questions.is_empty() {
                continue;
            }
            op.pending = questions.iter().map(|(node, _)| *node).collect();
            op.asked_mono_ms = state.now.mono_ms;
            let (cut, (first, last)) = (op.cut, op.query.partitions());
            let namespace = cut.map_or(op.job.admitted.target.namespace, |cut| cut.namespace);
            let id = self.register(deadline, Operation::Objects(op), state);
            let budget_ms = state.budget_ms(deadline);
            for (node, part) in questions {
                let question = Question { namespace, first, last, part, budget_ms };
                let message = match cut {
                    Some(cut) => Message::Cut(cut.id, Box::new(CutMessage::Ask(id, question))),
                    None => Message::Overview(OverviewMessage::Objects {
                        op: id,
                        question: question.into(),
                    }),
                };
                state.send_plain(node, message);
            }
            return watch_late(id, state);
        }
    }

    pub fn on_objects_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: Result<Answer, ReplicaError>,
        state: &mut NodeState,
    ) {
        let Some(Operation::Objects(op)) = self.operations.get_mut(id) else { return };
        let Some(at) = op.pending.iter().position(|node| *node == from) else { return };
        op.pending.remove(at);
        let taken = result.and_then(|answer| match (&mut op.reading, answer) {
            (Reading::Chunk(chunk), Answer::Listing(listing)) => {
                chunk.add_listing(from, listing, op.job.admitted.target.key(), state)
            }
            (Reading::Survey(survey), Answer::Partitions(partitions)) => {
                survey.add(from, partitions);
                Ok(())
            }
            (Reading::Chunk(chunk), Answer::Partitions(partitions)) => {
                chunk.roots.push((from, partitions.first().map(|it| it.1)));
                Ok(())
            }
            (Reading::Elements(_, answer), Answer::Elements(part, next)) => {
                *answer = Some(Objects::Elements(part, next));
                Ok(())
            }
            _ => Err(ReplicaError::Unsupported),
        });
        if let Err(why) = taken {
            op.silence.add(from, why);
        }
        if op.pending.is_empty()
            && let Some(Operation::Objects(op)) = self.operations.remove(id)
        {
            self.advance_objects(op, state);
        }
    }

    /// Stops waiting for slow nodes if the operation can do without them.
    pub(super) fn on_objects_late(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Objects(op)) = self.operations.get(id) else { return };
        let admitted = &op.job.admitted;
        let waited_ms = state.now.mono_ms - op.asked_mono_ms;
        let has_waited_long = 4 * waited_ms >= admitted.deadline_mono_ms - admitted.started_mono_ms;
        let is_chunk = matches!(op.reading, Reading::Chunk(_));
        let owners = is_chunk.then(|| &admitted.owners[..usize::from(admitted.sets.in_force)]);
        let gives_up = match op.cut {
            Some(_) => op.pending.iter().all(|&node| !state.can_ask(node)),
            None => op.silence.may_give_up(&op.pending, owners, has_waited_long, state),
        };
        if !gives_up {
            return watch_late(id, state);
        }
        let why = ReplicaError::NoAnswer(u32::try_from(waited_ms).unwrap_or(u32::MAX));
        for node in op.pending.clone() {
            self.on_objects_reply(node, id, Err(why.clone()), state);
        }
    }

    /// Continues a chunk with the elements of a large collection.
    pub(super) fn on_objects_fetched(
        &mut self,
        id: OpId,
        holder: NodeId,
        result: Result<Collection, ReplicaError>,
        state: &mut NodeState,
    ) {
        let Some(Operation::Objects(mut op)) = self.operations.remove(id) else { return };
        let Reading::Chunk(chunk) = &mut op.reading else {
            unreachable!("only a chunk fetches elements")
        };
        match result {
            Ok(whole) => chunk.add_elements(holder, whole),
            Err(why) if op.restarts >= RESTARTS_MAX => {
                let outcome = op.failure(vec![(holder, why)]);
                return self.finish(op.job.origin, outcome, state);
            }
            // The copy has been replaced or handed over, or its holder has failed. Other nodes may have received it
            // after they were asked, so all rounds are repeated.
            Err(why) => {
                chunk.restart(state);
                op.restarts += 1;
                if why != ReplicaError::CatchUp {
                    op.silence.add(holder, why);
                }
            }
        }
        self.advance_objects(op, state);
    }

    pub(super) fn objects_deadline(&mut self, op: ObjectsOp, state: &mut NodeState) {
        let late = ReplicaError::NoAnswer(op.job.admitted.waited_ms(state.now.mono_ms));
        let outcome = op.failure(match &op.pending[..] {
            [] => vec![(state.own(), ReplicaError::CatchUp)],
            pending => pending.iter().map(|node| (*node, late.clone())).collect(),
        });
        self.finish(op.job.origin, outcome, state);
    }
}

/// Sets the timer after which the nodes that have not answered a round count as slow.
fn watch_late(id: OpId, state: &mut NodeState) {
    let at = state.now.mono_ms + u64::from(state.options.request_timeout_ms);
    state.timers.set(at, Timer::OwnersLate(id));
}

/// All members of the cluster.
fn members(state: &NodeState) -> impl Iterator<Item = NodeId> {
    let record = state.placement.record().into_iter();
    record.flat_map(|record| &record.members).map(|info| info.member.node)
}
