//! Sends the requests of a connection's commands to the node in the order of [`super::order`], and delivers their replies.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use moim_commands::behaviour::Together;
use moim_commands::program::reply_too_large;
use moim_commands::{OwnedArguments, Reply};
use moim_core::NamespaceId;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::namespace::Conflict;
use moim_protocol::program::Program;
use moim_protocol::{Outcome, Request};

use crate::answer::Shape;
use crate::order::LaneId;
use crate::{CommandNumber, Connection, Role, Route, Task, answer, code_of};

/// Waiting requests of a lane are batched until the batch has this many keys.
const BATCH_KEYS: usize = 1_024;

/// A batch is also full at this many bytes.
const BATCH_BYTES: usize = 1 << 20;

/// A request, and how it is answered.
#[derive(Debug)]
pub struct Job {
    /// The request.
    pub request: Request,
    /// The form of the reply.
    pub shape: Shape,
    /// Its role in the order of the connection.
    pub role: Role,
}

/// A job outside the lanes whose request has been sent.
pub(crate) struct SentJob {
    shape: Shape,
    namespace: NamespaceId,
    /// A copy of the request, if it reads one key for a command.
    read: Option<Request>,
}

impl SentJob {
    /// The reply to the request's outcome. A script, or a read of a large collection, may need another request.
    pub(crate) async fn reply(self, connection: &Connection, outcome: Outcome) -> Reply {
        match (self.shape, self.read) {
            (Shape::Read(command), Some(read)) => match connection.read(&command, read, outcome) {
                Ok(reply) => reply,
                Err(program) => {
                    let outcome = connection.ask(*program).await;
                    connection.answer(&Shape::Program, outcome, self.namespace)
                }
            },
            (shape, Some(request)) if matches!(&outcome, Outcome::Found(it) if it.is_bitmap()) => {
                let Job { request, shape, .. } = connection.bitmap_read(Job::plain(request, shape));
                connection.answer(&shape, connection.ask(request).await, self.namespace)
            }
            (Shape::Plan(plan), _) if plan.continues_after(&outcome) => {
                plan.resume(connection, outcome).await
            }
            (shape, _) => connection.answer(&shape, outcome, self.namespace),
        }
    }
}

impl Job {
    /// Creates a job that neither takes nor releases a lock.
    pub fn plain(request: Request, shape: Shape) -> Self {
        Self { request, shape, role: Role::Plain }
    }

    pub(crate) fn is_program(&self) -> bool {
        matches!(self.request.action, Action::Run(_))
    }

    /// Runs the job outside the lanes, for a command that has the connection to itself.
    pub(crate) async fn run(self, connection: &Connection) -> Reply {
        let (request, sent) = self.split();
        let outcome = connection.ask(request).await;
        sent.reply(connection, outcome).await
    }

    /// Separates the request from the data that its reply needs.
    pub(crate) fn split(self) -> (Request, SentJob) {
        let Self { request, shape, .. } = self;
        let is_read = matches!(shape, Shape::Read(_)) || matches!(request.action, Action::Get);
        let read = is_read.then(|| request.clone());
        let namespace = request.namespace;
        (request, SentJob { shape, namespace, read })
    }

    /// The bytes of its commands if it is a transaction, and otherwise 0.
    pub fn transaction_bytes(&self) -> usize {
        match &self.request.action {
            Action::Run(program) if program.code.is_transaction => program.code.weight(),
            _ => 0,
        }
    }

    /// Whether both jobs are the same plain read, so that one outcome can answer them.
    fn reads_like(&self, other: &Self) -> bool {
        let (one, other) = (&self.request, &other.request);
        matches!(
            (&one.action, &other.action),
            (Action::Get, Action::Get | Action::Peek) | (Action::Peek, Action::Peek)
        ) && (&one.key, one.r) == (&other.key, other.r)
    }
}

/// The destination of a job's reply.
#[derive(Debug)]
pub(crate) enum Destination {
    Command(CommandNumber),
    /// At this position among the replies of a command that has several jobs.
    Part(Rc<Parts>, usize),
}

/// A job that waits in its lane.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) job: Job,
    pub(crate) to: Destination,
}

impl Queued {
    pub(crate) fn shares_command_with(&self, other: &Self) -> bool {
        matches!((&self.to, &other.to), (Destination::Part(one, _), Destination::Part(other, _)) if Rc::ptr_eq(one, other))
    }
}

/// The result of [`Connection::start`].
pub enum Started {
    /// The client will get the reply, and may go on with its next command.
    Yes,
    /// The client must poll this task for the reply, and start nothing else meanwhile.
    Task(Task),
    /// The route waits for earlier commands. The client must try it again when it is woken.
    NotYet(Route),
}

impl Connection {
    /// Starts the route of a command if the order allows that. `deletes_next` says whether the next command is a deletion.
    #[inline]
    pub fn start(
        &self,
        number: CommandNumber,
        mut route: Route,
        deletes_next: impl FnOnce() -> bool,
    ) -> Started {
        let jobs = match &mut route {
            Route::One(job) => std::slice::from_mut(job),
            Route::Many(jobs, _) => &mut jobs[..],
            _ => &mut [],
        };
        for job in &mut *jobs {
            self.apply_pipeline_order(job);
        }
        let needs_backlog = jobs.first().is_some_and(|job| self.needs_backlog(job));
        if !needs_backlog && !self.may_start(&route, deletes_next) {
            return Started::NotYet(route);
        }
        match route {
            Route::Done(reply) => self.client.fill(number, reply),
            Route::One(job) => self.enqueue(job, Destination::Command(number), needs_backlog),
            Route::Many(jobs, together) => self.submit_all(number, jobs, together, needs_backlog),
            Route::Task(task) => return Started::Task(task),
            Route::Publish(publication) => {
                let client = Rc::clone(&self.client);
                self.client.publish(publication, Box::new(move |reply| client.fill(number, reply)));
            }
        }
        if needs_backlog {
            self.advance_backlog();
        }
        Started::Yes
    }

    fn may_start(&self, route: &Route, deletes_next: impl FnOnce() -> bool) -> bool {
        let order = self.order.borrow();
        let is_free =
            |job: &Job| !order.is_spanned(|| self.lane_of(job.request.namespace, &job.request.key));
        match route {
            Route::Done(_) => true,
            _ if order.is_idle() => true,
            _ if !order.backlog.is_empty() => false,
            Route::One(job) => self.may_enter_lane(job, deletes_next),
            Route::Many(jobs, _) => {
                jobs.first().is_none_or(|job| order.admits(job.role, deletes_next))
                    && jobs.iter().all(is_free)
            }
            // A subscriber that reacts to a message must see the writes that were sent before it.
            Route::Task(_) | Route::Publish(_) => false,
        }
    }

    /// Whether the jobs of other lanes let this job enter its own.
    pub(crate) fn may_enter_lane(&self, job: &Job, deletes_next: impl FnOnce() -> bool) -> bool {
        let order = self.order.borrow();
        let lane = || self.lane_of(job.request.namespace, &job.request.key);
        match job.spanned_lanes() {
            _ if !order.has_busy_lane() => true,
            Some(mut lanes) => {
                order.is_only(LaneId(job.request.namespace, None))
                    || (order.admits(self.role_across_slots(job), deletes_next)
                        && !lanes.any(|lane| order.is_busy(lane)))
            }
            None => {
                (order.admits(job.role, deletes_next) && !order.is_spanned(lane))
                    || order.is_only(lane())
            }
        }
    }

    /// In a consistent namespace a wide step runs alone, so that every later token includes its writes. A script does so
    /// in any namespace, because it may use any key.
    fn role_across_slots(&self, job: &Job) -> Role {
        let is_alone = matches!(job.role, Role::Script(_))
            || self.router.node.is_consistent(job.request.namespace);
        if is_alone { Role::Ordered } else { job.role }
    }

    /// Starts the jobs of a command, whose replies are combined.
    fn submit_all(
        &self,
        number: CommandNumber,
        jobs: Vec<Job>,
        together: Together,
        needs_backlog: bool,
    ) {
        let is_write =
            together != Together::List && jobs.iter().any(|it| !it.request.action.is_read());
        let (missing, replies) =
            (Cell::new(jobs.len()), RefCell::new(vec![Reply::Null; jobs.len()]));
        let parts =
            Rc::new(Parts { number, together, is_write, missing, bytes: Cell::new(0), replies });
        for (at, job) in jobs.into_iter().enumerate() {
            self.enqueue(job, Destination::Part(Rc::clone(&parts), at), needs_backlog);
        }
    }

    /// Makes a job report the versions that it writes, for `NOLOOP`. Only a program can do that.
    fn request_authorship(&self, job: &mut Job) {
        let lane = self.lane_of(job.request.namespace, &job.request.key);
        if matches!(job.request.action, Action::Put { .. })
            && let Some(program) = self.program_of(lane, job)
        {
            job.request.action = Action::Run(Box::new(program));
        }
        if let Action::Run(program) = &mut job.request.action {
            program.code.caller = self.client.caller(&program.code.commands, true);
        }
    }

    #[inline]
    fn enqueue(&self, mut job: Job, to: Destination, needs_backlog: bool) {
        if self.client.skips_own_writes() {
            self.request_authorship(&mut job);
        }
        let queued = Queued { job, to };
        if !needs_backlog {
            return self.enter_lane(queued);
        }
        if self.order.borrow().is_idle() {
            // A server gives the long timeout even to the first command of a pipeline.
            let Queued { job: Job { request, .. }, to } = &queued;
            let is_lone = request.timeout_ms.is_none() && matches!(to, Destination::Command(_));
            if is_lone && !request.action.is_serialised() {
                return self.enter_lane(queued);
            }
            if let Some(reply) = self.answer_locally(None, &queued.job) {
                return self.fill(queued.to, reply);
            }
        }
        self.order.borrow_mut().backlog.push_back(queued);
    }

    pub(crate) fn fill(&self, to: Destination, reply: Reply) {
        match to {
            Destination::Command(number) => self.client.fill(number, reply),
            Destination::Part(parts, at) => parts.fill(self, at, reply),
        }
    }

    /// Sends a job, or queues it behind the earlier jobs of its lane.
    pub(crate) fn enter_lane(&self, Queued { mut job, to }: Queued) {
        let lane_of = |job: &Job| self.lane_of(job.request.namespace, &job.request.key);
        // A local read on an idle connection needs no lane.
        let lane = self.order.borrow().has_busy_lane().then(|| lane_of(&job));
        if let Some(reply) = self.answer_locally(lane, &job) {
            return self.fill(to, reply);
        }
        let LaneId(namespace, slot) = lane.unwrap_or_else(|| lane_of(&job));
        let mut order = self.order.borrow_mut();
        let is_wide = job.spanned_lanes().map(|lanes| order.span(lanes)).is_some();
        let lane = LaneId(namespace, slot.filter(|_| !is_wide));
        if is_wide {
            job.role = self.role_across_slots(&job);
        }
        order.enter(job.role);
        if let Err(waiting) = order.start(lane) {
            return waiting.push_back(Queued { job, to });
        }
        drop(order);
        if self.may_read_jointly(lane, &job) {
            return self.read_jointly(lane, Queued { job, to });
        }
        if job.is_program()
            && let Some(gathered) = &mut *self.gathered.borrow_mut()
        {
            return gathered.push((lane, Queued { job, to }));
        }
        self.send(lane, Queued { job, to });
    }

    /// Holds back programs and reads until [`Self::send_gathered`], so that those of a pipeline share requests.
    pub fn gather(&self) {
        self.gathered.borrow_mut().get_or_insert_default();
    }

    /// Sends the jobs that have started since [`Self::gather`]. The client must call this before it waits.
    pub fn send_gathered(&self) {
        self.send_gathered_jobs();
        self.advance_backlog();
    }

    pub(crate) fn send_gathered_jobs(&self) {
        self.send_joint_reads();
        for (lane, first) in self.gathered.take().unwrap_or_default() {
            if self.order.borrow().first_waiting(lane).is_some_and(|next| next.job.is_program()) {
                self.order.borrow_mut().put_back(lane, std::iter::once(first));
                self.advance_lane(lane);
            } else {
                self.send(lane, first);
            }
        }
    }

    pub(crate) fn send(&self, lane: LaneId, Queued { job, to }: Queued) {
        let (connection, Job { request, shape, role }) = (self.clone(), job);
        if let Shape::Read(command) = shape {
            return self.send_read(lane, request, command, role, to);
        }
        let read = matches!(request.action, Action::Get).then(|| request.clone());
        let reply = move |outcome| match (read, outcome) {
            (Some(request), Outcome::Found(found)) if found.is_bitmap() => {
                let job = connection.bitmap_read(Job { request, shape, role });
                connection.send(lane, Queued { job, to });
            }
            (_, outcome) => connection.conclude(lane, shape, role, to, outcome),
        };
        self.submit_with_token(request, Box::new(reply));
    }

    /// Returns the job that repeats the read of a string which turned out to be a bitmap in blocks.
    fn bitmap_read(&self, mut job: Job) -> Job {
        let lane = self.lane_of(job.request.namespace, &job.request.key);
        job.request.action = self.program_of(lane, &job).map_or(Action::Fetch, second_request);
        job
    }

    /// Starts a command that reads one key. It keeps its lane if the slot's owner has to run it.
    fn send_read(
        &self,
        lane: LaneId,
        request: Request,
        command: OwnedArguments,
        role: Role,
        to: Destination,
    ) {
        let (connection, read) = (self.clone(), request.clone());
        let reply = move |outcome| match connection.read(&command, read, outcome) {
            Ok(reply) => {
                connection.deliver(role, to, reply);
                connection.advance_lane(lane);
            }
            Err(program) => {
                let job = Job { request: *program, shape: Shape::Program, role };
                connection.send(lane, Queued { job, to });
            }
        };
        self.submit_with_token(request, Box::new(reply));
    }

    /// Runs a command on the outcome of its `read`. If it needs the elements of a large collection, returns the request
    /// that runs it on the slot's owner instead.
    fn read(
        &self,
        command: &OwnedArguments,
        read: Request,
        outcome: Outcome,
    ) -> Result<Reply, Box<Request>> {
        let reply_to = |outcome| Shape::Program.reply(outcome, read.namespace, &self.router.node);
        let Outcome::Found(found) = &outcome else { return Ok(reply_to(outcome)) };
        if let Some(result) = answer::read(command, found, &self.router) {
            return Ok(result.unwrap_or_else(reply_to));
        }
        let code = code_of(self, read.namespace, vec![command.clone()], false);
        let program = Program::new(vec![read.key.clone()], code, Vec::new());
        Err(Box::new(Request { action: second_request(program), ..read }))
    }

    /// Answers the last job that ran in a lane, and starts the next ones.
    pub(crate) fn conclude(
        &self,
        lane: LaneId,
        shape: Shape,
        role: Role,
        to: Destination,
        outcome: Outcome,
    ) {
        match shape {
            // The job keeps its lane until it has been sent again.
            Shape::Plan(plan) if plan.continues_after(&outcome) => {
                let connection = self.clone();
                self.router.node.spawn_for_client(Box::pin(async move {
                    let reply = plan.resume(&connection, outcome).await;
                    connection.deliver(role, to, reply);
                    connection.advance_lane(lane);
                }));
            }
            shape => {
                self.deliver(role, to, self.answer(&shape, outcome, lane.0));
                self.advance_lane(lane);
            }
        }
    }

    /// The reply to an outcome. Counts the hits and misses of reads.
    pub(crate) fn answer(
        &self,
        shape: &Shape,
        mut outcome: Outcome,
        namespace: NamespaceId,
    ) -> Reply {
        if matches!(shape, Shape::Plan(_)) {
            self.take_script_report(namespace, &mut outcome);
        }
        let reply = shape.reply(outcome, namespace, &self.router.node);
        match (shape, &reply) {
            (Shape::Value | Shape::StringOrNull, Reply::Null | Reply::Bulk(_)) => {
                self.client.count_read(reply != Reply::Null);
            }
            (Shape::Value | Shape::StringOrNull, Reply::Encoded(value)) if !reply.is_error() => {
                self.client.count_read(value.bulk().is_some());
            }
            (_, Reply::Encoded(values)) if shape.has_values() => {
                values.visit_strings(|is_hit| self.client.count_read(is_hit));
            }
            _ => {}
        }
        reply
    }

    pub(crate) fn deliver(&self, role: Role, to: Destination, reply: Reply) {
        self.order.borrow_mut().leave(role);
        match to {
            Destination::Command(number) => {
                self.note_token(Some(number));
                self.client.fill(number, reply);
            }
            Destination::Part(parts, at) => {
                self.note_token(Some(parts.number));
                parts.fill(self, at, reply);
            }
        }
        // A command may wait for this one to end.
        self.client.wake();
    }

    pub(crate) fn advance_lane(&self, lane: LaneId) {
        if lane.1.is_none() && self.send_ordered_reads(lane) {
            return;
        }
        let next = self.order.borrow_mut().end(lane, |waiting| self.take_batch(lane, waiting));
        let Some((mut batch, programs)) = next else { return self.advance_backlog() };
        if batch.len() == 1 {
            return self.send(lane, batch.remove(0));
        }
        if !programs.is_empty() {
            return self.send_batch(lane, batch, programs);
        }
        let timeout_ms = batch.iter().filter_map(|queued| queued.job.request.timeout_ms).max();
        let read = Request { timeout_ms, ..batch[0].job.request.clone() };
        let connection = self.clone();
        let reply = move |outcome| connection.conclude_reads(lane, batch, &outcome);
        self.submit_with_token(read, Box::new(reply));
    }

    /// Takes the next jobs of a lane that can travel together, and their programs. A job that is taken alone needs none.
    /// Neither do reads of one key, which share one request.
    fn take_batch(
        &self,
        lane: LaneId,
        waiting: &mut VecDeque<Queued>,
    ) -> (Vec<Queued>, Vec<Program>) {
        if waiting.iter().all(|queued| waiting[0].job.reads_like(&queued.job)) {
            return (waiting.drain(..).collect(), Vec::new());
        }
        let (mut programs, mut keys, mut bytes) = (Vec::new(), 0, 0);
        let mut jobs_max = usize::MAX;
        if lane.1.is_none() && waiting[0].job.role == Role::Ordered {
            jobs_max = self.batch_jobs_max.get();
            self.batch_jobs_max.set(jobs_max.saturating_mul(crate::batch::GROWTH));
        }
        if waiting.len() > 1 {
            let levels = |queued: &Queued| (queued.job.request.r, queued.job.request.w);
            for queued in waiting
                .iter()
                .take(jobs_max)
                .take_while(|queued| levels(queued) == levels(&waiting[0]))
            {
                let Some(program) = self.program_of(lane, &queued.job) else { break };
                (keys, bytes) = (keys + program.keys.len(), bytes + program.code.weight());
                if keys > BATCH_KEYS || bytes > BATCH_BYTES {
                    break;
                }
                programs.push(program);
            }
        }
        (waiting.drain(..programs.len().max(1)).collect(), programs)
    }

    /// Returns a program with the same effect as the job, if there is one.
    fn program_of(&self, LaneId(namespace, _): LaneId, job: &Job) -> Option<Program> {
        let key = &*job.request.key;
        let conflict = || self.router.node.namespaces(|all| Some(all.get(namespace)?.conflict));
        let command = match (&job.request.action, &job.shape) {
            (Action::Run(program), _) => return Some((**program).clone()),
            (Action::Get, Shape::Value | Shape::StringOrNull) => OwnedArguments::of(&[b"get", key]),
            (Action::Get | Action::Peek, Shape::Read(command)) => command.clone(),
            (Action::Get, Shape::Custom(shape)) => shape.command(key, b"")?,
            (Action::Put { value, .. }, Shape::Custom(shape)) => {
                shape.command(key, value.value())?
            }
            // In a `siblings` namespace a plain write adds a sibling, which no program does.
            (Action::Put { value, expiry, .. }, Shape::Ok) if conflict() == Some(Conflict::Lww) => {
                let value = value.value();
                match expiry {
                    Expiry::Default => OwnedArguments::of(&[b"set", key, value]),
                    Expiry::At(at_ms) => OwnedArguments::of(&[
                        b"set",
                        key,
                        value,
                        b"pxat",
                        at_ms.to_string().as_bytes(),
                    ]),
                    Expiry::Never => return None,
                }
            }
            _ => return None,
        };
        let code = code_of(self, namespace, vec![command], false);
        Some(Program::new(vec![job.request.key.clone()], code, Vec::new()))
    }

    /// Answers reads of one key from one outcome. If a read has to run on the slot's owner, the later ones wait for it.
    fn conclude_reads(&self, lane: LaneId, batch: Vec<Queued>, outcome: &Outcome) {
        let (key, reads) = (batch[0].job.request.key.clone(), batch.len());
        let (mut batch, mut shared) = (batch.into_iter(), reads - 1);
        while let Some(Queued { job: Job { request, shape, role }, to }) = batch.next() {
            let reply = match &shape {
                Shape::Read(command) => self
                    .read(command, request, outcome.clone())
                    .map_err(|program| Job { request: *program, shape: Shape::Program, role }),
                _ if matches!(outcome, Outcome::Found(found) if found.is_bitmap()) => {
                    Err(self.bitmap_read(Job { request, shape, role }))
                }
                _ => Ok(self.answer(&shape, outcome.clone(), lane.0)),
            };
            match reply {
                Ok(reply) => self.deliver(role, to, reply),
                Err(job) => {
                    shared -= batch.len();
                    self.order
                        .borrow_mut()
                        .put_back(lane, std::iter::once(Queued { job, to }).chain(batch));
                    break;
                }
            }
        }
        self.router.node.count_shared_reads(lane.0, &key, shared);
        self.advance_lane(lane);
    }
}

/// The action that completes a read whose first request has not been enough.
fn second_request(mut program: Program) -> Action {
    program.is_counted = true;
    Action::Run(Box::new(program))
}

/// The replies to a command that has several jobs.
#[derive(Debug)]
pub(crate) struct Parts {
    number: CommandNumber,
    together: Together,
    is_write: bool,
    missing: Cell<usize>,
    bytes: Cell<usize>,
    replies: RefCell<Vec<Reply>>,
}

impl Parts {
    fn fill(&self, connection: &Connection, at: usize, reply: Reply) {
        let bytes_max = connection.router.settings.output_bytes_max;
        if self.together == Together::List {
            self.bytes.set(self.bytes.get() + reply.weight());
        }
        let fits = self.bytes.get() <= bytes_max;
        if fits {
            self.replies.borrow_mut()[at] = reply;
        } else {
            // The client gets an error instead of them.
            self.replies.take();
        }
        self.missing.set(self.missing.get() - 1);
        if self.missing.get() == 0 {
            let replies = self.replies.take();
            let reply = if fits {
                crate::failure::combined(self.together, replies, self.is_write)
            } else {
                reply_too_large(bytes_max)
            };
            connection.client.fill(self.number, reply);
        }
    }
}
