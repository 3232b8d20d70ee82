//! Tests of the streams on the first of three nodes. The test plays the other two.

use moim_core::NamespaceId;
use moim_protocol::tracking::TrackingEvent::{Missed, Subscribed};

use super::*;

struct Fixture {
    part: Invalidation,
    state: NodeState,
}

impl Fixture {
    /// Each peer has sent message 0 of stream 7.
    fn subscribed() -> Self {
        let mut it = Self { part: Invalidation::default(), state: NodeState::first_of_three() };
        it.part.on_request(TrackingRequest::Subscribe(1), &mut it.state);
        assert!(!it.receive(2, 7, 0).contains(&Subscribed(1)));
        assert_eq!(it.receive(3, 7, 0), [Missed, Subscribed(1)]);
        it
    }

    /// Ends the turn, and returns its events.
    fn events(&mut self) -> Vec<TrackingEvent> {
        self.part.advance(&mut self.state);
        while let Some(Message::Tracking(message)) = self.state.local.pop_front() {
            self.part.on_message(NodeId(1), *message, &mut self.state);
            self.part.advance(&mut self.state);
        }
        let event = |effect| {
            let Effect::Channels(event) = effect else { return None };
            if let ChannelEvent::Tracking(event) = *event { Some(event) } else { None }
        };
        self.state.effects.drain(..).filter_map(event).collect()
    }

    fn receive(&mut self, from: u64, stream: u64, number: u64) -> Vec<TrackingEvent> {
        let message = TrackingMessage::Notices { stream, number, notices: Vec::new() };
        self.part.on_message(NodeId(from), message, &mut self.state);
        self.events()
    }

    fn renew(&mut self) -> Vec<TrackingEvent> {
        self.state.now.mono_ms += RENEWAL_MS;
        self.part.on_tick(&mut self.state);
        self.events()
    }

    fn write(&mut self) {
        let target = self.state.placement.locate(NamespaceId(0), b"k").unwrap();
        self.state.store.overwrite(target.data_key, None);
    }
}

#[test]
fn a_lost_message_or_a_new_stream_is_a_miss() {
    let mut it = Fixture::subscribed();
    assert_eq!(it.receive(2, 7, 1), []);
    assert_eq!(it.receive(2, 7, 3), [Missed]);
    assert_eq!(it.receive(2, 8, 4), [Missed]);
    assert_eq!(it.receive(2, 8, 5), []);
}

#[test]
fn the_silence_of_a_peer_and_its_return_are_both_misses() {
    let mut it = Fixture::subscribed();
    for number in 1..=3 {
        assert_eq!((it.renew(), it.receive(2, 7, number)), (vec![], vec![]));
    }
    assert_eq!(it.renew(), [Missed]);
    assert_eq!(it.receive(3, 7, 1), [Missed]);
}

#[test]
fn writes_are_observed_only_until_the_last_subscriber_has_left_or_fallen_silent() {
    let mut it = Fixture::subscribed();
    it.write();
    assert!(matches!(it.events()[..], [TrackingEvent::Notices(..)]));
    it.part.on_message(NodeId(2), TrackingMessage::Subscribe, &mut it.state);
    it.part.on_request(TrackingRequest::Unsubscribe, &mut it.state);
    it.renew();
    assert!(it.state.store.observed.is_on);
    it.state.now.mono_ms += 2 * patience_ms(&it.state);
    it.renew();
    it.write();
    it.part.on_tick(&mut it.state);
    assert!(it.state.store.observed.list.is_empty() && it.state.effects.is_empty());
}
