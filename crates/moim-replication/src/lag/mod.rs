//! The replication lag: how far this data centre, or *region*, is behind each other one.
//!
//! If the lag is L, every local majority of a key's owners has each write that the other region
//! acknowledged more than L ago, or a later version. The lag may be too high, but never too low.
//!
//! One node of a region is its *monitor*. It asks all members for a report once a second, and the
//! other local nodes ask the monitor. Every result is a bound that stays true, so any number of
//! nodes may be monitors at once.
//!
//! - A remote member reports up to which time its queue has delivered its writes.
//! - It also reports its last *gap*: a dropped item, a restart, or the removal of a neighbour.
//!   The lag does not pass a gap until later comparisons have covered all partitions.
//! - An absent member counts no longer once comparisons after its absence have done so. The lag
//!   therefore omits a write below the namespace's level while all its copies are unreachable
//!   or refilling.
//!
//! The same reports tell anti-entropy whether a link has a backlog.
//!
//! | file | contents |
//! |---|---|
//! | `moment` | times without a wall clock |
//! | `region` | the reports about one other region, and the lag that they prove |
//! | `compared` | the time that comparisons have covered |

mod compared;
mod moment;
mod region;

use moim_core::NodeId;
use moim_core::sort::CompactSort as _;
use moim_protocol::message::Message;
use moim_protocol::message::fence::ClockReading;
use moim_protocol::message::regions::{LagMessage, ReceiverReport, SenderReport};
use moim_protocol::rule::Safeguard;
use moim_protocol::status::ReplicationLag;
use moim_state::node_state::NodeState;

use moment::Moment;
use region::Region;

/// A node reports no lag for this long while it knows none. It then reports the time since 1970.
const UNKNOWN_MS: u64 = 30_000;

/// The writes that this node still has to deliver to a region. Times are on the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Undelivered {
    /// The last time at which this node may have given up on a write.
    pub gap_mono_ms: Option<u64>,
    /// No pending write began before this time. It is `None` if that is unknown.
    pub oldest_mono_ms: Option<u64>,
    pub has_hints: bool,
    pub has_backlog: bool,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Lag {
    /// The version of the cluster record that the members are from.
    record: u64,
    /// The members in this node's region, sorted.
    local: Vec<NodeId>,
    others: Vec<Region>,
    /// When a local member was last removed. Its queues are gone with it.
    removal_mono_ms: Option<u64>,
}

impl Lag {
    /// Follows the members of the cluster record. It must see each record that the node adopts.
    pub fn follow_record(&mut self, state: &NodeState) {
        let Some(record) = state.record().filter(|it| it.version != self.record) else { return };
        let local = state.members_in(&state.info.member.dc);
        let has_skipped = self.record != 0 && record.version > self.record + 1;
        if has_skipped || self.local.iter().any(|it| local.binary_search(it).is_err()) {
            self.removal_mono_ms = Some(state.now.mono_ms);
        }
        self.local = local;
        self.record = record.version;
        for name in record.members.iter().map(|info| &info.member.dc) {
            if *name != state.info.member.dc && self.others.iter().all(|it| it.name != *name) {
                self.others.push(Region::new(name, state));
            }
        }
        self.others.retain_mut(|region| region.follow_record(state));
        self.others.compact_sort_by(|one, other| one.name.cmp(&other.name));
    }

    /// Asks for reports.
    pub fn on_tick(&mut self, state: &mut NodeState) {
        self.follow_record(state);
        let is_congested =
            |region: &&Region| state.keeps(Safeguard::QueuesFirst) && !region.is_idle(state);
        let congested = self.others.iter().filter(is_congested).map(|it| it.name.clone());
        state.regions.congested = congested.collect();
        if self.others.is_empty() || state.halted.is_some() {
            return;
        }
        state.note_clock_reading();
        let monitor = self.monitor(state);
        if monitor != state.own() {
            return ask(monitor, false, state);
        }
        let mut wants_comparisons = false;
        for region in &mut self.others {
            if region.needs_comparisons(state) {
                wants_comparisons = true;
                region.count_comparisons(&self.local, state);
            }
        }
        for member in self.members() {
            ask(member, wants_comparisons, state);
        }
    }

    fn members(&self) -> impl Iterator<Item = NodeId> {
        self.local.iter().chain(self.others.iter().flat_map(|region| &region.members)).copied()
    }

    /// The first local node that reaches all members that this node reaches.
    fn monitor(&self, state: &NodeState) -> NodeId {
        let is_suitable = |&node: &NodeId| {
            let reaches = |it| it == node || !state.is_linked(it) || state.are_linked(node, it);
            node == state.own()
                || (state.is_linked(node)
                    && state.peers.record_of(node) == self.record
                    && self.members().all(reaches))
        };
        self.local.iter().copied().find(is_suitable).unwrap_or_else(|| state.own())
    }

    /// Answers a node in another region.
    pub fn sender_report(&mut self, undelivered: Undelivered, state: &NodeState) -> SenderReport {
        self.follow_record(state);
        let age_ms = |at_ms| state.now.mono_ms - at_ms;
        SenderReport {
            record: self.record,
            gap_age_ms: undelivered.gap_mono_ms.max(self.removal_mono_ms).map(age_ms),
            delivered_age_ms: undelivered.oldest_mono_ms.map(age_ms),
            has_hints: undelivered.has_hints,
            has_backlog: undelivered.has_backlog,
        }
    }

    /// Answers a node in this region.
    pub fn receiver_reports(
        &mut self,
        wants_comparisons: bool,
        has_backlog: impl Fn(&str) -> bool,
        state: &NodeState,
    ) -> Vec<ReceiverReport> {
        self.follow_record(state);
        let report = |region: &Region| {
            let compared = wants_comparisons.then(|| compared::by_node(&region.members, state));
            ReceiverReport {
                region: region.name.clone(),
                record: self.record,
                lag_ms: region.covered.age_ms(state),
                compared_age_ms: compared.and_then(|it| it.age_ms(state)),
                idle_age_ms: region.idle.age_ms(state),
                has_backlog: has_backlog(&region.name),
            }
        };
        self.others.iter().map(report).collect()
    }

    /// Handles the answer of a node in another region.
    pub fn on_sent(
        &mut self,
        from: NodeId,
        asked: ClockReading,
        report: SenderReport,
        state: &NodeState,
    ) {
        let Some(asked) = Moment::of_question(asked, state) else { return };
        if let Some(region) = self.others.iter_mut().find(|it| it.members.contains(&from)) {
            region.on_sent(from, asked, report, state);
            region.update(&self.local, state);
        }
    }

    /// Handles the answer of a node in this region.
    pub fn on_received(
        &mut self,
        from: NodeId,
        asked: ClockReading,
        reports: &[ReceiverReport],
        state: &NodeState,
    ) {
        let Some(asked) = Moment::of_question(asked, state) else { return };
        for region in &mut self.others {
            if let Some(report) = reports.iter().find(|it| it.region == region.name) {
                region.on_received(from, asked, report, state);
            }
        }
    }

    /// The lag behind each other region.
    pub fn views(&self, state: &NodeState) -> Vec<ReplicationLag> {
        let is_refilled = self.is_refilled_from_elsewhere(state);
        let view = |region: &Region| {
            // The time is that of the last turn, and an idle node has few turns.
            let covered = region.covered.minus(state.options.ping_interval_ms.into());
            let known_ms = if is_refilled { None } else { covered.age_ms(state) };
            let is_overdue = state.now.mono_ms >= region.first_mono_ms + UNKNOWN_MS;
            let lag_ms = known_ms.or_else(|| is_overdue.then_some(state.now.wall_ms))?;
            Some(ReplicationLag { from: region.name.clone(), lag_ms })
        };
        self.others.iter().filter_map(view).collect()
    }

    /// Whether this node has lost its disk, and no local co-owner has the delivered writes either.
    fn is_refilled_from_elsewhere(&self, state: &NodeState) -> bool {
        let has_data = |&it: &NodeId| self.local.contains(&it) && !state.gossip.is_refilling(it);
        state.completeness.refill.is_some() && !state.placement.co_owners().iter().any(has_data)
    }
}

fn ask(node: NodeId, wants_comparisons: bool, state: &mut NodeState) {
    if node == state.own() || state.peers.is_connected(node) {
        let question = LagMessage::Question { asked: state.clock_reading(), wants_comparisons };
        state.send_plain(node, Message::Lag(Box::new(question)));
    }
}
