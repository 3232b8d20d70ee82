//! A change of only the deadline never undoes a concurrent change or deletion. The last tests
//! follow "Log out everywhere" in `docs/operations/data-centres.md`.

use moim_commands::memcached::{Kind, Operation};
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Expiry, OwnedArguments};
use moim_core::quorum::Level;
use moim_protocol::Outcome;
use moim_protocol::api::Action;
use moim_protocol::mutations::Mutation;
use moim_protocol::program::Program;

use super::{SECOND_US, founded_from, poll, wait};
use crate::history::{Key, Use};
use crate::plan::{LevelPlan, Settings};
use crate::profile::Profile;
use crate::world::World;

const LONG_US: u64 = 1_000 * SECOND_US;

/// One type of key. In the commands, `K` stands for the key, and `;` joins a transaction.
struct Type {
    create: &'static str,
    read: &'static str,
    changes: &'static [&'static str],
    refreshes: &'static [&'static str],
}

const CHANGES_OF_ALL: &[&str] =
    &["set K new xx ex 900", "expire K 0", "rename K K2", "exists K; del K"];
const REFRESHES_OF_ALL: &[&str] = &["expire K 999", "persist K; set K3 x"];
const OF_STRINGS: &[&str] = &["getex K ex 999", "memcached-touch K"];
const OF_FIELDS: &[&str] = &["hexpire K 999 fields 1 a", "hgetex K persist fields 1 a"];

const fn string(create: &'static str, changes: &'static [&'static str]) -> Type {
    Type { create, read: "get K", changes, refreshes: OF_STRINGS }
}

const fn hash(create: &'static str, changes: &'static [&'static str]) -> Type {
    Type { create, read: "hgetall K", changes, refreshes: OF_FIELDS }
}

const TYPES: &[Type] = &[
    string("set K old", &["append K new", "setrange K 0 new", "getdel K", "setbit K 0 1"]),
    string("set K 5", &["incr K", "append K 0", "getdel K", "setbit K 6 1"]),
    string("incrby K 5", &["incr K", "append K 0", "getdel K", "getset K 0"]),
    string("setbit K 1 1", &["setbit K 2 1", "setbit K 1 0", "getdel K"]),
    Type { read: "pfcount K", ..string("pfadd K a", &["pfadd K b", "getdel K"]) },
    Type {
        create: "setbit K 99999999 1",
        read: "bitcount K",
        changes: &["setbit K 99999999 0"],
        refreshes: &[],
    },
    hash("hset K a old b old", &["hset K a new", "hdel K a", "hdel K a b"]),
    hash("hincrby K a 5; hexpire K 900 fields 1 a", &["hincrby K a 1", "hexpire K 0 fields 1 a"]),
    Type {
        create: "rpush K a",
        read: "lrange K 0 -1",
        changes: &["lpop K", "lset K 0 b"],
        refreshes: &[],
    },
    Type { create: "sadd K a", read: "smembers K", changes: &["spop K"], refreshes: &[] },
    Type {
        create: "zadd K 1 a",
        read: "zscore K a",
        changes: &["zpopmin K", "zincrby K 1 a"],
        refreshes: &[],
    },
    Type { create: "xadd K 1-1 a b", read: "xlen K", changes: &["xdel K 1-1"], refreshes: &[] },
];

/// A node, and the level of the reads and writes that a client sends to it.
#[derive(Clone, Copy)]
struct Client(usize, Level);

const SEOUL: Client = Client(0, Level::LocalQuorum);
const OREGON: Client = Client(1, Level::LocalQuorum);

/// All keys are in one slot, so they have the same owners.
fn key(number: usize) -> Key {
    Key::strict(Use::Register, format!("{{k}}{number}:"))
}

fn arguments(command: &str) -> OwnedArguments {
    match command.strip_prefix("memcached-touch ") {
        Some(key) => Operation { expiry: Some(Expiry::Never), ..Operation::new(Kind::Get) }
            .command(key.as_bytes(), b""),
        None => OwnedArguments::gather(command.split(' ').map(str::as_bytes)),
    }
}

impl Client {
    /// Returns the encoded reply, or `None` if the request has failed.
    fn send(self, world: &mut World, number: usize, commands: &str, w: Level) -> Option<String> {
        let key = key(number);
        let mut commands: Vec<_> =
            commands.replace('K', &key.name).split("; ").map(arguments).collect();
        let code = if commands.len() == 1 {
            Code::single(commands.remove(0))
        } else {
            Code::transaction(commands)
        };
        let action = Action::Run(Box::new(Program::of(code, [])));
        match world.look_at(self.0, &key, action, (Some(self.1), Some(w)))? {
            Outcome::Ran(ProgramResult::Done { reply, .. }) => {
                Some(String::from_utf8_lossy(reply.as_bytes()).replace("\r\n", " "))
            }
            _ => None,
        }
    }

    fn run(self, world: &mut World, number: usize, commands: &str) -> String {
        let reply = self.send(world, number, commands, self.1).expect(commands);
        assert!(!reply.contains("-ERR"), "{commands}: {reply}");
        reply
    }
}

fn calm() -> Settings {
    Settings { level: Some(LevelPlan::Latest), ..super::lifetimes::calm(1, None) }
}

fn two_regions() -> World {
    founded_from(Settings { profile: Some(Profile::Centres), ..calm() })
}

fn cut_regions_apart(world: &mut World) -> [Client; 2] {
    world.cut_centres_apart(LONG_US);
    wait(world, 5 * SECOND_US);
    [SEOUL, OREGON]
}

fn cut_off_one_owner(world: &mut World) -> [Client; 2] {
    let owners = world.copies_of(&key(0), &key(0).name);
    world.cut_off(owners[0].0, LONG_US);
    wait(world, 5 * SECOND_US);
    [Client(owners[0].0, Level::Count(1)), Client(owners[1].0, Level::Count(2))]
}

fn heal(world: &mut World) {
    world.heal_all();
    assert!(poll(world, 60, World::is_ready));
    wait(world, 10 * SECOND_US);
}

/// Runs each change on one side and each refresh on the other, in both orders of time. Returns the
/// cases in which the healed key differs from the result of the change.
fn undone(mut world: World, cut: fn(&mut World) -> [Client; 2], types: &[Type]) -> Vec<String> {
    let world = &mut world;
    let everywhere = Client(0, Level::All);
    let mut cases = Vec::new();
    for kind in types {
        for &change in CHANGES_OF_ALL.iter().chain(kind.changes) {
            for &refresh in REFRESHES_OF_ALL.iter().chain(kind.refreshes) {
                cases.extend([[0, 1], [1, 0]].map(|order| (kind, [change, refresh], order)));
            }
        }
    }
    for (number, (kind, ..)) in cases.iter().enumerate() {
        everywhere.run(world, number, &format!("{}; expire K 900", kind.create));
    }
    let sides = cut(world);
    let read = |kind: &Type| format!("type K; {}", kind.read);
    let mut expected = Vec::new();
    for (number, &(kind, commands, order)) in cases.iter().enumerate() {
        for side in order {
            sides[side].run(world, number, commands[side]);
            wait(world, 2_000);
        }
        expected.push(sides[0].run(world, number, &read(kind)));
    }
    heal(world);
    let mut undone = Vec::new();
    for (number, &(kind, commands, order)) in cases.iter().enumerate() {
        if everywhere.run(world, number, &read(kind)) != expected[number] {
            undone.push(format!(
                "{}, {}",
                kind.create,
                order.map(|side| commands[side]).join(", ")
            ));
        }
    }
    undone
}

#[test]
#[ignore = "slow"]
fn a_refresh_in_another_region_undoes_no_change() {
    assert_eq!(undone(two_regions(), cut_regions_apart, TYPES), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn a_refresh_on_the_other_side_of_a_split_undoes_no_change() {
    assert_eq!(undone(founded_from(calm()), cut_off_one_owner, TYPES), [""; 0]);
}

#[test]
fn an_unmarked_refresh_undoes_an_earlier_change() {
    let mutated = Settings { mutation: Some(Mutation::RefreshesAsChanges), ..calm() };
    let undone = undone(founded_from(mutated), cut_off_one_owner, &TYPES[..3]);
    for create in ["set K old", "set K 5", "incrby K 5"] {
        assert!(undone.contains(&format!("{create}, getdel K, expire K 999")), "{undone:?}");
    }
}

#[test]
fn a_transaction_whose_refresh_meets_a_change_succeeds() {
    let world = &mut two_regions();
    Client(0, Level::All).run(world, 0, "set K old");
    for link in world.all_links() {
        if world.plan.centre(link.0) != world.plan.centre(link.1) {
            world.network.slow(link, 100_000);
        }
    }
    SEOUL.run(world, 0, "append K er");
    let reply = OREGON.send(world, 0, "getex K ex 999; set K2 x", Level::EachQuorum);
    assert_eq!(reply.as_deref(), Some("*2 $3 old +OK "));
    assert_eq!(Client(0, Level::All).run(world, 0, "get K"), "$5 older ");
}

fn in_both_regions(world: &mut World, number: usize, command: &str) -> [String; 2] {
    [SEOUL, OREGON].map(|client| client.run(world, number, command))
}

#[test]
fn a_logout_at_each_quorum_holds_in_every_region_or_fails() {
    let world = &mut two_regions();
    let log_out = |world: &mut World, number| SEOUL.send(world, number, "del K", Level::EachQuorum);
    for number in 0..2 {
        Client(0, Level::All).run(world, number, "set K ann ex 900");
    }
    assert!(log_out(world, 0).is_some());
    cut_regions_apart(world);
    assert_eq!(in_both_regions(world, 0, "expire K 900"), [":0 "; 2]);
    assert_eq!(log_out(world, 1), None);
    SEOUL.run(world, 1, "del K");
    assert_eq!(OREGON.run(world, 1, "expire K 900"), ":1 ");
    assert_eq!(OREGON.run(world, 1, "set K ann xx ex 900"), "+OK ");
    heal(world);
    assert_eq!(in_both_regions(world, 1, "exists K"), [":0 "; 2]);
}

#[test]
fn a_marker_ends_a_session_that_a_plain_set_brings_back() {
    let world = &mut two_regions();
    Client(0, Level::All).run(world, 0, "set K ann ex 900");
    cut_regions_apart(world);
    SEOUL.run(world, 0, "set Kended 1 ex 86400");
    SEOUL.run(world, 0, "del K");
    wait(world, SECOND_US);
    OREGON.run(world, 0, "set K ann ex 900");
    heal(world);
    assert_eq!(in_both_regions(world, 0, "mget K Kended"), ["*2 $3 ann $1 1 "; 2]);
}

#[test]
fn a_later_field_stays_under_a_renamed_session_unless_its_key_is_deleted() {
    let world = &mut two_regions();
    for number in 0..2 {
        Client(0, Level::All).run(world, number, "hset K created 1 seen 1; expire K 900");
    }
    cut_regions_apart(world);
    SEOUL.run(world, 0, "rename K K2");
    SEOUL.run(world, 1, "rename K K2");
    SEOUL.run(world, 1, "del K");
    wait(world, SECOND_US);
    for number in 0..2 {
        OREGON.run(world, number, "hset K seen 2");
    }
    heal(world);
    assert_eq!(in_both_regions(world, 0, "hkeys K"), ["*1 $4 seen "; 2]);
    assert_eq!(in_both_regions(world, 1, "exists K"), [":0 "; 2]);
}

#[test]
fn a_region_keeps_the_elements_that_it_adds_before_a_removal_arrives() {
    let world = &mut two_regions();
    let cases = [
        ["exists K", "del K", "sadd K new"],
        ["sadd K old", "del K", "sadd K new"],
        ["sadd K new", "srem K new", "sadd K new"],
    ];
    for (number, [before, ..]) in cases.into_iter().enumerate() {
        Client(0, Level::All).run(world, number, before);
    }
    wait(world, 30 * SECOND_US);
    for link in world.all_links() {
        if world.plan.centre(link.0) != world.plan.centre(link.1) {
            world.network.slow(link, 100_000);
        }
    }
    for (number, [_, removal, addition]) in cases.into_iter().enumerate() {
        SEOUL.run(world, number, removal);
        OREGON.run(world, number, addition);
        wait(world, 2 * SECOND_US);
        assert_eq!(in_both_regions(world, number, "smembers K"), ["*1 $3 new "; 2], "{number}");
    }
}
