//! Bitmaps in blocks and paged collections, through each protocol and each kind of transfer.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, http, step, wait_until};

const PATIENCE: Duration = Duration::from_mins(10);

fn call(client: &mut Connection, line: &str) -> Result<Reply> {
    client.expect(&line.split(' ').collect::<Vec<_>>())
}

fn check(client: &mut Connection, steps: &[(&str, i64)]) -> Result<()> {
    for &(line, expected) in steps {
        let reply = call(client, line)?;
        ensure!(reply == Reply::Integer(expected), "{line} returned {reply}");
    }
    Ok(())
}

fn moim(cluster: &Cluster, line: &str) -> Result<()> {
    cluster
        .spawn_moim(1, &line.split(' ').collect::<Vec<_>>())?
        .wait(PATIENCE)?
        .successful()
        .map(drop)
}

/// Runs commands one after the other, and returns the bytes that the first server logs for each.
fn logged_bytes(cluster: &Cluster, count: u32, line: impl Fn(u32) -> String) -> Result<f64> {
    let (mut client, before) =
        (cluster.redis(1)?, cluster.metric(1, "moim_storage_log_bytes_total")?);
    (0..count).try_for_each(|number| call(&mut client, &line(number)).map(drop))?;
    let bytes = (cluster.metric(1, "moim_storage_log_bytes_total")? - before) / f64::from(count);
    step!("{} logs {bytes:.0} bytes", line(0));
    Ok(bytes)
}

#[test]
#[ignore = "long"]
fn a_bitmap_in_blocks_is_a_string_for_clients_backups_and_exports() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let client = &mut cluster.redis(2)?;
    check(client, &[("SETBIT {d}a 15999999 1", 0), ("BITOP NOT {d}b {d}a", 2_000_000)])?;
    cluster.await_equal_replicas(&["{d}b"])?;
    ensure!(
        logged_bytes(&cluster, 40, |it| format!("SETBIT {{d}}b {} 0", it * 399_989))? < 20_000.0
    );
    check(client, &[("RENAMENX {d}b {d}dense", 1), ("SETBIT longest 4294967295 1", 0)])?;
    check(client, &[("BITOP OR other {d}a {d}dense", 2_000_000), ("BITCOUNT other", 15_999_960)])?;

    let dense = call(client, "GET {d}dense")?;
    ensure!(dense.bytes().is_some_and(|it| it.len() == 2_000_000 && it[0] == 0x7f));
    ensure!(call(client, "MGET {d}dense none")? == Reply::Array(vec![dense.clone(), Reply::Nil]));
    ensure!(dense.bytes() == Some(&*cluster.get(3, "/v1/kv/0/%7Bd%7Ddense")?.body));
    ensure!(call(client, "TYPE {d}dense")? == Reply::Status("string".into()));
    ensure!(client.call(&["GET", "longest"])?.error_code() == Some("TOOLARGE"));

    moim(&cluster, "backup create --to backup")?;
    moim(&cluster, "backup restore --from backup -n 0 --into 1")?;
    call(client, "SELECT 1")?;
    check(client, &[("BITPOS longest 1", 4_294_967_295), ("STRLEN longest", 512 << 20)])?;
    ensure!(call(client, "GET {d}dense")? == dense);

    moim(&cluster, "namespace set 1 max_pair_bytes=3000000")?;
    for format in ["csv", "rdb"] {
        check(client, &[("DEL {d}dense", 1)])?;
        moim(&cluster, &format!("export -n 0 --prefix {{d}}dense --to dense.{format}"))?;
        moim(&cluster, &format!("import --state-dir state --from dense.{format} -n 1"))?;
        ensure!(call(client, "GET {d}dense")? == dense, "{format}");
    }
    Ok(())
}

/// Sends one Memcached command, and returns the first line of its reply.
fn memcached(cluster: &Cluster, command: &str) -> Result<String> {
    let (mut socket, mut reply) =
        (TcpStream::connect(cluster.addresses(2).memcached())?, Vec::new());
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.write_all(format!("{command}\r\nquit\r\n").as_bytes())?;
    socket.read_to_end(&mut reply)?;
    Ok(String::from_utf8_lossy(&reply).lines().next().unwrap_or_default().to_owned())
}

#[test]
#[ignore = "long"]
fn a_bitmap_in_blocks_has_a_cas_token_and_shows_its_value_in_an_inspection() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.serve_memcached();
    })?;
    let client = &mut cluster.redis(1)?;
    let token =
        || memcached(&cluster, "gets k").map(|it| it.split(' ').skip(4).collect::<String>());
    let cas = |token: &str| memcached(&cluster, &format!("cas k 0 0 1 {token}\r\nx"));
    // The bitmap is a whole string, blocks in rows, and blocks in pages.
    for length in [3, 20_000, 1_000_000] {
        client.expect(&["SET", "k", &"o".repeat(length)])?;
        check(client, &[("SETBIT k 7 0", 1)])?;
        let old = token()?;
        check(client, &[("SETBIT k 7 1", 0), ("SETBIT k 7 0", 1)])?;
        ensure!(cas(&old)? == "EXISTS", "{length} bytes");

        cluster.await_equal_replicas(&["k"])?;
        for query in ["values=true", "preview=true"] {
            let response = cluster.get(3, &format!("/v1/ring/key/0/k?{query}"))?;
            let document: serde_json::Value = serde_json::from_slice(&response.body)?;
            for replica in (0..3).map(|at| &document["replicas"][at]) {
                let version = &replica["versions"][0];
                ensure!(
                    replica["type"].is_null() && version["value_bytes"] == length,
                    "{document}"
                );
                ensure!(version["value"].as_str().is_some_and(|it| it.starts_with("bm9v")));
            }
        }

        let current = token()?;
        ensure!(memcached(&cluster, "touch k 9000")? == "TOUCHED");
        ensure!(matches!(call(client, "TTL k")?, Reply::Integer(1..=9_000)));
        ensure!(cas(&current)? == "STORED", "{length} bytes");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_hash_of_15_kib_logs_only_its_changes_and_shows_its_fields_in_an_inspection() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.redis(1)?.expect(&["HSET", "k", "long", &"x".repeat(15_000)])?;
    cluster.await_equal_replicas(&["k"])?;
    ensure!(logged_bytes(&cluster, 40, |it| format!("HSET k short {it}"))? < 12_000.0);
    cluster.await_equal_replicas(&["k"])?;
    let response = cluster.get(3, "/v1/ring/key/0/k?values=true")?;
    let document: serde_json::Value = serde_json::from_slice(&response.body)?;
    ensure!((0..3).all(|at| document["replicas"][at]["collection"].is_object()), "{document}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_large_sorted_set_is_changed_renamed_and_trimmed_with_small_writes() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let client = &mut cluster.redis(1)?;
    for first in (0..140_000).step_by(10_000) {
        let pairs: Vec<_> =
            (first..first + 10_000).map(|it| format!("{it} member:{it:012}")).collect();
        call(client, &format!("ZADD {{z}}new {}", pairs.join(" ")))?;
    }
    cluster.await_equal_replicas(&["{z}new"])?;
    let add = |it| format!("ZADD {{z}}new {0} member:{0:012}+", it * 7_919 % 140_000);
    let added = logged_bytes(&cluster, 200, add)?;
    cluster.await_equal_replicas(&["{z}new"])?;
    // The first rename stores the pages that those writes have left in the tail.
    let deferred = logged_bytes(&cluster, 1, |_| "RENAME {z}new {z}next".into())?;
    ensure!(added + deferred / 200.0 < 16_000.0);
    cluster.await_equal_replicas(&["{z}next"])?;
    ensure!(logged_bytes(&cluster, 1, |_| "RENAME {z}next {z}live".into())? < 200_000.0);
    cluster.await_equal_replicas(&["{z}live"])?;
    cluster.kill(&[1, 2, 3])?;
    cluster.restart(&[1, 2, 3])?;
    cluster.await_all_up(&[1, 2, 3])?;
    check(
        &mut cluster.redis(2)?,
        &[
            ("ZADD {z}few 1 extra", 1),
            ("ZUNIONSTORE {z}live 2 {z}live {z}few", 140_201),
            ("ZREMRANGEBYRANK {z}live 0 -101", 140_101),
            ("ZRANK {z}live member:000000139999", 99),
        ],
    )
}

#[test]
#[ignore = "long"]
fn collections_above_the_memory_limit_are_exported_and_imported() -> Result<()> {
    const ELEMENTS: usize = 700;
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.set("node.memory_bytes", 64 << 20);
    })?;
    let client = &mut cluster.redis(1)?;
    for number in 1..=ELEMENTS {
        let value = format!("{number:09}\"").repeat(5_000);
        client.expect(&["RPUSH", "list", &value])?;
        client.expect(&["XADD", "stream", &number.to_string(), "job", &value[..25_000]])?;
    }
    call(client, "XGROUP CREATE stream workers 0")?;
    call(client, "XREADGROUP GROUP workers one COUNT 2 STREAMS stream >")?;
    let describe = |client: &mut Connection| -> Result<Vec<Reply>> {
        let ranges = (0..=ELEMENTS).step_by(50).flat_map(|it| {
            ["LRANGE list", "XRANGE stream"].map(|read| format!("{read} {it} {}", it + 49))
        });
        ranges.chain(["XINFO GROUPS stream".into()]).map(|line| call(client, &line)).collect()
    };
    let expected = describe(client)?;
    for (format, database) in [("rdb", 1), ("jsonl", 2)] {
        moim(&cluster, &format!("export -n 0 --to all.{format}"))?;
        moim(&cluster, &format!("import --state-dir state --from all.{format} -n {database}"))?;
        call(client, &format!("SELECT {database}"))?;
        ensure!(describe(client)? == expected, "{format}");
    }
    Ok(())
}

fn push_jobs(client: &mut Connection, count: usize) -> Result<()> {
    let job = "j".repeat(500_000);
    (0..count).try_for_each(|_| client.expect(&["RPUSH", "jobs", &job]).map(drop))
}

#[test]
#[ignore = "long"]
fn an_import_in_parts_is_complete_although_a_client_writes_its_key() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let client = &mut cluster.redis(1)?;
    push_jobs(client, 70)?;
    moim(&cluster, "export -n 0 --to jobs.rdb")?;
    check(client, &[("DEL jobs", 1)])?;
    cluster.slow_disks("commit=500ms")?;
    let logged = || cluster.metric(1, "moim_storage_log_bytes_total");
    let before = logged()?;
    let import =
        cluster.spawn_moim(1, &["import", "--state-dir", "state", "--from", "jobs.rdb"])?;
    wait_until("the first part is written", || Ok(logged()? > before + 500e3))?;
    check(client, &[("RPUSH jobs early", 1)])?;
    cluster.slow_disks("")?;
    import.wait(PATIENCE)?.successful()?;
    check(client, &[("LLEN jobs", 70)])
}

#[test]
#[ignore = "long"]
fn a_backup_waits_while_its_server_fetches_a_key_of_other_owners() -> Result<()> {
    let cluster = Cluster::start_with(2, |server| {
        server.long_timeouts();
        server.set("cluster.n", 1);
        server.set("node.dc", server.number);
        server.set("node.far_delay_ms", 300);
    })?;
    let owner = cluster.owners("jobs")?[0];
    push_jobs(&mut cluster.redis(owner)?, 50)?;
    // The fetch takes half a minute, which is longer than one request for a page may take.
    let address = cluster.addresses(3 - owner).http;
    let mut from = "0".to_owned();
    wait_until("a page has the key", || {
        let page = http::request(
            address,
            "GET",
            &format!("/v1/objects/0?from={from}"),
            &[("X-Moim-Parts", "true")],
            &[],
        )?;
        ensure!(page.status == 200, "{}", page.text());
        page.header("x-moim-next").unwrap_or_default().clone_into(&mut from);
        Ok(!page.body.is_empty())
    })?;
    cluster.moim_at(3 - owner, &["backup", "create", "--to", "backup", "-n", "0"])?.successful()?;
    let target = Cluster::start_with(1, Server::long_timeouts)?;
    moim(
        &target,
        &format!("backup restore --from {} -n 0", cluster.root().join("backup").display()),
    )?;
    check(&mut target.redis(1)?, &[("LLEN jobs", 50)])
}
