use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::program::{Code, ProgramResult, ScriptCall, ScriptEngine};
use crate::testing::{NOW_MS, command};
use crate::{Flag, Keys, Reply, table};

fn kind_of(name: &str) -> Option<CommandKind> {
    let is_container = table::all().any(|command| command.parent() == Some(name));
    let plain = table::all().any(|command| command.name == name).then_some(CommandKind::Plain);
    plain.or_else(|| is_container.then_some(CommandKind::Container))
}

fn permissions(rules: &str) -> Permissions {
    let mut permissions = Permissions::default();
    for rule in join_selectors(rules.split(' ').map(str::as_bytes)).unwrap() {
        permissions.apply(&rule, kind_of).unwrap_or_else(|it| panic!("{rules}: {it}"));
    }
    permissions
}

/// The reason and object of the denial, or `ok`.
fn verdict(rules: &str, line: &str) -> String {
    let arguments = command(line);
    let row = table::find(arguments.borrow()).unwrap();
    match permissions(rules).check(row, arguments.borrow(), Some("0")) {
        Ok(()) => "ok".to_owned(),
        Err(denial) => format!("{:?} {}", denial.reason, denial.object.escape_ascii()),
    }
}

#[test]
fn the_last_matching_rule_decides_about_a_command() {
    for (rules, line, expected) in [
        ("~*", "GET k", "Command get"),
        ("~* +@read", "GET k", "ok"),
        ("~* +@read -@string", "GET k", "Command get"),
        ("~* -get +@read", "GET k", "ok"),
        ("~* +@all -set", "SETEX k 1 v", "ok"),
        ("~* +object", "OBJECT ENCODING k", "ok"),
        ("~* +object -object|encoding", "OBJECT ENCODING k", "Command object|encoding"),
        ("~* +object|refcount -object", "OBJECT REFCOUNT k", "Command object|refcount"),
        ("+echo|Hi", "ECHO hI", "ok"),
        ("+echo|hi", "ECHO ho", "Command echo"),
        ("+echo|hi -@fast", "ECHO hi", "Command echo"),
    ] {
        assert_eq!(verdict(rules, line), expected, "{rules}: {line}");
    }
}

#[test]
fn each_key_needs_the_rights_for_what_the_command_does_with_it() {
    for (line, expected) in [
        ("GET r", "ok"),
        ("GET w", "Key w"),
        ("SET w v", "ok"),
        ("SET w get", "ok"),
        ("SET w v GET", "Key w"),
        ("SET r v", "Key r"),
        ("STRLEN w", "ok"),
        ("STRLEN x", "Key x"),
        ("INCR w", "Key w"),
        ("MSET b1 1 x 2", "Key x"),
        ("COPY r w", "ok"),
        ("RENAME r w", "Key r"),
        ("BITFIELD r GET u8 0 OVERFLOW SAT", "ok"),
        ("BITFIELD r GET u8 0 SET u8 0 1", "Key r"),
        ("ZUNIONSTORE w 2 r x", "Key x"),
        ("XREAD COUNT 1 STREAMS r x 0 0", "Key x"),
        ("GEORADIUS r 0 0 1 m STORE r", "Key r"),
        ("SORT r BY nosort STORE w", "ok"),
        ("SORT r STORE w STORE r", "Key r"),
        ("SORT r BY r*", "SortOption BY"),
        ("SORT_RO r GET r*", "SortOption GET"),
    ] {
        assert_eq!(verdict("+@all %R~r %W~w ~b*", line), expected, "{line}");
    }
    assert_eq!(verdict("+@all %R~*", "SORT_RO r BY x* GET y*"), "ok");
    assert_eq!(verdict("+@all %R~k* %W~*k", "INCR k"), "Key k");
}

/// Guards against a new row whose key flags would let a user with read access write.
#[test]
fn every_write_command_needs_the_right_to_write_a_key() {
    // As in Redis, reading as a group's consumer counts as reading.
    let writes = table::all().filter(|it| it.has(Flag::WRITE) && it.name != "xreadgroup");
    for row in writes.filter(|row| row.has_keys()) {
        let mut uses = row.key_uses.iter().copied().flatten();
        assert!(uses.any(|it| ["insert", "update", "delete"].contains(it)), "{}", row.name);
    }
}

#[test]
fn channels_and_namespaces_are_checked() {
    for (rules, line, expected) in [
        ("+@all &news:*", "PUBLISH news:1 x", "ok"),
        ("+@all &news:* ~*", "SPUBLISH other x", "Channel other"),
        ("+@all &* resetdbs", "SPUBLISH a x", "ok"),
        ("+@all ~* db=1", "GET k", "Namespace 0"),
        ("+@all ~* db=1", "PING", "ok"),
        ("+@all ~* db=1,0", "COPY a b DB 1", "ok"),
        ("+@all ~* db=0", "COPY a b DB 0 REPLACE DB carts", "Namespace carts"),
    ] {
        assert_eq!(verdict(rules, line), expected, "{rules}: {line}");
    }
    for line in ["KEYS *", "SCAN 0", "RANDOMKEY", "DBSIZE", "FLUSHDB"] {
        assert_eq!(verdict("+@all ~* db=1", line), "Namespace 0", "{line}");
    }
}

#[test]
fn rules_are_shown_in_their_shortest_form() {
    for (rules, shown) in [
        ("allkeys allchannels allcommands", "~* &* +@all"),
        ("%R~a %w~a %W~b &c &c", "~a %W~b resetchannels &c -@all"),
        ("~a %R~* %W~*", "~* resetchannels -@all"),
        ("+GET +set +get", "resetchannels -@all +get +set"),
        ("+object|refcount +get -object -get", "resetchannels -@all -object -get"),
        ("db=1 db=carts,10,2,2 +get +@all", "resetchannels db=2,10,carts +@all"),
    ] {
        assert_eq!(permissions(rules).rules(), shown.as_bytes(), "{rules}");
    }
    assert!(permissions("~* &* +@all +get").is_unrestricted());
    for rule in ["-get", "resetkeys", "resetchannels", "db=0"] {
        assert!(!permissions(&format!("~* &* +@all {rule}")).is_unrestricted(), "{rule}");
    }
}

/// Runs the script's `ARGV` as one command.
struct Relay;

impl ScriptEngine for Relay {
    fn run(&mut self, call: &ScriptCall<'_>, keys: &mut Keys, _seed: u64) -> Reply {
        let arguments = crate::OwnedArguments::gather(call.arguments());
        let row = table::find(arguments.borrow()).unwrap();
        keys.authorize(row, arguments.borrow()).map_or_else(|error| error, |()| Reply::OK)
    }
}

#[test]
fn a_program_carries_its_permissions_and_returns_its_first_denial() {
    let commands = ["EVAL x 0 GET a", "EVAL x 0 GET b", "EVAL x 0 DEL a"].map(command).to_vec();
    let permissions = Some(Arc::new(permissions("+get ~a")));
    let code = Code { permissions, ..Code::transaction(commands.clone()) };
    let mut encoded = Vec::new();
    code.encode(&mut encoded);
    assert_eq!(Code::decode(encoded.into()).as_ref(), Ok(&code));

    let mut keys = Keys::default();
    keys.begin(NOW_MS);
    let ProgramResult::Done { reply, report, .. } = code.run(&mut keys, &mut Relay) else {
        panic!("a run always has a reply")
    };
    assert_eq!(report.unwrap().denied, Some(Denial::new(Reason::Key, b"b")));
    let reply = reply.as_bytes();
    assert!(reply.starts_with(b"*3\r\n+OK\r\n-ERR The user executing the script can't access"));
    let next = Code::transaction(commands).run(&mut keys, &mut Relay);
    let allowed = ProgramResult::of("*3\r\n+OK\r\n+OK\r\n+OK\r\n");
    assert_eq!(next, allowed, "the next program has its own permissions");
}

proptest! {
    #[test]
    fn shown_rules_give_the_same_permissions(
        rules in prop::collection::vec(
            "(~|%R~|%W~|&)[ab*]{0,2}|[+-](get|object|object\\|freq|@read|@all)|db=[01a,]{1,3}|resetdbs|[(](~[a()]{0,2} ?|[+]get ){0,3}[)]|[ -~]{0,6}",
            0..12,
        ),
    ) {
        let mut applied = Permissions::default();
        for rule in rules {
            let before = applied.clone();
            if applied.apply(rule.as_bytes(), kind_of).is_err() {
                prop_assert_eq!(&applied, &before);
            }
        }
        let shown = String::from_utf8(applied.rules()).unwrap();
        prop_assert_eq!(&Permissions::parse(shown.as_bytes()).unwrap(), &applied);
        prop_assert_eq!(&permissions(&shown), &applied);
    }
}
