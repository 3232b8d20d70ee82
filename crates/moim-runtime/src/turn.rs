//! The loop of one node: it collects the inputs, runs a turn of the node, and carries out the effects.
//!
//! Connections and links only queue inputs. The first input wakes the turn task, which the scheduler
//! puts behind every task that is already ready. So the turn runs last in each pass and sees all their
//! inputs at once. This produces batches, group commits and one write per peer without any timer.
//!
//! Effects are carried out in the order in which the node returned them. Callbacks run while nothing
//! is borrowed.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use moim_protocol::api::Failure;
use moim_protocol::lease::LocalRead;
use moim_protocol::membership::Settings;
use moim_protocol::pubsub::ChannelEvent;
use moim_protocol::{Effect, Input, NodeApi, Now, Outcome, RequestId};
use moim_router::LocalFuture;
use tokio::time::Instant;
use tracing::{error, warn};

use crate::abandoned::{self, AbandonedGate, SlowRequests};
use crate::alarm::Alarm;
use crate::disk::Disk;
use crate::hand_over::HandOver;
use crate::handle::{NodeHandle, Waiter};
use crate::level_mark::LevelMark;
use crate::links::{BusyPings, Links, ResumeGate};
use crate::net::{interruptions, liveness};
use crate::shards::Shard;

/// The most turns in one pass. Effects that complete at once, such as reads from memory, cause
/// further turns. The limit keeps them from starving the connections.
const ROUNDS_MAX: usize = 8;

/// The task that runs a node's turns.
#[derive(Debug)]
pub struct TurnTask {
    handle: NodeHandle,
    disk: Disk,
    links: Rc<Links>,
    busy_pings: Rc<BusyPings>,
    resume_gate: ResumeGate,
    abandoned_gate: AbandonedGate,
    slow_requests: SlowRequests,
    /// The requests that the next turn gives up.
    abandoned: BTreeSet<RequestId>,
    /// How long the next turn has waited to learn them. That wait is no sign of overload.
    checked_for: Duration,
    /// The time of this pass.
    now: Now,
    inputs: Vec<Input>,
    effects: Vec<Effect>,
    ended: Vec<Ended>,
    channel_events: Vec<ChannelEvent>,
    level_mark: Option<LevelMark>,
    settings_store: Option<SettingsStore>,
    hand_over: Option<HandOver>,
}

/// Durably stores the settings that a joining node adopts. It blocks the loop, once.
struct SettingsStore(Box<StoreSettings>);

type StoreSettings = dyn Fn(&Settings) -> Result<(), String>;

impl std::fmt::Debug for SettingsStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SettingsStore")
    }
}

struct Ended(Waiter, Outcome);

impl std::fmt::Debug for Ended {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.1.fmt(f)
    }
}

impl TurnTask {
    /// Connects a node to its disk and its links. [`Self::run`] starts the loop.
    pub fn new(handle: NodeHandle, disk: Disk, links: Rc<Links>) -> Self {
        let busy_pings = Rc::new(handle.view(|node| BusyPings::new(&links, node.options())));
        let pings = Rc::clone(&busy_pings);
        handle.scripts().on_progress(move |now| {
            // A server that runs a script has not stalled.
            interruptions::count_stalls(now);
            pings.on_progress(now);
        });
        let pings = Rc::clone(&busy_pings);
        moim_commands::progress::on_progress(move || {
            let now = std::time::Instant::now();
            interruptions::expect_work(now);
            pings.on_progress(now);
        });
        let now = handle.now();
        let (inputs, effects, ended) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            handle,
            disk,
            links,
            busy_pings,
            resume_gate: ResumeGate::default(),
            abandoned_gate: AbandonedGate::default(),
            slow_requests: SlowRequests::default(),
            abandoned: BTreeSet::new(),
            checked_for: Duration::ZERO,
            now,
            inputs,
            effects,
            ended,
            channel_events: Vec::new(),
            level_mark: None,
            settings_store: None,
            hand_over: None,
        }
    }

    /// The node has a data directory, which is marked with its feature level.
    #[must_use]
    pub fn marking(self, level_mark: Option<LevelMark>) -> Self {
        Self { level_mark, ..self }
    }

    /// Sets the function that stores the settings which the node adopts from its cluster.
    #[must_use]
    pub fn storing_settings(
        self,
        store: impl Fn(&Settings) -> Result<(), String> + 'static,
    ) -> Self {
        Self { settings_store: Some(SettingsStore(Box::new(store))), ..self }
    }

    /// Lets the node exchange plain requests with the other shards of its server.
    #[must_use]
    pub fn sharing(self, shard: &Shard) -> Self {
        let timeout_ms = self.handle.view(|node| node.options().request_timeout_ms);
        let hand_over = (shard.count() > 1).then(|| HandOver::new(shard.clone(), timeout_ms));
        Self { hand_over, ..self }
    }

    /// Runs a turn whenever input arrives or a timer is due. Never returns.
    pub fn run(mut self) -> LocalFuture<'static, ()> {
        Box::pin(async move {
            self.pass(Instant::now());
            let mut alarm = Alarm::new();
            let inbox = Rc::clone(&self.handle.shared().inbox);
            let mut stalls = 0;
            loop {
                let due = self.due();
                poll_fn(|context| match (inbox.poll_input(context), due) {
                    (Poll::Pending, Some(due)) => alarm.poll_until(due, context),
                    (input, _) => input,
                })
                .await;
                inbox.begin_pass();
                let began = loop {
                    let began = Instant::now();
                    let latest = interruptions::count_stalls(began.into_std());
                    if std::mem::replace(&mut stalls, latest) == latest {
                        break began;
                    }
                    let found = abandoned::after_stall(&self.handle, self.hand_over.as_ref()).await;
                    self.abandoned.extend(found);
                    self.checked_for += began.elapsed();
                };
                self.pass(began);
                let has_pinged = self.busy_pings.take_pinged();
                if has_pinged {
                    self.resume_gate.note_active(self.handle.shared().clock.now().mono_ms);
                }
                // Input that arrived during a pass starts the next pass within the same poll. If other
                // threads keep adding input, that would starve the connections. After a slow script,
                // the links must also read the peers' answers before the node checks for silence.
                if has_pinged || inbox.has_more() {
                    tokio::task::yield_now().await;
                }
            }
        })
    }

    /// Returns the time of the node's next timer. The result is always in the future.
    fn due(&self) -> Option<Instant> {
        let shared = self.handle.shared();
        let check_mono_ms = self.hand_over.as_ref().and_then(HandOver::wake_mono_ms);
        let gate_mono_ms = self.abandoned_gate.wake_mono_ms(self.now.mono_ms);
        let slow_mono_ms = self.slow_requests.wake_mono_ms(&shared.waiting.borrow());
        let node_mono_ms = shared.node.borrow().wake_mono_ms();
        let wake_mono_ms = [node_mono_ms, check_mono_ms, gate_mono_ms, slow_mono_ms]
            .into_iter()
            .flatten()
            .min()?;
        Some(shared.clock.instant(wake_mono_ms.max(self.now.mono_ms + 1)))
    }

    fn pass(&mut self, began: Instant) {
        let handle = self.handle.clone();
        let shared = handle.shared();
        self.now = shared.clock.now();
        self.busy_pings.begin_pass(began.into_std());
        self.links.allow_quiet(handle.view(NodeApi::extra_quiet_ms));
        let checked_for = std::mem::take(&mut self.checked_for);
        let waited = shared.inbox.waited(began).saturating_sub(checked_for);
        shared.stats.waited(waited, self.now.mono_ms);
        if let waited_ms @ 1.. = waited.as_millis() {
            self.inputs.push(Input::Queued(u32::try_from(waited_ms).unwrap_or(u32::MAX)));
        }
        if !self.abandoned.is_empty() {
            self.inputs.push(Input::Abandon(std::mem::take(&mut self.abandoned)));
        }
        let heard = shared.inbox.take_heard();
        shared.stats.heard(heard);
        self.disk.turned(heard);
        for _ in 0..ROUNDS_MAX {
            shared.inbox.take(&mut self.inputs);
            self.exchange_requests();
            // Another thread may have added inputs since the clock was read.
            if handle.view(|node| node.needs_current_time(&self.inputs)) {
                self.now = shared.clock.now();
            }
            self.resume_gate.filter(&mut self.inputs, self.now.mono_ms);
            self.reject_abandoned();
            shared.stats.turned(self.inputs.len());
            shared.node.borrow_mut().turn(
                self.now,
                &mut self.inputs,
                &mut self.effects,
                &mut handle.scripts(),
            );
            assert!(self.inputs.is_empty(), "a turn takes all inputs");
            shared.clock.set_correction(handle.view(NodeApi::correction));
            if let Some(mark) = &mut self.level_mark {
                mark.raise(handle.view(NodeApi::stored_level), self.now.mono_ms, &self.disk);
            }
            self.act();
            // After a slow script, the links must be read before the node sees a later time.
            if shared.inbox.is_empty()
                || (self.busy_pings.has_pinged()
                    && (self.hand_over.is_some() || handle.view(NodeApi::has_leases)))
            {
                break;
            }
        }
        // Peers first: their answers take longest.
        self.links.flush();
        let began = began.into_std();
        let stalled_before = began.checked_sub(interruptions::STALL);
        for Ended(waiter, outcome) in self.ended.drain(..) {
            let Waiter { reply, token, client, since, is_long_poll, .. } = waiter;
            // The reply may start the client's next request.
            if Some(since) <= stalled_before
                && !is_long_poll
                && let Some(client) = &client
            {
                client.note_slow_request(since, began);
            }
            shared.reply_token.set(token);
            liveness::on_behalf_of(client, || reply(outcome));
        }
        shared.reply_token.set(None);
        self.hand_over.iter().for_each(HandOver::send_outcomes);
        if !self.channel_events.is_empty() {
            shared.channel_listener.tell(std::mem::take(&mut self.channel_events));
        }
        // This comes last, so that the connections can answer before the gate asks about them.
        if self.slow_requests.is_due(self.now.mono_ms) {
            let (waiting, hand_over) = (shared.waiting.borrow(), self.hand_over.as_ref());
            self.abandoned = self.slow_requests.check(&waiting, hand_over, self.now.mono_ms);
        }
        self.disk.end_pass();
        shared.inbox.end_pass();
    }

    /// Holds or fails the requests whose clients may have left during an interruption.
    ///
    /// The failure is a timeout, because earlier requests of the same command may have run.
    fn reject_abandoned(&mut self) {
        let mut waiting = self.handle.shared().waiting.borrow_mut();
        for id in self.abandoned_gate.filter(&mut self.inputs, &waiting) {
            let Some(waiter) = waiting.remove(id) else { continue };
            let node = self.handle.view(NodeApi::hello).info.member.node;
            let waited_ms = u32::try_from(waiter.since.elapsed().as_millis()).unwrap_or(u32::MAX);
            self.ended.push(Ended(waiter, Outcome::Failed(Failure::Timeout { node, waited_ms })));
        }
    }

    /// Hands requests to the shards that own their keys, and takes the requests and outcomes of those shards.
    fn exchange_requests(&mut self) {
        // Another shard cannot check this shard's clients.
        if self.hand_over.is_some() {
            self.reject_abandoned();
        }
        let Self { hand_over: Some(hand_over), handle, inputs, ended, now, .. } = self else {
            return;
        };
        let waiting = &handle.shared().waiting;
        handle
            .view(|node| hand_over.send_requests(inputs, |it| node.owning_shard(it), now.mono_ms));
        hand_over.check(inputs, |id| waiting.borrow_mut().has(id), now.mono_ms);
        for (id, outcome) in hand_over.take_outcomes() {
            ended.extend(waiting.borrow_mut().remove(id).map(|it| Ended(it, outcome)));
        }
        // The other half of the node's operations remains for its own clients.
        let limit =
            handle.readiness().map_or(0, |()| handle.view(|it| it.options().operations_max / 2));
        let requests = hand_over.take_requests(limit.saturating_sub(handle.waiting_requests()));
        if requests.is_empty() {
            return;
        }
        // A request must not run at a time before its arrival.
        *now = handle.now();
        let since = std::time::Instant::now();
        for (ticket, request) in requests {
            let outcomes = hand_over.outcomes().clone();
            let reply = move |outcome| outcomes.push(ticket, outcome);
            if let Some(found) =
                LocalRead::of(&request).and_then(|it| handle.read_locally(it, &request.key))
            {
                reply(Outcome::Found(found));
            } else {
                let id = waiting.borrow_mut().insert(Box::new(reply), since);
                waiting.borrow_mut().set_sender(id, (ticket.shard, ticket.id));
                inputs.push(Input::Request(id, request));
            }
        }
    }

    /// Performs the node's effects in order.
    fn act(&mut self) {
        let mut now = None;
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Commit(id, batch) => self.disk.commit(id, batch),
                Effect::Load(id, family, key) => self.disk.load(id, family, key),
                Effect::ListSummaries(id, read) => self.disk.list_summaries(id, *read),
                Effect::List { id, family, from, to, limit } => {
                    self.disk.list(id, family, from, to, limit);
                }
                Effect::Pin(work) => self.disk.pin(*work),
                Effect::Send(peer, message) => self.links.send(peer, message),
                Effect::Disconnect(peer, why) => self.links.disconnect(peer, &why),
                Effect::Introduced(record) => self.links.adopt(&record),
                Effect::Learned(settings) => {
                    let stored = self.settings_store.as_ref().map(|store| (store.0)(&settings));
                    if let Some(Err(why)) = stored {
                        let why = format!("failed to store the cluster's settings: {why}");
                        self.handle.input(Input::DiskFailed(why));
                    }
                }
                Effect::Adopted(record) => {
                    self.links.adopt(&record);
                    self.handle.shared().record_listener.tell(());
                    if self.handle.view(NodeApi::has_left) {
                        self.handle.shared().left.notify_one();
                    }
                }
                Effect::Token(id, token) => {
                    self.handle.shared().waiting.borrow_mut().set_token(id, token);
                }
                Effect::Reply(id, mut outcome) => {
                    if let Outcome::Found(found) = &mut outcome {
                        found.hide_unfinished();
                    }
                    let shared = self.handle.shared();
                    let Some(waiter) = shared.waiting.borrow_mut().remove(id) else { continue };
                    let now = *now.get_or_insert_with(std::time::Instant::now);
                    shared.stats.observe(&outcome, now.saturating_duration_since(waiter.since));
                    self.ended.push(Ended(waiter, outcome));
                }
                Effect::Channels(event) => self.channel_events.push(*event),
                Effect::Warning(text) => warn!("{text}"),
                Effect::Halted(why) => {
                    error!("this node no longer serves: {why}");
                    self.links.retire();
                    self.handle.shared().halted.notify_one();
                }
            }
        }
        self.disk.flush();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use bytes::Bytes;
    use moim_core::ring::Member;
    use moim_core::{MachineId, NamespaceId, NodeId};
    use moim_protocol::api::{Action, Expiry, Failure, Found, ReadId};
    use moim_protocol::membership::MemberInfo;
    use moim_protocol::{Boot, Request};
    use moim_script::{Environment, Limits, ScriptRunner};
    use moim_storage::Family;
    use moim_storage::faulty::FaultyEngine;
    use moim_storage::memory::MemoryEngine;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::task::LocalSet;

    use super::*;
    use crate::alone;
    use crate::disk::Syncing;
    use crate::links::Trust;

    fn boot() -> Boot {
        let member = Member {
            node: NodeId(1),
            machine: MachineId(1),
            zone: "z".to_owned(),
            dc: "d".to_owned(),
            weight: 1,
        };
        let info = MemberInfo {
            member,
            peer_address: "127.0.0.1:1".to_owned(),
            redis_address: String::new(),
            cluster_address: String::new(),
            http_address: String::new(),
        };
        Boot { ..Boot::on_empty_disk(info) }
    }

    fn scripts() -> ScriptRunner {
        let environment = Environment {
            call: |_, _, _| unreachable!("these tests run no scripts"),
            permits: |_, _| None,
            wall_micros: crate::clock::wall_micros,
            redis_version: "7.0.0",
        };
        ScriptRunner::new(environment, Limits::default())
    }

    fn request(action: Action) -> Request {
        let key = Bytes::from_static(b"key");
        Request { namespace: NamespaceId(0), key, action, r: None, w: None, timeout_ms: None }
    }

    fn put(value: &'static str) -> Request {
        request(Action::Put { value: value.into(), expiry: Expiry::Default, context: None })
    }

    fn run<F: Future>(test: impl FnOnce(NodeHandle) -> F) -> F::Output {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let local = LocalSet::new();
        local.block_on(&runtime, async {
            let (handle, task) =
                alone(moim_node::Node::new, boot(), Arc::new(MemoryEngine::new(None)), scripts())
                    .unwrap();
            drop(tokio::task::spawn_local(task));
            test(handle).await
        })
    }

    fn value(outcome: Outcome) -> Option<Bytes> {
        match outcome {
            Outcome::Found(Found { versions, .. }) => {
                versions.into_iter().next().and_then(|version| version.value().cloned())
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_single_node_stores_its_writes() {
        run(|handle| async move {
            while handle.view(|node| node.readiness().is_err()) {
                tokio::task::yield_now().await;
            }
            assert_eq!(value(handle.request(request(Action::Get)).await), None);
            let written = handle.request(put("1")).await;
            assert!(matches!(written, Outcome::Written { .. }), "{written:?}");
            assert_eq!(value(handle.request(request(Action::Get)).await).unwrap(), "1");
        });
    }

    #[test]
    fn requests_of_one_pass_share_a_turn_and_callbacks_may_ask_again() {
        run(|handle| async move {
            while handle.view(|node| node.readiness().is_err()) {
                tokio::task::yield_now().await;
            }
            // The first write also brings the key into memory and persists the clock's bound.
            handle.request(put("0")).await;
            let before = handle.view(|node| node.stats().commits);
            let (sender, receiver) = tokio::sync::oneshot::channel();
            for _ in 0..10 {
                handle.submit(put("1"), Box::new(|_| {}));
            }
            let again = handle.clone();
            handle.submit(
                put("2"),
                Box::new(move |_| {
                    let got = move |outcome| sender.send(outcome).unwrap();
                    again.submit(request(Action::Get), Box::new(got));
                }),
            );
            assert_eq!(value(receiver.await.unwrap()).unwrap(), "2");
            assert_eq!(handle.view(|node| node.stats().commits) - before, 1, "one batch for all");
        });
    }

    #[test]
    fn a_node_that_no_longer_serves_answers_its_clients_and_has_no_connections() {
        run(|handle| async move {
            // A loop of its own, whose links can be seen.
            let links = handle.links(Trust::in_anybody());
            let disk =
                Disk::inline(Arc::new(MemoryEngine::new(None)), Rc::clone(&handle.shared().inbox));
            let mut task = TurnTask::new(handle.clone(), disk, Rc::clone(&links));
            handle.input(Input::DiskFailed("worn out".to_owned()));
            task.pass(Instant::now());
            assert!(links.is_closed());
            let outcome = handle.request(request(Action::Get)).await;
            assert!(matches!(outcome, Outcome::Failed(Failure::Stopped(_))), "{outcome:?}");
        });
    }

    #[test]
    fn a_load_that_needs_the_disk_is_answered() {
        run(|handle| async move {
            // A loop of its own, whose engine answers nothing from memory.
            let inbox = Rc::clone(&handle.shared().inbox);
            let engine = Arc::new(FaultyEngine::new(MemoryEngine::new(None)));
            let disk = Disk::threaded(engine, Rc::clone(&inbox), Syncing::EveryGroup).unwrap();
            let mut task = TurnTask::new(handle.clone(), disk, handle.links(Trust::in_anybody()));
            let id = ReadId(u64::MAX);
            task.disk.load(id, Family::Data, Bytes::from_static(b"key"));
            task.pass(Instant::now());
            task.disk.flush();
            let mut inputs = Vec::new();
            let is_answered = (0..5_000).any(|_| {
                std::thread::sleep(Duration::from_millis(1));
                inbox.take(&mut inputs);
                inputs.iter().any(|input| matches!(input, Input::Loaded(of, Ok(None)) if *of == id))
            });
            assert!(is_answered, "{inputs:?}");
        });
    }

    /// Runs `left` reads. Each is submitted during the previous one, as if by another thread.
    fn chain(handle: &NodeHandle, left: &Rc<Cell<u32>>) {
        let Some(next) = left.get().checked_sub(1) else { return };
        left.set(next);
        let (again, rest) = (handle.clone(), Rc::clone(left));
        let reply = Box::new(move |_| chain(&again, &rest));
        let id = handle.shared().waiting.borrow_mut().insert(reply, std::time::Instant::now());
        handle.mailbox().push(Input::Request(id, request(Action::Get)));
    }

    #[test]
    fn sockets_are_read_although_other_threads_always_have_something() {
        run(|handle| async move {
            let (mut here, mut there) = tokio::net::UnixStream::pair().unwrap();
            there.write_all(b"x").await.unwrap();
            let left = Rc::new(Cell::new(10_000));
            chain(&handle, &left);
            here.read_exact(&mut [0]).await.unwrap();
            assert!(left.get() > 9_000, "{} more", left.get());
        });
    }

    #[test]
    fn the_turn_runs_behind_all_tasks_that_are_ready() {
        run(|handle| async move {
            while handle.view(|node| node.readiness().is_err()) {
                tokio::task::yield_now().await;
            }
            handle.request(put("0")).await;
            let before = handle.view(|node| node.stats().commits);
            let ask = |handle: NodeHandle| async move { handle.request(put("1")).await };
            let tasks: Vec<_> =
                (0..50).map(|_| tokio::task::spawn_local(ask(handle.clone()))).collect();
            for task in tasks {
                assert!(matches!(task.await.unwrap(), Outcome::Written { .. }));
            }
            let commits = handle.view(|node| node.stats().commits) - before;
            assert_eq!(commits, 1, "fifty connections, one batch");
        });
    }
}
