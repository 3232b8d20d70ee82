//! A bulk load is slowed down and never refused. A client writes its whole pipeline before it reads, and all disks stall for
//! longer than the request timeout in the middle of it.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::Verdict;
use super::cluster::Cluster;
use super::redis::{Reply, command};
use super::slow_disk::set_delay;
use super::stage::Stage;

/// How many values of how many bytes each load writes.
const LOADS: [(usize, usize); 3] = [(50_000, 2_048), (1_000, 100_000), (50, 1_000_000)];

pub(super) fn play(stage: &Stage) -> Result<Verdict> {
    let cluster = Cluster::start(stage)?;
    for (count, bytes) in LOADS {
        let (mut loader, value) = (cluster.redis(1)?, vec![b'x'; bytes]);
        let key = |number: usize| format!("{bytes}:{number}");
        let began = Instant::now();
        for number in 0..count {
            if number == count / 2 {
                set_delay(&cluster, "commit=2000ms")?;
                loader.send(&command(&["SET", "stalled", "yes"]))?;
                std::thread::sleep(Duration::from_millis(200));
                set_delay(&cluster, "")?;
            }
            loader.send(&command(&[b"SET", key(number).as_bytes(), &value]))?;
        }
        for number in 0..=count {
            let reply = loader.receive()?;
            ensure!(reply.error().is_none(), "SET {number} of {bytes} bytes: {reply:?}");
        }
        let last = cluster.call(2, &["GET", &key(count - 1)])?;
        ensure!(last == Reply::Bulk(value), "the last value of {bytes} bytes is missing");
        let seconds = began.elapsed().as_secs_f64();
        println!("  {count} values of {bytes} bytes and a stall of 2 s: no error, {seconds:.1} s");
    }
    Ok(Verdict::Shown)
}
