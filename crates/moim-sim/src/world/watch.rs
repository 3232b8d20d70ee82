//! Checks that nodes do not declare a member down while they keep receiving its heartbeats.
//!
//! A verdict may be wrong briefly. Two nodes that both cannot reach a member may agree that it is
//! down before its next heartbeat arrives through another node. The verdict must not last while
//! heartbeats keep arriving.

use std::collections::BTreeMap;

use moim_protocol::status::MemberState;

use super::World;
use super::server::{LongTurn, Server};

/// The interval at which all members are inspected, in microseconds.
const LOOK_US: u64 = 250_000;

/// The number of samples that are evaluated together. They cover ten seconds.
const WINDOW_LOOKS: u32 = 40;

/// The inspections per window at which a reachable member may be marked down. They span three
/// seconds.
const DOWN_LOOKS_MAX: u32 = 12;

/// A member is heard while its heartbeats, one a second, are no older than this, in milliseconds.
const HEARD_MS_MAX: u64 = 2_000;

/// A member is checked only if at least this many others hear it.
const HEARERS_MIN: usize = 2;

/// The observations of members while they are reachable.
#[derive(Debug, Default)]
pub(super) struct Watch {
    next_us: u64,
    /// For each observer and member, the inspections in this window, and those at which the member
    /// was marked down.
    pairs: BTreeMap<(usize, usize), (u32, u32)>,
    found: Option<String>,
}

impl World {
    /// Inspects all members, if that is due.
    pub(super) fn look_around(&mut self) {
        if self.now_us < self.watch.next_us {
            return;
        }
        self.watch.next_us = self.now_us + LOOK_US;
        let heard = self.heard();
        self.watch.pairs.retain(|pair, _| heard.contains_key(pair));
        for (pair, is_down) in heard {
            let (looks, down) = self.watch.pairs.entry(pair).or_default();
            *looks += 1;
            *down += u32::from(is_down);
            let (of, held_down) = (*looks, *down);
            if of < WINDOW_LOOKS {
                continue;
            }
            self.watch.pairs.remove(&pair);
            if held_down > DOWN_LOOKS_MAX && self.watch.found.is_none() {
                let (hearer, member) = pair;
                let what = format!(
                    "n{hearer} considered n{member} down in {held_down} of {of} checks up to {} us, although it and others \
                     kept receiving its heartbeats",
                    self.now_us
                );
                self.watch.found = Some(what);
            }
        }
    }

    /// Describes the first member that was considered down although its heartbeats arrived.
    pub(crate) fn take_wrongly_down(&mut self) -> Option<String> {
        self.watch.found.take()
    }

    /// For each member that several others hear, and each of those observers, returns whether the
    /// observer marks it down.
    fn heard(&self) -> BTreeMap<(usize, usize), bool> {
        let runs = |server: &Server| {
            let is_still = server.paused || server.long_turn == LongTurn::Running;
            server.is_up() && !is_still && server.doom.is_none()
        };
        let running: Vec<_> = self.servers.iter().map(runs).collect();
        let mut heard = BTreeMap::new();
        for (hearer, server) in self.servers.iter().enumerate().filter(|&(at, _)| running[at]) {
            let Some(node) = &server.node else { continue };
            for view in node.members().into_iter().filter(|view| !view.own) {
                let Some(member) = self.index_of(view.info.member.node) else { continue };
                let is_heard = view.generation > 0 && view.heartbeat_age_ms <= HEARD_MS_MAX;
                if is_heard && running[member] {
                    heard.insert((hearer, member), view.state == MemberState::Down);
                }
            }
        }
        let hearers = |member| heard.keys().filter(|&&(_, heard)| heard == member).count();
        let by_several: Vec<_> =
            (0..self.servers.len()).map(|member| hearers(member) >= HEARERS_MIN).collect();
        heard.retain(|&(_, member), _| by_several[member]);
        heard
    }
}
