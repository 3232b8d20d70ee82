//! Handles peers that connect and disconnect: checks their hellos, drives the founding of a
//! cluster, and stores the node's first cluster record.

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::api::Effect;
use moim_protocol::membership::{
    ClusterRecord, FeatureLevel, Hello, HelloRejection, MemberInfo, PROTOCOL, PROTOCOL_MIN,
};
use moim_protocol::message::{MembershipMessage, Message};
use moim_protocol::rule::Safeguard;
use moim_protocol::{keyspace, wire};
use moim_state::completeness::RejoinCheck;
use moim_state::founding::FoundingStep;
use moim_state::node_state::{KeptRecord, NOTHING, NodeState, Timer};
use moim_storage::{Family, Write};

use super::Node;

impl Node {
    pub(crate) fn on_peer_up(&mut self, hello: &Hello) {
        let node = hello.info.member.node;
        self.note_settings_of(hello);
        let uptime_ms = self.state.uptime_ms();
        if self.state.keeps(Safeguard::ExistingCluster)
            && let Some(founding) = &mut self.state.founding
        {
            founding.note_cluster_of(hello, uptime_ms);
        }
        if let Err(refused) = self.check_lineage(hello).and_then(|()| self.check_hello(hello)) {
            if matches!(refused, HelloRejection::Settings(_)) {
                // The peer sends its settings too. Both sides disconnect when they can name the
                // differences.
                return self.send_settings(node);
            }
            if matches!(refused, HelloRejection::Stranger | HelloRejection::Excluded)
                && hello.cluster.is_some()
            {
                // The peer was removed while it was away. Send it the record, so that it finds out.
                let record = self.record().cloned();
                let record = record
                    .map(|record| Message::Membership(MembershipMessage::Record(Box::new(record))));
                self.state.effects.extend(record.map(|record| Effect::Send(node, record)));
            }
            self.state.effects.push(Effect::Disconnect(node, refused.to_string()));
            return;
        }
        self.check_own_disk(hello);
        if self.state.peers.is_connected(node) {
            // Requests sent on the connection that this one replaces may never be answered.
            self.give_up_on(node);
        }
        self.stability.forget_completeness_of(node, &mut self.state);
        self.state.peers.up(hello, self.state.now.mono_ms, &self.state.options);
        if self
            .record()
            .is_some_and(|ours| ours.version == hello.record && ours.member(node).is_none())
        {
            self.state.peers.has_left(node, self.state.now.mono_ms);
        }
        if self.state.founding.is_some() {
            self.meet_founder(hello);
        } else if hello.cluster.is_none() {
            self.send_record(node);
        }
        self.compare_records_with_new(node);
        self.greet(&hello.info);
        self.state.forget_clock_reports_of(node);
        self.state.send_clock_report_to(node);
        self.anti_entropy.on_peer_up(node, &self.state);
        self.channels.on_peer_up(node, &mut self.state);
        self.replica.deliver(node, &mut self.state);
    }

    /// Counts a peer as a founder, unless it is joining or already belongs to a cluster. A joiner
    /// receives the record once the founding is complete. A peer with a cluster sends its record if
    /// this node is one of its members.
    fn meet_founder(&mut self, hello: &Hello) {
        let is_founder = hello.cluster.is_none() && !hello.joins;
        if let Some(founding) = self.state.founding.as_mut().filter(|_| is_founder) {
            founding.meet(hello);
        }
        self.go_on_founding();
    }

    fn go_on_founding(&mut self) {
        let uptime_ms = self.state.uptime_ms();
        let NodeState { founding, peers, .. } = &mut self.state;
        if let Some(founding) = founding {
            founding.note_uptime(uptime_ms, |node| peers.is_connected(node));
            founding.forget_replaced(|node| peers.is_connected(node));
            let step = founding.step();
            self.founding_step(step);
        }
    }

    fn check_hello(&self, hello: &Hello) -> Result<(), HelloRejection> {
        let own = self.state.own();
        let node = hello.info.member.node;
        match (self.state.placement.record(), hello.cluster) {
            _ if hello.protocol >> 8 != PROTOCOL >> 8 => {
                Err(HelloRejection::Protocol(hello.protocol))
            }
            _ if hello.protocol < PROTOCOL_MIN => Err(HelloRejection::TooOld(hello.protocol)),
            (Some(ours), _) if hello.protocol < ours.level.protocol() => {
                Err(HelloRejection::Level(hello.protocol, ours.level))
            }
            _ if node == own => Err(HelloRejection::Duplicate),
            (Some(ours), Some(theirs)) if ours.cluster != theirs => {
                Err(HelloRejection::Cluster(theirs))
            }
            _ if !self.accepts_settings_of(hello) => Err(HelloRejection::Settings(Vec::new())),
            // A peer with a newer record may have joined. A peer with the same record has left, but
            // may still have to hand over writes that it accepted before it knew.
            (Some(ours), _)
                if ours.member(node).is_none() && !hello.joins && hello.record < ours.version =>
            {
                Err(HelloRejection::Stranger)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn on_peer_down(&mut self, node: NodeId) {
        self.state.peers.down(node, self.state.now.mono_ms, &self.state.options);
        self.state.drain.heard_by(node);
        self.may_have_other_links = true;
        self.peer_settings.forget(node);
        self.consensus.on_peer_down(node);
        self.moments.on_peer_down(node);
        self.stability.forget_completeness_of(node, &mut self.state);
        self.give_up_on(node);
    }

    /// Stops all operations from waiting for `node`, which will send no more replies.
    fn give_up_on(&mut self, node: NodeId) {
        let state = &mut self.state;
        self.coordinator.delivery_mut().give_up_on(node, state);
        self.replica.give_up_on(node, state);
        self.consensus.give_up_relays(state);
        self.anti_entropy.give_up_on(node, state);
        self.channels.give_up_on(node, state);
        self.run_tasks();
    }

    pub(crate) fn on_peer_tick(&mut self) {
        let NodeState { placement, peers, now, .. } = &mut self.state;
        let hands_over = |node| placement.record().is_some_and(|it| it.awaits_return_of(node));
        for node in peers.part_for_good(now.mono_ms, hands_over) {
            let reason = "it is no longer a member of this cluster".to_owned();
            self.state.effects.push(Effect::Disconnect(node, reason));
            self.give_up_on(node);
        }
        let NodeState { placement, peers, now, options, .. } = &mut self.state;
        for node in peers.tick(placement.co_owners(), now.mono_ms, options) {
            self.state.send_plain(node, Message::Ping);
        }
        if self.state.review_delays() {
            self.coordinator.delivery_mut().renew_wake_ups(&mut self.state);
            self.consensus.renew_wake_ups(&mut self.state);
        }
        for node in self.state.peers.take_overdue(self.state.now.mono_ms, &self.state.options) {
            self.coordinator.delivery_mut().give_up_on(node, &mut self.state);
            self.channels.give_up_on(node, &mut self.state);
        }
        self.fence.send_deferred_wake_ups(&mut self.state);
        self.channels.on_tick(&mut self.state);
        self.invalidation.on_tick(&mut self.state);
        self.state.peers.judge_majority(&self.state.info.member.dc);
        self.state.refresh_full_disks();
        self.state.review_splits();
        self.may_have_other_links = true;
        self.judge_members();
        self.replica.read_hints(&mut self.state);
        self.go_on_founding();
        let next = self.state.now.mono_ms + u64::from(self.state.options.ping_interval_ms);
        self.state.timers.set(next, Timer::PeerTick);
    }

    pub(crate) fn on_founding(&mut self, from: NodeId, digest: u64) {
        if let Some(founding) = &mut self.state.founding {
            let step = founding.announced(from, digest);
            return self.founding_step(step);
        }
        // The peer has not learnt yet that all founders agree. The record counts as this node's
        // announcement, so it must be durable.
        if self.waits_for_fetches() {
            return;
        }
        let record = self.state.record().filter(|record| record.member(from).is_some());
        if let Some(record) = record.cloned() {
            let message = MembershipMessage::Record(Box::new(record));
            self.state.send_plain(from, Message::Membership(message));
        }
    }

    fn founding_step(&mut self, step: FoundingStep) {
        match step {
            FoundingStep::Wait => {}
            FoundingStep::Announce(digest) => {
                let Some(founding) = &mut self.state.founding else { return };
                let recipients = founding.recipients(self.state.peers.connected());
                self.announce_digest(digest, recipients);
            }
            FoundingStep::Adopt(record) => {
                // The others may have missed this node's announcement, and from now on it replies
                // with the record.
                self.announce_digest(record.cluster, self.state.peers.connected());
                self.keep_record(*record);
            }
            FoundingStep::Impossible(error) => {
                self.halt(format!("this cluster cannot be founded: {error}"));
            }
        }
    }

    /// Announces a digest once it is durable, because another founder may then adopt the record.
    fn announce_digest(&mut self, digest: u64, recipients: Vec<NodeId>) {
        let stored = self.announced.store(digest, &mut self.state.store);
        let reveals = if self.state.keeps(Safeguard::DurableDigest) { stored } else { NOTHING };
        for node in recipients {
            let message = MembershipMessage::Founding { digest };
            self.state.send(node, reveals, Message::Membership(message));
        }
    }

    pub(crate) fn on_record(&mut self, from: NodeId, record: ClusterRecord) {
        let Some(known) = self.state.placement.record() else {
            // A hello does not say which level the peer's cluster has.
            if !self.state.peers.speaks(from, record.level.protocol()) {
                if let Some(protocol) = self.peer_protocol(from) {
                    self.reject_older_peer(from, protocol, record.level);
                }
                return;
            }
            if !self.confirm_settings_by(from) {
                return;
            }
            if record.member(self.state.own()).is_some() {
                self.keep_record(record);
            } else if self.state.joins() {
                self.ring_change.on_description(record, &mut self.state);
            }
            return;
        };
        if record.cluster != known.cluster {
            return;
        }
        let version = known.version;
        if record.version > version {
            self.keep_later_record(record);
        } else if self.state.record().is_some() {
            // The peer may have missed this node's announcement of its version.
            self.state
                .send_plain(from, Message::Membership(MembershipMessage::Adopted { version }));
        }
    }

    /// Stores the node's first record, which takes effect once it is durable.
    fn keep_record(&mut self, record: ClusterRecord) {
        assert!(self.state.placement.record().is_none(), "the node already has a record");
        let (key, value) =
            (Bytes::from_static(keyspace::META_RECORD), wire::encode_record(&record));
        let batch = self.state.store.write(Write::Put { family: Family::Meta, key, value });
        // If a running cluster lists this node as an owner, the node has lost its disk. The exception
        // is a founder that has announced the cluster's digest. Only the first record can come from a
        // founding that is still in progress.
        let is_founder =
            self.announced.contains(record.cluster) && self.state.keeps(Safeguard::AnnouncedDigest);
        self.announced.clear(&mut self.state.store);
        let is_running = (record.version > 1 && self.state.keeps(Safeguard::WipedRecord))
            || self.state.peers.has_member_of(record.cluster);
        let may_have_served = is_running && !is_founder;
        let was_member = record.is_in_force(self.state.own()) && may_have_served;
        // A node that knows that it was a member does not try to found a cluster.
        let is_disk_lost = self.state.joins() && !self.state.options.is_volatile;
        (self.kept_record, self.kept_level) = (record.version, record.level);
        self.state.placement.set_record(record);
        self.state.founding = None;
        if was_member {
            self.begin_refill(is_disk_lost);
        }
        // A joining node cannot tell whether it has already voted in groups with a disk that it has lost since.
        if was_member || (may_have_served && self.state.placement.has_groups()) {
            self.forget_votes();
        }
        if is_running && is_founder {
            // The disk may be a snapshot that was taken during the founding.
            let NodeState { completeness, placement, info, now, .. } = &mut self.state;
            completeness.rejoin_check =
                RejoinCheck::new(info.member.node, placement.record(), now.mono_ms);
        }
        self.state.completeness.ring_changed(&self.state.placement);
        self.state.completeness.note_blank(self.state.store.trees());
        self.know_members();
        // Excluded members may have connected while this node had no record.
        self.disconnect_excluded();
        self.refuse_older_peers();
        self.state.when_kept(batch, KeptRecord::Current);
        self.restore_known_addresses();
    }

    /// Disconnects peers that are too old for the record's level. They connected before this node had the record.
    pub(super) fn refuse_older_peers(&mut self) {
        let Some(level) = self.state.placement.record().map(|record| record.level) else { return };
        for (node, protocol) in self.state.peers.forget_older(level.protocol()) {
            self.reject_older_peer(node, protocol, level);
        }
    }

    fn reject_older_peer(&mut self, node: NodeId, protocol: u16, level: FeatureLevel) {
        let reason = HelloRejection::Level(protocol, level).to_string();
        self.state.effects.push(Effect::Disconnect(node, reason));
        self.on_peer_down(node);
    }

    pub(crate) fn know_members(&mut self) {
        let (own, mono_ms) = (self.state.own(), self.state.now.mono_ms);
        let NodeState { placement, peers, gossip, .. } = &mut self.state;
        let Some(record) = placement.record() else { return };
        for info in record.members.iter().filter(|info| info.member.node != own) {
            peers.know(info, mono_ms);
        }
        gossip.set_members(&record.members, mono_ms);
    }

    /// Starts refilling all partitions of this node, because it has lost all or the latest part of
    /// its data.
    fn begin_refill(&mut self, is_disk_lost: bool) {
        let begun = self.state.completeness.begin_refill(is_disk_lost, &self.state.placement);
        self.state.completeness.note_blank(self.state.store.trees());
        self.state.stats.fillings += u64::from(begun);
    }

    /// Detects that peers remember durable batches of this node that its disk does not have, which
    /// means that the disk was lost or is an old copy. The node then answers *not ready* until it
    /// is refilled. Called at the start of each turn.
    pub(super) fn notice_lost_batches(&mut self) {
        let heard = self.state.gossip.heard_durable(self.state.own());
        let Some(heard) = heard.filter(|&heard| heard > self.state.store.last_batch()) else {
            return;
        };
        if self.state.store.batch_len() > 0 {
            self.state.end_batch();
        }
        self.state.store.continue_above(heard);
        debug_assert!(self.state.store.last_batch() >= heard, "the batch number was not advanced");
        // Without a record, the node is still joining, and will be refilled if it turns out to be a
        // member. The digests of an old disk must not prevent that.
        self.announced.clear(&mut self.state.store);
        if self.state.placement.record().is_none() || self.state.completeness.has_begun_refill {
            return;
        }
        self.refill_old_disk(None);
    }

    /// Ends the rejoin check once all peers have reported or it has timed out. Called at the start
    /// of each turn, after the check for lost batches.
    pub(super) fn end_rejoin_check(&mut self) {
        let mono_ms = self.state.now.mono_ms;
        self.state.completeness.rejoin_check.take_if(|check| check.is_over(mono_ms));
    }

    /// Tells peers that this node is draining, once it has finished the updates that no other node
    /// may run concurrently. Called at the end of each turn.
    pub(super) fn announce_drain(&mut self) {
        if !self.state.drain.is_unsaid() || self.coordinator.has_updates() {
            return;
        }
        let peers = self.state.peers.connected();
        for &peer in &peers {
            self.state.send_plain(peer, Message::Membership(MembershipMessage::Draining));
        }
        self.state.drain.said_to(peers);
    }

    /// Records new addresses of members. The stored record is updated without a new version,
    /// because addresses are not voted on and a restarted node needs them to find its peers.
    pub(crate) fn members_moved(&mut self, moved: &[MemberInfo]) {
        for info in moved {
            self.state.peers.moved(info);
        }
        if self.kept_record > self.state.placement.version() {
            // A newer record is being written, and must not be overwritten with the current one.
            self.moved_early.extend_from_slice(moved);
            return;
        }
        if let Some(record) = self.state.placement.move_members(moved) {
            let (key, value) =
                (Bytes::from_static(keyspace::META_RECORD), wire::encode_record(record));
            let batch = self.state.store.write(Write::Put { family: Family::Meta, key, value });
            self.state.when_kept(batch, KeptRecord::Current);
        }
    }
}

#[cfg(test)]
mod tests {
    use moim_core::MachineId;
    use moim_core::ring::{Member, PartitionCount, Ring};
    use moim_protocol::{Boot, Now};

    use super::*;

    fn info(number: u64) -> MemberInfo {
        let (node, machine) = (NodeId(number), MachineId(number));
        MemberInfo {
            member: Member { node, machine, zone: String::new(), dc: String::new(), weight: 1 },
            peer_address: number.to_string(),
            redis_address: String::new(),
            cluster_address: String::new(),
            http_address: String::new(),
        }
    }

    fn record(level: u8) -> ClusterRecord {
        let members = vec![info(1), info(2)];
        let placed = members.iter().map(|info| info.member.clone()).collect();
        let ring = Ring::found(PartitionCount::DEFAULT, placed, 2).unwrap();
        ClusterRecord {
            level: FeatureLevel::new(level).unwrap(),
            ..ClusterRecord::new(7, ring, members)
        }
    }

    /// Starts node 1, and lets node 2 connect with this protocol.
    fn meet(stored: Option<&ClusterRecord>, protocol: u16) -> Node {
        let stored_record = stored.map(wire::encode_record);
        let boot = Boot { stored_record, founding_members: 0, ..Boot::on_empty_disk(info(1)) };
        meet_after(boot, protocol)
    }

    fn meet_after(boot: Boot, protocol: u16) -> Node {
        let mut node = Node::new(Now { mono_ms: 1, wall_ms: 1 << 40 }, boot).unwrap();
        let (cluster, info) = (Some(7), info(2));
        node.on_peer_up(&Hello {
            protocol,
            cluster,
            info,
            record: 1,
            joins: false,
            ..node.hello()
        });
        node
    }

    fn names_remedy(node: &Node, level: u8) -> bool {
        let remedy = if level >= 7 { "upgrade that node" } else { "`moim upgrade finish`" };
        let mut effects = node.state.effects.iter();
        effects.any(|it| matches!(it, Effect::Disconnect(_, why) if why.contains(remedy)))
    }

    /// The founder's disk can be a snapshot from before the founding, and the cluster can still have its first record.
    #[test]
    fn a_founder_that_gets_the_first_record_from_a_running_member_refills() {
        let boot = Boot { founding_members: 2, ..Boot::on_empty_disk(info(1)) };
        let mut node = meet_after(boot, PROTOCOL);
        node.on_record(NodeId(2), ClusterRecord { version: 1, ..record(6) });
        assert!(node.state.completeness.has_begun_refill);
    }

    #[test]
    fn an_older_version_is_admitted_only_under_a_record_of_its_levels() {
        for (level, protocol, is_admitted) in [
            (1, 0x010a, false),
            (4, 0x0108, false),
            (4, 0x010a, false),
            (5, 0x0109, false),
            (5, 0x010a, false),
            (6, 0x0109, false),
            (6, 0x010a, true),
            (1, PROTOCOL, true),
            (4, PROTOCOL, true),
            (5, PROTOCOL, true),
            (7, 0x010a, false),
        ] {
            let record = record(level);
            let node = meet(Some(&record), protocol);
            assert_eq!(node.is_connected_to(NodeId(2)), is_admitted, "{level}, {protocol:#x}");
            assert_eq!(names_remedy(&node, level), !is_admitted, "{level}, {protocol:#x}");
            assert_eq!(
                (node.feature_level(), node.stored_level()),
                (record.level.max(FeatureLevel::BASE), record.level)
            );
        }
    }

    #[test]
    fn a_node_without_a_record_takes_only_level_6_from_version_0_7() {
        for (level, protocol, is_taken) in
            [(5, 0x010a, false), (5, PROTOCOL, true), (6, 0x010a, true), (7, 0x010a, false)]
        {
            let mut node = meet(None, protocol);
            // The second record was already on its way when the link was closed.
            for _ in 0..2 {
                node.on_record(NodeId(2), record(level));
            }
            assert_eq!(node.state.placement.record().is_some(), is_taken, "{level}, {protocol:#x}");
            assert_eq!(names_remedy(&node, level), !is_taken, "{level}, {protocol:#x}");
        }
    }
}
