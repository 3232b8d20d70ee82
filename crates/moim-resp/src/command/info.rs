//! `INFO`: the fields that Redis clients, exporters and dashboards read. Fields that have no meaning in Moim are left
//! out. On the plain port, the counts of keys, clients and subscriptions cover the cluster. The rest describes this node.

use std::fmt::Write as _;
use std::rc::Rc;
use std::time::{Duration, Instant};

use moim_core::NamespaceId;
use moim_protocol::api::DiskRoom;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::pubsub::{Kind, Subscriptions};
use moim_protocol::status::PeerState;
use moim_router::keyspace::Walk;
use moim_router::keyspace::counts::{Counts, Population, databases};
use moim_runtime::platform::ProcessStat;

use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::super::settings::Port;
use super::super::topology::host_and_port;
use super::everywhere::Broadcast;
use super::maxmemory::Bound;
use super::memory::{human, mebibytes};
use super::{Call, Decided, Route, memory};

/// A section's name, and the function that writes it.
type Section = (&'static str, fn(&RedisServer, Asker, &mut Lines));

/// The properties of the client's connection that some sections depend on.
#[derive(Clone, Copy)]
pub(super) struct Asker {
    port: Port,
    pub(super) namespace: NamespaceId,
}

/// The sections of Redis, in its order. `commandstats` and `latencystats` are given when asked for.
const SECTIONS: &[Section] = &[
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory::info),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", |_, _, _| {}),
    ("Errorstats", errorstats),
    ("Cluster", cluster),
    // The lines of this section are appended last, because they need requests to the node.
    (KEYSPACE, |_, _, _| {}),
];

const KEYSPACE: &str = "Keyspace";

const MORE: &[Section] = &[("Commandstats", commandstats), ("Latencystats", latencystats)];

/// The fields that the plain port sums over all nodes. Counters are not among them, because their sum would fall when a
/// node stops.
const SUMMED: [&str; 9] = [
    "connected_clients",
    "maxclients",
    "blocked_clients",
    "total_blocking_keys",
    "tracking_clients",
    "pubsub_clients",
    "pubsub_channels",
    "pubsub_patterns",
    "pubsubshard_channels",
];

/// How long `INFO` waits for a busy peer. Some clients send it whenever they connect.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The text of a section.
pub(super) struct Lines(String);

impl Lines {
    pub(super) fn put(&mut self, name: &str, value: impl std::fmt::Display) {
        write!(self.0, "{name}:{value}\r\n").expect("writing to a string does not fail");
    }

    /// Adds a size in bytes, and a second line with its human-readable form.
    pub(super) fn bytes(&mut self, name: &str, bytes: u64) {
        self.put(name, bytes);
        self.put(&format!("{name}_human"), human(bytes));
    }
}

pub(super) fn info(call: &Call<'_>) -> Decided {
    let (own, mut broadcast) = (own_info(call)?, Broadcast::of(call));
    let has_sums =
        |at| ["clients", "stats", "default", "all", "everything"].iter().any(|it| call.is(at, it));
    if broadcast.peers.is_empty() || call.len() > 1 && !(1..call.len()).any(has_sums) {
        return Ok(own);
    }
    let mut replies = broadcast.split_off_remote().map_or_else(Vec::new, |remote| {
        let refresh = async { remote.run().await.unwrap_or_default().replies };
        call.server().remote_figures.clients.get(refresh)
    });
    broadcast.timeout = PEER_TIMEOUT;
    let connection = Rc::clone(call.connection);
    Ok(Route::Task(Box::pin(async move {
        let routed = connection.routed();
        match tokio::join!(moim_router::finish(&routed, own), broadcast.run()) {
            (Reply::Verbatim(text), Ok(peers)) => {
                replies.extend(peers.replies);
                Reply::Verbatim(add_up(&text, &replies))
            }
            (own, _) => own,
        }
    })))
}

/// This node's lines for the sums of a peer's `INFO`.
pub(super) fn summed_fields(server: &RedisServer) -> Reply {
    let mut lines = Lines(String::new());
    clients(server, Asker { port: Port::Plain, namespace: NamespaceId(0) }, &mut lines);
    subscriptions(server, &mut lines);
    Reply::Verbatim(lines.0)
}

/// Adds the peers' values to the summed fields of a text.
fn add_up(text: &str, peers: &[Reply]) -> String {
    let mut lines = Lines(String::new());
    for line in text.split_inclusive('\n') {
        let Some((name, _)) = line.split_once(':').filter(|(name, _)| SUMMED.contains(name)) else {
            lines.0.push_str(line);
            continue;
        };
        let texts = peers.iter().filter_map(|peer| match peer {
            Reply::Verbatim(text) => Some(text.as_str()),
            _ => None,
        });
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok();
        let values = texts.chain([line]).flat_map(str::lines).filter_map(value);
        lines.put(name, values.fold(0, u64::saturating_add));
    }
    lines.0
}

fn own_info(call: &Call<'_>) -> Decided {
    let asked: Vec<String> = (1..call.len()).map(|at| call.text(at).to_ascii_lowercase()).collect();
    let asks = |word: &str| asked.iter().any(|asked| asked == word);
    let default = asked.is_empty() || asks("default");
    let all = asks("all") || asks("everything");
    let mut lines = Lines(String::new());
    let mut keyspace_at = None;
    let default_sections = SECTIONS.iter().map(|section| (section, default || all));
    for ((name, write), given) in default_sections.chain(MORE.iter().map(|section| (section, all)))
    {
        if !given && !asks(&name.to_ascii_lowercase()) {
            continue;
        }
        if !lines.0.is_empty() {
            lines.0.push_str("\r\n");
        }
        lines.0.extend(["# ", name, "\r\n"]);
        write(
            call.server(),
            Asker { port: call.connection.port, namespace: call.connection.namespace() },
            &mut lines,
        );
        if *name == KEYSPACE {
            keyspace_at = Some(lines.0.len());
        }
    }
    // A client that names the section gets a new count.
    let (port, now) = (call.connection.port, Instant::now());
    if let Some(at) = keyspace_at.filter(|_| !asks("keyspace"))
        && let Some(kept) = call.server().keyspace_lines.reuse(port, now)
    {
        lines.0.insert_str(at, &kept);
        return Ok(Route::Done(Reply::Verbatim(lines.0)));
    }
    // A node without a ring knows of no keys.
    let Some((at, walk)) = keyspace_at.and_then(|at| Some((at, own_walk(call)?))) else {
        return Ok(Route::Done(Reply::Verbatim(lines.0)));
    };
    let mut counted = databases(&walk.router.node);
    let remote =
        if asks("keyspace") { String::new() } else { take_remote_lines(call, &walk, &mut counted) };
    let (Lines(mut text), server) = (lines, Rc::clone(call.server()));
    Ok(Route::Task(Box::pin(async move {
        let (mut section, partitions) = keyspace(&walk, &counted).await;
        section.push_str(&remote);
        server.keyspace_lines.note(port, &section, partitions, now);
        text.insert_str(at, &section);
        Reply::Verbatim(text)
    })))
}

/// The partitions that `INFO` counts. It keeps counting them while the nodes' slot tables differ.
fn own_walk(call: &Call<'_>) -> Option<Walk> {
    let connection = call.connection.routed();
    if !call.on_cluster_port() {
        return Walk::new(&connection).ok();
    }
    Some(Walk::over(&connection, call.server().slot_table()?.own_partitions().collect()))
}

/// Removes the databases whose counts need another data centre, and returns their last lines. If
/// that holds for all databases, every read waits for other data centres, and they are all counted.
fn take_remote_lines(
    call: &Call<'_>,
    walk: &Walk,
    databases: &mut Vec<(String, NamespaceId)>,
) -> String {
    let RedisServer { node, remote_figures, .. } = &**call.server();
    if !node.record(|it| it.is_some_and(ClusterRecord::spans_data_centres)) {
        return String::new();
    }
    let own = node.own().member.dc;
    let (local, remote): (Vec<_>, Vec<_>) = databases.iter().cloned().partition(|(_, id)| {
        node.namespaces(|all| all.get(*id).is_some_and(|it| it.is_served_within(&own, it.r)))
    });
    if local.is_empty() || remote.is_empty() {
        return String::new();
    }
    *databases = local;
    let lines = if call.connection.port == Port::Cluster {
        &remote_figures.cluster_keyspace
    } else {
        &remote_figures.plain_keyspace
    };
    let walk = walk.clone();
    lines.get(async move { keyspace(&walk, &remote).await.0 })
}

/// Databases that have keys: of the whole cluster on the plain port, of the partitions that this node leads on the
/// cluster port. A database is left out if too few nodes answer. Also returns the number of partitions with keys.
async fn keyspace(walk: &Walk, databases: &[(String, NamespaceId)]) -> (String, usize) {
    let node = &walk.router.node;
    let namespaces: Vec<_> = databases.iter().map(|(_, namespace)| *namespace).collect();
    let counts = walk.counts(&namespaces).await;
    let partitions = counts.iter().flatten().map(Counts::len).sum();
    let now_ms = node.now().wall_ms;
    let mut lines = Lines(String::new());
    for ((name, _), counts) in databases.iter().zip(&*counts) {
        let Population { keys, expires, ttl_ms } =
            counts.as_ref().map_or_default(|counts| Population::of(counts, now_ms));
        if keys == 0 {
            continue;
        }
        let figures = format!("keys={keys},expires={expires},avg_ttl={ttl_ms}");
        if let Some(number) = moim_commands::database_number::of(name) {
            lines.put(&format!("db{number}"), &figures);
        }
        let prefix = if name.parse::<u32>().is_ok() { "db" } else { "moim_namespace_" };
        lines.put(&format!("{prefix}{name}"), &figures);
    }
    (lines.0, partitions)
}

fn server(server: &RedisServer, Asker { port, .. }: Asker, lines: &mut Lines) {
    let uptime = server.started.elapsed().as_secs();
    let own = server.node.own();
    let tcp_port = match port {
        Port::Plain | Port::Memcached => host_and_port(&own.redis_address).1,
        Port::Cluster => host_and_port(&own.cluster_address).1,
        Port::Sentinel => server.settings.sentinel_port.into(),
    };
    lines.put("redis_version", super::conversation::REDIS_VERSION);
    lines.put("redis_git_sha1", "00000000");
    lines.put("redis_git_dirty", 0);
    lines.put("redis_mode", port.mode());
    lines.put("os", std::env::consts::OS);
    lines.put("arch_bits", usize::BITS);
    lines.put("multiplexing_api", "tokio");
    lines.put("process_id", std::process::id());
    lines.put("run_id", format_args!("{:040x}", server.run_id));
    lines.put("tcp_port", tcp_port);
    lines.put("server_time_usec", moim_runtime::clock::wall_micros());
    lines.put("uptime_in_seconds", uptime);
    lines.put("uptime_in_days", uptime / 86_400);
    lines.put("hz", 10);
    lines.put("configured_hz", 10);
    lines.put("executable", "moim");
    lines.put("config_file", "");
    lines.put("moim_version", env!("CARGO_PKG_VERSION"));
    lines.put("moim_commit", moim_runtime::commit::get());
    lines.put("moim_node", own.member.node);
    let (shard, shards) = server.place();
    lines.put("moim_shard", shard);
    lines.put("moim_shards", shards);
}

fn clients(server: &RedisServer, _asker: Asker, lines: &mut Lines) {
    lines.put("connected_clients", server.connections());
    let peers = server.node.peers();
    let connected = peers.iter().filter(|peer| peer.state != PeerState::Unreachable);
    lines.put("cluster_connections", connected.count());
    lines.put("maxclients", server.settings.clients_max);
    let (mut input, mut output) = (0, 0);
    server.each(|connection| {
        input = input.max(connection.seen.input.get().0);
        output = output.max(connection.seen.output.get());
    });
    lines.put("client_recent_max_input_buffer", input);
    lines.put("client_recent_max_output_buffer", output);
    lines.put("blocked_clients", server.router.waits.blocked());
    lines.put("total_blocking_keys", server.router.waits.keys());
    let tracking = server.counted().tracking.with_gauges(&server.tracking);
    lines.put("tracking_clients", tracking.clients);
    lines.put("tracking_total_keys", tracking.distinct_keys);
    lines.put("tracking_total_items", tracking.keys);
    lines.put("tracking_total_prefixes", tracking.prefixes);
    lines.put("pubsub_clients", server.node.subscriptions(Subscriptions::subscribers));
}

fn persistence(server: &RedisServer, _asker: Asker, lines: &mut Lines) {
    // Some clients, such as ioredis, send nothing until they see loading:0. A node that is being
    // refilled can serve them, because it asks the other owners.
    lines.put("loading", u8::from(server.node.admission().is_err()));
    lines.put("async_loading", 0);
    lines.put("rdb_changes_since_last_save", 0);
    lines.put("rdb_bgsave_in_progress", 0);
    lines.put("rdb_last_save_time", server.node.last_backup_s());
    let has_failed = server.node.record(|record| record.is_some_and(|it| it.backups.has_failed));
    lines.put("rdb_last_bgsave_status", if has_failed { "err" } else { "ok" });
    lines.put("aof_enabled", 1);
    lines.put("aof_rewrite_in_progress", 0);
    let room = server.node.disk_room();
    let taken = if room == DiskRoom::Exhausted { "err" } else { "ok" };
    lines.put("aof_last_write_status", taken);
    lines.put("moim_disk_room", room);
    lines.put("moim_commits", server.node.stats().commits);
}

fn stats(server: &RedisServer, asker: Asker, lines: &mut Lines) {
    let counted = server.counted();
    let stats = server.node.stats();
    lines.put(
        "total_connections_received",
        counted.connections_accepted + counted.connections_refused,
    );
    lines.put("total_commands_processed", counted.calls());
    lines.put("instantaneous_ops_per_sec", server.rates.calls.per_second(counted.calls()));
    lines.put("total_net_input_bytes", counted.input_bytes);
    lines.put("total_net_output_bytes", counted.output_bytes);
    let kibibytes = |bytes: u64| format!("{:.2}", 1_024.0 * mebibytes(bytes));
    let input = server.rates.input_bytes.per_second(counted.input_bytes);
    lines.put("instantaneous_input_kbps", kibibytes(input));
    let output = server.rates.output_bytes.per_second(counted.output_bytes);
    lines.put("instantaneous_output_kbps", kibibytes(output));
    lines.put("rejected_connections", counted.connections_refused);
    lines.put("expired_keys", stats.expired_values);
    lines.put("evicted_keys", Bound::of(server, asker.namespace).usage.own.evictions);
    lines.put("evicted_clients", counted.connections_overfull);
    lines.put("keyspace_hits", counted.hits);
    lines.put("keyspace_misses", counted.misses);
    subscriptions(server, lines);
    lines.put("client_output_buffer_limit_disconnections", counted.subscribers_too_slow);
    lines.put("total_error_replies", counted.errors);
    lines.put("acl_access_denied_auth", counted.login_failures);
    lines.put("acl_access_denied_cmd", counted.denials.commands);
    lines.put("acl_access_denied_key", counted.denials.keys);
    lines.put("acl_access_denied_channel", counted.denials.channels);
    lines.put("acl_access_denied_db", counted.denials.namespaces);
    lines.put("moim_reads", stats.reads);
    lines.put("moim_writes", stats.writes);
    server.node.reads(|reads| {
        for (from, latencies) in [("memory", &reads.memory), ("disk", &reads.disk)] {
            lines.put(&format!("moim_reads_from_{from}"), latencies.count());
            // Each bucket's upper bound in microseconds, and its number of reads. The difference
            // between two such lines gives the reads in between.
            let buckets: Vec<_> =
                latencies.filled().map(|(bound, count)| format!("{bound}={count}")).collect();
            lines.put(&format!("moim_reads_from_{from}_us"), buckets.join(","));
        }
    });
    lines.put("moim_unavailable", stats.unavailable);
    lines.put("moim_overloaded", stats.overloaded);
    lines.put("moim_timeouts", stats.timeouts);
    lines.put("moim_lww_discarded", stats.lww_discarded);
    lines.put("moim_read_repairs", stats.read_repairs);
    lines.put("moim_tasks", stats.tasks);
    lines.put("moim_hints", stats.hints);
    lines.put("moim_hints_bytes", stats.hints_bytes);
    lines.put("moim_sloppy_writes", stats.sloppy_writes);
    lines.put("moim_sloppy_reads", stats.sloppy_reads);
}

fn subscriptions(server: &RedisServer, lines: &mut Lines) {
    server.node.subscriptions(|subscriptions| {
        lines.put("pubsub_channels", subscriptions.names(Kind::Channel));
        lines.put("pubsub_patterns", subscriptions.names(Kind::Pattern));
        lines.put("pubsubshard_channels", subscriptions.names(Kind::Shard));
    });
}

fn errorstats(server: &RedisServer, _asker: Asker, lines: &mut Lines) {
    for (word, count) in &server.counted().errors_by_word {
        lines.put(&format!("errorstat_{word}"), format_args!("count={count}"));
    }
}

fn replication(server: &RedisServer, _asker: Asker, lines: &mut Lines) {
    lines.put("role", "master");
    lines.put("connected_slaves", 0);
    lines.put("master_failover_state", "no-failover");
    lines.put("master_replid", format_args!("{:040x}", server.run_id));
    lines.put("master_replid2", "0000000000000000000000000000000000000000");
    lines.put("master_repl_offset", 0);
    lines.put("second_repl_offset", -1);
    lines.put("repl_backlog_active", 0);
    lines.put("moim_peers", server.node.peers().len());
    lines.put("moim_peers_reachable", server.node.reachable().len() - 1);
}

fn cpu(_front: &RedisServer, _asker: Asker, lines: &mut Lines) {
    // The section stays empty on a system without `/proc`.
    let Ok(stat) = ProcessStat::read("self") else { return };
    let seconds = |ticks: u64| format!("{}.{:02}0000", ticks / 100, ticks % 100);
    lines.put("used_cpu_sys", seconds(stat.system_ticks));
    lines.put("used_cpu_user", seconds(stat.user_ticks));
}

fn cluster(_front: &RedisServer, Asker { port, .. }: Asker, lines: &mut Lines) {
    lines.put("cluster_enabled", u8::from(port == Port::Cluster));
}

fn commandstats(server: &RedisServer, _asker: Asker, lines: &mut Lines) {
    for command in server.counted().commands.iter().filter(|command| command.calls > 0) {
        #[expect(clippy::cast_precision_loss, reason = "shown with two digits")]
        let per_call = command.micros as f64 / command.calls as f64;
        lines.put(
            &format!("cmdstat_{}", command.name),
            format_args!(
                "calls={},usec={},usec_per_call={per_call:.2},rejected_calls=0,failed_calls={}",
                command.calls, command.micros, command.failed
            ),
        );
    }
}

/// Writes each command's p50, p99 and p99.9 latency, as bucket bounds.
fn latencystats(server: &RedisServer, _asker: Asker, lines: &mut Lines) {
    for command in server.counted().commands.iter().filter(|command| command.calls > 0) {
        let name = format!("latency_percentiles_usec_{}", command.name);
        let bound = |per_mille| command.micros_at(per_mille);
        lines
            .put(&name, format_args!("p50={},p99={},p99.9={}", bound(500), bound(990), bound(999)));
    }
}
