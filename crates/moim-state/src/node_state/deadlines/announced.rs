//! Shares with the other owners which expiries have been announced, so that each is announced at
//! least once.
//!
//! Every owner keeps a due row until it knows that the key has been examined. So the next examiner
//! continues where the last one has stopped. An owner learns that in one of three ways:
//!
//! - The examiner lists the row as *handled* in a report. The report leaves after the event.
//! - If that takes long, the owner lists the row as *overdue*. The examiner may have missed the
//!   write, so it adds the row. If it has just handled the row, it repeats that instead.
//! - An owner that was away has missed those reports. Each report also says up to what time its
//!   sender has no row left. A write reaches a second owner, and that owner has kept its row. So the
//!   row is handled if all other owners are past its time.
//!
//! An expiry is announced twice if its examiner fails between the event and the report.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use moim_core::maps::{SlabMap, VecMap};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::keyspace;
use moim_protocol::message::Message;
use moim_protocol::pubsub::{ChannelMessage, ExpiryReport};
use moim_protocol::rule::Safeguard;
use moim_protocol::target::Target;

use super::{NodeState, announces_expiry};

/// The interval at which handled and overdue rows are reported, in milliseconds.
const SHARE_MS: u64 = 100;

/// The interval between reports without rows, in milliseconds.
const REPORT_MS: u64 = 1_000;

/// A peer's report is valid for this many milliseconds. After that, later reports may have been lost.
const VALID_MS: u64 = 3 * REPORT_MS;

/// A due row is overdue when it has waited for its examiner for this many milliseconds.
const OVERDUE_MS: u64 = 1_000;

/// The most overdue rows in one report.
const OVERDUE_ROWS_MAX: usize = 1_024;

/// A report is divided when its handled rows exceed this many bytes. Its overdue rows end there.
const REPORT_BYTES_MAX: usize = 256 << 10;

/// How long a node remembers a handled row, in milliseconds.
const REMEMBERED_MS: u64 = 30_000;

/// The most handled rows that a node remembers. They take about 3 MiB.
const REMEMBERED_ROWS_MAX: usize = 1 << 16;

/// A value that arrives up to this many milliseconds after its deadline still gets a row. The node
/// would remember if that row had been handled.
pub(super) const RECENT_MS: u64 = REMEMBERED_MS / 2;

/// The reports between this node and its co-owners.
#[derive(Debug, Default)]
pub(super) struct Announced {
    peers: VecMap<NodeId, Peer>,
    /// The due rows that are left to another owner, with the monotonic time since which they wait.
    waiting: SlabMap<Bytes, u64>,
    /// The due rows that another owner has reported as overdue.
    asked: BTreeSet<Bytes>,
    unsent: VecMap<NodeId, Unsent>,
    memory: Memory,
    /// When the ring in force last changed, in Unix milliseconds.
    owners_since_ms: u64,
    next_mono_ms: u64,
}

/// A co-owner whose reports arrive.
#[derive(Debug)]
#[expect(clippy::struct_field_names, reason = "the postfix is the unit")]
struct Peer {
    /// Its reports have arrived without a break since this Unix millisecond.
    since_ms: u64,
    /// It has no row up to this Unix millisecond.
    until_ms: u64,
    heard_mono_ms: u64,
}

/// The next report for one peer.
#[derive(Debug, Default)]
struct Unsent {
    /// The rows that were handled in this interval. They wait for one more, so that their events
    /// leave first.
    fresh: Vec<Bytes>,
    handled: Vec<Bytes>,
    overdue: BTreeSet<Bytes>,
    overdue_bytes: usize,
    next_report_mono_ms: u64,
}

/// The fingerprints of the rows that any owner has handled lately.
#[derive(Debug, Default)]
struct Memory {
    rows: BTreeSet<u64>,
    /// The monotonic time at which each row was added, and its fingerprint.
    order: VecDeque<(u64, u64)>,
}

impl Memory {
    fn has(&self, row: &Bytes) -> bool {
        self.rows.contains(&moim_core::fingerprint(row))
    }

    /// Returns whether the row is new.
    fn add(&mut self, row: &Bytes, mono_ms: u64) -> bool {
        let fingerprint = moim_core::fingerprint(row);
        let is_new = self.rows.insert(fingerprint);
        if is_new {
            self.order.push_back((mono_ms, fingerprint));
            self.trim(mono_ms);
        }
        is_new
    }

    fn trim(&mut self, mono_ms: u64) {
        while let Some(&(added_mono_ms, fingerprint)) = self.order.front()
            && (self.order.len() > REMEMBERED_ROWS_MAX || added_mono_ms + REMEMBERED_MS <= mono_ms)
        {
            self.order.pop_front();
            self.rows.remove(&fingerprint);
        }
    }
}

impl Announced {
    /// Forgets a row that this node has removed.
    pub(super) fn forget(&mut self, row: &Bytes) {
        self.waiting.remove(row);
        self.asked.remove(row);
    }

    /// Whether an owner has handled this row lately.
    pub(super) fn remembers(&self, row: &Bytes) -> bool {
        self.memory.has(row)
    }

    /// Whether another owner waits for this node to examine the row.
    pub(super) fn is_asked(&self, row: &Bytes) -> bool {
        self.asked.contains(row)
    }
}

impl NodeState {
    /// Whether the owners of a namespace report its handled rows to each other.
    pub(super) fn shares_expiries(&self, namespace: NamespaceId) -> bool {
        self.announces_expiry_in(namespace) && self.keeps(Safeguard::SharedExpiries)
    }

    /// Records that the ring in force has changed.
    pub fn note_new_owners(&mut self) {
        self.deadlines.announced.owners_since_ms = self.now.wall_ms;
    }

    /// Whether the other owners have handled a row while this node could not hear them. A new owner
    /// may never have had the row, so it proves nothing.
    pub(super) fn was_handled_unheard(&self, target: &Target, deadline_ms: u64) -> bool {
        let Announced { peers, owners_since_ms, .. } = &self.deadlines.announced;
        let Some(policy) = self.placement.policy(target.namespace) else { return false };
        let (owners, sets) = self.placement.owners_for(target.partition, policy);
        let in_force = owners.iter().take(usize::from(sets.in_force));
        let mut others = in_force.filter(|&&it| it != self.own()).map(|it| peers.get(it));
        deadline_ms > *owners_since_ms
            && others.clone().all(|peer| peer.is_some_and(|it| deadline_ms <= it.until_ms))
            && others.any(|peer| peer.is_some_and(|it| deadline_ms <= it.since_ms))
            && self.keeps(Safeguard::PassedExpiries)
    }

    /// Whether a reachable owner has yet to say how far it is.
    pub(super) fn awaits_expiry_report(&self, others: &[NodeId]) -> bool {
        let peers = &self.deadlines.announced.peers;
        others.iter().any(|node| self.peers.is_reachable(*node) && !peers.contains_key(node))
    }

    /// Leaves a due row to its examiner, and reports it as overdue if it has waited long.
    pub(super) fn leave_row_to(&mut self, examiner: NodeId, row: &Bytes) {
        let mono_ms = self.now.mono_ms;
        let may_ask = self.keeps(Safeguard::OverdueExpiries);
        let Announced { waiting, unsent, .. } = &mut self.deadlines.announced;
        let since_mono_ms = *waiting.entry(row.clone()).or_insert(mono_ms);
        let unsent = unsent.entry(examiner).or_default();
        let has_room =
            unsent.overdue.len() < OVERDUE_ROWS_MAX && unsent.overdue_bytes < REPORT_BYTES_MAX;
        let is_overdue = since_mono_ms + OVERDUE_MS <= mono_ms;
        if is_overdue && has_room && may_ask && unsent.overdue.insert(row.clone()) {
            unsent.overdue_bytes += row.len();
        }
    }

    /// Remembers that this node has handled a row, and queues that for the other owners.
    pub(super) fn share_handled(&mut self, row: &Bytes, target: &Target) {
        if self.deadlines.announced.memory.add(row, self.now.mono_ms) {
            for owner in self.other_owners(target) {
                self.queue_handled(owner, row.clone());
            }
        }
    }

    fn queue_handled(&mut self, owner: NodeId, row: Bytes) {
        self.deadlines.announced.unsent.entry(owner).or_default().fresh.push(row);
        self.wake_for_deadlines(self.deadlines.announced.next_mono_ms);
    }

    /// Sends the reports that are due.
    pub(super) fn share_expiries(&mut self) {
        let mono_ms = self.now.mono_ms;
        if mono_ms < self.deadlines.announced.next_mono_ms {
            return;
        }
        let announced = &mut self.deadlines.announced;
        announced.next_mono_ms = mono_ms + SHARE_MS;
        announced.memory.trim(mono_ms);
        announced.peers.retain(|_, peer| mono_ms < peer.heard_mono_ms + VALID_MS);
        let mut before = std::mem::take(&mut announced.unsent);
        let is_on = self
            .record()
            .is_some_and(|record| record.events.values().any(|&classes| announces_expiry(classes)));
        if !is_on {
            return;
        }
        for &owner in self.placement.co_owners() {
            before.entry(owner).or_default();
        }
        for (&peer, unsent) in &mut before {
            if self.peers.is_connected(peer) {
                self.report_to(peer, std::mem::take(unsent));
            }
        }
    }

    fn report_to(&mut self, peer: NodeId, unsent: Unsent) {
        let Unsent { fresh, handled, overdue, mut next_report_mono_ms, .. } = unsent;
        let mono_ms = self.now.mono_ms;
        if next_report_mono_ms <= mono_ms || !handled.is_empty() || !overdue.is_empty() {
            next_report_mono_ms = mono_ms + REPORT_MS;
            let until_ms = self.rows_end_ms();
            let overdue = overdue.iter().map(keyspace::split_deadline_row).collect();
            let mut report = ExpiryReport { until_ms, handled: Vec::new(), overdue };
            let mut bytes = 0;
            for row in &handled {
                if bytes >= REPORT_BYTES_MAX {
                    bytes = 0;
                    let handled = std::mem::take(&mut report.handled);
                    self.send_report(peer, ExpiryReport { until_ms, handled, overdue: Vec::new() });
                }
                bytes += row.len();
                report.handled.push(keyspace::split_deadline_row(row));
            }
            self.send_report(peer, report);
        }
        if !fresh.is_empty() {
            self.wake_for_deadlines(self.deadlines.announced.next_mono_ms);
        }
        let next = Unsent { handled: fresh, next_report_mono_ms, ..Unsent::default() };
        self.deadlines.announced.unsent.insert(peer, next);
    }

    fn send_report(&mut self, peer: NodeId, report: ExpiryReport) {
        self.send_plain(peer, Message::Channels(Box::new(ChannelMessage::Expiries(report))));
    }

    /// Returns the Unix millisecond up to which this node has no row left.
    fn rows_end_ms(&self) -> u64 {
        // A scan or a refill may still add rows.
        if self.deadlines.scan.is_some() || !self.completeness.has_all() {
            return 0;
        }
        let first = self.deadlines.window.start();
        let first_ms = first.map_or(u64::MAX, |row| keyspace::split_deadline_row(row).0);
        first_ms.min(self.now.wall_ms).saturating_sub(1)
    }

    /// Handles the report of another owner.
    pub fn on_expiry_report(&mut self, from: NodeId, report: ExpiryReport) {
        let heard_mono_ms = self.now.mono_ms;
        let peers = &mut self.deadlines.announced.peers;
        let unbroken = peers.get(&from).filter(|it| heard_mono_ms < it.heard_mono_ms + VALID_MS);
        let since_ms = unbroken.map_or(self.now.wall_ms, |it| it.since_ms);
        peers.insert(from, Peer { since_ms, until_ms: report.until_ms, heard_mono_ms });
        for (deadline_ms, data_key) in report.handled {
            let row = keyspace::deadline_row(deadline_ms, &data_key);
            self.deadlines.announced.memory.add(&row, heard_mono_ms);
            self.remove_row(row);
        }
        for (deadline_ms, data_key) in report.overdue {
            let row = keyspace::deadline_row(deadline_ms, &data_key);
            if self.deadlines.announced.remembers(&row) {
                self.queue_handled(from, row);
            } else if let Some(target) = self.placement.target_of(&data_key) {
                self.add_deadline(&target, deadline_ms);
                if self.deadlines.window.has(&row) == Some(true) {
                    self.deadlines.announced.asked.insert(row);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_is_bounded_by_size_and_age() {
        let mut announced = Announced::default();
        let row = |deadline_ms| keyspace::deadline_row(deadline_ms, b"k");
        for deadline_ms in 1..=REMEMBERED_ROWS_MAX as u64 + 1 {
            assert!(announced.memory.add(&row(deadline_ms), 0));
        }
        assert!(!announced.remembers(&row(1)));
        assert!(announced.remembers(&row(2)));
        announced.memory.trim(REMEMBERED_MS);
        assert!(announced.memory.rows.is_empty());
    }
}
