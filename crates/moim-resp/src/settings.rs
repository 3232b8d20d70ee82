//! The settings of the Redis ports.

use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::options::LONG_TIMEOUTS;
use moim_runtime::config::{Config, DurabilityKind, Memory, PipelineOrder, PlainPortMode};
use moim_runtime::identity::PasswordDigest;

/// A transaction may queue this many bytes with any memory budget.
const TRANSACTION_BYTES_MIN: usize = 16 << 20;

/// Commands in progress may take the limit for unsynced writes divided by this. A replica takes writes from several nodes, and
/// must not reach its limit while a quorum needs it.
const IN_PROGRESS_DIVISOR: u64 = 8;

/// The port that a connection came in on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Behaves like a single Redis server. It never redirects, and keyspace commands cover the whole cluster.
    Plain,
    /// Behaves as a master of a Redis Cluster. It hints at ring changes, and keyspace commands
    /// cover the slots that this node leads.
    Cluster,
    /// Speaks the Memcached protocol.
    Memcached,
    /// Behaves as a Redis Sentinel, and serves no data.
    Sentinel,
}

/// Limits and policies of the Redis ports. Lengths are in bytes, times in milliseconds.
#[derive(Clone, Debug)]
pub struct RespSettings {
    /// The password digest of the user `default`. `None`, the default, admits every client that
    /// `protected` allows.
    pub password: Option<PasswordDigest>,
    /// Whether the nodes have a secret other than that password. Only then can `default` be restricted.
    pub has_peer_secret: bool,
    /// The setting `node.recover_access`.
    pub recovers_access: bool,
    /// Whether clients from other machines are rejected while there is no password. Default: yes. The configuration
    /// check already rejects an exposed node without a password, but it cannot detect a forwarded port.
    pub protected: bool,
    /// Connections at once, on all ports together. Default 10,000.
    pub clients_max: usize,
    /// The longest accepted argument, in bytes. It must exceed every namespace's pair limit, so that a value above that
    /// limit gets an error that names it. The default is the largest possible pair limit (16 MiB) plus 1 MiB.
    pub bulk_bytes_max: usize,
    /// The longest command, in bytes; a longer one is refused. Default 64 MiB, and at most `buffers_bytes_max`.
    pub query_bytes_max: usize,
    /// The bytes of replies that are written at once. Later replies wait in smaller buffers. It must be far below
    /// `output_bytes_max`. Default 256 KiB.
    pub output_bytes_soft: usize,
    /// The largest reply, in bytes, and the most that a connection holds for a client that does not read. Default 64 MiB.
    pub output_bytes_max: usize,
    /// The limit on the buffers of all connections, including their `MULTI` and `WATCH` state. One connection may hold
    /// as much as it leaves free. See `buffers`. Default 1 GiB.
    pub buffers_bytes_max: usize,
    /// Commands of one connection that run at once; the next ones wait in its buffer. Default 1,000.
    pub pipeline_max: usize,
    /// The budget for the commands that all connections have in progress, in bytes. Default 8 MiB.
    pub in_progress_bytes_max: usize,
    /// The timeout of commands in a pipeline or on a busy node, in milliseconds. Default 10,000.
    pub long_timeout_ms: u32,
    /// Which commands of one connection keep their order. Default: those within a slot.
    pub pipeline_order: PipelineOrder,
    /// Bytes of commands queued by one `MULTI`. It is `query_bytes_max`, but at least 16 MiB.
    pub transaction_bytes_max: usize,
    /// The most expiring keys that `DBSIZE` lists on one node. Default 1,000,000.
    pub dbsize_keys_max: u64,
    /// The memory of the values that a command on keys of several slots may load. Default 128 MiB.
    pub loaded_bytes_max: u64,
    /// After how many milliseconds without a command a connection is closed; 0 (the default) for never, as in Redis.
    pub idle_timeout_ms: u64,
    /// The idle time before TCP keepalive probes, which detect a vanished client. It is in
    /// milliseconds, but only whole seconds count. 0 turns the probes off. The default is 300,000,
    /// as in Redis.
    pub keepalive_ms: u64,
    /// The time that a client has to log in, in milliseconds. The default is 10,000.
    pub login_timeout_ms: u64,
    /// The timeout for the next byte of an incomplete command, in milliseconds. Default 60,000.
    pub unfinished_timeout_ms: u64,
    /// How long a client may leave its replies unread, in milliseconds. It applies while the client sends more than its
    /// buffers hold, and to the replies of writes while other clients need the memory. Default 10,000.
    pub unread_timeout_ms: u64,
    /// How long any other client may stall while other clients need its memory, in milliseconds. Default 1,000.
    pub stalled_timeout_ms: u64,
    /// When writes are synced, in Redis's word for it. Default `always`.
    pub appendfsync: &'static str,
    /// How long the answer to a wrong password is held back, in milliseconds. Default 100.
    pub login_delay_ms: u64,
    /// The name of the Memcached port's namespace. Default `0`.
    pub memcached_namespace: String,
    /// The user that Memcached clients count as without logging in. Default: none, which is the empty name.
    pub memcached_user: String,
    /// How the plain port presents itself. Default: hybrid.
    pub plain_port_mode: PlainPortMode,
    /// The names that `SENTINEL MASTERS` lists. Default `mymaster`.
    pub sentinel_names: Vec<String>,
    /// The advertised Sentinel port, or 0 if there is none.
    pub sentinel_port: u16,
}

impl RespSettings {
    /// Whether commands about clients, logs and settings cover all nodes on this port.
    pub(super) fn covers_all_nodes(&self, port: Port) -> bool {
        port == Port::Plain && self.plain_port_mode != PlainPortMode::Node
    }

    /// Whether this port answers as a standalone Redis, even where that differs from the answers of Moim's earlier releases.
    pub(super) fn is_standalone(&self, port: Port) -> bool {
        self.plain_port_mode == PlainPortMode::Standalone && port == Port::Plain
    }

    pub(super) fn for_router(&self) -> moim_router::Settings {
        moim_router::Settings {
            pipeline_order: self.pipeline_order,
            query_bytes_max: self.query_bytes_max,
            output_bytes_max: self.output_bytes_max,
            buffers_bytes_max: self.buffers_bytes_max,
            transaction_bytes_max: self.transaction_bytes_max,
            dbsize_keys_max: self.dbsize_keys_max,
            loaded_bytes_max: self.loaded_bytes_max,
            long_timeout_ms: self.long_timeout_ms,
        }
    }
}

impl Default for RespSettings {
    fn default() -> Self {
        let pair_bytes_max = usize::try_from(PAIR_BYTES_MAX).expect("16 MiB fit into an address");
        Self {
            password: None,
            has_peer_secret: false,
            recovers_access: false,
            protected: true,
            clients_max: 10_000,
            bulk_bytes_max: pair_bytes_max + (1 << 20),
            query_bytes_max: 64 << 20,
            output_bytes_soft: 256 << 10,
            output_bytes_max: 64 << 20,
            buffers_bytes_max: 1 << 30,
            pipeline_max: 1_000,
            pipeline_order: PipelineOrder::Full,
            in_progress_bytes_max: 8 << 20,
            long_timeout_ms: 10_000,
            transaction_bytes_max: 64 << 20,
            dbsize_keys_max: 1_000_000,
            loaded_bytes_max: moim_protocol::options::KEPT_BYTES_MAX,
            idle_timeout_ms: 0,
            keepalive_ms: 300_000,
            login_timeout_ms: 10_000,
            unfinished_timeout_ms: 60_000,
            unread_timeout_ms: 10_000,
            stalled_timeout_ms: 1_000,
            login_delay_ms: 100,
            memcached_namespace: "0".to_owned(),
            memcached_user: String::new(),
            plain_port_mode: PlainPortMode::Hybrid,
            sentinel_names: vec!["mymaster".to_owned()],
            sentinel_port: 0,
            appendfsync: "always",
        }
    }
}

impl From<&Config> for RespSettings {
    fn from(config: &Config) -> Self {
        let node = &config.node;
        let (memory, defaults) = (Memory::of(node), Self::default());
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        Self {
            password: (!node.password.is_empty())
                .then(|| PasswordDigest::of(node.password.as_bytes())),
            has_peer_secret: node.has_own_peer_secret(),
            recovers_access: node.recover_access,
            pipeline_order: node.pipeline_order,
            dbsize_keys_max: node.dbsize_keys_max,
            memcached_namespace: node.memcached_namespace.clone(),
            memcached_user: node.memcached_user.clone(),
            plain_port_mode: node.plain_port_mode,
            sentinel_names: node.sentinel_names.clone(),
            sentinel_port: node.listen_sentinel.0.map_or(0, |listen| {
                match node.advertise_sentinel_port {
                    0 => listen.port(),
                    mapped => mapped,
                }
            }),
            protected: !node.allow_insecure,
            clients_max: node.redis_connections_max as usize,
            buffers_bytes_max: size(memory.clients_bytes),
            loaded_bytes_max: defaults.loaded_bytes_max.min(memory.total_bytes / 2),
            query_bytes_max: defaults.query_bytes_max.min(size(memory.clients_bytes)),
            transaction_bytes_max: size(memory.clients_bytes)
                .clamp(TRANSACTION_BYTES_MIN, defaults.transaction_bytes_max),
            in_progress_bytes_max: size(memory.unsynced_bytes / IN_PROGRESS_DIVISOR),
            long_timeout_ms: node.options.request_timeout_ms.saturating_mul(LONG_TIMEOUTS),
            appendfsync: match node.durability {
                DurabilityKind::Sync => "always",
                DurabilityKind::Interval => "everysec",
                DurabilityKind::Os => "no",
            },
            ..defaults
        }
    }
}
