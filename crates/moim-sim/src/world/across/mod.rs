//! Clients that run programs across slots during faults. `check/appends` judges their replies.
//!
//! | run | namespace | must hold |
//! |---|---|---|
//! | profile `calm`, with one fault at a time | strict or sloppy | all requests are in one order, and healthy nodes return no error |
//! | any faults | strict or consistent | all requests are in one order |
//! | any faults | sloppy | each program takes effect once and as a whole, or not at all |
//!
//! Other clients run `races` on keys of one slot and of several, except where steps may merge.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | drawing requests, and recording their replies |
//! | `audit` | the checks after healing |
//! | `scenarios` | tests with fixed sequences of faults |

mod audit;
mod requests;
#[cfg(test)]
mod scenarios;

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::program::Code;
use moim_commands::{OwnedArguments, Reply};
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_protocol::api::Action;
use moim_protocol::namespace::Namespace;
use moim_protocol::program::{Program, Watched};
use moim_protocol::{Outcome, Request};

use self::requests::{Round, Sent};
use super::races::{Failed, Races, Slots};
use super::{SLOPPY, World};
use crate::check::Property;
use crate::check::appends::End;
use crate::profile::Profile;
use crate::random::Random;

const MS: u64 = 1_000;

/// A request takes about this many steps, so it counts as so many operations.
const OPERATIONS_PER_REQUEST: usize = 8;

/// The clients move on to other keys after this many requests.
const ROUND_REQUESTS: usize = 90;

/// A race begins after this many other requests.
const REQUESTS_PER_RACE: usize = 24;

/// Every node that runs has answered a request after this many microseconds.
const PATIENCE_US: u64 = 20_000 * MS;

/// The time between the end of one fault and the next, in microseconds. All nodes have noticed the end by then.
const CALM_US: u64 = 1_500 * MS;

type Verdict<T = ()> = Result<T, (Property, String)>;

/// The clients, and all that they have seen.
pub(crate) struct Act<'world> {
    world: &'world mut World,
    random: Random,
    namespace: NamespaceId,
    /// Whether all requests must be in one order.
    is_ordered: bool,
    /// The timeout of the next requests, if it is not the default.
    timeout_ms: Option<u32>,
    /// The write level of the next requests.
    w: Option<Level>,
    rounds: Vec<Round>,
    open: BTreeMap<u64, Sent>,
    races: Races,
    /// When each node was last faulty, or will be well again.
    faulty_until_us: BTreeMap<usize, u64>,
    next_fault_us: u64,
    /// The first reply that was wrong by itself.
    violation: Option<(Property, String)>,
}

impl<'world> Act<'world> {
    /// `is_sloppy` chooses the namespace of a run with one fault at a time.
    pub(crate) fn new(world: &'world mut World, random: Random, is_sloppy: bool) -> Self {
        let (plan, sloppy) = (&world.plan, Namespace::new(SLOPPY).id());
        let (namespace, is_ordered) = match plan.spaces[0] {
            _ if plan.groups.is_some() => (super::consistent::namespace(), true),
            true if plan.profile == Profile::Calm => {
                (if is_sloppy { sloppy } else { NamespaceId(0) }, true)
            }
            // `docs/guarantees.md` says: "Both sides serve, and their writes merge later."
            true => (sloppy, false),
            false => (NamespaceId(0), true),
        };
        let (namespace, is_ordered) =
            plan.regional.map_or((namespace, is_ordered), |it| (it.namespace, true));
        let races = Races::new(&random, namespace);
        let (rounds, open, faulty_until_us) = Default::default();
        let next_fault_us = world.now_us + CALM_US;
        Self {
            world,
            random,
            namespace,
            is_ordered,
            timeout_ms: None,
            w: None,
            rounds,
            open,
            races,
            faulty_until_us,
            next_fault_us,
            violation: None,
        }
    }

    /// The number of requests, and of those that got a reply.
    pub(crate) fn requests(&self) -> (usize, usize) {
        let all = self.rounds.iter().flat_map(|round| &round.history);
        let (sent, answered) = self.races.requests();
        (sent + all.clone().count(), answered + all.filter(|it| it.end == End::Done).count())
    }

    /// Whether at most one node or link fails at a time, so that the other nodes must serve.
    fn is_one_fault(&self) -> bool {
        let plan = &self.world.plan;
        plan.profile == Profile::Calm && plan.spares == 0 && plan.groups.is_none()
    }

    pub(crate) fn play(&mut self) -> Verdict {
        self.wait(CALM_US / 2);
        self.world.begin_faults();
        let pace_us = self.world.plan.latency_us.0 + self.world.plan.sync_us.0;
        for made in 0..self.world.budget.div_ceil(OPERATIONS_PER_REQUEST) {
            if made % ROUND_REQUESTS == 0 {
                self.rounds.push(Round::default());
            }
            let founders = self.world.home_founders();
            if !founders.is_empty() {
                let node = *self.random.pick(&founders);
                self.begin_any(node);
            }
            if (made + 1) % REQUESTS_PER_RACE == 0 && self.is_ordered {
                self.races.begin(self.world, Slots::Any);
            }
            // Requests come in bursts, and a fault begins while some of them are under way.
            let longest_us = *self.random.pick(&[
                4 * pace_us,
                20 * pace_us,
                20 * pace_us,
                40 * pace_us,
                600 * MS,
            ]);
            let pause_us = self.random.between(0, longest_us);
            self.wait(pause_us);
            if self.is_one_fault() && self.world.plan.regional.is_none() && !self.open.is_empty() {
                self.fail_one();
            }
        }
        self.audit()
    }

    /// Lets one node or link fail, if the cluster has recovered from the last fault.
    fn fail_one(&mut self) {
        let now_us = self.world.now_us;
        if !self.world.is_ready() {
            self.next_fault_us = self.next_fault_us.max(now_us + CALM_US);
        }
        if now_us >= self.next_fault_us {
            let (node, lasts_us) = (
                self.random.index(self.world.plan.nodes),
                self.random.between(50 * MS, 2_500 * MS),
            );
            self.next_fault_us = now_us + lasts_us + CALM_US;
            for faulty in self.world.fail_node_or_link(node, lasts_us) {
                self.faulty_until_us.insert(faulty, self.next_fault_us);
            }
        }
    }

    fn send(&mut self, node: usize, key: impl Into<Bytes>, action: Action) -> u64 {
        let (namespace, timeout_ms) = (self.namespace, self.timeout_ms);
        self.world.begin_home_request(
            node,
            Request { namespace, key: key.into(), action, r: None, w: self.w, timeout_ms },
        )
    }

    fn send_code(&mut self, node: usize, code: Code, watched: Option<(Bytes, Watched)>) -> u64 {
        let program = Program::of(Code { may_span: true, ..code }, watched);
        self.send(node, program.keys[0].clone(), Action::Run(Box::new(program)))
    }

    /// Lets time pass, and records each reply at the moment of its arrival.
    fn wait(&mut self, us: u64) {
        let end_us = self.world.now_us + us;
        loop {
            let is_open = |look: &u64| self.open.contains_key(look) || self.races.awaits(*look);
            let ended = |world: &World| world.looked.keys().copied().find(is_open);
            self.world.run_until(end_us - self.world.now_us, |world| ended(world).is_some());
            let Some(look) = ended(self.world) else { return };
            if let Some(sent) = self.open.remove(&look) {
                let outcome = self.world.looked.remove(&look).expect("the request has ended");
                self.record(look, &sent, &outcome);
            } else if let Some(Failed { node, start_us, what }) =
                self.races.record(self.world, look)
                && self.must_serve(node, start_us)
            {
                self.violation.get_or_insert((Property::RequestsSucceed, what));
            }
        }
    }

    /// Whether a request that began at this node and time must succeed.
    fn must_serve(&self, node: usize, start_us: u64) -> bool {
        if self.world.plan.regional.is_some() {
            return !self.world.was_faulty(node, start_us);
        }
        self.is_one_fault() && self.faulty_until_us.get(&node).is_none_or(|&it| it < start_us)
    }

    /// Waits for the outcome of a request that is not recorded.
    fn outcome(&mut self, look: u64) -> Option<Outcome> {
        self.world.run_until(PATIENCE_US, |world| world.looked.contains_key(&look));
        self.world.looked.remove(&look)
    }
}

/// A transaction of commands that are separated by semicolons.
pub(super) fn transaction(commands: &str) -> Code {
    Code::transaction(
        commands
            .split(';')
            .map(|it| OwnedArguments::gather(it.split(' ').map(str::as_bytes)))
            .collect(),
    )
}

/// A script of such commands, which declares two keys.
fn script(commands: &str, keys: [&str; 2]) -> Code {
    Code::single(OwnedArguments::of(&["eval", commands, "2", keys[0], keys[1]]))
}

/// The text of each reply of a transaction or script, or of the value that a read has found.
pub(super) fn texts(outcome: &Outcome) -> Option<Vec<String>> {
    fn text(reply: &Reply) -> String {
        match reply {
            Reply::Bulk(it) | Reply::Simple(it) | Reply::Error(it) => {
                String::from_utf8_lossy(it).into_owned()
            }
            Reply::Integer(number) => number.to_string(),
            Reply::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
            _ => String::new(),
        }
    }
    match outcome {
        Outcome::Found(found) => Some(vec![text(&Reply::value(
            found.versions.first().and_then(|it| it.value()).cloned(),
        ))]),
        Outcome::Written { .. } => Some(Vec::new()),
        _ => match outcome.reply()?.decode()? {
            Reply::Array(replies) => Some(replies.iter().map(text).collect()),
            _ => None,
        },
    }
}
