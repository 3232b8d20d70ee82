//! The last act of some runs: `max_ttl_ms` changes around an outage.
//!
//! Clients write values, and remove them while one server is away for longer than the shorter
//! limits. The limit changes before and during the outage. No removed value may be read afterwards,
//! whatever the limits were.

use moim_commands::Reply;
use moim_core::quorum::Level;
use moim_node::Node;
use moim_protocol::Input;
use moim_protocol::membership::Change;
use moim_protocol::namespace::Namespace;

use super::{CARTS, SLOPPY, World};
use crate::check::Property;
use crate::random::Random;
use crate::run::{NOTICE_US, SETTLING_US_MAX};

/// The namespaces whose limits change.
const NAMES: [&str; 3] = ["0", SLOPPY, CARTS];

/// The limits, in milliseconds.
const LIMITS_MS: [Option<u64>; 5] =
    [None, Some(2_000), Some(2_000), Some(40_000), Some(86_400_000)];

/// An outage of this many microseconds outlasts the lowest limit, the margin for clocks and a sweep.
pub(super) const OUTAGE_US: u64 = 30_000_000;

/// Within this many microseconds, the members confirm a limit that no value outlives.
pub(super) const CONFIRMED_US: u64 = 120_000_000;

/// A way to write a value and to remove it. `@` stands for the key, and `;` separates commands.
struct Story {
    write: &'static str,
    remove: &'static str,
    /// The commands that run at the end of the outage.
    later: &'static str,
    /// A command that returns nil or 0 once the value is removed.
    read: &'static str,
}

/// Only the first stories apply to a namespace with siblings, in which `SET` adds a sibling.
const SIBLING_STORIES: usize = 2;

const STORIES: [Story; 8] = [
    Story { write: "set @ old ex 86400", remove: "del @", later: "", read: "get @" },
    Story { write: "set @ old ex 86400", remove: "pexpire @ 300", later: "", read: "get @" },
    Story { write: "set @ old", remove: "set @ new px 300", later: "", read: "get @" },
    Story { write: "incr @", remove: "del @", later: "", read: "get @" },
    Story { write: "rpush @ old", remove: "lpop @", later: "", read: "llen @" },
    Story { write: "sadd @ old", remove: "del @", later: "sadd @ new", read: "sismember @ old" },
    Story { write: "hset @ old 1", remove: "hdel @ old", later: "", read: "hexists @ old" },
    Story {
        write: "hset @ old 1 other 1",
        remove: "hdel @ old;pexpire @ 300",
        later: "hset @ new 1",
        read: "hexists @ old",
    },
];

/// A key whose story has gone well so far.
pub(super) struct Written {
    namespace: &'static str,
    key: String,
    story: &'static Story,
}

impl World {
    /// Plays the act on a cluster that is at rest.
    pub(crate) fn play_lifetimes(&mut self, mut random: Random) -> Result<(), (Property, String)> {
        if !self.suits_expiry() {
            return Ok(());
        }
        let members = self.members();
        for _ in 0..2 {
            let away = *random.pick(&members);
            let machine = |node: usize| self.servers[node].info.member.machine;
            let Some(&node) = members.iter().find(|&&it| machine(it) != machine(away)) else {
                return Ok(());
            };
            self.draw_limits(node, &mut random);
            if random.chance(200) {
                self.run_until(CONFIRMED_US, |_| false);
                self.draw_limits(node, &mut random);
            }
            let mut keys = self.write_old_values(node, &NAMES);
            self.draw_limits(node, &mut random);
            self.take_server_away(away, random.chance(500), 2 * SETTLING_US_MAX);
            self.run_until(NOTICE_US, |_| false);
            self.draw_limits(node, &mut random);
            self.remove_values(node, &mut keys);
            self.run_until(OUTAGE_US, |_| false);
            let returned = self.returned_values(node, &keys);
            if let Some(what) = returned.map_err(|what| (Property::NodesRun, what))?.pop() {
                return Err((Property::ExpiredIsGone, what));
            }
        }
        Ok(())
    }

    /// Changes the limits up to two times.
    fn draw_limits(&mut self, node: usize, random: &mut Random) {
        for _ in 0..random.index(3) {
            self.count_fault("changes of max_ttl_ms");
            self.set_limits(node, &NAMES, *random.pick(&LIMITS_MS));
        }
    }

    /// Asks a node to change the limit of some namespaces. Returns whether it has adopted that soon.
    pub(super) fn set_limits(&mut self, node: usize, names: &[&str], limit: Option<u64>) -> bool {
        for name in names {
            if let Some(known) = self.policy_at(node, name).map(Namespace::wanted) {
                let policy = Namespace { max_ttl_ms: limit, ..known };
                self.hand(node, Input::ChangeRing(Change::Define(Box::new(policy))));
            }
        }
        self.run_until_nodes(2 * NOTICE_US, |world| {
            let mut policies = names.iter().filter_map(|name| world.policy_at(node, name));
            policies.all(|policy| policy.max_ttl_ms == limit)
        })
    }

    pub(super) fn policy_at(&self, node: usize, name: &str) -> Option<&Namespace> {
        self.servers[node].node.as_ref().map(Node::namespaces)?.by_name(name)
    }

    /// Begins each story in each of these namespaces, on all owners.
    pub(super) fn write_old_values(&mut self, node: usize, names: &[&'static str]) -> Vec<Written> {
        let mut keys = Vec::new();
        for &namespace in names {
            let count = if namespace == CARTS { SIBLING_STORIES } else { STORIES.len() };
            for story in &STORIES[..count] {
                let key = format!("limited-{}-{}", self.now_us, keys.len());
                let written = Written { namespace, key, story };
                if self.run_story(node, &written, story.write, Some(Level::All)).is_some() {
                    keys.push(written);
                }
            }
        }
        keys
    }

    /// Removes the values, and keeps the keys for which that was acknowledged.
    pub(super) fn remove_values(&mut self, node: usize, keys: &mut Vec<Written>) {
        keys.retain(|it| self.run_story(node, it, it.story.remove, None).is_some());
    }

    /// Ends the outage, and describes each removed value that a read of all copies finds.
    pub(super) fn returned_values(
        &mut self,
        node: usize,
        keys: &[Written],
    ) -> Result<Vec<String>, String> {
        for written in keys.iter().filter(|it| !it.story.later.is_empty()) {
            self.run_story(node, written, written.story.later, None);
        }
        self.heal_all();
        if !self.run_until_nodes(SETTLING_US_MAX, Self::is_ready) {
            return Err(format!("not ready: {}", self.unready()));
        }
        self.run_until(NOTICE_US, |_| false);
        let mut returned = Vec::new();
        for written in keys {
            let Written { namespace, key, story } = written;
            let read = |world: &mut Self| {
                let reply = world.run_story(node, written, story.read, Some(Level::All));
                if reply.is_none() {
                    world.run_until(NOTICE_US, |_| false);
                }
                reply
            };
            let reply = (0..10).find_map(|_| read(self));
            let reply = reply.ok_or_else(|| format!("{key} is unreadable"))?;
            self.count("removed values checked");
            if !matches!(reply, Reply::Null | Reply::Integer(0)) {
                let Story { write, remove, .. } = story;
                returned
                    .push(format!("{key} of '{namespace}' is {reply:?} after {write};{remove}"));
            }
        }
        Ok(returned)
    }

    /// Runs commands on a key. Returns the last reply if all of them have succeeded.
    fn run_story(
        &mut self,
        node: usize,
        written: &Written,
        commands: &str,
        level: Option<Level>,
    ) -> Option<Reply> {
        let client = self.connect(node, self.policy_at(node, written.namespace)?.id())?;
        if let Some(level) = level {
            client.set_level(level);
        }
        let mut last = None;
        for command in commands.split(';') {
            last = self.call(&client, &[command.replace('@', &written.key)]).pop();
            if last.take_if(|reply| reply.is_error()).is_some() || last.is_none() {
                break;
            }
        }
        self.hang_up(&client);
        last
    }
}
