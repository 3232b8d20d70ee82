//! Announces work that can occupy a node's thread for seconds, such as a `ZADD` of 200,000 members.
//!
//! Such work stalls the client's node, the leader and the other owners in turn. The announcement goes to all peers before it
//! begins. For a while, every node then allows its peers that stall, and gives its clients' requests the long timeout. So the
//! other clients wait, as they do in Redis, instead of getting errors or moving the leader.
//!
//! A server that stalls for another reason meanwhile is noticed later, by at most [`LONG_TIMEOUTS`] request timeouts.

use moim_protocol::api::Request;
use moim_protocol::membership::FeatureLevel;
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::options::LONG_TIMEOUTS;

use super::NodeState;

/// The stall that is allowed for an argument, key or element, and for a byte, in nanoseconds. It suits a slow, busy machine.
const ITEM_NS: u64 = 10_000;
const BYTE_NS: u64 = 20;

/// A shorter stall is not announced, in milliseconds.
const STALL_MS_MIN: u64 = 200;

/// An announcement is valid for this many times its stall.
const STALLS: u64 = 3;

/// The stall that a number of arguments, keys or elements can cause, in milliseconds.
#[inline]
pub fn stall_ms(items: usize, bytes: usize) -> u64 {
    (items as u64 * ITEM_NS + bytes as u64 * BYTE_NS) / 1_000_000
}

/// The stall that a request's programs can cause.
#[inline]
pub fn stall_ms_of(request: &Request) -> u64 {
    let commands = request.action.programs().iter().flat_map(|it| &it.code.commands);
    let (items, bytes) = commands.fold((0, 0), |(items, bytes), command| {
        (items + command.borrow().len(), bytes + command.weight())
    });
    stall_ms(items, bytes)
}

impl NodeState {
    /// Announces a stall, unless it is short or announced already. Returns whether the work must wait for a later turn, because
    /// the announcement leaves only when this turn ends.
    #[inline]
    pub fn announces_long_work(&mut self, stall_ms: u64) -> bool {
        stall_ms >= STALL_MS_MIN && self.announce_long_work(stall_ms)
    }

    #[cold]
    fn announce_long_work(&mut self, stall_ms: u64) -> bool {
        let stall_ms = stall_ms.min(self.long_timeout_ms().into());
        if self.peers.allows_stall(stall_ms, self.now.mono_ms + (STALLS - 1) * stall_ms) {
            return false;
        }
        let stall_ms = u32::try_from(stall_ms).unwrap_or(u32::MAX);
        self.on_long_work(stall_ms);
        if self.feature_level() >= FeatureLevel::SEVEN {
            for peer in self.peers.connected() {
                self.send_fence(peer, FenceMessage::LongWork(stall_ms));
            }
        }
        true
    }

    /// Handles an announcement.
    pub fn on_long_work(&mut self, stall_ms: u32) {
        let stall_ms = u64::from(stall_ms.min(self.long_timeout_ms()));
        self.peers.allow_stall(stall_ms, self.now.mono_ms + STALLS * stall_ms);
    }

    /// Gives a client's request the long timeout and the stall, while long work is announced.
    #[inline]
    pub fn allow_for_long_work(&self, request: &mut Request) {
        let stall_ms = self.peers.allowed_stall_ms();
        if stall_ms > 0 && request.action.is_of_key() {
            let stall_ms = u32::try_from(stall_ms).unwrap_or(u32::MAX);
            request
                .timeout_ms
                .get_or_insert_with(|| self.long_timeout_ms().saturating_add(stall_ms));
        }
    }

    fn long_timeout_ms(&self) -> u32 {
        self.options.request_timeout_ms.saturating_mul(LONG_TIMEOUTS)
    }
}
