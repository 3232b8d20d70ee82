//! Validates a complete configuration: the range of each setting, and the constraints between
//! settings.

use std::net::{Ipv6Addr, SocketAddr};

use moim_core::quorum::Level;
use moim_protocol::namespace::{Conflict, Namespace, PAIR_BYTES_MAX};
use moim_tls::Mode;

use super::{Config, ConfigError, NodeConfig, memory, shards};

/// The maximum length of a name that is sent in a hello.
const TEXT_BYTES_MAX: usize = 255;

/// A link is closed after 5 s of silence, so several pings must fit in that time.
const PING_INTERVAL_MS_MAX: u32 = 1_000;

/// The interval is limited because peers remember a node's report of its data for only a minute or two.
const DURABILITY_INTERVAL_MS_MAX: u32 = 60_000;

/// The engine checks its log at this interval.
const LOG_REST_MS_MIN: u32 = 2_000;

pub(super) fn check(config: &Config) -> Result<(), ConfigError> {
    check_cluster(config)?;
    check_node(&config.node)?;
    shards::check(&config.node)?;
    memory::check(&config.node)?;
    check_times(&config.node)?;
    check_experiments(&config.node)?;
    check_reach(&config.node)?;
    config.node.load_tls()?;
    check_security(&config.node)?;
    check_memcached(config)
}

fn fail(key: &str, what: impl Into<String>) -> Result<(), ConfigError> {
    Err(ConfigError::new(key, what))
}

pub(super) fn check_cluster(config: &Config) -> Result<(), ConfigError> {
    let cluster = &config.cluster;
    if cluster.name.is_empty() || cluster.name.len() > TEXT_BYTES_MAX {
        return fail("cluster.name", format!("a name of 1 to {TEXT_BYTES_MAX} bytes is expected"));
    }
    if cluster.max_clock_skew_ms == 0 {
        return fail(
            "cluster.max_clock_skew_ms",
            "must be at least 1, because clocks always differ",
        );
    }
    check_namespaces(config)
}

fn check_namespaces(config: &Config) -> Result<(), ConfigError> {
    for namespace in &config.cluster.namespaces {
        let key = format!("cluster.namespaces.{}", namespace.name);
        namespace.check_mode().map_err(|what| ConfigError::new(&key, what))?;
    }
    let policies =
        config.cluster.namespaces().map_err(|what| ConfigError::new("cluster.namespaces", what))?;
    for policy in policies.all() {
        let named = config.cluster.namespaces.iter().any(|namespace| namespace.name == policy.name);
        let key = if named {
            format!("cluster.namespaces.{}", policy.name)
        } else {
            "cluster".to_owned()
        };
        check_policy(policy).map_err(|what| ConfigError::new(&key, what))?;
    }
    Ok(())
}

/// Validates a namespace's policy.
pub(super) fn check_policy(policy: &Namespace) -> Result<(), String> {
    policy.check_eviction()?;
    let copies = policy.n.total();
    if policy.is_consistent() && copies.is_multiple_of(2) {
        return Err(format!(
            "mode = 'consistent' needs an odd number of replicas, and n = {} gives {copies}, which tolerate no more \
             failures than {}: set n of the namespace to an odd number, such as 3",
            policy.n,
            copies.saturating_sub(1)
        ));
    }
    for (name, level) in [("r", policy.r), ("w", policy.w)] {
        if let Level::Count(count) = level
            && count > copies
        {
            return Err(format!("{name} = {level} can never be reached with n = {}", policy.n));
        }
    }
    policy.check_leases()?;
    if policy.pair_bytes_max() > PAIR_BYTES_MAX {
        return Err(format!("max_pair_bytes must be at most {PAIR_BYTES_MAX}"));
    }
    match (policy.ttl_ms, policy.max_ttl_ms) {
        (Some(ttl_ms), Some(max_ttl_ms)) if ttl_ms > max_ttl_ms => {
            Err(format!("ttl_ms = {ttl_ms} exceeds max_ttl_ms = {max_ttl_ms}"))
        }
        _ => Ok(()),
    }
}

fn check_node(node: &NodeConfig) -> Result<(), ConfigError> {
    let texts = [
        ("node.zone", &node.zone),
        ("node.dc", &node.dc),
        ("node.advertise_client", &node.advertise_client),
        ("node.advertise_peer", &node.advertise_peer),
    ];
    for (key, text) in texts {
        if text.len() > TEXT_BYTES_MAX {
            return fail(key, format!("at most {TEXT_BYTES_MAX} bytes are expected"));
        }
    }
    if node.weight == 0 {
        return fail("node.weight", "must be at least 1");
    }
    if !node.machine_id.is_empty() && u64::from_str_radix(&node.machine_id, 16).is_err() {
        return fail("node.machine_id", "up to 16 hexadecimal digits are expected");
    }
    if !node.join.is_empty() && !node.found.is_empty() {
        return fail(
            "node.join",
            "node.found is set too, but a node either founds a cluster or joins one: leave one of them out",
        );
    }
    if !(1..=100).contains(&node.options.disk_used_percent_max) {
        return fail("node.disk_used_percent_max", "must be 1 to 100");
    }
    let limits = [
        ("node.operations_max", u64::from(node.operations_max)),
        ("node.redis_connections_max", u64::from(node.redis_connections_max)),
        ("node.http_connections_max", u64::from(node.http_connections_max)),
    ];
    match limits.iter().find(|(_, limit)| *limit == 0) {
        Some((key, _)) => fail(key, "must be at least 1, or the node could serve nothing"),
        None => Ok(()),
    }
}

fn check_times(node: &NodeConfig) -> Result<(), ConfigError> {
    if !(1..=DURABILITY_INTERVAL_MS_MAX).contains(&node.durability_interval_ms) {
        let range = format!("must be 1 to {DURABILITY_INTERVAL_MS_MAX}");
        return fail("node.durability_interval_ms", range);
    }
    if node.log_rest_ms < LOG_REST_MS_MIN {
        return fail("node.log_rest_ms", format!("must be at least {LOG_REST_MS_MIN}"));
    }
    if node.options.read_retry_ms >= node.options.request_timeout_ms {
        return fail(
            "node.read_retry_ms",
            "must be below request_timeout_ms, or no read would ever be retried",
        );
    }
    if node.options.stand_in_after_ms >= node.options.request_timeout_ms {
        return fail(
            "node.stand_in_after_ms",
            "must be below request_timeout_ms, or requests would time out before a fallback is used",
        );
    }
    if node.options.ping_interval_ms == 0 || node.options.ping_interval_ms > PING_INTERVAL_MS_MAX {
        return fail("node.ping_interval_ms", format!("must be 1 to {PING_INTERVAL_MS_MAX}"));
    }
    if node.options.silence_ms / 2 < node.options.ping_interval_ms {
        return fail(
            "node.silence_ms",
            "must be at least twice ping_interval_ms, or every peer would seem unresponsive",
        );
    }
    Ok(())
}

/// Rejects the settings for experiments unless experiments are allowed.
fn check_experiments(node: &NodeConfig) -> Result<(), ConfigError> {
    let has_prefix = !node.id_prefix.is_empty();
    let settings = [
        ("node.assumed_cores", node.assumed_cores > 0),
        ("node.far_delay_ms", node.far_delay_ms > 0),
        ("node.id_prefix", has_prefix),
        ("node.manual_repair", node.manual_repair),
        ("node.tiny_pages", node.tiny_pages),
    ];
    if let Some((key, _)) = settings.iter().find(|(_, is_set)| *is_set && !node.experiments) {
        return fail(key, "is only for experiments: set node.experiments = true too");
    }
    let is_hexadecimal = node.id_prefix.bytes().all(|byte| byte.is_ascii_hexdigit());
    if has_prefix && (node.id_prefix.len() != 8 || !is_hexadecimal) {
        return fail("node.id_prefix", "8 hexadecimal digits are expected");
    }
    if has_prefix && node.shards > 1 {
        return fail("node.id_prefix", "applies only to a server with one shard");
    }
    Ok(())
}

/// Checks the advertised addresses. An unreachable one is a common mistake in clustered stores.
fn check_reach(node: &NodeConfig) -> Result<(), ConfigError> {
    let advertised = [
        ("node.advertise_client", &node.advertise_client),
        ("node.advertise_peer", &node.advertise_peer),
    ];
    if let Some((key, host)) = advertised.into_iter().find(|(_, host)| !is_host(host)) {
        return fail(
            key,
            format!(
                "'{host}' is not a host name or IP address: leave out the port, which is taken from the listen_… \
                 settings or from node.advertise_redis_port and its relatives"
            ),
        );
    }
    for (key, port) in [
        ("node.advertise_cluster_port", node.advertise_cluster_port),
        ("node.advertise_peer_port", node.advertise_peer_port),
    ] {
        if port > 0 && u32::from(port).saturating_add(node.shards) > 1 << 16 {
            return fail(key, "the last shard's port would exceed 65535: choose a lower port");
        }
    }
    let everywhere = |listen: &SocketAddr| listen.ip().is_unspecified();
    let clients = [node.listen_redis, node.listen_cluster, node.listen_http];
    if node.advertise_client.is_empty() && clients.iter().any(everywhere) {
        return fail(
            "node.advertise_client",
            "listening on every address requires this setting (--advertise): set it to the address at which clients \
             reach this node",
        );
    }
    if node.advertise_peer.is_empty() && everywhere(&node.listen_peer) {
        return fail(
            "node.advertise_peer",
            "listening on every address requires this setting (--advertise): set it to the address at which other \
             nodes reach this node",
        );
    }
    Ok(())
}

/// Whether the text is a host without a port. Only an IPv6 address may contain colons.
fn is_host(text: &str) -> bool {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    !text.contains(':') || bare.parse::<Ipv6Addr>().is_ok()
}

fn check_security(node: &NodeConfig) -> Result<(), ConfigError> {
    if !node.peer_secret_also.is_empty() && node.peer_secrets().is_empty() {
        return fail(
            "node.peer_secret_also_file",
            "a second secret requires a first one: set node.peer_secret_file, or leave this setting out",
        );
    }
    let listeners = [
        ("node.listen_redis", node.listen_redis),
        ("node.listen_cluster", node.listen_cluster),
        ("node.listen_http", node.listen_http),
        ("node.listen_peer", node.listen_peer),
    ];
    let memcached = node.listen_memcached.0.map(|address| ("node.listen_memcached", address));
    let sentinel = node.listen_sentinel.0.map(|address| ("node.listen_sentinel", address));
    let is_open = |(key, address): &(&str, SocketAddr)| {
        let has_own_secret = *key == "node.listen_peer" && !node.peer_secret.is_empty();
        !address.ip().is_loopback() && !has_own_secret
    };
    match listeners.into_iter().chain(memcached).chain(sentinel).find(is_open) {
        Some((key, address)) if node.password.is_empty() && !node.allow_insecure => fail(
            key,
            format!(
                "{address} can be reached from other machines, and there is no password: set node.password_file \
                 (MOIM_NODE_PASSWORD_FILE), listen on 127.0.0.1, or set node.allow_insecure = true"
            ),
        ),
        _ => Ok(()),
    }
}

fn check_memcached(config: &Config) -> Result<(), ConfigError> {
    let node = &config.node;
    let Some(address) = node.listen_memcached.0 else { return Ok(()) };
    let has_certificates =
        node.tls_mode() == Mode::Required && node.tls_client_certs == Mode::Required;
    let is_protected = address.ip().is_loopback() || has_certificates || node.allow_insecure;
    if !node.memcached_user.is_empty() && !is_protected {
        return fail(
            "node.memcached_user",
            format!(
                "clients on other machines could use {address} without logging in: set node.tls and \
                 node.tls_client_certs to 'required', listen on 127.0.0.1, or set node.allow_insecure = true"
            ),
        );
    }
    // A namespace that is not configured may have been created in the running cluster.
    let name = &node.memcached_namespace;
    let policies = config.cluster.namespaces().ok();
    match policies.as_ref().and_then(|all| all.by_name(name)) {
        Some(policy) if policy.conflict == Conflict::Siblings => fail(
            "node.memcached_namespace",
            format!(
                "'{name}' keeps siblings, which Memcached clients cannot read: choose a namespace with conflict = lww"
            ),
        ),
        _ => Ok(()),
    }
}
