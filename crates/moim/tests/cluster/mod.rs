//! A test cluster in which each server is a process with its own loopback address, and a client for it.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// How long anything may take before the test gives up.
pub(crate) const PATIENCE: Duration = Duration::from_mins(1);
/// Longer than a node lets a request take.
const REPLY: Duration = Duration::from_secs(10);
/// The number of founders. Further servers join.
pub(crate) const NODES: usize = 3;
const PORTS: [(&str, u16); 4] =
    [("redis", 16_379), ("cluster", 16_479), ("http", 17_379), ("peer", 18_379)];

/// Clusters of this process.
static STARTED: AtomicU8 = AtomicU8::new(0);

/// A cluster that ends with the test. Every node has a loopback address of its own, so ports need no search.
pub(crate) struct Cluster {
    network: [u8; 2],
    /// Nodes in each server.
    shards: u8,
    /// Values for `--set`.
    settings: &'static [&'static str],
    data: tempfile::TempDir,
    running: Vec<Option<Child>>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.running.iter_mut().flatten() {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

impl Cluster {
    /// Starts three servers with this many shards. The settings also apply to servers that join.
    pub(crate) fn start(shards: u8, settings: &'static [&'static str]) -> Self {
        let pid = std::process::id().to_be_bytes();
        let data = tempfile::tempdir().unwrap();
        // The process id and this number give each cluster its own addresses. Other programs may use 127.0.x.x.
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let network = [pid[3] | 1, pid[2] ^ (number << 6)];
        let mut cluster = Self { network, shards, settings, data, running: Vec::new() };
        for node in 0..NODES {
            cluster.launch(node);
        }
        for node in 0..NODES {
            cluster.await_ready(node);
        }
        cluster
    }

    pub(crate) fn at(&self, node: usize, what: &str) -> SocketAddr {
        let [second, third] = self.network;
        let address = Ipv4Addr::new(127, second, third, u8::try_from(node).unwrap() + 1);
        let port = PORTS.iter().find(|(name, _)| *name == what).unwrap().1;
        SocketAddr::from((address, port))
    }

    pub(crate) fn launch(&mut self, node: usize) {
        for (what, _) in PORTS {
            drop(TcpListener::bind(self.at(node, what)).unwrap());
        }
        let directory = self.data.path().join(node.to_string());
        std::fs::create_dir_all(&directory).unwrap();
        let log = self.data.path().join(format!("{node}.log"));
        let log = std::fs::File::options().create(true).append(true).open(log).unwrap();
        let found: Vec<_> = (0..NODES).map(|other| self.at(other, "peer").to_string()).collect();
        let how = if node < NODES { "--found" } else { "--join" };
        let mut command = Command::new(env!("CARGO_BIN_EXE_moim"));
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("MOIM_"))
        {
            command.env_remove(name);
        }
        command.arg("server").arg("--data").arg(&directory).args([how, &found.join(",")]);
        command.args(["--shards", &self.shards.to_string()]);
        for (what, _) in PORTS {
            command.args([format!("--listen-{what}"), self.at(node, what).to_string()]);
        }
        command.args(["--set", "node.disk_used_percent_max=100"]);
        // The budgets are small, because other tests share the machine.
        let modest = ["node.block_cache_bytes=33554432", "node.memtable_bytes=4194304"];
        for setting in modest.iter().chain(self.settings) {
            command.args(["--set", setting]);
        }
        command.current_dir(&directory).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.running.resize_with(self.running.len().max(node + 1), || None);
        let before = self.running[node].replace(command.spawn().unwrap());
        assert!(before.is_none(), "a node is started once");
    }

    pub(crate) fn await_ready(&mut self, node: usize) {
        let http = self.at(node, "http");
        let began = Instant::now();
        while !is_ready(http) {
            let ended = self.running[node].as_mut().unwrap().try_wait().unwrap();
            assert!(ended.is_none(), "node {node} ended: {ended:?}\n{}", self.log(node));
            assert!(began.elapsed() < PATIENCE, "node {node} is not ready\n{}", self.log(node));
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub(crate) fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.data.path().join(format!("{node}.log"))).unwrap()
    }

    /// Sends a signal and waits for the end.
    pub(crate) fn end(&mut self, node: usize, signal: Signal) -> ExitStatus {
        let child = self.running[node].as_ref().unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
        self.await_end(node)
    }

    /// Waits until a node has ended by itself.
    pub(crate) fn await_end(&mut self, node: usize) -> ExitStatus {
        let mut child = self.running[node].take().unwrap();
        let began = Instant::now();
        loop {
            if let Some(status) = child.try_wait().unwrap() {
                return status;
            }
            assert!(began.elapsed() < PATIENCE, "node {node} does not end\n{}", self.log(node));
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

fn is_ready(http: SocketAddr) -> bool {
    let ask = || -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&http, REPLY)?;
        stream.set_read_timeout(Some(REPLY))?;
        stream
            .write_all(b"GET /readyz HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    ask().is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
}

/// One connection of a client.
pub(crate) struct Connection(pub(crate) BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(place: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&place, REPLY)?;
        stream.set_read_timeout(Some(REPLY))?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a command, and returns the first line of the reply and its value.
    pub(crate) fn call(&mut self, words: &[&str]) -> io::Result<(String, Vec<u8>)> {
        let mut request = format!("*{}\r\n", words.len());
        for word in words {
            request.extend([&format!("${}\r\n", word.len()), *word, "\r\n"]);
        }
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let Some(line) = line.strip_suffix("\r\n") else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        let length = line.strip_prefix('$').and_then(|length| length.parse().ok());
        let mut value = vec![0; length.map_or(0, |length: usize| length + 2)];
        self.0.read_exact(&mut value)?;
        value.truncate(value.len().saturating_sub(2));
        Ok((line.to_owned(), value))
    }
}
