//! Changes the ring while the cluster serves: members join, leave, are removed, or get another
//! weight.
//!
//! The cluster record assigns partitions to members, and has a version. The owners in version k
//! vote on version k+1 ([`vote`]), so the record never forks. A change takes two versions
//! ([`plan`]). The first names the *next* ring beside the current one. The second makes it current,
//! once all data has moved. In between, a request needs its quorum among the owners of both rings
//! ([`moim_state::placement`]). The node that was asked for a change proposes its start, and any member
//! may propose its end.
//!
//! Three rules make this safe:
//!
//! - A node adopts a record only when it is durable, and all parts of the node adopt it at once.
//! - A replica rejects requests sent under an older record if the partition has changed since, and
//!   sends its record.
//! - A partition has moved only when each next owner has compared it with enough current owners to
//!   have every acknowledged write ([`moim_state::completeness`]). Those owners had the new record by then, so
//!   a coordinator with the old record can no longer reach a quorum.
//!
//! | file | contents |
//! |---|---|
//! | `assess` | checks a change before it starts: votes, copies, zones, data centres and disk space |
//! | `plan`, `vote` | compute the next record, and agree on it |
//! | `confirmation` | confirms that the record is the latest one, for a setting that seems unchanged |
//! | `ranks` | the order in which members propose a change that all of them know |
//! | `join` | a node without a cluster asks to be added |
//! | `cancel` | takes back running and queued changes |
//! | `waiting` | explains why a change makes no progress |
//! | `recovery`, `forced`, `losses` | forced recovery after the majority is lost |
//! | `level`, `switches` | the feature level and changes of empty namespaces, which use the same votes |
//! | `lifetimes` | when `max_ttl_ms` may bound tombstones |
//!
//! `node/records` describes what each part does when the record changes.

mod assess;
mod cancel;
mod confirmation;
mod forced;
mod join;
mod level;
mod lifetimes;
mod losses;
mod plan;
mod ranks;
mod recovery;
mod switches;
mod vote;
mod waiting;

use moim_core::maps::VecMap;
use moim_core::ring::Ring;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::RequestId;
use moim_protocol::api::{DiskRoom, ListedPage, ReadId};
use moim_protocol::membership::{Change, ClusterRecord, Definition, FeatureLevel, LifetimeReport};
use moim_protocol::message::{MembershipMessage, Message};
use moim_protocol::mutations::Mutation;
use moim_protocol::rule::Safeguard;
use moim_protocol::status::{MemberState, MoveProgress, RingChangeView};
use moim_protocol::wire::StoredVotes;
use moim_state::completeness::Refill;
use moim_state::node_state::{NodeState, Timer};
use moim_state::peers::Rotation;

use confirmation::Confirmations;
use join::JoinState;
use lifetimes::Lifetimes;
use switches::Switches;
use vote::Attempt;
use waiting::Watch;

pub(crate) use assess::sample_places;
pub(crate) use level::level_view;
pub(crate) use recovery::Recovery;
pub(crate) use switches::PendingWork;
pub(crate) use waiting::down_members;

/// The interval at which a node reports progress and looks for a record to propose.
const TICK_MS: u64 = 250;

/// Requests are collected for this long, so that nodes that start together join in one change.
const COLLECT_MS: u64 = 1_000;

const _: () = assert!(TICK_MS < COLLECT_MS, "requests of one tick must be combined");

/// A namespace change or cancellation is dropped if it is not decided within this time. By the time
/// a majority is back, the operator may want something else.
const POLICY_MS: u64 = 10_000;

/// A joining node is removed if it is down for this long before it has its share.
const JOINER_DOWN_MS: u64 = 30_000;

/// After a record has dropped a joining node, its requests to join are ignored for this long. They
/// may be older than that record, and the node exits as soon as the record reaches it.
const REJOIN_MS: u64 = 10_000;

/// In a large cluster, each report of progress goes to this many of the members that propose the end first.
const PROPOSERS: usize = 2;

/// It also goes to this many other peers in turn, so that every node can show the progress.
const OBSERVERS: usize = 6;

/// The most changes that can be queued.
const ASKED_MAX: usize = 256;

/// This node's state for changes of the cluster record.
#[derive(Debug)]
pub(crate) struct RingChange {
    /// The cluster that this node is joining, if it has none yet.
    joining: Option<JoinState>,
    votes: StoredVotes,
    attempt: Option<Attempt>,
    confirmations: Confirmations,
    /// The highest ballot round that this node has seen.
    round: u64,
    /// The queued changes: requested from this node, but not in the record yet.
    asked: Vec<Change>,
    /// The conditions of the queued changes of namespaces.
    definitions: Vec<Definition>,
    asked_mono_ms: u64,
    /// When the last change that expires after [`POLICY_MS`] was queued.
    policy_mono_ms: u64,
    /// The progress that each member has reported.
    progress: VecMap<NodeId, MoveProgress>,
    observers: Rotation,
    /// When it first became possible to propose the end of the current change.
    due_mono_ms: Option<u64>,
    /// When this node may propose again.
    free_mono_ms: u64,
    /// When the latest attempt that this node has seen times out, or when the record last changed.
    voting_until_mono_ms: u64,
    /// The highest level of a record that this node has accepted in a vote.
    voted_level: FeatureLevel,
    switches: Switches,
    lifetimes: Lifetimes,
    /// Whether a switch to one slot or a change of a user can continue at the end of this turn.
    is_urgent: bool,
    watch: Watch,
    /// The nodes that were joining recently, and when the record last named each as joining.
    joiners: VecMap<NodeId, u64>,
}

impl RingChange {
    pub(crate) fn new(votes: StoredVotes) -> Self {
        Self {
            joining: None,
            voted_level: vote::accepted_level(&votes),
            switches: Switches::default(),
            lifetimes: Lifetimes::default(),
            is_urgent: false,
            watch: Watch::default(),
            joiners: VecMap::new(),
            votes,
            attempt: None,
            confirmations: Confirmations::default(),
            round: 0,
            asked: Vec::new(),
            definitions: Vec::new(),
            asked_mono_ms: 0,
            policy_mono_ms: 0,
            progress: VecMap::new(),
            observers: Rotation::default(),
            due_mono_ms: None,
            free_mono_ms: 0,
            voting_until_mono_ms: 0,
        }
    }

    /// Handles an operator's request for a change. The caller has validated it ([`Self::check`]).
    pub(crate) fn on_request(&mut self, change: Change, state: &mut NodeState) {
        match change {
            Change::Cancel(version) => self.cancel(version, state),
            Change::Remove(node) => {
                // The removal is dropped if the member answers a ping.
                state.peers.watch(node, state.now.mono_ms);
                self.ask(change, state);
            }
            change => self.ask(change, state),
        }
    }

    /// Asks the voters whether this node's record is the latest one.
    pub(crate) fn confirm(&mut self, id: RequestId, state: &mut NodeState) {
        self.confirmations.begin(id, state);
    }

    /// Restarts the confirmations after the node has adopted a later record.
    pub(crate) fn confirm_again(&mut self, state: &mut NodeState) {
        self.confirmations.record_changed(state);
    }

    /// Queues a definition, unless it is outdated.
    pub(crate) fn define(&mut self, definition: Definition, state: &NodeState) {
        if state.record().is_some_and(|record| applies(&definition, record, state)) {
            self.ask(definition.change(), state);
            if !self.definitions.contains(&definition) {
                self.definitions.push(definition);
            }
        }
    }

    /// Queues a change.
    pub(crate) fn ask(&mut self, change: Change, state: &NodeState) {
        if self.asked.contains(&change) || self.asked.len() >= ASKED_MAX {
            return;
        }
        if self.asked.is_empty() {
            self.asked_mono_ms = state.now.mono_ms;
        }
        if !moves_members(&change) {
            self.policy_mono_ms = state.now.mono_ms;
        }
        if let Change::Events(id, _) = change {
            // Two queued values of one setting would replace each other in turn.
            self.asked.retain(|other| !matches!(other, Change::Events(known, _) if *known == id));
        }
        if let Change::Weight(node, _) = change {
            self.asked.retain(|other| !matches!(other, Change::Weight(known, _) if *known == node));
        }
        self.is_urgent |= matches!(
            change,
            Change::OneSlot(_)
                | Change::Convert(_)
                | Change::Backup(_)
                | Change::User(_)
                | Change::Events(..)
                | Change::Libraries(_)
                | Change::Replace(_)
        );
        self.asked.push(change);
    }

    pub(crate) fn voted_level(&self) -> FeatureLevel {
        self.voted_level
    }

    /// Whether a switch can continue before the next tick. Returns true once for each occasion.
    pub(crate) fn take_urgency(&mut self, state: &NodeState) -> bool {
        std::mem::take(&mut self.is_urgent) || self.switches.has_synced(state)
    }

    /// Handles a member's report on a namespace that is being switched.
    pub(crate) fn on_checked(
        &mut self,
        from: NodeId,
        of: (u64, NamespaceId),
        is_empty: bool,
        state: &mut NodeState,
    ) {
        self.is_urgent |= self.switches.on_checked(from, of, is_empty, state);
    }

    /// Handles a member's report on how long its values can live.
    pub(crate) fn on_lifetimes(
        &mut self,
        from: NodeId,
        report: LifetimeReport,
        state: &mut NodeState,
    ) {
        self.lifetimes.on_report(from, report, state);
    }

    /// Continues this node's checks of the namespaces that are being switched.
    pub(crate) fn check_switches(&mut self, unfinished: &PendingWork, state: &mut NodeState) {
        if !state.avoids_stamps() {
            self.switches.check(unfinished, state);
        }
    }

    /// Whether one of those checks waits for this page.
    pub(crate) fn awaits_page(&self, id: ReadId) -> bool {
        self.switches.awaits_page(id)
    }

    /// Handles a page that was read for this node's check of a namespace.
    pub(crate) fn on_page(
        &mut self,
        id: ReadId,
        page: &Result<ListedPage, String>,
        state: &NodeState,
    ) {
        self.switches.on_page(id, page, state);
        self.is_urgent = true;
    }

    /// Returns the reason if a change is invalid.
    pub(crate) fn check(change: &Change, state: &NodeState) -> Result<(), String> {
        let record = state.record().ok_or("this node belongs to no cluster yet")?;
        plan::check(record, state.placement.configured(), change)?;
        match change {
            Change::OneSlot(namespace) => switches::check(*namespace, state),
            Change::Convert(conversion) => switches::check(conversion.before.id(), state),
            Change::Raise(level) => level::check(*level, state),
            _ => Ok(()),
        }
    }

    /// The ring change in progress, if any.
    pub(crate) fn view(&self, state: &NodeState) -> Option<RingChangeView> {
        let record = state.record()?;
        let next = record.next.as_ref()?;
        let progress = plan::awaited(record).into_iter();
        let moving = record.ring.partitions().all().filter(|&at| state.placement.is_moving(at));
        Some(RingChangeView {
            version: record.version,
            members: (record.ring.members().len() as u64, next.members().len() as u64),
            partitions: moving.count() as u64,
            progress: progress.map(|node| (node, self.progress.get(&node).copied())).collect(),
        })
    }

    /// Returns the queued changes.
    pub(crate) fn asked(&self) -> &[Change] {
        &self.asked
    }

    /// Reports progress and proposes the next record if one is due. `owed` is the number of objects
    /// that this node must still hand over, and `bytes` is the amount that it has transferred for
    /// the running change.
    pub(crate) fn on_tick(&mut self, owed: u64, bytes: u64, state: &mut NodeState) {
        state.timers.set(state.now.mono_ms + TICK_MS, Timer::RingChange);
        if state.now.mono_ms >= self.policy_mono_ms + POLICY_MS {
            self.asked.retain(moves_members);
        }
        self.watch_progress(state);
        self.confirmations.on_tick(state);
        let Some(record) = state.placement.shared_record().filter(|_| state.adopted) else {
            return self.ask_to_join(state);
        };
        if state.halted.is_some() || state.is_stopping() {
            return;
        }
        self.tell_progress(&record, owed, bytes, state);
        self.lifetimes.report(&record, self.blocks_next_version(state), state);
        self.note_joiners(&record, state);
        self.notice_lost_disk(&record, state);
        self.leave_out_the_dead(&record, state);
        self.propose_next(state);
    }

    /// Proposes the next record, if there is one and it is this node's turn.
    pub(crate) fn propose_next(&mut self, state: &mut NodeState) {
        let serves = state.halted.is_none() && !state.is_stopping();
        let Some(record) = state.placement.shared_record().filter(|_| serves && state.adopted)
        else {
            return;
        };
        self.drop_what_is_done(&record, state);
        let now = state.now.mono_ms;
        self.end_overdue_attempt(now);
        self.ask_late_voters(state);
        // A joining node has no vote, but it proposes its new disk if it has lost the old one.
        let is_next = record.next.as_ref().is_some_and(|ring| ring.member(state.own()).is_some());
        let is_member = record.is_in_force(state.own()) || is_next;
        if self.attempt.is_some() || now < self.free_mono_ms || !is_member {
            return;
        }
        if let Some(next) = self.next_record(&record, state) {
            self.propose(&next, &record, state);
        }
    }

    /// Returns the next record, if this node should propose it now.
    fn next_record(&mut self, record: &ClusterRecord, state: &NodeState) -> Option<ClusterRecord> {
        let now = state.now.mono_ms;
        // No other change comes first, because a record of a retired level cannot hold all of them.
        if record.level.is_retired() {
            let since = *self.due_mono_ms.get_or_insert(now);
            let is_due = self.has_waited_for_rank(since, record, state);
            return is_due.then(|| level::raised_to_base(record));
        }
        // An impossible request, such as one member too many, must not block the end of the running
        // change.
        let is_collected = |change: &Change| {
            // Groups lack this node's vote until its disk is named.
            moves_members(change) && !matches!(change, Change::Disk(..))
        };
        if !self.asked.is_empty()
            && (now >= self.asked_mono_ms + COLLECT_MS || !self.asked.iter().any(is_collected))
            && !self.leaves_queue_to_others(record, state)
            && let Some(mut begun) = self.begun(record, state)
        {
            // Otherwise a stream of swaps could keep the expired ones from ending.
            begun.end_expired_replacements(state.passed_ms());
            begun.date_raised_lifetimes(record, state.now.wall_ms);
            return Some(begun);
        }
        // The disk does not wait for the changes that are still being collected.
        if let Some(disk) = self.asked.iter().find(|it| matches!(it, Change::Disk(..)))
            && let Some(named) =
                plan::begun(record, state.placement.configured(), std::slice::from_ref(disk))
        {
            return Some(named);
        }
        // Any proposal finishes an open vote, because a record that was accepted takes its place.
        if self.confirmations.awaits_open_vote(now) {
            return Some(ClusterRecord { version: record.version + 1, ..record.clone() });
        }
        let has_moved = |progress: &MoveProgress| progress.left == 0;
        let moved = self.progress.iter().filter(|(_, progress)| has_moved(progress));
        let moved = moved.map(|(&node, _)| node).collect();
        let ended = || Some(losses::listed(record, plan::ended(record, &moved)?, state));
        let ended = self.switches.decided(record, state).or_else(ended);
        let ended = ended.or_else(|| record.without_expired_replacements(state.passed_ms()));
        let ended = ended.or_else(|| self.lifetimes.decided(record, state));
        let ended = ended.or_else(|| losses::expired(record, state))?;
        let since = *self.due_mono_ms.get_or_insert(now);
        self.has_waited_for_rank(since, record, state).then_some(ended)
    }

    /// Returns the record with all queued changes. If they conflict, it applies only the first
    /// valid one.
    fn begun(&self, record: &ClusterRecord, state: &NodeState) -> Option<ClusterRecord> {
        let begun = |changes: &[Change]| plan::begun(record, state.placement.configured(), changes);
        // A cancellation is decided alone, so that it does not also cancel a change that was
        // requested after it.
        if let Some(cancel) = self.asked.iter().find(|it| matches!(it, Change::Cancel(_))) {
            return begun(std::slice::from_ref(cancel));
        }
        // A replacement or conversion was checked against this record, so no other change may
        // precede it in the next one.
        let has_replacement =
            self.asked.iter().any(|it| matches!(it, Change::Replace(_) | Change::Convert(_)));
        let together = if has_replacement { None } else { begun(&self.asked) };
        together
            .or_else(|| self.asked.iter().find_map(|change| begun(std::slice::from_ref(change))))
    }

    /// Sends this node's progress to its peers. It is repeated every tick, because messages can be
    /// lost.
    fn tell_progress(
        &mut self,
        record: &ClusterRecord,
        owed: u64,
        bytes: u64,
        state: &mut NodeState,
    ) {
        let Some(next) = &record.next else { return };
        let moving = state.completeness.moving.as_ref().map(Refill::view);
        let (left, total) = match next.member(state.own()) {
            Some(_) => {
                moving.map_or((0, 0), |view| (view.partitions - view.filled, view.partitions))
            }
            None => (owed, owed),
        };
        let left = left.max((state.groups_moving + state.votes_moving).min(total.max(1)));
        let (left, total) = (left + state.limits.ending.left, total + state.limits.ending.total);
        let is_disk_full = state.disk_room != DiskRoom::Enough;
        // A new owner would answer "not found" for a lost place, so its move waits for a recovery.
        let moves_lost =
            state.completeness.lost.iter().any(|it| state.placement.is_moving(it.partition));
        let is_refilling = state.completeness.refill.is_some() || moves_lost;
        let mut progress = MoveProgress { left, total, bytes, is_disk_full, is_refilling };
        let will_vote =
            next.member(state.own()).is_none() || self.is_disk_named(record, state.own());
        if !state.completeness.has_all() || moves_lost || !will_vote {
            // The node's data does not count until its refill is done. It must also have its vote
            // back, or the loss of one more disk could leave the new ring without a majority.
            progress.left = progress.left.max(1);
        }
        if state.has_bug(Mutation::MovedAtOnce) {
            progress.left = 0;
        }
        let version = record.version;
        let before = self.progress.insert(state.own(), progress);
        // No member may go on believing an earlier report that this node had finished.
        let has_new_work = progress.left > 0 && before.is_none_or(|it| it.left == 0);
        let mut peers = state.peers.connected();
        if state.peers.is_large() && !has_new_work {
            let members = record.ring.members().iter().map(|member| member.node);
            let proposers = members.filter(|&it| state.peers.is_reachable(it)).take(PROPOSERS);
            peers = self.observers.next(&peers, OBSERVERS, state.own());
            peers.extend(proposers);
        }
        for peer in peers {
            let message = MembershipMessage::Moving { version, progress };
            state.send_plain(peer, Message::Membership(message));
        }
    }

    /// Records a member's progress, if it refers to the current record.
    pub(crate) fn on_moving(
        &mut self,
        from: NodeId,
        version: u64,
        progress: MoveProgress,
        state: &NodeState,
    ) {
        if version == state.placement.version() {
            self.progress.insert(from, progress);
        }
    }

    fn note_joiners(&mut self, record: &ClusterRecord, state: &NodeState) {
        let mono_ms = state.now.mono_ms;
        self.joiners.retain(|_, named_ms| mono_ms < *named_ms + REJOIN_MS);
        let next = record.next.iter().flat_map(Ring::members).map(|member| member.node);
        self.joiners.extend(next.filter(|&it| !record.is_in_force(it)).map(|it| (it, mono_ms)));
    }

    /// Removes joining nodes that have died, because they would block the change.
    fn leave_out_the_dead(&mut self, record: &ClusterRecord, state: &NodeState) {
        for node in dead_joiners(record, state) {
            self.ask(Change::Remove(node), state);
        }
    }

    /// Drops the queued changes that are in the record by now, or are no longer wanted.
    fn drop_what_is_done(&mut self, record: &ClusterRecord, state: &NodeState) {
        let configured = state.placement.configured();
        let is_wanted = |change: &Change| plan::is_wanted(record, configured, change);
        // An invalid change is dropped, so that it cannot take effect by surprise later.
        let can_be = |change: &Change| plan::check(record, configured, change).is_ok();
        let queued_mono_ms = self.asked_mono_ms;
        self.asked
            .retain(|it| is_wanted(it) && can_be(it) && still_asks(it, queued_mono_ms, state));
        // A definition that has lost a race must not replace the winner's settings.
        let asked = &mut self.asked;
        self.definitions.retain(|definition| {
            let change = definition.change();
            if !applies(definition, record, state) {
                asked.retain(|it| *it != change);
            }
            asked.contains(&change)
        });
    }

    /// Resets the state after the node has adopted a later record than the version `before`.
    pub(crate) fn record_changed(&mut self, before: u64, state: &NodeState) {
        // The skipped records may have begun and cancelled a queued change. A node that still wants to join asks again, and
        // an operator's command reports that its change was dropped.
        if state.placement.version() > before + 1 && state.keeps(Safeguard::SkippedRecords) {
            self.asked.retain(|change| !cancel::can_be_undone(change, state));
        }
        if let Some(record) = state.record() {
            // This happens at once, so that a change is not applied again after another member has
            // reverted it.
            self.drop_what_is_done(record, state);
            self.note_joiners(record, state);
        }
        self.attempt = None;
        self.switches.clear();
        self.lifetimes.record_changed(before, state);
        self.is_urgent = state.record().is_some_and(|record| !record.switching.is_empty())
            || self.asked.iter().any(|it| matches!(it, Change::Replace(_)));
        self.progress.clear();
        self.due_mono_ms = None;
        self.free_mono_ms = state.now.mono_ms;
        self.voting_until_mono_ms = state.now.mono_ms;
    }

    /// Handles a request to join from a node that has no cluster.
    pub(crate) fn on_join(&mut self, from: NodeId, state: &NodeState) {
        let is_new = !self.joiners.contains_key(&from);
        let Some(info) = state.peers.info_of(from).filter(|_| is_new) else { return };
        let change = Change::Join(Box::new(info.clone()));
        let configured = state.placement.configured();
        if state.record().is_some_and(|record| plan::is_wanted(record, configured, &change)) {
            self.ask(change, state);
        }
    }
}

/// Returns the joining nodes that have been down for too long. A new shard stays while its whole server is down, because the
/// change waits for that server anyway.
fn dead_joiners(record: &ClusterRecord, state: &NodeState) -> Vec<NodeId> {
    let views = std::cell::LazyCell::new(|| state.gossip.views(state.now.mono_ms));
    let is_lost = |node: NodeId| {
        views.iter().any(|view| {
            let down_ms = state.now.mono_ms.saturating_sub(view.since_mono_ms);
            view.info.member.node == node
                && view.state == MemberState::Down
                && down_ms >= JOINER_DOWN_MS
        })
    };
    let is_awaited = |node| {
        let is_up = |&it: &NodeId| it == state.own() || state.peers.is_reachable(it);
        record.adds_shards_beside(node) && !record.server_of(node).iter().any(is_up)
    };
    let next = record.next.iter().flat_map(Ring::members).map(|member| member.node);
    next.filter(|&node| !record.is_in_force(node) && is_lost(node) && !is_awaited(node)).collect()
}

/// Whether a change concerns members. Such changes are collected and decided together.
fn moves_members(change: &Change) -> bool {
    use Change::{Disk, Join, Leave, Remove, Weight};
    matches!(change, Join(_) | Leave(_) | Remove(_) | Weight(..) | Disk(..))
}

fn applies(definition: &Definition, record: &ClusterRecord, state: &NodeState) -> bool {
    let origin = definition.after.origin();
    definition.applies_to(plan::namespace(record, state.placement.configured(), origin).as_ref())
}

/// Whether the reason for a queued change still holds.
///
/// - A joiner may have joined and left since it asked, and its id must never return.
/// - A member that is back must not be removed, because it would not hand over its data.
/// - A higher level is given up as soon as a member disconnects, because that member may be rolled
///   back.
fn still_asks(change: &Change, queued_mono_ms: u64, state: &NodeState) -> bool {
    match change {
        Change::Join(info) => {
            let node = info.member.node;
            state.peers.is_connected(node) && state.peers.record_of(node) == 0
        }
        Change::Remove(node) => {
            !state.peers.is_reachable(*node) || state.peers.is_silent_since(*node, queued_mono_ms)
        }
        Change::Raise(level) => level::check(*level, state).is_ok(),
        _ => true,
    }
}
