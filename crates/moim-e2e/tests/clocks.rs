//! One server's clock is wrong by anything from 0.3 s to a year. No client sees an error or a wrong
//! expiry, and nothing is lost when the clock is corrected.

use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Reply, Server, Workload, Writer, eventually, needs, step};

const ALL: [u16; 3] = [1, 2, 3];
const YEAR_S: i64 = 365 * 86_400;
const ERRORS_S: [i64; 6] = [-60, 60, -3_600, 3_600, -YEAR_S, YEAR_S];

/// Database 0, and a consistent namespace.
const NAMESPACES: [&str; 2] = ["0", "locks"];

/// The lifetime of a session, in seconds.
const SESSION_S: i64 = 1_800;

/// A time may differ from the test's by this many seconds. The smallest error is a minute.
const MARGIN_S: i64 = 5;

/// The most that one wrong clock may move an expiry, in milliseconds.
const SHIFT_MS_MAX: i64 = 250;

fn true_ms() -> Result<i64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?)
}

fn true_s() -> Result<i64> {
    Ok(true_ms()? / 1_000)
}

fn number(reply: Reply) -> Result<i64> {
    match reply {
        Reply::Integer(number) => Ok(number),
        other => Ok(other.text().context("the reply is no number")?.parse()?),
    }
}

fn create_sessions(cluster: &Cluster, server: u16) -> Result<()> {
    cluster.moim_at(server, &["namespace", "create", "locks", "--for", "locks"])?.successful()?;
    for namespace in NAMESPACES {
        let mut client = cluster.redis(server)?;
        client.expect(&["SELECT", namespace])?;
        client.expect(&["SET", "string", "alive", "EX", &SESSION_S.to_string()])?;
        client.expect(&["HSET", "hash", "user", "alive"])?;
        client.expect(&["EXPIRE", "hash", &SESSION_S.to_string()])?;
    }
    Ok(())
}

/// Refreshes the sessions and takes a lock through each server, and checks every deadline.
fn use_sessions(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    let lifetime = SESSION_S.to_string();
    for (&server, namespace) in servers.iter().flat_map(|it| NAMESPACES.map(|name| (it, name))) {
        let mut client = cluster.redis(server)?;
        client.expect(&["SELECT", namespace])?;
        let begun_s = true_s()?;
        let string = client.expect(&["GETEX", "string", "EX", &lifetime])?;
        let field = client.expect(&["HGET", "hash", "user"])?;
        for value in [string, field] {
            ensure!(value.text().as_deref() == Some("alive"), "server {server} has {value:?}");
        }
        client.expect(&["HINCRBY", "hash", "visits", "1"])?;
        client.expect(&["EXPIRE", "hash", &lifetime])?;
        client.expect(&["SET", "plain", "value", "EX", &lifetime])?;
        client.expect(&["DEL", "lock"])?;
        let taken = client.expect(&["SET", "lock", "mine", "NX", "EX", &lifetime])?;
        ensure!(taken == Reply::Status("OK".into()), "server {server} answers {taken:?}");
        let mut times = Vec::new();
        for key in ["string", "hash", "plain", "lock"] {
            times.push(number(client.expect(&["EXPIRETIME", key])?)? - SESSION_S);
        }
        let script = "return redis.call('TIME')[1]";
        times.push(number(client.expect(&["EVAL", script, "1", "lock"])?)?);
        let right = begun_s - MARGIN_S..=true_s()? + MARGIN_S;
        ensure!(
            times.iter().all(|time_s| right.contains(time_s)),
            "server {server} in {namespace}: {times:?} are not in {right:?}"
        );
    }
    Ok(())
}

/// Shifts a server's clock from the one that it has started with.
fn shift(cluster: &Cluster, server: u16, by_s: i64) -> Result<()> {
    shift_ms(cluster, server, by_s * 1_000)
}

fn shift_ms(cluster: &Cluster, server: u16, by_ms: i64) -> Result<()> {
    let direction = if by_ms < 0 { "behind" } else { "ahead" };
    let path = format!("/v1/dev/clock?{direction}={}ms", by_ms.abs());
    ensure!(cluster.post(server, &path)?.status == 204);
    Ok(())
}

fn await_correction(cluster: &Cluster, server: u16, is_corrected: bool) -> Result<()> {
    eventually("the server reports whether it corrects its clock", || {
        let seconds = cluster.metric(server, "moim_clock_correction_seconds")?;
        ensure!((seconds > 0.0) == is_corrected, "it corrects {seconds} s");
        Ok(())
    })
}

/// Makes a server's clock wrong from its next start on.
fn start_wrong(cluster: &Cluster, server: u16, error_s: i64) -> Result<()> {
    let library = needs::preloaded_library(cluster, "shifted_clock")?;
    cluster.configure(server, |server| {
        server.env("LD_PRELOAD", library.display());
        server.env("CLOCK_SHIFT_S", error_s);
    });
    Ok(())
}

fn others(wrong: u16) -> Vec<u16> {
    ALL.into_iter().filter(|&server| server != wrong).collect()
}

/// Each server has the wrong clock in turn, so the leader has it too.
#[test]
fn a_clock_that_jumps_changes_no_deadline() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    create_sessions(&cluster, 1)?;
    for wrong in ALL {
        for error_s in ERRORS_S {
            step!("the clock of server {wrong} jumps by {error_s} s");
            shift(&cluster, wrong, error_s)?;
            use_sessions(&cluster, &ALL)?;
            await_correction(&cluster, wrong, true)?;
        }
        shift(&cluster, wrong, 0)?;
        use_sessions(&cluster, &ALL)?;
        await_correction(&cluster, wrong, false)?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_server_that_starts_with_a_wrong_clock_changes_no_deadline() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    create_sessions(&cluster, 1)?;
    for wrong in ALL {
        let writer = Writer::start(&cluster, &others(wrong), Workload::default());
        for error_s in ERRORS_S {
            step!("server {wrong} starts with a clock that is off by {error_s} s");
            cluster.stop(wrong)?;
            start_wrong(&cluster, wrong, error_s)?;
            cluster.launch(wrong)?;
            use_sessions(&cluster, &others(wrong))?;
            cluster.await_ready(wrong)?;
            cluster.await_all_up(&ALL)?;
            use_sessions(&cluster, &ALL)?;
        }
        shift(&cluster, wrong, -YEAR_S)?;
        await_correction(&cluster, wrong, false)?;
        use_sessions(&cluster, &ALL)?;
        writer.stop()?.verify(&cluster, &ALL)?;
    }
    Ok(())
}

/// After a power cut, the server with the fast clock is up long before the others.
#[test]
#[ignore = "long"]
fn a_cluster_is_founded_and_restarted_with_a_wrong_clock() -> Result<()> {
    for error_s in [-YEAR_S, YEAR_S] {
        let cluster = Cluster::with_shards(3, 2)?;
        cluster.configure_all(Server::long_timeouts);
        start_wrong(&cluster, 1, error_s)?;
        cluster.start_founders()?;
        create_sessions(&cluster, 2)?;
        use_sessions(&cluster, &ALL)?;

        // A former cache and a new limit give the lone server background work with timestamps.
        for words in [
            "create pages --for cache max_bytes=1MiB",
            "set pages when_full=reject",
            "set 0 max_ttl_ms=3600000",
        ] {
            cluster.shell(2, &format!("moim namespace {words}"))?.successful()?;
        }
        cluster.kill(&ALL)?;
        cluster.launch(1)?;
        eventually("the lone server rejects a write", || {
            let reply = cluster.call(1, &["SET", "plain", "lone"]);
            ensure!(format!("{reply:?}").contains("UNAVAILABLE"), "{reply:?}");
            Ok(())
        })?;
        cluster.restart(&[2, 3])?;
        cluster.await_all_up(&ALL)?;
        use_sessions(&cluster, &ALL)?;

        step!("no timestamp is ahead, so the ring can change");
        cluster.join(&[4])?;
        use_sessions(&cluster, &[1, 4])?;
    }
    Ok(())
}

/// Checks the deadline of a plain write and of a lock through each server, and the time by which
/// the lock's leader judges it.
fn ensure_close_deadlines(cluster: &Cluster) -> Result<()> {
    for (server, namespace) in ALL.into_iter().flat_map(|it| NAMESPACES.map(|name| (it, name))) {
        let mut client = cluster.redis(server)?;
        client.expect(&["SELECT", namespace])?;
        client.expect(&["DEL", "lock"])?;
        for (key, options) in [("plain", &[][..]), ("lock", &["NX"])] {
            let begun_ms = true_ms()?;
            client.expect(&[&["SET", key, "value", "PX", "60000"], options].concat())?;
            let deadline_ms = number(client.expect(&["PEXPIRETIME", key])?)?;
            let left_ms = number(client.expect(&["PTTL", key])?)?;
            let right = begun_ms - SHIFT_MS_MAX..=true_ms()? + SHIFT_MS_MAX;
            let times = [deadline_ms - 60_000, deadline_ms - left_ms];
            ensure!(
                times.iter().all(|time_ms| right.contains(time_ms)),
                "{key} at server {server} in {namespace}: {times:?} are not in {right:?}"
            );
        }
    }
    Ok(())
}

/// Each server has the wrong clock in turn, so the leader has it too.
fn make_small_errors(cluster: &Cluster) -> Result<()> {
    create_sessions(cluster, 1)?;
    for wrong in ALL {
        for error_ms in [300, -300, 1_000, -4_000, 4_900, 0] {
            step!("the clock of server {wrong} steps to an error of {error_ms} ms");
            shift_ms(cluster, wrong, error_ms)?;
            ensure_close_deadlines(cluster)?;
        }
        for sign in [1, -1] {
            step!("the clock of server {wrong} drifts");
            for steps in (1..=15).chain((0..15).rev()) {
                shift_ms(cluster, wrong, sign * steps * 40)?;
                ensure_close_deadlines(cluster)?;
            }
        }
        await_correction(cluster, wrong, false)?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_small_error_moves_no_deadline_by_more_than_a_quarter_of_a_second() -> Result<()> {
    make_small_errors(&Cluster::start_with(3, Server::long_timeouts)?)
}

#[test]
fn a_step_of_four_seconds_does_not_end_a_lock() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    create_sessions(&cluster, 1)?;
    for (wrong, namespace) in ALL.into_iter().flat_map(|it| NAMESPACES.map(|name| (it, name))) {
        let take = |server: u16| -> Result<Reply> {
            let mut client = cluster.redis(server)?;
            client.expect(&["SELECT", namespace])?;
            client.expect(&["SET", "lock", &server.to_string(), "NX", "PX", "3000"])
        };
        eventually("the lock is free", || {
            let mut client = cluster.redis(wrong)?;
            client.expect(&["SELECT", namespace])?;
            client.expect(&["DEL", "lock"])
        })?;
        let (others, begun_ms) = (others(wrong), true_ms()?);
        ensure!(take(others[0])?.is_ok());
        shift(&cluster, wrong, 4)?;
        let second = take(others[1])?;
        let may_have_expired = true_ms()? >= begun_ms + 3_000 - SHIFT_MS_MAX;
        ensure!(!second.is_ok() || may_have_expired, "both clients have the lock in {namespace}");
        shift(&cluster, wrong, 0)?;
    }
    Ok(())
}

/// A slow or paused server and a long link delay the readings of right clocks.
#[test]
#[ignore = "long"]
fn delays_cause_no_correction() -> Result<()> {
    let cluster = Cluster::start_with(6, |server| server.in_two_data_centres(300))?;
    let all = cluster.founders();
    let writer =
        Writer::start(&cluster, &all, Workload { pause: Duration::ZERO, ..Workload::default() });
    for (&server, pause_ms) in all.iter().cycle().zip([150, 400, 900, 2_500].repeat(4)) {
        cluster.pause(server)?;
        sleep(Duration::from_millis(pause_ms));
        cluster.resume(server)?;
        writer.await_writes(100)?;
    }
    for server in all {
        ensure!(
            !cluster.log(server).contains("clock is wrong"),
            "server {server} has corrected its clock"
        );
    }
    Ok(())
}
