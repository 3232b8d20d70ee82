//! An empty numbered database takes a preset.

use std::thread;

use anyhow::{Result, bail, ensure};
use moim_e2e::resp::command;
use moim_e2e::{Cluster, Connection, Reply, Server, eventually, step, wait_until};

use super::{connect, create, run};

/// Checks that a database has the settings of the namespace with a preset's name.
fn ensure_preset(cluster: &Cluster, database: &str, preset: &str) -> Result<()> {
    let mut policy = cluster.json(1, &format!("/v1/namespaces/{database}"))?;
    policy["name"] = preset.into();
    ensure!(policy == cluster.json(1, &format!("/v1/namespaces/{preset}"))?, "{policy}");
    Ok(())
}

/// Retries until the last deletion has reached all copies.
fn convert(cluster: &Cluster, arguments: &str) -> Result<()> {
    let line = format!("moim namespace {arguments}");
    eventually(&line, || cluster.shell(1, &line)?.successful().map(drop))
}

#[test]
#[ignore = "long"]
fn a_database_takes_each_preset_under_open_connections() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let mut client = connect(&cluster, 2, "0")?;
    let mut worker = connect(&cluster, 3, "0")?;
    worker.send(&command(&["BLPOP", "jobs", "0"]))?;
    for preset in ["locks", "cache", "siblings", "sessions", "queue"] {
        cluster.moim(&["namespace", "create", preset, "--for", preset])?.successful()?;
        client.expect(&["SET", "key", preset])?;
        let refused = cluster.moim(&["namespace", "set", "0", "--for", preset, "--force"])?;
        ensure!(refused.exited_with(1)?.stderr.contains("holds keys"));
        ensure!(client.expect(&["GET", "key"])? == Reply::from(preset));
        client.expect(&["FLUSHDB"])?;
        convert(&cluster, &format!("create 0 --for {preset} --dry-run"))?;
        ensure!(ensure_preset(&cluster, "0", preset).is_err(), "a dry run has changed it");
        convert(&cluster, &format!("create 0 --for {preset}"))?;
        ensure_preset(&cluster, "0", preset)?;
    }
    client.expect(&["RPUSH", "jobs", "first", "second"])?;
    let job = worker.receive()?;
    ensure!(job == Reply::Array(vec!["jobs".into(), "first".into()]), "{job}");
    cluster.moim(&["namespace", "create", "0", "--for", "queue"])?.successful()?;
    cluster.moim(&["namespace", "set", "1", "mode=consistent"])?.successful()?;
    ensure!(cluster.put(2, "/v1/namespaces/2", r#"{"preset": "queues"}"#)?.status == 400);
    ensure!(cluster.put(2, "/v1/namespaces/2", r#"{"preset": "locks"}"#)?.status == 200);
    cluster.kill(&[1, 2, 3])?;
    cluster.restart(&[1, 2, 3])?;
    ensure_preset(&cluster, "2", "locks")?;
    eventually("database 1 grants a lock", || run(&cluster, 2, "1", "MOIM.LOCK a me 1000"))?;
    let job = eventually("the queue serves", || run(&cluster, 3, "0", "LINDEX jobs 0"))?;
    ensure!(job == Reply::from("second"), "{job}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_consistent_database_with_a_key_is_not_switched() -> Result<()> {
    let cluster = Cluster::start_with(2, Server::long_timeouts)?;
    // One of the servers has no copy, so it learns of the key only from the other's report.
    cluster.moim(&["namespace", "set", "1", "mode=consistent", "n=1"])?.successful()?;
    run(&cluster, 1, "1", "SET key value")?;
    for server in [1, 2] {
        for setting in ["slots=one", "mode=available"] {
            cluster.moim_at(server, &["namespace", "set", "1", setting])?.exited_with(1)?;
            ensure!(run(&cluster, server, "1", "GET key")? == Reply::from("value"));
        }
    }
    eventually("the key gets a deadline", || run(&cluster, 1, "1", "PEXPIRE key 100"))?;
    convert(&cluster, "set 1 slots=one")
}

fn call_with_retries(client: &mut Connection, words: &[&str]) -> Result<Reply> {
    let mut reply = Reply::Nil;
    wait_until("the database serves", || {
        reply = client.call(words)?;
        // A request that is under way at a stage of the change finds its replicas not ready.
        Ok(!matches!(reply.error_code(), Some("TRYAGAIN" | "UNAVAILABLE")))
    })?;
    ensure!(reply.error().is_none(), "{words:?}: {reply}");
    Ok(reply)
}

#[test]
#[ignore = "long"]
fn no_write_that_races_a_preset_is_lost() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    for round in 0..12 {
        let database = round.to_string();
        let path = format!("/v1/namespaces/{database}");
        let mut client = connect(&cluster, 2, &database)?;
        let mut body = r#"{"preset": "queue"}"#;
        if round % 3 == 2 {
            ensure!(cluster.put(1, &path, body)?.status == 200);
            body = r#"{"preset": "sessions"}"#;
        }
        let response = thread::scope(|scope| {
            let change = scope.spawn(|| cluster.put(1, &path, body));
            // Each round writes at a later moment of the change.
            for _ in 0..(1 << round) / 2 {
                if !change.is_finished() {
                    call_with_retries(&mut client, &["GET", "key"])?;
                }
            }
            let write = if round % 2 == 0 { "SET" } else { "SETNX" };
            call_with_retries(&mut client, &[write, "key", "1"])?;
            change.join().expect("the request does not panic")
        })?;
        step!("round {round}: status {}", response.status);
        ensure!([200, 409].contains(&response.status), "{}", response.text());
        for server in 1..=3 {
            ensure!(run(&cluster, server, &database, "GET key")? == Reply::from("1"));
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_context_from_before_a_preset_covers_no_later_sibling() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    convert(&cluster, "create 1 --for siblings")?;
    let Some(context) = run(&cluster, 1, "1", "MOIM.PUT cart old")?.text() else {
        bail!("no context")
    };
    run(&cluster, 1, "1", "FLUSHDB")?;
    // The same preset keeps the database, so the context stays valid.
    convert(&cluster, "create 1 --for siblings ttl_ms=1h")?;
    run(&cluster, 1, "1", "MOIM.PUT cart new")?;
    run(&cluster, 1, "1", &format!("MOIM.PUT cart stale CONTEXT {context}"))?;
    let siblings = run(&cluster, 1, "1", "MOIM.GET cart")?.to_string();
    ensure!(siblings.contains("\"new\"") && siblings.contains("\"stale\""), "{siblings}");

    run(&cluster, 1, "1", "FLUSHDB")?;
    convert(&cluster, "set 1 --for sessions")?;
    convert(&cluster, "set 1 --for siblings")?;
    run(&cluster, 1, "1", "MOIM.PUT cart new")?;
    ensure!(run(&cluster, 1, "1", &format!("MOIM.PUT cart stale CONTEXT {context}")).is_err());
    ensure!(run(&cluster, 1, "1", "GET cart")? == Reply::from("new"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_configuration_names_presets_and_a_restore_keeps_them() -> Result<()> {
    let founded =
        "[cluster.namespaces]\n1.preset = 'queue'\n2 = { max_bytes = '1MiB', preset = 'cache' }\n";
    let cluster = Cluster::new(3)?;
    let file = cluster.write_file("presets.toml", founded)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.flag("--config", file.display());
    });
    cluster.start_founders()?;
    run(&cluster, 1, "1", "RPUSH jobs first")?;
    cluster.kill(&[1, 2, 3])?;
    cluster.write_file(
        "presets.toml",
        format!("{founded}3.preset = 'locks'\n4.preset = 'siblings'"),
    )?;
    cluster.restart(&[1, 2, 3])?;
    cluster.await_all_up(&[1, 2, 3])?;
    // After the founding, only the command makes a database sloppy.
    let policy = cluster.json(1, "/v1/namespaces/4")?;
    ensure!(policy["conflict"] == "siblings" && policy["sloppy"] == false, "{policy}");
    convert(&cluster, "set 4 sloppy=true")?;
    for (database, preset) in [("1", "queue"), ("2", "cache"), ("3", "locks"), ("4", "siblings")] {
        create(&cluster, preset)?;
        eventually("the database has its preset", || ensure_preset(&cluster, database, preset))?;
    }
    run(&cluster, 1, "4", "MOIM.PUT cart apples")?;

    let backups = cluster.root().join("backups").display().to_string();
    cluster.moim(&["backup", "create", "--to", &backups])?.successful()?;
    let restored = Cluster::start_with(1, Server::long_timeouts)?;
    restored.moim(&["backup", "restore", "--from", &backups])?.successful()?;
    for (database, preset) in [("1", "queue"), ("3", "locks"), ("4", "siblings")] {
        ensure_preset(&restored, database, preset)?;
    }
    ensure!(run(&restored, 1, "1", "LPOP jobs")? == Reply::from("first"));
    ensure!(run(&restored, 1, "4", "GET cart")? == Reply::from("apples"));
    Ok(())
}
