//! Finds out whether a script may use the reply of `PUBLISH`.
//!
//! That reply costs a request to every node and a second run of the script. Most scripts, such as those of locks and
//! queues, publish in a statement of its own, which discards the reply. The check looks only at the script's tokens, and
//! returns true when in doubt.

/// The keywords that an expression follows.
const BEFORE_EXPRESSION: [&str; 9] =
    ["and", "elseif", "if", "in", "not", "or", "return", "until", "while"];

/// The most local names for `redis.call` that are followed.
const ALIASES_MAX: usize = 8;

/// Whether a script that compiles may use the reply of `PUBLISH` or `SPUBLISH`.
pub(super) fn may_be_used(text: &[u8]) -> bool {
    let tokens = tokens(text);
    let (mut aliases, mut open_tables) = (Vec::new(), 0_usize);
    for at in 0..tokens.len() {
        let (before, rest) = tokens.split_at(at);
        let after_function = match rest {
            [b"redis" | b"server", b".", b"call" | b"pcall", after @ ..] => after,
            [b"redis" | b"server", b".", ..] => continue,
            [b"redis" | b"server" | b"_G" | b"load" | b"loadstring", ..] => return true,
            [name, after @ ..] if aliases.contains(name) => after,
            [b"{", ..] => {
                open_tables += 1;
                continue;
            }
            [b"}", ..] => {
                open_tables = open_tables.saturating_sub(1);
                continue;
            }
            _ => continue,
        };
        match (before, after_function) {
            (_, [b"(", name, b"," | b")", ..]) if is_other_command(name) => {}
            (_, [b"(", ..])
                if open_tables == 0 && before.last().is_none_or(|it| ends_statement(it)) => {}
            ([.., b"local", alias, b"="], [next, ..])
                if (is_word(next[0]) || *next == b";") && aliases.len() < ALIASES_MAX =>
            {
                aliases.push(*alias);
            }
            _ => return true,
        }
    }
    false
}

/// Whether a token is a plain string that names a command which does not publish.
fn is_other_command(token: &[u8]) -> bool {
    let [b'"' | b'\'', name @ .., _] = token else { return false };
    !name.contains(&b'\\') && !name.to_ascii_lowercase().ends_with(b"publish")
}

/// Whether a name that follows this token begins a statement.
fn ends_statement(token: &[u8]) -> bool {
    match token {
        [.., b')' | b']' | b'}' | b';' | b'"' | b'\''] => true,
        word => is_word(word[0]) && BEFORE_EXPRESSION.iter().all(|it| it.as_bytes() != word),
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Splits a script into words, strings and single symbols, without its comments. No token is empty.
fn tokens(mut text: &[u8]) -> Vec<&[u8]> {
    let line_length = |text: &[u8]| memchr::memchr2(b'\n', b'\r', text).unwrap_or(text.len());
    if text.starts_with(b"#!") {
        text = &text[line_length(text)..];
    }
    let mut tokens = Vec::new();
    loop {
        text = text.trim_ascii_start();
        let length = match text {
            [] => return tokens,
            [b'-', b'-', comment @ ..] => {
                text =
                    &comment[long_string_length(comment).unwrap_or_else(|| line_length(comment))..];
                continue;
            }
            [quote @ (b'"' | b'\''), ..] => {
                let mut end = 1;
                while let Some(byte) = text.get(end).filter(|byte| *byte != quote) {
                    end += if *byte == b'\\' { 2 } else { 1 };
                }
                text.len().min(end + 1)
            }
            _ => long_string_length(text)
                .unwrap_or_else(|| text.iter().take_while(|byte| is_word(**byte)).count().max(1)),
        };
        tokens.push(&text[..length]);
        text = &text[length..];
    }
}

/// The length of the string in long brackets, such as `[=[a]=]`, with which the text begins.
fn long_string_length(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    if text.get(level + 1) != Some(&b'[') {
        return None;
    }
    let closing = format!("]{}]", "=".repeat(level));
    Some(memchr::memmem::find(text, closing.as_bytes()).map_or(text.len(), |at| at + closing.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_is_a_statement_discards_the_count() {
        for text in [
            "redis.call('publish', 'a', 1) return redis.call('incr', KEYS[1])",
            "if redis.call('del', KEYS[1]) == 1 then redis.call(ARGV[1], 'a', 1); end",
            "local rcall = redis.call\nlocal n = rcall('GET', 'k') rcall('PUBLISH', 'a', n)",
            "--[==[ return redis ]] ]==] local s = 'it\\'s redis' -- redis\nserver.pcall('publish', s, 1)",
        ] {
            assert!(!may_be_used(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn any_other_call_may_use_the_count() {
        for text in [
            "return redis.call('PUBLISH', 'a', 1)",
            "local n = redis.call(ARGV[1], 'a', 1)",
            "if --[[ then ]] server.pcall('spublish', 'a', 1) > 0 then end",
            "local rcall = redis.call; return 1 + rcall('publish', 'a', 1)",
            "return {1; redis.call('publish', 'a', 1)}",
            "return redis.call('pub' .. 'lish', 'a', 1)",
            "return redis.call('publis\\104', 'a', 1)",
            "return pcall(redis.call, 'publish', 'a', 1)",
            "local r = redis return r.call('publish', 'a', 1)",
            "return loadstring(ARGV[1])()",
        ] {
            assert!(may_be_used(text.as_bytes()), "{text}");
        }
    }
}
