//! One scenario for each rule of volumes. It passes as it is, and fails with the rule's mutation.

use std::sync::atomic::Ordering::Relaxed;

use moim_core::object::paged::attempt;
use moim_core::object::{Contents, Kind, Object};

use super::*;

use super::fixture::*;

#[track_caller]
fn check(mutation: PageMutation, scenario: impl Fn(&mut Rig) -> bool) {
    assert!(scenario(&mut Rig::new(None)), "the scenario fails without a mutation");
    assert!(!scenario(&mut Rig::new(Some(mutation))), "{mutation:?} is not noticed");
}

#[test]
fn an_old_version_stays_readable() {
    check(PageMutation::GarbageReadersIgnored, |rig| {
        let old = rig.open("a");
        rig.replace_pages();
        rig.survives_a_crash() && is_readable(&old)
    });
}

#[test]
fn a_deleted_volume_stays_readable_and_does_not_leak() {
    for mutation in [PageMutation::DroppedReadersIgnored, PageMutation::DroppedVolumeUnmarked] {
        check(mutation, |rig| {
            let (old, deletion) = (rig.open("a"), rig.rename().split_off(1));
            rig.write_group(deletion);
            rig.survives_a_crash() && is_readable(&old)
        });
    }
}

#[test]
fn expired_staged_pages_stay_until_their_last_reader_is_gone() {
    check(PageMutation::StagedReadersIgnored, |rig| {
        let staged = rig.stage("a");
        rig.now_ms += STAGED_MS;
        rig.sync();
        let was_readable = is_readable(&staged);
        drop(staged);
        rig.now_ms += IN_USE_MS;
        was_readable && rig.survives_a_crash()
    });
}

#[test]
fn a_staged_volume_does_not_leak() {
    check(PageMutation::StagedVolumeUnmarked, |rig| {
        rig.stage("b");
        rig.survives_a_crash()
    });
}

#[test]
fn new_pages_are_readable_before_their_batch_is_synced() {
    check(PageMutation::UnsyncedPagesUnread, |rig| {
        rig.replace_pages();
        is_readable(&rig.open("a"))
    });
}

#[test]
fn a_renamed_collection_takes_over_its_volume_in_either_order() {
    let renames = |rig: &mut Rig, order| {
        let (volume, mut writes) = (rig.prefix("a"), rig.rename());
        writes.rotate_left(order);
        rig.write_group(writes);
        rig.survives_a_crash() && rig.prefix("b") == volume
    };
    check(PageMutation::RenamedVolumeDropped, |rig| renames(rig, 0));
    assert!(renames(&mut Rig::new(None), 1));
}

#[test]
fn a_renamed_collection_is_copied_if_its_old_key_stays() {
    check(PageMutation::RenamedVolumeShared, |rig| {
        let renamed = rig.rename().remove(0);
        rig.write_group(vec![renamed]);
        rig.survives_a_crash()
    });
}

#[test]
fn a_rename_does_not_overwrite_staged_pages() {
    check(PageMutation::RenameIgnoresStagedPages, |rig| {
        let (staged, mut writes) = (rig.stage("a"), rig.rename());
        // The new key gets pages with the ids of the staged ones.
        let held = rig.open("a");
        let mut contents = attempt(|| held.contents()).unwrap().renamed().unwrap();
        contents.set_expires_ms(9);
        writes[0].1 = rig.revised(None, &contents);
        rig.write_group(writes);
        rig.survives_a_crash()
            && (staged.base_version().unwrap().is_revoked() || is_readable(&staged))
    });
}

#[test]
fn the_cache_evicts_pages_beyond_its_size() {
    check(PageMutation::NeverEvicted, |rig| {
        rig.store.large.bytes_max = rig.store.pages.pager.loaded_bytes() / 2;
        rig.sync();
        rig.store.pages.pager.loaded_bytes() <= rig.store.large.bytes_max
    });
}

#[test]
fn a_program_cannot_load_more_pages_than_its_limit() {
    check(PageMutation::ProgramsUnlimited, |rig| {
        (rig.options.step_bytes_max, rig.options.pages.turn_bytes) = (2_000, 0);
        let (state, wanted) = (rig.open("a").unloaded(), crate::wanted::Wanted::default());
        let mut allowance = wanted.allowance(true, &rig.store.pages.pager, &rig.options);
        allowance.attempt(|| state.resident()) == Err(Miss::TooLarge)
    });
}

#[test]
fn a_write_waits_for_a_build_that_has_staged_pages() {
    check(PageMutation::BuildsUnprotected, |rig| {
        let (_staged, write, held) =
            (rig.stage("a"), rig.change(), rig.store.peek_header(&key("a")));
        rig.store.pages.locked.insert(key("a"));
        rig.store.join_paged(&key("a"), held.as_ref(), &write.header, (true, 0)) == Err(Miss::Later)
    });
}

#[test]
fn a_paused_delta_keeps_its_pages_although_the_cache_drops_them() {
    let mut rig = Rig::new(None);
    let held = rig.open("a");
    let mut contents = attempt(|| held.contents()).unwrap();
    (0..ITEMS).step_by(2).for_each(|rank| _ = contents.replace_item(rank, "new".into()));
    let delta = Object::decode(rig.revised(Some(&held), &contents).encoded).unwrap();
    let mut base = None;
    let tries = (0..100).position(|_| {
        rig.store.large.keep_stored(&key("a"), &held.unloaded());
        rig.disk.reads_left.store(2, Relaxed);
        matches!(rig.store.large.complete(&key("a"), delta.stub().unwrap(), &mut base), Ok(Some(_)))
    });
    assert!(tries.is_some_and(|tries| tries > 1), "{tries:?}");
}

#[test]
fn each_small_write_extends_the_tail() {
    let mut rig = Rig::new(None);
    assert_eq!([rig.write_item(), rig.write_item()], [1, 2]);
    assert!(rig.survives_a_crash());
}

#[test]
fn an_eviction_writes_the_pages_of_a_tail_unless_a_write_has_followed() {
    check(PageMutation::OutdatedTailWritten, |rig| {
        rig.write_item();
        rig.evict();
        assert!(rig.survives_a_crash());
        assert_eq!(rig.write_item(), 1);
        rig.evict();
        rig.write_item();
        rig.survives_a_crash()
    });
}

#[test]
fn a_remote_reader_ends_a_tail_unless_pages_are_staged() {
    check(PageMutation::TailIgnoresStagedPages, |rig| {
        let root = rig.prefix("a").unwrap();
        rig.write_item();
        rig.store.end_tail(&key("a"), &root);
        assert_eq!(rig.write_item(), 1);
        let staged = rig.stage("a");
        rig.store.end_tail(&key("a"), &root);
        is_readable(&staged)
    });
}

#[test]
fn a_rename_and_a_deletion_leave_no_tail_behind() {
    for skipped in 0..2 {
        let mut rig = Rig::new(None);
        rig.write_item();
        let writes = rig.rename().split_off(skipped);
        rig.write_group(writes);
        assert!(rig.survives_a_crash());
    }
}

#[test]
fn rows_become_pages_with_their_first_write_unless_rows_are_kept() {
    let (mut rig, mut list, mut held) = (Rig::new(None), Contents::new(Kind::List), None);
    list.insert_item(0, "only".into());
    for keeps_rows in [true, false] {
        rig.store.pages.keeps_rows = keeps_rows;
        let write = rig.revised(held.as_ref(), &list);
        held = write.header.large().cloned();
        rig.write_group(vec![("b", write)]);
        assert_eq!(rig.prefix("b").is_some(), !keeps_rows);
    }
    assert!(rig.survives_a_crash());
}

#[test]
fn opening_a_tail_ends_within_any_allowance_and_writes_nothing() {
    let mut rig = Rig::new(None);
    rig.write_item();
    rig.restart();
    let (stub, batch) = (rig.stub("a").unwrap(), rig.store.last_batch());
    let mut open = || Allowance::deferring(1).attempt(|| rig.store.open(&key("a"), &stub));
    let tries = (0..100).position(|_| matches!(open(), Ok(Ok(_))));
    assert!(tries.is_some_and(|tries| tries > 1), "{tries:?}");
    rig.sync();
    assert_eq!(rig.store.last_batch(), batch);
}

#[test]
fn a_small_collection_leaves_the_cache_after_its_pages() {
    let (mut rig, mut list) = (Rig::new(None), Contents::new(Kind::List));
    list.insert_item(0, "only".into());
    let write = rig.revised(None, &list);
    rig.write_group(vec![("b", write)]);
    // The pages of a reader keep the evictions going.
    let _reader = rig.open("a");
    rig.store.large.bytes_max = 0;
    (0..3).for_each(|_| rig.sync());
    assert!(rig.store.large.latest(&key("b")).is_none());
    assert!(rig.store.large.latest(&key("a")).is_some());
}

#[test]
fn a_step_goes_on_from_the_stored_form_of_the_last_result() {
    let mut rig = Rig::new(None);
    let write = rig.change();
    let result = write.header.large().unwrap().clone();
    rig.write_group(vec![("a", write)]);
    let next = rig.store.large.indexed(&key("a"), &result).unwrap();
    let stub = rig.stub("a");
    let can_follow = |it: &Collection| {
        rig.store.pages.can_follow(&key("a"), stub.as_ref(), it.base_version().unwrap())
    };
    assert!(!can_follow(&result));
    assert!(can_follow(&next));
}
