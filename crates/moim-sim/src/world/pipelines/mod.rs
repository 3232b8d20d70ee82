//! The last act of some runs: it checks the order of one connection's commands while nodes crash and the network fails.
//!
//! The clients use a strict namespace at quorum, and judge only by their replies. In a regional run,
//! they use the local levels of the home region, where a healthy server may return no error.
//!
//! - **Within a slot**, a pipeline gets the replies of one Redis, up to its first failure.
//! - **Across slots**, a pipeline makes two changes whose order is promised. Another client reads the second key until it
//!   has changed, and then reads the first key. If the first change is acknowledged, that read must show it.
//! - That client pipelines its reads. Once one of them has shown the change, all later ones must show it too.
//! - `sequences` has the checks of longer pipelines, and of two clients that each set a flag and read the other one.
//! - **A blocked pop** takes its first key if that key has received elements no later than its second key.

mod cases;
mod sequences;

use std::rc::Rc;

use moim_commands::Reply;
use moim_core::quorum::Level;
use moim_router::PipelineOrder;

use self::cases::{Change, FULLY_ORDERED, ORDERED};
use super::World;
use super::clients::namespace;
use super::queues::FAULTS;
use super::routers::{REPLY_US_MAX, Received, RedisConnection, is_failure};
use crate::check::Property;
use crate::history::{Key, Use};
use crate::random::Random;

/// The pipelines of each kind.
const ROUNDS: usize = 30;

/// In a regional run, a round counts as this many operations.
const OPERATIONS_PER_ROUND: usize = 60;

/// How often the observer reads the second key before it gives up.
const READS_MAX: usize = 12;

type Verdict<T = ()> = Result<T, (Property, String)>;

struct Act<'world> {
    world: &'world mut World,
    random: Random,
    /// Whether every command keeps its order across slots.
    is_fully_ordered: bool,
}

impl World {
    /// Plays the act on a cluster that is at rest.
    pub(crate) fn play_pipelines(&mut self, mut random: Random) -> Verdict {
        let is_fully_ordered = self.plan.is_fenced_throughout()
            && self.routers.settings.pipeline_order == PipelineOrder::Full;
        if self.plan.regional.is_none() {
            self.plan.nemesis.faults = FAULTS.into_iter().filter(|_| random.chance(600)).collect();
        }
        self.begin_faults();
        let rounds =
            if self.plan.regional.is_some() { self.budget / OPERATIONS_PER_ROUND } else { ROUNDS };
        let mut act = Act { world: self, random, is_fully_ordered };
        for round in 0..rounds {
            if let (Some(writer), Some(observer)) = (act.connect(), act.connect()) {
                act.check_within_slot(round, &writer)?;
                act.check_across_slots(round, &writer, &observer)?;
                match round % 3 {
                    _ if !is_fully_ordered => {}
                    0 => act.check_priority(round, &writer, &observer)?,
                    1 => act.check_prefix(round, &writer, &observer, |_| {})?,
                    _ => act.check_flags(round, [&writer, &observer])?,
                }
            }
            // A regional run needs the time for several faults, one after the other.
            let usual_us = if act.world.plan.regional.is_some() { 200_000 } else { 30_000 };
            act.world.run_until(act.random.delay(usual_us, 300_000), |_| false);
        }
        Ok(())
    }
}

#[cfg(test)]
impl World {
    /// Checks the order of a pipeline whose server crashes while it runs.
    pub(crate) fn crash_during_pipeline(&mut self, round: usize, random: Random) -> Verdict {
        let mut act = Act { world: self, random, is_fully_ordered: true };
        let [writer, observer] = [0, 1].map(|node| act.connect_to(node).expect("the node runs"));
        act.check_prefix(round, &writer, &observer, |world| world.crash_now(0, false))
    }
}

impl Act<'_> {
    fn connect(&mut self) -> Option<Rc<RedisConnection>> {
        let world = &*self.world;
        let nodes =
            if world.plan.regional.is_some() { world.home_founders() } else { world.members() };
        let node = *self.random.pick(&nodes);
        self.connect_to(node)
    }

    fn connect_to(&mut self, node: usize) -> Option<Rc<RedisConnection>> {
        if let Some(regional) = self.world.plan.regional {
            return self.world.connect(node, regional.namespace);
        }
        let namespace = namespace(&self.world.key_now(&Key::strict(Use::Register, "")));
        self.world.connect(node, namespace).inspect(|it| it.set_level(Level::Quorum))
    }

    /// Waits for the replies to these commands. Returns those before the first failure.
    fn successes(&mut self, connection: &RedisConnection, lines: &[String]) -> Verdict<Vec<Reply>> {
        let mut replies = Vec::new();
        let start_us = self.world.now_us;
        if let Some(key) = lines.first().and_then(|line| line.split(' ').nth(1)) {
            self.world.plan_local_fault(connection.node, key.as_bytes());
        }
        for line in lines {
            self.world.run_until(REPLY_US_MAX, |_| connection.is_readable());
            // `docs/errors.md` says: "Too few copies answered."
            let may_fail = self.world.plan.regional.is_none()
                || self.world.was_faulty(connection.node, start_us);
            match connection.receive() {
                Some(Received::Closed { .. }) => break,
                Some(Received::Reply(reply))
                    if !reply.is_error() || (may_fail && is_failure(&reply)) =>
                {
                    replies.push(reply);
                }
                other => {
                    return Err((Property::RequestsSucceed, format!("`{line}` got {other:?}")));
                }
            }
        }
        Ok(replies.into_iter().take_while(|reply| !reply.is_error()).collect())
    }

    fn call(&mut self, connection: &RedisConnection, lines: &[String]) -> Verdict<Vec<Reply>> {
        self.world.send_commands(connection, lines);
        self.successes(connection, lines)
    }

    fn check_within_slot(&mut self, round: usize, writer: &RedisConnection) -> Verdict {
        let (lines, expected): (Vec<_>, Vec<_>) =
            cases::within_slot(round, &mut self.random).into_iter().unzip();
        let replies = self.call(writer, &lines)?;
        if !expected.starts_with(&replies) {
            let what = format!("n{} answered {lines:?} with {replies:?}", writer.node);
            return Err((Property::ConnectionsKeepOrder, what));
        }
        if replies.len() == lines.len() {
            self.world.count("pipelines checked within a slot");
        }
        Ok(())
    }

    fn check_across_slots(
        &mut self,
        round: usize,
        writer: &RedisConnection,
        observer: &RedisConnection,
    ) -> Verdict {
        let needs_full_order = self.is_fully_ordered && self.random.chance(500);
        let pairs = if needs_full_order { &FULLY_ORDERED[..] } else { &ORDERED[..] };
        let (first, second) = *self.random.pick(pairs);
        // Only a long run takes a wide step, and it replies early only at the default level.
        let is_long = self.is_fully_ordered && self.random.chance(500);
        let others = (0..if is_long { 6 } else { 0 }).map(|it| format!("incr other{it}")).collect();
        if is_long && self.random.chance(700) {
            writer.set_write_level(None);
        }
        let (first_key, second_key) = (format!("earlier{round}"), format!("later{round}"));
        let preparation = [first.preparation(&first_key), second.preparation(&second_key)].concat();
        if self.call(writer, &preparation)?.len() < preparation.len() {
            return Ok(());
        }
        let earlier = first.commands(&first_key);
        let lines = [earlier.clone(), second.commands(&second_key), others].concat();
        self.world.send_commands(writer, &lines);
        let mut shows_first = None;
        for _ in 0..READS_MAX {
            if self.shows_in_pipeline(observer, second, &second_key)? {
                shows_first = self.shows(observer, first, &first_key)?;
                break;
            }
        }
        let is_acknowledged = self.successes(writer, &lines)?.len() >= earlier.len();
        match shows_first.filter(|_| is_acknowledged) {
            Some(false) => {
                let what = format!("a client saw only the second change of {lines:?}");
                return Err((Property::ConnectionsKeepOrder, what));
            }
            Some(true) => self.world.count("pipelines checked across slots"),
            None => {}
        }
        Ok(())
    }

    /// An older client takes the first turn for the urgent list, so the observer is woken by the normal one.
    fn check_priority(
        &mut self,
        round: usize,
        writer: &RedisConnection,
        observer: &RedisConnection,
    ) -> Verdict {
        let Some(older) = self.connect_to(observer.node) else {
            return Ok(());
        };
        let pop = [format!("blpop urgent{round} normal{round} 2")];
        self.world.send_commands(&older, &[format!("blpop urgent{round} 2")]);
        self.world.run_until(1_000, |_| false);
        self.world.send_commands(observer, &pop);
        self.world.run_until(self.random.delay(10_000, 100_000), |_| false);
        let pushes = [format!("rpush urgent{round} u u"), format!("rpush normal{round} n")];
        let is_pushed = self.call(writer, &pushes)?.len() == pushes.len();
        let replies = self.successes(observer, &pop)?;
        if let [Reply::Array(popped)] = &replies[..]
            && is_pushed
        {
            if popped[1] != Reply::word("u") {
                let what = format!("a blocked pop took {popped:?} after {pushes:?}");
                return Err((Property::ConnectionsKeepOrder, what));
            }
            self.world.count("priorities of pops checked");
        }
        Ok(())
    }

    /// Sends reads that overlap in time, and returns whether any of them shows a change.
    fn shows_in_pipeline(
        &mut self,
        observer: &RedisConnection,
        change: Change,
        key: &str,
    ) -> Verdict<bool> {
        let reads = vec![format!("get {key}"); 1 + self.random.index(4)];
        for read in &reads {
            self.world.send_commands(observer, &[read]);
            self.world.run_until(self.random.delay(100, 2_000), |_| false);
        }
        let replies = self.successes(observer, &reads)?;
        if !replies.is_sorted_by_key(|reply| change.is_shown_by(reply)) {
            let what =
                format!("n{} answered {reads:?} with {replies:?} during {change:?}", observer.node);
            return Err((Property::ConnectionsKeepOrder, what));
        }
        Ok(replies.iter().any(|reply| change.is_shown_by(reply)))
    }

    /// Whether a read shows a change. Returns `None` if the read fails.
    fn shows(
        &mut self,
        observer: &RedisConnection,
        change: Change,
        key: &str,
    ) -> Verdict<Option<bool>> {
        let replies = self.call(observer, &[format!("get {key}")])?;
        Ok(replies.first().map(|reply| change.is_shown_by(reply)))
    }
}
