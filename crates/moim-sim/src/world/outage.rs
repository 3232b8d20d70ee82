//! The last act of some runs: collections expire while one server is down or cut off, or while
//! it has lost one link.
//!
//! The other servers shrink them meanwhile. A server that is cut off refreshes some at `ONE`. After
//! the outage, each key must be as if no replica had dropped an element that a refresh needs.

use moim_commands::Reply;
use moim_core::object::Object;
use moim_core::quorum::Level;
use moim_storage::Family;

use super::{SLOPPY, World};
use crate::check::Property;
use crate::profile::Profile;
use crate::random::Random;
use crate::run::{NOTICE_US, SETTLING_US_MAX};

/// Within this many microseconds, the owners know that all of them have a write.
pub(super) const SHARED_US: u64 = 45_000_000;

/// Within this many microseconds after its deadline, they shrink a collection.
pub(super) const SHRUNK_US: u64 = 50_000_000;

/// The keys expire this many milliseconds after the outage has begun.
const LIFE_MS: u64 = 30_000;

/// The commands on one key. `;` separates them, `@` is the key, `#` is a deadline during the outage,
/// and `%` is a value that makes a collection large.
struct Story {
    /// All owners store these before the outage.
    before: &'static str,
    /// A present server runs these before the deadline.
    present: &'static str,
    /// The absent server runs these next, unless it is down.
    absent: &'static str,
    /// The present server runs these at the end of the outage.
    again: &'static str,
    read: &'static str,
    /// The reply to `read` if the absent server was down, and if it was cut off.
    replies: [i64; 2],
}

const REFRESHED: Story = Story {
    before: "hset @ a 1 b 1;pexpireat @ #",
    present: "",
    absent: "expire @ 9000",
    again: "",
    read: "hlen @",
    replies: [0, 2],
};

const CREATED: Story = Story {
    before: "",
    present: "hset @ a 1;pexpireat @ #",
    absent: "hset @ b 1;expire @ 9000",
    again: "",
    read: "hexists @ b",
    replies: [0, 1],
};

const STORIES: [Story; 14] = [
    REFRESHED,
    Story { before: "rpush @ % %;pexpireat @ #", absent: "persist @", read: "llen @", ..REFRESHED },
    Story { before: "incrby @ 2;pexpireat @ #", read: "incrby @ 0", ..REFRESHED },
    Story { absent: "hdel @ a;persist @", replies: [0, 1], ..REFRESHED },
    Story { absent: "hset @ c 1", replies: [0, 0], ..REFRESHED },
    Story { present: "persist @", absent: "", replies: [2, 2], ..REFRESHED },
    Story { present: "hdel @ a;hset @ c 1 d 1", replies: [0, 3], ..REFRESHED },
    Story { before: "hset @ a 1 b 1", present: "hmset @ a 2 b 2;pexpireat @ #", ..REFRESHED },
    Story { again: "hset @ c 1;hset @ d 1", replies: [2, 4], ..REFRESHED },
    CREATED,
    Story { absent: "hset @ b % c %;expire @ 9000", ..CREATED },
    Story {
        present: "hset @ b %;pexpireat @ #",
        absent: "",
        again: "hset @ c 1",
        replies: [0, 0],
        ..CREATED
    },
    Story {
        before: "hset @ b 1",
        present: "del @;hset @ a 1;pexpireat @ #",
        absent: "expire @ 9000",
        replies: [0, 0],
        ..CREATED
    },
    Story {
        present: "set @ old",
        absent: "set @ 1;incr @;pexpireat @ #",
        read: "exists @",
        replies: [1, 0],
        ..CREATED
    },
];

struct StoryKey {
    namespace: &'static str,
    name: String,
    deadline_ms: u64,
    story: &'static Story,
}

impl World {
    /// Plays the act.
    pub(crate) fn play_outage(&mut self, mut random: Random) -> Result<(), (Property, String)> {
        let members = self.members();
        let away = *random.pick(&members);
        let machine = |node: usize| self.servers[node].info.member.machine;
        let present = members.into_iter().find(|&it| machine(it) != machine(away));
        let Some(present) = present else { return Ok(()) };
        if self.plan.profile == Profile::FullDisks {
            return Ok(());
        }
        let crashes = random.chance(250);
        // After a short wait, only some owners have shrunk a key.
        let expired_us = random.between(SHRUNK_US / 3, SHRUNK_US);
        let loses_one_link = !crashes && random.chance(300);
        let begin = |world: &mut Self| {
            if loses_one_link {
                world.cut(vec![(away, present), (present, away)], 2 * SETTLING_US_MAX);
            } else {
                world.take_server_away(away, crashes, 2 * SETTLING_US_MAX);
            }
        };
        self.expire_during(begin, present, (!crashes).then_some(away), expired_us)
    }

    /// Runs the stories around the outage that `begin` starts. It ends `expired_us` after the deadline.
    pub(super) fn expire_during(
        &mut self,
        begin: impl FnOnce(&mut Self),
        present: usize,
        cut_off: Option<usize>,
        expired_us: u64,
    ) -> Result<(), (Property, String)> {
        let deadline_ms = self.wall_ms(present) + SHARED_US / 1_000 + LIFE_MS;
        let deadline_us = self.now_us + SHARED_US + LIFE_MS * 1_000;
        let skew_us = self.options().max_clock_skew_ms * 1_000;
        let mut keys = self.story_keys(deadline_ms);
        keys.retain(|key| self.has_effect(present, key, key.story.before, Some(Level::All)));
        self.run_until(SHARED_US, |_| false);
        begin(self);
        self.run_until(NOTICE_US, |_| false);
        let is_in_time = |world: &Self| world.now_us + skew_us < deadline_us;
        keys.retain(|key| {
            self.has_effect(present, key, key.story.present, None) && is_in_time(self)
        });
        if let Some(node) = cut_off {
            self.run_until(skew_us, |_| false);
            let one = Some(Level::Count(1));
            keys.retain(|key| {
                self.has_effect(node, key, key.story.absent, one) && is_in_time(self)
            });
        }
        self.run_until(deadline_us.saturating_sub(self.now_us) + expired_us, |_| false);
        for _ in 0..self.shrunk_copies() {
            self.count("collections shrunk");
        }
        keys.retain(|key| self.has_effect(present, key, key.story.again, None));
        self.heal_all();
        if !self.run_until_nodes(SETTLING_US_MAX, Self::is_ready) {
            return Err((Property::NodesRun, format!("not ready: {}", self.unready())));
        }
        self.run_until_nodes(SETTLING_US_MAX, |world| world.hints() == 0);
        self.run_until(NOTICE_US, |_| false);
        keys.iter().try_for_each(|key| self.check_story(present, key, cut_off.is_some()))
    }

    fn story_keys(&self, deadline_ms: u64) -> Vec<StoryKey> {
        let mut keys = Vec::new();
        for namespace in ["0", SLOPPY] {
            for story in &STORIES {
                // A write to an expired large collection never keeps the old elements.
                let needs_history = !story.again.is_empty() && !story.absent.is_empty();
                if !needs_history || self.plan.large_collection_bytes.is_none() {
                    let name = format!("outage-{}", keys.len());
                    keys.push(StoryKey { namespace, name, deadline_ms, story });
                }
            }
        }
        keys
    }

    /// Counts the shrunk collections on all disks.
    pub(super) fn shrunk_copies(&self) -> usize {
        let records = self.servers.iter().flat_map(|server| server.disk.all(Family::Data));
        let objects = records.filter_map(|(_, encoded)| Object::decode(encoded).ok());
        objects.filter(|it| matches!(it, Object::Collection(it) if it.is_shrunk())).count()
    }

    fn check_story(
        &mut self,
        node: usize,
        key: &StoryKey,
        was_cut_off: bool,
    ) -> Result<(), (Property, String)> {
        let Story { before, present, absent, again, read, replies } = key.story;
        let expected = replies[usize::from(was_cut_off)];
        for _ in 0..10 {
            let Some(Reply::Integer(found)) = self.call_on(node, key, read, Some(Level::All))
            else {
                self.run_until(NOTICE_US, |_| false);
                continue;
            };
            self.count("keys checked after an outage");
            if found == expected {
                return Ok(());
            }
            let property =
                if found < expected { Property::ElementsAreKept } else { Property::ExpiredIsGone };
            let story = format!("{before} | {present} | {absent} | {again} | {read}");
            return Err((property, format!("{}: {story} is {found}, not {expected}", key.name)));
        }
        Err((Property::NodesRun, format!("{} is unreadable", key.name)))
    }

    /// Runs commands, and returns whether each of them has changed the key.
    fn has_effect(
        &mut self,
        node: usize,
        key: &StoryKey,
        lines: &str,
        level: Option<Level>,
    ) -> bool {
        lines.split_terminator(';').all(|line| {
            let reply = self.call_on(node, key, line, level);
            reply.is_some_and(|reply| !reply.is_error() && reply != Reply::Integer(0))
        })
    }

    fn call_on(
        &mut self,
        node: usize,
        key: &StoryKey,
        line: &str,
        level: Option<Level>,
    ) -> Option<Reply> {
        let client = self.connect(node, self.policy_at(node, key.namespace)?.id())?;
        if let Some(level) = level {
            client.set_level(level);
        }
        let large_bytes = usize::try_from(self.options().large_collection_bytes).ok()?;
        let line = line.replace('@', &key.name).replace('#', &key.deadline_ms.to_string());
        let reply = self.call(&client, &[line.replace('%', &"v".repeat(large_bytes + 1))]).pop();
        self.hang_up(&client);
        reply
    }
}
