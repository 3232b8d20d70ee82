use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::slab::{SLOTS_KEPT, SLOTS_PER_VALUE_MAX};
use super::{SlabMap, VecMap, VecSet};

#[derive(Clone, Debug)]
enum Operation {
    Insert(u8, u32),
    Remove(u8),
    Add(u8, u32),
    Extend(Vec<(u8, u32)>),
    /// Keeps the multiples of this number.
    Retain(u8),
    /// Removes all keys except the multiples of this number.
    RemoveIf(u8),
    Clear,
}

fn operations() -> impl Strategy<Value = Vec<Operation>> {
    let entry = || (0..96_u8, 0..1_000_u32);
    let operation = prop_oneof![
        8 => entry().prop_map(|(key, value)| Operation::Insert(key, value)),
        12 => (0..96_u8).prop_map(Operation::Remove),
        6 => entry().prop_map(|(key, value)| Operation::Add(key, value)),
        3 => prop::collection::vec(entry(), 0..80).prop_map(Operation::Extend),
        2 => (1..9_u8).prop_map(Operation::Retain),
        2 => (1..9_u8).prop_map(Operation::RemoveIf),
        1 => Just(Operation::Clear),
    ];
    prop::collection::vec(operation, 0..60)
}

/// Returns a predicate that writes the order of its calls into the values.
fn numbering(divisor: u8, of_multiples: bool) -> impl FnMut(&u8, &mut u32) -> bool {
    let mut calls = 0;
    move |key, value| {
        calls += 1;
        *value += calls;
        key.is_multiple_of(divisor) == of_multiples
    }
}

/// Applies an operation to a map and to its model, and compares the results and the contents.
macro_rules! apply {
    ($map:ident, $model:ident, $operation:expr) => {
        match $operation {
            Operation::Insert(key, value) => {
                assert_eq!($map.insert(key, value), $model.insert(key, value));
            }
            Operation::Remove(key) => assert_eq!($map.remove(&key), $model.remove(&key)),
            Operation::Add(key, value) => {
                assert_eq!($map.get_mut(&key), $model.get_mut(&key));
                *$map.entry(key).or_default() += value;
                *$model.entry(key).or_default() += value;
                assert_eq!($map.entry(key + 1).or_insert(7), $model.entry(key + 1).or_insert(7));
                assert_eq!($map[&key], $model[&key]);
            }
            Operation::Extend(entries) => {
                $map.extend(entries.clone());
                $model.extend(entries);
            }
            Operation::Retain(divisor) => {
                $map.retain(numbering(divisor, true));
                $model.retain(numbering(divisor, true));
            }
            Operation::RemoveIf(divisor) => {
                let removed: Vec<_> = $model.extract_if(.., numbering(divisor, false)).collect();
                assert_eq!($map.remove_if(numbering(divisor, false)).as_slice(), removed);
            }
            Operation::Clear => {
                $map.clear();
                $model.clear();
            }
        }
        assert_eq!(($map.len(), $map.is_empty()), ($model.len(), $model.is_empty()));
        assert!($map.iter().eq(&$model));
        assert!($map.keys().eq($model.keys()) && $map.values().eq($model.values()));
        for key in 0..100 {
            assert_eq!($map.get(&key), $model.get(&key));
            assert_eq!($map.contains_key(&key), $model.contains_key(&key));
        }
    };
}

proptest! {
    #[test]
    fn a_vec_map_behaves_like_a_btree_map(operations in operations()) {
        let mut map = VecMap::<u8, u32>::new();
        let mut model = BTreeMap::new();
        for operation in operations {
            apply!(map, model, operation);
        }
        prop_assert_eq!(format!("{map:?}"), format!("{model:?}"));
        prop_assert!(map.iter_mut().eq(&mut model) && map.values_mut().eq(model.values_mut()));
        prop_assert!(map.clone().into_values().eq(model.clone().into_values()));
        prop_assert!(map.into_iter().eq(model));
    }

    #[test]
    fn a_slab_map_behaves_like_a_btree_map(operations in operations(), from in 0..96_u8) {
        let mut map = SlabMap::<u8, u32>::new();
        let mut model = BTreeMap::new();
        for operation in operations {
            apply!(map, model, operation);
            prop_assert!(map.range(from..from + 20).eq(model.range(from..from + 20)));
        }
        prop_assert_eq!(format!("{map:?}"), format!("{model:?}"));
        prop_assert!(map.clone().into_values().eq(model.clone().into_values()));
        prop_assert!(map.into_iter().eq(model));
    }

    #[test]
    fn a_vec_set_behaves_like_a_btree_set(operations in operations()) {
        let mut set = VecSet::new();
        let mut model = BTreeSet::new();
        for operation in operations {
            match operation {
                Operation::Insert(key, _) => prop_assert_eq!(set.insert(key), model.insert(key)),
                Operation::Remove(key) => prop_assert_eq!(set.remove(&key), model.remove(&key)),
                Operation::Add(key, _) => prop_assert_eq!(set.contains(&key), model.contains(&key)),
                Operation::Extend(entries) => {
                    set.extend(entries.iter().map(|(key, _)| *key));
                    model.extend(entries.iter().map(|(key, _)| *key));
                }
                Operation::Retain(divisor) | Operation::RemoveIf(divisor) => {
                    set.retain(|key| key.is_multiple_of(divisor));
                    model.retain(|key| key.is_multiple_of(divisor));
                }
                Operation::Clear => {
                    set.clear();
                    model.clear();
                }
            }
            prop_assert_eq!((set.len(), set.is_empty()), (model.len(), model.is_empty()));
            prop_assert!(set.iter().eq(&model));
        }
        prop_assert_eq!(format!("{set:?}"), format!("{model:?}"));
        prop_assert!(set.into_iter().eq(model));
    }
}

#[test]
fn a_slab_map_returns_memory_after_a_burst() {
    let burst = || (0..10_000_u32).map(|key| (key, key)).collect::<SlabMap<_, _>>();
    // A vector that has grown may have twice the capacity that it uses.
    let is_small = |map: &SlabMap<u32, u32>| {
        map.slab.capacity() <= 2 * SLOTS_KEPT.max(SLOTS_PER_VALUE_MAX * map.len())
    };
    // The last value is in the last slot, so truncating the slab would not be enough.
    let mut map = burst();
    for key in 0..9_999 {
        assert_eq!(map.remove(&key), Some(key));
        assert!(is_small(&map), "{} slots for {} values", map.slab.capacity(), map.len());
    }
    assert_eq!(map[&9_999], 9_999);

    let mut map = burst();
    map.retain(|&key, _| key == 9_999);
    assert!(is_small(&map));

    let mut map = burst();
    assert_eq!(map.remove_if(|&key, _| key != 9_999).len(), 9_999);
    assert!(is_small(&map));
}

#[test]
fn a_slab_map_reuses_the_slots_of_replaced_values() {
    let map: SlabMap<_, _> = (0..10_000_u32).map(|value| (value % 3, value)).collect();
    assert!(map.slab.capacity() <= SLOTS_KEPT);
}
