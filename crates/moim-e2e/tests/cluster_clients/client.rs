//! The client programs: installing them, and sending pipelines through them.
//!
//! A program takes the cluster ports of some nodes as arguments. Each line of its input is a pipeline, with tabs between the
//! commands and spaces between their words. It answers with one line: the replies, with tabs between them. An error
//! begins with `!`.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;

use anyhow::{Context, Result, ensure};
use moim_e2e::process::tail;
use moim_e2e::{Cluster, TIMEOUT, needs};

const FILES: [(&str, &str); 5] = [
    ("client.py", include_str!("../../clients/pipelines/client.py")),
    ("client.js", include_str!("../../clients/pipelines/client.js")),
    ("client.go", include_str!("../../clients/pipelines/client.go")),
    ("Client.java", include_str!("../../clients/pipelines/Client.java")),
    ("pom.xml", include_str!("../../clients/pipelines/pom.xml")),
];

const DOWNLOAD: &str = "
    python3 -m venv venv
    venv/bin/pip install --disable-pip-version-check redis
    npm install --prefix . --no-fund --no-audit ioredis@6.2.0
    mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars
    go mod init client
    go get github.com/redis/go-redis/v9@v9.24.1";
const BUILD: &str = "javac -cp 'jars/*' Client.java && go build -o client-go client.go";

/// A client library.
pub(super) struct Library {
    /// Also the name that its connections have in `CLIENT LIST`.
    pub(super) name: &'static str,
    command: &'static str,
    /// Whether one pipeline may have keys of several nodes.
    pub(super) spans_nodes: bool,
}

pub(super) const LIBRARIES: [Library; 5] = [
    Library { name: "redis-py", command: "venv/bin/python client.py", spans_nodes: true },
    Library { name: "ioredis", command: "node client.js", spans_nodes: false },
    Library { name: "Jedis", command: "java -cp jars/*:. Client Jedis", spans_nodes: true },
    Library { name: "Lettuce", command: "java -cp jars/*:. Client Lettuce", spans_nodes: true },
    Library { name: "go-redis", command: "./client-go", spans_nodes: true },
];

/// Installs the libraries and builds the programs, and returns their directory.
pub(super) fn install() -> Result<PathBuf> {
    let directory = needs::install("cluster-clients", &FILES, DOWNLOAD)?;
    needs::build(&directory, BUILD)?;
    Ok(directory)
}

/// A running client program. It is killed when this is dropped.
pub(super) struct Client {
    child: Child,
    lines: Receiver<String>,
    log: PathBuf,
}

impl Client {
    pub(super) fn start(library: &Library, directory: &Path, cluster: &Cluster) -> Result<Self> {
        let log = cluster.root().join(format!("{}.log", library.name));
        let mut command = cluster.command("env");
        command.args(library.command.split(' ')).current_dir(directory);
        let port = |server| cluster.addresses(server).cluster.port().to_string();
        command.args(cluster.founders().into_iter().map(port));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?);
        let mut child = command.spawn().context(library.command)?;
        let output = BufReader::new(child.stdout.take().expect("the output is piped"));
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Ok(Self { child, lines, log })
    }

    /// Sends commands as one pipeline and returns the reply to each.
    pub(super) fn pipeline(&mut self, commands: &[String]) -> Result<Vec<String>> {
        let log = || tail(&fs::read_to_string(&self.log).unwrap_or_default());
        let input = self.child.stdin.as_mut().expect("the input is piped");
        writeln!(input, "{}", commands.join("\t")).with_context(log)?;
        let line =
            self.lines.recv_timeout(TIMEOUT).with_context(|| format!("no answer: {}", log()))?;
        let replies: Vec<String> = line.split('\t').map(str::to_owned).collect();
        ensure!(replies.len() == commands.len(), "{} commands got: {line}", commands.len());
        Ok(replies)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
