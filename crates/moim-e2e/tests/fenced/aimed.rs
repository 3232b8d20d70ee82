//! Each scenario aims one fault at one request, on three servers.
//!
//! The sleeps only aim the fault. If a slow machine makes one miss, a correct cluster still passes. The tier `checkers` runs
//! each scenario on release 3, where it must find wrong data. That shows that the fault can hit.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use anyhow::{Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, LinkQuality, Reply, step};

use crate::fenced::history::{items, number};
use crate::fenced::setup::{Setup, Testbed};

/// The round trip of the first owner while a request is interrupted. It is below `node.silence_ms`.
const ROUND_TRIP: Duration = Duration::from_millis(200);

/// The time that delayed messages get to arrive after a fault. No condition shows that none is left.
const LATE_MESSAGES: Duration = Duration::from_secs(2);

const TRANSFER: &str = "redis.call('set', KEYS[1], redis.call('get', KEYS[1]) - 10)
    return redis.call('set', KEYS[2], redis.call('get', KEYS[2]) + 10)";

const SALE: &str = "for _ = 1, tonumber(ARGV[1]) do end
    if redis.call('get', KEYS[1]) ~= '1' then return 0 end
    redis.call('decr', KEYS[1])
    return 1";

/// Declares two tests for each scenario.
macro_rules! scenarios {
    ($($name:ident,)*) => {$(
        mod $name {
            #[test]
            #[ignore = "long, timed"]
            fn holds() -> anyhow::Result<()> {
                super::$name(&super::Setup::this_build()?)
            }

            #[test]
            #[ignore = "checkers, timed"]
            fn fails_on_release_3() -> anyhow::Result<()> {
                super::ensure_release_3_fails(super::$name)
            }
        }
    )*};
}

scenarios! {
    a_paused_owner_runs_no_late_request,
    a_cut_off_owner_runs_no_late_request,
    an_interrupted_script_is_atomic,
    writes_of_an_isolated_owner_erase_nothing,
    an_interrupted_deletion_erases_no_later_push,
    a_slow_script_stays_isolated,
    a_cut_link_delivers_no_job_twice,
    an_interrupted_xadd_does_not_rewind_its_group,
    writes_with_a_fast_clock_erase_no_later_write,
}

/// Wrong data, as opposed to a failed request or a failure of the harness.
#[derive(Debug)]
struct Anomaly(String);

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ANOMALY: {}", self.0)
    }
}

impl std::error::Error for Anomaly {}

fn ensure_release_3_fails(scenario: fn(&Setup) -> Result<()>) -> Result<()> {
    let (setup, mut results) = (Setup::release_3()?, Vec::new());
    for _ in 0..4 {
        match scenario(&setup) {
            Err(error) if error.is::<Anomaly>() => {
                step!("{error}");
                return Ok(());
            }
            result => results.push(result.map_err(|error| format!("{error:#}"))),
        }
    }
    bail!("no attempt found wrong data: {results:?}")
}

/// Sends a command, and returns the connection on which its reply will arrive.
fn send(testbed: &Testbed, server: u16, words: &[&str]) -> Result<Connection> {
    let mut connection = testbed.cluster.redis(server)?;
    connection.send(&command(words))?;
    Ok(connection)
}

/// Repairs the cluster, and checks that each command then has its expected reply at every server.
fn ensure_finally(testbed: &Testbed, expected: &[(&[&str], Reply)]) -> Result<()> {
    testbed.await_all_up()?;
    thread::sleep(LATE_MESSAGES);
    testbed.repair()?;
    let mut wrong = Vec::new();
    for (words, expected) in expected {
        for server in testbed.owners {
            let reply = testbed.cluster.call(server, words)?;
            if reply != *expected {
                wrong.push(format!(
                    "{words:?} at server {server} returned {:.200}, expected {expected}",
                    reply.to_string()
                ));
                break;
            }
        }
    }
    ensure!(wrong.is_empty(), Anomaly(wrong.join("\n")));
    Ok(())
}

/// Sends a command 20 times through the second owner, and returns the last reply.
fn repeat(testbed: &Testbed, words: &[&str]) -> Result<Reply> {
    let mut connection = testbed.cluster.redis(testbed.owners[1])?;
    (0..20).try_fold(Reply::Nil, |_, _| connection.expect(words))
}

/// The moment at which a step loses its links.
#[derive(Clone, Copy, Debug)]
enum Moment {
    /// Its reads are answered, and its writes reach no peer.
    BeforeWrites,
    /// Its writes reach the peers, and their answers are lost.
    AfterWrites,
}

const MOMENTS: [Moment; 2] = [Moment::BeforeWrites, Moment::AfterWrites];

/// Sends a command to the first owner, and stalls that owner's links during the step. Runs `meanwhile` with the command's
/// reply once its deadline has passed, and then restores the links.
fn interrupt<T>(
    testbed: &Testbed,
    words: &[&str],
    moment: Moment,
    meanwhile: impl FnOnce(Reply) -> Result<T>,
) -> Result<T> {
    let (first, good) = (testbed.owners[0], LinkQuality::default());
    let (slow, stalled) =
        (LinkQuality { delay: ROUND_TRIP, ..good }, LinkQuality { stalled: true, ..good });
    let set = |outgoing, incoming| {
        testbed.cluster.network().set_quality(|from, to| {
            if from == first {
                outgoing
            } else if to == first {
                incoming
            } else {
                good
            }
        });
    };
    // A takeover would add a round trip to the step.
    testbed.cluster.call(first, &["INCR", &testbed.key("warm-up")])?;
    set(good, slow);
    let mut connection = send(testbed, first, words)?;
    thread::sleep(ROUND_TRIP / 2);
    if matches!(moment, Moment::BeforeWrites) {
        set(stalled, slow);
    }
    thread::sleep(ROUND_TRIP);
    set(stalled, stalled);
    thread::sleep(testbed.timeout);
    let reply = connection.receive()?;
    step!("{} was interrupted ({moment:?}), and returned {reply}", words[0]);
    let result = meanwhile(reply);
    set(good, good);
    result
}

fn a_paused_owner_runs_no_late_request(setup: &Setup) -> Result<()> {
    let testbed = setup.start(3)?;
    let (cluster, first) = (&testbed.cluster, testbed.owners[0]);
    delete_during_fault(&testbed, || cluster.pause(first), || cluster.resume(first))
}

fn a_cut_off_owner_runs_no_late_request(setup: &Setup) -> Result<()> {
    let testbed = setup.start(3)?;
    delete_during_fault(
        &testbed,
        || testbed.isolate(testbed.owners[0]),
        || testbed.cluster.network().heal(),
    )
}

/// A `DEL` waits in a socket of the first owner, while its client repeats it and fills the key again.
fn delete_during_fault(
    testbed: &Testbed,
    begin: impl FnOnce() -> Result<()>,
    end: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let (cluster, second) = (&testbed.cluster, testbed.owners[1]);
    let (cart, lock) = (testbed.key("cart"), format!("{}lock", testbed.tags[1]));
    cluster.call(second, &["RPUSH", &cart, "old"])?;
    cluster.call(second, &["SET", &lock, "old", "NX"])?;
    begin()?;
    let (mut one, mut other) =
        (send(testbed, second, &["DEL", &cart])?, send(testbed, second, &["DEL", &lock])?);
    let replies = [one.receive()?, other.receive()?];
    one.expect(&["DEL", &cart])?;
    other.expect(&["DEL", &lock])?;
    repeat(testbed, &["RPUSH", &cart, "new"])?;
    other.expect(&["SET", &lock, "new", "NX"])?;
    end()?;
    ensure_finally(
        testbed,
        &[(&["LLEN", &cart], Reply::Integer(20)), (&["GET", &lock], "new".into())],
    )?;
    ensure!(
        replies.iter().all(|it| *it == Reply::Integer(1)),
        "a healthy server answered DEL with {replies:?}"
    );
    Ok(())
}

fn an_interrupted_script_is_atomic(setup: &Setup) -> Result<()> {
    let testbed = setup.start_cluster(Cluster::with_proxies(3)?)?;
    let call = |words: &[&str]| testbed.cluster.call(testbed.owners[1], words);
    let [a, b, c] = ["a", "b", "c"].map(|name| testbed.key(name));
    // The first use of a script at a server would add a round trip before the step.
    testbed.cluster.call(testbed.owners[0], &["SCRIPT", "LOAD", TRANSFER])?;
    for moment in MOMENTS {
        call(&["MSET", &a, "100", &b, "100", &c, "100"])?;
        let audit = ["MGET", &a, &b, &c];
        let seen = interrupt(&testbed, &["EVAL", TRANSFER, "2", &a, &b], moment, |reply| {
            call(&["EVAL", TRANSFER, "2", &b, &c])?;
            let seen = call(&audit)?;
            let balances: Vec<_> = items(&seen).iter().filter_map(number).collect();
            let is_whole =
                balances == [90, 100, 110] || (balances == [100, 90, 110] && !reply.is_ok());
            ensure!(is_whole, Anomaly(format!("the accounts hold {seen} after {reply}")));
            Ok(seen)
        })?;
        ensure_finally(&testbed, &[(&audit, seen)])?;
    }
    Ok(())
}

fn writes_of_an_isolated_owner_erase_nothing(setup: &Setup) -> Result<()> {
    for setup in ["sloppy=false", "sloppy=true"].map(|it| setup.with_policy(it)) {
        let testbed = setup.start(3)?;
        let (cluster, [first, second, _]) = (&testbed.cluster, testbed.owners);
        let [a, b, plain, list] = ["a", "b", "plain", "list"].map(|name| testbed.key(name));
        cluster.call(second, &["MSET", &a, "100", &b, "100", &plain, "100"])?;
        cluster.call(second, &["RPUSH", &list, "old"])?;
        testbed.isolate(first)?;
        cluster.await_connected(&[first], 1)?;
        for words in [&["MSET", &a, "0", &b, "0"][..], &["SET", &plain, "0"]] {
            let reply = send(&testbed, first, words)?.receive()?;
            ensure!(reply.error().is_some(), "an isolated server answered {words:?} with {reply}");
        }
        let path = format!("/v1/kv/0/{}", list.replace('{', "%7B").replace('}', "%7D"));
        let status = cluster.http(first, "DELETE", &path, "")?.status;
        ensure!(matches!(status, 503 | 504), "an isolated server answered DELETE with {status}");
        thread::sleep(testbed.timeout);
        repeat(&testbed, &["INCR", &a])?;
        repeat(&testbed, &["INCR", &plain])?;
        repeat(&testbed, &["RPUSH", &list, "new"])?;
        cluster.network().heal()?;
        ensure_finally(
            &testbed,
            &[
                (&["GET", &a], "120".into()),
                (&["GET", &b], "100".into()),
                (&["GET", &plain], "120".into()),
                (&["LLEN", &list], Reply::Integer(21)),
            ],
        )?;
    }
    Ok(())
}

fn an_interrupted_deletion_erases_no_later_push(setup: &Setup) -> Result<()> {
    let testbed = setup.start_cluster(Cluster::with_proxies(3)?)?;
    for moment in MOMENTS {
        let list = testbed.key(&format!("{moment:?}"));
        testbed.cluster.call(testbed.owners[1], &["RPUSH", &list, "old"])?;
        let length = interrupt(&testbed, &["DEL", &list], moment, |_| {
            repeat(&testbed, &["RPUSH", &list, "new"])
        })?;
        ensure!(
            matches!(length, Reply::Integer(20 | 21)),
            Anomaly(format!("the last push returned {length}"))
        );
        ensure_finally(&testbed, &[(&["LLEN", &list], length)])?;
    }
    Ok(())
}

/// The script keeps the first owner busy for longer than `node.silence_ms`.
fn a_slow_script_stays_isolated(setup: &Setup) -> Result<()> {
    const SAMPLE_LOOPS: u128 = 10_000_000;
    let cluster = Cluster::new(3)?;
    // The script's duration varies with the machine's load, and must reach neither of these limits.
    cluster.configure_all(|server| {
        server.set("node.script_steps_max", u32::MAX);
        server.set("node.request_timeout_ms", 30_000);
    });
    let testbed = setup.start_cluster(cluster)?;
    let ([first, second, _], stock) = (testbed.owners, testbed.key("stock"));
    let sell = |server, loops: u128| {
        send(&testbed, server, &["EVAL", SALE, "1", &stock, &loops.to_string()])
    };
    for work_ms in [650, 650, 1_300] {
        let start = Instant::now();
        let sample = sell(first, SAMPLE_LOOPS)?.receive()?;
        ensure!(sample == Reply::Integer(0), "a sale without stock returned {sample}");
        let loops = SAMPLE_LOOPS * work_ms / start.elapsed().as_millis().max(1);
        testbed.cluster.call(second, &["SET", &stock, "1"])?;
        let mut slow = sell(first, loops)?;
        thread::sleep(Duration::from_millis(450));
        let replies = [sell(second, 0)?.receive()?, slow.receive()?];
        ensure!(replies.iter().all(|it| it.error().is_none()), "a sale failed: {replies:?}");
        let sold: i64 = replies.iter().filter_map(number).sum();
        ensure!(sold == 1, Anomaly(format!("one item was sold {sold} times")));
    }
    ensure_finally(&testbed, &[(&["GET", &stock], "0".into())])
}

fn a_cut_link_delivers_no_job_twice(setup: &Setup) -> Result<()> {
    for setup in ["sloppy=true", "sloppy=false"].map(|it| setup.with_policy(it)) {
        let testbed = setup.start(3)?;
        let (cluster, [first, second, _]) = (&testbed.cluster, testbed.owners);
        let [jobs, a, b, c] = ["jobs", "a", "b", "c"].map(|name| testbed.key(name));
        cluster.call(
            second,
            &["EVAL", "for job = 1, 200 do redis.call('rpush', KEYS[1], job) end", "1", &jobs],
        )?;
        cluster.call(second, &["MSET", &a, "1000", &b, "1000", &c, "1000"])?;
        cluster.network().cut(&[first], &[second])?;
        thread::sleep(Duration::from_secs(1));
        let race = |at_first: &[&str], at_second: &[&str]| {
            let (mut one, mut other) =
                (send(&testbed, first, at_first)?, send(&testbed, second, at_second)?);
            let replies = [one.receive()?, other.receive()?];
            ensure!(
                replies.iter().all(|it| it.error().is_none()),
                "{} failed: {replies:?}",
                at_first[0]
            );
            Ok(replies)
        };
        let mut popped = BTreeSet::new();
        for _ in 0..100 {
            popped.extend(race(&["LPOP", &jobs], &["LPOP", &jobs])?.iter().filter_map(number));
            race(&["EVAL", TRANSFER, "2", &a, &b], &["EVAL", TRANSFER, "2", &b, &c])?;
        }
        ensure!(
            popped.len() == 200,
            Anomaly(format!("200 pops returned {} distinct jobs", popped.len()))
        );
        cluster.network().heal()?;
        let balances = Reply::Array(["0", "1000", "2000"].map(Reply::from).to_vec());
        ensure_finally(
            &testbed,
            &[(&["LLEN", &jobs], Reply::Integer(0)), (&["MGET", &a, &b, &c], balances)],
        )?;
    }
    Ok(())
}

fn an_interrupted_xadd_does_not_rewind_its_group(setup: &Setup) -> Result<()> {
    const ADD: &str = "for job = 1, 100 do redis.call('xadd', KEYS[1], '*', 'job', job) end";
    let testbed = setup.start_cluster(Cluster::with_proxies(3)?)?;
    let call = |words: &[&str]| testbed.cluster.call(testbed.owners[1], words);
    for moment in MOMENTS {
        let stream = testbed.key(&format!("{moment:?}"));
        let read = ["XREADGROUP", "GROUP", "workers", "worker", "STREAMS", &stream, ">"];
        call(&["XGROUP", "CREATE", &stream, "workers", "0", "MKSTREAM"])?;
        let acknowledged =
            interrupt(&testbed, &["XADD", &stream, "*", "job", "interrupted"], moment, |_| {
                let mut acknowledged = 0;
                for _ in 0..10 {
                    call(&["EVAL", ADD, "1", &stream])?;
                    let reply = call(&read)?;
                    let entries = items(&reply).iter().flat_map(items).flat_map(items);
                    let ids: Vec<_> =
                        entries.filter_map(|entry| items(entry).first()?.text()).collect();
                    let words: Vec<_> = ["XACK", &stream, "workers"]
                        .into_iter()
                        .chain(ids.iter().map(String::as_str))
                        .collect();
                    acknowledged += number(&call(&words)?).unwrap_or(0);
                }
                Ok(acknowledged)
            })?;
        ensure!(
            matches!(acknowledged, 1_000 | 1_001),
            Anomaly(format!("{acknowledged} entries were acknowledged"))
        );
        ensure_finally(
            &testbed,
            &[(&read, Reply::Nil), (&["XLEN", &stream], Reply::Integer(acknowledged))],
        )?;
    }
    Ok(())
}

/// The writes may succeed or fail. In both cases they must not outrank the writes that follow them.
fn writes_with_a_fast_clock_erase_no_later_write(setup: &Setup) -> Result<()> {
    const AHEAD: Duration = Duration::from_secs(20);
    let testbed = setup.start(3)?;
    let (cluster, [first, second, _]) = (&testbed.cluster, testbed.owners);
    let [string, queue, session] = ["string", "queue", "session"].map(|name| testbed.key(name));
    let write_all = |value| {
        cluster.call(second, &["SET", &string, value])?;
        cluster.call(second, &["RPUSH", &queue, value])?;
        cluster.call(second, &["HSET", &session, "user", value])
    };
    write_all("old")?;
    ensure!(
        cluster.post(first, &format!("/v1/dev/clock?ahead={}s", AHEAD.as_secs()))?.status == 204
    );
    let writes = [&["SET", &string, "early"][..], &["DEL", &queue], &["DEL", &session]];
    for connection in writes.map(|words| send(&testbed, first, words)) {
        let reply = connection?.receive()?;
        step!("a write with the fast clock returned {reply}");
    }
    ensure!(cluster.post(first, "/v1/dev/clock")?.status == 204);
    let corrected = Instant::now();
    thread::sleep(testbed.timeout);
    write_all("new")?;
    thread::sleep(AHEAD.saturating_sub(corrected.elapsed()));
    ensure_finally(
        &testbed,
        &[
            (&["GET", &string], "new".into()),
            (&["LINDEX", &queue, "-1"], "new".into()),
            (&["HGET", &session, "user"], "new".into()),
        ],
    )
}
