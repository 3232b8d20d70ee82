//! `moim dev wait`: waits until the cluster has reacted to the faults that the user has caused or ended.
//!
//! The wait is over when all of this holds for every running node:
//!
//! - It has started, and has no request or repair in progress.
//! - It is connected to exactly the nodes that it can reach.
//! - It regards those nodes as alive, and the nodes whose heartbeats cannot arrive as down.
//! - It holds no hint and no write retry for a node that it can reach.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use moim_api::document::{self, Nodes};

use super::launch::{Answer, ask};
use super::process::Seen;
use super::state::{Home, State};
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::print::Progress;

const TIMEOUT: Duration = Duration::from_mins(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The number of checks in a row that must pass. The nodes are asked one after the other, so work can
/// move from an unchecked node to a checked one during a single check.
const CHECKS_NEEDED: u32 = 2;

/// `moim dev wait`.
pub(super) fn run(data: &Path) -> Ended {
    let home = Home::find(data)?;
    let (began, progress, mut passed) = (Instant::now(), Progress::on_stderr(), 0);
    while passed < CHECKS_NEEDED {
        let state = home.state()?;
        let is_running = |number: &u16| state.look(*number) == Seen::Running;
        let network = Network { running: state.plan.numbers().filter(is_running).collect(), state };
        if network.running.is_empty() {
            return Err(Trouble::failed("no node runs: `moim dev` starts the whole cluster"));
        }
        match network.running.iter().try_for_each(|&number| check(&home, &network, number)) {
            Ok(()) => passed += 1,
            Err(reason) if began.elapsed() > TIMEOUT => {
                let message = format!("timed out after {} s: {reason}", TIMEOUT.as_secs());
                return Err(Trouble::new(Ending::Unavailable, message));
            }
            Err(reason) => {
                passed = 0;
                progress.say(&format!("waiting: {reason}"));
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(Ending::Done)
}

/// Returns the first reason to keep waiting for a node.
fn check(home: &Home, network: &Network, number: u16) -> Result<(), String> {
    let plan = &network.state.plan;
    if !matches!(ask(plan, number), Answer::Ready | Answer::CutOff(_)) {
        return Err(format!("node {number} is not ready"));
    }
    let failed = |trouble: Trouble| format!("node {number}: {trouble}");
    let node = super::tls::client(home, plan, number, REQUEST_TIMEOUT).map_err(failed)?;
    // Requests are checked first, because a request that ends can leave a write retry.
    let status: document::Status = node.get("/v1/status").map_err(failed)?;
    let locals = status.shards.iter().map(|shard| &shard.local).chain([&status.local]);
    if locals.map(|local| local.operations).sum::<u64>() > 0 {
        return Err(format!("node {number} has requests or repairs in progress"));
    }
    let Nodes { nodes } = node.get("/v1/nodes").map_err(failed)?;
    let heard = network.heard_by(number);
    for other in plan.numbers().filter(|&other| other != number) {
        let route = match (network.are_linked(number, other), heard.contains(&other)) {
            (true, _) => Route::Direct,
            (false, true) => Route::Relayed,
            (false, false) => Route::None,
        };
        let address = plan.address("http", other);
        let mut views = nodes.iter().filter(|member| member.addresses.http == address);
        if let Some(pending) = views.find_map(|view| pending(view, route)) {
            return Err(format!("node {number} {pending} node {other}"));
        }
    }
    Ok(())
}

/// How messages can travel between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Direct,
    /// The nodes have no link, but other nodes relay their heartbeats.
    Relayed,
    None,
}

/// Says how a node's view of a member still differs from the one that the route leads to.
fn pending(view: &document::Node, route: Route) -> Option<&'static str> {
    let is_up = view.state == "up";
    match route {
        Route::Direct if !is_up => Some("is not connected to"),
        Route::Direct if view.agreed != "alive" => Some("has no recent heartbeat of"),
        Route::Direct if view.hints > 0 => Some("has hints for"),
        Route::Direct if view.tasks > 0 => Some("has write retries for"),
        Route::Relayed | Route::None if is_up => Some("is still connected to"),
        Route::None if view.agreed != "down" => Some("has not yet declared the failure of"),
        _ => None,
    }
}

/// The links between nodes that the user's faults have left intact.
struct Network {
    state: State,
    /// The nodes that are neither killed nor paused.
    running: BTreeSet<u16>,
}

impl Network {
    fn are_linked(&self, one: u16, other: u16) -> bool {
        let State { plan, cut, cut_from_other_dcs, .. } = &self.state;
        let is_near = plan.dc(one) == plan.dc(other);
        !self.state.is_link_cut(one, other)
            && [one, other].iter().all(|number| {
                self.running.contains(number)
                    && (!cut.contains(number) || is_near && cut_from_other_dcs.contains(number))
            })
    }

    /// Returns the nodes whose heartbeats reach this node, directly or through others.
    fn heard_by(&self, number: u16) -> BTreeSet<u16> {
        let (mut heard, mut unvisited) = (BTreeSet::from([number]), vec![number]);
        while let Some(one) = unvisited.pop() {
            let linked = self.running.iter().filter(|&&other| self.are_linked(one, other));
            unvisited.extend(linked.filter(|&&other| heard.insert(other)));
        }
        heard
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dev::plan::Plan;

    #[test]
    fn heartbeats_travel_around_a_partial_cut() {
        // Odd nodes are in one data centre, and even nodes in the other. Node 6 is killed.
        let mut state = State::new(Plan { nodes: 6, dcs: 2, ..Plan::default() });
        state.cut = [1, 5].into();
        state.cut_from_other_dcs = [1].into();
        let network = Network { state, running: (1..=5).collect() };
        assert!(network.are_linked(1, 3) && network.are_linked(3, 2));
        assert!(
            !network.are_linked(1, 2) && !network.are_linked(5, 3) && !network.are_linked(4, 6)
        );
        assert_eq!(network.heard_by(1), [1, 2, 3, 4].into());
        assert_eq!(network.heard_by(5), [5].into());
    }

    #[test]
    fn hints_are_awaited_only_for_a_reachable_node() {
        let view = |state: &str, agreed: &str| document::Node {
            state: state.to_owned(),
            agreed: agreed.to_owned(),
            hints: 1,
            ..Default::default()
        };
        assert_eq!(pending(&view("up", "alive"), Route::Direct), Some("has hints for"));
        assert_eq!(pending(&view("unreachable", "down"), Route::None), None);
        assert_eq!(pending(&view("unreachable", "alive"), Route::Relayed), None);
        assert!(pending(&view("unreachable", "suspect"), Route::None).is_some());
    }
}
