//! The commands that set and read the deadlines of single fields. They follow Redis 8, which accepts options before and
//! after the list of fields.

use std::ops::Range;

use crate::behaviour::Events;
use crate::events::Class;
use crate::expiry::{ExpiryCondition, Unit};
use crate::table::{Command, Function};
use crate::work::Work;
use crate::{Arguments, Hash, Keys, Reply, error_ending, wrong_arity};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "hexpire" -6 [WRITE FAST] (1 1 1 [RW update]) Hash "7.4.0" hexpire, "Sets the expiry of fields in seconds from now.",
        events: Events::Own;
    "hpexpire" -6 [WRITE FAST] (1 1 1 [RW update]) Hash "7.4.0" hexpire, "Sets the expiry of fields in milliseconds from now.",
        events: Events::Own;
    "hexpireat" -6 [WRITE FAST] (1 1 1 [RW update]) Hash "7.4.0" hexpire, "Sets the expiry of fields as a Unix time in seconds.",
        events: Events::Own;
    "hpexpireat" -6 [WRITE FAST] (1 1 1 [RW update]) Hash "7.4.0" hexpire, "Sets the expiry of fields as a Unix time in milliseconds.",
        events: Events::Own;
    "httl" -5 [READONLY FAST] (1 1 1 [RO access]) {VARIES} Hash "7.4.0" httl, "Returns the seconds until fields expire.";
    "hpttl" -5 [READONLY FAST] (1 1 1 [RO access]) {VARIES} Hash "7.4.0" httl, "Returns the milliseconds until fields expire.";
    "hexpiretime" -5 [READONLY FAST] (1 1 1 [RO access]) Hash "7.4.0" httl, "Returns the Unix times in seconds at which fields expire.";
    "hpexpiretime" -5 [READONLY FAST] (1 1 1 [RO access]) Hash "7.4.0" httl, "Returns the Unix times in milliseconds at which fields expire.";
    "hpersist" -5 [WRITE FAST] (1 1 1 [RW update]) Hash "7.4.0" hpersist, "Removes the expiry of fields.",
        events: Events::Own;
    "hgetex" -5 [WRITE FAST] (1 1 1 [RW access update]) Hash "8.0.0" hgetex, "Returns the values of fields and sets their expiry.",
        events: Events::Own;
    "hsetex" -6 [WRITE DENYOOM FAST] (1 1 1 [RW update]) Hash "8.0.0" hsetex, "Sets fields together with their expiry.",
        events: Events::Own;
    "hgetdel" -5 [WRITE FAST] (1 1 1 [RW access delete]) Hash "8.0.0" hgetdel, "Returns the values of fields and removes them.",
        events: Events::Own;
};

/// The replies for a field that is missing, and for a field without a deadline.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;

const BAD_COUNT: &str = "ERR invalid number of fields";

type Answer = Result<Reply, Reply>;

/// Changes the deadlines of fields, and remembers which events that causes.
struct Changes {
    hash: Hash,
    now_ms: u64,
    /// The event for a changed deadline, if one has changed.
    event: Option<&'static str>,
    has_removed: bool,
}

impl Changes {
    fn new(keys: &mut Keys, hash: Hash, fields: usize) -> Result<Self, Reply> {
        Work::Change.charge(keys, 2 * fields)?;
        Ok(Self { hash, now_ms: keys.now_ms(), event: None, has_removed: false })
    }

    /// Sets a field's deadline, or removes the field if the deadline has passed. Returns the reply of `HEXPIRE`.
    fn expire(&mut self, name: &[u8], deadline_ms: u64, condition: ExpiryCondition) -> i64 {
        match self.hash.deadline_ms(name) {
            None => NO_FIELD,
            Some(held_ms) if !condition.allows(held_ms, deadline_ms) => 0,
            Some(_) if deadline_ms <= self.now_ms => {
                self.has_removed |= self.hash.remove(name);
                2
            }
            Some(_) => {
                self.hash.set_deadline(name, deadline_ms);
                self.event = Some("hexpire");
                1
            }
        }
    }

    /// Removes a field's deadline. Returns the reply of `HPERSIST`.
    fn persist(&mut self, name: &[u8]) -> i64 {
        match self.hash.deadline_ms(name) {
            None => NO_FIELD,
            Some(0) => NO_DEADLINE,
            Some(_) => {
                self.hash.set_deadline(name, 0);
                self.event = Some("hpersist");
                1
            }
        }
    }

    fn save(self, keys: &mut Keys, key: &[u8]) -> Result<(), Reply> {
        if let Some(event) = if self.has_removed { Some("hdel") } else { self.event } {
            keys.note_event(Class::Hash, event, key);
        }
        keys.save(key, self.hash)
    }
}

/// Parses `FIELDS count field…`, which must be all that follows the key. Returns the names.
fn only_fields(arguments: Arguments<'_>) -> Result<impl ExactSizeIterator<Item = &[u8]>, Reply> {
    let count = arguments.integer(3).ok().and_then(|count| usize::try_from(count).ok());
    Err(Reply::error(match count {
        _ if !arguments.is(2, "FIELDS") => {
            "ERR Mandatory argument FIELDS is missing or not at the right position"
        }
        None | Some(0) => "ERR Number of fields must be a positive integer",
        Some(count) if count == arguments.len() - 4 => return Ok(arguments.skip(4)),
        Some(_) => "ERR The `numfields` parameter must match the number of arguments",
    }))
}

/// The list of fields in a command that also has options.
#[derive(Default)]
struct FieldList(Option<Range<usize>>);

impl FieldList {
    /// Parses the list whose keyword is at `at`, with `width` arguments for each field. Returns the position after it.
    fn parse(
        &mut self,
        arguments: Arguments<'_>,
        at: usize,
        width: usize,
        bad_count: &'static str,
    ) -> Result<usize, Reply> {
        if self.0.is_some() {
            return Err(Reply::error("ERR FIELDS keyword specified multiple times"));
        }
        if at + 1 == arguments.len() {
            return Err(wrong_arity(&String::from_utf8_lossy(arguments.get(0)).to_lowercase()));
        }
        let count = arguments.integer(at + 1).ok().filter(|it| (1..=i32::MAX.into()).contains(it));
        let count = count.and_then(|count| usize::try_from(count).ok());
        let end = at + 2 + width * count.ok_or_else(|| Reply::error(bad_count))?;
        if end > arguments.len() {
            return Err(Reply::error("ERR wrong number of arguments"));
        }
        self.0 = Some(at + 2..end);
        Ok(end)
    }

    fn positions(self) -> Result<Range<usize>, Reply> {
        self.0.ok_or_else(|| Reply::error("ERR missing FIELDS argument"))
    }
}

fn unknown_argument(word: &[u8]) -> Reply {
    Reply::error([b"ERR unknown argument: ", error_ending(word)].concat())
}

/// `HEXPIRE key time [NX | XX | GT | LT] FIELDS count field…`, and its three relatives.
fn hexpire(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let hash = keys.hash(arguments.get(1))?;
    let unit = Unit::named(arguments.get(0), ["hexpire", "hpexpire", "hexpireat", "hpexpireat"]);
    let deadline_ms = unit.unwrap_or(Unit::SECONDS).field_deadline(arguments, 2, keys.now_ms())?;
    let (mut list, mut condition, mut is_ambiguous, mut at) =
        (FieldList::default(), None, false, 3);
    while at < arguments.len() {
        if let Some(named) = ExpiryCondition::of_option(arguments.get(at)) {
            is_ambiguous |= condition.replace(named).is_some_and(|earlier| earlier != named);
            at += 1;
        } else if !arguments.is(at, "FIELDS") {
            return Err(unknown_argument(arguments.get(at)));
        } else if list.0.is_none() && at + 2 >= arguments.len() {
            return Err(Reply::error(
                "ERR FIELDS requires at least numfields and one field argument",
            ));
        } else {
            at =
                list.parse(arguments, at, 1, "ERR Parameter `numFields` should be greater than 0")?;
        }
    }
    let (fields, condition) = (list.positions()?, condition.unwrap_or(ExpiryCondition::Always));
    if is_ambiguous {
        return Err(Reply::error("ERR Multiple condition flags specified"));
    }
    let mut changes = Changes::new(keys, hash, fields.len())?;
    let results = fields.map(|at| changes.expire(arguments.get(at), deadline_ms, condition));
    let reply = Reply::Array(results.map(Reply::Integer).collect());
    changes.save(keys, arguments.get(1)).map(|()| reply)
}

/// `HTTL key FIELDS count field…`, and its three relatives.
fn httl(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (hash, names) = (keys.hash(arguments.get(1))?, only_fields(arguments)?);
    Work::Lookup.charge(keys, names.len())?;
    let unit = Unit::named(arguments.get(0), ["httl", "hpttl", "hexpiretime", "hpexpiretime"]);
    let unit = unit.unwrap_or(Unit::SECONDS);
    let report = |name| match hash.deadline_ms(name) {
        None => Reply::Integer(NO_FIELD),
        Some(0) => Reply::Integer(NO_DEADLINE),
        Some(deadline_ms) => Reply::count(unit.of_field_deadline(deadline_ms, keys.now_ms())),
    };
    Ok(Reply::Array(names.map(report).collect()))
}

fn hpersist(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (hash, names) = (keys.hash(arguments.get(1))?, only_fields(arguments)?);
    let mut changes = Changes::new(keys, hash, names.len())?;
    let reply = Reply::Array(names.map(|name| Reply::Integer(changes.persist(name))).collect());
    changes.save(keys, arguments.get(1)).map(|()| reply)
}

fn hgetdel(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let (hash, names) = (keys.hash(arguments.get(1))?, only_fields(arguments)?);
    let mut changes = Changes::new(keys, hash, names.len())?;
    let take = |name| {
        let value = changes.hash.get(name).cloned();
        changes.has_removed |= changes.hash.remove(name);
        Reply::value(value)
    };
    let reply = Reply::Array(names.map(take).collect());
    changes.save(keys, arguments.get(1)).map(|()| reply)
}

/// The change that `HGETEX` or `HSETEX` makes to the deadlines of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewDeadline {
    At(u64),
    Keep,
    Remove,
}

/// The arguments of `HGETEX` and `HSETEX`.
struct Options {
    fields: Range<usize>,
    deadline: Option<NewDeadline>,
    /// Whether all fields must exist (`FXX`) or none may (`FNX`).
    must_exist: Option<bool>,
    /// Whether the key must exist (`XX`) or must not (`NX`), as in Valkey.
    key_must_exist: Option<bool>,
}

impl Options {
    fn parse(arguments: Arguments<'_>, sets_values: bool, now_ms: u64) -> Result<Self, Reply> {
        let (keyword, its_deadline, width) = if sets_values {
            ("KEEPTTL", NewDeadline::Keep, 2)
        } else {
            ("PERSIST", NewDeadline::Remove, 1)
        };
        let (mut list, mut deadline, mut must_exist, mut at) =
            (FieldList::default(), None, None, 2);
        let mut key_must_exist = None;
        while at < arguments.len() {
            let unit = Unit::of_option(arguments.get(at));
            if deadline.is_some() && (unit.is_some() || arguments.is(at, keyword)) {
                return Err(Reply::error(format!(
                    "ERR Only one of EX, PX, EXAT, PXAT or {keyword} arguments can be specified"
                )));
            } else if let Some(unit) = unit {
                if at + 1 == arguments.len() {
                    return Err(Reply::error("ERR missing expire time"));
                }
                deadline = Some(NewDeadline::At(unit.field_deadline(arguments, at + 1, now_ms)?));
                at += 2;
            } else if arguments.is(at, keyword) {
                (deadline, at) = (Some(its_deadline), at + 1);
            } else if arguments.is(at, "FIELDS") {
                at = list.parse(arguments, at, width, BAD_COUNT)?;
            } else if sets_values && (arguments.is(at, "XX") || arguments.is(at, "NX")) {
                if key_must_exist.replace(arguments.is(at, "XX")).is_some() {
                    return Err(Reply::error(
                        "ERR Only one of XX or NX arguments can be specified",
                    ));
                }
                at += 1;
            } else if !sets_values || !(arguments.is(at, "FXX") || arguments.is(at, "FNX")) {
                return Err(unknown_argument(arguments.get(at)));
            } else if must_exist.replace(arguments.is(at, "FXX")).is_some() {
                return Err(Reply::error("ERR Only one of FXX or FNX arguments can be specified"));
            } else {
                at += 1;
            }
        }
        Ok(Self { fields: list.positions()?, deadline, must_exist, key_must_exist })
    }
}

/// `HGETEX key [EX | PX | EXAT | PXAT time | PERSIST] FIELDS count field…`
fn hgetex(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let hash = keys.hash(arguments.get(1))?;
    let Options { fields, deadline, .. } = Options::parse(arguments, false, keys.now_ms())?;
    let mut changes = Changes::new(keys, hash, fields.len())?;
    let mut values = Vec::with_capacity(fields.len());
    for name in fields.map(|at| arguments.get(at)) {
        values.push(Reply::value(changes.hash.get(name).cloned()));
        if let Some(NewDeadline::At(deadline_ms)) = deadline {
            changes.expire(name, deadline_ms, ExpiryCondition::Always);
        } else if deadline == Some(NewDeadline::Remove) {
            changes.persist(name);
        }
    }
    changes.save(keys, arguments.get(1)).map(|()| Reply::Array(values))
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX | PX | EXAT | PXAT time | KEEPTTL] FIELDS count field value…`
fn hsetex(keys: &mut Keys, arguments: Arguments<'_>) -> Answer {
    let Options { fields, deadline, must_exist, key_must_exist } =
        Options::parse(arguments, true, keys.now_ms())?;
    let (key, names) = (arguments.get(1), fields.step_by(2));
    let hash = keys.hash(key)?;
    let mut changes = Changes::new(keys, hash, names.len())?;
    let exists = |at| changes.hash.get(arguments.get(at)).is_some();
    if must_exist.is_some_and(|wanted| names.clone().any(|at| exists(at) != wanted))
        || key_must_exist == Some(changes.hash.is_empty())
    {
        return Ok(Reply::Integer(0));
    }
    // Redis creates the key before it removes fields whose deadline has passed.
    let was_missing = changes.hash.is_empty();
    for at in names {
        let (name, value) = (arguments.bytes(at), arguments.bytes(at + 1));
        if deadline == Some(NewDeadline::Keep) {
            changes.hash.replace(&name, value);
        } else {
            changes.hash.insert(name.clone(), value);
        }
        if let Some(NewDeadline::At(deadline_ms)) = deadline {
            changes.expire(&name, deadline_ms, ExpiryCondition::Always);
        }
    }
    let leaves_nothing = was_missing && changes.hash.is_empty();
    if leaves_nothing {
        keys.note_event(Class::New, "new", key);
    }
    keys.note_event(Class::Hash, "hset", key);
    changes.save(keys, key)?;
    if leaves_nothing {
        keys.note_event(Class::Generic, "del", key);
    }
    Ok(Reply::Integer(1))
}
