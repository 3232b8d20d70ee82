//! Both sides of a network split write to keys of all types, and nothing is lost when they meet again.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, step};

const ALL: [u16; 3] = [1, 2, 3];
/// Each group is one key of every type. The groups spread over the ring, so every server serialises some of them.
const GROUPS: usize = 6;
const COLLECTIONS: [&str; 5] = ["hash", "set", "zset", "list", "stream"];
/// `preset` is set before the split, `created` is missing, and `window` gets a deadline with each increment.
const COUNTERS: [&str; 3] = ["preset", "created", "window"];
const PRESET: usize = 1_000;

/// The time between two rounds of a side. It keeps the collections small on a fast machine.
const PAUSE: Duration = Duration::from_millis(200);

/// The acknowledged writes of one client, which are the same for every group of keys.
#[derive(Default)]
struct Writes {
    /// The elements that it has added and not removed, each with its entry's id in the stream of each group.
    elements: BTreeMap<String, Vec<String>>,
    /// The number of elements that it has added. It has incremented every counter once for each.
    added: usize,
}

impl Writes {
    fn add(&mut self, client: &mut Connection, name: String) -> Result<()> {
        let mut ids = Vec::new();
        for group in 0..GROUPS {
            let [hash, set, zset, list, stream] = COLLECTIONS.map(|it| key(it, group));
            let [preset, created, window] = COUNTERS.map(|it| key(it, group));
            for command in [
                &["HSET", &hash, &name, "value"][..],
                &["HINCRBY", &hash, "count", "1"],
                &["SADD", &set, &name],
                &["ZADD", &zset, "1", &name],
                &["ZINCRBY", &zset, "1", "count"],
                &["RPUSH", &list, &name],
                &["INCRBYFLOAT", &preset, "1"],
                &["DECRBY", &created, "-1"],
                &["INCR", &window],
                &["EXPIRE", &window, "3600"],
            ] {
                client.expect(command)?;
            }
            ids.extend(client.expect(&["XADD", &stream, "*", "name", &name])?.text());
        }
        self.elements.insert(name, ids);
        self.added += 1;
        Ok(())
    }

    fn remove(&mut self, client: &mut Connection, name: &str) -> Result<()> {
        let ids = self.elements.remove(name).context("the element was not added")?;
        for (group, id) in ids.iter().enumerate() {
            let [hash, set, zset, list, stream] = COLLECTIONS.map(|it| key(it, group));
            for command in [
                &["HDEL", &hash, name][..],
                &["SREM", &set, name],
                &["ZREM", &zset, name],
                &["LREM", &list, "0", name],
                &["XDEL", &stream, id],
            ] {
                let reply = client.expect(command)?;
                ensure!(reply == Reply::Integer(1), "{command:?} returned {reply:?}");
            }
        }
        Ok(())
    }

    /// Writes for the duration of the split. Returns the entries that this side has read for each stream's group.
    fn work(
        &mut self,
        mut client: Connection,
        side: &str,
        duration: Duration,
    ) -> Result<Vec<BTreeSet<String>>> {
        let (start, mut delivered) = (Instant::now(), vec![BTreeSet::new(); GROUPS]);
        self.remove(&mut client, &format!("{side}-old"))?;
        for round in 0.. {
            self.add(&mut client, format!("{side}-{round}"))?;
            if round % 3 == 2 {
                self.remove(&mut client, &format!("{side}-{}", round - 1))?;
                for (group, delivered) in delivered.iter_mut().enumerate() {
                    delivered.extend(read_group(&mut client, group)?);
                }
                if start.elapsed() >= duration {
                    break;
                }
            }
            thread::sleep(PAUSE);
        }
        Ok(delivered)
    }
}

fn key(name: &str, group: usize) -> String {
    format!("{name}-{group}")
}

/// Returns the names of the elements in a reply of any shape.
fn names(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.into_iter().flat_map(names).collect(),
        other => other.text().into_iter().filter(|text| text.starts_with("side")).collect(),
    }
}

fn read_group(client: &mut Connection, group: usize) -> Result<Vec<String>> {
    let stream = key("stream", group);
    Ok(names(client.expect(&["XREADGROUP", "GROUP", "g", "c", "STREAMS", &stream, ">"])?))
}

fn verify(client: &mut Connection, group: usize, elements: &[String], added: usize) -> Result<()> {
    let [hash, set, zset, list, stream] = COLLECTIONS.map(|it| key(it, group));
    for command in [
        &["HKEYS", &hash][..],
        &["SMEMBERS", &set],
        &["ZRANGE", &zset, "0", "-1"],
        &["LRANGE", &list, "0", "-1"],
        &["XRANGE", &stream, "-", "+"],
    ] {
        let mut found = names(client.expect(command)?);
        found.sort_unstable();
        ensure!(found == elements, "{command:?} returned {found:?}, not {elements:?}");
    }
    let [preset, created, window] = COUNTERS.map(|it| key(it, group));
    for (command, sum) in [
        (&["HGET", &hash, "count"][..], added),
        (&["ZSCORE", &zset, "count"], added),
        (&["GET", &preset], PRESET + added),
        (&["GET", &created], added),
        (&["GET", &window], added),
    ] {
        let found = client.expect(command)?.text();
        ensure!(found == Some(sum.to_string()), "{command:?} returned {found:?}, not {sum}");
    }
    let ttl = client.expect(&["TTL", &window])?;
    ensure!(matches!(ttl, Reply::Integer(1..=3_600)), "the TTL of {window} is {ttl:?}");
    Ok(())
}

/// Cuts server 1 off from the others.
fn split(cluster: &Cluster) -> Result<()> {
    cluster.cut(1)?;
    cluster.await_connected(&[1], 1)?;
    cluster.await_connected(&[2, 3], 2)
}

fn write_on_both_sides(duration: Duration) -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (mut client, mut sides) =
        (cluster.redis_at(1, "ALL")?, [Writes::default(), Writes::default()]);
    sides[0].add(&mut client, "side0-old".to_owned())?;
    sides[1].add(&mut client, "side1-old".to_owned())?;
    for group in 0..GROUPS {
        let [preset, created, window] = COUNTERS.map(|it| key(it, group));
        client.expect(&["SET", &preset, &PRESET.to_string()])?;
        client.expect(&["DEL", &created, &window])?;
        client.expect(&["HSET", &key("hash", group), "count", "0"])?;
        client.expect(&["ZADD", &key("zset", group), "0", "count"])?;
        client.expect(&["XGROUP", "CREATE", &key("stream", group), "g", "0"])?;
    }
    for side in &mut sides {
        side.added = 0;
    }

    split(&cluster)?;
    let [minority, majority] = &mut sides;
    let (alone, other) = (cluster.redis_at(1, "ONE")?, cluster.redis(2)?);
    let delivered = thread::scope(|scope| {
        let minority = scope.spawn(|| minority.work(alone, "side0", duration));
        let majority = majority.work(other, "side1", duration);
        anyhow::Ok([minority.join().expect("the client does not panic")?, majority?])
    })?;
    step!("the sides have written {} and {} rounds", sides[0].added, sides[1].added);

    cluster.heal()?;
    cluster.await_all_up(&ALL)?;
    let types = COLLECTIONS.iter().chain(&COUNTERS);
    let keys: Vec<_> = types.flat_map(|it| (0..GROUPS).map(|group| key(it, group))).collect();
    cluster.await_equal_replicas(&keys)?;
    let elements: Vec<_> = sides.iter().flat_map(|side| side.elements.keys().cloned()).collect();
    for server in ALL {
        let mut client = cluster.redis_at(server, "ONE")?;
        for group in 0..GROUPS {
            verify(&mut client, group, &elements, sides[0].added + sides[1].added)?;
        }
    }
    let mut client = cluster.redis(3)?;
    for group in 0..GROUPS {
        let mut read: BTreeSet<_> = read_group(&mut client, group)?.into_iter().collect();
        read.extend(delivered.iter().flat_map(|side| side[group].clone()));
        let skipped: Vec<_> = elements.iter().filter(|name| !read.contains(*name)).collect();
        ensure!(skipped.is_empty(), "the group of stream {group} skipped {skipped:?}");
    }
    cluster.ensure_repair_converges(3)
}

#[test]
#[ignore = "long"]
fn writes_of_all_types_on_both_sides_of_a_short_split_lose_nothing() -> Result<()> {
    write_on_both_sides(Duration::from_secs(3))
}

#[test]
#[ignore = "release, alone"]
fn a_minute_of_writes_on_both_sides_of_a_split_loses_nothing() -> Result<()> {
    write_on_both_sides(Duration::from_mins(1))
}

#[test]
#[ignore = "long"]
fn a_merged_counter_is_a_string_for_every_client() -> Result<()> {
    const PATH: &str = "/v1/kv/0/n";
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.redis_at(1, "ALL")?.expect(&["SET", "n", "10", "EX", "3600"])?;
    let set = cluster.get(2, PATH)?;

    split(&cluster)?;
    cluster.redis_at(1, "ONE")?.expect(&["INCR", "n"])?;
    let mut watcher = cluster.redis(2)?;
    watcher.expect(&["INCRBY", "n", "5"])?;
    watcher.expect(&["WATCH", "n"])?;
    let before = cluster.get(2, PATH)?;
    cluster.heal()?;
    cluster.await_all_up(&ALL)?;
    cluster.await_equal_replicas(&["n"])?;

    watcher.expect(&["MULTI"])?;
    watcher.expect(&["SET", "n", "15"])?;
    let executed = watcher.expect(&["EXEC"])?;
    ensure!(!matches!(executed, Reply::Array(_)), "WATCH has missed the merge");
    let after = cluster.get(2, PATH)?;
    ensure!(after.text() == "16" && after.header("x-moim-type") == Some("string"));
    ensure!(after.header("etag") != before.header("etag"));
    for header in ["x-moim-created", "x-moim-expires"] {
        ensure!(after.header(header).is_some() && after.header(header) == set.header(header));
    }
    ensure!(cluster.moim(&["get", "n"])?.successful()?.output().starts_with("16"));

    let mut client = cluster.redis(3)?;
    client.expect(&["RPUSH", "list", "n"])?;
    for (command, expected) in [
        (&["TYPE", "n"][..], "string"),
        (&["MGET", "n", "list"], "16"),
        (&["OBJECT", "ENCODING", "n"], "int"),
        (&["SORT", "list", "BY", "nosort", "GET", "*"], "16"),
        (&["EVAL", "return redis.call('get', KEYS[1])", "1", "n"], "16"),
        (&["GETEX", "n", "PERSIST"], "16"),
        (&["SET", "n", "7", "XX", "GET"], "16"),
        (&["INCRBYFLOAT", "n", "0.5"], "7.5"),
        (&["RENAME", "n", "m"], "OK"),
        (&["GETDEL", "m"], "7.5"),
    ] {
        let found = match client.expect(command)? {
            Reply::Array(items) => items.first().and_then(Reply::text),
            Reply::Status(status) => Some(status),
            other => other.text(),
        };
        ensure!(found.as_deref() == Some(expected), "{command:?} returned {found:?}");
    }
    Ok(())
}
