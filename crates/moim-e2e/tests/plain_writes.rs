//! A plain `SET`, a plain `GET` and the expiry of a key are ordered with the steps of their slot.
//!
//! Each scenario repeats one race on new keys, and counts the results that one Redis could not give. The sleeps only aim
//! the requests. If a slow machine makes one miss, a correct cluster still passes.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, step};

/// Checks a version, works for about 50 ms, and then writes a key that it has not declared.
const RENDER: &str = "if redis.call('get', KEYS[1]) ~= '1' then return 0 end
    for _ = 1, 5000000 do end
    redis.call('get', ARGV[1])
    redis.call('set', ARGV[2], 'old')
    return 1";

const START: &str = "if redis.call('exists', KEYS[1]) == 1 then return 0 end
    redis.call('set', KEYS[2], 1)
    return 1";

const EXTEND_SLOWLY: &str = "local found = redis.call('pexpire', KEYS[1], 600000)
    for _ = 1, 1000000 do end
    return found";

fn start() -> Result<Cluster> {
    Cluster::start_with(3, Server::long_timeouts)
}

/// Repeats a race between clients of two random servers. Fails if `race` describes a wrong result.
fn repeat(
    cluster: &Cluster,
    tries: u32,
    mut race: impl FnMut(u32, &mut Connection, &mut Connection) -> Result<Option<String>>,
) -> Result<()> {
    let mut clients = [cluster.redis(1)?, cluster.redis(2)?, cluster.redis(3)?];
    let mut wrong = Vec::new();
    for number in 0..tries {
        fastrand::shuffle(&mut clients);
        let [first, second, _] = &mut clients;
        wrong.extend(race(number, first, second)?);
    }
    ensure!(
        wrong.is_empty(),
        "{} of {tries} results are wrong; the first: {}",
        wrong.len(),
        wrong[0]
    );
    Ok(())
}

fn sleep_up_to(longest: Duration) {
    thread::sleep(longest.mul_f64(fastrand::f64()));
}

/// Reads the reply to a command that returns 0 or 1. Returns `None` if a busy server has rejected the command.
fn receive_flag(client: &mut Connection) -> Result<Option<bool>> {
    match client.receive()? {
        Reply::Integer(flag @ 0..=1) => Ok(Some(flag == 1)),
        reply if reply.error_code() == Some("OVERLOADED") => Ok(None),
        other => bail!("expected 0 or 1, got {other}"),
    }
}

/// Runs `races` with the hash tag of a slot whose steps must wait. Every commit takes 2 ms more, and another slot of the same
/// partition gets increments all the time.
fn in_busy_partition(cluster: &Cluster, races: impl FnOnce(&str) -> Result<()>) -> Result<()> {
    let [tag, neighbour] = neighbouring_slots(cluster)?;
    cluster.slow_disks("commit=2ms")?;
    let is_over = OnceLock::new();
    thread::scope(|scope| {
        let increments = scope.spawn(|| -> Result<()> {
            let mut client = cluster.redis(1)?;
            while is_over.get().is_none() {
                client.expect(&["INCR", &neighbour])?;
            }
            Ok(())
        });
        let result = races(&tag);
        is_over.get_or_init(|| ());
        increments.join().expect("the client returns its errors")?;
        result
    })
}

/// Returns the hash tags of two slots in one partition.
fn neighbouring_slots(cluster: &Cluster) -> Result<[String; 2]> {
    let mut by_partition = BTreeMap::new();
    for number in 0..100_000 {
        let place = cluster.json(1, &format!("/v1/ring/key/0/{number}"))?;
        let partition = place["partition"].as_u64().context("the key has no partition")?;
        let (slot, earlier) =
            by_partition.entry(partition).or_insert_with(|| (place["slot"].clone(), number));
        if *slot != place["slot"] {
            return Ok([*earlier, number].map(|it| format!("{{{it}}}")));
        }
    }
    bail!("no partition has two slots")
}

#[test]
#[ignore = "long"]
fn a_slow_script_does_not_replace_a_newer_value() -> Result<()> {
    let (mut duration, mut rendered) = (Duration::from_millis(50), 0);
    repeat(&start()?, 40, |number, renderer, editor| {
        let [version, other, page] =
            ["version", "other", "page"].map(|it| format!("{{{number}}}{it}"));
        editor.expect(&["SET", &version, "1"])?;
        let began = Instant::now();
        renderer.send(&command(&["EVAL", RENDER, "1", &version, &other, &page]))?;
        sleep_up_to(duration / 2);
        editor.expect(&["SET", &version, "2"])?;
        editor.expect(&["SET", &page, "new"])?;
        if receive_flag(renderer)? == Some(true) {
            (duration, rendered) = (began.elapsed(), rendered + 1);
        } else {
            // The editor came first, so the script is slower than assumed.
            duration += duration / 8;
        }
        let value = editor.expect(&["GET", &page])?;
        Ok((value != "new".into()).then(|| format!("{page} is {value}")))
    })?;
    ensure!(rendered > 0, "no script has seen the first version");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_script_and_a_client_that_cancels_it_do_not_both_win() -> Result<()> {
    let cluster = start()?;
    in_busy_partition(&cluster, |tag| {
        repeat(&cluster, 300, |number, starter, canceller| {
            let [cancelled, started] =
                ["cancelled", "started"].map(|it| format!("{tag}{it}{number}"));
            starter.send(&command(&["EVAL", START, "2", &cancelled, &started]))?;
            sleep_up_to(Duration::from_millis(1));
            canceller.expect(&["SET", &cancelled, "1"])?;
            let is_cancelled = canceller.expect(&["GET", &started])? == Reply::Nil;
            let has_started = receive_flag(starter)? == Some(true);
            Ok((is_cancelled && has_started)
                .then(|| format!("{started} was set after the cancellation")))
        })
    })
}

#[test]
#[ignore = "long"]
fn del_counts_the_value_that_it_removes() -> Result<()> {
    repeat(&start()?, 1_000, |number, deleter, writer| {
        let key = format!("key{number}");
        deleter.send(&command(&["DEL", &key]))?;
        sleep_up_to(Duration::from_millis(1));
        writer.expect(&["SET", &key, "1"])?;
        let has_counted = receive_flag(deleter)? == Some(true);
        let value = writer.expect(&["GET", &key])?;
        let is_wrong = has_counted != (value == Reply::Nil);
        Ok(is_wrong
            .then(|| format!("DEL returned {}, and {key} is {value}", u8::from(has_counted))))
    })
}

#[test]
#[ignore = "long"]
fn a_key_that_was_read_as_expired_does_not_come_back() -> Result<()> {
    const LIFETIME_MS: u64 = 40;
    let (cluster, mut extended) = (start()?, 0);
    in_busy_partition(&cluster, |tag| {
        repeat(&cluster, 200, |number, extender, reader| {
            let key = format!("{tag}key{number}");
            let deadline = Instant::now() + Duration::from_millis(LIFETIME_MS);
            let sleep_until =
                |at: Instant| thread::sleep(at.saturating_duration_since(Instant::now()));
            extender.expect(&["SET", &key, "value", "PX", &LIFETIME_MS.to_string()])?;
            let lead = Duration::from_millis(fastrand::u64(..LIFETIME_MS / 2));
            sleep_until(deadline.checked_sub(lead).context("the deadline is in the future")?);
            extender.send(&if number.is_multiple_of(2) {
                command(&["PEXPIRE", &key, "600000"])
            } else {
                command(&["EVAL", EXTEND_SLOWLY, "1", &key])
            })?;
            sleep_until(deadline + Duration::from_millis(1));
            let during = reader.expect(&["GET", &key])?;
            let Some(is_extended) = receive_flag(extender)? else { return Ok(None) };
            let after = reader.expect(&["GET", &key])?;
            extended += u32::from(is_extended);
            let is_wrong = if is_extended {
                [&during, &after].contains(&&Reply::Nil)
            } else {
                after != Reply::Nil
            };
            Ok(is_wrong.then(|| {
                format!(
                    "PEXPIRE returned {}, and {key} was {during} and then {after}",
                    u8::from(is_extended)
                )
            }))
        })
    })?;
    step!("{extended} keys were extended in time");
    Ok(())
}
