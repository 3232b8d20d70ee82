//! Splits JSON Lines into rows of named cells.

use std::io::{self, BufReader, Cursor, Read};

use super::layout::{Cell, Fields, Rows};
use super::lines::{Line, Lines};
use super::long_value::{LongValue, describe};
use super::{Options, at_line};
use crate::Result;
use crate::import::{Import, state};
use crate::rows::scanner::{Moved, split_row};
use crate::rows::{excerpt, json};

pub(super) struct JsonLines<'a> {
    lines: Lines<'a>,
    import: &'a Import,
    is_table: bool,
}

impl<'a> JsonLines<'a> {
    pub(super) fn new(lines: Lines<'a>, options: &Options, import: &'a Import) -> Self {
        Self { lines, import, is_table: options.table.is_some() }
    }

    /// Reads the line with this first fragment, and moves its value into a temporary file.
    fn long_row(&mut self, Line { number: line, text, continues }: Line) -> Result<Fields> {
        let (file, start) = (
            state::temporary_file(&self.import.state_directory)?,
            text.len() - trimmed(&text).len(),
        );
        let mut fragments =
            Fragments { lines: &mut self.lines, text: Cursor::new(text), continues };
        fragments.text.set_position(start as u64);
        let row = split_row(BufReader::new(fragments), &file)
            .map_err(|error| describe(error, self.import, |why| at_line(line, why)))?;
        let cells = cells(&row.rest).map_err(|why| at_line(line, why))?;
        let long_value = row.moved.map(|form| LongValue { file, is_json: form == Moved::Json });
        Ok(Fields { line, cells, long_value })
    }
}

/// Reads the fragments of one line.
struct Fragments<'a, 'b> {
    lines: &'a mut Lines<'b>,
    text: Cursor<String>,
    continues: bool,
}

impl Read for Fragments<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.continues
            && self.text.position() == self.text.get_ref().len() as u64
            && let Some(next) = self.lines.next().map_err(io::Error::other)?
        {
            (self.text, self.continues) = (Cursor::new(next.text), next.continues);
        }
        self.text.read(buffer)
    }
}

/// Removes the white space at the start of a line. Files that were joined also have a byte order mark there.
fn trimmed(line: &str) -> &str {
    line.trim_start_matches('\u{feff}').trim_start()
}

impl Rows for JsonLines<'_> {
    fn next(&mut self) -> Result<Option<Fields>> {
        while let Some(mut line) = self.lines.next()? {
            if line.continues && !self.is_table && trimmed(&line.text).starts_with('{') {
                return self.long_row(line).map(Some);
            }
            self.lines.complete(&mut line)?;
            let text = trimmed(&line.text).trim_end();
            if !text.is_empty() {
                let cells = cells(text).map_err(|why| at_line(line.number, why))?;
                return Ok(Some(Fields { line: line.number, cells, long_value: None }));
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
