//! `SWAPDB`, and flushes that replace all keys of a database at once.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, step, wait_until};

/// Runs the commands, which `;` separates. The last reply must contain `expected`.
fn check(client: &mut Connection, lines: &str, expected: &str) -> Result<()> {
    let mut reply = Reply::Nil;
    for line in lines.split(';') {
        ensure!(reply.error().is_none(), "{lines}: {reply}");
        reply = client.call(&line.split_whitespace().collect::<Vec<_>>())?;
    }
    ensure!(reply.to_string().replace('"', "'").contains(expected), "{lines}: {reply}");
    Ok(())
}

fn fill(client: &mut Connection, keys: usize) -> Result<()> {
    let pairs: Vec<_> = (0..keys).map(|at| format!("{{{}}}{at} old", at % 20)).collect();
    pairs.chunks(1_000).try_for_each(|it| check(client, &format!("MSET {}", it.join(" ")), "OK"))
}

/// Sends a command on a new connection, which is the only blocked one of its server.
fn block(cluster: &Cluster, server: u16, words: &[&str]) -> Result<Connection> {
    let mut client = cluster.redis(server)?;
    client.send(&command(words))?;
    wait_until("the client is blocked", || {
        Ok(cluster.metric(server, "moim_redis_blocked_clients")? > 0.0)
    })?;
    Ok(client)
}

/// Runs `flush`, and checks that the first server has not deleted the keys one by one.
fn at_once(cluster: &Cluster, flush: impl FnOnce() -> Result<()>) -> Result<()> {
    let before = cluster.metric(1, "moim_writes_total")?;
    flush()?;
    let writes = cluster.metric(1, "moim_writes_total")? - before;
    ensure!(writes < 100.0, "the flush took {writes} writes");
    Ok(())
}

#[test]
#[ignore = "long"]
fn swapdb_reaches_open_connections_watches_and_blocked_clients() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (one, two, three) =
        (&mut cluster.redis(1)?, &mut cluster.redis(2)?, &mut cluster.redis(3)?);
    check(one, "SELECT 1; MSET k one new 1; RPUSH jobs job; XADD log 5-1 a b", "5-1")?;
    check(two, "SET k zero; WATCH k", "OK")?;
    check(three, "WATCH new", "OK")?;
    let mut worker = block(&cluster, 2, &["BLPOP", "jobs", "0"])?;
    let mut reader = block(&cluster, 3, &["XREAD", "BLOCK", "0", "STREAMS", "log", "$"])?;
    check(one, "WATCH missing; SWAPDB 0 1; MULTI; GET k; EXEC", "['zero']")?;
    for client in [&mut *two, &mut *three] {
        check(client, "MULTI; SET k lost; EXEC", "(nil)")?;
        check(client, "GET k", "'one'")?;
        check(client, "CLIENT INFO", " db=0 ")?;
    }
    ensure!(worker.receive()?.to_string() == r#"["jobs", "job"]"#);
    ensure!(reader.receive()?.to_string().contains("5-1"));
    check(two, "MULTI; GET k; SWAPDB 0 1; EXEC", "nothing was changed")?;
    check(two, "MULTI; SWAPDB 0 1; SELECT 1; EXEC", "[OK, OK]")?;
    check(two, "GET k", "'one'")?;
    check(two, "WATCH k; SWAPDB 0 1; SWAPDB 1 0; MULTI; PING; EXEC", "(nil)")?;
    check(one, "SWAPDB 0 16", "out of range")?;
    check(one, "SWAPDB 0 x", "invalid second DB index")?;
    // Each of three concurrent swaps counts once.
    for client in [&mut *one, &mut *two, &mut *three] {
        client.send(&command(&["SWAPDB", "0", "1"]))?;
    }
    for client in [&mut *one, &mut *two, &mut *three] {
        let reply = client.receive()?;
        ensure!(reply.is_ok(), "{reply}");
    }
    check(one, "RESET; GET k", "'one'")
}

#[test]
#[ignore = "long"]
fn a_swap_survives_restarts_backups_and_the_deletion_of_the_other_namespace() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.moim(&["namespace", "create", "next", "sloppy=true"])?.successful()?;
    let client = &mut cluster.redis(1)?;
    check(client, "SET k stale; SELECT next; SET k fresh; SWAPDB 0 next", "sloppy is 'false'")?;
    cluster.moim(&["namespace", "set", "next", "sloppy=false"])?.successful()?;
    check(client, "ACL SETUSER app on nopass ~* +@all db=0", "OK")?;
    let app = &mut cluster.redis(2)?;
    check(app, "AUTH app x; SWAPDB 0 next", "NOPERM")?;
    cluster.cut(3)?;
    cluster.await_connected(&[1], 2)?;
    check(client, "SWAPDB 0 next", "nothing was changed")?;
    check(client, "MULTI; FLUSHDB; SWAPDB 0 next; FLUSHDB; EXEC", "nothing was changed")?;
    cluster.heal()?;
    cluster.await_all_up(&[1, 2, 3])?;
    check(client, "SWAPDB 0 next", "OK")?;
    check(app, "GET k", "'fresh'")?;
    let idle = &mut cluster.redis(3)?;
    check(idle, "SELECT next; GET k", "'stale'")?;
    cluster.moim(&["namespace", "set", "0", "key_by_key=true"])?.successful()?;
    cluster.moim(&["namespace", "delete", "next", "--yes", "--force"])?.successful()?;
    check(idle, "GET k", "(error)")?;
    cluster.kill(&[1, 2, 3])?;
    cluster.start_founders()?;
    eventually("the cluster serves", || check(&mut cluster.redis(3)?, "GET k", "'fresh'"))?;
    ensure!(cluster.moim(&["export", "-n", "0"])?.successful()?.stdout.contains("fresh"));
    cluster.moim(&["backup", "create", "--to", "saved", "-n", "0"])?.successful()?;
    check(&mut cluster.redis(1)?, "SWAPDB 0 5; GET k", "(nil)")?;
    cluster.moim(&["backup", "restore", "--from", "saved"])?.successful()?;
    check(&mut cluster.redis(2)?, "GET k", "'fresh'")
}

#[test]
#[ignore = "long"]
fn a_large_flush_deletes_no_single_keys_and_keeps_later_writes() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (client, other) = (&mut cluster.redis(1)?, &mut cluster.redis(2)?);
    let mut worker = block(&cluster, 3, &["BLPOP", "jobs", "0"])?;
    fill(client, 300)?;
    check(other, "WATCH brief", "OK")?;
    let context = client.expect(&["MOIM.PUT", "brief", "1"])?.text().unwrap_or_default();
    at_once(&cluster, || check(client, "FLUSHDB", "OK"))?;
    check(other, "MULTI; PING; EXEC", "(nil)")?;
    check(other, &format!("MOIM.PUT brief 2 CONTEXT {context}; DEL brief"), "(integer) 1")?;
    check(other, "SET k 1; KEYS *", "['k']")?;
    check(other, "RPUSH jobs job", "1")?;
    ensure!(worker.receive()?.to_string() == r#"["jobs", "job"]"#);
    fill(client, 600)?;
    at_once(&cluster, || check(client, "MULTI; FLUSHALL; EXEC; INCR k", "(integer) 1"))?;
    check(other, "KEYS *", "['k']")?;
    fill(client, 17_000)?;
    thread::scope(|scope| {
        let flush = scope.spawn(|| {
            check(client, "MULTI; FLUSHDB; SET k 1; DBSIZE; EXEC", "[OK, OK, (integer) 1]")
        });
        while !flush.is_finished() {
            check(other, "GET k", "'1'")?;
        }
        flush.join().expect("the client does not panic")
    })?;
    cluster.kill(&[1, 2, 3])?;
    cluster.start_founders()?;
    eventually("the cluster serves", || check(&mut cluster.redis(3)?, "KEYS *", "['k']"))
}

#[test]
#[ignore = "long"]
fn a_large_flush_works_while_a_server_is_paused() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let client = &mut cluster.redis(1)?;
    eventually("the keys are written", || fill(client, 400))?;
    cluster.pause(3)?;
    check(client, "FLUSHDB; SET k 1", "OK")?;
    cluster.resume(3)?;
    eventually("the server is back", || check(&mut cluster.redis(3)?, "KEYS *", "['k']"))
}

#[test]
#[ignore = "long"]
fn flushall_changes_nothing_if_it_cannot_be_atomic() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.shell(1, "moim namespace create jobs --for queue")?.successful()?;
    let client = &mut cluster.redis(1)?;
    check(client, "SELECT jobs; SET job 1; SELECT 0; SET own 1", "OK")?;
    check(client, "EVAL redis.call('flushall') 0", "nothing was changed")?;
    check(client, "FLUSHALL", "nothing was changed. Send FLUSHDB to each")?;
    check(client, "KEYS *", "['own']")?;
    check(client, "FLUSHDB; SELECT jobs; KEYS *", "['job']")?;
    check(client, "FLUSHALL; KEYS *", "[]")
}

/// A client writes to two databases in turn, and then reads both. If an earlier key has survived, so must each later one.
#[test]
#[ignore = "long"]
fn flushall_empties_all_databases_at_one_moment() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let flusher = &mut cluster.redis(1)?;
    let mut clients = [cluster.redis(2)?, cluster.redis(3)?];
    check(&mut clients[0], "SELECT 3", "OK")?;
    check(&mut clients[1], "SELECT 12", "OK")?;
    for round in 0..18 {
        // The flush begins with keys in no database, in one, or in both.
        for client in &mut clients[..round % 3] {
            check(client, "SET old 1", "OK")?;
        }
        flusher.send(&command(&["FLUSHALL"]))?;
        let (mut written, mut is_flushed) = (0, false);
        while flusher.is_idle()? {
            let client = &mut clients[written % 2];
            if round % 3 == 2 {
                let is_gone = client.expect(&["EXISTS", "old"])? == Reply::Integer(0);
                ensure!(is_gone || !is_flushed, "one database is flushed, and the other is not");
                is_flushed = is_gone;
            }
            client.expect(&["SET", &written.to_string(), "1"])?;
            written += 1;
        }
        let reply = flusher.receive()?;
        ensure!(reply.is_ok(), "{reply}");
        let exists =
            |at: usize| Ok(clients[at % 2].expect(&["DEL", &at.to_string()])? == Reply::Integer(1));
        let survivors = (0..written).map(exists).collect::<Result<Vec<_>>>()?;
        ensure!(survivors.is_sorted(), "an earlier key has survived a later one: {survivors:?}");
    }
    Ok(())
}

/// Sends a command to server 1, and kills a server as soon as server 2 has adopted this many new cluster records. Returns
/// whether the client has got `OK`.
fn kill_during(cluster: &Cluster, words: &[&str], victim: u16, records: u8) -> Result<bool> {
    let version = || cluster.metric(2, "moim_cluster_record_version");
    let before = version()?;
    // A slow disk keeps each stage open for a while.
    cluster.slow_disk(victim, "commit=200ms")?;
    let mut client = cluster.redis(1)?;
    client.send(&command(words))?;
    wait_until("the command has begun", || {
        Ok(version()? >= before + f64::from(records) || !client.is_idle()?)
    })?;
    cluster.kill(&[victim])?;
    cluster.restart(&[victim])?;
    let reply = client.receive();
    step!("{words:?} returned {reply:?} after the crash of server {victim}");
    cluster.await_all_up(&[1, 2, 3])?;
    Ok(reply.is_ok_and(|it| it.is_ok()))
}

/// The sizes of two databases, once all servers agree on them.
fn sizes(cluster: &Cluster, databases: [&str; 2]) -> Result<Vec<Reply>> {
    eventually("the servers agree", || {
        let mut sizes = Vec::new();
        for server in 1..=3 {
            let mut client = cluster.redis(server)?;
            for database in databases {
                client.expect(&["SELECT", database])?;
                sizes.push(client.expect(&["DBSIZE"])?);
            }
        }
        ensure!(sizes[..4] == sizes[2..], "{sizes:?}");
        Ok(sizes.split_off(4))
    })
}

#[test]
#[ignore = "long"]
fn a_crash_during_swapdb_or_flushdb_leaves_whole_databases() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (swap, flush) = (&["SWAPDB", "0", "1"][..], &["FLUSHDB"][..]);
    // The first record prepares the command, and the second commits it.
    for (words, victim, records) in
        [(swap, 1, 1), (swap, 3, 2), (flush, 1, 1), (flush, 1, 2), (flush, 3, 1)]
    {
        let client = &mut cluster.redis(2)?;
        check(client, "FLUSHALL; SELECT 1; SET other 1; SELECT 0", "OK")?;
        fill(client, 300)?;
        let is_acknowledged = kill_during(&cluster, words, victim, records)?;
        let found = sizes(&cluster, ["0", "1"])?;
        let done = if words == swap { [1, 300] } else { [0, 1] };
        let is_unchanged = found == [300, 1].map(Reply::Integer);
        ensure!(
            found == done.map(Reply::Integer) || (is_unchanged && !is_acknowledged),
            "{found:?}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_crash_during_flushall_empties_all_databases_or_none() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    for (victim, records) in [(1, 2), (1, 1), (3, 1)] {
        let client = &mut cluster.redis(2)?;
        check(client, "FLUSHALL; SELECT 1; SET other 1; SELECT 0", "OK")?;
        fill(client, 300)?;
        let is_acknowledged = kill_during(&cluster, &["FLUSHALL"], victim, records)?;
        let found = sizes(&cluster, ["0", "1"])?;
        let is_unchanged = found == [300, 1].map(Reply::Integer) && !is_acknowledged;
        ensure!(is_unchanged || found == [0, 0].map(Reply::Integer), "{found:?}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn flushall_leaves_no_key_beside_a_concurrent_swap() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let client = &mut cluster.redis(1)?;
    check(client, "SELECT 1; SET other 1; SELECT 0", "OK")?;
    fill(client, 300)?;
    cluster.slow_disks("commit=200ms")?;
    let version = || cluster.metric(1, "moim_cluster_record_version");
    let before = version()?;
    let mut swapper = cluster.redis(1)?;
    swapper.send(&command(&["SWAPDB", "0", "1"]))?;
    wait_until("the swap is prepared", || Ok(version()? > before))?;
    check(client, "FLUSHALL", "OK")?;
    ensure!(swapper.receive()?.is_ok(), "the swap has failed");
    let found = sizes(&cluster, ["0", "1"])?;
    ensure!(found == [0, 0].map(Reply::Integer), "{found:?}");
    Ok(())
}

/// Fills database 0, and returns the syncs on server 1 that a flush takes.
fn syncs_of_flush(cluster: &Cluster, keys: usize, flush: &str) -> Result<f64> {
    let client = &mut cluster.redis(1)?;
    let pairs: Vec<_> = (0..keys).map(|at| format!("key:{at} old")).collect();
    for chunk in pairs.chunks(500) {
        let sets = chunk.iter().map(|pair| format!("SET {pair}\r\n"));
        client.send(sets.collect::<String>().as_bytes())?;
        chunk.iter().try_for_each(|_| client.receive().map(drop))?;
    }
    check(client, "DBSIZE", &keys.to_string())?;
    let syncs = || cluster.metric(1, "moim_storage_log_syncs_total");
    let before = syncs()?;
    let began = Instant::now();
    check(client, flush, "OK")?;
    let (took, synced) = (began.elapsed(), syncs()? - before);
    step!("{flush} of {keys} keys on servers {:?}: {synced} syncs, {took:.0?}", cluster.running());
    check(&mut cluster.redis(2)?, "DBSIZE", "(integer) 0")?;
    Ok(synced)
}

fn flush_with_a_server_down(keys: usize) -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let healthy = syncs_of_flush(&cluster, keys, "FLUSHDB")?;
    check(&mut cluster.redis(3)?, "SET key:0 stale", "OK")?;
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    for flush in ["FLUSHDB", "FLUSHALL"] {
        // Background work syncs too, so the best of three attempts counts.
        let mut attempts = (0..3).map(|_| syncs_of_flush(&cluster, keys, flush));
        let cheap = attempts.find(|synced| !synced.as_ref().is_ok_and(|it| *it > 2.0 * healthy));
        cheap.with_context(|| format!("{flush} takes more than twice {healthy} syncs"))??;
    }
    check(&mut cluster.redis(1)?, "SET k 1; SWAPDB 0 1", "nothing was changed")?;
    cluster.launch(3)?;
    // The first request must not find the flushed generation.
    check(&mut eventually("the port is open", || cluster.redis(3))?, "GET k", "'1'")?;
    eventually("the server is back", || check(&mut cluster.redis_at(3, "ALL")?, "KEYS *", "['k']"))
}

#[test]
#[ignore = "long"]
fn a_flush_with_a_server_down_takes_at_most_twice_the_syncs() -> Result<()> {
    flush_with_a_server_down(1_000)
}

#[test]
#[ignore = "release"]
fn a_flush_of_100_000_keys_with_a_server_down_takes_at_most_twice_the_syncs() -> Result<()> {
    flush_with_a_server_down(100_000)
}

#[test]
#[ignore = "long"]
fn a_flush_that_deletes_each_key_shares_its_syncs() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    // A server that is cut off could write alone, so the namespace keeps its generation.
    cluster.moim(&["namespace", "set", "0", "w=ONE", "r=QUORUM", "--force"])?.successful()?;
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    let version = || cluster.metric(1, "moim_cluster_record_version");
    let before = version()?;
    let synced = syncs_of_flush(&cluster, 3_000, "FLUSHDB")?;
    ensure!(synced < 300.0 && version()? <= before, "{synced} syncs");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_that_misses_a_flush_acknowledges_no_write_to_the_old_keys() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let (client, cut_off) = (&mut cluster.redis(1)?, &mut cluster.redis(3)?);
    eventually("the keys are written", || fill(client, 400))?;
    cluster.cut(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    at_once(&cluster, || check(client, "FLUSHDB; SET k 1", "OK"))?;
    check(cut_off, "SET lost 1", "(error)")?;
    cluster.heal()?;
    eventually("the server is back", || check(cut_off, "KEYS *", "['k']"))
}

/// Sends a command to server 1, and returns some time after this server has the preparation.
fn prepare(cluster: &Cluster, words: &[&str], server: u16, after_ms: u64) -> Result<Connection> {
    let version = || cluster.metric(server, "moim_cluster_record_version");
    let (before, mut client) = (version()?, cluster.redis(1)?);
    client.send(&command(words))?;
    wait_until("the command has begun", || Ok(version()? > before))?;
    thread::sleep(Duration::from_millis(after_ms));
    Ok(client)
}

#[test]
#[ignore = "long"]
fn a_flush_from_before_a_crash_deletes_no_later_write() -> Result<()> {
    let cluster = Cluster::start(1)?;
    for round in 0..8 {
        check(&mut cluster.redis(1)?, "SET k 1; SELECT 1; SET k 1", "OK")?;
        cluster.slow_disk(1, "commit=100ms")?;
        let _client = prepare(&cluster, &["FLUSHALL"], 1, 60 * round)?;
        cluster.kill(&[1])?;
        cluster.restart(&[1])?;
        // The new user needs a change of the record, which finds any open vote.
        let lines = format!("SET later 1; ACL SETUSER user{round}; GET later");
        check(&mut cluster.redis(1)?, &lines, "'1'")?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_whose_disk_stalls_during_a_swap_does_not_serve_the_other_database() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    check(&mut cluster.redis(1)?, "SET k zero; SELECT 1; SET k one", "OK")?;
    cluster.slow_disk(1, "commit=200ms")?;
    cluster.slow_disk(2, "commit=200ms")?;
    let mut client = prepare(&cluster, &["SWAPDB", "0", "1"], 3, 450)?;
    cluster.slow_disk(3, "commit=20s")?;
    step!("SWAPDB returned {}", client.receive()?);
    let healthy = cluster.redis(2)?.call(&["GET", "k"])?;
    let stalled = cluster.redis(3)?.call(&["GET", "k"])?;
    step!("GET returned {healthy} and {stalled}");
    ensure!(healthy.error().is_none() && (stalled == healthy || stalled.error().is_some()));
    Ok(())
}

/// The holds of a command last 9 s or more unless somebody ends them.
#[test]
#[ignore = "long, timed"]
fn a_client_that_leaves_a_slow_swap_does_not_hold_up_the_others() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.await_all_up(&[1, 2, 3])?;
    check(&mut cluster.redis(1)?, "SET k zero; SELECT 1; SET k one", "OK")?;
    let cases = [300, 600, 900, 1200].into_iter().flat_map(|it| [(it, false), (it, true)]);
    for (after_ms, is_killed) in cases {
        (1..=3).try_for_each(|server| cluster.slow_disk(server, "commit=250ms"))?;
        let client = prepare(&cluster, &["SWAPDB", "0", "1"], 3, after_ms)?;
        if is_killed {
            cluster.call(1, &["CLIENT", "KILL", "TYPE", "normal"])?;
        }
        drop(client);
        (1..=3).try_for_each(|server| cluster.slow_disk(server, ""))?;
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(2) {
            let reply = cluster.call(2, &["GET", "k"])?;
            ensure!(reply.bytes().is_some(), "{after_ms} ms, killed: {is_killed}: {reply}");
            thread::sleep(Duration::from_millis(50));
        }
        let waited = began.elapsed();
        ensure!(waited < Duration::from_secs(6), "{after_ms} ms, killed: {is_killed}: {waited:?}");
    }
    Ok(())
}

/// The flush has listed its keys. If it ran after later writes, it would delete only some of them.
#[test]
#[ignore = "long"]
fn a_flush_keeps_its_hold_if_its_client_leaves_during_the_write() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.await_all_up(&[1, 2, 3])?;
    check(&mut cluster.redis(1)?, "SET old 1", "OK")?;
    (1..=3).try_for_each(|server| cluster.slow_disk(server, "commit=8s"))?;
    let mut client = cluster.redis(1)?;
    client.send(&command(&["FLUSHDB"]))?;
    thread::sleep(Duration::from_secs(2));
    drop(client);
    thread::sleep(Duration::from_secs(1));
    let mut other = cluster.redis(2)?;
    let get = thread::spawn(move || other.call(&["GET", "other"]));
    thread::sleep(Duration::from_secs(3));
    ensure!(!get.is_finished(), "GET has passed the hold: {:?}", get.join());
    Ok(())
}

#[test]
#[ignore = "long"]
fn flushall_empties_sixteen_databases_beside_a_slow_disk() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let client = &mut cluster.redis(1)?;
    for database in 0..16 {
        let lines = format!("SELECT {database}; SET k 1");
        eventually("the key is written", || check(client, &lines, "OK"))?;
    }
    cluster.slow_disk(3, "commit=1500ms")?;
    check(client, "FLUSHALL; KEYS *", "[]")
}

#[test]
#[ignore = "long"]
fn no_client_sees_a_flush_while_a_failed_server_could_read_the_old_keys() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let (client, reader) = (&mut cluster.redis(1)?, &mut cluster.redis(2)?);
    eventually("the keys are written", || fill(client, 400))?;
    cluster.cut(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    let version = || cluster.metric(2, "moim_cluster_record_version");
    let before = version()?;
    client.send(&command(&["FLUSHDB"]))?;
    wait_until("the key is gone", || Ok(reader.call(&["GET", "{0}0"])? == Reply::Nil))?;
    // The third record drops the old keys.
    let records = version()? - before;
    ensure!(records >= 3.0, "the reader saw the flush after {records} records");
    ensure!(client.receive()?.is_ok());
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_flush_fails_if_a_server_that_is_cut_off_could_answer_strong_reads() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let set = ["namespace", "set", "0", "r=ONE", "w=ALL", "sloppy=false", "--force"];
    cluster.moim(&set)?.successful()?;
    let client = &mut cluster.redis(1)?;
    eventually("the keys are written", || fill(client, 400))?;
    cluster.cut(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    check(client, "FLUSHDB", "UNAVAILABLE")
}
