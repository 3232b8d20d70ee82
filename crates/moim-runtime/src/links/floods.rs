//! Slows the node down to the pace at which a peer reads large replies.
//!
//! One pass of the loop can queue more replies than a socket takes, so they would pile up until the link is closed.
//! Writes cause no wait, because a slow replica must not slow down their coordinator.

use std::rc::Rc;
use std::time::Duration;

use moim_protocol::consensus::ConsensusMessage;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{CallBody, FenceMessage};
use moim_protocol::message::wide::WideMessage;
use tokio::time::Instant;

use super::Links;
use super::link::Link;

/// A reply of more than the first size *floods* a send queue that is longer than the second.
const REPLY_BYTES_MIN: usize = 64 << 10;
const QUEUE_BYTES_MAX: usize = 8 << 20;

/// The longest wait after a pass. It is below the delay at which the node sheds load.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// Whether a message can return values that a client has asked for.
pub(super) fn is_reply(message: &Message) -> bool {
    match message {
        Message::ReadReply { .. } | Message::ForwardReply { .. } => true,
        Message::Consensus(it) => matches!(**it, ConsensusMessage::Answer(..)),
        Message::Fence(it) => match &**it {
            FenceMessage::Call(call) => matches!(call.body, CallBody::Answer(..)),
            FenceMessage::Wide(WideMessage::Done(..) | WideMessage::Pages(..)) => true,
            FenceMessage::Unsettled(inner)
            | FenceMessage::Wide(WideMessage::Locked(inner) | WideMessage::Prepared(inner)) => {
                is_reply(inner)
            }
            _ => false,
        },
        _ => false,
    }
}

impl Links {
    /// Notes a reply that was added to a send queue of this length.
    pub(super) fn note_reply(&self, link: &Rc<Link>, before_bytes: usize) {
        if link.waiting_bytes() > QUEUE_BYTES_MAX.max(before_bytes + REPLY_BYTES_MIN) {
            self.flooded.borrow_mut().push(Rc::clone(link));
        }
    }

    /// Waits while the writer tasks shorten the queues that the last pass has flooded.
    pub(crate) async fn drain_flooded(&self) {
        let flooded = self.flooded.take();
        if flooded.is_empty() {
            return;
        }
        let end = Instant::now() + WAIT_MAX;
        while flooded.iter().any(|it| it.waiting_bytes() > QUEUE_BYTES_MAX) && Instant::now() < end
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
