//! Compares timestamps with this node's clock.

use moim_core::NodeId;
use moim_core::clock::Hlc;

use super::NodeState;

impl NodeState {
    /// Whether this node can advance its clock to `time` without getting its own timestamps
    /// rejected.
    #[inline]
    pub fn is_plausible(&self, time: Hlc) -> bool {
        self.ahead_ms(time) <= self.options.max_clock_skew_ms
    }

    /// How far `time` is ahead of the highest wall-clock time that this node has seen, from which
    /// its timestamps continue.
    #[inline]
    pub fn ahead_ms(&self, time: Hlc) -> u64 {
        time.millis().saturating_sub(self.now.wall_ms.max(self.latest_wall_ms))
    }

    /// Whether a timestamp is so far ahead that no owner with an acceptable clock skew can have
    /// stored it.
    pub fn is_early(&self, stamp: Hlc) -> bool {
        self.is_beyond(stamp, 2 * self.options.max_clock_skew_ms)
    }

    /// Whether a timestamp is more than `ahead_ms` ahead of this node's clock, and some peer's
    /// clock agrees with this node's.
    fn is_beyond(&self, stamp: Hlc, ahead_ms: u64) -> bool {
        let until_ms = self.now.wall_ms.saturating_add(ahead_ms);
        let keeps_time = |peer: NodeId| {
            let oldest = self.gossip.low_watermark([peer]);
            oldest != Hlc::ZERO && oldest.millis() <= until_ms
        };
        stamp.millis() > until_ms && self.peers.connected().into_iter().any(keeps_time)
    }

    /// Whether this node's clock was set back so far that peers reject its timestamps. Other nodes
    /// coordinate its writes meanwhile. This is false if the peers are equally far ahead, or if
    /// there are none.
    pub fn is_ahead(&self) -> bool {
        self.is_beyond(self.clock.last(), self.options.max_clock_skew_ms)
    }
}
