//! The caches of valkey-go, redis-py and Lettuce, with their default options.
//!
//! Each program in `clients/caching` reads keys from its input, and prints their values as its cache returns them.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, ensure};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, Server, eventually, needs, step, wait_until};

const FILES: [(&str, &str); 4] = [
    ("client.py", include_str!("../../clients/caching/caching_client.py")),
    ("client.go", include_str!("../../clients/caching/client.go")),
    ("Client.java", include_str!("../../clients/caching/Client.java")),
    ("pom.xml", include_str!("../../clients/pipelines/pom.xml")),
];

const DOWNLOAD: &str = "
    python3 -m venv venv
    venv/bin/pip install --disable-pip-version-check redis
    mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars
    go mod init client
    go get github.com/valkey-io/valkey-go@v1.0.80";
const BUILD: &str = "javac -cp 'jars/*' Client.java && go build -o client-go client.go";

struct Program {
    name: String,
    process: Background,
    reads: usize,
}

impl Program {
    fn start(cluster: &Cluster, directory: &Path, line: &str, address: SocketAddr) -> Result<Self> {
        let name = format!("{line} {} {}", address.ip(), address.port());
        let mut shell = cluster.command("sh");
        let process =
            Background::start(shell.args(["-c", &format!("exec {name}")]).current_dir(directory))?;
        Ok(Self { name, process, reads: 0 })
    }

    fn read(&mut self) -> Result<String> {
        self.process.send(b"k\n")?;
        self.reads += 1;
        wait_until("the program answers", || {
            self.process.ensure_running()?;
            Ok(self.process.stdout()?.matches('\n').count() >= self.reads)
        })?;
        Ok(self.process.stdout()?.lines().last().unwrap_or_default().to_owned())
    }

    /// Waits until the program returns this value without asking a server.
    fn await_cached(&mut self, cluster: &Cluster, value: &str) -> Result<()> {
        let count = |server| cluster.metric(server, "moim_redis_received_bytes_total");
        let received = || cluster.running().into_iter().map(count).sum::<Result<f64>>();
        eventually(&format!("{} has cached {value}", self.name), || {
            let (before, read) = (received()?, self.read()?);
            ensure!(read == value, "it returns {read}");
            ensure!(received()? <= before, "it asks a server");
            Ok(())
        })
    }
}

#[test]
#[ignore = "release"]
fn the_caches_of_three_libraries_follow_writes_through_a_split_and_kills() -> Result<()> {
    let directory = needs::install("caching-clients", &FILES, DOWNLOAD)?;
    needs::build(&directory, BUILD)?;
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let at = cluster.addresses(1);
    let start = |line, address| Program::start(&cluster, &directory, line, address);
    let mut programs = [
        start("java -cp 'jars/*:.' Client", at.redis)?,
        start("venv/bin/python client.py", at.redis)?,
        start("./client-go", at.redis)?,
        start("./client-go", at.cluster)?,
    ];
    let set =
        |value: &str| eventually("a write succeeds", || cluster.call(3, &["SET", "k", value]));
    let check = |programs: &mut [Program], value: &str| {
        step!("the caches must return {value}");
        programs.iter_mut().try_for_each(|it| it.await_cached(&cluster, value))
    };
    for value in ["first", "second"] {
        set(value)?;
        check(&mut programs, value)?;
    }
    cluster.cut(1)?;
    set("during-a-split")?;
    cluster.heal()?;
    check(&mut programs, "during-a-split")?;
    cluster.kill(&[2])?;
    set("without-server-2")?;
    check(&mut programs, "without-server-2")?;
    cluster.restart(&[2])?;
    cluster.kill(&[1])?;
    set("without-their-server")?;
    cluster.restart(&[1])?;
    // Lettuce neither clears its cache nor enables tracking again after it has reconnected.
    check(&mut programs[1..], "without-their-server")
}
