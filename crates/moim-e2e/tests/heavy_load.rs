//! Loads that exceed what a server can take at once: a bulk load, and one very popular key.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Reply, wait_until};

/// The client sends its whole pipeline before it reads a reply. Halfway through, all disks stall
/// for longer than the request timeout.
fn load_in_bulk(counts: [usize; 3]) -> Result<()> {
    let cluster = Cluster::start(3)?;
    for (count, bytes) in counts.into_iter().zip([2_048, 100_000, 1_000_000]) {
        let (mut loader, value) = (cluster.redis(1)?, vec![b'x'; bytes]);
        let key = |number: usize| format!("{bytes}:{number}");
        for number in 0..count {
            if number == count / 2 {
                cluster.slow_disks("commit=2000ms")?;
                loader.send(&command(&["SET", "stalled", "yes"]))?;
                thread::sleep(Duration::from_millis(200));
                cluster.slow_disks("")?;
            }
            loader.send(&command(&[b"SET", key(number).as_bytes(), &value]))?;
        }
        for number in 0..=count {
            let reply = loader.receive()?;
            ensure!(reply.is_ok(), "SET number {number} of {bytes} bytes: {reply}");
        }
        let last = cluster.call(2, &["GET", &key(count - 1)])?;
        ensure!(last == Reply::Bulk(value), "the last value of {bytes} bytes is missing");
    }
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn a_small_bulk_load_outlasts_a_stall_of_all_disks() -> Result<()> {
    load_in_bulk([2_500, 50, 4])
}

#[test]
#[ignore = "release, alone"]
fn a_bulk_load_is_slowed_down_and_never_rejected() -> Result<()> {
    load_in_bulk([50_000, 1_000, 50])
}

/// One key gets half of all reads while a client counts it up.
fn read_a_hot_key(servers: u16, reads: u64) -> Result<()> {
    let cluster = Cluster::start(servers)?;
    let load = HotKeyLoad::default();
    thread::scope(|scope| {
        let (cluster, load) = (&cluster, &load);
        let mut clients = vec![scope.spawn(|| load.write(cluster))];
        clients.extend(
            (1..=servers)
                .flat_map(|it| [it; 8])
                .map(|it| scope.spawn(move || load.read(cluster, it))),
        );
        let reported = wait_until("the key is reported and has been read often", || {
            let hottest = &cluster.json(1, "/v1/hot")?["keys"][0];
            let is_reported = hottest["key"] == "hot" && hottest["share"].as_f64() >= Some(0.3);
            let is_enough = load.reads.load(SeqCst) > reads && load.written.load(SeqCst) > 200;
            Ok(is_reported && is_enough
                || clients.iter().any(thread::ScopedJoinHandle::is_finished))
        });
        load.is_over.store(true, SeqCst);
        clients.into_iter().try_for_each(|client| client.join().expect("clients do not panic"))?;
        reported
    })?;
    ensure!(cluster.metric(1, "moim_reads_shared_total")? > 0.0, "no quorum read was shared");
    Ok(())
}

#[test]
#[ignore = "long, alone"]
fn a_hot_key_on_four_servers_is_reported_and_never_stale() -> Result<()> {
    read_a_hot_key(4, 5_000)
}

#[test]
#[ignore = "release, alone"]
fn a_hot_key_is_reported_and_its_shared_reads_are_never_stale() -> Result<()> {
    read_a_hot_key(12, 100_000)
}

#[derive(Default)]
struct HotKeyLoad {
    is_over: AtomicBool,
    /// The last acknowledged value of the key.
    written: AtomicU64,
    reads: AtomicU64,
}

impl HotKeyLoad {
    fn write(&self, cluster: &Cluster) -> Result<()> {
        let mut connection = cluster.redis(1)?;
        for number in (1..).take_while(|_| !self.is_over.load(SeqCst)) {
            let reply = connection.call(&["SET", "hot", &number.to_string()])?;
            if !is_overloaded(&reply) {
                ensure!(reply.is_ok(), "SET hot: {reply}");
                self.written.store(number, SeqCst);
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// A read must return at least the last acknowledged value, and the last that this client read.
    fn read(&self, cluster: &Cluster, server: u16) -> Result<()> {
        let mut connection = cluster.redis(server)?;
        let mut last = 0;
        while !self.is_over.load(SeqCst) {
            let minimum = self.written.load(SeqCst).max(last);
            // Reads of one key that wait together count once, so the other key is repeated too.
            let other = command(&["GET", &format!("other:{}", fastrand::u32(..10_000))]);
            let pairs = (0..8).flat_map(|_| [command(&["GET", "hot"]), other.clone()]);
            connection.send(&pairs.collect::<Vec<_>>().concat())?;
            for _ in 0..8 {
                let (hot, other) = (connection.receive()?, connection.receive()?);
                ensure!(other == Reply::Nil || is_overloaded(&other), "GET other: {other}");
                if is_overloaded(&hot) {
                    continue;
                }
                let text = if hot == Reply::Nil { Some("0".to_owned()) } else { hot.text() };
                let found: u64 = text.with_context(|| format!("GET hot: {hot}"))?.parse()?;
                ensure!(found >= minimum, "stale read: {found} after {minimum}");
                last = last.max(found);
                self.reads.fetch_add(1, SeqCst);
            }
        }
        Ok(())
    }
}

/// All servers and their clients share one machine, so servers may shed load.
fn is_overloaded(reply: &Reply) -> bool {
    reply.error().is_some_and(|error| error.contains("OVERLOADED "))
}
