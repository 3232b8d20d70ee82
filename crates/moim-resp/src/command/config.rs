//! `CONFIG`: the settings that Redis clients and tools ask for.
//!
//! A few of them can be changed. The others describe how Moim behaves, and `CONFIG SET` accepts only their current
//! value. For any other value, the error explains why Moim cannot do that and what to do instead.

use std::collections::BTreeMap;
use std::rc::Rc;

use moim_commands::acl::NAMESPACE_SETTINGS;
use moim_commands::encoding::Thresholds;
use moim_commands::events::Classes;
use moim_core::NamespaceId;
use moim_protocol::namespace::Namespace;
use moim_runtime::agreement::confirm_record;

use super::super::arguments::Arguments;
use super::super::command_log::{CommandLogs, ENTRIES_MAX};
use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::glob::Glob;
use super::super::number;
use super::super::pubsub::BACKLOG_BYTES_MAX;
use super::super::redis_server::RedisServer;
use super::super::settings::RespSettings;
use super::everywhere::{Broadcast, Gathered};
use super::maxmemory::{self, Bound};
use super::{Call, Decided, Route, syntax_error, wrong_arity};

/// How a setting may be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Accepts an integer in this range.
    Integer(i64, i64),
    /// Accepts `yes` or `no`. The server's behaviour satisfies both.
    Either,
    /// To the letters of event classes.
    EventClasses,
    /// To a value that the policy of the selected namespace allows.
    OfNamespace,
    /// Accepts only its current value, for this reason.
    Always(&'static str),
    /// Cannot change while the node runs. The text says how to set it.
    Fixed(&'static str),
}

/// This setting is stored in the cluster record, like those of `maxmemory`.
const EVENTS: &str = "notify-keyspace-events";

const KEPT: &str = "every write is stored before it is acknowledged, as set by node.durability; Moim has no snapshots and no \
                append-only file";
const NO_REPLICAS: &str = "all nodes are equal, so there are no replicas to protect from writes";
const ONE_ENCODING: &str = "Moim has no choice of encodings for this type";
const NO_SAMPLES: &str = "eviction examines all keys in turn instead of a sample";
const LATENCY: &str =
    "events are not recorded one by one: see LATENCY HISTOGRAM, SLOWLOG and /metrics";
const ALLOCATOR: &str = "the allocator returns unused memory automatically";
const NO_TICK: &str = "background work has no fixed frequency";
const SCRIPTS: &str = "the time limit of scripts follows from node.script_steps_max";
const BUFFERS: &str = "the limits of buffers follow from node.memory_bytes in the configuration";

const OF_CONFIGURATION: &str = "it is set in the node's configuration";
const OF_PROGRAM: &str = "it is the same for every node";

/// The settings that choose an encoding in Redis change only what `OBJECT ENCODING` reports.
const THRESHOLD: Kind = Kind::Integer(0, i64::MAX);

/// The settings by name, with their initial values.
#[rustfmt::skip]
const SETTINGS: &[(&str, Kind, &str)] = &[
    ("activedefrag", Kind::Always(ALLOCATOR), "no"),
    ("appendfsync", Kind::Always(KEPT), "always"),
    ("appendonly", Kind::Always(KEPT), "yes"),
    ("bind", Kind::Fixed(OF_CONFIGURATION), ""),
    ("client-output-buffer-limit", Kind::Always(BUFFERS), ""),
    ("client-query-buffer-limit", Kind::Fixed(OF_PROGRAM), ""),
    ("commandlog-execution-slower-than", Kind::Integer(-1, i64::MAX), ""),
    ("commandlog-large-reply-max-len", Kind::Integer(0, ENTRIES_MAX), ""),
    ("commandlog-large-request-max-len", Kind::Integer(0, ENTRIES_MAX), ""),
    ("commandlog-reply-larger-than", Kind::Integer(-1, i64::MAX), ""),
    ("commandlog-request-larger-than", Kind::Integer(-1, i64::MAX), ""),
    ("commandlog-slow-execution-max-len", Kind::Integer(0, ENTRIES_MAX), ""),
    ("databases", Kind::Fixed(OF_PROGRAM), "16"),
    ("hash-max-listpack-entries", THRESHOLD, "512"),
    ("hash-max-listpack-value", THRESHOLD, "64"),
    ("hash-max-ziplist-entries", THRESHOLD, "512"),
    ("hash-max-ziplist-value", THRESHOLD, "64"),
    ("hll-sparse-max-bytes", Kind::Always(ONE_ENCODING), "3000"),
    ("hz", Kind::Always(NO_TICK), "10"),
    ("latency-monitor-threshold", Kind::Always(LATENCY), "0"),
    // Both values are accepted. A deletion blocks no other client, and the key is gone when the reply arrives.
    ("lazyfree-lazy-eviction", Kind::Either, "no"),
    ("lazyfree-lazy-expire", Kind::Either, "no"),
    ("lazyfree-lazy-server-del", Kind::Either, "no"),
    ("lazyfree-lazy-user-del", Kind::Either, "no"),
    ("lazyfree-lazy-user-flush", Kind::Either, "no"),
    ("list-compress-depth", Kind::Integer(0, i32::MAX as i64), "0"),
    ("list-max-listpack-size", Kind::Integer(i32::MIN as i64, i32::MAX as i64), "-2"),
    ("list-max-ziplist-size", Kind::Integer(i32::MIN as i64, i32::MAX as i64), "-2"),
    ("lua-time-limit", Kind::Always(SCRIPTS), "5000"),
    ("maxclients", Kind::Fixed(OF_CONFIGURATION), ""),
    (maxmemory::LIMIT, Kind::OfNamespace, ""),
    (maxmemory::POLICY, Kind::OfNamespace, ""),
    ("maxmemory-samples", Kind::Always(NO_SAMPLES), "5"),
    (EVENTS, Kind::EventClasses, ""),
    ("proto-max-bulk-len", Kind::Fixed(OF_PROGRAM), ""),
    ("rdbcompression", Kind::Always(KEPT), "yes"),
    ("replica-read-only", Kind::Always(NO_REPLICAS), "yes"),
    ("save", Kind::Always(KEPT), ""),
    ("set-max-intset-entries", THRESHOLD, "512"),
    ("set-max-listpack-entries", THRESHOLD, "128"),
    ("set-max-listpack-value", THRESHOLD, "64"),
    ("slave-read-only", Kind::Always(NO_REPLICAS), "yes"),
    ("slowlog-log-slower-than", Kind::Integer(-1, i64::MAX), ""),
    ("slowlog-max-len", Kind::Integer(0, ENTRIES_MAX), ""),
    ("stop-writes-on-bgsave-error", Kind::Always(KEPT), "yes"),
    ("stream-node-max-bytes", Kind::Always(ONE_ENCODING), "4096"),
    ("stream-node-max-entries", Kind::Always(ONE_ENCODING), "100"),
    ("tcp-keepalive", Kind::Fixed(OF_PROGRAM), ""),
    ("timeout", Kind::Integer(0, i32::MAX as i64), ""),
    ("zset-max-listpack-entries", THRESHOLD, "128"),
    ("zset-max-listpack-value", THRESHOLD, "64"),
    ("zset-max-ziplist-entries", THRESHOLD, "128"),
    ("zset-max-ziplist-value", THRESHOLD, "64"),
];

/// Settings that exist in Redis and that a client must not touch, as they name files, passwords and programs.
const PROTECTED: &[&str] = &[
    "dir",
    "dbfilename",
    "appendfilename",
    "requirepass",
    "masterauth",
    "logfile",
    "pidfile",
    "unixsocket",
    "aclfile",
];

/// The maximum length of a setting's value or of a pattern.
const TEXT_BYTES_MAX: usize = 1_024;

/// The current values of the settings.
#[derive(Debug)]
pub(crate) struct Configuration {
    values: BTreeMap<&'static str, String>,
    idle_timeout_ms: u64,
}

impl Configuration {
    /// Takes the initial values from the node's configuration.
    pub(crate) fn new(settings: &RespSettings) -> Self {
        let defaults = SETTINGS.iter().map(|(name, _, value)| (*name, (*value).to_owned()));
        let mut values: BTreeMap<_, _> = defaults.collect();
        let output = settings.output_bytes_max;
        values.insert(
            "client-output-buffer-limit",
            format!("normal {output} 0 0 slave 0 0 0 pubsub {BACKLOG_BYTES_MAX} 0 0"),
        );
        values.insert("client-query-buffer-limit", settings.query_bytes_max.to_string());
        values.insert("maxclients", settings.clients_max.to_string());
        values.insert("proto-max-bulk-len", settings.bulk_bytes_max.to_string());
        values.extend(
            CommandLogs::default().settings().map(|(name, it)| (name, it.get().to_string())),
        );
        values.insert("appendfsync", settings.appendfsync.to_owned());
        values.insert("tcp-keepalive", (settings.keepalive_ms / 1_000).to_string());
        values.insert("timeout", settings.idle_timeout_ms.div_ceil(1_000).to_string());
        Self { values, idle_timeout_ms: settings.idle_timeout_ms }
    }

    /// After how many milliseconds without a command a connection is closed, 0 for never.
    pub(crate) fn idle_timeout_ms(&self) -> u64 {
        self.idle_timeout_ms
    }

    /// The thresholds that `OBJECT ENCODING` follows.
    pub(super) fn thresholds(&self) -> Thresholds {
        let threshold = |name| self.values[name].parse().unwrap_or(usize::MAX);
        Thresholds {
            hash_entries: threshold("hash-max-listpack-entries"),
            hash_bytes: threshold("hash-max-listpack-value"),
            intset_entries: threshold("set-max-intset-entries"),
            set_entries: threshold("set-max-listpack-entries"),
            set_bytes: threshold("set-max-listpack-value"),
            list_size: self.values["list-max-listpack-size"].parse().unwrap_or(0),
            sorted_set_entries: threshold("zset-max-listpack-entries"),
            sorted_set_bytes: threshold("zset-max-listpack-value"),
        }
    }

    fn set(&mut self, name: &str, value: &str, logs: &CommandLogs) {
        let number = value.parse::<i64>().unwrap_or(0);
        let count = || u64::try_from(number).unwrap_or(0);
        match name {
            "timeout" => self.idle_timeout_ms = count().saturating_mul(1_000),
            _ => logs.configure(name, number),
        }
        self.values.extend(logs.settings().map(|(name, it)| (name, it.get().to_string())));
        // Redis 7 has renamed the ziplist settings, and keeps their old names as aliases.
        let canonical = |name: &str| name.replace("ziplist", "listpack");
        for (_, held) in
            self.values.iter_mut().filter(|(known, _)| canonical(known) == canonical(name))
        {
            value.clone_into(held);
        }
    }
}

pub(super) fn get(call: &Call<'_>) -> Decided {
    let (named, limit) = (call.len() - 2, SETTINGS.len());
    if named > limit {
        return Err(Reply::error(format!(
            "ERR {named} patterns, the limit is {limit}, which is the number of settings; name each setting only once"
        )));
    }
    let configuration = call.server().configuration.borrow();
    let mut found = BTreeMap::new();
    for pattern in call.arguments.skip(2).map(lower) {
        if pattern.len() > TEXT_BYTES_MAX {
            return Err(syntax_error());
        }
        let mut pattern = Glob::new(pattern.as_bytes());
        found.extend(
            configuration.values.iter().filter(|(name, _)| pattern.matches(name.as_bytes())),
        );
    }
    let pairs = found.into_iter();
    let pairs = pairs.map(|(name, value)| (Reply::word(name), shown(name, value, call)));
    Ok(Route::Done(Reply::Map(pairs.collect())))
}

/// The current value of a setting.
fn shown(name: &str, value: &str, call: &Call<'_>) -> Reply {
    let (server, namespace) = (call.server(), call.connection.namespace());
    match name {
        EVENTS => Reply::text(server.node.events_of(namespace).to_string()),
        maxmemory::LIMIT => Reply::text(Bound::of(server, namespace).maxmemory().to_string()),
        maxmemory::POLICY => Reply::text(Bound::of(server, namespace).policy()),
        _ => Reply::text(value),
    }
}

fn lower(text: &[u8]) -> String {
    String::from_utf8_lossy(text).to_ascii_lowercase()
}

pub(super) fn set(call: &Call<'_>) -> Decided {
    let changes = parse_changes(call.server(), call.arguments)?;
    let mut broadcast = Broadcast::of(call);
    let is_in_record = |(name, _): &(&str, String)| NAMESPACE_SETTINGS.contains(name);
    if !changes.iter().any(is_in_record) {
        return Ok(broadcast.into_step(apply(call.server(), changes), Gathered::confirmed));
    }
    if changes.iter().all(is_in_record) {
        broadcast.peers.clear();
    }
    let connection = Rc::clone(call.connection);
    let namespace = connection.namespace();
    maxmemory::changed_policy(call.server(), namespace, &changes)
        .map_err(|(name, why)| failed(name, &why))?;
    let origin = connection.routing.origin_of(namespace);
    Ok(Route::Task(Box::pin(async move {
        if let Err(error) = set_in_record(&connection, origin, &changes).await {
            return error;
        }
        apply(&connection.server, changes);
        broadcast.confirm().await
    })))
}

/// Changes the settings of the namespace with this origin.
async fn set_in_record(
    connection: &Connection,
    origin: NamespaceId,
    changes: &[(&'static str, String)],
) -> Result<(), Reply> {
    let server = &connection.server;
    let events = changes.iter().find(|(name, _)| *name == EVENTS);
    // A setting that seems unchanged may differ in a later record.
    let blamed = if events.is_some() { EVENTS } else { maxmemory::LIMIT };
    confirm_record(server.node.handle()).await.map_err(|why| failed(blamed, &why.to_string()))?;
    let namespace =
        server.node.namespaces(|all| all.by_origin(origin).map_or(origin, Namespace::id));
    let classes = events.and_then(|(_, letters)| Classes::parse(letters));
    let classes = classes.filter(|it| *it != server.node.events_of(namespace));
    if classes.is_some() {
        check_shared_events(connection, origin)?;
    }
    let policy = maxmemory::changed_policy(server, namespace, changes)
        .map_err(|(name, why)| failed(name, &why))?;
    if let Some(policy) = policy {
        maxmemory::define(server, policy, changes)
            .await
            .map_err(|why| failed(maxmemory::LIMIT, &why))?;
    }
    if let Some(classes) = classes {
        let set = super::events::set(server.node.handle(), namespace, classes);
        set.await.map_err(|why| failed(EVENTS, &why))?;
    }
    Ok(())
}

fn check_shared_events(connection: &Connection, origin: NamespaceId) -> Result<(), Reply> {
    let checked = connection.session.borrow().user.permissions.check_shared_events(origin);
    checked.map_err(|denial| {
        connection.note_denial("toplevel", "config|set", &denial);
        Reply::error(format!(
            "{}: the databases 0 to 15 share {EVENTS}, so only a user of all of them may change it. Ask an \
             administrator, or use a named namespace",
            denial.error()
        ))
    })
}

pub(super) fn set_here(server: &RedisServer, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    parse_changes(server, arguments).map(|changes| apply(server, changes))
}

fn parse_changes(
    server: &RedisServer,
    arguments: Arguments<'_>,
) -> Result<Vec<(&'static str, String)>, Reply> {
    if !arguments.len().is_multiple_of(2) {
        return Err(syntax_error());
    }
    let (configuration, mut changes) = (server.configuration.borrow(), Vec::new());
    for at in (2..arguments.len()).step_by(2) {
        let value = String::from_utf8_lossy(arguments.get(at + 1));
        let (name, value) = configuration.change(&lower(arguments.get(at)), &value)?;
        if changes.iter().any(|(known, _)| *known == name) {
            return Err(failed(name, "duplicate parameter"));
        }
        changes.push((name, value));
    }
    Ok(changes)
}

/// Changes the settings of this node.
fn apply(server: &RedisServer, changes: Vec<(&'static str, String)>) -> Reply {
    for (name, value) in changes {
        server.configuration.borrow_mut().set(name, &value, &server.logs);
    }
    // Wake idle connections, because their timers still use the old timeout.
    server.each(|connection| connection.wake());
    Reply::OK
}

fn failed(name: &str, why: &str) -> Reply {
    Reply::error(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}

impl Configuration {
    /// Validates a change, and returns the setting's name and new value.
    fn change(&self, name: &str, value: &str) -> Result<(&'static str, String), Reply> {
        if PROTECTED.contains(&name) {
            return Err(failed(name, "can't set protected config"));
        }
        let Some((name, kind, _)) = SETTINGS.iter().find(|(known, ..)| *known == name) else {
            let text =
                format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'");
            return Err(Reply::error(text));
        };
        if value.len() > TEXT_BYTES_MAX {
            return Err(failed(name, "the value is too long"));
        }
        let word = value.trim().to_ascii_lowercase();
        let present = &self.values[name];
        let why = match kind {
            Kind::Always(_) if word == present.to_ascii_lowercase() => {
                return Ok((*name, present.clone()));
            }
            Kind::Always(why) => format!("it is always '{present}': {why}"),
            Kind::EventClasses if Classes::parse(value).is_some() => {
                return Ok((*name, value.to_owned()));
            }
            Kind::EventClasses => {
                "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned()
            }
            Kind::OfNamespace => return Ok((*name, word)),
            Kind::Either if word == "yes" || word == "no" => return Ok((*name, word)),
            Kind::Either => "argument must be 'yes' or 'no'".to_owned(),
            Kind::Integer(least, most) => match number::integer(value.as_bytes()) {
                Some(number) if (*least..=*most).contains(&number) => return Ok((*name, word)),
                Some(_) => format!("argument must be between {least} and {most} inclusive"),
                None => "argument couldn't be parsed into an integer".to_owned(),
            },
            Kind::Fixed(what) => format!("can't set immutable config: {what}"),
        };
        Err(failed(name, &why))
    }
}

pub(super) fn resetstat(call: &Call<'_>) -> Decided {
    Ok(Broadcast::of(call).into_step(resetstat_here(call.server()), Gathered::confirmed))
}

pub(super) fn resetstat_here(server: &RedisServer) -> Reply {
    server.reset_stats();
    Reply::OK
}

pub(super) fn rewrite(call: &Call<'_>) -> Decided {
    if call.len() > 2 {
        return Err(wrong_arity(call.command.name));
    }
    Err(Reply::error("ERR The server is running without a config file"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rights_know_every_setting_of_a_namespace() {
        let of_namespace =
            SETTINGS.iter().filter(|it| matches!(it.1, Kind::OfNamespace | Kind::EventClasses));
        assert_eq!(of_namespace.map(|it| it.0).collect::<Vec<_>>(), NAMESPACE_SETTINGS);
    }

    #[test]
    fn settings_are_sorted_and_can_be_set_to_themselves() {
        assert!(SETTINGS.windows(2).all(|pair| pair[0].0 < pair[1].0));
        let configuration = Configuration::new(&RespSettings::default());
        assert_eq!(configuration.thresholds(), Thresholds::default());
        for (name, kind, _) in SETTINGS {
            let again = configuration.change(name, &configuration.values[name]);
            assert_eq!(again.is_ok(), !matches!(kind, Kind::Fixed(_)), "{name}: {again:?}");
        }
    }
}
