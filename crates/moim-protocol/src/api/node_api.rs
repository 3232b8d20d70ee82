//! [`NodeApi`]: the methods through which a server drives and inspects its node.

use std::collections::BTreeSet;
use std::fmt;

use moim_commands::events::Notifier;
use moim_commands::program::ScriptEngine;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};

use super::{Correction, DiskRoom, Effect, Failure, Found, Input, Now, Request};
use crate::consistent::{Divergence, GroupsView};
use crate::lease::LocalRead;
use crate::limits::NamespaceUsage;
use crate::membership::{Change, ClusterRecord, FeatureLevel, Hello, MemberInfo, Settings};
use crate::namespace::Namespaces;
use crate::options::Options;
use crate::pubsub::Subscriptions;
use crate::recovery::{RecoveryOutcome, RemovalView};
use crate::route::RouteCounts;
use crate::status::background::RateLimiterView;
use crate::status::changes::{Assessment, Survey, Waiting};
use crate::status::{
    ComparisonView, CopyCounts, ExchangeView, LevelView, MemberState, MemberView, NodeStats,
    Outage, PeerView, RepairView, ReplicationLag, RingChangeView, StabilityView, StalenessView,
    TransferView, WriteRetryView,
};

/// A node, as the router, the runtime and the front ends see it.
///
/// These crates hold a `Box<dyn NodeApi>`, so they compile none of the node's code again. A change
/// inside the node does not rebuild them.
pub trait NodeApi: 'static {
    /// Processes and drains `inputs`, and appends the resulting actions to `effects` in order.
    /// `scripts` runs the scripts that requests contain.
    fn turn(
        &mut self,
        now: Now,
        inputs: &mut Vec<Input>,
        effects: &mut Vec<Effect>,
        scripts: &mut dyn ScriptEngine,
    );

    /// The time on the monotonic clock at which the next turn is due even without input, or `None`
    /// if no timer is set.
    fn wake_mono_ms(&self) -> Option<u64>;

    /// This node's identity and addresses.
    fn info(&self) -> &MemberInfo;

    /// The hello that this node sends on new peer connections.
    fn hello(&self) -> Hello;

    /// The subscriptions of this node's clients.
    fn subscriptions(&self) -> &Subscriptions;

    /// Changes the subscriptions between two turns. A change applies to all later turns, so the
    /// server can confirm it at once. It must add none while [`Subscriptions::is_muted`].
    fn subscriptions_mut(&mut self) -> &mut Subscriptions;

    /// The bytes of the messages that have arrived and wait to be matched with subscriptions.
    fn queued_message_bytes(&self) -> usize;

    /// Whether a connection to this peer is open.
    fn is_connected_to(&self, peer: NodeId) -> bool;

    /// How many milliseconds longer than usual the connection to a healthy peer can be quiet, because the cluster is large.
    fn extra_quiet_ms(&self) -> u64;

    /// The adopted cluster record.
    fn record(&self) -> Option<&ClusterRecord>;

    /// The cluster's feature level; the lowest until this node has adopted a record.
    fn feature_level(&self) -> FeatureLevel;

    /// The highest feature level of a record that this node has handed to its disk, as the cluster's record or as a vote. It rises
    /// before [`Self::feature_level`] does. The server marks the data directory with it before it commits the turn's batches.
    fn stored_level(&self) -> FeatureLevel;

    /// Checks that this node serves all its partitions. The error says what it is waiting for.
    fn readiness(&self) -> Result<(), Failure>;

    /// Checks that this node can coordinate requests. A refilling node can, using the other owners.
    fn admission(&self) -> Result<(), Failure>;

    /// Returns what these changes would move and the risks that they carry, or the reason that one
    /// of them is invalid.
    fn assess_changes(&self, changes: &[Change], survey: &Survey) -> Result<Assessment, String>;

    /// Returns a few non-empty places of each namespace, from which the server can sample the size
    /// of objects.
    fn sample_places(&self) -> Vec<Place>;

    /// Returns the members that are known to be down.
    fn down_members(&self) -> BTreeSet<NodeId>;

    /// Returns the reasons that a queued or running change is not progressing.
    fn ring_change_waiting(&self) -> Waiting;

    /// Whether a change is running that can be cancelled. Removals cannot.
    fn has_cancellable_change(&self) -> bool;

    /// The gossip state of all members, including this node.
    fn members(&self) -> Vec<MemberView>;

    /// The nodes that clients may be redirected to: this node first, then the members that are
    /// neither down nor stopping. A member without any heartbeat yet is included if it is
    /// reachable. If this node is cut off, the members that it considers down are included too,
    /// because they can probably serve the requests that it cannot.
    fn present(&self) -> Vec<NodeId>;

    /// The state of a member as agreed by gossip.
    fn member_state(&self, node: NodeId) -> MemberState;

    /// Whether this node holds or has granted a lease.
    fn has_leases(&self) -> bool;

    /// Whether the time of a turn must be read after these inputs have arrived. With an earlier time, a holder could use a
    /// lease for too long, and a grantor could honour one too briefly.
    fn needs_current_time(&self, inputs: &[Input]) -> bool;

    /// The size and the counters of a namespace.
    fn namespace_usage(&self, namespace: NamespaceId) -> NamespaceUsage;

    /// The number of keys that this node stores. It is unknown until the node has counted them.
    fn stored_keys(&self) -> Option<u64>;

    /// Counts further reads of a key that share the outcome of one request.
    fn count_shared_reads(&mut self, namespace: NamespaceId, key: &[u8], reads: usize);

    /// Returns the result of a read between two turns, if this node can answer it alone. `clock` is called at most once,
    /// and must read the machine's clocks. The caller must keep the read in order with its own requests for the key.
    fn read_locally(
        &mut self,
        read: LocalRead,
        key: &[u8],
        clock: &dyn Fn() -> Now,
    ) -> Option<Found>;

    /// Reads several keys at one moment, if a majority has promised all of them. The result has no part of a step.
    fn read_all_locally(
        &mut self,
        read: LocalRead,
        keys: &mut dyn Iterator<Item = &[u8]>,
        now: Now,
    ) -> Option<Vec<Found>>;

    /// Whether a local read has returned an expiring value that a client may cache. The next turn sets its timer.
    fn needs_turn(&self) -> bool;

    /// Whether this node has left its cluster, or was removed or fenced. The server should stop it
    /// once it has delivered its hints and finished its [hand-over](Self::removal).
    fn has_left(&self) -> bool;

    /// Returns the number of hints, or `None` until all of them have been read from disk.
    fn hints(&self) -> Option<u64>;

    /// Whether all connected members have adopted this node's record.
    fn is_record_everywhere(&self) -> bool;

    /// Whether this node has left, and no member has confirmed that it knows.
    fn has_untold_leave(&self) -> bool;

    /// Returns the other shard of this server that should coordinate a request, because it owns the key.
    fn owning_shard(&self, request: &Request) -> Option<NodeId>;

    /// The other members that are not known to have adopted this version of the record, or that are unreachable.
    fn members_behind(&self, version: u64) -> Vec<NodeId>;

    /// The maker of a namespace's keyspace notifications, unless they are off.
    fn notifier(&self, namespace: NamespaceId) -> Option<Notifier>;

    /// Returns the reason if a change is invalid.
    fn check_change(&self, change: &Change) -> Result<(), String>;

    /// Returns the outcome of the [`crate::recovery::RecoveryRequest`] with this id, once there is
    /// one.
    fn recovery_outcome(&self, id: u64) -> Option<&RecoveryOutcome>;

    /// Returns the state of the hand-over, if this node was removed or fenced while it may have
    /// held the only copy of some data.
    fn removal(&self) -> Option<RemovalView>;

    /// Returns the cluster settings that this node was configured with or has adopted.
    fn settings(&self) -> Settings;

    /// How much room the disk has, as last reported by the server.
    fn disk_room(&self) -> DiskRoom;

    /// How close its disk is to having writes refused, in percent. It is 0 if a write with this timeout gains nothing by
    /// waiting, because the disk is full or has made no progress for that long.
    fn disk_backlog_percent(&self, timeout_ms: u32) -> u64;

    /// The size of the largest object that its replica has written or loaded since the last call, in bytes.
    fn take_largest_object_bytes(&self) -> usize;

    /// Whether most nodes of its data centre do not answer, and some of them may only be busy. Requests fail at once
    /// meanwhile, so a client that has many of them does better to wait. This lasts one request timeout at most.
    fn is_majority_briefly_silent(&self) -> bool;

    /// The number of partitions that this node does not serve until a forced recovery, because so many of their owners
    /// have lost data that an acknowledged write may be gone.
    fn blocked_partitions(&self) -> u64;

    /// The current namespace policies.
    fn namespaces(&self) -> &Namespaces;

    /// The namespace policies from the configuration, without the changes made at run time.
    fn configured_namespaces(&self) -> &Namespaces;

    /// The node's settings.
    fn options(&self) -> &Options;

    /// This node's view of each peer.
    fn peers(&self) -> Vec<PeerView>;

    /// Whether a node is up, as seen from here. A peer may be silent for one request timeout and
    /// still count.
    fn is_up(&self, node: NodeId) -> bool;

    /// Whether this node or a peer would leave its clients waiting now, because it is silent or its disk has stalled.
    fn is_stuck(&self, node: NodeId) -> bool;

    /// Whether this node cannot reach a member that one of its peers still reaches.
    fn is_reached_only_by_others(&self, node: NodeId) -> bool;

    /// The version of the peer protocol that a connected peer speaks.
    fn peer_protocol(&self, node: NodeId) -> Option<u16>;

    /// Counts the live copies of all partitions, for each group of namespaces with the same owners.
    /// The first group includes namespace 0. There are no groups before the node is in a cluster.
    fn copy_counts(&self) -> Vec<CopyCounts>;

    /// The reason why this node cannot serve even though [`Self::readiness`] has no objection, if
    /// there is one.
    fn outage(&self) -> Option<Outage>;

    /// The other process with this node's id, if the node has halted because of it.
    fn duplicate(&self) -> Option<crate::membership::Duplicate>;

    /// How far this node's timestamps are ahead of its clock, in milliseconds. They stay ahead
    /// after a clock that was too fast has been corrected, because timestamps never go back.
    fn timestamps_ahead_ms(&self) -> u64;

    /// Turns the machine's clocks into this node's time, until the next turn.
    fn correction(&self) -> Correction;

    /// The oldest `limit` write retries, oldest first.
    fn write_retries(&self, limit: usize) -> Vec<WriteRetryView>;

    /// The state of the rate limiter for background work.
    fn rate_limiter(&self) -> RateLimiterView;

    /// The results of the staleness checks.
    fn staleness(&self) -> StalenessView;

    /// Up to what time deletions, expired values and old vector clock pairs may be forgotten.
    fn stability_view(&self) -> StabilityView;

    /// How far this node is behind each other data centre.
    fn replication_lags(&self) -> Vec<ReplicationLag>;

    /// The running exchanges, and the repairs on demand that are running or finished recently.
    fn repairs(&self) -> (Vec<ExchangeView>, Vec<RepairView>);

    /// The limit on concurrent repairs on demand, if it has been reached. No further repair starts
    /// then.
    fn repairs_exhausted(&self) -> Option<usize>;

    /// The ring change in progress, if any.
    fn ring_change(&self) -> Option<RingChangeView>;

    /// The feature level, and whether it can be raised.
    fn level_view(&self) -> LevelView;

    /// The ring changes that were requested on this node and have not begun.
    fn changes_asked(&self) -> &[Change];

    /// Whether this node has just started and is waiting for its peers to confirm that its data is
    /// current. This lasts at most a second.
    fn is_rejoining(&self) -> bool;

    /// Whether all peers have acknowledged that this node is stopping, after
    /// [`crate::Input::Stop`].
    fn is_drained(&self) -> bool;

    /// The state of the consistent groups that this node owns.
    fn groups(&self) -> GroupsView;

    /// The groups in which this node has found a different history during the last minute. Only the reports with numbers
    /// above `after` are returned.
    fn divergences(&self, after: u64) -> Vec<Divergence>;

    /// The time that [`crate::keyspace::reclaim`] should use to expire data on this node's disk, in
    /// Unix milliseconds. It is the time that most clocks have reached, or 0 while that is unknown.
    fn passed_ms(&self) -> u64;

    /// The node's counters and gauges.
    fn stats(&self) -> NodeStats;

    /// The number of requests on each route. The router adds the commands that it divides.
    fn routes(&self) -> &RouteCounts;

    /// The periodic comparisons that this node starts, with the peers that it can reach. There are
    /// none while the node receives partitions, because that transfer goes first.
    fn comparisons(&self) -> Vec<ComparisonView>;

    /// The transfers in progress.
    fn transfers(&self) -> Vec<TransferView>;
}

impl fmt::Debug for dyn NodeApi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeApi")
    }
}
