//! Sends the same commands through the routers of every layout and preset. All must return the
//! same replies, and end with the same keys.
//!
//! The reference is a namespace with one slot on one node, where each command is one program. The
//! other configurations take the routes across slots, including those of `moim-router/src/divided`.

use std::collections::BTreeSet;

use moim_commands::Reply;
use moim_protocol::Input;
use moim_protocol::membership::Change;
use moim_protocol::namespace::{Conflict, Namespace, Slots, WhenFull};
use moim_protocol::options::Options;

use super::{SECOND_US, founded_in_shards, planned_in_shards, poll, wait};
use crate::random::Random;
use crate::world::World;

/// The number of keys of each type in a family. They are in different slots.
const KEYS: usize = 4;

/// A sequence has each template of its family this often.
const REPETITIONS: usize = 6;

/// Commands that a configuration either supports or does not. Each family has keys of its own.
struct Family {
    name: &'static str,
    is_supported: fn(&Namespace) -> bool,
    /// Commands with `|` between them. `@a`, `@b` and `@c` are different keys, `#` is a new
    /// number, and `HERE` is the namespace.
    templates: &'static [&'static str],
}

/// In a `siblings` namespace an overwrite adds a sibling, so these commands delete its key first.
const STRINGS: Family = Family {
    name: "strings",
    is_supported: |_| true,
    templates: &[
        "del @a|set @a #",
        "del @a @b|mset @a # @b #",
        "del @a @b|msetnx @a # @b #",
        "msetnx @a # @c #|mget @a @c",
        "del @a|setnx @a #",
        "getset @a #",
        "getdel @a",
        "append @a 0",
        "incrby @a #",
        "mget @a @b @c",
        "exists @a @b @a",
        "unlink @a @b",
        "del @b|rename @a @b",
        "del @c|renamenx @a @b",
        "del @c|copy @a @b",
        "pexpireat @a 4100000000000|pexpiretime @a",
        "del @c|bitop or @c:bits @a @b|strlen @c:bits|del @c:bits",
        "multi|incr @a|get @b|append @c 1|exec",
        "watch @a|multi|incr @a|incr @b|exec",
    ],
};

/// With `key_by_key`, these commands take their keys separately.
const SEPARATE_KEYS: Family = Family {
    name: "separate",
    is_supported: |it| it.conflict == Conflict::Lww,
    templates: &["mset @a # @b # @a #", "mget @a @b @c @a", "del @a @b", "exists @a @b @c"],
};

const COLLECTIONS: Family = Family {
    name: "collections",
    is_supported: |it| it.conflict == Conflict::Lww,
    templates: &[
        "rpush @a:l # # #",
        "lmove @a:l @b:l left right",
        "rpoplpush @a:l @b:l",
        "rpush @a:l #|blmove @a:l @b:l right left 1",
        "lmpop 2 @a:l @b:l left count 2",
        "rpush @b:l #|blpop @a:l @b:l 1",
        "rpush @a:l #|lmove @a:l @b:s left left|lrange @a:l 0 -1",
        "sort @a:l store @b:l",
        "rename @a:l @b:l",
        "sadd @a:s 1 2 #",
        "smove @a:s @b:s 1",
        "sunionstore @a:s @b:s @c:s",
        "sdiffstore @a:s @b:s @c:s",
        "sintercard 2 @a:s @b:s",
        "zadd @a:z # m# 1 shared",
        "zunionstore @a:z 2 @b:z @c:z",
        "zrangestore @a:z @b:z 0 1",
        "zmpop 2 @a:z @b:z min",
        "zinter 2 @a:z @b:z withscores",
        "hset @a:h f# # shared #|pexpireat @a:h 4100000000000",
        "copy @a:h @b:h replace",
        "renamenx @a:h @b:h",
        "del @a:h @b:z",
        "pfadd @a:p # #|pfmerge @b:p @a:p @c:p|pfcount @a:p @b:p",
        "xadd @a:x #-1 f v|copy @a:x @b:x replace|xlen @b:x",
        "multi|rpush @a:l #|sadd @b:s #|hlen @c:h|exec",
    ],
};

const SCRIPTS: Family = Family {
    name: "scripts",
    is_supported: |it| it.conflict == Conflict::Lww,
    templates: &[
        "eval 'incr @a;incr @b' 2 @a @b",
        "eval 'get @a;set @b $' 2 @a @b|del @b",
        "eval 'rpush @a:l #;lmove @a:l @b:l left left' 2 @a:l @b:l",
    ],
};

/// Each template leaves the other namespace empty.
const NAMESPACES: Family = Family {
    name: "namespaces",
    is_supported: |it| !it.is_consistent(),
    templates: &[
        "incrby @a #|pexpireat @a 4100000000000",
        "del @b|copy @a @b db 9|select 9|incr @b|copy @b @b db HERE|del @b|select HERE|get @b",
    ],
};

const FAMILIES: [Family; 5] = [STRINGS, SEPARATE_KEYS, COLLECTIONS, SCRIPTS, NAMESPACES];

/// The presets of `moim namespace create`, and the other namespaces that have routes of their own.
fn configurations() -> Vec<Namespace> {
    let named = Namespace::new;
    vec![
        Namespace { sloppy: true, ..named("sessions") },
        Namespace { sloppy: true, conflict: Conflict::Siblings, ..named("baskets") },
        Namespace { when_full: WhenFull::Evict, max_bytes: Some(1 << 30), ..named("cache") },
        // The preset `locks` has the same settings.
        Namespace { slots: Slots::One, ..named("queue") }.consistent(),
        named("strict"),
        named("consistent").consistent(),
        Namespace { key_by_key: Some(true), ..named("divided-consistent") }.consistent(),
    ]
}

impl Family {
    /// Draws the sequence. Each item has a template and its commands.
    fn sequence(&self) -> Vec<(&'static str, String)> {
        let mut random = Random::new(1).fork(self.name);
        let mut templates = self.templates.repeat(REPETITIONS);
        let mut sequence = Vec::new();
        let mut numbers = 10_u32..;
        while !templates.is_empty() {
            let template = templates.swap_remove(random.index(templates.len()));
            let mut keys: Vec<_> = (0..KEYS).collect();
            let mut text = template.to_owned();
            for name in ["@a", "@b", "@c"] {
                let key = keys.swap_remove(random.index(keys.len()));
                text = text.replace(name, &format!("{}{key}", self.name));
            }
            while text.contains('#') {
                text = text.replacen('#', &numbers.next().unwrap().to_string(), 1);
            }
            sequence.push((template, text));
        }
        sequence
    }

    /// Returns the replies to each item of the sequence, and then the final keys. Each item is one
    /// pipeline, and goes to the next node.
    fn play(&self, world: &mut World, policy: &Namespace) -> Vec<(String, Vec<Reply>)> {
        let nodes = 0..world.plan.nodes;
        let connections: Vec<_> = nodes.map(|it| world.connect(it, policy.id()).unwrap()).collect();
        let mut transcript = Vec::new();
        for ((_, text), connection) in self.sequence().into_iter().zip(connections.iter().cycle()) {
            let commands = text.replace("HERE", &policy.name);
            let replies = world.call(connection, &commands.split('|').collect::<Vec<_>>());
            transcript.push((text, replies));
        }
        let listed = world.call(&connections[0], &[format!("keys {}*", self.name)]);
        let [Reply::Array(keys)] = &listed[..] else { panic!("{listed:?}") };
        let name = |key: &Reply| match key {
            Reply::Bulk(key) => String::from_utf8_lossy(key).into_owned(),
            other => panic!("{other:?} is not a key"),
        };
        for key in keys.iter().map(name).collect::<BTreeSet<_>>() {
            let reads = ["type", "pexpiretime", "dump"].map(|command| format!("{command} {key}"));
            transcript.push((format!("the final {key}"), world.call(&connections[0], &reads)));
        }
        transcript
    }
}

/// Creates a namespace, and returns its policy.
fn create(world: &mut World, policy: Namespace) -> Namespace {
    let policy = Namespace { made: world.latest_record().unwrap().version + 1, ..policy };
    world.hand(0, Input::ChangeRing(Change::Define(Box::new(policy.clone()))));
    let has_it = |world: &World| {
        world.is_ready() && world.nodes().all(|node| node.namespaces().get(policy.id()).is_some())
    };
    assert!(poll(world, 20, has_it), "{} was not created", policy.name);
    wait(world, SECOND_US / 2);
    policy
}

/// Returns the reference's transcript of each family.
fn reference() -> [Vec<(String, Vec<Reply>)>; 5] {
    let mut world = founded_in_shards(1, 1, 1);
    let policy = create(&mut world, Namespace { slots: Slots::One, ..Namespace::new("reference") });
    FAMILIES.map(|family| family.play(&mut world, &policy))
}

fn compare_on(servers: usize, shards: &[usize]) {
    let expected = reference();
    for &shards in shards {
        let mut world = planned_in_shards(1, servers, shards);
        // The seed's tiny cache would leave the logs too short to watch a missing key.
        world.common.options.log_bytes_max = Some(Options::DEFAULT.log_bytes());
        assert!(poll(&mut world, 60, World::is_ready), "{}", world.unready());
        for configuration in configurations() {
            let policy = create(&mut world, configuration);
            for (family, expected) in FAMILIES.iter().zip(&expected) {
                if !(family.is_supported)(&policy) {
                    continue;
                }
                let transcript = family.play(&mut world, &policy);
                let place = format!("{} on {servers}x{shards}", policy.name);
                for (got, expected) in transcript.iter().zip(expected) {
                    assert_eq!(got, expected, "{place}");
                }
                assert_eq!(transcript.len(), expected.len(), "{place} has other final keys");
            }
        }
    }
}

#[test]
fn each_template_succeeds_in_the_reference_and_keys_remain() {
    let has_result = |it: &Reply| !it.is_error() && ![Reply::Null, Reply::Integer(0)].contains(it);
    for (family, transcript) in FAMILIES.iter().zip(reference()) {
        let sequence = family.sequence();
        assert!(transcript.len() > sequence.len(), "{} leaves no key", family.name);
        let mut idle: BTreeSet<_> = family.templates.iter().copied().collect();
        for ((template, _), (_, replies)) in sequence.iter().zip(&transcript) {
            assert_eq!(replies.len(), template.split('|').count(), "{template}");
            if replies.last().is_some_and(has_result) {
                idle.remove(template);
            }
        }
        assert!(idle.is_empty(), "these templates never have a result: {idle:?}");
    }
}

#[test]
#[ignore = "slow"]
fn every_preset_gives_the_same_results_on_one_server() {
    compare_on(1, &[1, 2, 3, 4]);
}

#[test]
#[ignore = "slow"]
fn every_preset_gives_the_same_results_on_two_servers() {
    compare_on(2, &[1, 2, 3, 4]);
}

#[test]
#[ignore = "slow"]
fn every_preset_gives_the_same_results_on_three_servers() {
    compare_on(3, &[1, 2, 3, 4]);
}

#[test]
#[ignore = "slow"]
fn every_preset_gives_the_same_results_on_five_servers() {
    compare_on(5, &[1, 2]);
}
