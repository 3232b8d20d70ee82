//! `/v1/status`, `/v1/nodes`, `/v1/tasks`: the cluster as this node sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::http::request::Parts;
use moim_commands::acl::Permissions;
use moim_core::NodeId;
use moim_core::ring::Copies;
use moim_protocol::NodeApi;
use moim_protocol::api::{Failure, NotReady};
use moim_protocol::consistent::GroupsView;
use moim_protocol::membership::{ClusterRecord, LOSS_WAIT_MS, Loss, MemberInfo, PROTOCOL};
use moim_protocol::status::{
    CopyCounts, MemberState, MemberView, PeerState, PeerView, TransferView, WriteRetryView,
};
use moim_resp::RespStats;
use moim_runtime::memory::Used;
use moim_runtime::metrics;
use moim_storage::EngineStats;

use super::document::{self, Addresses, Local, Nodes, Status, Task, Tasks};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::ring::Shares;
use super::site::Site;
use super::{neighbours, readiness, ring_change, upgrade};

/// The most write retries that `/v1/tasks` lists.
const TASKS_MAX: usize = 1_000;

/// The status counts the starts of this many milliseconds. Kubernetes delays a restart by up to five minutes.
const STARTS_RECENT_MS: u64 = 3_600_000;

/// A read of the engine's statistics is retried after this time. While it is blocked, the server's engine answers other
/// calls with its last statistics.
const STATS_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers `/v1/status`.
pub(super) async fn status(site: &Rc<Site>, rules: &Permissions, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let names_clients = super::rights::check_command(rules, "client|list").is_ok();
    Ok(reply::json(&describe_status(site, names_clients).await?))
}

/// Describes this server and its view of the cluster. A document that all users share must not name clients.
pub(super) async fn describe_status(
    site: &Rc<Site>,
    names_clients: bool,
) -> Result<Status, Refusal> {
    let describe = move |site: Rc<Site>| async move { shard(&site, names_clients).await };
    let shards = neighbours::everywhere(site, describe).await;
    let shards = shards.into_iter().map(Option::transpose).collect::<Result<Vec<_>, _>>()?;
    let server = server(site).await?;
    let own = site.context.shard.number();
    let reason = reason_of_server(&shards, own);
    Ok(Status {
        cluster_name: Some(site.context.settings.cluster_name.clone()),
        ready: reason.is_none(),
        reason,
        uptime_ms: u64::try_from(site.context.started.elapsed().as_millis()).unwrap_or(u64::MAX),
        time_ms: Some(site.context.handle.now().wall_ms),
        ring_change: ring_change::under_way(site),
        local: shards[own].as_ref().map_or_default(|shard| shard.local.clone()),
        losses: site.context.handle.view(|node| losses(node, server.time_ms)),
        replication_lag_ms: moim_api::lag::highest(
            shards.iter().flatten().flat_map(|it| it.local.replication_lag_ms.clone()),
        ),
        server: Some(server),
        shards: shards.into_iter().flatten().collect(),
        ..site.context.handle.view(glance)
    })
}

/// Returns why the server is not ready. That is the reason of the answering shard, or else of the
/// first shard that has one.
fn reason_of_server(shards: &[Option<document::Shard>], own: usize) -> Option<String> {
    let of_other = |(number, shard): (usize, &Option<document::Shard>)| match shard {
        Some(shard) => Some(format!("shard {number}: {}", shard.reason.as_ref()?)),
        None => Some(neighbours::silent(number).detail),
    };
    let of_own = shards[own].as_ref().and_then(|shard| shard.reason.clone());
    of_own.or_else(|| shards.iter().enumerate().find_map(of_other))
}

/// Describes this thread's node.
async fn shard(site: &Site, names_clients: bool) -> Result<document::Shard, Refusal> {
    let local = local(site, &engine_stats(site).await?, names_clients);
    let reason = readiness::check(site).err().map(|refusal| refusal.detail);
    Ok(document::Shard {
        shard: site.context.shard.number(),
        node: site.context.handle.view(|node| node.info().member.node.to_string()),
        ready: reason.is_none(),
        readiness_for_ms: Some(site.readiness.observe(reason.is_none())),
        reason,
        halted: readiness::halt(site).is_some(),
        scrub: site.context.handle.shared().scrub.borrow().clone(),
        disk_hangs: site.context.handle.shared().disk_hang.borrow().is_some(),
        local,
    })
}

/// Describes the process. Counting thousands of open files takes milliseconds, so it happens on
/// another thread.
async fn server(site: &Site) -> Result<document::Server, Refusal> {
    let measure = || (metrics::open_files(), metrics::cpu_limit_cores());
    let (files_open, cpu_limit_cores) =
        tokio::task::spawn_blocking(measure).await.map_err(|error| {
            Kind::Internal.because(format!("failed to count the open files: {error}"))
        })?;
    let (handle, settings) = (&site.context.handle, &site.context.settings);
    Ok(document::Server {
        peer_protocol: protocol(PROTOCOL),
        time_ms: moim_runtime::clock::machine_ms(),
        max_clock_skew_ms: handle.view(|node| node.options().max_clock_skew_ms),
        disk_used_percent_max: handle.view(|node| node.options().disk_used_percent_max),
        files_open,
        files_max: settings.files_max,
        connections_reduced: settings.connections_reduced,
        cpu_limit_cores,
        tls: site.context.transport.status(),
        settings: settings.behaviour.clone(),
        outsiders: site.context.links.outsiders(),
        access: document::Access {
            short_secrets: settings.short_secrets.clone(),
            password_is_secret: settings.password.is_some() && !settings.has_peer_secret,
            lacks_administrator: !handle
                .view(|node| site.identity.has_administrator(node.record())),
            recover_access: settings.recovers_access,
        },
    })
}

fn protocol(version: u16) -> String {
    format!("{version:#06x}")
}

/// Reads the storage engine's statistics. That may block, so it happens on another thread.
pub(super) async fn engine_stats(site: &Site) -> Result<EngineStats, Refusal> {
    let stats = loop {
        let engine = Arc::clone(&site.context.engine);
        let reading = tokio::task::spawn_blocking(move || engine.stats());
        if let Ok(stats) = tokio::time::timeout(STATS_TIMEOUT, reading).await {
            break stats;
        }
    };
    stats.map_err(|error| {
        Kind::Internal.because(format!("failed to read the storage engine's statistics: {error}"))
    })
}

fn local(site: &Site, engine: &EngineStats, names_clients: bool) -> Local {
    let (stats, settled) = site.context.handle.view(|node| (node.stats(), node.stability_view()));
    let (reads_per_second, writes_per_second, failures_per_second) =
        site.rates.borrow().per_second();
    let (disk_available_bytes, disk_size_bytes) = (site.context.disk_space)();
    let redis = site.context.redis.upgrade();
    let clients = redis.as_ref().map_or_default(|redis| redis.stats());
    let used = redis.and_then(|redis| Some(redis.memory.get()?.used(clients.buffers_bytes)));
    let parts = used.iter().flat_map(Used::parts);
    Local {
        keys: site.context.handle.view(NodeApi::stored_keys),
        keys_estimate: engine.keys_estimate,
        disk_bytes: engine.tables_bytes,
        commit_log_bytes: Some(engine.log_live_bytes),
        set_aside_s: site.context.set_aside_s.clone(),
        blocked_partitions: site.context.handle.view(NodeApi::blocked_partitions),
        lost_cluster_record: site.context.is_former_member
            && site.context.handle.view(|node| node.record().is_none()),
        old_disks: Some(stats.old_disks),
        old_disks_served: Some(stats.old_disks_served),
        old_disk_merges: Some(stats.old_disk_merges),
        starts_before_crash: recent_starts(&site.context.starts_before_crash_ms),
        disk_available_bytes,
        disk_size_bytes,
        disk_growth_bytes_per_hour: Some((site.context.disk_growth)()),
        disk_room: site.context.handle.view(NodeApi::disk_room).to_string(),
        cache_bytes: stats.cache_bytes,
        index_bytes: Some(engine.index_bytes + stats.tree_bytes),
        memory_budget_bytes: Some(site.context.settings.memory_bytes),
        compaction_wait_percent: Some(site.context.handle.shared().compaction_wait_percent.get()),
        reads_per_second,
        writes_per_second,
        failures_per_second,
        p99_ms: site.context.handle.view(NodeApi::rate_limiter).p99_ms,
        operations: stats.operations,
        tasks: stats.tasks,
        settled_lag_ms: settled.lag_ms,
        settled_held_back_by: settled.held_back_by.map(|node| node.to_string()),
        replication_lag_ms: replication_lag_ms(site),
        hints: stats.hints,
        hints_bytes: stats.hints_bytes,
        hints_oldest_ms: stats.hints_oldest_ms,
        exchanged_keys: Some(stats.exchanged_keys),
        transfers: site.context.handle.view(|node| {
            let mono_ms = site.context.handle.now().mono_ms;
            node.transfers().iter().map(|view| transfer(view, mono_ms)).collect()
        }),
        timestamps_ahead_ms: site.context.handle.view(NodeApi::timestamps_ahead_ms),
        memory_bytes: metrics::memory_bytes(),
        memory_parts: parts.map(|(name, bytes)| (name.to_owned(), bytes)).collect(),
        busy_percent: Some(stats.busy_per_mille / 10),
        input_wait_us: Some(site.context.handle.shared().stats.input_wait_us()),
        cpu_cores: site.history.borrow().cpu_cores(),
        connections: site.context.connections(),
        reached_limits: reached_limits(site),
        stalled_clients: stalled_clients(clients, names_clients),
        commit_ms: site.context.disk.commit_ms(),
        groups: site.context.handle.view(groups),
    }
}

fn recent_starts(starts_ms: &[u64]) -> u64 {
    let now_ms = moim_runtime::clock::machine_ms();
    starts_ms.iter().filter(|ms| ms.abs_diff(now_ms) < STARTS_RECENT_MS).count() as u64
}

fn stalled_clients(stats: RespStats, names_clients: bool) -> Option<document::StalledClients> {
    let last = stats.last_stalled?;
    Some(document::StalledClients {
        count: stats.connections_overfull,
        closed_ago_ms: u64::try_from(last.closed.elapsed().as_millis()).unwrap_or(u64::MAX),
        held_bytes: last.held_bytes,
        name: names_clients.then_some(last.name),
        address: names_clients.then(|| last.address.to_string()),
    })
}

fn reached_limits(site: &Site) -> Vec<String> {
    let redis = &site.context.redis_limit;
    let limits = [
        ("node.redis_connections_max", redis.is_full() || redis.has_rejected()),
        // The request for this status may itself fill the HTTP limit, so only a rejection counts.
        ("node.http_connections_max", site.traffic.connections.has_rejected()),
    ];
    let reached = limits.into_iter().filter(|(_, is_reached)| *is_reached);
    reached.map(|(setting, _)| setting.to_owned()).collect()
}

/// How far this thread's node is behind each other data centre.
pub(super) fn replication_lag_ms(site: &Site) -> BTreeMap<String, u64> {
    let lags = site.context.handle.view(NodeApi::replication_lags);
    lags.into_iter().map(|it| (it.from, it.lag_ms)).collect()
}

fn groups(node: &dyn NodeApi) -> document::Groups {
    let GroupsView {
        owned,
        led,
        behind,
        lag_entries,
        copying,
        without_vote,
        without_majority,
        diverged,
        ..
    } = node.groups();
    let catching_up =
        matches!(node.readiness(), Err(Failure::NotReady(NotReady::CatchingUp { .. })));
    document::Groups {
        owned,
        led,
        behind,
        lag_entries,
        copying,
        without_vote,
        without_majority,
        diverged,
        catching_up,
    }
}

fn transfer(view: &TransferView, mono_ms: u64) -> document::Transfer {
    document::Transfer {
        reason: view.reason.name().to_owned(),
        peer: view.peer.map(|peer| peer.to_string()),
        left: view.left,
        total: view.total,
        bytes: view.bytes,
        running_ms: mono_ms.saturating_sub(view.began_mono_ms),
        idle_ms: mono_ms.saturating_sub(view.moved_mono_ms),
        stalled: view.is_stalled(mono_ms),
    }
}

/// The parts of the status that this thread's node knows by itself.
fn glance(node: &dyn NodeApi) -> Status {
    let record = node.record();
    let ring = record.map(|record| &record.ring);
    let copies_wanted = node.namespaces().by_name("0").map_or(0, |namespace| namespace.n.total());
    let members = known_members(record, node.info(), &node.peers());
    let ids = members.iter().map(|info| info.member.node);
    let (up, away): (Vec<_>, Vec<_>) = ids.partition(|&member| node.is_up(member));
    let machines: BTreeSet<_> = members.iter().map(|info| info.member.machine).collect();
    let founders = match node.admission() {
        Err(Failure::NotReady(NotReady::Founding { expected, .. })) => expected as usize,
        _ => 0,
    };
    Status {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: Some(moim_runtime::commit::get().to_owned()),
        node: node.info().member.node.to_string(),
        cluster: record.map(|record| format!("{:016x}", record.cluster)),
        time_ms: None,
        ring_version: ring.map(moim_core::ring::Ring::version),
        partitions: ring.map(|ring| ring.partitions().get()),
        nodes: members.len().max(founders),
        nodes_up: up.len(),
        nodes_down: away.iter().filter(|&&it| node.member_state(it) == MemberState::Down).count(),
        machines: machines.len(),
        copies_wanted,
        copies: ring.map_or(1, |ring| ring.copies(copies_wanted)),
        redundancy: node.copy_counts().into_iter().map(copy_counts).collect(),
        namespaces: node.namespaces().all().count(),
        consistent_namespaces: node
            .namespaces()
            .all()
            .filter(|policy| policy.is_consistent())
            .map(|policy| policy.name.clone())
            .collect(),
        unlimited_caches: node
            .namespaces()
            .all()
            .filter(|policy| policy.evicts() && policy.max_bytes.is_none())
            .map(|policy| policy.name.clone())
            .collect(),
        restores: super::objects::restores(node),
        upgrade: upgrade::describe(node),
        ..Status::default()
    }
}

fn losses(node: &dyn NodeApi, now_ms: u64) -> Vec<document::Loss> {
    let describe = |loss: &Loss| {
        let policies = loss.namespaces.iter().filter_map(|&id| node.namespaces().get(id));
        document::Loss {
            namespaces: policies.map(|policy| policy.name.clone()).collect(),
            partitions: loss.partitions.len(),
            holders: loss.holders.iter().map(ToString::to_string).collect(),
            accepted_for_ms: loss.since_ms.saturating_add(LOSS_WAIT_MS).saturating_sub(now_ms),
        }
    };
    let listed = node.record().into_iter().flat_map(|record| &record.losses);
    listed.map(describe).filter(|loss| !loss.namespaces.is_empty()).collect()
}

fn copy_counts(counts: CopyCounts) -> document::CopyCounts {
    document::CopyCounts {
        copies_wanted: counts.wanted,
        copies_possible: counts.possible,
        partitions: counts.partitions(),
        complete: counts.complete(),
        lacking: counts.lacking(),
        without_copy: counts.without_copy(),
        namespaces: counts.namespaces,
        by_copies: counts.by_copies,
    }
}

/// Answers `/v1/nodes`.
pub(super) fn nodes(site: &Site, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    Ok(reply::json(&Nodes { nodes: describe_nodes(site) }))
}

/// Describes the members as this node sees them.
pub(super) fn describe_nodes(site: &Site) -> Vec<document::Node> {
    let uptime_ms = u64::try_from(site.context.started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let now_mono_ms = site.context.handle.now().mono_ms;
    site.context.handle.view(|node| {
        let shares = node.record().map(|record| Shares::of(&record.ring, &copies(node)));
        let (peers, members) = (node.peers(), node.members());
        let describe = |info: &MemberInfo| {
            let own = info.member.node == node.info().member.node;
            let peer = peers.iter().find(|peer| peer.info.member.node == info.member.node);
            let (state, state_for_ms) = match peer {
                _ if own => (PeerState::Up, uptime_ms),
                Some(peer) => (peer.state, now_mono_ms.saturating_sub(peer.since_mono_ms)),
                None => (PeerState::Unreachable, uptime_ms),
            };
            let told = members.iter().find(|told| told.info.member.node == info.member.node);
            let described = member(info, shares.as_ref());
            let described = gossiped(described, told, now_mono_ms);
            let wanted = node.record().map(|record| record.next.as_ref().unwrap_or(&record.ring));
            let weighed = wanted.and_then(|ring| ring.member(info.member.node));
            document::Node {
                own,
                weight: weighed.map_or(info.member.weight, |member| member.weight),
                state: name(state).to_owned(),
                state_for_ms,
                peer_protocol: if own {
                    Some(PROTOCOL)
                } else {
                    node.peer_protocol(info.member.node)
                }
                .map(protocol),
                ping_ms: site.context.links.ping_ms(info.member.node),
                tasks: peer.map_or(0, |peer| peer.tasks),
                hints: peer.map_or(0, |peer| peer.hints),
                ..described
            }
        };
        known_members(node.record(), node.info(), &peers).iter().map(describe).collect()
    })
}

/// Finds the member that has this id.
pub(super) fn member_named(site: &Site, id: &str) -> Result<NodeId, Refusal> {
    let members =
        site.context.handle.view(|node| known_members(node.record(), node.info(), &node.peers()));
    let found = members.iter().map(|info| info.member.node).find(|node| node.to_string() == id);
    found.ok_or_else(|| {
        Kind::NoSuchNode.because("give the whole id of a member; GET /v1/nodes lists them")
    })
}

/// Adds the member's state according to gossip.
fn gossiped(node: document::Node, told: Option<&MemberView>, now_mono_ms: u64) -> document::Node {
    let Some(told) = told else { return document::Node { agreed: "unknown".to_owned(), ..node } };
    document::Node {
        agreed: agreed(told.state).to_owned(),
        agreed_for_ms: now_mono_ms.saturating_sub(told.since_mono_ms),
        phi: (told.phi * 100.0).round() / 100.0,
        reporters: told.reporters.iter().map(ToString::to_string).collect(),
        generation: told.generation,
        heartbeat: told.heartbeat,
        heartbeat_age_ms: told.heartbeat_age_ms,
        load: told.load,
        ..node
    }
}

/// The name of a gossip state.
pub(super) fn agreed(of: MemberState) -> &'static str {
    match of {
        MemberState::Unknown => "unknown",
        MemberState::Alive => "alive",
        MemberState::Stopping => "stopping",
        MemberState::Suspect => "suspect",
        MemberState::Down => "down",
    }
}

/// Copies of a key in the default namespace.
pub(super) fn copies(node: &dyn NodeApi) -> Copies {
    node.namespaces().by_name("0").map_or(Copies::Anywhere(1), |namespace| namespace.n.clone())
}

/// The cluster's members. Before there is a cluster, these are this node and the nodes that it has
/// met.
fn known_members(
    record: Option<&ClusterRecord>,
    own: &MemberInfo,
    peers: &[PeerView],
) -> Vec<MemberInfo> {
    match record {
        Some(record) => record.members.clone(),
        None => [own].into_iter().chain(peers.iter().map(|peer| &peer.info)).cloned().collect(),
    }
}

fn name(of: PeerState) -> &'static str {
    match of {
        PeerState::Up => "up",
        PeerState::Silent => "silent",
        PeerState::Skipped => "skipped",
        PeerState::Unreachable => "unreachable",
    }
}

fn member(info: &MemberInfo, shares: Option<&Shares>) -> document::Node {
    let id = info.member.node;
    document::Node {
        node: id.to_string(),
        machine: info.member.machine.to_string(),
        dc: info.member.dc.clone(),
        zone: info.member.zone.clone(),
        weight: info.member.weight,
        partitions: shares.map_or(0, |shares| shares.partitions(id)),
        share: shares.map_or(0.0, |shares| shares.share(id)),
        addresses: Addresses {
            redis: info.redis_address.clone(),
            cluster: info.cluster_address.clone(),
            http: info.http_address.clone(),
            peer: info.peer_address.clone(),
        },
        ..document::Node::default()
    }
}

/// Answers `/v1/tasks`, which lists the write retries.
pub(super) fn tasks(site: &Site, rules: &Permissions, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let _room = site.report()?;
    let tasks = site.context.handle.view(|node| Tasks {
        total: node.stats().tasks,
        tasks: node
            .write_retries(TASKS_MAX)
            .iter()
            .filter_map(|owed| {
                let task = task(node, owed);
                super::rights::may_see(rules, &task.namespace, &owed.key).then_some(task)
            })
            .collect(),
    });
    Ok(reply::json(&tasks))
}

fn task(node: &dyn NodeApi, owed: &WriteRetryView) -> Task {
    let namespace = node.namespaces().get(owed.namespace);
    let (key, key_base64) = match String::from_utf8(owed.key.to_vec()) {
        Ok(text) => (Some(text), None),
        Err(_) => (None, Some(STANDARD.encode(&owed.key))),
    };
    Task {
        id: owed.id,
        namespace: namespace
            .map_or_else(|| format!("#{}", owed.namespace.0), |policy| policy.name.clone()),
        key,
        key_base64,
        target: owed.target.to_string(),
        created_ms: owed.created_ms,
        attempts: owed.attempts,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use moim_resp::StalledClient;

    use super::*;

    #[test]
    fn a_stalled_client_is_named_only_on_request() {
        let last = StalledClient {
            name: "worker".to_owned(),
            address: "10.0.0.9:4000".parse().unwrap(),
            held_bytes: 7,
            closed: Instant::now(),
        };
        let mut stats = RespStats::default();
        assert_eq!(stalled_clients(stats.clone(), true), None);
        (stats.connections_overfull, stats.last_stalled) = (2, Some(last));
        let named = stalled_clients(stats.clone(), true).unwrap();
        assert_eq!(named.name.as_deref(), Some("worker"));
        assert_eq!(named.address.as_deref(), Some("10.0.0.9:4000"));
        let hidden = stalled_clients(stats, false).unwrap();
        assert_eq!(
            (hidden.count, hidden.held_bytes, hidden.name, hidden.address),
            (2, 7, None, None)
        );
    }

    #[test]
    fn only_the_starts_of_the_last_hour_count() {
        let now_ms = moim_runtime::clock::machine_ms();
        assert_eq!(recent_starts(&[120, 30, 1].map(|minutes| now_ms - minutes * 60_000)), 2);
    }
}
