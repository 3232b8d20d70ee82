//! Finds out from a script's text whether it can use keys that its call does not name.
//!
//! Pipelined calls may run in parallel only if they cannot use each other's keys. The router must know that before the first
//! call runs. The check is conservative: it counts every construct that it does not understand as a use of any key.

use std::collections::BTreeSet;

use moim_commands::{Flag, MoreKeys};

use super::lexer::Token::{Symbol, Text, Word};
use super::lexer::{Token, tokens};
use crate::table;

/// A script with more tokens counts as using any key.
const TOKENS_MAX: usize = 8_192;

/// The search for the end of a list stops after this many tokens.
const LIST_TOKENS_MAX: usize = 256;

/// The keys that a script can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Only those in `KEYS`.
    Named,
    /// Those in `KEYS`, and names that begin with one of them. These share a slot if the key has a hash tag.
    Suffixed,
    /// It may compute the names of keys.
    Computed,
    /// It may list keys. Such a script can leave its slot even on the cluster port.
    Listed,
}

impl Reach {
    pub(super) fn of(text: &[u8]) -> Self {
        let is_listing = |name: &[u8]| table::named(name, None).is_some_and(lists_keys);
        let all: Vec<_> = tokens(text).take(TOKENS_MAX).collect();
        if all.len() < TOKENS_MAX && uses_only_named_keys(&all) {
            Self::Named
        } else if all.len() < TOKENS_MAX
            // A metatable can give `..` any result.
            && !all.iter().any(|it| matches!(it, Word(b"setmetatable" | b"getmetatable")))
            && uses_only_named_keys(&without_suffixes(&all))
        {
            Self::Suffixed
        } else if tokens(text).any(|it| matches!(it, Text(name) if is_listing(name))) {
            Self::Listed
        } else {
            Self::Computed
        }
    }
}

fn lists_keys(command: &table::Command) -> bool {
    matches!(command.name, "keys" | "scan" | "dbsize" | "randomkey" | "flushdb")
}

/// Removes `.. 'text'`, `.. name` and `.. ARGV[1]` after each variable.
fn without_suffixes<'a>(mut rest: &[Token<'a>]) -> Vec<Token<'a>> {
    let mut kept = Vec::new();
    while let [first, others @ ..] = rest {
        if let Some(Word(_) | Symbol(b']')) = kept.last()
            && let [Symbol(b'.'), Symbol(b'.'), suffix @ ..] = rest
            && let [Word(b"ARGV"), Symbol(b'['), Word(_), Symbol(b']'), after @ ..]
            | [Text(_) | Word(_), after @ ..] = suffix
            && let [Word(_) | Symbol(b',' | b')' | b';'), ..] | [Symbol(b'.'), Symbol(b'.'), ..] =
                after
        {
            rest = after;
        } else {
            kept.push(*first);
            rest = others;
        }
    }
    kept
}

fn uses_only_named_keys(all: &[Token<'_>]) -> bool {
    let aliases = aliases(all);
    (0..all.len()).all(|at| match &all[at..] {
        [Word(b"redis" | b"server"), Symbol(b'.'), Word(b"call" | b"pcall"), call @ ..] => {
            matches!(call, [Symbol(b'('), Text(name), rest @ ..] if has_named_keys(name, rest, &aliases))
        }
        [Word(b"redis" | b"server"), rest @ ..] => matches!(rest, [Symbol(b'.'), Word(_), ..]),
        [Word(b"_G" | b"load" | b"loadstring" | b"getfenv" | b"setfenv"), ..] => false,
        [Word(b"KEYS"), ..] => {
            all[..at].last() == Some(&Symbol(b'#'))
                || after_named_key(&all[at..]).is_some_and(|after| !may_be_assigned(after))
        }
        _ => true,
    })
}

/// Returns the tokens after a leading `KEYS[1]` or `KEYS[name]`.
fn after_named_key<'a>(rest: &'a [Token<'a>]) -> Option<&'a [Token<'a>]> {
    match rest {
        [Word(b"KEYS"), Symbol(b'['), Word(_), Symbol(b']'), after @ ..] => Some(after),
        _ => None,
    }
}

/// Returns the variables that get a value only in statements such as `local name = KEYS[1]`.
fn aliases<'a>(all: &[Token<'a>]) -> BTreeSet<&'a [u8]> {
    let (mut aliases, mut others, mut is_parameter) = (BTreeSet::new(), BTreeSet::new(), false);
    let ends_statement = |after: &[Token<'_>]| match after.first() {
        Some(Word(word)) => !matches!(*word, b"and" | b"or"),
        other => other == Some(&Symbol(b';')),
    };
    for (at, token) in all.iter().enumerate() {
        match (*token, &all[at + 1..]) {
            (Word(b"function"), _) => is_parameter = true,
            (Symbol(b')'), _) => is_parameter = false,
            (Word(name), [Symbol(b'='), value @ ..])
                if all[..at].last() == Some(&Word(b"local"))
                    && !matches!(name, b"self" | b"_VERSION")
                    && after_named_key(value).is_some_and(ends_statement) =>
            {
                aliases.insert(name);
            }
            (Word(name), after) if is_parameter || may_be_assigned(after) => {
                others.insert(name);
            }
            _ => {}
        }
    }
    &aliases - &others
}

/// Whether the variable before these tokens may be a target of an assignment or of a `for` loop.
fn may_be_assigned(after: &[Token<'_>]) -> bool {
    if !matches!(after.first(), Some(Symbol(b'=' | b',') | Word(b"in"))) {
        return false;
    }
    let mut depth = 0;
    for token in after.iter().take(LIST_TOKENS_MAX) {
        match token {
            Symbol(b'(' | b'[' | b'{') => depth += 1,
            Symbol(b')' | b']' | b'}') if depth == 0 => return false,
            Symbol(b')' | b']' | b'}') => depth -= 1,
            Symbol(b'=') | Word(b"in") if depth == 0 => return true,
            _ => {}
        }
    }
    true
}

/// Whether all keys of a command are named ones. `rest` has the tokens after the command's name.
fn has_named_keys<'a>(name: &[u8], mut rest: &'a [Token<'a>], aliases: &BTreeSet<&[u8]>) -> bool {
    let ends_argument = |after: &[Token<'_>]| matches!(after.first(), Some(Symbol(b',' | b')')));
    let Some(command) = table::named(name, None).filter(|_| ends_argument(rest)) else {
        return false;
    };
    if matches!(command.name, "time" | "ping" | "echo") || command.has(Flag::PUBSUB) {
        return true;
    }
    let mut leading_keys = 0;
    while let [Symbol(b','), argument @ ..] = rest {
        let after = match argument {
            [Word(name), after @ ..] if aliases.contains(name) => Some(after),
            _ => after_named_key(argument),
        };
        let Some(after) = after.filter(|it| ends_argument(it)) else { break };
        (rest, leading_keys) = (after, leading_keys + 1);
    }
    let has_only_keys = rest.first() == Some(&Symbol(b')'));
    command.has_keys()
        && command.more_keys == MoreKeys::None
        && (has_only_keys || (1..=leading_keys).contains(&i32::from(command.keys.1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::well_known::WELL_KNOWN;

    #[test]
    fn locks_and_rate_limiters_use_only_named_keys() {
        let others = [
            "local key = KEYS[1] local n = redis.call('INCR', key) if n == 1 then redis.call('expire', key, 9) end",
            "for i = 1, #KEYS do server.pcall(\"del\", KEYS[i]) end return redis.call('time')",
            "--[=[ redis.call(x) ]] ]=] return redis.call('lmove', KEYS[1], KEYS[2], 'left', '\\' _G') -- load",
        ];
        for text in WELL_KNOWN.map(|it| it.1).into_iter().chain(others) {
            assert_eq!(Reach::of(text.as_bytes()), Reach::Named, "{text}");
        }
    }

    #[test]
    fn a_suffix_of_a_named_key_is_recognised() {
        for text in [
            "redis.call('get', KEYS[1] .. ':at')",
            "local k = KEYS[1] .. ':' .. ARGV[1] redis.call('rename', k, k .. now)",
        ] {
            assert_eq!(Reach::of(text.as_bytes()), Reach::Suffixed, "{text}");
        }
    }

    #[test]
    fn any_other_way_to_a_key_is_noticed() {
        for text in [
            "redis.call('get', ARGV[1])",
            "redis.call('get', '{b}' .. KEYS[1])",
            "redis.call('get', KEYS[1] .. ':at' and 'b')",
            "local k = KEYS[1] .. redis.call('get', 'b')",
            "local t = setmetatable({}, m) redis.call('get', KEYS[1] .. t)",
            "redis.call('del', KEYS[1], 'b')",
            "redis.call('rename', KEYS[1], ARGV[1])",
            "redis.call('sort', KEYS[1], 'by', 'w*')",
            "redis.call('time' and 'get', 'b')",
            "redis.call('select', KEYS[1])",
            "redis.call(unpack(ARGV))",
            "redis['call']('get', 'b')",
            "local call = redis.call call('get', 'b')",
            "_G['redis'].call('get', 'b')",
            "loadstring(ARGV[1])()",
            "-- comment\rredis.call('get', 'b')",
            "KEYS[1] = 'b' redis.call('get', KEYS[1])",
            "KEYS[1], ARGV[1] = 'b', 1 redis.call('get', KEYS[1])",
            "table.insert(KEYS, 'b') redis.call('get', KEYS[2])",
            "local k = KEYS[2] or 'b' redis.call('get', k)",
            "local k = KEYS[1] k = k .. 'b' redis.call('get', k)",
            "local j, k = KEYS[1], 'b' redis.call('get', k)",
            "local k = KEYS[1] for k, v in pairs(ARGV) do redis.call('get', k) end",
            "local k = KEYS[1] local function f(k) redis.call('get', k) end f('b')",
        ] {
            assert_eq!(Reach::of(text.as_bytes()), Reach::Computed, "{text}");
        }
        assert_eq!(Reach::of(b"redis.call('KEYS', KEYS[1])"), Reach::Listed);
    }
}
