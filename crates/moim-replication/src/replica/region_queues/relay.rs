//! Sends an item across the link once, and passes it on to the other owners there.

use bytes::Bytes;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::message::regions::RelayedStep;
use moim_protocol::message::{AtomicWrite, KeyWrite, Message, OpId, RelayedWrite};
use moim_protocol::stored::StoredObject;
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;

use super::items::Item;
use super::refreshes;
use crate::replica::Replica;

/// The bytes that a write takes on the link in addition to its key and object.
const FRAME_BYTES: usize = 64;

/// A message may take a millisecond longer for this many bytes.
pub(super) const SLOWEST_BYTES_PER_MS: u64 = 10;

/// Chooses the relay among the reachable owners. The first attempts of a key share one relay, so
/// they stay in order.
pub(super) fn choose(owners: &[NodeId], attempts: u32, state: &NodeState) -> NodeId {
    let reaches_all = |&relay: &NodeId| {
        state.is_linked(relay) && owners.iter().all(|&owner| state.are_linked(relay, owner))
    };
    let best: Owners = owners.iter().copied().filter(reaches_all).collect();
    let candidates = if best.is_empty() { owners } else { &best[..] };
    candidates[attempts as usize % candidates.len()]
}

/// Sends an item to the `lacking` owners. Returns its bytes on the link.
pub(super) fn send(
    op: OpId,
    item: &Item,
    relay: NodeId,
    lacking: &[NodeId],
    state: &mut NodeState,
) -> u64 {
    let asker = state.own();
    let namespace = item.target().namespace;
    let pass_to: Vec<NodeId> = lacking.iter().copied().filter(|&owner| owner != relay).collect();
    let writes = item.writes.iter().map(|(target, object)| {
        let object = Replica::without_given_back(object.clone(), state);
        KeyWrite { op, key: target.shared_key(), object }
    });
    let mut writes: Vec<KeyWrite> = writes.collect();
    let mut abridged = Vec::new();
    // Later items overtake an item whose relay lacks a value. So only an item of nothing but refreshes is abridged.
    if item.may_omit_values()
        && let Some(objects) = writes
            .iter()
            .map(|it| refreshes::abridge(&it.object, state))
            .collect::<Option<Vec<_>>>()
    {
        for ((write, object), at) in writes.iter_mut().zip(objects).zip(0..) {
            write.object = object;
            abridged.push(at);
        }
    }
    let bytes: u64 =
        writes.iter().map(|it| (FRAME_BYTES + it.key.len() + it.object.len()) as u64).sum();
    let transit_ms = u32::try_from(bytes / SLOWEST_BYTES_PER_MS).unwrap_or(u32::MAX);
    let budget_ms = state.options.request_timeout_max_ms.saturating_add(transit_ms);
    let uses_margin = item.uses_margin;
    let step = AtomicWrite { namespace, fallback_for: None, uses_margin, writes, budget_ms };
    let relayed = RelayedStep { asker, pass_to, abridged, step };
    let message = match single_write(&relayed) {
        Some(write) => Message::Relay { op, write: Box::new(write) },
        None => Message::RelayStep(Box::new(relayed)),
    };
    state.send_plain(relay, message);
    bytes
}

/// Returns an item as the ordinary write of one key, if it is one.
pub(super) fn single_write(relayed: &RelayedStep) -> Option<RelayedWrite> {
    let RelayedStep { asker, pass_to, abridged, step } = relayed;
    let [KeyWrite { key, object, .. }] = &step.writes[..] else { return None };
    (abridged.is_empty() && !step.uses_margin).then(|| RelayedWrite {
        asker: *asker,
        pass_to: pass_to.clone(),
        namespace: step.namespace,
        key: key.clone(),
        object: object.clone(),
        budget_ms: step.budget_ms,
    })
}

impl Replica {
    /// Handles a write from another region: passes it on to the local owners, and stores it.
    pub fn on_relay(&mut self, op: OpId, mut write: RelayedWrite, state: &mut NodeState) {
        for owner in std::mem::take(&mut write.pass_to) {
            if state.can_ask(owner) {
                state.send_plain(owner, Message::Relay { op, write: Box::new(write.clone()) });
            } else {
                self.pass_on_later(owner, write.namespace, &write.key, &write.object, state);
            }
        }
        let asker = state.asker(write.asker, op, write.budget_ms);
        self.on_write(asker, (write.namespace, &write.key), write.object, state);
    }

    /// The same for the writes of a step.
    pub fn on_relayed_step(&mut self, mut relayed: RelayedStep, state: &mut NodeState) {
        if !relayed.abridged.is_empty() {
            return self.restore_item(relayed, state);
        }
        for owner in std::mem::take(&mut relayed.pass_to) {
            if state.can_ask(owner) {
                state.send_plain(owner, Message::RelayStep(Box::new(relayed.clone())));
                continue;
            }
            for write in &relayed.step.writes {
                self.pass_on_later(owner, relayed.step.namespace, &write.key, &write.object, state);
            }
        }
        self.on_atomic_write(relayed.asker, &relayed.step, state);
    }

    /// Keeps a write retry for an unreachable owner, so that the write need not cross again.
    fn pass_on_later(
        &mut self,
        owner: NodeId,
        namespace: NamespaceId,
        key: &[u8],
        object: &[u8],
        state: &mut NodeState,
    ) {
        if let Ok(target) = Self::hinted_target(namespace, key, state)
            && state.placement.owners_to_have(&target).contains(&owner)
            && let Ok(stored) = StoredObject::decode(Bytes::copy_from_slice(object))
        {
            self.add_write_retry(owner, (target, stored, state.clock.last()), state);
        }
    }
}
