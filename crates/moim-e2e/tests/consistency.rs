//! Consistency levels, siblings, hinted handoff and expiry while servers are down or cut off.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::{Cluster, Reply, Server, TIMEOUT, Workload, Writer, eventually, http, wait_until};

const ALL: [u16; 3] = [1, 2, 3];
const CART: &str = "cart:7";
const CART_PATH: &str = "/v1/kv/carts/cart:7";

/// A cluster with the namespace `carts`, which keeps siblings and uses no fallbacks.
fn start_with_carts(servers: u16) -> Result<Cluster> {
    Cluster::start_with(servers, |server| {
        server.long_timeouts();
        server.flag("--namespace", "carts:conflict=siblings,sloppy=false");
        server.store_sessions();
    })
}

#[test]
#[ignore = "long"]
fn pipelined_transactions_on_different_slots_take_effect_in_order() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.await_all_up(&ALL)?;
    let (mut writer, mut reader) = (cluster.redis(1)?, cluster.redis(2)?);
    let write = move || -> Result<()> {
        for pipeline in 0..10 {
            let mut bytes = Vec::new();
            for number in (1..=10).map(|at| (10 * pipeline + at).to_string()) {
                for key in ["data", "flag"] {
                    let transaction = [&["MULTI"][..], &["SET", key, &number], &["EXEC"]];
                    bytes.extend(transaction.into_iter().flat_map(moim_e2e::redis::command));
                }
            }
            writer.send(&bytes)?;
            for _ in 0..60 {
                let reply = writer.receive()?;
                ensure!(!reply.to_string().contains("(error)"), "{reply}");
            }
        }
        Ok(())
    };
    let mut read = |key| -> Result<u32> {
        Ok(reader.expect(&["GET", key])?.text().map_or(Ok(0), |text| text.parse())?)
    };
    let writing = thread::spawn(write);
    while !writing.is_finished() {
        let (flag, data) = (read("flag")?, read("data")?);
        ensure!(flag <= data, "the flag is {flag}, but the data is {data}");
    }
    writing.join().expect("the writer does not panic")?;
    ensure!(read("flag")? == 100);
    Ok(())
}

#[test]
fn only_levels_that_need_a_dead_server_fail() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let dead = cluster.node_id(3)?;
    cluster.call(1, &["SET", "level", "before"])?;
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    for server in [1, 2] {
        for level in ["ALL", "THREE"] {
            ensure_level_fails(&cluster, server, level, &dead)?;
        }
        for level in ["QUORUM", "ONE"] {
            ensure_level_works(&cluster, server, level)?;
        }
    }
    cluster.moim(&["put", "level", "value", "--w", "ALL"])?.exited_with(5)?;

    cluster.restart(&[3])?;
    eventually("ALL works again", || ensure_level_works(&cluster, 1, "ALL"))
}

fn ensure_level_works(cluster: &Cluster, server: u16, level: &str) -> Result<()> {
    let mut connection = cluster.redis_at(server, level)?;
    connection.expect(&["SET", "level", level])?;
    connection.expect(&["GET", "level"])?;
    let put = cluster.put(server, &format!("/v1/kv/0/level?w={level}"), level)?;
    let get = cluster.get(server, &format!("/v1/kv/0/level?r={level}"))?;
    ensure!((put.status, get.status) == (204, 200), "at {level}: {put:?}, {get:?}");
    Ok(())
}

/// The errors must name the level, the three replicas needed, the two reached and the dead node.
fn ensure_level_fails(cluster: &Cluster, server: u16, level: &str, dead: &str) -> Result<()> {
    let mut connection = cluster.redis_at(server, level)?;
    for words in [&["SET", "level", level][..], &["GET", "level"]] {
        let reply = connection.call(words)?;
        ensure!(reply.error_code() == Some("UNAVAILABLE"), "{words:?} at {level}: {reply}");
        let message = reply.error().unwrap_or_default();
        for fact in [level, "3", "2", dead] {
            let mut words = message.split(|letter: char| !letter.is_alphanumeric());
            ensure!(words.any(|word| word == fact), "the error lacks {fact}: {message}");
        }
    }
    let put = cluster.put(server, &format!("/v1/kv/0/level?w={level}"), level)?;
    let get = cluster.get(server, &format!("/v1/kv/0/level?r={level}"))?;
    for response in [put, get] {
        let problem = response.json()?;
        ensure!(response.status == 503 && response.header("retry-after").is_some(), "{response:?}");
        ensure!(problem["level"] == level && problem["missing"][0]["node"] == dead, "{problem}");
        ensure!(problem["needed"] == 3 && problem["got"] == 2, "{problem}");
    }
    Ok(())
}

#[test]
fn writes_on_both_sides_of_a_cut_become_siblings_or_one_wins() -> Result<()> {
    let cluster = start_with_carts(3)?;
    // A replica makes no siblings until it has confirmed with its peers that its data is current.
    for server in ALL {
        eventually("the namespace takes writes", || {
            in_carts(&cluster, server, &["MOIM.PUT", "other", "x", "W", "ALL"])
        })?;
    }
    cluster.cut(1)?;
    cluster.await_connected(&[1], 1)?;
    cluster.await_connected(&[2, 3], 2)?;
    for (server, fruit, colour) in [(1, "apples", "red"), (2, "pears", "green")] {
        in_carts(&cluster, server, &["MOIM.PUT", CART, fruit, "W", "ONE"])?;
        cluster.redis_at(server, "ONE")?.expect(&["SET", "colour", colour])?;
    }
    cluster.heal()?;
    cluster.await_all_up(&ALL)?;
    ensure_both_siblings_are_returned(&cluster)?;
    ensure_a_context_resolves_siblings(&cluster)?;

    let colour = eventually("the replicas in namespace 0 agree", || {
        let read = |server| cluster.redis_at(server, "ONE")?.expect(&["GET", "colour"]);
        let [first, second, third] = [read(1)?, read(2)?, read(3)?];
        ensure!(first == second && second == third, "{first}, {second}, {third}");
        Ok(first)
    })?;
    ensure!(["red", "green"].map(Reply::from).contains(&colour), "neither write won: {colour}");
    Ok(())
}

fn ensure_both_siblings_are_returned(cluster: &Cluster) -> Result<()> {
    let cart = eventually("a read reaches all replicas", || get_cart(cluster, 3, &["R", "ALL"]))?;
    ensure!(cart.values == ["apples", "pears"], "{cart:?}");
    for server in ALL {
        eventually("every server returns both siblings with one context", || {
            let found = get_cart(cluster, server, &[])?;
            ensure!(found == cart, "server {server} returns {found:?}");
            Ok(())
        })?;
    }
    let response = cluster.get(2, CART_PATH)?;
    let body = response.json()?;
    ensure!(response.status == 300, "{} {body}", response.status);
    let mut values = [0, 1].map(|at| body["siblings"][at]["value"].as_str());
    values.sort_unstable();
    ensure!(values == [Some("YXBwbGVz"), Some("cGVhcnM=")], "expected both in base64: {body}");
    ensure!(body["context"] == cart.context, "{body}");
    ensure!(response.header("x-moim-context") == Some(&cart.context), "{response:?}");

    let mut connection = cluster.redis(1)?;
    connection.expect(&["SELECT", "carts"])?;
    let reply = connection.call(&["GET", CART])?;
    ensure!(reply.error_code() == Some("CONFLICT") && reply.to_string().contains('2'), "{reply}");
    Ok(())
}

fn ensure_a_context_resolves_siblings(cluster: &Cluster) -> Result<()> {
    let ensure_cart = |values: &[&str]| {
        ALL.into_iter().try_for_each(|server| {
            let cart = get_cart(cluster, server, &[])?;
            ensure!(cart.values == values, "server {server} returns {cart:?}, not {values:?}");
            Ok(())
        })
    };
    let context = get_cart(cluster, 3, &[])?.context;
    in_carts(cluster, 3, &["MOIM.PUT", CART, "both", "CONTEXT", &context])?;
    ensure_cart(&["both"])?;
    // A write without a context adds a sibling.
    in_carts(cluster, 2, &["MOIM.PUT", CART, "more"])?;
    ensure_cart(&["both", "more"])?;

    let read = cluster.get(1, CART_PATH)?;
    let header = ("X-Moim-Context", read.header("x-moim-context").context("no context header")?);
    let written = http::request(cluster.addresses(1).http, "PUT", CART_PATH, &[header], b"all")?;
    ensure!(written.status == 204, "{written:?}");
    ensure_cart(&["all"])
}

/// The reply to `MOIM.GET`, with the values sorted.
#[derive(Debug, PartialEq)]
struct Cart {
    context: String,
    values: Vec<String>,
}

fn get_cart(cluster: &Cluster, server: u16, options: &[&str]) -> Result<Cart> {
    let reply = in_carts(cluster, server, &[&["MOIM.GET", CART], options].concat())?;
    let Reply::Array(items) = &reply else { bail!("MOIM.GET returned {reply}") };
    let context = items.first().and_then(Reply::text).context("MOIM.GET returned no context")?;
    let value = |sibling: &Reply| match sibling {
        Reply::Array(fields) => fields.first()?.text(),
        _ => None,
    };
    let values = items[1..].iter().map(value).collect::<Option<Vec<_>>>();
    let mut values = values.with_context(|| format!("a sibling has no value: {reply}"))?;
    values.sort_unstable();
    Ok(Cart { context, values })
}

fn in_carts(cluster: &Cluster, server: u16, words: &[&str]) -> Result<Reply> {
    let mut connection = cluster.redis(server)?;
    connection.expect(&["SELECT", "carts"])?;
    connection.expect(words)
}

#[test]
fn fallbacks_keep_writes_until_the_owners_return() -> Result<()> {
    let cluster = start_with_carts(5)?;
    let owners = cluster.owners("{basket}")?;
    let others: Vec<u16> = (1..=5).filter(|server| !owners.contains(server)).collect();
    let &[first, second] = &others[..] else { bail!("the owners are {owners:?}") };
    cluster.kill(&owners)?;
    cluster.await_connected(&others, 2)?;

    let strict = cluster.put(first, "/v1/kv/carts/{basket}?w=1", "x")?;
    ensure!(strict.status == 503, "a strict namespace used a fallback: {strict:?}");
    let reply = cluster.redis_at(first, "ALL")?.call(&["SET", "{basket}", "x"])?;
    ensure!(reply.error_code() == Some("UNAVAILABLE"), "two fallbacks counted as three: {reply}");

    let workload = Workload { prefix: "{basket}", level: Some("ONE"), ..Workload::default() };
    let keys = u64::from(workload.keys);
    let written = Writer::fill(&cluster, &[first], workload)?;
    written.ensure_no_errors()?;
    // At ONE, a write is acknowledged before the second fallback has it.
    eventually("the other fallback has the writes", || {
        written.verify_at(&cluster, &[second], "ONE")
    })?;
    let hints = count_hints(&cluster, &others)?;
    ensure!(hints >= keys, "{hints} hints for {keys} keys");
    // Once this write is durable on both fallbacks, so are all the hints that were counted.
    cluster.redis_at(first, "TWO")?.expect(&["SET", "{basket}", "x"])?;
    for server in others.iter().copied() {
        cluster.kill(&[server])?;
        cluster.launch(server)?;
        eventually("the hints are back after a crash", || {
            let found = count_hints(&cluster, &others)?;
            ensure!(found >= hints, "{found} of {hints}");
            Ok(())
        })?;
    }

    cluster.restart(&owners)?;
    wait_until("all hints are delivered", || Ok(count_hints(&cluster, &cluster.running())? == 0))?;
    cluster.await_equal_replicas(&written.keys())?;
    written.verify_at(&cluster, &owners, "ONE")
}

fn count_hints(cluster: &Cluster, servers: &[u16]) -> Result<u64> {
    let hints = |server: &u16| {
        cluster.status(*server)?["local"]["hints"].as_u64().context("the status has no hint count")
    };
    servers.iter().map(hints).sum()
}

#[test]
#[ignore = "long"]
fn values_expire_on_every_server() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    outlive(&cluster, "key", "ALL", || ensure_everywhere(&cluster, "key", &Reply::from("v")))?;
    ensure_everywhere(&cluster, "key", &Reply::Nil)
}

#[test]
#[ignore = "long"]
fn values_expire_on_a_server_that_was_down() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let bring_back = || {
        cluster.restart(&[3])?;
        cluster.await_all_up(&ALL)
    };
    cluster.redis_at(1, "ALL")?.expect(&["SET", "overwritten", "old"])?;
    // Server 3 stores this key, and is down when it expires.
    let expiry = set_expiring(&cluster, "stored", "ALL", Duration::from_secs(2))?;
    cluster.kill(&[3])?;
    cluster.await_connected(&[1, 2], 2)?;
    // Server 3 is down for the whole life of these.
    set_expiring(&cluster, "overwritten", "QUORUM", Duration::from_secs(1))?;
    let last = set_expiring(&cluster, "missed", "QUORUM", Duration::from_secs(1))?;
    sleep_until(expiry.max(last));
    bring_back()?;
    ensure_everywhere(&cluster, "stored", &Reply::Nil)?;
    ensure_everywhere(&cluster, "missed", &Reply::Nil)?;
    for server in [3, 1, 2] {
        let reply = cluster.call(server, &["GET", "overwritten"])?;
        ensure!(reply == Reply::Nil, "the older value came back on server {server}: {reply}");
    }
    // At ONE, server 3 returns its older value until it has been repaired.
    eventually("server 3 is repaired", || ensure_everywhere(&cluster, "overwritten", &Reply::Nil))
}

#[test]
#[ignore = "long"]
fn a_value_that_a_server_missed_expires_after_its_return() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    cluster.kill(&[3])?;
    outlive(&cluster, "key", "QUORUM", || {
        cluster.restart(&[3])?;
        cluster.await_all_up(&ALL)?;
        let replies = [cluster.call(3, &["GET", "key"])?, cluster.call(3, &["PTTL", "key"])?];
        let is_alive = replies[0] == Reply::from("v") && matches!(replies[1], Reply::Integer(1..));
        if !is_alive {
            // The next attempt needs the server down again.
            cluster.kill(&[3])?;
            bail!("server 3 returns {replies:?}");
        }
        Ok(())
    })?;
    ensure_everywhere(&cluster, "key", &Reply::Nil)
}

/// Writes a value, runs `check` during its life, and sleeps until it has expired.
///
/// If the check fails after the value may have expired, the machine was too slow for this
/// lifetime, and the attempt is repeated with a longer one.
fn outlive(
    cluster: &Cluster,
    key: &str,
    level: &str,
    check: impl Fn() -> Result<()>,
) -> Result<()> {
    let mut life = Duration::from_secs(3);
    loop {
        let began = Instant::now();
        let expiry = set_expiring(cluster, key, level, life)?;
        match check() {
            Ok(()) => {
                sleep_until(expiry);
                return Ok(());
            }
            Err(_) if began.elapsed() >= life && life < TIMEOUT => life *= 2,
            Err(error) => return Err(error),
        }
    }
}

/// Returns a time by which the value has expired.
fn set_expiring(cluster: &Cluster, key: &str, level: &str, life: Duration) -> Result<Instant> {
    let milliseconds = life.as_millis().to_string();
    cluster.redis_at(1, level)?.expect(&["SET", key, "v", "PX", &milliseconds])?;
    Ok(Instant::now() + life + Duration::from_millis(100))
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

fn ensure_everywhere(cluster: &Cluster, key: &str, expected: &Reply) -> Result<()> {
    for level in ["ONE", "QUORUM"] {
        for server in ALL {
            let reply = cluster.redis_at(server, level)?.call(&["GET", key])?;
            ensure!(reply == *expected, "GET {key} at {level} on server {server}: {reply}");
        }
    }
    Ok(())
}
