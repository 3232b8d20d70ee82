//! Dispatches each input, peer message and completed disk read to the part of the node that
//! handles it.

use bytes::Bytes;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{
    Action, Effect, Input, ListedPage, Outcome, ReadId, ReplicaError, Request,
};
use moim_protocol::exchange::{ExchangeQuestion, Terms};
use moim_protocol::message::{
    MembershipMessage, Message, OpId, OverviewMessage, ReadPart, WriteResult,
};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Asker;
use moim_replication::anti_entropy::check_terms;
use moim_replication::replica::{HintRequest, LoadResult, Replica, Work};
use moim_state::node_state::{NOTHING, Task, Timer, long_work};
use moim_state::overload::prefers_waiting;

use super::Node;

/// More tasks and local messages than any turn should need. Reaching it reveals an endless loop.
const LOCAL_STEPS_MAX: u64 = 1 << 20;

impl Node {
    pub(super) fn on_input(&mut self, input: Input) {
        let Some(input) = self.unless_long_work(input) else { return };
        let Some(input) = self.unless_held_for_cut(input) else { return };
        let Some(input) = self.unless_held_for_moment(input) else { return };
        self.dispatch(input);
    }

    /// Keeps a large request back until its announcement has left. Other requests get more time after an announcement.
    #[inline]
    fn unless_long_work(&mut self, mut input: Input) -> Option<Input> {
        if let Input::Request(_, request) = &mut input {
            let state = &mut self.state;
            if state.announces_long_work(long_work::stall_ms_of(request)) {
                state.timers.set(state.now.mono_ms + 1, Timer::LongWork);
                self.long_work.push(input);
                return None;
            }
            state.allow_for_long_work(request);
        }
        Some(input)
    }

    /// Handles an input that no hold keeps back.
    pub(super) fn dispatch(&mut self, input: Input) {
        let state = &mut self.state;
        match input {
            Input::Request(id, Request { action: Action::Moment(asked), .. }) => {
                self.moments.ask(id, *asked, state);
            }
            Input::TransferRequest(id, request) if super::cut::is_about_cut(&request) => {
                self.on_cut_request(id, &request);
            }
            Input::Request(id, request) if super::cut::is_about_cut(&request) => {
                self.on_cut_request(id, &request);
            }
            _ if let Some((id, failure)) = self.undecided_switches.reject(&input, state) => {
                state.effects.push(Effect::Reply(id, Outcome::Failed(failure)));
            }
            Input::Request(id, request) if state.awaits_restore(&request) => {
                state.reject_as_restoring(id);
            }
            Input::SilentRequest(id, request) if state.awaits_restore(&request) => {
                state.reject_as_restoring(id);
            }
            Input::Request(id, request) if prefers_waiting(&request, &state.options) => {
                self.coordinator.delivery_mut().coordinate_for_client(id, request, state);
            }
            Input::Request(id, request) => {
                self.coordinator.delivery_mut().on_request(id, request, state);
            }
            Input::SilentRequest(id, request) | Input::TransferRequest(id, request) => {
                self.coordinator.delivery_mut().on_silent_request(id, *request, state);
            }
            Input::RequestAfter(id, request, token)
                if request.action.is_read() && !state.awaits_restore(&request) =>
            {
                self.coordinator.delivery_mut().on_request_after(id, *request, token, state);
            }
            Input::RequestAfter(id, request, _) => self.dispatch(Input::Request(id, *request)),
            Input::Abandon(requests) => self.coordinator.delivery_mut().abandon(&requests, state),
            Input::Channels(request) => self.channels.on_request(*request, state),
            Input::Tracking(request) => self.invalidation.on_request(*request, state),
            Input::Peer(from, message) => self.on_peer(from, message),
            Input::PeerUp(hello) => self.on_peer_up(&hello),
            Input::PeerDown(node) => self.on_peer_down(node),
            Input::Durable(batch) => state.on_durable(batch),
            Input::Reading(id) => self.replica.note_disk(id),
            Input::Loaded(id, result) => self.on_loaded(id, result),
            Input::Listed(id, page) => self.on_listed(id, page),
            Input::PinRead(id, read) => Replica::on_pin_read(id, *read, state),
            Input::DiskFailed(reason) => self.halt(reason),
            Input::EngineExcess(bytes) => state.store.shrink_cache(bytes, &state.options),
            Input::Reloaded(options) => state.rate_limiter.set_rates(&options),
            Input::DiskRoom(room) => state.set_disk_room(room),
            Input::Usage(usage) => state.set_usage(usage),
            Input::ChangeRing(change) => self.ring_change.on_request(change, state),
            Input::Define(definition) => self.ring_change.define(*definition, state),
            Input::ConfirmRecord(id) => self.ring_change.confirm(id, state),
            Input::Recover(request) => self.recovery.begin(request, state),
            Input::Repair(repair) => self.anti_entropy.on_repair(repair, state),
            Input::Evict(namespace, key, age_ms) => self.evict_key(namespace, key, age_ms),
            Input::OtherCluster(is_named) => state.is_in_wrong_cluster = is_named,
            Input::ClosedToClients => self.on_closed_to_clients(),
            Input::Stop => {
                self.on_stop();
                self.anti_entropy.stop();
            }
            // Already handled at the start of the turn.
            Input::Queued(_) => {}
        }
    }

    /// Runs the queued tasks, and delivers the messages that this node has sent to itself.
    pub(super) fn run_local(&mut self) {
        let own = self.state.own();
        for step in 0_u64.. {
            debug_assert!(step < LOCAL_STEPS_MAX, "a turn is in an endless loop");
            if let Some(task) = self.state.tasks.pop_front() {
                self.on_task(task);
            } else if let Some(message) = self.state.local.pop_front() {
                self.on_message(own, message);
            } else {
                return;
            }
        }
    }

    /// Runs the tasks that parts have queued for each other.
    pub(super) fn run_tasks(&mut self) {
        while let Some(task) = self.state.tasks.pop_front() {
            self.on_task(task);
        }
    }

    fn on_task(&mut self, task: Task) {
        let state = &mut self.state;
        match task {
            Task::MakeSibling(write) => self.replica.work(Work::MakeSibling(write), state),
            Task::MakeSiblings(writes) => self.replica.on_atomic_siblings(writes, state),
            Task::SiblingMade(number, made) => {
                self.coordinator.quorums_mut().on_sibling_made(number, made, state);
            }
            Task::RetryWrite(owner, lacking) => {
                self.replica.add_write_retry(owner, *lacking, state);
            }
            Task::SendToRegion(owner, write) => self.replica.queue_for_region(owner, &write, state),
            Task::Fetch(op, holder, stub) => self.replica.fetch_for_read(op, holder, *stub, state),
            Task::Fetched(op, _, whole) if self.consensus.awaits_elements(op) => {
                self.consensus.on_elements(op, whole, state);
            }
            Task::Fetched(op, holder, whole) => {
                self.coordinator.on_fetched(op, holder, whole, state);
            }
            Task::Referral => drop(self.coordinator.continue_referral(state)),
            Task::Evict(victims) => self.replica.evict_all(victims, state),
            Task::Fence(task) => self.on_fence_task(task),
            Task::QuorumReply(reply) => self.leases.send_reply(*reply, state),
            Task::ReadSnapshot(id) => self.send_snapshot(id),
            Task::Adopt(record) => self.adopt_record(*record),
            Task::TakeEarly => {
                self.follow_groups();
                self.take_early();
            }
        }
    }

    pub(super) fn on_peer(&mut self, from: NodeId, message: Message) {
        let state = &mut self.state;
        let (was_skipped, record) = state.peers.heard(from, state.now.mono_ms, &state.options);
        state.watch_if_working(from, &message);
        if was_skipped {
            self.may_have_other_links = true;
            self.replica.deliver(from, state);
        }
        let message =
            if record == self.own_record() { Some(message) } else { self.screen(from, message) };
        if let Some(mut message) = message {
            self.state.restore_budget(&mut message);
            self.on_message(from, message);
        }
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of message")]
    pub(super) fn on_message(&mut self, from: NodeId, message: Message) {
        let state = &mut self.state;
        match message {
            Message::Ping => state.send_plain(from, Message::Pong),
            Message::Write { op, namespace, key, object, budget_ms } => {
                state.stats.replica_requests += 1;
                let asker = state.asker(from, op, budget_ms);
                self.on_write(asker, (namespace, &key), object);
            }
            Message::WriteBack { op, write } => {
                self.replica.on_write_back(state.asker(from, op, write.budget_ms), *write, state);
            }
            Message::Clock(message) => state.on_clock_message(from, message),
            Message::DiskFull(is_full) => state.on_disk_full(from, is_full),
            Message::Relay { op, write } => self.replica.on_relay(op, *write, state),
            Message::RelayStep(step) => self.replica.on_relayed_step(*step, state),
            Message::Lag(message) => self.on_lag(from, &message),
            Message::Hint { op, namespace, key, owner, object, budget_ms } => {
                let asker = state.asker(from, op, budget_ms);
                self.replica.on_hint(asker, HintRequest { namespace, key, owner, object }, state);
            }
            Message::WriteReply { op, result } => self.on_write_reply(from, op, result),
            Message::AtomicWrite(atomic) => self.replica.on_atomic_write(from, &atomic, state),
            Message::AtomicWriteReply(results) => self.on_atomic_write_reply(from, results),
            Message::Consensus(message) => self.on_consensus(from, *message),
            Message::Fence(message) => self.on_fence(from, *message),
            Message::CatchUp(message) => self.replica.on_catch_up(from, *message, state),
            Message::Read { op, namespace, key, want, is_use, budget_ms } => {
                let asker = state.asker(from, op, budget_ms);
                self.on_read(asker, (namespace, &key), (want, is_use));
            }
            Message::ReadReply { op, result, from_disk, complete } => {
                self.coordinator
                    .quorums_mut()
                    .on_read_reply(from, op, result, from_disk, complete, state);
            }
            Message::ReadDigests(id, requests) => self.on_read_digests(from, id, requests),
            Message::Digests(id, replies) => {
                self.coordinator.quorums_mut().on_digests(from, id, replies, state);
            }
            Message::Copies(id, message) => self.on_copies_message(from, id, *message),
            Message::ReadSnapshot(id, keys) => self.on_read_snapshot(from, id, &keys),
            Message::Snapshot(id, digest) => self.on_snapshot(from, id, digest),
            Message::Forward { op, request, budget_ms, pair_bytes_max } => {
                let delivery = self.coordinator.delivery_mut();
                delivery.on_forward(from, op, *request, budget_ms, pair_bytes_max, state);
            }
            Message::ForwardReply { op, outcome } => self.on_forward_reply(from, op, outcome),
            Message::Overview(_) | Message::Exchange { .. } => {
                if let Some(message) = self.fence.pass_barrier(from, message, state) {
                    self.on_question(from, message);
                }
            }
            Message::ExchangeReply { op, result } => {
                self.salvage_merge.on_joined(op, result.is_ok());
                self.anti_entropy.on_exchange_reply(from, op, result, state);
            }
            Message::Handover { op } => self.coordinator.delivery_mut().on_handover(from, op),
            Message::HandedOver { op } => {
                self.coordinator.delivery_mut().on_handed_over(from, op, state);
            }
            Message::Membership(message) => self.on_membership(from, message),
            Message::Channels(message) => self.channels.on_message(from, *message, state),
            Message::Limits(message) => self.on_limits(from, *message),
            Message::Tracking(message) => self.invalidation.on_message(from, *message, state),
            Message::Lease(id, message) => self.on_lease((from, id), *message),
            Message::Cut(id, message) => self.on_cut_message(from, id, *message),
            Message::Gossip(entries) => self.on_gossip(from, entries),
            Message::Unsupported { op } => self.on_unsupported(from, op),
            Message::Unknown { op: Some(op) } => {
                state.send_plain(from, Message::Unsupported { op });
            }
            Message::Complete { until } => self.stability.on_complete(from, until, state),
            Message::Shrunk(shrunk) => self.replica.on_shrunk(&shrunk, state),
            Message::Pong | Message::Unknown { op: None } => {}
        }
    }

    /// Handles a message about many keys.
    pub(super) fn on_question(&mut self, from: NodeId, message: Message) {
        match message {
            Message::Overview(message) => self.on_overview(from, message),
            Message::Exchange { op, terms, ask } => {
                let asker = self.state.asker(from, op, self.state.options.exchange_answer_ms);
                self.on_exchange(asker, &terms, *ask);
            }
            other => unreachable!("the message is about one key: {other:?}"),
        }
    }

    fn on_forward_reply(&mut self, from: NodeId, op: OpId, outcome: Outcome) {
        self.coordinator.delivery_mut().on_forward_reply(from, op, outcome, &mut self.state);
    }

    fn on_atomic_write_reply(&mut self, from: NodeId, results: Vec<(OpId, WriteResult)>) {
        if let Some(&(op, _)) = results.first()
            && self.replica.on_region_reply(
                from,
                op,
                results.iter().map(|it| &it.1),
                &mut self.state,
            )
        {
            return;
        }
        for (op, result) in results {
            self.on_write_reply(from, op, result);
        }
    }

    /// Dispatches the messages about the cluster's members and its record.
    fn on_membership(&mut self, from: NodeId, message: MembershipMessage) {
        let state = &mut self.state;
        match message {
            MembershipMessage::Founding { digest } => self.on_founding(from, digest),
            MembershipMessage::Record(record) => self.on_record(from, *record),
            MembershipMessage::Settings(settings) => self.on_settings(from, *settings),
            MembershipMessage::Duplicate { peer_address, .. } => self.on_duplicate(peer_address),
            MembershipMessage::Join => self.ring_change.on_join(from, state),
            MembershipMessage::Withdraw => self.on_withdraw(),
            MembershipMessage::Adopted { version } => self.on_adopted(from, version),
            MembershipMessage::Moving { version, progress } => {
                self.ring_change.on_moving(from, version, progress, state);
            }
            MembershipMessage::Checked { version, namespace, is_empty } => {
                self.ring_change.on_checked(from, (version, namespace), is_empty, state);
            }
            MembershipMessage::Lifetimes(report) => {
                self.ring_change.on_lifetimes(from, *report, state);
            }
            MembershipMessage::Vote { version, ballot, vote } => {
                self.on_vote(from, version, ballot, *vote);
            }
            MembershipMessage::Recovery(message) => self.on_recovery(from, *message),
            MembershipMessage::Draining => {
                state.peers.leaves(from, state.now.mono_ms);
                state.send_plain(from, Message::Membership(MembershipMessage::DrainHeard));
            }
            MembershipMessage::DrainHeard => state.drain.heard_by(from),
        }
    }

    /// Dispatches the requests and replies that are not about a single key.
    fn on_overview(&mut self, from: NodeId, message: OverviewMessage) {
        if let Some(reply) = self.overview_of_groups(&message) {
            return self.state.send_plain(from, Message::Overview(reply));
        }
        let state = &mut self.state;
        match message {
            OverviewMessage::Keys { op, namespace, range, budget_ms } => {
                let asker = state.asker(from, op, budget_ms);
                self.replica.on_keys(asker, namespace, *range, state);
            }
            OverviewMessage::KeysReply { op, result } => {
                self.coordinator.quorums_mut().on_keys_reply(from, op, *result, state);
            }
            OverviewMessage::Count { op, namespace, from: first, budget_ms } => {
                let asker = state.asker(from, op, budget_ms);
                Replica::on_count(asker, namespace, first, state);
            }
            OverviewMessage::CountReply { op, result } => {
                self.coordinator.quorums_mut().on_count_reply(from, op, result, state);
            }
            OverviewMessage::Objects { op, question } => {
                let asker = state.asker(from, op, question.budget_ms);
                self.replica.on_objects(asker, *question, state);
            }
            OverviewMessage::ObjectsReply { op, result } => {
                self.coordinator.quorums_mut().on_objects_reply(from, op, *result, state);
            }
            OverviewMessage::Heat { op } => {
                let fitness = self.consensus.add_to(self.ring_change.fitness(state), state);
                self.coordinator.quorums_mut().on_heat(from, op, fitness, state);
            }
            OverviewMessage::HeatReply { report, .. } if state.joins() => {
                self.ring_change.on_report(from, report);
            }
            OverviewMessage::HeatReply { op, report } => {
                self.coordinator.quorums_mut().on_heat_reply(from, op, Ok(report), state);
            }
        }
    }

    pub(super) fn on_write(&mut self, asker: Asker, at: (NamespaceId, &[u8]), object: Bytes) {
        let (is_own, state) = (asker.node == self.state.own(), &mut self.state);
        match is_own.then(|| self.coordinator.quorums().written(asker.op, &object)).flatten() {
            Some(own) => {
                let key = (own.target.namespace, own.target.key());
                debug_assert_eq!(key, at, "an operation has one key");
                self.replica.on_own_write(asker, own, state);
            }
            None => self.replica.on_write(asker, at, object, state),
        }
    }

    /// `want` also says whether the read is a use of the key.
    pub(super) fn on_read(
        &mut self,
        asker: Asker,
        at: (NamespaceId, &[u8]),
        want: (ReadPart, bool),
    ) {
        self.state.stats.replica_requests += 1;
        if self.fence.holds_read(asker, at, want, &mut self.state) {
            return;
        }
        // A hinted read looks in the hint store, so it cannot take the shortcut for owners.
        let is_own = asker.node == self.state.own() && want.0 != ReadPart::Hinted;
        let state = &mut self.state;
        match is_own.then(|| self.coordinator.quorums().read_target(asker.op)).flatten() {
            Some(own) => {
                debug_assert_eq!((own.namespace, own.key()), at, "an operation has one key");
                self.replica.on_own_read(asker, own, want, state);
            }
            None => self.replica.on_read(asker, at, want, state),
        }
    }

    fn on_write_reply(&mut self, from: NodeId, op: OpId, result: WriteResult) {
        let state = &mut self.state;
        if let Some(result) = self.coordinator.quorums_mut().on_write_reply(from, op, result, state)
        {
            self.replica.on_delivery(from, op, &result, state);
        }
    }

    /// Handles a peer's question in an anti-entropy exchange.
    fn on_exchange(&mut self, asker: Asker, terms: &Terms, ask: ExchangeQuestion) {
        let state = &mut self.state;
        match (check_terms(terms, state), ask) {
            (Err(why), _) => {
                let refusal = Message::ExchangeReply { op: asker.op, result: Err(why) };
                state.send(asker.node, NOTHING, refusal);
            }
            (Ok(()), ExchangeQuestion::Object { namespace, key, object }) => {
                // In a refill or a move, each owner fetches its own copy.
                let passes_on = !terms.inherits && self.anti_entropy.crosses_regions(asker, state);
                self.replica.on_exchanged(asker, (namespace, &key), object, passes_on, state);
            }
            (Ok(()), ask) => self.anti_entropy.on_exchange(asker, terms, ask, state),
        }
    }

    /// Handles the reply of a peer that runs an older version and does not understand the request.
    fn on_unsupported(&mut self, from: NodeId, id: OpId) {
        let state = &mut self.state;
        if !self.coordinator.delivery_mut().refused(id, from, ReplicaError::Unsupported, state)
            && !self.anti_entropy.question_failed(id, state)
            && !self.replica.delivery_failed(id, state)
        {
            // Such a peer never hands over keys, so do not wait for it.
            self.coordinator.delivery_mut().on_handed_over(from, id, state);
        }
    }

    fn on_loaded(&mut self, id: ReadId, result: Result<Option<Bytes>, String>) {
        if self.consensus.awaits_read(id) {
            return self.consensus.on_loaded(id, result, &mut self.state);
        }
        if self.anti_entropy.awaits_load(id) {
            return self.anti_entropy.on_loaded(id, result, &mut self.state);
        }
        let found = match result.map(|found| found.map(StoredObject::decode).transpose()) {
            Ok(Ok(stored)) => LoadResult::Read(stored),
            Ok(Err(_)) => {
                self.state.stats.undecodable += 1;
                LoadResult::Unreadable
            }
            Err(_) => {
                self.state.stats.disk_reads_failed += 1;
                LoadResult::Unreadable
            }
        };
        let unreadable = matches!(found, LoadResult::Unreadable);
        let Some((key, waiting)) = self.replica.loaded(id, found, &mut self.state) else { return };
        for work in waiting {
            if unreadable {
                self.replica.refuse(work, ReplicaError::Disk, &mut self.state);
            } else {
                self.replica.work(work, &mut self.state);
            }
            self.run_local();
        }
        self.state.store.end_load(&key);
    }

    /// Passes a page that was read from disk to the part that asked for it.
    fn on_listed(&mut self, id: ReadId, page: Result<ListedPage, String>) {
        let state = &mut self.state;
        state.listed(id);
        if self.consensus.awaits_read(id) {
            return self.consensus.on_listed(id, page.ok(), state);
        }
        if self.salvage_merge.supplier().awaits(id) {
            let own_copy = |place| self.consensus.copy_of(place);
            return self.salvage_merge.supplier().on_listed(id, page.ok(), own_copy, state);
        }
        if state.deadlines.awaits_page(id) {
            return state.on_deadline_page(id, page.as_ref().ok());
        }
        if self.replica.awaits_hints(id) {
            return self.replica.on_hints_listed(page, state);
        }
        if self.replica.awaits_objects(id) {
            return self.replica.on_objects_listed(id, page, state);
        }
        if self.replica.awaits_rows(id) {
            return self.replica.on_rows(id, page, state);
        }
        if self.replica.awaits_removal_chunk(id) {
            return self.replica.on_removal_chunk(page, state);
        }
        if self.ring_change.awaits_page(id) {
            return self.ring_change.on_page(id, &page, state);
        }
        if self.metering.awaits_page(id) {
            return self.metering.on_page(page.ok(), state);
        }
        if self.eviction.awaits_page(id) {
            return self.on_eviction_page(id, page.ok());
        }
        if self.stability.awaits_page(id) {
            for target in self.stability.on_page(page.ok(), Replica::may_forget, state) {
                // An open vote may hold a refresh as a delta, which needs the stored elements.
                if !self.fence.reserves(&target) {
                    self.replica.work(Work::Forget { target }, state);
                }
            }
            return self.stability.continue_sweep(state);
        }
        state.stats.disk_reads_failed += u64::from(page.is_err());
        let is_known = self.replica.on_listed(id, &page, state);
        if !is_known {
            self.anti_entropy.on_listed(id, page, state);
        }
    }

    /// Advances the stable time, reports it to the other owners, and continues the sweep.
    pub(super) fn on_stability_tick(&mut self) {
        let state = &mut self.state;
        let next = state.now.mono_ms + u64::from(state.options.stability_tick_ms);
        state.timers.set(next, Timer::Stability);
        if state.readiness().is_err() || state.avoids_stamps() {
            return;
        }
        // Advance the clock, so that the low watermark and the stable time advance even when there
        // are no writes.
        if state.clock.last().millis() < state.now.wall_ms {
            state.stamp();
        }
        let pending = self.low_watermark();
        self.stability.advance(pending, &mut self.state);
        self.stability.tick_sweep(Replica::may_forget, &mut self.state);
    }
}
