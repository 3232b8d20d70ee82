//! The *gate* holds back each outgoing message until the data that it reveals is durable (INV-2).
//!
//! Every message names the batch that it *reveals*. For an acknowledgement, that is the batch with
//! the write. For a read reply, it is the last batch that changed the key. A ping reveals none. The
//! message is sent once that batch is as durable as configured, and the node keeps running
//! meanwhile.
//!
//! Messages between the node's own coordinator and replica pass the gate too. Replies to clients do
//! not need to, because they are based on messages that have already passed it.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_protocol::api::{BatchId, Effect, ReplicaError};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::message::fence::{FenceMessage, GroupMessage};
use moim_protocol::message::{MembershipMessage, Message, ReadResult, WriteResult};

use super::{NodeState, Task};

/// A cluster record that must be durable before the node adopts it.
#[derive(Debug)]
pub enum KeptRecord {
    /// The node's first record, or the current one with updated addresses.
    Current,
    /// A newer record.
    Later(Box<ClusterRecord>),
}

/// A message or record that the gate holds back.
#[derive(Debug)]
enum Outgoing {
    Message(NodeId, Message),
    Record(KeptRecord),
}

/// Holds back messages and records until their batches are durable.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    durable: BatchId,
    held: BTreeMap<BatchId, Vec<HeldMessage>>,
    /// Empty lists for reuse. Each already has the capacity that a batch usually needs.
    spare: Vec<Vec<HeldMessage>>,
    count: usize,
    /// Lets everything pass at once. Only the simulator sets this.
    open: bool,
}

/// A message or record that is waiting for its batch.
#[derive(Debug)]
struct HeldMessage {
    since_mono_ms: u64,
    outgoing: Outgoing,
}

/// The maximum number of spare lists. Only a few batches wait for the disk at any time.
const SPARE_MAX: usize = 8;

/// An empty list with more capacity than this is freed, because it grew during an unusual burst.
const SPARE_CAPACITY_MAX: usize = 4_096;

/// The batch of a message that reveals nothing that a crash could undo.
pub const NOTHING: BatchId = BatchId(0);

impl Gate {
    /// Creates a gate. `durable` is the last batch that earlier runs persisted.
    pub(crate) fn new(open: bool, durable: BatchId) -> Self {
        Self { durable, open, ..Self::default() }
    }

    /// The highest durable batch.
    pub(crate) fn durable(&self) -> BatchId {
        self.durable
    }

    /// Whether a message that reveals this batch has to wait.
    pub(crate) fn holds(&self, reveals: BatchId) -> bool {
        !self.open && reveals > self.durable
    }

    /// Keeps a message until the batch that it reveals is durable.
    fn hold(&mut self, mono_ms: u64, reveals: BatchId, outgoing: Outgoing) {
        debug_assert!(reveals > self.durable, "the batch is already durable");
        let list = self.held.entry(reveals).or_insert_with(|| self.spare.pop().unwrap_or_default());
        list.push(HeldMessage { since_mono_ms: mono_ms, outgoing });
        self.count += 1;
    }

    /// Records that every batch up to `batch` is durable.
    fn advance(&mut self, batch: BatchId) {
        self.durable = self.durable.max(batch);
    }

    /// Removes and returns the messages of the earliest batch that is now durable. Pass the emptied
    /// list to [`Self::give_back`].
    fn due(&mut self) -> Option<Vec<HeldMessage>> {
        let entry = self.held.first_entry().filter(|entry| *entry.key() <= self.durable)?;
        let list = entry.remove();
        self.count -= list.len();
        debug_assert!(!self.held.is_empty() || self.count == 0, "an empty gate has a count");
        Some(list)
    }

    /// Keeps an empty list for another batch.
    fn give_back(&mut self, list: Vec<HeldMessage>) {
        assert!(list.is_empty(), "the list is not empty");
        if self.spare.len() < SPARE_MAX && list.capacity() <= SPARE_CAPACITY_MAX {
            self.spare.push(list);
        }
    }

    /// The number of held messages and records.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Drops everything that is held. After a failed sync, those batches will never be durable.
    pub(crate) fn drop_held(&mut self) {
        self.held.clear();
        self.count = 0;
    }
}

impl NodeState {
    /// Whether a message that reveals this batch has to wait.
    #[inline]
    pub fn holds_back(&self, reveals: BatchId) -> bool {
        self.gate.holds(reveals)
    }

    /// Sends a message to a peer or to this node itself, as soon as the batch `reveals` is durable.
    pub fn send(&mut self, to: NodeId, reveals: BatchId, message: Message) {
        if !self.gate.holds(reveals) {
            return self.send_plain(to, message);
        }
        if self.store.is_delayed(self.now.mono_ms) && !may_wait(&message) {
            self.store.hurry(reveals);
        }
        let is_written = reveals <= self.store.last_batch();
        debug_assert!(is_written, "a message waits for a batch that does not exist");
        if self.gate.len() >= self.options.held_max
            && let Some(refusal) = refusal(&message)
        {
            return self.send_plain(to, refusal);
        }
        self.gate.hold(self.now.mono_ms, reveals, Outgoing::Message(to, message));
    }

    /// Adopts a record as soon as `batch`, which contains it, is durable.
    pub fn when_kept(&mut self, batch: BatchId, record: KeptRecord) {
        if self.gate.holds(batch) {
            self.gate.hold(self.now.mono_ms, batch, Outgoing::Record(record));
        } else {
            self.go_by(record);
        }
    }

    /// Drops all messages that are waiting for the disk.
    pub fn drop_held(&mut self) {
        self.gate.drop_held();
    }

    /// Sends a message that reveals nothing: it has no timestamp from this node and no data from
    /// its replica.
    #[inline]
    pub fn send_plain(&mut self, to: NodeId, mut message: Message) {
        if to == self.own() {
            self.local.push_back(message);
        } else {
            self.copy_to_detour(to, &message);
            self.addressed.note(to);
            self.watch_if_working(to, &message);
            self.date_deadline(to, &mut message);
            self.effects.push(Effect::Send(to, message));
        }
    }

    /// Watches the sender or receiver of a message, unless the message is one that all members exchange.
    #[inline]
    pub fn watch_if_working(&mut self, peer: NodeId, message: &Message) {
        if self.peers.is_large() && !message.is_background() {
            self.peers.watch(peer, self.now.mono_ms);
        }
    }

    /// Sends a message about fenced steps that reveals nothing.
    pub fn send_fence(&mut self, to: NodeId, message: FenceMessage) {
        self.send_plain(to, Message::Fence(Box::new(message)));
    }

    fn go_by(&mut self, record: KeptRecord) {
        match record {
            KeptRecord::Current => self.adopt(),
            KeptRecord::Later(record) => self.tasks.push_back(Task::Adopt(record)),
        }
    }

    fn adopt(&mut self) {
        if !std::mem::replace(&mut self.adopted, true) {
            // Announce the version before any request, because peers do not answer a node with an
            // older ring.
            let version = self.placement.version();
            for peer in self.peers.connected() {
                self.send_plain(peer, Message::Membership(MembershipMessage::Adopted { version }));
            }
            // A joining node's first record belongs to a ring change.
            if self.placement.record().is_some_and(|record| record.next.is_some()) {
                self.ring_record_mono_ms = Some(self.now.mono_ms);
            }
            self.tasks.push_back(Task::TakeEarly);
        }
        if let Some(record) = self.placement.record() {
            self.effects.push(Effect::Adopted(Box::new(record.clone())));
        }
    }

    /// Releases the messages whose batches are at or below `batch`, which is now durable.
    pub fn on_durable(&mut self, batch: BatchId) {
        if self.halted.is_some() {
            return;
        }
        self.note_commit();
        self.store.durable_up_to(batch);
        self.gate.advance(batch);
        while let Some(mut list) = self.gate.due() {
            for mut held in list.drain(..) {
                if !held.is_wanted(self.now.mono_ms) {
                    self.stats.expired += 1;
                    continue;
                }
                match held.outgoing {
                    Outgoing::Message(to, message) => self.send_plain(to, message),
                    Outgoing::Record(record) => self.go_by(record),
                }
            }
            self.gate.give_back(list);
        }
    }
}

impl HeldMessage {
    /// Deducts the time spent at the gate from a request's remaining time. Returns whether any time
    /// is left.
    fn is_wanted(&mut self, mono_ms: u64) -> bool {
        let Outgoing::Message(_, message) = &mut self.outgoing else { return true };
        let Some(budget_ms) = message.budget_ms_mut() else { return true };
        let waited_ms = mono_ms.saturating_sub(self.since_mono_ms);
        let waited_ms = u32::try_from(waited_ms).unwrap_or(u32::MAX);
        *budget_ms = budget_ms.saturating_sub(waited_ms);
        *budget_ms > 0
    }
}

/// Whether no client waits for a message, so that the batch which it reveals may wait for other writes.
fn may_wait(message: &Message) -> bool {
    match message {
        Message::Fence(it) => matches!(**it, FenceMessage::Group(.., GroupMessage::Stored)),
        _ => matches!(message, Message::Consensus(_)),
    }
}

/// The overload reply that replaces a replica's reply when the gate is full. It reveals nothing, so
/// it can be sent at once. Other messages have no replacement and are held regardless.
fn refusal(message: &Message) -> Option<Message> {
    match *message {
        Message::WriteReply { op, .. } => {
            Some(Message::WriteReply { op, result: WriteResult::Refused(ReplicaError::Overloaded) })
        }
        Message::ReadReply { op, .. } => {
            let result = ReadResult::Refused(ReplicaError::Overloaded);
            Some(Message::ReadReply { op, result, from_disk: false, complete: Hlc::ZERO })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes `batch` durable at `mono_ms`. Returns the messages that are released, and the number
    /// that expired.
    fn left(gate: &mut Gate, mono_ms: u64, batch: BatchId) -> (Vec<Outgoing>, u64) {
        let (mut left, mut expired) = (Vec::new(), 0);
        gate.advance(batch);
        while let Some(mut list) = gate.due() {
            for mut held in list.drain(..) {
                if held.is_wanted(mono_ms) {
                    left.push(held.outgoing);
                } else {
                    expired += 1;
                }
            }
            gate.give_back(list);
        }
        (left, expired)
    }

    #[test]
    fn nothing_passes_before_its_batch() {
        let mut gate = Gate::new(false, NOTHING);
        let ping = || Outgoing::Message(NodeId(1), Message::Ping);
        assert!(!gate.holds(NOTHING));
        for batch in [2, 1] {
            assert!(gate.holds(BatchId(batch)));
            gate.hold(0, BatchId(batch), ping());
        }
        assert_eq!(left(&mut gate, 0, BatchId(1)).0.len(), 1);
        assert!(gate.holds(BatchId(2)) && gate.len() == 1);
        assert_eq!(left(&mut gate, 0, BatchId(3)).0.len(), 1);
        assert!(!gate.holds(BatchId(3)) && gate.len() == 0);
    }

    #[test]
    fn a_request_that_expires_at_the_gate_is_dropped() {
        let mut gate = Gate::new(false, NOTHING);
        let founding = Outgoing::Message(
            NodeId(1),
            Message::Membership(MembershipMessage::Founding { digest: 1 }),
        );
        let read = |budget_ms| {
            let (op, key) = (moim_protocol::message::OpId(1), bytes::Bytes::new());
            let (namespace, want) =
                (moim_core::NamespaceId(0), moim_protocol::message::ReadPart::Digest);
            Outgoing::Message(
                NodeId(1),
                Message::Read { op, namespace, key, want, is_use: true, budget_ms },
            )
        };
        for outgoing in [read(50), read(51), founding] {
            gate.hold(100, BatchId(1), outgoing);
        }
        assert_eq!(gate.len(), 3);
        let (mut left, expired) = left(&mut gate, 150, BatchId(1));
        assert_eq!((left.len(), expired, gate.len()), (2, 1, 0));
        let Outgoing::Message(_, message) = &mut left[0] else { panic!("a message to a peer") };
        assert_eq!(message.budget_ms_mut(), Some(&mut 1));
    }
}
