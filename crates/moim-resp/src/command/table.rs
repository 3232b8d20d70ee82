//! The table of all commands: those of [`moim_router`], and the commands about connections, the server and the cluster.

use std::collections::HashMap;
use std::sync::LazyLock;

use foldhash::fast::FixedState;
use moim_commands::commands;
use moim_commands::table::with_full_name;
pub(crate) use moim_router::table::Command;
use moim_router::table::Handler;

use super::super::arguments::Arguments;
use super::super::encode::Reply;
use super::{
    Call, Decided, Flag, acl, always_off, client, cluster, command_log, config, conversation,
    flush, frequency, function, info, introspect, memory, moim, monitor, object, pause, pubsub,
    random_key, refused, replacement, scripting, sentinel, server, tracking, wait,
};

/// The function that decides what a connection does for a command of the server.
type Function = fn(&Call<'_>) -> Decided;

/// The commands of the router that the server answers itself when they are not part of a program.
const OVERRIDES: &[(&str, Function)] = &[
    ("object|encoding", object::encoding),
    ("randomkey", random_key::randomkey),
    ("flushdb", flush::flushdb),
    ("ping", conversation::ping),
    ("echo", conversation::echo),
    ("time", server::time),
];

/// The function of a [`Handler::Client`].
pub(super) fn handler(number: usize) -> Function {
    OWN.get(number).map_or_else(|| OVERRIDES[number - OWN.len()].1, |command| command.run)
}

static COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let mut own = OWN.iter().enumerate().map(|(at, command)| command.with(Handler::Client(at)));
    let unknown = own.next();
    let routed = moim_router::table::all().map(|command| {
        let at = OVERRIDES.iter().position(|(name, _)| *name == command.name);
        command.with(at.map_or(command.run, |at| Handler::Client(OWN.len() + at)))
    });
    unknown.into_iter().chain(routed).chain(own).collect()
});

/// The index of the placeholder for unknown commands.
pub(crate) const UNKNOWN: usize = 0;

#[rustfmt::skip]
const OWN: &[moim_commands::table::Command<Function>] = commands! {
    "unknown" -1 [HIDDEN] (0 0 0) Server "0.1.0" refused::unknown, "A placeholder for commands that do not exist.";

    // Keys.
    "flushall" -1 [WRITE DANGEROUS ON_KEYSPACE] (0 0 0) {ALL_SHARDS ALL_SUCCEEDED} Server "1.0.0" flush::flushall, "Deletes all keys of all namespaces.";
    "swapdb" 3 [WRITE FAST DANGEROUS ON_KEYSPACE] (0 0 0) Server "4.0.0" replacement::swapdb, "Exchanges the keys of two namespaces.";
    "object" -2 [CONTAINER] (0 0 0) Generic "2.2.3" refused::subcommand, "Subcommands that inspect a value.";
    "object|freq" 3 [READONLY] (2 2 1 [RO]) {VARIES} Generic "4.0.0" frequency::freq, "Returns a measure from 0 to 255 of the recent requests for a key.";
    "object|idletime" 3 [READONLY] (2 2 1 [RO]) {VARIES} Generic "2.2.3" object::idletime, "Returns the seconds since the key was last read or written.";
    "object|help" 2 [LOADING STALE] (0 0 0) Generic "6.2.0" introspect::help, "Lists the subcommands.";
    "memory" -2 [CONTAINER] (0 0 0) Server "4.0.0" refused::subcommand, "Subcommands that report memory use.";
    "memory|stats" 2 [] (0 0 0) {VARIES ALL_SHARDS SPECIAL_RESPONSE} Server "4.0.0" memory::stats, "Returns the memory use of this node.";
    "memory|doctor" 2 [] (0 0 0) {VARIES ALL_SHARDS SPECIAL_RESPONSE} Server "4.0.0" memory::doctor, "Reports whether this node is within its memory budget.";
    "memory|purge" 2 [] (0 0 0) {ALL_SHARDS ALL_SUCCEEDED} Server "4.0.0" server::ok, "Does nothing: the allocator returns unused memory automatically.";
    "memory|malloc-stats" 2 [] (0 0 0) {VARIES ALL_SHARDS SPECIAL_RESPONSE} Server "4.0.0" memory::malloc_stats, "Reports that the allocator has no statistics.";
    "memory|help" 2 [LOADING STALE] (0 0 0) Server "4.0.0" introspect::help, "Lists the subcommands.";

    // Streams.
    "xgroup" -2 [CONTAINER] (0 0 0) Stream "5.0.0" refused::subcommand, "Subcommands that manage consumer groups.";
    "xgroup|help" 2 [LOADING STALE] (0 0 0) Stream "5.0.0" introspect::help, "Lists the subcommands.";
    "xinfo" -2 [CONTAINER] (0 0 0) Stream "5.0.0" refused::subcommand, "Subcommands that describe streams.";
    "xinfo|help" 2 [LOADING STALE] (0 0 0) Stream "5.0.0" introspect::help, "Lists the subcommands.";

    // Connection.
    "auth" -2 [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY ALONE] (0 0 0) Connection "1.0.0" conversation::auth, "Logs in with a password, or with a user's name and password.";
    "hello" -1 [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY ALONE] (0 0 0) Connection "6.0.0" conversation::hello, "Selects the protocol version, and optionally logs in.";
    "quit" -1 [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY IN_MULTI] (0 0 0) Connection "1.0.0" conversation::quit, "Closes the connection.";
    "reset" 1 [NOSCRIPT LOADING STALE FAST NO_AUTH ALLOW_BUSY ALONE IN_MULTI] (0 0 0) Connection "6.2.0" conversation::reset, "Resets the connection to its initial state.";
    "client" -2 [CONTAINER] (0 0 0) Connection "2.4.0" refused::subcommand, "Subcommands that inspect and control connections.";
    "client|id" 2 [NOSCRIPT LOADING STALE] (0 0 0) Connection "5.0.0" client::id, "Returns the id of this connection.";
    "client|getname" 2 [NOSCRIPT LOADING STALE] (0 0 0) Connection "2.6.9" client::getname, "Returns the name of this connection.";
    "client|setname" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "2.6.9" client::setname, "Sets the name of this connection.";
    "client|setinfo" 4 [NOSCRIPT LOADING STALE] (0 0 0) Connection "7.2.0" client::setinfo, "Sets the name or version of the client library.";
    "client|capa" -3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "8.0.0" client::capa, "Declares capabilities of the client, which have no effect.";
    "client|info" 2 [NOSCRIPT LOADING STALE] (0 0 0) {VARIES} Connection "6.2.0" client::info, "Describes this connection.";
    "client|list" -2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) {VARIES} Connection "2.4.0" client::list, "Describes the connections that match the filters.";
    "client|kill" -3 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Connection "2.4.0" client::kill, "Closes the connections that match the filters.";
    "client|no-evict" 3 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Connection "7.0.0" client::no_evict, "Sets a flag that has no effect: Moim does not evict clients.";
    "client|no-touch" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "7.2.0" client::no_touch, "Sets a flag that is shown by CLIENT INFO and has no other effect.";
    "client|reply" 3 [NOSCRIPT LOADING STALE NO_MULTI ALONE] (0 0 0) Connection "3.2.0" client::reply, "Turns replies on or off, or skips the next one.";
    "client|unblock" -3 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Connection "5.0.0" client::unblock, "Ends the wait of a blocked connection.";
    "client|pause" -3 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Connection "3.0.0" pause::pause, "Holds back the commands or the writes of clients for some milliseconds.";
    "client|unpause" 2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Connection "6.2.0" pause::unpause, "Ends a pause of the clients.";
    "client|tracking" -3 [NOSCRIPT LOADING STALE ALONE] (0 0 0) Connection "6.0.0" tracking::tracking, "Turns invalidations for client-side caching on or off.";
    "client|caching" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "6.0.0" tracking::caching, "Decides whether the keys of the next command are tracked.";
    "client|trackinginfo" 2 [NOSCRIPT LOADING STALE] (0 0 0) Connection "6.2.0" tracking::trackinginfo, "Returns the tracking options of this connection.";
    "client|getredir" 2 [NOSCRIPT LOADING STALE] (0 0 0) Connection "6.0.0" tracking::getredir, "Returns the id of the connection that receives this one's invalidations.";
    "client|help" 2 [LOADING STALE] (0 0 0) Connection "5.0.0" introspect::help, "Lists the subcommands.";

    // Server.
    "command" -1 [LOADING STALE CONTAINER ON_CONNECTION] (0 0 0) {ANY_ORDER} Server "2.8.13" introspect::command, "Describes all commands.";
    "command|count" 2 [LOADING STALE ON_CONNECTION] (0 0 0) Server "2.8.13" introspect::count, "Returns the number of commands.";
    "command|info" -2 [LOADING STALE ON_CONNECTION] (0 0 0) {ANY_ORDER} Server "2.8.13" introspect::info, "Describes the given commands.";
    "command|docs" -2 [LOADING STALE ON_CONNECTION] (0 0 0) {ANY_ORDER} Server "7.0.0" introspect::docs, "Returns the documentation of commands.";
    "command|list" -2 [LOADING STALE ON_CONNECTION] (0 0 0) {ANY_ORDER} Server "7.0.0" introspect::list, "Lists the names of commands.";
    "command|getkeys" -3 [LOADING STALE ON_CONNECTION] (0 0 0) Server "2.8.13" introspect::getkeys, "Returns the keys among a command's arguments.";
    "command|getkeysandflags" -3 [LOADING STALE ON_CONNECTION] (0 0 0) Server "7.0.0" introspect::getkeysandflags, "Returns the keys among a command's arguments, and how it uses each.";
    "command|help" 2 [LOADING STALE ON_CONNECTION] (0 0 0) Server "5.0.0" introspect::help, "Lists the subcommands.";
    "info" -1 [LOADING STALE DANGEROUS] (0 0 0) {VARIES ALL_SHARDS SPECIAL_RESPONSE} Server "1.0.0" info::info, "Returns information and statistics.";
    "config" -2 [CONTAINER] (0 0 0) Server "2.0.0" refused::subcommand, "Subcommands that read and change settings.";
    "config|get" -3 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "2.0.0" config::get, "Returns the values of settings.";
    "config|set" -4 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) {ALL_NODES ALL_SUCCEEDED} Server "2.0.0" config::set, "Changes settings until a node restarts; notify-keyspace-events is permanent.";
    "config|resetstat" 2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "2.0.0" config::resetstat, "Resets the statistics.";
    "config|rewrite" 2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "2.8.0" config::rewrite, "Returns an error: Moim never writes its configuration file.";
    "config|help" 2 [LOADING STALE] (0 0 0) Server "5.0.0" introspect::help, "Lists the subcommands.";
    "role" 1 [NOSCRIPT LOADING STALE FAST DANGEROUS ON_ADMIN] (0 0 0) Server "2.8.12" server::role, "Returns master: all nodes are equal.";
    "replicaof" 3 [ADMIN NOSCRIPT STALE NO_ASYNC_LOADING] (0 0 0) Server "5.0.0" always_off::replicaof, "Accepts only NO ONE: all nodes are equal.";
    "slaveof" 3 [ADMIN NOSCRIPT STALE NO_ASYNC_LOADING] (0 0 0) Server "1.0.0" always_off::replicaof, "The old name of REPLICAOF.";
    "lolwut" -1 [READONLY FAST] (0 0 0) Server "5.0.0" server::lolwut, "Returns the name and version of the server.";
    "wait" 3 [ALONE ON_CONNECTION] (0 0 0) {ALL_SHARDS AGG_MIN} Generic "3.0.0" wait::wait, "Waits until replicas have this connection's writes, and returns their number.";
    "waitaof" 4 [ALONE ON_CONNECTION] (0 0 0) {ALL_SHARDS AGG_MIN} Generic "7.2.0" wait::waitaof, "Waits until replicas have synced this connection's writes to disk.";
    "save" 1 [ADMIN NOSCRIPT NO_MULTI NO_ASYNC_LOADING] (0 0 0) Server "1.0.0" server::save, "Does nothing: writes are stored before they are acknowledged.";
    "bgsave" -1 [ADMIN NOSCRIPT NO_ASYNC_LOADING] (0 0 0) Server "1.0.0" server::bgsave, "Returns an error: use moim backup.";
    "lastsave" 1 [LOADING STALE FAST DANGEROUS ON_ADMIN] (0 0 0) {VARIES} Server "1.0.0" server::lastsave, "Returns the time of the last backup, or 0.";
    "latency" -2 [CONTAINER] (0 0 0) Server "2.8.13" refused::subcommand, "Subcommands that report latency.";
    "latency|latest" 2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) {VARIES ALL_NODES SPECIAL_RESPONSE} Server "2.8.13" server::nothing, "Returns an empty list: latency is reported in the metrics.";
    "latency|history" 3 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) {VARIES ALL_NODES SPECIAL_RESPONSE} Server "2.8.13" server::nothing, "Returns an empty list: latency is reported in the metrics.";
    "latency|reset" -2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) {ALL_NODES ALL_SUCCEEDED} Server "2.8.13" server::none, "Does nothing: no latency events are recorded.";
    "latency|doctor" 2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) {VARIES ALL_NODES SPECIAL_RESPONSE} Server "2.8.13" server::doctor, "Explains where to find latency figures.";
    "latency|histogram" -2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) {VARIES ALL_NODES SPECIAL_RESPONSE} Server "7.0.0" server::histogram, "Returns the latency distribution of commands.";
    "latency|help" 2 [LOADING STALE] (0 0 0) Server "2.8.13" introspect::help, "Lists the subcommands.";
    "slowlog" -2 [CONTAINER] (0 0 0) Server "2.2.12" refused::subcommand, "Subcommands for the log of slow commands.";
    "slowlog|get" -2 [ADMIN LOADING STALE] (0 0 0) {ALL_NODES VARIES} Server "2.2.12" command_log::run, "Returns the latest slow commands, without their values.";
    "slowlog|len" 2 [ADMIN LOADING STALE] (0 0 0) {ALL_NODES AGG_SUM VARIES} Server "2.2.12" command_log::run, "Returns the number of entries in the slow log.";
    "slowlog|reset" 2 [ADMIN LOADING STALE] (0 0 0) {ALL_NODES ALL_SUCCEEDED} Server "2.2.12" command_log::run, "Clears the slow log.";
    "slowlog|help" 2 [LOADING STALE] (0 0 0) Server "6.2.0" introspect::help, "Lists the subcommands.";
    "commandlog" -2 [CONTAINER] (0 0 0) Server "8.1.0" refused::subcommand, "Subcommands for the logs of slow commands, large requests and large replies.";
    "commandlog|get" 4 [ADMIN LOADING STALE] (0 0 0) {ALL_NODES VARIES} Server "8.1.0" command_log::run, "Returns the latest commands of a log, without their values.";
    "commandlog|len" 3 [ADMIN LOADING STALE] (0 0 0) {ALL_NODES AGG_SUM VARIES} Server "8.1.0" command_log::run, "Returns the number of entries in a log.";
    "commandlog|reset" 3 [ADMIN LOADING STALE] (0 0 0) {ALL_NODES ALL_SUCCEEDED} Server "8.1.0" command_log::run, "Clears a log.";
    "commandlog|help" 2 [LOADING STALE] (0 0 0) Server "8.1.0" introspect::help, "Lists the subcommands.";
    "monitor" 1 [ADMIN NOSCRIPT LOADING STALE NO_MULTI ALONE] (0 0 0) Server "1.0.0" monitor::monitor, "Streams the commands that clients send.";
    "module" -2 [CONTAINER] (0 0 0) Server "4.0.0" refused::subcommand, "Subcommands about modules.";
    "module|list" 2 [ADMIN NOSCRIPT] (0 0 0) {ANY_ORDER} Server "4.0.0" server::nothing, "Returns an empty list: Moim has no modules.";
    "module|help" 2 [LOADING STALE] (0 0 0) Server "5.0.0" introspect::help, "Lists the subcommands.";
    "acl" -2 [CONTAINER] (0 0 0) Server "6.0.0" refused::subcommand, "Subcommands that manage users.";
    "acl|whoami" 2 [NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::whoami, "Returns the user of this connection.";
    "acl|cat" -2 [NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::cat, "Lists categories, or the commands of one.";
    "acl|list" 2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::list, "Lists users and their rules.";
    "acl|users" 2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::users, "Lists users.";
    "acl|getuser" 3 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::getuser, "Describes a user.";
    "acl|setuser" -3 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::setuser, "Creates or changes a user on all nodes.";
    "acl|deluser" -3 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::deluser, "Deletes users and closes their connections on all nodes.";
    "acl|dryrun" -4 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "7.0.0" acl::dryrun, "Checks whether a user may run a command, without running it.";
    "acl|genpass" -2 [NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::genpass, "Returns a random password.";
    "acl|log" -2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::log, "Lists or clears the latest refusals of this server.";
    "acl|save" 2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" server::ok, "Does nothing: users are stored when they change.";
    "acl|load" 2 [ADMIN NOSCRIPT LOADING STALE] (0 0 0) Server "6.0.0" acl::load, "Returns an error: Moim has no ACL file.";
    "acl|help" 2 [LOADING STALE] (0 0 0) Server "6.0.0" introspect::help, "Lists the subcommands.";

    // Scripts and functions.
    "fcall" -3 [NOSCRIPT STALE MOVABLEKEYS NO_MANDATORY_KEYS SKIP_MONITOR] (0 0 0 [RW access update]) + Counted(2) Scripting "7.0.0" function::fcall, "Runs a function of a library atomically.";
    "fcall_ro" -3 [NOSCRIPT STALE MOVABLEKEYS READONLY NO_MANDATORY_KEYS SKIP_MONITOR] (0 0 0 [RO access]) + Counted(2) Scripting "7.0.0" function::fcall, "Runs a read-only function of a library.";
    "script" -2 [CONTAINER] (0 0 0) Scripting "2.6.0" refused::subcommand, "Subcommands that manage Lua scripts.";
    "script|load" 3 [NOSCRIPT STALE] (0 0 0) {ALL_NODES ALL_SUCCEEDED} Scripting "2.6.0" scripting::load, "Stores a script for EVALSHA.";
    "script|exists" -3 [NOSCRIPT] (0 0 0) {ALL_SHARDS AGG_LOGICAL_AND} Scripting "2.6.0" scripting::exists, "Checks whether scripts are stored.";
    "script|flush" -2 [NOSCRIPT] (0 0 0) {ALL_NODES ALL_SUCCEEDED} Scripting "2.6.0" scripting::flush, "Deletes the stored scripts.";
    "script|show" 3 [NOSCRIPT] (0 0 0) Scripting "8.0.0" scripting::show, "Returns the text of a stored script.";
    "script|kill" 2 [NOSCRIPT ALLOW_BUSY] (0 0 0) {ALL_SHARDS ONE_SUCCEEDED} Scripting "2.6.0" scripting::kill, "Returns an error: scripts always end within their limits.";
    "script|help" 2 [LOADING STALE] (0 0 0) Scripting "5.0.0" introspect::help, "Lists the subcommands.";
    "function" -2 [CONTAINER] (0 0 0) Scripting "7.0.0" refused::subcommand, "Subcommands that manage libraries of Lua functions.";
    "function|flush" -2 [NOSCRIPT WRITE] (0 0 0) {ALL_SHARDS ALL_SUCCEEDED} Scripting "7.0.0" function::flush, "Deletes all libraries.";
    "function|load" -3 [NOSCRIPT WRITE DENYOOM] (0 0 0) {ALL_SHARDS ALL_SUCCEEDED} Scripting "7.0.0" function::load, "Stores a library for the whole cluster.";
    "function|delete" 3 [NOSCRIPT WRITE] (0 0 0) {ALL_SHARDS ALL_SUCCEEDED} Scripting "7.0.0" function::delete, "Deletes a library.";
    "function|dump" 2 [NOSCRIPT] (0 0 0) Scripting "7.0.0" function::dump, "Returns all libraries as a payload.";
    "function|restore" -3 [NOSCRIPT WRITE DENYOOM] (0 0 0) {ALL_SHARDS ALL_SUCCEEDED} Scripting "7.0.0" function::restore, "Stores the libraries of a payload.";
    "function|stats" 2 [NOSCRIPT ALLOW_BUSY] (0 0 0) Scripting "7.0.0" function::stats, "Counts the libraries and functions.";
    "function|kill" 2 [NOSCRIPT ALLOW_BUSY] (0 0 0) {ALL_SHARDS ONE_SUCCEEDED} Scripting "7.0.0" scripting::kill, "Returns an error: functions always end within their limits.";
    "function|list" -2 [NOSCRIPT] (0 0 0) {ANY_ORDER} Scripting "7.0.0" function::list, "Lists the libraries and their functions.";
    "function|help" 2 [LOADING STALE] (0 0 0) Scripting "7.0.0" introspect::help, "Lists the subcommands.";

    // Pub/sub.
    "subscribe" -2 [PUBSUB NOSCRIPT LOADING STALE ALONE] (0 0 0) PubSub "2.0.0" pubsub::subscribe, "Subscribes to channels.";
    "psubscribe" -2 [PUBSUB NOSCRIPT LOADING STALE ALONE] (0 0 0) PubSub "2.0.0" pubsub::subscribe, "Subscribes to the channels that match patterns.";
    "ssubscribe" -2 [PUBSUB NOSCRIPT LOADING STALE ALONE] (1 -1 1 [not_key]) PubSub "7.0.0" pubsub::subscribe, "Subscribes to shard channels.";
    "unsubscribe" -1 [PUBSUB NOSCRIPT LOADING STALE ALONE] (0 0 0) PubSub "2.0.0" pubsub::unsubscribe, "Ends the subscriptions to the given channels, or to all.";
    "punsubscribe" -1 [PUBSUB NOSCRIPT LOADING STALE ALONE] (0 0 0) PubSub "2.0.0" pubsub::unsubscribe, "Ends the subscriptions to the given patterns, or to all.";
    "sunsubscribe" -1 [PUBSUB NOSCRIPT LOADING STALE ALONE] (1 -1 1 [not_key]) PubSub "7.0.0" pubsub::unsubscribe, "Ends the subscriptions to the given shard channels, or to all.";
    "pubsub" -2 [CONTAINER] (0 0 0) PubSub "2.8.0" refused::subcommand, "Subcommands that inspect subscriptions.";
    "pubsub|channels" -2 [PUBSUB LOADING STALE] (0 0 0) PubSub "2.8.0" pubsub::channels, "Lists the channels that have subscribers.";
    "pubsub|shardchannels" -2 [PUBSUB LOADING STALE] (0 0 0) PubSub "7.0.0" pubsub::channels, "Lists the shard channels that have subscribers.";
    "pubsub|numsub" -2 [PUBSUB LOADING STALE] (0 0 0) PubSub "2.8.0" pubsub::numsub, "Counts the subscribers of channels.";
    "pubsub|shardnumsub" -2 [PUBSUB LOADING STALE] (0 0 0) PubSub "7.0.0" pubsub::numsub, "Counts the subscribers of shard channels.";
    "pubsub|numpat" 2 [PUBSUB LOADING STALE] (0 0 0) PubSub "2.8.0" pubsub::numpat, "Counts the distinct patterns that have subscribers.";
    "pubsub|help" 2 [LOADING STALE] (0 0 0) PubSub "6.2.0" introspect::help, "Lists the subcommands.";

    // Cluster.
    "cluster" -2 [CONTAINER] (0 0 0) Cluster "3.0.0" refused::subcommand, "Subcommands that describe the cluster.";
    "cluster|slots" 2 [STALE] (0 0 0) {VARIES} Cluster "3.0.0" cluster::slots, "Returns the slot ranges and the node that leads each.";
    "cluster|shards" 2 [STALE] (0 0 0) {VARIES} Cluster "7.0.0" cluster::shards, "Returns the nodes and the slots that each leads.";
    "cluster|nodes" 2 [STALE] (0 0 0) {VARIES} Cluster "3.0.0" cluster::nodes, "Returns the nodes and the slots that each leads, as text.";
    "cluster|info" 2 [STALE] (0 0 0) {VARIES} Cluster "3.0.0" cluster::info, "Returns the state of the cluster.";
    "cluster|myid" 2 [STALE] (0 0 0) Cluster "3.0.0" cluster::myid, "Returns the id of this node.";
    "cluster|myshardid" 2 [STALE] (0 0 0) {VARIES} Cluster "7.2.0" cluster::myid, "Returns the id of this node, which is a shard of its own.";
    "cluster|links" 2 [STALE] (0 0 0) {VARIES} Cluster "7.0.0" server::nothing, "Returns an empty list; use MOIM.NODES.";
    "cluster|replicas" 3 [ADMIN STALE] (0 0 0) {VARIES} Cluster "5.0.0" server::nothing, "Returns an empty list: every node is a master.";
    "cluster|keyslot" 3 [STALE] (0 0 0) Cluster "3.0.0" cluster::keyslot, "Returns the slot of a key.";
    "cluster|countkeysinslot" 3 [STALE] (0 0 0) Cluster "3.0.0" cluster::countkeysinslot, "Counts the keys of a slot.";
    "cluster|getkeysinslot" 4 [STALE] (0 0 0) {VARIES} Cluster "3.0.0" cluster::getkeysinslot, "Lists keys of a slot.";
    "cluster|help" 2 [LOADING STALE] (0 0 0) Cluster "5.0.0" introspect::help, "Lists the subcommands.";
    "readonly" 1 [LOADING STALE FAST] (0 0 0) Connection "3.0.0" server::ok, "Does nothing: every node serves reads.";
    "readwrite" 1 [LOADING STALE FAST] (0 0 0) Connection "3.0.0" server::ok, "Does nothing: every node serves writes.";
    "clusterscan" -2 [READONLY NOSCRIPT ON_KEYSPACE] (0 0 0) {VARIES} Cluster "9.1.0" cluster::scan, "Lists the keys of the whole cluster or of one slot, a page at a time.";
    "asking" 1 [FAST] (0 0 0) Connection "3.0.0" server::ok, "Does nothing: no node redirects with -ASK.";

    // Sentinel.
    "sentinel" -2 [CONTAINER] (0 0 0) Connection "2.8.4" refused::subcommand, "Subcommands with which Sentinel clients find a healthy server.";
    "sentinel|get-master-addr-by-name" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "2.8.4" sentinel::master_address, "Returns the address of a healthy server for this client.";
    "sentinel|get-primary-addr-by-name" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "8.0.0" sentinel::master_address, "Valkey's name for GET-MASTER-ADDR-BY-NAME.";
    "sentinel|master" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "2.8.4" sentinel::master, "Describes a healthy server for this client.";
    "sentinel|masters" 2 [NOSCRIPT LOADING STALE] (0 0 0) Connection "2.8.4" sentinel::masters, "Describes that server under each name in node.sentinel_names.";
    "sentinel|primary" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "8.0.0" sentinel::master, "Valkey's name for SENTINEL MASTER.";
    "sentinel|primaries" 2 [NOSCRIPT LOADING STALE] (0 0 0) Connection "8.0.0" sentinel::masters, "Valkey's name for SENTINEL MASTERS.";
    "sentinel|replicas" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "5.0.0" server::nothing, "Returns an empty list: every server is a master.";
    "sentinel|slaves" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "2.8.0" server::nothing, "The old name of SENTINEL REPLICAS.";
    "sentinel|sentinels" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "2.8.4" sentinel::sentinels, "Lists the other servers of this data centre.";
    "sentinel|ckquorum" 3 [NOSCRIPT LOADING STALE] (0 0 0) Connection "2.8.4" sentinel::ckquorum, "Checks whether this node reaches enough servers.";
    "sentinel|myid" 2 [NOSCRIPT LOADING STALE] (0 0 0) Connection "6.2.0" sentinel::myid, "Returns this server's id as a Sentinel.";
    "sentinel|help" 2 [NOSCRIPT LOADING STALE] (0 0 0) Connection "6.2.0" introspect::help, "Lists the subcommands.";

    // Moim.
    "moim.get" -2 [READONLY] (1 1 1 [RO access]) Moim "0.1.0" moim::get, "Returns the context and all siblings of a key.";
    "moim.put" -3 [WRITE DENYOOM] (1 1 1 [RW update]) Moim "0.1.0" moim::put, "Writes a value that replaces the siblings which a context covers.";
    "moim.del" -2 [WRITE] (1 1 1 [RW delete]) Moim "0.1.0" moim::del, "Deletes the siblings which a context covers.";
    "moim.level" -1 [FAST] (0 0 0) Moim "0.1.0" moim::level_command, "Returns or sets the consistency levels of this connection.";
    "moim.ring" -1 [READONLY] (0 0 0) {VARIES} Moim "0.1.0" moim::ring, "Returns the ring, or the owners of a key and their copies.";
    "moim.nodes" 1 [READONLY] (0 0 0) {VARIES} Moim "0.1.0" moim::nodes, "Lists the nodes and their state, as this node sees them.";
    "moim.info" 1 [READONLY] (0 0 0) {VARIES} Moim "0.1.0" moim::info, "Returns information about this node and the selected namespace.";
};

static BY_NAME: LazyLock<HashMap<&'static [u8], usize, FixedState>> = LazyLock::new(|| {
    let listed = COMMANDS.iter().enumerate().filter(|(_, command)| !command.has(Flag::HIDDEN));
    listed.map(|(index, command)| (command.name.as_bytes(), index)).collect()
});

/// All commands in table order, including the placeholder for unknown ones.
pub(crate) fn all() -> impl ExactSizeIterator<Item = &'static Command> {
    COMMANDS.iter()
}

/// All commands that exist, subcommands included.
pub(crate) fn listed() -> impl Iterator<Item = &'static Command> + Clone {
    COMMANDS.iter().filter(|command| !command.has(Flag::HIDDEN))
}

/// All commands that exist, subcommands apart.
pub(crate) fn top_level() -> impl Iterator<Item = &'static Command> + Clone {
    listed().filter(|command| command.parent().is_none())
}

/// The subcommands of a command.
pub(crate) fn subcommands(parent: &'static str) -> impl Iterator<Item = &'static Command> + Clone {
    // Few commands have any, and `COMMAND` would otherwise search the table for each command.
    let is_container = named(parent.as_bytes()).is_some_and(|it| it.has(Flag::CONTAINER));
    let candidates = if is_container { &COMMANDS[..] } else { &[] };
    candidates.iter().filter(move |command| command.parent() == Some(parent))
}

/// Returns the command at this index of the table.
pub(crate) fn at(index: usize) -> &'static Command {
    &COMMANDS[index]
}

/// The command with this name, in any case; `name|sub` for subcommands.
pub fn named(name: &[u8]) -> Option<&'static Command> {
    find_name(name, None).map(at)
}

/// The rows of the most frequent commands. They are compared before the hash lookup.
const FIRST: std::ops::Range<usize> = UNKNOWN + 1..UNKNOWN + 3;

/// Returns the index of the top-level command with this name.
fn called(name: &[u8]) -> Option<usize> {
    let is_called = |at: &usize| COMMANDS[*at].name.as_bytes().eq_ignore_ascii_case(name);
    if let Some(at) = FIRST.clone().find(is_called) {
        return Some(at);
    }
    // A client cannot call a subcommand by its full name.
    if name.contains(&b'|') { None } else { find_name(name, None) }
}

/// Returns the command that these arguments call and its index, or the error for an unknown
/// command.
pub(crate) fn find(arguments: Arguments<'_>) -> Result<(usize, &'static Command), Reply> {
    let Some(index) = called(arguments.get(0)) else {
        return Err(refused::unknown_command(arguments));
    };
    let command = at(index);
    if !command.has(Flag::CONTAINER) || arguments.len() < 2 {
        return Ok((index, command));
    }
    match find_name(arguments.get(0), Some(arguments.get(1))) {
        Some(index) => Ok((index, at(index))),
        None => Err(refused::unknown_subcommand(command, arguments.get(1))),
    }
}

fn find_name(name: &[u8], subcommand: Option<&[u8]>) -> Option<usize> {
    with_full_name(name, subcommand, |name| BY_NAME.get(name).copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_sound() {
        assert!(at(UNKNOWN).has(Flag::HIDDEN));
        let first: Vec<_> = FIRST.map(|at| COMMANDS[at].name).collect();
        assert_eq!(first, ["get", "set"], "most requests call these");
        assert_eq!(BY_NAME.len(), COMMANDS.len() - 1, "each name is there once");
        for command in all() {
            assert!(command.name.len() <= 48, "{}", command.name);
            assert_eq!(command.name, command.name.to_ascii_lowercase());
            assert!(command.summary.ends_with('.'), "{}", command.name);
            assert!(!(command.has(Flag::WRITE) && command.has(Flag::READONLY)), "{}", command.name);
            let has_more_keys = command.more_keys != moim_commands::MoreKeys::None;
            assert_eq!(command.has(Flag::MOVABLEKEYS), has_more_keys, "{}", command.name);
            if let Some(parent) = command.parent() {
                assert!(named(parent.as_bytes()).unwrap().has(Flag::CONTAINER), "{}", command.name);
            }
            if command.has(Flag::CONTAINER) {
                let help = format!("{}|help", command.name);
                assert!(named(help.as_bytes()).is_some(), "{help} is missing");
            }
        }
    }

    #[test]
    fn keys_are_where_the_row_says() {
        let places = |name: &str, count| {
            let arguments = moim_commands::OwnedArguments::of(&vec![name; count]);
            named(name.as_bytes()).unwrap().key_places(arguments.borrow()).collect::<Vec<_>>()
        };
        assert_eq!(places("get", 2), [1]);
        assert_eq!(places("MSET", 5), [1, 3]);
        assert_eq!(places("del", 4), [1, 2, 3]);
        assert_eq!(places("rename", 3), [1, 2]);
        assert_eq!(places("object|encoding", 3), [2]);
        assert_eq!(places("ping", 1), [0_usize; 0]);
    }
}
