//! Hashes, sets, sorted sets and lists merge after a network split, and survive restarts, lost disks and ring changes.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, eventually};

const ALL: [u16; 3] = [1, 2, 3];
/// Each group is one key of every type. The groups spread over the ring, so every server serialises some of them.
const GROUPS: usize = 12;
const TYPES: [&str; 4] = ["hash", "set", "zset", "list"];

/// The contents that the test expects in every group of keys.
#[derive(Default)]
struct Expected {
    elements: BTreeSet<String>,
    /// The sum of the increments of the field and the member `count`.
    count: u64,
}

fn keys_of(group: usize) -> [String; 4] {
    TYPES.map(|name| format!("{name}-{group}"))
}

fn all_keys() -> Vec<String> {
    (0..GROUPS).flat_map(keys_of).collect()
}

impl Expected {
    /// Adds `count` elements to every key, and increments the counters once for each.
    fn add(&mut self, client: &mut Connection, prefix: &str, count: u64) -> Result<()> {
        for name in (0..count).map(|number| format!("{prefix}{number}")) {
            for [hash, set, zset, list] in (0..GROUPS).map(keys_of) {
                client.expect(&["HSET", &hash, &name, "value"])?;
                client.expect(&["HINCRBY", &hash, "count", "1"])?;
                client.expect(&["SADD", &set, &name])?;
                client.expect(&["ZADD", &zset, "1", &name])?;
                client.expect(&["ZINCRBY", &zset, "1", "count"])?;
                client.expect(&["RPUSH", &list, &name])?;
            }
            self.elements.insert(name);
            self.count += 1;
        }
        Ok(())
    }

    fn remove(&mut self, client: &mut Connection, name: &str) -> Result<()> {
        for [hash, set, zset, list] in (0..GROUPS).map(keys_of) {
            for command in [
                &["HDEL", &hash, name][..],
                &["SREM", &set, name],
                &["ZREM", &zset, name],
                &["LREM", &list, "0", name],
            ] {
                let reply = client.expect(command)?;
                ensure!(reply == Reply::Integer(1), "{command:?} returned {reply:?}");
            }
        }
        self.elements.remove(name);
        Ok(())
    }

    fn verify(&self, client: &mut Connection) -> Result<()> {
        let expected: Vec<&str> = self.elements.iter().map(String::as_str).collect();
        for [hash, set, zset, list] in (0..GROUPS).map(keys_of) {
            for command in [
                &["HKEYS", &hash][..],
                &["SMEMBERS", &set],
                &["ZRANGE", &zset, "0", "-1"],
                &["LRANGE", &list, "0", "-1"],
            ] {
                let mut names = texts(client.expect(command)?)?;
                names.retain(|name| name != "count");
                names.sort_unstable();
                ensure!(names == expected, "{command:?} returned {names:?}, not {expected:?}");
            }
            for command in [["HGET", &hash, "count"], ["ZSCORE", &zset, "count"]] {
                let count = client.expect(&command)?.text();
                ensure!(
                    count == Some(self.count.to_string()),
                    "{command:?} returned {count:?}, not {}",
                    self.count
                );
            }
        }
        Ok(())
    }

    /// Checks that all owners are equal, and that each of `servers` returns the elements from a single copy.
    fn verify_copies(&self, cluster: &Cluster, servers: &[u16]) -> Result<()> {
        cluster.await_equal_replicas(&all_keys())?;
        servers.iter().try_for_each(|&server| self.verify(&mut cluster.redis_at(server, "ONE")?))
    }
}

fn texts(reply: Reply) -> Result<Vec<String>> {
    let Reply::Array(items) = reply else { bail!("{reply:?} is not an array") };
    Ok(items.iter().filter_map(Reply::text).collect())
}

/// Starts three servers, and writes the elements `old0` to `old3` to every copy.
fn start() -> Result<(Cluster, Expected)> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut expected = Expected::default();
    expected.add(&mut cluster.redis_at(1, "ALL")?, "old", 4)?;
    Ok((cluster, expected))
}

#[test]
#[ignore = "long"]
fn both_sides_of_a_split_keep_their_elements_and_increments() -> Result<()> {
    let (cluster, mut expected) = start()?;
    for round in 0..3_u16 {
        let (alone, other) = (ALL[usize::from(round)], ALL[usize::from(round + 1) % 3]);
        cluster.cut(alone)?;
        cluster.await_connected(&[alone], 1)?;
        let majority: Vec<u16> = ALL.into_iter().filter(|&server| server != alone).collect();
        cluster.await_connected(&majority, 2)?;

        let (mut minority, mut majority) = (cluster.redis_at(alone, "ONE")?, cluster.redis(other)?);
        expected.add(&mut minority, &format!("minority{round}-"), 3)?;
        expected.add(&mut majority, &format!("majority{round}-"), 3)?;
        expected.remove(&mut minority, &format!("old{round}"))?;
        expected.remove(&mut minority, &format!("minority{round}-0"))?;
        expected.remove(&mut majority, &format!("majority{round}-1"))?;

        cluster.heal()?;
        cluster.await_all_up(&ALL)?;
        expected.verify_copies(&cluster, &ALL)?;
    }
    let size = cluster.call(1, &["DBSIZE"])?;
    ensure!(size == Reply::Integer(all_keys().len().try_into()?), "DBSIZE returned {size:?}");
    cluster.ensure_repair_converges(3)
}

#[test]
#[ignore = "long"]
fn collections_survive_a_restart_a_lost_disk_and_a_ring_change() -> Result<()> {
    let (cluster, mut expected) = start()?;
    expected.remove(&mut cluster.redis(2)?, "old0")?;

    cluster.kill(&ALL)?;
    cluster.restart(&ALL)?;
    cluster.await_all_up(&ALL)?;
    expected.verify(&mut cluster.redis(3)?)?;
    expected.add(&mut cluster.redis(3)?, "restarted", 2)?;

    let directory = cluster.directory(3);
    let identity = fs::read(directory.join("identity.toml"))?;
    cluster.kill(&[3])?;
    fs::remove_dir_all(&directory)?;
    fs::create_dir(&directory)?;
    fs::write(directory.join("identity.toml"), identity)?;
    cluster.await_connected(&[1, 2], 2)?;
    expected.remove(&mut cluster.redis(1)?, "old1")?;
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    expected.add(&mut cluster.redis(3)?, "refilled", 2)?;
    expected.verify_copies(&cluster, &ALL)?;

    cluster.join(&[4])?;
    cluster.await_stable_ring(&[1, 2, 3, 4], 4)?;
    expected.add(&mut cluster.redis(4)?, "joined", 2)?;
    expected.remove(&mut cluster.redis(4)?, "old2")?;
    cluster.leave(1)?;
    cluster.await_stable_ring(&[2, 3, 4], 3)?;
    expected.add(&mut cluster.redis(2)?, "left", 2)?;
    expected.verify_copies(&cluster, &[2, 3, 4])?;

    cluster.call(2, &["FLUSHDB"])?;
    eventually("no key is left", || {
        let size = cluster.call(3, &["DBSIZE"])?;
        ensure!(size == Reply::Integer(0), "DBSIZE returned {size:?}");
        Ok(())
    })
}
