//! The text of a value in a row.
//!
//! | type | text |
//! |---|---|
//! | list, set | `["a","b"]` |
//! | sorted set | `{"a":1.5,"b":"inf"}` |
//! | hash | `{"name":"Ann","token":{"value":"t","expires_ms":4102444800000}}` |

use moim_api::record::{Bytes, ValueType};
use moim_commands::Content;
use serde::Deserialize;

use super::{Spelling, excerpt, json, stream};

/// Redis has 48 bits for the deadline of a field.
const FIELD_DEADLINE_MS_MAX: u64 = (1 << 48) - 1;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExpiringField {
    value: String,
    expires_ms: u64,
}

/// Returns `None` if the spelling cannot hold the value's bytes.
pub(super) fn write(content: &Content, spelling: Spelling) -> Option<String> {
    let string = |bytes: &Bytes| spelling.write(bytes).map(|text| json::quoted(&text));
    let field = |name: &Bytes, value: &Bytes, deadline_ms: u64| {
        let (name, value) = (string(name)?, string(value)?);
        Some(match deadline_ms {
            0 => format!("{name}:{value}"),
            _ => format!("{name}:{{\"value\":{value},\"expires_ms\":{deadline_ms}}}"),
        })
    };
    match content {
        Content::String(bytes) => spelling.write(bytes),
        Content::List(items) | Content::Set(items) => joined(['[', ']'], items.iter().map(string)),
        Content::SortedSet(members) => object(members.iter().map(|(member, score)| {
            // JSON has no numbers for the two infinities.
            let quote = if score.is_finite() { "" } else { "\"" };
            Some(format!("{}:{quote}{score:?}{quote}", string(member)?))
        })),
        Content::Hash(fields) => object(fields.iter().map(|(name, value)| field(name, value, 0))),
        Content::ExpiringHash(fields) => {
            object(fields.iter().map(|(name, value, deadline_ms)| field(name, value, *deadline_ms)))
        }
        Content::Stream(value) => stream::write(value, spelling),
    }
}

fn object(members: impl Iterator<Item = Option<String>>) -> Option<String> {
    joined(['{', '}'], members)
}

fn joined(brackets: [char; 2], parts: impl Iterator<Item = Option<String>>) -> Option<String> {
    let mut text = String::from(brackets[0]);
    for (at, part) in parts.enumerate() {
        if at > 0 {
            text.push(',');
        }
        text.push_str(&part?);
    }
    text.push(brackets[1]);
    Some(text)
}

pub(super) fn read(
    value_type: ValueType,
    text: String,
    spelling: Spelling,
) -> Result<Content, String> {
    let items = || -> Result<Vec<Bytes>, String> {
        json::items(&text)?.into_iter().map(|item| scalar(item, spelling)).collect()
    };
    let content = match value_type {
        ValueType::String => return spelling.read(text).map(Content::String),
        ValueType::Stream => return stream::read(&text, spelling).map(Content::Stream),
        ValueType::List => Content::List(items()?),
        ValueType::Set => {
            let members = items()?;
            check_distinct(members.iter())?;
            Content::Set(members)
        }
        ValueType::SortedSet => Content::SortedSet(members(&text, spelling, score)?),
        ValueType::Hash => {
            let fields = members(&text, spelling, |json| field(json, spelling))?.into_iter();
            Content::of_fields(fields.map(|(name, (value, ms))| (name, value, ms)).collect())
        }
    };
    if content.elements() == 0 {
        return Err("it needs at least one element".to_owned());
    }
    Ok(content)
}

fn members<T>(
    text: &str,
    spelling: Spelling,
    value: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<(Bytes, T)>, String> {
    let mut members = Vec::new();
    for (name, json) in json::members(text)? {
        members.push((spelling.read(name)?, value(json)?));
    }
    check_distinct(members.iter().map(|(name, _)| name))?;
    Ok(members)
}

fn scalar(json: &str, spelling: Spelling) -> Result<Bytes, String> {
    if json.starts_with(['{', '[']) || json == "null" {
        return Err(format!(
            "the element {} is not a string or a number",
            excerpt(json.as_bytes())
        ));
    }
    spelling.read(json::unquoted(json)?)
}

fn score(json: &str) -> Result<f64, String> {
    let text = json::unquoted(json)?;
    let score = text.parse().ok().filter(|score: &f64| !score.is_nan());
    score.ok_or_else(|| format!("the score {} is not a number", excerpt(text.as_bytes())))
}

/// The value of a hash's field, and its deadline.
fn field(json: &str, spelling: Spelling) -> Result<(Bytes, u64), String> {
    if !json.starts_with('{') {
        return Ok((scalar(json, spelling)?, 0));
    }
    let field: ExpiringField = serde_json::from_str(json).map_err(json::describe)?;
    if field.expires_ms > FIELD_DEADLINE_MS_MAX {
        return Err(format!("the deadline of a field can be at most {FIELD_DEADLINE_MS_MAX}"));
    }
    Ok((spelling.read(field.value)?, field.expires_ms))
}

fn check_distinct<'a>(names: impl Iterator<Item = &'a Bytes>) -> Result<(), String> {
    let mut names: Vec<_> = names.collect();
    names.sort_unstable();
    match names.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(format!("{} occurs twice", excerpt(pair[0]))),
        None => Ok(()),
    }
}
