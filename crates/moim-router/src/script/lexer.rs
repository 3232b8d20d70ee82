//! Divides the text of a Lua 5.1 script into tokens. The result is exact only for a text that compiles.

/// A token. Comments and spaces have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A name, a keyword, or a part of a number.
    Word(&'a [u8]),
    /// The contents of a string. Its escapes are not decoded.
    Text(&'a [u8]),
    /// An operator that ends with `=`, such as `==`.
    Comparison,
    /// Any other character.
    Symbol(u8),
}

pub(super) fn tokens(mut rest: &[u8]) -> impl Iterator<Item = Token<'_>> {
    if rest.starts_with(b"#") {
        rest = after_line(rest);
    }
    std::iter::from_fn(move || {
        loop {
            rest = split_while(rest, |it| it <= b' ').1;
            let Some(comment) = rest.strip_prefix(b"--") else { break };
            rest = long_string(comment).map_or_else(|| after_line(comment), |(_, after)| after);
        }
        let (token, after) = first_token(rest)?;
        rest = after;
        Some(token)
    })
}

fn first_token(text: &[u8]) -> Option<(Token<'_>, &[u8])> {
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    if let Some((contents, after)) = long_string(text) {
        return Some((Token::Text(contents), after));
    }
    match text {
        [] => None,
        [first, ..] if is_letter(*first) => {
            let (word, after) = split_while(text, is_letter);
            Some((Token::Word(word), after))
        }
        [quote @ (b'"' | b'\''), inner @ ..] => {
            let mut end = 0;
            while inner.get(end)? != quote {
                end += 1 + usize::from(inner[end] == b'\\');
            }
            Some((Token::Text(&inner[..end]), &inner[end + 1..]))
        }
        [b'=' | b'~' | b'<' | b'>', b'=', after @ ..] => Some((Token::Comparison, after)),
        [symbol, after @ ..] => Some((Token::Symbol(*symbol), after)),
    }
}

/// Returns the contents of a leading `[[…]]` or `[=[…]=]`, and the text after it.
fn long_string(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let (level, rest) = split_while(text.strip_prefix(b"[")?, |it| it == b'=');
    let inner = rest.strip_prefix(b"[")?;
    let close = [b"]", level, b"]"].concat();
    let end = inner.windows(close.len()).position(|it| it == close)?;
    Some((&inner[..end], &inner[end + close.len()..]))
}

fn after_line(text: &[u8]) -> &[u8] {
    split_while(text, |it| !matches!(it, b'\n' | b'\r')).1
}

fn split_while(text: &[u8], accepts: impl Fn(u8) -> bool) -> (&[u8], &[u8]) {
    text.split_at(text.iter().position(|&it| !accepts(it)).unwrap_or(text.len()))
}
