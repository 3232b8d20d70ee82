//! Commands, scripts and transactions on keys of several slots, on database 0 with the default settings.

use std::thread;

use anyhow::{Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, step, wait_until};

fn items(client: &mut Connection, list: &str) -> Result<Vec<usize>> {
    let Reply::Array(items) = client.expect(&["LRANGE", list, "0", "-1"])? else {
        bail!("LRANGE returned no array")
    };
    items.iter().map(|item| Ok(item.text().unwrap_or_default().parse()?)).collect()
}

fn ensure_each_once(mut items: Vec<usize>, count: usize) -> Result<()> {
    items.sort_unstable();
    ensure!(items.iter().copied().eq(0..count), "expected {count} distinct items, found {items:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_killed_server_leaves_each_job_in_exactly_one_list() -> Result<()> {
    const JOBS: usize = 2_000;
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    for (server, words) in [
        (1, "BRPOPLPUSH wait active 1"),
        (2, "BLMOVE wait active RIGHT LEFT 1"),
        (3, "RPOPLPUSH wait active"),
    ] {
        step!("server {server} is killed during {words}");
        let mut observer = cluster.redis(server % 3 + 1)?;
        let fill = "redis.call('del', 'wait', 'active') for i = 1, ARGV[1] do redis.call('rpush', 'wait', i - 1) end";
        observer.expect(&["EVAL", fill, "0", &JOBS.to_string()])?;
        let addresses = cluster.addresses(server);
        let mut workers = Vec::new();
        for address in [addresses.redis, addresses.cluster].repeat(10) {
            let (mut client, words) =
                (Connection::open(address)?, words.split(' ').collect::<Vec<_>>());
            workers.push(thread::spawn(move || while client.call(&words).is_ok() {}));
        }
        wait_until("jobs are moving", || Ok(items(&mut observer, "active")?.len() >= 40))?;
        cluster.kill(&[server])?;
        ensure!(workers.into_iter().all(|worker| worker.join().is_ok()));
        cluster.restart(&[server])?;
        cluster.await_all_up(&[1, 2, 3])?;
        ensure_each_once(
            [items(&mut observer, "wait")?, items(&mut observer, "active")?].concat(),
            JOBS,
        )?;
    }
    Ok(())
}

#[test]
fn renaming_a_busy_list_keeps_each_item_once() -> Result<()> {
    const PUSHES: usize = 40;
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut pushers = Vec::new();
    for (server, first) in (1..=3).zip((0..).step_by(PUSHES)) {
        let mut client = cluster.redis(server)?;
        let push =
            move |item: usize| client.expect(&["RPUSH", "inbox", &item.to_string()]).map(drop);
        pushers.push(thread::spawn(move || (first..first + PUSHES).try_for_each(push)));
    }
    let (mut client, mut taken, mut is_last) = (cluster.redis(1)?, Vec::new(), false);
    while !is_last {
        is_last = pushers.iter().all(thread::JoinHandle::is_finished);
        match client.call(&["RENAME", "inbox", "batch"])?.error() {
            None => taken.extend(items(&mut client, "batch")?),
            Some(error) => ensure!(error == "ERR no such key", "{error}"),
        }
    }
    pushers
        .into_iter()
        .try_for_each(|pusher| pusher.join().expect("a pusher returns its errors"))?;
    ensure_each_once(taken, 3 * PUSHES)
}

#[test]
#[ignore = "long"]
fn a_script_discovers_thousands_of_keys() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let fill = "for i = 1, 2000 do redis.call('set', 'item:' .. i, i) redis.call('sadd', KEYS[1], 'item:' .. i) end";
    cluster.call(1, &["EVAL", fill, "1", "index"])?;
    // This script fails if it sees a key as missing.
    let drain = "local sum = 0 for _, key in ipairs(redis.call('smembers', KEYS[1])) do \
                 sum = sum + redis.call('get', key) redis.call('del', key) end return sum";
    let sum = cluster.call(2, &["EVAL", drain, "1", "index"])?;
    ensure!(sum == Reply::Integer(2_001_000), "{sum}");
    let left = cluster.call(3, &["KEYS", "*"])?;
    ensure!(left.to_string() == "[\"index\"]", "{left}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn later_calls_do_not_overtake_the_first_script_that_leaves_its_slot() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let mut client = cluster.redis(1)?;
    let push = "return redis.call('rpush', ARGV[1], ARGV[2])";
    client.expect(&["SCRIPT", "LOAD", push])?;
    let calls = [("other", "0"), ("log", "1"), ("third", "2"), ("log", "3")];
    client
        .send(&calls.map(|(key, item)| command(&["EVAL", push, "1", key, "log", item])).concat())?;
    for _ in calls {
        client.receive()?;
    }
    let log = items(&mut client, "log")?;
    ensure!(log == [0, 1, 2, 3], "{log:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn mset_is_atomic_on_the_cluster_port_of_a_consistent_namespace() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.flag("--namespace", "0:mode=consistent");
    })?;
    let mut writer = Connection::open(cluster.addresses(1).cluster)?;
    let mut reader = Connection::open(cluster.addresses(1).cluster)?;
    for value in ["1", "2", "3", "4", "5"] {
        writer.send(&command(&["MSET", "a", value, "b", value]))?;
        let values = reader.expect(&["MGET", "a", "b"])?;
        ensure!(matches!(&values, Reply::Array(both) if both[0] == both[1]), "{values}");
        ensure!(writer.receive()?.is_ok());
    }
    wait_until("each MSET is counted as a wide step", || {
        Ok(cluster.metric(1, "moim_wide_steps_total")? >= 5.0)
    })
}

/// Sends a transaction, and returns the replies of its commands. It is sent again if a busy server has rejected it.
fn transact(client: &mut Connection, commands: &[Vec<&str>]) -> Result<Vec<Reply>> {
    let mut reply = Reply::Nil;
    wait_until("the server accepts the transaction", || {
        client.expect(&["MULTI"])?;
        for batch in commands.chunks(500) {
            client.send(&batch.iter().flat_map(|words| command(words)).collect::<Vec<_>>())?;
            batch.iter().try_for_each(|_| client.receive().map(drop))?;
        }
        reply = client.call(&["EXEC"])?;
        Ok(!reply.error().is_some_and(|it| it.contains("OVERLOADED")))
    })?;
    match reply {
        Reply::Array(replies) => Ok(replies),
        other => bail!("EXEC returned {other}"),
    }
}

/// Fails if a transaction sees different counts in these hashes, or if a plain read sees a lower count than the one before.
fn ensure_counts_move_together(client: &mut Connection, hashes: &[&str]) -> Result<()> {
    let reads: Vec<_> = hashes.iter().map(|&hash| vec!["HGET", hash, "spam"]).collect();
    let mut counts = Vec::new();
    for read in reads.iter().chain(reads.iter().rev()) {
        counts.push(client.expect(read)?.text().map_or(Ok(0), |it| it.parse::<i64>())?);
    }
    ensure!(counts.is_sorted(), "reads of {hashes:?} and back saw the counts {counts:?}");
    let together = transact(client, &reads)?;
    let are_equal = together.iter().all(|it| it.error().is_none() && *it == together[0]);
    ensure!(are_equal, "a transaction on {hashes:?} saw {}", Reply::Array(together));
    Ok(())
}

/// A spam filter learns a mail with one transaction, which increments a hash for each token.
#[test]
#[ignore = "long"]
fn a_transaction_on_thousands_of_hashes_is_atomic() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (mut learner, mut reader) = (cluster.redis(1)?, cluster.redis(2)?);
    for tokens in [1_180, 3_980] {
        step!("a mail has {tokens} tokens");
        let hashes: Vec<String> = (0..tokens).map(|it| format!("mail{tokens}:token{it}")).collect();
        let increments: Vec<_> = hashes.iter().map(|it| vec!["HINCRBY", it, "spam", "1"]).collect();
        let sample = [0, tokens / 2, tokens - 1].map(|at| &*hashes[at]);
        thread::scope(|scope| {
            let learning = scope.spawn(|| {
                (1..=3).try_for_each(|count| {
                    let replies = transact(&mut learner, &increments)?;
                    let wrong = replies.iter().find(|it| **it != Reply::Integer(count));
                    ensure!(replies.len() == tokens && wrong.is_none(), "EXEC returned {wrong:?}");
                    Ok(())
                })
            });
            while !learning.is_finished() {
                ensure_counts_move_together(&mut reader, &sample)?;
            }
            learning.join().expect("the learner returns its errors")
        })?;
        let reads: Vec<_> = hashes.iter().map(|it| vec!["HGET", it, "spam"]).collect();
        let counts = transact(&mut reader, &reads)?;
        ensure!(counts == vec![Reply::from("3"); tokens], "some hashes lack an increment");
    }
    Ok(())
}
