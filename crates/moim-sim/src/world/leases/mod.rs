//! Clients that read under read leases, while clocks drift and the setting is switched off and on.
//!
//! Each register has one write at a time, and its values count up. So a read must return at least the highest value that was
//! acknowledged or returned before the read began. A register whose write has failed gets no further write.

#[cfg(test)]
mod batched_reads;
#[cfg(test)]
mod scenarios;

use std::collections::BTreeMap;

use moim_commands::program::Code;
use moim_commands::{OwnedArguments, split_array};
use moim_core::NamespaceId;
use moim_core::object::Draft;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::lease::LocalRead;
use moim_protocol::membership::Change;
use moim_protocol::namespace::Namespace;
use moim_protocol::program::Program;
use moim_protocol::{Input, Outcome, Request, RequestId};

use super::World;
use super::kinds::Kind;
use super::server::LongTurn;
use crate::check::Property;
use crate::random::Random;
use crate::run::LEASED_READS;
use crate::step::text_of;

const MS: u64 = 1_000;

const NAMESPACE: NamespaceId = NamespaceId(0);

/// The entry of the tally that counts the reads of two keys under leases.
const LEASED_PAIRS: &str = "pairs read under leases";

/// The number of registers that are in use at a time.
const REGISTERS: usize = 3;

/// A register is replaced this many microseconds after its last write began, if it can take no other.
const RETIRE_US: u64 = 1_200 * MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Get,
    GetInStep,
    Set,
    SetInStep,
    /// The register's last write.
    Delete,
}

const CALLS: [(u32, Call); 5] = [
    (450, Call::Get),
    (15, Call::GetInStep),
    (20, Call::Set),
    (12, Call::SetInStep),
    (1, Call::Delete),
];

#[derive(Debug, Default)]
struct Register {
    /// The value of the last write that began, and its time.
    written: u64,
    written_us: u64,
    acknowledged: u64,
    is_deleted: bool,
    /// The values that steps have written, to the register and to its twin.
    paired: Vec<u64>,
    /// The highest value that was acknowledged or returned.
    floor: u64,
}

impl Register {
    fn takes_write(&self) -> bool {
        self.acknowledged == self.written && !self.is_deleted
    }
}

/// A request that has not ended.
#[derive(Debug)]
struct Open {
    node: usize,
    register: usize,
    call: Call,
    /// The register's floor when the request began.
    floor: u64,
}

/// The clients, and all that they have seen.
pub(crate) struct Act<'world> {
    world: &'world mut World,
    registers: Vec<Register>,
    open: BTreeMap<u64, Open>,
    /// The number of requests, and of those that succeeded.
    pub(crate) requests: (usize, usize),
    first_wrong: Option<String>,
}

impl World {
    /// Passes a request to a node. With read leases, the node first tries to answer alone, as in a server.
    pub(super) fn submit(&mut self, node: usize, id: RequestId, request: Request) {
        let server = &mut self.servers[node];
        if self.plan.leases
            && !server.paused
            && server.long_turn != LongTurn::Running
            && let (now, Some(running)) = (server.now(self.now_us), &mut server.node)
            && let (before, Some(read)) = (running.stats().leased_reads, LocalRead::of(&request))
            && let Some(found) = running.read_locally(read, &request.key, || now)
        {
            *self.tally.entry(LEASED_READS).or_default() += running.stats().leased_reads - before;
            self.trace.line(self.now_us, format_args!("n{node} answers {id:?} alone: {found:?}"));
            return self.reply(node, id, Outcome::Found(found));
        }
        self.hand(node, Input::Request(id, request));
    }
}

impl<'world> Act<'world> {
    pub(crate) fn new(world: &'world mut World) -> Self {
        let registers = (0..REGISTERS).map(|_| Register::default()).collect();
        Self { world, registers, open: BTreeMap::new(), requests: (0, 0), first_wrong: None }
    }

    pub(crate) fn play(&mut self, random: &mut Random) -> Result<(), (Property, String)> {
        let mut in_use: Vec<usize> = (0..REGISTERS).collect();
        let mut filters = Vec::new();
        self.world.begin_faults();
        for made in 0..self.world.budget {
            let (node, at) = (random.index(self.world.servers.len()), random.index(REGISTERS));
            let register = &self.registers[in_use[at]];
            if !register.takes_write() && self.world.now_us > register.written_us + RETIRE_US {
                in_use[at] = self.registers.len();
                self.registers.push(Register::default());
            }
            if made % 100 == 0 {
                self.disturb(&mut filters, random);
            }
            let node = if self.world.servers[node].is_used() {
                node
            } else {
                node % self.world.plan.nodes
            };
            let call = if self.registers[in_use[at]].takes_write() {
                random.weighted(&CALLS)
            } else {
                Call::Get
            };
            self.read_pair(node, in_use[at]);
            self.begin(node, in_use[at], call);
            self.wait(random.between(0, 10 * MS));
        }
        self.world.heal_all();
        self.wait(500 * MS);
        self.first_wrong.take().map_or(Ok(()), |what| Err((Property::ReadsSeeWrites, what)))
    }

    /// Reads a register and its twin at one moment, as `MGET` does under leases. The result may have no part of a step.
    fn read_pair(&mut self, node: usize, register: usize) {
        let (server, state) = (&mut self.world.servers[node], &self.registers[register]);
        let keys = [Self::key(register), Self::key(register) + "twin"];
        let read = LocalRead { namespace: NAMESPACE, r: None, is_use: true };
        if !server.paused
            && !state.is_deleted
            && let (now, Some(running)) = (server.now(self.world.now_us), &mut server.node)
            && let Some(found) =
                running.read_all_locally(read, &mut keys.iter().map(String::as_bytes), now)
        {
            let [value, twin] = [0, 1].map(|at| {
                let text = found[at].versions.first().and_then(|it| it.value());
                text.map_or(0, |it| String::from_utf8_lossy(it).parse().unwrap_or(u64::MAX))
            });
            let expected = state.paired.iter().copied().rfind(|&it| it <= value).unwrap_or(0);
            *self.world.tally.entry(LEASED_PAIRS).or_default() += 1;
            if value < state.floor || twin != expected {
                let at_us = self.world.now_us;
                self.first_wrong.get_or_insert_with(|| {
                    format!("n{node} read {keys:?} as {value} and {twin} at {at_us} us: {state:?}")
                });
            }
        }
    }

    /// Changes the speed of a clock, and lets one node miss writes, so that only recalls keep its reads fresh.
    fn disturb(&mut self, filters: &mut Vec<u64>, random: &mut Random) {
        let node = random.index(self.world.plan.nodes);
        self.world.count_fault("monotonic clocks drifting");
        self.world.servers[node].set_mono_speed(self.world.now_us, *random.pick(&[90, 100, 110]));
        filters.drain(..).for_each(|filter| self.world.network.unfilter(filter));
        for (kind, per_mille) in
            [(Kind::Write, 400), (Kind::Accept, 300), (Kind::Grant, 150), (Kind::Revoke, 200)]
        {
            filters.extend(random.chance(per_mille).then(|| self.lose(kind, node)));
        }
        let is_on = !random.chance(80);
        self.change_policy(node, |policy| policy.read_leases = is_on);
    }

    /// Makes all links to a node lose one kind of message.
    fn lose(&mut self, kind: Kind, node: usize) -> u64 {
        let links = (0..self.world.servers.len()).map(|from| (from, node)).collect();
        self.world.network.filter(links, kind)
    }

    fn change_policy(&mut self, node: usize, change: impl FnOnce(&mut Namespace)) {
        let running = self.world.servers[node].node.as_ref();
        let Some(known) =
            running.and_then(|it| it.namespaces().get(NAMESPACE)).map(Namespace::wanted)
        else {
            return;
        };
        let mut policy = known.clone();
        change(&mut policy);
        if policy != known {
            self.world.count_fault("read leases switched");
            self.world.hand(node, Input::ChangeRing(Change::Define(Box::new(policy))));
        }
    }

    fn key(register: usize) -> String {
        format!("{{register{register}}}")
    }

    fn begin(&mut self, node: usize, register: usize, call: Call) -> u64 {
        let (state, key) = (&mut self.registers[register], Self::key(register));
        if !matches!(call, Call::Get | Call::GetInStep) {
            (state.written, state.written_us) = (state.written + 1, self.world.now_us);
            state.is_deleted = call == Call::Delete;
            state.paired.extend((call == Call::SetInStep).then_some(state.written));
        }
        let value = state.written.to_string();
        let step = |line: String| {
            let command = OwnedArguments::gather(line.split(' ').map(str::as_bytes));
            Action::Run(Box::new(Program::of(Code::transaction(vec![command]), [])))
        };
        let action = match call {
            Call::Get => Action::Get,
            Call::GetInStep => step(format!("get {key}")),
            Call::Set => Action::Put {
                value: Draft::new(value.as_bytes()),
                expiry: Expiry::Never,
                context: None,
            },
            Call::SetInStep => step(format!("mset {key} {value} {key}twin {value}")),
            Call::Delete => Action::Delete { context: None },
        };
        let open = Open { node, register, call, floor: state.floor };
        self.send(open, key, action)
    }

    fn send(&mut self, open: Open, key: String, action: Action) -> u64 {
        let request = Request {
            namespace: NAMESPACE,
            key: key.into(),
            action,
            r: None,
            w: None,
            timeout_ms: None,
        };
        let look = self.world.begin_request(open.node, request);
        self.open.insert(look, open);
        self.requests.0 += 1;
        look
    }

    /// Lets time pass, and judges the replies that have arrived.
    fn wait(&mut self, us: u64) {
        self.world.run_until(us, |_| false);
        for (look, outcome) in std::mem::take(&mut self.world.looked) {
            if let Some(open) = self.open.remove(&look) {
                self.judge(look, &open, &outcome);
            }
        }
    }

    fn judge(&mut self, look: u64, open: &Open, outcome: &Outcome) {
        let text = match outcome {
            Outcome::Failed(_) => return,
            Outcome::Found(found) => found.versions.first().and_then(|it| it.value()).cloned(),
            _ => outcome.reply().and_then(|reply| text_of(split_array(reply.as_bytes())?.first()?)),
        };
        self.requests.1 += 1;
        let register = &mut self.registers[open.register];
        let value = match (open.call, text) {
            (Call::Set | Call::SetInStep | Call::Delete, _) => {
                register.acknowledged = register.written;
                register.written
            }
            (_, Some(text)) => String::from_utf8_lossy(&text).parse().unwrap_or(u64::MAX),
            (_, None) if register.is_deleted && open.floor > 0 => register.written,
            (_, None) => 0,
        };
        if !(open.floor..=register.written).contains(&value) {
            let now_us = self.world.now_us;
            self.first_wrong.get_or_insert_with(|| {
                format!("request {look} returned {value} at {now_us} us: {open:?}")
            });
        }
        register.floor = register.floor.max(value);
    }
}
