//! Connects nodes to the event queue. It turns events into a node's inputs, runs the node's turn,
//! and turns the resulting effects into new events.

use bytes::Bytes;
use moim_node::Node;
use moim_protocol::api::pin::PinWork;
use moim_protocol::api::{ListedPage, ReadId};
use moim_protocol::membership::Hello;
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::message::wide::WideMessage;
use moim_protocol::message::{CatchUpMessage, Message};
use moim_protocol::{Effect, Input, keyspace, wire};
use moim_storage::Family;

use super::kinds::Kind;
use super::network::{Connection, Link};
use super::routers::Routers;
use super::server::LongTurn;
use super::{Event, World, consistent};
use crate::plan::Workload;
use crate::step::CommandLists;

/// The shortest delay of a wake-up, because a real loop takes time too.
const WAKE_US_MIN: u64 = 50;

impl World {
    fn is_run(&self, node: usize, start: u32) -> bool {
        self.servers[node].is_up() && self.servers[node].starts == start
    }

    /// Adds an input to a running node's inbox, and schedules a turn.
    pub(super) fn hand(&mut self, node: usize, input: Input) {
        if !self.servers[node].is_up() {
            return;
        }
        self.servers[node].inbox.push(input);
        self.plan_turn(node);
    }

    pub(super) fn plan_turn(&mut self, node: usize) {
        let delay_us = self.chance.turns.delay(30, 5_000);
        let server = &mut self.servers[node];
        if !server.is_up() || server.turn_planned || server.paused {
            return;
        }
        server.turn_planned = true;
        self.queue.plan(self.now_us + delay_us, Event::Turn { node, start: server.starts });
    }

    pub(super) fn turn(&mut self, node: usize, start: u32) {
        if !self.is_run(node, start) {
            return;
        }
        self.turns += 1;
        self.set_page_errors(node);
        self.run_page_jobs(node);
        let heard = self.peers_past_their_snapshots(node, &self.servers[node].inbox);
        let server = &mut self.servers[node];
        server.turn_planned = false;
        if server.paused || server.long_turn == LongTurn::Running {
            return;
        }
        let now = server.now(self.now_us);
        let mut inputs = std::mem::take(&mut server.inbox);
        for input in &inputs {
            self.trace.line(self.now_us, format_args!("n{node} < {input:?}"));
        }
        let (mut effects, has_inputs) = (Vec::new(), !inputs.is_empty());
        if let Some(running) = &mut server.node {
            running.turn(now, &mut inputs, &mut effects, &mut CommandLists);
        }
        self.watch_fallbacks(node);
        self.watch_time(node);
        self.check_lag(node);
        if let (LongTurn::Next(lasts_us), true) = (self.servers[node].long_turn, has_inputs) {
            self.count_fault("long turns");
            (self.servers[node].long_turn, self.stirred_us) = (LongTurn::Running, self.now_us);
            return self
                .queue
                .plan(self.now_us + lasts_us, Event::TurnEnded { node, start, effects });
        }
        self.end_turn(node, effects);
        self.watch_witness(node, &heard);
    }

    /// Whether a node is in a long turn. Healing does not cut such a turn short.
    pub(crate) fn has_long_turn(&self) -> bool {
        self.servers.iter().any(|server| server.is_up() && server.long_turn == LongTurn::Running)
    }

    pub(super) fn end_long_turn(&mut self, node: usize, start: u32, effects: Vec<Effect>) {
        if self.is_run(node, start) {
            (self.servers[node].long_turn, self.stirred_us) = (LongTurn::None, self.now_us);
            self.end_turn(node, effects);
            self.plan_turn(node);
        }
    }

    fn end_turn(&mut self, node: usize, effects: Vec<Effect>) {
        for effect in effects {
            self.trace.line(self.now_us, format_args!("n{node} > {effect:?}"));
            self.carry_out(node, effect);
        }
        self.watch_old_disk(node);
        self.begin_sync(node);
        self.plan_wake(node);
    }

    fn plan_wake(&mut self, node: usize) {
        let late_us = self.chance.turns.delay(100, 3_000);
        let server = &mut self.servers[node];
        let Some(due_ms) = server.node.as_ref().and_then(Node::wake_mono_ms) else {
            return;
        };
        let at_us = server.true_us(due_ms).max(self.now_us + WAKE_US_MIN) + late_us;
        if server.wake_us.is_none_or(|planned_us| planned_us > at_us) {
            server.wake_us = Some(at_us);
            self.queue.plan(at_us, Event::Wake { node, start: server.starts });
        }
    }

    pub(super) fn wake(&mut self, node: usize, start: u32) {
        if !self.is_run(node, start) || self.servers[node].wake_us != Some(self.now_us) {
            return;
        }
        self.servers[node].wake_us = None;
        self.plan_turn(node);
    }

    fn carry_out(&mut self, node: usize, effect: Effect) {
        match effect {
            Effect::Commit(id, batch) => {
                self.note_dropped_keys(node, &batch);
                self.check_written_bytes(node, &batch);
                let paged = self.plan.large_collection_bytes.map(|_| batch.clone());
                self.servers[node].disk.commit(id, batch);
                self.check_pages(node, &paged.unwrap_or_default());
            }
            Effect::Load(id, family, key) => self.load(node, id, (family, key)),
            Effect::List { id, family, from, to, limit } => {
                let page = self.servers[node].disk.list(family, &from, &to, limit);
                self.plan_page(node, id, (family, &from), page);
            }
            Effect::ListSummaries(id, read) => {
                let page = self.servers[node].disk.list_summaries(&read);
                self.plan_page(node, id, (Family::Data, &read.from), page);
            }
            Effect::Pin(work) => match *work {
                PinWork::Take(_, view) => view.fill(self.servers[node].disk.snapshot()),
                PinWork::Read(read) => {
                    self.plan_disk_read(node, self.servers[node].list_slow_us, read.run());
                }
                PinWork::Drop(_) => {}
            },
            Effect::Send(to, message) => self.send(node, to, message),
            Effect::Reply(id, outcome) if Routers::has_sent(id) => {
                self.reply_to_router(node, id, outcome);
            }
            Effect::Reply(request, outcome) => self.reply(node, request, outcome),
            Effect::Token(request, token) => drop(self.tokens.insert(request.0, token)),
            Effect::Channels(event) => match *event {
                moim_protocol::pubsub::ChannelEvent::WakeUp(keys) => {
                    self.wake_blocked_clients(node, keys);
                }
                other => {
                    if matches!(other, moim_protocol::pubsub::ChannelEvent::Lost(_)) {
                        self.subscribe_to_expiries(node);
                    }
                    self.channel_events.push(other);
                }
            },
            Effect::Disconnect(peer, _) => self.disconnect(node, peer),
            // All simulated nodes already dial each other.
            Effect::Introduced(_) | Effect::Learned(_) => {}
            Effect::Adopted(record) => {
                self.stirred_us = self.now_us;
                self.count("records adopted");
                if !record.one_slot.is_empty() {
                    self.count("records adopted with one slot");
                }
                self.servers[node].record_version = record.version;
                self.servers[node].adopted_us = self.now_us;
                if record.member(self.servers[node].id()).is_none() {
                    self.leaves(node);
                }
                self.upgrade_founders();
            }
            Effect::Warning(text) => self.warnings.push(text),
            Effect::Halted(_) => {
                self.count("nodes halted");
                self.restart_cancelled_joiner(node);
            }
        }
    }

    /// Delivers a page that starts at this key after the disk's delay, unless the read fails.
    fn plan_page(
        &mut self,
        node: usize,
        id: ReadId,
        (family, from): (Family, &Bytes),
        page: ListedPage,
    ) {
        let page = if self.fails_to_read(node) { Err("simulated".to_owned()) } else { Ok(page) };
        let server = &self.servers[node];
        let is_slow = self.is_slow_to_list(node, family, from);
        let slow_us = server.list_slow_us + if is_slow { server.page_slow_us } else { 0 };
        self.plan_disk_read(node, slow_us, Input::Listed(id, page));
    }

    /// Whether a page that starts at this key has rows of a collection, or keys of a consistent group.
    fn is_slow_to_list(&self, node: usize, family: Family, from: &Bytes) -> bool {
        let is_of_group = || {
            keyspace::split_data_key(from)
                .is_some_and(|(namespace, ..)| namespace == consistent::namespace())
        };
        self.servers[node].page_slow_us > 0
            && family == Family::Data
            && (keyspace::place_of_row(from).is_some() || is_of_group())
    }

    /// A read may see the disk at any moment from when it was asked for until it is answered.
    fn load(&mut self, node: usize, id: ReadId, key: (Family, Bytes)) {
        self.count("disk reads");
        if self.fails_to_read(node) {
            return self.plan_disk_read(node, 0, Input::Loaded(id, Err("simulated".to_owned())));
        }
        if self.chance.disks.chance(500) {
            let held = self.servers[node].disk.get(key.0, &key.1);
            return self.plan_disk_read(node, 0, Input::Loaded(id, Ok(held)));
        }
        let (at_us, start) = (self.disk_us(node), self.servers[node].starts);
        self.queue.plan(at_us, Event::DiskReadNow { node, start, id, key });
    }

    fn fails_to_read(&mut self, node: usize) -> bool {
        let per_mille = self.plan.shape.read_errors.max(self.servers[node].read_errors);
        let failed = self.servers[node].has_failed_disk() || self.chance.disks.chance(per_mille);
        if failed {
            self.count("reads failed");
        }
        failed
    }

    fn plan_disk_read(&mut self, node: usize, slow_us: u64, input: Input) {
        let (at_us, start) = (self.disk_us(node) + slow_us, self.servers[node].starts);
        self.queue.plan(at_us, Event::DiskRead { node, start, input: Box::new(input) });
    }

    fn disk_us(&mut self, node: usize) -> u64 {
        let slow_us = self.servers[node].disk_slow_us + self.servers[node].read_slow_us;
        self.now_us + slow_us + self.chance.disks.delay(100, 20_000)
    }

    pub(super) fn disk_read(&mut self, node: usize, start: u32, input: Input) {
        if self.is_run(node, start) {
            self.hand(node, input);
        }
    }

    pub(super) fn disk_read_now(
        &mut self,
        node: usize,
        start: u32,
        id: ReadId,
        key: &(Family, Bytes),
    ) {
        let held = self.servers[node].disk.get(key.0, &key.1);
        self.disk_read(node, start, Input::Loaded(id, Ok(held)));
    }

    pub(super) fn begin_sync(&mut self, node: usize) {
        self.tell_room(node);
        let (usual_us, longest_us) = self.plan.sync_us;
        let server = &mut self.servers[node];
        if server.has_failed_disk() || server.room.full || !server.disk.begin_sync() {
            return;
        }
        let took_us = server.disk_slow_us + self.chance.disks.delay(usual_us, longest_us);
        self.queue.plan(self.now_us + took_us, Event::Synced { node, start: server.starts });
    }

    /// A paused node's disk still completes its writes.
    pub(super) fn synced(&mut self, node: usize, start: u32) {
        if !self.is_run(node, start) || self.servers[node].has_failed_disk() {
            return;
        }
        self.count("syncs");
        if let Some(last) = self.servers[node].disk.end_sync() {
            self.hand(node, Input::Durable(last));
        }
        self.begin_sync(node);
    }

    fn send(&mut self, node: usize, to: moim_core::NodeId, message: Message) {
        let Some(peer) = self.index_of(to) else { return };
        let Some(&connection) = self.servers[node].peers.get(&peer) else { return };
        self.count("messages sent");
        if let Message::AtomicWrite(group) = &message {
            let is_hint = group.fallback_for.is_some();
            self.count(if is_hint { "groups sent to fallbacks" } else { "groups sent to owners" });
        }
        if let Message::CatchUp(step) = &message {
            self.count("messages for catching up");
            if let CatchUpMessage::Chunk(_, Some(page)) = &**step {
                *self.tally.entry("bytes of fetched collections").or_default() +=
                    page.elements.len() as u64;
            }
        }
        if matches!(self.plan.workload, Workload::Across | Workload::Regional)
            && let Message::Fence(it) = &message
            && let FenceMessage::Wide(wide) = &**it
        {
            assert_eq!(through_wire(&message), message);
            if let WideMessage::Pages(_, rows) = wide {
                *self.tally.entry("bytes of fetched collections").or_default() +=
                    rows.iter().map(Bytes::len).sum::<usize>() as u64;
            }
        }
        if Kind::Page.has(&message) {
            self.count("pages of groups");
        }
        let message = if matches!(message, Message::Consensus(_) | Message::Lease(..)) {
            through_wire(&message)
        } else {
            message
        };
        let link = (node, peer);
        for delivery in self.network.send(self.now_us, link, connection, message) {
            self.plan_arrival(link, delivery);
        }
    }

    /// Plans the arrival of the messages that have left for other regions.
    pub(super) fn transmit(&mut self) {
        while let Some((link, deliveries)) = self.network.transmit(self.now_us) {
            for delivery in deliveries {
                self.plan_arrival(link, delivery);
            }
        }
    }

    pub(super) fn plan_arrival(&mut self, link: Link, delivery: super::network::Delivery) {
        let super::network::Delivery { at_us, connection, message } = delivery;
        self.queue.plan(at_us, Event::Arrive { link, connection, message: Box::new(message) });
    }

    /// Delivers a message, but only if it arrives on the receiver's current connection to the sender.
    pub(super) fn arrive(&mut self, (from, to): Link, connection: Connection, message: Message) {
        let current = self.servers[to].peers.get(&from) == Some(&connection);
        if current && !self.network.has_vanished(connection) {
            let sender = self.servers[from].id();
            self.note_overload(to, &message);
            self.hand(to, Input::Peer(sender, message));
        }
    }

    pub(super) fn dial(&mut self, link: Link) {
        let (a, b) = link;
        let again_us = self.now_us + self.chance.dials.delay(60_000, 400_000);
        // In a large cluster, most events would otherwise be dials of pairs that are connected.
        let rests = self.common.is_large() && self.network.connection(link).is_some();
        self.queue.plan(again_us + if rests { 10_000_000 } else { 0 }, Event::Dial { link });
        let banned =
            self.banned_until_us.get(&link).is_some_and(|&until_us| until_us > self.now_us);
        let listens = |of: usize| !self.servers[of].paused && self.servers[of].is_up();
        let is_walled = self.walled_off.contains(&a) != self.walled_off.contains(&b);
        if banned || is_walled || !listens(a) || !listens(b) {
            return;
        }
        let Some((connection, learns_us)) = self.network.connect(self.now_us, link) else { return };
        // Build the hellos only now. They are expensive, and most pairs are already connected.
        let (Some(of_a), Some(of_b)) = (self.hello_of(a), self.hello_of(b)) else { return };
        self.count("connections");
        let up = |node, peer, hello| Event::Up { node, peer, connection, hello: Box::new(hello) };
        self.queue.plan(learns_us[0], up(a, b, of_b));
        self.queue.plan(learns_us[1], up(b, a, of_a));
    }

    pub(super) fn up(&mut self, node: usize, peer: usize, connection: Connection, hello: Hello) {
        let stands = self.network.connection((node, peer)) == Some(connection);
        if stands && self.servers[node].is_up() {
            self.servers[node].peers.insert(peer, connection);
            self.hand(node, Input::PeerUp(Box::new(hello)));
        }
    }

    pub(super) fn down(&mut self, node: usize, peer: usize, connection: Connection) {
        let server = &mut self.servers[node];
        if server.is_up() && server.peers.get(&peer) == Some(&connection) {
            server.peers.remove(&peer);
            let gone = self.servers[peer].id();
            self.hand(node, Input::PeerDown(gone));
        }
    }

    /// Closes a connection. Each side notices after its own random delay.
    pub(super) fn close(&mut self, link: Link, vanish: bool, notice_us: (u64, u64)) {
        let Some(connection) = self.network.close(self.now_us, link, vanish) else { return };
        for (node, peer) in [link, (link.1, link.0)] {
            let at_us = self.now_us + self.chance.dials.between(notice_us.0, notice_us.1);
            self.queue.plan(at_us, Event::Down { node, peer, connection });
        }
    }

    pub(super) fn break_off(&mut self, link: Link, connection: Connection) {
        let still_cut = self.network.cuts().contains(&link);
        if still_cut && self.network.connection(link) == Some(connection) {
            self.count("connections timed out");
            self.close(link, true, (0, 1_000_000));
        }
    }

    fn disconnect(&mut self, node: usize, peer: moim_core::NodeId) {
        let Some(peer) = self.index_of(peer) else { return };
        self.count("disconnects");
        let until_us = self.now_us + self.chance.dials.between(500_000, 2_000_000);
        self.banned_until_us.insert((node.min(peer), node.max(peer)), until_us);
        let link = (node, peer);
        match (self.network.connection(link), self.network.wan.delay_us(link)) {
            (Some(connection), delay_us @ 1..) => {
                self.queue.plan(self.now_us, Event::Down { node, peer, connection });
                self.queue
                    .plan(self.now_us + delay_us + 100_000, Event::Close { link, connection });
            }
            _ => self.close(link, false, (0, 5_000)),
        }
    }

    pub(super) fn end_disconnect(&mut self, link: Link, connection: Connection) {
        if self.network.connection(link) == Some(connection) {
            self.close(link, false, (0, 5_000));
        }
    }

    pub(super) fn compact(&mut self) {
        self.queue.plan(self.now_us + 700_000, Event::Compact);
        let node = self.chance.disks.index(self.servers.len());
        let Some(passed_ms) = self.servers[node].node.as_ref().map(Node::passed_ms) else { return };
        let grace_ms = self.common.options.max_clock_skew_ms;
        self.reclaimed_ms = self.reclaimed_ms.max(passed_ms.saturating_sub(grace_ms));
        self.back_up(node);
        let shrunk = self.servers[node].disk.compact(passed_ms, grace_ms);
        self.trace.line(self.now_us, format_args!("n{node} compacts: {shrunk} values given back"));
        *self.tally.entry("values given back").or_default() += shrunk as u64;
    }
}

/// Encodes and decodes a message. Owners then do not share the entries of a log, as they would not on a real network.
fn through_wire(message: &Message) -> Message {
    let mut frame = Vec::new();
    wire::encode(message, &mut frame);
    let decoded = wire::decode(&Bytes::from(frame).slice(wire::LENGTH_BYTES..));
    decoded.unwrap_or_else(|error| panic!("{message:?} cannot be decoded: {error}"))
}
