//! The state from which a node decides that one peer is *late*. `node_state/late` has the rules.

use moim_core::NodeId;
use moim_protocol::message::fence::DiskReport;

/// Reads ask a peer last for this many milliseconds after it was late.
const LAGGING_MS: u64 = 1_000;

/// A bypassed peer that answers again has this many milliseconds to announce that it yields.
const ANNOUNCEMENT_MS: u64 = 50;

/// A delay is remembered for one or two periods of this many milliseconds.
const PERIOD_MS: u64 = 2_500;

/// The longest of some recent delays.
#[derive(Debug, Default)]
pub(crate) struct LongestDelay {
    period: u64,
    current_ms: u64,
    previous_ms: u64,
}

impl LongestDelay {
    #[inline]
    pub(crate) fn record(&mut self, delay_ms: u64, mono_ms: u64) {
        let period = mono_ms / PERIOD_MS;
        if period != self.period {
            *self = Self { period, current_ms: 0, previous_ms: self.ms(mono_ms) };
        }
        self.current_ms = self.current_ms.max(delay_ms);
    }

    pub(crate) fn ms(&self, mono_ms: u64) -> u64 {
        match (mono_ms / PERIOD_MS).saturating_sub(self.period) {
            0 => self.current_ms.max(self.previous_ms),
            1 => self.current_ms,
            _ => 0,
        }
    }
}

/// A ping that was sent because a request is waiting. Any message from the peer ends it.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    pub(crate) sent_mono_ms: u64,
    /// When the probe's next timer is due.
    pub(crate) check_mono_ms: u64,
    pub(crate) is_late: bool,
    pub(crate) witness: Witness,
    /// The nodes that have asked this node to be their witness.
    pub(crate) askers: Vec<NodeId>,
}

/// The progress in getting another node's opinion of the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Witness {
    #[default]
    NotNeeded,
    Chosen(NodeId),
    Asked,
    Agrees,
    /// Both nodes have found the peer late, and this node has bypassed it.
    Done,
}

/// What this node knows about the delays of one peer.
#[derive(Debug, Default)]
pub struct Lateness {
    pub(crate) probe: Option<Box<Probe>>,
    /// The longest recent wait for the answer to a ping.
    pub(crate) longest_wait: LongestDelay,
    pub(crate) bypassed_until_mono_ms: u64,
    pub(crate) yields_until_mono_ms: u64,
    lagging_until_mono_ms: u64,
    /// The last report on the peer's disk, and the time until which it is valid.
    pub(crate) disk: (DiskReport, u64),
}

impl Lateness {
    /// Records a message from the peer. `pinged_mono_ms` is the time of an unanswered periodic ping.
    #[inline]
    pub(super) fn heard(&mut self, pinged_mono_ms: Option<u64>, mono_ms: u64) {
        if let Some(pinged_ms) = pinged_mono_ms {
            self.longest_wait.record(mono_ms.saturating_sub(pinged_ms), mono_ms);
        }
        let Some(probe) = self.probe.take() else { return };
        self.longest_wait.record(mono_ms.saturating_sub(probe.sent_mono_ms), mono_ms);
        if probe.is_late {
            self.lagging_until_mono_ms = mono_ms + LAGGING_MS;
            self.bypassed_until_mono_ms =
                self.bypassed_until_mono_ms.min(mono_ms + ANNOUNCEMENT_MS);
        }
    }

    pub(crate) fn is_late(&self) -> bool {
        self.probe.as_ref().is_some_and(|probe| probe.is_late)
    }

    /// Whether other owners should lead instead of the peer.
    pub(crate) fn is_bypassed(&self, mono_ms: u64) -> bool {
        mono_ms < self.bypassed_until_mono_ms.max(self.yields_until_mono_ms)
    }

    /// The valid report on the peer's disk. Without one, the disk counts as fast.
    pub(crate) fn disk_report(&self, mono_ms: u64) -> DiskReport {
        if mono_ms < self.disk.1 { self.disk.0 } else { DiskReport::default() }
    }

    /// Whether reads should prefer other replicas.
    pub fn is_lagging(&self, mono_ms: u64) -> bool {
        self.is_late()
            || mono_ms < self.lagging_until_mono_ms.max(self.yields_until_mono_ms)
            || self.disk_report(mono_ms).yields
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_forgotten_after_the_next_period() {
        let mut longest = LongestDelay::default();
        longest.record(40, 100);
        longest.record(2, PERIOD_MS);
        assert_eq!([1, 2, 3].map(|period| longest.ms(period * PERIOD_MS)), [40, 2, 0]);
    }
}
