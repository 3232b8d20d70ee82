//! The simulated clients. Each sends one request, waits for the reply, pauses, and sends the next.
//!
//! There are few keys, so that requests often conflict. Every value is written only once, so that a
//! checker can tell which write a read returned.

mod cart;
mod collections;
mod counter;
mod register;
mod rival;
mod sequence;
mod shopper;
mod steps;

use moim_core::object::Context;
use moim_core::quorum::Level;

use crate::edit::Edit;
use crate::history::{Call, Key, Operation, Use, Value};
use crate::plan::{Plan, Workload};
use crate::profile::Profile;
use crate::random::Random;
use crate::step::{ACCOUNTS, key_of};

/// A client.
#[derive(Debug)]
pub(crate) struct Client {
    habit: Habit,
    random: Random,
    /// Whether its keys are in a sloppy namespace, where fallbacks can replace owners.
    sloppy: bool,
    waits_for: Option<u64>,
    /// Copies, for requests that ask for all.
    n: u8,
    /// The requests per thousand that set their own consistency level.
    own_levels: u32,
    /// The random stream for data centre levels, if the client uses such levels.
    local_levels: Option<Random>,
    /// The requests per thousand that set a shorter timeout.
    own_timeouts: u32,
}

/// A client's pattern of requests.
#[derive(Debug)]
enum Habit {
    Register(register::Register),
    Session(register::Session),
    Cart(cart::Cart),
    Sequence(sequence::Sequence),
    Counter(counter::Counter),
    Shopper(shopper::Shopper),
    Rival(rival::Rival),
    Bundler(Box<steps::Bundler>),
    Banker,
    Collector(collections::Collector),
    Visitor(collections::Visitor),
}

/// A client's view of the cluster.
#[derive(Debug)]
pub(crate) struct View {
    /// The running nodes, including paused ones.
    pub(crate) up: Vec<usize>,
    /// Each node's clock, in Unix milliseconds. A client uses the clock of its server.
    pub(crate) wall_ms: Vec<u64>,
    /// Requests that all clients have made so far.
    pub(crate) made: usize,
}

/// A request that is about to be made. Its value is a placeholder, which the sender replaces.
#[derive(Clone, Debug)]
pub(crate) struct Intention {
    pub(crate) key: Key,
    pub(crate) coordinator: usize,
    pub(crate) call: Call,
    pub(crate) context: Option<Context>,
    pub(crate) r: Option<Level>,
    pub(crate) w: Option<Level>,
    pub(crate) timeout_ms: Option<u32>,
}

impl Intention {
    /// Creates a request with the namespace's levels and no context.
    pub(crate) fn new(key: Key, coordinator: usize, call: Call) -> Self {
        Self { key, coordinator, call, context: None, r: None, w: None, timeout_ms: None }
    }

    /// Overrides R for a read, or W for a write.
    fn ask_at(&mut self, level: Level) {
        *(if self.call.is_read() { &mut self.r } else { &mut self.w }) = Some(level);
    }

    /// Fills in a new value, if the request writes one.
    pub(crate) fn fill(&mut self, next: impl FnOnce() -> Value) {
        match &mut self.call {
            Call::Put { value, .. } | Call::PutIfMissing { value } | Call::Exec { value, .. } => {
                *value = next();
            }
            Call::Edit(Edit::Set { value, .. }) => *value = next().digits(),
            Call::Read
            | Call::Delete { .. }
            | Call::Add(_)
            | Call::Edit(_)
            | Call::Run(_)
            | Call::Change(_) => {}
        }
    }
}

/// The levels to choose from. Most are local, as is usual with several data centres.
const LOCAL_LEVELS: &[Level] = &[
    Level::LocalQuorum,
    Level::LocalQuorum,
    Level::LocalQuorum,
    Level::LocalOne,
    Level::EachQuorum,
    Level::Quorum,
];

/// The value of a put until `fill` replaces it.
const PLACEHOLDER: Value = Value(0);

impl Client {
    /// Creates the clients of a run. Six or more in one kind of namespace cover every habit.
    pub(crate) fn crew(plan: &Plan, random: &Random) -> Vec<Self> {
        let of_space = |&sloppy: &bool| {
            (0..plan.clients).map(move |index| Self::new(plan, random, (index, sloppy)))
        };
        plan.spaces.iter().flat_map(of_space).collect()
    }

    /// Creates a client that has its own cart, or shares one with others.
    pub(crate) fn shopper(plan: &Plan, random: &Random, index: usize, cart: usize) -> Self {
        let habit = Habit::Shopper(shopper::Shopper::new(cart));
        let random = random.fork(&format!("shopper {index}"));
        let sloppy = plan.spaces.contains(&true);
        Self {
            habit,
            random,
            sloppy,
            waits_for: None,
            n: plan.shape.n,
            own_levels: 0,
            local_levels: None,
            own_timeouts: 0,
        }
    }

    /// The name of a shopper's cart.
    pub(crate) fn cart(at: usize) -> String {
        cart::key(at)
    }

    fn new(plan: &Plan, random: &Random, (index, sloppy): (usize, bool)) -> Self {
        let habit = match index % 9 {
            _ if plan.workload == Workload::Rivals => Habit::Rival(rival::Rival::new(plan)),
            1 | 4 if plan.workload == Workload::Collections => {
                Habit::Visitor(collections::Visitor::new(index))
            }
            _ if plan.workload == Workload::Collections => {
                Habit::Collector(collections::Collector::new(plan))
            }
            1 | 4 | 7 if plan.workload == Workload::Steps => Habit::Banker,
            at if plan.workload == Workload::Steps => {
                let usage = if at % 3 == 0 { Use::Bundle } else { Use::SiblingBundle };
                Habit::Bundler(Box::new(steps::Bundler::new(usage)))
            }
            // Restarts could make two nodes add to the same value.
            1 | 3 if plan.profile == Profile::Restarts => Habit::Counter(counter::Counter),
            0 => Habit::Register(register::Register::new(plan.registers)),
            1 | 2 | 8 => Habit::Cart(cart::Cart::new(plan.carts)),
            3 => Habit::Sequence(sequence::Sequence::default()),
            4 => Habit::Session(register::Session),
            5 | 7 => Habit::Counter(counter::Counter),
            // A second register client uses a single key, so that requests for that key overlap.
            _ => Habit::Register(register::Register::new(1)),
        };
        let space = if sloppy { "sloppy client" } else { "client" };
        let random = random.fork(&format!("{space} {index}"));
        // These profiles check that collections are linearizable, which weaker levels do not promise.
        let is_linearizable = plan.workload == Workload::Collections
            && matches!(
                plan.profile,
                Profile::Calm | Profile::Restarts | Profile::Lossy | Profile::Contention
            );
        let n = plan.shape.n;
        let own_levels =
            if is_linearizable || plan.gains_copies() { 0 } else { plan.shape.own_levels };
        let own_timeouts = if plan.profile == Profile::Calm { 0 } else { 50 };
        let is_local = plan.has_local_levels() && index % 2 == 0 && !is_linearizable;
        let local_levels = is_local.then(|| random.fork("local levels"));
        Self { habit, random, sloppy, waits_for: None, n, own_levels, local_levels, own_timeouts }
    }

    /// Every key that clients of this plan use.
    pub(crate) fn keys(plan: &Plan) -> Vec<Key> {
        let names = match plan.workload {
            Workload::Usual => Self::usual_names(plan),
            Workload::Consistent
            | Workload::Leases
            | Workload::Regional
            | Workload::Fenced
            | Workload::Cache
            | Workload::Across => Vec::new(),
            Workload::Rivals => (0..plan.texts).map(|at| (Use::Text, rival::key(at))).collect(),
            Workload::Collections => collections::shared_keys(plan)
                .into_iter()
                .map(|(key, _)| (key.usage, key.name))
                .collect(),
            // Bundles are too many to read through every node. They are looked up on the disks.
            Workload::Steps => ACCOUNTS.map(|part| (Use::Bank, key_of(steps::BANK, part))).into(),
        };
        let in_space = |&sloppy: &bool| {
            let key = move |(usage, name): &(Use, String)| Key {
                usage: *usage,
                sloppy,
                made: 0,
                name: name.clone(),
            };
            names.iter().map(key)
        };
        plan.spaces.iter().flat_map(in_space).collect()
    }

    fn usual_names(plan: &Plan) -> Vec<(Use, String)> {
        let mut names: Vec<_> =
            (0..plan.registers).map(|at| (Use::Register, register::key(at))).collect();
        names.extend((0..plan.carts).map(|at| (Use::Cart, cart::key(at))));
        names.extend((0..sequence::KEYS).map(|at| (Use::Register, sequence::key(at))));
        names.extend((0..register::SESSIONS).map(|at| (Use::Register, register::session_key(at))));
        names.push((Use::Counter, counter::KEY.to_owned()));
        names
    }

    /// Whether it has a request under way.
    pub(crate) fn is_waiting(&self) -> bool {
        self.waits_for.is_some()
    }

    /// Its request is under way.
    pub(crate) fn waits_for(&mut self, operation: u64) {
        assert!(self.waits_for.is_none(), "a client makes one request at a time");
        self.waits_for = Some(operation);
    }

    /// Returns the client's next request.
    pub(crate) fn next(&mut self, view: &View) -> Intention {
        let mut intention = self.habitual(view);
        intention.key.sloppy = self.sloppy;
        if matches!(
            self.habit,
            Habit::Sequence(_)
                | Habit::Counter(_)
                | Habit::Shopper(_)
                | Habit::Banker
                | Habit::Visitor(_)
        ) {
            return intention;
        }
        let random = &mut self.random;
        if random.chance(self.own_levels) && !matches!(self.habit, Habit::Rival(_)) {
            intention.ask_at(Level::Count(*random.pick(&[1, self.n])));
        }
        if let Some(random) = &mut self.local_levels
            && !matches!(self.habit, Habit::Rival(_))
        {
            intention.ask_at(*random.pick(LOCAL_LEVELS));
        }
        if random.chance(self.own_timeouts) {
            intention.timeout_ms = Some(*random.pick(&[20, 100, 400]));
        }
        intention
    }

    fn habitual(&mut self, view: &View) -> Intention {
        let random = &mut self.random;
        match &mut self.habit {
            Habit::Register(register) => register.next(view, random),
            Habit::Session(session) => session.next(view, random),
            Habit::Cart(cart) => cart.next(view, random),
            Habit::Sequence(sequence) => sequence.next(view, random),
            Habit::Shopper(shopper) => shopper.next(view, random),
            Habit::Rival(rival) => rival.next(view, random),
            Habit::Bundler(bundler) => bundler.next(view, random),
            Habit::Collector(collector) => collector.next(view, random),
            Habit::Visitor(visitor) => visitor.next(view, random),
            Habit::Banker => steps::banker(view, random),
            Habit::Counter(_) => counter::Counter::next(view, random),
        }
    }

    /// Its request has ended.
    pub(crate) fn learns(&mut self, operation: &Operation) {
        assert_eq!(
            self.waits_for.take(),
            Some(operation.id),
            "the reply belongs to another client"
        );
        match &mut self.habit {
            Habit::Cart(cart) => cart.learns(operation),
            Habit::Sequence(sequence) => sequence.learns(operation),
            Habit::Register(register) => register.learns(operation),
            Habit::Shopper(shopper) => shopper.learns(operation),
            Habit::Rival(rival) => rival.learns(operation),
            Habit::Bundler(bundler) => bundler.learns(operation),
            Habit::Collector(collector) => collector.learns(operation),
            Habit::Visitor(visitor) => visitor.learns(operation),
            Habit::Session(_) | Habit::Counter(_) | Habit::Banker => {}
        }
    }
}
