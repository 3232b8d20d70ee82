//! Starts the nodes of a development cluster, and waits until they serve.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use moim_api::document::Problem;

use super::plan::Plan;
use super::process::{Process, Seen};
use super::state::{Home, State};
use crate::client::node::{Call, Node};
use crate::ending::Trouble;
use crate::print::{self, Progress};

/// How often nodes are asked whether they are ready.
const LOOK: Duration = Duration::from_millis(100);

/// The timeout of that request.
const ANSWER_PATIENCE: Duration = Duration::from_secs(1);

/// How long a stop waits for a founding to end.
const FOUNDING_PATIENCE: Duration = Duration::from_secs(5);

/// Lines of a log that are shown when a node ends.
const TAIL_LINES: usize = 12;

/// The most bytes that are read to find those lines.
const TAIL_BYTES: u64 = 16 << 10;

/// A node that was just started.
#[derive(Debug)]
pub(super) struct Launched {
    pub(super) number: u16,
    pub(super) process: Process,
    /// The handle for reaping the process.
    pub(super) child: Child,
    /// The offset in the log at which this run begins.
    log_from: u64,
}

/// Starts a node in its own process group, so that the terminal's signals do not reach it.
pub(super) fn launch(home: &Home, plan: &Plan, number: u16) -> Result<Launched, Trouble> {
    let directory = home.node(number);
    let fault =
        |error: io::Error| Trouble::failed(format!("node {number} cannot be started: {error}"));
    std::fs::create_dir_all(&directory).map_err(fault)?;
    let log = File::options().create(true).append(true).open(home.log(number)).map_err(fault)?;
    let log_from = log.metadata().map_err(fault)?.len();
    let mut command = Command::new(std::env::current_exe().map_err(fault)?);
    // These variables are exported for the client commands, usually for another cluster.
    for (variable, _) in moim_runtime::config::PASSWORD_VARIABLES {
        command.env_remove(variable);
        if number == 1 && std::env::var_os(variable).is_some() {
            print::note(&format!(
                "warning: the nodes of `moim dev` do not take their password from {variable}"
            ));
        }
    }
    command.env_remove("MOIM_TLS_CERT").env_remove("MOIM_TLS_KEY");
    let child = command
        .args(plan.arguments(number, &directory))
        .args(super::tls::server_flags(home, plan))
        // A moim.toml in the user's directory is meant for another server.
        .current_dir(&directory)
        .stdin(Stdio::null())
        .stdout(log.try_clone().map_err(fault)?)
        .stderr(log)
        // Ctrl-C reaches only `moim dev`, which then stops the nodes.
        .process_group(0)
        .spawn()
        .map_err(fault)?;
    let process = Process::of(child.id())?;
    Ok(Launched { number, process, child, log_from })
}

/// A node's readiness.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Ready,
    /// It has started, but reaches too few other nodes to serve. The text says which are missing.
    CutOff(String),
    /// It is not ready for this reason.
    Waits(String),
    Silent,
}

/// Asks a node whether it is ready.
pub(super) fn ask(plan: &Plan, number: u16) -> Answer {
    let node = Node::at(plan.address("http", number), ANSWER_PATIENCE);
    match node.call(Call { path: "/readyz".to_owned(), ..Call::default() }) {
        Ok(reply) if reply.status == 200 => Answer::Ready,
        Ok(reply) => match serde_json::from_slice::<Problem>(&reply.body) {
            Ok(problem) if problem.kind.ends_with(":unavailable") => Answer::CutOff(problem.detail),
            _ => Answer::Waits(node.refused(&reply).to_string()),
        },
        Err(_) => Answer::Silent,
    }
}

/// Waits until these nodes are ready, or until `interrupted` returns true.
pub(super) fn wait_until_ready(
    home: &Home,
    plan: &Plan,
    launched: &mut [Launched],
    patience: Duration,
    mut interrupted: impl FnMut() -> bool,
) -> Result<(), Trouble> {
    let began = Instant::now();
    let progress = Progress::on_stderr();
    loop {
        let mut waiting = Vec::new();
        for node in launched.iter_mut() {
            check_alive(home, node)?;
            match ask(plan, node.number) {
                Answer::Ready => {}
                Answer::CutOff(_) if are_nodes_missing(home)? => {}
                Answer::CutOff(reason) | Answer::Waits(reason) => {
                    waiting.push((node.number, reason));
                }
                Answer::Silent => waiting.push((node.number, "does not answer yet".to_owned())),
            }
        }
        let Some((number, reason)) = waiting.first() else {
            return Ok(());
        };
        let ready = launched.len() - waiting.len();
        // A remedy follows the semicolon. The user has nothing to do while the nodes are starting.
        let state = reason.split(';').next().unwrap_or_default();
        progress
            .say(&format!("{ready} of {} nodes are ready; node {number}: {state}", launched.len()));
        if interrupted() {
            return Err(Trouble::failed("interrupted before all nodes were ready"));
        }
        if began.elapsed() > patience {
            return Err(late(home, *number, reason, patience));
        }
        std::thread::sleep(LOOK);
    }
}

/// Lets a running founding end before the nodes are stopped, unless `hurry` returns true.
///
/// A founder that stops without the first record looks like a member with an old disk. Two such founders would need a forced
/// recovery at the next start.
pub(super) fn wait_for_founding(state: &State, mut hurry: impl FnMut() -> bool) {
    let may_be_founding = |number| match ask(&state.plan, number) {
        Answer::Silent => true,
        Answer::Waits(reason) => reason.contains("founding members"),
        Answer::Ready | Answer::CutOff(_) => false,
    };
    let began = Instant::now();
    while state.plan.numbers().all(|number| state.look(number) == Seen::Running)
        && state.plan.numbers().any(may_be_founding)
        && began.elapsed() < FOUNDING_PATIENCE
        && !hurry()
    {
        std::thread::sleep(LOOK);
    }
}

/// Whether the user has killed, paused or cut off a node. A node that starts then may have to stay
/// without its peers.
fn are_nodes_missing(home: &Home) -> Result<bool, Trouble> {
    let state = home.state()?;
    Ok(!state.cut.is_empty()
        || !state.cut_links.is_empty()
        || state.plan.numbers().any(|number| state.look(number) != Seen::Running))
}

fn late(home: &Home, number: u16, reason: &str, patience: Duration) -> Trouble {
    Trouble::failed(format!(
        "node {number} was not ready within {} s: {reason}; its log is {}",
        patience.as_secs(),
        home.log(number).display()
    ))
}

/// Fails with the end of the node's log if its process has exited.
fn check_alive(home: &Home, node: &mut Launched) -> Result<(), Trouble> {
    // Reaping comes first, so that no zombie remains.
    let ended = node.child.try_wait().ok().flatten();
    if ended.is_none() && node.process.look() != Seen::Gone {
        return Ok(());
    }
    let how = ended.map_or(String::new(), |status| format!(" ({status})"));
    let path = home.log(node.number);
    let words = tail(&path, node.log_from).unwrap_or_else(|error| format!("{error}\n"));
    Err(Trouble::failed(format!(
        "node {} ended while it was starting{how}; the end of {}:\n{words}",
        node.number,
        path.display()
    )))
}

/// Whether the end of a node's log says that it has left the cluster.
pub(super) fn says_that_it_left(home: &Home, number: u16) -> bool {
    tail(&home.log(number), 0).is_ok_and(|words| words.contains(moim_runtime::HAS_LEFT))
}

/// Returns the last lines of a log after the offset `from`.
fn tail(path: &Path, from: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(from.max(length.saturating_sub(TAIL_BYTES))))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<_> = text.lines().collect();
    let shown = &lines[lines.len().saturating_sub(TAIL_LINES)..];
    Ok(shown
        .iter()
        .map(|line| format!("  {}", print::visible(line.as_bytes())))
        .collect::<Vec<_>>()
        .join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_is_of_this_run_only() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        std::fs::write(&path, "old run\n").unwrap();
        let from = std::fs::metadata(&path).unwrap().len();
        let lines: Vec<_> = (0..20).map(|line| format!("line {line}\n")).collect();
        let text = format!("old run\n{}", lines.concat());
        std::fs::write(&path, &text).unwrap();
        let shown = tail(&path, from).unwrap();
        assert_eq!(shown.lines().count(), TAIL_LINES);
        assert!(shown.ends_with("  line 19") && !shown.contains("old"), "{shown}");
        std::fs::write(&path, "old run\nonly line\n").unwrap();
        assert_eq!(tail(&path, from).unwrap(), "  only line");
    }
}
