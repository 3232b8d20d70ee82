//! Checks the numbers of the messages that arrive, and delivers the messages to subscribers.
//!
//! One message can take a long time if it has many subscribers or meets many patterns. Messages
//! therefore wait in a queue, and each turn works through only a part of it. Publishers wait for
//! the counts, so a node that falls behind slows them down.

use std::collections::VecDeque;
use std::ops::Range;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::mutations::Mutation;
use moim_protocol::pubsub::{
    ChannelEvent, ChannelMessage, Publication, SURVEY_ENTRY_BYTES, Selection, Subscriptions, Survey,
};
use moim_state::turn::{Timer, Turn};

use super::routes::{Route, is_heard};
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

/// A node, and the run in which it has numbered its messages.
type Publisher = (NodeId, u64);

#[derive(Debug, Default)]
pub(super) struct Receiver {
    /// For each node, two runs and the number of the message that must come next in each. A relay can still deliver
    /// messages of a run after the next run has begun.
    expected: VecMap<NodeId, [(u64, u64); 2]>,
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
    /// The publications that have no count yet are still to be delivered.
    Batch {
        from: Publisher,
        first: u64,
        publications: Vec<Publication>,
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
        self.queued_bytes
    }

    /// The number of a publisher's next message. A new run begins at 0.
    fn expected_of(&mut self, (node, run): Publisher) -> &mut u64 {
        let runs = self.expected.entry(node).or_insert([(run, 0); 2]);
        if runs.iter().all(|&(known, _)| known != run) {
            *runs = [(run, 0), runs[0]];
        }
        &mut runs[usize::from(runs[0].0 != run)].1
    }

    pub(super) fn on_published(
        &mut self,
        from: Publisher,
        first: u64,
        mut publications: Vec<Publication>,
        subscriptions: &mut Subscriptions,
        turn: &mut Turn,
    ) {
        let is_full = self.queued_bytes > QUEUE_BYTES_MAX;
        let expected = self.expected_of(from);
        // Duplicates are dropped, and so are messages that came so late that their gap was reported already.
        let known = usize::try_from(expected.saturating_sub(first)).unwrap_or(usize::MAX);
        if known >= publications.len() {
            return;
        }
        publications.drain(..known);
        let first = first.max(*expected);
        if first > *expected || is_full {
            report_gap(turn.now.mono_ms, subscriptions, turn);
        }
        *expected = first.saturating_add(publications.len() as u64);
        if is_full {
            let counts = vec![0; publications.len()];
            return send(from.0, ChannelMessage::Delivered { run: from.1, first, counts }, turn);
        }
        let bytes = publications.iter().map(Publication::weight).sum();
        self.push(Work::Batch { from, first, publications, counts: Vec::new() }, bytes);
    }

    /// Handles publications or a position that a relay has passed on, and answers through that relay.
    pub(super) fn on_detour(
        &mut self,
        route: Route,
        message: ChannelMessage,
        subscriptions: &mut Subscriptions,
        turn: &mut Turn,
    ) {
        let (ChannelMessage::Published { run, first, .. }
        | ChannelMessage::Position { run, next: first, .. }) = message
        else {
            return;
        };
        let from = (route.to, run);
        // The missing messages may still arrive on the publisher's own link, as they do after a pause.
        if first > *self.expected_of(from) && is_heard(route.to, turn) {
            return;
        }
        let count = message.publications().map_or(0, <[_]>::len);
        if let ChannelMessage::Published { publications, .. } = message {
            self.on_published(from, first, publications, subscriptions, turn);
        } else if let ChannelMessage::Position { quiet_ms, .. } = message {
            self.on_position(from, first, quiet_ms, subscriptions, turn);
        }
        if self.queued_bytes <= QUEUE_BYTES_MAX {
            let numbers = first..first.saturating_add(count as u64);
            self.push(Work::Confirmation { route, run, numbers }, 0);
        }
    }

    /// Skips the messages that a publisher has withheld. They are older than every subscription, so they are no gap.
    pub(super) fn skip_to(&mut self, from: Publisher, next: u64) {
        let expected = self.expected_of(from);
        *expected = next.max(*expected);
    }

    pub(super) fn on_position(
        &mut self,
        from: Publisher,
        next: u64,
        quiet_ms: u64,
        subscriptions: &mut Subscriptions,
        turn: &mut Turn,
    ) {
        let expected = self.expected_of(from);
        if next > *expected {
            *expected = next;
            // Clients that subscribed after the last publication have missed nothing. Both clocks
            // are rounded to milliseconds.
            let certain_ms = (quiet_ms - quiet_ms / DRIFT_DIVISOR).saturating_sub(2);
            if let Some(published_mono_ms) = turn.now.mono_ms.checked_sub(certain_ms) {
                report_gap(published_mono_ms, subscriptions, turn);
            }
        }
        send(from.0, ChannelMessage::Delivered { run: from.1, first: next, counts: vec![] }, turn);
    }

    pub(super) fn on_survey(&mut self, from: Route, id: u64, survey: Survey, turn: &mut Turn) {
        // Surveys leave half of the queue to messages, whose loss would disconnect subscribers.
        if self.queued_bytes > QUEUE_BYTES_MAX / 2 {
            return from.send(ChannelMessage::Surveyed { id, result: None }, turn);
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
    pub(super) fn work(&mut self, subscriptions: &mut Subscriptions, turn: &mut Turn) {
        if self.budget_mono_ms != turn.now.mono_ms {
            (self.budget_mono_ms, self.spent_ns, self.has_timer) = (turn.now.mono_ms, 0, false);
        }
        while let Some((work, bytes)) = self.queue.front_mut() {
            if self.spent_ns >= TURN_WORK_NS_MAX {
                if !std::mem::replace(&mut self.has_timer, true) {
                    turn.timers.set(turn.now.mono_ms + 1, Timer::Channels);
                }
                return;
            }
            if let Some((route, reply)) =
                work.advance(subscriptions, &mut self.counts, &mut self.spent_ns, turn)
            {
                self.queued_bytes -= *bytes;
                self.queue.pop_front();
                route.send(reply, turn);
            }
        }
    }

    pub(super) fn forget_former_members(&mut self, turn: &Turn) {
        self.expected.retain(|&node, _| node == turn.own() || turn.peers.get(node).is_some());
    }
}

impl Work {
    /// Delivers one message, or answers a survey. Returns the reply once the work is done.
    fn advance(
        &mut self,
        subscriptions: &mut Subscriptions,
        recent: &mut Counts,
        spent_ns: &mut u64,
        turn: &mut Turn,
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
                let Some(publication) = publications.get(counts.len()) else {
                    let (run, first, counts) = (*run, *first, std::mem::take(counts));
                    return Some((
                        Route::direct(*node),
                        ChannelMessage::Delivered { run, first, counts },
                    ));
                };
                let audiences = subscriptions.audiences(publication, spent_ns);
                let number = first.saturating_add(counts.len() as u64);
                let count = audiences.iter().map(|it| it.subscribers.len() as u64).sum();
                counts.push(count);
                if !audiences.is_empty() {
                    if recent.len() == COUNTS_MAX {
                        recent.pop_front();
                    }
                    recent.push_back(((*node, *run), number, count));
                    emit(ChannelEvent::Deliver(publication.clone(), audiences), turn);
                }
                None
            }
        }
    }
}

/// Ends the subscriptions that existed at this time, at or before which the lost messages were
/// published. The channels of those messages are unknown, so every subscriber is affected.
fn report_gap(mono_ms: u64, subscriptions: &mut Subscriptions, turn: &mut Turn) {
    if turn.has_bug(Mutation::GapsIgnored) {
        return;
    }
    let lost = subscriptions.remove_since(mono_ms);
    if !lost.is_empty() {
        emit(ChannelEvent::Lost(lost), turn);
    }
}
