//! Sends the attempts and answers of one turn to each peer as one message.

use moim_core::NodeId;
use moim_protocol::api::Effect;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{CALLS_MAX, Call, FenceMessage};

use super::NodeState;

impl NodeState {
    /// Sends a call. A short call joins the last message to that peer if that has short calls too.
    /// The peer therefore gets all messages in their order.
    pub fn send_call(&mut self, to: NodeId, call: Call) {
        let may_join = to != self.own() && call.is_short();
        match may_join.then(|| self.last_fence_message(to)).flatten() {
            Some(FenceMessage::Calls(calls)) if calls.len() < CALLS_MAX => calls.push(call),
            Some(last) if matches!(&*last, FenceMessage::Call(first) if first.is_short()) => {
                if let FenceMessage::Call(first) =
                    std::mem::replace(last, FenceMessage::Calls(Vec::new()))
                {
                    *last = FenceMessage::Calls(vec![first, call]);
                }
            }
            _ => self.send_fence(to, FenceMessage::Call(call)),
        }
    }

    /// This turn's last message to a peer, if it is about fenced steps.
    fn last_fence_message(&mut self, peer: NodeId) -> Option<&mut FenceMessage> {
        let last =
            self.effects.iter_mut().rfind(|it| matches!(it, Effect::Send(to, _) if *to == peer))?;
        if let Effect::Send(_, Message::Fence(message)) = last { Some(message) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use moim_protocol::message::OpId;
    use moim_protocol::message::fence::{Answer, CallBody, ClockReading};

    use super::*;

    /// Sends a number of calls, a ping and two more calls. Returns the number of calls in each message.
    fn sent(count: usize) -> Vec<usize> {
        let (mut state, to) = (NodeState::first_of_three(), NodeId(2));
        let body = CallBody::Answer(ClockReading::default(), Answer::Again);
        let call = Call { from: state.own(), to, op: OpId(1), body };
        (0..count).for_each(|_| state.send_call(to, call.clone()));
        state.send_plain(to, Message::Ping);
        (0..2).for_each(|_| state.send_call(to, call.clone()));
        let calls = |effect: &Effect| match effect {
            Effect::Send(_, Message::Fence(it)) if let FenceMessage::Calls(calls) = &**it => {
                calls.len()
            }
            Effect::Send(_, Message::Fence(_)) => 1,
            _ => 0,
        };
        state.effects.iter().map(calls).collect()
    }

    #[test]
    fn calls_share_a_message_and_overtake_nothing() {
        assert_eq!(sent(CALLS_MAX + 1), [CALLS_MAX, 1, 0, 2]);
    }
}
