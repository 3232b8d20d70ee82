//! The merge rules of streams, as scenarios and as properties of random histories.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::super::testing::{Cluster, join};
use super::{Consumer, Counters, Cursor, IdLane, Pending, Stream, StreamId};
use crate::NodeId;
use crate::object::Object;

const ALL: std::ops::RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// One change to a stream in these tests. The name of a group or consumer is one byte.
#[derive(Clone, Copy, Debug)]
enum Write {
    Add,
    Create(u8),
    /// Delivers one entry of a group to a consumer.
    Read(u8, u8),
    Ack(u8),
    SetCounters,
    Trim,
    Destroy(u8),
    DeleteConsumer(u8, u8),
}

use Write::{Ack, Add, Create, DeleteConsumer, Destroy, Read, SetCounters, Trim};

#[derive(Clone, Debug)]
struct World {
    cluster: Cluster,
    /// How far each replica's clock is ahead, in milliseconds.
    skews: [u64; 3],
    added: Vec<StreamId>,
    delivered: BTreeMap<u8, Vec<StreamId>>,
}

impl World {
    fn new(skews: [u64; 3]) -> Self {
        Self { cluster: Cluster::new(), skews, added: Vec::new(), delivered: BTreeMap::new() }
    }

    /// Plays a split in which each side makes its writes, and heals it.
    fn after_split(before: &[Write], first: &[Write], later: &[Write]) -> Self {
        let mut world = Self::new([0; 3]);
        for (at, writes, heals) in [(0, before, true), (0, first, false), (1, later, true)] {
            for &write in writes {
                world.write(at, write);
            }
            if heals {
                world.cluster.heal();
            }
        }
        world
    }

    fn stream(&self, at: usize) -> Option<Stream> {
        stream_of(self.cluster.replicas[at].object.as_ref()?)
    }

    fn write(&mut self, at: usize, write: Write) {
        self.cluster.now_ms += 1;
        let mut stream = self.stream(at).unwrap_or_default();
        self.apply(&mut stream, at, write);
        if stream.contents().changes() > 0 {
            let stored = Object::Collection(self.cluster.store(at, stream.contents(), false));
            assert_eq!(stream_of(&Object::decode(stored.encode()).unwrap()), Some(stream));
        }
    }

    fn apply(&mut self, stream: &mut Stream, at: usize, write: Write) {
        // The clock of the ids is slow, so that many entries share a millisecond.
        let now_ms = self.cluster.now_ms / 4 + self.skews[at];
        match write {
            Add => {
                let substitute = IdLane::of_substitute(NodeId(at as u64));
                let lane = if at == 0 { IdLane::FIRST_OWNER } else { substitute };
                let id = lane.next_id(stream.counters().last_id, now_ms).unwrap();
                stream.append(id, ["side", &at.to_string()]);
                self.added.push(id);
            }
            Create(group) if stream.cursor(&[group]).is_none() => {
                stream.start_group(&[group], Cursor::default());
            }
            Create(_) => {}
            Read(group, name) => {
                let Some(cursor) = stream.cursor(&[group]) else { return };
                let unread = stream.ranks_after(cursor.last_delivered_id);
                let Some(id) = stream.entries(unread).map(super::Entry::id).next() else { return };
                let consumer = vec![name].into();
                stream.move_cursor(&[group], Cursor { last_delivered_id: id, ..cursor });
                stream.put_pending(
                    &[group],
                    &Pending { id, consumer, delivered_ms: now_ms, deliveries: 1 },
                );
                stream.put_consumer(
                    &[group],
                    &[name],
                    Consumer { seen_ms: now_ms, active_ms: None },
                );
                self.delivered.entry(group).or_default().push(id);
            }
            Ack(group) => {
                let oldest = stream.pending(&[group], ALL).next();
                oldest.map(|pending| stream.remove_pending(&[group], pending.id));
            }
            SetCounters => stream.set_counters(stream.counters()),
            Trim => stream.remove_oldest(1),
            Destroy(group) => stream.remove_group(&[group]),
            DeleteConsumer(group, name) => stream.remove_consumer(&[group], &[name]),
        }
    }

    /// Lets a group read to the end at the first replica, and returns the ids that it got.
    fn drain(&mut self, group: u8) -> Vec<StreamId> {
        let before = self.delivered.entry(group).or_default().len();
        (0..self.added.len()).for_each(|_| self.write(0, Read(group, 0)));
        self.delivered[&group][before..].to_vec()
    }
}

fn stream_of(object: &Object) -> Option<Stream> {
    Stream::of(object.collection(0)?.contents())
}

/// Checks what the commands rely on.
fn check_consistent(stream: &Stream) {
    let Counters { last_id, entries_added, .. } = stream.counters();
    assert!(stream.iter().all(|entry| entry.id() <= last_id));
    assert!(entries_added >= stream.len() as u64);
    let mut records = 1 + stream.len();
    for (group, _) in stream.groups() {
        let owned =
            stream.consumers(&group).flat_map(|(name, _)| stream.pending_of(&group, &name, ALL));
        let mut owned: Vec<_> = owned.collect();
        owned.sort_by_key(|pending| pending.id);
        assert_eq!(owned, stream.pending(&group, ALL).collect::<Vec<_>>());
        records += 2 + stream.consumers(&group).len() + owned.len();
    }
    assert_eq!(records, stream.contents().len(), "a record belongs to no group");
}

#[test]
fn the_first_owner_generates_the_ids_of_redis() {
    let id = StreamId::new;
    for (last, now_ms, expected) in [
        (id(0, 0), 7, Some(id(7, 0))),
        (id(7, 0), 7, Some(id(7, 1))),
        (id(9, 5), 7, Some(id(9, 6))),
        (id(9, u64::MAX), 7, Some(id(10, 0))),
        (id(u64::MAX, u64::MAX - 1), 7, Some(StreamId::MAX)),
        (StreamId::MAX, 7, None),
        // The last id is in the lane of another node, which may still be counting.
        (id(9, 1 << 40), 7, Some(id(10, 0))),
    ] {
        assert_eq!(IdLane::FIRST_OWNER.next_id(last, now_ms), expected, "after {last}");
    }
}

#[test]
fn an_empty_stream_keeps_its_last_id_and_its_groups() {
    let world = World::after_split(&[Add, Add, Create(1)], &[Trim], &[Trim, Trim]);
    let stream = world.stream(2).unwrap();
    assert_eq!((stream.len(), stream.groups().len()), (0, 1));
    assert_eq!(stream.counters().last_id, world.added[1]);
}

#[test]
fn a_group_goes_back_only_to_where_it_was_when_the_other_side_added_an_entry() {
    let before = [Create(1), Add, Read(1, 0)];
    let mut world = World::after_split(&before, &[Add], &[Add, Add, Read(1, 0), Read(1, 0)]);
    let stream = world.stream(0).unwrap();
    let read = stream.cursor(&[1]).unwrap().entries_read.unwrap();
    assert_eq!(stream.counters().entries_added - read, 3, "the lag");
    assert_eq!(BTreeSet::from_iter(world.drain(1)), world.added[1..].iter().copied().collect());
}

#[test]
fn a_group_that_one_side_created_gets_the_entries_of_the_other_side() {
    let mut world =
        World::after_split(&[], &[Add], &[Add, Add, Add, Create(1), Read(1, 0), Read(1, 0)]);
    assert!(world.drain(1).contains(&world.added[0]));
}

#[test]
fn a_destroyed_group_stays_destroyed_and_leaves_nothing_to_its_successor() {
    let mut world = World::after_split(&[Create(1), Add], &[Destroy(1)], &[Add, Read(1, 0)]);
    assert_eq!(world.stream(0).unwrap().groups().len(), 0);
    world.write(0, Create(1));
    let stream = world.stream(0).unwrap();
    assert_eq!((stream.pending(&[1], ALL).len(), stream.consumers(&[1]).len()), (0, 0));
}

#[test]
fn an_acknowledgement_removes_only_the_delivery_that_it_has_seen() {
    let world = World::after_split(&[Create(1), Add], &[Read(1, 7)], &[Read(1, 8), Ack(1)]);
    let pending: Vec<_> = world.stream(0).unwrap().pending(&[1], ALL).collect();
    assert!(matches!(&pending[..], [only] if only.consumer[..] == [7]), "{pending:?}");
}

/// The bytes are those of disk format 3. If this test fails, stored streams can no longer be read.
#[test]
fn the_encoding_is_stable() {
    let world = World::after_split(&[Create(1), Add], &[Add], &[Read(1, 7)]);
    let encoded = world.cluster.replicas[0].object.as_ref().unwrap().encode();
    assert_eq!((encoded.len(), crate::fingerprint(&encoded)), (413, 5_980_921_950_486_218_666));
}

#[derive(Clone, Debug)]
enum Event {
    Write(usize, Write),
    Send(usize, usize),
    Restart(usize),
    Settle,
}

/// Writes that remove neither entries nor groups.
fn keeping_write() -> impl Strategy<Value = Write> {
    prop_oneof![
        5 => Just(Add),
        2 => (0_u8..2).prop_map(Create),
        8 => (0_u8..2, 0_u8..2).prop_map(|(group, name)| Read(group, name)),
        2 => (0_u8..2).prop_map(Ack),
        1 => Just(SetCounters),
        1 => (0_u8..2, 0_u8..2).prop_map(|(group, name)| DeleteConsumer(group, name)),
    ]
}

fn any_write() -> impl Strategy<Value = Write> {
    prop_oneof![10 => keeping_write(), 1 => Just(Trim), 1 => (0_u8..2).prop_map(Destroy)]
}

fn history(write: impl Strategy<Value = Write>) -> impl Strategy<Value = ([u64; 3], Vec<Event>)> {
    let event = prop_oneof![
        24 => (0_usize..3, write).prop_map(|(at, write)| Event::Write(at, write)),
        8 => (0_usize..3, 0_usize..3).prop_map(|(from, to)| Event::Send(from, to)),
        1 => (0_usize..3).prop_map(Event::Restart),
        1 => Just(Event::Settle),
    ];
    ([0_u64..4, 0..4, 0..4], prop::collection::vec(event, 1..50))
}

/// Plays a history. Returns the world, and the state of the affected replica after each event.
fn play((skews, events): &([u64; 3], Vec<Event>)) -> (World, Vec<Object>) {
    let (mut world, mut states) = (World::new(*skews), Vec::new());
    for event in events {
        match *event {
            Event::Write(at, write) => world.write(at, write),
            Event::Send(from, to) => world.cluster.send(from, to),
            Event::Restart(at) => world.cluster.restart(at),
            Event::Settle => world.cluster.settle(&[0, 1, 2]),
        }
        if let Event::Write(at, _) | Event::Send(_, at) = *event {
            states.extend(world.cluster.replicas[at].object.clone());
        }
    }
    (world, states)
}

proptest! {
    #[test]
    fn ids_are_unique_and_no_group_skips_an_entry(history in history(keeping_write())) {
        let (mut world, _) = play(&history);
        world.cluster.heal();
        let added = BTreeSet::from_iter(world.added.clone());
        prop_assert_eq!(added.len(), world.added.len());
        let stream = world.stream(0).unwrap_or_default();
        prop_assert_eq!(&stream.iter().map(super::Entry::id).collect::<BTreeSet<_>>(), &added);
        for (group, _) in stream.groups() {
            world.drain(group[0]);
            prop_assert_eq!(&BTreeSet::from_iter(world.delivered[&group[0]].clone()), &added);
        }
    }

    #[test]
    fn without_concurrent_writes_a_group_gets_each_entry_once(
        writes in prop::collection::vec((0_usize..3, keeping_write()), 1..40),
    ) {
        let mut world = World::new([0, 3, 1]);
        for (at, write) in writes.into_iter().chain([(0, Create(0))]) {
            world.write(at, write);
            world.cluster.heal();
        }
        world.drain(0);
        prop_assert_eq!(&world.delivered[&0], &world.added);
    }

    #[test]
    fn joins_obey_the_laws_and_give_consistent_streams(
        history in history(any_write()),
        picks: [[prop::sample::Index; 3]; 10],
    ) {
        let (_, states) = play(&history);
        for picks in picks.iter().filter(|_| !states.is_empty()) {
            let [a, b, c] = picks.map(|pick| pick.get(&states));
            let all = join(&join(a, b), c);
            prop_assert_eq!(&all, &join(a, &join(c, b)));
            prop_assert_eq!(&all, &join(&all, a));
            check_consistent(&stream_of(&all).unwrap());
        }
    }

    #[test]
    fn corrupt_records_are_rejected_or_safe_to_read(
        history in history(any_write()),
        damages: [(prop::sample::Index, u8); 20],
    ) {
        for (state, (at, byte)) in play(&history).1.iter().rev().cycle().zip(damages) {
            let mut bytes = state.encode().to_vec();
            let at = at.index(bytes.len());
            bytes[at] = byte % 8;
            if let Some(stream) = Object::decode(bytes.into()).ok().as_ref().and_then(stream_of) {
                check_consistent(&stream);
                prop_assert!(stream.iter().all(|entry| entry.words().count().is_multiple_of(2)));
            }
        }
    }

    #[test]
    fn two_lanes_never_generate_the_same_id(
        nodes: [u32; 2],
        lasts in [(0_u64..3, 0_u32..64, 0_u64..3), (0_u64..3, 0_u32..64, 0_u64..3)],
        now_ms in 0_u64..3,
    ) {
        prop_assume!(nodes[0] != nodes[1]);
        let [one, two] = nodes.map(|node| IdLane::of_substitute(NodeId(node.into())));
        let mut seen = BTreeMap::new();
        for lane in [IdLane::FIRST_OWNER, one, two] {
            let starts = lasts.map(|(ms, bit, below)| StreamId::new(ms, (1_u64 << bit).saturating_sub(below)));
            let others = [one, two].map(|other| other.next_id(starts[0], now_ms).unwrap());
            for last in starts.into_iter().chain(others) {
                let id = lane.next_id(last, now_ms).unwrap();
                prop_assert!(id > last && id.ms >= now_ms);
                prop_assert_eq!(*seen.entry(id).or_insert(lane), lane);
            }
        }
    }
}
