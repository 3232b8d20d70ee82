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

/// The months in German, French, Spanish, Italian, Portuguese and Dutch.
const OTHER_MONTHS: &str = "januar jänner februar märz mrz april mai juni juli august september oktober november dezember \
    janvier février mars avril juin juillet août septembre octobre novembre décembre \
    enero febrero marzo abril mayo junio julio agosto septiembre octubre noviembre diciembre \
    gennaio febbraio aprile maggio giugno luglio settembre ottobre dicembre \
    janeiro fevereiro março maio junho julho setembro outubro novembro dezembro \
    januari februari maart mrt mei augustus";

/// The truth values in English and in those languages.
const BOOLEANS: &str =
    "true false wahr falsch vrai faux verdadero falso vero verdadeiro waar onwaar";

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
        Some(first) if first.is_alphabetic() => {
            is_boolean(text) || may_be_date(text) || may_be_foreign_date(text)
        }
        Some(_) => true,
    }
}

fn is_boolean(text: &str) -> bool {
    BOOLEANS.split(' ').any(|word| text.trim_end().eq_ignore_ascii_case(word))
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

/// Whether the text is a month in another language, or its abbreviation, followed by numbers.
fn may_be_foreign_date(text: &str) -> bool {
    let (word, rest) =
        text.split_at(text.find(|it: char| !it.is_alphabetic()).unwrap_or(text.len()));
    rest.starts_with(|it: char| it.is_ascii_digit() || " .-/".contains(it))
        && rest.contains(|it: char| it.is_ascii_digit())
        && word.chars().count() >= 3
        && {
            let word = word.to_lowercase();
            OTHER_MONTHS.split(' ').any(|month| month.starts_with(&word))
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_and_booleans_of_other_languages_are_guarded() {
        for text in ["Okt 24", "Mär 24", "WAHR", "févr. 2024", "dic-24", "Falso"] {
            assert_eq!(cell(text), format!("'{text}"));
            assert_eq!(unguarded(&cell(text)), text);
        }
        for text in ["set:1", "order 24", "Oktober", "wahrlich"] {
            assert_eq!(cell(text), text);
        }
    }
}
