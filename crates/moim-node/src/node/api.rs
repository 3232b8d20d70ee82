//! Implements [`NodeApi`]. Each method calls the method of [`Node`] with the same name.

use std::collections::BTreeSet;

use moim_commands::events::Notifier;
use moim_commands::program::ScriptEngine;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{DiskRoom, Effect, Failure, Found, Input, NodeApi, Now, Request};
use moim_protocol::consistent::{Divergence, GroupsView};
use moim_protocol::lease::LocalRead;
use moim_protocol::limits::NamespaceUsage;
use moim_protocol::membership::{Change, ClusterRecord, FeatureLevel, Hello, MemberInfo, Settings};
use moim_protocol::namespace::Namespaces;
use moim_protocol::options::Options;
use moim_protocol::pubsub::Subscriptions;
use moim_protocol::recovery::{RecoveryOutcome, RemovalView};
use moim_protocol::route::RouteCounts;
use moim_protocol::status::background::RateLimiterView;
use moim_protocol::status::changes::{Assessment, Survey, Waiting};
use moim_protocol::status::{
    ComparisonView, CopyCounts, ExchangeView, LevelView, MemberState, MemberView, NodeStats,
    Outage, PeerView, RepairView, ReplicationLag, RingChangeView, StabilityView, StalenessView,
    TransferView, WriteRetryView,
};

use super::Node;

impl NodeApi for Node {
    fn turn(
        &mut self,
        now: Now,
        inputs: &mut Vec<Input>,
        effects: &mut Vec<Effect>,
        scripts: &mut dyn ScriptEngine,
    ) {
        Self::turn(self, now, inputs, effects, scripts);
    }

    fn wake_mono_ms(&self) -> Option<u64> {
        Self::wake_mono_ms(self)
    }

    fn info(&self) -> &MemberInfo {
        Self::info(self)
    }

    fn hello(&self) -> Hello {
        Self::hello(self)
    }

    fn subscriptions(&self) -> &Subscriptions {
        Self::subscriptions(self)
    }

    fn subscriptions_mut(&mut self) -> &mut Subscriptions {
        Self::subscriptions_mut(self)
    }

    fn queued_message_bytes(&self) -> usize {
        Self::queued_message_bytes(self)
    }

    fn is_connected_to(&self, peer: NodeId) -> bool {
        Self::is_connected_to(self, peer)
    }

    fn extra_quiet_ms(&self) -> u64 {
        Self::extra_quiet_ms(self)
    }

    fn record(&self) -> Option<&ClusterRecord> {
        Self::record(self)
    }

    fn feature_level(&self) -> FeatureLevel {
        Self::feature_level(self)
    }

    fn stored_level(&self) -> FeatureLevel {
        Self::stored_level(self)
    }

    fn readiness(&self) -> Result<(), Failure> {
        Self::readiness(self)
    }

    fn admission(&self) -> Result<(), Failure> {
        Self::admission(self)
    }

    fn assess_changes(&self, changes: &[Change], survey: &Survey) -> Result<Assessment, String> {
        Self::assess_changes(self, changes, survey)
    }

    fn sample_places(&self) -> Vec<Place> {
        Self::sample_places(self)
    }

    fn down_members(&self) -> BTreeSet<NodeId> {
        Self::down_members(self)
    }

    fn ring_change_waiting(&self) -> Waiting {
        Self::ring_change_waiting(self)
    }

    fn has_cancellable_change(&self) -> bool {
        Self::has_cancellable_change(self)
    }

    fn members(&self) -> Vec<MemberView> {
        Self::members(self)
    }

    fn present(&self) -> Vec<NodeId> {
        Self::present(self)
    }

    fn member_state(&self, node: NodeId) -> MemberState {
        Self::member_state(self, node)
    }

    fn has_leases(&self) -> bool {
        Self::has_leases(self)
    }

    fn needs_current_time(&self, inputs: &[Input]) -> bool {
        Self::needs_current_time(self, inputs)
    }

    fn namespace_usage(&self, namespace: NamespaceId) -> NamespaceUsage {
        Self::namespace_usage(self, namespace)
    }

    fn stored_keys(&self) -> Option<u64> {
        Self::stored_keys(self)
    }

    fn count_shared_reads(&mut self, namespace: NamespaceId, key: &[u8], reads: usize) {
        (0..reads).for_each(|_| self.state.count_key(namespace, key, true));
    }

    fn read_locally(
        &mut self,
        read: LocalRead,
        key: &[u8],
        clock: &dyn Fn() -> Now,
    ) -> Option<Found> {
        Self::read_locally(self, read, key, clock)
    }

    fn read_all_locally(
        &mut self,
        read: LocalRead,
        keys: &mut dyn Iterator<Item = &[u8]>,
        now: Now,
    ) -> Option<Vec<Found>> {
        Self::read_all_locally(self, read, keys, now)
    }

    fn needs_turn(&self) -> bool {
        Self::needs_turn(self)
    }

    fn has_left(&self) -> bool {
        Self::has_left(self)
    }

    fn hints(&self) -> Option<u64> {
        Self::hints(self)
    }

    fn members_behind(&self, version: u64) -> Vec<NodeId> {
        let peers = &self.state.peers;
        let mut members = self.state.placement.other_members();
        members.retain(|&it| {
            !self.state.placement.is_gone(it)
                && (!peers.is_reachable(it) || peers.record_of(it) < version)
        });
        members
    }

    fn has_untold_leave(&self) -> bool {
        Self::has_untold_leave(self)
    }

    fn is_record_everywhere(&self) -> bool {
        Self::is_record_everywhere(self)
    }

    fn owning_shard(&self, request: &Request) -> Option<NodeId> {
        Self::owning_shard(self, request)
    }

    fn notifier(&self, namespace: NamespaceId) -> Option<Notifier> {
        Self::notifier(self, namespace)
    }

    fn check_change(&self, change: &Change) -> Result<(), String> {
        Self::check_change(self, change)
    }

    fn recovery_outcome(&self, id: u64) -> Option<&RecoveryOutcome> {
        Self::recovery_outcome(self, id)
    }

    fn removal(&self) -> Option<RemovalView> {
        Self::removal(self)
    }

    fn settings(&self) -> Settings {
        Self::settings(self)
    }

    fn disk_room(&self) -> DiskRoom {
        Self::disk_room(self)
    }

    fn disk_backlog_percent(&self, timeout_ms: u32) -> u64 {
        Self::disk_backlog_percent(self, timeout_ms)
    }

    fn take_largest_object_bytes(&self) -> usize {
        Self::take_largest_object_bytes(self)
    }

    fn is_majority_briefly_silent(&self) -> bool {
        Self::is_majority_briefly_silent(self)
    }

    fn blocked_partitions(&self) -> u64 {
        Self::blocked_partitions(self)
    }

    fn namespaces(&self) -> &Namespaces {
        Self::namespaces(self)
    }

    fn configured_namespaces(&self) -> &Namespaces {
        Self::configured_namespaces(self)
    }

    fn options(&self) -> &Options {
        Self::options(self)
    }

    fn peers(&self) -> Vec<PeerView> {
        Self::peers(self)
    }

    fn is_up(&self, node: NodeId) -> bool {
        Self::is_up(self, node)
    }

    fn is_stuck(&self, node: NodeId) -> bool {
        self.state.is_stuck(node)
    }

    fn is_reached_only_by_others(&self, node: NodeId) -> bool {
        !self.state.can_ask(node) && self.state.is_reached_by_a_peer(node)
    }

    fn peer_protocol(&self, node: NodeId) -> Option<u16> {
        Self::peer_protocol(self, node)
    }

    fn copy_counts(&self) -> Vec<CopyCounts> {
        Self::copy_counts(self)
    }

    fn outage(&self) -> Option<Outage> {
        Self::outage(self)
    }

    fn duplicate(&self) -> Option<moim_protocol::membership::Duplicate> {
        self.duplicate.clone()
    }

    fn timestamps_ahead_ms(&self) -> u64 {
        Self::timestamps_ahead_ms(self)
    }

    fn correction(&self) -> moim_protocol::api::Correction {
        Self::correction(self)
    }

    fn write_retries(&self, limit: usize) -> Vec<WriteRetryView> {
        Self::write_retries(self, limit)
    }

    fn rate_limiter(&self) -> RateLimiterView {
        Self::rate_limiter(self)
    }

    fn staleness(&self) -> StalenessView {
        Self::staleness(self)
    }

    fn replication_lags(&self) -> Vec<ReplicationLag> {
        self.replication_lags()
    }

    fn stability_view(&self) -> StabilityView {
        Self::stability_view(self)
    }

    fn repairs(&self) -> (Vec<ExchangeView>, Vec<RepairView>) {
        Self::repairs(self)
    }

    fn repairs_exhausted(&self) -> Option<usize> {
        Self::repairs_exhausted(self)
    }

    fn ring_change(&self) -> Option<RingChangeView> {
        Self::ring_change(self)
    }

    fn level_view(&self) -> LevelView {
        Self::level_view(self)
    }

    fn changes_asked(&self) -> &[Change] {
        Self::changes_asked(self)
    }

    fn is_rejoining(&self) -> bool {
        Self::is_rejoining(self)
    }

    fn is_drained(&self) -> bool {
        Self::is_drained(self)
    }

    fn groups(&self) -> GroupsView {
        Self::groups(self)
    }

    fn divergences(&self, after: u64) -> Vec<Divergence> {
        Self::divergences(self, after)
    }

    fn passed_ms(&self) -> u64 {
        Self::passed_ms(self)
    }

    fn stats(&self) -> NodeStats {
        Self::stats(self)
    }

    fn routes(&self) -> &RouteCounts {
        &self.state.routes
    }

    fn comparisons(&self) -> Vec<ComparisonView> {
        Self::comparisons(self)
    }

    fn transfers(&self) -> Vec<TransferView> {
        Self::transfers(self)
    }
}
