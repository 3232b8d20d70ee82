//! Tests of pub/sub on the first of three nodes. The test plays the other two.

use moim_protocol::pubsub::{
    Batch, Item, Kind, MessageTicket, PATTERN_UNITS_MAX, Publication, SubscriberId,
};

use super::*;

const PEER: NodeId = NodeId(2);

struct Fixture {
    channels: Channels,
    state: NodeState,
}

fn publication(payload: impl Into<bytes::Bytes>) -> Publication {
    Publication { is_sharded: false, channel: "news".into(), payload: payload.into() }
}

fn published(run: u64, first: u64, payload: &'static str) -> ChannelMessage {
    ChannelMessage::Published { run, first, publications: vec![publication(payload)] }
}

impl Fixture {
    /// Subscriber 1 has subscribed to the channel of all publications.
    fn new() -> Self {
        let state = NodeState::first_of_three();
        let mut fixture = Self { channels: Channels::default(), state };
        fixture.subscribe(1);
        fixture
    }

    fn subscribe(&mut self, id: u64) {
        self.channels.advance(&mut self.state);
        self.channels.subscriptions.subscribe(SubscriberId(id), Kind::Channel, b"news");
    }

    /// Ends the turn, and describes its events.
    fn events(&mut self) -> Vec<String> {
        while self.channels.advance(&mut self.state) {
            while let Some(Message::Channels(message)) = self.state.local.pop_front() {
                self.channels.on_message(NodeId(1), *message, &mut self.state);
            }
        }
        let describe = |effect| match effect {
            Effect::Channels(event) => Some(match *event {
                ChannelEvent::Deliver(it, _) => format!("deliver {}", it.payload.escape_ascii()),
                ChannelEvent::Lost(ids) => {
                    format!("lost {:?}", ids.iter().map(|id| id.0).collect::<Vec<_>>())
                }
                ChannelEvent::Published(_, count) => format!("count {count}"),
                other => format!("{other:?}"),
            }),
            Effect::Send(NodeId(to), Message::Channels(message)) => {
                matches!(*message, ChannelMessage::Position { .. })
                    .then(|| format!("position to {to}"))
            }
            _ => None,
        };
        self.state.effects.drain(..).filter_map(describe).collect()
    }

    fn receive(&mut self, message: ChannelMessage) -> Vec<String> {
        self.channels.on_message(PEER, message, &mut self.state);
        self.events()
    }

    fn tick_after(&mut self, ms: u64) -> Vec<String> {
        self.state.now.mono_ms += ms;
        self.channels.on_tick(&mut self.state);
        self.events()
    }
}

#[test]
fn duplicates_are_dropped_and_a_gap_ends_the_subscriptions() {
    let mut node = Fixture::new();
    assert_eq!(node.receive(published(1, 0, "a")), ["deliver a"]);
    assert!(node.receive(published(1, 0, "a")).is_empty());
    assert_eq!(node.receive(published(2, 0, "b")), ["deliver b"], "a new run begins at 0");
    assert_eq!(node.receive(published(2, 2, "d")), ["lost [1]"]);
    node.subscribe(2);
    assert!(node.receive(published(2, 1, "c")).is_empty(), "it would be out of order");
    assert_eq!(node.receive(published(2, 3, "e")), ["deliver e"]);
}

#[test]
fn a_lost_last_message_affects_only_earlier_subscribers() {
    let mut node = Fixture::new();
    node.tick_after(2_000);
    node.subscribe(2);
    let position = ChannelMessage::Position { run: 1, next: 1, quiet_ms: 1_000 };
    assert_eq!(node.receive(position), ["lost [1]"]);
    assert_eq!(node.receive(published(1, 1, "b")), ["deliver b"]);
}

#[test]
fn a_publisher_counts_each_node_once_and_reminds_the_node_that_did_not_answer() {
    let mut node = Fixture::new();
    let request = ChannelRequest::Publish { id: Some(RequestId(1)), publication: publication("a") };
    node.channels.on_request(request, &mut node.state);
    assert_eq!(node.events(), ["deliver a"]);
    let delivered = ChannelMessage::Delivered { run: node.state.run, first: 0, counts: vec![5] };
    assert!(node.receive(delivered.clone()).is_empty());
    assert!(node.receive(delivered).is_empty());
    assert_eq!(node.tick_after(60_000), ["count 6", "position to 3"]);
    let confirmed = ChannelMessage::Delivered { run: node.state.run, first: 1, counts: vec![] };
    node.channels.on_message(NodeId(3), confirmed, &mut node.state);
    assert!(node.tick_after(100).is_empty());
}

#[test]
fn expensive_messages_are_spread_over_turns_and_a_full_queue_is_a_gap() {
    let mut node = Fixture::new();
    for number in 0..PATTERN_UNITS_MAX {
        let pattern = number.to_string();
        node.channels.subscriptions.subscribe(SubscriberId(2), Kind::Pattern, pattern.as_bytes());
    }
    let publications = vec![publication("a"); 30];
    let mut delivered =
        node.receive(ChannelMessage::Published { run: 1, first: 0, publications }).len();
    assert!((1..30).contains(&delivered), "{delivered} in one turn");
    for _ in 0..30 {
        delivered += node.tick_after(1).len();
    }
    assert_eq!((delivered, node.channels.queued_bytes()), (30, 0));

    let publications = vec![publication(vec![0; 1 << 20]); receiving::QUEUE_BYTES_MAX >> 20];
    let large = ChannelMessage::Published { run: 2, first: 0, publications };
    node.channels.on_message(PEER, large, &mut node.state);
    assert_eq!(node.receive(published(2, 64, "b")), ["lost [1, 2]"]);
}

fn through_relay(node: &mut Fixture, message: ChannelMessage) -> Vec<String> {
    let detour = ChannelMessage::Detour { from: PEER, to: NodeId(1), message: Box::new(message) };
    node.channels.on_message(NodeId(3), detour, &mut node.state);
    node.events()
}

#[test]
fn a_relay_repeats_no_message_and_shows_a_gap_only_if_the_link_is_down() {
    let mut node = Fixture::new();
    assert_eq!(node.receive(published(1, 0, "a")), ["deliver a"]);
    let publications = vec![publication("a"), publication("b")];
    let both = ChannelMessage::Published { run: 1, first: 0, publications };
    assert_eq!(through_relay(&mut node, both.clone()), ["deliver b"]);
    assert_eq!(node.receive(published(2, 0, "c")), ["deliver c"]);
    assert!(through_relay(&mut node, both).is_empty(), "the earlier run is remembered");
    assert!(through_relay(&mut node, published(2, 2, "e")).is_empty());
    node.state.peers.down(PEER, node.state.now.mono_ms, &node.state.options);
    assert_eq!(through_relay(&mut node, published(2, 2, "e")), ["lost [1]"]);
}

/// A batch of one item, which follows this many items of node 3.
fn after_third(first: u64, position: u64, item: Item) -> ChannelMessage {
    let after = vec![((NodeId(3), 1), position)];
    ChannelMessage::Batch(Batch { run: 1, first, after, items: vec![item] })
}

#[test]
fn a_batch_waits_for_the_items_that_it_follows_and_their_loss_is_a_gap() {
    let mut node = Fixture::new();
    assert!(node.receive(after_third(0, 1, Item::Receipt(1))).is_empty());
    assert!(node.receive(published(1, 1, "b")).is_empty());
    assert!(node.tick_after(60_000).is_empty(), "a pause of this node does not end the wait");
    node.channels.on_message(NodeId(3), published(1, 0, "a"), &mut node.state);
    assert_eq!(node.events(), ["deliver a", "deliver b"]);
    node.receive(after_third(2, 2, Item::Plain(publication("c"))));
    let events: Vec<_> = (0..30).flat_map(|_| node.tick_after(100)).collect();
    assert_eq!(events, ["lost [1]"]);
    assert_eq!(node.channels.queued_bytes(), 0);
}

#[test]
fn the_messages_of_a_program_are_delivered_once_if_two_nodes_send_them() {
    let mut node = Fixture::new();
    let ticket = MessageTicket { serial: 1, publisher: (PEER, 1), position: 0 };
    let batch = after_third(0, 0, Item::Program(ticket, vec![publication("a"), publication("b")]));
    node.channels.on_message(NodeId(3), batch.clone(), &mut node.state);
    assert_eq!(node.receive(batch), ["deliver a", "deliver b"]);
}
