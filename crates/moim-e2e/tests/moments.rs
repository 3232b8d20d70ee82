//! Commands about all keys beside other clients: each must see or change the database at one moment.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, step};

const SEAT: &str =
    "if #redis.call('KEYS', ARGV[1]) >= 3 then return 0 end redis.call('SET', KEYS[1], 1) return 1";
const COUNTED_SEAT: &str =
    "if redis.call('DBSIZE') >= 3 then return 0 end redis.call('SET', KEYS[1], 1) return 1";
const WRITER: &str = "if #redis.call('KEYS', 'reader:*') > 0 then return 0 end redis.call('SET', KEYS[1], 1) return 1";
const READER: &str = "if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end redis.call('SET', KEYS[2], 1) return 1";
const MEMBER: &str = "if #redis.call('KEYS', 'member:*') == 0 then redis.call('DEL', KEYS[2]) end
    redis.call('SET', KEYS[1], 1) return redis.call('RPUSH', KEYS[2], KEYS[1])";

/// Clients of one database, spread over some servers.
struct Clients(Vec<Connection>);

impl Clients {
    fn connect(cluster: &Cluster, servers: &[u16], database: &str) -> Result<Self> {
        let connect = |&server| {
            let mut client = cluster.redis(server)?;
            eventually("the server knows the database", || client.expect(&["SELECT", database]))?;
            Ok(client)
        };
        servers.iter().cycle().take(8).map(connect).collect::<Result<_>>().map(Self)
    }

    /// Empties the database, and lets some clients start at once. Returns their numbers in order.
    fn race(
        &mut self,
        count: usize,
        run: impl Fn(usize, &mut Connection) -> Result<Reply> + Sync,
    ) -> Result<Vec<i64>> {
        self.0[0].expect(&["FLUSHDB"])?;
        let start = Barrier::new(count);
        let run = |at, client| {
            start.wait();
            match run(at, client)? {
                Reply::Integer(number) => Ok(number),
                other => bail!("{other}"),
            }
        };
        thread::scope(|scope| {
            let clients = self.0.iter_mut().take(count).enumerate();
            let threads: Vec<_> =
                clients.map(|(at, it)| scope.spawn(move || run(at, it))).collect();
            threads.into_iter().map(|it| it.join().expect("a client does not panic")).collect()
        })
    }

    fn race_programs(&mut self) -> Result<()> {
        for (script, prefix) in [(SEAT, "seat"), (SEAT, "{room}seat"), (COUNTED_SEAT, "seat")] {
            let wins = self.race(8, |at, it| {
                it.expect(&["EVAL", script, "1", &format!("{prefix}:{at}"), &format!("{prefix}:*")])
            })?;
            ensure!(wins.iter().sum::<i64>() == 3, "{script}: {wins:?}");
        }
        let wins = self.race(4, |at, it| match at {
            0 => it.expect(&["EVAL", WRITER, "1", "writer"]),
            _ => it.expect(&["EVAL", READER, "2", "writer", &format!("reader:{at}")]),
        })?;
        ensure!(wins == [1, 0, 0, 0] || wins == [0, 1, 1, 1], "{wins:?}");
        let mut notes = self.race(4, |at, it| {
            it.expect(&["EVAL", MEMBER, "2", &format!("member:{at}"), "notes"])
        })?;
        notes.sort_unstable();
        ensure!(notes == [1, 2, 3, 4], "{notes:?}");
        let mut seen = self.race(6, |at, it| {
            let replies = transact(it, &[&format!("SET seat:{at} 1"), "KEYS seat:*"])?;
            Ok(Reply::Integer(i64::try_from(items(&items(&replies)?[1])?.len())?))
        })?;
        seen.sort_unstable();
        ensure!(seen == [1, 2, 3, 4, 5, 6], "{seen:?}");
        Ok(())
    }

    /// Runs `check` while another client keeps renaming one key, until that key is gone.
    fn beside_renames(&mut self, check: impl FnOnce(&mut Connection) -> Result<()>) -> Result<()> {
        let [checker, mover, ..] = &mut self.0[..] else { bail!("too few clients") };
        mover.expect(&["SET", "job:0", "1"])?;
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let renames = scope.spawn(|| -> Result<()> {
                for name in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let reply = mover.call(&[
                        "RENAME",
                        &format!("job:{name}"),
                        &format!("job:{}", name + 1),
                    ])?;
                    if !reply.is_ok() {
                        ensure!(reply.error_code() == Some("ERR"), "{reply}");
                        break;
                    }
                }
                Ok(())
            });
            let checked = check(checker);
            is_done.store(true, Ordering::Relaxed);
            renames.join().expect("the client does not panic").and(checked)
        })
    }

    fn list_and_flush_beside_renames(&mut self, keys: usize, rounds: usize) -> Result<()> {
        fill(&mut self.0[0], keys)?;
        self.beside_renames(|client| {
            for _ in 0..rounds {
                let listed = client.expect(&["KEYS", "job:*"])?;
                ensure!(items(&listed)?.len() == 1, "{listed}");
            }
            Ok(())
        })?;
        self.0[0].expect(&["FLUSHDB"])?;
        for command in ["FLUSHDB", "FLUSHALL"].into_iter().cycle().take(rounds) {
            fill(&mut self.0[0], 100)?;
            self.beside_renames(|client| client.expect(&[command]).map(drop))?;
            let left = self.0[0].expect(&["KEYS", "*"])?;
            ensure!(items(&left)?.is_empty(), "{command} has left {left}");
        }
        Ok(())
    }
}

fn items(reply: &Reply) -> Result<&[Reply]> {
    if let Reply::Array(items) = reply { Ok(items) } else { bail!("{reply}") }
}

fn transact(client: &mut Connection, lines: &[&str]) -> Result<Reply> {
    for line in ["MULTI"].iter().chain(lines) {
        client.expect(&line.split(' ').collect::<Vec<_>>())?;
    }
    Ok(client.call(&["EXEC"])?)
}

fn fill(client: &mut Connection, keys: usize) -> Result<()> {
    let names: Vec<_> = (0..keys).map(|number| format!("key:{number}:value")).collect();
    for names in names.chunks(500) {
        let pairs = names.iter().flat_map(|name| [name.as_str(), "1"]);
        client.expect(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Before each swap, the hidden database gets a higher version. No read may return less than an earlier read has.
fn swap_beside_readers(cluster: &Cluster, servers: &[u16], swaps: i64) -> Result<()> {
    let (mut readers, mut swapper) = (Clients::connect(cluster, servers, "2")?, cluster.redis(1)?);
    readers.0[0].expect(&["SET", "version", "0"])?;
    swapper.expect(&["SELECT", "3"])?;
    let (highest, is_done) = (AtomicI64::new(0), AtomicBool::new(false));
    let read = |client: &mut Connection| -> Result<()> {
        while !is_done.load(Ordering::SeqCst) {
            let floor = highest.load(Ordering::SeqCst);
            let version: i64 =
                client.expect(&["GET", "version"])?.text().unwrap_or_default().parse()?;
            ensure!(version >= floor, "version {version} was read after {floor}");
            highest.fetch_max(version, Ordering::SeqCst);
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> =
            readers.0.iter_mut().take(servers.len()).map(|it| scope.spawn(|| read(it))).collect();
        let swapped = (1..=swaps).try_for_each(|version| {
            swapper.expect(&["SET", "version", &version.to_string()])?;
            swapper.expect(&["SWAPDB", "2", "3"]).map(drop)
        });
        is_done.store(true, Ordering::SeqCst);
        threads
            .into_iter()
            .try_for_each(|it| it.join().expect("a reader does not panic"))
            .and(swapped)
    })
}

/// Scripts number themselves by counting the keys of their database. No number may occur twice in one database.
fn swap_beside_scripts(cluster: &Cluster, servers: &[u16]) -> Result<()> {
    const NUMBERED: &str = "return redis.call('SET', KEYS[1], #redis.call('KEYS', 'seat:*'))";
    let mut groups =
        [Clients::connect(cluster, servers, "5")?, Clients::connect(cluster, servers, "6")?];
    let (mut swapper, seats, is_done) =
        (cluster.redis(1)?, AtomicI64::new(0), AtomicBool::new(false));
    let take_seats = |client: &mut Connection| -> Result<()> {
        while !is_done.load(Ordering::SeqCst) {
            let seat = format!("seat:{}", seats.fetch_add(1, Ordering::SeqCst));
            client.expect(&["EVAL", NUMBERED, "1", &seat])?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let clients = groups.iter_mut().flat_map(|it| &mut it.0[..4]);
        let threads: Vec<_> = clients.map(|it| scope.spawn(|| take_seats(it))).collect();
        let swapped = (0..8).try_for_each(|_| swapper.expect(&["SWAPDB", "5", "6"]).map(drop));
        is_done.store(true, Ordering::SeqCst);
        threads
            .into_iter()
            .try_for_each(|it| it.join().expect("a client does not panic"))
            .and(swapped)
    })?;
    for Clients(clients) in &mut groups {
        let (client, mut numbers) = (&mut clients[0], Vec::new());
        for seat in items(&client.expect(&["KEYS", "seat:*"])?)? {
            let number = client.expect(&["GET", &seat.text().unwrap_or_default()])?;
            numbers.push(number.text().unwrap_or_default().parse::<usize>()?);
        }
        numbers.sort_unstable();
        ensure!(numbers.iter().copied().eq(0..numbers.len()), "{numbers:?}");
    }
    Ok(())
}

#[test]
fn a_script_lists_a_key_under_the_type_that_it_has() -> Result<()> {
    const SCRIPT: &str =
        "local lists = redis.call('SCAN', 0, 'MATCH', 't*', 'COUNT', 5000, 'TYPE', 'list')[2]
        return #lists - tonumber(redis.call('GET', 'lists'))";
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let (mut lister, mut writer) = (cluster.redis(1)?, cluster.redis(2)?);
    fill(&mut writer, 2_000)?;
    writer.expect(&["SET", "lists", "0"])?;
    thread::scope(|scope| {
        let listings = scope.spawn(|| {
            (0..10).try_for_each(|_| {
                let surplus = lister.expect(&["EVAL", SCRIPT, "0"])?;
                ensure!(surplus == Reply::Integer(0), "{surplus}");
                Ok(())
            })
        });
        while !listings.is_finished() {
            transact(&mut writer, &["DEL t", "RPUSH t 1", "SET lists 1"])?;
            writer.expect(&["MSET", "t", "1", "lists", "0"])?;
        }
        listings.join().expect("the client does not panic")
    })
}

#[test]
#[ignore = "long"]
fn no_reader_sees_a_part_of_a_flush_in_a_consistent_namespace() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.shell(1, "moim namespace create jobs --for queue")?.successful()?;
    let mut clients = Clients::connect(&cluster, &[1, 2], "jobs")?;
    let [flusher, reader, ..] = &mut clients.0[..] else { bail!("too few clients") };
    fill(flusher, 12_000)?;
    let names: Vec<_> = (0..20).map(|number| format!("key:{}:value", number * 600)).collect();
    let exists: Vec<_> = ["EXISTS"].into_iter().chain(names.iter().map(String::as_str)).collect();
    thread::scope(|scope| {
        let flush = scope.spawn(|| flusher.expect(&["FLUSHDB"]));
        while !flush.is_finished() {
            let found = reader.expect(&exists)?;
            ensure!(matches!(found, Reply::Integer(0 | 20)), "{found} of 20 keys exist");
        }
        flush.join().expect("the client does not panic").map(drop)
    })
}

#[test]
#[ignore = "long"]
fn a_flush_in_one_step_leaves_all_keys_or_none_if_its_server_dies() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.shell(1, "moim namespace create jobs --for queue")?.successful()?;
    for (database, keys, delay_ms) in [("jobs", 8_000, 100), ("jobs", 8_000, 300), ("0", 250, 20)] {
        let mut clients = Clients::connect(&cluster, &[1, 2], database)?;
        let [flusher, reader, ..] = &mut clients.0[..] else { bail!("too few clients") };
        eventually("the keys are written", || fill(flusher, keys))?;
        flusher.send(&command(&["FLUSHDB"]))?;
        thread::sleep(Duration::from_millis(delay_ms));
        cluster.kill(&[1])?;
        let left = items(&eventually("a listing works", || reader.expect(&["KEYS", "*"]))?)?.len();
        step!("{left} of {keys} keys are left in {database}");
        ensure!(left == 0 || left == keys);
        cluster.restart(&[1])?;
        cluster.await_all_up(&[1, 2, 3])?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_flush_that_cannot_be_atomic_changes_nothing() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    cluster.shell(1, "moim namespace create jobs --for queue")?.successful()?;
    let (mut jobs, mut other) = (Clients::connect(&cluster, &[1], "jobs")?, cluster.redis(1)?);
    fill(&mut jobs.0[0], 66_000)?;
    fill(&mut other, 300)?;
    for flush in ["FLUSHDB", "FLUSHALL"] {
        let refused = jobs.0[0].call(&[flush])?;
        ensure!(refused.error_code() == Some("TOOLARGE"), "{refused}");
        ensure!(refused.to_string().contains("SCAN and UNLINK"), "{refused}");
    }
    ensure!(jobs.0[0].expect(&["DBSIZE"])? == Reply::Integer(66_000));
    ensure!(other.expect(&["DBSIZE"])? == Reply::Integer(300));
    Ok(())
}

/// The script takes its lock only if there is no reader, and a reader then checks for that lock. Both must not win.
#[test]
#[ignore = "long"]
fn a_script_whose_server_pauses_does_not_write_after_an_outdated_listing() -> Result<()> {
    const SLOW_WRITER: &str = "if #redis.call('KEYS', 'reader:*') > 0 then return 0 end
        for _ = 1, 3000000 do end
        redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1) return 1";
    let cluster = Cluster::start(5)?;
    for (paused, delay_ms) in (1..=5).zip([10, 20, 30, 45, 60]) {
        let (mut writer, mut reader) = (cluster.redis(paused)?, cluster.redis(paused % 5 + 1)?);
        eventually("the database is empty", || reader.expect(&["FLUSHDB"]))?;
        writer.expect(&["SCRIPT", "LOAD", SLOW_WRITER])?;
        writer.send(&command(&["EVAL", SLOW_WRITER, "2", "writer", "other"]))?;
        thread::sleep(Duration::from_millis(delay_ms));
        cluster.pause(paused)?;
        let reader_wins = thread::scope(|scope| {
            let resumed = scope.spawn(|| {
                thread::sleep(Duration::from_millis(1_800));
                cluster.resume(paused)
            });
            let wins = reader.call(&["EVAL", READER, "2", "writer", "reader:1"]);
            resumed.join().expect("the resumption does not panic")?;
            anyhow::Ok(wins? == Reply::Integer(1))
        })?;
        step!("the reader wins: {reader_wins}; the writer gets {}", writer.receive()?);
        cluster.await_all_up(&cluster.founders())?;
        let locks = eventually("a read works", || reader.expect(&["EXISTS", "writer"]))?;
        ensure!(!reader_wins || locks == Reply::Integer(0), "both have won");
    }
    Ok(())
}

/// Runs `background` again and again until `check` has ended.
fn beside(
    mut background: impl FnMut() -> Result<()> + Send,
    check: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let repeated = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                background()?;
            }
            Ok(())
        });
        let checked = check();
        is_done.store(true, Ordering::Relaxed);
        repeated.join().expect("the client does not panic").and(checked)
    })
}

fn number(client: &mut Connection, read: &[&str]) -> Result<i64> {
    Ok(client.expect(read)?.text().map_or(Ok(0), |it| it.parse())?)
}

/// Each lease is created after the one before it has expired.
#[test]
#[ignore = "long"]
fn keys_lists_no_expired_key_beside_its_successor() -> Result<()> {
    let cluster = &Cluster::start_with(3, Server::long_timeouts)?;
    let mut clients = Clients::connect(cluster, &[1, 2], "7")?;
    let [lister, holder, ..] = &mut clients.0[..] else { bail!("too few clients") };
    fill(holder, 20_000)?;
    let mut lease = 0;
    let renew = || {
        if holder.expect(&["EXISTS", &format!("lease:{lease}")])? == Reply::Integer(0) {
            lease += 1;
            holder.expect(&["SET", &format!("lease:{lease}"), "1", "PX", "150"])?;
        }
        Ok(())
    };
    beside(renew, || {
        (0..40).try_for_each(|_| {
            let listed = lister.expect(&["KEYS", "lease:*"])?;
            ensure!(items(&listed)?.len() <= 1, "{listed}");
            Ok(())
        })
    })
}

/// A copy that arrives after a read of its target must have every earlier write of its source.
#[test]
#[ignore = "long"]
fn a_copy_to_another_database_takes_effect_at_one_moment() -> Result<()> {
    let cluster = &Cluster::start_with(3, Server::long_timeouts)?;
    let (mut sources, mut targets) =
        (Clients::connect(cluster, &[1, 2], "8")?, Clients::connect(cluster, &[2], "9")?);
    let [copier, writer, ..] = &mut sources.0[..] else { bail!("too few clients") };
    // A larger value takes longer from its read to its write.
    let fields: Vec<_> = (0..6_000).map(|number| number.to_string()).collect();
    let words = ["HSET", "hash"].into_iter().chain(fields.iter().map(String::as_str));
    writer.expect(&words.collect::<Vec<_>>())?;
    let (mut written, mut copied) = (0, 0);
    let write_and_read = || {
        writer.expect(&["HSET", "hash", "version", &(written + 1).to_string()])?;
        let found = number(&mut targets.0[0], &["HGET", "hash", "version"])?;
        ensure!(found == copied || found >= written, "{found} has arrived after {written}");
        (written, copied) = (written + 1, found);
        Ok(())
    };
    let copy = ["COPY", "hash", "hash", "DB", "9", "REPLACE"];
    beside(write_and_read, || (0..40).try_for_each(|_| copier.expect(&copy).map(drop)))
}

/// Only database 10 has a writer, so database 11 must not change between two swaps.
#[test]
#[ignore = "long"]
fn a_pipeline_follows_a_swap_of_its_database() -> Result<()> {
    let cluster = &Cluster::start_with(3, Server::long_timeouts)?;
    let (mut writers, mut swappers) =
        (Clients::connect(cluster, &[2], "10")?, Clients::connect(cluster, &[1], "11")?);
    let (writer, swapper) = (&mut writers.0[0], &mut swappers.0[0]);
    let script = "return redis.call('INCRBY', KEYS[1], 1 + #redis.call('KEYS', '*'))";
    let pipeline = command(&["EVAL", script, "1", "count"]);
    let write = || {
        writer.send(&pipeline.repeat(20))?;
        (0..20).try_for_each(|_| {
            let reply = writer.receive()?;
            ensure!(reply.error().is_none(), "{reply}");
            Ok(())
        })
    };
    beside(write, || {
        (0..6).try_for_each(|_| {
            swapper.expect(&["SWAPDB", "10", "11"])?;
            let first = number(swapper, &["GET", "count"])?;
            (0..20).try_for_each(|_| {
                ensure!(
                    number(swapper, &["GET", "count"])? == first,
                    "the count has changed from {first}"
                );
                Ok(())
            })
        })
    })
}

#[test]
#[ignore = "long"]
fn a_copy_does_not_wait_for_its_own_hold_after_a_swap() -> Result<()> {
    let cluster = &Cluster::start_with(3, Server::long_timeouts)?;
    let mut clients = Clients::connect(cluster, &[1, 2], "0")?;
    let [copier, swapper, ..] = &mut clients.0[..] else { bail!("too few clients") };
    copier.expect(&["SET", "key", "value"])?;
    copier.expect(&["COPY", "key", "key", "DB", "7"])?;
    beside(
        || copier.expect(&["COPY", "key", "key", "DB", "7", "REPLACE"]).map(drop),
        || (0..8).try_for_each(|_| swapper.expect(&["SWAPDB", "0", "7"]).map(drop)),
    )
}

fn check_moments(count: u16, presets: &[&str], rounds: usize, keys: usize) -> Result<()> {
    let cluster = Cluster::start_with(count, Server::long_timeouts)?;
    let servers = cluster.founders();
    for preset in presets {
        let option = if *preset == "slots" {
            "mode=consistent".to_owned()
        } else {
            format!("--for {preset}")
        };
        cluster.shell(1, &format!("moim namespace create {preset} {option}"))?.successful()?;
    }
    for database in ["0"].iter().chain(presets) {
        step!("programs, KEYS and flushes in {database}");
        let mut clients = Clients::connect(&cluster, &servers, database)?;
        (0..rounds).try_for_each(|_| clients.race_programs())?;
        clients.list_and_flush_beside_renames(if *database == "0" { keys } else { 200 }, rounds)?;
    }
    step!("swaps");
    swap_beside_scripts(&cluster, &servers)?;
    swap_beside_readers(&cluster, &servers, 4 * i64::try_from(rounds)?)
}

#[test]
fn commands_about_all_keys_see_one_moment_on_three_servers() -> Result<()> {
    check_moments(3, &["locks"], 4, 10_000)
}

#[test]
fn commands_about_all_keys_see_one_moment_on_one_server() -> Result<()> {
    check_moments(1, &[], 4, 10_000)
}

#[test]
#[ignore = "long"]
fn commands_about_all_keys_see_one_moment_on_five_servers() -> Result<()> {
    check_moments(5, &["locks", "queue", "slots"], 20, 20_000)
}

#[test]
#[ignore = "long, timed"]
fn listings_see_one_moment_beside_a_paused_and_a_dead_server() -> Result<()> {
    let cluster = Cluster::start(3)?;
    // The first server of the ring gives the turns, so each server fails once.
    for failed in 1..=3 {
        let others: Vec<u16> = (1..=3).filter(|it| *it != failed).collect();
        let mut clients = Clients::connect(&cluster, &others, "0")?;
        for is_killed in [false, true] {
            step!("server {failed} is {}", if is_killed { "killed" } else { "paused" });
            if is_killed {
                cluster.kill(&[failed])?;
            } else {
                cluster.pause(failed)?;
            }
            (0..3).try_for_each(|_| clients.race_programs())?;
            clients.list_and_flush_beside_renames(200, 3)?;
            if is_killed {
                cluster.restart(&[failed])?;
            } else {
                cluster.resume(failed)?;
            }
            cluster.await_all_up(&[1, 2, 3])?;
        }
    }
    Ok(())
}

#[test]
fn a_program_lists_in_its_own_order_and_with_many_patterns() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut client = cluster.redis(1)?;
    fill(&mut client, 200)?;

    step!("a SCAN keeps its place among writes, or the transaction changes nothing");
    let refused = transact(&mut client, &["SET new 1", "SCAN 0 COUNT 50", "DEL key:0:value"])?;
    ensure!(refused.error_code() == Some("EXECABORT"), "{refused}");
    ensure!(client.expect(&["EXISTS", "new", "key:0:value"])? == Reply::Integer(1));
    let replies = transact(&mut client, &["SET new 1", "SCAN 0 COUNT 500", "DEL new"])?;
    ensure!(items(&items(&items(&replies)?[1])?[1])?.len() == 201, "{replies}");

    step!("scripts delete the matches of 120 patterns");
    let patterns: Vec<_> = (0..120).map(|number| format!("key:{number}:*")).collect();
    for listing in
        ["redis.call('KEYS', pattern)", "redis.call('SCAN', 0, 'MATCH', pattern, 'COUNT', 1000)[2]"]
    {
        fill(&mut client, 200)?;
        let script = format!(
            "local sum = 0 for _, pattern in ipairs(ARGV) do sum = sum + redis.call('DEL', unpack({listing})) end return sum"
        );
        let words = ["EVAL", &script, "0"].into_iter().chain(patterns.iter().map(String::as_str));
        ensure!(client.expect(&words.collect::<Vec<_>>())? == Reply::Integer(120));
        ensure!(client.expect(&["DBSIZE"])? == Reply::Integer(80));
    }

    step!("one node's cluster port flushes the whole database");
    let script = "redis.call('KEYS', '*') return redis.call('FLUSHDB')";
    for flush in [&["FLUSHDB"][..], &["EVAL", script, "0"]] {
        fill(&mut client, 50)?;
        Connection::open(cluster.addresses(2).cluster)?.expect(flush)?;
        ensure!(client.expect(&["DBSIZE"])? == Reply::Integer(0));
    }
    Ok(())
}
