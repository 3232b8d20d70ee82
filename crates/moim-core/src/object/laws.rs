//! Tests of the algebraic laws of `join`, using random histories with several coordinators and the example from the
//! Dynamo paper.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::NodeId;
use crate::clock::{Actor, Causality, Dot, Epoch, VersionVector};

const REPLICAS: usize = 3;

pub(super) fn actor(node: u64) -> Actor {
    Actor { node: NodeId(node), epoch: Epoch { run: node * 100, serial: 0 } }
}

pub(super) fn dot(node: u64, counter: u64) -> Dot {
    Dot { actor: actor(node), counter }
}

pub(super) fn value(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

pub(super) fn joined(a: &Object, b: &Object) -> Object {
    match a.join(b).expect("one kind") {
        JoinResult::Unchanged => a.clone(),
        JoinResult::Incoming => b.clone(),
        JoinResult::Merged(both) => both,
    }
}

/// One step of a history over three replicas.
#[derive(Clone, Debug)]
enum Step {
    /// A client that had read replica `seen_at` (or nothing) writes through replica `at`.
    Put {
        at: usize,
        seen_at: Option<usize>,
        expires: bool,
    },
    Delete {
        at: usize,
        seen_at: usize,
    },
    /// The last client to write or delete through `wrote_at` writes again through `at`, using the context that it got
    /// back.
    PutAgain {
        at: usize,
        wrote_at: usize,
    },
    Sync {
        from: usize,
        to: usize,
    },
    Reclaim {
        at: usize,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let replica = 0..REPLICAS;
    let step = prop_oneof![
        4 => (replica.clone(), prop::option::of(replica.clone()), any::<bool>())
            .prop_map(|(at, seen_at, expires)| Step::Put { at, seen_at, expires }),
        1 => (replica.clone(), replica.clone()).prop_map(|(at, seen_at)| Step::Delete { at, seen_at }),
        2 => (replica.clone(), replica.clone()).prop_map(|(at, wrote_at)| Step::PutAgain { at, wrote_at }),
        3 => (replica.clone(), replica.clone()).prop_map(|(from, to)| Step::Sync { from, to }),
        1 => replica.prop_map(|at| Step::Reclaim { at }),
    ];
    prop::collection::vec(step, 1..40)
}

fn next_dot(at: &Siblings, node: u64, seen: &VersionVector, serial: &mut u32) -> Dot {
    at.next_dot(NodeId(node), Epoch { run: node, serial: 0 }, seen, || {
        *serial += 1;
        Epoch { run: node, serial: *serial }
    })
}

/// Three replicas, and the context returned to the last writer through each of them.
struct History {
    replicas: Vec<Siblings>,
    given_back: Vec<VersionVector>,
    /// Every write and what its writer had seen.
    causes: Vec<(Dot, VersionVector)>,
    serial: u32,
}

impl History {
    fn put(&mut self, at: usize, written: Hlc, expires_ms: u64, seen: &VersionVector) {
        let dot = next_dot(&self.replicas[at], at as u64, seen, &mut self.serial);
        let mut version = Version::of_value(written, dot, value("v"));
        version.expires_ms = expires_ms;
        self.replicas[at].put(version, seen);
        self.give_back(at, dot, seen);
    }

    fn delete(&mut self, at: usize, written: Hlc, seen: &VersionVector) {
        let dot = next_dot(&self.replicas[at], at as u64, seen, &mut self.serial);
        self.replicas[at].delete(dot, written, seen);
        self.give_back(at, dot, seen);
    }

    fn give_back(&mut self, at: usize, dot: Dot, seen: &VersionVector) {
        let mut context = seen.clone();
        context.insert(dot);
        let mut others = self.replicas[at].versions().iter().filter(|held| held.dot != dot);
        assert!(others.all(|held| !context.contains(held.dot)), "covers what was not read");
        self.given_back[at] = context;
        self.causes.push((dot, seen.clone()));
    }
}

/// Runs a history and returns every object that any replica ever held.
fn siblings_history(steps: &[Step]) -> Vec<Object> {
    let replicas = vec![Siblings::new(); REPLICAS];
    let given_back = vec![VersionVector::new(); REPLICAS];
    let mut history = History { replicas, given_back, causes: Vec::new(), serial: 0 };
    let mut held = Vec::new();
    for (time, step) in steps.iter().enumerate() {
        let written = Hlc::from_millis(time as u64 + 1);
        let seen_at = |history: &History, from: usize| history.replicas[from].context().clone();
        match *step {
            Step::Put { at, seen_at: from, expires } => {
                let seen = from.map_or_else(VersionVector::new, |from| seen_at(&history, from));
                history.put(at, written, u64::from(expires), &seen);
            }
            Step::PutAgain { at, wrote_at } => {
                let seen = history.given_back[wrote_at].clone();
                history.put(at, written, 0, &seen);
            }
            Step::Delete { at, seen_at: from } => {
                let seen = seen_at(&history, from);
                history.delete(at, written, &seen);
            }
            Step::Sync { from, to } => {
                let both = joined(
                    &Object::Siblings(history.replicas[to].clone()),
                    &Object::Siblings(history.replicas[from].clone()),
                );
                let Object::Siblings(both) = both else {
                    unreachable!("joining siblings gives siblings")
                };
                history.replicas[to] = both;
            }
            Step::Reclaim { at } => {
                history.replicas[at] =
                    history.replicas[at].without(|version| version.is_expired(10));
            }
        }
        held.extend(history.replicas.iter().cloned().map(Object::Siblings));
    }
    for context in held.iter().map(Object::context) {
        let Context::Siblings(context) = context else { unreachable!("siblings") };
        let known = history.causes.iter().filter(|(dot, _)| context.contains(*dot));
        assert!(
            known.into_iter().all(|(_, seen)| context.descends(seen)),
            "knows a write and not its cause"
        );
    }
    held
}

/// Builds a version from a small set of times and nodes, so that ties are common. As in the real system, the stamp
/// identifies one write and so determines the rest of the version.
fn lww((time, node, kind, life): (u8, u8, u8, u8)) -> Object {
    let (time, node) = (time % 6, node % 3);
    let mut version =
        Version::of_value(Hlc::from_millis(u64::from(time)), dot(u64::from(node), 1), value("v"));
    let is_revision = (time + node) % 2 == 1;
    if is_revision {
        let written = Hlc::from_millis(u64::from(time / 3));
        let base = Stamp { written, dot: dot(u64::from(node / 2), 1) };
        let changed = Stamp { written: Hlc::from_millis(u64::from(time / 2)), ..base };
        let is_refresh = time % 3 == 2;
        version.base = Some(Box::new(Ancestors { base, changed: is_refresh.then_some(changed) }));
    }
    version.expires_ms = u64::from(time) * 1_000;
    if kind % 2 == 0 && life % 2 == 0 {
        version = version.without_value();
    }
    Object::Lww(version)
}

/// Builds a revision made `late` milliseconds after an independent write at time `old`.
fn revision(old: u8, late: u8, node: u8) -> Object {
    let stamp = |at: u8| Hlc::from_millis(u64::from(at));
    let base = Stamp { written: stamp(old), dot: dot(7, 1) };
    let written = Version::of_value(stamp(old + late), dot(u64::from(node), 2), value("old"));
    Object::Lww(Version { base: Some(base.into()), ..written })
}

fn check_laws(a: &Object, b: &Object, c: &Object) -> Result<(), TestCaseError> {
    prop_assert_eq!(joined(a, a), a.clone(), "idempotent");
    prop_assert_eq!(joined(a, b), joined(b, a), "commutative");
    prop_assert_eq!(joined(&joined(a, b), c), joined(a, &joined(b, c)), "associative");
    prop_assert!(joined(a, b).covers(a) && joined(a, b).covers(b), "an upper bound");
    Ok(())
}

proptest! {
    #[test]
    fn siblings_join_obeys_the_laws(steps in steps(), picks: [prop::sample::Index; 3]) {
        let held = siblings_history(&steps);
        let [a, b, c] = picks.map(|pick| pick.get(&held).clone());
        check_laws(&a, &b, &c)?;
    }

    #[test]
    fn equal_contexts_mean_equal_digests_and_only_expiry_tells_them_apart(steps in steps()) {
        let held = siblings_history(&steps);
        for a in &held {
            for b in &held {
                if a.context() == b.context() {
                    prop_assert_eq!(a.digest(), b.digest());
                    let live = |object: &Object| object.live(10).cloned().collect::<Vec<_>>();
                    prop_assert_eq!(live(a), live(b));
                }
            }
        }
    }

    #[test]
    fn join_never_loses_a_concurrent_sibling(steps in steps(), picks: [prop::sample::Index; 2]) {
        let held = siblings_history(&steps);
        let [a, b] = picks.map(|pick| pick.get(&held).clone());
        let Context::Siblings(b_context) = b.context() else { unreachable!("siblings") };
        let both = joined(&a, &b);
        for version in a.versions().iter().filter(|version| !b_context.contains(version.dot)) {
            prop_assert!(both.versions().contains(version));
        }
    }

    #[test]
    fn lww_join_obeys_the_laws(picks: [(u8, u8, u8, u8); 3]) {
        let [a, b, c] = picks.map(lww);
        check_laws(&a, &b, &c)?;
    }

    /// One request saves a session while another refreshes the expiry of the previous value. The save must win,
    /// regardless of which stamp is later and of the order of joining.
    #[test]
    fn no_revision_outranks_a_later_independent_write(old in 0_u8..4, late in 0_u8..9, node: u8) {
        let written = Hlc::from_millis(u64::from(old) + 1);
        let saved = Object::Lww(Version::of_value(written, dot(u64::from(node), 1), value("new")));
        let refreshed = revision(old, late, node);
        prop_assert_eq!(joined(&saved, &refreshed), saved.clone());
        prop_assert_eq!(joined(&refreshed, &saved), saved);
    }

    #[test]
    fn versions_of_releases_keep_their_order(picks: [(u8, u8, u8, u8); 2]) {
        let [a, b] = picks.map(|pick| {
            let version = lww(pick).versions()[0].without_value();
            Version { base: Some(version.base().into()), ..version }
        });
        prop_assert_eq!(a.outranks(&b), (a.base(), a.stamp()) > (b.base(), b.stamp()));
    }

    #[test]
    fn a_refresh_does_not_change_which_value_wins(picks: [(u8, u8, u8, u8); 2]) {
        let [read, other] = picks.map(lww);
        let ancestors = Ancestors { base: read.base().unwrap(), changed: read.changed() };
        let late = Version::of_value(Hlc::from_millis(99), dot(1, 2), value("v"));
        let refresh = Object::Lww(Version { base: Some(Box::new(ancestors)), ..late });
        prop_assert!(refresh.covers(&read));
        for refresh in [refresh.emptied(), refresh] {
            prop_assert_eq!(joined(&refresh, &other).changed(), joined(&read, &other).changed());
        }
    }

    #[test]
    fn lww_encoding_round_trips(pick: (u8, u8, u8, u8)) {
        let object = lww(pick);
        let encoded = object.encode();
        let Object::Lww(version) = &object else { unreachable!("made as one") };
        prop_assert_eq!(is_plain_value(&encoded), version.value().is_some());
        prop_assert_eq!(hlc_of(&encoded), version.written);
        let header = Header::of(&encoded).expect("it is one version");
        prop_assert_eq!(header.digest(), object.digest());
        for cut in 0..encoded.len() - version.value().map_or(0, Bytes::len) {
            prop_assert!(Object::decode(encoded.slice(..cut)).is_err(), "{} bytes of it", cut);
        }
        prop_assert_eq!(Object::decode(encoded), Ok(object));
    }

    #[test]
    fn encoding_round_trips(steps in steps()) {
        for object in siblings_history(&steps) {
            let decoded = Object::decode(object.encode());
            if let (Ok(Object::Siblings(decoded)), Object::Siblings(object)) = (&decoded, &object) {
                prop_assert_eq!(decoded.ages(), object.ages());
            }
            prop_assert_eq!(decoded, Ok(object));
        }
    }

    #[test]
    fn context_round_trips_and_is_bound_to_its_key(steps in steps(), tag: u32) {
        for object in siblings_history(&steps) {
            let bytes = object.context().encode(tag);
            prop_assert_eq!(Context::decode(bytes.clone(), tag), Ok(object.context()));
            prop_assert!(Context::decode(bytes, tag.wrapping_add(1)).is_err());
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(mut bytes: Vec<u8>, kind in 0_u8..20) {
        if let [format, second, ..] = bytes.as_mut_slice() { *format = 1; *second = kind; }
        drop(Object::decode(Bytes::from(bytes.clone())));
        drop(Context::decode(Bytes::from(bytes), 7));
    }
}

/// A client can forge a context with many actors. In descending order they would take quadratic time to insert.
#[test]
fn a_context_out_of_order_is_refused() {
    let encoded = |nodes: [u64; 2]| {
        let [first, second] = nodes.map(|node| {
            let one: VersionVector = [dot(node, 1)].into_iter().collect();
            Context::Siblings(one).encode(7)
        });
        // Tag and kind, a count of two, then both pairs.
        [&first[..5], &[2], &first[6..], &second[6..]].concat()
    };
    let both = Context::Siblings([dot(1, 1), dot(2, 1)].into_iter().collect());
    assert_eq!(Context::decode(encoded([1, 2]).into(), 7), Ok(both));
    for nodes in [[2, 1], [1, 1]] {
        assert!(Context::decode(encoded(nodes).into(), 7).is_err(), "{nodes:?}");
    }
}

/// A forged context claims that two of this node's epochs have reached their last counter: the current one and the
/// next.
#[test]
fn no_dot_is_beyond_the_last_counter() {
    let last = encoding::COUNTER_MAX;
    let epoch = |serial| Actor { node: NodeId(1), epoch: Epoch { run: 7, serial } };
    let made_up: VersionVector =
        [1, 2].map(|serial| Dot { actor: epoch(serial), counter: last }).into_iter().collect();
    let mut serial = 0;
    let mut siblings = Siblings::new();
    for (count, expected) in [(1, epoch(3)), (2, epoch(3))] {
        let mut seen = siblings.context().clone();
        seen.merge(&made_up);
        let dot = siblings.next_dot(NodeId(1), epoch(0).epoch, &seen, || {
            serial += 1;
            Epoch { run: 7, serial }
        });
        assert_eq!(dot, Dot { actor: expected, counter: count });
        siblings.put(Version::of_value(Hlc::from_millis(count), dot, value("v")), &seen);
        let object = Object::Siblings(siblings.clone());
        assert_eq!(Object::decode(object.encode()), Ok(object));
    }
}

/// One replica drops an expired version, while another with a longer history still holds it. The version must stay
/// dropped in every order of joining. If the longer history simply won, the result would depend on the order.
#[test]
fn reclaimed_values_stay_reclaimed_in_any_join_order() {
    let nothing = VersionVector::new();
    let put = |base: &Siblings, node, expires_ms| {
        let mut version = Version::of_value(Hlc::from_millis(node), dot(node, 1), value("v"));
        version.expires_ms = expires_ms;
        let mut after = base.clone();
        after.put(version, &nothing);
        after
    };
    let held = put(&put(&Siblings::new(), 1, 5), 2, 0);
    let dropped = Object::Siblings(held.without(|version| version.is_expired(10)));
    let longer = Object::Siblings(put(&held, 3, 0));
    let apart = Object::Siblings(put(&Siblings::new(), 4, 0));
    check_laws(&dropped, &longer, &apart).expect("the laws hold");
    check_laws(&longer, &apart, &dropped).expect("the laws hold");
    assert_eq!(joined(&dropped, &longer).versions().len(), 2, "the expired one is gone");
}

/// The example from the Dynamo paper, section 4.4: Sx writes D1 and D2, Sy and Sz derive D3 and D4 from D2, and Sx
/// finally writes D5 from both.
#[test]
fn the_example_from_the_dynamo_paper() {
    const SX: u64 = 1;
    const SY: u64 = 2;
    const SZ: u64 = 3;
    let clock =
        |pairs: &[(u64, u64)]| pairs.iter().map(|&(node, counter)| dot(node, counter)).collect();
    let nothing = VersionVector::new();
    let put = |base: &Siblings, node, counter, seen: &VersionVector, text| {
        let mut after = base.clone();
        after.put(
            Version::of_value(Hlc::from_millis(counter), dot(node, counter), value(text)),
            seen,
        );
        after
    };

    let d1 = put(&Siblings::new(), SX, 1, &nothing, "D1");
    assert_eq!(*d1.context(), clock(&[(SX, 1)]));
    let d2 = put(&d1, SX, 2, d1.context(), "D2");
    assert_eq!(*d2.context(), clock(&[(SX, 2)]));
    assert_eq!(d1.context().compare(d2.context()), Causality::Ancestor);

    let d3 = put(&d2, SY, 1, d2.context(), "D3");
    assert_eq!(*d3.context(), clock(&[(SX, 2), (SY, 1)]));
    let d4 = put(&d2, SZ, 1, d2.context(), "D4");
    assert_eq!(*d4.context(), clock(&[(SX, 2), (SZ, 1)]));
    assert_eq!(d3.context().compare(d4.context()), Causality::Concurrent);

    let Object::Siblings(both) = joined(&Object::Siblings(d3), &Object::Siblings(d4)) else {
        unreachable!()
    };
    let texts: Vec<_> =
        both.versions().iter().filter_map(|version| version.value().cloned()).collect();
    assert_eq!(texts, [value("D3"), value("D4")], "both are kept and handed to the client");

    let d5 = put(&both, SX, 3, both.context(), "D5");
    assert_eq!(*d5.context(), clock(&[(SX, 3), (SY, 1), (SZ, 1)]));
    assert_eq!(d5.versions().len(), 1, "a write that carries the context resolves them");
}

/// Shows why clocks are not simply truncated to the ten newest pairs. A replica that prunes blindly forgets what it has
/// seen, and mistakes an overwritten version for a concurrent one.
#[test]
fn blind_pruning_makes_false_siblings() {
    const PAIRS_MAX: usize = 10;
    let mut replica = Siblings::new();
    let mut ancestor = None;
    for node in 0..=PAIRS_MAX as u64 {
        let seen = replica.context().clone();
        replica.put(Version::of_value(Hlc::from_millis(node + 1), dot(node, 1), value("v")), &seen);
        ancestor.get_or_insert_with(|| replica.clone());
    }
    let ancestor = Object::Siblings(ancestor.expect("written at least once"));
    let whole = Object::Siblings(replica.clone());
    assert_eq!(joined(&whole, &ancestor), whole, "a whole context knows the first write");

    let kept =
        replica.context().entries()[1..].iter().map(|&(actor, counter)| Dot { actor, counter });
    let pruned =
        Siblings::from_parts(kept.collect(), None, replica.versions().to_vec(), replica.written());
    let pruned = Object::Siblings(pruned.expect("the newest dot is still covered"));
    assert_eq!(joined(&pruned, &ancestor).versions().len(), 2, "the overwritten version came back");
}

/// Continuing a counter after a lost disk gives two writes the same dot, so `join` drops one. A new epoch prevents
/// this.
#[test]
fn a_lost_disk_begins_a_new_epoch() {
    let write = |at: &mut Siblings, run, text| {
        let nothing = VersionVector::new();
        let dot =
            at.next_dot(NodeId(1), Epoch { run, serial: 0 }, &nothing, || Epoch { run, serial: 1 });
        at.put(Version::of_value(Hlc::from_millis(1), dot, value(text)), &nothing);
    };
    let mut copy = Siblings::new();
    write(&mut copy, 77, "before the disk was lost");
    for (run, survivors) in [(77, 1), (78, 2)] {
        let mut refilled = Siblings::new();
        write(&mut refilled, run, "after");
        let both = joined(&Object::Siblings(copy.clone()), &Object::Siblings(refilled));
        assert_eq!(both.versions().len(), survivors, "run {run}");
    }
}
