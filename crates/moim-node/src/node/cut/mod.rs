//! Takes a [cut](moim_protocol::cut). Any node can lead that, in three rounds:
//!
//! 1. **Hold.** The members hold their clients' requests, and answer when their running updates have ended.
//! 2. **Pin.** Each member pins its disk at a moment when no vote, lock or entry is open there. It then acknowledges no later write.
//! 3. **Release.** The members go on, and confirm that their holds have lasted until now.
//!
//! The last two rounds make the cut exact, even beside a member that is not in it. A write that is acknowledged before the last
//! pin is in some pin, so no effect is there without its cause. A step that any pin has was open on a member of each of its
//! groups, and that member has waited for its writes. The first round only makes it likely that the second can end.
//!
//! A hold also ends by itself. That voids the attempt, and the leader tries again with a longer limit.
//!
//! | file | contents |
//! |---|---|
//! | `leader` | the rounds and the attempts |
//! | `member` | holding requests, and taking and dropping pins |

mod leader;
mod member;

use moim_core::NodeId;
use moim_protocol::api::{Action, Request};
use moim_protocol::cut::CutMessage;
use moim_protocol::message::Message;
use moim_protocol::objects::Query;
use moim_replication::replica::Replica;
use moim_state::node_state::NodeState;

use super::Node;

/// The cuts that are being taken.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    led: Vec<leader::Taking>,
    hold: Option<Box<member::Hold>>,
    /// This node refuses holds until then, so that repeated cuts cannot starve its clients.
    rests_until_mono_ms: u64,
}

impl Cuts {
    /// The number of requests that wait here.
    pub(super) fn requests(&self) -> usize {
        self.led.len() + self.hold.as_ref().map_or(0, |hold| hold.requests.len())
    }
}

/// Whether a request takes or keeps a cut.
#[inline]
pub(super) fn is_about_cut(request: &Request) -> bool {
    matches!(request.action, Action::Objects { query: Query::Cut { .. } | Query::Keep(_), .. })
}

fn send(to: NodeId, id: u64, message: CutMessage, state: &mut NodeState) {
    if state.can_ask(to) {
        state.send_plain(to, Message::Cut(id, Box::new(message)));
    }
}

impl Node {
    pub(super) fn on_cut_message(&mut self, from: NodeId, id: u64, message: CutMessage) {
        match message {
            CutMessage::Hold { only, limit_ms } => self.on_hold((from, id), only, limit_ms),
            CutMessage::Pin { wall_ms, record } => self.on_pin(id, wall_ms, record),
            CutMessage::Release(members) => self.on_release((from, id), members),
            CutMessage::Keep(lasts_ms) => self.keep_pin(id, lasts_ms),
            CutMessage::Ask(op, question) => {
                Replica::on_pinned((from, op), id, question, &mut self.state);
            }
            CutMessage::Moment(ends, question) => {
                self.on_moment_question(from, (ends, id), question);
            }
            CutMessage::MomentAnswer(ends, answer) => {
                self.moments.on_answer((ends, id), answer, &mut self.state);
            }
            CutMessage::Done(_) | CutMessage::Busy | CutMessage::Abstains => {
                self.on_cut_answer(from, id, &message);
            }
        }
    }

    /// Called when a turn has done its other work. Returns whether there is new work.
    #[inline]
    pub(super) fn advance_cuts(&mut self) -> bool {
        if self.cuts.hold.is_none() && self.cuts.led.is_empty() && self.state.pins.by_id.is_empty()
        {
            return false;
        }
        let has_released = self.advance_hold();
        self.advance_pins();
        self.advance_takings();
        has_released || !self.state.local.is_empty()
    }

    /// Ends the waiting requests of a node that has halted.
    pub(super) fn end_cuts(&mut self) {
        self.end_hold();
        self.advance_takings();
    }
}
