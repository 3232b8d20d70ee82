//! Streams on three servers: consumer groups across a network split, and readers that wait.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, step, wait_until};

const ALL: [u16; 3] = [1, 2, 3];
/// Enough streams that every server is the first owner of some.
const STREAMS: usize = 12;

fn keys() -> Vec<String> {
    (0..STREAMS).map(|number| format!("events:{number}")).collect()
}

fn items(reply: &Reply) -> Result<&[Reply]> {
    let Reply::Array(items) = reply else { bail!("{reply} is not an array") };
    Ok(items)
}

/// The ids in a reply of `XREAD` or `XREADGROUP` for one stream.
fn ids(reply: &Reply) -> Result<Vec<String>> {
    let Reply::Array(streams) = reply else { return Ok(Vec::new()) };
    let id = |entry| items(entry)?[0].text().context("an entry has no id");
    items(&items(&streams[0])?[1])?.iter().map(id).collect()
}

fn add(client: &mut Connection, key: &str) -> Result<String> {
    client.expect(&["XADD", key, "*", "field", "value"])?.text().context("XADD returned no id")
}

fn consume(client: &mut Connection, key: &str, group: &str) -> Result<Vec<String>> {
    ids(&client.expect(&["XREADGROUP", "GROUP", group, "worker", "STREAMS", key, ">"])?)
}

#[test]
#[ignore = "long"]
fn after_a_split_the_ids_differ_and_groups_get_every_entry() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut client = cluster.redis_at(1, "ALL")?;
    for key in &keys() {
        client.expect(&["XGROUP", "CREATE", key, "old", "$", "MKSTREAM"])?;
        let id = add(&mut client, key)?;
        ensure!(id.ends_with("-0"), "the first owner generated {id}");
        // With a last id in the future, the clocks cannot make the ids of the two sides differ.
        client.expect(&["XADD", key, "99999999999999-0", "field", "value"])?;
        ensure!(consume(&mut client, key, "old")?.len() == 2, "{key} did not deliver two entries");
    }

    step!("server 1 is cut off");
    cluster.cut(1)?;
    cluster.await_connected(&[1], 1)?;
    cluster.await_connected(&[2, 3], 2)?;
    let (mut minority, mut majority) = (cluster.redis_at(1, "ONE")?, cluster.redis(2)?);
    let mut unread = Vec::new();
    for key in &keys() {
        let theirs = [add(&mut minority, key)?, add(&mut minority, key)?];
        majority.expect(&["XGROUP", "CREATE", key, "new", "$"])?;
        let ours = [add(&mut majority, key)?, add(&mut majority, key)?];
        ensure!(ours.iter().all(|id| !theirs.contains(id)), "{ours:?} and {theirs:?} overlap");
        for group in ["old", "new"] {
            ensure!(
                consume(&mut majority, key, group)? == ours,
                "{group} missed an entry of {key}"
            );
        }
        unread.push(theirs);
    }

    cluster.heal()?;
    cluster.await_all_up(&ALL)?;
    cluster.await_equal_replicas(&keys())?;
    let mut client = cluster.redis(3)?;
    for (key, theirs) in keys().iter().zip(unread) {
        ensure!(client.expect(&["XLEN", key])? == Reply::Integer(6), "{key} lost an entry");
        for group in ["old", "new"] {
            let got = consume(&mut client, key, group)?;
            ensure!(
                theirs.iter().all(|id| got.contains(id)),
                "{group} got {got:?}, not {theirs:?}"
            );
            ensure!(got.len() <= 4, "{group} got entries from before the split again: {got:?}");
            ensure!(consume(&mut client, key, group)?.is_empty(), "{group} went back twice");
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn waiting_readers_of_all_servers_get_new_entries_also_after_a_server_is_killed() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut readers = Vec::new();
    for key in keys() {
        cluster.call(1, &["XGROUP", "CREATE", &key, "g", "$", "MKSTREAM"])?;
        add(&mut cluster.redis(1)?, &key)?;
        for server in [1, 3] {
            let mut reader = cluster.redis(server)?;
            reader.send(&command(&["XREAD", "BLOCK", "0", "STREAMS", "unused", &key, "$", "$"]))?;
            readers.push((key.clone(), reader));
        }
    }
    for server in [1, 3] {
        wait_until("the readers are blocked", || {
            let info = cluster.call(server, &["INFO", "clients"])?.text().unwrap_or_default();
            Ok(info.contains(&format!("blocked_clients:{}\r", readers.len())))
        })?;
    }
    cluster.kill(&[2])?;
    cluster.await_connected(&[1, 3], 2)?;

    for pair in readers.chunks_mut(2) {
        let key = pair[0].0.clone();
        let (mut producer, mut added) = (cluster.redis(3)?, BTreeSet::new());
        consume(&mut producer, &key, "g")?;
        let mut consumers = [cluster.redis(1)?, cluster.redis(3)?];
        for consumer in &mut consumers {
            let read =
                ["XREADGROUP", "GROUP", "g", "c", "COUNT", "1", "BLOCK", "0", "STREAMS", &key, ">"];
            consumer.send(&command(&read))?;
        }
        let first = add(&mut producer, &key)?;
        for (_, reader) in pair {
            ensure!(ids(&reader.receive()?)? == [&*first], "a reader of {key} got other entries");
        }
        added.extend([first, add(&mut producer, &key)?]);
        for consumer in &mut consumers {
            let got = ids(&consumer.receive()?)?;
            ensure!(got.len() == 1 && added.remove(&got[0]), "a consumer of {key} got {got:?}");
        }
    }
    Ok(())
}
