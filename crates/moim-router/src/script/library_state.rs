//! Finds a function library that relies on its variables to last from one call to the next. They do not in Moim.
//!
//! The search looks only at tokens, so its result suits a warning. It misses a change through another name.

use super::lexer::Token::{self, Symbol, Word};
use super::lexer::tokens;

/// Only this many of the innermost variables are searched, which keeps the time linear.
const VISIBLE_MAX: usize = 400;

/// Returns a local variable of the library that one of its functions assigns to. The code must compile.
pub fn changed_variable(code: &[u8]) -> Option<&[u8]> {
    let all: Vec<Token<'_>> = tokens(code).collect();
    // The visible variables, each with whether it is declared outside all functions.
    let mut variables: Vec<(&[u8], bool)> = Vec::new();
    // For each open block, the number of variables before it and whether it began inside a function.
    let mut blocks = Vec::new();
    let mut is_in_function = false;
    for (at, token) in all.iter().enumerate() {
        let (before, after) = (&all[..at], &all[at + 1..]);
        match *token {
            Word(b"local") => variables.extend(names(after).map(|name| (name, !is_in_function))),
            Word(b"function") => {
                blocks.push((variables.len(), is_in_function));
                is_in_function = true;
                let open = after.iter().position(|it| *it == Symbol(b'('))?;
                variables.extend(names(&after[open + 1..]).map(|name| (name, false)));
            }
            Word(b"do" | b"if" | b"repeat") => blocks.push((variables.len(), is_in_function)),
            Word(b"end" | b"until") => {
                let (count, was_in_function) = blocks.pop()?;
                variables.truncate(count);
                is_in_function = was_in_function;
            }
            Word(name)
                if is_in_function
                    && is_changed(before, after)
                    && variables
                        .iter()
                        .rev()
                        .take(VISIBLE_MAX)
                        .find(|it| it.0 == name)
                        .is_some_and(|it| it.1) =>
            {
                return Some(name);
            }
            _ => {}
        }
    }
    None
}

/// The names at the beginning of `a, b, c`.
fn names<'a>(list: &[Token<'a>]) -> impl Iterator<Item = &'a [u8]> {
    let count = 1 + list.iter().skip(1).step_by(2).take_while(|it| **it == Symbol(b',')).count();
    let places = list.iter().step_by(2).take(count);
    places.map_while(|it| if let Word(name) = *it { Some(name) } else { None })
}

/// Whether the name between these tokens is assigned to, or one of its fields is.
fn is_changed(before: &[Token<'_>], after: &[Token<'_>]) -> bool {
    match before {
        [.., Word(b"table"), Symbol(b'.'), Word(b"insert" | b"remove"), Symbol(b'(')] => {
            return true;
        }
        [.., Symbol(b'.' | b'{' | b',') | Word(b"for")] => return false,
        _ => {}
    }
    let mut depth = 0_usize;
    for (at, token) in after.iter().enumerate() {
        match *token {
            Symbol(b'[') => depth += 1,
            Symbol(b']') if depth > 0 => depth -= 1,
            _ if depth > 0
                || *token == Symbol(b'.')
                || after[..at].last() == Some(&Symbol(b'.')) => {}
            other => return other == Symbol(b'='),
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_an_outer_variable_is_found() {
        for (body, expected) in [
            ("calls = calls + 1 return calls", Some("calls")),
            ("if k then local seen end seen.all[k[1]] = true", Some("seen")),
            ("table.insert(seen, 1)", Some("seen")),
            ("local calls = 1 calls = 2 k = 3", None),
            ("k.calls = seen[1] return {calls = 1, seen = calls == 1}", None),
        ] {
            let code =
                format!("local calls, seen, k = 0, {{}} seen.a = 1 f(function(k) {body} end)");
            assert_eq!(changed_variable(code.as_bytes()), expected.map(str::as_bytes), "{body}");
        }
    }
}
