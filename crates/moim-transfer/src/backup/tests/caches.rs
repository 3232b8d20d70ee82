use super::*;

/// A world in which `carts` is a cache with a limit.
fn world_with_cache() -> World {
    let world = World::new();
    let mut cache = policy("carts");
    cache.max_bytes = Some(1 << 20);
    cache.when_full = Some("evict".to_owned());
    for cluster in [&world.source, &world.target] {
        cluster.contents.lock().policies.insert("carts".to_owned(), cache.clone());
    }
    world
}

fn with_caches() -> CreateOptions {
    CreateOptions { caches: Caches::All, ..small_files() }
}

#[test]
fn a_routine_backup_does_not_displace_the_last_one_with_a_cache() {
    let world = world_with_cache();
    let oldest = world.create_with(&with_caches()).unwrap().backup.id;
    let whole = world.create_with(&with_caches()).unwrap().backup.id;
    let routine = world.create().unwrap().backup.id;
    world.create().unwrap();
    assert_eq!(world.prune().unwrap().removed, [oldest, routine]);
    world.create().unwrap();
    assert_eq!(world.prune().unwrap().removed.len(), 1);
    assert_eq!(world.contents_of(&whole), Ok(world.source.snapshot()));
}

#[test]
fn a_partial_cache_does_not_displace_the_last_whole_one() {
    let world = world_with_cache();
    let options = CreateOptions { namespace: Some("carts".to_owned()), ..with_caches() };
    world.create_with(&options).unwrap();
    world.source.lacks_quorum.set(true);
    assert_eq!(world.create_with(&options).unwrap().backup.partial_caches, ["carts"]);
    assert!(world.prune().unwrap().removed.is_empty());
    world.source.lacks_quorum.set(false);
    world.create_with(&options).unwrap();
    assert_eq!(world.prune().unwrap().removed.len(), 2);
}

#[test]
fn a_restore_skips_a_cache_with_keys_unless_the_operator_names_it() {
    let world = world_with_cache();
    world.create_with(&with_caches()).unwrap();
    world.target.set("carts", 1, "live");
    let mut expected = world.source.snapshot().records;
    expected.retain(|(namespace, _), _| namespace != "carts");
    expected.extend(world.target.snapshot().records);
    let named = RestoreOptions { namespace: Some("carts".to_owned()), ..RestoreOptions::default() };
    assert!(world.restore(&named).unwrap_err().to_string().contains("is not empty"));
    world.restore(&everything()).unwrap();
    assert_eq!(world.target.snapshot().records, expected);
}
