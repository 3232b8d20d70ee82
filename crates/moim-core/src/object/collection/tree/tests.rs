//! Compares trees in memory with vectors. `paged/tests` covers trees on disk.

use proptest::prelude::*;

use super::super::element::Body;
use super::*;
use crate::clock::Hlc;

/// Three consecutive numbers are concurrent elements with one key.
fn element(number: u16) -> Arc<Element> {
    let mut element =
        Element::pending(Body::Member { name: (number / 3).to_be_bytes().to_vec().into() });
    element.id.time = Hlc::from_u64(number.into());
    Arc::new(element)
}

fn tree_of(count: u16) -> Tree {
    (0..count).map(|it| element(3 * it)).collect::<Vec<_>>().into()
}

/// Checks the lengths and heights, and returns the leaves.
fn leaves(tree: &Tree) -> Vec<&Tree> {
    assert_eq!(tree.node().len(), tree.len);
    let Node::Branch(children) = tree.node() else { return vec![tree] };
    assert!(children.len() <= WIDTH_MAX);
    assert!(children.iter().all(|it| it.len > 0 && it.cell.height + 1 == tree.cell.height));
    children.iter().flat_map(leaves).collect()
}

fn new_leaves(old: &Tree, new: &Tree) -> usize {
    let old = leaves(old);
    leaves(new).iter().filter(|leaf| !old.iter().any(|it| it.is_same(leaf))).count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_tree_behaves_like_a_vector_and_leaves_its_clones_alone(
        start in 0_u16..1_500,
        edits in prop::collection::vec((0..4, 0_u16..4_500, 1_u16..400, 1_usize..4), 1..20),
    ) {
        let mut tree = tree_of(start);
        let mut vector: Vec<_> = tree.iter().cloned().collect();
        for (edit, first, count, step) in edits {
            let (old_tree, old_vector) = (tree.clone(), vector.clone());
            let start = usize::from(first) % (vector.len() + 1);
            let ranks = start..vector.len().min(start + usize::from(count));
            match edit {
                0 => {
                    tree.cut(ranks.clone());
                    vector.drain(ranks);
                }
                1 => {
                    let (ranks, mut removed): (Vec<_>, _) = (ranks.step_by(step).collect(), Vec::new());
                    tree.remove_ranks(&ranks, |it| removed.push(Arc::clone(it)));
                    prop_assert!(ranks.iter().rev().map(|&rank| vector.remove(rank)).eq(removed.into_iter().rev()));
                }
                _ => for new in (first..first + count).step_by(step).map(element) {
                    if let Err(rank) = vector.binary_search_by(|it| it.storage_order(&new)) {
                        tree.insert(rank, Arc::clone(&new));
                        vector.insert(rank, new);
                    }
                },
            }
            prop_assert!(tree.iter().rev().eq(vector.iter().rev()) && old_tree.iter().eq(&old_vector));
            prop_assert!(leaves(&tree).iter().all(|leaf| leaf.len <= WIDTH_MAX + 2));
            prop_assert_eq!(tree.summary().keys, vector.chunk_by(is_same_key).count());
            let changes = old_tree.changes_to(&tree);
            let lacks = |all: &[Arc<Element>], one: &Element| all.binary_search_by(|it| it.storage_order(one)).is_err();
            prop_assert!(vector.iter().filter(|it| lacks(&old_vector, it)).eq(changes.added));
            let removed = old_vector.iter().enumerate().filter(|(_, it)| lacks(&vector, it));
            prop_assert!(removed.eq(old_tree.ranked(&changes.removed)));
        }
    }
}

#[test]
fn a_search_finds_every_rank() {
    let tree = tree_of(3_000);
    for (rank, element) in tree.iter().enumerate() {
        assert_eq!(tree.partition_point(|it| it.key() < element.key()), rank);
        assert_eq!(tree.rank_after(element.key()), rank + 1);
    }
}

#[test]
fn a_change_of_a_clone_copies_only_one_leaf() {
    let old = tree_of(10_000);
    let mut new = old.clone();
    new.replace(5_000, element(15_001));
    assert_eq!(new_leaves(&old, &new), 1);
}

#[test]
fn removing_a_long_range_copies_only_the_leaves_at_its_ends() {
    let old = tree_of(10_000);
    let (mut removed, mut cut) = (old.clone(), old.clone());
    removed.remove_ranks(&(1_001..8_001).collect::<Vec<_>>(), |_| {});
    cut.cut(1_001..8_001);
    assert_eq!(removed, cut);
    assert!(new_leaves(&old, &removed) <= 4 && new_leaves(&old, &cut) <= 4);
}
