//! The replicas' side of batched reads (`quorums/batched_reads`), joint reads (`quorums/joint_reads`) and snapshot reads
//! (`delivery/snapshot_reads`). They get only the copies that a replica would return at once and unmarked. If the reader holds a
//! lease, it also gets their promises.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::Header;
use moim_protocol::api::BatchId;
use moim_protocol::copies::{Content, CopiesMessage, FreeCopy, Report};
use moim_protocol::digests::{DigestReply, DigestRequest, SnapshotDigest, SnapshotKeys};
use moim_protocol::keyspace;
use moim_protocol::message::{Message, OpId, ReadPart};
use moim_protocol::rule::{FenceRule, WideRule};
use moim_protocol::target::Target;
use moim_replication::leases::Leases;
use moim_replication::quorums::CachedCopy;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;
use moim_steps::fence::Fence;

use super::Node;

/// The answer to a joint read takes no further object once it has this many bytes.
const OBJECT_BYTES_MAX: usize = 512 << 10;

impl Node {
    /// Starts the reads that wait for a batch. Returns whether there were any.
    pub(super) fn send_read_batches(&mut self) -> bool {
        let own_copy = |read: &AdmittedRequest, state: &mut NodeState| {
            let (stored, batch) =
                state.store.cached_in(&mut self.read_buffer, &read.target.data_key)?;
            let header = stored.as_ref().map(|stored| &stored.header);
            if header.is_some_and(|header| header.large().is_some())
                || !is_free(&read.target, header, batch, &self.fence, &mut self.leases, state)
            {
                return None;
            }
            count_read(&read.target, read.is_use, state);
            let complete = state.seen_until(&read.target, header);
            Some(CachedCopy { stored, complete })
        };
        self.coordinator.quorums_mut().send_read_batches(own_copy, &mut self.state)
    }

    pub(super) fn on_read_digests(&mut self, from: NodeId, id: OpId, requests: Vec<DigestRequest>) {
        let has_same_record = self.state.peers.record_of(from) == self.own_record();
        if requests.len() > 1 {
            self.state.store.prefetch_keys(requests.iter().map(|request| &request.data_key));
        }
        let lease = self.lease_of_reader(from);
        let (mut replies, mut others) = (Vec::with_capacity(requests.len()), Vec::new());
        for DigestRequest { op, data_key, is_use, budget_ms } in requests {
            let Some((place, ..)) = keyspace::place_of(&data_key) else { continue };
            let (namespace, state) = (place.namespace, &mut self.state);
            let target = Target { namespace, partition: place.partition, data_key };
            // Only valid keys are cached, so the lookup also checks the peer's partition and hash.
            if has_same_record
                && let Some((header, batch)) = state.store.used_header(&target.data_key)
                && is_free(&target, header.as_ref(), batch, &self.fence, &mut self.leases, state)
            {
                count_read(&target, is_use, state);
                if let Some(lease) = lease {
                    self.leases.promise_served(lease, &target, header.as_ref(), state);
                }
                replies.push(DigestReply {
                    op,
                    digest: header.as_ref().map(Header::digest),
                    complete: state.seen_until(&target, header.as_ref()),
                });
            } else {
                let (key, want) = (target.shared_key(), ReadPart::Digest);
                others.push(Message::Read { op, namespace, key, want, is_use, budget_ms });
            }
        }
        if let Some(lease) = lease {
            self.leases.send_promises(lease, &mut self.state);
        }
        // This reply must leave first, because it makes the coordinator expect the others.
        self.state.send_plain(from, Message::Digests(id, replies));
        for read in others {
            self.on_peer(from, read);
        }
    }

    pub(super) fn on_copies_message(&mut self, from: NodeId, id: OpId, message: CopiesMessage) {
        match message {
            CopiesMessage::Ask(quoted, keys) => {
                let answer = self.answer_joint_read(from, quoted, keys);
                self.state.send_plain(from, Message::Copies(id, Box::new(answer)));
            }
            CopiesMessage::Answer(report, copies) => {
                let quorums = self.coordinator.quorums_mut();
                quorums.on_copies((from, id), report, copies, &mut self.state);
            }
        }
    }

    fn answer_joint_read(
        &mut self,
        from: NodeId,
        quoted: Report,
        keys: Vec<(Bytes, bool)>,
    ) -> CopiesMessage {
        let record = self.own_record();
        let has_same_record =
            from == self.state.own() || self.state.peers.record_of(from) == record;
        let (lease, state) = (self.lease_of_reader(from), &mut self.state);
        let era = [state.run, record, state.store.ended_holds, state.read_latches.ended];
        let report = Report {
            era: moim_core::fingerprint(era.map(u64::to_be_bytes).as_flattened()),
            loads: state.store.loaded_keys,
            batch: state.store.next_batch().0,
        };
        let is_same_era = quoted.era == report.era || !state.keeps(WideRule::OldEra);
        state.store.prefetch_keys(keys.iter().map(|(key, _)| key));
        let mut room_bytes = OBJECT_BYTES_MAX;
        let copy_of = |(data_key, wants_object): (Bytes, bool)| {
            let (place, ..) = keyspace::place_of(&data_key).filter(|_| has_same_record)?;
            let target =
                Target { namespace: place.namespace, partition: place.partition, data_key };
            // Only valid keys are cached, so the lookup also checks the peer's partition and hash.
            let (header, encoded, batch) = if wants_object {
                let (stored, batch) =
                    state.store.cached_in(&mut self.read_buffer, &target.data_key)?;
                let (header, encoded) = stored.map(|it| (it.header, it.encoded)).unzip();
                room_bytes = room_bytes.checked_sub(encoded.as_ref().map_or(0, Bytes::len))?;
                (header, encoded, batch)
            } else {
                state
                    .store
                    .used_header(&target.data_key)
                    .map(|(header, batch)| (header, None, batch))?
            };
            let copy = header.as_ref();
            if copy.is_some_and(|it| it.large().is_some())
                || !is_free(&target, copy, batch, &self.fence, &mut self.leases, state)
            {
                return None;
            }
            count_read(&target, true, state);
            if let Some(lease) = lease {
                self.leases.promise_served(lease, &target, copy, state);
            }
            let is_unchanged =
                batch.0 < quoted.batch && (batch.0 > 0 || quoted.loads == report.loads);
            let digest = || copy.map_or(Content::Missing, |it| Content::Digest(it.digest()));
            Some(FreeCopy {
                content: encoded.map_or_else(digest, Content::Object),
                complete: state.seen_until(&target, copy),
                is_old: is_same_era && (is_unchanged || !state.keeps(WideRule::OldCopies)),
            })
        };
        let copies = keys.into_iter().map(copy_of).collect();
        if let Some(lease) = lease {
            self.leases.send_promises(lease, state);
        }
        CopiesMessage::Answer(report, copies)
    }

    pub(super) fn send_snapshot(&mut self, id: OpId) {
        let is_free = is_free_for_snapshot(&self.fence, &mut self.leases);
        self.coordinator.delivery_mut().send_snapshot(id, is_free, &mut self.state);
    }

    pub(super) fn on_snapshot(&mut self, from: NodeId, id: OpId, digest: Option<SnapshotDigest>) {
        let is_free = is_free_for_snapshot(&self.fence, &mut self.leases);
        self.coordinator.delivery_mut().on_snapshot(from, id, digest, is_free, &mut self.state);
    }

    pub(super) fn on_read_snapshot(&mut self, from: NodeId, id: OpId, keys: &SnapshotKeys) {
        let mut digest = None;
        if self.state.peers.record_of(from) == self.own_record() {
            let lease = self.lease_of_reader(from);
            digest = self.digest_of(keys, lease);
            if let Some(lease) = lease {
                self.leases.send_promises(lease, &mut self.state);
            }
        }
        self.state.send_plain(from, Message::Snapshot(id, digest));
    }

    /// Returns the digest of these keys if all are cached and free.
    fn digest_of(
        &mut self,
        keys: &SnapshotKeys,
        lease: Option<(NodeId, u64)>,
    ) -> Option<SnapshotDigest> {
        let (targets, state) = (keys.targets()?, &mut self.state);
        let mut digest = SnapshotDigest::default();
        let hints = state.store.locate(&targets);
        for (target, &hint) in targets.iter().zip(&hints) {
            let entry = state.store.read_header(&target.data_key, hint, state.uptime_ms())?;
            let (header, batch) = (entry.header(), entry.batch());
            let copy = header.as_ref();
            if !is_free(target, copy, batch, &self.fence, &mut self.leases, state)
                && state.keeps(FenceRule::SnapshotPeerFree)
            {
                return None;
            }
            count_hit(state);
            if let Some(lease) = lease {
                self.leases.promise_served(lease, target, copy, state);
            }
            digest.push(copy);
        }
        Some(digest)
    }

    /// The lease under which a peer gets promises with its reads.
    fn lease_of_reader(&self, peer: NodeId) -> Option<(NodeId, u64)> {
        let lease = self.leases.running_lease(peer, &self.state)?;
        self.may_lease().then_some(lease)
    }
}

/// Whether the replica would return a cached copy at once. It would not reject, delay, mark or change its reply.
fn is_free(
    target: &Target,
    copy: Option<&Header>,
    batch: BatchId,
    fence: &Fence,
    leases: &mut Leases,
    state: &mut NodeState,
) -> bool {
    state.halted.is_none()
        && state.placement.owns(target)
        && state.completeness.serves(target.partition, target.namespace)
        && !fence.reserves(target)
        && !state.withholds_copy(target, copy, batch, |_| true)
        && state.implied(&target.data_key, copy).is_none()
        && (!state.has_leases(target.namespace) || leases.may_reveal(target, batch, state))
}

/// [`is_free`] for the node that coordinates a snapshot read.
fn is_free_for_snapshot(
    fence: &Fence,
    leases: &mut Leases,
) -> impl FnMut(&Target, Option<&Header>, BatchId, &mut NodeState) -> bool {
    move |target, copy, batch, state| {
        is_free(target, copy, batch, fence, leases, state)
            || !state.keeps(FenceRule::SnapshotOwnFree)
    }
}

fn count_hit(state: &mut NodeState) {
    state.stats.replica_requests += 1;
    state.stats.cache_hits += 1;
    state.stats.batched_reads += 1;
}

fn count_read(target: &Target, is_use: bool, state: &mut NodeState) {
    count_hit(state);
    if is_use {
        state.store.note_read(&target.data_key, state.uptime_ms());
    }
}
