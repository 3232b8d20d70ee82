//! Draws requests, and records their replies.
//!
//! A round has append-only lists and strings, a register that plain writes count up, a bank and a queue. Every program
//! that writes appends its id somewhere, so the final values show whether it has taken effect.

use moim_commands::program::ProgramResult;
use moim_core::object::Draft;
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::program::Watched;

use super::{Act, script, texts, transaction};
use crate::check::Property;
use crate::check::appends::{End, Transaction};
use crate::world::clients::is_definite;

/// The keys of `check/appends`. The lists come first, then the strings, and then the register.
pub(super) const LISTS: usize = 3;
pub(super) const REGISTER: usize = 5;

/// A string grows by this many bytes with each append.
const ID_BYTES: usize = 3;

/// Reads the three accounts. `@` stands for the prefix of a round's keys.
pub(super) const AUDIT: &str = "get @x;hget @y n;zscore @z n";

/// The part of a program besides its appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extra {
    Nothing,
    /// Moves 2 from the first account, and 1 to each of the others.
    Transfer,
    Audit,
    /// Adds a job to the queue.
    Push,
    /// Moves a job to the active list, and counts that in the key that the job names.
    Take,
}

/// The requests on one set of keys.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) history: Vec<Transaction>,
    pub(super) extras: Vec<Extra>,
    /// The writes of the register. Each begins only when the one before has been acknowledged.
    pub(super) register: Vec<usize>,
    /// The last read of a string, with its key and its length.
    watched: Option<(usize, usize, Watched)>,
}

/// A request that has not ended.
#[derive(Debug, Default)]
pub(super) struct Sent {
    round: usize,
    id: usize,
    node: usize,
    /// How often that node had started.
    starts: u32,
    /// The keys of its first commands.
    keys: Vec<usize>,
    is_wide: bool,
    /// The watched key and its length.
    watched: Option<(usize, usize)>,
    wall_ms: u64,
}

pub(super) fn in_round(text: &str, round: usize) -> String {
    text.replace('@', &format!("r{round}:"))
}

pub(super) fn number(text: &str) -> i64 {
    text.parse().unwrap_or(0)
}

fn command(key: usize, appended: Option<usize>) -> String {
    match appended {
        Some(id) if key < LISTS => format!("rpush @{key} {id}"),
        Some(id) => format!("append @{key} {id:02},"),
        None if key < LISTS => format!("llen @{key}"),
        None => format!("get @{key}"),
    }
}

impl Act<'_> {
    /// Whether a node is still working on a request. A crash has ended the other open requests.
    pub(super) fn has_running_request(&self) -> bool {
        self.open.values().any(|sent| {
            let server = &self.world.servers[sent.node];
            server.node.is_some() && server.starts == sent.starts
        })
    }

    pub(super) fn begin_any(&mut self, node: usize) {
        let round = self.rounds.len() - 1;
        let Round { history, register, .. } = &self.rounds[round];
        let may_set =
            self.is_ordered && register.last().is_none_or(|&it| history[it].end == End::Done);
        let mut sent = Sent {
            round,
            id: history.len(),
            node,
            starts: self.world.servers[node].starts,
            wall_ms: self.world.wall_ms(node),
            ..Sent::default()
        };
        let (look, appends, extra) = match self.random.index(12) {
            0 if may_set => {
                self.rounds[round].register.push(sent.id);
                let value = Draft::new(self.rounds[round].register.len().to_string().as_bytes());
                let put = Action::Put { value, expiry: Expiry::Never, context: None };
                (
                    self.send(node, format!("r{round}:{REGISTER}"), put),
                    vec![REGISTER],
                    Extra::Nothing,
                )
            }
            1..=3 => {
                sent.keys.push(LISTS + self.random.index(REGISTER + 1 - LISTS));
                (
                    self.send(node, format!("r{round}:{}", sent.keys[0]), Action::Get),
                    Vec::new(),
                    Extra::Nothing,
                )
            }
            kind => {
                sent.is_wide = kind > 5;
                self.begin_program(&mut sent, kind == 6)
            }
        };
        self.world.trace.line(self.world.now_us, format_args!("request {look}: {sent:?}"));
        self.rounds[round].history.push(Transaction {
            appends,
            start_us: self.world.now_us,
            ..Transaction::default()
        });
        self.rounds[round].extras.push(extra);
        self.open.insert(look, sent);
    }

    fn begin_program(&mut self, sent: &mut Sent, only_reads: bool) -> (u64, Vec<usize>, Extra) {
        // Only one side of a split keeps its appends to a string.
        let writable = if self.is_ordered { REGISTER } else { LISTS };
        let count = if sent.is_wide { 2 + self.random.index(2) } else { 1 };
        let (mut appends, mut commands) = (Vec::new(), Vec::new());
        while sent.keys.len() < count {
            let key = self.random.index(if sent.keys.is_empty() { writable } else { REGISTER + 1 });
            let writes =
                !only_reads && key < writable && (sent.keys.is_empty() || self.random.chance(600));
            if !sent.keys.contains(&key) {
                sent.keys.push(key);
                appends.extend(writes.then_some(key));
                commands.push(command(key, writes.then_some(sent.id)));
            }
        }
        let extra = match () {
            () if only_reads => Extra::Audit,
            () if !sent.is_wide => Extra::Nothing,
            () => self.random.weighted(&[
                (5, Extra::Nothing),
                (2, Extra::Transfer),
                (3, Extra::Push),
                (2, Extra::Take),
            ]),
        };
        commands.extend(match extra {
            Extra::Nothing => None,
            Extra::Transfer => Some("decrby @x 2;hincrby @y n 1;zincrby @z 1 n".to_owned()),
            Extra::Audit => Some(AUDIT.to_owned()),
            Extra::Push => Some(format!("lpush @wait @job{}", sent.id)),
            Extra::Take => Some("rpoplpush @wait @active;incr $".to_owned()),
        });
        let (commands, name) =
            (in_round(&commands.join(";"), sent.round), |key| format!("r{}:{key}", sent.round));
        let look = if extra == Extra::Take || (sent.is_wide && self.random.chance(300)) {
            self.send_code(
                sent.node,
                script(&commands, [&name(sent.keys[0]), &name(sent.keys[1])]),
                None,
            )
        } else {
            let watched = self.rounds[sent.round]
                .watched
                .take()
                .filter(|_| sent.is_wide && self.random.chance(400));
            sent.watched = watched.as_ref().map(|it| (it.0, it.1));
            self.send_code(
                sent.node,
                transaction(&commands),
                watched.map(|it| (name(it.0).into(), it.2)),
            )
        };
        (look, appends, extra)
    }

    pub(super) fn record(&mut self, look: u64, sent: &Sent, outcome: &Outcome) {
        let start_us = self.rounds[sent.round].history[sent.id].start_us;
        let must_serve = self.must_serve(sent.node, start_us)
            && !self.world.may_fail(look, (sent.node, start_us), outcome);
        let round = &mut self.rounds[sent.round];
        let transaction = &mut round.history[sent.id];
        transaction.end_us = Some(self.world.now_us);
        let Some(replies) = texts(outcome) else {
            let is_unknown = matches!(outcome, Outcome::Failed(failure) if !is_definite(failure));
            transaction.end = if is_unknown { End::Unknown } else { End::Refused };
            transaction.end_us.take_if(|_| !sent.is_wide);
            let is_expected = matches!(outcome, Outcome::Ran(ProgramResult::WatchedKeyChanged))
                && sent.watched.is_some();
            if !is_expected && (must_serve || !matches!(outcome, Outcome::Failed(_))) {
                let what = format!("{sent:?} at {} us: {outcome:?}", transaction.start_us);
                self.violation.get_or_insert((Property::RequestsSucceed, what));
            }
            return;
        };
        transaction.end = End::Done;
        let length = |(&key, reply): (&usize, &String)| {
            let count = usize::try_from(number(reply)).unwrap_or(0);
            let length = match (key, transaction.appends.contains(&key)) {
                (LISTS..REGISTER, true) => count / ID_BYTES - 1,
                (LISTS..REGISTER, false) => reply.len() / ID_BYTES,
                (_, appends) => count - usize::from(appends),
            };
            (key, length)
        };
        let saw: Vec<_> = sent.keys.iter().zip(&replies).map(length).chain(sent.watched).collect();
        if let Outcome::Found(found) = outcome {
            round.watched = Some((saw[0].0, saw[0].1, Watched::new(0, found, sent.wall_ms)));
        }
        if self.is_ordered || !transaction.appends.is_empty() {
            transaction.saw = saw;
        }
        let total = || replies[sent.keys.len()..].iter().map(|it| number(it)).sum::<i64>();
        if self.is_ordered && round.extras[sent.id] == Extra::Audit && total() != 0 {
            self.violation.get_or_insert_with(|| {
                (Property::ProgramsAreIsolated, format!("{sent:?} saw {replies:?}"))
            });
        }
    }
}
