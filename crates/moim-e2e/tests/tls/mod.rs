//! TLS on real processes: moving to it, replacing certificates, rejections, and many connections.
//!
//! The clients are Python's OpenSSL (`clients/tls/raw.py`), `moim` itself, and four client libraries.

mod credentials;
mod libraries;

use std::fs;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::http::metric_sum;
use moim_e2e::process::{Background, Finished, Signal};
use moim_e2e::{Cluster, Server, TIMEOUT, eventually, needs, step, wait_until};

const CA: &str = "tls/ca.pem";
const EXPIRY: &str = "moim_tls_certificate_expiry_timestamp_seconds";

/// Writes certificates for the nodes and the client `app` into a directory.
fn issue(cluster: &Cluster, directory: &str, days: u32) -> Result<()> {
    let line =
        format!("moim certificate --dir {directory} --host 127.0.0.1 --client app --days {days}");
    cluster.shell(1, &line)?.successful().map(drop)
}

fn use_tls(server: &mut Server, mode: &str) {
    server.long_timeouts();
    server.set("node.tls", mode);
    server.set("node.tls_cert_file", "tls/node.pem");
    server.set("node.tls_key_file", "tls/node.key");
    server.set("node.tls_ca_file", CA);
}

/// Starts a cluster that requires TLS.
fn start(founders: u16, configure: impl Fn(&mut Server)) -> Result<Cluster> {
    let cluster = Cluster::new(founders)?;
    issue(&cluster, "tls", 100)?;
    cluster.configure_all(|server| use_tls(server, "required"));
    cluster.configure_all(configure);
    cluster.restart(&cluster.founders())?;
    Ok(cluster)
}

fn spawn_raw(
    cluster: &Cluster,
    mode: &str,
    to: &[SocketAddr],
    words: &[&str],
) -> Result<Background> {
    let mut command = cluster.command("python3");
    command.arg(needs::client_file("tls/raw.py")).args([mode, CA]);
    Background::start(command.args(to.iter().map(|it| it.port().to_string())).args(words))
}

fn raw(cluster: &Cluster, mode: &str, to: SocketAddr, words: &[&str]) -> Result<Finished> {
    spawn_raw(cluster, mode, &[to], words)?.wait(TIMEOUT)
}

fn metric(cluster: &Cluster, server: u16, name: &str) -> Result<f64> {
    let text = raw(cluster, "metrics", cluster.addresses(server).http, &[])?.successful()?.stdout;
    metric_sum(&text, name).with_context(|| format!("server {server} has no metric {name}"))
}

fn await_log(cluster: &Cluster, server: u16, part: &str) -> Result<()> {
    wait_until(&format!("server {server} logs '{part}'"), || Ok(cluster.log(server).contains(part)))
}

/// Clients of all founders. They exit at their first failed request.
struct Load(Background);

impl Load {
    fn start(cluster: &Cluster) -> Result<Self> {
        let ports: Vec<_> =
            cluster.founders().iter().map(|it| cluster.addresses(*it).redis).collect();
        spawn_raw(cluster, "load", &ports, &[]).map(Self)
    }

    /// Waits until every client has had time to visit every server.
    fn go_on(&mut self) -> Result<()> {
        let goal = self.0.stdout()?.len() + 250;
        wait_until("the clients go on", || {
            self.0.ensure_running()?;
            Ok(self.0.stdout()?.len() >= goal)
        })
    }

    fn restart_in_turn(&mut self, cluster: &Cluster, mode: &str) -> Result<()> {
        for server in cluster.founders() {
            cluster.stop(server)?;
            cluster.configure(server, |server| use_tls(server, mode));
            cluster.restart(&[server])?;
            eventually("the server is linked to both others", || {
                let status =
                    cluster.moim_at(server, &["status", "--json", "--tls-ca", CA])?.json()?;
                ensure!(status["status"]["nodes_up"] == 3, "{status}");
                Ok(())
            })?;
            self.go_on()?;
        }
        Ok(())
    }
}

#[test]
#[ignore = "long"]
fn a_running_cluster_moves_to_tls_and_renews_its_certificates_without_a_failed_request()
-> Result<()> {
    let cluster = Cluster::new(3)?;
    cluster.write_file("secret", "the secret between the nodes")?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.stop_linger_ms", 3_000);
        server.set("node.peer_secret_file", "secret");
    });
    cluster.start_founders()?;
    issue(&cluster, "tls", 100)?;
    let mut load = Load::start(&cluster)?;
    load.go_on()?;
    load.restart_in_turn(&cluster, "optional")?;
    ensure!(metric(&cluster, 3, "moim_plain_connections_accepted_total")? > 0.0);
    load.0.send(b"tls\n")?;
    load.go_on()?;
    for server in cluster.founders() {
        wait_until("no plain connection is left", || {
            Ok(metric(&cluster, server, "moim_plain_connections")? == 0.0)
        })?;
    }
    load.restart_in_turn(&cluster, "required")?;

    step!("renew the certificates");
    let before = metric(&cluster, 1, EXPIRY)?;
    issue(&cluster, "tls", 200)?;
    cluster.signal(1, Signal::HUP)?;
    for server in cluster.founders() {
        wait_until("the new certificate is in use", || {
            Ok(metric(&cluster, server, EXPIRY)? > before)
        })?;
    }
    load.go_on()?;

    step!("replace the key with a wrong one");
    fs::copy(cluster.root().join("tls/app.key"), cluster.root().join("tls/node.key"))?;
    await_log(&cluster, 2, "does not belong to the certificate file")?;
    wait_until("the failure is exported", || {
        Ok(metric(&cluster, 2, "moim_tls_reload_failing")? > 0.0)
    })?;
    load.go_on()?;
    let doctor = cluster.moim(&["doctor", "--tls-ca", CA])?.exited_with(1)?;
    ensure!(doctor.stdout.contains("keeps its previous TLS files"), "{}", doctor.stdout);
    load.0.wait(TIMEOUT)?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn wrong_certificates_and_plain_text_are_rejected_and_logged() -> Result<()> {
    needs::program("openssl")?;
    let cluster = start(1, |server| server.set("node.tls_client_certs", "required"))?;
    issue(&cluster, "foreign", 100)?;
    let expire = "cp tls/node.key old.key
        openssl req -new -key old.key -subj /CN=old -addext subjectAltName=IP:127.0.0.1 -out old.csr
        openssl x509 -req -in old.csr -copy_extensions copy -CA tls/ca.pem -CAkey tls/ca.key -days 0 -out old.pem
        until ! openssl x509 -in old.pem -checkend 0; do sleep 1; done; sleep 1";
    cluster.shell(1, expire)?.successful()?;
    let at = cluster.addresses(1);
    for port in [at.redis, at.cluster] {
        ensure!(raw(&cluster, "ping", port, &["tls/app"])?.successful()?.stdout.trim() == "+PONG");
    }
    for (mode, port, certificate, logged) in [
        (
            "ping",
            at.redis,
            &[][..],
            "redis port: the TLS handshake failed: it presented no certificate",
        ),
        (
            "ping",
            at.redis,
            &["old"],
            "redis port: the TLS handshake failed: its certificate expired on",
        ),
        (
            "ping",
            at.cluster,
            &["foreign/app"],
            "cluster port: the TLS handshake failed: its certificate was not issued",
        ),
        (
            "peer",
            at.peer,
            &["tls/app"],
            "peer port: the TLS handshake failed: its certificate is not a node's",
        ),
        (
            "peer",
            at.peer,
            &["old"],
            "peer port: the TLS handshake failed: its certificate expired on",
        ),
        (
            "peer",
            at.peer,
            &["foreign/node"],
            "peer port: the TLS handshake failed: its certificate was not issued",
        ),
    ] {
        eventually(&format!("the log has '{logged}'"), || {
            let error = raw(&cluster, mode, port, certificate)?.exited_with(1)?.stderr;
            ensure!(error.contains("ALERT") && cluster.log(1).contains(logged), "{error}");
            Ok(())
        })?;
    }
    check_plain_text_is_rejected(&cluster)?;
    check_commands_name_the_remedy(&cluster)
}

fn check_plain_text_is_rejected(cluster: &Cluster) -> Result<()> {
    for _ in 0..50 {
        let reply = cluster.redis(1)?.call(&["AUTH", "s3cret"])?;
        ensure!(reply.error().is_some_and(|error| error.contains("requires TLS")), "{reply}");
    }
    ensure!(cluster.get(1, "/readyz")?.status == 200 && cluster.get(1, "/healthz")?.status == 200);
    ensure!(cluster.put(1, "/v1/kv/0/k", "v")?.json()?["type"] == "urn:moim:problem:tls-required");
    cluster.configure(2, |server| server.set("node.tls", "off"));
    cluster.launch(2)?;
    await_log(cluster, 2, "it requires TLS")?;
    for port in ["redis", "HTTP", "peer"] {
        let line = format!("{port} port: it does not use TLS");
        await_log(cluster, 1, &line)?;
        ensure!(cluster.log(1).matches(&line).count() == 1, "the log repeats '{line}'");
    }
    ensure!(!cluster.log(1).contains("s3cret"));
    Ok(())
}

fn check_commands_name_the_remedy(cluster: &Cluster) -> Result<()> {
    let own = "--tls-cert tls/app.pem --tls-key tls/app.key";
    let line = format!("moim put k v --tls-ca {CA} {own} && moim get k --tls-ca {CA} {own}");
    ensure!(cluster.shell(1, &line)?.successful()?.stdout.trim_end().ends_with('v'));
    for (flags, remedy) in [
        ("", "--tls-ca"),
        ("--tls-ca foreign/ca.pem", "--tls-ca"),
        ("--tls-ca tls/ca.pem", "--tls-cert"),
    ] {
        let error = cluster.shell(1, &format!("moim status {flags}"))?.exited_with(1)?.stderr;
        ensure!(error.contains(remedy), "{error}");
    }

    cluster.kill(&[1, 2])?;
    cluster.shell(1, "cp old.pem tls/node.pem")?.successful()?;
    cluster.restart(&[1])?;
    let report = cluster
        .shell(1, &format!("moim doctor --json --tls-ca {CA} {own}"))?
        .exited_with(1)?
        .json()?;
    let finding = &report["findings"][0];
    ensure!(
        finding["check"] == "certificate" && finding["problem"].to_string().contains("expired on"),
        "{report}"
    );
    Ok(())
}

fn hold_connections(idle: u16, half_open: u16, budget_bytes: u64) -> Result<()> {
    let cluster = start(1, |server| {
        server.set("node.memory_bytes", budget_bytes);
        server.set("node.redis_connections_max", idle / 5 * 6);
    })?;
    let (redis, before) = (cluster.addresses(1).redis, cluster.resident_bytes(1)?);
    let mut crowd =
        spawn_raw(&cluster, "crowd", &[redis], &[&idle.to_string(), &half_open.to_string(), "8"])?;
    let mut peak = 0;
    moim_e2e::wait_until_within(5 * TIMEOUT, "all connections are open", || {
        crowd.ensure_running()?;
        peak = peak.max(cluster.resident_bytes(1)?);
        Ok(crowd.stdout()?.contains("holding"))
    })?;
    let served =
        eventually("a new client is served", || raw(&cluster, "ping", redis, &[])?.successful())?;
    ensure!(served.stdout.trim() == "+PONG");
    wait_until("the half-open handshakes are dropped", || {
        peak = peak.max(cluster.resident_bytes(1)?);
        Ok(metric(&cluster, 1, "moim_tls_handshake_failures_total")? >= f64::from(half_open))
    })?;
    step!("resident memory: {} MiB before, {} MiB at the peak", before >> 20, peak >> 20);
    ensure!(peak <= budget_bytes, "{peak} bytes are resident");
    crowd.wait(TIMEOUT)?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn hundreds_of_idle_slow_and_half_open_connections_stay_within_the_budget() -> Result<()> {
    hold_connections(500, 75, 64 << 20)
}

#[test]
#[ignore = "release, alone"]
fn idle_slow_and_half_open_connections_stay_within_the_budget() -> Result<()> {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    if files.is_some_and(|files| files < 18_000) {
        return Err(needs::missing("a limit of 18,000 open files"));
    }
    hold_connections(10_000, 1_500, 256 << 20)
}

#[test]
#[ignore = "full"]
fn the_commands_work_with_a_development_cluster_that_requires_tls() -> Result<()> {
    let cluster = Cluster::new(3)?;
    cluster.defer(&format!("cd '{}' && bin/moim dev stop", cluster.root().display()))?;
    let script = format!(
        "export MOIM_NODE_REQUEST_TIMEOUT_MS=60000
        moim dev --tls --shards 2 --detach --base-port {}
        export MOIM_TLS_CA=moim-data/tls/ca.pem
        head -c 900000 /dev/urandom > value
        moim put large - < value
        moim get large | head -c 900000 | cmp - value
        moim bench --keys 200 --fill --duration 1s --connections 6
        moim bench --keys 200 --duration 1s --connections 6 --cluster
        moim node add --dry-run | grep -e '--tls required --tls-cert'
        moim dev cut 3
        moim dev heal
        moim dev stop",
        cluster.base_port()
    );
    let output = cluster.shell(1, &script)?.successful()?.stdout;
    ensure!(
        output.contains("https://127.0.0.1") && output.contains("redis-cli --tls --cacert"),
        "{output}"
    );
    Ok(())
}
