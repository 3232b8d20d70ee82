//! The laws of collections, as properties of the states that random histories produce.

use bytes::Bytes;
use proptest::prelude::*;

use super::testing::{Cluster, Write, join};
use crate::object::{Object, expiry_of, hlc_of};

#[derive(Clone, Debug)]
pub(super) enum Event {
    Write(usize, Write),
    Send(usize, usize),
    Restart(usize),
    Settle(Vec<usize>),
    Reclaim(usize),
    Shrink(usize, bool),
    Wait(u64),
    LimitWriters(usize),
    /// Chooses between the writes of feature levels 4 and 5.
    MarkRefreshes(bool),
}

impl Event {
    fn apply(&self, cluster: &mut Cluster) {
        match *self {
            Self::Write(at, write) => cluster.write(at, write),
            Self::Send(from, to) => cluster.send(from, to),
            Self::Restart(at) => cluster.restart(at),
            Self::Settle(ref informed) => cluster.settle(informed),
            Self::Reclaim(at) => cluster.reclaim(at),
            Self::Shrink(at, is_shared) => cluster.shrink(at, is_shared),
            Self::Wait(ms) => cluster.now_ms += ms,
            Self::LimitWriters(count) => cluster.writers_max = count,
            Self::MarkRefreshes(marks) => cluster.marks_refreshes = marks,
        }
    }
}

pub(super) fn any_write() -> impl Strategy<Value = Write> {
    let name = || prop::sample::select(&["a", "b", "c"][..]);
    prop_oneof![
        1 => Just(Write::Set),
        2 => Just(Write::Del),
        1 => Just(Write::Assign),
        1 => Just(Write::Remove),
        1 => Just(Write::Touch),
        1 => Just(Write::Take),
        1 => (0_u8..128).prop_map(Write::SetBits),
        2 => (0_usize..20_000).prop_map(Write::SetBit),
        1 => (0_usize..20_000).prop_map(Write::ClearBit),
        1 => name().prop_map(Write::ZRem),
        4 => (-9_i64..9).prop_map(Write::Incr),
        1 => name().prop_map(Write::Replace),
        5 => name().prop_map(|name| Write::HSet(name, "5")),
        5 => (name(), -9_i64..9).prop_map(|(name, amount)| Write::HIncr(name, amount)),
        5 => name().prop_map(Write::HDel),
        3 => (name(), prop_oneof![Just(0), 1_u64..6_000]).prop_map(|(name, at_ms)| Write::HExpire(name, at_ms)),
        1 => name().prop_map(Write::SAdd),
        2 => name().prop_map(|name| Write::ZIncr(name, 0.5)),
        4 => (0_usize..9, name()).prop_map(|(at, item)| Write::Insert(at, item)),
        1 => (0_usize..9, name()).prop_map(|(at, item)| Write::LSet(at, item)),
        3 => Just(Write::Pop),
        5 => prop_oneof![Just(0), 1_u64..30, 1_u64..6_000].prop_map(Write::Expire),
    ]
}

pub(super) fn history(write: impl Strategy<Value = Write>) -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        12 => (0_usize..3, write).prop_map(|(at, write)| Event::Write(at, write)),
        6 => (0_usize..3, 0_usize..3).prop_map(|(from, to)| Event::Send(from, to)),
        1 => (0_usize..3).prop_map(Event::Restart),
        1 => prop::collection::vec(0_usize..3, 1..4).prop_map(Event::Settle),
        1 => (0_usize..3).prop_map(Event::Reclaim),
        2 => (0_usize..3, any::<bool>()).prop_map(|(at, is_shared)| Event::Shrink(at, is_shared)),
        1 => (0_u64..3_000).prop_map(Event::Wait),
        1 => (0_usize..3).prop_map(Event::LimitWriters),
        1 => any::<bool>().prop_map(Event::MarkRefreshes),
    ];
    prop::collection::vec(event, 1..40)
}

/// Plays a history. Returns the cluster, and every state that a replica has had.
pub(super) fn play(events: &[Event]) -> (Cluster, Vec<Object>) {
    let (mut cluster, mut states) = (Cluster::new(), Vec::new());
    for event in events {
        event.apply(&mut cluster);
        for object in cluster.replicas.iter().filter_map(|replica| replica.object.as_ref()) {
            if !states.contains(object) {
                states.push(object.clone());
            }
        }
    }
    (cluster, states)
}

fn is_remnant(object: &Object) -> bool {
    matches!(object, Object::Collection(collection) if collection.is_remnant())
}

proptest! {
    #[test]
    fn join_is_commutative_and_idempotent_and_heads_determine_elements(events in history(any_write())) {
        let (mut cluster, states) = play(&events);
        cluster.healed();
        for a in &states {
            for b in &states {
                let both = join(a, b);
                prop_assert_eq!(&both, &join(b, a));
                prop_assert!(both.covers(a) && both.covers(b));
                if let (Object::Collection(one), Object::Collection(other)) = (a, b)
                    && !is_remnant(a) && !is_remnant(b)
                {
                    prop_assert_eq!(&both, &Object::Collection(one.merge(other)), "comparing heads gave another result");
                    let same_head = states.iter().filter(|it| it.digest() == both.digest() && !is_remnant(it));
                    prop_assert!(same_head.into_iter().all(|it| *it == both));
                }
            }
        }
    }

    #[test]
    fn join_is_associative(events in history(any_write()), picks: [[prop::sample::Index; 3]; 30]) {
        let (_, mut states) = play(&events);
        states.retain(|state| !is_remnant(state));
        for picks in picks.iter().filter(|_| !states.is_empty()) {
            let [a, b, c] = picks.map(|pick| pick.get(&states));
            prop_assert_eq!(join(&join(a, b), c), join(a, &join(b, c)));
        }
    }

    #[test]
    fn increments_add_up_in_every_history(events in history((1_i64..1_000).prop_map(|it| Write::HIncr("n", it)))) {
        let amount = |event: &Event| if let Event::Write(_, Write::HIncr(_, amount)) = event { *amount } else { 0 };
        let sum: i64 = events.iter().map(amount).sum();
        prop_assert_eq!(play(&events).0.healed(), if sum == 0 { String::new() } else { format!("n={sum}") });
    }

    #[test]
    fn a_counter_adds_up_in_every_history(events in history((1_i64..1_000).prop_map(Write::Incr))) {
        let amount = |event: &Event| if let Event::Write(_, Write::Incr(amount)) = event { *amount } else { 0 };
        let sum: i64 = events.iter().map(amount).sum();
        prop_assert_eq!(play(&events).0.healed(), if sum == 0 { String::new() } else { sum.to_string() });
    }

    #[test]
    fn a_removal_takes_exactly_the_increments_that_it_has_seen(
        events in history(prop_oneof![2 => Just(Write::Incr(0)), 1 => Just(Write::Take)]),
        layout in 0..3,
    ) {
        // Each increment adds another power of two, so a number shows which increments it includes.
        let (mut cluster, mut left) = (Cluster::new(), 0_i64);
        let number = |shown: String| shown.trim_start_matches("a=x").trim_start_matches([' ', 'n', '=']).parse().unwrap_or(0_i64);
        if layout == 2 {
            cluster.write(0, Write::HSet("a", "x"));
        }
        for (bit, event) in events.iter().enumerate() {
            match *event {
                Event::Write(at, Write::Take) => {
                    left &= !number(cluster.shown(at));
                    cluster.write(at, if layout == 0 { Write::Take } else { Write::HDel("n") });
                }
                Event::Write(at, _) => {
                    left |= 1 << bit;
                    cluster.write(at, if layout == 0 { Write::Incr(1 << bit) } else { Write::HIncr("n", 1 << bit) });
                }
                _ => event.apply(&mut cluster),
            }
        }
        prop_assert_eq!(number(cluster.healed()), left);
    }

    #[test]
    fn every_write_to_an_expiring_hash_reads_back_and_replicas_converge(events in history(prop_oneof![
        3 => (1_i64..9).prop_map(|it| Write::HIncr("n", it)),
        2 => prop::sample::select(&[Write::HSet("n", "7"), Write::HSet("a", "x"), Write::HExpire("n", 0)][..]),
        2 => Just(Write::HDel("n")),
        3 => (0_u64..25).prop_map(Write::Expire),
    ])) {
        // `Cluster::write` and `Cluster::healed` make the assertions.
        play(&events).0.healed();
    }

    #[test]
    fn changing_a_deadline_loses_no_increment(
        events in history(prop_oneof![Just(Write::HIncr("n", 1)), Just(Write::HExpire("n", 0))])
    ) {
        let sum = events.iter().filter(|event| matches!(event, Event::Write(_, Write::HIncr(..)))).count();
        prop_assert_eq!(play(&events).0.healed(), if sum == 0 { String::new() } else { format!("n={sum}") });
    }

    #[test]
    fn every_insertion_into_a_list_stays(events in history((0_usize..9).prop_map(|at| Write::Insert(at, "x")))) {
        let insertions = events.iter().filter(|event| matches!(event, Event::Write(..))).count();
        prop_assert_eq!(play(&events).0.healed().matches('x').count(), insertions);
    }

    #[test]
    fn every_state_survives_encoding_and_its_remnant_replaces_it(events in history(any_write())) {
        for state in play(&events).1.into_iter().filter(|state| matches!(state, Object::Collection(_))) {
            for state in [state.emptied(), state] {
                let (encoded, summary) = (state.encode(), state.version_headers().next().unwrap());
                prop_assert_eq!((hlc_of(&encoded), expiry_of(&encoded)), (summary.written, summary.expires_ms));
                let decoded = Object::decode(encoded.clone()).unwrap();
                prop_assert_eq!(decoded.encode(), encoded);
                prop_assert_eq!(join(&state, &state.emptied()), state.emptied());
                prop_assert_eq!(decoded, state);
            }
        }
    }

    #[test]
    fn corrupt_bytes_are_rejected_or_safe_to_use(
        events in history(any_write()),
        damages: [(prop::sample::Index, u8); 20],
        write in any_write(),
    ) {
        let (cluster, states) = play(&events);
        for (state, (at, byte)) in states.iter().rev().cycle().zip(damages) {
            let mut bytes = state.encode().to_vec();
            let at = at.index(bytes.len());
            drop(Object::decode(Bytes::copy_from_slice(&bytes[..at])));
            bytes[at] = byte;
            if let Ok(corrupt @ Object::Collection(_)) = Object::decode(bytes.into()) {
                let merged = join(state, &corrupt);
                prop_assert_eq!(Object::decode(merged.encode()), Ok(merged.clone()));
                let mut cluster = cluster.clone();
                cluster.replicas[0].object = Some(merged);
                cluster.write_unchecked(0, write);
                prop_assert!(Object::decode(cluster.replicas[0].object.as_ref().unwrap().encode()).is_ok());
            }
        }
    }
}
