//! The counters of the Memcached port, their metrics, and the reply to `stats`.

use std::time::Duration;

use moim_runtime::metrics::{Metric, MetricKind, count};

use super::MEMCACHED_VERSION;
use super::request::{StatsGroup, Verb};
use crate::command::maxmemory::Bound;
use crate::encode::Reply;
use crate::redis_server::RedisServer;
use crate::stats::CommandStats;

/// The counters that the Memcached port does not share with the Redis ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemcachedStats {
    /// The connections that are open now.
    pub(crate) connections: u64,
    hits: u64,
    misses: u64,
    /// One entry for each [`Verb`], in the same order.
    commands: Vec<CommandStats>,
}

impl Default for MemcachedStats {
    fn default() -> Self {
        let commands = Verb::NAMES.iter().copied().map(CommandStats::new).collect();
        Self { connections: 0, hits: 0, misses: 0, commands }
    }
}

impl MemcachedStats {
    /// Counts a command that has ended. `verb` is the number of its [`Verb`].
    pub(crate) fn count_command(&mut self, verb: usize, took: Duration, has_failed: bool) {
        self.commands[verb].add(took, has_failed);
    }

    pub(super) fn count_read(&mut self, is_hit: bool) {
        *(if is_hit { &mut self.hits } else { &mut self.misses }) += 1;
    }

    fn calls(&self, verbs: &[Verb]) -> u64 {
        verbs.iter().map(|verb| self.commands[*verb as usize].calls).sum()
    }

    pub(crate) fn metrics(&self) -> [Metric; 5] {
        let called = || self.commands.iter().filter(|command| command.calls > 0);
        [
            Metric::gauge(
                "moim_memcached_connections",
                "Open connections of Memcached clients. The metrics of Redis connections include them.",
                count(self.connections),
            ),
            Metric::counter(
                "moim_memcached_hits_total",
                "Keys that Memcached clients read and found.",
                self.hits,
            ),
            Metric::counter(
                "moim_memcached_misses_total",
                "Keys that Memcached clients read and did not find.",
                self.misses,
            ),
            Metric {
                name: "moim_memcached_command_seconds",
                help: "Time from a Memcached command's arrival until its reply could be sent.",
                kind: MetricKind::Histogram,
                samples: called().map(CommandStats::latency).collect(),
            },
            Metric {
                name: "moim_memcached_command_errors_total",
                help: "Memcached commands that ended with an error, including those with noreply.",
                kind: MetricKind::Counter,
                samples: called().map(CommandStats::errors).collect(),
            },
        ]
    }
}

/// The figures that `stats` returns. The sizes describe the whole namespace, and the others this node.
pub(super) fn figures(server: &RedisServer, group: StatsGroup) -> Vec<(&'static str, String)> {
    match group {
        StatsGroup::General => general(server),
        StatsGroup::Settings => settings(server),
        StatsGroup::Empty | StatsGroup::Reset => Vec::new(),
    }
}

/// The reply to `stats` in the text protocol.
pub(super) fn reply(server: &RedisServer, group: StatsGroup) -> Reply {
    let lines =
        figures(server, group).into_iter().map(|(name, value)| format!("STAT {name} {value}"));
    Reply::Array(lines.chain(["END".to_owned()]).map(|line| Reply::Simple(line.into())).collect())
}

fn bound(server: &RedisServer) -> Bound {
    let id =
        server.node.namespaces(|all| Some(all.by_name(&server.settings.memcached_namespace)?.id()));
    id.map_or_default(|id| Bound::of(server, id))
}

fn general(server: &RedisServer) -> Vec<(&'static str, String)> {
    use Verb::{Add, Append, Cas, FlushAll, Gat, Gats, MetaSet, Prepend, Replace, Set, Touch};
    let (all, bound) = (server.stats(), bound(server));
    let own = &all.memcached;
    let numbers = [
        ("pid", std::process::id().into()),
        ("uptime", server.started.elapsed().as_secs()),
        ("time", server.node.now().wall_ms / 1_000),
        ("pointer_size", usize::BITS.into()),
        ("threads", server.place().1),
        ("max_connections", server.settings.clients_max as u64),
        ("curr_connections", own.connections),
        ("cmd_get", own.hits + own.misses),
        ("cmd_set", own.calls(&[Set, Add, Replace, Append, Prepend, Cas, MetaSet])),
        ("cmd_touch", own.calls(&[Touch, Gat, Gats])),
        ("cmd_flush", own.calls(&[FlushAll])),
        ("get_hits", own.hits),
        ("get_misses", own.misses),
        ("evictions", bound.usage.own.evictions),
        ("bytes", bound.usage.bytes),
        ("curr_items", bound.usage.keys),
        ("limit_maxbytes", bound.max_bytes.unwrap_or(0)),
    ];
    let versions = [("version", MEMCACHED_VERSION), ("moim_version", env!("CARGO_PKG_VERSION"))];
    let numbers = numbers.into_iter().map(|(name, number)| (name, number.to_string()));
    numbers.chain(versions.map(|(name, text)| (name, text.to_owned()))).collect()
}

fn settings(server: &RedisServer) -> Vec<(&'static str, String)> {
    let (name, bound) = (&server.settings.memcached_namespace, bound(server));
    let limit = server.node.namespaces(|all| Some(all.by_name(name)?.pair_bytes_max()));
    vec![
        ("maxconns", server.settings.clients_max.to_string()),
        ("item_size_max", limit.unwrap_or(0).to_string()),
        ("maxbytes", bound.max_bytes.unwrap_or(0).to_string()),
        ("evictions", if bound.evicts { "on" } else { "off" }.to_owned()),
        ("cas_enabled", "yes".to_owned()),
        ("binding_protocol", "auto-negotiate".to_owned()),
        ("moim_namespace", name.clone()),
    ]
}
