//! A user changes only its own namespaces, and the manual's ways to separate applications work.
//!
//! The tables name every Redis command without keys, so a new command fails a test until it has a
//! row. `moim-http` and `moim-resp` have such tables for the routes and for Memcached's commands.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, checkout, code_blocks};

/// The commands without keys that use the selected namespace.
const ON_SELECTED: &[&str] = &[
    "flushdb",
    "dbsize",
    "keys *",
    "scan 0",
    "randomkey",
    "clusterscan 0",
    "cluster countkeysinslot 0",
    "cluster getkeysinslot 0 1",
    "moim.ring k",
    "config set maxmemory 2mb",
    "config set MAXMEMORY-POLICY allkeys-lru",
    "config set timeout 0 notify-keyspace-events KEA",
];

/// Commands that name or cover database 0, whatever the connection has selected.
const ON_OTHERS: &[&str] =
    &["select 0", "flushall", "swapdb 0 pages", "swapdb pages 0", "move k 0", "copy k k db 0"];

/// The commands that change no namespace. A container stands for those of its subcommands that the
/// tables above do not name, if all of them concern connections, users or the whole server.
const ON_NONE: &str = "acl client command commandlog latency module pubsub sentinel slowlog \
    asking auth bgsave discard echo exec hello info lastsave lolwut monitor multi ping quit \
    readonly readwrite replicaof reset role save slaveof time unwatch wait waitaof \
    publish spublish subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe \
    moim.after moim.info moim.level moim.nodes moim.token config|get config|resetstat config|rewrite \
    memory|doctor memory|malloc-stats memory|purge memory|stats \
    cluster|info cluster|keyslot cluster|links cluster|myid cluster|myshardid cluster|nodes \
    cluster|replicas cluster|shards cluster|slots \
    script|exists script|flush script|kill script|load script|show \
    function|delete function|dump function|flush function|kill function|list function|load \
    function|restore function|stats";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn items(reply: Reply) -> Result<Vec<Reply>> {
    match reply {
        Reply::Array(items) => Ok(items),
        other => bail!("{other} is no array"),
    }
}

fn log_in(cluster: &Cluster, server: u16, user: &str) -> Result<Connection> {
    let mut connection = cluster.redis(server)?;
    connection.expect(&["AUTH", user, "secret"])?;
    Ok(connection)
}

fn create_user(cluster: &Cluster, name: &str, rules: &str) -> Result<()> {
    cluster.call(1, &words(&format!("ACL SETUSER {name} on >secret {rules}"))).map(drop)
}

fn ensure_denied(client: &mut Connection, line: &str) -> Result<()> {
    let reply = client.call(&words(line))?;
    ensure!(reply.error_code() == Some("NOPERM"), "{line}: {reply}");
    Ok(())
}

/// Returns a call of each command that has keys. Fails if another command has no row in the tables.
fn commands_with_keys(admin: &mut Connection) -> Result<Vec<String>> {
    let names: Vec<_> =
        items(admin.expect(&["COMMAND", "LIST"])?)?.iter().filter_map(Reply::text).collect();
    let on_none: BTreeSet<_> = ON_NONE.split_whitespace().collect();
    let mut lines = Vec::new();
    let mut unlisted = Vec::new();
    for name in &names {
        let line = name.replace('|', " ");
        let is_called = |row: &&str| format!("{row} ").starts_with(&format!("{line} "));
        let parent = name.split('|').next().unwrap_or_default();
        let is_container = names.iter().any(|it| it.starts_with(&format!("{name}|")));
        if is_container
            || name.ends_with("|help")
            || on_none.contains(name.as_str())
            || on_none.contains(parent)
        {
            continue;
        }
        let info = items(items(admin.expect(&["COMMAND", "INFO", name])?)?.remove(0))?;
        let has_keys = info[3] != Reply::Integer(0) || info[2].to_string().contains("movablekeys");
        if has_keys && let Reply::Integer(arity) = info[1] {
            let missing = usize::try_from(arity.abs())? - words(&line).len();
            lines.push(line + &" 1".repeat(missing));
        } else if !ON_SELECTED.iter().chain(ON_OTHERS).any(is_called) {
            unlisted.push(name);
        }
    }
    ensure!(unlisted.is_empty(), "add {unlisted:?} to a table, and check their namespaces");
    Ok(lines)
}

/// The keys and the settings of database 0.
fn database_0(cluster: &Cluster) -> Result<String> {
    let mut state = cluster.json(1, "/v1/namespaces/0")?.to_string();
    for line in ["KEYS *", "GET 1", "TTL 1", "CONFIG GET maxmemory* notify-keyspace-events"] {
        state += &cluster.call(1, &words(line))?.to_string();
    }
    Ok(state)
}

/// Runs a command in a transaction, whose `SELECT` fails so that database 0 stays selected.
fn ensure_denied_in_transaction(client: &mut Connection, line: &str) -> Result<()> {
    client.expect(&["MULTI"])?;
    client.expect(&["SELECT", "missing"])?;
    let queued = client.call(&words(line))?;
    let replies = format!("{queued} {}", client.call(&["EXEC"])?);
    ensure!(replies.contains("NOPERM") || replies.contains("not allowed"), "{line}: {replies}");
    Ok(())
}

#[test]
fn a_user_changes_no_other_namespace_with_any_command() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    cluster.put(1, "/v1/namespaces/pages", r#"{"sloppy": true}"#)?;
    create_user(&cluster, "app", "+@all ~* &* db=pages,missing")?;
    cluster.call(1, &["SET", "1", "value"])?;
    let before = database_0(&cluster)?;
    let with_keys = commands_with_keys(&mut cluster.redis(1)?)?;
    ensure!(with_keys.len() > 150, "{with_keys:?}");

    let mut unselected = log_in(&cluster, 1, "app")?;
    let mut on_cluster_port = Connection::open(cluster.addresses(1).cluster)?;
    on_cluster_port.expect(&["AUTH", "app", "secret"])?;
    let mut selected = log_in(&cluster, 1, "app")?;
    selected.expect(&["SELECT", "pages"])?;
    selected.expect(&["SET", "k", "own"])?;
    let keyless = ON_SELECTED.iter().chain(ON_OTHERS).copied();
    for line in with_keys.iter().map(String::as_str).chain(keyless) {
        ensure_denied(&mut unselected, line)?;
        ensure_denied(&mut on_cluster_port, line)?;
        ensure_denied_in_transaction(&mut unselected, line)?;
    }
    for line in ON_OTHERS {
        ensure_denied(&mut selected, line)?;
        let script = ["EVAL", "return redis.call(unpack(ARGV))", "0"];
        let reply = selected.call(&[&script[..], &words(line)].concat())?;
        ensure!(reply.error().is_some(), "{line} in a script: {reply}");
    }
    for line in ["CONFIG SET notify-keyspace-events KEA", "FLUSHDB", "CONFIG SET maxmemory 2mb"] {
        selected.expect(&words(line))?;
    }
    unselected.expect(&words("CONFIG SET timeout 0"))?;
    let after = database_0(&cluster)?;
    ensure!(after == before, "{before} has become {after}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_notifications_of_the_numbered_databases_need_all_of_them() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let all: Vec<_> = (0..16).map(|it| it.to_string()).collect();
    create_user(&cluster, "one", "+@all ~* &* db=1")?;
    create_user(&cluster, "all", &format!("+@all ~* &* db={}", all.join(",")))?;
    log_in(&cluster, 2, "all")?.expect(&words("CONFIG SET notify-keyspace-events Ex"))?;
    let before = database_0(&cluster)?;
    let mut client = log_in(&cluster, 3, "one")?;
    client.expect(&["SELECT", "1"])?;
    ensure_denied(&mut client, "CONFIG SET notify-keyspace-events Kg")?;
    // A program may repeat the current value at each start.
    client.expect(&words("CONFIG SET notify-keyspace-events Ex"))?;
    ensure!(database_0(&cluster)? == before);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_rule_with_the_number_of_a_namespace_means_that_namespace() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    cluster.put(1, "/v1/namespaces/sessions", "")?;
    create_user(&cluster, "app", "+@all ~* db=118022145")?;
    let mut client = log_in(&cluster, 1, "app")?;
    ensure_denied(&mut client, "SET k v")?;
    client.expect(&["SELECT", "118022145"])?;
    client.expect(&["SET", "k", "v"]).map(drop)
}

#[test]
#[ignore = "long"]
fn the_manuals_rules_separate_applications() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let page = fs::read_to_string(checkout().join("docs/operations/security.md"))?;
    let blocks = code_blocks(&page, "sh");
    let recipe = blocks.iter().find(|it| it.contains("db=blog")).context("the recipe is gone")?;
    cluster.shell(1, recipe)?.successful()?;
    cluster.call(1, &["SET", "1", "value"])?;
    let before = database_0(&cluster)?;
    let with_keys = commands_with_keys(&mut cluster.redis(1)?)?;
    let shared = [
        "function flush",
        "function load code",
        "function delete library",
        "function restore payload",
        "script flush",
        "acl setuser wiki alldbs allkeys",
        "client kill type normal",
        "client pause 1000",
        "monitor",
        "publish __keyevent@0__:del 1",
        "psubscribe __key*",
    ];
    for (user, database, key) in [("blog", "blog", "post"), ("wiki", "0", "wiki:page")] {
        create_user(&cluster, user, "on")?;
        let mut client = log_in(&cluster, 1, user)?;
        let changes = ["flushall", "swapdb 0 1", "move 1 2"];
        // A count shows no key, and the manual says so.
        let is_count = |line: &&str| ["dbsize", "cluster countkeysinslot 0"].contains(line);
        for line in ON_SELECTED.iter().copied().filter(|it| !is_count(it)) {
            ensure_denied(&mut client, line)?;
        }
        changes.iter().chain(&shared).try_for_each(|line| ensure_denied(&mut client, line))?;
        for line in &with_keys {
            client.call(&words(line))?;
        }
        for call in ["'keys','*'", "'scan',0", "'randomkey'", "'flushdb'", "'del','1'"] {
            let reply = client.call(&["EVAL", &format!("return redis.call({call})"), "0"])?;
            ensure!(reply.error().is_some(), "{user} calls {call}: {reply}");
        }
        for line in [format!("SELECT {database}"), format!("SET {key} v"), format!("DEL {key}")] {
            client.expect(&words(&line))?;
        }
        client.expect(&["INFO"])?;
    }
    ensure!(database_0(&cluster)? == before);
    Ok(())
}
