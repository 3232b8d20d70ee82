//! `moim dev` without a subcommand: starts all nodes, prints their addresses, and waits for a signal to stop them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::Wishes;
use super::launch::{Launched, launch, wait_for_founding, wait_until_ready};
use super::members;
use super::plan::Plan;
use super::process::Seen;
use super::state::{Home, State};
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::print;

/// How long all nodes together may take to become ready.
const READY_PATIENCE: Duration = Duration::from_mins(1);

/// The timeout for stopping. It exceeds the time that a server gives its last requests.
const STOP_PATIENCE: Duration = Duration::from_secs(25);

/// The interval at which the processes are checked.
const LOOK: Duration = Duration::from_millis(200);

/// Signals within this time count as one. A signal to the process group of `make dev` arrives twice: directly, and from
/// make.
const ONE_SIGNAL: Duration = Duration::from_millis(500);

/// Starts a cluster. Without `detach`, it waits until the cluster stops.
pub(super) fn run(data: &Path, wishes: &Wishes, detach: bool, caution: Option<&str>) -> Ended {
    let home = Home::make(data)?;
    let signals = Signals::listen()?;
    let (state, mut launched) = start_all(&home, wishes, &signals)?;
    let said = print::raw(welcome(&home, &state, detach, caution).as_bytes());
    if detach {
        return said.map(|_reader| Ending::Done);
    }
    // The nodes are running, so this process must stay to stop them.
    if let Err(trouble) = said {
        trouble.report();
    }
    watch(&home, state, &mut launched, &signals)
}

/// Returns the initial state, from the earlier state and the flags.
fn prepare(home: &Home, earlier: Option<&State>, wishes: &Wishes) -> Result<State, Trouble> {
    if let Some(state) = earlier
        && let [first, ..] = state.living()[..]
    {
        return Err(Trouble::failed(format!(
            "the cluster in {} is running already (node {first} and perhaps others): `moim dev status` shows it, \
             `moim dev stop` stops it, `moim dev start N` starts one of its nodes",
            home.directory().display()
        )));
    }
    let mut founded = earlier.filter(|state| state.is_founded).cloned();
    if let Some(state) = &mut founded {
        members::forget_who_left(home, state);
    }
    let plan = Plan::settle(founded.as_ref().map(|state| &state.plan), wishes)?;
    for number in plan.numbers() {
        plan.check_ports(number)?;
    }
    if plan.tls {
        super::tls::prepare(home)?;
    }
    // The plan is fixed at once, because the nodes form a cluster even if this process is killed.
    Ok(State { is_founded: true, ..State::new(plan) })
}

/// Starts every node, and waits until all are ready. If one fails, all are stopped.
fn start_all(
    home: &Home,
    wishes: &Wishes,
    signals: &Signals,
) -> Result<(State, Vec<Launched>), Trouble> {
    let lock = home.lock()?;
    let earlier = home.read()?;
    let mut state = prepare(home, earlier.as_ref(), wishes)?;
    let mut launched = Vec::new();
    let started = launch_all(home, &mut state, &mut launched);
    // Subcommands in other terminals may run while the nodes start.
    drop(lock);
    let mut is_interrupted = false;
    let ready = started.and_then(|()| {
        wait_until_ready(home, &state.plan, &mut launched, READY_PATIENCE, || {
            is_interrupted = signals.heard();
            is_interrupted
        })
    });
    let trouble = match ready.and_then(|()| home.state()) {
        Ok(founded) => return Ok((founded, launched)),
        Err(trouble) => trouble,
    };
    stop_processes(&state, || false)?;
    reap(&mut launched);
    // If the new flags did not work, the next start does not use them. An interrupted start may have founded the cluster.
    let first = State { is_founded: is_interrupted, ..State::new(state.plan) };
    let before = earlier.filter(|state| state.is_founded).unwrap_or(first);
    let before = State { is_stopped: true, ..before };
    if let Err(another) = home.lock().and_then(|_lock| home.write(&before)) {
        another.report();
    }
    Err(trouble)
}

fn launch_all(home: &Home, state: &mut State, launched: &mut Vec<Launched>) -> Result<(), Trouble> {
    for number in state.plan.numbers() {
        let node = launch(home, &state.plan, number)?;
        state.processes.insert(number, node.process.clone());
        launched.push(node);
        // Each process is recorded at once, so that it can be stopped if this process dies later.
        home.write(state)?;
    }
    Ok(())
}

/// Waits until the cluster stops. If the state file becomes unusable, it stops the nodes, because no subcommand could
/// find them.
fn watch(home: &Home, mut state: State, launched: &mut [Launched], signals: &Signals) -> Ended {
    let ended = look_after(home, &mut state, launched, signals);
    if ended.is_err() && !state.living().is_empty() {
        print::note(
            "stopping the nodes: the cluster's state file can no longer be read or written",
        );
        stop_processes(&state, || signals.heard())?;
    }
    reap(launched);
    ended
}

/// Waits until the cluster stops, and reports changes of the processes. `state` is the state that was read last.
fn look_after(
    home: &Home,
    state: &mut State,
    launched: &mut [Launched],
    signals: &Signals,
) -> Ended {
    let mut known = BTreeMap::<u16, Seen>::new();
    loop {
        reap(launched);
        *state = home.state()?;
        for number in state.plan.numbers() {
            let seen = state.look(number);
            let before = known.insert(number, seen).unwrap_or(Seen::Running);
            if seen != before && !state.is_stopped && !state.leaving.contains(&number) {
                print::note(&news(number, seen));
            }
        }
        if state.living().is_empty() {
            print::note(if state.is_stopped {
                "stopped"
            } else {
                "all nodes are gone; `moim dev` starts them again"
            });
            return Ok(Ending::Done);
        }
        if signals.heard() {
            print::note("stopping (Ctrl-C again to kill)");
            let began = Instant::now();
            return stop(home, || signals.heard() && began.elapsed() > ONE_SIGNAL);
        }
        std::thread::sleep(LOOK);
    }
}

fn news(number: u16, seen: Seen) -> String {
    match seen {
        Seen::Gone => format!("node {number} is gone; `moim dev start {number}` brings it back"),
        Seen::Paused => format!("node {number} is paused; `moim dev start {number}` resumes it"),
        Seen::Running => format!("node {number} runs again"),
    }
}

/// Reaps the children that have exited.
fn reap(launched: &mut [Launched]) {
    for node in launched {
        node.child.try_wait().ok();
    }
}

/// Stops a cluster. The nodes are killed as soon as `hurry` returns true.
pub(super) fn stop(home: &Home, hurry: impl FnMut() -> bool) -> Ended {
    let _lock = home.lock()?;
    let mut state = home.state()?;
    state.is_stopped = true;
    // This tells a waiting `moim dev` that the stop is intended. The nodes are stopped even if the write fails.
    home.write(&state).ok();
    let killed = stop_processes(&state, hurry)?;
    state.processes.clear();
    state.cut.clear();
    state.cut_links.clear();
    home.write(&state).map_err(|trouble| {
        Trouble::failed(format!(
            "all nodes are stopped, but the state file could not be updated: {trouble}"
        ))
    })?;
    if !killed.is_empty() {
        let numbers = killed.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
        print::note(&format!("nodes that did not stop in time were killed: {numbers}"));
    }
    let kept = if state.plan.keeps() {
        format!("`moim dev{}` starts them again with their data", data_flag(home))
    } else {
        "the memory engine kept nothing".to_owned()
    };
    print::note(&format!("stopped; {kept}"));
    Ok(Ending::Done)
}

/// Sends SIGTERM to all processes, and kills those that do not exit. Returns the killed nodes.
fn stop_processes(state: &State, mut hurry: impl FnMut() -> bool) -> Result<Vec<u16>, Trouble> {
    // A signal is reported only once, but ends both waits.
    let mut is_hurried = false;
    let mut hurry = || {
        is_hurried = is_hurried || hurry();
        is_hurried
    };
    wait_for_founding(state, &mut hurry);
    for process in state.processes.values() {
        process.send(Signal::TERM)?;
        // A paused process handles the signal only after it resumes.
        process.send(Signal::CONT)?;
    }
    let began = Instant::now();
    while !state.living().is_empty() && began.elapsed() < STOP_PATIENCE && !hurry() {
        std::thread::sleep(Duration::from_millis(20));
    }
    let mut killed = Vec::new();
    for (&number, process) in &state.processes {
        if process.send(Signal::KILL)? {
            killed.push(number);
        }
    }
    while !state.living().is_empty() && began.elapsed() < 2 * STOP_PATIENCE {
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(killed)
}

/// Receives SIGINT, SIGTERM and SIGHUP.
struct Signals {
    heard: std::cell::RefCell<mpsc::Receiver<()>>,
}

impl Signals {
    /// Installs the handlers. It must be called before any node starts.
    fn listen() -> Result<Self, Trouble> {
        let fault =
            |error: std::io::Error| Trouble::failed(format!("signals cannot be caught: {error}"));
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(fault)?;
        let (sender, receiver) = mpsc::channel(16);
        let caught = runtime.block_on(async {
            let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
            kinds.map(signal).into_iter().collect::<Result<Vec<_>, _>>()
        });
        let caught = caught.map_err(fault)?;
        std::thread::spawn(move || {
            runtime.block_on(async move {
                let [mut interrupt, mut terminate, mut hangup] =
                    <[_; 3]>::try_from(caught).expect("three were asked for");
                loop {
                    tokio::select! {
                        _ = interrupt.recv() => {}
                        _ = terminate.recv() => {}
                        _ = hangup.recv() => {}
                    }
                    // A full channel already holds a signal.
                    sender.try_send(()).ok();
                }
            });
        });
        Ok(Self { heard: std::cell::RefCell::new(receiver) })
    }

    /// Whether a signal has arrived since the last call.
    fn heard(&self) -> bool {
        self.heard.borrow_mut().try_recv().is_ok()
    }
}

/// Returns the flag `--data`, unless the directory is the default.
fn data_flag(home: &Home) -> String {
    let usual =
        Path::new(super::DATA_DEFAULT).canonicalize().is_ok_and(|usual| usual == home.directory());
    if usual { String::new() } else { format!(" --data {}", home.directory().display()) }
}

/// Formats the addresses of the nodes, and some commands to try.
fn welcome(home: &Home, state: &State, detached: bool, caution: Option<&str>) -> String {
    let plan = &state.plan;
    let heading = ["node", "zone", "redis", "cluster", "dashboard", "pid"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for number in plan.numbers() {
        rows.push(vec![
            number.to_string(),
            plan.place(number),
            plan.address("redis", number),
            plan.addresses("cluster", number),
            plan.url(number),
            state
                .processes
                .get(&number)
                .map_or_else(String::new, |process| process.pid.to_string()),
        ]);
    }
    let first = plan.numbers().next().unwrap_or(1);
    let second = plan.numbers().nth(1).unwrap_or(first);
    let [one, two] = [first, second].map(|number| plan.base_port + number);
    let data = home.directory().display();
    let play = data_flag(home);
    let end = if detached {
        format!("`moim dev stop{play}` stops it")
    } else {
        "Ctrl-C stops it".to_owned()
    };
    let kept = if plan.keeps() {
        format!("Data and logs are in {data}")
    } else {
        format!("Logs are in {data}; data is only in memory and is lost when the nodes stop")
    };
    let caution =
        caution.map_or_else(String::new, |caution| format!("\nThe nodes were {caution}."));
    let cli = if plan.tls {
        format!("redis-cli --tls --cacert {}", super::tls::authority(home).display())
    } else {
        "redis-cli".to_owned()
    };
    let trust = plan.tls.then(|| {
        format!(
            "\nTLS is required. For moim's commands: export MOIM_TLS_CA={}",
            super::tls::authority(home).display()
        )
    });
    let trust = trust.unwrap_or_default();
    let addresses: Vec<_> =
        plan.numbers().filter_map(|number| plan.memcached_address(number)).collect();
    let memcached = if addresses.is_empty() {
        String::new()
    } else {
        format!("\nMemcached clients: {}", addresses.join(", "))
    };
    // In a smaller cluster, killing one node would leave no majority.
    let loss = if plan.numbers().count() >= 3 * usize::from(plan.dcs) {
        format!(
            "moim dev kill {second}{play} && {cli} -p {one} GET greeting && moim dev start {second}{play}\n  "
        )
    } else {
        String::new()
    };
    format!(
        "{}\n{kept}. {end}.{caution}{memcached}{trust}\n\nTry:\n  \
         {cli} -p {one} SET greeting hello && {cli} -p {two} GET greeting\n  \
         {loss}open {} in a browser\n",
        print::table(&rows),
        plan.url(first),
    )
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use super::*;
    use crate::dev::process::Process;

    #[test]
    fn the_welcome_ends_with_three_lines_to_try() {
        let directory = tempfile::tempdir().unwrap();
        let home = Home::make(directory.path()).unwrap();
        let text = welcome(&home, &State::new(Plan::default()), false, None);
        let tries: Vec<_> = text.lines().skip_while(|line| *line != "Try:").skip(1).collect();
        assert_eq!(tries.len(), 3, "{text}");
        assert_eq!(
            tries[0].trim(),
            "redis-cli -p 7001 SET greeting hello && redis-cli -p 7002 GET greeting"
        );
        assert!(text.contains("http://127.0.0.1:8003/"), "{text}");
        let pair = Plan { nodes: 2, ..Plan::default() };
        assert!(
            !welcome(&home, &State::new(pair), false, None).contains("dev kill"),
            "reads would fail"
        );
    }

    /// Returns a cluster whose only process is `sleep`.
    fn started(directory: &Path) -> (Home, State, Child) {
        let home = Home::make(directory).unwrap();
        let child = Command::new("sleep").arg("60").stdin(Stdio::null()).spawn().unwrap();
        let mut state = State::new(Plan::default());
        state.processes.insert(1, Process::of(child.id()).unwrap());
        home.write(&state).unwrap();
        (home, state, child)
    }

    #[test]
    fn a_cluster_stops_though_nothing_can_be_written() {
        let directory = tempfile::tempdir().unwrap();
        let (home, state, mut child) = started(directory.path());
        std::fs::create_dir(directory.path().join("dev.json.new")).unwrap();
        assert!(stop(&home, || false).unwrap_err().words().contains("dev.json"));
        assert!(state.living().is_empty());
        child.wait().unwrap();
    }

    #[test]
    fn nodes_do_not_outlive_their_directory() {
        let directory = tempfile::tempdir().unwrap();
        let (home, state, mut child) = started(directory.path());
        std::fs::remove_dir_all(directory.path()).unwrap();
        let (_sender, receiver) = mpsc::channel(1);
        let signals = Signals { heard: std::cell::RefCell::new(receiver) };
        assert!(watch(&home, state.clone(), &mut [], &signals).is_err());
        assert!(state.living().is_empty());
        child.wait().unwrap();
    }

    #[test]
    fn a_taken_port_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let home = Home::make(directory.path()).unwrap();
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let wishes = Wishes { base_port: Some(port - 1), ..Wishes::default() };
        if port > 60_000 {
            return;
        }
        let refused = prepare(&home, None, &wishes).unwrap_err();
        assert!(
            refused.words().contains(&format!("node 1 cannot listen on 127.0.0.1:{port} (redis)")),
            "{refused}"
        );
    }
}
