//! The operations of a `RENAME` in parts, on small collections with tiny pages.

use bytes::Bytes;
use moim_commands::program::Code;
use moim_commands::transfer::copy::{SourcePart, StagedCopy};
use moim_commands::{EncodedReply, OwnedArguments};
use moim_protocol::Request;
use moim_protocol::api::Action;
use moim_protocol::program::Program;
use moim_storage::Family;

use super::paged::Scene;
use super::{SECOND_US, poll, wait};
use crate::groups::Groups;
use crate::random::Random;
use crate::world::World;

const SOURCE: &[u8] = b"{u}c";
const TARGET: &[u8] = b"{t}a";

/// For each type: commands that add the number `N` to the source, and commands that read all of the key `K`.
const TYPES: [(&str, &str); 6] = [
    ("lpush {u}c N", "lrange K 0 -1"),
    ("sadd {u}c N", "sort_ro K"),
    ("zincrby {u}c N N", "zrange K 0 -1 withscores"),
    (
        "hincrby {u}c N N;hexpireat {u}c 9N00000000 fields 1 N",
        "hgetall K;hexpiretime K fields 1 20",
    ),
    (
        "xadd {u}c N f v;xgroup create {u}c g 0;xreadgroup group g c streams {u}c >",
        "xrange K - +;xpending K g",
    ),
    ("setbit {u}c N000000 1", "strlen K;bitcount K;bitpos K 1"),
];

fn both_modes(seed: u64) -> [Scene; 2] {
    let groups =
        Groups { has_one_slot: false, owners: 3, log_keep_ms: 10_000, log_bytes_max: 1 << 20 };
    [None, Some(groups)].map(|groups| Scene::of_four_nodes(seed, groups))
}

impl Scene {
    fn begin_operation(&mut self, keys: &[&[u8]], command: OwnedArguments) -> u64 {
        let keys: Vec<_> = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        let (key, code) = (keys[0].clone(), Code { may_span: true, ..Code::single(command) });
        let action = Action::Run(Box::new(Program::new(keys, code, Vec::new())));
        let namespace = self.namespace;
        self.world.begin_request(
            0,
            Request { namespace, key, action, r: None, w: None, timeout_ms: None },
        )
    }

    fn reply_to(&mut self, look: u64) -> Option<EncodedReply> {
        self.world.run_until(5 * SECOND_US, |world| world.looked.contains_key(&look));
        self.world.looked.remove(&look)?.reply().cloned()
    }

    /// Gives both keys a value, and stages a copy of the source.
    fn stage(&mut self, add: &str, token: u64) -> StagedCopy {
        let lines: Vec<_> = (10..40).map(|it| add.replace('N', &it.to_string())).collect();
        self.call(0, "del {u}c;set {t}a old", None);
        self.call(0, &lines.join(";"), None);
        let (mut copy, mut next) = (StagedCopy::new(token), Some(0));
        while let Some(from) = next {
            let look = self.begin_operation(&[SOURCE], SourcePart::command(SOURCE, from, 12));
            let part = SourcePart::decode(self.reply_to(look).unwrap().bulk().unwrap()).unwrap();
            let look = self.begin_operation(&[TARGET], copy.add(TARGET, &part));
            (copy.parts, next) = (copy.parts + 1, part.next);
            assert_eq!(self.reply_to(look).unwrap().integer(), Some(copy.parts.cast_signed()));
        }
        copy
    }

    fn begin_rename(&mut self, copy: StagedCopy) -> u64 {
        let rename = OwnedArguments::of(&[b"rename", SOURCE, TARGET]);
        self.begin_operation(&[TARGET, SOURCE, &copy.key(TARGET)], copy.finish(rename.borrow()))
    }

    /// Asserts that exactly one key has the value, and returns whether that is the target.
    fn is_renamed(&mut self, read: &str, value: &Bytes) -> bool {
        let is_renamed = self.call(1, "exists {u}c", None) == "*1\r\n:0\r\n";
        let key = if is_renamed { "{t}a" } else { "{u}c" };
        assert_eq!(self.call(1, &read.replace('K', key), None), value);
        assert!(is_renamed || self.call(1, "get {t}a", None) == "*1\r\n$3\r\nold\r\n");
        is_renamed
    }
}

#[test]
fn only_a_complete_copy_replaces_the_source() {
    for mut scene in both_modes(1) {
        for (token, (add, read)) in (0..).zip(TYPES) {
            let copy = scene.stage(add, token);
            let (value, mut longer) = (scene.call(1, &read.replace('K', "{u}c"), None), copy);
            longer.parts += 1;
            for attempt in [StagedCopy::new(99), longer, copy] {
                let look = scene.begin_rename(attempt);
                let reply = scene.reply_to(look).unwrap();
                assert_eq!(reply.has_code("TRYAGAIN"), attempt != copy, "{add}: {reply:?}");
                assert_eq!(scene.is_renamed(read, &value), attempt == copy, "{add}: {reply:?}");
            }
        }
        assert_eq!(scene.world.broken, None);
    }
}

#[test]
fn a_failure_during_the_last_step_leaves_the_value_under_one_name() {
    let (mut scene, mut random, mut renames) = (Scene::available(2), Random::new(2), 0);
    for token in 0..16 {
        let (add, read) = *random.pick(&TYPES);
        let copy = scene.stage(add, token);
        let value = scene.call(1, &read.replace('K', "{u}c"), None);
        let look = scene.begin_rename(copy);
        wait(&mut scene.world, 2_000 * token);
        scene.fail(random.index(4), &mut random);
        let is_acknowledged = scene.reply_to(look).is_some_and(|it| !it.is_error());
        scene.heal();
        wait(&mut scene.world, 5 * SECOND_US);
        assert!(scene.is_renamed(read, &value) || !is_acknowledged, "round {token}");
        renames += u32::from(is_acknowledged);
    }
    assert!(renames > 4, "only {renames} renames were acknowledged");
    scene.assert_settles();
}

#[test]
fn an_abandoned_copy_leaves_the_disks() {
    let has_item = |world: &World| {
        let mut rows = world.servers.iter().flat_map(|it| it.disk.all(Family::Data));
        rows.any(|(_, row)| row.windows(9).any(|it| it == b"abandoned"))
    };
    for mut scene in both_modes(3) {
        scene.stage("rpush {u}c abandonedN", 1);
        scene.call(0, "del {u}c", None);
        wait(&mut scene.world, 5 * SECOND_US);
        assert!(has_item(&scene.world));
        scene.world.pass_an_hour();
        scene.world.pass_an_hour();
        assert!(poll(&mut scene.world, 300, |world| !has_item(world)), "{:?}", scene.namespace);
    }
}
