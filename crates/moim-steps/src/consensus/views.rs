//! Read-only views of the groups: counts of keys, summaries for backups, and the status.

use moim_core::NamespaceId;
use moim_core::maps::VecMap;
use moim_core::merkle::{Cell, Place, Slice};
use moim_core::ring::Partition;
use moim_protocol::api::ReplicaError;
use moim_protocol::consistent::GroupsView;
use moim_protocol::message::ValueSums;
use moim_protocol::status::heat::Fitness;
use moim_protocol::status::{TransferReason, TransferView};
use moim_state::node_state::NodeState;

use super::Consensus;
use super::group::Group;
use super::voters::Voters;

impl Group {
    /// Whether this owner has every entry that it has voted for.
    fn is_witness(&self) -> bool {
        self.has_keys() && self.hard.lost_until == 0
    }

    /// The number of keys, and a sum that is equal on owners with the same keys. An accepted entry may have been chosen,
    /// so an owner that has one agrees with no other.
    fn cell(&self, state: &NodeState) -> Cell {
        let (applied, accepted) = (self.hard.applied, self.hard.accepted.as_ref());
        let count =
            accepted.map_or(0, |(_, entry)| entry.state.visible_keys()).max(applied.visible_keys());
        let own = accepted.map_or(0, |_| state.own().0 | 1 << 63);
        if count == 0 { Cell::default() } else { Cell { sum: applied.time.as_u64() ^ own, count } }
    }
}

impl Consensus {
    /// Whether this node's counts can be part of a majority's.
    fn may_count(&self, state: &NodeState) -> bool {
        self.shared.is_disk_named && !state.completeness.is_rejoining() && state.halted.is_none()
    }

    /// Whether a group's keys on this node's disk are those of one state.
    pub fn has_keys(&self, place: Place, state: &NodeState) -> bool {
        let has_keys = self.groups.get(&place).is_none_or(|group| group.has_keys());
        has_keys && self.ownership.is_loaded() && state.placement.owns_group(place)
    }

    /// The number of keys in a group, unless they are being loaded or copied.
    pub fn key_count(&self, place: Place) -> Option<u64> {
        self.groups
            .get(&place)
            .filter(|group| group.has_keys())
            .map(|group| group.hard.applied.visible_keys())
    }

    /// The number of keys in each partition from `first` on.
    pub fn value_sums(
        &self,
        namespace: NamespaceId,
        first: Partition,
        state: &NodeState,
    ) -> Result<ValueSums, ReplicaError> {
        let groups = self.groups.range(Place { partition: first, namespace }..).map(|(_, it)| it);
        let groups = groups.filter(|group| group.place.namespace == namespace);
        let policy = state.placement.policy(namespace).ok_or(ReplicaError::Namespace)?;
        // Groups that have moved here count too, because the coordinator may already know that the ring change has ended.
        let groups = groups.filter(|it| {
            state.placement.is_in_force(it.place.partition, policy)
                || (state.placement.owns_group(it.place) && it.is_witness())
        });
        if !self.may_count(state) || !groups.clone().all(|group| group.is_witness()) {
            return Err(ReplicaError::NotReady);
        }
        let sums = groups.map(|group| (group.place.partition, Slice::NEVER, group.cell(state)));
        Ok(ValueSums { sums: sums.filter(|(.., cell)| cell.count > 0).collect(), next: None })
    }

    /// The summary of each partition in a range that this node can vouch for.
    pub fn roots(
        &self,
        namespace: NamespaceId,
        first: Partition,
        last: Partition,
        state: &NodeState,
    ) -> Vec<(Partition, Cell)> {
        let range = state.partitions_in_force().all().filter(|at| (first..=last).contains(at));
        let policy = state.placement.policy(namespace).filter(|_| self.may_count(state));
        let owned =
            range.filter(|&at| policy.is_some_and(|it| state.placement.is_in_force(at, it)));
        let root = |partition| match self.groups.get(&Place { partition, namespace }) {
            Some(group) => group.is_witness().then(|| (partition, group.cell(state))),
            None => Some((partition, Cell::default())),
        };
        owned.filter_map(root).collect()
    }

    /// Whether an entry may be chosen in such a namespace that this node has not applied.
    pub fn has_open_entry(&self, is_such: impl Fn(NamespaceId) -> bool) -> bool {
        let is_open = |group: &Group| group.is_witness() && group.hard.accepted.is_some();
        self.groups.values().any(|group| is_open(group) && is_such(group.place.namespace))
    }

    /// The position and the number of keys of each group that this node has all entries of. Returns `None` if that is unknown.
    pub fn positions(
        &self,
        state: &NodeState,
    ) -> Option<impl Iterator<Item = (Place, Option<Cell>)>> {
        let position = |group: &Group| {
            let applied = group.hard.applied;
            let cell = Cell { sum: applied.time.as_u64(), count: applied.visible_keys() };
            (group.place, group.is_witness().then_some(cell))
        };
        let is_known =
            !self.ownership.is_used() || (self.may_count(state) && self.ownership.is_loaded());
        is_known.then(|| self.groups.values().map(move |it| position(it)))
    }

    /// Whether any of a namespace's groups has keys on this node. The Merkle trees do not count them.
    pub fn holds_keys_of(&self, namespace: NamespaceId, state: &NodeState) -> bool {
        let mut groups = self.groups.values().filter(|group| group.place.namespace == namespace);
        groups.any(|group| group.cell(state).count > 0)
    }

    /// Whether a namespace may get keys on this node without a new request.
    pub fn has_unapplied_writes(&self, namespace: NamespaceId, state: &NodeState) -> bool {
        let is_busy = |group: &Group| {
            let is_leading = group.lead.as_ref().is_some_and(|lead| !lead.is_idle());
            is_leading || group.hard.accepted.is_some() || !group.has_keys()
        };
        let mut groups = self.groups.values().filter(|group| group.place.namespace == namespace);
        state.placement.is_consistent(namespace)
            && (!self.ownership.is_loaded() || groups.any(|group| is_busy(group)))
    }

    /// The number of groups in which this node cannot vote yet, as long as it is catching up after its start.
    pub fn catching_up(&self) -> Option<u32> {
        let is_loading = self.ownership.is_used() && !self.ownership.is_loaded();
        let groups = u32::try_from(self.groups.len()).unwrap_or(u32::MAX).max(1);
        self.upkeep.starting.map(|(late, _)| late.min(groups)).or_else(|| is_loading.then_some(1))
    }

    /// The groups in which this node's promises do not count.
    pub fn without_vote(&self, state: &NodeState) -> impl Iterator<Item = Place> {
        state.placement.owned_groups().filter(|place| {
            !self.shared.is_disk_named
                || self
                    .groups
                    .get(place)
                    .is_some_and(|it| it.hard.lost_until > 0 || it.keeps_damaged_keys())
        })
    }

    /// The groups that this node is copying while most of their owners are unreachable. It has dropped their old keys.
    pub fn stranded_copies(&self, state: &NodeState) -> impl Iterator<Item = Place> {
        let is_present = |node| node == state.own() || state.can_ask(node);
        let copying = self.groups.values().filter(|group| group.hard.is_copying);
        copying
            .filter(move |group| !group.voters(state).is_current_majority(is_present))
            .map(|group| group.place)
    }

    /// Adds the votes and the keys of the groups to this node's report before a ring change.
    pub fn add_to(&self, mut fitness: Fitness, state: &NodeState) -> Fitness {
        let mut keys = VecMap::<NamespaceId, u64>::new();
        for group in self.groups.values().filter(|group| group.hard.applied.visible_keys() > 0) {
            *keys.entry(group.place.namespace).or_default() += group.hard.applied.visible_keys();
        }
        fitness.keys.extend(keys);
        Fitness { lacks_group_votes: self.without_vote(state).next().is_some(), ..fitness }
    }

    /// Describes the copies of groups, if one has begun.
    pub fn copy_transfers(&self) -> Option<TransferView> {
        let copying = self.groups.values().filter(|group| !group.has_keys());
        let begun = copying.clone().filter_map(|group| group.copy_progress.as_ref());
        let times = begun.map(|it| (it.began_mono_ms, it.moved_mono_ms));
        TransferView::of_many(TransferReason::Groups, copying.count() as u64, times)
    }

    pub fn view(&self, state: &NodeState) -> GroupsView {
        let mut view = GroupsView { log_bytes: state.store.log_bytes, ..GroupsView::default() };
        view.diverged = self.shared.divergences.count;
        view.without_vote = self.without_vote(state).count() as u64;
        for place in state.placement.owned_groups() {
            view.owned += 1;
            let has_majority = Voters::of(place, state).is_quorum(|owner| state.can_ask(owner));
            view.without_majority += u64::from(!has_majority);
        }
        for group in self.groups.values() {
            let lag = group.lag.as_ref().map_or(0, |lag| lag.index.saturating_sub(group.applied()));
            view.led += u64::from(group.lead.is_some());
            view.behind += u64::from(lag > 0);
            view.lag_entries += lag;
            view.copying += u64::from(!group.has_keys());
        }
        view
    }
}
