//! The last act of some runs: the cluster loses its majority, and an operator forces a recovery.
//!
//! The act begins after the ordinary history has been judged, so it excuses nothing there. Crashes,
//! pauses and network faults go on during most of it.
//!
//! 1. A client writes. A ring change may be under way.
//! 2. At least half of the voters crash, are cut off, or lose their disks. Members that are cut off
//!    go on as a cluster of their own. In the profile `damaged-disks`, their disks are damaged
//!    instead, and sometimes all disks are. No read may then miss an acknowledged write.
//! 3. The operator repeats the recovery until it succeeds. Successors join, and the client
//!    overwrites and deletes keys.
//! 4. The lost members return, either at once or after the survivors could have forgotten the
//!    deletions.
//!
//! In the end, all members must have one record with one recovery, and every lost member must have
//! left. The Merkle trees must agree, and the keys must satisfy the [`ledger`].

mod clients;
mod ledger;
mod only_copies;

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::quorum::Level;
use moim_node::Node;
use moim_protocol::Input;
use moim_protocol::membership::{Change, ClusterRecord, recoveries};
use moim_protocol::recovery::{RecoveryOutcome, RecoveryRefused, RecoveryRequest};

use super::World;
use super::disk::Disk;
use super::faults::damage::Damaged;
use super::server::Part;
use crate::check::Property;
use crate::history::Key;
use crate::nemesis::Fault;
use crate::profile::Profile;
use crate::random::Random;
use ledger::{Fate, Ledger};

const SECOND_US: u64 = 1_000_000;

/// The longest that any step may take once nothing fails any more, in microseconds.
const STEP_US_MAX: u64 = 90 * SECOND_US;

/// Long enough for a cluster to forget a deletion, in microseconds.
const FORGETTING_US: u64 = 110 * SECOND_US;

/// How often the operator tries while faults go on, and how often in all.
const ATTEMPTS_IN_FAULTS: u64 = 20;
const ATTEMPTS_MAX: u64 = 60;

/// The faults that go on during the act. None of them loses data.
const FAULTS: [(u32, Fault); 7] = [
    (4, Fault::Crash),
    (2, Fault::Pause),
    (2, Fault::Split),
    (1, Fault::OneWay),
    (2, Fault::Noise),
    (2, Fault::SlowDisk),
    (1, Fault::Blackout),
];

/// A broken promise, and its description.
type Failed = (Property, String);

/// How the majority is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Crashed,
    CutOff,
    DisksLost,
    DisksDamaged,
}

struct Disaster<'world> {
    world: &'world mut World,
    random: Random,
    keys: Vec<Key>,
    ledger: Ledger,
    kind: Kind,
    /// The machines that the disaster strikes.
    struck: BTreeSet<usize>,
    /// The nodes that the recovery must fence.
    lost: BTreeSet<NodeId>,
}

impl World {
    /// Plays the act on a cluster that is at rest. Returns the machines that the disaster has struck.
    pub(crate) fn play_disaster(&mut self, mut random: Random) -> Result<BTreeSet<usize>, Failed> {
        // The act expects a cluster that has not accepted the loss of an only copy.
        if forced_record(self).is_some() {
            return Ok(BTreeSet::new());
        }
        let kind = *random.pick(&[Kind::Crashed, Kind::CutOff, Kind::CutOff, Kind::DisksLost]);
        let kind =
            if self.plan.profile == Profile::DamagedDisks { Kind::DisksDamaged } else { kind };
        self.plan.nemesis.faults = FAULTS.into_iter().filter(|_| random.chance(500)).collect();
        let (keys, ledger) = (clients::keys(), Ledger::default());
        let (struck, lost) = (BTreeSet::new(), BTreeSet::new());
        let mut disaster = Disaster { world: self, random, keys, ledger, kind, struck, lost };
        disaster.play().map(|()| disaster.struck)
    }
}

impl Disaster<'_> {
    fn play(&mut self) -> Result<(), Failed> {
        let members = self.world.members();
        match self.ask(members[0], 0) {
            Some(Err(RecoveryRefused::MajorityReachable { .. })) => {}
            other => return Err(fork(format!("a healthy cluster answered {other:?}"))),
        }
        self.world.begin_faults();
        self.write(60, &members, None, |it| it.map_or(Fate::Unknown, Fate::Acknowledged));
        self.world.heal_all();
        self.until("the cluster heals before the disaster", World::is_ready)?;
        self.strike(&members);
        if self.kind == Kind::DisksDamaged {
            self.wait(8 * SECOND_US);
            self.read_before_recovery()?;
        }
        self.world.begin_faults();
        let forced = self.recover()?;
        self.go_on_apart(&forced)?;
        self.bring_back(&forced);
        self.world.heal_all();
        self.check_end()?;
        self.read_everything()
    }

    /// Takes away at least half of the voters, also if a joiner becomes one. A founder survives, or
    /// founders with empty disks would found a new cluster.
    fn strike(&mut self, members: &[usize]) {
        let shards = self.world.plan.shards;
        let joins = members.len() >= 3 * shards && self.random.chance(300) && self.has_spare();
        if joins {
            self.world.join();
        } else if self.random.chance(300) {
            self.world.weigh(members[0]);
        }
        let delay_us = self.random.between(0, 3 * SECOND_US);
        self.wait(delay_us);
        let spared = self.world.shards_of(self.random.index(self.world.plan.nodes));
        let mut others: Vec<_> =
            members.iter().copied().filter(|it| !spared.contains(it)).collect();
        let least = (members.len() + usize::from(joins) * shards).div_ceil(2);
        let count = least + self.random.index(others.len() - least + 1) / 2;
        while self.struck.len() < count {
            let server = self.world.shards_of(others.swap_remove(self.random.index(others.len())));
            self.struck.extend(server.filter(|shard| members.contains(shard)));
        }
        if self.kind == Kind::DisksDamaged && self.random.chance(500) {
            self.struck.extend(members);
        }
        let (kind, struck) = (self.kind, self.struck.clone());
        self.world.trace.line(self.world.now_us, format_args!("disaster: {kind:?} {struck:?}"));
        self.world.count_fault("majorities lost");
        for &node in &struck {
            self.strike_one(node);
        }
    }

    fn strike_one(&mut self, node: usize) {
        if self.kind == Kind::DisksDamaged {
            self.world.damage_disk(node, Damaged::LogExceptRecord);
            return self.world.start(node);
        }
        if self.kind != Kind::CutOff {
            self.world.crash_now(node, true);
        }
        if self.kind == Kind::DisksLost {
            self.world.servers[node].disk.replace(Disk::default());
            return self.world.start(node);
        }
        self.lost.insert(self.world.servers[node].id());
        self.world.walled_off.insert(node);
        if self.kind == Kind::Crashed {
            self.world.servers[node].part = Part::Lost;
        }
        for peer in (0..self.world.servers.len()).filter(|peer| !self.struck.contains(peer)) {
            self.world.close((node, peer), true, (1_000, 5 * SECOND_US));
        }
    }

    /// Repeats the recovery until every survivor has adopted it. Protects the writes that surviving
    /// owners hold when the first one does, and returns the forced record.
    fn recover(&mut self) -> Result<ClusterRecord, Failed> {
        let mut last = None;
        for attempt in 1..=ATTEMPTS_MAX {
            if attempt == ATTEMPTS_IN_FAULTS {
                self.world.heal_all();
            }
            let survivors = self.survivors();
            let leader = *self.random.pick(&survivors);
            last = self.ask(leader, attempt);
            self.world.run_until_nodes(SECOND_US, |world| forced_record(world).is_some());
            let Some(forced) = forced_record(self.world).cloned() else { continue };
            self.world.count_fault("forced recoveries");
            for key in self.keys.clone() {
                for owner in self.owners(&forced, &key) {
                    if self.kind == Kind::DisksDamaged || !self.struck.contains(&owner) {
                        self.protect_held(&forced, &key, owner);
                    }
                }
            }
            self.wait(3 * SECOND_US);
            self.world.heal_all();
            let survivors = self.survivors();
            self.until("every survivor adopts the forced record", |world| {
                survivors.iter().all(|&it| recoveries(world.servers[it].record_version) > 0)
            })?;
            return Ok(forced);
        }
        Err(fork(format!("the recovery never succeeded: {last:?}; {}", self.world.unready())))
    }

    /// Asks a node for the recovery. Returns early if a forced record appears.
    fn ask(&mut self, node: usize, id: u64) -> Option<RecoveryOutcome> {
        let request = RecoveryRequest { id, is_dry_run: false, lost: Some(self.lost.clone()) };
        self.world.hand(node, Input::Recover(request));
        let outcome =
            |world: &World| world.servers[node].node.as_ref()?.recovery_outcome(id).cloned();
        let is_over = |world: &World| outcome(world).is_some() || forced_record(world).is_some();
        self.world.run_until_nodes(4 * SECOND_US, is_over);
        outcome(self.world)
    }

    /// Both sides go on. The old members decide newer records and take writes if they are running,
    /// and successors join the survivors.
    fn go_on_apart(&mut self, forced: &ClusterRecord) -> Result<(), Failed> {
        self.world.begin_faults();
        if self.random.chance(300) {
            // The lost members return while the survivors are still moving partitions.
            return Ok(());
        }
        let (survivors, old) = (self.survivors(), self.struck.iter().copied().collect::<Vec<_>>());
        if self.kind == Kind::CutOff {
            let weight = *self.random.pick(&[50, 200]);
            let change = Change::Weight(self.world.servers[old[0]].id(), weight);
            self.world.hand(old[0], Input::ChangeRing(change));
            let keys = self.keys.clone();
            // A partition without a surviving copy is handed over later, with whatever was written
            // to it.
            self.keys = keys.iter().filter(|key| !self.is_lost(forced, key)).cloned().collect();
            if !self.keys.is_empty() {
                self.write(10, &old, None, |_| Fate::Fenced);
            }
            self.keys = keys;
        }
        if self.random.chance(600) {
            self.world.join();
        }
        self.write(10, &survivors, Some(Level::All), protected);
        self.world.heal_all();
        let lost = self.lost.clone();
        self.until("the lost members are out of the ring", |world| {
            let is_at_rest =
                |it: &ClusterRecord| it.next.is_none() && lost.iter().all(|&id| it.is_outsider(id));
            let is_done = |it: &Node| it.record().is_some_and(is_at_rest) && it.readiness().is_ok();
            survivors.iter().all(|&it| world.servers[it].node.as_ref().is_some_and(is_done))
        })?;
        self.write(20, &survivors, Some(Level::All), protected);
        if self.random.chance(400) {
            self.wait(FORGETTING_US);
        }
        self.world.begin_faults();
        Ok(())
    }

    /// Lets the lost members meet the survivors. Protects the writes that they must hand over.
    fn bring_back(&mut self, forced: &ClusterRecord) {
        self.world.heal_all();
        for node in std::mem::take(&mut self.world.walled_off) {
            if self.world.servers[node].part == Part::Lost {
                self.world.servers[node].part = Part::Joiner;
                self.world.start(node);
            }
            let own = self.world.servers[node].node.as_ref().and_then(Node::record).cloned();
            let Some(own) = own else { continue };
            for key in self.keys.clone() {
                let was_owner = |record| self.owners(record, &key).contains(&node);
                if self.is_lost(forced, &key) && was_owner(forced) && was_owner(&own) {
                    self.world.count("keys to be handed over");
                    self.protect_held(forced, &key, node);
                }
            }
        }
        self.world.begin_faults();
        self.wait(8 * SECOND_US);
    }

    fn check_end(&mut self) -> Result<(), Failed> {
        let lost = self.lost.clone();
        self.until("the lost members leave and the others come to rest", |world| {
            world.is_ready() && world.servers.iter().all(|server| !lost.contains(&server.id()))
        })?;
        let founders = (0..self.world.plan.nodes).filter(|node| !self.struck.contains(node));
        let has_left = |node: &usize| self.world.servers[*node].part != Part::Founder;
        if let Some(node) = { founders }.find(has_left) {
            return Err(fork(format!("the survivor n{node} was fenced")));
        }
        let is_recovered = |it: &ClusterRecord| {
            recoveries(it.version) == 1 && lost.iter().all(|&id| it.is_outsider(id))
        };
        let rings: Vec<_> = self.world.nodes().filter_map(Node::record).collect();
        if !rings.iter().all(|record| is_recovered(record) && record.ring == rings[0].ring) {
            return Err(fork(format!(
                "the members have different records: {}",
                self.world.unready()
            )));
        }
        // Values that were given a deadline have expired on every clock by then.
        self.wait(15 * SECOND_US);
        let end_us = self.world.now_us + STEP_US_MAX;
        while let Some(what) = self.world.tree_difference() {
            if self.world.now_us >= end_us || self.world.broken.is_some() {
                return Err((Property::TreesAgree, format!("after a recovery: {what}")));
            }
            self.wait(SECOND_US / 2);
        }
        Ok(())
    }

    /// Whether all owners of a key are fenced.
    fn is_lost(&self, forced: &ClusterRecord, key: &Key) -> bool {
        let mut owners = self.owners(forced, key).into_iter();
        owners.all(|owner| self.lost.contains(&self.world.servers[owner].id()))
    }

    fn survivors(&self) -> Vec<usize> {
        let mut members = self.world.members();
        members.retain(|&node| !self.lost.contains(&self.world.servers[node].id()));
        members
    }

    fn has_spare(&self) -> bool {
        self.world.servers.iter().any(|server| server.part == Part::Spare)
    }

    fn wait(&mut self, us: u64) {
        self.world.run_until(us, |_| false);
    }

    fn until(&mut self, what: &str, is_done: impl Fn(&World) -> bool) -> Result<(), Failed> {
        if self.world.run_until(STEP_US_MAX, is_done) {
            return Ok(());
        }
        Err(fork(format!("waited in vain until {what}: {}", self.world.unready())))
    }
}

/// Returns a record that a recovery has made, if a running node has adopted one.
fn forced_record(world: &World) -> Option<&ClusterRecord> {
    world.nodes().filter_map(Node::record).find(|record| recoveries(record.version) > 0)
}

fn protected(version: Option<moim_core::clock::Hlc>) -> Fate {
    version.map_or(Fate::Unknown, Fate::Protected)
}

fn fork(what: String) -> Failed {
    (Property::RecoveryMakesOneCluster, what)
}
