//! Subcommands that act on a running development cluster: stop, status, kill, start, pause, cut and heal.

use std::path::Path;
use std::time::{Duration, Instant};

use moim_api::client::Method;
use rustix::process::Signal;
use serde::Serialize;

use super::launch::{Answer, Launched, ask, launch, wait_until_ready};
use super::process::Seen;
use super::state::{Home, State};
use super::up;
use crate::Ended;
use crate::client::node::Call;
use crate::ending::{Ending, Trouble};
use crate::options::Output;
use crate::print;

/// How long one node may take to become ready.
const READY_PATIENCE: Duration = Duration::from_secs(30);

/// How long a node may take to cut or heal its links.
pub(super) const CUT_PATIENCE: Duration = Duration::from_secs(5);

/// The timeout for a killed process to exit. The kernel first frees its memory.
const DEATH_PATIENCE: Duration = Duration::from_secs(10);

/// The polling interval of that wait.
const DEATH_LOOK: Duration = Duration::from_millis(5);

/// The request that cuts a node off from other data centres only.
const CUT_FAR_PATH: &str = "/v1/dev/cut?far=true";

/// `moim dev stop`.
pub(super) fn stop(data: &Path) -> Ended {
    up::stop(&Home::find(data)?, || false)
}

/// `moim dev kill`. It waits until the processes have exited, so that their ports are free.
pub(super) fn kill(data: &Path, nodes: &[u16]) -> Ended {
    let state = Home::find(data)?.state()?;
    let ends_cluster = state.living().iter().all(|number| nodes.contains(number));
    signal(data, nodes, Signal::KILL, |number| {
        if ends_cluster {
            return format!("node {number} is killed; `moim dev` starts the cluster again");
        }
        format!(
            "node {number} is killed: the others continue without it; `moim dev start {number}` brings it back"
        )
    })?;
    let began = Instant::now();
    while let Some(number) = nodes.iter().find(|number| state.look(**number) != Seen::Gone) {
        if began.elapsed() > DEATH_PATIENCE {
            return Err(Trouble::failed(format!(
                "node {number} was killed but has not exited; it may be waiting for its disk"
            )));
        }
        std::thread::sleep(DEATH_LOOK);
    }
    Ok(Ending::Done)
}

/// `moim dev pause`.
pub(super) fn pause(data: &Path, nodes: &[u16]) -> Ended {
    signal(data, nodes, Signal::STOP, |number| {
        format!(
            "node {number} is paused: it keeps its connections and answers nothing; `moim dev start {number}` resumes \
             it"
        )
    })
}

fn signal(data: &Path, nodes: &[u16], signal: Signal, done: impl Fn(u16) -> String) -> Ended {
    let home = Home::find(data)?;
    let _lock = home.lock()?;
    let state = home.state()?;
    for &number in nodes {
        state.plan.check(number)?;
        let process = state.processes.get(&number);
        if !process.map_or(Ok(false), |process| process.send(signal))? {
            return Err(not_running(number));
        }
        print::note(&done(number));
    }
    Ok(Ending::Done)
}

pub(super) fn not_running(number: u16) -> Trouble {
    Trouble::failed(format!("node {number} is stopped or paused: run `moim dev start {number}`"))
}

/// `moim dev start`.
pub(super) fn start(data: &Path, nodes: &[u16]) -> Ended {
    let home = Home::find(data)?;
    let lock = home.lock()?;
    let mut state = home.state()?;
    if state.living().is_empty() {
        return Err(Trouble::failed("no node runs: `moim dev` starts the whole cluster"));
    }
    let mut launched = Vec::new();
    for &number in nodes {
        state.plan.check(number)?;
        match (state.look(number), state.processes.get(&number)) {
            (Seen::Running, _) => print::note(&format!("node {number} is running already")),
            (Seen::Paused, Some(process)) => {
                process.send(Signal::CONT)?;
                print::note(&format!("node {number} has resumed"));
            }
            _ => launched.push(start_one(&home, &mut state, number)?),
        }
    }
    drop(lock);
    wait_until_ready(&home, &state.plan, &mut launched, READY_PATIENCE, || false)?;
    for node in launched {
        let (number, pid) = (node.number, node.process.pid);
        print::note(&match ask(&state.plan, number) {
            Answer::CutOff(reason) => {
                format!("node {number} runs again, process {pid}, but {reason}")
            }
            _ => format!("node {number} is ready again, process {pid}"),
        });
    }
    Ok(Ending::Done)
}

fn start_one(home: &Home, state: &mut State, number: u16) -> Result<Launched, Trouble> {
    state.plan.check_ports(number)?;
    let launched = launch(home, &state.plan, number)?;
    state.processes.insert(number, launched.process.clone());
    state.cut_links.retain(|link| link.0 != number);
    state.cut.remove(&number);
    home.write(state)?;
    Ok(launched)
}

/// `moim dev cut`.
pub(super) fn cut(data: &Path, nodes: &[u16], is_by_centre: bool) -> Ended {
    let (path, from) = if is_by_centre {
        (CUT_FAR_PATH, "other data centres")
    } else {
        ("/v1/dev/cut", "the others")
    };
    set_cut(data, nodes, Some((path, from)))
}

/// `moim dev heal`.
pub(super) fn heal(data: &Path, nodes: &[u16]) -> Ended {
    set_cut(data, nodes, None)
}

fn set_cut(data: &Path, nodes: &[u16], away: Option<(&str, &str)>) -> Ended {
    let home = Home::find(data)?;
    let _lock = home.lock()?;
    let mut state = home.state()?;
    let all = if nodes.is_empty() { state.living() } else { nodes.to_vec() };
    for number in all {
        state.plan.check(number)?;
        if state.look(number) != Seen::Running {
            return Err(not_running(number));
        }
        tell(&home, &state, number, away.map_or("/v1/dev/heal", |(path, _)| path))?;
        if away.is_some() {
            state.cut.insert(number)
        } else {
            super::links::heal(&home, &mut state, number)?;
            state.cut.remove(&number)
        };
        if matches!(away, Some((CUT_FAR_PATH, _))) {
            state.cut_from_other_dcs.insert(number);
        } else {
            state.cut_from_other_dcs.remove(&number);
        }
        home.write(&state)?;
        print::note(&match away {
            Some((_, from)) => format!(
                "node {number} is cut off from {from}; clients still reach it; `moim dev heal {number}` reconnects it"
            ),
            None if state.cut.is_empty() => format!("node {number} reaches the others again"),
            None => format!("node {number} reaches the nodes that are not cut off"),
        });
    }
    Ok(Ending::Done)
}

pub(super) fn tell(home: &Home, state: &State, number: u16, path: &str) -> Result<(), Trouble> {
    let node = super::tls::client(home, &state.plan, number, CUT_PATIENCE)?;
    let reply =
        node.call(Call { method: Method::POST, path: path.to_owned(), ..Call::default() })?;
    if reply.status == 204 { Ok(()) } else { Err(node.refused(&reply)) }
}

/// One node in the output of `moim dev status --json`.
#[derive(Serialize)]
struct NodeState {
    node: u16,
    state: &'static str,
    ready: bool,
    cut: bool,
    /// The nodes to which single links are cut.
    cut_from: Vec<u16>,
    pid: Option<i32>,
    dc: String,
    zone: String,
    redis: String,
    cluster: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    memcached: Option<String>,
    http: String,
    peer: String,
    log: String,
}

/// `moim dev status`.
pub(super) fn status(data: &Path, output: Output) -> Ended {
    let home = Home::find(data)?;
    let state = home.state()?;
    let nodes: Vec<_> =
        state.plan.numbers().map(|number| describe(&home, &state, number)).collect();
    if output.json {
        print::json(&nodes)?;
        return Ok(Ending::Done);
    }
    let heading = ["node", "state", "zone", "redis", "cluster", "dashboard", "pid"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for node in &nodes {
        let mut words = node.state.to_owned();
        words.push_str(match (node.state, node.ready, node.cut) {
            ("running", _, true) => ", cut off",
            ("running", false, _) => ", not ready",
            _ => "",
        });
        if !node.cut_from.is_empty() {
            words.push_str(", cut from");
            words.extend(node.cut_from.iter().map(|other| format!(" {other}")));
        }
        rows.push(vec![
            node.node.to_string(),
            words,
            state.plan.place(node.node),
            node.redis.clone(),
            node.cluster.clone(),
            state.plan.url(node.node),
            node.pid.map_or_else(|| "–".to_owned(), |pid| pid.to_string()),
        ]);
    }
    print::raw(print::table(&rows).as_bytes())?;
    Ok(Ending::Done)
}

fn describe(home: &Home, state: &State, number: u16) -> NodeState {
    let (plan, seen) = (&state.plan, state.look(number));
    NodeState {
        node: number,
        state: match seen {
            Seen::Running => "running",
            Seen::Paused => "paused",
            Seen::Gone => "gone",
        },
        ready: seen == Seen::Running && ask(plan, number) == Answer::Ready,
        cut: state.cut.contains(&number),
        cut_from: plan.numbers().filter(|&other| state.is_link_cut(number, other)).collect(),
        pid: state.processes.get(&number).filter(|_| seen != Seen::Gone).map(|process| process.pid),
        dc: plan.dc(number),
        zone: plan.zone(number),
        redis: plan.address("redis", number),
        cluster: plan.address("cluster", number),
        memcached: plan.memcached_address(number),
        http: plan.address("http", number),
        peer: plan.address("peer", number),
        log: home.log(number).display().to_string(),
    }
}
