//! Reaches the page through the password prompt and through TLS, and reads the slow log with different rights.

use std::fs;

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server};

use crate::dashboard::browser::Browser;

const PASSWORD: &str = "a-password-that-is-long";

fn with_password(server: &mut Server) {
    server.long_timeouts();
    server.password = Some(PASSWORD.to_owned());
}

#[test]
#[ignore = "long"]
fn the_browser_asks_for_the_password_until_it_is_right() -> Result<()> {
    let cluster = Cluster::start_with(1, with_password)?;
    cluster.call(1, &["ACL", "SETUSER", "viewer", "on", ">비밀", "+info"])?;
    let browser = Browser::start(&cluster)?;
    let prompts = browser.answer_prompts(&cluster, &["viewer:wrong", "viewer:비밀"])?;
    browser.open(&format!("http://{}/?lang=en", cluster.addresses(1).http))?;
    browser.await_text("#tile-nodes", &["1 of 1"])?;
    browser.show("slow")?;
    browser.await_text("#slow", &["user 'viewer' lacks"])?;
    let prompts = prompts.stdout()?;
    ensure!(prompts == "ready\nbasic moim\nbasic moim\n", "the prompts were {prompts}");
    browser.ensure_no_errors()
}

#[test]
#[ignore = "long"]
fn a_browser_that_trusts_the_authority_shows_a_cluster_with_tls() -> Result<()> {
    let cluster = Cluster::new(2)?;
    cluster.shell(1, "moim certificate --dir tls --host 127.0.0.1")?.successful()?;
    cluster.configure_all(|server| {
        with_password(server);
        server.set("node.tls_cert_file", "tls/node.pem");
        server.set("node.tls_key_file", "tls/node.key");
        server.set("node.tls_ca_file", "tls/ca.pem");
    });
    cluster.restart(&cluster.founders())?;
    let authority = fs::read_to_string(cluster.root().join("tls/ca.pem"))?;
    let browser = Browser::trusting(&cluster, &authority)?;
    let [own, other] = [1, 2].map(|server| cluster.addresses(server).http.to_string());
    browser.open(&format!("https://default:{PASSWORD}@{own}/?lang=en#/nodes"))?;
    browser.await_text("#ring table", &["Share of all copies"])?;
    browser.await_texts(&format!("#list a[href='https://{other}/']"), &[&other])?;
    browser.show("overview")?;
    browser.await_text("#tile-nodes", &["2 of 2"])?;
    cluster.kill(&[2])?;
    browser.await_text("#tile-nodes", &["1 of 2"])?;
    browser.ensure_no_errors()
}

#[test]
#[ignore = "long"]
fn the_slow_log_follows_the_rights_of_its_reader() -> Result<()> {
    const KEY: &str = "<b>secret";
    let cluster = Cluster::start_with(1, with_password)?;
    cluster.call(1, &["ACL", "SETUSER", "viewer", "on", ">look", "+info"])?;
    for (threshold_us, command) in [("0", "STRLEN"), ("-1", "EXISTS")] {
        cluster.call(1, &["CONFIG", "SET", "slowlog-log-slower-than", threshold_us])?;
        cluster.call(1, &[command, KEY])?;
    }
    let browser = Browser::start(&cluster)?;
    browser.open(&format!("http://viewer:look@{}/?lang=en#/slow", cluster.addresses(1).http))?;
    browser.await_text("#slow", &["Your user may not see this."])?;

    let mut viewer = cluster.redis(1)?;
    viewer.expect(&["AUTH", "viewer", "look"])?;
    // Each rule adds to the earlier ones, and changes what the page shows.
    for (rules, shows_key) in [
        (&["+slowlog|get", "~other:*"][..], false),
        (&["%R~*"], true),
        (&["resetkeys", "(+get ~*)"], false),
        (&["(+slowlog|get ~*)"], true),
        (&["db=0"], false),
    ] {
        cluster.call(1, &[&["ACL", "SETUSER", "viewer"], rules].concat())?;
        let log = viewer.expect(&["SLOWLOG", "GET"])?.to_string();
        ensure!(log.contains(KEY) == shows_key, "{rules:?}: {log}");
        browser.await_text("#slow tr", &["STRLEN"])?;
        browser.await_texts("#slow .key", if shows_key { &[KEY] } else { &[] })?;
    }
    browser.ensure_no_errors()
}
