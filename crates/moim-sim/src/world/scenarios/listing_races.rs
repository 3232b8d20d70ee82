//! Scripts that decide by a listing, and `KEYS` beside `RENAME`.

use moim_commands::Reply;
use moim_core::NamespaceId;
use moim_protocol::cut::CutMessage;
use moim_protocol::message::Message;
use moim_protocol::moment::{Answer, Step};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::{Mode, Namespace, Namespaces};
use moim_protocol::rule::Safeguard;

use super::{SECOND_US, plan_in_shards, poll, wait};
use crate::check::Property;
use crate::random::Random;
use crate::world::World;
use crate::world::kinds::Kind;
use crate::world::listing_races::has_won;
use crate::world::network::Cut;

const ROUNDS: u64 = 30;

type Race = fn(&mut World, usize, &mut Random) -> Result<(), (Property, String)>;

const SEATS: (Race, &str) = (World::race_for_seats, "races for seats");
const LOCK: (Race, &str) = (World::race_for_lock, "races for a lock");
const MOVING_KEY: (Race, &str) = (World::list_moving_key, "listings of a moving key");

pub(super) fn founded(nodes: usize, without: Option<Safeguard>) -> World {
    let (mut settings, plan) = plan_in_shards(1, nodes, 1);
    settings.mutation = without.map(Mutation::Unguarded);
    let mut world = World::with_plan(&settings, plan);
    assert!(poll(&mut world, 60, World::is_ready), "{}", world.unready());
    world
}

/// Returns the number of results that were checked and had no failure.
fn play(world: &mut World, (race, tally): (Race, &str), rounds: u64) -> Result<u64, Property> {
    let mut random = Random::new(1);
    (0..usize::try_from(rounds).unwrap())
        .try_for_each(|round| race(world, round, &mut random))
        .map_err(|it| it.0)?;
    Ok(world.tally.get(tally).copied().unwrap_or(0))
}

#[test]
fn listings_see_one_moment_and_never_fail_in_a_healthy_cluster() {
    for nodes in [3, 5] {
        let mut world = founded(nodes, None);
        for race in [SEATS, LOCK, MOVING_KEY] {
            assert!(play(&mut world, race, ROUNDS).unwrap() >= ROUNDS, "{}", race.1);
        }
        assert_eq!(world.routers.failures, 0);
    }
}

#[test]
fn the_races_notice_a_missing_hold_and_ignored_changes() {
    for (rule, race) in [
        (Safeguard::HeldListings, SEATS),
        (Safeguard::HeldListings, LOCK),
        (Safeguard::ListedChanges, MOVING_KEY),
    ] {
        let played = play(&mut founded(5, Some(rule)), race, 4 * ROUNDS);
        assert_eq!(played, Err(Property::ListingsAreRight), "{rule:?}, {}", race.1);
    }
}

#[test]
fn listings_see_one_moment_and_never_fail_beside_a_failed_link() {
    let mut world = founded(3, None);
    for link in [(0, 2), (2, 0)] {
        world.network.cut(link, Cut::Lose);
    }
    wait(&mut world, 10 * SECOND_US);
    assert_eq!(play(&mut world, LOCK, 3 * ROUNDS), Ok(3 * ROUNDS));
    assert_eq!(play(&mut world, SEATS, ROUNDS), Ok(ROUNDS));
}

#[test]
fn a_server_that_has_missed_a_hold_cannot_write_during_it() {
    let double_wins = |without| {
        let mut world = founded(3, without);
        world.network.filter(vec![(0, 2)], Kind::Cut);
        // A slow answer leaves time for a write between the last changes and the script's step.
        world.network.delay_by(|message| match message {
            Message::Cut(_, it)
                if matches!(**it, CutMessage::MomentAnswer(_, Answer::Changes { .. })) =>
            {
                100_000
            }
            _ => 0,
        });
        let [writer, reader] = [0, 2].map(|node| world.connect_racer_to(node).unwrap());
        let is_double_win = |round: &u64| {
            let lock = format!("writer{round}");
            let script = format!("eval 'keys reader{round};stop 1;set {lock} 1' 1 {lock}");
            world.send_commands(&writer, &[script]);
            // The first server waits two seconds for the third, and then holds the second.
            wait(&mut world, 2 * SECOND_US + round * 15_000);
            let script =
                format!("eval 'exists {lock};stop 1;set reader{round} 1' 2 {lock} reader{round}");
            world.send_commands(&reader, &[script]);
            [&writer, &reader].map(|it| world.await_success(it).unwrap().is_some_and(has_won))
                == [true; 2]
        };
        (0..40).filter(is_double_win).count()
    };
    assert_eq!(double_wins(None), 0);
    assert!(double_wins(Some(Safeguard::AbsentMembersWait)) > 0);
}

/// Whether a message carries a program with its listings.
fn is_held_step(message: &Message) -> bool {
    format!("{message:?}").contains("patterns: [(KeyQuery")
}

/// The scripts of a writer and of a reader that must not both win.
fn rivals(round: usize) -> [String; 2] {
    let (lock, reader) = (format!("writer{round}"), format!("reader{round}"));
    [
        format!("eval 'keys {reader};stop 1;set {lock} 1' 1 {lock}"),
        format!("eval 'exists {lock};stop 1;set {reader} 1' 2 {lock} {reader}"),
    ]
}

/// Sends the writer's script through one node, and runs `fault`. Then sends the reader's script through another node until it has
/// a result. Returns whether the reader has won although the writer's lock is set in the end.
fn have_both_won(
    world: &mut World,
    round: usize,
    [first, second]: [usize; 2],
    fault: fn(&mut World, usize),
) -> bool {
    let [writing, reading] = rivals(round);
    let writer = world.connect(first, NamespaceId(0)).unwrap();
    world.send_commands(&writer, &[writing]);
    fault(world, second);
    let reader = world.connect(second, NamespaceId(0)).unwrap();
    let read = |_| {
        wait(world, 20_000);
        world.send_commands(&reader, &[&reading]);
        world.await_success(&reader).unwrap()
    };
    let has_reader_won = has_won((0..1_000).find_map(read).expect("the reader gets a result"));
    wait(world, 8 * SECOND_US);
    has_reader_won && world.call(&reader, &[format!("exists writer{round}")]) == [Reply::Integer(1)]
}

#[test]
fn a_server_that_restarts_during_a_hold_cannot_write_during_it() {
    let double_wins = |without| {
        let mut world = founded(3, without);
        world.network.delay_by(|it| if is_held_step(it) { 800_000 } else { 0 });
        let restart = |world: &mut World, node| {
            wait(world, 100_000);
            world.crash_now(node, false);
            world.start(node);
        };
        let nodes = |round| [round % 3, (round + 1 + round / 3 % 2) % 3];
        (0..12).filter(|&round| have_both_won(&mut world, round, nodes(round), restart)).count()
    };
    assert_eq!(double_wins(None), 0);
    assert!(double_wins(Some(Safeguard::ReturningMembersWait)) > 0);
}

#[test]
fn a_consistent_group_does_not_run_a_script_that_arrives_after_its_hold() {
    let double_wins = |without: Option<Safeguard>| {
        let (mut settings, plan) = plan_in_shards(1, 5, 1);
        settings.mutation = without.map(Mutation::Unguarded);
        let mut world = World::with_plan(&settings, plan);
        let policy = world.common.namespaces.get(NamespaceId(0)).unwrap().clone();
        let policy = Namespace { mode: Mode::Consistent, sloppy: false, ..policy };
        world.common.namespaces = Namespaces::new(&policy, Vec::new()).unwrap();
        // A group rejects a request that is older than its log.
        world.common.options.log_bytes_max = Some(1 << 20);
        assert!(poll(&mut world, 60, World::is_ready), "{}", world.unready());
        world.network.delay_by(|it| if is_held_step(it) { 6 * SECOND_US } else { 0 });
        let begin = |world: &mut World, _| wait(world, SECOND_US / 2);
        (0..5).filter(|&round| have_both_won(&mut world, round, [round; 2], begin)).count()
    };
    assert_eq!(double_wins(None), 0);
    assert!(double_wins(Some(Safeguard::HeldDeadlines)) > 0);
}

#[test]
fn a_script_lists_and_counts_no_key_that_has_expired_before_its_step() {
    let reply = |without, listing: &str| {
        let mut world = founded(3, without);
        // The reservation is the last round trip before the step.
        world.network.delay_by(|message| match message {
            Message::Cut(_, it) if matches!(&**it, CutMessage::Moment(_, it) if matches!(it.step, Step::Reserve(_))) => 400_000,
            _ => 0,
        });
        let client = world.connect(0, NamespaceId(0)).unwrap();
        let deadline_ms = world.wall_ms(0) + 300;
        world.call(
            &client,
            &["read", "unread"].map(|key| format!("set {key} 1 pxat {deadline_ms}")),
        );
        world.call(&client, &[format!("eval '{listing};exists read' 1 read")])
    };
    for (listing, nothing) in [("keys *", Reply::Array(Vec::new())), ("dbsize", Reply::Integer(0))]
    {
        let expected = [Reply::Array(vec![nothing, Reply::Integer(0)])];
        assert_eq!(reply(None, listing), expected);
        assert_ne!(reply(Some(Safeguard::ListedDeadlines), listing), expected);
    }
}

/// Counts the updates of one client in three seconds, while other clients list a namespace twenty times a second.
fn updates_beside_listings(listed: Option<NamespaceId>) -> usize {
    let mut world = founded(3, None);
    let writer = world.connect(1, NamespaceId(0)).unwrap();
    let (start_us, mut updates, mut listers) = (world.now_us, 0, Vec::new());
    while world.now_us < start_us + 3 * SECOND_US {
        if let Some(namespace) = listed
            && world.now_us >= start_us + listers.len() as u64 * SECOND_US / 20
        {
            let lister = world.connect(listers.len() % 3, namespace).unwrap();
            world.send_commands(&lister, &["keys *"]);
            listers.push(lister);
        }
        assert_eq!(world.call(&writer, &[format!("incr key{updates}")]), [Reply::Integer(1)]);
        updates += 1;
    }
    assert!(listers.iter().all(|it| world.await_success(it).unwrap().is_some()));
    updates
}

#[test]
fn listings_cost_their_own_writers_little_and_other_writers_nothing() {
    let [alone, own, other] =
        [None, Some(NamespaceId(0)), Some(NamespaceId(1))].map(updates_beside_listings);
    assert!(4 * own >= 3 * alone && 20 * other >= 19 * alone, "{alone}, {own}, {other}");
}
