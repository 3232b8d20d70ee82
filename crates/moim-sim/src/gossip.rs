//! Simulates gossip alone, at cluster sizes that are too large for whole nodes in one thread. It
//! measures how fast news spreads, how long it takes until all members agree on a death, and how
//! much traffic that costs.
//!
//! It runs the real [`moim_state::gossip::Gossip`], but does not model connections. Depending on the
//! measurement, a dead member either looks silent after `silence_ms`, or loses its connections at
//! once.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::ring::Member;
use moim_core::{MachineId, NodeId};
use moim_protocol::membership::MemberInfo;
use moim_protocol::message::Message;
use moim_protocol::message::gossip::{GossipEntry, Heartbeat};
use moim_protocol::options::Options;
use moim_protocol::status::MemberState;
use moim_protocol::wire;
use moim_state::gossip::{Gossip, GossipMessage, OwnState, Reach};

use crate::random::Random;

/// How often nodes look for silence, in milliseconds: their usual `ping_interval_ms`.
const LOOK_MS: u64 = 100;

/// Time for heartbeats to become regular, in milliseconds.
const WARM_UP_MS: u64 = 20_000;

/// Time over which traffic is measured, in milliseconds.
const TRAFFIC_MS: u64 = 5_000;

/// The number of members whose heartbeats are traced.
const ORIGINS: usize = 10;

/// The time limit of each measured wait, in milliseconds.
const PATIENCE_MS: u64 = 60_000;

/// How a member dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// The member sends nothing, but its connections stay open.
    Silent,
    /// Its connections are reset.
    Reset,
}

/// The measurements for one cluster size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Measured {
    /// Members.
    pub nodes: usize,
    /// The milliseconds until a heartbeat reached all members, for several origins, in order.
    pub spread_ms: Vec<u64>,
    /// Bytes that a node sends a second, frames included, on average.
    pub sent_bytes_per_second: u64,
    /// How often one member suspected another while all were alive. A suspicion alone does not declare a member down.
    pub false_suspicions: usize,
    /// Intervals between heartbeats that were judged until then, over all pairs.
    pub judged: u64,
    /// The number of live members that some member marked down.
    pub false_verdicts: usize,
    /// The milliseconds from a silent failure until the first and the last live member marked it
    /// down.
    pub silent_ms: (u64, u64),
    /// The same for a death that resets connections.
    pub reset_ms: (u64, u64),
}

/// The tolerated suspicions per million intervals while all members are alive. Phi accrual bounds
/// only their frequency: a phi of 8 means one in 10^8 normally distributed intervals, and relayed
/// gossip has a longer tail. One observer's suspicion costs a message and ends at the next
/// heartbeat. A verdict needs a second machine that suspects the same heartbeat.
pub const SUSPICIONS_PER_MILLION: u64 = 1;

/// The most gossip that a node sends per second, at any cluster size. It allows the usual number of
/// full messages, and a third more for suspicions.
pub const SENT_BYTES_PER_SECOND_MAX: u64 = 128 << 10;

impl Measured {
    /// Whether no live member was marked down, and suspicions were as rare as promised.
    pub fn is_quiet(&self) -> bool {
        let suspicions = self.false_suspicions as u64;
        self.false_verdicts == 0 && suspicions * 1_000_000 <= self.judged * SUSPICIONS_PER_MILLION
    }

    /// Whether the nodes' traffic stayed within the stated limit.
    pub fn is_frugal(&self) -> bool {
        self.sent_bytes_per_second <= SENT_BYTES_PER_SECOND_MAX
    }

    /// Rounds (periods) that news took on average, in thousandths.
    pub fn rounds_mean_milli(&self, period_ms: u32) -> u64 {
        let sum: u64 = self.spread_ms.iter().sum();
        sum * 1_000 / (self.spread_ms.len().max(1) as u64 * u64::from(period_ms))
    }

    /// Rounds (periods) that the slowest news took, in thousandths.
    pub fn rounds_max_milli(&self, period_ms: u32) -> u64 {
        self.spread_ms.last().copied().unwrap_or(0) * 1_000 / u64::from(period_ms)
    }
}

/// Measures a cluster of `nodes` members.
pub fn measure(nodes: usize, seed: u64, options: &Options) -> Measured {
    let mut club = Club::new(nodes, seed, options);
    club.run(WARM_UP_MS);
    club.sent_bytes = 0;
    let spread_ms = club.spread();
    let measured_ms =
        club.run(TRAFFIC_MS.saturating_sub(spread_ms.iter().max().copied().unwrap_or(0))).max(1);
    let sent_bytes_per_second =
        club.sent_bytes * 1_000 / ((measured_ms - WARM_UP_MS) * nodes as u64);
    let (false_suspicions, false_verdicts) = (club.suspicions, club.held_down.len());
    let pairs = (nodes * (nodes - 1)) as u64;
    let judged = pairs * (club.now_ms / u64::from(options.gossip_period_ms));
    let silent_ms = club.die(nodes / 2, Death::Silent);
    let reset_ms = club.die(0, Death::Reset);
    Measured {
        nodes,
        spread_ms,
        sent_bytes_per_second,
        false_suspicions,
        judged,
        false_verdicts,
        silent_ms,
        reset_ms,
    }
}

/// Something that happens to a member.
#[derive(Debug)]
enum Event {
    Beat,
    Hear(Vec<GossipEntry>),
}

/// Members, and messages on their way.
struct Club<'a> {
    options: &'a Options,
    members: Vec<Gossip>,
    dead: BTreeMap<usize, (u64, Death)>,
    /// The pending events, ordered by time and then by insertion.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    planned: u64,
    random: Random,
    now_ms: u64,
    looked_ms: u64,
    sent_bytes: u64,
    suspicions: usize,
    /// The live members that some member marked down.
    held_down: BTreeSet<usize>,
}

fn id(index: usize) -> NodeId {
    NodeId(index as u64 + 1)
}

fn index(node: NodeId) -> usize {
    usize::try_from(node.0).unwrap_or(usize::MAX) - 1
}

fn info(index: usize) -> MemberInfo {
    let member = Member {
        node: id(index),
        machine: MachineId(index as u64),
        zone: String::new(),
        dc: String::new(),
        weight: 1,
    };
    // The addresses are in the cluster record. Gossip sends them only when they change.
    let none = String::new;
    MemberInfo {
        member,
        peer_address: none(),
        redis_address: none(),
        cluster_address: none(),
        http_address: none(),
    }
}

impl<'a> Club<'a> {
    fn new(nodes: usize, seed: u64, options: &'a Options) -> Self {
        let mut random = Random::new(seed).fork("gossip");
        let infos: Vec<_> = (0..nodes).map(info).collect();
        let member = |info: &MemberInfo| {
            let mut gossip = Gossip::new(info.clone(), 1, random.bits(), random.bits(), options);
            gossip.set_members(&infos, 0);
            gossip
        };
        let members = infos.iter().map(member).collect();
        let mut club = Self {
            options,
            members,
            dead: BTreeMap::new(),
            events: BTreeMap::new(),
            planned: 0,
            random,
            now_ms: 0,
            looked_ms: 0,
            sent_bytes: 0,
            suspicions: 0,
            held_down: BTreeSet::new(),
        };
        for node in 0..nodes {
            let at_ms = club.random.between(0, u64::from(options.gossip_period_ms) - 1);
            club.plan(at_ms, node, Event::Beat);
        }
        club
    }

    fn plan(&mut self, at_ms: u64, node: usize, event: Event) {
        self.planned += 1;
        self.events.insert((at_ms, self.planned), (node, event));
    }

    /// Advances the time by `ms`, and returns the new time.
    fn run(&mut self, ms: u64) -> u64 {
        let end_ms = self.now_ms + ms;
        self.run_until(end_ms, |_| false);
        end_ms
    }

    /// Advances the time until `done`, which is checked at intervals from one millisecond to
    /// [`LOOK_MS`]. Returns whether it became true.
    fn run_until(&mut self, end_ms: u64, mut done: impl FnMut(&Self) -> bool) -> bool {
        let mut asked_ms = None;
        while asked_ms == Some(self.now_ms) || !done(self) {
            asked_ms = Some(self.now_ms);
            let next_ms = self.events.first_key_value().map_or(u64::MAX, |(&(at_ms, _), _)| at_ms);
            let look_ms = self.looked_ms + LOOK_MS;
            if next_ms.min(look_ms) > end_ms {
                self.now_ms = end_ms;
                return false;
            }
            if look_ms <= next_ms {
                self.now_ms = look_ms;
                self.look();
            } else if let Some(((at_ms, _), (node, event))) = self.events.pop_first() {
                self.now_ms = at_ms;
                self.happen(node, event);
            }
        }
        true
    }

    fn happen(&mut self, node: usize, event: Event) {
        if self.dead.contains_key(&node) {
            return;
        }
        let now_ms = self.now_ms;
        match event {
            Event::Hear(entries) => {
                let news = self.members[node].hear(&entries, now_ms);
                assert!(!news.raised && news.moved.is_empty(), "no member moves or is duplicated");
                self.note_verdicts(node);
            }
            Event::Beat => {
                self.plan(now_ms + u64::from(self.options.gossip_period_ms), node, Event::Beat);
                let Self { members, dead, options, .. } = self;
                let reach = |peer| reach(dead, options, now_ms, peer);
                let messages = members[node].beat(OwnState::default(), now_ms, reach, options);
                self.post(messages);
            }
        }
    }

    /// Makes every member check for silent peers.
    fn look(&mut self) {
        self.looked_ms = self.now_ms;
        for node in 0..self.members.len() {
            if self.dead.contains_key(&node) {
                continue;
            }
            let Self { members, dead, options, now_ms, .. } = self;
            let reach = |peer| reach(dead, options, *now_ms, peer);
            let lost = dead.keys().map(|&dead| id(dead)).filter(|&peer| reach(peer) == Reach::Lost);
            let begun = members[node].judge(*now_ms, lost);
            if begun > 0 {
                let messages = members[node].report(OwnState::default(), reach, options);
                self.suspicions += begun;
                self.note_verdicts(node);
                self.post(messages);
            }
        }
    }

    /// Records the live members that `observer` has marked down. Verdicts change only if there are
    /// suspicions, when a list arrives or a suspicion begins.
    fn note_verdicts(&mut self, observer: usize) {
        if self.suspicions == 0 || !self.dead.is_empty() {
            return;
        }
        let Self { members, held_down, .. } = self;
        let is_down = |&other: &usize| members[observer].state(id(other)) == MemberState::Down;
        held_down.extend((0..members.len()).filter(is_down));
    }

    fn post(&mut self, messages: Vec<GossipMessage>) {
        for GossipMessage { to, entries } in messages {
            let mut frame = Vec::new();
            let message = Message::Gossip(entries);
            wire::encode(&message, &mut frame);
            self.sent_bytes += frame.len() as u64;
            let Message::Gossip(entries) = message else { unreachable!("just made") };
            let at_ms = self.now_ms + self.random.delay(1, 20);
            self.plan(at_ms, index(to), Event::Hear(entries));
        }
    }

    /// Traces the next heartbeat of several members until all have it. Returns the durations in
    /// order.
    fn spread(&mut self) -> Vec<u64> {
        let began_ms = self.now_ms;
        let mut followed: BTreeMap<usize, (Heartbeat, Option<u64>)> = (0..ORIGINS
            .min(self.members.len()))
            .map(|nth| nth * self.members.len() / ORIGINS.min(self.members.len()))
            .map(|origin| (origin, (self.members[origin].heartbeat(), None)))
            .collect();
        let mut waiting: BTreeSet<usize> = followed.keys().copied().collect();
        let mut spread_ms = Vec::new();
        self.run_until(began_ms + PATIENCE_MS, |club| {
            for (&origin, (before, begun_ms)) in &mut followed {
                let now = club.members[origin].heartbeat();
                if begun_ms.is_none() && now > *before {
                    (*before, *begun_ms) = (now, Some(club.now_ms));
                }
            }
            waiting.retain(|origin| {
                let (heartbeat, Some(begun_ms)) = followed[origin] else { return true };
                let knows = |member: &Gossip| member.heartbeat_of(id(*origin)) >= Some(heartbeat);
                let others = club.members.iter().enumerate().filter(|(at, _)| at != origin);
                let all = others.into_iter().all(|(_, member)| knows(member));
                if all {
                    spread_ms.push(club.now_ms - begun_ms);
                }
                !all
            });
            waiting.is_empty()
        });
        spread_ms.sort_unstable();
        spread_ms
    }

    /// Kills a member. Returns the time until the first and the last other member mark it down.
    fn die(&mut self, node: usize, death: Death) -> (u64, u64) {
        let died_ms = self.now_ms;
        self.dead.insert(node, (died_ms, death));
        let down = |club: &Self| {
            let living = (0..club.members.len()).filter(|other| !club.dead.contains_key(other));
            let states = living.map(|other| club.members[other].state(id(node)));
            states.fold((0_usize, 0_usize), |(down, all), state| {
                (down + usize::from(state == MemberState::Down), all + 1)
            })
        };
        self.run_until(died_ms + PATIENCE_MS, |club| down(club).0 > 0);
        let first_ms = self.now_ms - died_ms;
        self.run_until(died_ms + PATIENCE_MS, |club| {
            let (down, all) = down(club);
            down == all
        });
        (first_ms, self.now_ms - died_ms)
    }
}

fn reach(
    dead: &BTreeMap<usize, (u64, Death)>,
    options: &Options,
    now_ms: u64,
    peer: NodeId,
) -> Reach {
    let silence_ms = u64::from(options.silence_ms) + LOOK_MS;
    match dead.get(&index(peer)) {
        Some(&(at_ms, Death::Reset)) if now_ms > at_ms => Reach::Lost,
        Some(&(at_ms, Death::Silent)) if now_ms > at_ms + silence_ms => Reach::Doubtful,
        _ => Reach::Talking,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn news_reaches_all_members_in_about_log_n_rounds() {
        let options = Options::default();
        for nodes in [3, 30, 100] {
            let measured = measure(nodes, 1, &options);
            assert_eq!(measured.spread_ms.len(), nodes.min(ORIGINS), "{measured:?}");
            let bound_milli = 1_000 * u64::from(nodes.ilog2() + 1);
            assert!(
                measured.rounds_max_milli(options.gossip_period_ms) <= bound_milli,
                "{measured:?}"
            );
            assert_eq!(
                (measured.false_suspicions, measured.false_verdicts),
                (0, 0),
                "{measured:?}"
            );
            let patience_ms = 3_000 + 1_000 * u64::from(nodes.ilog2());
            assert!(measured.silent_ms.1 <= patience_ms, "{measured:?}");
            assert!(measured.reset_ms.1 <= patience_ms, "{measured:?}");
        }
    }

    #[test]
    fn a_seed_is_a_measurement() {
        let options = Options::default();
        assert_eq!(measure(20, 5, &options), measure(20, 5, &options));
    }
}
