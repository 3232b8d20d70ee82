//! The client programs: installing them, and sending pipelines through them.
//!
//! A program takes the cluster ports of some nodes as arguments. Each line of its input is a pipeline, with tabs between the
//! commands and spaces between their words. It answers with one line: the replies, with tabs between them. An error
//! begins with `!`.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::super::process::{run, tail};
use super::super::redis_py;

const FILES: [(&str, &str); 5] = [
    ("client.py", include_str!("client.py")),
    ("client.js", include_str!("client.js")),
    ("client.go", include_str!("client.go")),
    ("Client.java", include_str!("Client.java")),
    ("pom.xml", include_str!("pom.xml")),
];

/// What is run after redis-py has been installed.
const INSTALL_STEPS: [&str; 6] = [
    "npm install --no-fund --no-audit --no-save --silent ioredis@6.2.0",
    "mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars",
    "javac -cp jars/* Client.java",
    "go mod init client",
    "go get github.com/redis/go-redis/v9@v9.24.1",
    "go build -o client-go client.go",
];

const INSTALL: Duration = Duration::from_mins(10);
/// Longer than any client takes for all of its retries.
const ANSWER: Duration = Duration::from_mins(2);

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

/// Installs all libraries and builds the programs in this directory.
pub(super) fn install(place: &Path) -> Result<()> {
    FILES.iter().try_for_each(|(name, text)| fs::write(place.join(name), text))?;
    redis_py::install(place)?;
    for step in INSTALL_STEPS {
        println!("  {step}");
        run(&mut command(place, step), INSTALL)?.successful().context(step)?;
    }
    Ok(())
}

fn command(place: &Path, line: &str) -> Command {
    let mut words = line.split(' ');
    let program = words.next().expect("a split has a first part");
    let mut command =
        Command::new(if program.contains('/') { place.join(program) } else { program.into() });
    command.args(words).current_dir(place);
    command
}

/// A running client program. It is killed when this is dropped.
pub(super) struct Client {
    child: Child,
    lines: Receiver<String>,
    log: PathBuf,
}

impl Client {
    pub(super) fn start(library: &Library, place: &Path, ports: &[u16]) -> Result<Self> {
        let log = place.join(format!("{}.log", library.name));
        let mut command = command(place, library.command);
        command.args(ports.iter().map(u16::to_string));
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
            self.lines.recv_timeout(ANSWER).with_context(|| format!("no answer: {}", log()))?;
        let replies: Vec<String> = line.split('\t').map(str::to_owned).collect();
        ensure!(replies.len() == commands.len(), "{} commands got: {line}", commands.len());
        Ok(replies)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            println!("  a client program could not be ended: {error}");
        }
    }
}
