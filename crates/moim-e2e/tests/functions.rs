//! Function libraries belong to the cluster: every node runs them, also after restarts and concurrent changes.

use std::thread;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, step};

const COUNTERS: &str = "#!lua name=counters
local calls = 0
redis.register_function('add', function(keys, args) return redis.call('incrby', keys[1], args[1]) end)
redis.register_function('calls', function() calls = calls + 1 return calls end)
redis.register_function{
  function_name = 'peek', flags = {'no-writes'}, description = 'reads a counter',
  callback = function(keys) return redis.call('get', keys[1]) end,
}
redis.register_function{
  function_name = 'cheat', flags = {'no-writes'},
  callback = function(keys) return redis.call('del', keys[1]) end,
}";

fn library(name: &str) -> String {
    format!("#!lua name={name}\nredis.register_function('{name}', function() return '{name}' end)")
}

fn ensure_error(connection: &mut Connection, words: &[&str], part: &str) -> Result<()> {
    let reply = connection.call(words)?;
    ensure!(reply.error().is_some_and(|it| it.contains(part)), "{words:?} returned {reply}");
    Ok(())
}

#[test]
fn every_node_runs_the_functions_that_any_node_has_loaded() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.await_all_up(&[1, 2, 3])?;
    cluster.call(1, &["FUNCTION", "LOAD", COUNTERS])?;
    for (server, sum) in [(2, 5), (3, 10), (1, 15)] {
        ensure!(cluster.call(server, &["FCALL", "ADD", "1", "k", "5"])? == Reply::Integer(sum));
        ensure!(cluster.call(server, &["FCALL", "calls", "0"])? == Reply::Integer(1));
    }

    step!("wrong calls change nothing");
    let mut client = cluster.redis(2)?;
    ensure_error(&mut client, &["FCALL", "missing", "0"], "Function not found")?;
    ensure_error(&mut client, &["FCALL_RO", "add", "1", "k", "1"], "with write flag")?;
    ensure_error(&mut client, &["FCALL", "cheat", "1", "k"], "read-only scripts")?;
    ensure_error(&mut client, &["FCALL", "add", "2", "k"], "greater than number of args")?;
    ensure_error(&mut client, &["EVAL", COUNTERS, "1", "k", "1", "add"], "shebang option")?;
    ensure_error(&mut client, &["FUNCTION", "LOAD", COUNTERS], "already exists")?;
    ensure_error(&mut client, &["FUNCTION", "LOAD", &library("add")], "Function add already")?;
    ensure!(client.expect(&["FCALL_RO", "peek", "1", "k"])?.text().as_deref() == Some("15"));

    step!("a function is part of its transaction's step");
    for words in [&["MULTI"][..], &["SET", "k", "1"], &["FCALL", "add", "1", "k", "2"]] {
        client.expect(words)?;
    }
    let replies = client.expect(&["EXEC"])?;
    ensure!(matches!(&replies, Reply::Array(all) if all[1] == Reply::Integer(3)), "{replies}");

    step!("concurrent loads on all nodes take effect, and survive a restart");
    let names = ["a", "b", "c"];
    let load = |server, name| cluster.call(server, &["FUNCTION", "LOAD", &library(name)]);
    thread::scope(|scope| {
        let loads = (1..).zip(names).map(|(server, name)| scope.spawn(move || load(server, name)));
        let loads: Vec<_> = loads.collect();
        loads.into_iter().try_for_each(|load| load.join().expect("no load panics").map(drop))
    })?;
    cluster.kill(&[1, 2, 3])?;
    cluster.restart(&[1, 2, 3])?;
    cluster.await_all_up(&[1, 2, 3])?;
    for name in names {
        ensure!(cluster.call(3, &["FCALL", name, "0"])?.text().as_deref() == Some(name));
    }

    step!("a dump restores the libraries");
    let mut client = cluster.redis(2)?;
    let (dump, list) =
        (client.expect(&["FUNCTION", "DUMP"])?, client.expect(&["FUNCTION", "LIST"])?);
    let payload = dump.bytes().unwrap_or_default();
    ensure!(cluster.get(1, "/v1/functions")?.body == payload);
    cluster.call(3, &["FUNCTION", "FLUSH"])?;
    ensure_error(&mut client, &["FCALL", "a", "0"], "Function not found")?;
    ensure!(client.call(&[&b"FUNCTION"[..], b"RESTORE", payload])?.is_ok());
    ensure!(cluster.call(1, &["FUNCTION", "LIST"])? == list);

    step!("a cluster client may send each change to every node");
    for words in [["FUNCTION", "LOAD", &library("d")], ["FUNCTION", "DELETE", "d"]] {
        for server in [1, 2, 3] {
            Connection::open(cluster.addresses(server).cluster)?.expect(&words)?;
        }
    }
    ensure_error(&mut client, &["FUNCTION", "DELETE", "d"], "Library not found")
}

const LIMITER: &str = "#!lua name=limiter
redis.register_function('admit', function(keys)
  if redis.call('zcard', keys[1]) >= 100 then return 0 end
  local time = redis.call('time')
  local micros = time[1] * 1e6 + time[2]
  redis.call('zadd', keys[1], micros, micros)
  return 1
end)";

#[test]
#[ignore = "long"]
fn concurrent_calls_see_different_times_and_pipelined_calls_share_steps() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut clients = (0..16).map(|it| cluster.redis(1 + it % 3)).collect::<Result<Vec<_>>>()?;
    clients[0].expect(&["FUNCTION", "LOAD", LIMITER])?;
    let call = |key: &str| moim_e2e::redis::command(&["FCALL", "admit", "1", key]);
    let mut admitted = 0;
    for _ in 0..25 {
        clients.iter_mut().try_for_each(|client| client.send(&call("limit")))?;
        for client in &mut clients {
            admitted += usize::from(client.receive()? == Reply::Integer(1));
        }
    }
    ensure!(admitted == 100, "{admitted} requests have passed");

    let before = cluster.metric(1, "moim_routes_total")?;
    clients[0].send(&(0..300).flat_map(|it| call(&format!("k{it}"))).collect::<Vec<_>>())?;
    for _ in 0..300 {
        ensure!(clients[0].receive()? == Reply::Integer(1));
    }
    let requests = cluster.metric(1, "moim_routes_total")? - before;
    ensure!(requests < 200.0, "300 calls took {requests} requests");
    Ok(())
}
