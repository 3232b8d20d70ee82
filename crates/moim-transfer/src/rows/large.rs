//! Writes the row of a value that arrives in pieces. A first pass over the pieces chooses between text and base64.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_api::record::{KeyRecord, ValueType};
use moim_commands::Content;

use super::{Base64, Row, Spelling, collection, json};
use crate::pieces::Visit;
use crate::{Error, Result};

/// Stands for the value in a row. CSV puts it in quotes, and no later column contains it.
const PLACEHOLDER: &str = "[,";

/// The text around the entries of a stream.
const STREAM_START: &str = "{\"entries\":[";
const STREAM_END: &str = "],\"last_id\":";

/// Passes all pieces of a value to a visitor. Each call gives the same pieces.
pub(crate) type Pieces<'a> = &'a dyn Fn(Visit<'_>) -> Result<()>;

/// Writes the row, and returns false if the value has no pieces. `check_length` gets the bytes of a collection's JSON so far.
pub(crate) fn write(
    (namespace, record): (&str, &KeyRecord),
    pieces: Pieces<'_>,
    is_csv: bool,
    check_length: impl Fn(u64) -> Result<()>,
    out: &mut dyn FnMut(&[u8]) -> Result<()>,
) -> Result<bool> {
    let Some((spelling, version)) = choose_spelling(record, pieces)?.zip(record.versions.first())
    else {
        return Ok(false);
    };
    let (key, key_spelling) = Spelling::choose(|spelling| spelling.write(&record.key));
    let row = Row {
        namespace: namespace.to_owned(),
        key,
        value_type: record.value_type,
        value: PLACEHOLDER.to_owned(),
        expires_ms: version.expires_ms,
        written_ms: version.written_ms,
        flags: 0,
        base64: Base64 {
            key: key_spelling == Spelling::Base64,
            value: spelling == Spelling::Base64,
        },
    };
    let mut line = Vec::new();
    (if is_csv { Row::write_csv } else { Row::write_json })(&row, &mut line);
    let line = String::from_utf8_lossy(&line);
    let (before, after) = line.rsplit_once(PLACEHOLDER).expect("the row has the placeholder");
    out(before.as_bytes())?;
    if record.value_type == ValueType::String {
        write_string(pieces, is_csv, out)?;
    } else {
        let mut bytes = 0;
        write_collection(pieces, spelling, &mut |text| {
            bytes += text.len() as u64;
            check_length(bytes)?;
            if is_csv {
                return out(text.replace('"', "\"\"").as_bytes());
            }
            let quoted = json::quoted(text);
            out(&quoted.as_bytes()[1..quoted.len() - 1])
        })?;
    }
    out(after.as_bytes()).map(|()| true)
}

fn choose_spelling(record: &KeyRecord, pieces: Pieces<'_>) -> Result<Option<Spelling>> {
    // Only a bitmap is a string in pieces.
    if record.value_type == ValueType::String {
        return Ok(Some(Spelling::Base64));
    }
    let mut spelling = None;
    pieces(&mut |piece| {
        if spelling != Some(Spelling::Base64) {
            spelling = Some(
                collection::write(&piece, Spelling::Text)
                    .map_or(Spelling::Base64, |_| Spelling::Text),
            );
        }
        Ok(())
    })?;
    Ok(spelling)
}

fn write_string(
    pieces: Pieces<'_>,
    mut needs_guard: bool,
    out: &mut dyn FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let mut rest = Vec::new();
    pieces(&mut |piece| {
        if let Content::String(bytes) = piece {
            rest.extend_from_slice(&bytes);
        }
        let text = STANDARD.encode(rest.drain(..rest.len() / 3 * 3));
        // A spreadsheet would take some first characters for a formula or a number.
        if text
            .bytes()
            .next()
            .is_some_and(|first| std::mem::take(&mut needs_guard) && !first.is_ascii_alphabetic())
        {
            out(b"'")?;
        }
        out(text.as_bytes())
    })?;
    out(STANDARD.encode(rest).as_bytes())
}

fn write_collection(
    pieces: Pieces<'_>,
    spelling: Spelling,
    out: &mut dyn FnMut(&str) -> Result<()>,
) -> Result<()> {
    let (mut last_end, mut separator) = (None, "");
    pieces(&mut |piece| {
        let text = collection::write(&piece, spelling);
        let text = text.ok_or_else(|| {
            Error::failed("the node has returned two values for one part of a key")
        })?;
        let (start, end) = match piece {
            Content::Stream(_) => {
                (STREAM_START.len(), text.rfind(STREAM_END).expect("a stream has a last id"))
            }
            _ => (1, text.len() - 1),
        };
        if last_end.replace(text[end..].to_owned()).is_none() {
            out(&text[..start])?;
        }
        if start < end {
            out(std::mem::replace(&mut separator, ","))?;
        }
        out(&text[start..end])
    })?;
    out(&last_end.unwrap_or_default())
}
