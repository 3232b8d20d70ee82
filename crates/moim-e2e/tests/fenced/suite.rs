//! All workloads run together, with one fault at a time. The last scenarios test the checkers themselves.

use std::sync::atomic::Ordering::SeqCst;

use anyhow::Result;
use moim_e2e::{moim_binary, needs};

use crate::fenced::faults::{Fault, LONG, SHORT};
use crate::fenced::load::{self, Load};
use crate::fenced::setup::{Setup, Testbed};
use crate::fenced::workloads::kind;
use crate::upgrades::{BASE_FORMAT, ensure_disk_format, ensure_refused, finish};

/// The fault hits the first owner, then its successor, and then the first owner for longer.
fn fail_owners(load: &Load<'_>, fault: fn(u16) -> Fault) -> Result<()> {
    let [first, second, _] = load.testbed.owners;
    load.inject(fault(first), SHORT)?;
    load.inject(fault(second), SHORT)?;
    load.inject(fault(first), LONG)
}

/// Cuts each link between the owners, and one from the first owner to a server that is no owner.
fn cut_links(load: &Load<'_>) -> Result<()> {
    let owners @ [first, second, third] = load.testbed.owners;
    load.inject(Fault::CutLink(first, second), LONG)?;
    load.inject(Fault::CutLink(first, third), SHORT)?;
    load.inject(Fault::CutLink(second, third), SHORT)?;
    let other = load.testbed.cluster.founders().into_iter().find(|it| !owners.contains(it));
    other.map_or(Ok(()), |other| load.inject(Fault::CutLink(first, other), SHORT))
}

/// Every owner loses its disk, so the data survives only through refills.
fn lose_disks(load: &Load<'_>) -> Result<()> {
    load.testbed.owners.into_iter().try_for_each(|it| load.inject(Fault::LoseDisk(it), SHORT))
}

/// Slows the disk of the first owner, and then that of the second.
fn slow_disks(load: &Load<'_>) -> Result<()> {
    load.inject(Fault::SlowDisk(load.testbed.owners[0]), LONG)?;
    load.inject(Fault::SlowDisk(load.testbed.owners[1]), SHORT)
}

/// Pauses, cuts off and kills the first owner.
fn fail_first_owner(load: &Load<'_>) -> Result<()> {
    let first = load.testbed.owners[0];
    [Fault::Pause(first), Fault::CutNode(first), Fault::Kill(first)]
        .into_iter()
        .try_for_each(|fault| load.inject(fault, SHORT))
}

/// Adds a server, and then lets the slots' first owner leave.
fn change_ring(load: &Load<'_>) -> Result<()> {
    let (cluster, leaver) = (&load.testbed.cluster, load.testbed.owners[0]);
    let members = u16::try_from(cluster.founders().len())?;
    load.during("a server joins", None, || cluster.join(&[members + 1]))?;
    load.await_progress(None)?;
    load.during(&format!("server {leaver} leaves"), Some(leaver), || {
        cluster.leave(leaver).map(|()| load.note_departure(leaver))
    })?;
    cluster.await_stable_ring(&cluster.running(), members.into())?;
    load.await_progress(None)
}

/// One cluster suffers every kind of fault in turn. The ring changes last, because that moves the slots.
fn survives_every_fault(servers: u16) -> Result<()> {
    let report = load::run(&Setup::this_build()?.start(servers)?, |load| {
        fail_owners(load, Fault::Kill)?;
        fail_owners(load, Fault::Pause)?;
        fail_owners(load, Fault::CutNode)?;
        cut_links(load)?;
        slow_disks(load)?;
        lose_disks(load)?;
        change_ring(load)
    })?;
    report.ensure_clean()
}

#[test]
#[ignore = "long, timed"]
fn three_nodes_survive_every_fault() -> Result<()> {
    survives_every_fault(3)
}

#[test]
#[ignore = "release, alone"]
fn five_nodes_survive_every_fault() -> Result<()> {
    survives_every_fault(5)
}

#[test]
#[ignore = "release, alone"]
fn six_nodes_survive_every_fault() -> Result<()> {
    survives_every_fault(6)
}

#[test]
#[ignore = "long, alone"]
fn five_nodes_survive_one_fault_of_each_kind() -> Result<()> {
    survives_one_fault_of_each_kind(&Setup::this_build()?)
}

#[test]
#[ignore = "long, alone"]
fn five_nodes_with_fallbacks_survive_one_fault_of_each_kind() -> Result<()> {
    survives_one_fault_of_each_kind(&Setup::this_build()?.with_policy("preset=sessions"))
}

fn survives_one_fault_of_each_kind(setup: &Setup) -> Result<()> {
    let testbed = setup.start(5)?;
    let [first, second, _] = testbed.owners;
    let report = load::run(&testbed, |load| {
        fail_first_owner(load)?;
        [Fault::CutLink(first, second), Fault::SlowDisk(first), Fault::LoseDisk(first)]
            .into_iter()
            .try_for_each(|fault| load.inject(fault, SHORT))?;
        change_ring(load)
    })?;
    report.ensure_clean()
}

fn survives_across_slots(servers: u16, policy: &str) -> Result<()> {
    let testbed =
        Testbed { spans_slots: true, ..Setup::this_build()?.with_policy(policy).start(servers)? };
    let report = load::run(&testbed, |load| {
        fail_first_owner(load)?;
        // Any owner may be the executor that the others delegate to.
        testbed.owners[1..].iter().try_for_each(|&it| load.inject(Fault::Kill(it), SHORT))?;
        load.inject(Fault::CutLink(testbed.owners[0], testbed.owners[1]), SHORT)?;
        load.inject(Fault::SlowDisk(testbed.owners[0]), SHORT)?;
        change_ring(load)
    })?;
    report.ensure_clean()
}

#[test]
#[ignore = "long, timed"]
fn three_nodes_stay_atomic_across_slots() -> Result<()> {
    survives_across_slots(3, "mode=available")
}

#[test]
#[ignore = "long, timed"]
fn three_nodes_stay_atomic_across_slots_in_a_consistent_namespace() -> Result<()> {
    survives_across_slots(3, "mode=consistent")
}

#[test]
#[ignore = "long, alone"]
fn five_nodes_stay_atomic_across_slots() -> Result<()> {
    survives_across_slots(5, "mode=available")
}

#[test]
#[ignore = "long, alone"]
fn six_nodes_stay_atomic_across_slots() -> Result<()> {
    survives_across_slots(6, "mode=available")
}

#[test]
#[ignore = "long, alone"]
fn five_nodes_stay_atomic_across_slots_in_a_consistent_namespace() -> Result<()> {
    survives_across_slots(5, "mode=consistent")
}

/// A cluster of the previous release is upgraded, goes back, and is upgraded again. It suffers faults before and after its
/// level is raised. No client may get an error from the raise itself.
fn survives_an_upgrade(spans_slots: bool) -> Result<()> {
    let (old, new) = (needs::release(7)?, moim_binary()?);
    let testbed = Testbed { spans_slots, ..Setup::of(old.clone())?.start(3)? };
    let cluster = &testbed.cluster;
    let report = load::run(&testbed, |load| {
        for (name, program) in [("upgrade", &new), ("downgrade", &old), ("upgrade", &new)] {
            load.restart_in_turn(name, |server| server.program.clone_from(program))?;
        }
        load.inject(Fault::CutLink(testbed.owners[0], testbed.owners[1]), LONG)?;
        fail_first_owner(load)?;
        ensure_disk_format(cluster, &testbed.owners, BASE_FORMAT)?;
        testbed.await_all_up()?;
        load.during("the level is raised", None, || finish(cluster))?;
        testbed.orders_plain_writes.store(true, SeqCst);
        load.await_progress(None)?;
        fail_first_owner(load)
    })?;
    report.ensure_clean()?;
    cluster.stop(3)?;
    ensure_refused(cluster, 3, &old)
}

#[test]
#[ignore = "long, timed"]
fn steps_stay_fenced_during_an_upgrade_and_its_reversal() -> Result<()> {
    survives_an_upgrade(false)
}

#[test]
#[ignore = "long, timed"]
fn steps_stay_atomic_across_slots_during_an_upgrade_and_its_reversal() -> Result<()> {
    survives_an_upgrade(true)
}

#[test]
#[ignore = "long, timed"]
fn the_checkers_accept_a_consistent_namespace() -> Result<()> {
    let testbed = Setup::this_build()?.with_policy("mode=consistent").start(3)?;
    load::run(&testbed, fail_first_owner)?.ensure_clean()
}

/// With one replica for reads and writes, both sides of a cut answer, so every workload has anomalies.
#[test]
#[ignore = "long, timed"]
fn the_checkers_reject_a_namespace_without_quorums() -> Result<()> {
    let testbed = Setup::this_build()?.with_policy("r=ONE,w=ONE").start(3)?;
    load::run(&testbed, |load| load.inject(Fault::CutNode(testbed.owners[0]), LONG))?.ensure_found(
        &[
            ("bank", kind::WRONG_READ),
            ("queue", kind::OUT_OF_ORDER),
            ("stream", kind::OUT_OF_ORDER),
            ("lock", kind::TWO_HOLDERS),
            ("counter", kind::DUPLICATE),
            ("set", kind::LOST),
            ("race", kind::NO_ORDER),
        ],
    )
}

/// In release 3, both ends of a cut link run the slot's commands.
#[test]
#[ignore = "checkers, timed"]
fn the_checkers_reject_release_3() -> Result<()> {
    let testbed = Setup::release_3()?.start(3)?;
    let fault = Fault::CutLink(testbed.owners[0], testbed.owners[1]);
    load::run(&testbed, |load| load.inject(fault, 4 * LONG))?.ensure_found(&[
        ("bank", kind::WRONG_TOTAL),
        ("queue", kind::DUPLICATE),
        ("stream", kind::DUPLICATE),
        ("lock", kind::TWO_HOLDERS),
        ("counter", kind::DUPLICATE),
    ])
}
