//! The checks after healing.

use std::collections::BTreeSet;

use moim_core::hidden::Hidden;
use moim_core::object::Object;
use moim_protocol::keyspace;
use moim_storage::Family;

use super::requests::{AUDIT, Extra, REGISTER, in_round, number};
use super::{Act, CALM_US, MS, Verdict, texts, transaction};
use crate::check::{Property, appends};
use crate::profile::Profile;
use crate::run::SETTLING_US_MAX;
use crate::world::World;

/// A merging step is recovered once its partitions are complete. That has happened after this many seconds.
const RECOVERY_SECONDS_MAX: u64 = 240;

impl World {
    /// Describes a lock table or a commit record that is still on a member's disk.
    pub(in crate::world) fn left_over(&self) -> Option<String> {
        if self.plan.regional.is_some_and(|it| !it.awaits_cleanup) {
            return None;
        }
        self.members().into_iter().find_map(|node| {
            let is_left = |(key, value): &(bytes::Bytes, bytes::Bytes)| {
                keyspace::is_hidden(key)
                    && !Hidden::Receipt.matches(&key[keyspace::PREFIX_BYTES..])
                    && Object::decode(value.clone()).is_ok_and(|it| it.created_ms(0).is_some())
            };
            self.servers[node]
                .disk
                .all(Family::Data)
                .find(is_left)
                .map(|it| format!("n{node} still has {it:?}"))
        })
    }
}

impl Act<'_> {
    /// Heals all faults, and waits until no request, lock, record, hint or vote is left.
    pub(super) fn settle(&mut self, seconds_max: u64) -> Verdict {
        self.world.heal_all();
        if self.world.plan.regional.is_some() {
            self.wait(CALM_US);
            self.world.converge_regions()?;
        } else {
            self.wait(4_000 * MS);
        }
        if self.world.hour_off.is_some() {
            self.world.pass_an_hour();
        }
        let is_settled = |world: &World| {
            let is_idle =
                |node: &moim_node::Node| node.stats().locked_slots + node.stats().open_votes == 0;
            world.is_ready()
                && world.nodes().all(is_idle)
                && world.owed() == 0
                && world.left_over().is_none()
        };
        for _ in 0..seconds_max {
            if !self.has_running_request() && is_settled(self.world) {
                return Ok(());
            }
            self.wait(1_000 * MS);
        }
        Err((
            Property::CopiesConverge,
            self.world.left_over().unwrap_or_else(|| self.world.unready()),
        ))
    }

    pub(super) fn audit(&mut self) -> Verdict {
        self.settle(RECOVERY_SECONDS_MAX + SETTLING_US_MAX / 1_000_000)?;
        // The copy of a group lacks pages until it has ended.
        self.world.run_until_nodes(SETTLING_US_MAX, |world| {
            world.nodes().all(|node| node.groups().copying == 0)
        });
        if let Some(what) = self.world.damaged_pages() {
            return Err((Property::CopiesConverge, what));
        }
        for round in 0..self.rounds.len() {
            self.audit_round(round)
                .map_err(|(property, what)| (property, format!("round {round}: {what}")))?;
        }
        self.races.audit(self.world)?;
        let stats: Vec<_> = self.world.nodes().map(moim_node::Node::stats).collect();
        for it in &stats {
            let names = ["wide steps", "wide conflicts", "wide delegations", "wide recoveries"];
            for (name, count) in names.into_iter().zip([
                it.wide_steps,
                it.wide_conflicts,
                it.wide_delegations,
                it.wide_recoveries,
            ]) {
                *self.world.tally.entry(name).or_default() += count;
            }
        }
        let is_calm = self.world.plan.profile == Profile::Calm
            && self.world.faults.is_empty()
            && self.faulty_until_us.is_empty()
            && self.world.plan.spares == 0;
        if is_calm && self.world.tally["wide recoveries"] > 0 {
            return Err((
                Property::RequestsSucceed,
                "a step was recovered although nothing has failed".to_owned(),
            ));
        }
        self.violation.take().map_or(Ok(()), Err)
    }

    /// Runs commands one by one, and returns their replies. It repeats a command while stamps are in the future.
    fn read(&mut self, commands: &str) -> Verdict<Vec<String>> {
        let read = |command: &str| {
            let mut outcome = None;
            for _ in 0..15 {
                let look = self.send_code(self.world.home_members()[0], transaction(command), None);
                outcome = self.outcome(look);
                if let Some(reply) = outcome.as_ref().and_then(texts).and_then(|mut it| it.pop()) {
                    return Ok(reply);
                }
                self.wait(1_000 * MS);
            }
            Err((Property::RequestsSucceed, format!("{command}: {outcome:?}")))
        };
        commands.split(';').map(read).collect()
    }

    fn audit_round(&mut self, at: usize) -> Verdict {
        let values = self.read(&in_round(
            "lrange @0 0 -1;lrange @1 0 -1;lrange @2 0 -1;get @3;get @4;get @5",
            at,
        ))?;
        let accounts: Vec<i64> =
            self.read(&in_round(AUDIT, at))?.iter().map(|it| number(it)).collect();
        let lists = self.read(&in_round("lrange @wait 0 -1;lrange @active 0 -1", at))?;
        let round = &self.rounds[at];
        let ids = |text: &String| text.split([' ', ',']).filter_map(|it| it.parse().ok()).collect();
        let mut writers: Vec<Vec<usize>> = values.iter().map(ids).collect();
        writers[REGISTER] =
            round.register[..writers[REGISTER].first().copied().unwrap_or(0)].to_vec();
        let applied = appends::check_whole(&round.history, &writers)
            .map_err(|it| (Property::StepsAreWhole, it))?;
        if self.is_ordered {
            appends::check_order(&round.history, &writers)
                .map_err(|it| (Property::AnswersHaveAnOrder, it))?;
        }
        let with = |extra| applied.iter().filter(move |&&id| round.extras[id] == extra);
        let transfers: i64 = with(Extra::Transfer).map(|_| 1).sum();
        if accounts != [-2 * transfers, transfers, transfers] {
            return Err((
                Property::SumsAreRight,
                format!("{transfers} transfers have left {accounts:?}"),
            ));
        }
        let pushed: BTreeSet<String> =
            with(Extra::Push).map(|id| format!("r{at}:job{id}")).collect();
        let jobs: Vec<String> =
            lists.iter().flat_map(|it| it.split_whitespace()).map(str::to_owned).collect();
        // Both sides of a split can take the same job.
        if pushed != jobs.iter().cloned().collect()
            || (self.is_ordered && jobs.len() != pushed.len())
        {
            return Err((
                Property::ElementsAreKept,
                format!("the jobs {pushed:?} are in {lists:?}"),
            ));
        }
        for job in pushed {
            let (count, taken) =
                (self.read(&format!("get {job}"))?, lists[1].split(' ').filter(|&it| it == job));
            if number(&count[0]) != taken.map(|_| 1).sum::<i64>() {
                return Err((
                    Property::StepsAreWhole,
                    format!("{job} has the count {count:?}, and is in {lists:?}"),
                ));
            }
        }
        Ok(())
    }
}
