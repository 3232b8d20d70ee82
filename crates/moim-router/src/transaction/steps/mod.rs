//! Transactions that take several requests, because some of their commands cannot be part of a program.
//!
//! Such a transaction has a *main step* with all its commands on keys. That step runs first and compares the watched keys, so
//! a transaction that loses has done nothing. Commands without keys, such as `INFO`, follow in their order.
//!
//! In a `siblings` namespace the main step has only the commands on the *home* slot. That is the slot of the watched keys, or
//! else the only slot that the transaction uses. Of the other commands, neighbours on one slot form one step.

mod home;
mod rest;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use moim_commands::program::{NoScripts, ScriptCall, Unfinished, keys_of, reply_too_large};
use moim_commands::{Arguments, EncodedReply, Flag, Held, Keys, OwnedArguments, Refusal, Reply};
use moim_core::NamespaceId;
use moim_core::sort::CompactSort as _;
use moim_protocol::Request;
use moim_protocol::api::Action;
use moim_protocol::outcome::outcome_of;
use moim_protocol::route::Reason;

use super::atomic;
use crate::answer::{Shape, mismatch};
use crate::call::run_at_once;
use crate::divided::across::Writes;
use crate::divided::split::Split;
use crate::keyspace::Walk;
use crate::keyspace::counts::Population;
use crate::order::LaneId;
use crate::program::rules_of;
use crate::session::Watched;
use crate::table::Command;
use crate::{Connection, Plan, Role, code_of, route, script};

/// How long `EXEC` may run before other connections get a turn. Commands that ask no other node never wait by themselves.
const AT_ONCE: Duration = Duration::from_millis(1);

/// In a step, `SCAN` and `RANDOMKEY` list all keys. So that they cost little more than outside, they run there only if the
/// namespace has at most `COUNT` keys. That number is kept within these bounds.
const LISTED_KEYS_MIN: u64 = 32;
const LISTED_KEYS_MAX: u64 = 10_000;

/// The most such listings in a step. Each can take one of the rounds of its program.
const LISTINGS_MAX: usize = 16;

/// How a queued command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// In a program on this slot.
    Slot(LaneId),
    /// In any program, as it names no keys.
    Keyless,
    /// It is a command for programs, but its keys are in several slots.
    Wide,
    /// Only a connection can run it.
    Connection,
}

pub(crate) struct Item {
    pub(super) command: OwnedArguments,
    pub(crate) row: &'static Command,
    /// A template request with the command's namespace and levels.
    pub(crate) template: Request,
    pub(crate) kind: Kind,
    /// The SHA-1 and text of the script that it calls.
    pub(crate) text: Option<(String, Bytes)>,
    pub(crate) reply: Option<Reply>,
    /// Set if the main step has run the command for some of its keys; `command` then has the others.
    split: Option<(Split, EncodedReply)>,
}

impl Item {
    pub(crate) fn keys(&self) -> Vec<&[u8]> {
        let arguments = self.command.borrow();
        match self.kind {
            Kind::Connection => {
                self.row.key_places(arguments).map(|at| arguments.get(at)).collect()
            }
            _ => keys_of(arguments).collect(),
        }
    }

    fn writes(&self) -> bool {
        self.row.has(Flag::WRITE) || self.text.is_some()
    }
}

/// Whether a command that is not a script can be part of a transaction's program.
pub(crate) fn is_for_programs(arguments: Arguments<'_>) -> bool {
    moim_commands::table::find(arguments).is_some_and(|command| match command.name {
        // A connection answers these better: in pages, without a listing of all keys, and in microseconds.
        // `whole` puts `FLUSHDB` and messages into the step if it can.
        "scan" | "randomkey" | "flushdb" | "time" | "publish" | "spublish" => false,
        "copy" => !(3..arguments.len() - 1).any(|at| arguments.is(at, "DB")),
        _ => true,
    })
}

/// Runs a transaction and returns the reply to `EXEC`.
pub(crate) async fn run(
    connection: &Connection,
    commands: Vec<OwnedArguments>,
    watched: Vec<Watched>,
) -> Reply {
    let before = connection.request(&[], Action::Get);
    let mut execution = Execution {
        connection,
        items: Vec::new(),
        reply_bytes: 0,
        since: connection.router.node.uptime(),
    };
    if let Err(reply) = execution.run_main_step(commands, watched).await {
        execution.use_template(&before);
        return reply;
    }
    execution.run_rest(execution.items.len()).await;
    Reply::Array(
        execution.items.into_iter().map(|item| item.reply.unwrap_or_else(mismatch)).collect(),
    )
}

struct Execution<'a> {
    connection: &'a Connection,
    items: Vec<Item>,
    reply_bytes: usize,
    since: Duration,
}

impl Execution<'_> {
    /// Runs the transaction up to the end of its main step. An error ends the transaction, and is the reply to `EXEC`.
    async fn run_main_step(
        &mut self,
        commands: Vec<OwnedArguments>,
        watched: Vec<Watched>,
    ) -> Result<(), Reply> {
        self.compare(&watched).await?;
        for command in commands {
            self.take_turns().await;
            let item = self.prepare(command).await?;
            self.items.push(item);
        }
        let namespace = atomic::database(&self.items, &watched)?;
        self.place_reads().await?;
        if let Some(replies) = super::whole::run(self.connection, &self.items, &watched).await {
            for (at, reply) in replies? {
                self.answer(at, reply);
            }
            return Ok(());
        }
        let Some(namespace) = namespace else { return Ok(()) };
        if atomic::is_divided(self.connection, namespace, &self.items) {
            self.count_if_divided();
            return self.run_home_step(&watched).await;
        }
        let members = atomic::members(self.connection, namespace, &self.items, &watched)?;
        self.run_atomic_step(members, watched).await
    }

    /// Keeps the reads that only a connection can run from seeing later writes. Short listings join the step. Other reads run now if
    /// they come before the first write. A long listing between two writes has no place, so the transaction is refused.
    async fn place_reads(&mut self) -> Result<(), Reply> {
        let writes = |item: &Item| item.reply.is_none() && item.writes();
        let Some(first) = self.items.iter().position(writes) else { return Ok(()) };
        let last = self.items.iter().rposition(writes).unwrap_or(first);
        let session = self.connection.request(&[], Action::Get);
        let mut listings = 0;
        let mut sizes = BTreeMap::new();
        for at in 0..self.items.len() {
            let item = &self.items[at];
            if item.kind != Kind::Connection
                || item.reply.is_some()
                || !item.row.has(Flag::READONLY)
            {
                continue;
            }
            let is_listing = item.row.name == "randomkey"
                || (item.row.name == "scan" && item.command.borrow().is(1, "0"));
            if is_listing && listings < LISTINGS_MAX {
                let size = match sizes.get(&item.template.namespace) {
                    Some(&known) => known,
                    None => self.estimate_keys(&item.template).await.unwrap_or(u64::MAX),
                };
                sizes.insert(item.template.namespace, size);
                if size <= listed_keys_max(item.command.borrow()) {
                    listings += 1;
                    self.items[at].kind = Kind::Keyless;
                    continue;
                }
            }
            if at < first {
                self.use_template(&item.template);
                let reply = run_at_once(self.connection, item.command.borrow()).await;
                self.answer(at, reply);
            } else if at < last && matches!(item.row.name, "scan" | "clusterscan" | "randomkey") {
                return Err(Reply::error(format!(
                    "EXECABORT Transaction discarded because of: ERR {} cannot run between two writes, unless it is one of \
                     {LISTINGS_MAX} that list the whole database, which has at most {} keys; nothing was changed. Queue it \
                     before the first write or after the last, or use KEYS",
                    item.row.name.to_ascii_uppercase(),
                    listed_keys_max(item.command.borrow())
                )));
            }
            self.take_turns().await;
        }
        self.use_template(&session);
        Ok(())
    }

    async fn estimate_keys(&self, template: &Request) -> Option<u64> {
        let walk = Walk::of(self.connection, template.clone()).ok()?;
        let counts = walk.own_counts().await;
        let now_ms = self.connection.router.node.now().wall_ms;
        counts.map(|counts| Population::of(&counts, now_ms).keys)
    }

    /// Counts a transaction whose keys did not fit into one step.
    fn count_if_divided(&self) {
        let kinds = self.items.iter().map(|it| it.kind);
        let mut scopes = kinds.filter(|it| matches!(it, Kind::Slot(_) | Kind::Wide));
        if scopes.next().is_some_and(|first| scopes.any(|it| it != first)) {
            self.connection.count_divided(Reason::Namespace);
        }
    }

    /// The main step in a `siblings` namespace.
    async fn run_home_step(&mut self, watched: &[Watched]) -> Result<(), Reply> {
        let home = self.home(watched);
        let (members, is_whole) = home.map_or((Vec::new(), true), |home| self.main_step(home));
        let is_home = |it: &Watched| Some(self.connection.scope_of(it.namespace, &it.key)) == home;
        let is_protected = is_whole && watched.iter().all(is_home);
        if !watched.is_empty() && !is_protected {
            self.connection.client.note_unprotected_watch(watched[0].namespace);
        }
        let watched = watched.iter().filter(|it| is_home(it));
        let watched = watched.map(|it| (it.key.clone(), it.seen.clone())).collect();
        self.check_sizes(&members).await?;
        let (Some(home), Some(&(first, _))) = (home, members.first()) else { return Ok(()) };
        // Reads that come before every write must not see the main step.
        let is_harmless = |item: &Item| {
            item.reply.is_some() || item.row.has(Flag::READONLY) || item.row.name == "ping"
        };
        let reads = self.items[..first].iter().take_while(|item| is_harmless(item)).count();
        self.run_rest(reads).await;
        let is_wide =
            members.iter().any(|(at, split)| split.is_none() && self.items[*at].kind == Kind::Wide);
        let mut plan = self.plan(&members, watched);
        let reply = if is_wide {
            plan.run_across(self.connection, Writes::Home(home)).await
        } else {
            plan.run(self.connection).await
        };
        let replies = elements(&reply).ok_or(reply)?;
        for ((at, split), reply) in members.into_iter().zip(replies) {
            match split {
                Some(split) => {
                    self.items[at].command = split.rest(self.items[at].command.borrow());
                    self.items[at].split = Some((split, reply));
                }
                None => self.answer(at, Reply::Encoded(reply)),
            }
        }
        Ok(())
    }

    /// The main step in any other namespace. Without commands, the comparison of the watched keys was that step.
    async fn run_atomic_step(
        &mut self,
        members: Vec<usize>,
        watched: Vec<Watched>,
    ) -> Result<(), Reply> {
        if members.is_empty() {
            return Ok(());
        }
        let members: Vec<_> = members.into_iter().map(|at| (at, None)).collect();
        let watched = watched.into_iter().map(|it| (it.key, it.seen)).collect();
        let reply = self.plan(&members, watched).run(self.connection).await;
        for ((at, _), reply) in members.into_iter().zip(elements(&reply).ok_or(reply)?) {
            self.answer(at, Reply::Encoded(reply));
        }
        Ok(())
    }

    /// Compares the watched keys, slot by slot, before any command has an effect.
    async fn compare(&self, watched: &[Watched]) -> Result<(), Reply> {
        let node = &self.connection.router.node;
        let mut sorted: Vec<_> = watched
            .iter()
            .map(|it| (self.connection.scope_of(it.namespace, &it.key), it))
            .collect();
        sorted.compact_sort_by_key(|(LaneId(namespace, slot), _)| (*namespace, *slot));
        let pattern = self.connection.request(&[], Action::Get);
        let slots = sorted.chunk_by(|one, other| one.0 == other.0);
        let requests: Vec<Request> = slots
            .map(|slot| {
                let template = Request { namespace: slot[0].0.0, ..pattern.clone() };
                let watched =
                    slot.iter().map(|(_, it)| (it.key.clone(), it.seen.clone())).collect();
                let plan = Plan::transaction(self.connection, &template, Vec::new(), watched);
                plan.into_job(Role::Plain).request
            })
            .collect();
        let namespaces: Vec<NamespaceId> =
            requests.iter().map(|request| request.namespace).collect();
        let outcomes = node.all(requests).await.into_iter().zip(namespaces);
        let mut replies =
            outcomes.map(|(outcome, namespace)| Shape::Program.reply(outcome, namespace, node));
        replies.find(|reply| elements(reply).is_none()).map_or(Ok(()), Err)
    }

    /// Finds out how a command runs. Commands that change how later ones are understood run now.
    async fn prepare(&self, mut command: OwnedArguments) -> Result<Item, Reply> {
        let connection = self.connection;
        let row = connection.client.find(command.borrow())?;
        let template = connection.request(&[], Action::Get);
        let denial = connection.client.recheck(command.borrow()).err();
        if denial.is_none() {
            connection.client.track_queued(command.borrow());
        }
        if row.name == "swapdb" && denial.is_none() {
            connection.client.check_swap(command.borrow())?;
        }
        if row.name == "copy" {
            command = route::without_own_database(connection, command.borrow()).unwrap_or(command);
        }
        let (mut text, mut reply) = (None, None);
        if denial.is_none() && matches!(row.name, "fcall" | "fcall_ro") {
            match connection.client.function_as_script(command.borrow()) {
                Ok((call, library)) => (command, text) = (call, Some(library)),
                Err(error) => reply = Some(error),
            }
        }
        let arguments = command.borrow();
        let is_script = ScriptCall::is_script(arguments);
        if let Some(denial) = denial {
            reply = Some(connection.client.deny_queued(row, &denial));
        } else if matches!(row.name, "select" | "moim.level" | "client|tracking" | "client|caching")
            || matches!(row.parent(), Some("script" | "function"))
        {
            reply = Some(run_at_once(connection, arguments).await);
        } else if is_script && text.is_none() {
            match script::learn(&connection.router, arguments).await {
                Ok(known) => text = Some(known),
                Err(error) => reply = Some(error),
            }
        }
        let kind = {
            let mut lanes =
                keys_of(arguments).map(|key| connection.scope_of(template.namespace, key));
            match lanes.next() {
                _ if reply.is_some() || !(is_script || is_for_programs(arguments)) => {
                    Kind::Connection
                }
                None if is_script
                    && !connection.client.is_on_cluster_port()
                    && connection.may_span(template.namespace) =>
                {
                    Kind::Slot(LaneId(template.namespace, None))
                }
                None => Kind::Keyless,
                Some(_)
                    if is_script && !connection.allows_script(template.namespace, arguments) =>
                {
                    return Err(script::cross_slot(connection, template.namespace));
                }
                Some(first) if lanes.all(|lane| lane == first) => Kind::Slot(first),
                Some(_) => Kind::Wide,
            }
        };
        Ok(Item { command, row, template, kind, text, reply, split: None })
    }

    /// Refuses the transaction if a command outside the main step writes a value that is too large whatever its key holds.
    async fn check_sizes(&mut self, members: &[(usize, Option<Split>)]) -> Result<(), Reply> {
        let node = &self.connection.router.node;
        let whole: BTreeSet<usize> =
            members.iter().filter(|(_, split)| split.is_none()).map(|(at, _)| *at).collect();
        for at in (0..self.items.len()).filter(|at| !whole.contains(at)) {
            self.take_turns().await;
            let item = &self.items[at];
            if item.kind == Kind::Connection || !item.row.has(Flag::WRITE) {
                continue;
            }
            let namespace = item.template.namespace;
            let mut keys = Keys::new(rules_of(node, namespace));
            item.keys()
                .into_iter()
                .for_each(|key| keys.load(Bytes::copy_from_slice(key), Held::Missing));
            keys.begin(node.now().wall_ms);
            code_of(self.connection, namespace, vec![item.command.clone()], false)
                .run(&mut keys, &mut NoScripts);
            if let Err(Unfinished::Refused(refusal @ Refusal::TooLarge { .. })) = keys.end() {
                return Err(Shape::Program.reply(outcome_of(refusal), namespace, node));
            }
        }
        Ok(())
    }

    fn plan(
        &self,
        members: &[(usize, Option<Split>)],
        watched: Vec<(Bytes, moim_protocol::program::Watched)>,
    ) -> Plan {
        let (mut commands, mut texts) = (Vec::new(), Vec::new());
        for (at, split) in members {
            let item = &self.items[*at];
            commands.push(
                split
                    .as_ref()
                    .map_or_else(|| item.command.clone(), |it| it.first(item.command.borrow())),
            );
            item.text.iter().for_each(|text| script::add_text(&mut texts, text.clone()));
        }
        let plan = Plan::transaction(
            self.connection,
            &self.items[members[0].0].template,
            commands,
            watched,
        );
        plan.with_texts(texts)
    }

    /// Stores a command's reply. Above the output limit, errors replace the replies of reads.
    fn answer(&mut self, at: usize, mut reply: Reply) {
        let (connection, item) = (self.connection, &mut self.items[at]);
        if let Some((split, first)) = item.split.take() {
            reply = split.combine(first, reply, connection.session.borrow().protocol);
        }
        let bytes_max = connection.router.settings.output_bytes_max;
        if self.reply_bytes + reply.weight() > bytes_max && item.row.has(Flag::READONLY) {
            reply = reply_too_large(bytes_max);
        }
        self.reply_bytes += reply.weight();
        connection.executing_bytes.set(connection.executing_bytes.get() + reply.weight());
        item.reply = Some(reply);
    }

    /// Gives the connection the namespace and the levels of a request.
    fn use_template(&self, template: &Request) {
        let mut session = self.connection.session.borrow_mut();
        (session.namespace, session.read, session.write) =
            (template.namespace, template.r, template.w);
    }

    async fn take_turns(&mut self) {
        let node = &self.connection.router.node;
        if node.uptime().saturating_sub(self.since) > AT_ONCE {
            node.yield_now().await;
            self.since = node.uptime();
        }
    }
}

/// The most keys of a namespace in which this `SCAN` or `RANDOMKEY` runs in a step.
fn listed_keys_max(arguments: Arguments<'_>) -> u64 {
    let option = (2..arguments.len()).step_by(2).find(|&at| arguments.is(at, "COUNT"));
    let count = option.and_then(|at| arguments.integer(at + 1).ok());
    count.map_or(0, i64::unsigned_abs).clamp(LISTED_KEYS_MIN, LISTED_KEYS_MAX)
}

/// Returns the replies to a program's commands, or `None` if the program did not run.
pub(super) fn elements(reply: &Reply) -> Option<Vec<EncodedReply>> {
    if let Reply::Encoded(array) = reply { array.elements() } else { None }
}
