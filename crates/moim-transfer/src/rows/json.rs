//! Splits a JSON object or array into the text of its parts.
//!
//! A parsed number could lose digits, and a parsed map would hide a repeated name. The parts therefore stay text.

use serde::de::IgnoredAny;

/// A string as JSON.
pub(crate) fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("every string has a JSON form")
}

/// The text that a JSON string holds. Any other value is returned as it is written.
pub(crate) fn unquoted(json: &str) -> Result<String, String> {
    if json.starts_with('"') {
        serde_json::from_str(json).map_err(describe)
    } else {
        Ok(json.into())
    }
}

/// The names of an object's members, each with the JSON of its value.
pub(crate) fn members(json: &str) -> Result<Vec<(String, &str)>, String> {
    let parts = parts(json, '{', "expected a JSON object")?;
    parts.as_chunks().0.iter().map(|[name, value]| Ok((unquoted(name)?, *value))).collect()
}

/// The JSON of each item of an array.
pub(crate) fn items(json: &str) -> Result<Vec<&str>, String> {
    parts(json, '[', "expected a JSON array")
}

fn parts<'a>(json: &'a str, opening: char, expected: &str) -> Result<Vec<&'a str>, String> {
    let mut rest = json.trim_start().strip_prefix(opening).ok_or(expected)?;
    serde_json::from_str::<IgnoredAny>(json).map_err(describe)?;
    let mut parts = Vec::new();
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        if rest.starts_with(['}', ']']) || values.next().transpose().map_err(describe)?.is_none() {
            return Ok(parts);
        }
        let (part, after) = rest.split_at(values.byte_offset());
        parts.push(part);
        rest = after;
    }
}

/// Describes an error without its line, which the caller knows better.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn describe(error: serde_json::Error) -> String {
    let text = error.to_string();
    let cause = text.rsplit_once(" at line ").map_or(&*text, |(cause, _)| cause);
    let cause = crate::text::visible(cause.as_bytes());
    format!("invalid JSON at column {}: {cause}", error.column())
}
