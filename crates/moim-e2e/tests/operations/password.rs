//! The password of `default` is replaced without a failed login.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Connection, http};

/// Returns the passwords with which a server lets `default` log in.
fn accepted(cluster: &Cluster, server: u16) -> Result<Vec<&'static str>> {
    let addresses = cluster.addresses(server);
    let mut passwords = Vec::new();
    for password in ["old", "new"] {
        let is_accepted = Connection::open(addresses.redis)?.call(&["AUTH", password])?.is_ok();
        let bearer = format!("Bearer {password}");
        let headers = [("Authorization", bearer.as_str())];
        let status = http::request(addresses.http, "GET", "/v1/status", &headers, b"")?.status;
        ensure!((status == 200) == is_accepted, "HTTP answers {status} to '{password}'");
        if is_accepted {
            passwords.push(password);
        }
    }
    Ok(passwords)
}

fn restart_with(cluster: &Cluster, server: u16, password: &str) -> Result<()> {
    cluster.stop(server)?;
    cluster.configure(server, |it| it.password = Some(password.to_owned()));
    cluster.restart(&[server])
}

#[test]
#[ignore = "long"]
fn both_passwords_work_while_one_replaces_the_other() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let secret = cluster.write_file("secret", "the secret between the servers")?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.password = Some("old".to_owned());
        server.set("node.peer_secret_file", secret.display());
    });
    cluster.start_founders()?;
    cluster.call(1, &["ACL", "SETUSER", "default", ">new"])?;
    let saved = cluster.json(1, "/v1/backup/users")?.to_string();
    ensure!(saved.contains("default") && !saved.contains("%23"), "{saved}");
    for server in 1..=3 {
        ensure!(accepted(&cluster, server)? == ["old", "new"]);
        restart_with(&cluster, server, "new")?;
        ensure!(accepted(&cluster, server)? == ["new"]);
        // Another change must keep the stored password for the servers that still need it.
        cluster.call(server, &["ACL", "SETUSER", "default", "-flushall"])?;
    }
    cluster.call(1, &["ACL", "SETUSER", "default", "<new"])?;
    ensure!(accepted(&cluster, 1)? == ["new"]);
    restart_with(&cluster, 1, "old")?;
    ensure!(accepted(&cluster, 1)? == ["old"]);
    Ok(())
}
