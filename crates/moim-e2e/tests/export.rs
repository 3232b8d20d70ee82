//! `moim export`: real readers load its files, and an export survives failures of the cluster and of itself.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::{Background, run};
use moim_e2e::{
    Cluster, Connection, Reply, Server, TIMEOUT, checkout, code_blocks, eventually, needs, step,
    wait_until,
};
use serde_json::Value;

/// A deadline in the year 2100.
const LATER_MS: &str = "4102444800000";

/// Commands that write a key of each type. `@` stands for [`LATER_MS`].
const WRITES: [&str; 16] = [
    "SET formula =1+1",
    "SET 007 1-2 PXAT @",
    "INCRBY counter 41",
    "RPUSH list b a b",
    "SADD set b a",
    "ZADD zset 0.1 a inf b",
    "HSET hash f 한글",
    "PEXPIREAT hash @",
    "XADD stream 1-1 f v",
    "XADD stream 2-1 g w",
    "XADD stream 3-1 g w",
    "XGROUP CREATE stream g 0",
    "XREADGROUP GROUP g c COUNT 2 STREAMS stream >",
    "XDEL stream 1-1",
    "SET deleted v",
    "DEL deleted",
];

/// Commands whose replies must be the same after a transfer.
const READS: [&str; 16] = [
    "DBSIZE",
    "GET formula",
    "GET 007",
    "PEXPIRETIME 007",
    "GET counter",
    "GET binary",
    "LRANGE list 0 -1",
    "SORT set ALPHA",
    "ZRANGEBYSCORE zset 0.1 0.1",
    "ZSCORE zset b",
    "HGETALL hash",
    "PEXPIRETIME hash",
    "XRANGE stream - +",
    "XPENDING stream g",
    "XINFO GROUPS stream",
    "LRANGE large 0 -1",
];

fn send(connection: &mut Connection, command: &str) -> Result<Reply> {
    connection.expect(&command.replace('@', LATER_MS).split(' ').collect::<Vec<_>>())
}

fn read_all(connection: &mut Connection) -> Result<Vec<Reply>> {
    READS.iter().map(|command| send(connection, command)).collect()
}

/// Starts three servers with keys of every type in namespace 0.
fn filled_cluster() -> Result<Cluster> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut connection = cluster.redis_at(1, "ALL")?;
    for command in WRITES {
        send(&mut connection, command)?;
    }
    ensure!(connection.call(&[&b"SET"[..], b"binary", b"\xff\x00\r\n"])?.is_ok());
    let items: Vec<_> = (0..20_000).map(|number| number.to_string()).collect();
    send(&mut connection, &format!("RPUSH large {}", items.join(" ")))?;
    Ok(cluster)
}

fn export(cluster: &Cluster, name: &str, flags: &[&str]) -> Result<PathBuf> {
    let path = cluster.root().join(name);
    let words = ["export", "--to", path.to_str().context("the path is not UTF-8")?];
    cluster.moim(&[&words, flags].concat())?.successful()?;
    Ok(path)
}

/// Starts a server of Redis or Valkey that loads a snapshot.
fn load(cluster: &Cluster, program: &Path, file: &Path) -> Result<(Background, Connection)> {
    // No server of the cluster uses this address.
    let address = cluster.addresses(4).redis;
    let mut command = cluster.command(program);
    command.args(["--bind", "127.0.0.1", "--save", "", "--port", &address.port().to_string()]);
    command.arg("--dir").arg(cluster.root());
    command.arg("--dbfilename").arg(file.file_name().context("the file has no name")?);
    let mut server = Background::start(&mut command)?;
    let connection = eventually("the server has loaded the file", || {
        server.ensure_running()?;
        let mut connection = Connection::open(address)?;
        connection.expect(&["DBSIZE"])?;
        Ok(connection)
    })?;
    Ok((server, connection))
}

fn keys_of(path: &Path) -> Result<Vec<String>> {
    let key = |line: &str| {
        let row: Value = serde_json::from_str(line)?;
        row["key"].as_str().map(str::to_owned).context("a row has no key")
    };
    fs::read_to_string(path)?.lines().map(key).collect()
}

#[test]
#[ignore = "long"]
fn redis_loads_an_rdb_file_and_import_reads_each_format_back() -> Result<()> {
    needs::program("redis-server")?;
    let cluster = filled_cluster()?;
    let expected = read_all(&mut cluster.redis(1)?)?;
    cluster.kill(&[3])?;
    let rdb = export(&cluster, "dump.rdb", &[])?;
    let (_server, mut redis) = load(&cluster, Path::new("redis-server"), &rdb)?;
    for ((command, expected), found) in READS.iter().zip(&expected).zip(read_all(&mut redis)?) {
        ensure!(found == *expected, "{command}: Redis has {found}, Moim has {expected}");
    }
    for (name, namespace) in [("keys.jsonl", "1"), ("keys.csv", "2"), ("keys.rdb", "3")] {
        let path = export(&cluster, name, &["-n", "0"])?;
        let from = path.to_str().context("the path is not UTF-8")?;
        cluster.moim(&["import", "--from", from, "-n", namespace])?.successful()?;
        let mut connection = cluster.redis(2)?;
        connection.expect(&["SELECT", namespace])?;
        ensure!(read_all(&mut connection)? == expected, "{name} has changed the keys");
    }
    Ok(())
}

#[test]
#[ignore = "release"]
fn each_rdb_version_loads_into_the_server_that_it_is_for() -> Result<()> {
    needs::program("micromamba")?;
    let cluster = filled_cluster()?;
    cluster.call(1, &["HSETEX", "fields", "PXAT", LATER_MS, "FIELDS", "1", "f", "v"])?;
    for (program, release, version) in [
        ("redis-server", "6.2.6", "9"),
        ("redis-server", "7.2.11", "11"),
        ("redis-server", "7.4.7", "12"),
        ("valkey-server", "9.0.3", "80"),
    ] {
        let script = format!("micromamba create -y -q -p ./env -c conda-forge {program}={release}");
        let directory = needs::install(&format!("{program}-{release}"), &[], &script)?;
        let rdb = export(&cluster, "dump.rdb", &["--rdb-version", version, "--skip-unsupported"])?;
        let (_server, mut server) = load(&cluster, &directory.join("env/bin").join(program), &rdb)?;
        let mut commands = vec!["XRANGE stream - +", "XPENDING stream g", "LRANGE large 0 -1"];
        if matches!(version, "12" | "80") {
            commands.extend(["DBSIZE", "HPEXPIRETIME fields FIELDS 1 f"]);
        }
        for command in commands {
            let (found, expected) =
                (send(&mut server, command)?, send(&mut cluster.redis(1)?, command)?);
            ensure!(found == expected, "{command}: {program} {release} has {found}");
        }
    }
    let to = cluster.root().join("old.rdb").display().to_string();
    cluster.moim(&["export", "--to", &to, "--rdb-version", "9"])?.exited_with(1).map(drop)
}

#[test]
#[ignore = "long"]
fn duckdb_runs_the_query_of_the_manual_on_parquet_and_json_lines() -> Result<()> {
    let python = needs::python(&["duckdb"])?;
    let cluster = filled_cluster()?;
    let page = fs::read_to_string(checkout().join("docs/reference/formats.md"))?;
    for command in page.lines().filter(|line| line.starts_with("HSET order:")) {
        send(&mut cluster.redis(1)?, command)?;
    }
    let binary: [&[u8]; 4] = [b"HSET", b"order:1", b"picture", b"\xff"];
    ensure!(cluster.redis(1)?.call(&binary)?.error().is_none());
    send(&mut cluster.redis(1)?, "HEXPIRE order:2 9999 FIELDS 1 country")?;
    for name in ["orders.parquet", "orders.jsonl"] {
        export(&cluster, name, &["--prefix", "order:"])?;
    }
    for name in ["all.parquet", "all.jsonl"] {
        export(&cluster, name, &[])?;
    }
    export(&cluster, "empty.parquet", &["-n", "1"])?;
    let query = code_blocks(&page, "sql").pop().context("the page has no query")?;
    let json =
        page.split('`').find(|code| code.starts_with("read_json(")).context("no read_json")?;
    let totals = "[('KR', 2, 42), ('FI', 1, 25)]";
    for (query, expected) in [
        (&*query, totals),
        (&query.replace("'orders.parquet'", json), totals),
        ("SELECT count(*) FROM (FROM 'all.parquet' INTERSECT FROM 'all.jsonl')", "[(13,)]"),
        ("SELECT count(*) FROM 'empty.parquet'", "[(0,)]"),
    ] {
        // DuckDB must not download an extension.
        let script = "import duckdb, sys\n\
                      db = duckdb.connect(config={'autoinstall_known_extensions': False})\n\
                      print(db.sql(sys.argv[1]).fetchall())";
        let mut command = cluster.command(&python);
        command.current_dir(cluster.root()).args(["-c", script, query]);
        let found = run(&mut command, TIMEOUT)?.successful()?.stdout;
        ensure!(found.trim() == expected, "{query} returned {found}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_killed_export_continues_and_has_each_key_once() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.fill(5_000)?;
    let expected = keys_of(&export(&cluster, "whole.jsonl", &[])?)?;
    ensure!(expected.len() == 5_000);
    wait_until("the owners agree", || {
        Ok(cluster.json(1, "/v1/fingerprints/0")?["fingerprint"].is_string())
    })?;
    let to = cluster.root().join("keys.jsonl").display().to_string();
    let slow = cluster.spawn_moim(1, &["export", "--to", &to, "--bytes-per-second", "200KB"])?;
    let checkpoint = cluster.root().join("keys.jsonl.partial.json");
    wait_until("the export has a checkpoint", || Ok(checkpoint.exists()))?;
    step!("killing the export");
    drop(slow);
    ensure!(!Path::new(&to).exists(), "an unfinished export has the final name");
    let continued = cluster.moim(&["export", "--to", &to])?.successful()?;
    ensure!(continued.stderr.contains("continuing"), "{}", continued.output());
    ensure!(keys_of(Path::new(&to))? == expected, "the keys differ");
    let first = cluster.shell(1, "moim export | head -n 1 | wc -l")?.successful()?;
    ensure!(first.output().trim() == "1", "{}", first.output());
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_export_has_the_writes_that_only_fallbacks_hold_or_says_that_it_may_not() -> Result<()> {
    let cluster = Cluster::start_with(5, |server| {
        server.long_timeouts();
        server.store_sessions();
    })?;
    let owners = cluster.owners("k")?;
    let fallbacks: Vec<_> =
        cluster.founders().into_iter().filter(|it| !owners.contains(it)).collect();
    cluster.kill(&owners)?;
    cluster.await_connected(&fallbacks, 2)?;
    ensure!(cluster.call(fallbacks[0], &["SET", "k", "hinted"])?.is_ok());
    let page = cluster.get(fallbacks[0], "/v1/objects/0")?;
    ensure!(page.status == 503, "three silent servers are too many: {}", page.text());
    let path = export(&cluster, "keys.jsonl", &["--allow-incomplete"])?;
    ensure!(keys_of(&path)? == ["k"]);

    step!("a namespace that is being restored rejects clients on every server");
    cluster.restart(&owners)?;
    cluster.await_all_up(&cluster.founders())?;
    let marked = cluster.put(1, "/v1/restores/1", r#"{"backup": "b"}"#)?;
    ensure!(marked.status == 200, "{}", marked.text());
    for server in cluster.founders() {
        let mut connection = cluster.redis(server)?;
        connection.expect(&["SELECT", "1"])?;
        for command in [
            &["GET", "k"][..],
            &["SET", "k", "v"],
            &["HSET", "k", "f", "v"],
            &["SCAN", "0"],
            &["KEYS", "*"],
            &["DBSIZE"],
            &["FLUSHDB"],
        ] {
            let reply = connection.call(command)?;
            ensure!(reply.error_code() == Some("LOADING"), "{command:?} returned {reply}");
        }
    }
    cluster.redis(1)?.expect(&["DEL", "k"])?;
    let marked = cluster.put(1, "/v1/restores/0", r#"{"backup": "b"}"#)?;
    ensure!(marked.status == 200, "{}", marked.text());
    let reply = cluster.redis(1)?.call(&["FLUSHDB"])?;
    ensure!(reply.error_code() == Some("LOADING"), "FLUSHDB of sessions returned {reply}");
    cluster.moim(&["export", "-n", "1"])?.exited_with(1).map(drop)
}
