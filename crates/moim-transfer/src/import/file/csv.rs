//! Splits a CSV file into rows of named cells.
//!
//! The header is the first line that has the columns which the import needs. That line also decides the separator.
//! Quoting follows RFC 4180, and is checked strictly: a lenient reader would let one stray quote swallow many rows.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write as _;

use super::layout::{Cell, Fields, Rows, same_name};
use super::lines::{FRAGMENT_BYTES, Line, Lines, check_length};
use super::long_value::LongValue;
use super::{Options, TableValue, at_line};
use crate::import::{Import, state};
use crate::rows::{excerpt, spreadsheet};
use crate::{Error, Result};

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

/// The header must be among this many first lines, unless `--header-line` names it.
const HEADER_LINES_MAX: u64 = 100;

pub(super) struct Csv<'a> {
    lines: Lines<'a>,
    import: &'a Import,
    /// Lines that were read during the search for the header.
    ahead: VecDeque<Line>,
    dialect: Dialect,
    /// The names of the columns. A name can be empty, as after a separator at the end of the line.
    header: Vec<String>,
    /// Whether an export has written the file, with apostrophes that guard its cells.
    is_export: bool,
    /// The position of the column `value`, unless the file is an ordinary table.
    value_column: Option<usize>,
    /// The text of the current row's value, if it is long.
    long_value: Option<File>,
    warnings: Vec<String>,
}

#[derive(Clone, Copy)]
struct Dialect {
    separator: char,
    /// Whether each separator is followed by a space, which is then no part of the next cell.
    is_spaced: bool,
}

impl<'a> Csv<'a> {
    pub(super) fn new(lines: Lines<'a>, options: &Options, import: &'a Import) -> Result<Self> {
        let mut csv = Self {
            lines,
            import,
            ahead: VecDeque::new(),
            dialect: Dialect { separator: ',', is_spaced: false },
            header: Vec::new(),
            is_export: false,
            value_column: None,
            long_value: None,
            warnings: Vec::new(),
        };
        let line = csv.find_header(options)?;
        let header = csv.cells()?.unwrap_or_default().1;
        let mut later_names = header.iter().skip(1).filter(|name| !name.is_empty()).peekable();
        csv.dialect.is_spaced =
            later_names.peek().is_some() && later_names.all(|it| it.starts_with(' '));
        csv.header = header.iter().map(|name| name.trim().to_owned()).collect();
        let mut names: Vec<&String> = csv.header.iter().filter(|name| !name.is_empty()).collect();
        names.sort_unstable();
        if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            let name = excerpt(pair[0].as_bytes());
            return Err(at_line(line, format!("the header has the column {name} twice")));
        }
        csv.is_export = options.table.is_none() && names.iter().any(|it| same_name(it, "base64"));
        csv.value_column =
            csv.header.iter().position(|it| options.table.is_none() && same_name(it, "value"));
        Ok(csv)
    }

    /// Moves to the header, chooses the separator, and returns the header's line.
    fn find_header(&mut self, options: &Options) -> Result<u64> {
        let wanted = wanted_columns(options);
        let mut separators = options.separator.map_or_else(|| SEPARATORS.into(), |it| vec![it]);
        let mut first_text = None;
        while let Some(line) = self.peek(0)? {
            let (number, text) = (line.number, line.text.clone());
            if let Some(separator) = declared_separator(&text).filter(|_| number == 1) {
                separators = vec![options.separator.unwrap_or(separator)];
            } else if options.header_line.is_none_or(|header| header == number)
                && let Some(separator) = self.header_separator(&separators, &wanted)?
            {
                self.dialect.separator = separator;
                if let Some((first, text)) = first_text.filter(|_| options.header_line.is_none()) {
                    self.warnings.push(format!(
                        "the header is line {number}, so the text above it is not imported (line {first}: {text})"
                    ));
                }
                return Ok(number);
            } else if !text.trim().is_empty()
                && (first_text.is_none() || options.header_line == Some(number))
            {
                first_text = Some((number, excerpt(text.trim().as_bytes())));
            }
            if number >= options.header_line.unwrap_or(HEADER_LINES_MAX) {
                break;
            }
            self.ahead.pop_front();
        }
        let Some((line, text)) = first_text else { return Err(Error::failed("the file is empty")) };
        let remedy = match options.table {
            Some(_) => "check the names, or name an unusual separator with --separator",
            None => "for an ordinary table, name the column of its keys with --key-column",
        };
        let columns: Vec<_> = wanted.iter().map(|name| excerpt(name.as_bytes())).collect();
        let columns = columns.join(" and ");
        Err(at_line(line, format!("expected a header with {columns}, but found {text}"))
            .with_remedy(remedy))
    }

    /// Returns the separator with which the next row has all wanted columns, if there is one.
    fn header_separator(&mut self, separators: &[char], wanted: &[&str]) -> Result<Option<char>> {
        let mut found: Option<(char, Vec<String>)> = None;
        for &separator in separators {
            let mut splitter = Splitter::new(Dialect { separator, is_spaced: false });
            let mut outcome = Ok(false);
            for index in 0..usize::try_from(HEADER_LINES_MAX).unwrap_or(0) {
                let Some(line) = self.peek(index)? else { break };
                outcome = splitter.feed(line);
                if outcome != Ok(false) {
                    break;
                }
            }
            let has = |name: &&str| splitter.cells.iter().any(|cell| same_name(cell, name));
            if outcome != Ok(true) || !wanted.iter().all(has) {
                continue;
            }
            if let Some((other, _)) = found.as_ref().filter(|(_, cells)| *cells != splitter.cells) {
                let message = format!("the separator could be {other:?} or {separator:?}");
                return Err(
                    at_line(self.ahead[0].number, message).with_remedy("name it with --separator")
                );
            }
            found.get_or_insert((separator, splitter.cells));
        }
        Ok(found.map(|(separator, _)| separator))
    }

    fn peek(&mut self, index: usize) -> Result<Option<&Line>> {
        while self.ahead.len() <= index
            && let Some(line) = self.lines.next()?
        {
            self.ahead.push_back(line);
        }
        Ok(self.ahead.get(index))
    }

    /// Reads a row, and returns its first line and its cells.
    fn cells(&mut self) -> Result<Option<(u64, Vec<String>)>> {
        let (mut splitter, mut first) = (Splitter::new(self.dialect), None);
        while self.peek(0)?.is_some() {
            let line = self.ahead.pop_front().expect("the line was just read");
            let first = *first.get_or_insert(line.number);
            let outcome = splitter.feed(&line);
            self.move_long_value(&mut splitter)?;
            match outcome {
                Ok(true) => return Ok(Some((first, splitter.cells))),
                Ok(false) => check_length(first, splitter.bytes())?,
                Err(why) if first == line.number => return Err(at_line(first, why)),
                Err(why) => return Err(at_line(first, format!("in line {}, {why}", line.number))),
            }
        }
        first.map_or(Ok(None), |line| Err(at_line(line, "a quote is opened and never closed")))
    }

    /// Moves the text so far of a long value into a temporary file, if it may be a collection. Such text has no guard.
    fn move_long_value(&mut self, Splitter { cells, quoted, .. }: &mut Splitter) -> Result<()> {
        let Some(text) = self.value_column.and_then(|at| cells.iter_mut().chain(quoted).nth(at))
        else {
            return Ok(());
        };
        let directory = &self.import.state_directory;
        if self.long_value.is_none()
            && text.len() > FRAGMENT_BYTES
            && text.trim_start().starts_with(['[', '{'])
        {
            self.long_value = Some(state::temporary_file(directory)?);
        }
        let Some(file) = &mut self.long_value else { return Ok(()) };
        file.write_all(text.drain(..).as_str().as_bytes()).map_err(state::failed(directory))
    }

    fn named(&self, cells: Vec<String>) -> Result<Vec<(String, Cell)>, String> {
        let named_columns =
            self.header.iter().rposition(|name| !name.is_empty()).map_or(0, |it| it + 1);
        if !(named_columns..=self.header.len()).contains(&cells.len()) {
            let row = excerpt(cells.join(&self.dialect.separator.to_string()).as_bytes());
            return Err(format!(
                "the header has {} columns, but the row {row} has {}; a cell that contains {:?} needs quotes",
                self.header.len(),
                cells.len(),
                self.dialect.separator
            ));
        }
        let is_name =
            |(name, cell): (&String, &String)| cell.trim_start_matches('\u{feff}').trim() == name;
        if self.header.iter().zip(&cells).all(is_name) {
            return Err("the row repeats the header; remove it".to_owned());
        }
        let mut named = Vec::with_capacity(cells.len());
        for (at, (name, cell)) in self.header.iter().zip(cells).enumerate() {
            if !name.is_empty() {
                let text =
                    if self.is_export { spreadsheet::unguarded(&cell).to_owned() } else { cell };
                named.push((name.clone(), Cell::Text(text)));
            } else if !cell.trim().is_empty() {
                let (column, cell) = (at + 1, excerpt(cell.as_bytes()));
                return Err(format!("column {column} holds {cell}, but has no name in the header"));
            }
        }
        Ok(named)
    }
}

impl Rows for Csv<'_> {
    fn next(&mut self) -> Result<Option<Fields>> {
        while let Some((line, cells)) = self.cells()? {
            let long_value = self.long_value.take().map(|file| LongValue { file, is_json: false });
            if long_value.is_some() || cells.iter().any(|cell| !cell.trim().is_empty()) {
                let cells = self.named(cells).map_err(|why| at_line(line, why))?;
                return Ok(Some(Fields { line, cells, long_value }));
            }
        }
        Ok(None)
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.clone()
    }
}

fn wanted_columns(options: &Options) -> Vec<&str> {
    let Some(table) = &options.table else { return vec!["key", "value"] };
    let mut wanted: Vec<&str> = table.key_columns.iter().map(String::as_str).collect();
    if let TableValue::Column(name) = &table.value {
        wanted.push(name);
    }
    wanted
}

/// The separator that a line such as `sep=;` names for Excel.
fn declared_separator(line: &str) -> Option<char> {
    let line = line.trim_end_matches(['\r', '\n']).trim_matches('"');
    let mut rest = line.strip_prefix("sep=").or_else(|| line.strip_prefix("SEP="))?.chars();
    rest.next().filter(|_| rest.next().is_none())
}

/// Splits the lines of one row into cells.
struct Splitter {
    dialect: Dialect,
    cells: Vec<String>,
    /// The text so far of a cell whose quote is still open.
    quoted: Option<String>,
    /// The text so far of a cell without quotes, if a fragment has ended in it.
    unquoted: String,
}

impl Splitter {
    fn new(dialect: Dialect) -> Self {
        Self { dialect, cells: Vec::new(), quoted: None, unquoted: String::new() }
    }

    /// The memory of the row so far.
    fn bytes(&self) -> usize {
        let cells = self.cells.iter().chain(&self.quoted).chain([&self.unquoted]);
        cells.map(|cell| cell.len() + size_of::<String>()).sum()
    }

    /// Takes the next line with its end, or a fragment. Returns whether the row is complete.
    fn feed(&mut self, line: &Line) -> Result<bool, &'static str> {
        let mut rest = &*line.text;
        let Dialect { separator, is_spaced } = self.dialect;
        let is_padding = |letter: char| letter == ' ' && separator != ' ';
        loop {
            if let Some(cell) = &mut self.quoted {
                let Some((text, after)) = rest.split_once('"') else {
                    cell.push_str(rest);
                    return Ok(false);
                };
                cell.push_str(text);
                if let Some(after) = after.strip_prefix('"') {
                    cell.push('"');
                    rest = after;
                    continue;
                }
                self.cells.extend(self.quoted.take());
                rest = after.trim_start_matches(is_padding);
            } else if self.unquoted.is_empty()
                && let Some(after) = rest.trim_start_matches(is_padding).strip_prefix('"')
            {
                (self.quoted, rest) = (Some(String::new()), after);
                continue;
            } else {
                let (cell, after) =
                    rest.split_at(rest.find([separator, '\r', '\n']).unwrap_or(rest.len()));
                self.unquoted.push_str(cell);
                if after.is_empty() && line.continues {
                    return Ok(false);
                }
                if is_spaced && !self.cells.is_empty() && self.unquoted.starts_with(' ') {
                    self.unquoted.remove(0);
                }
                self.cells.push(std::mem::take(&mut self.unquoted));
                rest = after;
            }
            match rest.strip_prefix(separator) {
                Some(after) => rest = after,
                None if rest.trim_end_matches(['\r', '\n']).is_empty() => return Ok(true),
                None => {
                    return Err(
                        "text follows a closing quote; write a quote inside quotes as \"\"",
                    );
                }
            }
        }
    }
}
