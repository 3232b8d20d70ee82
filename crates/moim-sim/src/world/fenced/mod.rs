//! Clients that use fenced steps during faults. `check/serial` judges their replies. Other clients run
//! `races` in the same slot.
//!
//! A run with the profile `calm` has one faulty node or link at a time, in a default database or a sloppy namespace. No
//! step may merge there, and the clients of the other nodes may get no error. All other runs have the faults of their
//! profile, in a default database.

#[cfg(test)]
mod scenarios;

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{OwnedArguments, split_array};
use moim_core::NamespaceId;
use moim_protocol::Outcome;
use moim_protocol::api::Action;
use moim_protocol::namespace::Namespace;
use moim_protocol::program::Program;
use moim_protocol::status::TransferReason;

use super::clients::is_definite;
use super::races::{Failed, Races, Slots};
use super::{SLOPPY, World};
use crate::check::Property;
use crate::check::serial::{self, Call, End, Request};
use crate::profile::Profile;
use crate::random::Random;
use crate::run::SETTLING_US_MAX;
use crate::step::text_of;

const MS: u64 = 1_000;

/// The clients move on to another slot after this many requests.
const REQUESTS_PER_SLOT: usize = 150;

/// A race begins after this many other requests.
const REQUESTS_PER_RACE: usize = 50;

/// A client gives up a node that has not answered after this many microseconds.
const PATIENCE_US: u64 = 4_000 * MS;

/// The time between the end of one fault and the next, in microseconds. All nodes have noticed the end by then.
const CALM_US: u64 = 1_200 * MS;

const CALLS: [(u32, Call); 4] =
    [(5, Call::Write), (1, Call::Audit), (2, Call::GetCounter), (2, Call::GetString)];

type Verdict = Result<(), (Property, String)>;

/// The clients, and all that they have seen.
pub(crate) struct Act<'world> {
    world: &'world mut World,
    random: Random,
    is_one_fault: bool,
    namespace: NamespaceId,
    /// The requests of each slot.
    slots: Vec<Vec<Request>>,
    /// The slot and position of each request that has not ended.
    open: BTreeMap<u64, (usize, usize)>,
    races: Races,
    /// When each node was last faulty, or will be well again.
    faulty_until_us: BTreeMap<usize, u64>,
    next_fault_us: u64,
    /// The first error of a client whose node was well.
    needless_error: Option<String>,
}

impl<'world> Act<'world> {
    /// `is_sloppy` chooses the namespace of a run with one fault at a time.
    pub(crate) fn new(world: &'world mut World, random: Random, is_sloppy: bool) -> Self {
        let is_one_fault = world.plan.profile == Profile::Calm;
        let namespace =
            if is_one_fault && is_sloppy { Namespace::new(SLOPPY).id() } else { NamespaceId(0) };
        let namespace = world.plan.regional.map_or(namespace, |it| it.namespace);
        let races = Races::new(&random, namespace);
        let (slots, open, faulty_until_us) = Default::default();
        let next_fault_us = world.now_us + CALM_US;
        Self {
            world,
            random,
            is_one_fault,
            namespace,
            slots,
            open,
            races,
            faulty_until_us,
            next_fault_us,
            needless_error: None,
        }
    }

    /// The number of requests, and of those that got a reply.
    pub(crate) fn requests(&self) -> (usize, usize) {
        let all = self.slots.iter().flatten();
        let (sent, answered) = self.races.requests();
        let replied = all.clone().filter(|it| matches!(it.end, End::Saw(_)));
        (sent + all.count(), answered + replied.count())
    }

    pub(crate) fn play(&mut self) -> Verdict {
        self.wait(CALM_US / 2);
        self.world.begin_faults();
        for made in 0..self.world.budget {
            if made % REQUESTS_PER_SLOT == 0 {
                self.slots.push(Vec::new());
            }
            let founders = self.world.home_founders();
            if !founders.is_empty() {
                let (node, call) = (*self.random.pick(&founders), self.random.weighted(&CALLS));
                self.begin(node, call);
            }
            if made % REQUESTS_PER_RACE == 0 {
                self.races.begin(self.world, Slots::One(&Self::key(self.slots.len() - 1, "")));
            }
            // Requests come in bursts, and a fault begins while some of them are under way.
            let longest_us = *self.random.pick(&[2 * MS, 2 * MS, 8 * MS, 200 * MS]);
            let pause_us = self.random.between(0, longest_us);
            self.wait(pause_us);
            let plan = &self.world.plan;
            if self.is_one_fault && plan.spares == 0 && plan.regional.is_none() && pause_us < 8 * MS
            {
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
        // A fault lasts until its node has fetched the collections that it has missed.
        let transfers = || self.world.nodes().flat_map(moim_node::Node::transfers);
        if now_us < self.next_fault_us
            || transfers().any(|it| it.reason == TransferReason::Collections)
        {
            return;
        }
        let owners = self.owners();
        let node = if self.random.chance(600) {
            owners[0]
        } else {
            self.random.index(self.world.plan.nodes)
        };
        let lasts_us = self.random.between(50 * MS, 3_000 * MS);
        self.next_fault_us = now_us + lasts_us + CALM_US;
        for faulty in self.world.fail_node_or_link(node, lasts_us) {
            self.faulty_until_us.insert(faulty, self.next_fault_us);
        }
    }

    fn key(slot: usize, name: &str) -> String {
        format!("{{slot{slot}}}{name}")
    }

    /// The owners of the current slot, in order of preference.
    fn owners(&self) -> Vec<usize> {
        self.world.leaders_of(self.namespace, Self::key(self.slots.len() - 1, "").as_bytes())
    }

    fn request(&self, key: Bytes, action: Action) -> moim_protocol::Request {
        moim_protocol::Request {
            namespace: self.namespace,
            key,
            action,
            r: None,
            w: None,
            timeout_ms: None,
        }
    }

    fn send(&mut self, node: usize, key: String, action: Action) -> u64 {
        self.world.begin_home_request(node, self.request(key.into(), action))
    }

    fn send_commands(&mut self, node: usize, slot: usize, commands: &[&str]) -> u64 {
        self.world.begin_home_request(node, self.transaction(slot, commands))
    }

    /// A transaction whose commands name their keys without the slot's tag.
    fn transaction(&self, slot: usize, commands: &[&str]) -> moim_protocol::Request {
        let parse = |command: &&str| {
            let line = command.replacen(' ', &format!(" {}", Self::key(slot, "")), 1);
            OwnedArguments::gather(line.split(' ').map(str::as_bytes))
        };
        let program = Program::of(Code::transaction(commands.iter().map(parse).collect()), []);
        self.request(program.keys[0].clone(), Action::Run(Box::new(program)))
    }

    /// Starts a request on the current slot.
    fn begin(&mut self, node: usize, call: Call) -> u64 {
        self.begin_at(node, self.slots.len() - 1, call)
    }

    fn begin_at(&mut self, node: usize, slot: usize, call: Call) -> u64 {
        let at = self.slots[slot].len();
        let look = match call {
            Call::Write => self.send_commands(
                node,
                slot,
                &[&format!("rpush list {at}"), "incr counter", "append string ."],
            ),
            Call::Audit => {
                self.send_commands(node, slot, &["llen list", "get counter", "strlen string"])
            }
            Call::GetCounter => self.send(node, Self::key(slot, "counter"), Action::Get),
            Call::GetString => self.send(node, Self::key(slot, "string"), Action::Get),
        };
        let (id, start_us) = (at as u64, self.world.now_us);
        self.slots[slot].push(Request {
            id,
            node,
            call,
            start_us,
            end_us: u64::MAX,
            end: End::Unknown,
        });
        self.open.insert(look, (slot, at));
        look
    }

    /// Lets time pass, and records each reply at the moment of its arrival.
    fn wait(&mut self, us: u64) {
        let end_us = self.world.now_us + us;
        loop {
            let is_open = |look: &u64| self.open.contains_key(look) || self.races.awaits(*look);
            let ended = |world: &World| world.looked.keys().copied().find(is_open);
            self.world.run_until(end_us - self.world.now_us, |world| ended(world).is_some());
            let Some(look) = ended(self.world) else { return };
            if self.open.contains_key(&look) {
                self.record(look);
            } else if let Some(failed) = self.races.record(self.world, look) {
                self.judge_error(failed);
            }
        }
    }

    /// With one fault at a time, only the clients of the faulty node may get an error.
    /// `docs/errors.md` says: "The node is waiting for others or is stopping, its disk failed, or
    /// the request was abandoned."
    fn judge_error(&mut self, Failed { node, start_us, what }: Failed) {
        if self.is_one_fault
            && !self.world.was_faulty(node, start_us)
            && self.faulty_until_us.get(&node).is_none_or(|&it| it < start_us)
        {
            self.needless_error.get_or_insert(what);
        }
    }

    fn record(&mut self, look: u64) {
        let ended = self.open.remove(&look).zip(self.world.looked.remove(&look));
        let Some(((slot, at), outcome)) = ended else { return };
        let request = &mut self.slots[slot][at];
        request.end_us = self.world.now_us;
        request.end = match &outcome {
            Outcome::Found(found) => {
                let value =
                    found.versions.first().and_then(|it| it.value()).cloned().unwrap_or_default();
                End::Saw(vec![if request.call == Call::GetString {
                    value.len()
                } else {
                    number(&value)
                }])
            }
            Outcome::Failed(failure) if is_definite(failure) => End::Refused,
            Outcome::Failed(_) => {
                let timeout_us = MS * u64::from(self.world.options().request_timeout_ms + 20);
                request.end_us = request.end_us.max(request.start_us + timeout_us);
                End::Unknown
            }
            _ => End::Saw(
                replies(&outcome)
                    .iter()
                    .map(|it| number(&text_of(it).unwrap_or_default()))
                    .collect(),
            ),
        };
        let Request { node, start_us, .. } = *request;
        let has_failed = !matches!(request.end, End::Saw(_));
        if has_failed && !self.world.may_fail(look, (node, start_us), &outcome) {
            let what = format!("{request:?}: {outcome:?}");
            self.judge_error(Failed { node, start_us, what });
        }
    }

    /// Waits for the outcome of a request that is not recorded.
    fn outcome(&mut self, look: u64) -> Option<Outcome> {
        for _ in 0..PATIENCE_US / MS {
            if !self.world.looked.contains_key(&look) {
                self.wait(MS);
            }
        }
        self.world.looked.remove(&look)
    }

    /// Heals all faults, and waits until the cluster is at rest.
    fn settle(&mut self) -> Verdict {
        self.world.heal_all();
        if self.world.plan.regional.is_some() {
            self.wait(CALM_US);
            self.world.converge_regions()?;
            self.wait(MS);
            return Ok(());
        }
        self.wait(PATIENCE_US);
        if self.world.hour_off.is_some() {
            self.world.pass_an_hour();
        }
        if !self.world.run_until(3 * SETTLING_US_MAX, World::is_ready) {
            return Err((
                Property::NodesRun,
                format!("not all nodes are ready: {}", self.world.unready()),
            ));
        }
        self.wait(3 * PATIENCE_US);
        if self.world.nodes().any(|node| node.stats().open_votes > 0) {
            return Err((Property::CopiesConverge, "a vote is still open".to_owned()));
        }
        Ok(())
    }

    /// Whether a step has merged, although the faults did not allow that. `docs/guarantees.md`
    /// says: "A change of level keeps the order of updates only while nothing fails."
    fn has_merged_needlessly(&self) -> bool {
        let may_merge = self.world.plan.regional.is_some_and(|it| it.has_faulty_switch);
        let mut nodes = (0..self.world.servers.len())
            .filter(|&it| self.world.is_home(it))
            .filter_map(|it| self.world.servers[it].node.as_ref());
        self.is_one_fault && !may_merge && nodes.any(|node| node.stats().unfenced_requests > 0)
    }

    /// Heals all faults, and judges every slot.
    fn audit(&mut self) -> Verdict {
        self.settle()?;
        for slot in 0..self.slots.len() {
            let node = self.world.home_members()[0];
            self.begin_at(node, slot, Call::Audit);
            let look = self.send_commands(node, slot, &["lrange list 0 -1"]);
            let outcome = self.outcome(look);
            let items = outcome.as_ref().and_then(|it| split_array(replies(it).first()?));
            let items = items.ok_or_else(|| {
                (Property::RequestsSucceed, format!("the last read: {outcome:?}"))
            })?;
            let order: Vec<u64> =
                items.iter().filter_map(text_of).map(|it| number(&it) as u64).collect();
            serial::check(&self.slots[slot], &order, self.is_one_fault)
                .map_err(|what| (Property::AnswersHaveAnOrder, format!("slot {slot}: {what}")))?;
        }
        self.races.audit(self.world)?;
        if self.has_merged_needlessly() {
            return Err((
                Property::ProgramsAreIsolated,
                "one fault has caused a merging step".to_owned(),
            ));
        }
        self.needless_error.take().map_or(Ok(()), |what| Err((Property::RequestsSucceed, what)))
    }
}

/// The encoded replies of a transaction's commands. There are none if it has failed.
fn replies(outcome: &Outcome) -> Vec<Bytes> {
    let Outcome::Ran(ProgramResult::Done { reply, .. }) = outcome else { return Vec::new() };
    split_array(reply.as_bytes()).unwrap_or_default()
}

/// Parses a number. A missing key counts as 0.
fn number(text: &[u8]) -> usize {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}
