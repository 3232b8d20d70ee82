//! Changes of the ring while it serves: members that come, leave, are lost, or weigh more or less than before.
//!
//! The cluster record says who owns what, and has a version. The members that own something by version k decide together on
//! version k+1 ([`vote`]), so there is never a fork. A change takes two versions: one that names the *next* ring beside the one in
//! force, and when all that moves has moved, one in which that is in force ([`plan`]). In between, levels are reached among the
//! owners of both ([`crate::placement`]). Anybody may propose the end; whoever was asked for a change proposes its beginning.
//!
//! What makes it safe: a node acts by a record when its disk has it, and by all of it at once; who goes by an older one is not
//! answered about partitions that have changed since, but told; and a partition has moved only when each of its next owners has
//! compared with so many owners in force, all of which had the record by then, that no acknowledged write can be missing
//! ([`crate::copies`]). So a coordinator that has heard of nothing finds too few who still answer it.
//!
//! The same votes decide on namespaces, on the feature level ([`level`]) and on switches to one slot ([`one_slot`]).
//!
//! Left out: what each part does when the record changes (`node/records`).

mod forced;
mod join;
mod level;
mod losses;
mod one_slot;
mod plan;
mod recovery;
mod vote;

use std::collections::BTreeMap;

use moim_core::{NamespaceId, NodeId};

use crate::api::{ListedPage, ReadId};
use crate::copies::Refill;
use crate::membership::{Change, FeatureLevel, RING_CHANGES_SINCE, Record};
use crate::message::Message;
use crate::options::Mutation;
use crate::status::{MemberState, MovePlan, MoveProgress, RingChangeView};
use crate::turn::{Timer, Turn};
use crate::wire::StoredVotes;
use join::Joining;
use one_slot::Switches;
use vote::Attempt;

pub(crate) use level::level_view;
pub(crate) use one_slot::Unfinished;
pub use one_slot::holds_keys;
pub(crate) use recovery::Recovery;

/// Between two looks at what there is to change, in milliseconds.
const TICK_MS: u64 = 250;

/// What was asked for is collected for so long, in milliseconds, so that nodes that come together are one change.
const COLLECT_MS: u64 = 1_000;

const _: () = assert!(TICK_MS < COLLECT_MS, "what comes in one tick is one change");

/// What was asked of a namespace and is not decided for so long, in milliseconds, is given up: others may want it otherwise by the time
/// that members can be reached.
const POLICY_MS: u64 = 10_000;

/// How much longer each member waits than the one before it, in milliseconds, to propose what all of them know to be next.
const RANK_MS: u64 = 500;

const _: () = assert!(TICK_MS < RANK_MS, "the first has proposed when the next looks");

/// A node that has joined and is down for so long, in milliseconds, before anything has moved, is left out again.
const JOINER_DOWN_MS: u64 = 30_000;

/// Changes that wait at the most.
const ASKED_MAX: usize = 256;

/// What this node knows and does of changes.
#[derive(Debug)]
pub(crate) struct RingChange {
    /// The cluster that this node joins, if it has none.
    joining: Option<Joining>,
    votes: StoredVotes,
    attempt: Option<Attempt>,
    /// The highest round that was heard of.
    round: u64,
    /// What was asked of this node and is not in the record yet, and since when anything is.
    asked: Vec<Change>,
    asked_mono_ms: u64,
    /// When something was last asked of a namespace.
    policy_mono_ms: u64,
    /// How far members are.
    progress: BTreeMap<NodeId, MoveProgress>,
    /// Since when the end of a change could be proposed.
    due_mono_ms: Option<u64>,
    /// When this node may propose again.
    free_mono_ms: u64,
    /// The highest level of a record that this node has accepted in a vote.
    voted_level: FeatureLevel,
    switches: Switches,
    /// Whether a switch can go on when this turn ends.
    is_urgent: bool,
}

impl RingChange {
    pub(crate) fn new(votes: StoredVotes) -> Self {
        Self {
            joining: None,
            voted_level: vote::accepted_level(&votes),
            switches: Switches::default(),
            is_urgent: false,
            votes,
            attempt: None,
            round: 0,
            asked: Vec::new(),
            asked_mono_ms: 0,
            policy_mono_ms: 0,
            progress: BTreeMap::new(),
            due_mono_ms: None,
            free_mono_ms: 0,
        }
    }

    /// Somebody wants the ring to change. Whoever asks has looked whether that can be ([`Self::check`]).
    pub(crate) fn ask(&mut self, change: Change, turn: &Turn) {
        if self.asked.contains(&change) || self.asked.len() >= ASKED_MAX {
            return;
        }
        if self.asked.is_empty() {
            self.asked_mono_ms = turn.now.mono_ms;
        }
        if !moves_members(&change) {
            self.policy_mono_ms = turn.now.mono_ms;
        }
        self.is_urgent |= matches!(change, Change::OneSlot(_));
        self.asked.push(change);
    }

    pub(crate) fn voted_level(&self) -> FeatureLevel {
        self.voted_level
    }

    /// Whether a switch can go on before the next tick. Returns true once for each occasion.
    pub(crate) fn take_urgency(&mut self, turn: &Turn) -> bool {
        std::mem::take(&mut self.is_urgent) || self.switches.has_synced(turn)
    }

    /// A member has checked a namespace that is being switched.
    pub(crate) fn on_checked(
        &mut self,
        from: NodeId,
        of: (u64, NamespaceId),
        is_empty: bool,
        turn: &mut Turn,
    ) {
        self.is_urgent |= self.switches.on_checked(from, of, is_empty, turn);
    }

    /// Continues this node's checks of the namespaces that are being switched.
    pub(crate) fn check_switches(&mut self, unfinished: &Unfinished, turn: &mut Turn) {
        self.switches.check(unfinished, turn);
    }

    /// Whether one of those checks waits for this page.
    pub(crate) fn awaits_page(&self, id: ReadId) -> bool {
        self.switches.awaits_page(id)
    }

    /// A page has been read for this node's check of a namespace.
    pub(crate) fn on_page(&mut self, id: ReadId, page: &Result<ListedPage, String>, turn: &Turn) {
        self.switches.on_page(id, page, turn);
        self.is_urgent = true;
    }

    /// Why a change cannot be, if it cannot.
    pub(crate) fn check(change: &Change, turn: &Turn) -> Result<(), String> {
        let record = turn.record().ok_or("this node belongs to no cluster yet")?;
        plan::check(record, turn.placement.configured(), change)?;
        match change {
            Change::OneSlot(namespace) => one_slot::check(*namespace, turn),
            Change::Raise(level) => level::check(*level, turn),
            _ if !turn.peers.speak_since(RING_CHANGES_SINCE) => {
                Err("a member runs an older version of Moim: upgrade it first".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// What changes would move together, if each of them can be.
    pub(crate) fn plan(changes: &[Change], turn: &Turn) -> Result<MovePlan, String> {
        changes.iter().try_for_each(|change| Self::check(change, turn))?;
        let record = turn.record().ok_or("this node belongs to no cluster yet")?;
        Ok(plan::moves(record, turn.placement.configured(), changes))
    }

    /// The change that is under way, if one is.
    pub(crate) fn view(&self, turn: &Turn) -> Option<RingChangeView> {
        let record = turn.record()?;
        let next = record.next.as_ref()?;
        let progress = plan::awaited(record).into_iter();
        let moving = record.ring.partitions().all().filter(|&at| turn.placement.is_moving(at));
        Some(RingChangeView {
            version: record.version,
            members: (record.ring.members().len() as u64, next.members().len() as u64),
            partitions: moving.count() as u64,
            progress: progress.map(|node| (node, self.progress.get(&node).copied())).collect(),
        })
    }

    /// What was asked for and has not begun.
    pub(crate) fn asked(&self) -> &[Change] {
        &self.asked
    }

    /// Looks whether there is something to propose. `owed`: objects that this node keeps for others.
    pub(crate) fn on_tick(&mut self, owed: u64, turn: &mut Turn) {
        turn.timers.set(turn.now.mono_ms + TICK_MS, Timer::RingChange);
        if turn.now.mono_ms >= self.policy_mono_ms + POLICY_MS {
            self.asked.retain(moves_members);
        }
        let Some(record) = turn.record().cloned() else { return self.ask_to_join(turn) };
        if turn.halted.is_some() || turn.is_stopping() {
            return;
        }
        self.tell_progress(&record, owed, turn);
        self.notice_lost_disk(&record, turn);
        self.leave_out_the_dead(&record, turn);
        self.propose_next(turn);
    }

    /// Proposes the next record, if there is one and it is this node's turn.
    pub(crate) fn propose_next(&mut self, turn: &mut Turn) {
        let serves = turn.halted.is_none() && !turn.is_stopping();
        let Some(record) = turn.record().filter(|_| serves).cloned() else { return };
        self.drop_what_is_done(&record, turn);
        let now = turn.now.mono_ms;
        if self.attempt.as_ref().is_some_and(|attempt| attempt.is_over(now)) {
            self.attempt = None;
        }
        // One that joins has no vote, but has others decide on its disk if it was lost.
        let is_next = record.next.as_ref().is_some_and(|ring| ring.member(turn.own()).is_some());
        let is_member = record.is_in_force(turn.own()) || is_next;
        if self.attempt.is_some() || now < self.free_mono_ms || !is_member {
            return;
        }
        if !turn.peers.speak_since(RING_CHANGES_SINCE) {
            return;
        }
        if let Some(next) = self.next_record(&record, turn) {
            self.propose(&next, &record, turn);
        }
    }

    /// What the record is to become, if this node is to propose it now.
    fn next_record(&mut self, record: &Record, turn: &Turn) -> Option<Record> {
        let now = turn.now.mono_ms;
        // What cannot be, as one member too many, must not hold up the end of what is under way.
        if !self.asked.is_empty()
            && (now >= self.asked_mono_ms + COLLECT_MS || !self.asked.iter().any(moves_members))
            && let Some(begun) = self.begun(record, turn)
        {
            return Some(begun);
        }
        let has_moved = |progress: &MoveProgress| progress.left == 0;
        let moved = self.progress.iter().filter(|(_, progress)| has_moved(progress));
        let moved = moved.map(|(&node, _)| node).collect();
        let ended = || Some(losses::listed(record, plan::ended(record, &moved)?, turn));
        let ended = self.switches.decided(record, turn).or_else(ended);
        let ended = ended.or_else(|| losses::expired(record, turn))?;
        let since = *self.due_mono_ms.get_or_insert(now);
        let reachable = record.ring.members().iter().filter(|member| turn.can_ask(member.node));
        let rank = reachable.take_while(|member| member.node != turn.own()).count() as u64;
        (now >= since + rank * RANK_MS).then_some(ended)
    }

    /// The record with all that was asked for; if they cannot be together, with the first that can.
    fn begun(&self, record: &Record, turn: &Turn) -> Option<Record> {
        let begun = |changes: &[Change]| plan::begun(record, turn.placement.configured(), changes);
        begun(&self.asked)
            .or_else(|| self.asked.iter().find_map(|change| begun(std::slice::from_ref(change))))
    }

    /// Tells the others how far this node is, again and again: they may have missed it.
    fn tell_progress(&mut self, record: &Record, owed: u64, turn: &mut Turn) {
        let Some(next) = &record.next else { return };
        let moving = turn.copies.moving.as_ref().map(Refill::view);
        let mut progress = match next.member(turn.own()) {
            Some(_) => moving.map_or_else(MoveProgress::default, |view| MoveProgress {
                left: view.partitions - view.filled,
                total: view.partitions,
            }),
            None => MoveProgress { left: owed, total: owed },
        };
        let will_vote = next.member(turn.own()).is_none() || self.is_disk_named(record, turn.own());
        if !turn.copies.has_all() || !will_vote {
            // What it has does not count yet: it is filled itself, and that comes first. Nor would its vote: were the ring in force
            // without it, one more disk that is lost could leave too few votes for any later record.
            progress.left = progress.left.max(1);
        }
        if turn.options.mutation == Some(Mutation::MovedAtOnce) {
            progress.left = 0;
        }
        let version = record.version;
        self.progress.insert(turn.own(), progress);
        for peer in turn.peers.connected() {
            turn.send_plain(peer, Message::Moving { version, progress });
        }
    }

    /// A member is so far by this version of the record.
    pub(crate) fn on_moving(
        &mut self,
        from: NodeId,
        version: u64,
        progress: MoveProgress,
        turn: &Turn,
    ) {
        if version == turn.placement.version() {
            self.progress.insert(from, progress);
        }
    }

    /// A node that joins and has died holds up everybody to whom something moves.
    fn leave_out_the_dead(&mut self, record: &Record, turn: &Turn) {
        let Some(next) = &record.next else { return };
        let views = turn.gossip.views(turn.now.mono_ms);
        let is_lost = |node: NodeId| {
            views.iter().any(|view| {
                let down_ms = turn.now.mono_ms.saturating_sub(view.since_mono_ms);
                view.info.member.node == node
                    && view.state == MemberState::Down
                    && down_ms >= JOINER_DOWN_MS
            })
        };
        let joiners = next.members().iter().filter(|member| !record.is_in_force(member.node));
        for member in joiners.filter(|member| is_lost(member.node)) {
            self.ask(Change::Remove(member.node), turn);
        }
    }

    /// Forgets what was asked for and is in the record, or is not wanted any more.
    fn drop_what_is_done(&mut self, record: &Record, turn: &Turn) {
        let configured = turn.placement.configured();
        let is_wanted = |change: &Change| plan::is_wanted(record, configured, change);
        // What cannot be now is not to happen when nobody thinks of it any more.
        let can_be = |change: &Change| plan::check(record, configured, change).is_ok();
        self.asked.retain(|it| is_wanted(it) && can_be(it) && still_asks(it, turn));
    }

    /// All parts act by a later record from now on.
    pub(crate) fn record_changed(&mut self, turn: &Turn) {
        if let Some(record) = turn.record() {
            // At once: what somebody else changes back afterwards is not changed again.
            self.drop_what_is_done(record, turn);
        }
        self.attempt = None;
        self.switches.clear();
        self.is_urgent = turn.record().is_some_and(|record| !record.switching.is_empty());
        self.progress.clear();
        self.due_mono_ms = None;
        self.free_mono_ms = turn.now.mono_ms;
    }

    /// A node that has no cluster asks to join this one.
    pub(crate) fn on_join(&mut self, from: NodeId, turn: &Turn) {
        let Some(info) = turn.peers.info_of(from) else { return };
        let change = Change::Join(Box::new(info.clone()));
        let configured = turn.placement.configured();
        if turn.record().is_some_and(|record| plan::is_wanted(record, configured, &change)) {
            self.ask(change, turn);
        }
    }
}

/// Whether something moves with it, so that others who ask for the same should come along.
fn moves_members(change: &Change) -> bool {
    !matches!(change, Change::Define(_) | Change::Delete(_) | Change::OneSlot(_) | Change::Raise(_))
}

/// Whether whoever wants to join still does: it may have joined and left since it was heard, and never comes back under its name.
/// A higher level is given up as soon as a member goes away, because that member may be rolled back.
fn still_asks(change: &Change, turn: &Turn) -> bool {
    match change {
        Change::Join(info) => {
            let node = info.member.node;
            turn.peers.is_connected(node) && turn.peers.record_of(node) == 0
        }
        Change::Raise(level) => level::check(*level, turn).is_ok(),
        _ => true,
    }
}
