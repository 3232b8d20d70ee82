//! Checks availability: decides whether a request that failed should have succeeded.
//!
//! Nodes soon notice that a peer is away. From then until the next fault, a coordinator that
//! reaches enough owners of a key must serve it. The check applies only when that is certain: every
//! node is either healthy or completely away, all nodes that the coordinator reaches also reach
//! each other, and no partitions are moving.

use std::collections::BTreeSet;

use moim_node::Node;
use moim_protocol::api::{DiskRoom, Failure, NotReady, Outcome};
use moim_protocol::message::Message;
use moim_protocol::message::fence::{self, Call, CallBody, FenceMessage};

use super::World;
use super::clients::namespace;
use super::server::LongTurn;
use crate::history::{AUDITOR, Answer, CENTRES, Operation};
use crate::nemesis::Fault;

/// How long the cluster must have been undisturbed before a request begins, in microseconds.
/// `docs/reference/failures.md` says: "They skip a paused, overloaded or unreachable one after
/// `node.silence_ms`"
const STILL_US: u64 = 2_000_000;
/// The same if clocks are set far off. `docs/runbooks/wrong-clock.md` says: "A replica rejects
/// timestamps that are too far ahead of its time".
const STILL_FAR_OFF_US: u64 = 12_000_000;
/// An overload explains a timeout only if it was still seen this long before, in microseconds.
const LASTING_OVERLOAD_US: u64 = 250_000;

impl World {
    /// A request has ended.
    pub(super) fn check_served(&mut self, entry: &Operation) {
        let far_off = self.plan.nemesis.has_any(&[Fault::ClockFarOff]);
        let still_us = if far_off { STILL_FAR_OFF_US } else { STILL_US };
        let is_still = entry.start.at_us >= self.stirred_us + still_us;
        let had_time = entry.timeout_ms.is_none();
        let is_judged = entry.client != AUDITOR
            && entry.has_failed()
            && !self.is_at_limit(entry)
            && !self.has_met_distant_fetch(entry);
        if is_judged && is_still && had_time && self.has_enough_owners(entry) == Some(true) {
            self.unserved.push(entry.id);
        }
        if matches!(&entry.answer, Answer::Refused(why) if why.contains("ClockCorrected"))
            && self.may_reject_held((entry.coordinator, entry.start.at_us))
        {
            self.held_writes.push(entry.id);
        }
    }

    /// Whether a node may reject a write that began at this time, because its own time has jumped
    /// since. One wrong clock causes no such jump, so the clocks must differ from the start.
    /// `docs/internals/time.md` says: "If the time was wrong, the node rejects the held writes".
    pub(super) fn may_reject_held(&self, (node, start_us): (usize, u64)) -> bool {
        self.plan.has_unequal_clocks()
            && self.servers[node].time_moved_us.is_some_and(|it| it >= start_us)
    }

    /// Whether this outcome is such a rejection.
    pub(super) fn is_held_write(&self, start: (usize, u64), outcome: &Outcome) -> bool {
        matches!(outcome, Outcome::Failed(Failure::NotReady(NotReady::ClockCorrected)))
            && self.may_reject_held(start)
    }

    /// Whether a request has met siblings or a limit. Only a tight run has queues that its clients
    /// can fill. `docs/errors.md` says: "A queue is full." "The key has siblings." "A value, command
    /// or pipeline exceeds the limit that the error names."
    ///
    /// A full store of hints counts too. `docs/reference/settings.md` says: "Above it, new hints are
    /// rejected as overload."
    ///
    /// `docs/errors.md` says: "A write that may have run gets `TIMEOUT` instead of an overload."
    fn is_at_limit(&self, entry: &Operation) -> bool {
        let (Answer::Refused(why) | Answer::Unknown(why)) = &entry.answer else { return false };
        let since_us = self.now_us.saturating_sub(LASTING_OVERLOAD_US).max(entry.start.at_us);
        let has_waited = why.starts_with("Timeout")
            && self.servers[entry.coordinator].overloaded_us >= Some(since_us);
        (self.plan.tight && (entry.met_overload() || has_waited || why.contains("HintsFull")))
            || ["Conflict", "TooLarge"].iter().any(|kind| why.contains(kind))
    }

    /// Records that a message tells a node of a leader's full queue.
    pub(super) fn note_overload(&mut self, node: usize, message: &Message) {
        let Message::Fence(message) = message else { return };
        let calls = match &**message {
            FenceMessage::Call(call) => std::slice::from_ref(call),
            FenceMessage::Calls(calls) => calls,
            _ => return,
        };
        let is_overload = |call: &Call| matches!(&call.body, CallBody::Answer(_, fence::Answer::Declined(why) | fence::Answer::Failed(why)) if why.is_overload());
        if calls.iter().any(is_overload) {
            self.servers[node].overloaded_us = Some(self.now_us);
        }
    }

    /// Whether a request has failed without effect, because its leader was fetching a paged
    /// collection from another region. `docs/internals/edge-cases.md` says: "Commands at a level
    /// that counts that owner can fail meanwhile."
    fn has_met_distant_fetch(&self, entry: &Operation) -> bool {
        self.plan.pages.is_some()
            && self.plan.by_centre != [0; CENTRES]
            && matches!(&entry.answer, Answer::Refused(why) if why.contains("CatchUp"))
    }

    /// Whether a write has timed out early at its own node, as a retry does that cannot reach its level.
    /// `docs/internals/edge-cases.md` says: "The write can get `-TIMEOUT`, because a retry counts no fallback."
    fn is_unconfirmed_retry(&self, entry: &Operation) -> bool {
        let timeout = format!("Timeout {{ node: {:?}", self.servers[entry.coordinator].id());
        let due_us = entry.start.at_us + 1_000 * u64::from(self.options().request_timeout_ms);
        !entry.call.is_read()
            && matches!(&entry.answer, Answer::Unknown(why) if why.starts_with(&timeout))
            && self.now_us < due_us
    }

    /// Whether the owners that a request needs can be reached; `None` if that is not certain.
    fn has_enough_owners(&self, entry: &Operation) -> Option<bool> {
        let side = self.side_of(entry.coordinator)?;
        let node = self.servers[entry.coordinator].node.as_ref()?;
        let record = node.record().filter(|record| record.next.is_none())?;
        let policy = node.namespaces().get(namespace(&entry.key))?;
        // A node that is cut off cannot learn how a switch to one slot has ended.
        // `docs/internals/edge-cases.md` says: "A server that has not heard the result still reads the
        // database as empty, and rejects writes."
        if record.switching.contains(&policy.id()) {
            return None;
        }
        let partition = record.partition_of(policy.id(), entry.key.name.as_bytes());
        let owners = record.ring.holders_of(partition, &policy.n);
        let owners = owners.filter_map(|owner| self.index_of(owner));
        let owners: Vec<usize> = owners.collect();
        // `docs/runbooks/lost-disk.md` says: "With `n=1`, the lost keys had no other copy."
        if let [owner] = owners[..]
            && self.servers[owner].node.as_ref().is_some_and(|it| it.blocked_partitions() > 0)
        {
            return None;
        }
        let is_reached = |owner: &&usize| side.contains(owner);
        let reached: Vec<usize> = owners.iter().filter(is_reached).copied().collect();
        // The owners that remain cannot settle a step if one of them has no vote.
        // `docs/reference/failures.md` says: "If a second owner fails before a server with a new
        // disk has its vote back, updates fail until that owner returns."
        let has_vote =
            |at: &&usize| self.servers[**at].node.as_ref().is_some_and(Node::has_step_vote);
        let (votes, majority) = (reached.iter().filter(has_vote).count(), owners.len() / 2 + 1);
        if votes < majority && (majority..owners.len()).contains(&reached.len()) {
            return None;
        }
        // Only one shard of each server can hold a key, as an owner or as a fallback.
        let fallbacks = record.ring.fallbacks_for(partition, &policy.n);
        let fallbacks =
            fallbacks.filter_map(|it| self.index_of(it)).filter(|it| side.contains(it)).count();
        let is_met = |recorded, counts_fallbacks: bool| {
            let needed = self.plan.needed_among(recorded, owners.len());
            let of_centre = |centre: usize| {
                reached.iter().filter(move |&&owner| self.plan.region_of(owner) == centre)
            };
            let mut centres = (0..CENTRES).zip(needed.by_centre);
            // If copies are counted by data centre, no fallback replaces an owner in another data
            // centre.
            let has_fallbacks =
                self.plan.by_centre == [0; CENTRES] && entry.key.sloppy && counts_fallbacks;
            // Fallbacks count only if at least one owner is reachable.
            let all = if has_fallbacks && !reached.is_empty() {
                reached.len() + fallbacks
            } else {
                reached.len()
            };
            all.min(owners.len()) >= usize::from(needed.all)
                && centres.all(|(centre, of)| of_centre(centre).count() >= usize::from(of))
        };
        let is_retry = reached.len() >= majority && self.is_unconfirmed_retry(entry);
        Some(is_met(entry.r, true) && is_met(entry.w, !is_retry))
    }

    /// Returns a node and the nodes that it reaches. Returns `None` if any of them is unhealthy or
    /// reaches a different set.
    fn side_of(&self, node: usize) -> Option<BTreeSet<usize>> {
        let is_away = |at: usize| !self.servers[at].is_up() || self.servers[at].paused;
        let well: Vec<usize> = (0..self.servers.len()).filter(|&at| !is_away(at)).collect();
        let certain = self.network.is_quiet() && self.plan.shape.read_errors == 0;
        if !certain || !well.contains(&node) || !well.iter().all(|&at| self.is_well(at)) {
            return None;
        }
        let cuts: BTreeSet<_> = self.network.cuts().into_iter().collect();
        let side: BTreeSet<usize> =
            well.iter().copied().filter(|&at| at == node || !cuts.contains(&(node, at))).collect();
        let version = |at: usize| self.servers[at].record_version;
        let is_clean = |&from: &usize| {
            let peers = &self.servers[from].peers;
            version(from) == version(node)
                && well.iter().filter(|&&to| to != from).all(|&to| {
                    let are_cut = [(from, to), (to, from)].map(|link| cuts.contains(&link));
                    if side.contains(&to) {
                        are_cut == [false; 2] && peers.contains_key(&to)
                    } else {
                        are_cut == [true; 2]
                    }
                })
        };
        side.iter().all(is_clean).then_some(side)
    }

    /// Whether a running node is healthy and sees no ring change.
    fn is_well(&self, at: usize) -> bool {
        let server = &self.servers[at];
        let reach_ms = self.plan.shape.clock_reach_ms;
        let is_at_rest = |node: &Node| node.ring_change().is_none() && !node.has_left();
        // A clock may have been an hour ahead. `docs/runbooks/wrong-clock.md` says: "A replica rejects
        // timestamps that are too far ahead of its time".
        self.hour_off != Some(at)
            && server.doom.is_none()
            && (server.disk_slow_us, server.page_slow_us, server.read_errors) == (0, 0, 0)
            && server.long_turn != LongTurn::Running
            && server.room_now() == DiskRoom::Enough
            && !server.room.full
            && server.clock.offset_ms(self.now_us).abs() <= reach_ms
            && server.is_whole()
            && server.node.as_ref().is_some_and(is_at_rest)
            && !self.has_unnoticed_disk(at)
    }
}
