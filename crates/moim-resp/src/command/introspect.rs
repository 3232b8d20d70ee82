//! `COMMAND`, and the `HELP` subcommand of other commands. All replies are generated from the command table.

use std::sync::OnceLock;

use moim_commands::{EncodedReply, MoreKeys};

use super::super::encode::{Protocol, Reply};
use super::super::glob::{Glob, PATTERN_BYTES_MAX};
use super::Flag;
use super::table::Command;
use super::{Call, Decided, Route, syntax_error, table};

/// A large reply that never changes. The process encodes it once for each protocol, because many
/// clients ask for it whenever they connect.
struct FixedReply {
    build: fn() -> Reply,
    encoded: [OnceLock<EncodedReply>; 2],
}

impl FixedReply {
    const fn new(build: fn() -> Reply) -> Self {
        Self { build, encoded: [OnceLock::new(), OnceLock::new()] }
    }

    fn get(&self, protocol: Protocol) -> Reply {
        let encoded = &self.encoded[usize::from(protocol == Protocol::Resp3)];
        Reply::Encoded(encoded.get_or_init(|| EncodedReply::of(&(self.build)(), protocol)).clone())
    }
}

static DESCRIPTIONS: FixedReply =
    FixedReply::new(|| Reply::Array(table::top_level().map(describe).collect()));

static DOCUMENTS: FixedReply = FixedReply::new(|| documents(table::top_level()));

pub(super) fn command(call: &Call<'_>) -> Decided {
    Ok(Route::Done(DESCRIPTIONS.get(call.connection.protocol())))
}

pub(super) fn count(_call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::count(table::top_level().count())))
}

pub(super) fn info(call: &Call<'_>) -> Decided {
    if call.len() == 2 {
        return command(call);
    }
    check_names(call)?;
    let named = call.arguments.skip(2).map(|name| table::named(name).map_or(Reply::Null, describe));
    Ok(Route::Done(Reply::Array(named.collect())))
}

/// Rejects more names than there are commands. Such a list has repeats, and each description is a
/// thousand times as long as its name.
pub(super) fn check_names(call: &Call<'_>) -> Result<(), Reply> {
    let (named, limit) = (call.len() - 2, table::listed().count());
    if named > limit {
        return Err(Reply::error(format!(
            "ERR {named} commands named, the limit is {limit}, which is the number of commands; name each command \
             only once"
        )));
    }
    Ok(())
}

fn simple(text: &'static str) -> Reply {
    Reply::Simple(text.into())
}

/// The ten elements of Redis 7.
fn describe(command: &'static Command) -> Reply {
    let flags =
        Flag::SHOWN.iter().filter(|(flag, _)| command.has(*flag)).map(|(_, name)| simple(name));
    let categories =
        command.categories().into_iter().map(|name| Reply::Simple(format!("@{name}").into()));
    let (first, last, step) = command.keys;
    Reply::Array(vec![
        Reply::word(command.name),
        number(command.arity),
        Reply::Set(flags.collect()),
        number(first),
        number(last),
        number(step),
        Reply::Set(categories.collect()),
        Reply::Array(command.tips.iter().map(|tip| Reply::word(tip)).collect()),
        Reply::Array(key_specifications(command)),
        Reply::Array(table::subcommands(command.name).map(describe).collect()),
    ])
}

fn number(number: i8) -> Reply {
    Reply::Integer(i64::from(number))
}

/// Returns the positions and flags of the keys, in the form that cluster clients of Redis 7 read.
fn key_specifications(command: &Command) -> Vec<Reply> {
    let (first, last, step) = command.keys;
    let search = |kind, spec| Reply::map([("type", Reply::word(kind)), ("spec", spec)]);
    let index = |at: i64| search("index", Reply::map([("index", Reply::Integer(at))]));
    let range = |last| {
        let spec = [("lastkey", number(last)), ("keystep", number(step)), ("limit", number(0))];
        search("range", Reply::map(spec))
    };
    // Keys at fixed positions come first. A command with more keys has at most one of those.
    let fixed_count = match command.more_keys {
        MoreKeys::None => command.key_uses.len(),
        _ => usize::from(first != 0),
    };
    // A command has one specification for all keys, or one per key if it uses them differently. The last specification
    // covers all remaining keys. Its end is relative to its start, or to the end of the arguments if it is negative.
    let final_at = first + i8::try_from(fixed_count).unwrap_or(1) - 1;
    let last = if last < 0 { last } else { last - final_at };
    let fixed = (first..=final_at)
        .map(|at| (index(at.into()), range(if at == final_at { last } else { 0 })));
    let unknown = || search("unknown", Reply::map([]));
    let more = match command.more_keys {
        MoreKeys::None => Vec::new(),
        MoreKeys::Counted(at) | MoreKeys::CountedPairs(at) => {
            let step = Reply::count(command.more_keys.step());
            let spec = [("keynumidx", number(0)), ("firstkey", number(1)), ("keystep", step)];
            vec![(index(at.into()), search("keynum", Reply::map(spec)))]
        }
        MoreKeys::GeoStore(from) => Vec::from(["STORE", "STOREDIST"].map(|keyword| {
            let spec = [("keyword", Reply::word(keyword)), ("startfrom", Reply::count(from))];
            (search("keyword", Reply::map(spec)), range(0))
        })),
        MoreKeys::Streams(from) => {
            let begin = [("keyword", Reply::word("STREAMS")), ("startfrom", Reply::count(from))];
            let half = [("lastkey", number(-1)), ("keystep", number(1)), ("limit", number(2))];
            vec![(search("keyword", Reply::map(begin)), search("range", Reply::map(half)))]
        }
        MoreKeys::Patterns => vec![(unknown(), unknown())],
        MoreKeys::SortStore => vec![(unknown(), unknown()); 2],
    };
    let specifications = fixed.chain(more).zip(command.key_uses).map(|((begin, find), uses)| {
        let flags = Reply::Set(uses.iter().map(|word| simple(word)).collect());
        Reply::map([("flags", flags), ("begin_search", begin), ("find_keys", find)])
    });
    specifications.collect()
}

pub(super) fn docs(call: &Call<'_>) -> Decided {
    if call.len() == 2 {
        return Ok(Route::Done(DOCUMENTS.get(call.connection.protocol())));
    }
    check_names(call)?;
    Ok(Route::Done(documents(call.arguments.skip(2).filter_map(table::named))))
}

fn documents(commands: impl Iterator<Item = &'static Command>) -> Reply {
    Reply::Map(commands.map(|command| (Reply::word(command.name), document(command))).collect())
}

fn document(command: &'static Command) -> Reply {
    let mut facts = vec![
        (Reply::word("summary"), Reply::word(command.summary)),
        (Reply::word("since"), Reply::word(command.since)),
        (Reply::word("group"), Reply::word(command.group.name())),
    ];
    let subcommands: Vec<_> = table::subcommands(command.name)
        .map(|sub| (Reply::word(sub.name), document(sub)))
        .collect();
    if !subcommands.is_empty() {
        facts.push((Reply::word("subcommands"), Reply::Map(subcommands)));
    }
    Reply::Map(facts)
}

/// `COMMAND LIST [FILTERBY MODULE name|ACLCAT category|PATTERN pattern]`.
pub(super) fn list(call: &Call<'_>) -> Decided {
    let names = |wanted: &mut dyn FnMut(&Command) -> bool| {
        let names = table::listed().filter(|command| wanted(command));
        Ok(Route::Done(Reply::Array(names.map(|command| Reply::word(command.name)).collect())))
    };
    match call.len() {
        2 => names(&mut |_| true),
        5 if call.is(2, "FILTERBY") && call.is(3, "MODULE") => names(&mut |_| false),
        5 if call.is(2, "FILTERBY") && call.is(3, "ACLCAT") => {
            let category = call.text(4).to_ascii_lowercase();
            names(&mut |command| command.categories().contains(&category.as_str()))
        }
        5 if call.is(2, "FILTERBY") && call.is(3, "PATTERN") => {
            let pattern = call.get(4).to_ascii_lowercase();
            if pattern.len() > PATTERN_BYTES_MAX {
                return Err(syntax_error());
            }
            let mut pattern = Glob::new(&pattern);
            names(&mut |command| pattern.matches(command.name.as_bytes()))
        }
        _ => Err(syntax_error()),
    }
}

pub(super) fn getkeys(call: &Call<'_>) -> Decided {
    let (_, places) = keys_of(call)?;
    let keys = places.into_iter().map(|place| Reply::copy(call.get(place + 2)));
    Ok(Route::Done(Reply::Array(keys.collect())))
}

pub(super) fn getkeysandflags(call: &Call<'_>) -> Decided {
    let (command, places) = keys_of(call)?;
    let keys = places.into_iter().enumerate().map(|(number, place)| {
        let uses = moim_commands::acl::key_uses(command, call.arguments.tail(2), number);
        let uses = Reply::Set(uses.iter().map(|word| simple(word)).collect());
        Reply::Array(vec![Reply::copy(call.get(place + 2)), uses])
    });
    Ok(Route::Done(Reply::Array(keys.collect())))
}

/// The command that is asked about, and where its keys are among its arguments.
fn keys_of(call: &Call<'_>) -> Result<(&'static Command, Vec<usize>), Reply> {
    let container =
        call.len() > 3 && table::named(call.get(2)).is_some_and(|named| named.has(Flag::CONTAINER));
    let full =
        if container { [call.get(2), b"|", call.get(3)].concat() } else { call.get(2).to_vec() };
    let command =
        table::named(&full).ok_or_else(|| Reply::error("ERR Invalid command specified"))?;
    let count = call.len() - 2;
    if !command.has_keys() || command.has(Flag::PUBSUB) {
        return Err(Reply::error("ERR The command has no key arguments"));
    }
    if !command.takes(count) {
        return Err(Reply::error("ERR Invalid number of arguments specified for command"));
    }
    let places: Vec<usize> = command.key_places(call.arguments.tail(2)).collect();
    let is_count_invalid =
        matches!(command.more_keys, MoreKeys::Counted(_) | MoreKeys::CountedPairs(_))
            && places.len() == usize::from(command.keys.0 != 0);
    if is_count_invalid && !command.has(Flag::NO_MANDATORY_KEYS) {
        return Err(Reply::error("ERR Invalid arguments specified for command"));
    }
    Ok((command, places))
}

/// The subcommands of a command, two lines each.
pub(super) fn help(call: &Call<'_>) -> Decided {
    let parent = call.command.parent().unwrap_or_default();
    let title = format!(
        "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        parent.to_ascii_uppercase()
    );
    let mut lines = vec![Reply::Simple(title.into())];
    for command in table::subcommands(parent) {
        let name = command.name.split_once('|').map_or("", |(_, name)| name);
        lines.push(Reply::Simple(name.to_ascii_uppercase().into()));
        lines.push(Reply::Simple(format!("    {}", command.summary).into()));
    }
    Ok(Route::Done(Reply::Array(lines)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_of_all_commands_are_encoded_once_for_each_protocol() {
        for list in [&DESCRIPTIONS, &DOCUMENTS] {
            for protocol in [Protocol::Resp2, Protocol::Resp3] {
                let [Reply::Encoded(first), Reply::Encoded(second)] =
                    [list.get(protocol), list.get(protocol)]
                else {
                    panic!("the reply is not encoded")
                };
                assert_eq!(first, EncodedReply::of(&(list.build)(), protocol));
                assert_eq!(first.as_bytes().as_ptr(), second.as_bytes().as_ptr());
            }
        }
    }
}
