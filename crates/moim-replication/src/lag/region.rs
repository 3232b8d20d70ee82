//! The reports about one other region, and the lag that they prove.

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::message::regions::{ReceiverReport, SenderReport};
use moim_state::node_state::NodeState;

use super::compared;
use super::moment::Moment;

/// A link counts as congested once no round of reports has been without a backlog for this long.
const IDLE_MS: u64 = 5_000;

/// This node hears within this time that a peer has reached an absent member again.
const RETURN_MS: u64 = 1_000;

/// The latest report of a member.
#[derive(Clone, Copy, Debug, Default)]
struct Report {
    asked: Moment,
    record: u64,
    /// The last reports without a backlog, and without hints.
    idle: Moment,
    unhinted: Moment,
    /// A remote member has delivered the writes between its gap and `delivered`.
    gap: Moment,
    delivered: Moment,
    /// Comparisons have brought a local member the writes up to this time.
    compared: Moment,
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Region {
    pub(super) name: String,
    /// Its members, sorted.
    pub(super) members: Vec<NodeId>,
    /// When this node began to ask about it.
    pub(super) first_mono_ms: u64,
    /// The local region has all its writes up to this time.
    pub(super) covered: Moment,
    /// When neither region last had a backlog for the other.
    pub(super) idle: Moment,
    /// Comparisons have brought the writes that its owners had stored at this time.
    compared: Moment,
    /// The reports of its members and of the local ones. Only a monitor gets all of them.
    reports: VecMap<NodeId, Report>,
}

impl Region {
    pub(super) fn new(name: &str, state: &NodeState) -> Self {
        Self {
            name: name.to_owned(),
            members: Vec::new(),
            first_mono_ms: state.now.mono_ms,
            covered: Moment::NEVER,
            idle: Moment::NEVER,
            compared: Moment::NEVER,
            reports: VecMap::new(),
        }
    }

    /// Returns whether the region still has members.
    pub(super) fn follow_record(&mut self, state: &NodeState) -> bool {
        self.members = state.members_in(&self.name);
        self.reports.retain(|&node, report| {
            // The member may own other partitions now.
            report.compared = Moment::NEVER;
            state.record().is_some_and(|record| record.member(node).is_some())
        });
        !self.members.is_empty()
    }

    fn report_of(&self, node: NodeId) -> Report {
        self.reports.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn on_sent(
        &mut self,
        from: NodeId,
        asked: Moment,
        sent: SenderReport,
        state: &NodeState,
    ) {
        let report = self.reports.entry(from).or_default();
        if asked < report.asked {
            return;
        }
        report.asked = asked;
        report.record = sent.record;
        report.gap = Moment::now(state).latest(sent.gap_age_ms);
        report.delivered = asked.earliest(sent.delivered_age_ms);
        if !sent.has_backlog {
            report.idle = asked;
        }
        if !sent.has_hints {
            report.unhinted = asked;
        }
    }

    pub(super) fn on_received(
        &mut self,
        from: NodeId,
        asked: Moment,
        received: &ReceiverReport,
        state: &NodeState,
    ) {
        self.covered = self.covered.max(asked.earliest(received.lag_ms));
        self.idle = self.idle.max(asked.earliest(received.idle_age_ms));
        let report = self.reports.entry(from).or_default();
        if received.record == state.placement.version() {
            report.compared = report.compared.max(asked.earliest(received.compared_age_ms));
        }
        if !received.has_backlog {
            report.idle = report.idle.max(asked);
        }
    }

    /// Whether a member has been absent since before the comparisons, so it has nothing to add.
    fn is_replaced(&self, member: NodeId, state: &NodeState) -> bool {
        state.absent_mono_ms(member).is_some_and(|since_ms| Moment::at(since_ms) < self.compared)
    }

    /// Whether the writes from before a member's gap have arrived.
    fn is_gap_closed(&self, report: Report, state: &NodeState) -> bool {
        // A member with another record may not know of a neighbour's removal.
        report.record == state.placement.version() && report.gap <= self.covered.max(self.compared)
    }

    /// Whether the lag waits for comparisons.
    pub(super) fn needs_comparisons(&self, state: &NodeState) -> bool {
        let is_open = |&member: &NodeId| {
            !self.is_replaced(member, state)
                && (!state.is_linked(member) || !self.is_gap_closed(self.report_of(member), state))
        };
        self.members.iter().any(is_open) || self.members.iter().all(|&it| state.is_absent(it))
    }

    /// Takes the local members' comparisons into account.
    pub(super) fn count_comparisons(&mut self, local: &[NodeId], state: &NodeState) {
        let compared = compared::by_region(local, |node| self.report_of(node).compared, state);
        // Comparisons do not find the writes that only fallbacks hold.
        let hinted_since = |&member: &NodeId| {
            let report = self.report_of(member);
            (state.is_linked(member) || report.unhinted < report.asked).then_some(report.unhinted)
        };
        let compared = self.members.iter().filter_map(hinted_since).fold(compared, Moment::min);
        self.compared = self.compared.max(compared);
        self.update(local, state);
    }

    /// Advances [`Self::covered`] and [`Self::idle`] as far as the reports allow.
    pub(super) fn update(&mut self, local: &[NodeId], state: &NodeState) {
        let covered_of = |member: NodeId| {
            let report = self.report_of(member);
            let is_closed = self.is_gap_closed(report, state);
            match (is_closed, state.is_linked(member)) {
                (true, true) => report.delivered,
                (false, true) => report.delivered.min(self.compared),
                // Only comparisons with its neighbours bring the later writes of such a member.
                (true, false) => report.delivered.max(self.compared),
                (false, false) => self.compared,
            }
        };
        let senders = self.members.iter().copied().filter(|&it| !self.is_replaced(it, state));
        let margin_ms = if senders.clone().count() < self.members.len() { RETURN_MS } else { 0 };
        let covered = senders.map(covered_of).min().unwrap_or(self.compared).minus(margin_ms);
        self.covered = self.covered.max(covered);

        let idle_among = |members: &[NodeId]| {
            let linked = members.iter().filter(|&&member| state.is_linked(member));
            linked.map(|&member| self.report_of(member).idle).min().unwrap_or_default()
        };
        self.idle = self.idle.max(idle_among(&self.members).min(idle_among(local)));
    }

    pub(super) fn is_idle(&self, state: &NodeState) -> bool {
        self.idle.age_ms(state).is_some_and(|age_ms| age_ms < IDLE_MS)
    }
}
