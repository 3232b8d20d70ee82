//! The functions of Lua's `string` library whose originals could take too much time or memory.

use std::ops::Range;

use mlua::{MultiValue, Value};

use super::given::{Call, Fault, Given, Library, one};
use super::pattern::{Capture, Matcher, Unmatched};

pub(super) const LIBRARY: &[(&str, Library)] = &[
    ("find", find),
    ("match", matching),
    ("gmatch", next_match),
    ("gsub", gsub),
    ("scan", scan),
    ("rep", rep),
    ("reverse", |call| mapped(call, <[u8]>::reverse)),
    ("upper", |call| mapped(call, <[u8]>::make_ascii_uppercase)),
    ("lower", |call| mapped(call, <[u8]>::make_ascii_lowercase)),
];

/// The bytes that make a pattern more than plain text.
const SPECIALS: &[u8] = b"^$*+?.([%-";

fn mapped(call: &Call<'_>, change: fn(&mut [u8])) -> Given<MultiValue> {
    let mut text = Vec::new();
    call.append(&mut text, &call.text(1)?.as_bytes())?;
    change(&mut text);
    one(call.string(text)?)
}

fn rep(call: &Call<'_>) -> Given<MultiValue> {
    let text = call.text(1)?;
    let count = usize::try_from(call.integer(2)?).unwrap_or(0);
    let bytes = text.as_bytes().len().saturating_mul(count);
    call.reserve(bytes)?;
    one(call.string(text.as_bytes().repeat(if bytes == 0 { 0 } else { count }))?)
}

/// The offset at which a search begins. `from` counts from 1, or from the end if it is negative.
fn begin(text: &[u8], from: i64) -> usize {
    let length = i64::try_from(text.len()).unwrap_or(i64::MAX);
    let from = if from < 0 { length.saturating_add(from) } else { from - 1 };
    usize::try_from(from.clamp(0, length)).unwrap_or(0)
}

/// A match of a pattern.
struct Match {
    whole: Range<usize>,
    /// The captures, or the whole match if the pattern has none.
    captures: Vec<Capture>,
    has_captures: bool,
}

/// Runs a search with a matcher, and charges for its steps.
fn search(
    call: &Call<'_>,
    text: &[u8],
    pattern: &[u8],
    run: impl FnOnce(&mut Matcher<'_>) -> Result<Option<Range<usize>>, Unmatched>,
) -> Given<Option<Match>> {
    let charge = |steps| call.charge(steps).is_ok();
    let mut matcher = Matcher::new(text, pattern, &charge);
    let found = run(&mut matcher).and_then(|whole| {
        let Some(whole) = whole else { return Ok(None) };
        let captures = matcher.captures(&whole)?;
        Ok(Some(Match { whole, captures, has_captures: matcher.has_captures() }))
    });
    // If a limit ended the search, this charge raises its error.
    call.charge(matcher.uncharged)?;
    found.map_err(|why| match why {
        Unmatched::Malformed(why) => Fault::said(why),
        Unmatched::OutOfSteps => Fault::said("the pattern takes too many steps"),
    })
}

/// The results of a function: some positions, followed by captures.
fn results(
    call: &Call<'_>,
    positions: &[usize],
    text: &[u8],
    captures: &[Capture],
) -> Given<MultiValue> {
    let position = |at: usize| Value::Integer(i64::try_from(at).unwrap_or(i64::MAX));
    let mut results = MultiValue::with_capacity(positions.len() + captures.len());
    results.extend(positions.iter().copied().map(position));
    for capture in captures {
        results.push_back(match *capture {
            Capture::Text(from, to) => call.string(&text[from..to])?,
            Capture::Place(at) | Capture::Open(at) => position(at + 1),
        });
    }
    Ok(results)
}

fn find(call: &Call<'_>) -> Given<MultiValue> {
    let (text, pattern) = (call.text(1)?.as_bytes(), call.text(2)?.as_bytes());
    let from = begin(&text, call.integer_or(3, 1)?);
    let plain = !matches!(call.get(4), Value::Nil | Value::Boolean(false));
    call.charge_bytes(pattern.len())?;
    if plain || !pattern.iter().any(|byte| SPECIALS.contains(byte)) {
        // This search takes linear time, so it can be charged afterwards for what it has scanned.
        let found = match *pattern {
            [byte] => memchr::memchr(byte, &text[from..]),
            _ => memchr::memmem::find(&text[from..], &pattern),
        };
        call.charge_bytes(found.unwrap_or(text.len() - from))?;
        let Some(at) = found.map(|at| from + at) else { return one(Value::Nil) };
        return results(call, &[at + 1, at + pattern.len()], &text, &[]);
    }
    let found = search(call, &text, &pattern, |matcher| matcher.find(from))?;
    let Some(Match { whole, captures, has_captures }) = found else { return one(Value::Nil) };
    let captures = if has_captures { captures.as_slice() } else { &[] };
    results(call, &[whole.start + 1, whole.end], &text, captures)
}

fn matching(call: &Call<'_>) -> Given<MultiValue> {
    let (text, pattern) = (call.text(1)?.as_bytes(), call.text(2)?.as_bytes());
    let from = begin(&text, call.integer_or(3, 1)?);
    match search(call, &text, &pattern, |matcher| matcher.find(from))? {
        Some(found) => results(call, &[], &text, &found.captures),
        None => one(Value::Nil),
    }
}

/// One iteration of `gmatch`. Returns the offset for the next iteration and the captures, or nil.
fn next_match(call: &Call<'_>) -> Given<MultiValue> {
    let (text, pattern) = (call.text(1)?.as_bytes(), call.text(2)?.as_bytes());
    let from = usize::try_from(call.integer(3)?).unwrap_or(usize::MAX);
    let found = search(call, &text, &pattern, |matcher| {
        for begin in from..=text.len() {
            if let Some(end) = matcher.at(begin, 0)? {
                return Ok(Some(begin..end));
            }
        }
        Ok(None)
    })?;
    let Some(Match { whole, captures, .. }) = found else { return one(Value::Nil) };
    results(call, &[whole.end + usize::from(whole.is_empty())], &text, &captures)
}

/// `gsub` with a string as the replacement.
///
/// With a function or a table, it only checks the arguments, and returns the text and the maximum
/// number of replacements. The prelude then does the work, so that Rust never calls into a script:
/// such calls could nest until the native stack overflows.
fn gsub(call: &Call<'_>) -> Given<MultiValue> {
    let (subject, pattern) = (call.text(1)?, call.text(2)?.as_bytes());
    let count_max = call.integer_or(4, i64::MAX)?;
    let template = match call.get(3) {
        Value::String(_) | Value::Integer(_) | Value::Number(_) => call.text(3)?.as_bytes(),
        Value::Function(_) | Value::Table(_) => {
            let checked = vec![Value::String(subject), Value::Integer(count_max)];
            return Ok(MultiValue::from_vec(checked));
        }
        _ => return Err(call.bad(3, "string/function/table expected")),
    };
    let text = subject.as_bytes();
    let (mut at, mut count, mut out) = (0, 0, Vec::new());
    while count < count_max
        && let Some(found) = next_replaced(call, &text, &pattern, at)?
    {
        call.append(&mut out, &text[at..found.whole.start])?;
        expand(call, &template, &text, &found, &mut out)?;
        count += 1;
        // After an empty match, the next byte is copied unchanged.
        at = found.whole.end + usize::from(found.whole.is_empty());
        out.extend_from_slice(text.get(found.whole.end..at).unwrap_or_default());
    }
    call.append(&mut out, text.get(at..).unwrap_or_default())?;
    Ok(MultiValue::from_vec(vec![call.string(out)?, Value::Integer(count)]))
}

/// The next match that `gsub` replaces. An anchored pattern matches only once.
fn next_replaced(call: &Call<'_>, text: &[u8], pattern: &[u8], at: usize) -> Given<Option<Match>> {
    if at > text.len() || at > 0 && pattern.first() == Some(&b'^') {
        return Ok(None);
    }
    search(call, text, pattern, |matcher| matcher.find(at))
}

/// One iteration of the prelude's `gsub`. Returns the match's offsets and captures, or nil.
fn scan(call: &Call<'_>) -> Given<MultiValue> {
    let (text, pattern) = (call.text(1)?.as_bytes(), call.text(2)?.as_bytes());
    let from = usize::try_from(call.integer(3)?).unwrap_or(usize::MAX);
    match next_replaced(call, &text, &pattern, from)? {
        Some(found) => results(call, &[found.whole.start, found.whole.end], &text, &found.captures),
        None => one(Value::Nil),
    }
}

/// Appends a replacement, in which `%0` stands for the match and `%1` to `%9` for its captures.
fn expand(
    call: &Call<'_>,
    mut template: &[u8],
    text: &[u8],
    found: &Match,
    out: &mut Vec<u8>,
) -> Given<()> {
    while let Some(escape) = memchr::memchr(b'%', template) {
        call.charge(1)?;
        call.append(out, &template[..escape])?;
        // After a final `%`, Lua 5.1 reads the string's terminating zero.
        match template.get(escape + 1).copied().unwrap_or(0) {
            b'0' => call.append(out, &text[found.whole.clone()])?,
            digit @ b'1'..=b'9' => match found.captures.get(usize::from(digit - b'1')) {
                Some(&Capture::Text(from, to)) => call.append(out, &text[from..to])?,
                Some(Capture::Place(at) | Capture::Open(at)) => {
                    call.append(out, (at + 1).to_string().as_bytes())?;
                }
                None => return Err(Fault::said("invalid capture index")),
            },
            other => out.push(other),
        }
        template = template.get(escape + 2..).unwrap_or_default();
    }
    call.append(out, template)
}
