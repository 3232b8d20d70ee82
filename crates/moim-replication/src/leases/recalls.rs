//! The recalls that a grantor waits for, and the replies that wait with them.

use std::collections::BTreeSet;

use moim_core::merkle::Place;
use moim_protocol::api::BatchId;
use moim_protocol::message::Message;
use moim_protocol::rule::LeaseRule;
use moim_protocol::target::Target;
use moim_state::node_state::{NodeState, QuorumReply};

use super::{ALL_KEYS, has_just_started, key_hash};

/// The recall of one promise.
#[derive(Debug)]
pub(super) struct Recall {
    serial: u64,
    place: Place,
    key: u64,
    /// The number of the message that has carried it.
    pub(super) message: Option<u64>,
    /// The end of the lease when the key changed. A holder accepts a later renewal only after the recall.
    pub(super) until_mono_ms: u64,
}

/// The open recalls of all leases.
#[derive(Debug, Default)]
pub(super) struct Recalls {
    last_serial: u64,
    by_place: BTreeSet<(Place, u64)>,
    by_key: BTreeSet<(u64, u64)>,
    /// The waiting replies, each with the serial of the last recall before it.
    replies: Vec<(u64, QuorumReply)>,
    /// Whether some of the replies may no longer have to wait.
    needs_check: bool,
}

impl Recalls {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.replies.is_empty()
    }

    pub(super) fn open(&mut self, place: Place, key: u64, until_mono_ms: u64) -> Recall {
        self.last_serial += 1;
        let serial = self.last_serial;
        self.by_place.insert((place, serial));
        self.by_key.insert((key, serial));
        Recall { serial, place, key, message: None, until_mono_ms }
    }

    pub(super) fn close(&mut self, recall: &Recall) {
        let had_place = self.by_place.remove(&(recall.place, recall.serial));
        let had_key = self.by_key.remove(&(recall.key, recall.serial));
        assert!(had_place && had_key, "a recall is closed only once");
        self.needs_check = true;
    }

    /// Whether a copy is durable and not locked, and no holder may still read an earlier one.
    pub(super) fn may_reveal(&self, target: &Target, batch: BatchId, state: &NodeState) -> bool {
        assert!(
            state.store.leased.changed.is_empty(),
            "writes and votes recall their keys before a copy is promised or returned"
        );
        let is_recalled = !self.by_key.is_empty() && {
            let has = |key| self.by_key.range((key, 0)..=(key, u64::MAX)).next().is_some();
            has(key_hash(target)) || has(ALL_KEYS)
        };
        let must_wait = state.withholds_copy(target, None, batch, |rule| state.keeps(rule))
            || (is_recalled && state.keeps(LeaseRule::PromisesWait))
            || (has_just_started(state) && state.has_leases(target.namespace));
        !must_wait
    }

    /// Sends a reply, or keeps it. Beyond the limit it is dropped, like a lost message.
    pub(super) fn send(&mut self, reply: QuorumReply, state: &mut NodeState) {
        assert!(
            state.store.leased.changed.is_empty(),
            "writes and votes recall their keys before a reply leaves"
        );
        let rule = match reply.message {
            Message::WriteReply { .. } => LeaseRule::WritesWait,
            Message::AtomicWriteReply(_) | Message::Fence(_) => LeaseRule::StepsWait,
            _ => LeaseRule::ReadsWait,
        };
        self.needs_check |= has_just_started(state);
        let must_wait = has_just_started(state) || has_any(&self.by_place, &reply, u64::MAX);
        if !must_wait || !state.keeps(rule) {
            state.send(reply.to, reply.reveals, reply.message);
        } else if self.replies.len() < state.options.held_max {
            self.replies.push((self.last_serial, reply));
        }
    }

    /// Sends the replies whose recalls have ended. Later recalls do not delay them.
    pub(super) fn send_due(&mut self, state: &mut NodeState) {
        if state.halted.is_some() {
            self.replies.clear();
        }
        if has_just_started(state) || !std::mem::take(&mut self.needs_check) {
            return;
        }
        let is_due = |it: &mut (u64, QuorumReply)| !has_any(&self.by_place, &it.1, it.0);
        for (_, reply) in self.replies.extract_if(.., is_due) {
            state.send(reply.to, reply.reveals, reply.message);
        }
    }
}

fn has_any(open: &BTreeSet<(Place, u64)>, reply: &QuorumReply, last_serial: u64) -> bool {
    let place = reply.place;
    if reply.is_of_group {
        return open.iter().any(|it| it.0.namespace == place.namespace && it.1 <= last_serial);
    }
    open.range((place, 0)..=(place, last_serial)).next().is_some()
}
