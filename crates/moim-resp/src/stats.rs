//! Counters of the Redis ports, for `/metrics`, `INFO` and the dashboard. No decision of the server depends on them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use moim_commands::acl::Reason;
use moim_runtime::metrics::{Metric, MetricKind, Sample, count};

use super::memcached::MemcachedStats;
use super::tracking::TrackingStats;

/// The upper bounds of the latency buckets, in microseconds. One more bucket holds all larger
/// values.
pub const LATENCY_BOUNDS_MICROS: [u64; 16] = [
    50, 100, 200, 400, 800, 1_500, 3_000, 5_000, 10_000, 20_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 5_000_000,
];

/// The maximum number of error codes that are counted separately.
const ERROR_WORDS_MAX: usize = 128;

/// How long the first word of an error may be.
const ERROR_WORD_BYTES_MAX: usize = 32;

/// The statistics of the Redis ports, named like their metrics. All fields except gauges count from the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RespStats {
    /// Connections now.
    pub connections: u64,
    /// Connections let in.
    pub connections_accepted: u64,
    /// Connections refused: too many, or not protected by a password.
    pub connections_refused: u64,
    /// Connections closed because they left their replies unread, or because all buffers together were full.
    pub connections_overfull: u64,
    /// The last of those connections.
    pub last_stalled: Option<StalledClient>,
    /// Connections closed because they were silent too long.
    pub connections_timed_out: u64,
    /// How often a connection had to wait for the node's budget, its disk or its memory.
    pub throttled: u64,
    /// The number of malformed requests.
    pub protocol_errors: u64,
    /// Wrong passwords.
    pub login_failures: u64,
    /// Commands that a user's rules forbade.
    pub denials: Denials,
    /// Bytes read.
    pub input_bytes: u64,
    /// Bytes written.
    pub output_bytes: u64,
    /// The bytes that buffers currently hold.
    pub buffers_bytes: u64,
    /// Redirections after the slot table changed (`-MOVED`).
    pub moved: u64,
    /// Transactions whose watched keys were not compared in the step that wrote them.
    pub watches_across_slots: u64,
    /// Replies that were errors.
    pub errors: u64,
    /// The same by error code. Scripts can invent codes, so their number is limited.
    pub errors_by_word: BTreeMap<String, u64>,
    /// Reads of one key that found a value.
    pub hits: u64,
    /// Reads of one key that found none.
    pub misses: u64,
    /// Connections that wait in a blocking command now.
    pub blocked: u64,
    /// Connections that have a subscription now.
    pub subscribers: u64,
    /// Distinct channels, patterns and shard channels that have a subscriber now.
    pub subscribed_names: [u64; 3],
    /// Messages that were passed to subscribers.
    pub messages: u64,
    /// Subscribers that were disconnected because they read too slowly.
    pub subscribers_too_slow: u64,
    /// Subscribers that were disconnected because their node had missed messages.
    pub subscribers_after_gap: u64,
    /// Each command that was called.
    pub commands: Vec<CommandStats>,
    pub(crate) memcached: MemcachedStats,
    pub(crate) tracking: TrackingStats,
}

/// A client that the server has disconnected because it held the memory of clients' buffers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StalledClient {
    /// The name from `CLIENT SETNAME`, or an empty string.
    pub name: String,
    /// The client's end of the connection.
    pub address: SocketAddr,
    /// The bytes that its buffers held.
    pub held_bytes: u64,
    /// When the server closed the connection.
    pub closed: Instant,
}

/// Denied commands, by what the user lacked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Denials {
    pub(crate) commands: u64,
    pub(crate) keys: u64,
    pub(crate) channels: u64,
    pub(crate) namespaces: u64,
}

impl Denials {
    pub(crate) fn count(&mut self, reason: Reason) {
        *match reason {
            Reason::Command => &mut self.commands,
            Reason::Key | Reason::SortOption => &mut self.keys,
            Reason::Channel => &mut self.channels,
            Reason::Namespace => &mut self.namespaces,
        } += 1;
    }

    /// The number of all of them.
    pub fn total(self) -> u64 {
        self.commands + self.keys + self.channels + self.namespaces
    }
}

impl RespStats {
    /// Commands executed.
    pub fn calls(&self) -> u64 {
        self.commands.iter().map(|command| command.calls).sum()
    }

    /// Counts an error by its first word, or as `ERR` where it has none, as Redis does.
    pub(crate) fn count_error(&mut self, text: &[u8]) {
        self.errors += 1;
        let end = text.iter().take(ERROR_WORD_BYTES_MAX).position(|&byte| byte == b' ');
        let word = end.and_then(|end| std::str::from_utf8(&text[..end]).ok());
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        let word = word.filter(|word| !word.is_empty() && word.bytes().all(is_plain));
        let word = word.unwrap_or("ERR");
        if let Some(count) = self.errors_by_word.get_mut(word) {
            *count += 1;
        } else if self.errors_by_word.len() < ERROR_WORDS_MAX {
            self.errors_by_word.insert(word.to_owned(), 1);
        }
    }
}

impl RespStats {
    /// Returns these figures as Prometheus metrics.
    pub fn metrics(&self) -> Vec<Metric> {
        let mut metrics = self.totals();
        metrics.push(Metric::gauge(
            "moim_redis_blocked_clients",
            "Clients that wait in a blocking command.",
            count(self.blocked),
        ));
        metrics.extend(self.of_pubsub());
        metrics.extend(self.tracking.metrics());
        metrics.extend(self.memcached.metrics());
        metrics.push(Metric {
            name: "moim_redis_command_seconds",
            help: "Time from a command's arrival until its reply could be sent.",
            kind: MetricKind::Histogram,
            samples: self.commands.iter().map(CommandStats::latency).collect(),
        });
        metrics.push(Metric {
            name: "moim_redis_command_errors_total",
            help: "Commands that returned an error.",
            kind: MetricKind::Counter,
            samples: self.commands.iter().map(CommandStats::errors).collect(),
        });
        metrics
    }

    fn of_pubsub(&self) -> [Metric; 5] {
        let names = ["channel", "pattern", "shard"].into_iter().zip(self.subscribed_names);
        [
            Metric::gauge(
                "moim_pubsub_subscribers",
                "Connections that have a subscription.",
                count(self.subscribers),
            ),
            Metric {
                name: "moim_pubsub_channels",
                help: "Distinct channels, patterns and shard channels that have a subscriber on this node.",
                kind: MetricKind::Gauge,
                samples: names
                    .map(|(kind, names)| Sample::new(count(names)).label("kind", kind))
                    .collect(),
            },
            Metric::counter(
                "moim_pubsub_messages_total",
                "Messages passed to subscribers, counted once for each subscriber.",
                self.messages,
            ),
            Metric::counter(
                "moim_pubsub_too_slow_total",
                "Subscribers disconnected because too many messages were waiting for them.",
                self.subscribers_too_slow,
            ),
            Metric::counter(
                "moim_pubsub_missed_total",
                "Subscribers disconnected because this node had missed messages of another node.",
                self.subscribers_after_gap,
            ),
        ]
    }

    /// The metrics that are not broken down by command.
    fn totals(&self) -> Vec<Metric> {
        let counter = Metric::counter;
        let gauge = |name, help, value| Metric::gauge(name, help, count(value));
        vec![
            gauge("moim_redis_connections", "Open connections of Redis clients.", self.connections),
            counter(
                "moim_redis_connections_total",
                "Connections accepted.",
                self.connections_accepted,
            ),
            counter(
                "moim_redis_refused_total",
                "Redis connections rejected: above the limit, or from another machine while no password is set.",
                self.connections_refused,
            ),
            counter(
                "moim_redis_overfull_total",
                "Connections closed because the buffers of all clients were full.",
                self.connections_overfull,
            ),
            counter(
                "moim_redis_timed_out_total",
                "Connections closed because the client was idle or did not read its replies for too long.",
                self.connections_timed_out,
            ),
            counter(
                "moim_redis_protocol_errors_total",
                "Connections that sent input which is not valid in the Redis protocol.",
                self.protocol_errors,
            ),
            counter(
                "moim_redis_throttled_total",
                "Times that a client was slowed down because the node had too much work in progress.",
                self.throttled,
            ),
            counter(
                "moim_redis_login_failures_total",
                "Logins with a wrong password.",
                self.login_failures,
            ),
            counter(
                "moim_redis_denied_commands_total",
                "Commands that a user's rules forbade.",
                self.denials.total(),
            ),
            counter(
                "moim_redis_received_bytes_total",
                "Bytes received from clients.",
                self.input_bytes,
            ),
            counter("moim_redis_sent_bytes_total", "Bytes sent to clients.", self.output_bytes),
            gauge(
                "moim_redis_buffers_bytes",
                "Bytes in client buffers and subscriptions, not counting the first 4 KiB of each connection.",
                self.buffers_bytes,
            ),
            counter(
                "moim_redis_moved_total",
                "MOVED replies, which make cluster clients reload their slot table.",
                self.moved,
            ),
            counter(
                "moim_redis_watches_across_slots_total",
                "Transactions whose watched keys were in several slots, so that competing ones could both succeed.",
                self.watches_across_slots,
            ),
            counter("moim_redis_errors_total", "Replies that were errors.", self.errors),
            counter("moim_redis_hits_total", "Reads that found a value.", self.hits),
            counter("moim_redis_misses_total", "Reads that found no value.", self.misses),
        ]
    }
}

/// Stats of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandStats {
    /// Its name, lower case; with a subcommand as `client|list`.
    pub name: &'static str,
    /// How often it ended, errors included.
    pub calls: u64,
    /// How often it ended as an error.
    pub failed: u64,
    /// Time from its arrival until its reply could be sent, in microseconds, over all calls.
    pub micros: u64,
    /// The number of calls in each bucket of [`LATENCY_BOUNDS_MICROS`]. The last bucket counts the
    /// calls above all bounds.
    pub buckets: [u64; LATENCY_BOUNDS_MICROS.len() + 1],
}

impl CommandStats {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, calls: 0, failed: 0, micros: 0, buckets: [0; LATENCY_BOUNDS_MICROS.len() + 1] }
    }

    pub(crate) fn add(&mut self, took: Duration, failed: bool) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.calls += 1;
        self.failed += u64::from(failed);
        self.micros = self.micros.saturating_add(micros);
        // Nearly every command falls into one of the first buckets, so a linear search is fastest.
        let above = |bound: &u64| micros <= *bound;
        let bucket = LATENCY_BOUNDS_MICROS.iter().position(above);
        self.buckets[bucket.unwrap_or(LATENCY_BOUNDS_MICROS.len())] += 1;
    }

    /// Returns the bound of the bucket that holds this quantile. Calls above all bounds count as
    /// the last bound.
    pub(crate) fn micros_at(&self, per_mille: u64) -> u64 {
        let rank = (self.calls * per_mille).div_ceil(1_000);
        let mut below = 0;
        let reaches = |count: &u64| {
            below += count;
            below >= rank
        };
        let bucket = self.buckets.iter().position(reaches).unwrap_or(0);
        LATENCY_BOUNDS_MICROS[bucket.min(LATENCY_BOUNDS_MICROS.len() - 1)]
    }

    pub(crate) fn latency(&self) -> Sample {
        let buckets = LATENCY_BOUNDS_MICROS.into_iter().zip(self.buckets);
        Sample::buckets(buckets, self.calls, self.micros).label("command", self.name)
    }

    pub(crate) fn errors(&self) -> Sample {
        Sample::new(count(self.failed)).label("command", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_their_first_word() {
        let mut stats = RespStats::default();
        let texts =
            ["ERR syntax error", "NOAUTH Authentication required.", "nothing", " odd", "A:B c"];
        for text in texts {
            stats.count_error(text.as_bytes());
        }
        let words: Vec<_> = stats.errors_by_word.iter().map(|(w, &n)| (w.as_str(), n)).collect();
        assert_eq!((stats.errors, &words[..]), (5, &[("ERR", 4), ("NOAUTH", 1)][..]));
        for at in 0..2 * ERROR_WORDS_MAX {
            stats.count_error(format!("E{at} x").as_bytes());
        }
        assert_eq!(stats.errors_by_word.len(), ERROR_WORDS_MAX);
    }

    #[test]
    fn a_latency_falls_into_the_first_bucket_that_holds_it() {
        let mut get = CommandStats::new("get");
        for micros in [0, 50, 51, 5_000_000, 5_000_001] {
            get.add(Duration::from_micros(micros), micros == 51);
        }
        assert_eq!((get.calls, get.failed), (5, 1));
        let filled: Vec<usize> = (0..get.buckets.len()).filter(|at| get.buckets[*at] > 0).collect();
        assert_eq!(filled, [0, 1, LATENCY_BOUNDS_MICROS.len() - 1, LATENCY_BOUNDS_MICROS.len()]);
        assert_eq!(get.buckets[0], 2);
        let stats = RespStats { commands: vec![get], ..RespStats::default() };
        let text = moim_runtime::metrics::print(stats.metrics());
        for line in [
            r#"moim_redis_command_seconds_bucket{command="get",le="0.00005"} 2"#,
            r#"moim_redis_command_seconds_bucket{command="get",le="0.0001"} 3"#,
            r#"moim_redis_command_seconds_bucket{command="get",le="5"} 4"#,
            r#"moim_redis_command_seconds_count{command="get"} 5"#,
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }
}
