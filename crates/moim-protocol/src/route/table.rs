//! Tests [`choose`] with a table, and compares the manual with that table.

use std::{env, fs};

use super::Reason::{Conflict, Level, Namespace, Owners, Size};
use super::Route::{Divided, Group, Locks, Log, Merging, Parts, Plain, Reread};
use super::{Command, Facts, Kind, Refusal, Replication, Route, Spread, choose};
use crate::namespace;

/// A condition in the manual, its route, and examples in the words of [`facts_of`].
type Row = (&'static str, Route, &'static [&'static str]);

const SECTIONS: [(&str, &[Row]); 2] =
    [("Keys in one slot", ONE_SLOT), ("Keys in several slots", SEVERAL_SLOTS)];

const ONE_SLOT: &[Row] = &[
    ("A plain `SET`, or a read of one key", Plain, &["plain"]),
    (
        "Any other command, script or transaction",
        Group,
        &[
            "update",
            "read",
            "update one-server",
            "update n=1",
            "update w=ONE",
            "update w=ALL",
            "read r=ONE",
            "update w=LOCAL_QUORUM",
            "update regions W=LOCAL_QUORUM",
            "update regions W=LOCAL_QUORUM w=EACH_QUORUM",
            "update regions w=LOCAL_QUORUM",
            "read regions r=LOCAL_ONE",
            "update one-server W=ONE",
            "mset keys=16384 mib=50",
        ],
    ),
    (
        "Any request in a consistent namespace",
        Log,
        &["plain consistent", "update consistent", "mset consistent mib=25"],
    ),
    (
        "An update in a `siblings` namespace",
        Merging(Namespace),
        &["update siblings", "del siblings"],
    ),
    (
        "The namespace's W is below a majority, or the level is local and the data centre has fewer \
         than three copies",
        Merging(Level),
        &[
            "update W=ONE",
            "update W=ONE w=ALL",
            "update regions W=LOCAL_ONE",
            "update centres W=LOCAL_QUORUM",
            "update centres w=LOCAL_QUORUM",
            "read centres r=LOCAL_ONE",
        ],
    ),
    (
        "No majority answers, and the namespace is sloppy or the level is low",
        Merging(Owners),
        &["update no-majority"],
    ),
    ("`MSET` in a `siblings` namespace", Divided(Namespace), &["mset siblings"]),
];

const SEVERAL_SLOTS: &[Row] = &[
    (
        "The keys are in one group",
        Group,
        &[
            "update only-group",
            "update group keys=16384 mib=8",
            "read group",
            "update only-group one-server",
            "update group n=1",
            "update group w=ALL",
            "update group unfit",
            "mset only-group regions W=LOCAL_QUORUM R=LOCAL_QUORUM",
            "mget only-group regions W=LOCAL_QUORUM R=LOCAL_QUORUM",
        ],
    ),
    (
        "A read across groups, at a low level, or in a consistent namespace",
        Reread,
        &[
            "read groups",
            "read group r=ONE",
            "read group consistent",
            "read groups W=ONE",
            "read only-group locked",
            "mget only-group keys=16385",
            "mget unknown keys=300000",
        ],
    ),
    (
        "An update across groups, or across the shards of one server",
        Parts,
        &[
            "update groups",
            "update groups one-server",
            "update groups w=QUORUM",
            "update groups w=ONE",
            "update group locked",
            "update groups regions W=LOCAL_QUORUM R=LOCAL_QUORUM",
            "blocking groups",
            "command unknown key-by-key",
        ],
    ),
    (
        "An update in a consistent namespace, or across servers with `n = 1`",
        Locks(Namespace),
        &[
            "update group consistent",
            "update groups n=1",
            "read groups bulk hot consistent",
            "del unknown keys=300000 consistent",
            "mset unknown consistent w=ONE",
        ],
    ),
    (
        "An update across groups with a W above a majority, or a local R beside a global W",
        Locks(Level),
        &[
            "update groups w=ALL",
            "update groups W=ALL",
            "update groups regions R=LOCAL_QUORUM",
            "update groups regions W=LOCAL_QUORUM w=QUORUM",
            "update groups centres w=EACH_QUORUM",
            "update groups centres r=LOCAL_ONE",
            "update groups centres R=LOCAL_QUORUM r=QUORUM",
        ],
    ),
    (
        "An update above 8 MiB, or above 16,384 keys even in one slot",
        Parts,
        &[
            "update only-group bulk keys=300000 mib=50",
            "update groups mib=9",
            "mset unknown keys=300000 w=QUORUM",
            "update only-group bulk locked",
        ],
    ),
    (
        "A read of more than 1,024 keys, of which some keep changing. It locks only those.",
        Parts,
        &["read groups bulk hot", "read only-group bulk hot"],
    ),
    (
        "A large `RENAME` or `COPY`, or a write of more than 24 MiB to one key",
        Locks(Size),
        &["update group staged"],
    ),
    (
        "Other requests keep changing or locking the keys",
        Locks(Conflict),
        &[
            "update groups conflicts",
            "update groups bulk keys=300000 conflicts",
            "read groups conflicts",
            "update only-group locked",
        ],
    ),
    (
        "An update across groups meets a full disk, a moving partition or an outage",
        Locks(Owners),
        &["update groups unfit", "update groups one-server unfit"],
    ),
    (
        "An update if the namespace's W is below a majority, or W is local and the data centre \
         has fewer than three copies",
        Merging(Level),
        &["update group W=ONE", "update groups centres w=LOCAL_QUORUM"],
    ),
    (
        "No majority answers, and the namespace is sloppy or the level is low",
        Merging(Owners),
        &["update groups no-majority", "read groups no-majority"],
    ),
    (
        "A command in a `siblings` namespace, or `MSET` or a relative with `key_by_key`",
        Divided(Namespace),
        &["command unknown siblings", "mget only-group key-by-key"],
    ),
    (
        "`MSET` or a relative, if the namespace's W or the connection's level is below a majority \
         of `n`, or is local in a data centre with fewer than three copies",
        Divided(Level),
        &[
            "mset unknown w=ONE",
            "mget only-group r=ONE",
            "mget unknown W=ONE",
            "del unknown one-server W=ONE",
            "mset unknown centres w=LOCAL_QUORUM",
        ],
    ),
    (
        "`MSET` or a relative, if the namespace's W is local but a level counts other data centres",
        Divided(Level),
        &[
            "mset unknown regions W=LOCAL_QUORUM R=LOCAL_QUORUM w=EACH_QUORUM",
            "mget only-group regions W=LOCAL_QUORUM r=QUORUM",
        ],
    ),
];

/// Parses an example. Its first word is a request at the node, or a command at the router.
fn facts_of(example: &str) -> Facts {
    let mut words = example.split(' ');
    let name = words.next().unwrap();
    let kind = match name {
        "plain" => Kind::Plain,
        "read" | "mget" => Kind::Read,
        "blocking" => Kind::BlockingRead,
        "update" | "mset" | "del" | "command" => Kind::Update,
        _ => panic!("unknown request {name}"),
    };
    let mut facts = Facts::new(Replication::of(&namespace::Namespace::new("test"), 3), kind);
    let mut command = Command {
        is_per_key: matches!(name, "mget" | "mset" | "del"),
        overwrites: name == "mset",
        prefers_key_by_key: false,
        n: 3,
    };
    for word in words {
        add_fact(word, &mut facts, &mut command);
    }
    facts.replication.copies = if facts.is_one_server { 1 } else { command.n };
    facts.largest = facts.total;
    facts.command = (command.is_per_key || name == "command").then_some(command);
    facts
}

/// `R` and `W` are the namespace's levels, and `r` and `w` are the connection's.
fn add_fact(word: &str, facts: &mut Facts, command: &mut Command) {
    let (name, value) = word.split_once('=').unwrap_or((word, ""));
    match name {
        "n" => command.n = value.parse().unwrap(),
        "R" => facts.replication.r = value.parse().unwrap(),
        "W" => facts.replication.w = value.parse().unwrap(),
        "r" => facts.r = Some(value.parse().unwrap()),
        "w" => facts.w = Some(value.parse().unwrap()),
        "consistent" => facts.is_consistent = true,
        "siblings" => facts.replication.conflict = namespace::Conflict::Siblings,
        "centres" => facts.replication.has_centres = true,
        "regions" => {
            facts.replication =
                Replication { has_centres: true, copies: 6, region_copies: 3, ..facts.replication };
            command.n = 6;
        }
        "key-by-key" => command.prefers_key_by_key = true,
        "only-group" => facts.spread = Spread::OnlyGroup,
        "group" => facts.spread = Spread::Group,
        "groups" => facts.spread = Spread::Groups,
        "unknown" => facts.spread = Spread::Unknown,
        "keys" => facts.total.keys = value.parse().unwrap(),
        "mib" => facts.total.bytes = value.parse::<usize>().unwrap() << 20,
        "bulk" => facts.is_bulk = true,
        "staged" => facts.has_staged_copy = true,
        "one-server" => facts.is_one_server = true,
        "unfit" => facts.has_unfit_owner = true,
        "locked" => facts.refusal = Some(Refusal::Group(Conflict)),
        "conflicts" => facts.refusal = Some(Refusal::NeedsLocks(Conflict)),
        "no-majority" => facts.refusal = Some(Refusal::NoMajority),
        "hot" => facts.refusal = Some(Refusal::HotKeys),
        _ => panic!("unknown fact {word}"),
    }
}

fn examples() -> impl Iterator<Item = (&'static str, Route)> {
    let rows = SECTIONS.into_iter().flat_map(|(_, rows)| rows);
    rows.flat_map(|&(_, route, examples)| examples.iter().map(move |&it| (it, route)))
}

#[test]
fn each_example_takes_the_route_of_its_row() {
    for (example, route) in examples() {
        assert_eq!(choose(&facts_of(example)), route, "{example}");
    }
}

#[test]
fn the_table_and_the_metric_have_the_same_routes() {
    assert!(examples().all(|(_, route)| Route::ALL.contains(&route)));
    for route in Route::ALL {
        assert!(examples().any(|(_, it)| it == route), "{route} has no example");
    }
}

#[test]
fn a_refused_route_is_not_chosen_again() {
    for (example, _) in examples() {
        let after = |refusal| choose(&facts_of(example).after(refusal));
        assert_ne!(after(Refusal::Group(Owners)), Group, "{example}");
        assert!(!matches!(after(Refusal::NeedsLocks(Size)), Group | Reread | Parts), "{example}");
        let without_majority = after(Refusal::NoMajority);
        assert!(!matches!(without_majority, Group | Reread | Parts | Locks(_)), "{example}");
    }
}

#[test]
fn the_reference_has_the_same_tables() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/routes.md");
    let page = fs::read_to_string(path).unwrap();
    let (introduction, _) = page.split_once("\n\n## ").unwrap();
    let mut lines = vec![introduction.to_owned()];
    for (title, rows) in SECTIONS {
        lines.push(format!("\n## {title}\n\n| Request | Route | Atomic |\n|---|---|---|"));
        for (condition, route, _) in rows {
            let atomic = match route {
                Divided(_) => "no",
                Merging(_) => "not isolated",
                _ => "yes",
            };
            lines.push(format!("| {condition} | {route} | {atomic} |"));
        }
    }
    let expected = lines.join("\n") + "\n";
    if env::var_os("MOIM_UPDATE_REFERENCE").is_some() {
        fs::write(path, expected).unwrap();
    } else {
        assert_eq!(page, expected, "run `make reference`");
    }
}
