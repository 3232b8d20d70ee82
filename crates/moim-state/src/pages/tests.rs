//! One scenario for each rule of volumes. It passes as it is, and fails with the rule's mutation.

use std::sync::atomic::Ordering::Relaxed;

use moim_core::object::Object;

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
        let (old, write) = (rig.open("a"), rig.change());
        rig.write_group(vec![("a", write)]);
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
        let write = rig.change();
        rig.write_group(vec![("a", write)]);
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
        rig.store.join_paged(&key("a"), held.as_ref(), &write.header, true) == Err(Miss::Later)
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
