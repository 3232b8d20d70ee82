//! Users in a cluster: they work on every node, survive restarts, and refusals are logged without secrets.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Connection, Reply, Runbook, eventually, wait_until};

const ALL: [u16; 3] = [1, 2, 3];
const PASSWORD: &str = "password-of-default";
const WRONG_PASSWORD: &str = "a-mistyped-password";
const FORBIDDEN_KEY: &str = "{app:1}token-of-another-app";

fn log_in(cluster: &Cluster, server: u16, user: &str, password: &str) -> Result<Connection> {
    let mut connection = Connection::open(cluster.addresses(server).redis)?;
    connection.expect(&["AUTH", user, password])?;
    Ok(connection)
}

fn ensure_error(reply: &Reply, beginning: &str) -> Result<()> {
    ensure!(reply.error().is_some_and(|it| it.starts_with(beginning)), "{reply:?}");
    Ok(())
}

/// Runs `moim` as the user `app` against server 2, which uses HTTP, and returns what it prints if it fails.
fn failure_as_app(cluster: &Cluster, password: &str, words: &[&str]) -> Result<String> {
    let file = cluster.write_file("app-password", password)?;
    let login = ["--user", "app", "--password-file", &file.to_string_lossy()];
    Ok(cluster.moim_at(2, &[words, &login].concat())?.exited_with(1)?.stderr)
}

#[test]
#[ignore = "long"]
fn a_user_works_on_every_node_and_its_refusals_are_logged() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.password = Some(PASSWORD.to_owned());
    })?;
    let create =
        ["user", "create", "app", "~app:*", "~{app:*}", "+@all", "-@dangerous", "+info", "-del"];
    let password = cluster.moim_at(1, &create)?.successful()?.stdout.trim().to_owned();
    for server in ALL {
        log_in(&cluster, server, "app", &password)?.expect(&["INCR", "app:count"])?;
        check_redis_refusals(&cluster, server, &password)?;
    }
    let refused = failure_as_app(&cluster, WRONG_PASSWORD, &["get", "app:count"])?;
    ensure!(refused.contains("password is wrong"), "{refused}");
    let refused = failure_as_app(&cluster, &password, &["get", FORBIDDEN_KEY])?;
    ensure!(refused.contains("lacks access to this key"), "{refused}");
    let refused = failure_as_app(&cluster, &password, &["namespace", "create", "carts"])?;
    ensure!(refused.contains("lacks the rule +moim.admin|set-namespace"), "{refused}");
    cluster.moim_at(3, &["namespace", "create", "carts"])?.successful()?;
    check_logs(&cluster, &password)?;

    cluster.kill(&ALL)?;
    cluster.start_founders()?;
    let connect = |server| log_in(&cluster, server, "app", &password);
    let mut connections = ALL.into_iter().map(connect).collect::<Result<Vec<_>>>()?;
    for connection in &mut connections {
        let count = eventually("a read", || connection.expect(&["GET", "app:count"]))?;
        ensure!(count.text().as_deref() == Some("3"), "{count:?}");
    }
    cluster.call(2, &["ACL", "DELUSER", "app"])?;
    for connection in &mut connections {
        wait_until("the connection is closed", || Ok(connection.call(&["PING"]).is_err()))?;
    }
    Ok(())
}

/// The script's slot has one owner, so on two of the three servers the script runs on another node.
fn check_redis_refusals(cluster: &Cluster, server: u16, password: &str) -> Result<()> {
    let mut app = log_in(cluster, server, "app", password)?;
    ensure_error(&app.call(&["AUTH", "app", WRONG_PASSWORD])?, "WRONGPASS")?;
    ensure_error(&app.call(&["AUTH", password, "app"])?, "WRONGPASS")?;
    ensure_error(&app.call(&["FLUSHALL"])?, "NOPERM")?;
    ensure_error(&app.call(&["GET", FORBIDDEN_KEY])?, "NOPERM")?;
    let script = |command| ["EVAL", "return redis.call(ARGV[1], ARGV[2])", "1", "{app:1}", command];
    let read = [&script("get")[..], &[FORBIDDEN_KEY]].concat();
    ensure_error(&app.call(&read)?, "ERR The user executing the script can't access")?;
    let delete = [&script("del")[..], &["{app:1}"]].concat();
    ensure_error(&app.call(&delete)?, "ERR The user executing the script can't run")?;
    app.expect(&[&script("incr")[..], &["{app:1}"]].concat()).map(drop)
}

fn check_logs(cluster: &Cluster, password: &str) -> Result<()> {
    let on_each = [
        "refused the login of user 'app' at 127.0.0.1 over the Redis protocol",
        "refused the login of user '(unknown)'",
        "refused FLUSHALL of user 'app'",
        "refused GET of user 'app'",
        "of user 'app' at 127.0.0.1 in a script: it needs access to a key",
        "of user 'app' at 127.0.0.1 in a script: it needs the rule +del",
    ];
    let on_one = [
        (1, "user 'default' at 127.0.0.1 over HTTP sets user 'app' to on #(hidden) ~app:*"),
        (2, "refused the login of user 'app' at 127.0.0.1 over HTTP"),
        (2, "refused a read of user 'app' at 127.0.0.1 over HTTP"),
        (2, "refused PUT /v1/namespaces/{name} of user 'app'"),
        (3, "user 'default' at 127.0.0.1 over HTTP requested PUT /v1/namespaces/carts: 201"),
    ];
    let expected = ALL.into_iter().flat_map(|server| on_each.map(|line| (server, line)));
    for (server, line) in expected.chain(on_one) {
        let what = format!("server {server} logs \"{line}\"");
        wait_until(&what, || Ok(cluster.log(server).contains(line)))?;
    }
    let listed = cluster.call(1, &["ACL", "LIST"])?.to_string();
    let hash = listed.split_once("app on #").and_then(|(_, rest)| rest.get(..64));
    let hash = hash.with_context(|| format!("no hash in {listed}"))?;
    for server in ALL {
        let mut shown = cluster.log(server);
        for path in ["/v1/users", "/v1/status", "/v1/ring/change", "/metrics"] {
            shown += &cluster.get(server, path)?.text();
        }
        for secret in [PASSWORD, WRONG_PASSWORD, FORBIDDEN_KEY, password, hash] {
            ensure!(!shown.contains(secret), "server {server} shows {secret}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn runbook_for_a_cluster_without_an_administrator() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let secret = cluster.write_file("secret", "the secret between the nodes")?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.password = Some(PASSWORD.to_owned());
        server.set("node.peer_secret_file", secret.display());
    });
    cluster.start_founders()?;
    cluster.call(1, &["SET", "kept", "value"])?;
    let script = "moim user set default off 2>&1 | grep -e --force
        moim user create admin '~*' +@all > admin.password
        moim user set default off
        moim user delete admin --user admin --password-file admin.password 2>&1 | grep -e --force
        moim user delete admin --user admin --password-file admin.password --force";
    cluster.shell(1, script)?.successful()?;
    ensure!(cluster.log(1).contains("locked-out.md") && cluster.get(3, "/v1/users")?.status == 401);

    let mut runbook = Runbook::open("locked-out")?;
    let config = format!("[node]\npassword = '{PASSWORD}'\n");
    runbook.substitute("CONFIG_FILE", cluster.write_file("usual.toml", config)?.display());
    runbook.substitute("HTTP_ADDRESS", cluster.addresses(3).http);
    let stop = |runbook: &mut Runbook| {
        runbook.substitute("SERVER_PID", cluster.pid(3)?);
        runbook.run_next(&cluster)?;
        cluster.await_exit(3).map(drop)
    };
    stop(&mut runbook)?;
    runbook.run_next(&cluster)?;
    runbook.launch_next(&cluster, 3)?;
    cluster.await_ready(3)?;
    let doctor = cluster
        .moim_at(3, &["doctor", "--password-file", "recovery.password"])?
        .exited_with(1)?
        .stdout;
    ensure!(
        doctor.contains("node.recover_access") && doctor.contains("nobody can manage users"),
        "{doctor}"
    );
    let password = runbook.run_next(&cluster)?.stdout;
    stop(&mut runbook)?;
    runbook.launch_next(&cluster, 3)?;
    cluster.await_ready(3)?;
    for server in ALL {
        let mut rescue = log_in(&cluster, server, "rescue", password.trim())?;
        ensure!(rescue.expect(&["GET", "kept"])? == Reply::from("value"));
        rescue.expect(&["ACL", "SETUSER", "other"])?;
        ensure!(cluster.redis(server).is_err(), "`default` is on again");
    }
    runbook.finish()
}

#[test]
#[ignore = "long"]
fn short_passwords_and_secrets_are_reported_and_the_doctor_still_succeeds() -> Result<()> {
    let cluster = Cluster::new(1)?;
    let secret = cluster.write_file("secret", "b")?;
    cluster.configure_all(|server| {
        server.password = Some("a".to_owned());
        server.set("node.redis_connections_max", 50);
        server.set("node.http_connections_max", 50);
        server.set("node.peer_secret_file", secret.display());
    });
    cluster.start_founders()?;
    let doctor = cluster.moim(&["doctor"])?.successful()?.stdout;
    for setting in ["node.password_file", "node.peer_secret_file"] {
        ensure!(doctor.contains("NOTE [password]") && doctor.contains(setting), "{doctor}");
        ensure!(cluster.log(1).contains(&format!("{setting}: it has fewer than 16 bytes")));
    }
    cluster.call(1, &["ACL", "SETUSER", "careful", &format!(">{PASSWORD}")])?;
    let created = cluster.moim(&["user", "create", "app", ">hunter2"])?.successful()?;
    ensure!(created.stderr.contains("fewer than 16 bytes"), "{created:?}");
    let log = cluster.log(1);
    ensure!(log.contains("user 'app' has a new password") && !log.contains("hunter2"), "{log}");
    ensure!(!log.contains("user 'careful' has a new password"), "{log}");
    Ok(())
}
