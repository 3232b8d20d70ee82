//! A cluster of an earlier release is killed under load. Its disks keep the open votes and locks
//! of a retired feature level, and this version must settle them at level 6.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use anyhow::{Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, eventually, moim_binary, needs, step, wait_until};

use super::{
    ALL, BASE_LEVEL, LATEST_FORMAT, ensure_disk_format, ensure_level, finish, set_program,
};

const CLIENTS: usize = 24;

/// The number of acknowledged transactions before the kill.
const TRANSACTIONS: u64 = 500;

/// Two counters that one client increments together.
#[derive(Debug)]
struct Pair {
    keys: [String; 2],
    /// Their value in the last reply.
    acknowledged: i64,
    /// The number of transactions that were sent since that reply.
    unanswered: i64,
}

impl Pair {
    /// Every second pair spans two slots.
    fn new(number: usize) -> Self {
        let tag =
            if number.is_multiple_of(2) { format!("{{{number}}}") } else { number.to_string() };
        Self { keys: [format!("{tag}-a"), format!("{tag}-b")], acknowledged: 0, unanswered: 0 }
    }

    fn increment(&mut self, connection: &mut Connection) -> Result<Vec<Reply>> {
        connection.call(&["MULTI"])?;
        for key in &self.keys {
            connection.call(&["INCR", key])?;
        }
        self.unanswered += 1;
        match connection.call(&["EXEC"])? {
            Reply::Array(replies) => Ok(replies),
            other => bail!("the transaction failed: {other}"),
        }
    }

    /// Fails if a transaction was divided, lost or repeated.
    fn check(&mut self, replies: &[Reply]) -> Result<()> {
        let possible = self.acknowledged + 1..=self.acknowledged + self.unanswered;
        match *replies {
            [Reply::Integer(a), Reply::Integer(b)] if a == b && possible.contains(&a) => {
                self.acknowledged = a;
                self.unanswered = 0;
                Ok(())
            }
            _ => bail!("{self:?} got {replies:?}"),
        }
    }
}

macro_rules! releases {
    ($($name:ident: $number:literal,)*) => {$(
        mod $name {
            #[test]
            #[ignore = "long"]
            fn restarts_with_all_members() -> anyhow::Result<()> {
                super::restart_whole($number)
            }

            #[test]
            #[ignore = "long"]
            fn restarts_without_one_member() -> anyhow::Result<()> {
                super::restart_without_one_member($number)
            }
        }
    )*};
}

releases! {
    release_4: 4,
    release_5: 5,
    release_6: 6,
}

/// Kills a cluster of a release during transactions. The servers are set to run this version.
fn killed_cluster(release: u32) -> Result<(Cluster, Vec<Pair>)> {
    let old = needs::release(release)?;
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.program.clone_from(&old);
    })?;
    eventually("an update succeeds", || cluster.call(1, &["INCR", "first"]))?;
    let mut pairs: Vec<_> = (0..CLIENTS).map(Pair::new).collect();
    kill_under_load(&cluster, &mut pairs)?;
    set_program(&cluster, &ALL, &moim_binary()?);
    Ok((cluster, pairs))
}

fn restart_whole(release: u32) -> Result<()> {
    let (cluster, mut pairs) = killed_cluster(release)?;
    cluster.start_founders()?;
    increment_all(&cluster, &ALL, &mut pairs)?;

    step!("the counters continue at the latest level");
    finish(&cluster)?;
    increment_all(&cluster, &ALL, &mut pairs)
}

fn restart_without_one_member(release: u32) -> Result<()> {
    let (cluster, mut pairs) = killed_cluster(release)?;
    step!("two members settle the open transactions");
    cluster.restart(&[1, 2])?;
    ensure_level(&cluster, BASE_LEVEL)?;
    increment_all(&cluster, &[1, 2], &mut pairs)?;

    step!("the old votes of the returning member change nothing");
    cluster.restart(&[3])?;
    cluster.await_all_up(&ALL)?;
    increment_all(&cluster, &ALL, &mut pairs)?;
    cluster.kill(&[1])?;
    increment_all(&cluster, &[2, 3], &mut pairs)?;
    ensure_disk_format(&cluster, &ALL, LATEST_FORMAT)
}

fn kill_under_load(cluster: &Cluster, pairs: &mut [Pair]) -> Result<()> {
    let count = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let run = |pair: &mut Pair, server| -> Result<()> {
        let mut connection = cluster.redis(server)?;
        while !is_over.load(SeqCst)
            && let Ok(replies) = pair.increment(&mut connection)
        {
            pair.check(&replies)?;
            count.fetch_add(1, SeqCst);
        }
        Ok(())
    };
    thread::scope(|scope| {
        let mut clients = Vec::new();
        for (pair, server) in pairs.iter_mut().zip(ALL.into_iter().cycle()) {
            clients.push(scope.spawn(move || run(pair, server)));
        }
        let killed = wait_until("the load runs", || Ok(count.load(SeqCst) >= TRANSACTIONS))
            .and_then(|()| cluster.kill(&ALL));
        is_over.store(true, SeqCst);
        clients.into_iter().try_for_each(|it| it.join().expect("clients do not panic"))?;
        killed
    })?;
    ensure!(pairs.iter().any(|it| it.unanswered > 0), "the kill interrupted no transaction");
    Ok(())
}

/// Runs one more transaction on each pair through each server.
fn increment_all(cluster: &Cluster, servers: &[u16], pairs: &mut [Pair]) -> Result<()> {
    for pair in pairs {
        for &server in servers {
            let increment = || pair.increment(&mut cluster.redis(server)?);
            let replies = eventually("a transaction succeeds", increment)?;
            pair.check(&replies)?;
        }
    }
    Ok(())
}
