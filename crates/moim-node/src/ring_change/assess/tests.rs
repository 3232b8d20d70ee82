use moim_core::quorum::Level;
use moim_core::ring::{Member, PartitionCount};
use moim_core::{MachineId, NamespaceId};
use moim_protocol::membership::MemberInfo;
use moim_protocol::status::heat::{Fitness, Usage};

use super::*;

const MIB: u64 = 1 << 20;

/// A cluster whose members are all up and filled, with 45 MiB of namespace `0` on a half-empty disk
/// of 200 MiB.
struct Cluster {
    record: ClusterRecord,
    configured: Namespaces,
    survey: Survey,
}

fn info(node: u64, place: &str) -> MemberInfo {
    let (dc, zone) = place.split_once('/').unwrap_or(("dc", place));
    let (zone, dc) = (zone.to_owned(), dc.to_owned());
    MemberInfo {
        member: Member { node: NodeId(node), machine: MachineId(node), zone, dc, weight: 100 },
        peer_address: format!("host{node}"),
        redis_address: String::new(),
        cluster_address: String::new(),
        http_address: String::new(),
    }
}

fn named(name: &str, n: &str) -> Namespace {
    Namespace { n: n.parse().unwrap(), ..Namespace::new(name) }
}

impl Cluster {
    /// `places` has a word for each member: its zone, or `dc/zone`.
    fn new(places: &str, namespaces: Vec<Namespace>) -> Self {
        let infos: Vec<_> = (1..).zip(places.split(' ')).map(|(node, at)| info(node, at)).collect();
        let members = infos.iter().map(|info| info.member.clone()).collect();
        let ring = Ring::found(PartitionCount::new(256).unwrap(), members, 3).unwrap();
        let report = HeatReport {
            usage: Usage {
                live_bytes: 45 * MIB,
                disk_size_bytes: 200 * MIB,
                disk_available_bytes: 100 * MIB,
                ..Usage::default()
            },
            fitness: Fitness {
                is_filled: true,
                has_vote: true,
                lacks_group_votes: false,
                disk_limit_percent: 90,
                queued_changes: 0,
                keys: vec![(NamespaceId(0), 2_250)],
            },
            ..HeatReport::default()
        };
        let reports =
            infos.iter().map(|it| (it.member.node, Ok(Box::new(report.clone())))).collect();
        Self {
            record: ClusterRecord::new(7, ring, infos),
            configured: Namespaces::new(&Namespace::new("0"), namespaces).unwrap(),
            survey: Survey { reports, ..Survey::default() },
        }
    }

    fn kill(mut self, nodes: &[u64]) -> Self {
        self.survey
            .reports
            .extend(nodes.iter().map(|&node| (NodeId(node), Err(ReplicaError::Unreachable))));
        self
    }

    fn edit(mut self, edit: impl Fn(u64, &mut HeatReport)) -> Self {
        for (node, report) in &mut self.survey.reports {
            if let Ok(report) = report {
                edit(node.0, report);
            }
        }
        self
    }

    fn assess(&self, change: Change) -> Assessment {
        let changes = [change];
        let after = plan::begun(&self.record, &self.configured, &changes);
        assess(
            &self.record,
            after.as_ref(),
            &self.configured,
            &changes,
            &self.survey,
            &VecMap::new(),
        )
    }

    /// Asserts that a change has exactly these refusals and warnings, each given by a part of its
    /// text.
    #[track_caller]
    fn expect(&self, change: Change, refusals: &[&str], warnings: &[&str]) -> Assessment {
        let found = self.assess(change);
        for (texts, parts) in [(&found.refusals, refusals), (&found.warnings, warnings)] {
            let is_match = texts.iter().zip(parts).all(|(text, part)| text.contains(part));
            assert!(is_match && texts.len() == parts.len(), "{found:#?}");
        }
        found
    }
}

fn leave(node: u64) -> Change {
    Change::Leave(NodeId(node))
}

fn remove(node: u64) -> Change {
    Change::Remove(NodeId(node))
}

fn define(policy: Namespace) -> Change {
    Change::Define(Box::new(policy))
}

#[test]
fn safe_changes_have_no_findings() {
    let four = Cluster::new("a a a a", Vec::new());
    assert_eq!(four.expect(leave(4), &[], &[]).bytes, 45 * MIB);
    four.expect(Change::Join(Box::new(info(5, "a"))), &[], &[]);
    four.expect(define(named("new", "3")), &[], &[]);
    assert!(four.kill(&[4]).expect(remove(4), &[], &[]).is_data_elsewhere);
}

#[test]
fn removing_the_only_copy_is_refused() {
    let cluster = Cluster::new("a a a a", vec![named("one", "1")]);
    cluster.expect(leave(4), &[], &[]);
    let refusal = "64 of 256 partitions of namespace 'one' (n=1) have no other live copy";
    let found = cluster.kill(&[4]).expect(remove(4), &[refusal], &[]);
    assert_eq!((found.partitions_without_copy, found.is_data_elsewhere), (64, false));
}

#[test]
fn owners_that_are_down_or_refilling_do_not_allow_a_removal() {
    let seven = || Cluster::new("a a a a a a a", Vec::new());
    let found = seven().kill(&[1, 2, 3]).assess(remove(1));
    assert!(found.refusals[0].contains("host2, node 0000000000000003 at host3)"), "{found:#?}");
    let refilling = seven().kill(&[1, 2]).edit(|node, it| it.fitness.is_filled = node != 3);
    let partial = refilling.assess(remove(1));
    assert_eq!((partial.partitions_without_copy, partial.is_data_elsewhere), (0, false));
    let (refusal, count) = (&partial.refusals[0], found.partitions_without_copy);
    assert!(
        refusal.starts_with(&format!("{count} of")) && refusal.contains("copies are kept"),
        "{refusal}"
    );
    let warnings = ["cannot finish while node 0000000000000002", "only those owners acknowledged"];
    assert!(!seven().kill(&[1, 2]).expect(remove(1), &[], &warnings).is_data_elsewhere);
}

#[test]
fn a_change_without_a_majority_is_refused() {
    let found = Cluster::new("a a a a", Vec::new()).kill(&[3, 4]).assess(remove(4));
    assert!(
        found.lacks_majority && found.refusals[0].contains("2 of 4 members can vote"),
        "{found:#?}"
    );
    let new_disk =
        Cluster::new("a a a", Vec::new()).edit(|node, it| it.fitness.has_vote = node != 2);
    assert!(new_disk.kill(&[3]).assess(remove(3)).lacks_majority);
}

#[test]
fn fewer_copies_zones_and_data_centres_are_warnings() {
    Cluster::new("a a a", Vec::new()).expect(
        leave(3),
        &[],
        &["and 13 more would have 2 of 3 copies"],
    );
    Cluster::new("a a b c", Vec::new()).expect(
        leave(4),
        &[],
        &["256 of 256 partitions of namespaces '0'"],
    );
    Cluster::new("a a b c", Vec::new()).expect(leave(1), &[], &[]);
    let found = Cluster::new("x/a x/a x/a y/a", vec![named("far", "x:2,y:1")]).assess(leave(4));
    for part in
        ["'far' would have 0 of 1 copies in data centre 'y'", "all their copies in one data centre"]
    {
        assert!(found.warnings.iter().any(|it| it.contains(part)), "{found:#?}");
    }
    assert!(found.refusals.is_empty(), "{found:#?}");
}

#[test]
fn weaker_namespaces_are_warnings() {
    let three = Cluster::new("a a a", Vec::new());
    three.expect(define(named("new", "1")), &[], &["a single copy"]);
    three.expect(define(named("new", "5")), &[], &["3 of 5 copies"]);
    three.expect(define(named("7", "2")), &[], &["from 3 to 2 copies"]);
    three.expect(
        define(Namespace { w: Level::ONE, ..named("7", "3") }),
        &[],
        &["can miss an acknowledged write"],
    );
    let wider = Namespace { w: Level::Count(4), ..named("7", "4") };
    Cluster::new("a a a a", Vec::new()).expect(define(wider), &[], &["fail until then"]);
}

#[test]
fn a_leave_that_makes_a_level_unreachable_is_refused() {
    let strict = Namespace { w: Level::THREE, ..named("strict", "3") };
    let found = Cluster::new("a a a", vec![strict]).assess(leave(3));
    assert!(found.refusals[0].contains("would have only 2 copies"), "{found:#?}");
}

#[test]
fn data_that_does_not_fit_is_refused() {
    let with_free = |mib: u64| {
        let free = move |node, it: &mut HeatReport| {
            it.usage.disk_available_bytes = if node == 1 { mib } else { 100 } * MIB;
        };
        Cluster::new("a a a a", Vec::new()).edit(free)
    };
    let refusal = "about 15 MiB, which takes its disk of 200 MiB from 85.0 % to 92.5 % full (the limit is 90 %)";
    with_free(30).expect(leave(4), &[refusal], &[]);
    with_free(30).expect(define(named("0", "4")), &[refusal], &[]);
    with_free(30).kill(&[4]).expect(remove(4), &[refusal], &[]);
    with_free(40).expect(leave(4), &[], &["to 87.5 % full"]);
    with_free(30).expect(leave(1), &[], &[]);
    assert_eq!(with_free(1).assess(Change::Join(Box::new(info(5, "a")))).refusals, [""; 0]);
}

#[test]
fn a_joiner_needs_room_for_its_share() {
    let lack = |free_mib: u64| {
        let mut cluster = Cluster::new("a a a", Vec::new());
        let mut own = cluster.survey.reports[&NodeId(1)].clone().unwrap();
        own.usage.disk_available_bytes = free_mib * MIB;
        cluster.survey.reports.insert(NodeId(4), Ok(own));
        let join = [Change::Join(Box::new(info(4, "a")))];
        joiner_lacks_room(&cluster.record, &cluster.configured, &join, &cluster.survey)
    };
    assert_eq!(lack(60), None);
    assert!(lack(50).unwrap().contains("about 34 MiB"));
}

#[test]
fn only_the_changed_namespace_needs_room() {
    let mut cluster = Cluster::new("a a a a", Vec::new()).edit(|_, report| {
        report.usage.disk_available_bytes = 22 * MIB;
        report.fitness.keys.push((NamespaceId(7), 2_250));
    });
    cluster.survey.object_bytes = [(NamespaceId(0), 20_000), (NamespaceId(7), 100)].into();
    let found = cluster.assess(define(named("7", "4")));
    assert!(found.refusals.is_empty() && (1..MIB).contains(&found.bytes), "{found:#?}");
}

#[test]
fn a_share_that_cannot_follow_its_weight_is_explained() {
    let weigh = |weight| Change::Weight(NodeId(4), weight);
    let four = Cluster::new("a a a a", Vec::new());
    let (before, after) = four.expect(weigh(50), &[], &[]).share.unwrap();
    assert!((before - 0.25).abs() < 0.001 && (after - 1.0 / 7.0).abs() < 0.01, "{after}");
    four.expect(weigh(200), &[], &["the limit is 33.3 %"]);
    Cluster::new("a a b c", Vec::new()).expect(weigh(50), &[], &["out of zone 'c'"]);
    let three = Cluster::new("a a a", Vec::new());
    three.expect(Change::Weight(NodeId(1), 50), &[], &["every machine holds every key"]);
}

#[test]
fn a_removal_must_leave_every_consistent_group_a_majority() {
    let cluster = |n| Cluster::new("a a a a a", vec![named("locks", n).consistent()]).kill(&[5]);
    let refusals = |cluster: Cluster| cluster.assess(Change::Remove(NodeId(5))).refusals;
    let is_refused = |cluster| match &refusals(cluster)[..] {
        [refusal] => refusal.contains("of the consistent namespace 'locks' would have no majority"),
        _ => false,
    };
    let without_votes = |cluster: Cluster| {
        cluster.edit(|node, report| report.fitness.lacks_group_votes = node == 4)
    };
    assert_eq!(refusals(cluster("3")), [""; 0]);
    assert_eq!(refusals(cluster("5").kill(&[4])), [""; 0]);
    assert!(is_refused(cluster("3").kill(&[4])));
    assert!(is_refused(without_votes(cluster("3"))));
    assert!(is_refused(cluster("1")));
}
