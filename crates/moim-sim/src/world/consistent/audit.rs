//! The checks after healing. Every node must serve again, all replies must be linearizable, and the owners of a group must
//! end up with the same keys.

use std::collections::BTreeSet;

use moim_core::object::{Collection, Object};
use moim_protocol::consistent::GroupsView;
use moim_protocol::keyspace;

use super::requests::PARTS;
use super::{Act, Verdict, namespace};
use crate::check::Property;
use crate::check::consistent::{Call, End, LOCK, Reply, Request, check_feed, is_linearizable};
use crate::profile::Profile;
use crate::random::Random;
use crate::run::{NOTICE_US, SETTLING_US_MAX};
use crate::world::World;

/// How often a request is sent after healing, before it counts as failed.
const ATTEMPTS_MAX: usize = 5;

/// The time between two looks at the disks, in microseconds.
const LOOK_US: u64 = 500_000;

impl Act<'_> {
    /// Runs all checks. A wrong reply is reported in preference to a cluster that does not come to rest.
    pub(super) fn audit(&mut self) -> Verdict {
        let served = self.check_calm().and_then(|()| self.settle()).and_then(|()| self.read_all());
        self.check_replies()?;
        served?;
        if let Some(node) = self.world.nodes().find(|node| node.groups().diverged > 0) {
            let what = format!("a node has found different histories: {:?}", node.divergences(0));
            return Err((Property::CopiesConverge, what));
        }
        // Every lease has ended after this, even if a clock was an hour ahead.
        for _ in 0..2 {
            self.world.pass_an_hour();
        }
        self.converge()?;
        self.world.oversized.take().map_or(Ok(()), |what| Err((Property::WritesStaySmall, what)))
    }

    /// Takes away the majority of the cluster and forces a recovery. Every group must then serve again. It must still have
    /// its keys if one of its owners has kept its disk.
    pub(crate) fn recover(&mut self, random: Random) -> Verdict {
        let mut before = Vec::new();
        for round in 0..self.rounds.len().min(4) {
            let values = self.must_succeed(self.world.members()[0], round, Call::ReadAll, None)?;
            before.push((self.owners(round), values));
        }
        let struck = self.world.play_disaster(random)?;
        self.settle()?;
        for (round, (owners, values)) in before.into_iter().enumerate() {
            let node = self.world.members()[0];
            let after = self.must_succeed(node, round, Call::ReadAll, None)?;
            if after != values && owners.iter().any(|owner| !struck.contains(owner)) {
                let what = format!("round {round} had {values:?}, and has {after:?}");
                return Err((Property::RecoveryKeepsWrites, what));
            }
            self.must_succeed(node, round, Call::PutBoth(0), None)?;
        }
        self.converge()
    }

    fn check_calm(&self) -> Verdict {
        let requests = self.rounds.iter().flat_map(|round| &round.requests);
        let mut requests = requests.filter(|it| !self.held_us.contains(&it.start_us));
        let is_calm = self.world.plan.profile == Profile::Calm;
        requests.find(|request| is_calm && request.reply().is_none()).map_or(Ok(()), |failed| {
            Err((Property::RequestsSucceed, format!("without faults, {failed}")))
        })
    }

    /// Waits until all nodes are ready and can vote in all their groups.
    fn settle(&mut self) -> Verdict {
        let can_vote = |it: GroupsView| it.without_vote + it.without_majority + it.copying == 0;
        let is_settled = |world: &World| {
            world.is_ready()
                && !world.has_long_turn()
                && world.nodes().all(|node| can_vote(node.groups()))
        };
        for _ in 0..SETTLING_US_MAX / LOOK_US {
            self.world.run_until(LOOK_US, |_| false);
            if is_settled(self.world) {
                self.world.run_until(NOTICE_US, |_| false);
                return Ok(());
            }
        }
        let views: Vec<_> = self.world.nodes().map(moim_node::Node::groups).collect();
        Err((Property::NodesRun, format!("after healing, {}; {views:?}", self.world.unready())))
    }

    /// Writes through every member. Then reads every round from its leader, and from the copy of every owner.
    fn read_all(&mut self) -> Verdict {
        let (members, last) = (self.world.members(), self.begin_round());
        for &node in &members {
            self.values += 1;
            self.must_succeed(node, last, Call::Put(0, self.values), None)?;
        }
        for round in 0..self.rounds.len() {
            let node = *self.random.pick(&members);
            self.must_succeed(node, round, Call::ReadAll, None)?;
            let token = self.rounds[round].tokens.len().checked_sub(1);
            for owner in self.owners(round) {
                self.must_succeed(owner, round, Call::ReadAll, token)?;
            }
        }
        Ok(())
    }

    fn must_succeed(
        &mut self,
        mut node: usize,
        round: usize,
        mut call: Call,
        token: Option<usize>,
    ) -> Verdict<Reply> {
        let mut outcome = None;
        for _ in 0..ATTEMPTS_MAX {
            let (sent, entry) = self.begin(node, round, call, token, None);
            let ended = self.await_end(sent);
            if let End::Replied(_, reply) = self.record(entry, &ended).end {
                return Ok(reply);
            }
            outcome = ended.outcome;
            // A leave that was still queued can end during the last requests.
            let members = self.world.members();
            if !members.contains(&node) {
                node = members[0];
            }
            if let Call::Put(_, value) = &mut call {
                self.values += 1;
                *value = self.values;
            }
        }
        Err((Property::RequestsSucceed, format!("{call:?} failed on n{node}: {outcome:?}")))
    }

    fn check_replies(&self) -> Verdict {
        // A lease is shorter by the difference between the clocks of two leaders. Clocks count whole milliseconds.
        let spread_ms = self.offsets_ms.1.abs_diff(self.offsets_ms.0) + 2;
        let lease_us = self.lease_ms.saturating_sub(spread_ms) * 1_000;
        let mut rounds = self.rounds.iter().enumerate();
        if let Some((at, round)) = rounds.find(|(_, it)| !is_linearizable(&it.requests, lease_us)) {
            let lines = round.requests.iter().enumerate().map(|(at, it)| format!("#{at} {it}"));
            let what = format!(
                "no order explains round {at}:\n    {}",
                lines.collect::<Vec<_>>().join("\n    ")
            );
            return Err((Property::AnswersHaveAnOrder, what));
        }
        let requests = self.rounds.iter().flat_map(|round| &round.requests);
        let refused: BTreeSet<u64> = requests.filter_map(value_not_written).collect();
        for tag in 0..self.tags {
            let watchers = self.watchers.iter().filter(|watcher| watcher.tag == tag);
            let polls: Vec<_> = watchers.flat_map(|watcher| watcher.polls.clone()).collect();
            let acknowledged = self.acknowledged.get(&tag).cloned().unwrap_or_default();
            check_feed(&polls, &acknowledged, &refused)
                .map_err(|what| (Property::WatchersSeeEveryWrite, what))?;
        }
        Ok(())
    }

    /// The machines that own the keys of a round.
    pub(super) fn owners(&self, round: usize) -> Vec<usize> {
        let record = self.world.latest_record().expect("the cluster has been founded");
        let latest = self.world.nodes().find(|node| node.record() == Some(record));
        let policy = latest.and_then(|node| node.namespaces().get(namespace()));
        let partition = record.partition_of(namespace(), self.key(round, 0).as_bytes());
        let owners = record.ring.holders_of(partition, &policy.expect("it is never deleted").n);
        owners.filter_map(|owner| self.world.index_of(owner)).collect()
    }

    /// Waits until the owners have the same keys on their disks, and nothing else is left.
    fn converge(&mut self) -> Verdict {
        let mut difference = None;
        for _ in 0..SETTLING_US_MAX / LOOK_US {
            self.world.run_until(LOOK_US, |_| false);
            let mut rounds = 0..self.rounds.len();
            difference = rounds.find_map(|round| self.difference(round));
            difference = difference.or_else(|| self.world.orphaned_rows());
            if difference.is_none() {
                break;
            }
        }
        difference.map_or(Ok(()), |what| Err((Property::CopiesConverge, what)))
    }

    /// Describes a key of a round that some member should not have as it is.
    fn difference(&self, round: usize) -> Option<String> {
        let owners = self.owners(round);
        let contents = |object: Object| {
            let elements =
                object.collection(0).map(|it| (it.has_elements(), Collection::digest(it)));
            (elements, object.versions().to_vec())
        };
        (0..PARTS.len()).find_map(|part| {
            let key = self.key(round, part);
            let data_key =
                keyspace::data_key(self.partition_of(&key)?, namespace(), key.as_bytes());
            let held = |node: usize| self.world.servers[node].disk.object(&data_key).map(contents);
            let expected = held(owners[0]).filter(|_| part != LOCK);
            let is_wrong =
                |node: &usize| held(*node) != expected.clone().filter(|_| owners.contains(node));
            let node = self.world.members().into_iter().find(is_wrong)?;
            Some(format!("n{node} has {:?} for {key}, whose owners are {owners:?}", held(node)))
        })
    }
}

/// The value of a write to a register, if the node said that it was not written.
fn value_not_written(request: &Request) -> Option<u64> {
    let is_not_done = matches!(request.end, End::Refused | End::Replied(_, Reply::NotDone));
    match (request.call, request.reply()) {
        (Call::PutIfMissing(_, value), Some(Reply::Value(Some(_)))) => Some(value),
        (
            Call::Put(_, value)
            | Call::PutIfMissing(_, value)
            | Call::PutBoth(value)
            | Call::Exchange(_, value)
            | Call::Replace { value, .. }
            | Call::Exec { value, .. },
            _,
        ) => is_not_done.then_some(value),
        _ => None,
    }
}
