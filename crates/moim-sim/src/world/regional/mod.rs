//! Runs in which the *home* region must behave like one Redis.
//!
//! The clients of `fenced`, `across` or `pipelines` use only the servers of the home region, and
//! their usual checkers judge them. One server or link of that region fails at a time, whatever the
//! state of the long link. The world's events drive everything else beside those clients.
//!
//! Some runs begin with a *switch*, in which the home region gets its own groups. Only the clients
//! of `shared` run during the switch.
//!
//! | file | contents |
//! |---|---|
//! | `faults` | the faults of the home region and of the long link |
//! | `operator` | the upgrade, and changes of the ring, the copies and the levels |
//! | `shared` | the clients of all regions, and the checks of their keys |

mod faults;
mod operator;
mod shared;

use std::collections::{BTreeMap, BTreeSet};

use moim_core::quorum::Level;
use moim_protocol::Request;
use moim_protocol::api::{Action, Outcome};

use super::{AcrossAct, Event, FencedAct, World};
use crate::check::Property;
use crate::random::Random;
use crate::regional::{Clients, LongLink, Regional};
use crate::run::SETTLING_US_MAX;

const MS: u64 = 1_000;

/// The time between the end of one local fault and the next, in microseconds.
const CALM_US: u64 = 1_500 * MS;

type Verdict<T = ()> = Result<T, (Property, String)>;

/// An event of a regional run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Due {
    /// A client of `shared` sends a request, and the long link or the operator may act.
    Tick,
    /// This server of the home region fails, or one of its links does.
    LocalFault(usize),
    /// The long link gets its bandwidth back.
    FullBandwidth,
}

/// The state of a regional run.
#[derive(Debug)]
pub(super) struct State {
    random: Random,
    /// Whether the home region is still getting its groups.
    is_switching: bool,
    next_fault_us: u64,
    next_link_fault_us: u64,
    next_operation_us: u64,
    /// The time until which each node's clients may get errors.
    faulty_until_us: BTreeMap<usize, u64>,
    /// The requests whose levels need a long link that may fail.
    distant: BTreeSet<u64>,
    shared: shared::History,
}

impl State {
    pub(super) fn new(random: &Random) -> Self {
        Self {
            random: random.fork("regional"),
            is_switching: false,
            next_fault_us: 0,
            next_link_fault_us: 0,
            next_operation_us: 0,
            faulty_until_us: BTreeMap::new(),
            distant: BTreeSet::new(),
            shared: shared::History::default(),
        }
    }
}

impl World {
    fn regional_plan(&self) -> Regional {
        self.plan.regional.expect("the run is regional")
    }

    /// Plays a whole run. Also returns the number of requests, and of those that got a reply.
    pub(crate) fn play_regional(&mut self, random: Random) -> (Verdict, (usize, usize)) {
        self.run_until(CALM_US / 2, |_| false);
        self.regional.next_fault_us = self.now_us + CALM_US / 2;
        self.queue.plan(self.now_us, Event::Regional(Due::Tick));
        if let Err(violation) = self.switch() {
            return (Err(violation), self.regional.shared.requests());
        }
        self.regional.next_operation_us = self.now_us + self.regional.random.between(0, 1_500 * MS);
        // A request counts as several operations, because the cluster is large.
        let (played, (sent, answered)) = match self.regional_plan().clients {
            Clients::Fenced => {
                self.budget /= 7;
                let mut act = FencedAct::new(self, random, false);
                (act.play(), act.requests())
            }
            Clients::Across => {
                self.budget /= 3;
                let mut act = AcrossAct::new(self, random, false);
                (act.play(), act.requests())
            }
            Clients::Pipelines => {
                (self.play_pipelines(random).and_then(|()| self.converge_regions()), (0, 0))
            }
        };
        let shared = self.regional.shared.requests();
        (played.and_then(|()| self.audit_shared()), (sent + shared.0, answered + shared.1))
    }

    pub(super) fn regional_event(&mut self, due: Due) {
        match due {
            Due::Tick => {
                let longest_us = *self.regional.random.pick(&[3 * MS, 30 * MS, 500 * MS]);
                let pace = if self.regional.is_switching { 3 } else { 1 };
                let pause_us = self.regional.random.between(0, longest_us / pace);
                self.queue.plan(self.now_us + pause_us, Event::Regional(Due::Tick));
                if self.faults_on {
                    self.watch_home();
                    self.disturb_long_link();
                    self.operate();
                }
                if self.faults_on || self.regional.is_switching {
                    self.send_shared();
                }
            }
            Due::LocalFault(node) => self.fail_locally(node),
            Due::FullBandwidth => self.network.wan.set_bandwidth(self.now_us, None),
        }
    }

    /// Whether a node is in the home region. Every node of another kind of run is.
    pub(super) fn is_home(&self, node: usize) -> bool {
        self.plan.regional.is_none_or(|it| it.home == self.plan.region_of(node))
    }

    /// Returns the running founders of the home region.
    pub(super) fn home_founders(&self) -> Vec<usize> {
        (0..self.plan.nodes).filter(|&it| self.is_home(it) && self.servers[it].is_up()).collect()
    }

    /// Returns the members of the home region.
    pub(super) fn home_members(&self) -> Vec<usize> {
        self.members().into_iter().filter(|&it| self.is_home(it)).collect()
    }

    /// Starts a request of a client that expects one Redis. In a regional run, the request may get
    /// higher levels, and a local fault may strike while it runs.
    pub(super) fn begin_home_request(&mut self, node: usize, mut request: Request) -> u64 {
        let (Some(plan), true) = (self.plan.regional, self.faults_on) else {
            return self.begin_request(node, request);
        };
        self.plan_local_fault(node, &request.key);
        let random = &mut self.regional.random;
        if !random.chance(plan.own_levels) {
            return self.begin_request(node, request);
        }
        // A plain request at `QUORUM` need not reach a majority of the local owners.
        let is_update = matches!(&request.action, Action::Run(_));
        let each = Some(Level::EachQuorum);
        let w = if is_update && random.chance(300) { Some(Level::Quorum) } else { each };
        (request.r, request.w) = *random.pick(&[(None, w), (each, None), (each, w)]);
        self.count_fault("regional: requests at higher levels");
        let look = self.begin_request(node, request);
        if plan.long_link != LongLink::Healthy {
            self.regional.distant.insert(look);
        }
        look
    }

    /// Whether a regional run's faults allow an error for a request that began at this time.
    /// `docs/errors.md` says: "The node is waiting for others or is stopping, its disk failed, or
    /// the request was abandoned."
    pub(super) fn was_faulty(&self, node: usize, start_us: u64) -> bool {
        self.regional.faulty_until_us.get(&node).is_some_and(|&it| it >= start_us)
    }

    /// Whether a request that began at this node and time may fail with this outcome. Its levels may
    /// need the long link. `docs/guarantees.md` says: "With `r` and `w` at `LOCAL_QUORUM`, keys that
    /// one data centre writes at a time behave there like one Redis."
    pub(super) fn may_fail(&self, look: u64, start: (usize, u64), outcome: &Outcome) -> bool {
        self.regional.distant.contains(&look) || self.is_held_write(start, outcome)
    }

    /// Heals all faults, and waits until all regions have the same data and no work is left.
    pub(super) fn converge_regions(&mut self) -> Verdict {
        self.heal_all();
        self.network.wan.set_bandwidth(self.now_us, None);
        let end_us = self.now_us + 3 * SETTLING_US_MAX;
        while let Some(violation) = self.unfinished_work() {
            if self.now_us >= end_us || self.broken.is_some() {
                return Err(violation);
            }
            self.trace.line(self.now_us, format_args!("unfinished: {}", violation.1));
            self.add_region();
            self.run_until(300 * MS, |_| false);
        }
        Ok(())
    }

    fn unfinished_work(&self) -> Option<(Property, String)> {
        if !self.is_ready() || !self.has_planned_copies() {
            return Some((
                Property::NodesRun,
                format!("a change has not ended: {}", self.unready()),
            ));
        }
        let open =
            self.nodes().map(moim_node::Node::stats).map(|it| it.open_votes + it.locked_slots);
        let left = match (open.sum::<u64>(), self.owed()) {
            (0, 0) => self.left_over(),
            (open, owed) => Some(format!("{open} votes or locks and {owed} writes are left")),
        };
        left.map(|what| (Property::CopiesConverge, what))
            .or_else(|| self.tree_difference().map(|what| (Property::TreesAgree, what)))
    }
}
