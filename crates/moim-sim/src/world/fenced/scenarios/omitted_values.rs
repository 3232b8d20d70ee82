//! An owner that lacks a value which an entry omits gets that value.

use bytes::Bytes;
use moim_protocol::keyspace;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{FenceMessage, GroupMessage};
use moim_storage::Family;

use super::*;

/// The commands that write and read the session `s`, as a string and as a hash.
type Commands = (&'static str, &'static str);
const STRING: Commands = ("set s", "get s");
const HASH: Commands = ("hset s f", "hget s f");

fn value(letter: &str) -> String {
    letter.repeat(2_048)
}

impl Act<'_> {
    fn save(&mut self, node: usize, (write, _): Commands, letter: &str) {
        self.command(node, &format!("{write} {}", value(letter)));
        self.wait(MOMENT_US);
    }

    fn session_on(&self, node: usize) -> Option<Bytes> {
        let key = Self::key(0, "s");
        let partition = self.world.latest_record()?.partition_of(self.namespace, key.as_bytes());
        let key = keyspace::data_key(partition, self.namespace, key.as_bytes());
        self.world.servers[node].disk.get(Family::Data, &key)
    }

    /// Whether a refresh succeeds before its leader would repeat the request for votes.
    fn refreshes_at_once(&mut self, node: usize) -> bool {
        let began_us = self.world.now_us;
        self.command(node, "expire s 900").is_some_and(|it| it == "1")
            && self.world.now_us - began_us < MOMENT_US
    }

    /// Restarts some owners, so that their caches lack the value. Returns whether a refresh then
    /// succeeds at once, and leaves them with the leader's copy.
    fn brings_value_after_restarts(&mut self, leader: usize, owners: &[usize]) -> bool {
        for &owner in owners {
            self.restart(owner);
            self.wait(PATIENCE_US);
        }
        self.ask(leader, Call::Write);
        let is_quick = self.refreshes_at_once(leader);
        self.wait(MOMENT_US);
        is_quick && owners.iter().all(|&it| self.session_on(it) == self.session_on(leader))
    }

    /// Leaves C with an older value than A and B. Only an entry can bring it the new one.
    fn leave_behind(&mut self, [a, b, c, ..]: [usize; 5], commands: Commands) {
        self.save(a, commands, "o");
        self.lose(Kind::Write, between(&[a, b], &[c]));
        self.lose(Kind::Exchange, between(&[a, b], &[c]));
        let filter = self.lose(Kind::Accept, vec![(a, c)]);
        self.save(a, commands, "n");
        self.world.network.unfilter(filter);
        assert_ne!(self.session_on(a), self.session_on(c));
    }
}

fn with_large_cache(world: &mut World) {
    world.common.options.cache_bytes = 64 << 20;
}

/// Plays a scenario, which must fail without each of the safeguards.
#[track_caller]
fn check_needs(scenario: Scenario, safeguards: &[Safeguard]) {
    let play = |mutation| play_on(with_large_cache, scenario, LevelPlan::Latest, 1, mutation);
    assert_eq!(play(None), Ok(()));
    for &safeguard in safeguards {
        assert!(play(Some(Mutation::Unguarded(safeguard))).is_err(), "{safeguard:?}");
    }
}

#[test]
fn an_owner_with_an_older_value_gets_the_refreshed_one() {
    fn refresh(act: &mut Act<'_>, nodes @ [a, b, c, ..]: [usize; 5], commands: Commands) -> bool {
        act.leave_behind(nodes, commands);
        act.world.network.slow((b, a), 5 * MS);
        act.command(a, "expire s 900");
        act.wait(MOMENT_US);
        act.session_on(a) == act.session_on(c)
    }
    let safeguards = [Safeguard::RestoredValues, Safeguard::WholeEntries];
    check_needs(|act, nodes| refresh(act, nodes, STRING), &safeguards);
    check_needs(|act, nodes| refresh(act, nodes, HASH), &safeguards[..1]);
}

#[test]
fn owners_that_have_crashed_get_the_value_at_once() {
    fn refresh(act: &mut Act<'_>, [a, b, c, ..]: [usize; 5], commands: Commands) -> bool {
        act.save(a, commands, "n");
        act.brings_value_after_restarts(a, &[b, c])
    }
    check_needs(|act, nodes| refresh(act, nodes, STRING), &[Safeguard::WholeEntries]);
    check_needs(|act, nodes| refresh(act, nodes, HASH), &[Safeguard::WholeEntries]);
}

#[test]
fn a_leader_that_has_taken_over_sends_the_value_to_an_owner_that_lacks_it() {
    fn refresh(act: &mut Act<'_>, [a, b, c, ..]: [usize; 5], commands: Commands) -> bool {
        act.save(a, commands, "n");
        act.ask(a, Call::Write);
        act.world.crash_now(a, true);
        act.brings_value_after_restarts(b, &[c])
    }
    check_needs(|act, nodes| refresh(act, nodes, STRING), &[Safeguard::WholeEntries]);
    check_needs(|act, nodes| refresh(act, nodes, HASH), &[Safeguard::WholeEntries]);
}

#[test]
fn a_takeover_after_a_crash_brings_the_value_to_an_owner_that_lacks_it() {
    fn refresh(act: &mut Act<'_>, nodes @ [a, b, c, ..]: [usize; 5], commands: Commands) -> bool {
        act.leave_behind(nodes, commands);
        act.lose(Kind::Chosen, between(&[a], &[b, c]));
        act.command(a, "expire s 900");
        let refreshed = act.session_on(a);
        act.world.crash_now(a, true);
        act.restart(b);
        act.wait(PATIENCE_US);
        act.command(c, commands.1) == Some(value("n")) && act.session_on(c) == refreshed
    }
    check_needs(|act, nodes| refresh(act, nodes, STRING), &[]);
    check_needs(|act, nodes| refresh(act, nodes, HASH), &[]);
}

#[test]
fn a_retry_gets_the_value_that_the_stored_reply_has_omitted() {
    fn retry(
        act: &mut Act<'_>,
        [a, _, _, d, _]: [usize; 5],
        commands: Commands,
        read: &str,
    ) -> bool {
        act.save(a, commands, "n");
        act.lose(Kind::Answer, vec![(a, d)]);
        let look = act.send_commands(d, 0, &["incr n", "expire s 800", read]);
        act.wait(MOMENT_US);
        act.world.crash_now(a, true);
        act.reply(look) == Some(value("n")) && act.command(d, "get n").is_some_and(|it| it == "1")
    }
    check_needs(|act, nodes| retry(act, nodes, STRING, "getex s ex 900"), &[]);
    check_needs(|act, nodes| retry(act, nodes, HASH, HASH.1), &[]);
}

#[test]
fn the_entry_of_a_refresh_is_abridged() {
    let scenario: Scenario = |act, [a, ..]| {
        act.save(a, STRING, "n");
        act.world.network.delay_by(|message| match message {
            Message::Fence(it) if let FenceMessage::Group(.., GroupMessage::Accept(it)) = &**it => {
                u64::from(it.omissions.is_some()) * MOMENT_US
            }
            _ => 0,
        });
        act.refreshes_at_once(a)
    };
    assert!(play_on(with_large_cache, scenario, LevelPlan::Latest, 1, None).is_err());
}
