//! The list of all configuration keys, each with its description and the functions that parse and
//! print it.

use toml::Value;

use super::Config;
use super::namespaces::NamespaceConfig;
use super::setting::{Setting, read_refresh_slack};

/// The tables of a file.
pub(super) const TABLES: [&str; 2] = ["cluster", "node"];

/// A key of `T`.
pub(super) struct Key<T> {
    pub(super) table: &'static str,
    pub(super) name: &'static str,
    /// The key's description. Its unit is part of its name.
    pub(super) comment: &'static str,
    show: fn(&T) -> Value,
    set: fn(&mut T, &Value) -> Result<(), String>,
}

impl<T> Key<T> {
    /// The key's full name, such as `node.zone`.
    pub(super) fn path(&self) -> String {
        format!("{}.{}", self.table, self.name)
    }

    /// The key's environment variable, such as `MOIM_NODE_ZONE`.
    pub(super) fn variable(&self) -> String {
        format!("MOIM_{}_{}", self.table, self.name).to_ascii_uppercase()
    }

    pub(super) fn show(&self, of: &T) -> Value {
        (self.show)(of)
    }

    pub(super) fn set(&self, of: &mut T, value: &Value) -> Result<(), String> {
        self.assign(of, value).map_err(|expected| format!("{} = {value}: {expected}", self.name))
    }

    fn assign(&self, of: &mut T, value: &Value) -> Result<(), String> {
        (self.set)(of, &super::units::convert_unit(self.name, value)?)
    }

    /// Sets the value from the text of an environment variable or a flag.
    pub(super) fn set_text(&self, of: &mut T, text: &str) -> Result<(), String> {
        let value = match self.show(of) {
            Value::Array(_) => {
                let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
                Value::Array(items.map(|item| Value::String(item.to_owned())).collect())
            }
            Value::Boolean(_) => {
                text.parse().map_or_else(|_| Value::String(text.to_owned()), Value::Boolean)
            }
            // An unset option is shown as text, so its type is unknown here. Try a number and a
            // boolean first.
            _ => {
                let number = text.parse().map(Value::Integer);
                let number_or_bool = number.or_else(|_| text.parse().map(Value::Boolean));
                number_or_bool.unwrap_or_else(|_| Value::String(text.to_owned()))
            }
        };
        let as_text = || Value::String(text.to_owned());
        match self.assign(of, &value) {
            Err(_) if value.is_integer() || value.is_bool() => self.set(of, &as_text()),
            Err(expected) => Err(format!("{} = '{text}': {expected}", self.name)),
            Ok(()) => Ok(()),
        }
    }
}

/// Declares a key by the path of its field. The field `node.options.NAME` is the key `node.NAME`.
macro_rules! key {
    (node.options.$name:ident, $comment:literal) => {
        key!(node, $name, node.options, $comment)
    };
    ($table:ident.$name:ident, $comment:literal) => {
        key!($table, $name, $table, $comment)
    };
    ($table:ident, $name:ident, $($holder:ident).+, $comment:literal) => {
        Key {
            table: stringify!($table),
            name: stringify!($name),
            comment: $comment,
            show: |config| Setting::show(&config.$($holder).+.$name),
            set: |config, value| Setting::read(value).map(|read| config.$($holder).+.$name = read),
        }
    };
    ($name:ident, $comment:literal) => {
        key!($name by Setting::read, $comment)
    };
    ($name:ident by $read:path, $comment:literal) => {
        Key {
            table: "namespace",
            name: stringify!($name),
            comment: $comment,
            show: |namespace| Setting::show(&namespace.$name),
            set: |namespace, value| $read(value).map(|read| namespace.$name = read),
        }
    };
}

/// The keys of `[cluster]` and `[node]`, in the order in which they are printed.
pub(super) const KEYS: &[Key<Config>] = &[
    key!(
        cluster.name,
        "The name of the cluster, as the log, the status and the dashboard show it. Nodes do not compare it."
    ),
    key!(
        cluster.partitions,
        "The number of partitions into which the hash slots are divided: a power of two from 256 to 16384. It is fixed when the cluster is founded."
    ),
    key!(
        cluster.n,
        "The number of replicas of each value, from 1 to 16. Replicas are on different machines, so there are never more than machines. It can also be given for each data centre, as { seoul = 3, oregon = 2 }."
    ),
    key!(
        cluster.r,
        "The number of replicas that must answer a read: ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, LOCAL_QUORUM, EACH_QUORUM or a number. With r + w > n, a read sees every acknowledged write."
    ),
    key!(
        cluster.w,
        "The number of replicas that must store a write before it is acknowledged. It takes the same values as r."
    ),
    key!(
        cluster.max_clock_skew_ms,
        "The largest difference at which two clocks still agree on the time. A node rejects a write whose timestamp is further ahead of its time."
    ),
    key!(
        cluster.max_pair_bytes,
        "The size limit for a key and its value together, unless a namespace sets its own. 0 means the maximum, which is 16777216. This setting may differ between nodes, so it can be changed by restarting one node at a time."
    ),
    key!(
        node.data_dir,
        "The directory for this server's identity, lock file and data. Each server needs its own. Never start a second server on a copy of it."
    ),
    Key {
        table: "node",
        name: "shards",
        comment: "The number of nodes in this server, at most one for each core. With 'auto', a new server takes half of its cores, but at most 16, one for each GiB of its budget, and as many as the other servers. It takes one if that leaves fewer than four. With 'auto' or without this setting, a data directory keeps its number. Each node has its own thread, storage engine and share of the data. The nodes share the server's memory, weight, Redis port and HTTP port, and never hold two replicas of one key. They use consecutive ports starting at listen_cluster and listen_peer. A server that starts with a higher number adds shards. The number cannot be lowered.",
        show: |config| config.node.show_shards(),
        set: |config, value| config.node.set_shards(value),
    },
    key!(
        node.engine,
        "The storage engine. 'lsm' stores data on disk, in a commit log and sorted tables. 'memory' loses all data when the server stops, and is meant for experiments."
    ),
    key!(
        node.durability,
        "When a replica acknowledges a write. 'sync': after fsync. 'interval': once the operating system has it, with an fsync at intervals. 'os': once the operating system has it. Only 'sync' survives a power loss on all nodes at once."
    ),
    key!(
        node.durability_interval_ms,
        "The longest time between two fsyncs with durability = 'interval', from 1 to 60000. Nodes that lose power together may lose the writes of this period. A node also syncs when 1 MiB is waiting."
    ),
    key!(
        node.log_rest_ms,
        "After this long with few writes, the 'lsm' engine flushes its memory tables to compressed files and frees the segments of its commit log. Later writes must allocate new segments, so choose a time longer than the usual pauses of your workload. At least 2000."
    ),
    key!(
        node.listen_redis,
        "The address for Redis clients. On this port the cluster behaves like a single Redis server."
    ),
    key!(node.listen_cluster, "The address for Redis Cluster clients."),
    key!(
        node.listen_sentinel,
        "The address for clients that need a Sentinel which serves no data, such as 127.0.0.1:26379. If it is empty, that port is off."
    ),
    key!(
        node.listen_memcached,
        "The address for Memcached clients, such as 127.0.0.1:11211. If it is empty, that port is off."
    ),
    key!(
        node.memcached_namespace,
        "The namespace in which Memcached clients read and write. It must not keep siblings."
    ),
    key!(
        node.memcached_user,
        "The user that Memcached clients count as without logging in. Unless the port is on loopback, this needs client certificates or allow_insecure. If it is empty, clients log in when Redis clients must."
    ),
    key!(
        node.listen_http,
        "The address for HTTP clients: the JSON API, metrics and the dashboard."
    ),
    key!(
        node.listen_peer,
        "The address for other nodes. If a password or peer_secret_file is set, every peer must prove that it knows the secret. Keep this port inside a private network."
    ),
    key!(
        node.advertise_client,
        "The host name or IP address at which clients reach this node. If empty, the addresses of the listen_… settings are used."
    ),
    key!(
        node.advertise_peer,
        "The host name or IP address at which other nodes reach this node. If empty, the address of listen_peer is used."
    ),
    key!(
        node.advertise_redis_port,
        "The port that is advertised in place of that of listen_redis, if a port mapping changes it. 0 means the same port."
    ),
    key!(
        node.advertise_cluster_port,
        "The port that is advertised in place of that of listen_cluster, if a port mapping changes it. 0 means the same port. Further shards advertise the following ports."
    ),
    key!(
        node.advertise_http_port,
        "The port that is advertised in place of that of listen_http, if a port mapping changes it. 0 means the same port."
    ),
    key!(
        node.advertise_peer_port,
        "The port that is advertised in place of that of listen_peer, if a port mapping changes it. 0 means the same port. Further shards advertise the following ports."
    ),
    key!(
        node.advertise_sentinel_port,
        "The port that is advertised in place of that of listen_sentinel, if a port mapping changes it. 0 means the same port."
    ),
    key!(
        node.found,
        "The peer addresses (host:port) of all servers that found the cluster, including this one. Use the same list on each. Every server is assumed to have as many shards as this one; otherwise give its port range (host:8379-8382). If empty, this server founds a cluster alone. Keep the setting afterwards: a node that has lost its data needs it to find the others, and would otherwise found a new cluster unless a member dials it first. If all nodes move to new addresses at once, put the new addresses here."
    ),
    key!(
        node.join,
        "The peer addresses (host:port) of one or more members of a running cluster. A server with an empty data_dir joins that cluster, adopts its [cluster] settings and takes over its share of the data. Keep the setting afterwards: a node that has lost its data needs it to find the others. It cannot be combined with found."
    ),
    key!(
        node.zone,
        "The rack or availability zone. Replicas are placed in different zones if there are enough. With the default, the cluster makes the advertised peer host the zone, unless that is loopback. The zone is fixed when the server founds or joins a cluster."
    ),
    key!(node.dc, "The data centre. It is fixed when the server founds or joins a cluster."),
    key!(
        node.weight,
        "The capacity of this server relative to the others. Its share of the data is proportional to it. At least 1 for each shard. The default moves by up to 5 if the shards then get equal shares. Use `moim node weight` to change the weight of a member."
    ),
    key!(
        node.machine_id,
        "The id of the machine, as 16 hexadecimal digits. Servers with the same id never hold two replicas of one key. If empty, a random id is generated once and stored in data_dir. Set it to experiment with placement on one machine."
    ),
    key!(
        node.password,
        "The password that clients must send (AUTH, or HTTP Bearer or Basic). If empty, there is none. A password is required for listening on an address other than loopback."
    ),
    key!(
        node.password_file,
        "A file that contains the password. It overrides password. If neither is set, the server uses MOIM_PASSWORD_FILE or MOIM_PASSWORD."
    ),
    key!(
        node.peer_secret_file,
        "A file that contains the secret with which nodes authenticate each other. It must be the same on all nodes; use at least 32 random characters. If empty, the password is the secret."
    ),
    key!(
        node.peer_secret_also_file,
        "A file with a second secret that this node accepts, for changing the secret one node at a time. First set the new secret here on all nodes, then swap the two secrets on all nodes, then remove this setting."
    ),
    key!(
        node.encrypt_peer_links,
        "Whether links to other servers use TLS even without a configured certificate. Turn it off only on a trusted network, to save CPU time. A link is unencrypted only if both of its servers have it off."
    ),
    key!(
        node.recover_access,
        "Gives the user default all rights on this server, even if the cluster has restricted it or turned it off. Set it only to regain access after the last administrator was lost."
    ),
    key!(
        node.allow_insecure,
        "Allows listening on an address other than loopback without a password."
    ),
    key!(
        node.tls,
        "Whether clients and other nodes use TLS with the configured certificate, on all ports. 'off': never. 'optional': if they choose to, for moving a running cluster to TLS. 'required': always, except for /healthz and /readyz. 'auto' means 'required' if there is a certificate, and 'off' otherwise."
    ),
    key!(
        node.tls_cert_file,
        "A file with this server's certificate, followed by any intermediate certificates. The server reloads the three TLS files when they change."
    ),
    key!(node.tls_key_file, "A file with the certificate's private key, without a passphrase."),
    key!(
        node.tls_ca_file,
        "A file with the authorities that issue the certificates of other nodes and of clients. A cluster of several servers needs it."
    ),
    key!(
        node.tls_client_certs,
        "Whether TLS clients present a certificate from an authority in tls_ca_file. 'off': none is requested. 'optional': it is checked if there is one. 'required': clients without one are rejected. It does not replace the password."
    ),
    key!(
        node.memory_bytes,
        "The memory budget of this server. It covers the next five settings, the clients' buffers (1/16) and everything else (1/8). Shards get equal parts. At least 67108864 for each shard. These shares apply to the first GiB of a shard; nearly all further memory goes to the cache, unless cache_bytes is set. 0 means half of the container's memory. Without a container it means half of the machine's memory. Unless shards is 'auto', that half is multiplied by the share of the cores that have a shard, but it stays at least 1 GiB if that fits."
    ),
    key!(
        node.cache_bytes,
        "Memory for the cache of recently used objects. A cache hit does not reach the storage engine. 0 means 5/16 of the first GiB of a shard's memory, and 29/32 of the rest."
    ),
    key!(
        node.paged_collection_bytes,
        "A collection that would take more memory than this is stored in pages, and loaded only where it is used. Available namespaces page smaller ones too, unless this is above its default. A value above 7/8 of cache_bytes turns paging off."
    ),
    key!(
        node.block_cache_bytes,
        "Memory for the storage engine's block cache, filters and memory tables. 0 means 3/8 of memory_bytes."
    ),
    key!(
        node.memtable_bytes,
        "The size of one memory table of the storage engine. Up to two are in use, and they count towards block_cache_bytes. 0 means a third of block_cache_bytes."
    ),
    key!(
        node.unsynced_bytes_max,
        "Memory limit for writes that are waiting for fsync. Above it, writes are rejected as overload. 0 means 1/16 of memory_bytes."
    ),
    key!(
        node.tasks_bytes_max,
        "Memory limit for write retries to unreachable nodes. Above it, the oldest retries are dropped and left to read repair. 0 means 1/16 of memory_bytes."
    ),
    key!(
        node.force_join,
        "Joins a cluster even if this server's share of the data does not fit on its disk."
    ),
    key!(
        node.options.disk_used_percent_max,
        "The disk usage, including other programs' files, above which this node rejects new values. Reads and deletions continue. Compactions need the remaining space. With 100, the node accepts values until the disk is full."
    ),
    key!(
        node.options.hints_bytes_max,
        "The size limit for hints, which are writes that this node stores for unreachable nodes. Above it, new hints are rejected as overload. Stored hints are never dropped."
    ),
    key!(
        node.options.background_bytes_per_second_min,
        "The rate that hints, repair, refill and sweeps may always use together, so that they make progress. A node with much data or many writes raises it. Above it, they slow down when they delay client requests."
    ),
    key!(
        node.options.background_bytes_per_second_max,
        "The highest rate that hints, repair, refill and sweeps may use together."
    ),
    key!(
        node.options.refill_bytes_per_second_min,
        "Like background_bytes_per_second_min, but for refilling a node that has lost its disk. Its keys lack one replica until the refill ends."
    ),
    key!(
        node.operations_max,
        "The number of requests that this node coordinates at once. Further requests are rejected as overload."
    ),
    key!(
        node.redis_connections_max,
        "The limit on Redis, Redis Cluster and Memcached connections together. Further connections are closed with an error. It is lowered if the limit on open files (ulimit -n) is too small."
    ),
    key!(
        node.http_connections_max,
        "The limit on HTTP connections. Further connections receive status 503. It is lowered if the limit on open files (ulimit -n) is too small."
    ),
    key!(
        node.plain_port_mode,
        "How the plain Redis port presents itself. 'hybrid': all nodes act as one server, which also answers CLUSTER commands. 'standalone': that server rejects them, as a Redis without cluster support does. It also words NOPERM as Redis 8 does. 'node': like 'hybrid', but INFO, CLIENT, CONFIG and similar commands cover only this node. Use the same value on all servers."
    ),
    key!(
        node.sentinel_names,
        "The service names that SENTINEL MASTERS lists. Some Sentinel clients, such as redis-py, look for their name in that list. The other SENTINEL commands accept any name."
    ),
    key!(
        node.pipeline_order,
        "Which commands of one connection take effect in order. 'full': all, but on the cluster port only those of 'slot' and transactions. 'slot': commands within a slot, and commands that take or release a lock. A namespace can override this setting."
    ),
    key!(
        node.dbsize_keys_max,
        "The most keys that DBSIZE lists on one node while keys are expiring. If it would need more, it estimates the keys that are about to expire, and counts the others exactly."
    ),
    key!(
        node.script_steps_max,
        "Lua instructions that a script may execute before it is stopped and its writes are undone. The node does nothing else while a script runs. A script is also stopped after 800 ms of processor time; above 100,000,000 steps, that time grows in proportion."
    ),
    key!(
        node.options.request_timeout_ms,
        "The timeout for a request, unless the client sets one. With several data centres, a request gets three times as long unless its levels are local."
    ),
    key!(
        node.options.stand_in_after_ms,
        "How long a request to a sloppy namespace waits for unresponsive owners before it uses fallback nodes. It must be below request_timeout_ms."
    ),
    key!(
        node.options.read_retry_ms,
        "How long a read waits for a replica before it also asks the next one. It must be below request_timeout_ms."
    ),
    key!(
        node.options.ping_interval_ms,
        "The interval between pings to a silent peer. At most 1000."
    ),
    key!(
        node.options.silence_ms,
        "How long a ping may go unanswered before requests skip that peer. Requests prefer other owners after a 25th of this time. At least twice ping_interval_ms."
    ),
    key!(
        node.disk_timeout_ms,
        "A node halts if its disk does not answer for this long, so that /healthz fails. With 0, it only stays unready."
    ),
    key!(
        node.disconnect_when_cut_off_ms,
        "A node that reaches too few members to serve closes all its Redis and Memcached connections at this interval, and an HTTP connection after a failed request. With 0, it closes only those that a Sentinel has sent to it."
    ),
    key!(
        node.log_level,
        "The log level: error, warn, info, debug or trace. If it is empty, MOIM_LOG applies, or else info. SIGHUP reloads it."
    ),
    key!(
        node.scrub_interval_ms,
        "The time from the end of one scrub to the start of the next. A scrub reads all tables to find damage. With 0, only `moim scrub` starts one."
    ),
    key!(node.scrub_bytes_per_second, "How fast a scrub reads keys and values. 0 means no limit."),
    key!(
        node.stop_notice_ms,
        "How long a stopping server fails /readyz and keeps serving, before it closes its ports. Choose more than your load balancer needs to notice. The wait ends early without clients, without another server, or after a second signal."
    ),
    key!(
        node.stop_linger_ms,
        "How long a stopping node keeps idle Redis clients connected after it has closed its ports. Active clients are disconnected after a reply."
    ),
    key!(
        node.stop_timeout_ms,
        "How long a stopping node waits for requests in progress. Those of its peers get up to a second more."
    ),
    key!(
        node.assumed_cores,
        "The number of cores from which shards = 'auto' chooses. 0 means the cores that the process may use. Do not use it in production."
    ),
    key!(
        node.far_delay_ms,
        "An artificial delay for messages from other data centres, to simulate several on one machine. Do not use it in production."
    ),
    key!(
        node.id_prefix,
        "The first 8 hexadecimal digits of the id of a new node, for a server with one shard. The ring is ordered by id, so fixed prefixes give the same placement in every run. If empty, the whole id is random. Do not use it in production."
    ),
    key!(
        node.manual_repair,
        "Drops write retries and postpones scheduled anti-entropy by weeks, so that a stale replica stays stale until a read or `moim repair` finds it. Hints are still delivered. Do not use it in production."
    ),
    key!(
        node.tiny_pages,
        "Stores collections of three or more elements in pages of three, so that tests reach deep trees. Do not use it in production."
    ),
    key!(
        node.experiments,
        "Allows HTTP requests that cut this node off from its peers, to simulate network failures. Do not use it in production."
    ),
];

/// The keys of `[cluster.namespaces.NAME]`.
pub(super) const NAMESPACE_KEYS: &[Key<NamespaceConfig>] = &[
    key!(
        preset,
        "The settings for one purpose: 'sessions', 'cache', 'queue', 'locks' or 'siblings'. The other keys override them."
    ),
    key!(
        conflict,
        "How concurrent writes are resolved. 'lww': the last write wins. 'siblings': all are kept and returned to the client."
    ),
    key!(
        slots,
        "How keys are placed: 'by-key', spread over the cluster, or 'one', all in one slot, which makes scripts and transactions faster. Only an empty namespace can be given one slot, and it keeps it."
    ),
    key!(n, "The number of replicas of each value. The default is n of [cluster]."),
    key!(r, "The number of replicas that must answer a read. The default is r of [cluster]."),
    key!(
        w,
        "The number of replicas that must store a write before it is acknowledged. The default is w of [cluster]."
    ),
    key!(
        ttl_ms,
        "The time to live of a value that is written without an expiry. 0 means that it never expires."
    ),
    key!(
        max_ttl_ms,
        "The longest allowed time to live. Longer ones are shortened to it. 0 means no limit."
    ),
    key!(
        refresh_slack_percent by read_refresh_slack,
        "EXPIRE, GETEX and their relatives write nothing if they would extend a deadline by less than this share of the new time to live. A key can then expire that much early, so do not use it for locks. 0 means that every refresh is written."
    ),
    key!(
        max_pair_bytes,
        "The size limit for a key and its value together. 0 means max_pair_bytes of [cluster]."
    ),
    key!(
        max_bytes,
        "The size limit for one copy of the whole namespace, such as '10GiB'. It counts keys, values and 64 bytes for each key. At least 1MiB; 0 means no limit."
    ),
    key!(
        when_full,
        "At that limit, 'reject' fails the commands that add data, and 'evict' removes keys that were not used lately. Only an available namespace with 'lww' can evict, and it is never sloppy."
    ),
    key!(
        sloppy,
        "Whether healthy fallback nodes replace unreachable owners and count towards r and w. Both sides of a split then serve, and can grant the same lock. The default is true only for databases 0 to 15 with siblings, or with local or low levels. On a running cluster, change it with `moim namespace set`."
    ),
    key!(
        key_by_key,
        "Whether MGET, MSET, DEL, EXISTS and their relatives take keys of several slots separately. That is much cheaper, but not atomic. The default is true only in a namespace that evicts."
    ),
    key!(
        pipeline_order,
        "Replaces node.pipeline_order in this namespace with 'slot' or 'full'. With 'default', the node's setting applies."
    ),
    key!(
        read_leases,
        "Whether an owner may answer repeated reads alone. Writes then wait once for up to 250 ms when an owner fails, and reads depend on the speed of the clocks. It needs an available namespace with conflict = 'lww'."
    ),
    key!(
        mode,
        "How a part of the cluster behaves without a majority. 'available': it keeps serving. 'consistent': it rejects requests, and every operation is linearizable. A consistent namespace needs an odd n, and has no r, w, sloppy or conflict. Only an empty database from 0 to 15 can change its mode."
    ),
];
