//! With default settings, a split makes no database decide twice. The preset `sessions` serves on both sides instead.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, step};

/// The number of keys of each kind. They spread over the ring, so each side has most copies of some.
const KEYS: usize = 24;

const WITHDRAW: &str = "local left = tonumber(redis.call('get', KEYS[1])) \
    if left < 80 then return 0 end redis.call('decrby', KEYS[1], 80) return 1";

/// A command that only one side of a split may run, and the value of its key before and after it.
struct Decision {
    name: &'static str,
    setup: &'static [&'static str],
    command: &'static [&'static str],
    read: &'static str,
    values: [&'static str; 2],
}

const DECISIONS: [Decision; 6] = [
    Decision {
        name: "lock",
        setup: &["DEL", "$"],
        command: &["SET", "$", "me", "NX"],
        read: "STRLEN",
        values: ["0", "2"],
    },
    Decision {
        name: "jobs",
        setup: &["RPUSH", "$", "a", "b", "c"],
        command: &["BLPOP", "$", "1"],
        read: "LLEN",
        values: ["3", "2"],
    },
    Decision {
        name: "number",
        setup: &["SET", "$", "1"],
        command: &["INCR", "$"],
        read: "GET",
        values: ["1", "2"],
    },
    Decision {
        name: "balance",
        setup: &["SET", "$", "100"],
        command: &["EVAL", WITHDRAW, "1", "$"],
        read: "GET",
        values: ["100", "20"],
    },
    Decision {
        name: "secret",
        setup: &["SET", "$", "word"],
        command: &["GETDEL", "$"],
        read: "STRLEN",
        values: ["4", "0"],
    },
    Decision {
        name: "members",
        setup: &["SADD", "$", "a", "b"],
        command: &["SPOP", "$"],
        read: "SCARD",
        values: ["2", "1"],
    },
];

/// All keys with one number share a hash tag, and therefore their owners.
fn key(name: &str, number: usize) -> String {
    format!("{name}:{{{number}}}")
}

fn send(client: &mut Connection, words: &[&str], key: &str) -> Result<Reply> {
    let words: Vec<_> = words.iter().map(|&word| if word == "$" { key } else { word }).collect();
    Ok(client.call(&words)?)
}

fn ensure_refused(reply: &Reply, what: &str) -> Result<()> {
    let error = reply.error().unwrap_or_default();
    ensure!(
        error.starts_with("LOADING UNAVAILABLE ") && error.contains("'sessions'"),
        "{what}: {reply}"
    );
    Ok(())
}

/// The servers that have a copy of a key on any of their shards.
fn servers_of(cluster: &Cluster, key: &str) -> Result<Vec<u16>> {
    let (replicas, members) = (cluster.replicas(1, key)?, cluster.members(1)?);
    let owners = members.iter().filter(|it| replicas.iter().any(|copy| copy["node"] == it["node"]));
    let peers: Vec<_> = owners.filter_map(|it| it["addresses"]["peer"].as_str()).collect();
    let has_copy = |&server: &u16| {
        let host = format!("{}:", cluster.addresses(server).peer.ip());
        peers.iter().any(|peer| peer.starts_with(&host))
    };
    let servers: Vec<_> = cluster.founders().into_iter().filter(has_copy).collect();
    ensure!(servers.len() == 3, "{key} is on {servers:?}: {members:?}");
    Ok(servers)
}

/// Cuts the links between two sides, and waits until both have noticed it.
fn split(cluster: &Cluster, sides: [&[u16]; 2]) -> Result<()> {
    let nodes = cluster.members(1)?.len();
    cluster.network().cut(sides[0], sides[1])?;
    sides.iter().try_for_each(|side| {
        cluster.await_connected(side, (nodes * side.len() / cluster.founders().len()) as u64)
    })
}

/// Sends writes of every port to a side without a majority. None of them may ever take effect.
fn write_in_vain(cluster: &Cluster, server: u16, number: usize) -> Result<()> {
    let (mut client, key) = (cluster.redis(server)?, key("plain", number));
    ensure_refused(&client.call(&["SET", &key, "late"])?, "SET")?;
    ensure_refused(&client.call(&["GET", &key])?, "GET")?;
    client.expect(&["MULTI"])?;
    client.expect(&["APPEND", &key, "late"])?;
    ensure_refused(&client.call(&["EXEC"])?, "EXEC")?;
    let response = cluster.put(server, &format!("/v1/kv/0/{key}"), "late")?;
    ensure!(response.status == 503 && response.json()?["maybe_applied"] == false, "{response:?}");
    for request in [format!("set {key} 0 0 4\r\nlate"), format!("gat 60 {key}")] {
        let mut memcached = TcpStream::connect(cluster.addresses(server).memcached())?;
        write!(memcached, "{request}\r\n")?;
        let line = BufReader::new(memcached).lines().next().context("no reply")??;
        ensure!(line.starts_with("SERVER_ERROR") && !line.contains("TIMEOUT"), "{line}");
    }
    Ok(())
}

/// Writes a key with a majority together with one without it. Only a command that has changed nothing may say so.
fn write_across_sides(cluster: &Cluster, server: u16, [near, far]: [usize; 2]) -> Result<()> {
    let (mut client, near, far) = (cluster.redis(server)?, key("plain", near), key("plain", far));
    ensure_refused(&client.call(&["MSET", &near, "late", &far, "late"])?, "MSET")?;
    client.expect(&["MULTI"])?;
    client.expect(&["FLUSHDB"])?;
    client.expect(&["SET", &near, "late"])?;
    ensure!(client.call(&["EXEC"])?.error_code() == Some("UNAVAILABLE"), "a part of EXEC has run");
    client.expect(&["SELECT", "1"])?;
    let reply = client.call(&["MSET", &near, "part", &far, "part"])?;
    ensure!(reply.error_code() == Some("TIMEOUT"), "MSET key by key: {reply}");
    Ok(())
}

fn only_the_majority_decides(cluster: &Cluster, sides: [&[u16]; 2]) -> Result<()> {
    cluster.configure_all(Server::serve_memcached);
    cluster.configure_all(|server| server.flag("--namespace", "1:key_by_key=true"));
    cluster.start_founders()?;
    let (mut client, mut owners) = (cluster.redis(1)?, Vec::new());
    for number in 0..KEYS {
        for Decision { name, setup, .. } in DECISIONS {
            ensure!(send(&mut client, setup, &key(name, number))?.error().is_none());
        }
        owners.push(servers_of(cluster, &key("plain", number))?);
    }
    split(cluster, sides)?;
    let has_majority = |side: &[u16], number: usize| {
        2 * owners[number].iter().filter(|it| side.contains(it)).count() > owners[number].len()
    };
    let mut refusals = Vec::new();
    for (number, side) in (0..KEYS).flat_map(|number| sides.map(|side| (number, side))) {
        let server = side[number % side.len()];
        let mut client = cluster.redis(server)?;
        for Decision { name, command, .. } in DECISIONS {
            let (key, began) = (key(name, number), Instant::now());
            let reply = send(&mut client, command, &key)?;
            if has_majority(side, number) {
                ensure!(reply.error().is_none(), "{key} on server {server}: {reply}");
            } else {
                ensure_refused(&reply, &key)?;
                refusals.push(began.elapsed());
            }
        }
        if !has_majority(side, number) {
            write_in_vain(cluster, server, number)?;
        }
    }
    let find = |wanted| (0..KEYS).find(|&number| has_majority(sides[0], number) == wanted);
    if let Some(numbers) = find(true).zip(find(false)) {
        write_across_sides(cluster, sides[0][0], numbers.into())?;
    }
    refusals.sort_unstable();
    let (median, longest) = (refusals[refusals.len() / 2], refusals[refusals.len() - 1]);
    step!("{} refusals took {median:?}, and at most {longest:?}", refusals.len());
    ensure!(longest < Duration::from_secs(1), "a refusal has waited for the timeout");

    cluster.network().heal()?;
    cluster.await_all_up(&cluster.founders())?;
    let mut client = cluster.redis_at(1, "ALL")?;
    for number in 0..KEYS {
        let has_run = sides.iter().any(|side| has_majority(side, number));
        for Decision { name, read, values, .. } in DECISIONS {
            eventually("all copies answer", || {
                let value = match client.expect(&[read, &key(name, number)])? {
                    Reply::Integer(count) => Some(count.to_string()),
                    other => other.text(),
                };
                ensure!(
                    value.as_deref() == Some(values[usize::from(has_run)]),
                    "{name}: {value:?}"
                );
                Ok(())
            })?;
        }
        let exists = client.expect(&["EXISTS", &key("plain", number)])?;
        ensure!(exists == Reply::Integer(0), "a refused write of key {number} has taken effect");
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn four_servers_decide_once_in_a_split() -> Result<()> {
    only_the_majority_decides(&Cluster::in_namespaces(4, 4)?, [&[1, 2], &[3, 4]])
}

#[test]
#[ignore = "long"]
fn five_servers_with_shards_decide_once_in_a_split() -> Result<()> {
    only_the_majority_decides(
        &Cluster::with_shards(5, 2)?.into_namespaces(5)?,
        [&[1, 2], &[3, 4, 5]],
    )
}

#[test]
#[ignore = "long"]
fn two_data_centres_decide_once_in_a_split() -> Result<()> {
    let cluster = Cluster::in_namespaces(6, 6)?;
    cluster.configure_all(|server| {
        server.set("node.dc", format!("dc-{}", server.number % 2));
        server.set("node.far_delay_ms", 10);
    });
    only_the_majority_decides(&cluster, [&[1, 3, 5], &[2, 4, 6]])
}

#[test]
#[ignore = "long"]
fn the_preset_sessions_serves_both_sides_of_a_split() -> Result<()> {
    let cluster = Cluster::in_namespaces(4, 4)?;
    cluster.configure_all(|server| server.flag("--namespace", "1:preset=sessions"));
    cluster.start_founders()?;
    cluster.call(1, &["SET", "earlier", "value"])?;
    cluster.moim(&["namespace", "set", "0", "--for", "sessions"])?.successful()?;
    eventually("all servers know the preset", || {
        for server in cluster.founders() {
            ensure!(cluster.json(server, "/v1/namespaces/0")?["sloppy"] == true);
        }
        Ok(())
    })?;
    ensure!(cluster.call(3, &["GET", "earlier"])?.text().as_deref() == Some("value"));
    split(&cluster, [&[1, 2], &[3, 4]])?;
    for (server, database) in [(1, "0"), (3, "0"), (2, "1"), (4, "1")] {
        let mut client = cluster.redis(server)?;
        client.expect(&["SELECT", database])?;
        for number in 0..KEYS {
            let key = key(&format!("session-{server}"), number);
            ensure!(client.expect(&["SET", &key, "user", "NX", "EX", "600"])?.is_ok());
            ensure!(client.expect(&["GET", &key])?.text().as_deref() == Some("user"));
        }
    }
    Ok(())
}
