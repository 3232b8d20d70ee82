//! Unmodified Spring Session, with its default and its indexed repository. Each runs on three servers, and again with one
//! server killed. The program `clients/spring_session/Sessions.java` holds the assertions.

use anyhow::Result;
use moim_e2e::process::run;
use moim_e2e::{Cluster, TIMEOUT, needs, step};

const POM: (&str, &str) = ("pom.xml", include_str!("../clients/spring_session/pom.xml"));
const DOWNLOAD: &str =
    "mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars";

fn run_with_and_without_a_server(repository: &str) -> Result<()> {
    needs::program("javac")?;
    let libraries = needs::install("spring-session", &[POM], DOWNLOAD)?;
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
    })?;
    for killed in [&[][..], &[1]] {
        step!("killed servers: {killed:?}");
        cluster.kill(killed)?;
        let running = cluster.running();
        cluster.await_connected(&running, running.len() as u64)?;
        // Spring Session must be able to switch the notifications on by itself, also while a server is down.
        cluster.call(running[0], &["CONFIG", "SET", "notify-keyspace-events", ""])?;
        let port = |server| cluster.addresses(server).redis.port().to_string();
        let mut command = cluster.command("java");
        command.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(libraries.join("jars/*"));
        command.arg(needs::client_file("spring_session/Sessions.java")).arg(repository);
        run(command.args(running.into_iter().map(port)), 10 * TIMEOUT)?.successful()?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_default_repository_shares_renames_and_expires_sessions() -> Result<()> {
    run_with_and_without_a_server("default")
}

#[test]
#[ignore = "long"]
fn the_indexed_repository_finds_sessions_and_reports_their_end() -> Result<()> {
    run_with_and_without_a_server("indexed")
}
