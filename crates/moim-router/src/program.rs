//! [`Plan`]: sends a program to the owner of its slot, and sends it again if the owner needs more data.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use moim_commands::program::{
    Access, Answers, Code, DatabaseQuestion, Need, ProgramResult, ScriptCall, StepLimit,
    Unfinished, is_cross_slot, reply_too_large,
};
use moim_commands::{
    EncodedReply, KeyQuery, Keys, Listings, OwnedArguments, Protocol, Refusal, Reply, Rules,
};
use moim_core::NamespaceId;
use moim_protocol::api::Action;
use moim_protocol::namespace::Namespace;
use moim_protocol::outcome::outcome_of;
use moim_protocol::program::{Program, Watched};
use moim_protocol::{Outcome, Request};

use crate::answer::Shape;
use crate::divided::across;
use crate::generations::{REPLACEMENTS_MAX, keeps_being_replaced};
use crate::keyspace::Walk;
use crate::keyspace::lister::Lister;
use crate::keyspace::moment::HOLD_LAPSED;
use crate::sync::oneshot;
use crate::{
    Connection, Job, LocalFuture, LocalNode, Role, Router, consistent, large_copy, reply_room,
    script,
};

/// The most times that a program is sent again with more data.
const ROUNDS_MAX: usize = 100;

/// After programs have run on this node's connections for so many nanoseconds, the node's loop gets a turn.
const LOCAL_WORK_NS_MAX: u64 = 5_000_000;

/// The code for commands of this connection.
pub fn code_of(
    connection: &Connection,
    namespace: NamespaceId,
    commands: Vec<OwnedArguments>,
    is_transaction: bool,
) -> Code {
    let (router, session) = (&connection.router, connection.session.borrow());
    let has_script = commands.iter().any(|command| ScriptCall::is_script(command.borrow()));
    Code {
        caller: connection.client.caller(&commands, false),
        permissions: has_script.then(|| connection.client.permissions()).flatten(),
        script_options: has_script.then(|| connection.client.script_options()).flatten(),
        commands,
        is_transaction,
        protocol: session.protocol,
        reply_bytes_max: router.settings.output_bytes_max,
        ttl: router
            .node
            .namespaces(|all| all.get(namespace).map(Namespace::ttl))
            .unwrap_or_default(),
        seed: router.draw(),
        listings: Some(Listings {
            scans: has_script.then(Vec::new),
            answers: has_script.then(Arc::default),
            ..Listings::default()
        }),
        wants_wake_up: false,
        ignores_limit: false,
        ticket: None,
        may_span: connection.may_span(namespace),
    }
}

/// A program, with the state that is needed to send it again.
#[derive(Clone, Debug)]
pub struct Plan {
    /// A template request with the namespace and the levels.
    template: Request,
    program: Program,
    /// The SHA-1 and text of each script that the program calls by its SHA-1.
    texts: Vec<(String, Bytes)>,
    /// Its named keys, while it is tried in the slot of only one of them.
    deferred: Vec<Bytes>,
    /// Set if its reply may take only a part of the room for replies.
    reply_part: Option<reply_room::Part>,
}

impl Plan {
    /// One command or script.
    pub(crate) fn command(
        connection: &Connection,
        template: &Request,
        command: OwnedArguments,
    ) -> Self {
        let code = code_of(connection, template.namespace, vec![command], false);
        Self::new(connection, template, Program::of(code, []))
    }

    /// Lets the program add data to a full namespace.
    pub(crate) fn ignoring_limit(mut self) -> Self {
        self.program.code.ignores_limit = true;
        self
    }

    /// A transaction, which is only done if the watched keys are unchanged.
    pub(crate) fn transaction(
        connection: &Connection,
        template: &Request,
        commands: Vec<OwnedArguments>,
        watched: Vec<(Bytes, Watched)>,
    ) -> Self {
        let code = code_of(connection, template.namespace, commands, true);
        Self::new(connection, template, Program::of(code, watched))
    }

    fn new(connection: &Connection, template: &Request, mut program: Program) -> Self {
        // As in Redis Cluster, a script must stay in its slot.
        if connection.client.is_on_cluster_port() && program.has_script() {
            program.code.may_span = program.spans_slots();
        }
        let timeout_ms = template.timeout_ms.map(|it| it.saturating_add(program.extra_time_ms()));
        let template = Request { key: Bytes::new(), action: Action::Get, timeout_ms, ..*template };
        let reply_part = reply_room::share(connection, &mut program);
        let (texts, deferred) = (Vec::new(), Vec::new());
        Self { template, program, texts, deferred, reply_part }
    }

    /// Adds the texts of its scripts. They are sent only if the owner asks for them.
    pub(crate) fn with_texts(mut self, texts: Vec<(String, Bytes)>) -> Self {
        self.texts = texts;
        self
    }

    /// Names the keys that `FLUSHDB` has listed, so that the step reads them at once.
    fn name_flushed_keys(&mut self, connection: &Connection) -> Result<(), Reply> {
        let program = &mut self.program;
        let Some(all) = program.code.listings.as_ref().and_then(Listings::flushed).cloned() else {
            return Ok(());
        };
        let (named, before_ms): (BTreeSet<_>, _) =
            (program.keys.iter().cloned().collect(), program.extra_time_ms());
        program.keys.extend(all.iter().filter(|key| !named.contains(*key)).cloned());
        if let Some(timeout_ms) = &mut self.template.timeout_ms {
            *timeout_ms = timeout_ms.saturating_add(program.extra_time_ms() - before_ms);
        }
        self.check_keys(connection)
    }

    /// Lists the keys of a lone `FLUSHDB`.
    pub(crate) async fn list_flushed(
        &mut self,
        connection: &Connection,
        lister: &mut Lister,
    ) -> Result<(), Reply> {
        self.supply_need(connection, &Need::Listing(KeyQuery::FLUSH), lister).await
    }

    /// Implements [`crate::keyspace::flush::Step::hold`].
    pub(crate) async fn hold_flushed(
        &mut self,
        connection: &Connection,
        lister: &mut Lister,
    ) -> Result<Option<bool>, Reply> {
        let (listings, named) =
            (self.program.code.listings.get_or_insert_default(), self.template.namespace);
        lister.hold(listings, true, &|| connection.current(named)).await?;
        Ok(listings.flushed().map(|keys| !keys.is_empty()))
    }

    /// Runs a program that has its listings already.
    pub(crate) async fn run_held(mut self, connection: &Connection, lister: Lister) -> Reply {
        match self.attempt_in_hold(connection, lister).await {
            Ok((outcome, lister)) => self.run_rounds(connection, outcome, lister).await,
            Err(error) => error,
        }
    }

    /// Asks the owner for a wake-up if the program finds nothing (see [`crate::blocking`]).
    pub(crate) fn wanting_wake_up(mut self) -> Self {
        self.program.code.wants_wake_up = true;
        self
    }

    /// Tries a command across slots in the slot of this key first. That saves a wide step if it uses no other slot.
    pub(crate) fn starting_at(mut self, key: &Bytes) -> Self {
        if self.program.spans_slots() {
            self.deferred = std::mem::replace(&mut self.program.keys, vec![key.clone()]);
        }
        self
    }

    /// Lets the program use several slots on any port.
    pub(crate) fn spanning(mut self) -> Self {
        self.program.code.may_span = true;
        self
    }

    /// Rejects a program that names more keys than a step may use.
    pub(crate) fn check_keys(&self, connection: &Connection) -> Result<(), Reply> {
        let (program, node) = (&self.program, &connection.router.node);
        connection.check_key_count(program.keys.len(), || {
            program.spans_slots()
                || (program.code.may_span && !node.is_consistent(self.template.namespace))
        })
    }

    /// Whether the program is this command, outside a transaction.
    pub(crate) fn is_command(&self, name: &str) -> bool {
        !self.program.code.is_transaction && self.program.code.commands[0].borrow().is(0, name)
    }

    /// Whether the outcome of its first attempt must go to [`Self::resume`].
    pub(crate) fn continues_after(&self, outcome: &Outcome) -> bool {
        outcome.needs_more()
            || (self.program.code.is_copy() && outcome.exceeds_step())
            || self.exceeds_reply_limit(outcome)
    }

    fn exceeds_reply_limit(&self, outcome: &Outcome) -> bool {
        outcome.exceeds_reply_limit()
            && outcome.reply().and_then(EncodedReply::error_text)
                == reply_too_large(self.program.code.reply_bytes_max).error_text()
    }

    /// The keys that the program names.
    pub(crate) fn keys(&self) -> &[Bytes] {
        &self.program.keys
    }

    /// Returns the job that runs the program. The program must name a key.
    pub(crate) fn into_job(self, role: Role) -> Job {
        // The patterns of `SORT` can lead to other slots, as a script can.
        let is_sort =
            |it: &OwnedArguments| it.borrow().is(0, "sort") || it.borrow().is(0, "sort_ro");
        if self.program.code.is_copy()
            || self.reply_part.is_some()
            || self.program.has_script()
            || self.program.code.commands.iter().any(is_sort)
        {
            return Job { request: self.request(), shape: Shape::Plan(Box::new(self)), role };
        }
        let key = self.program.keys[0].clone();
        let request = Request { key, action: Action::Run(Box::new(self.program)), ..self.template };
        Job { request, shape: Shape::Program, role }
    }

    fn request(&self) -> Request {
        let (key, program) = (self.program.keys[0].clone(), Box::new(self.program.clone()));
        Request { key, action: Action::Run(program), ..self.template }
    }

    /// Runs the program and returns its reply.
    pub(crate) async fn run(self, connection: &Connection) -> Reply {
        if let Err(error) = self.check_keys(connection) {
            return error;
        }
        let outcome = self.attempt(connection).await;
        self.resume(connection, outcome).await
    }

    /// Runs the program on this node, on keys of any slots. See [`across`].
    pub(crate) async fn run_across(
        &mut self,
        connection: &Connection,
        writes: across::Writes,
    ) -> Reply {
        if let Err(error) = self.spell_out(&connection.router) {
            return error;
        }
        self.program.code.reply_bytes_max = connection.router.settings.output_bytes_max;
        for _ in 0..ROUNDS_MAX {
            let outcome = across::run(connection, &self.template, &self.program, writes).await;
            match self.supply(connection, &outcome, &mut Lister::default()).await {
                Ok(true) => {}
                Ok(false) => return self.reply(outcome, connection),
                Err(error) => return error,
            }
        }
        too_many_rounds()
    }

    /// Continues from the outcome of an attempt until the program has its reply.
    pub(crate) async fn resume(mut self, connection: &Connection, outcome: Outcome) -> Reply {
        let reply = self.run_rounds(connection, outcome, Lister::default()).await;
        if !self.program.code.is_copy() || limit_of(&reply).is_none() {
            return reply;
        }
        Box::pin(large_copy::run(connection, &self.template, self.program.code)).await
    }

    /// Sends the program again until it needs nothing more.
    async fn run_rounds(
        &mut self,
        connection: &Connection,
        mut outcome: Outcome,
        mut lister: Lister,
    ) -> Reply {
        // A program without keys has not reached the node yet.
        self.program.is_counted = !self.program.keys.is_empty();
        for _ in 0..ROUNDS_MAX {
            let _turn = match self.supply(connection, &outcome, &mut lister).await {
                Ok(true) => None,
                Ok(false) if self.lacks_reply_room(connection, &outcome) => {
                    lister.release().await;
                    match reply_room::wait(connection, self.program.code.reply_bytes_max).await {
                        Ok((bytes_max, turn)) => {
                            self.program.code.reply_bytes_max = bytes_max;
                            Some(turn)
                        }
                        Err(error) => return error,
                    }
                }
                Ok(false) if self.clears_keys(&outcome) => {
                    drop(lister);
                    return self.run_across(connection, across::Writes::Deletions).await;
                }
                Ok(false) if !lister.release().await => return Reply::error(HOLD_LAPSED),
                Ok(false) => return self.reply(outcome, connection),
                Err(error) => return error,
            };
            if !lister.has_moment() {
                outcome = self.attempt(connection).await;
                continue;
            }
            (outcome, lister) = match self.attempt_in_hold(connection, lister).await {
                Ok(attempted) => attempted,
                Err(error) => return error,
            };
        }
        too_many_rounds()
    }

    /// The attempt is a task of its own, so that the hold lasts until its end even if the client leaves.
    fn attempt_in_hold<'a>(
        &'a mut self,
        connection: &'a Connection,
        mut lister: Lister,
    ) -> LocalFuture<'a, Result<(Outcome, Lister), Reply>> {
        Box::pin(async move {
            let (will_write, named) =
                (self.program.access() != Access::Read, self.template.namespace);
            for _ in 0..REPLACEMENTS_MAX {
                let listings = self.program.code.listings.get_or_insert_default();
                lister.hold(listings, will_write, &|| connection.current(named)).await?;
                self.name_flushed_keys(connection)?;
                if self.program.keys.is_empty() {
                    return Ok((self.attempt(connection).await, lister));
                }
                let (mut request, owner, (send, receive)) =
                    (self.request(), connection.clone(), oneshot());
                connection.router.node.spawn_for_client(Box::pin(async move {
                    let reserved =
                        if will_write { lister.reserve(&mut request).await } else { Ok(true) };
                    let outcome = match reserved {
                        Ok(true) => Ok(Some(owner.ask(request).await)),
                        other => other.map(|_| None),
                    };
                    send((outcome, lister));
                }));
                let outcome;
                (outcome, lister) = receive.await;
                if let Some(outcome) = outcome? {
                    return Ok((outcome, lister));
                }
            }
            Err(keeps_being_replaced())
        })
    }

    fn lacks_reply_room(&self, connection: &Connection, outcome: &Outcome) -> bool {
        self.exceeds_reply_limit(outcome)
            && self.program.code.reply_bytes_max < connection.router.settings.output_bytes_max
    }

    fn reply(&self, mut outcome: Outcome, connection: &Connection) -> Reply {
        connection.take_script_report(self.template.namespace, &mut outcome);
        Shape::Program.reply(outcome, self.template.namespace, &connection.router.node)
    }

    /// Whether this is a script that has listed keys and then used keys of several slots, as scripts that clear a cache do. Only a
    /// `siblings` namespace refuses that in a step.
    fn clears_keys(&self, outcome: &Outcome) -> bool {
        let Program { code, watched, .. } = &self.program;
        let has_listed =
            code.listings.as_ref().is_some_and(|listings| listings.key_lists().next().is_some());
        let is_refused =
            outcome.reply().and_then(EncodedReply::error_text).is_some_and(is_cross_slot);
        has_listed && is_refused && watched.is_empty()
    }

    async fn attempt(&self, connection: &Connection) -> Outcome {
        if !self.program.keys.is_empty() {
            return connection.ask(self.request()).await;
        }
        let router = &connection.router;
        // Without keys no owner is needed. The first key that the program uses tells where it has to run.
        let rules =
            Rules { reads_before_writes: true, ..rules_of(&router.node, self.template.namespace) };
        let mut keys = Keys::new(rules);
        keys.stop_at_unread_key();
        match run_here(router, &self.program.code, &mut keys).await {
            Ok(result) => Outcome::Ran(router.node.publish_attached(result)),
            Err(Unfinished::Refused(refusal)) => outcome_of(refusal),
            Err(Unfinished::Unread(mut keys)) => {
                outcome_of(Refusal::Needs(Need::Key(keys.swap_remove(0))))
            }
        }
    }

    /// Adds the data that an outcome requests. Returns false if it requests none.
    async fn supply(
        &mut self,
        connection: &Connection,
        outcome: &Outcome,
        lister: &mut Lister,
    ) -> Result<bool, Reply> {
        let Outcome::Ran(ProgramResult::Needs(need)) = outcome else { return Ok(false) };
        self.supply_need(connection, need, lister).await?;
        Ok(true)
    }

    /// Few programs need data. The future is boxed so that the callers do not each compile a copy of it.
    fn supply_need<'a>(
        &'a mut self,
        connection: &'a Connection,
        need: &'a Need,
        lister: &'a mut Lister,
    ) -> LocalFuture<'a, Result<(), Reply>> {
        Box::pin(async move {
            // Other needs may take long, or send requests that would wait for the hold.
            if !matches!(need, Need::Key(_) | Need::ScriptText) {
                lister.release().await;
            }
            match need.clone() {
                Need::Key(_) if !self.deferred.is_empty() => {
                    self.program.keys = std::mem::take(&mut self.deferred);
                }
                Need::Key(key) => self.program.keys.push(key),
                Need::ScriptText => self.spell_out(&connection.router)?,
                Need::Reply(ref words)
                    if let Some(question) = DatabaseQuestion::parse(words.borrow()) =>
                {
                    match question {
                        DatabaseQuestion::RunsIn(name) => {
                            let is_here = |named| Reply::count(named == self.template.namespace);
                            let reply = connection
                                .namespace_named(name)
                                .map_or_else(|error| error, is_here);
                            self.answers()
                                .replies
                                .push((words.clone(), EncodedReply::of(&reply, Protocol::Resp3)));
                        }
                        DatabaseQuestion::SwitchTo(name) => {
                            *lister = Lister::default();
                            self.switch_to(connection, name)?;
                        }
                    }
                }
                need @ (Need::Reply(_) | Need::Subscribers(_)) => {
                    let client = Rc::clone(&connection.client);
                    client.answer_script(self.template.namespace, need, self.answers()).await?;
                }
                Need::Count | Need::Listing(_) | Need::Scan { .. }
                    if !consistent::allows_listings(
                        self.template.namespace,
                        &connection.router.node,
                    ) =>
                {
                    return Err(consistent::not_atomic("a listing or count of keys"));
                }
                need @ (Need::Count | Need::Listing(_) | Need::Scan { .. }) => {
                    self.supply_listing(connection, need, lister).await?;
                }
            }
            Ok(())
        })
    }

    /// On the cluster port a listing covers this node's keys, until the program calls `FLUSHDB`.
    async fn supply_listing(
        &mut self,
        connection: &Connection,
        need: Need,
        lister: &mut Lister,
    ) -> Result<(), Reply> {
        let (code, router) = (&mut self.program.code, &connection.router);
        let namespace = connection.current(self.template.namespace);
        let (listings, template) =
            (code.listings.get_or_insert_default(), Request { namespace, ..self.template.clone() });
        let is_flush = need == Need::Listing(KeyQuery::FLUSH);
        if is_flush && connection.client.is_on_cluster_port() {
            *lister = Lister::default();
            listings.clear();
        }
        let walk = if is_flush || listings.flushed().is_some() {
            Walk::everywhere(router, template)?
        } else {
            Walk::of(connection, template)?
        };
        lister.supply(&walk.without_unused_groups(), need, listings).await?;
        // The listed keys may be in any slots, also on the cluster port.
        code.may_span |=
            router.node.namespaces(|all| all.get(namespace).is_some_and(Namespace::has_wide_steps));
        if is_flush { self.name_flushed_keys(connection) } else { Ok(()) }
    }

    /// Starts a script again in the database that it has selected. The script has checked the user's rights.
    fn switch_to(&mut self, connection: &Connection, name: &[u8]) -> Result<(), Reply> {
        let (code, namespace) = (&mut self.program.code, connection.namespace_named(name)?);
        if code.is_transaction || connection.client.is_on_cluster_port() {
            return Err(Reply::error(DatabaseQuestion::REFUSAL));
        }
        if connection.router.node.is_consistent(namespace) {
            consistent::check_level(self.template.r)?;
            consistent::check_level(self.template.w)?;
        }
        let answers = Some(Arc::new(Answers::after_switch()));
        let scans = code.listings.take().and_then(|it| it.scans).map(|_| Vec::new());
        code.listings = Some(Listings { scans, answers, ..Listings::default() });
        (code.may_span, self.template.namespace) = (connection.may_span(namespace), namespace);
        // The script's first key decides where it runs, because this database may have other rules for slots.
        self.program.keys.clear();
        connection.client.note_unnamed_writes();
        Ok(())
    }

    fn answers(&mut self) -> &mut Answers {
        Arc::make_mut(
            self.program.code.listings.get_or_insert_default().answers.get_or_insert_default(),
        )
    }

    /// Puts the texts of scripts in place of their SHA-1: in every call, or only in the first call of each script.
    fn spell_out(&mut self, router: &Router) -> Result<(), Reply> {
        let (limit, mut bytes) = (router.settings.query_bytes_max, 0);
        let mut texts = std::mem::take(&mut self.texts);
        for command in &mut self.program.code.commands {
            let arguments = command.borrow();
            let call = ScriptCall::is_script(arguments)
                .then(|| ScriptCall::parse(arguments).ok())
                .flatten();
            let is_called = |(sha, _): &(String, Bytes)| {
                call.is_some_and(|it| it.by_sha && arguments.is(1, sha))
            };
            if let Some(at) = texts.iter().position(is_called) {
                *command = script::with_text(arguments, &texts.swap_remove(at).1);
            }
            bytes += command.weight();
            if bytes > limit {
                return Err(Reply::error(format!(
                    "{} {limit} bytes, including the texts of its scripts; nothing was changed",
                    StepLimit::Texts
                )));
            }
        }
        // The owner may drop a script between two calls. Asked once more, this node sends the text again.
        self.texts = self
            .program
            .code
            .commands
            .iter()
            .filter_map(|it| script::text_of(it.borrow()))
            .collect();
        Ok(())
    }
}

/// The limit that a command or a whole transaction has reached.
pub(crate) fn limit_of(reply: &Reply) -> Option<StepLimit> {
    reply.error_text().and_then(StepLimit::of)
}

fn too_many_rounds() -> Reply {
    Reply::error(format!(
        "{} {ROUNDS_MAX} listings, undeclared keys or commands about the server; nothing \
         was changed. Name its keys as KEYS, and pass other results in ARGV",
        StepLimit::Needs
    ))
}

/// The rules of a namespace for a program that may use keys of any slot.
pub(crate) fn rules_of(node: &LocalNode, namespace: NamespaceId) -> Rules {
    let limits = node.borrow_node().options().size_limits();
    let rules =
        |policy: &Namespace| Rules { slot: None, limits, ..policy.rules(policy.slot_of(b"")) };
    node.namespaces(|all| all.get(namespace).map(rules)).unwrap_or_default()
}

/// Runs a program on this node. Connections take turns at that, and pause when they have kept the node's loop waiting.
pub(crate) async fn run_here(
    router: &Router,
    code: &Code,
    keys: &mut Keys,
) -> Result<ProgramResult, Unfinished> {
    let (_turn, spent_ns) = (router.local_work.lock().await, &router.local_work_ns);
    keys.begin(router.node.now().wall_ms);
    let result = router.node.run_code(code, keys);
    spent_ns.set(spent_ns.get() + keys.spent_ns());
    if spent_ns.get() > LOCAL_WORK_NS_MAX {
        spent_ns.set(0);
        router.node.sleep(Duration::from_millis(1)).await;
    }
    keys.end().map(|()| result)
}
