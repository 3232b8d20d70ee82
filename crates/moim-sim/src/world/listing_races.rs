//! The last act of some runs: clients race scripts that decide by a listing, while nodes crash and the network fails.
//!
//! - **Seats.** Each script takes a seat if it lists fewer than three. At most three may get one.
//! - **A lock.** A writer takes it if it lists no reader, and a reader if the writer's key is missing. Only one side may get it.
//! - **A moving key.** `KEYS` must list a key exactly once while a client keeps renaming it.

use std::rc::Rc;

use moim_commands::Reply;
use moim_core::quorum::Level;
use moim_protocol::membership::FeatureLevel;

use super::World;
use super::clients::namespace;
use super::queues::FAULTS;
use super::routers::{REPLY_US_MAX, Received, RedisConnection, is_failure};
use crate::check::Property;
use crate::history::{Key, Use};
use crate::random::Random;

const ROUNDS: usize = 10;
const SEATS: usize = 3;
const RIVALS: usize = 6;
const READERS: usize = 3;
const RENAMES: usize = 8;

type Verdict<T = ()> = Result<T, (Property, String)>;

/// Whether a script has run to its end.
pub(super) fn has_won(reply: Reply) -> bool {
    matches!(reply, Reply::Array(it) if it.last() == Some(&Reply::OK))
}

impl World {
    /// Plays the act on a cluster that is at rest.
    pub(crate) fn play_listing_races(&mut self, mut random: Random) -> Verdict {
        if self.latest_node().is_none_or(|it| it.feature_level() < FeatureLevel::SEVEN) {
            return Ok(());
        }
        self.plan.nemesis.faults = FAULTS.into_iter().filter(|_| random.chance(600)).collect();
        self.begin_faults();
        for round in 0..ROUNDS {
            self.race_for_seats(round, &mut random)?;
            self.race_for_lock(round, &mut random)?;
            self.list_moving_key(round, &mut random)?;
            self.run_until(random.delay(30_000, 300_000), |_| false);
        }
        Ok(())
    }

    pub(super) fn race_for_seats(&mut self, round: usize, random: &mut Random) -> Verdict {
        let script = |client| {
            let seat = format!("seat{round}:{client}");
            format!("eval 'keys seat{round}:*;stop {SEATS};set {seat} 1' 1 {seat}")
        };
        let wins = self.race((0..RIVALS).map(script).collect(), random)?;
        let admitted = wins.iter().filter(|it| **it == Some(true)).count();
        let is_complete = wins.iter().all(Option::is_some);
        if admitted > SEATS || (is_complete && admitted < SEATS) {
            return Err((
                Property::ListingsAreRight,
                format!("round {round} gave {admitted} seats: {wins:?}"),
            ));
        }
        if is_complete {
            self.count("races for seats");
        }
        Ok(())
    }

    pub(super) fn race_for_lock(&mut self, round: usize, random: &mut Random) -> Verdict {
        let writer = format!("writer{round}");
        let reader = |client| {
            let own = format!("reader{round}:{client}");
            format!("eval 'exists {writer};stop 1;set {own} 1' 2 {writer} {own}")
        };
        let first = format!("eval 'keys reader{round}:*;stop 1;set {writer} 1' 1 {writer}");
        let wins =
            self.race([first].into_iter().chain((0..READERS).map(reader)).collect(), random)?;
        if wins[0] == Some(true) && wins[1..].contains(&Some(true)) {
            return Err((
                Property::ListingsAreRight,
                format!("both sides have the lock of round {round}: {wins:?}"),
            ));
        }
        if wins.iter().all(Option::is_some) {
            self.count("races for a lock");
        }
        Ok(())
    }

    pub(super) fn list_moving_key(&mut self, round: usize, random: &mut Random) -> Verdict {
        let (Some(mover), Some(lister)) = (self.connect_racer(random), self.connect_racer(random))
        else {
            return Ok(());
        };
        self.send_commands(&mover, &[format!("set job{round}:0 1")]);
        if self.await_success(&mover)?.is_none() {
            return Ok(());
        }
        let mut is_listing = false;
        for name in 0..RENAMES {
            if !std::mem::replace(&mut is_listing, true) {
                self.send_commands(&lister, &[format!("keys job{round}:*")]);
            }
            self.send_commands(
                &mover,
                &[format!("rename job{round}:{name} job{round}:{}", name + 1)],
            );
            let has_failed = self.await_success(&mover)?.is_none();
            if lister.is_readable() || has_failed || name + 1 == RENAMES {
                match self.await_success(&lister)? {
                    Some(Reply::Array(keys)) if keys.len() == 1 => {
                        self.count("listings of a moving key");
                    }
                    Some(other) => {
                        return Err((
                            Property::ListingsAreRight,
                            format!("round {round} listed {other:?}"),
                        ));
                    }
                    None => break,
                }
                is_listing = false;
            }
            if has_failed {
                break;
            }
        }
        Ok(())
    }

    fn connect_racer(&mut self, random: &mut Random) -> Option<Rc<RedisConnection>> {
        self.connect_racer_to(*random.pick(&self.members()))
    }

    pub(super) fn connect_racer_to(&mut self, node: usize) -> Option<Rc<RedisConnection>> {
        let namespace = namespace(&self.key_now(&Key::strict(Use::Register, "")));
        self.connect(node, namespace).inspect(|it| it.set_level(Level::Quorum))
    }

    /// Sends each script on a connection of its own. Returns whether each has run to its end, unless it has failed.
    fn race(&mut self, scripts: Vec<String>, random: &mut Random) -> Verdict<Vec<Option<bool>>> {
        let mut clients = Vec::new();
        for script in scripts {
            let client = self.connect_racer(random);
            if let Some(client) = &client {
                self.send_commands(client, &[script]);
            }
            clients.push(client);
            self.run_until(random.between(0, 8 * self.plan.latency_us.1), |_| false);
        }
        let end = |it: &Option<Rc<RedisConnection>>| match it {
            Some(client) => Ok(self.await_success(client)?.map(has_won)),
            None => Ok(None),
        };
        clients.iter().map(end).collect()
    }

    /// Returns the next reply, or `None` if a fault has prevented it.
    pub(super) fn await_success(&mut self, client: &RedisConnection) -> Verdict<Option<Reply>> {
        self.run_until(REPLY_US_MAX, |_| client.is_readable());
        match client.receive() {
            Some(Received::Reply(reply)) if !reply.is_error() => Ok(Some(reply)),
            Some(Received::Reply(reply)) if is_failure(&reply) => Ok(None),
            Some(Received::Closed { .. }) => Ok(None),
            other => Err((
                Property::RequestsSucceed,
                format!("a racer on n{} got {other:?}", client.node),
            )),
        }
    }
}
