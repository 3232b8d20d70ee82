//! Property tests of clock pruning. After every step of a random history, each replica of a cluster that prunes stable
//! pairs must have the same siblings as in a cluster that never prunes.

use proptest::prelude::*;
use proptest::sample::Index;

use super::laws::{actor, dot, joined, value};
use super::*;
use crate::NodeId;
use crate::clock::{Dot, Epoch, VersionVector};

const REPLICAS: usize = 3;
const PAIRS_MAX: usize = 2;

#[derive(Clone, Debug)]
enum Step {
    /// A client writes through replica `at`, with the current context of replica `seen_at` or without a context. If
    /// `restarted` is set, the write uses a new epoch.
    Put {
        at: usize,
        seen_at: Option<usize>,
        restarted: bool,
    },
    Delete {
        at: usize,
        seen_at: usize,
    },
    /// The client that made some earlier write, however old, writes again with the context that it got back.
    PutAgain {
        at: usize,
        earlier: Index,
    },
    Sync {
        from: usize,
        to: usize,
    },
    /// All replicas join each other's objects, which makes every write so far stable.
    Settle,
    /// One replica prunes; the others may do so later or never.
    Prune {
        at: usize,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let replica = 0..REPLICAS;
    let step = prop_oneof![
        4 => (replica.clone(), prop::option::of(replica.clone()), any::<bool>())
            .prop_map(|(at, seen_at, restarted)| Step::Put { at, seen_at, restarted }),
        1 => (replica.clone(), replica.clone()).prop_map(|(at, seen_at)| Step::Delete { at, seen_at }),
        1 => (replica.clone(), any::<Index>()).prop_map(|(at, earlier)| Step::PutAgain { at, earlier }),
        3 => (replica.clone(), replica.clone()).prop_map(|(from, to)| Step::Sync { from, to }),
        2 => Just(Step::Settle),
        3 => replica.prop_map(|at| Step::Prune { at }),
    ];
    prop::collection::vec(step, 1..60)
}

/// One of the two clusters. Writes are compared by number, because their dots can differ once an epoch has been pruned.
struct Cluster {
    prunes: bool,
    replicas: Vec<Siblings>,
    /// The context returned for each write, plus an empty one.
    given_back: Vec<VersionVector>,
    runs: [u64; REPLICAS],
    /// For each replica, the latest epoch serial at the time when it last forgot something.
    forgotten: [u32; REPLICAS],
    writes: Vec<Dot>,
    stable: Hlc,
    serial: u32,
}

impl Cluster {
    fn new(prunes: bool) -> Self {
        Self {
            prunes,
            replicas: vec![Siblings::new(); REPLICAS],
            given_back: vec![VersionVector::new()],
            runs: [0; REPLICAS],
            forgotten: [0; REPLICAS],
            writes: Vec::new(),
            stable: Hlc::ZERO,
            serial: 0,
        }
    }

    fn write(&mut self, at: usize, written: Hlc, seen: &VersionVector, deletes: bool) {
        let (node, run, serial) = (NodeId(at as u64), self.runs[at], &mut self.serial);
        let replica = &mut self.replicas[at];
        let forgotten = Epoch { run, serial: self.forgotten[at] };
        let dot = replica.next_dot(node, forgotten, seen, || {
            *serial += 1;
            Epoch { run, serial: *serial }
        });
        if deletes {
            replica.delete(dot, written, seen);
        } else {
            replica.put(Version::of_value(written, dot, value("v")), seen);
        }
        self.writes.push(dot);
        let mut given_back = seen.clone();
        given_back.insert(dot);
        self.given_back.push(given_back);
    }

    fn sync(&mut self, from: usize, to: usize) {
        let [from, held] = [from, to].map(|at| Object::Siblings(self.replicas[at].clone()));
        let Object::Siblings(both) = joined(&held, &from) else { unreachable!("siblings") };
        self.replicas[to] = both;
    }

    fn step(&mut self, written: Hlc, step: &Step) {
        let seen_at = |at: usize| self.replicas[at].context().clone();
        match *step {
            Step::Put { at, seen_at: from, restarted } => {
                let seen = from.map_or_else(VersionVector::new, seen_at);
                self.runs[at] += u64::from(restarted);
                self.write(at, written, &seen, false);
            }
            Step::PutAgain { at, earlier } => {
                let seen = earlier.get(&self.given_back).clone();
                self.write(at, written, &seen, false);
            }
            Step::Delete { at, seen_at: from } => {
                let seen = seen_at(from);
                self.write(at, written, &seen, true);
            }
            Step::Sync { from, to } => self.sync(from, to),
            Step::Settle => {
                let all = || (0..REPLICAS).flat_map(|a| (0..REPLICAS).map(move |b| (a, b)));
                all().chain(all()).for_each(|(from, to)| self.sync(from, to));
                self.stable = written;
            }
            Step::Prune { at } if self.prunes => {
                if self.replicas[at].prune(self.stable, PAIRS_MAX) > 0 {
                    self.forgotten[at] = self.serial;
                }
            }
            Step::Prune { .. } => {}
        }
    }

    /// Returns the numbers of the writes that are visible on each replica.
    fn shown(&self) -> Vec<Vec<usize>> {
        let number =
            |dot: Dot| self.writes.iter().position(|&write| write == dot).expect("written");
        let numbers = |replica: &Siblings| {
            let mut numbers: Vec<_> =
                replica.versions().iter().map(|version| number(version.dot)).collect();
            numbers.sort_unstable();
            numbers
        };
        self.replicas.iter().map(numbers).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]
    #[test]
    fn pruning_stable_pairs_neither_adds_nor_loses_siblings(steps in steps()) {
        let (mut pruned, mut whole) = (Cluster::new(true), Cluster::new(false));
        for (time, step) in steps.iter().enumerate() {
            let written = Hlc::from_millis(time as u64 + 1);
            pruned.step(written, step);
            whole.step(written, step);
            prop_assert_eq!(pruned.shown(), whole.shown(), "after step {}", time);
        }
    }

    #[test]
    fn equal_replicas_prune_the_same_pairs(steps in steps()) {
        let mut cluster = Cluster::new(true);
        for (time, step) in steps.iter().chain([&Step::Settle]).enumerate() {
            cluster.step(Hlc::from_millis(time as u64 + 1), step);
        }
        for at in 0..REPLICAS {
            cluster.step(Hlc::ZERO, &Step::Prune { at });
        }
        let digest = |at: usize| Header::Siblings(cluster.replicas[at].clone()).digest();
        prop_assert!((1..REPLICAS).all(|at| digest(at) == digest(0)));
        let replica = &cluster.replicas[0];
        let bound = PAIRS_MAX.max(replica.versions().len());
        prop_assert!(replica.context().len() <= bound, "{} pairs", replica.context().len());
    }
}

/// A thousand coordinators write one key in turn, and each has seen the previous writes.
#[test]
fn a_thousand_coordinators_leave_a_bounded_clock_and_one_version() {
    const CLOCK_PAIRS_MAX: usize = 32;
    const STABLE_EVERY: u64 = 10;
    let mut replicas = vec![Siblings::new(); REPLICAS];
    let mut stable = Hlc::ZERO;
    for node in 1..=1_000_u64 {
        let written = Hlc::from_millis(node);
        let at = (node % 3) as usize;
        let seen = replicas[at].context().clone();
        replicas[at].put(Version::of_value(written, dot(node, 1), value("v")), &seen);
        replicas[at].prune(stable, CLOCK_PAIRS_MAX);
        let minted = Object::Siblings(replicas[at].clone());
        for replica in &mut replicas {
            let Object::Siblings(both) = joined(&Object::Siblings(replica.clone()), &minted) else {
                unreachable!("siblings")
            };
            *replica = both;
            replica.prune(stable, CLOCK_PAIRS_MAX);
            assert_eq!(replica.versions().len(), 1, "a false sibling at coordinator {node}");
            let pairs = replica.context().len() as u64;
            assert!(pairs <= CLOCK_PAIRS_MAX as u64 + STABLE_EVERY, "{pairs} pairs");
        }
        if node % STABLE_EVERY == 0 {
            stable = written;
        }
    }
}

/// Shows why a pair's age is not the age of its dots. This version is old and stable, but it was just overwritten, and
/// another replica does not know that yet.
#[test]
fn an_old_version_overwritten_just_now_keeps_its_pair() {
    let mut here = Siblings::new();
    let nothing = VersionVector::new();
    here.put(Version::of_value(Hlc::from_millis(1), dot(1, 1), value("old")), &nothing);
    let elsewhere = here.clone();
    let stable = Hlc::from_millis(10);
    let seen = here.context().clone();
    here.put(Version::of_value(Hlc::from_millis(11), dot(2, 1), value("new")), &seen);
    assert_eq!(here.prune(stable, 1), 0, "the overwriting is not stable");
    let both = joined(&Object::Siblings(elsewhere), &Object::Siblings(here.clone()));
    assert_eq!(both.versions().len(), 1);
    assert_eq!(here.prune(Hlc::from_millis(11), 1), 1, "now it is");
    assert_eq!(here.context().get(actor(1)), 0);
}

/// In an object stored without ages, every pair counts as being as recent as the newest write.
#[test]
fn an_object_without_ages_is_pruned_late() {
    let context = [dot(1, 1), dot(2, 1)].into_iter().collect();
    let newest = Version::of_value(Hlc::from_millis(9), dot(2, 1), value("v"));
    let parts = Siblings::from_parts(context, None, vec![newest], Hlc::from_millis(9));
    let mut old = parts.expect("sound");
    assert_eq!(old.prune(Hlc::from_millis(8), 1), 0);
    assert_eq!(old.prune(Hlc::from_millis(9), 1), 1);
}

/// An unknown version that is old enough to have been seen must have been removed and forgotten. A newer one is kept.
#[test]
fn forgotten_versions_are_distinguished_from_new_ones() {
    let mut sent = Siblings::new();
    let nothing = VersionVector::new();
    for node in 1..=3 {
        let version = Version::of_value(Hlc::from_millis(node), dot(node, 1), value("v"));
        sent.put(version, &nothing);
    }
    let mut known = Siblings::new();
    known.put(Version::of_value(Hlc::from_millis(1), dot(1, 1), value("v")), &nothing);
    let (kept, any) = sent.without_forgotten(Some(&known), Hlc::from_millis(2));
    assert!(any);
    let dots: Vec<_> = kept.versions().iter().map(|version| version.dot).collect();
    assert_eq!(dots, [dot(1, 1), dot(3, 1)], "known, and newer than what is complete");
    assert_eq!(kept.context(), sent.context(), "the context still covers the removed version");
}
