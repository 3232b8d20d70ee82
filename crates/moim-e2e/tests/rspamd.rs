//! rspamd learns a long mail, which is one transaction on thousands of hashes. It keeps its default timeout of a second.

use anyhow::{Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, Reply, eventually, needs, step};

/// The packages are only unpacked, because an installation would start the service.
const DOWNLOAD: &str = r#"apt-get download rspamd $(apt-get -s install --no-install-recommends rspamd | awk '/^Inst/ {print $2}')
    for package in *.deb; do dpkg -x "$package" .; done"#;

#[test]
#[ignore = "release, alone"]
fn rspamd_learns_a_mail_of_1000_words() -> Result<()> {
    let packages = needs::install("rspamd", &[], DOWNLOAD)?;
    let cluster = Cluster::start(3)?;
    let script = needs::client_file("rspamd.sh");
    let command = |verb: &str| {
        let mut command = cluster.command("sh");
        command.arg(&script).arg(verb).env("PACKAGES", &packages);
        command.env("REDIS", cluster.addresses(1).redis.to_string());
        command.env("CONTROLLER", cluster.addresses(4).http.to_string());
        command
    };
    let mut rspamd = Background::start(&mut command("serve"))?;
    eventually("rspamd listens", || {
        rspamd.ensure_running()?;
        Ok(std::net::TcpStream::connect(cluster.addresses(4).http)?)
    })?;
    let word = |_| (0..8).map(|_| fastrand::lowercase()).collect::<String>();
    let words: Vec<_> = (0..1_000).map(word).collect();
    cluster.write_file(
        "mail",
        format!("Subject: words\nContent-Type: text/plain\n\n{}\n", words.join("\n")),
    )?;
    let learnt = moim_e2e::process::run(&mut command("learn"), moim_e2e::TIMEOUT)?.output();
    step!("{learnt}");
    // rspamd reports success even after a timeout, so only its log tells.
    let log = rspamd.stderr()?;
    ensure!(learnt.contains("success = true") && !log.contains("timed out"), "{log}");
    let keys = cluster.call(2, &["DBSIZE"])?;
    ensure!(matches!(keys, Reply::Integer(3_000..)), "{keys} keys");
    Ok(())
}
