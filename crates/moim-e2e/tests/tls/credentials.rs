//! Servers never send a client's credentials, and `moim doctor` finds servers that would reject each other.

use std::fs;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, TIMEOUT, eventually, needs, wait_until};
use serde_json::Value;

use super::{CA, await_log, issue, spawn_raw, start, use_tls};

const PASSWORD: &str = "a password that is long";

/// Requests the overview of server 1, with the password.
fn overview(cluster: &Cluster, scheme: &str) -> Result<Value> {
    let tls = format!("--cacert {CA} --cert tls/app.pem --key tls/app.key");
    let url = format!("{scheme}://$MOIM_ADDR/v1/cluster");
    let curl = format!("curl -sS --noproxy '*' {tls} -u \"default:$MOIM_PASSWORD\" \"{url}\"");
    cluster.shell(1, &curl)?.json()
}

/// Writes a certificate of the cluster's authority that has only the usage `serverAuth`.
fn issue_for_server(cluster: &Cluster, file: &str, name: &str) -> Result<()> {
    needs::program("openssl")?;
    let script = format!(
        "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {file}.key -subj /CN=other \
           -addext subjectAltName={name} -addext extendedKeyUsage=serverAuth -out other.csr
         openssl x509 -req -in other.csr -copy_extensions copy -CA {CA} -CAkey tls/ca.key -days 90 -out {file}.pem"
    );
    cluster.shell(1, &script)?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn a_stranger_at_the_address_of_a_dead_server_gets_no_password() -> Result<()> {
    needs::program("curl")?;
    let cluster = start(3, |server| server.password = Some(PASSWORD.to_owned()))?;
    issue_for_server(&cluster, "wiki", "DNS:wiki.example.test")?;
    cluster.kill(&[3])?;
    let stranger = spawn_raw(&cluster, "stranger", &[cluster.addresses(3).http], &["wiki"])?;
    wait_until("the stranger gets a request", || {
        overview(&cluster, "https")?;
        Ok(stranger.stdout()?.contains("GET /v1/"))
    })?;
    let received = stranger.wait(TIMEOUT)?.stdout;
    ensure!(!received.to_lowercase().contains("authorization"), "{received}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_overview_needs_no_client_usage_in_the_certificates() -> Result<()> {
    needs::program("curl")?;
    let cluster = Cluster::new(3)?;
    issue(&cluster, "tls", 100)?;
    issue_for_server(&cluster, "tls/node", "IP:127.0.0.1")?;
    cluster.configure_all(|server| {
        use_tls(server, "required");
        server.password = Some(PASSWORD.to_owned());
        server.set("node.tls_client_certs", "required");
    });
    cluster.restart(&cluster.founders())?;
    eventually("all servers report", || {
        let overview = overview(&cluster, "https")?;
        let is_sound = !overview["findings"].to_string().contains("certificate");
        ensure!(overview["totals"]["nodes"] == 3 && is_sound, "{overview}");
        Ok(())
    })
}

/// The other servers would reject the viewer's password, so they cannot have been asked with it.
#[test]
#[ignore = "full"]
fn without_tls_the_overview_comes_over_encrypted_links() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let secret = cluster.write_file("secret", "the secret between the nodes")?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.password = Some(format!("{PASSWORD} {}", server.number));
        server.set("node.peer_secret_file", secret.display());
    });
    cluster.start_founders()?;
    eventually("all servers report", || {
        let overview = cluster.json(1, "/v1/cluster")?;
        ensure!(overview["totals"]["nodes"] == 3, "{overview}");
        Ok(())
    })?;
    ensure!(cluster.metric(1, "moim_tls_handshakes_total")? >= 2.0);
    ensure!([2, 3].iter().all(|server| !cluster.log(*server).contains("refused the login")));
    Ok(())
}

#[test]
#[ignore = "long"]
fn doctor_finds_a_server_with_a_certificate_from_a_new_authority() -> Result<()> {
    let cluster = Cluster::new(3)?;
    issue(&cluster, "tls", 100)?;
    issue(&cluster, "new", 100)?;
    cluster.shell(1, "cp -r tls third && cat tls/ca.pem new/ca.pem > both.pem")?.successful()?;
    cluster.configure_all(|server| use_tls(server, "required"));
    cluster.configure(3, |server| {
        for (key, file) in [("cert", "node.pem"), ("key", "node.key"), ("ca", "ca.pem")] {
            server.set(&format!("node.tls_{key}_file"), format!("third/{file}"));
        }
    });
    cluster.restart(&cluster.founders())?;
    let await_findings = |count: usize| {
        eventually(&format!("doctor has {count} findings about certificates"), || {
            let report = cluster.moim(&["doctor", "--json", "--tls-ca", "both.pem"])?.json()?;
            let all = report["findings"].as_array().into_iter().flatten();
            let found: Vec<_> = all.filter(|it| it["check"] == "certificate").collect();
            let is_rejection = |it: &&Value| it["problem"].to_string().contains("peer connection");
            ensure!(found.len() == count && found.iter().all(is_rejection), "{report}");
            Ok(())
        })
    };
    await_findings(0)?;

    cluster.shell(1, "cp new/node.pem new/node.key new/ca.pem third")?.successful()?;
    await_log(&cluster, 3, "will reject new connections")?;
    await_findings(3)?;
    fs::copy(cluster.root().join("both.pem"), cluster.root().join("third/ca.pem"))?;
    await_findings(1)?;
    fs::copy(cluster.root().join("both.pem"), cluster.root().join(CA))?;
    await_findings(0)
}
