//! Sends the requests of a cache's clients, and records their replies.

use moim_commands::program::{Code, ProgramResult};
use moim_commands::{OwnedArguments, split_array};
use moim_core::NamespaceId;
use moim_core::object::Draft;
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::program::Program;

use super::{Act, MS, SESSIONS};
use crate::check::Property;
use crate::check::cached::{Call, End, Request};
use crate::step::text_of;
use crate::world::World;
use crate::world::clients::is_definite;

/// The number of hash tags of the clients' keys. Half of a flood uses them too, and raises their eviction times.
const TAGS: usize = 3;
const FLOOD_VALUE_BYTES: usize = 200;

/// The type of a key's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    /// A string that is only set and deleted.
    Plain,
    /// A string that is also appended to.
    Text,
    Counter,
    Hash,
    Bitmap,
    /// A hash that each write renames, between two names of one slot.
    Renamed,
    /// A hash and a counter whose writes also change a key of another slot.
    WideHash,
    WideCounter,
    /// A string in the namespace without a limit.
    Session,
}

impl Type {
    pub(super) fn calls(self) -> &'static [(u32, Call)] {
        match self {
            Self::Plain | Self::Session => {
                &[(10, Call::Read), (5, Call::Set), (1, Call::SetExpiring), (2, Call::Delete)]
            }
            Self::Text => &[
                (8, Call::Read),
                (3, Call::Set),
                (1, Call::SetExpiring),
                (1, Call::Delete),
                (5, Call::Revise),
            ],
            Self::Counter
            | Self::Hash
            | Self::Bitmap
            | Self::Renamed
            | Self::WideHash
            | Self::WideCounter => &[(8, Call::Read), (1, Call::Delete), (10, Call::Revise)],
        }
    }
}

/// A request for a key that is never used again.
#[derive(Clone, Copy, Debug)]
pub(super) enum Flood {
    Values,
    Deletions,
    ShortLives,
}

impl Flood {
    pub(super) const ALL: [Self; 3] = [Self::Values, Self::Deletions, Self::ShortLives];
}

pub(super) struct Key {
    pub(super) name: String,
    pub(super) kind: Type,
    pub(super) history: Vec<Request>,
}

pub(super) fn put(value: &[u8], expiry: Expiry) -> Action {
    Action::Put { value: Draft::new(value), expiry, context: None }
}

pub(super) fn transaction(commands: &[String]) -> Action {
    let parse = |line: &String| OwnedArguments::gather(line.split(' ').map(str::as_bytes));
    let code = Code::transaction(commands.iter().map(parse).collect());
    Action::Run(Box::new(Program::of(Code { may_span: true, ..code }, [])))
}

/// The commands of the write with this position in the history. The last one returns the value.
fn revision(name: &str, kind: Type, at: usize) -> Vec<String> {
    let bit = 1_u64 << at;
    let mut commands = match kind {
        Type::Hash | Type::WideHash => {
            vec![format!("hset {name} {bit} value"), format!("hkeys {name}")]
        }
        Type::Counter | Type::WideCounter => vec![format!("incrby {name} {bit}")],
        Type::Bitmap => {
            vec![format!("setbit {name} {} 1", 62 - at), format!("bitfield_ro {name} get u63 0")]
        }
        Type::Renamed => {
            let mut names = [name.to_owned(), format!("{name}'")];
            names.rotate_left(at % 2);
            let [from, to] = names;
            vec![
                format!("rename {from} {to}"),
                format!("hset {to} {bit} value"),
                format!("hkeys {to}"),
            ]
        }
        Type::Plain | Type::Text | Type::Session => {
            vec![format!("append {name} {bit},"), format!("get {name}")]
        }
    };
    if matches!(kind, Type::WideHash | Type::WideCounter) {
        // The slot of the first key commits the step.
        commands.insert(at % commands.len(), format!("set other{} 1", at % 3));
    }
    commands
}

/// Returns the writes in a value. Texts and fields list their bits, and a counter is their sum.
fn writes_in(value: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(value);
    text.split_terminator(',').fold(0, |writes, bit| writes | bit.parse().unwrap_or(u64::MAX))
}

impl Act<'_> {
    /// The number of requests, and of those that got a reply.
    pub(crate) fn requests(&self) -> (usize, usize) {
        let all = self.keys.iter().flat_map(|key| &key.history);
        (all.clone().count(), all.filter(|it| matches!(it.end, End::Saw(_))).count())
    }

    pub(super) fn new_key(&mut self, kind: Type) -> usize {
        let at = self.keys.len();
        self.keys.push(Key {
            name: format!("{{{}}}{kind:?}{at}", at % TAGS),
            kind,
            history: Vec::new(),
        });
        at
    }

    pub(super) fn send(
        &mut self,
        node: usize,
        namespace: NamespaceId,
        key: String,
        action: Action,
    ) -> u64 {
        let request = moim_protocol::Request {
            namespace,
            key: if let Action::Run(program) = &action {
                program.keys[0].clone()
            } else {
                key.into()
            },
            action,
            r: None,
            w: None,
            timeout_ms: None,
        };
        self.world.begin_request(node, request)
    }

    pub(super) fn flood(&mut self, node: usize, flood: Flood) {
        let action = match flood {
            Flood::Values => put(&[b'.'; FLOOD_VALUE_BYTES], Expiry::Never),
            Flood::ShortLives => {
                put(&[b'.'; FLOOD_VALUE_BYTES], Expiry::At(self.world.wall_ms(node) + 100))
            }
            Flood::Deletions => Action::Delete { context: None },
        };
        let tags = *self.random.pick(&[TAGS, 40]);
        let key = format!("{{{}}}flood{}", self.random.index(tags), self.world.looks);
        let look = self.send(node, self.policy.id(), key, action);
        self.open.insert(look, None);
    }

    pub(super) fn begin(&mut self, node: usize, key: usize, call: Call) -> u64 {
        let Key { name, kind, history } = &mut self.keys[key];
        let (at, start_us) = (history.len(), self.world.now_us);
        let bit = 1_u64 << at;
        let action = match (call, *kind) {
            (Call::Read, Type::Hash | Type::WideHash) => transaction(&[format!("hkeys {name}")]),
            (Call::Read, Type::Bitmap) => transaction(&[format!("bitfield_ro {name} get u63 0")]),
            (Call::Read, Type::Renamed) => {
                transaction(&[format!("hkeys {name}"), format!("hkeys {name}'")])
            }
            (Call::Delete, Type::Renamed) => {
                transaction(&[format!("del {name} {name}'"), format!("hkeys {name}")])
            }
            (Call::Read, _) => Action::Get,
            (Call::Set, _) => put(format!("{bit},").as_bytes(), Expiry::Never),
            // Clocks differ, so a value could expire on one node and still be served by another. This one outlives the run.
            (Call::SetExpiring, _) => {
                put(format!("{bit},").as_bytes(), Expiry::At(self.world.wall_ms(node) + 9_000_000))
            }
            (Call::Delete, _) => Action::Delete { context: None },
            (Call::Revise, _) => transaction(&revision(name, *kind, at)),
        };
        history.push(Request { call, start_us, end_us: u64::MAX, end: End::Unknown, version: 0 });
        self.world.trace.line(start_us, format_args!("{name} request {at}: {call:?} at n{node}"));
        let (name, namespace) =
            (name.clone(), if *kind == Type::Session { SESSIONS } else { self.policy.id() });
        let look = self.send(node, namespace, name, action);
        self.open.insert(look, Some((key, at)));
        look
    }

    /// Makes a request that must succeed, and returns the writes that it has seen.
    pub(super) fn ask(
        &mut self,
        node: usize,
        key: usize,
        call: Call,
    ) -> Result<u64, (Property, String)> {
        let (look, until_us) = (self.begin(node, key, call), self.world.now_us + 5_000 * MS);
        while self.open.contains_key(&look)
            && self.world.now_us < until_us
            && self.world.broken.is_none()
        {
            self.wait(MS);
        }
        self.wait(2 * MS);
        match self.keys[key].history.last() {
            Some(Request { end: End::Saw(writes), .. }) => Ok(*writes),
            last => Err((Property::RequestsSucceed, format!("{}: {last:?}", self.keys[key].name))),
        }
    }

    /// Lets time pass, and records each reply at the moment of its arrival.
    pub(super) fn wait(&mut self, us: u64) {
        let end_us = self.world.now_us + us;
        loop {
            let ended =
                |world: &World| world.looked.keys().copied().find(|it| self.open.contains_key(it));
            self.world.run_until(end_us - self.world.now_us, |world| ended(world).is_some());
            let Some(look) = ended(self.world) else { return };
            match self.open.remove(&look).zip(self.world.looked.remove(&look)) {
                Some((Some((key, at)), outcome)) => self.record(key, at, &outcome),
                Some((None, Outcome::Failed(_))) => self.failed_floods += 1,
                _ => {}
            }
        }
    }

    fn record(&mut self, key: usize, at: usize, outcome: &Outcome) {
        let Key { name, history, .. } = &mut self.keys[key];
        let request = &mut history[at];
        self.world.trace.line(self.world.now_us, format_args!("{name} request {at}: {outcome:?}"));
        request.end_us = self.world.now_us;
        request.end = match outcome {
            Outcome::Found(found) => End::Saw(
                found.versions.first().and_then(|it| it.value()).map_or(0, |it| writes_in(it)),
            ),
            Outcome::Written { version, .. } => {
                request.version = version.as_u64();
                End::Saw(if request.call == Call::Delete { 0 } else { 1 << at })
            }
            Outcome::Ran(ProgramResult::Done { reply, .. }) if reply.is_error() => End::Refused,
            Outcome::Ran(ProgramResult::Done { reply, .. }) => {
                let replies = split_array(reply.as_bytes()).unwrap_or_default();
                let values =
                    replies.into_iter().rev().take(if request.call == Call::Read { 2 } else { 1 });
                let items = values.flat_map(|it| split_array(&it).unwrap_or_else(|| vec![it]));
                End::Saw(
                    items
                        .filter_map(|it| text_of(&it))
                        .fold(0, |writes, it| writes | writes_in(&it)),
                )
            }
            Outcome::Failed(failure) if is_definite(failure) => End::Refused,
            _ => End::Unknown,
        };
    }
}
