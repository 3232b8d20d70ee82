//! Runs the steps of an exchange: starts those that the window admits, and passes each answer to
//! its task.

use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_protocol::api::ReplicaError;
use moim_protocol::exchange::{Answer, ExchangeQuestion, Terms};
use moim_protocol::message::{Message, OpId};
use moim_protocol::rule::EvictionRule;
use moim_state::node_state::{NOTHING, NodeState, Timer};
use moim_state::rate_limiter::Grant;

use super::entries::Chunk;
use super::exchange::{Exchange, Step, Task};
use super::objects::ObjectTransfer;
use super::reached::Reached;
use super::reads::Reads;
use super::{AntiEntropy, Question, TaskId};

/// The most running tasks of one exchange, and the most partitions that it repairs at once.
const TASKS_MAX: usize = 256;

/// One exchange, with the state that its steps use.
pub(super) struct Asking<'a> {
    pub(super) peer: NodeId,
    pub(super) exchange: &'a mut Exchange,
    pub(super) reads: &'a mut Reads,
    pub(super) reached: &'a mut Reached,
    pub(super) state: &'a mut NodeState,
    questions: &'a mut SlabMap<OpId, Question>,
}

impl AntiEntropy {
    /// Applies an event to the exchange with a peer. Then starts further steps, or ends the
    /// exchange if none is left.
    pub(super) fn advance(
        &mut self,
        peer: NodeId,
        state: &mut NodeState,
        event: impl FnOnce(&mut Asking<'_>),
    ) {
        let horizon_ms = self.horizon_ms(peer, state);
        let Self { exchanges, reads, reached, questions, .. } = self;
        let Some(exchange) = exchanges.get_mut(peer) else { return };
        // A result is recorded with this horizon, so it must cover those of all earlier questions.
        exchange.terms.horizon_ms = exchange.terms.horizon_ms.max(horizon_ms);
        let mut asking = Asking { peer, exchange, reads, reached, state, questions };
        event(&mut asking);
        asking.send_objects();
        asking.start_tasks();
        if exchange.tasks.is_empty() && exchange.queued.is_empty() {
            let why = exchange.failure.as_ref().map(|failure| failure.why.clone());
            self.end_exchange(peer, why.as_deref(), state);
        }
        self.start_reads(state);
    }

    /// Like [`Self::advance`], but ignores the event if its task has ended.
    pub(super) fn advance_task(
        &mut self,
        task: TaskId,
        state: &mut NodeState,
        event: impl FnOnce(&mut Asking<'_>),
    ) {
        if self.exchanges.runs(task) {
            self.advance(task.peer, state, event);
        }
    }

    /// Continues an exchange after a pause.
    pub fn on_chunk_due(&mut self, peer: NodeId, exchange: u64, state: &mut NodeState) {
        if self.exchanges.get_mut(peer).is_some_and(|running| running.id == exchange) {
            self.advance(peer, state, |_| {});
        }
    }

    /// Handles an answer from the peer, or from the local replica if an object was sent there.
    pub fn on_exchange_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: Result<Answer, ReplicaError>,
        state: &mut NodeState,
    ) {
        let Some(question) = self.take_question(from, id, state) else { return };
        if let Ok(Answer::Passed(passed_ms)) = result {
            self.exchanges.peer_has_passed(question.task.peer, passed_ms);
        }
        self.advance_task(question.task, state, |asking| asking.on_reply(from, question, result));
    }
}

impl Asking<'_> {
    pub(super) fn id_of(&self, number: u64) -> TaskId {
        TaskId { peer: self.peer, exchange: self.exchange.id, number }
    }

    /// Returns the next step that does not follow from an earlier one.
    fn next_step(&mut self) -> Option<Step> {
        let exchange = &mut *self.exchange;
        let begun = exchange.partitions.len() + exchange.rechecked_now();
        // The stages before the repair of partitions must not overlap.
        let is_preparing = begun == 0 && !exchange.tasks.is_empty();
        if is_preparing || exchange.failure.is_some() || begun >= TASKS_MAX {
            return None;
        }
        let is_compared = exchange.tasks.is_empty() && exchange.frontier.is_empty();
        if exchange.needs_eviction_times
            && (self.state.keeps(EvictionRule::InheritFirst) || is_compared)
        {
            exchange.needs_eviction_times = false;
            return Some(Step::EvictionTimes);
        }
        exchange.frontier.next_step(exchange.window.link.limit_bytes())
    }

    fn start_tasks(&mut self) {
        let mono_ms = self.state.now.mono_ms;
        while self.exchange.tasks.len() < TASKS_MAX {
            if self.exchange.queued.is_empty()
                && let Some(step) = self.next_step()
            {
                self.exchange.queue(step);
            }
            let exchange = &mut *self.exchange;
            let Some((step, _)) = exchange.queued.front() else { return };
            let bytes = exchange.expected_bytes(step);
            if mono_ms < exchange.paused_mono_ms || !exchange.window.link.admits(bytes) {
                return;
            }
            if step.is_paced()
                && let Grant::Wait(wait_ms) =
                    self.state.rate_limiter.check(mono_ms, exchange.share())
            {
                return self.pause(wait_ms.into());
            }
            let Some((step, retries)) = exchange.queued.pop_front() else { return };
            self.start(step, retries, bytes);
        }
    }

    /// Starts no further task for this long.
    pub(super) fn pause(&mut self, wait_ms: u64) {
        let until_ms = self.state.now.mono_ms + wait_ms;
        if until_ms > self.exchange.paused_mono_ms {
            self.exchange.paused_mono_ms = until_ms;
            self.state.timers.set(until_ms, Timer::ExchangeChunk(self.peer, self.exchange.id));
        }
    }

    fn start(&mut self, step: Step, retries: u8, bytes: u64) {
        self.exchange.last_task += 1;
        let task = self.exchange.last_task;
        let is_reading = matches!(step, Step::Range(_) | Step::Push(_));
        let running = Task {
            step: step.clone(),
            retries,
            reservation: self.exchange.window.reserve(bytes, self.state.now.mono_ms),
            reading_since: is_reading.then(|| self.state.clock.last()),
            chunk: Chunk::default(),
            objects: 0,
        };
        self.exchange.tasks.insert(task, running);
        match step {
            Step::Begin => self.ask(task, ExchangeQuestion::Begin),
            Step::Size => self.ask(task, ExchangeQuestion::Size),
            Step::Probe => self.ask_spans(task, &[(self.exchange.span.0, self.exchange.span.0)]),
            Step::Bulk(from) => self.ask_bulk(task, from, bytes),
            Step::EvictionTimes => self.ask_eviction_times(task),
            Step::Spans(spans) | Step::Recheck(spans) => self.ask_spans(task, &spans),
            Step::Slices(partition, namespace) => self.ask_slices(task, partition, namespace),
            Step::Leaves(place, groups) => self.ask_leaves(task, place, &groups),
            Step::Range(range) => self.read_range(task, &range),
            Step::Push(push) => self.read_push(task, push),
            Step::Done(partition) => self.ask(task, ExchangeQuestion::Done(partition)),
        }
    }

    /// Ends a task that has done its work, and queues the steps that follow from it.
    pub(super) fn finish(&mut self, number: u64) {
        let Some(Task { step, reservation, chunk, .. }) = self.exchange.tasks.remove(&number)
        else {
            return;
        };
        let rate = self.state.rate_limiter.rate_of(self.state.now.mono_ms, self.exchange.share());
        self.exchange.window.finish(reservation, rate, self.state.now.mono_ms);
        let paid_bytes = if step.is_paced() { self.pay() } else { 0 };
        let partition = step.partition();
        let is_new = match step {
            Step::Bulk(_) => self.end_bulk_chunk(),
            Step::Range(range) => self.end_chunk(range, &chunk, reservation.used_bytes),
            Step::Push(push) => push.is_new,
            Step::Done(partition) => {
                self.exchange.partitions.remove(&partition);
                return self.found_equal(partition);
            }
            _ => false,
        };
        if is_new {
            self.exchange.view.new_bytes += paid_bytes;
        }
        if let Some(partition) = partition {
            self.end_step_of(partition);
        }
    }

    /// Charges the rate limiter for the messages since the last payment. Returns their bytes.
    pub(super) fn pay(&mut self) -> u64 {
        let bytes = self.exchange.view.bytes - self.exchange.paid_bytes;
        self.exchange.paid_bytes += bytes;
        self.state.rate_limiter.charge(self.state.now.mono_ms, self.exchange.share(), bytes);
        bytes
    }

    /// Sends a question to the peer, with the terms of the exchange.
    pub(super) fn ask(&mut self, task: u64, ask: ExchangeQuestion) {
        self.send(task, self.exchange.terms, ask, None);
    }

    /// Sends a question and starts its timeout. A question that reveals this node's data is held
    /// back until that data is durable.
    pub(super) fn send(
        &mut self,
        number: u64,
        terms: Terms,
        ask: ExchangeQuestion,
        transfer: Option<ObjectTransfer>,
    ) {
        let id = self.id_of(number);
        let Some(task) = self.exchange.tasks.get_mut(&number) else { return };
        let state = &mut *self.state;
        let is_here = transfer.as_ref().is_some_and(|transfer| transfer.is_here);
        let is_private = is_here || matches!(task.step, Step::Begin | Step::Size | Step::Bulk(_));
        let reveals = if is_private { NOTHING } else { state.store.last_batch() };
        if !is_here {
            task.reservation.used_bytes += ask.bytes();
            self.exchange.view.bytes += ask.bytes();
        }
        let question = Question {
            task: id,
            begun: if transfer.is_some() { task.reading_since } else { None },
            sent_mono_ms: state.now.mono_ms,
            kind: ask.step(),
            transfer,
        };
        let op = state.next_op();
        let replaced = self.questions.insert(op, question);
        assert!(replaced.is_none(), "an operation id was used twice");
        let deadline_mono_ms = state.now.mono_ms + u64::from(state.options.exchange_answer_ms);
        state.timers.set(deadline_mono_ms, Timer::Question(op));
        let to = if is_here { state.own() } else { self.peer };
        state.send(to, reveals, Message::Exchange { op, terms, ask: Box::new(ask) });
    }

    fn on_reply(&mut self, from: NodeId, question: Question, result: Result<Answer, ReplicaError>) {
        let number = question.task.number;
        let Some(task) = self.exchange.tasks.get_mut(&number) else { return };
        let waited_ms = self.state.now.mono_ms - question.sent_mono_ms;
        task.reservation.slowest_ms = task.reservation.slowest_ms.max(waited_ms);
        if let Ok(answer) = &result
            && from == self.peer
        {
            task.reservation.used_bytes += answer.bytes();
            self.exchange.view.bytes += answer.bytes();
            self.exchange.window.link.note_round_trip(waited_ms);
        }
        match (result, question.transfer) {
            (Err(why), Some(transfer)) if self.goes_on_without(&transfer, &why) => {
                self.skip(number, transfer, &why);
            }
            (Err(why), _) => self.on_refusal(number, &why),
            (Ok(Answer::Passed(_)), _) => self.abort("its clock is ahead"),
            (Ok(Answer::Object(more)), Some(transfer)) => self.on_object(number, transfer, more),
            (Ok(answer), None) if answer.is_to(question.kind) => self.on_answer(number, answer),
            (Ok(_), _) => self.abort("its answer does not match the question"),
        }
    }

    fn on_answer(&mut self, task: u64, answer: Answer) {
        let Some(step) = self.exchange.tasks.get(&task).map(|it| it.step.clone()) else { return };
        match (step, answer) {
            (Step::Begin, Answer::Begun(at)) => {
                self.state.hear_time(self.peer, at);
                self.exchange.terms.theirs = at;
                if self.exchange.fills() {
                    self.begin_bulk();
                }
            }
            (Step::Size, Answer::Size(bytes)) => self.exchange.peer_bytes = bytes,
            (Step::Probe, Answer::Spans(_, filled, _)) => self.prepare_bulk(filled),
            (Step::Bulk(_), Answer::Bulk { objects, next }) => self.on_bulk(task, objects, next),
            (Step::EvictionTimes, Answer::EvictionTimes(times)) => self.on_eviction_times(&times),
            (Step::Spans(asked), Answer::Spans(differ, filled, complete)) => {
                self.inherit(&asked, &complete);
                self.on_spans(&asked, &differ, filled);
            }
            (Step::Recheck(asked), Answer::Spans(differ, filled, _)) => {
                self.on_recheck(&asked, &differ, filled);
            }
            (Step::Slices(at, _), Answer::Slices(slices)) => self.on_slices(task, at, &slices),
            (Step::Slices(..), Answer::Receiving) => self.leave_to_transfer(task),
            (Step::Leaves(place, _), Answer::Leaves(groups)) => self.on_leaves(place, &groups),
            (Step::Range(range), Answer::Entries { present, objects, complete_below }) => {
                self.on_entries(task, &range, &present, objects, complete_below);
            }
            (Step::Done(_), Answer::Done) => {}
            _ => self.abort("its answer does not match the question"),
        }
        self.finish_unless_sending(task);
    }
}
