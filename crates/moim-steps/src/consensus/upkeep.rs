//! The periodic work on all groups. Owners tell each other how far they are, which is all the anti-entropy that groups
//! need. An owner that needs an entry, or sees that a key has expired, asks the leader for one.

use std::ops::Bound;

use moim_core::NodeId;
use moim_core::maps::{VecMap, VecSet};
use moim_core::merkle::Place;
use moim_protocol::consensus::{ConsensusMessage, GroupMessage};
use moim_protocol::membership::recoveries;
use moim_protocol::message::Message;
use moim_state::node_state::{NodeState, Timer};

use super::Consensus;
use super::group::Group;
use super::shared::{Context, Read};

/// The interval of the upkeep, in milliseconds.
const TICK_MS: u64 = 200;

/// The most groups that wait for an entry that this owner has asked for. A ring change needs thousands of entries.
/// On slow nodes their rounds would pile up ahead of the clients' requests, and the retries would depose the leaders.
const ASKED_MAX: usize = 256;

/// The most groups in which one tick deletes or converts rows.
const TIDIED_PER_TICK: usize = 4;

/// The time after which an owner asks again for an entry, in milliseconds.
const ASK_AGAIN_MS: u64 = 600;

/// After this many milliseconds, any owner asks about an accepted entry or an expired key that the leader has left.
const OVERDUE_MS: u64 = 1_000;

/// A last entry above this size is replaced by an empty one when it is old, because it would stay in memory.
const LAST_ENTRY_BYTES_MAX: u64 = 16 << 10;

/// The most groups in one report.
const REPORTED_MAX: usize = 16_384;

/// A node that has started reports itself ready after this many milliseconds without progress.
const STALLED_MS: u64 = 30_000;

/// The state of the periodic work.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    /// The last group for which an entry was requested. The next tick starts after it.
    cursor: Option<Place>,
    /// The last group that was tidied.
    tidied: Option<Place>,
    next_report_mono_ms: u64,
    /// The peers that have reported their progress since this node started.
    heard: VecSet<NodeId>,
    /// Until this node has caught up after its start: the groups in which it cannot vote, and since when that is so.
    pub(super) starting: Option<(u32, u64)>,
}

impl Consensus {
    pub(super) fn start_upkeep(&mut self, state: &mut NodeState) {
        // A node without groups on its disk has nothing to catch up on, unless it has lost them.
        if !self.groups.is_empty() || state.completeness.refill.is_some() {
            self.upkeep.starting = Some((u32::MAX, state.now.mono_ms));
        }
        state.timers.set(state.now.mono_ms, Timer::Upkeep);
    }

    pub fn on_upkeep(&mut self, state: &mut NodeState) {
        state.timers.set(state.now.mono_ms + TICK_MS, Timer::Upkeep);
        if state.halted.is_some() {
            return;
        }
        self.relays.end_lost(state);
        self.shared.divergences.drop_old(state.now.mono_ms);
        self.count_moving(state);
        if state.now.mono_ms >= self.upkeep.next_report_mono_ms {
            let interval_ms = u64::from(state.options.exchange_interval_ms);
            self.upkeep.next_report_mono_ms = state.now.mono_ms + interval_ms;
            self.report(&state.peers.connected(), state);
        } else if self.upkeep.starting.is_some() {
            // The node is not ready until its peers have answered, and they may have connected after its first report.
            let mut unheard = state.peers.connected();
            unheard.retain(|&it| state.can_ask(it) && !self.upkeep.heard.contains(&it));
            self.report(&unheard, state);
        }
        if state.admission().is_ok() {
            self.ask_for_entries(state);
        }
        self.tidy_groups(state);
        self.watch_start(state);
    }

    fn tidy_groups(&mut self, state: &mut NodeState) {
        let untidy = self.groups.values().filter(|group| group.is_untidy(state.now.mono_ms));
        let mut places: Vec<Place> = untidy.map(|group| group.place).collect();
        let later = places.partition_point(|&place| Some(place) <= self.upkeep.tidied);
        places.rotate_left(later);
        // The limit counts only the groups that have written something, or will.
        let mut room = TIDIED_PER_TICK;
        for place in places {
            self.upkeep.tidied = Some(place);
            room -= usize::from(self.with_group(place, state, Group::tidy) == Some(true));
            if room == 0 {
                break;
            }
        }
    }

    /// Tells peers how far this node is in the groups that it shares with them.
    pub(crate) fn report(&self, peers: &[NodeId], state: &mut NodeState) {
        if !self.ownership.is_loaded() || peers.is_empty() {
            return;
        }
        let mut reports: VecMap<NodeId, Vec<_>> =
            peers.iter().map(|&it| (it, Vec::new())).collect();
        for group in self.groups.values().filter(|group| group.applied() > 0 && group.has_keys()) {
            for owner in group.voters(state).all() {
                if let Some(report) = reports.get_mut(&owner) {
                    report.push((group.place, group.applied()));
                }
            }
        }
        for (peer, mut report) in reports {
            loop {
                let part = report.split_off(report.len().saturating_sub(REPORTED_MAX));
                state.send_plain(
                    peer,
                    Message::Consensus(Box::new(ConsensusMessage::Progress(part))),
                );
                if report.is_empty() {
                    break;
                }
            }
        }
    }

    pub fn on_progress(&mut self, from: NodeId, groups: Vec<(Place, u64)>, state: &mut NodeState) {
        if !self.ownership.is_loaded() {
            return;
        }
        // The peer may have sent its first report before this node could use it, and the other way round.
        if self.upkeep.heard.insert(from) {
            self.report(&[from], state);
        }
        for (place, index) in groups {
            self.with_group(place, state, |group, cx| {
                group.archive.note_need(from, index + 1);
                group.note_applied_by(from, index, cx.state);
                group.note_ahead(from, index, false, cx);
            });
        }
    }

    /// Forgets that a peer has reported, so that its first report after a restart is answered.
    pub fn on_peer_down(&mut self, peer: NodeId) {
        self.upkeep.heard.remove(&peer);
    }

    fn ask_for_entries(&mut self, state: &mut NodeState) {
        let waiting = self.groups.values().filter(|group| group.awaits_entry(state.now.mono_ms));
        let room = ASKED_MAX.saturating_sub(waiting.count());
        let after = self.upkeep.cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.groups.range((after, Bound::Unbounded));
        let all = later.chain(&self.groups).take(self.groups.len());
        let needy = all.filter(|(_, group)| group.need(state).is_some()).map(|(&place, _)| place);
        for place in needy.take(room).collect::<Vec<_>>() {
            self.upkeep.cursor = Some(place);
            self.with_group(place, state, Group::ask_for_entry);
        }
    }

    fn watch_start(&mut self, state: &NodeState) {
        let Some((before, since_ms)) = self.upkeep.starting else { return };
        let cannot_vote = |it: &Group| it.lag.is_some() || !it.has_keys() || it.hard.lost_until > 0;
        let late = self.groups.values().filter(|group| cannot_vote(group)).count();
        let members = state.placement.other_members().into_iter();
        let unheard = members.filter(|it| state.can_ask(*it) && !self.upkeep.heard.contains(it));
        let is_unsure =
            unheard.count() > 0 || !self.shared.is_disk_named || state.completeness.is_rejoining();
        let late = u32::try_from(late.max(is_unsure.into())).unwrap_or(u32::MAX);
        let is_copying = self.groups.values().any(|group| group.copy.is_some());
        let is_stalled = late == before && !is_copying && state.completeness.refill.is_none();
        let since_ms = if is_stalled { since_ms } else { state.now.mono_ms };
        let goes_on = late > 0 && state.now.mono_ms < since_ms + STALLED_MS;
        self.upkeep.starting = goes_on.then_some((late, since_ms));
    }
}

/// The reason that an owner asks the leader for an entry.
enum Need {
    Entry,
    Sweep,
    /// The owner has dropped its keys and is not copying any.
    Copy,
}

impl Group {
    /// Whether this owner must apply an entry of the current record: to regain its vote, to complete a move, or to reopen
    /// the group after a forced recovery.
    pub(super) fn needs_entry(&self, state: &NodeState) -> bool {
        let (version, applied) = (state.placement.version(), self.hard.applied.record);
        let made = || state.placement.policy(self.place.namespace).map_or(0, |policy| policy.made);
        let named = self.record_of_next_entry(state);
        // A new owner always asks, because its request tells the others that it has the keys.
        let may_ask = || named == version || self.voters(state).is_new(state.own());
        (1..=named).contains(&self.hard.lost_until)
            || (recoveries(applied) < recoveries(version)
                && recoveries(made()) < recoveries(version))
            || (self.is_before_move(state) && state.placement.awaits_group(self.place) && may_ask())
    }

    /// Whether the leader has work on rows that no request asks for.
    fn has_background_work(&self, now_ms: u64) -> bool {
        self.garbage.is_due(now_ms)
            || self.lead.as_ref().is_some_and(|it| it.conversion.key().is_some())
    }

    fn is_untidy(&self, now_ms: u64) -> bool {
        !self.postponed.is_empty() || !self.archive.is_empty() || self.has_background_work(now_ms)
    }

    /// Deletes the rows that this owner no longer needs, and starts an entry for background work. Returns whether it did either.
    fn tidy(&mut self, cx: &mut Context<'_>) -> bool {
        let (own, writes) = (cx.state.own(), cx.state.store.batch_len());
        self.trim_archive(cx.state);
        let is_chunk = |read: &Read| matches!(read, Read::Chunk(place, _) if *place == self.place);
        if !cx.shared.reads.values().any(is_chunk) {
            self.postponed.release(self.place, cx.state);
        }
        let is_first = self.reachable_leaders(cx.state).first() == Some(&own);
        let wants_entry = self.has_background_work(cx.state.now.mono_ms)
            && (self.lead.is_some() || (is_first && self.lag.is_none()))
            && self.can_lead(cx.state);
        if wants_entry {
            self.on_want(own, self.applied(), false, cx);
        }
        wants_entry || cx.state.store.batch_len() > writes
    }

    /// Whether this owner has asked for an entry that is not overdue yet.
    fn awaits_entry(&self, now_ms: u64) -> bool {
        self.asked.1 > 0 && now_ms < self.asked.0 + ASK_AGAIN_MS
    }

    fn need(&self, state: &NodeState) -> Option<Need> {
        let (now_ms, deadline_ms) = (state.now.mono_ms, self.hard.applied.next_deadline_ms);
        let is_expired = (1..=state.now.wall_ms).contains(&deadline_ms)
            && !state.awaits_subscribers(self.place.namespace, deadline_ms);
        let is_first = || self.reachable_leaders(state).first() == Some(&state.own());
        let may_ask = !self.awaits_entry(now_ms);
        let is_quiet = || self.served.is_none_or(|(_, served_ms)| served_ms + OVERDUE_MS <= now_ms);
        let is_large = || self.log.lone_entry_bytes().is_some_and(|it| it > LAST_ENTRY_BYTES_MAX);
        let need = match () {
            () if !may_ask || self.lag.is_some() || self.copy.is_some() => return None,
            () if self.hard.is_copying => Need::Copy,
            () if self.needs_entry(state) || (self.hard.accepted.is_some() && is_quiet()) => {
                Need::Entry
            }
            () if self.is_last_entry_old && is_large() => Need::Entry,
            () if is_expired && (deadline_ms + OVERDUE_MS <= state.now.wall_ms || is_first()) => {
                Need::Sweep
            }
            () => return None,
        };
        state.placement.owns_group(self.place).then_some(need)
    }

    /// Asks the first reachable owner for an entry. If that does not help, the other owners are asked in turn.
    fn ask_for_entry(&mut self, cx: &mut Context<'_>) {
        let Some(need) = self.need(cx.state) else { return };
        let voters = self.voters(cx.state);
        let mut owners = self.reachable_leaders(cx.state);
        let message = match need {
            Need::Entry => GroupMessage::WantEntry(self.applied()),
            Need::Sweep => GroupMessage::WantSweep(self.applied()),
            Need::Copy
                if self.hard.damaged.is_none() && voters.all().all(|it| it == cx.state.own()) =>
            {
                return self.abandon_copy(cx);
            }
            Need::Copy => {
                owners.retain(|owner| *owner != cx.state.own());
                GroupMessage::WantEntry(self.applied())
            }
        };
        let Some(&owner) = owners.get(self.asked.1 / 2 % owners.len().max(1)) else { return };
        self.asked = (cx.state.now.mono_ms, self.asked.1 + 1);
        // A copy that continues would take the answer for a sign that the owner's log does not reach back.
        if self.hard.copied.is_none() {
            cx.send(owner, self.place, message);
        }
        if self.hard.is_copying && self.hard.damaged.is_none() {
            self.want_copy(owner, false, cx);
        }
    }

    /// Handles an owner's request for an entry after the index that it has applied.
    pub(super) fn on_want(
        &mut self,
        from: NodeId,
        applied: u64,
        is_sweep: bool,
        cx: &mut Context<'_>,
    ) {
        if self.has_keys() && self.applied() > applied {
            return self.on_fetch(from, applied, cx);
        }
        // An entry would not complete the new owner's move yet.
        if !is_sweep && self.waits_for_learners(cx.state) && self.voters(cx.state).is_new(from) {
            return;
        }
        if self.lead.is_some() || self.leader_before(cx.state.own(), cx.state).is_none() {
            *(if is_sweep { &mut self.wants.sweep } else { &mut self.wants.entry }) = true;
            cx.shared.wake(self.place);
        }
    }
}
