//! The run of the workload `consistent`: clients use a consistent namespace while faults occur.
//!
//! The clients send the requests of [`crate::check::consistent`] to any node. Two more clients follow the changes of a
//! group, and one lists and counts its keys.
//!
//! | file | contents |
//! |---|---|
//! | `clients` | drawing and sending requests, and recording their replies |
//! | `requests` | translating requests and replies |
//! | `observers` | the watchers, and the client that lists keys |
//! | `audit` | the checks after healing |
//! | `scenarios` | tests with fixed sequences of faults |

mod audit;
mod clients;
mod observers;
mod requests;
#[cfg(test)]
mod scenarios;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_protocol::api::Action;
use moim_protocol::consistent::Token;
use moim_protocol::namespace::Namespace;
use moim_protocol::{Input, Outcome};

use self::clients::{Client, Kind};
use self::observers::{Lister, Watcher};
use super::{GROUPS, World, request_id};
use crate::check::Property;
use crate::check::consistent::{End, Request, Written};
use crate::random::Random;

/// A client gives up a request after this many microseconds.
const PATIENCE_US: u64 = 3_000_000;

/// The hash tags of the keys. A namespace with one slot uses only the first.
const TAGS: [&str; 2] = ["{a}", "{b}"];

type Verdict<T = ()> = Result<T, (Property, String)>;

/// The requests on one set of keys.
#[derive(Debug, Default)]
struct Round {
    /// The position of its hash tag in [`TAGS`].
    tag: usize,
    requests: Vec<Request>,
    /// The tokens that the requests have returned, each with the request's position.
    tokens: Vec<(usize, Token)>,
}

/// A request that a node has been sent.
#[derive(Clone, Copy, Debug)]
struct Sent {
    look: u64,
    node: usize,
    /// The run of the node.
    start: u32,
    at_us: u64,
}

/// The state of the run.
pub(crate) struct Act<'world> {
    pub(crate) world: &'world mut World,
    random: Random,
    tags: usize,
    /// The weights of the kinds of requests.
    mix: Vec<(u32, Kind)>,
    lease_ms: u64,
    /// The timeout of the next requests, if it is not the default.
    timeout_ms: Option<u32>,
    clients: Vec<Client>,
    watchers: Vec<Watcher>,
    lister: Lister,
    rounds: Vec<Round>,
    values: u64,
    /// For each tag, the writes whose stamps clients have learned.
    acknowledged: BTreeMap<usize, BTreeSet<Written>>,
    /// The lowest and the highest offset from true time that any clock has had, in milliseconds.
    offsets_ms: (i64, i64),
    /// The start times of the writes that a node has held, and then rejected because its time has jumped.
    held_us: BTreeSet<u64>,
}

impl<'world> Act<'world> {
    /// Prepares the run on a cluster that has been founded.
    pub(crate) fn new(world: &'world mut World, mut random: Random) -> Self {
        let tags = if world.plan.groups.is_some_and(|it| it.has_one_slot) { 1 } else { TAGS.len() };
        let clients = usize::from(*random.pick(&[2_u8, 4, 6]));
        Self {
            world,
            tags,
            mix: Kind::draw_mix(&mut random),
            lease_ms: *random.pick(&[30, 300, 1_500]),
            timeout_ms: None,
            clients: std::iter::repeat_with(Client::default).take(clients).collect(),
            watchers: (0..2).map(|at| Watcher::new(at % tags)).collect(),
            lister: Lister::default(),
            rounds: Vec::new(),
            values: 0,
            acknowledged: BTreeMap::new(),
            offsets_ms: (0, 0),
            held_us: BTreeSet::new(),
            random,
        }
    }

    /// Sends requests during faults, heals the faults, and checks the result.
    pub(crate) fn play(&mut self) -> Verdict {
        self.world.begin_faults();
        while self.world.broken.is_none()
            && (self.world.budget > 0 || self.clients.iter().any(Client::is_waiting))
        {
            let clients_us = (0..self.clients.len()).map(|at| self.drive_client(at)).min();
            let watchers_us = (0..self.watchers.len()).map(|at| self.drive_watcher(at)).min();
            let due_us = [clients_us, watchers_us, Some(self.drive_lister()?)];
            // The remaining replies came too late for their clients.
            self.world.looked.clear();
            let due_us = due_us.into_iter().flatten().min().unwrap_or(0);
            self.wait_for_replies(due_us.saturating_sub(self.world.now_us).max(1));
        }
        self.world.heal_all();
        self.audit()
    }

    /// The number of requests, and of those that got a reply.
    pub(crate) fn requests(&self) -> (usize, usize) {
        let all = self.rounds.iter().flat_map(|round| &round.requests);
        (all.clone().count(), all.filter(|it| matches!(it.end, End::Replied(..))).count())
    }

    /// Lets time pass until a reply arrives, and keeps track of the clocks.
    fn wait_for_replies(&mut self, limit_us: u64) {
        let (lowest_ms, highest_ms) = &mut self.offsets_ms;
        self.world.run_until(limit_us, |world| {
            for offset_ms in world.servers.iter().map(|it| it.clock.offset_ms(world.now_us)) {
                (*lowest_ms, *highest_ms) = (offset_ms.min(*lowest_ms), offset_ms.max(*highest_ms));
            }
            !world.looked.is_empty()
        });
    }

    /// A random node that takes requests.
    fn pick_node(&mut self) -> Option<usize> {
        let nodes = 0..self.world.servers.len();
        let nodes: Vec<_> = nodes.filter(|&node| self.world.takes_requests(node)).collect();
        (!nodes.is_empty()).then(|| *self.random.pick(&nodes))
    }

    fn send(&mut self, node: usize, (key, action): (Bytes, Action), token: Option<Token>) -> Sent {
        let request = moim_protocol::Request {
            namespace: namespace(),
            key,
            action,
            r: None,
            w: None,
            timeout_ms: self.timeout_ms,
        };
        let look = self.world.next_look();
        let input = match token {
            Some(token) => Input::RequestAfter(request_id(look), Box::new(request), token),
            None => Input::Request(request_id(look), request),
        };
        self.world.hand(node, input);
        Sent { look, node, start: self.world.servers[node].starts, at_us: self.world.now_us }
    }

    /// Takes the outcome of a request that has ended. The outcome is missing if the client has given up.
    fn take_outcome(&mut self, sent: Sent) -> Option<Ended> {
        let outcome = self.world.looked.remove(&sent.look);
        if outcome.as_ref().is_some_and(|it| self.world.is_held_write((sent.node, sent.at_us), it))
        {
            self.held_us.insert(sent.at_us);
        }
        let server = &self.world.servers[sent.node];
        let has_crashed = !server.is_up() || server.starts != sent.start;
        let has_ended =
            outcome.is_some() || has_crashed || sent.at_us + PATIENCE_US <= self.world.now_us;
        has_ended.then(|| Ended { outcome, token: self.world.tokens.remove(&sent.look) })
    }

    /// Waits for the end of a request, and drops the replies to all others.
    fn await_end(&mut self, sent: Sent) -> Ended {
        self.world.run_until(PATIENCE_US, |world| world.looked.contains_key(&sent.look));
        let outcome = std::mem::take(&mut self.world.looked).remove(&sent.look);
        Ended { outcome, token: self.world.tokens.remove(&sent.look) }
    }

    /// The name of a key of a round.
    fn key(&self, round: usize, part: usize) -> String {
        format!("{}{round}:{}", TAGS[self.rounds[round].tag], requests::PARTS[part])
    }
}

/// The end of a request that was sent.
struct Ended {
    outcome: Option<Outcome>,
    token: Option<Token>,
}

/// The id of the consistent namespace.
pub(super) fn namespace() -> NamespaceId {
    Namespace::new(GROUPS).id()
}
