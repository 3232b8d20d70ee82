//! Counts the round trips between data centres. They are so long that they outweigh the work.

use std::time::Instant;

use anyhow::{Result, ensure};
use moim_e2e::resp::command;
use moim_e2e::{Cluster, eventually, step, wait_until};

use super::moim;

const LONG_TRIP_MS: u32 = 700;

/// The counts of `INFO` time out after 500 ms.
const SHORT_TRIP_MS: u32 = 200;

/// Starts two data centres with one copy in each.
fn start(servers: u16, trip_ms: u32) -> Result<Cluster> {
    Cluster::start_with(servers, |server| {
        server.long_timeouts();
        server.in_two_data_centres(trip_ms);
        server.set("cluster.n", "dc-1:1,dc-2:1");
    })
}

fn within_trips<T>(budget: u128, trip_ms: u32, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    let result = work()?;
    let trips = began.elapsed().as_millis() / u128::from(trip_ms);
    step!("{trips} round trips");
    ensure!(trips <= budget, "{trips} round trips exceed the budget of {budget}");
    Ok(result)
}

fn pipeline(cluster: &Cluster, commands: &[Vec<u8>]) -> Result<()> {
    let mut client = cluster.redis(2)?;
    for batch in commands.chunks(100) {
        client.send(&batch.concat())?;
        for _ in batch {
            ensure!(client.receive()?.error().is_none());
        }
    }
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn ten_megabytes_are_saved_and_restored_in_a_hundred_round_trips_each() -> Result<()> {
    let cluster = start(4, LONG_TRIP_MS)?;
    let value = "v".repeat(2_048);
    let set = |key: u32| command(&["SET", &key.to_string(), &value]);
    pipeline(&cluster, &(0..5_000).map(set).collect::<Vec<_>>())?;
    moim(&cluster, "namespace create copy w=ALL")?.successful()?;
    for line in [
        "backup create --to saved --json",
        "backup restore --from saved -n 0 --into copy --json",
        "export -n copy --to keys.jsonl --json",
    ] {
        let report =
            within_trips(100, LONG_TRIP_MS, || moim(&cluster, line)?.successful()?.json())?;
        ensure!(report["keys"] == 5_000, "{report}");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_pieces_of_large_partitions_return_each_key_once() -> Result<()> {
    let cluster = start(2, SHORT_TRIP_MS)?;
    let value = "v".repeat(8_192);
    let key = |number: u32| format!("{{{}}}{number}", number % 3);
    let sets = (0..1_800).map(|it| command(&["SET", &key(it), &value]));
    // The tombstones in one partition make the estimates wrong.
    let deletions = (0..1_800).step_by(6).map(|it| command(&["DEL", &key(it)]));
    pipeline(&cluster, &sets.chain(deletions).collect::<Vec<_>>())?;
    moim(&cluster, "export -n 0 --to keys.jsonl")?.successful()?;
    let text = std::fs::read_to_string(cluster.root().join("keys.jsonl"))?;
    let distinct: std::collections::BTreeSet<_> = text.lines().collect();
    ensure!((text.lines().count(), distinct.len()) == (1_500, 1_500));
    Ok(())
}

#[test]
#[ignore = "long, timed"]
fn messages_and_info_count_another_data_centre_without_waiting_for_it() -> Result<()> {
    let cluster = start(2, SHORT_TRIP_MS)?;
    moim(&cluster, "namespace create global r=ALL w=ALL")?.successful()?;
    moim(&cluster, "put key value -n global")?.successful()?;
    let mut subscriber = cluster.redis(2)?;
    subscriber.expect(&["SUBSCRIBE", "news"])?;
    let mut client = cluster.redis(1)?;
    let mut ask = |words: &[&str]| anyhow::Ok(client.expect(words)?.to_string());
    let mut count = || {
        ensure!(ask(&["PUBLISH", "news", "hello"])?.contains('1'));
        ensure!(ask(&["EVAL", "return redis.call('PUBLISH', 'news', 'hi')", "0"])?.contains('1'));
        ensure!(ask(&["PUBSUB", "NUMSUB", "news"])?.contains('1'));
        ensure!(ask(&["PUBSUB", "CHANNELS", "n*"])?.contains("news"));
        let info = cluster.call(1, &["INFO"])?.text().unwrap_or_default();
        ensure!(info.contains("pubsub_clients:1") && info.contains("global:keys=1"), "{info}");
        Ok(())
    };
    eventually("the remote figures have arrived", &mut count)?;
    within_trips(25, SHORT_TRIP_MS, || (0..30).try_for_each(|_| count()))?;
    ensure!(subscriber.receive()?.to_string().contains("hello"));
    drop(subscriber);
    wait_until("the subscriber is gone", || Ok(ask(&["PUBLISH", "news", "bye"])?.contains('0')))
}
