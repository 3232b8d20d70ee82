//! The requests that need much memory, each with its right result. All go to server 1.

use std::io::{BufRead as _, BufReader, Write as _};

use anyhow::{Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Reply, resp, wait_until};

const KEYS: usize = 600;
const VALUE_BYTES: usize = 500_000;

type Request = (&'static str, fn(&Cluster) -> Result<()>);

pub(super) const LARGE_READS: [Request; 8] = [
    ("an oversized MGET", |cluster| refuse_mget(cluster, KEYS)),
    ("an oversized MGET of many slots", |cluster| refuse_mget(cluster, 3_000)),
    ("an oversized Memcached get", refuse_memcached_get),
    ("an oversized script", refuse_script),
    ("an oversized transaction", read_large_transaction),
    ("a pipeline of large GETs", read_pipeline),
    ("large MGETs on many connections", read_on_many_connections),
    ("EXISTS of large values", count_values),
];

pub(super) const LARGE_WRITES: [Request; 6] = [
    ("a transaction of 15 MB", write_large_transaction),
    ("a transaction of 60,000 keys", |cluster| write_transaction(cluster, 60_000, "v")),
    ("a script with too many keys", refuse_writing_script),
    ("large SETs on many connections", |cluster| write_on_many_connections(cluster, "SET")),
    ("large updates on many connections", |cluster| write_on_many_connections(cluster, "GETSET")),
    ("large HTTP values on many connections", use_http),
];

fn value() -> String {
    "v".repeat(VALUE_BYTES)
}

fn with_keys(name: &str, keys: std::ops::Range<usize>) -> Vec<String> {
    [name.to_owned()].into_iter().chain(keys.map(|key| key.to_string())).collect()
}

fn in_parallel(clients: usize, run: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
    let run = &run;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..clients).map(|at| scope.spawn(move || run(at))).collect();
        threads.into_iter().try_for_each(|it| it.join().expect("a client does not panic"))
    })
}

fn ensure_error(reply: &Reply, part: &str) -> Result<()> {
    ensure!(reply.error().is_some_and(|it| it.contains(part)), "{:?}", reply.error());
    Ok(())
}

pub(super) fn fill(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.redis_at(1, "ALL")?;
    (0..KEYS).try_for_each(|key| client.expect(&["SET", &key.to_string(), &value()]).map(drop))
}

/// Sends commands of several types. Their values grow from 300 bytes to 77 KB with the rounds, and then start again.
pub(super) fn send_ordinary(cluster: &Cluster, round: usize) -> Result<()> {
    let mut client = cluster.redis(1)?;
    let value = "o".repeat(300 << (round / 4 % 9));
    for at in 0..40 {
        let key = format!("ordinary:{}", round * 40 + at);
        client.expect(&["SET", &key, &value, "EX", "600"])?;
        client.expect(&["HSET", &format!("hash:{at}"), &key, &value])?;
        client.expect(&["RPUSH", "queue", &value, &value])?;
        client.expect(&["LPOP", "queue"])?;
        ensure!(client.expect(&["GET", &key])?.bytes() == Some(value.as_bytes()));
    }
    Ok(())
}

fn refuse_mget(cluster: &Cluster, keys: usize) -> Result<()> {
    ensure_error(&cluster.redis(1)?.call(&with_keys("MGET", 0..keys))?, "output limit")
}

fn refuse_memcached_get(cluster: &Cluster) -> Result<()> {
    let mut stream = resp::connect(cluster.addresses(1).memcached())?;
    write!(stream, "{}\r\n", with_keys("get", 0..KEYS).join(" "))?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    ensure!(line.starts_with("SERVER_ERROR") && line.contains("output limit"), "{line}");
    Ok(())
}

fn refuse_script(cluster: &Cluster) -> Result<()> {
    let script = format!("for key = 0, {KEYS} do redis.call('GET', key) end");
    ensure_error(&cluster.redis(1)?.call(&["EVAL", &script, "0"])?, "TOOLARGE")
}

fn refuse_writing_script(cluster: &Cluster) -> Result<()> {
    let script = "for key = 1, 70000 do redis.call('SET', 'script:' .. key, 'x') end";
    ensure_error(&cluster.redis(1)?.call(&["EVAL", script, "0"])?, "65536 keys")
}

fn gets(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|key| command(&["GET", &key.to_string()])).collect()
}

/// Runs a transaction, and repeats it while the server sheds it.
fn exec(cluster: &Cluster, commands: &[Vec<u8>]) -> Result<Reply> {
    let mut client = cluster.redis(1)?;
    let mut reply = Reply::Nil;
    wait_until("the server accepts the transaction", || {
        client.expect(&["MULTI"])?;
        client.send(&commands.concat())?;
        for _ in commands {
            let queued = client.receive()?;
            ensure!(queued.error().is_none(), "{queued}");
        }
        reply = client.call(&["EXEC"])?;
        Ok(reply.error_code() != Some("OVERLOADED"))
    })?;
    Ok(reply)
}

fn read_large_transaction(cluster: &Cluster) -> Result<()> {
    let mut commands = gets(2);
    commands.insert(1, command(&["GET", "absent"]));
    let expected = vec![value().as_str().into(), Reply::Nil, value().as_str().into()];
    let is_right = exec(cluster, &commands)? == Reply::Array(expected);
    ensure!(is_right, "a transaction within the limit has a wrong reply");
    ensure_error(&exec(cluster, &gets(KEYS))?, "Read fewer keys at once")
}

fn read_pipeline(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.redis(1)?;
    client.send(&gets(KEYS).concat())?;
    for _ in 0..KEYS {
        let reply = client.receive()?;
        ensure!(reply.bytes() == Some(value().as_bytes()), "{:?}", reply.error());
    }
    Ok(())
}

fn read_on_many_connections(cluster: &Cluster) -> Result<()> {
    in_parallel(KEYS / 30, |at| {
        let reply = cluster.redis(1)?.call(&with_keys("MGET", at * 30..at * 30 + 30))?;
        ensure!(reply == Reply::Array(vec![value().as_str().into(); 30]), "{:?}", reply.error());
        Ok(())
    })
}

fn count_values(cluster: &Cluster) -> Result<()> {
    let reply = cluster.redis(1)?.call(&with_keys("EXISTS", 0..KEYS))?;
    ensure!(reply == Reply::Integer(KEYS.try_into()?), "{reply}");
    Ok(())
}

fn write_transaction(cluster: &Cluster, keys: usize, value: &str) -> Result<()> {
    let sets: Vec<_> =
        (0..keys).map(|key| command(&["SET", &format!("set:{key}"), value])).collect();
    let reply = exec(cluster, &sets)?;
    ensure!(
        matches!(&reply, Reply::Array(all) if all.iter().all(Reply::is_ok)),
        "{:.300}",
        reply.to_string()
    );
    Ok(())
}

pub(super) fn write_large_transaction(cluster: &Cluster) -> Result<()> {
    write_transaction(cluster, 30, &value())
}

fn write_on_many_connections(cluster: &Cluster, name: &str) -> Result<()> {
    let value = value().repeat(10);
    in_parallel(20, |at| {
        cluster.redis(1)?.expect(&[name, &format!("large:{at}"), &value]).map(drop)
    })
}

fn use_http(cluster: &Cluster) -> Result<()> {
    let value = value().repeat(30);
    in_parallel(12, |at| {
        let path = format!("/v1/kv/0/http:{at}");
        wait_until("the value is stored", || Ok(cluster.put(1, &path, &value)?.status == 204))?;
        wait_until("the value is read", || Ok(cluster.get(1, &path)?.body == value.as_bytes()))
    })
}
