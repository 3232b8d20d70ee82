//! Joining a cluster. A node without a cluster first connects to all members and then asks to be
//! added. Requests need a quorum among the next owners too, so every coordinator should be able to
//! reach the node before a record names it.
//!
//! No operator command precedes a join, so the node itself checks that its share of the data fits
//! on its disk.

use moim_core::NodeId;
use moim_protocol::api::Effect;
use moim_protocol::membership::{Change, ClusterRecord};
use moim_protocol::message::{MembershipMessage, Message, OpId, OverviewMessage};
use moim_protocol::status::changes::Survey;
use moim_protocol::status::heat::HeatReport;
use moim_state::node_state::NodeState;

use super::{RingChange, assess};

/// After this long, the node asks to join even if it could not connect to every member.
const MEET_MS: u64 = 3_000;

/// The interval at which a node whose share did not fit checks again.
const RECHECK_MS: u64 = 5_000;

/// The cluster that this node joins, as a member has described it.
#[derive(Debug)]
pub(super) struct JoinState {
    pub(super) record: Box<ClusterRecord>,
    pub(super) since_mono_ms: u64,
    /// The members' reports of how much data they hold.
    survey: Survey,
    pub(super) room: Room,
}

/// The result of checking this node's share against its disk.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Room {
    Unchecked,
    Enough,
    /// The share does not fit, for this reason. The check is repeated at the given time.
    Lacking(String, u64),
}

impl RingChange {
    /// Handles the record that a member has sent to describe the cluster.
    pub(crate) fn on_description(&mut self, record: ClusterRecord, state: &mut NodeState) {
        let known = self.joining.as_ref();
        if known.is_some_and(|known| known.record.version >= record.version) {
            return;
        }
        let since_mono_ms = known.map_or(state.now.mono_ms, |known| known.since_mono_ms);
        let (record, survey) = (Box::new(record), Survey::default());
        let room = if state.options.checks_join_room { Room::Unchecked } else { Room::Enough };
        state.effects.push(Effect::Introduced(record.clone()));
        self.joining = Some(JoinState { record, since_mono_ms, survey, room });
    }

    /// Stores the report that a member has sent to this node before it joins.
    pub(crate) fn on_report(&mut self, from: NodeId, report: Box<HeatReport>) {
        if let Some(joining) = &mut self.joining {
            joining.survey.reports.insert(from, Ok(report));
        }
    }

    /// Advances the check of this node's disk. Returns whether the node may ask to join.
    fn has_room(&mut self, state: &mut NodeState) -> bool {
        let fitness = self.fitness(state);
        let Some(joining) = &mut self.joining else { return false };
        let mono_ms = state.now.mono_ms;
        match joining.room {
            Room::Enough => return true,
            Room::Lacking(_, again_mono_ms) if mono_ms < again_mono_ms => return false,
            _ => {}
        }
        let is_member = |node: &NodeId| joining.record.member(*node).is_some();
        let (members, others): (Vec<_>, Vec<_>) =
            state.peers.connected().into_iter().partition(is_member);
        for &member in &members {
            state.send_plain(member, Message::Overview(OverviewMessage::Heat { op: OpId(0) }));
        }
        let usage = state.heat.usage;
        let has_figures = usage.disk_size_bytes > 0
            && members.iter().all(|it| joining.survey.reports.contains_key(it));
        if !has_figures && mono_ms < joining.since_mono_ms + MEET_MS {
            return false;
        }
        // The other nodes of this server join too, and share its disk.
        let siblings = others.iter().filter_map(|&node| state.peers.info_of(node));
        let server = siblings
            .filter(|info| info.member.machine == state.info.member.machine)
            .chain([&state.info]);
        let own = HeatReport { usage, fitness, ..HeatReport::default() };
        joining
            .survey
            .reports
            .extend(server.clone().map(|info| (info.member.node, Ok(Box::new(own.clone())))));
        let joins: Vec<_> = server.map(|info| Change::Join(Box::new(info.clone()))).collect();
        let lack = assess::joiner_lacks_room(
            &joining.record,
            state.placement.configured(),
            &joins,
            &joining.survey,
        );
        joining.room =
            lack.map_or(Room::Enough, |reason| Room::Lacking(reason, mono_ms + RECHECK_MS));
        joining.room == Room::Enough
    }

    /// Asks the members to add this node. The request is repeated every tick, because a member may
    /// have restarted.
    pub(super) fn ask_to_join(&mut self, state: &mut NodeState) {
        if state.halted.is_some() || !self.has_room(state) {
            return;
        }
        let Some(joining) = &self.joining else { return };
        let members = joining.record.members.iter().map(|info| info.member.node);
        let has_met_all = { members }.all(|node| state.peers.is_connected(node));
        if has_met_all || state.now.mono_ms >= joining.since_mono_ms + MEET_MS {
            for peer in state.peers.connected() {
                state.send_plain(peer, Message::Membership(MembershipMessage::Join));
            }
        }
    }
}
