//! Splits JSON Lines into rows of named cells.

use super::at_line;
use super::layout::{Cell, Fields, Rows};
use super::lines::Lines;
use crate::Result;
use crate::rows::{excerpt, json};

pub(super) struct JsonLines<'a> {
    lines: Lines<'a>,
}

impl<'a> JsonLines<'a> {
    pub(super) fn new(lines: Lines<'a>) -> Self {
        Self { lines }
    }
}

impl Rows for JsonLines<'_> {
    fn next(&mut self) -> Result<Option<Fields>> {
        while let Some(line) = self.lines.next()? {
            // Files that were joined have a byte order mark in the middle.
            let text = line.text.trim_start_matches('\u{feff}').trim();
            if !text.is_empty() {
                let cells = cells(text).map_err(|why| at_line(line.number, why))?;
                return Ok(Some(Fields { line: line.number, cells }));
            }
        }
        Ok(None)
    }

    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
}

fn cells(text: &str) -> Result<Vec<(String, Cell)>, String> {
    if text.starts_with('[') || text == "{" {
        return Err(
            "JSON Lines has one whole object on each line; convert an array with `jq -c '.[]'`, \
                    and objects that span several lines with `jq -c .`"
                .to_owned(),
        );
    }
    let members =
        json::members(text).map_err(|why| format!("{why} in {}", excerpt(text.as_bytes())))?;
    let mut names: Vec<&str> = members.iter().map(|(name, _)| &**name).collect();
    names.sort_unstable();
    if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("the name {} occurs twice", excerpt(pair[0].as_bytes())));
    }
    let cell = |value: &str| match value {
        "null" => Ok(Cell::Null),
        _ if value.starts_with('"') => json::unquoted(value).map(Cell::Text),
        _ => Ok(Cell::Json(value.to_owned())),
    };
    members.into_iter().map(|(name, value)| Ok((name, cell(value)?))).collect()
}
