//! The messages from one node to another. They are encoded and decoded as for a socket.

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::Input;
use moim_protocol::message::Message;
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::wire::{self, bundle};

use crate::counts::Totals;

/// Messages that were sent after the same number of syncs in a row.
#[derive(Default)]
struct Parcel {
    chained_syncs: usize,
    unencoded: Vec<Message>,
    frames: Vec<u8>,
    bundling: bundle::Bundling,
}

#[derive(Default)]
pub(crate) struct Link {
    /// Whether both nodes are shards of one server, which pass messages without encoding them.
    is_local: bool,
    /// The first `used` parcels have messages. The others only keep their buffers.
    parcels: Vec<Parcel>,
    used: usize,
    /// Whether any message belongs to a request of the current round.
    pub(crate) has_request_messages: bool,
}

impl Link {
    pub(crate) fn new(is_local: bool) -> Self {
        Self { is_local, ..Self::default() }
    }

    #[inline(never)]
    pub(crate) fn send(&mut self, message: Message, chained_syncs: usize, totals: &mut Totals) {
        if self.parcels[..self.used].last().is_none_or(|last| last.chained_syncs < chained_syncs) {
            self.used += 1;
            self.parcels.resize_with(self.used.max(self.parcels.len()), Parcel::default);
            self.parcels[self.used - 1].chained_syncs = chained_syncs;
        }
        let Parcel { unencoded, frames, bundling, .. } = &mut self.parcels[self.used - 1];
        let is_counted = !is_periodic(&message);
        let start = frames.len();
        if self.is_local {
            unencoded.push(message);
        } else if !bundling.push(&message, frames) {
            bundling.finish(frames);
            wire::encode(&message, frames);
        }
        if is_counted {
            totals.messages += 1;
            totals.peer_bytes += (frames.len() - start) as u64;
            self.has_request_messages = true;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// Keeps the messages of earlier rounds from lengthening the next one.
    pub(crate) fn begin_round(&mut self) {
        self.has_request_messages = false;
        for parcel in &mut self.parcels[..self.used] {
            parcel.chained_syncs = 0;
        }
    }

    /// Moves all messages to the receiver's lists of inputs, which are indexed by the syncs in a row.
    #[inline(never)]
    pub(crate) fn deliver(&mut self, from: NodeId, arrivals: &mut Vec<Vec<Input>>) {
        for parcel in &mut self.parcels[..std::mem::take(&mut self.used)] {
            arrivals.resize_with(arrivals.len().max(parcel.chained_syncs + 1), Vec::new);
            parcel.deliver(from, &mut arrivals[parcel.chained_syncs]);
        }
    }
}

impl Parcel {
    fn deliver(&mut self, from: NodeId, inputs: &mut Vec<Input>) {
        inputs.extend(self.unencoded.drain(..).map(|message| Input::Peer(from, message)));
        self.bundling.finish(&mut self.frames);
        let mut take = |body: &[u8]| inputs.push(Input::Peer(from, decode(body)));
        let mut frames = &self.frames[..];
        while let Some((length, rest)) = frames.split_first_chunk() {
            let (frame, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
            let body = wire::checked(frame).expect("no byte has changed");
            match bundle::messages(body) {
                Some(bodies) => bodies.for_each(|body| take(body.expect("a node encoded it"))),
                None => take(body),
            }
            frames = rest;
        }
        self.frames.clear();
    }
}

fn decode(body: &[u8]) -> Message {
    wire::plain_answer(body).unwrap_or_else(|| {
        wire::decode_said(Bytes::copy_from_slice(body)).expect("a node encoded it")
    })
}

/// Whether nodes also send this kind of message without requests.
fn is_periodic(message: &Message) -> bool {
    match message {
        Message::Ping
        | Message::Pong
        | Message::Clock(_)
        | Message::Gossip(_)
        | Message::Limits(_)
        | Message::Lag(_)
        | Message::Complete { .. }
        | Message::Shrunk(_)
        | Message::Membership(moim_protocol::message::MembershipMessage::Lifetimes(_))
        | Message::Exchange { .. }
        | Message::ExchangeReply { .. } => true,
        Message::Channels(message) => {
            matches!(**message, moim_protocol::pubsub::ChannelMessage::Expiries(_))
        }
        Message::Fence(message) => matches!(**message, FenceMessage::Pulse(..)),
        _ => false,
    }
}
