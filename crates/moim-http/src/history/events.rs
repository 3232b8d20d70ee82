//! Finds events by comparing a node's state with its state a second earlier.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use moim_api::document::Event;
use moim_core::NodeId;
use moim_core::ring::Ring;
use moim_protocol::NodeApi;
use moim_protocol::api::{DiskRoom, Failure};
use moim_protocol::membership::{ClusterRecord, FeatureLevel};
use moim_protocol::namespace::Namespace;
use moim_protocol::status::{MemberState, NodeStats};

/// The most events of the cluster that are kept. As many local events are kept separately, so that
/// frequent repairs do not push out the record of a failure.
pub(super) const EVENTS_MAX: usize = 200;

/// A counter that keeps growing is reported after this many samples, unless its events are paused.
const BURST_SAMPLES_MAX: u32 = 60;

/// The pause after an event about a counter, in samples. It doubles each time the counter grows
/// during it, so that routine repairs do not fill the log.
const PAUSE_SAMPLES_MIN: u32 = 5;
const PAUSE_SAMPLES_MAX: u32 = 600;

type Counter = fn(&NodeStats) -> u64;

/// The counters whose growth is reported, with the kinds of their events.
const COUNTERS: [(&str, Counter); 4] = [
    ("hints-delivered", |stats| stats.hints_delivered),
    ("retries-delivered", |stats| stats.tasks_done),
    ("read-repair", |stats| stats.read_repairs),
    ("anti-entropy", |stats| stats.exchanged_keys),
];

/// The events of one node, and the state that it was last seen in.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    cluster: VecDeque<Event>,
    local: VecDeque<Event>,
    layout: Option<Layout>,
    states: BTreeMap<NodeId, MemberState>,
    conditions: Option<Conditions>,
    bursts: [Burst; COUNTERS.len()],
    ended_repairs: BTreeSet<u64>,
}

impl EventLog {
    /// Logs the changes since the last call.
    pub(super) fn observe(&mut self, node: &dyn NodeApi, stats: &NodeStats, time_ms: u64) {
        let own = node.info().member.node;
        for event in self.cluster_events(node) {
            push(&mut self.cluster, Event { time_ms, ..event });
        }
        for event in self.local_events(node, stats) {
            let node = Some(own.to_string());
            push(&mut self.local, Event { time_ms, local: true, node, ..event });
        }
    }

    pub(super) fn since(&self, since_ms: u64) -> Vec<Event> {
        let all = self.cluster.iter().chain(&self.local);
        all.filter(|event| event.time_ms >= since_ms).cloned().collect()
    }

    fn cluster_events(&mut self, node: &dyn NodeApi) -> Vec<Event> {
        let Some(record) = node.record() else { return Vec::new() };
        let mut events = Vec::new();
        if self.layout.as_ref().is_none_or(|layout| layout.version != record.version) {
            let layout = Layout::of(node, record);
            events.extend(self.layout.iter().flat_map(|before| layout.changes_since(before)));
            self.layout = Some(layout);
            self.states.retain(|&member, _| record.member(member).is_some());
        }
        let members = record.members.iter().map(|info| info.member.node);
        for member in members.filter(|&member| member != node.info().member.node) {
            let state = node.member_state(member);
            let before = self.states.insert(member, state).unwrap_or(MemberState::Unknown);
            events.extend(state_change(before, state).map(|kind| about(kind, member)));
        }
        events
    }

    fn local_events(&mut self, node: &dyn NodeApi, stats: &NodeStats) -> Vec<Event> {
        let conditions = Conditions {
            is_halted: matches!(node.readiness(), Err(Failure::Stopped(_))),
            is_disk_full: node.disk_room() != DiskRoom::Enough,
            unfilled_partitions: stats.unfilled_partitions,
            hints: stats.hints,
        };
        let before = self.conditions.replace(conditions);
        let mut events: Vec<_> = before.is_none().then(|| event("started")).into_iter().collect();
        events.extend(conditions.changes_since(&before.unwrap_or_default()));
        for (burst, (kind, counter)) in self.bursts.iter_mut().zip(COUNTERS) {
            events.extend(burst.sample(counter(stats)).map(|growth| counted(kind, growth)));
        }
        let (_, mut repairs) = node.repairs();
        repairs.retain(|repair| repair.ended_mono_ms.is_some());
        let new = repairs.iter().filter(|repair| !self.ended_repairs.contains(&repair.id));
        events.extend(new.map(|repair| counted("repair-ended", repair.keys)));
        self.ended_repairs = repairs.iter().map(|repair| repair.id).collect();
        events
    }
}

fn push(log: &mut VecDeque<Event>, event: Event) {
    if log.len() == EVENTS_MAX {
        log.pop_front();
    }
    log.push_back(event);
}

fn event(kind: &str) -> Event {
    Event { kind: kind.to_owned(), ..Event::default() }
}

fn about(kind: &str, node: NodeId) -> Event {
    Event { node: Some(node.to_string()), ..event(kind) }
}

fn counted(kind: &str, count: u64) -> Event {
    Event { count: Some(count), ..event(kind) }
}

fn state_change(before: MemberState, after: MemberState) -> Option<&'static str> {
    match (before, after) {
        _ if before == after => None,
        (MemberState::Unknown, MemberState::Alive) | (_, MemberState::Unknown) => None,
        (_, MemberState::Alive) => Some("node-up"),
        (_, MemberState::Suspect) => Some("node-suspect"),
        (_, MemberState::Down) => Some("node-down"),
        (_, MemberState::Stopping) => Some("node-stopping"),
    }
}

/// The parts of the cluster record that events describe.
#[derive(Debug)]
struct Layout {
    version: u64,
    level: FeatureLevel,
    is_moving: bool,
    members: BTreeSet<NodeId>,
    joining: BTreeSet<NodeId>,
    leaving: BTreeSet<NodeId>,
    namespaces: BTreeMap<String, Namespace>,
}

impl Layout {
    fn of(node: &dyn NodeApi, record: &ClusterRecord) -> Self {
        let ids = |ring: &Ring| ring.members().iter().map(|it| it.node).collect::<BTreeSet<_>>();
        let members = ids(&record.ring);
        let next = ids(record.next.as_ref().unwrap_or(&record.ring));
        Self {
            version: record.version,
            level: record.level,
            is_moving: record.next.is_some(),
            joining: &next - &members,
            leaving: &members - &next,
            members,
            namespaces: node
                .namespaces()
                .all()
                .map(|it| (it.name.clone(), Namespace { generation: None, ..it.clone() }))
                .collect(),
        }
    }

    fn changes_since(&self, before: &Self) -> Vec<Event> {
        let mut events = Vec::new();
        if self.is_moving && !before.is_moving {
            events.push(event("change-started"));
        }
        for (kind, nodes) in [
            ("node-joined", &self.members - &before.members),
            ("node-left", &before.members - &self.members),
            ("node-joining", &self.joining - &before.joining),
            ("node-leaving", &self.leaving - &before.leaving),
        ] {
            events.extend(nodes.into_iter().map(|node| about(kind, node)));
        }
        if before.is_moving && !self.is_moving {
            events.push(event("change-ended"));
        }
        for name in self.namespaces.keys().chain(before.namespaces.keys()).collect::<BTreeSet<_>>()
        {
            let kind = match (before.namespaces.get(name), self.namespaces.get(name)) {
                (old, new) if old == new => continue,
                (None, _) => "namespace-created",
                (_, None) => "namespace-deleted",
                _ => "namespace-changed",
            };
            events.push(Event { namespace: Some(name.clone()), ..event(kind) });
        }
        if self.level != before.level {
            events.push(counted("level-raised", self.level.get().into()));
        }
        events
    }
}

/// The conditions of a node whose beginning or end is an event.
#[derive(Clone, Copy, Debug, Default)]
struct Conditions {
    is_halted: bool,
    is_disk_full: bool,
    unfilled_partitions: u64,
    hints: u64,
}

impl Conditions {
    fn changes_since(&self, before: &Self) -> impl Iterator<Item = Event> + use<> {
        let (was_refilling, is_refilling) =
            (before.unfilled_partitions > 0, self.unfilled_partitions > 0);
        let events = [
            (self.is_halted && !before.is_halted).then(|| event("halted")),
            (self.is_disk_full && !before.is_disk_full).then(|| event("disk-full")),
            (before.is_disk_full && !self.is_disk_full).then(|| event("disk-recovered")),
            (is_refilling && !was_refilling)
                .then(|| counted("refill-started", self.unfilled_partitions)),
            (was_refilling && !is_refilling).then(|| event("refill-ended")),
            (self.hints > 0 && before.hints == 0).then(|| event("hints-kept")),
        ];
        events.into_iter().flatten()
    }
}

/// Turns the growth of a counter into few events. It reports when the counter stops growing, or
/// after a minute of growth.
#[derive(Debug, Default)]
struct Burst {
    reported: u64,
    last: u64,
    /// The number of samples since the first growth that is not reported yet.
    age: u32,
    /// The number of samples until the next report is allowed.
    pause: u32,
    /// The length of the latest pause, or 0 if the counter did not grow during it.
    backoff: u32,
}

impl Burst {
    /// Takes the counter's value, and returns the growth to report, if any.
    fn sample(&mut self, value: u64) -> Option<u64> {
        let is_growing = value > std::mem::replace(&mut self.last, value);
        self.pause = self.pause.saturating_sub(1);
        if value <= self.reported {
            if self.pause == 0 {
                self.backoff = 0;
            }
            return None;
        }
        self.age += 1;
        if self.pause > 0 || (is_growing && self.age < BURST_SAMPLES_MAX) {
            return None;
        }
        self.backoff = (self.backoff * 2).clamp(PAUSE_SAMPLES_MIN, PAUSE_SAMPLES_MAX);
        (self.age, self.pause) = (0, self.backoff);
        Some(value - std::mem::replace(&mut self.reported, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reports(values: impl Iterator<Item = u64>) -> Vec<u64> {
        let mut burst = Burst::default();
        values.filter_map(|value| burst.sample(value)).collect()
    }

    #[test]
    fn a_growing_counter_causes_few_events_that_add_up() {
        assert_eq!(reports([0, 0, 5, 9, 9, 9].into_iter()), [9]);
        assert_eq!(reports(0..=120), [60, 60]);
        assert_eq!(reports((0..=39).map(|second| second / 2)), [1, 3, 5, 10]);
        let occasional = (0..40).map(|second| second / 10);
        assert_eq!(reports(occasional), [1, 1, 1], "a quiet time resets the pause");
    }

    #[test]
    fn the_first_heartbeat_of_a_member_is_no_event() {
        assert_eq!(state_change(MemberState::Unknown, MemberState::Alive), None);
        assert_eq!(state_change(MemberState::Down, MemberState::Alive), Some("node-up"));
        assert_eq!(state_change(MemberState::Down, MemberState::Down), None);
    }

    #[test]
    fn the_oldest_events_are_dropped() {
        let mut log = VecDeque::new();
        (0..1_000).for_each(|count| push(&mut log, counted("read-repair", count)));
        assert_eq!((log.len(), log[0].count), (EVENTS_MAX, Some(800)));
    }
}
