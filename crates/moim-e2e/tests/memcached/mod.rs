//! The Memcached port on real processes.
//!
//! | file | contents |
//! |---|---|
//! | this one | replies, failures of nodes, concurrency, users and settings |
//! | `binary` | the binary protocol and SASL |
//! | `libraries` | memcached itself, and the test suites of client libraries |
//! | `transcript`, `client` | the format of `same.txt` and `own.txt`, and a small client |

mod binary;
mod client;
mod libraries;
mod transcript;

use std::thread;

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::{Cluster, Reply, Server, eventually, wait_until};

use self::client::Client;

const ALL: [u16; 3] = [1, 2, 3];

/// The replies that memcached gives too.
const SAME: &str = include_str!("same.txt");

fn start(founders: u16, configure: impl Fn(&mut Server)) -> Result<Cluster> {
    Cluster::start_with(founders, |server| {
        server.long_timeouts();
        server.serve_memcached();
        // This is the default limit of memcached.
        server.set("cluster.max_pair_bytes", 1 << 20);
        configure(server);
    })
}

fn connect(cluster: &Cluster, server: u16) -> Result<Client> {
    Client::open(cluster.addresses(server).memcached())
}

fn connect_all(cluster: &Cluster) -> Result<Vec<Client>> {
    cluster.running().into_iter().map(|server| connect(cluster, server)).collect()
}

#[test]
fn three_nodes_reply_like_memcached_and_keep_items_when_one_is_killed() -> Result<()> {
    let cluster = start(3, |_| {})?;
    cluster.await_all_up(&ALL)?;
    transcript::play(SAME, &mut connect_all(&cluster)?, None)?;
    transcript::play(
        include_str!("own.txt"),
        &mut connect_all(&cluster)?,
        Some(cluster.redis(1)?),
    )?;
    ensure!(cluster.metric(1, "moim_memcached_hits_total")? > 0.0);

    // More keys than one batch of requests takes.
    let keys: Vec<_> = (0..1_100).map(|number| format!("key{number}")).collect();
    let store = |(at, key)| format!("{} {key} {at} 0 1 noreply\r\nv", ["set", "add"][at / 1_000]);
    let mut lines: Vec<_> = keys.iter().enumerate().map(store).collect();
    let gets = format!("gets {}", keys.join(" "));
    lines.push(gets.clone());
    let items = connect(&cluster, 1)?.pipeline(&lines)?;
    ensure!(
        items.len() == 2 * keys.len() + 1,
        "{} lines, ending with {:?}",
        items.len(),
        items.last()
    );
    ensure!(items[2 * 1_099].starts_with("VALUE key1099 1099 1 "));

    cluster.kill(&[1])?;
    cluster.await_connected(&[2, 3], 2)?;
    ensure!(connect(&cluster, 2)?.pipeline(&[&gets])? == items, "values, flags or tokens changed");
    cluster.kill(&[2, 3])?;
    cluster.start_founders()?;
    cluster.await_all_up(&ALL)?;
    ensure!(connect(&cluster, 1)?.pipeline(&[&gets])? == items, "a restart changed items");
    let gats = format!("gats 100000 {}", keys.join(" "));
    ensure!(connect(&cluster, 3)?.pipeline(&[gats])? == items, "touching changed items");
    Ok(())
}

#[test]
fn a_get_of_many_keys_is_one_request_with_the_items_of_single_gets() -> Result<()> {
    let cluster = start(3, |_| {})?;
    cluster.await_all_up(&ALL)?;
    let mut client = connect(&cluster, 1)?;
    let keys: Vec<_> = (0..100).map(|number| format!("key{number}")).collect();
    // The first key is missing, and the second is a counter.
    cluster.redis(1)?.expect(&["INCR", &keys[1]])?;
    for (flags, key) in keys.iter().enumerate().skip(2) {
        client.expect(&[&format!("set {key} {flags} 0 1"), "v"], &["STORED"])?;
    }
    let mut expected = Vec::new();
    for key in &keys {
        expected.extend(client.pipeline(&[format!("gets {key}")])?);
        expected.pop();
    }
    expected.push("END".to_owned());
    let gets = [format!("gets {}", keys.join(" "))];
    let together: Vec<_> = keys.iter().map(|key| format!("gets {key}")).collect();
    let mut separate = client.pipeline(&together)?;
    separate.retain(|line| line != "END");
    ensure!(separate == expected[..expected.len() - 1], "a pipeline has returned {separate:?}");
    let sent = || -> Result<f64> {
        ALL.into_iter().map(|it| cluster.metric(it, "moim_peer_sent_bytes_total")).sum()
    };
    eventually("all keys are read in one request", || {
        let before = sent()?;
        assert_eq!(connect(&cluster, 1)?.pipeline(&gets)?, expected);
        // Separate reads take about 70 bytes for each key.
        let bytes = sent()? - before;
        ensure!(bytes < 4_000.0, "the servers have exchanged {bytes} bytes");
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn concurrent_cas_and_incr_on_all_nodes_lose_no_update() -> Result<()> {
    const ROUNDS: usize = 100;
    let cluster = start(3, |_| {})?;
    cluster.await_all_up(&ALL)?;
    let create = ["set swapped 0 0 1", "0", "set counted 0 0 1", "0"];
    connect(&cluster, 1)?.expect(&create, &["STORED", "STORED"])?;
    let work = |mut client: Client| -> Result<()> {
        let mut swapped = 0;
        while swapped < ROUNDS {
            let item = client.pipeline(&["gats 100000 swapped"])?;
            let token = item[0].rsplit(' ').next().context("no token")?;
            let next = (item[1].parse::<u64>()? + 1).to_string();
            let reply =
                client.call(&[&format!("cas swapped 0 0 {} {token}", next.len()), &next])?;
            ensure!(reply == "STORED" || reply == "EXISTS", "{reply}");
            if reply == "STORED" {
                swapped += 1;
                client.call(&["incr counted 1"])?.parse::<u64>()?;
            }
        }
        Ok(())
    };
    let clients = connect_all(&cluster)?.into_iter().chain(connect_all(&cluster)?);
    thread::scope(|scope| {
        let threads: Vec<_> = clients.map(|client| scope.spawn(|| work(client))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("clients do not panic"))
    })?;
    let total = (6 * ROUNDS).to_string();
    connect(&cluster, 2)?
        .expect(&["mg swapped v", "mg counted v"], &["VA 3", &total, "VA 3", &total])
}

#[test]
#[ignore = "long"]
fn a_pause_holds_writes_and_a_selector_reveals_no_token() -> Result<()> {
    let cluster = start(1, |server| server.password = Some("pass word".to_owned()))?;
    cluster.call(1, &["ACL", "SETUSER", "app", "on", ">secret", "%W~*", "+@all", "(+ttl %R~*)"])?;
    let mut client = connect(&cluster, 1)?;
    client.expect(&["set auth 0 0 10", "app secret", "ms k 1", "v"], &["STORED", "HD"])?;
    client.expect(&["ms k 1 MA c", "v"], &["HD c0"])?;
    let began = std::time::Instant::now();
    cluster.call(1, &["CLIENT", "PAUSE", "300", "WRITE"])?;
    client.expect(&["mg k T100"], &["HD"])?;
    ensure!(began.elapsed().as_millis() >= 300, "the write ran during the pause");
    Ok(())
}

#[test]
#[ignore = "long"]
fn clients_log_in_and_obey_their_users_rules() -> Result<()> {
    let cluster = start(1, |server| server.password = Some("pass word".to_owned()))?;
    cluster.call(1, &["ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+get", "+set"])?;
    let mut client = connect(&cluster, 1)?;
    for (lines, expected) in [
        (&["get app:1"][..], "CLIENT_ERROR unauthenticated"),
        (&["set auth 0 0 3", "app"], "CLIENT_ERROR bad authentication token format"),
        (&["set auth 0 0 11", "app mistake"], "CLIENT_ERROR authentication failure"),
        (&["set auth 0 0 10", "app secret"], "STORED"),
        (&["add app:1 0 0 1", "v"], "STORED"),
        (&["get app:1 other"], "CLIENT_ERROR NOPERM"),
        (&["ms b3RoZXI= 1 b", "v"], "CLIENT_ERROR NOPERM"),
        (&["gat 0 app:1"], "CLIENT_ERROR NOPERM"),
        (&["delete app:1"], "CLIENT_ERROR NOPERM"),
        (&["flush_all"], "CLIENT_ERROR NOPERM"),
        (&["stats"], "CLIENT_ERROR NOPERM"),
    ] {
        let reply = client.call(lines)?;
        ensure!(reply.starts_with(expected), "{lines:?} got {reply}");
    }
    // A user who may only write can change an expiry, but learns nothing about the item.
    cluster.call(1, &["ACL", "SETUSER", "writer", "on", ">secret", "%W~*", "+@all"])?;
    let mut writer = connect(&cluster, 1)?;
    let touch = ["set auth 0 0 13", "writer secret", "mg app:1 T0 t k"];
    writer.expect(&touch, &["STORED", "HD t-1 kapp:1"])?;
    for flags in ["c", "T0 c f", "T0 c", "T0 f", "T0 s", "t T0", "T0 C1 v"] {
        let reply = writer.call(&[&format!("mg app:1 {flags}")])?;
        ensure!(reply.starts_with("CLIENT_ERROR NOPERM"), "mg with {flags} got {reply}");
    }
    let login = ["set auth 0 0 17", "default pass word", "get auth app:1"];
    connect(&cluster, 1)?.expect(&login, &["STORED", "VALUE app:1 0 1", "v", "END"])?;
    wait_until("the refusals are logged", || {
        let log = cluster.log(1);
        let is_logged =
            |start| log.contains(&format!("{start} user 'app' at 127.0.0.1 over the Memcached"));
        Ok(is_logged("refused the login of") && is_logged("refused DEL of"))
    })?;
    ensure!(!cluster.log(1).contains("mistake"));

    cluster.stop(1)?;
    cluster.configure(1, |server| server.set("node.memcached_user", "app"));
    cluster.restart(&[1])?;
    let mut client = connect(&cluster, 1)?;
    client.expect(&["mg app:1 s"], &["HD s1"])?;
    ensure!(client.call(&["get other"])?.starts_with("CLIENT_ERROR NOPERM"));
    cluster.call(1, &["ACL", "DELUSER", "app"])?;
    ensure!(client.line()?.is_none(), "the connection of a deleted user stays open");
    let refusal = connect(&cluster, 1)?.line()?.unwrap_or_default();
    ensure!(refusal.starts_with("SERVER_ERROR") && refusal.contains("memcached_user"), "{refusal}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn shards_serve_a_namespace_that_is_created_later() -> Result<()> {
    let cluster = Cluster::with_shards(1, 2)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.serve_memcached();
        server.set("node.memcached_namespace", "cache");
    });
    cluster.start_founders()?;
    let mut clients = [connect(&cluster, 1)?, connect(&cluster, 1)?];
    for client in &mut clients {
        let reply = client.call(&["get k"])?;
        ensure!(reply.starts_with("SERVER_ERROR the namespace 'cache' does not exist"), "{reply}");
    }
    // With one slot, the commands of a pipeline travel together.
    cluster
        .moim(&["namespace", "create", "cache", "slots=one", "ttl_ms=100500000"])?
        .successful()?;
    for client in &mut clients {
        eventually("the shard knows the namespace", || client.expect(&["get k"], &["END"]))?;
    }
    transcript::play(
        "> set a 1 0 1\n> a\n> set b 2 0 1\n> b\n> gets a b\n> mg b t\n\
         < STORED\n< STORED\n< VALUE a 1 1 {a}\n< a\n< VALUE b 2 1 {b}\n< b\n< END\n< HD t100???\n\n\
         > cas b 0 0 1 {b}\n> x\n> cas a 0 0 1 {a}\n> y\n< STORED\n< STORED",
        &mut clients,
        None,
    )
}

#[test]
#[ignore = "long"]
fn flags_survive_a_restore_and_an_export() -> Result<()> {
    let cluster = start(3, |server| server.flag("--namespace", "carts:conflict=siblings"))?;
    cluster.await_all_up(&ALL)?;
    let mut client = connect(&cluster, 2)?;
    let store = ["set put 4294967295 0 1", "a", "add revised 2 0 1", "b", "set plain 0 0 1", "c"];
    client.expect(&store, &["STORED"; 3])?;
    for (save, load) in [
        ("backup create --to saved", "backup restore --from saved"),
        ("export --to items.jsonl", "import --from items.jsonl"),
        ("export --to items.csv", "import --from items.csv"),
    ] {
        cluster.shell(1, &format!("moim {save}"))?.successful()?;
        client.expect(&["flush_all", "get put revised plain"], &["OK", "END"])?;
        cluster.shell(3, &format!("moim {load}"))?.successful()?;
        let items = [
            "VALUE put 4294967295 1",
            "a",
            "VALUE revised 2 1",
            "b",
            "VALUE plain 0 1",
            "c",
            "END",
        ];
        eventually("the items are back", || client.expect(&["get put revised plain"], &items))?;
    }
    let rejected = cluster.shell(1, "moim import --from items.jsonl -n carts")?.exited_with(1)?;
    ensure!(rejected.output().contains("Memcached flags"), "{}", rejected.output());
    Ok(())
}

#[test]
#[ignore = "long"]
fn memcached_writes_cause_keyspace_notifications() -> Result<()> {
    let cluster = start(1, |_| {})?;
    cluster.call(1, &["CONFIG", "SET", "notify-keyspace-events", "KAm"])?;
    let mut subscriber = cluster.redis(1)?;
    subscriber.expect(&["SUBSCRIBE", "__keyspace@0__:k"])?;
    let mut client = connect(&cluster, 1)?;
    for (lines, events) in [
        (&["get k"][..], &["keymiss"][..]),
        (&["add k 1 1000 1", "1"], &["set", "expire"]),
        (&["add k 1 0 1", "1"], &[]),
        (&["set k 1 0 1", "1"], &["set"]),
        (&["prepend k 0 0 1", "1"], &["append"]),
        (&["decr k 1"], &["incrby"]),
        (&["touch k 1000"], &["expire"]),
        (&["delete k"], &["del"]),
    ] {
        client.pipeline(lines)?;
        for event in events {
            let message = subscriber.receive()?;
            let Reply::Array(parts) = &message else { bail!("{message:?}") };
            ensure!(parts[2].text().as_deref() == Some(*event), "{lines:?} caused {message:?}");
        }
    }
    Ok(())
}
