//! Checks the numbers of the messages that arrive, and delivers the messages to subscribers.
//!
//! One message can take a long time if it has many subscribers or meets many patterns. Messages
//! therefore wait in a queue, and each turn works through only a part of it. Publishers wait for
//! the counts, so a node that falls behind slows them down.

use std::collections::VecDeque;
use std::ops::Range;

use moim_protocol::mutations::Mutation;
use moim_protocol::pubsub::{
    Audience, Batch, ChannelEvent, ChannelMessage, Item, MessageTicket, Publication, Publisher,
    SURVEY_ENTRY_BYTES, Selection, Subscriptions, Survey,
};
use moim_state::node_state::{NodeState, Timer};

use super::ordering::{Arrival, Held};
use super::routes::{Route, is_heard};
use super::sequencing::Sequence;
use super::streams::{Novelty, Streams};
use super::{emit, send};

/// The work in one millisecond of the node's clock, in nanoseconds. The rest waits for a later turn.
const TURN_WORK_NS_MAX: u64 = 5_000_000;

/// The size of the queue, in bytes, above which arriving messages are dropped and count as a gap.
pub(super) const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Two machines' monotonic clocks drift apart by less than one part in this many.
const DRIFT_DIVISOR: u64 = 100;

/// The number of counts that are kept for publishers whose link has failed.
const COUNTS_MAX: usize = 4_096;

/// The latest counts above zero, each with its publisher and the number of its message.
type Counts = VecDeque<(Publisher, u64, u64)>;

#[derive(Debug, Default)]
pub(super) struct Receiver {
    streams: Streams,
    held: Held,
    pub(super) sequence: Sequence,
    counts: Counts,
    /// Each item with its size in bytes.
    queue: VecDeque<(Work, usize)>,
    queued_bytes: usize,
    budget_mono_ms: u64,
    spent_ns: u64,
    has_timer: bool,
}

#[derive(Debug)]
enum Work {
    /// The messages that are still to be delivered, each with the position of its item in `counts`.
    Batch {
        from: Publisher,
        first: u64,
        publications: VecDeque<(usize, Publication)>,
        counts: Vec<u64>,
    },
    /// Reports the counts of these messages through a relay, once they are delivered.
    Confirmation {
        route: Route,
        run: u64,
        numbers: Range<u64>,
    },
    Survey {
        from: Route,
        id: u64,
        survey: Survey,
    },
}

impl Receiver {
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes + self.held.bytes()
    }

    /// Handles a batch. `back` leads to its publisher.
    pub(super) fn on_batch(
        &mut self,
        back: Route,
        mut batch: Batch,
        subscriptions: &mut Subscriptions,
        state: &mut NodeState,
    ) {
        let from = (back.to, batch.run);
        if self.is_early(back, from, batch.first, state) {
            return;
        }
        let is_full = self.queued_bytes() > QUEUE_BYTES_MAX;
        let detour = back.relay.map(|_| (back, batch.first..batch.end()));
        let stream = self.streams.of(from);
        // Duplicates are dropped, and so are messages that came so late that their gap was reported already.
        let known =
            usize::try_from(stream.expected.saturating_sub(batch.first)).unwrap_or(usize::MAX);
        batch.items.drain(..known.min(batch.items.len()));
        batch.first = batch.first.max(stream.expected);
        if batch.items.is_empty() && (is_full || detour.is_none()) {
            return;
        }
        if batch.first > stream.expected || is_full {
            stream.lost_before = if is_full { batch.end() } else { batch.first };
            report_gap(state.now.mono_ms, subscriptions, state);
        }
        stream.expected = batch.end();
        if is_full {
            let counts = vec![0; batch.items.len()];
            return send(
                from.0,
                ChannelMessage::Delivered { run: from.1, first: batch.first, counts },
                state,
            );
        }
        // A node that has muted some publishers would wait for their items in vain.
        let may_mute = subscriptions.subscribers() == 0 && !self.sequence.is_sequencer();
        if batch.items.is_empty() || (state.peers.is_large() && may_mute) {
            batch.after.clear();
        }
        state.publish_after(from, batch.end());
        self.held.push(from, Arrival { batch, detour, mono_ms: state.now.mono_ms });
        self.release_ready(subscriptions, state);
    }

    /// Whether a relay has overtaken messages that may still arrive on the publisher's own link, as they do after a pause.
    fn is_early(&self, back: Route, from: Publisher, first: u64, state: &NodeState) -> bool {
        back.relay.is_some() && first > self.streams.expected(from) && is_heard(from.0, state)
    }

    /// Handles a position that a relay has passed on, and answers through that relay.
    pub(super) fn on_relayed_position(
        &mut self,
        route: Route,
        (run, next): (u64, u64),
        quiet_ms: u64,
        subscriptions: &mut Subscriptions,
        state: &mut NodeState,
    ) {
        if !self.is_early(route, (route.to, run), next, state) {
            self.on_position((route.to, run), next, quiet_ms, subscriptions, state);
            route.send(ChannelMessage::Delivered { run, first: next, counts: Vec::new() }, state);
        }
    }

    fn release_ready(&mut self, subscriptions: &mut Subscriptions, state: &mut NodeState) {
        while self.held.bytes() > 0
            && let Some(from) = self.sequence.choose(
                &self.held,
                &self.streams,
                subscriptions.subscribers() > 0,
                state,
            )
        {
            self.release(from, subscriptions, state);
        }
    }

    /// Queues the first held batch of a publisher, without the messages that another node has sent too.
    fn release(
        &mut self,
        from: Publisher,
        subscriptions: &mut Subscriptions,
        state: &mut NodeState,
    ) {
        let Some(arrival) = self.held.pop(from) else { return };
        if arrival.has_messages() {
            self.sequence.note_released(from, arrival.batch.end());
        }
        let Arrival { batch, detour, .. } = arrival;
        let bytes = batch.weight();
        let counts = vec![0; batch.items.len()];
        let mut publications = VecDeque::with_capacity(counts.len());
        for (at, item) in batch.items.into_iter().enumerate() {
            match item {
                Item::Plain(publication) => publications.push_back((at, publication)),
                Item::Program(ticket, all) => match self.streams.note_delivered(ticket) {
                    Novelty::New => publications.extend(all.into_iter().map(|it| (at, it))),
                    Novelty::Duplicate => {}
                    Novelty::Unknown => report_gap(state.now.mono_ms, subscriptions, state),
                },
                // If the messages were lost, a later copy would be out of order.
                Item::Receipt(serial) => {
                    self.streams.note_delivered(MessageTicket {
                        serial,
                        publisher: from,
                        position: batch.first,
                    });
                }
            }
        }
        if !counts.is_empty() {
            self.push(Work::Batch { from, first: batch.first, publications, counts }, bytes);
        }
        if let Some((route, numbers)) = detour {
            self.push(Work::Confirmation { route, run: from.1, numbers }, 0);
        }
    }

    /// Skips the messages that a publisher has withheld. They are older than every subscription, so they are no gap.
    pub(super) fn skip_to(&mut self, from: Publisher, next: u64) {
        let expected = &mut self.streams.of(from).expected;
        if next > *expected {
            *expected = next;
            self.sequence.note_released(from, next);
        }
    }

    pub(super) fn on_position(
        &mut self,
        from: Publisher,
        next: u64,
        quiet_ms: u64,
        subscriptions: &mut Subscriptions,
        state: &mut NodeState,
    ) {
        let stream = self.streams.of(from);
        if next > stream.expected {
            (stream.expected, stream.lost_before) = (next, next);
            self.sequence.note_released(from, next);
            // Clients that subscribed after the last publication have missed nothing. Both clocks
            // are rounded to milliseconds.
            let certain_ms = (quiet_ms - quiet_ms / DRIFT_DIVISOR).saturating_sub(2);
            if let Some(published_mono_ms) = state.now.mono_ms.checked_sub(certain_ms) {
                report_gap(published_mono_ms, subscriptions, state);
            }
        }
        send(from.0, ChannelMessage::Delivered { run: from.1, first: next, counts: vec![] }, state);
    }

    pub(super) fn on_survey(
        &mut self,
        from: Route,
        id: u64,
        survey: Survey,
        state: &mut NodeState,
    ) {
        // Surveys leave half of the queue to messages, whose loss would disconnect subscribers.
        if self.queued_bytes > QUEUE_BYTES_MAX / 2 {
            return from.send(ChannelMessage::Surveyed { id, result: None }, state);
        }
        let bytes = match &survey.selection {
            Selection::All => 0,
            Selection::Matching(pattern) => pattern.len(),
            Selection::Named(names) => names.iter().map(|it| it.len() + SURVEY_ENTRY_BYTES).sum(),
        };
        self.push(Work::Survey { from, id, survey }, bytes);
    }

    fn push(&mut self, work: Work, bytes: usize) {
        let bytes = bytes + size_of::<Work>();
        self.queued_bytes += bytes;
        self.queue.push_back((work, bytes));
    }

    /// Works through the queue until it is empty or the budget of this millisecond is spent.
    pub(super) fn work(&mut self, subscriptions: &mut Subscriptions, state: &mut NodeState) {
        self.release_ready(subscriptions, state);
        self.sequence.announce(state);
        if self.budget_mono_ms != state.now.mono_ms {
            (self.budget_mono_ms, self.spent_ns, self.has_timer) = (state.now.mono_ms, 0, false);
        }
        while let Some((work, bytes)) = self.queue.front_mut() {
            if self.spent_ns >= TURN_WORK_NS_MAX {
                if !std::mem::replace(&mut self.has_timer, true) {
                    state.timers.set(state.now.mono_ms + 1, Timer::Channels);
                }
                return;
            }
            if let Some((route, reply)) =
                work.advance(subscriptions, &mut self.counts, &mut self.spent_ns, state)
            {
                self.queued_bytes -= *bytes;
                self.queue.pop_front();
                route.send(reply, state);
            }
        }
    }

    /// Stops waiting for the items that have not arrived in time.
    pub(super) fn on_tick(&mut self, subscriptions: &mut Subscriptions, state: &mut NodeState) {
        self.held.on_tick(state);
        self.release_ready(subscriptions, state);
        while let Some(from) = self.held.overdue(&self.streams, state) {
            report_gap(state.now.mono_ms, subscriptions, state);
            self.release(from, subscriptions, state);
            self.release_ready(subscriptions, state);
        }
        self.streams.forget_former_members(state);
    }
}

impl Work {
    /// Delivers one message, or answers a survey. Returns the reply once the work is done.
    fn advance(
        &mut self,
        subscriptions: &mut Subscriptions,
        recent: &mut Counts,
        spent_ns: &mut u64,
        state: &mut NodeState,
    ) -> Option<(Route, ChannelMessage)> {
        match self {
            Self::Survey { from, id, survey } => {
                let result = subscriptions.survey(survey, spent_ns);
                Some((*from, ChannelMessage::Surveyed { id: *id, result }))
            }
            Self::Confirmation { route, run, numbers } => {
                let mut counts: Vec<u64> = numbers.clone().map(|_| 0).collect();
                let of_publisher = recent.iter().rev().filter(|it| it.0 == (route.to, *run));
                for &(_, number, count) in of_publisher.take_while(|it| it.1 >= numbers.start) {
                    let at = usize::try_from(number - numbers.start).unwrap_or(usize::MAX);
                    if let Some(place) = counts.get_mut(at) {
                        *place = count;
                    }
                }
                Some((
                    *route,
                    ChannelMessage::Delivered { run: *run, first: numbers.start, counts },
                ))
            }
            Self::Batch { from: (node, run), first, publications, counts } => {
                let Some((at, publication)) = publications.pop_front() else {
                    let (run, first, counts) = (*run, *first, std::mem::take(counts));
                    return Some((
                        Route::direct(*node),
                        ChannelMessage::Delivered { run, first, counts },
                    ));
                };
                let audiences = subscriptions.audiences(&publication, spent_ns);
                deliver_by_number(&publication, &audiences, subscriptions, spent_ns, state);
                let number = first.saturating_add(at as u64);
                let count = audiences.iter().map(|it| it.subscribers.len() as u64).sum();
                counts[at] = count;
                if !audiences.is_empty() {
                    if recent.len() == COUNTS_MAX {
                        recent.pop_front();
                    }
                    recent.push_back(((*node, *run), number, count));
                    emit(ChannelEvent::Deliver(publication, audiences), state);
                }
                None
            }
        }
    }
}

/// Delivers a named namespace's event on the channel with its number. The patterns in `by_name`
/// are left out, so that each subscription gets the event once.
fn deliver_by_number(
    publication: &Publication,
    by_name: &[Audience],
    subscriptions: &mut Subscriptions,
    spent_ns: &mut u64,
    state: &mut NodeState,
) {
    let Some((name, numbered)) = moim_commands::events::by_number(publication) else { return };
    if state.placement.namespaces().by_name(name).is_none() {
        return;
    }
    let is_served = |pattern| by_name.binary_search_by(|it| it.pattern.cmp(&pattern)).is_ok();
    let mut audiences = subscriptions.audiences(&numbered, spent_ns);
    audiences.retain(|it| it.pattern.is_none() || !is_served(it.pattern.clone()));
    if !audiences.is_empty() {
        emit(ChannelEvent::Deliver(numbered, audiences), state);
    }
}

/// Ends the subscriptions that existed at this time, at or before which the lost messages were
/// published. The channels of those messages are unknown, so every subscriber is affected.
pub(super) fn report_gap(mono_ms: u64, subscriptions: &mut Subscriptions, state: &mut NodeState) {
    if state.has_bug(Mutation::GapsIgnored) {
        return;
    }
    let lost = subscriptions.remove_since(mono_ms);
    if !lost.is_empty() {
        emit(ChannelEvent::Lost(lost), state);
    }
}
