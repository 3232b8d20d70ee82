//! Races between plain reads, plain writes, steps and expiry, for the workloads `fenced` and `across`. `check/races`
//! judges their replies.
//!
//! A race has three new keys and four clients. Each client sends its next request at the moment of its last reply, so
//! the plain requests fall into all phases of the steps.
//!
//! | file | contents |
//! |---|---|
//! | `racers` | drawing the requests of a race |
//! | `listings` | listing, counting and backing up keys at the moment when their step is acknowledged |

mod listings;
mod racers;

use std::collections::BTreeMap;

use moim_commands::program::Code;
use moim_commands::{OwnedArguments, Reply};
use moim_core::NamespaceId;
use moim_core::object::Draft;
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Expiry, Failure, Intent};
use moim_protocol::program::Program;
use moim_state::time::SHIFT_MS_MAX;

use self::listings::Listings;
use self::racers::{Call, EXPIRING, Racer};
use super::World;
use super::clients::is_definite;
use crate::check::Property;
use crate::check::races::{self, Command, End, Form, KEYS, NIL, Request};
use crate::history::Moment;
use crate::nemesis::Fault;
use crate::random::Random;

const MS: u64 = 1_000;

/// The races in a thousand that have a deadline, in the runs that allow one.
const DEADLINES: u32 = 400;

/// The races in a thousand whose keys are in different slots, if the workload has such keys.
const SPANNING: u32 = 600;

/// The races in a thousand that begin together with a step whose keys are then listed.
const LISTINGS: u32 = 500;

/// The lifetime that `PEXPIRE` gives a key, in milliseconds. It outlasts every run.
const EXTENSION_MS: u64 = 24 * 3_600_000;

/// The last read of a race is repeated this often while timestamps are in the future.
const LAST_READS_MAX: usize = 15;

/// Every node has answered the last read of a race after this many microseconds.
const PATIENCE_US: u64 = 20_000 * MS;

const CLOCK_FAULTS: [Fault; 4] =
    [Fault::ClockSet, Fault::ClockFarOff, Fault::ClockDrift, Fault::ClockHourOff];

type Verdict = Result<(), (Property, String)>;

impl World {
    /// Whether all nodes see a key expire at the same moment. Each compares the deadline with its own clock.
    fn has_exact_deadlines(&self) -> bool {
        !self.plan.has_unequal_clocks() && !self.plan.nemesis.has_any(&CLOCK_FAULTS)
    }

    /// Whether a plain `SET` has failed because one owner is down, or has restarted since it began.
    /// `docs/reference/failures.md` says: "If the server stays away or has restarted, the `SET` can get
    /// `-UNAVAILABLE`, and may have taken effect."
    fn has_lost_tie_breaker(&self, request: &Request, outcome: &Outcome) -> bool {
        let Outcome::Failed(Failure::Unavailable { intent: Intent::Write, missing, .. }) = outcome
        else {
            return false;
        };
        let has_stopped = |at: usize| {
            !self.servers[at].is_up() || self.servers[at].started_us > request.start.at_us
        };
        request.form == Form::Plain
            && self.now_us
                >= request.start.at_us + MS * u64::from(self.options().request_timeout_ms)
            && matches!(&missing[..], [(owner, _)] if self.index_of(*owner).is_some_and(has_stopped))
    }

    fn has_wrong_clock(&self) -> bool {
        self.servers.iter().any(|it| it.clock.error_ms != 0)
            || self.nodes().any(|it| it.correction().offset_ms != 0)
    }
}

/// The keys on which a race runs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Slots<'a> {
    /// All keys have this hash tag.
    One(&'a str),
    /// The keys are in new slots, and usually in different ones.
    Any,
}

/// A request that has got an error.
#[derive(Debug)]
pub(super) struct Failed {
    pub(super) node: usize,
    pub(super) start_us: u64,
    pub(super) what: String,
}

#[derive(Debug)]
struct Race {
    keys: [String; KEYS],
    spans_slots: bool,
    /// The deadline in Unix milliseconds, and its true time in microseconds.
    deadline: Option<(u64, u64)>,
    /// Whether a clock was wrong during a request. The nodes then see the deadline pass at slightly different times.
    has_wrong_clock: bool,
    requests: Vec<Request>,
}

/// A request that has not ended.
#[derive(Debug)]
struct Sent {
    race: usize,
    id: usize,
    /// The clients that continue when it ends.
    waiting: Vec<Racer>,
}

/// Sends the requests of races and listings.
#[derive(Debug)]
struct Sender {
    random: Random,
    namespace: NamespaceId,
}

impl Sender {
    /// A random founder that runs.
    fn pick_node(&mut self, world: &World) -> Option<usize> {
        let up = world.home_founders();
        (!up.is_empty()).then(|| *self.random.pick(&up))
    }

    fn send(&self, world: &mut World, node: usize, key: &[u8], action: Action) -> u64 {
        let (namespace, key) = (self.namespace, key.to_vec().into());
        let request =
            moim_protocol::Request { namespace, key, action, r: None, w: None, timeout_ms: None };
        world.begin_home_request(node, request)
    }

    fn send_code(&self, world: &mut World, node: usize, code: Code) -> u64 {
        let program = Program::of(code, []);
        self.send(world, node, &program.keys[0].clone(), Action::Run(Box::new(program)))
    }
}

/// All races of a run.
#[derive(Debug)]
pub(super) struct Races {
    sender: Sender,
    all: Vec<Race>,
    open: BTreeMap<u64, Sent>,
    listings: Listings,
    /// Orders the starts and ends within one microsecond.
    events: u64,
}

impl Races {
    pub(super) fn new(random: &Random, namespace: NamespaceId) -> Self {
        let sender = Sender { random: random.fork("races"), namespace };
        let (all, open, listings) = Default::default();
        Self { sender, all, open, listings, events: 0 }
    }

    /// The number of requests, and of those that got a reply.
    pub(super) fn requests(&self) -> (usize, usize) {
        let all = self.all.iter().flat_map(|race| &race.requests);
        (all.clone().count(), all.filter(|it| matches!(it.end, End::Replied(..))).count())
    }

    /// Starts a race.
    pub(super) fn begin(&mut self, world: &mut World, slots: Slots<'_>) {
        let (race, random) = (self.all.len(), &mut self.sender.random);
        let spans_slots = matches!(slots, Slots::Any) && random.chance(SPANNING);
        let tag = match slots {
            Slots::One(tag) => tag.to_owned(),
            Slots::Any if spans_slots => String::new(),
            Slots::Any => format!("{{race{race}}}"),
        };
        let has_deadline = world.has_exact_deadlines() && random.chance(DEADLINES);
        let deadline = has_deadline.then(|| {
            // The deadline falls among the first steps of the race.
            let pace_us = world.plan.latency_us.0 + world.plan.sync_us.0;
            let lifetime_ms = random.between(pace_us, 6 * pace_us).div_ceil(MS);
            (world.wall_ms(0) + lifetime_ms, (world.now_us / MS + lifetime_ms) * MS)
        });
        let keys = std::array::from_fn(|key| format!("{tag}race{race}:{key}"));
        self.all.push(Race {
            keys,
            spans_slots,
            deadline,
            has_wrong_clock: false,
            requests: Vec::new(),
        });
        world.count(if has_deadline { "races with a deadline" } else { "races" });
        if has_deadline {
            let racers = racers::around_deadline(random);
            self.send(world, race, (Form::Plain, vec![Command::SetExpiring(EXPIRING)]), racers);
        } else {
            let racers = racers::any(random);
            self.resume(world, race, racers);
        }
        if self.sender.random.chance(LISTINGS) {
            self.listings.begin(world, &mut self.sender, spans_slots);
        }
    }

    /// Lets each of these clients send its next request.
    fn resume(&mut self, world: &mut World, race: usize, racers: Vec<Racer>) {
        for mut racer in racers {
            if let Some(call) = racer.pop_front() {
                self.send(world, race, call, vec![racer]);
            }
        }
    }

    fn send(&mut self, world: &mut World, race: usize, call: Call, waiting: Vec<Racer>) {
        if let Some(node) = self.sender.pick_node(world) {
            self.send_to(world, node, race, call, waiting);
        }
    }

    fn send_to(
        &mut self,
        world: &mut World,
        node: usize,
        race: usize,
        (form, commands): Call,
        waiting: Vec<Racer>,
    ) -> u64 {
        let (start, it) = (self.moment(world), &mut self.all[race]);
        let id = it.requests.len();
        let put = |expiry| Action::Put {
            value: Draft::new(races::value(id).as_bytes()),
            expiry,
            context: None,
        };
        let plain = match (form, commands[0], it.deadline) {
            (Form::Plain, Command::Get(key), _) => Some((key, Action::Get)),
            (Form::Plain, Command::Set(key), _) => Some((key, put(Expiry::Never))),
            (Form::Plain, Command::SetExpiring(key), Some((deadline_ms, _))) => {
                Some((key, put(Expiry::At(deadline_ms))))
            }
            _ => None,
        };
        let form = if form == Form::Plain && plain.is_none() { Form::Program } else { form };
        let look = match plain {
            Some((key, action)) => self.sender.send(world, node, it.keys[key].as_bytes(), action),
            None => self.sender.send_code(world, node, it.code(id, form, &commands)),
        };
        world.trace.line(world.now_us, format_args!("request {look}: #{id} of race {race}"));
        it.requests.push(Request { node, form, commands, start, end: End::Unknown });
        self.open.insert(look, Sent { race, id, waiting });
        look
    }

    fn moment(&mut self, world: &World) -> Moment {
        self.events += 1;
        Moment { at_us: world.now_us, step: self.events }
    }

    /// Whether this request belongs to a race or a listing.
    pub(super) fn awaits(&self, look: u64) -> bool {
        self.open.contains_key(&look) || self.listings.awaits(look)
    }

    /// Takes the outcome of such a request, and sends the requests that follow it.
    pub(super) fn record(&mut self, world: &mut World, look: u64) -> Option<Failed> {
        let outcome = world.looked.remove(&look)?;
        let Some(Sent { race, id, waiting }) = self.open.remove(&look) else {
            self.listings.record(world, &mut self.sender, look, &outcome);
            return None;
        };
        self.all[race].has_wrong_clock |= world.has_wrong_clock();
        let (end, request) = (self.moment(world), &mut self.all[race].requests[id]);
        request.end = match &outcome {
            Outcome::Failed(failure) if is_definite(failure) => End::Refused,
            Outcome::Failed(_) => End::Unknown,
            _ => End::Replied(end, texts(&outcome)),
        };
        let is_error = matches!(outcome, Outcome::Failed(_))
            && !world.has_lost_tie_breaker(request, &outcome)
            && !world.may_fail(look, (request.node, request.start.at_us), &outcome);
        let failed = is_error.then(|| Failed {
            node: request.node,
            start_us: request.start.at_us,
            what: format!("#{id} of race {race}, {request:?}: {outcome:?}"),
        });
        self.resume(world, race, waiting);
        failed
    }

    /// Reads the keys of every race, and judges it. All faults must have healed.
    pub(super) fn audit(&mut self, world: &mut World) -> Verdict {
        for race in 0..self.all.len() {
            self.read_last(world, race)?;
            let Race { requests, deadline, has_wrong_clock, .. } = &self.all[race];
            // `docs/guarantees.md` says: "A wrong clock can move an expiry by a quarter of a second."
            let shift_us = if *has_wrong_clock { SHIFT_MS_MAX * MS } else { 0 };
            let deadline_us = deadline.map(|(_, us)| (us.saturating_sub(shift_us), us + shift_us));
            races::check(requests, deadline_us)
                .or_else(|what| match deadline_us {
                    Some(window_us) if *has_wrong_clock => races::check(
                        &races::without_early_misses(requests, EXPIRING, window_us),
                        deadline_us,
                    ),
                    _ => Err(what),
                })
                .map_err(|what| (Property::AnswersHaveAnOrder, format!("race {race}: {what}")))?;
        }
        self.listings.violation.take().map_or(Ok(()), |it| Err((Property::ListingsAreRight, it)))
    }

    fn read_last(&mut self, world: &mut World, race: usize) -> Verdict {
        let mut what = String::new();
        for _ in 0..LAST_READS_MAX {
            let (node, call) = (world.home_members()[0], (Form::Program, vec![Command::GetAll]));
            let look = self.send_to(world, node, race, call, Vec::new());
            world.run_until(PATIENCE_US, |world| world.looked.contains_key(&look));
            what = match world.looked.contains_key(&look).then(|| self.record(world, look)) {
                Some(None) => return Ok(()),
                Some(Some(failed)) => failed.what,
                None => format!("the last read of race {race} has no reply"),
            };
            world.run_until(1_000 * MS, |_| false);
        }
        Err((Property::RequestsSucceed, what))
    }
}

impl Race {
    /// The code of the request with this id. A script within one slot declares only its first key.
    fn code(&self, id: usize, form: Form, commands: &[Command]) -> Code {
        let lines: Vec<String> = commands.iter().map(|&it| self.line(id, it)).collect();
        if form != Form::Script {
            return code_of(&lines, self.spans_slots);
        }
        let mut keys: Vec<usize> = commands.iter().flat_map(|it| it.keys()).collect();
        keys.truncate(if self.spans_slots { usize::MAX } else { 1 });
        let (text, count) = (lines.join(";"), keys.len().to_string());
        let mut words = vec!["eval", &text, &count];
        words.extend(keys.into_iter().map(|key| &*self.keys[key]));
        Code { may_span: self.spans_slots, ..Code::single(OwnedArguments::of(&words)) }
    }

    fn line(&self, id: usize, command: Command) -> String {
        let names: Vec<&str> = command.keys().into_iter().map(|key| &*self.keys[key]).collect();
        let (keys, value) = (names.join(" "), races::value(id));
        match command {
            Command::Get(_) => format!("get {keys}"),
            Command::GetAll => format!("mget {keys}"),
            Command::Set(_) => format!("set {keys} {value}"),
            Command::SetExpiring(_) => unreachable!("this write is always plain"),
            Command::SetIfMissing(_) => format!("setnx {keys} {value}"),
            Command::SetBoth(..) => format!("mset {} {value} {} {value}", names[0], names[1]),
            Command::Append(_) => format!("append {keys} {value}"),
            Command::Delete(_) | Command::DeleteBoth(..) => format!("del {keys}"),
            Command::Extend(_) => format!("pexpire {keys} {EXTENSION_MS}"),
        }
    }
}

/// One command, or a transaction of several.
fn code_of(lines: &[String], may_span: bool) -> Code {
    let parse = |line: &String| OwnedArguments::gather(line.split(' ').map(str::as_bytes));
    let code = match lines {
        [only] => Code::single(parse(only)),
        _ => Code::transaction(lines.iter().map(parse).collect()),
    };
    Code { may_span, ..code }
}

/// The texts of a reply, with its arrays flattened.
fn texts(outcome: &Outcome) -> Vec<String> {
    fn flatten(reply: &Reply) -> Vec<String> {
        match reply {
            Reply::Array(items) => items.iter().flat_map(flatten).collect(),
            Reply::Bulk(it) | Reply::Simple(it) => vec![String::from_utf8_lossy(it).into_owned()],
            Reply::Integer(number) => vec![number.to_string()],
            Reply::Null => vec![NIL.to_owned()],
            other => vec![format!("{other:?}")],
        }
    }
    let reply = match outcome {
        Outcome::Written { .. } => return vec!["OK".to_owned()],
        Outcome::Found(found) => {
            Some(Reply::value(found.versions.first().and_then(|it| it.value()).cloned()))
        }
        _ => outcome.reply().and_then(moim_commands::EncodedReply::decode),
    };
    reply.as_ref().map_or_else(|| vec![format!("{outcome:?}")], flatten)
}
