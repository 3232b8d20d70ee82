//! Keeps the cells of a CSV file text when a spreadsheet opens it.
//!
//! A spreadsheet evaluates `=A1`, drops the zeros of `007`, rounds long numbers, and turns `1-2` and `MARCH1` into
//! dates. Quotes do not prevent that, but a leading apostrophe does. An import removes the apostrophe again.

use std::borrow::Cow;

const GUARD: char = '\'';

/// Excel shows and saves longer integers with an exponent.
const DIGITS_MAX: usize = 11;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// The text as a cell, with an apostrophe and in quotes where it needs them.
pub(super) fn cell(text: &str) -> Cow<'_, str> {
    let text: Cow<'_, str> =
        if needs_guard(text) { format!("{GUARD}{text}").into() } else { text.into() };
    if text.contains([',', ';', '"', '\t', '\r', '\n']) || text.ends_with(' ') {
        return format!("\"{}\"", text.replace('"', "\"\"")).into();
    }
    text
}

/// Removes the apostrophe that [`cell`] has added.
pub(crate) fn unguarded(text: &str) -> &str {
    text.strip_prefix(GUARD).filter(|rest| needs_guard(rest)).unwrap_or(text)
}

/// Whether a spreadsheet might change the text. Only text that certainly stays as it is goes without a guard.
fn needs_guard(text: &str) -> bool {
    match text.chars().next() {
        None | Some('{' | '[' | '_') => false,
        Some('0') => text != "0",
        Some('1'..='9') => text.len() > DIGITS_MAX || !text.bytes().all(|it| it.is_ascii_digit()),
        Some(first) if first.is_alphabetic() => is_boolean(text) || may_be_date(text),
        Some(_) => true,
    }
}

fn is_boolean(text: &str) -> bool {
    ["true", "false"].iter().any(|word| text.trim_end().eq_ignore_ascii_case(word))
}

/// Whether the text has a digit, and begins with the name of a month or a day, or with an abbreviation of one.
fn may_be_date(text: &str) -> bool {
    let word = text.split(|letter: char| !letter.is_ascii_alphabetic()).next().unwrap_or_default();
    let abbreviates =
        |name: &&str| name.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    word.len() >= 3
        && MONTHS.iter().chain(&WEEKDAYS).any(abbreviates)
        && text.contains(|letter: char| letter.is_ascii_digit())
}
