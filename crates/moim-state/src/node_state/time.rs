//! Asks other machines for their clocks, and sets the time of the turn. [`crate::time`] has the rules.
//!
//! A node asks instead of reading the clock reports, because only a round trip shows how old a
//! reading is.

use moim_core::maps::{VecMap, VecSet};
use moim_core::sort::CompactSort as _;
use moim_core::{MachineId, NodeId};
use moim_protocol::api::Now;
use moim_protocol::message::Message;
use moim_protocol::message::clock::ClockMessage;
use moim_protocol::rule::Safeguard;

use super::NodeState;
use crate::time::{POLL_MS, SOURCES_MAX};

/// The interval between questions while the time is in question, in milliseconds.
const URGENT_POLL_MS: u64 = 200;

/// The machines that this node can ask, and when it asks them next.
#[derive(Debug, Default)]
pub(super) struct TimeSources {
    /// The version of the cluster record that the next two fields follow.
    record: u64,
    /// The number of machines, or 0 if the node has no record.
    machines: usize,
    /// The members on other machines, in the order in which this node chooses them.
    members: Vec<(NodeId, MachineId)>,
    asked_mono_ms: Option<u64>,
    /// The number of jumps that each peer has reported.
    jumps: VecMap<NodeId, u64>,
}

impl NodeState {
    /// Sets the time of a new turn from a reading of the machine's clocks.
    #[inline]
    pub fn begin_at(&mut self, machine: Now) {
        if self.time.pass(machine) {
            self.time_sources.asked_mono_ms = None;
        }
        self.take_time();
    }

    #[inline]
    fn take_time(&mut self) {
        self.now = self.time.now();
        // A node without a record does not know yet whether other machines will correct it.
        if self.placement.record().is_some() && !self.lacks_time() {
            self.latest_wall_ms = self.latest_wall_ms.max(self.now.wall_ms);
        }
    }

    /// Updates the list of machines if the cluster record has changed.
    #[inline]
    pub fn follow_time_sources(&mut self) {
        if self.time_sources.record != self.placement.version() {
            self.list_time_sources();
        }
    }

    fn list_time_sources(&mut self) {
        let Some(record) = self.placement.record() else { return };
        let (sources, own) = (&mut self.time_sources, &self.info.member);
        sources.record = record.version;
        let members = record.members.iter().map(|info| &info.member);
        let mut others: Vec<_> = members.filter(|it| it.machine != own.machine).collect();
        // Near machines answer sooner. Each node begins after its own id, which spreads the load.
        others.compact_sort_by_key(|it| (it.dc != own.dc, it.node.0.wrapping_sub(own.node.0)));
        sources.members = others.iter().map(|it| (it.node, it.machine)).collect();
        sources.machines = others.iter().map(|it| it.machine).collect::<VecSet<_>>().len() + 1;
        if others.is_empty() {
            self.time.trust_machine();
            self.take_time();
        }
    }

    /// Whether the node has not been able to compare its clock since its start.
    #[inline]
    pub fn lacks_time(&self) -> bool {
        !self.time.is_known() && self.time_sources.machines > 0
    }

    /// Whether the node must issue no needless timestamp. If its clock is ahead, its timestamps
    /// could never go back.
    #[inline]
    pub fn avoids_stamps(&self) -> bool {
        self.lacks_time() && self.keeps(Safeguard::LoneStamps)
    }

    /// Whether the time is in question, and a connected peer can answer.
    #[inline]
    pub fn awaits_time(&self) -> bool {
        self.time.is_in_question() && self.time_sources().any(|it| self.peers.is_connected(it))
    }

    /// The members on other machines.
    pub fn time_sources(&self) -> impl Iterator<Item = NodeId> {
        self.time_sources.members.iter().map(|&(node, _)| node)
    }

    /// Goes on with the former time, if the node has one.
    pub fn stop_awaiting_time(&mut self) {
        self.time.give_up();
    }

    /// The time that most clocks have reached, in Unix milliseconds, or 0 if that is unknown. A value
    /// may be reclaimed only if it expired before this time, with a further margin for clock skew.
    pub fn passed_ms(&self) -> u64 {
        if self.placement.record().is_some() && self.time.is_known() { self.now.wall_ms } else { 0 }
    }

    /// Notes that a peer has connected or disconnected.
    pub fn forget_time_of(&mut self, peer: NodeId) {
        self.time.lose(peer);
        self.time_sources.jumps.remove(&peer);
        if self.time.is_in_question() {
            self.time_sources.asked_mono_ms = None;
        }
    }

    /// Asks a few machines for their clocks, if that is due.
    #[inline]
    pub fn poll_time(&mut self) {
        let interval_ms = if self.time.is_in_question() { URGENT_POLL_MS } else { POLL_MS };
        let asked_mono_ms = self.time_sources.asked_mono_ms;
        let is_due = asked_mono_ms.is_none_or(|asked| self.now.mono_ms >= asked + interval_ms);
        if is_due && self.time_sources.machines > 1 {
            self.ask_for_time();
        }
    }

    fn ask_for_time(&mut self) {
        self.time_sources.asked_mono_ms = Some(self.now.mono_ms);
        let mut members = self.time_sources.members.clone();
        members.retain(|&(node, _)| self.peers.is_connected(node));
        members.compact_sort_by_key(|&(node, _)| !self.peers.is_up(node));
        let mut asked = VecSet::default();
        for (node, machine) in members {
            if asked.len() < SOURCES_MAX && asked.insert(machine) {
                self.send_plain(node, Message::Clock(ClockMessage::Question(self.time.question())));
            }
        }
        // This ends a dispute that no further machine has decided.
        if self.time.is_in_question() {
            self.decide_time();
        }
    }

    pub fn on_clock_message(&mut self, from: NodeId, message: ClockMessage) {
        let members = &self.time_sources.members;
        let source = members.iter().copied().find(|&(node, _)| node == from);
        match message {
            ClockMessage::Question(question) => {
                let report = self.time.report(&self.options);
                self.send_plain(from, Message::Clock(ClockMessage::Answer(question, report)));
                let Some((_, machine)) = source else { return };
                if self.time_sources.jumps.insert(from, question.jumps).unwrap_or(0)
                    < question.jumps
                {
                    // The majority may have changed.
                    self.time.forget(machine);
                    self.time_sources.asked_mono_ms = None;
                }
            }
            ClockMessage::Answer(question, report) => {
                if source.is_some_and(|it| self.time.hear(it, question, report, &self.options)) {
                    self.decide_time();
                }
            }
        }
    }

    fn decide_time(&mut self) {
        self.time.decide(self.time_sources.machines, &self.options);
        self.take_time();
    }
}
