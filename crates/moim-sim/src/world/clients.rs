//! Sends the clients' requests to their coordinators, and records each request and its reply in the
//! history.

use bytes::Bytes;
use moim_commands::OwnedArguments;
use moim_commands::program::Code;
use moim_core::NamespaceId;
use moim_core::clock::{Hlc, VersionVector};
use moim_core::object::Context;
use moim_core::quorum::Level;
use moim_core::ring::Partition;
use moim_protocol::api::{Action, Expiry, Failure, Found, Inspection, Intent};
use moim_protocol::listing::KeyRange;
use moim_protocol::namespace::Namespace;
use moim_protocol::program::Program;
use moim_protocol::update::Condition;
use moim_protocol::{Outcome, Request, RequestId};

use super::{CARTS, Event, SLOPPY, SLOPPY_CARTS, World, commands, request_id};
use crate::edit::{Edit, EditError, Reply};
use crate::history::{AUDITOR, Answer, Call, Clocks, Key, Operation, Seen, Use, Value};
use crate::nemesis::Fault;
use crate::plan::Lull;
use crate::workload::{Intention, View};
use crate::{collection, step};

/// A client's timeout, in microseconds. It far exceeds the nodes' timeouts, so it expires only if a
/// coordinator hangs.
const PATIENCE_US: u64 = 3_000_000;

/// Requests from this number on are inspections. They are not in the history, and are not checked.
const LOOKS_FROM: u64 = 1 << 40;

impl World {
    /// Lets clients make requests until the budget is spent.
    pub(crate) fn begin_work(&mut self) {
        for client in 0..self.clients.len() {
            let at_us = self.now_us + self.chance.clients.between(0, self.plan.think_us);
            self.queue.plan(at_us, Event::Client { client });
        }
    }

    /// Whether every request was made, and has ended or been given up.
    pub(crate) fn is_work_done(&self) -> bool {
        self.budget == 0 && self.pending() == 0
    }

    /// Requests under way.
    pub(crate) fn pending(&self) -> usize {
        self.clients.iter().filter(|client| client.is_waiting()).count()
    }

    /// Requests made so far.
    pub(crate) fn made(&self) -> usize {
        self.history.len()
    }

    /// A client whose pause is over makes its next request, or waits a little longer.
    pub(super) fn client(&mut self, client: usize) {
        if self.budget == 0 {
            return;
        }
        let view = View {
            up: (0..self.servers.len()).filter(|&node| self.takes_requests(node)).collect(),
            wall_ms: (0..self.servers.len()).map(|node| self.wall_ms(node)).collect(),
            made: self.made(),
        };
        if view.up.is_empty() {
            return self.rest(client);
        }
        if let Some(resume_us) = self.lull() {
            let at_us = resume_us + self.chance.clients.between(0, self.plan.think_us);
            return self.queue.plan(at_us, Event::Client { client });
        }
        self.budget -= 1;
        let mut intention = self.clients[client].next(&view);
        intention.fill(|| {
            self.values += 1;
            Value(self.values)
        });
        let operation = self.ask_for(client, intention);
        self.clients[client].waits_for(operation);
    }

    /// Whether clients use a node. They do from its join until it announces that it is leaving.
    pub(super) fn takes_requests(&self, node: usize) -> bool {
        self.servers[node].is_up() && self.servers[node].is_member()
    }

    /// Returns the end of the clients' pause, if they are pausing.
    fn lull(&mut self) -> Option<u64> {
        let begins = |lull: &Lull| lull.made == self.made() && self.lull_until_us == 0;
        if let Some(lull) = self.plan.lull.filter(begins) {
            self.lull_until_us = self.now_us + lull.lasts_us;
            self.count("lulls");
        }
        (self.now_us < self.lull_until_us).then_some(self.lull_until_us)
    }

    fn rest(&mut self, client: usize) {
        let pause_us = self.chance.clients.delay(self.plan.think_us, self.plan.think_us * 8);
        self.queue.plan(self.now_us + pause_us, Event::Client { client });
    }

    /// Records a request in the history, and sends it to its coordinator.
    pub(crate) fn ask_for(&mut self, client: usize, intention: Intention) -> u64 {
        let Intention { key, coordinator, call, context, r, w, timeout_ms } = intention;
        let id = self.history.len() as u64;
        // A request that follows from an answer is ordered after that answer.
        self.steps += 1;
        let above = match context {
            Some(Context::Lww(version)) => version,
            Some(Context::Siblings(_)) | None => Hlc::ZERO,
        };
        let action = match call {
            Call::Change(collection::Change::Get) if self.plan.large_collection_bytes.is_some() => {
                Action::Fetch
            }
            _ => self.sendable(action(&call, context, &key, id)),
        };
        let first = match &action {
            Action::Run(program) => program.keys[0].clone(),
            Action::Pipeline(programs) => programs[0].keys[0].clone(),
            _ => Bytes::from(key.name.clone()),
        };
        let request = Request { namespace: namespace(&key), key: first, action, r, w, timeout_ms };
        let levels = self.plan.levels();
        let orders_plain_writes = self.plan.is_fenced_throughout();
        self.history.push(Operation {
            id,
            client,
            key,
            coordinator,
            timeout_ms,
            r: self.plan.needed(r.unwrap_or(levels.0), coordinator),
            w: self.plan.needed(w.unwrap_or(levels.1), coordinator),
            above,
            call,
            start: self.moment(),
            end: None,
            answer: Answer::None,
            clocks: Clocks::default(),
            due_us: None,
            may_meet_old_disk: false,
            by_fallbacks: false,
            has_one_slot: false,
            orders_plain_writes,
        });
        let at_us = self.now_us + self.chance.clients.delay(100, 2_000);
        self.queue.plan(at_us, Event::Ask { operation: id, request: Box::new(request) });
        self.queue.plan(self.now_us + PATIENCE_US, Event::GiveUp { operation: id });
        id
    }

    /// Counts the form of an action. A pipeline of one program is sent as that program.
    fn sendable(&mut self, action: Action) -> Action {
        match action {
            Action::Pipeline(mut programs) if programs.len() == 1 => {
                return self.sendable(Action::Run(Box::new(programs.swap_remove(0))));
            }
            Action::Pipeline(_) => self.count("pipelines"),
            Action::Run(_) => self.count("programs"),
            Action::Update(_) => self.count("typed updates"),
            _ => {}
        }
        action
    }

    pub(super) fn ask(&mut self, operation: u64, request: Request) {
        let node = self.entry(operation).map_or(0, |entry| entry.coordinator);
        match self.addressed(operation, request) {
            Ok(request) => self.submit(node, request_id(operation), request),
            Err(why) => self.conclude(operation, Answer::Refused(why.to_owned())),
        }
    }

    /// Returns the request as the coordinator receives it. The node resolves the client's namespace
    /// name.
    fn addressed(&mut self, operation: u64, request: Request) -> Result<Request, &'static str> {
        let at = usize::try_from(operation).unwrap_or(usize::MAX);
        let entry = &self.history[at];
        let node = self.servers[entry.coordinator].node.as_ref().ok_or("nobody listens")?;
        let policy = node.namespaces().by_name(namespace_name(&entry.key));
        let policy = policy.ok_or("there is no such namespace")?;
        let (namespace, made, levels) = (policy.id(), policy.made, (policy.r, policy.w));
        let has_context = matches!(
            request.action,
            Action::Put { context: Some(_), .. } | Action::Delete { context: Some(_) }
        );
        if has_context && entry.key.made != made {
            return Err("the context is of another namespace");
        }
        let needed = |level| self.plan.needed(level, entry.coordinator);
        let (r, w) = (needed(request.r.unwrap_or(levels.0)), needed(request.w.unwrap_or(levels.1)));
        let entry = &mut self.history[at];
        (entry.key.made, entry.r, entry.w) = (made, r, w);
        if !self.plan.nemesis.has_any(&[Fault::Namespace]) {
            return Ok(Request { namespace, ..request });
        }
        // The namespace's levels may change before the node receives the request.
        let (r, w) = (request.r.or(Some(levels.0)), request.w.or(Some(levels.1)));
        Ok(Request { namespace, r, w, ..request })
    }

    pub(super) fn reply(&mut self, node: usize, request: RequestId, outcome: Outcome) {
        let expected = self.entry(request.0).is_none_or(|entry| entry.coordinator == node);
        assert!(expected, "n{node} answered a request that it did not receive");
        self.check_held(request.0, &outcome);
        self.watch_lag_of(node, request.0, &outcome);
        if matches!(&outcome, Outcome::Failed(failure) if failure.is_for_want_of_room()) {
            self.count("writes refused for want of room");
        }
        let at_us = self.now_us + self.chance.clients.delay(100, 2_000);
        self.queue.plan(at_us, Event::Answer { operation: request.0, outcome: Box::new(outcome) });
    }

    pub(super) fn answer(&mut self, operation: u64, outcome: Outcome) {
        if operation >= LOOKS_FROM {
            if !self.record_shared(operation, &outcome) {
                self.looked.insert(operation, outcome);
            }
        } else if let Some(entry) = self.entry(operation) {
            let answer = answer_to(entry, outcome);
            self.conclude(operation, answer);
        }
    }

    pub(super) fn give_up(&mut self, operation: u64) {
        if self.entry(operation).is_some_and(|entry| entry.answer == Answer::None) {
            self.conclude(operation, Answer::Unknown("no answer".to_owned()));
        }
    }

    /// The clients of a node that is gone see their connections break.
    pub(super) fn abandon(&mut self, node: usize) {
        let waiting = self.history.iter().rev().take_while(|entry| {
            // No client waits longer than this, so all older entries are concluded.
            entry.start.at_us + PATIENCE_US >= self.now_us
        });
        let mine = |entry: &&Operation| entry.coordinator == node && entry.answer == Answer::None;
        let lost: Vec<u64> = waiting.filter(mine).map(|entry| entry.id).collect();
        for operation in lost {
            self.conclude(operation, Answer::Unknown("the node crashed".to_owned()));
        }
    }

    /// Records the outcome once, and lets the client continue. Only a definite outcome gets an end
    /// time, because any other may take effect later.
    fn conclude(&mut self, operation: u64, answer: Answer) {
        let moment = self.moment();
        let Some(entry) = self.entry(operation).filter(|entry| entry.answer == Answer::None) else {
            return;
        };
        let (client, clocks) = (entry.client, self.clocks_during(entry));
        let may_meet_old_disk = self.may_meet_old_disk(entry);
        let by_fallbacks = self.may_count_fallbacks(entry);
        let has_one_slot = self.has_one_slot(&entry.key);
        let at = usize::try_from(operation).unwrap_or(usize::MAX);
        let entry = &mut self.history[at];
        entry.has_one_slot = has_one_slot;
        entry.clocks = clocks;
        entry.may_meet_old_disk = may_meet_old_disk;
        entry.by_fallbacks = by_fallbacks;
        entry.end = (!matches!(answer, Answer::Unknown(_))).then_some(moment);
        entry.answer = answer;
        self.trace.line(moment.at_us, format_args!("{entry}"));
        let entry = entry.clone();
        self.check_served(&entry);
        if entry.is_acknowledged_write() {
            self.cut_power();
        }
        if let Some(waiting) = self.clients.get_mut(client) {
            waiting.learns(&entry);
            self.rest(client);
        }
    }

    fn clocks_during(&self, entry: &Operation) -> Clocks {
        let (from_us, to_us) = (entry.start.at_us, self.now_us);
        let own = self.time_range_ms(entry.coordinator, from_us, to_us);
        let any = self.any_clock_ms(from_us, to_us);
        let usual = self.clocks_ms(from_us, to_us, |node| !self.is_hour_off(node));
        Clocks { own, any, usual, reclaimed_ms: self.reclaimed_ms }
    }

    /// The least and the most that any clock showed from `from_us` to `to_us`.
    fn any_clock_ms(&self, from_us: u64, to_us: u64) -> (u64, u64) {
        self.clocks_ms(from_us, to_us, |_| true)
    }

    fn clocks_ms(&self, from_us: u64, to_us: u64, of: impl Fn(usize) -> bool) -> (u64, u64) {
        let nodes = (0..self.servers.len()).filter(|&node| of(node));
        let ranges = nodes.map(|node| self.time_range_ms(node, from_us, to_us));
        ranges.fold((u64::MAX, 0), |(least, most), (low, high)| (least.min(low), most.max(high)))
    }

    /// Records when the deadlines of unfinished writes passed. That is known only after the run,
    /// because clocks may still jump.
    pub(crate) fn date_unended_writes(&mut self) {
        for at in 0..self.history.len() {
            let entry = &self.history[at];
            if entry.end.is_none() && entry.expires_ms() != 0 {
                self.history[at].due_us = self.due_us(entry);
            }
        }
    }

    /// When any clock first showed the deadline of this write, from its beginning on.
    fn due_us(&self, write: &Operation) -> Option<u64> {
        let from_us = write.start.at_us;
        let is_due = |by_us| self.any_clock_ms(from_us, by_us).1 >= write.expires_ms();
        let (mut early_us, mut late_us) = (from_us, self.now_us);
        while early_us < late_us {
            let middle_us = u64::midpoint(early_us, late_us);
            if is_due(middle_us) {
                late_us = middle_us;
            } else {
                early_us = middle_us + 1;
            }
        }
        is_due(late_us).then_some(late_us)
    }

    pub(crate) fn entry(&self, operation: u64) -> Option<&Operation> {
        self.history.get(usize::try_from(operation).ok()?)
    }

    /// Sends a request and waits for its answer. Audits use this while the clients are idle.
    pub(crate) fn ask_and_wait(&mut self, intention: Intention) -> Operation {
        let operation = self.ask_for(AUDITOR, intention);
        let answered =
            |world: &Self| world.entry(operation).is_some_and(|entry| entry.answer != Answer::None);
        self.run_until(2 * PATIENCE_US, answered);
        self.history[usize::try_from(operation).unwrap_or(0)].clone()
    }

    /// Asks without leaving a trace in the history, and waits for the answer.
    fn look(&mut self, coordinator: usize, key: &Key, action: Action) -> Option<Outcome> {
        self.look_at(coordinator, key, action, (None, None))
    }

    /// The same with levels for reading and writing.
    pub(super) fn look_at(
        &mut self,
        coordinator: usize,
        key: &Key,
        action: Action,
        levels: (Option<Level>, Option<Level>),
    ) -> Option<Outcome> {
        let look = self.begin_look(coordinator, key, action, levels);
        self.run_until(2 * PATIENCE_US, |world| world.looked.contains_key(&look));
        self.looked.remove(&look)
    }

    /// Sends a request that is not in the history. Returns the number under which its answer will be kept.
    pub(super) fn begin_look(
        &mut self,
        coordinator: usize,
        key: &Key,
        action: Action,
        (r, w): (Option<Level>, Option<Level>),
    ) -> u64 {
        let namespace = namespace(&self.key_now(key));
        let key = Bytes::from(key.name.clone());
        self.begin_request(coordinator, Request { namespace, key, action, r, w, timeout_ms: None })
    }

    /// The same for any request.
    pub(super) fn begin_request(&mut self, coordinator: usize, request: Request) -> u64 {
        let look = self.next_look();
        self.submit(coordinator, request_id(look), request);
        look
    }

    /// Returns a new number for a request that is not in the history.
    pub(super) fn next_look(&mut self) -> u64 {
        self.looks += 1;
        LOOKS_FROM + self.looks
    }

    /// Asks `coordinator` for each owner's copy of a key.
    pub(crate) fn inspect(&mut self, coordinator: usize, key: &Key) -> Option<Inspection> {
        match self.look(coordinator, key, Action::Inspect) {
            Some(Outcome::Inspected(inspection)) => Some(inspection),
            _ => None,
        }
    }

    /// All keys of the partitions around `key`, as `coordinator` lists them, a few at a time.
    pub(crate) fn list(&mut self, coordinator: usize, key: &Key) -> Option<Vec<Bytes>> {
        let partition = self.servers[coordinator]
            .node
            .as_ref()?
            .record()?
            .partition_of(namespace(&self.key_now(key)), key.name.as_bytes());
        let (mut keys, mut range) = (Vec::new(), self.range_around(partition, 2));
        loop {
            let action = Action::Keys(Box::new(range.clone()));
            let Some(Outcome::Keys(page)) = self.look(coordinator, key, action) else {
                return None;
            };
            keys.extend(page.keys);
            match page.next {
                Some(next) if next > range.from => range.from = next,
                Some(_) => return None,
                None => return Some(keys),
            }
            range.further.retain(|it| *it > range.from.0);
        }
    }

    /// The range of a partition and its two neighbours.
    pub(crate) fn range_around(&self, partition: Partition, limit: u16) -> KeyRange {
        let all = self.latest_record().into_iter().flat_map(|it| it.ring.partitions().all());
        let mut near = all.filter(|it| it.get().abs_diff(partition.get()) <= 1);
        let first = near.next().unwrap_or(partition);
        KeyRange { further: near.collect(), ..KeyRange::of((first, 0), limit) }
    }
}

/// The name of a key's namespace.
pub(super) fn namespace_name(key: &Key) -> &'static str {
    match (key.usage, key.sloppy) {
        (Use::Cart | Use::SiblingBundle, false) => CARTS,
        (Use::Cart | Use::SiblingBundle, true) => SLOPPY_CARTS,
        (_, false) => "0",
        (_, true) => SLOPPY,
    }
}

pub(super) fn namespace(key: &Key) -> NamespaceId {
    Namespace { made: key.made, ..Namespace::new(namespace_name(key)) }.id()
}

fn action(call: &Call, context: Option<Context>, key: &Key, operation: u64) -> Action {
    match call {
        Call::Read => Action::Get,
        Call::Put { value, expires_ms, .. } => {
            let expiry = if *expires_ms == 0 { Expiry::Default } else { Expiry::At(*expires_ms) };
            let bytes = if key.usage == Use::Text { value.digits() } else { value.bytes() };
            Action::Put { value: bytes.into(), expiry, context }
        }
        Call::Delete { .. }
            if context.is_some() || key.usage == Use::Cart || !operation.is_multiple_of(2) =>
        {
            Action::Delete { context }
        }
        Call::Delete { .. } if is_read_before_deletion(key) => commands::get_and_delete(&key.name),
        Call::Delete { .. } | Call::PutIfMissing { .. } | Call::Add(_) | Call::Edit(_) => {
            let update = edit_of(call).expect("these calls are updates");
            commands::action_of(update, &key.name, operation)
        }
        Call::Run(programs) => {
            Action::Pipeline(programs.iter().map(|&it| step::program(&key.name, it)).collect())
        }
        Call::Change(change) => {
            let layout = key.usage.layout().expect("the key of a change is a collection");
            collection::action(&key.name, layout, *change, operation)
        }
        Call::Exec { value, watched, .. } => {
            let name = Bytes::from(key.name.clone());
            let code =
                Code::transaction(vec![OwnedArguments::of(&[b"set", &*name, &value.digits()])]);
            Action::Run(Box::new(Program::of(code, [(name, watched.clone())])))
        }
    }
}

/// Whether the checks of a key use the value that a deletion found, which `DEL` does not return.
fn is_read_before_deletion(key: &Key) -> bool {
    key.usage != Use::Text && key.usage.layout().is_none()
}

/// The command that does what a call asks, if there is one.
fn edit_of(call: &Call) -> Option<Edit> {
    match call {
        Call::Delete { .. } => Some(Edit::Delete),
        Call::PutIfMissing { value } => Some(Edit::Set {
            value: value.bytes(),
            expiry: Some(Expiry::Default),
            condition: Condition::IfMissing,
        }),
        Call::Add(delta) => Some(Edit::Add(*delta)),
        Call::Edit(update) => Some(update.clone()),
        Call::Read | Call::Put { .. } | Call::Exec { .. } | Call::Run(_) | Call::Change(_) => None,
    }
}

fn answer_to(Operation { call, key, .. }: &Operation, outcome: Outcome) -> Answer {
    if let (Call::Change(_), Some(layout)) = (call, key.usage.layout()) {
        return collection::elements_of(layout, &outcome)
            .map_or_else(|| answer_of(outcome), Answer::Elements);
    }
    if let (Call::Delete { .. }, Outcome::Pipeline(outcomes)) = (call, &outcome)
        && is_read_before_deletion(key)
    {
        return answer_to_get_and_delete(&outcomes[0], &outcomes[1]);
    }
    if let Some(reply) = edit_of(call).and_then(|edit| commands::reply_of(&edit, &outcome)) {
        return answer_to_edit(call, reply);
    }
    match (call, outcome) {
        (_, Outcome::Pipeline(mut outcomes)) if edit_of(call).is_some() => {
            answer_of(outcomes.swap_remove(0))
        }
        (Call::Run(_), outcome) => {
            commands::replies_of(&outcome).map_or_else(|| answer_of(outcome), Answer::Ran)
        }
        (_, outcome) => answer_of(outcome),
    }
}

fn answer_to_get_and_delete(get: &Outcome, delete: &Outcome) -> Answer {
    match (commands::reply_of(&Edit::Take, get), delete) {
        (_, Outcome::Failed(_)) => answer_of(delete.clone()),
        (Some(Ok(Reply::Value(previous))), _) => {
            let previous = previous.and_then(|bytes| Value::of_bytes(&bytes));
            Answer::Deleted { previous, count: None }
        }
        _ => Answer::Unknown(format!("the read before the deletion has failed: {get:?}")),
    }
}

fn answer_to_edit(call: &Call, reply: Result<Reply, EditError>) -> Answer {
    let value = |bytes: Option<Bytes>| Value::of_bytes(&bytes?);
    match reply {
        _ if matches!(call, Call::Edit(_)) => Answer::Edited(reply),
        Ok(Reply::Integer(count)) if matches!(call, Call::Delete { .. }) => {
            Answer::Deleted { previous: None, count: Some(count) }
        }
        Ok(Reply::Integer(sum)) => Answer::Sum(sum),
        Ok(Reply::Value(previous)) => Answer::Deleted { previous: value(previous), count: None },
        Ok(Reply::Set { applied, previous }) => Answer::Set { applied, previous: value(previous) },
        Err(error) => Answer::Refused(format!("{error:?}")),
    }
}

fn answer_of(outcome: Outcome) -> Answer {
    match outcome {
        Outcome::Found(found) => found_answer(found),
        Outcome::Written { context, version } => {
            Answer::Written { version, context: vector_of(context) }
        }
        Outcome::Failed(failure) if is_definite(&failure) => {
            Answer::Refused(format!("{failure:?}"))
        }
        Outcome::Failed(failure) => Answer::Unknown(format!("{failure:?}")),
        Outcome::Ran(result) => Answer::Set { applied: result.reply().is_some(), previous: None },
        unasked @ (Outcome::Inspected(_)
        | Outcome::Updated(_)
        | Outcome::Pipeline(_)
        | Outcome::Strings(_)
        | Outcome::Idle { .. }
        | Outcome::Keys(_)
        | Outcome::Counts(_)
        | Outcome::Objects(_)
        | Outcome::Changes(_)
        | Outcome::Confirmed
        | Outcome::Moment(_)
        | Outcome::Heat(_)) => Answer::Unknown(format!("not what was asked: {unasked:?}")),
    }
}

fn found_answer(Found { context, versions, .. }: Found) -> Answer {
    let seen = versions.into_iter().map(|version| {
        let bytes = version.value().cloned().unwrap_or_default();
        let (base, expires_ms) = (version.base().written, version.expires_ms);
        let (value, dot) = (Value::of_bytes(&bytes), version.dot);
        let changed = version.is_refresh().then(|| version.changed().written);
        Seen { value, bytes, version: version.written, base, changed, expires_ms, dot }
    });
    let version = match context {
        Some(Context::Lww(written)) => written,
        Some(Context::Siblings(_)) | None => Hlc::ZERO,
    };
    Answer::Read {
        seen: seen.collect(),
        version,
        context: context.map_or_else(VersionVector::new, vector_of),
    }
}

fn vector_of(context: Context) -> VersionVector {
    match context {
        Context::Siblings(vector) => vector,
        Context::Lww(_) => VersionVector::new(),
    }
}

/// Whether a failure guarantees that the request had no effect. A write that missed its quorum may still be on some
/// replicas.
pub(super) fn is_definite(failure: &Failure) -> bool {
    match failure {
        Failure::Unavailable { intent, .. } => *intent == Intent::Read,
        Failure::Timeout { .. }
        | Failure::Outranked { .. }
        | Failure::Undecided { .. }
        | Failure::Stopped(_) => false,
        Failure::Overloaded { .. }
        | Failure::DiskFull { .. }
        | Failure::NamespaceFull(_)
        | Failure::TooLarge { .. }
        | Failure::Conflict { .. }
        | Failure::NotReady(_)
        | Failure::NoSuchNamespace
        | Failure::BadContext
        | Failure::NoQuorum { .. }
        | Failure::ConditionFailed
        | Failure::HistoryGone
        | Failure::NotConsistent
        | Failure::Update(_) => true,
    }
}
