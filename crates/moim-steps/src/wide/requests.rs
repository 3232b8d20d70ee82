//! Sends the requests of wide steps to slots, and classifies their failures.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_commands::program::StepLimit;
use moim_commands::{KeySet, Refusal, Reply};
use moim_core::hidden::Region;
use moim_core::quorum::Level;
use moim_core::ring::Slot;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{Action, Failure, Intent, Outcome, Request};
use moim_protocol::consensus::RequestKey;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::outcome::outcome_of;
use moim_protocol::route::Voting;
use moim_protocol::rule::RegionRule;
use moim_replication::quorums::{Origin, WideReceiver};
use moim_state::locks::{Lock, LockReply, LockRequest, Verb};
use moim_state::node_state::NodeState;

use crate::delivery::Delivery;

/// The most bytes of a step's encoded writes. The home stores all of them in one object.
pub(super) const RECORD_BYTES_MAX: u64 = 62 << 20;

/// The most keys that a step locks or writes in one slot. Its request also names the lock table and the record.
pub(super) const SLOT_KEYS_MAX: usize = moim_commands::SMALL_KEYS_MAX - 2;

/// How often a delivery to one slot may fail before it is left to recovery.
const DELIVERY_FAILURES_MAX: u8 = 3;

/// The same for a slot that is only overloaded. There is one attempt in each tick.
const OVERLOADS_MAX: u8 = 40;

/// The lower parts of the node, through which wide steps send their requests.
pub(crate) struct Cx<'a> {
    pub(crate) delivery: &'a mut Delivery,
    pub(crate) state: &'a mut NodeState,
}

/// The namespace, levels and timeout of a step's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    pub(super) namespace: NamespaceId,
    /// The voters with which the step began.
    pub(super) voting: Voting,
    pub(super) r: Option<Level>,
    pub(super) w: Option<Level>,
    pub(super) timeout_ms: Option<u32>,
}

impl Terms {
    /// The terms of requests that need a majority of these voters.
    pub(super) fn of_majority(namespace: NamespaceId, voting: Voting, state: &NodeState) -> Self {
        let level = Some(if state.keeps(RegionRule::OwnVoters) {
            voting.majority()
        } else {
            Level::Quorum
        });
        Self { namespace, voting, r: level, w: level, timeout_ms: None }
    }

    /// The region that the step's hidden keys name.
    pub(super) fn region(self, state: &NodeState) -> Option<Region> {
        state.store.locks.region_of(self.voting)
    }

    pub(super) fn request(self, key: Bytes, action: Action) -> Request {
        let Self { namespace, r, w, timeout_ms, .. } = self;
        Request { namespace, key, action, r, w, timeout_ms }
    }

    pub(super) fn send(
        self,
        slot: Slot,
        named: &[Bytes],
        request: &LockRequest,
        origin: Origin,
        cx: &mut Cx<'_>,
    ) {
        let program = Box::new(request.to_program(self.region(cx.state), slot, named));
        let request = self.request(program.keys[0].clone(), Action::Run(program));
        cx.delivery.coordinate(origin, request, PAIR_BYTES_MAX, cx.state);
    }

    /// Tells `receiver` when no step that began at or before `age_ms` holds any of `keys` in the slot of `key`, and no
    /// part locks `key`.
    pub(super) fn await_unlocked(
        self,
        key: &Bytes,
        keys: KeySet,
        age_ms: u64,
        receiver: WideReceiver,
        cx: &mut Cx<'_>,
    ) {
        let slot = Slot::of_key(key);
        let id = RequestKey { origin: (cx.state.own(), cx.state.run), number: 0 };
        let lock = Lock { keys, ..Lock::new(id, slot, age_ms, true) };
        let request = LockRequest { lock, verb: Verb::Wait };
        let origin = Origin::Wide(Box::new(receiver));
        self.send(slot, named_for_parts(self, key, cx.state), &request, origin, cx);
    }
}

/// The keys that a wait must name. A step finds the parts of only those keys that it reads.
pub(super) fn named_for_parts<'key>(
    terms: Terms,
    key: &'key Bytes,
    state: &NodeState,
) -> &'key [Bytes] {
    if state.placement.is_consistent(terms.namespace) { &[] } else { std::slice::from_ref(key) }
}

/// The reason why a step cannot use a key.
#[derive(Clone, Debug)]
pub(super) enum Denial {
    /// An older step of this coordinator holds these keys.
    Busy(NodeId, KeySet),
    NoMajority,
    /// The key or its lock has changed, so a new step may succeed.
    Changed,
    Failed(Box<Outcome>),
}

pub(super) fn by_slot(keys: BTreeSet<Bytes>) -> BTreeMap<Slot, Vec<Bytes>> {
    let mut slots = BTreeMap::<Slot, Vec<Bytes>>::new();
    for key in keys {
        slots.entry(Slot::of_key(&key)).or_default().push(key);
    }
    slots
}

/// Whether a request that has failed is known to have had no effect.
pub(super) fn has_had_no_effect(failed: &Outcome) -> bool {
    let Outcome::Failed(failure) = failed else { return true };
    !matches!(
        failure,
        Failure::Timeout { .. }
            | Failure::Outranked { .. }
            | Failure::Undecided { .. }
            | Failure::Stopped(_)
            | Failure::Overloaded { queue: moim_protocol::api::Queue::HintStore, .. }
            | Failure::Unavailable { intent: Intent::Write, .. }
    )
}

pub(super) fn record_too_large() -> Outcome {
    outcome_of(Refusal::Other(Reply::error(format!(
        "{} {RECORD_BYTES_MAX} bytes of changes, and {SLOT_KEYS_MAX} keys in one slot; nothing was changed. \
         Change fewer keys or elements at once",
        StepLimit::Record
    ))))
}

pub(super) fn failures_max(failed: &Outcome) -> u8 {
    if matches!(failed, Outcome::Failed(Failure::Overloaded { .. })) {
        OVERLOADS_MAX
    } else {
        DELIVERY_FAILURES_MAX
    }
}

/// The reply of a slot, or the failure of the request.
pub(super) type SlotReply = Result<LockReply, Box<Outcome>>;

/// The reason for a reply that is not the expected one.
pub(super) fn denial_of(reply: SlotReply) -> Denial {
    match reply {
        Ok(LockReply::Busy(coordinator, keys)) => Denial::Busy(coordinator, keys),
        Ok(LockReply::NoMajority) => Denial::NoMajority,
        Ok(_) => Denial::Changed,
        Err(failed) => Denial::Failed(failed),
    }
}
