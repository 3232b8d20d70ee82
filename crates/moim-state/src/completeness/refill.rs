//! Tracks the partitions that a node must refill after it has lost its data but kept its identity. The node is not
//! ready for a partition until it has compared it with enough other owners (INV-6).
//!
//! An acknowledged write is on W of the N owners. A node has therefore seen every such write once it has compared with
//! N−W+1 owners that have all their data. If there are fewer owners, it needs all of them. Owners that have lost data
//! too do not count (`losses`). Readiness is tracked per partition, so finished partitions serve reads and writes while
//! the rest are still filling.
//!
//! Until a partition is ready, the node stores incoming writes so that it misses nothing new. It does not answer reads,
//! because it would wrongly report *not found*. It does not acknowledge writes either, because it cannot know whether a
//! newer version supersedes them. `regional` has the exception for local levels.
//!
//! The same type tracks a ring change ([`Refill::of_move`]). Before a partition moves to this node, or stays here while
//! other owners change, the node must compare with enough current owners to have every write that was acknowledged
//! under an older ring. It keeps answering during a move, because the current owners are asked too.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::{SlabMap, VecMap};
use moim_core::merkle::Place;
use moim_core::quorum::Level;
use moim_core::ring::Partition;
use moim_protocol::exchange::RUN_PARTITIONS;
use moim_protocol::keyspace;
use moim_protocol::keyspace::RefillTerms;
use moim_protocol::namespace::{Namespace, SCRIPTS};
use moim_protocol::status::RefillView;

use super::losses::needs_recovery;
use crate::owners::Owners;
use crate::placement::Placement;

/// The progress of a refill.
#[derive(Debug)]
pub struct Refill {
    /// For each unfinished partition, the peers compared with so far, and whether each had all its data.
    pending: SlabMap<Partition, VecMap<NodeId, bool>>,
    partitions: u64,
    /// The approximate bytes of new work in finished exchanges.
    bytes: u64,
    changed: bool,
    /// Peers that could not supply a whole run. Each is skipped until the given monotonic time and then resumes after
    /// the given partition, so that an unavailable run does not hold up the others.
    paused: VecMap<NodeId, (u64, Partition)>,
    /// Moving partitions that this node already owns, which need no bulk transfer. `None` for a refill after data loss.
    held: Option<BTreeSet<Partition>>,
    /// Whether the ring change takes more partitions away from this node than it brings.
    is_shedding: bool,
    pub terms: RefillTerms,
    /// The partitions that were compared with all other owners, and would be finished if the loss were accepted.
    exhausted: BTreeSet<Partition>,
    /// The partitions that wait only for the objects that a salvage has set aside.
    unmerged: BTreeSet<Partition>,
    /// The evicting trees that have just finished with too few intact sources. They may hold overwritten values.
    pub(crate) doubtful: Vec<Place>,
}

impl Refill {
    pub fn new(pending: impl Iterator<Item = Partition>) -> Option<Self> {
        let pending: SlabMap<_, _> = pending.map(|partition| (partition, VecMap::new())).collect();
        let partitions = pending.len() as u64;
        let refill = Self {
            pending,
            partitions,

            bytes: 0,
            changed: true,
            paused: VecMap::new(),
            held: None,
            is_shedding: false,
            terms: RefillTerms::default(),
            exhausted: BTreeSet::new(),
            unmerged: BTreeSet::new(),
            doubtful: Vec::new(),
        };
        (partitions > 0).then_some(refill)
    }

    /// Returns the comparisons that this node needs for a ring change, or `None` if it needs none.
    pub(crate) fn of_move(placement: &Placement) -> Option<Self> {
        let due =
            placement.owned().filter(|&at| placement.is_due(at) && placement.has_co_owner(at));
        let refill = Self::new(due)?;
        let is_held = |at: &&Partition| !placement.gains(**at);
        let held = refill.pending.keys().filter(is_held).copied().collect();
        let is_shedding = super::full_disks::is_shedding(placement);
        Some(Self { held: Some(held), is_shedding, ..refill })
    }

    /// Whether a partition is moving to this node in a change that will free space here.
    pub fn is_rescue(&self, partition: Partition) -> bool {
        self.is_shedding && self.receives(partition)
    }

    /// Whether a partition is new to this node and has not arrived yet.
    pub(super) fn receives(&self, partition: Partition) -> bool {
        self.lacks(partition) && !self.is_held(partition)
    }

    /// Marks moving partitions as finished if this node already owns them and `may_skip` returns true.
    pub(super) fn skip_held(&mut self, may_skip: impl Fn(Partition) -> bool) {
        let Some(held) = &self.held else { return };
        self.pending.retain(|partition, _| !(held.contains(partition) && may_skip(*partition)));
    }

    /// Whether any unfinished partition is new to this node.
    pub fn is_receiving(&self) -> bool {
        self.pending.keys().any(|at| !self.is_held(*at))
    }

    fn is_held(&self, partition: Partition) -> bool {
        self.held.as_ref().is_some_and(|held| held.contains(&partition))
    }

    /// Restores a refill from its persisted form.
    pub(crate) fn stored(bits: Option<&Bytes>) -> Option<Self> {
        let refill = Self::new(keyspace::decode_partitions(bits?))?;
        Some(Self { terms: keyspace::decode_refill_terms(bits?), ..refill })
    }

    /// Drops the partitions that this node no longer owns.
    pub(crate) fn keep(&mut self, is_owned: impl Fn(Partition) -> bool) {
        let before = self.pending.len();
        self.pending.retain(|&partition, _| is_owned(partition));
        let others = (before - self.pending.len()) as u64;
        self.partitions -= others;
        self.changed |= others > 0;
    }

    /// Whether acknowledged writes of a partition may be missing.
    pub fn lacks(&self, partition: Partition) -> bool {
        self.pending.contains_key(&partition)
    }

    /// Whether an unfinished partition was compared with enough intact owners in this region.
    pub(super) fn has_writes_of_own_region(
        &self,
        partition: Partition,
        policy: &Namespace,
        placement: &Placement,
    ) -> bool {
        let Some(compared) = self.pending.get(&partition) else { return false };
        let others = placement.other_owners(partition, policy);
        let centres = placement.centres(&others, policy);
        centres.len() > 1
            && is_enough_of(policy, &in_group(&others, centres[0]), compared, true, 1, false)
    }

    /// Returns the unfinished partitions for persisting, if they have changed since the last call. An empty list means
    /// that the refill is complete.
    pub(crate) fn take_change(&mut self) -> Option<Vec<Partition>> {
        std::mem::take(&mut self.changed).then(|| self.pending.keys().copied().collect())
    }

    /// Returns the approximate bytes of new work in finished exchanges.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts bytes that have arrived outside an exchange.
    pub fn add_bytes(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub fn view(&self) -> RefillView {
        let left = self.pending.len() as u64;
        debug_assert!(left <= self.partitions, "more partitions are missing than were lost");
        RefillView { partitions: self.partitions, filled: self.partitions - left }
    }

    /// Marks the new partitions that an earlier run has received as finished.
    pub(super) fn skip_received(&mut self, is_received: impl Fn(Partition) -> bool) {
        let Some(held) = &self.held else { return };
        self.pending.retain(|partition, _| held.contains(partition) || !is_received(*partition));
    }

    /// Records that this node has received another owner's data for a partition. `scanned` is the result of the bulk
    /// transfer, as [`super::BulkCursors::supplied`] returns it.
    pub(super) fn compared(
        &mut self,
        (peer, peer_filled): (NodeId, bool),
        (partition, scanned): (Partition, Option<bool>),
        placement: &Placement,
    ) {
        let scanned = if self.is_held(partition) { Some(true) } else { scanned };
        let Some(peer_filled) = scanned.map(|was_filled| was_filled && peer_filled) else { return };
        let Some(compared) = self.pending.get_mut(&partition) else { return };
        *compared.entry(peer).or_default() |= peer_filled;
        self.judge(partition, placement);
    }

    /// Returns the unfinished partitions that all their remaining owners have supplied.
    pub(super) fn fully_compared(&self, placement: &Placement) -> Vec<Partition> {
        let is_supplied = |&(at, compared): &(&Partition, &VecMap<NodeId, bool>)| {
            let is_awaited = |peer: &NodeId| {
                placement.shares(*peer, at.get())
                    && !placement.is_gone(*peer)
                    && compared.get(peer) != Some(&true)
            };
            !compared.is_empty()
                && !self.unmerged.contains(at)
                && !placement.co_owners().iter().any(is_awaited)
        };
        self.pending.iter().filter(is_supplied).map(|(&at, _)| at).collect()
    }

    /// Ends the comparisons of a partition if they are enough for its present owners.
    pub(super) fn judge(&mut self, partition: Partition, placement: &Placement) {
        let Some(compared) = self.pending.get(&partition) else { return };
        let is_move = self.held.is_some();
        if !is_enough(placement, partition, compared, is_move, true) {
            return;
        }
        if is_move
            || self.terms.accepts_loss
            || (is_enough(placement, partition, compared, false, false)
                && !needs_recovery(self.terms, placement, partition))
        {
            self.end_comparisons(partition, placement);
        } else {
            self.exhausted.insert(partition);
        }
    }

    /// Returns the partitions of a run that this node is receiving, and that `peer` has not supplied.
    pub fn wanted_from(&self, peer: NodeId, run: u16) -> impl Iterator<Item = Partition> {
        let first = keyspace::partition(run * RUN_PARTITIONS);
        let later = first.into_iter().flat_map(|first| self.pending.range(first..));
        later
            .take_while(move |(at, _)| at.get() / RUN_PARTITIONS == run)
            .filter(move |(at, compared)| compared.get(&peer) != Some(&true) && !self.is_held(**at))
            .map(|(&at, _)| at)
    }

    /// Returns the run after the last one that a peer could not supply.
    pub fn first_run_for(&self, peer: NodeId) -> u16 {
        self.paused.get(&peer).map_or(0, |(_, last)| last.get() / RUN_PARTITIONS + 1)
    }

    /// Whether this node is receiving a partition that no peer has supplied yet.
    pub(super) fn awaits_first_source(&self, partition: Partition) -> bool {
        self.pending.get(&partition).is_some_and(VecMap::is_empty) && !self.is_held(partition)
    }

    /// Whether the peer is being skipped at the moment.
    pub fn is_paused(&self, peer: NodeId, mono_ms: u64) -> bool {
        self.paused.get(&peer).is_some_and(|&(until, _)| until > mono_ms)
    }

    /// Records the end of a refill exchange and the bytes of its new work. If the peer did not supply every
    /// shared partition of the run that ends at `last`, it is skipped until `until_mono_ms` so that other peers are
    /// tried. Returns whether it has supplied them all.
    pub fn exchange_ended(
        &mut self,
        peer: NodeId,
        bytes: u64,
        last: Partition,
        until_mono_ms: u64,
        is_shared: impl Fn(Partition) -> bool,
    ) -> bool {
        self.bytes += bytes;
        let is_supplied = !self.wanted_from(peer, last.get() / RUN_PARTITIONS).any(is_shared);
        if !is_supplied {
            self.paused.insert(peer, (until_mono_ms, last));
        }
        is_supplied
    }
}

/// Partitions that other owners have lost too. See `losses`.
impl Refill {
    pub fn pending(&self) -> impl Iterator<Item = Partition> {
        self.pending.keys().copied()
    }

    /// Adds partitions that this node did not know to be its own when the refill began.
    pub fn add(&mut self, partitions: impl Iterator<Item = Partition>) {
        for partition in partitions {
            self.partitions += u64::from(self.pending.insert(partition, VecMap::new()).is_none());
            self.unmerged.remove(&partition);
            self.changed = true;
        }
    }

    pub(super) fn block_unshared(&mut self, placement: &Placement) {
        let terms = self.terms;
        let is_unshared =
            |&at: &Partition| !placement.has_co_owner(at) || needs_recovery(terms, placement, at);
        self.exhausted.extend(self.pending.keys().copied().filter(is_unshared));
        if terms.accepts_loss && terms.has_set_aside {
            self.accept_loss(placement);
        }
    }

    pub(super) fn blocked(&self, is_refilling: impl Fn(NodeId) -> bool) -> BTreeSet<Partition> {
        let is_blocked = |at: &Partition| {
            let compared = self.pending.get(at);
            compared
                .is_some_and(|it| it.iter().all(|(&peer, &had_all)| had_all || is_refilling(peer)))
        };
        self.exhausted.iter().copied().filter(is_blocked).collect()
    }

    pub(super) fn accept_loss(&mut self, placement: &Placement) {
        (self.terms.accepts_loss, self.changed) = (true, true);
        for at in std::mem::take(&mut self.exhausted) {
            if self.pending.get(&at).is_some_and(|it| is_enough(placement, at, it, false, true)) {
                self.end_comparisons(at, placement);
            }
        }
    }

    fn end_comparisons(&mut self, partition: Partition, placement: &Placement) {
        let is_move = self.held.is_some();
        if let Some(compared) = self.pending.get(&partition) {
            let caches = placement.namespaces().all().filter(|it| it.evicts());
            let doubtful = caches.filter(|it| {
                !has_all_writes(placement, partition, it, compared, is_move, |_| false)
            });
            let places = doubtful.map(|it| Place { partition, namespace: it.id() });
            self.doubtful.extend(places.filter(|&place| placement.owns_place(place)));
        }
        if self.terms.has_set_aside {
            self.exhausted.remove(&partition);
            self.unmerged.insert(partition);
        } else {
            self.pending.remove(&partition);
            self.changed = true;
        }
    }

    /// Returns the partitions that wait only for the objects that a salvage has set aside.
    pub fn unmerged(&self) -> &BTreeSet<Partition> {
        &self.unmerged
    }

    /// Counts the bytes of an object that is no longer set aside as progress.
    pub fn note_merged(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Finishes a partition in which no object is set aside any more.
    pub fn end_salvage_merge(&mut self, partition: Partition) {
        if self.unmerged.remove(&partition) {
            self.pending.remove(&partition);
            self.changed = true;
        }
    }
}

/// Whether the comparisons with these peers cover every acknowledged write in every namespace. For a moving partition,
/// they must also cover the writes acknowledged and the reads answered under any ring that a coordinator still uses.
/// With `accepts_loss`, comparisons with all other owners are always enough.
fn is_enough(
    placement: &Placement,
    partition: Partition,
    compared: &VecMap<NodeId, bool>,
    is_move: bool,
    accepts_loss: bool,
) -> bool {
    let namespaces = placement.namespaces();
    namespaces.every().filter_map(|id| Some((id, namespaces.get(id)?))).all(|(id, policy)| {
        // Clients load a missing script again, a cache may lose any key, and a consistent group does not depend on a refill.
        let accepts_loss =
            accepts_loss || id == SCRIPTS || policy.is_consistent() || policy.evicts();
        let others = placement.other_owners(partition, policy);
        // The losses of other owners do not matter if this node has no copy, or if W spans the data centres and the
        // remaining owners have every write.
        let accepts_loss = accepts_loss
            || !placement.owns_place(Place { partition, namespace: id })
            || (matches!(policy.w, Level::Count(_) | Level::Quorum | Level::All)
                && is_enough_of(policy, &others, compared, true, 1, false));
        // While a partition moves between two shards of this server, they hold one copy and lose it together.
        let has_source = others.iter().any(|peer| compared.get(peer) == Some(&true));
        let is_same_loss = |peer: &NodeId| has_source && placement.other_shards().contains(peer);
        let counts = |peer: &NodeId| {
            compared.get(peer).is_some_and(|&had_all| had_all || accepts_loss || is_same_loss(peer))
        };
        let is_exhausted =
            |others: &[NodeId]| others.iter().all(|peer| placement.is_gone(*peer) || counts(peer));
        has_all_writes(placement, partition, policy, compared, is_move, is_exhausted)
    })
}

/// Whether the intact owners among `compared` have every acknowledged write of one namespace. A group of owners is also
/// enough if `is_exhausted` holds for it.
fn has_all_writes(
    placement: &Placement,
    partition: Partition,
    policy: &Namespace,
    compared: &VecMap<NodeId, bool>,
    is_move: bool,
    is_exhausted: impl Fn(&[NodeId]) -> bool,
) -> bool {
    let (others, is_in_force) =
        (placement.other_owners(partition, policy), placement.is_in_force(partition, policy));
    let centres = placement.centres(&others, policy);
    let groups = if centres.is_empty() { &[u32::MAX][..] } else { &centres[..] };
    // When quorums are counted per data centre, a write may be held in only one of them. This
    // node belongs to the first group.
    groups.iter().enumerate().all(|(at, &group)| {
        let others = in_group(&others, group);
        let is_here = at == 0 && (is_in_force || !is_move);
        is_enough_of(policy, &others, compared, is_here, groups.len(), is_move)
            || is_exhausted(&others)
    })
}

/// Returns the owners whose bits are set in `group`.
fn in_group(owners: &[NodeId], group: u32) -> Owners {
    let chosen = owners.iter().enumerate().filter(|(at, _)| group >> at & 1 == 1);
    chosen.map(|(_, &owner)| owner).collect()
}

fn is_enough_of(
    policy: &Namespace,
    others: &[NodeId],
    compared: &VecMap<NodeId, bool>,
    is_here: bool,
    groups: usize,
    is_move: bool,
) -> bool {
    let own = usize::from(is_here && is_move);
    let copies = u8::try_from(others.len() + usize::from(is_here)).unwrap_or(u8::MAX);
    if copies == 0 {
        return true;
    }
    // The minimum number of these copies that one group must hold.
    let groups = u8::try_from(groups).unwrap_or(u8::MAX);
    let resolve = |level: Level| match level {
        Level::Count(count) => count.div_ceil(groups),
        level => level.resolve(copies),
    };
    let (r, w) = (resolve(policy.r), resolve(policy.w));
    let least = if is_move { w.min(r).min(copies.saturating_sub(r) + 1) } else { w };
    let needed = usize::from(copies.saturating_sub(least)) + 1;
    let had_all = |peer: &&NodeId| compared.get(peer) == Some(&true);
    others.iter().filter(had_all).count() + own >= needed
}
