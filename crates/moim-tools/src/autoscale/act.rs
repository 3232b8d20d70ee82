//! Carries out one decision at a time: starts a change, and follows it through later samples.
//!
//! Each child runs in its own process group. Stopping the autoscaler therefore does not interrupt a
//! command or stop a server.

use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant, SystemTime};

use moim_api::document::{Namespaces, Nodes};
use rustix::process::{Pid, Signal, kill_process_group};

use super::decide::Sample;
use super::observe::Observer;
use super::policy::Policy;
use crate::client::members::{Change, ChangeKind, command, find};
use crate::dev;
use crate::ending::Trouble;

/// The autoscaler exits after this many consecutive failures.
const FAILURES_MAX: u32 = 8;

/// The wait after the first failure. It doubles with each further failure, up to a limit.
const RETRY_FIRST: Duration = Duration::from_secs(30);
const RETRY_LONGEST: Duration = Duration::from_mins(15);

/// Adds and removes servers.
#[derive(Debug)]
pub(super) struct Actor {
    policy: Policy,
    pending: Option<Pending>,
    /// Child processes that must be reaped: servers, and commands that have done their job.
    children: Vec<Started>,
    failures: u32,
    not_before: Option<Instant>,
}

/// A change in progress.
#[derive(Debug)]
enum Pending {
    /// A server is being added. `before` is the earlier number of servers.
    Add { command: Started, began: Instant, before: usize },
    /// The server at this address is handing over its data.
    Leave { address: String, command: Option<Started> },
    /// The server has left, and the command that releases its machine is running.
    GiveBack { command: Started, began: Instant },
}

/// A child process.
#[derive(Debug)]
struct Started {
    process: Child,
    /// Set if the process is a server.
    server: Option<OwnServer>,
}

#[derive(Debug)]
struct OwnServer {
    address: String,
    data: PathBuf,
    has_left: bool,
}

impl OwnServer {
    /// Whether the server's log says that its data can be deleted. A server that was killed earlier may have the only
    /// copy.
    fn is_done(&self) -> bool {
        let log = std::fs::read_to_string(self.data.join("log"));
        log.is_ok_and(|log| log.contains(moim_runtime::HAS_LEFT))
    }
}

impl Started {
    /// Returns the exit status if the process has failed.
    fn failure(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().ok().flatten().filter(|status| !status.success())
    }

    /// Kills the process and its children, if it still runs.
    fn end(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            kill_process_group(Pid::from_child(&self.process), Signal::KILL).ok();
            self.process.wait().ok();
        }
    }

    /// Whether the process runs or its data may be needed. Deletes the data of a server that has handed all of it over.
    fn is_needed(&mut self) -> bool {
        if matches!(self.process.try_wait(), Ok(None)) {
            return true;
        }
        match &self.server {
            Some(server) if server.has_left && server.is_done() => {
                std::fs::remove_dir_all(&server.data).is_err()
            }
            server => server.is_some(),
        }
    }
}

impl Actor {
    pub(super) fn new(policy: Policy) -> Self {
        Self { policy, pending: None, children: Vec::new(), failures: 0, not_before: None }
    }

    /// Whether a change is under way, or the last one failed a moment ago.
    pub(super) fn is_busy(&self) -> bool {
        self.pending.is_some() || self.not_before.is_some_and(|until| Instant::now() < until)
    }

    /// Starts adding a server. Returns a line for the log, also after a failure. Too many failures in a row are an
    /// error.
    pub(super) fn add(&mut self, cluster: &Observer, sample: &Sample) -> Result<String, Trouble> {
        let before = sample.servers.len();
        let began = Instant::now();
        let started = if !self.policy.dev_dir.is_empty() {
            self.dev(&["add"])
        } else if self.policy.server_dir.is_empty() {
            let (dc, zone) = cluster.emptiest_zone().unwrap_or_default();
            let variables = [
                ("MOIM_NODE_JOIN", cluster.hosts()),
                ("MOIM_NODE_DC", dc),
                ("MOIM_NODE_ZONE", zone),
                ("MOIM_ADDR", cluster.node().address().to_owned()),
            ];
            start(&self.policy.add, &variables)
        } else {
            start_server(Path::new(&self.policy.server_dir), cluster)
        };
        match started {
            Ok(command) => {
                self.pending = Some(Pending::Add { command, began, before });
                Ok("adding a server".to_owned())
            }
            Err(trouble) => self.failed(&trouble.to_string()),
        }
    }

    /// Asks a server to leave.
    pub(super) fn remove(&mut self, cluster: &Observer, address: &str) -> Result<String, Trouble> {
        let begun = if self.policy.dev_dir.is_empty() {
            leave(cluster, address).map(|()| None)
        } else {
            let number = dev::numbers(Path::new(&self.policy.dev_dir)).and_then(|numbers| {
                let trouble = || Trouble::failed(format!("no node of `moim dev` is at {address}"));
                numbers.get(address).copied().ok_or_else(trouble)
            });
            number.and_then(|number| self.dev(&["remove", &number.to_string()])).map(Some)
        };
        match begun {
            Ok(command) => {
                self.pending = Some(Pending::Leave { address: address.to_owned(), command });
                Ok(format!("{address} is handing over its data"))
            }
            Err(trouble) => self.failed(&trouble.to_string()),
        }
    }

    /// Checks the progress of the change, and returns a line for the log if there is news.
    pub(super) fn follow(&mut self, sample: &Sample) -> Result<Option<String>, Trouble> {
        self.children.retain_mut(Started::is_needed);
        match self.pending.take() {
            None => Ok(None),
            Some(Pending::Add { command, began, before }) => {
                self.follow_add(sample, command, began, before)
            }
            Some(Pending::Leave { address, command }) => {
                self.follow_leave(sample, address, command)
            }
            Some(Pending::GiveBack { command, began }) => Ok(self.follow_give_back(command, began)),
        }
    }

    fn follow_add(
        &mut self,
        sample: &Sample,
        mut command: Started,
        began: Instant,
        before: usize,
    ) -> Result<Option<String>, Trouble> {
        let own = command.server.as_ref().map(|server| &server.address);
        let is_there = sample.servers.iter().any(|server| Some(&server.address) == own);
        let has_joined = is_there || sample.servers.len() > before;
        if has_joined && sample.obstacle.is_none() {
            self.children.push(command);
            return Ok(Some(self.succeeded("the server has joined and has its share of the data")));
        }
        if let Some(status) = command.failure() {
            let what = match &command.server {
                Some(OwnServer { data, .. }) => {
                    format!("the new server exited ({status}); see {}", data.join("log").display())
                }
                None => format!("the command that adds a server failed ({status})"),
            };
            return self.failed(&what).map(Some);
        }
        // If no member answers, the server may have joined and may hold data.
        if began.elapsed() < self.timeout() || sample.servers.is_empty() {
            self.pending = Some(Pending::Add { command, began, before });
            return Ok(None);
        }
        if has_joined {
            // The server gets its share later, and the command may be the server itself.
            self.children.push(command);
            return Ok(Some(self.succeeded("the server has joined")));
        }
        command.end();
        self.failed("no server joined within add_timeout_ms").map(Some)
    }

    fn follow_leave(
        &mut self,
        sample: &Sample,
        address: String,
        mut command: Option<Started>,
    ) -> Result<Option<String>, Trouble> {
        // An empty sample means that no member answered, not that the server has left.
        let is_gone = !sample.servers.is_empty()
            && sample.servers.iter().all(|server| server.address != address);
        if is_gone {
            self.children.extend(command);
            let servers = self.children.iter_mut().filter_map(|child| child.server.as_mut());
            for server in servers.filter(|server| server.address == address) {
                server.has_left = true;
            }
            return Ok(Some(self.give_back(&address)));
        }
        if let Some(status) = command.as_mut().and_then(Started::failure) {
            return self.failed(&format!("{address} could not be removed ({status})")).map(Some);
        }
        self.pending = Some(Pending::Leave { address, command });
        Ok(None)
    }

    fn give_back(&mut self, address: &str) -> String {
        let news = self.succeeded(&format!("{address} has left"));
        if self.policy.after_leave.is_empty() {
            return news;
        }
        let began = Instant::now();
        match start(&self.policy.after_leave, &[("MOIM_SERVER", address.to_owned())]) {
            Ok(command) => self.pending = Some(Pending::GiveBack { command, began }),
            Err(trouble) => return format!("{news}; after_leave: {trouble}"),
        }
        news
    }

    fn follow_give_back(&mut self, mut command: Started, began: Instant) -> Option<String> {
        let news = match command.process.try_wait() {
            Ok(Some(status)) if status.success() => "after_leave is done".to_owned(),
            Ok(Some(status)) => {
                format!("after_leave failed ({status}): release that machine manually")
            }
            _ if began.elapsed() >= self.timeout() => {
                command.end();
                "after_leave exceeded add_timeout_ms and was killed".to_owned()
            }
            _ => {
                self.pending = Some(Pending::GiveBack { command, began });
                return None;
            }
        };
        Some(news)
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.policy.add_timeout_ms.into())
    }

    fn succeeded(&mut self, news: &str) -> String {
        (self.failures, self.not_before) = (0, None);
        news.to_owned()
    }

    fn failed(&mut self, what: &str) -> Result<String, Trouble> {
        self.failures += 1;
        if self.failures >= FAILURES_MAX {
            return Err(Trouble::failed(format!(
                "{what}; giving up after {FAILURES_MAX} failures in a row. Fix the cause and restart `moim autoscale`"
            )));
        }
        let wait = retry_after(self.failures);
        self.not_before = Some(Instant::now() + wait);
        Ok(format!("{what}; retrying in {} s or later", wait.as_secs()))
    }

    /// Starts a subcommand of `moim dev`.
    fn dev(&self, words: &[&str]) -> Result<Started, Trouble> {
        let program =
            std::env::current_exe().map_err(|error| Trouble::failed(error.to_string()))?;
        let program = program.display().to_string();
        let words = [&[&program, "dev"], words, &["--data", &self.policy.dev_dir]].concat();
        start(&words.into_iter().map(str::to_owned).collect::<Vec<_>>(), &[])
    }
}

/// Returns the wait after this many consecutive failures.
fn retry_after(failures: u32) -> Duration {
    RETRY_FIRST.saturating_mul(1 << (failures - 1).min(16)).min(RETRY_LONGEST)
}

/// Starts a command, with its output on standard error.
fn start(words: &[String], variables: &[(&str, String)]) -> Result<Started, Trouble> {
    let (program, arguments) = words.split_first().ok_or_else(|| Trouble::failed("no command"))?;
    Command::new(program)
        .args(arguments)
        .envs(variables.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::null())
        .stdout(io::stderr())
        .process_group(0)
        .spawn()
        .map(|process| Started { process, server: None })
        .map_err(|error| Trouble::failed(format!("failed to run '{program}': {error}")))
}

fn leave(cluster: &Observer, address: &str) -> Result<(), Trouble> {
    let target = find(cluster.nodes(), address)?;
    let asked = cluster.node().like(cluster.node().address().to_owned());
    let mut change = Change::of(asked, cluster.nodes(), target, ChangeKind::Leave);
    change.plan()?;
    change.begin().map(|_begun| ())
}

/// Starts a server on this machine, on the ports after those of the members.
fn start_server(directory: &Path, cluster: &Observer) -> Result<Started, Trouble> {
    if cluster.node().user().is_some_and(|user| user != "default") {
        return Err(Trouble::failed(
            "server_dir starts servers with this command's password, which must be the cluster's: run it without --user",
        ));
    }
    let namespaces: Namespaces = cluster.node().get("/v1/namespaces")?;
    let fault =
        |error: io::Error| Trouble::failed(format!("server_dir {}: {error}", directory.display()));
    let directory = directory.canonicalize().map_err(fault)?;
    // The directory must be new, because the cluster rejects the data of a server that has left.
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let data = directory.join(format!("server-{now}"));
    std::fs::create_dir(&data).map_err(fault)?;
    let log = std::fs::File::create(data.join("log")).map_err(fault)?;
    let words = words(cluster.nodes(), &namespaces, &data)?;
    let (dc, zone) = cluster.emptiest_zone().unwrap_or_default();
    let address = words.iter().skip_while(|word| *word != "--listen-http").nth(1).cloned();
    let process = Command::new(std::env::current_exe().map_err(fault)?)
        .args(words)
        .args(["--dc", &dc, "--zone", &zone])
        // The path may be relative, and the server runs in another directory.
        .env_remove("MOIM_PASSWORD_FILE")
        .envs(cluster.node().password().map(|password| ("MOIM_PASSWORD", password)))
        .current_dir(&directory)
        .stdin(Stdio::null())
        .stdout(log.try_clone().map_err(fault)?)
        .stderr(log)
        .process_group(0)
        .spawn()
        .map_err(fault)?;
    let server = address.map(|address| OwnServer { address, data, has_left: false });
    Ok(Started { process, server })
}

/// The arguments of a server on this machine that joins.
fn words(nodes: &Nodes, namespaces: &Namespaces, data: &Path) -> Result<Vec<String>, Trouble> {
    let is_here = |address: &str| address.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback());
    if let Some(far) = nodes.nodes.iter().find(|it| !is_here(&it.addresses.peer)) {
        return Err(Trouble::failed(format!(
            "server_dir works only for a cluster on this machine, but a member listens at {}; set add instead",
            far.addresses.peer
        )));
    }
    let command = command(nodes, namespaces, None);
    let words = command.split(' ').skip(1).map(|word| match word {
        "DIR" => data.display().to_string(),
        word => word.to_owned(),
    });
    Ok(words.collect())
}

#[cfg(test)]
mod tests {
    use super::super::decide::{Obstacle, Server};
    use super::*;
    use crate::client::node::Node;

    fn sample(servers: usize) -> Sample {
        let server = |number| Server { address: format!("a:{number}"), ..Server::default() };
        Sample { servers: (0..servers).map(server).collect(), ..Sample::default() }
    }

    fn actor(add: &str, after_leave: &str) -> Actor {
        let shell = |script: &str| ["sh", "-c", script].map(str::to_owned).to_vec();
        let (add, after_leave) = (shell(add), shell(after_leave));
        Actor::new(Policy { add, after_leave, ..Policy::default() })
    }

    fn observer() -> Observer {
        Observer::new(&Node::at("127.0.0.1:1".to_owned(), Duration::from_secs(1)), 0)
    }

    /// Polls the change until it reports something.
    fn news(actor: &mut Actor, sample: &Sample) -> String {
        for _ in 0..3_000 {
            if let Some(news) = actor.follow(sample).unwrap() {
                return news;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("nothing happens: {actor:?}");
    }

    #[test]
    fn a_server_is_there_when_it_has_joined() {
        let directory = tempfile::tempdir().unwrap();
        let said = directory.path().join("said");
        let mut actor = actor(&format!("echo $MOIM_ADDR > '{}'", said.display()), "");
        actor.add(&observer(), &sample(3)).unwrap();
        assert!(actor.is_busy());
        while !std::fs::read_to_string(&said).is_ok_and(|text| text == "127.0.0.1:1\n") {
            assert_eq!(actor.follow(&sample(3)).unwrap(), None);
            std::thread::sleep(Duration::from_millis(10));
        }
        let moves = Sample { obstacle: Some(Obstacle::Unrest("it moves".to_owned())), ..sample(4) };
        assert_eq!(actor.follow(&moves).unwrap(), None);
        assert!(news(&mut actor, &sample(4)).contains("has joined"));
        assert!(!actor.is_busy());
    }

    #[test]
    fn failures_are_reported_and_retries_are_limited() {
        let mut failing = actor("exit 7", "");
        for _ in 1..FAILURES_MAX {
            failing.add(&observer(), &sample(3)).unwrap();
            let news = news(&mut failing, &sample(3));
            assert!(news.contains("exit status: 7") && news.contains("retrying in"), "{news}");
            assert!(failing.is_busy(), "it waits");
        }
        failing.policy.add = vec!["/nonexistent".to_owned()];
        let trouble = failing.add(&observer(), &sample(3)).unwrap_err();
        assert!(trouble.words().contains("failed to run '/nonexistent'"), "{trouble}");
        let waits = [1, 2, 3, 6, 40].map(|failures| retry_after(failures).as_secs());
        assert_eq!(waits, [30, 60, 120, 900, 900]);
    }

    #[test]
    fn a_command_that_takes_too_long_is_killed() {
        let mut slow = actor("sleep 60", "");
        slow.policy.add_timeout_ms = 0;
        slow.add(&observer(), &sample(3)).unwrap();
        assert!(news(&mut slow, &sample(3)).contains("no server joined within"));
    }

    #[test]
    fn the_data_of_a_server_goes_when_it_has_left() {
        let data = tempfile::tempdir().unwrap().keep();
        let mut actor = actor("true", "");
        actor.policy.after_leave.clear();
        let mut server = start(&actor.policy.add, &[]).unwrap();
        server.process.wait().unwrap();
        let address = "a:3".to_owned();
        let own = OwnServer { address: address.clone(), data: data.clone(), has_left: false };
        server.server = Some(own);
        actor.children.push(server);
        assert_eq!(actor.follow(&sample(4)).unwrap(), None);
        assert!(data.exists(), "it may be started again");
        actor.pending = Some(Pending::Leave { address, command: None });
        assert_eq!(news(&mut actor, &sample(3)), "a:3 has left");
        assert_eq!(actor.follow(&sample(3)).unwrap(), None);
        assert!(data.exists(), "it has not said that the others have it all");
        std::fs::write(data.join("log"), moim_runtime::HAS_LEFT).unwrap();
        assert_eq!(actor.follow(&sample(3)).unwrap(), None);
        assert!(!data.exists() && actor.children.is_empty());
    }

    #[test]
    fn a_machine_is_given_back_when_its_server_has_left() {
        let mut actor = actor("", "test \"$MOIM_SERVER\" = a:3");
        let (address, command) = ("a:3".to_owned(), None);
        actor.pending = Some(Pending::Leave { address, command });
        assert_eq!(actor.follow(&sample(4)).unwrap(), None);
        assert_eq!(actor.follow(&sample(0)).unwrap(), None, "nobody answers");
        assert_eq!(news(&mut actor, &sample(3)), "a:3 has left");
        assert_eq!(news(&mut actor, &sample(3)), "after_leave is done");
    }
}
