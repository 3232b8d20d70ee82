//! `moim dev add` and `moim dev remove`: add nodes to a running development cluster, and remove them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use moim_api::document::{Nodes, RingPlan};

use super::launch::{launch, says_that_it_left, wait_until_ready};
use super::plan::Plan;
use super::process::Seen;
use super::state::{Home, State};
use crate::Ended;
use crate::client::members::{Change, ChangeKind, find, follow_join, warn};
use crate::client::node::Node;
use crate::ending::{Ending, Trouble};
use crate::print;

/// The timeout for a new node to join.
const JOIN_PATIENCE: Duration = Duration::from_mins(1);

/// How long another node may take to answer.
const ANSWER_PATIENCE: Duration = Duration::from_secs(10);

/// The timeout for a node to exit after it has left.
const END_PATIENCE: Duration = Duration::from_secs(30);

/// How long members may take to agree that a node is down.
const DOWN_PATIENCE: Duration = Duration::from_secs(30);

/// The polling interval of these waits.
const LOOK: Duration = Duration::from_millis(50);

/// `moim dev add`.
pub(super) fn add(data: &Path) -> Ended {
    let home = Home::find(data)?;
    let lock = home.lock()?;
    let mut state = home.state()?;
    let host = someone(&home, &state, None)?;
    let known: Nodes = host.get("/v1/nodes")?;
    let number = state.plan.grow()?;
    state.plan.check_ports(number)?;
    let node = launch(&home, &state.plan, number)?;
    state.processes.insert(number, node.process.clone());
    home.write(&state)?;
    drop(lock);
    let mut launched = [node];
    let ready = wait_until_ready(&home, &state.plan, &mut launched, JOIN_PATIENCE, || false);
    if let Err(trouble) = ready {
        if state.look(number) == Seen::Gone {
            forget(&home, number)?;
        }
        return Err(trouble);
    }
    print::note(&format!(
        "node {number} has joined: redis {}, {}, process {}; it is receiving its share of the data \
         (Ctrl-C stops waiting; the transfer continues)",
        state.plan.address("redis", number),
        state.plan.url(number),
        launched[0].process.pid,
    ));
    follow_join(host, &known)?;
    print::note(&format!("node {number} has its share"));
    Ok(Ending::Done)
}

/// The numbers of a cluster's nodes, by their HTTP addresses.
pub(crate) fn numbers(data: &Path) -> Result<BTreeMap<String, u16>, Trouble> {
    let plan = Home::find(data)?.state()?.plan;
    Ok(plan.numbers().map(|number| (plan.address("http", number), number)).collect())
}

/// Returns the HTTP address of the first running node of the cluster in the default directory.
pub(crate) fn first_address() -> Option<String> {
    let state = Home::find(Path::new(super::DATA_DEFAULT)).ok()?.state().ok()?;
    let first = state.plan.numbers().find(|&number| state.look(number) == Seen::Running)?;
    Some(state.plan.address("http", first))
}

/// `moim dev remove`. A running node leaves, and a dead one is removed.
pub(super) fn remove(data: &Path, nodes: &[u16]) -> Ended {
    let home = Home::find(data)?;
    nodes.iter().try_for_each(|&number| remove_one(&home, number))?;
    Ok(Ending::Done)
}

fn remove_one(home: &Home, number: u16) -> Result<(), Trouble> {
    let state = home.state()?;
    state.plan.check(number)?;
    let (kind, what) = match state.look(number) {
        Seen::Running => (ChangeKind::Leave, "is handing over its data"),
        Seen::Gone => (ChangeKind::Remove, "is down, so the other nodes are restoring its copies"),
        Seen::Paused => {
            return Err(Trouble::failed(format!(
                "node {number} is paused: `moim dev start {number}` resumes it, and then it can leave"
            )));
        }
    };
    let host = someone(home, &state, Some(number))?;
    let members: Nodes = host.get("/v1/nodes")?;
    // The node may never have joined, or may have left already.
    if let Ok(target) = find(&members, &state.plan.address("http", number)) {
        let mut change = Change::of(host, &members, target, kind);
        let plan = plan(&mut change, kind)?;
        warn(&plan.warnings);
        change.begin()?;
        mark_leaving(home, number)?;
        print::note(&format!(
            "node {number} {what} (Ctrl-C stops waiting; the transfer continues)"
        ));
        change.follow()?;
    }
    let began = Instant::now();
    while state.look(number) != Seen::Gone {
        if began.elapsed() > END_PATIENCE {
            return Err(Trouble::failed(format!(
                "node {number} has left, but its process is still running; its log is {}",
                home.log(number).display()
            )));
        }
        std::thread::sleep(LOOK);
    }
    forget(home, number)?;
    let directory = home.node(number);
    print::note(&if kind == ChangeKind::Leave {
        format!("node {number} has left; {} can be deleted", directory.display())
    } else {
        format!("node {number} is removed; its data is still in {}", directory.display())
    });
    Ok(())
}

/// Checks the change. It retries while the members have not yet noticed that a killed node is down.
fn plan(change: &mut Change, kind: ChangeKind) -> Result<RingPlan, Trouble> {
    let began = Instant::now();
    loop {
        match change.plan() {
            Err(trouble)
                if kind == ChangeKind::Remove
                    && trouble.to_string().contains("is not down")
                    && began.elapsed() < DOWN_PATIENCE =>
            {
                std::thread::sleep(LOOK);
            }
            planned => return planned,
        }
    }
}

/// Marks a node as leaving, so that `moim dev` does not report its exit as a failure.
fn mark_leaving(home: &Home, number: u16) -> Result<(), Trouble> {
    let _lock = home.lock()?;
    let mut state = home.state()?;
    state.leaving.insert(number);
    home.write(&state)
}

/// Removes a node from the state file.
fn forget(home: &Home, number: u16) -> Result<(), Trouble> {
    let _lock = home.lock()?;
    let mut state = home.state()?;
    state.forget(number);
    home.write(&state)
}

/// Returns a client of a running node other than `except`.
fn someone(home: &Home, state: &State, except: Option<u16>) -> Result<Node, Trouble> {
    let mut running = state.plan.numbers().filter(|&it| state.look(it) == Seen::Running);
    let found = running.find(|&it| Some(it) != except && !state.leaving.contains(&it));
    let found = found.ok_or_else(|| {
        Trouble::failed(match except {
            Some(number) => {
                format!(
                    "node {number} is the only running node, so no node could take over its data"
                )
            }
            None => "no node runs: `moim dev` starts the whole cluster".to_owned(),
        })
    })?;
    super::tls::client(home, &state.plan, found, ANSWER_PATIENCE)
}

/// Removes the nodes that have left by any command from the plan. They would refuse to start.
pub(super) fn forget_who_left(home: &Home, state: &mut State) {
    let has_left = |number: &u16| says_that_it_left(home, *number);
    let left: Vec<u16> = state.plan.numbers().filter(has_left).collect();
    for number in left {
        state.forget(number);
    }
}

impl Plan {
    /// Adds a node, and returns its number. Numbers are not reused, because a node that has left keeps its directory.
    fn grow(&mut self) -> Result<u16, Trouble> {
        let number = self.nodes + 1;
        if number > super::plan::NUMBER_MAX {
            return Err(Trouble::failed(format!(
                "node {number} has no ports: node numbers go up to {} and are never reused",
                super::plan::NUMBER_MAX
            )));
        }
        (self.nodes, self.has_changed) = (number, true);
        Ok(number)
    }
}
