//! The replicas' side of batched reads (`quorums/batched_reads`). A batch gets only the copies that a replica would
//! return at once and unmarked. Every other read goes to the replica on its own.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::Header;
use moim_protocol::api::BatchId;
use moim_protocol::digests::{DigestReply, DigestRequest};
use moim_protocol::keyspace;
use moim_protocol::message::{Message, OpId, ReadPart};
use moim_protocol::target::{Passage, Target};
use moim_replication::quorums::CachedCopy;
use moim_state::admitted::AdmittedRequest;
use moim_state::marks::Hold;
use moim_state::turn::Turn;
use moim_steps::fence::Fence;

use super::Node;

impl Node {
    /// Starts the reads that wait for a batch. Returns whether there were any.
    pub(super) fn send_read_batches(&mut self) -> bool {
        let own_copy = |read: &AdmittedRequest, turn: &mut Turn| {
            let (stored, batch) = turn.store.cached(&read.target.data_key)?;
            let header = stored.as_ref().map(|stored| &stored.header);
            if header.is_some_and(|header| header.large().is_some()) {
                return None;
            }
            let complete = serve(&read.target, header, batch, read.is_use, &self.fence, turn)?;
            Some(CachedCopy { stored, complete })
        };
        self.coordinator.quorums_mut().send_read_batches(own_copy, &mut self.turn)
    }

    pub(super) fn on_read_digests(&mut self, from: NodeId, id: OpId, requests: Vec<DigestRequest>) {
        let has_same_record = self.turn.peers.record_of(from) == self.own_record();
        if requests.len() > 1 {
            self.turn.store.prefetch_keys(requests.iter().map(|request| &request.data_key));
        }
        let (mut replies, mut others) = (Vec::with_capacity(requests.len()), Vec::new());
        for DigestRequest { op, data_key, is_use, budget_ms } in requests {
            let Some((place, ..)) = keyspace::place_of(&data_key) else { continue };
            let (namespace, turn) = (place.namespace, &mut self.turn);
            let target = Target { namespace, partition: place.partition, data_key };
            // Only valid keys are cached, so the lookup also checks the peer's partition and hash.
            if has_same_record
                && let Some((header, batch)) = turn.store.used_header(&target.data_key)
                && let Some(complete) =
                    serve(&target, header.as_ref(), batch, is_use, &self.fence, turn)
            {
                replies.push(DigestReply {
                    op,
                    digest: header.as_ref().map(Header::digest),
                    complete,
                });
            } else {
                let (key, want) = (target.shared_key(), ReadPart::Digest);
                others.push(Message::Read { op, namespace, key, want, is_use, budget_ms });
            }
        }
        // This reply must leave first, because it makes the coordinator expect the others.
        self.turn.send_plain(from, Message::Digests(id, replies));
        for read in others {
            self.on_peer(from, read);
        }
    }
}

/// Counts a read of a cached copy, and returns how far the copy is complete. Returns `None` if the replica would reject,
/// delay, mark or change its reply.
fn serve(
    target: &Target,
    copy: Option<&Header>,
    batch: BatchId,
    is_use: bool,
    fence: &Fence,
    turn: &mut Turn,
) -> Option<Hlc> {
    let is_served = turn.halted.is_none()
        && turn.placement.owns(target)
        && turn.copies.serves(target.partition, target.namespace);
    let may_wait =
        turn.holds_back(batch) || fence.reserves(target) || turn.has_leases(target.namespace);
    if !is_served
        || may_wait
        || turn.is_locked(target)
        || turn.read_hold(target, copy, Passage::Plain) != Hold::None
        || turn.implied(&target.data_key, copy).is_some()
    {
        return None;
    }
    turn.stats.replica_requests += 1;
    turn.stats.cache_hits += 1;
    turn.stats.batched_reads += 1;
    if is_use {
        turn.store.note_read(&target.data_key, turn.uptime_ms());
    }
    Some(turn.seen_until(target, copy))
}
