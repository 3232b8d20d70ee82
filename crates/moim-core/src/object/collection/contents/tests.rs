//! Removing many elements at once must equal removing them one by one.

use bytes::Bytes;
use proptest::prelude::*;

use super::super::testing::Cluster;
use super::{Contents, Element, Kind};
use crate::NodeId;
use crate::object::Object;

fn name(number: usize) -> Bytes {
    number.to_string().into()
}

fn put(contents: &mut Contents, number: usize, score: u8) {
    if contents.kind() == Kind::Hash {
        contents.put_field(name(number), Bytes::new(), None);
        contents.set_field_deadline(&name(number), u64::from(score % 4) * 1_000_000);
    } else {
        contents.put_score(name(number), f64::from(score) - 100.0, None);
    }
}

fn names<'a>(elements: impl IntoIterator<Item = &'a Element>) -> Vec<Bytes> {
    elements.into_iter().map(|element| element.name().clone()).collect()
}

/// Returns everything that commands can see of the contents.
fn shown(contents: &Contents) -> impl PartialEq + std::fmt::Debug + use<> {
    let by_score = names(contents.range_by_score(0..usize::MAX));
    let scanned = names(contents.scan(0, usize::MAX).1);
    (contents.clone(), contents.size(), contents.expiring, by_score, scanned)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn a_removal_of_many_elements_equals_single_removals(
        kind in prop::sample::select(&[Kind::Hash, Kind::SortedSet][..]),
        scores in prop::collection::vec(any::<u8>(), 1..1_500),
        changes in prop::collection::vec((0_u8..4, 0_usize..1_500, prop_oneof![1_usize..70, 1_usize..900]), 1..6),
    ) {
        let (mut cluster, mut contents) = (Cluster::new(), Contents::new(kind));
        scores.iter().enumerate().for_each(|(number, &score)| put(&mut contents, number, score));
        let old = cluster.store(0, &contents, false).to_large(NodeId(1));
        let (mut bulk, mut single) = (old.contents(), old.contents());
        for (action, start, count) in changes {
            let start = start % (bulk.len() + 1);
            let spaced: Vec<_> = (start..bulk.len()).step_by(1 + count % 3).take(count).collect();
            let removed = match action {
                0 => names(spaced.iter().filter_map(|&rank| single.at(rank))),
                1 => names(single.range_by_score(start..start + count)),
                _ => Vec::new(),
            };
            match action {
                0 => bulk.remove_ranks(&spaced),
                1 => bulk.remove_by_score(start..start + count),
                2 => prop_assert_eq!(shown(&bulk), shown(&single)),
                _ => for number in start..start + count {
                    put(&mut bulk, number, 7);
                    put(&mut single, number, 7);
                },
            }
            prop_assert!(removed.iter().all(|name| single.remove(name).is_some()));
        }
        prop_assert_eq!(shown(&bulk), shown(&single));
        cluster.now_ms += 1;
        let new = cluster.store(0, &bulk, false);
        prop_assume!(!bulk.is_empty());
        prop_assert_eq!(shown(&new.contents()), shown(&single));
        prop_assert_eq!(shown(&new.indexed_after(bulk).contents()), shown(&single));
        let (_, delta) = new.large_after(Some(&old), NodeId(1), u64::MAX);
        let stub = Object::decode(delta).unwrap().stub().unwrap().clone();
        let replica = stub.apply_delta(|_| Some(old)).unwrap().finish(NodeId(2)).unwrap();
        prop_assert_eq!((&replica.0.head, &replica), (&new.0.head, &new));
    }
}

#[test]
fn the_index_by_score_orders_negative_scores_and_both_zeros() {
    let mut set = Contents::new(Kind::SortedSet);
    let scores = [f64::NEG_INFINITY, -2.0, -0.5, 0.0, -0.0, 0.0, 0.5, f64::INFINITY];
    for (number, score) in scores.into_iter().enumerate() {
        set.put_score(name(number), score, None);
    }
    assert_eq!(names(set.range_by_score(0..8)), (0..8).map(name).collect::<Vec<_>>());
}
