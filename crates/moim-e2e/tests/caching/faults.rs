//! Caches must agree with the cluster after races, splits, pauses and kills.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, eventually, step, wait_until};

use crate::caching::client::{ALL, Client};
use crate::caching::{AVAILABLE, CONSISTENT, with_consistent_namespace};

const SCRIPT: &str = "EVAL_RO return(redis.call('get',ARGV[1])) 0";

/// The namespace, the setup and the read command of each kind of reader.
const KINDS: [(&str, &str, &str); 6] = [
    (AVAILABLE, "CLIENT TRACKING ON", "GET"),
    (AVAILABLE, "CLIENT TRACKING ON NOLOOP; MOIM.LEVEL READ ONE", "GET"),
    (AVAILABLE, "CLIENT TRACKING ON BCAST PREFIX 0:", "GET"),
    (AVAILABLE, "CLIENT TRACKING ON", SCRIPT),
    (CONSISTENT, "CLIENT TRACKING ON", "GET"),
    (CONSISTENT, "CLIENT TRACKING ON", SCRIPT),
];

fn keys_of(namespace: &str) -> Vec<String> {
    (0..4).map(|number| format!("{namespace}:{number}")).collect()
}

/// Readers of every kind on servers 1 and 3.
struct Readers<'a> {
    cluster: &'a Cluster,
    all: Vec<(u16, usize, Client)>,
    round: usize,
}

impl<'a> Readers<'a> {
    fn open(cluster: &'a Cluster) -> Result<Self> {
        let mut all = Vec::new();
        for server in [1, 3] {
            for (kind, (namespace, setup, _)) in KINDS.iter().enumerate() {
                let setup = format!("SELECT {namespace}; {setup}");
                all.push((server, kind, Client::open(cluster.addresses(server).redis, &setup)?));
            }
        }
        Ok(Self { cluster, all, round: 0 })
    }

    fn fill(&mut self, servers: &[u16]) -> Result<()> {
        for (_, kind, client) in self.all.iter_mut().filter(|it| servers.contains(&it.0)) {
            client.fill(KINDS[*kind].2, &keys_of(KINDS[*kind].0))?;
        }
        Ok(())
    }

    /// Changes all keys through a server, while the readers on `readers` refill their caches. Writes may fail.
    fn write(&mut self, server: u16, readers: &[u16]) -> Result<()> {
        self.round += 1;
        let (address, round) = (self.cluster.addresses(server).redis, self.round);
        let write = move || -> Result<()> {
            for namespace in [AVAILABLE, CONSISTENT] {
                let level = if namespace == AVAILABLE { "; MOIM.LEVEL WRITE ONE" } else { "" };
                let mut writer = Client::open(address, &format!("SELECT {namespace}{level}"))?;
                for (key, command) in
                    keys_of(namespace).iter().zip(["SET", "INCRBY"].iter().cycle())
                {
                    writer.send(&format!("{command} {key} {round}"))?;
                }
                keys_of(namespace).iter().try_for_each(|_| writer.reply().map(drop))?;
            }
            Ok(())
        };
        let writer = std::thread::spawn(write);
        while !writer.is_finished() {
            self.fill(readers)?;
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        writer.join().expect("the writer does not panic")
    }

    /// Waits until every cache on these servers holds the current value of every key.
    fn verify(&mut self, servers: &[u16]) -> Result<()> {
        eventually("no cache is stale", || {
            self.fill(servers)?;
            for namespace in [AVAILABLE, CONSISTENT] {
                let mut fresh =
                    Client::open(self.cluster.addresses(1).redis, &format!("SELECT {namespace}"))?;
                fresh.fill("GET", &keys_of(namespace))?;
                ensure!(fresh.cache.len() == keys_of(namespace).len(), "a read has failed");
                for (server, kind, Client { cache, .. }) in &self.all {
                    let is_checked = servers.contains(server) && KINDS[*kind].0 == namespace;
                    ensure!(
                        !is_checked || *cache == fresh.cache,
                        "{:?} on server {server} has {cache:?}",
                        KINDS[*kind]
                    );
                }
            }
            Ok(())
        })
    }

    /// Writes through server 1 while another server is away, and checks the caches on `servers`.
    fn work_with(&mut self, servers: &[u16]) -> Result<()> {
        for _ in 0..2 {
            self.write(1, servers)?;
            self.verify(servers)?;
        }
        Ok(())
    }
}

#[test]
#[ignore = "long"]
fn no_cache_stays_stale_after_races_a_split_a_pause_or_a_kill() -> Result<()> {
    let cluster = Cluster::start_with(3, with_consistent_namespace)?;
    let mut readers = Readers::open(&cluster)?;
    step!("reads race with writes");
    for server in (1..=3).cycle().take(20) {
        readers.write(server, &[1, 3])?;
        readers.verify(&[1, 3])?;
    }

    step!("both sides of a split write and read");
    cluster.cut(3)?;
    readers.work_with(&[1])?;
    readers.write(3, &[])?;
    readers.write(1, &[1])?;
    wait_until("the isolated server has told its clients to drop everything", || {
        let client = &mut readers.all[KINDS.len()].2;
        client.run("PING")?;
        Ok(client.cache.is_empty())
    })?;
    readers.fill(&[3])?;
    cluster.heal()?;
    cluster.await_all_up(&[1, 2, 3])?;
    readers.verify(&[1, 3])?;

    step!("the server of some readers is paused");
    cluster.pause(3)?;
    cluster.await_connected(&[1, 2], 2)?;
    readers.work_with(&[1])?;
    cluster.resume(3)?;
    readers.verify(&[1, 3])?;

    step!("a server is killed with writes in progress");
    let mut doomed = Client::open(cluster.addresses(2).redis, "PING")?;
    keys_of(AVAILABLE).iter().try_for_each(|key| doomed.send(&format!("SET {key} 0")))?;
    doomed.reply()?;
    cluster.kill(&[2])?;
    readers.verify(&[1, 3])?;
    readers.work_with(&[1, 3])?;
    cluster.restart(&[2])?;
    readers.write(2, &[1, 3])?;
    readers.verify(&[1, 3])
}

#[test]
#[ignore = "long"]
fn an_invalidation_waits_for_a_reply_that_is_queued_behind_a_slow_command() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        // With the full order, the read would take effect after the slow command.
        server.set("node.pipeline_order", "slot");
    })?;
    let mut client =
        Client::open(cluster.addresses(1).redis, "MOIM.LEVEL WRITE ALL; CLIENT TRACKING ON")?;
    cluster.pause(3)?;
    client.send("SET slow 1")?;
    client.send("GET k")?;
    wait_until("the read has ended", || Ok(cluster.metric(1, "moim_redis_misses_total")? > 0.0))?;
    cluster.call(2, &["SET", "k", "new"])?;
    wait_until("the notice has arrived", || Ok(cluster.metric(1, "moim_tracking_keys")? < 1.0))?;
    cluster.resume(3)?;
    ensure!(client.reply()?.is_ok() && client.reply()? == Reply::Nil);
    ensure!(client.invalidated.is_empty(), "the invalidation has overtaken the old value");
    client.expect_invalidations("k")
}

#[test]
#[ignore = "long"]
fn a_target_drops_everything_when_it_loses_the_server_that_redirects_to_it() -> Result<()> {
    let cluster = Cluster::start_with(3, moim_e2e::Server::long_timeouts)?;
    let mut target = Client::open(cluster.addresses(3).redis, "PING")?;
    let id = target.run("CLIENT ID")?.to_string().replace("(integer)", "");
    let _reader = Client::open(
        cluster.addresses(1).redis,
        &format!("CLIENT TRACKING ON REDIRECT {id}; GET k"),
    )?;
    cluster.kill(&[1])?;
    target.expect_invalidations(ALL)
}
