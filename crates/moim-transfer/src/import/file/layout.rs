//! Makes keys of the rows of a text file. The rows have the columns of an export, or those of an ordinary table.

use std::collections::BTreeMap;

use moim_api::record::{Bytes, KeyRecord, ValueType};
use moim_commands::Content;
use moim_core::object::SIBLINGS_MAX;

use super::long_value::LongValue;
use super::{Entries, Table, TableValue};
use crate::import::entry::{Entry, Item, Place};
use crate::import::{Import, now_ms};
use crate::rows::{COLUMNS, Row, excerpt, json};
use crate::{Error, Result};

/// The most different warnings about one file.
const WARNINGS_MAX: usize = 20;

/// The most rows of one key. An export can have the siblings of several replicas.
const ROWS_OF_KEY_MAX: usize = 16 * SIBLINGS_MAX;

/// First cells that spreadsheets give to a row of sums.
const TOTALS: [&str; 6] = ["total", "totals", "grand total", "sum", "합계", "총계"];

pub(super) enum Cell {
    Text(String),
    /// A JSON number, boolean, array or object, as it is written.
    Json(String),
    Null,
}

/// A row with the names of its cells.
pub(super) struct Fields {
    pub(super) line: u64,
    pub(super) cells: Vec<(String, Cell)>,
    /// The text of the column `value`, if it is long. Its cell is then empty.
    pub(super) long_value: Option<LongValue>,
}

/// The rows of a text file.
pub(super) trait Rows {
    fn next(&mut self) -> Result<Option<Fields>>;

    fn warnings(&self) -> Vec<String>;
}

/// Compares the names of columns without regard to case and surrounding spaces.
pub(super) fn same_name(a: &str, b: &str) -> bool {
    let (a, b) = (a.trim(), b.trim());
    a.eq_ignore_ascii_case(b) || !a.is_ascii() && a.to_lowercase() == b.to_lowercase()
}

impl Cell {
    fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Json(text) => Some(text),
            Self::Null => None,
        }
    }
}

impl Fields {
    /// The cell of a column. A column with exactly this name is preferred.
    fn cell(&self, name: &str) -> Option<&Cell> {
        let exact = self.cells.iter().find(|(column, _)| column == name);
        let cell = exact.or_else(|| self.cells.iter().find(|(column, _)| same_name(column, name)));
        cell.map(|(_, cell)| cell)
    }

    fn required(&self, name: &str) -> Result<&str, String> {
        let text = self.cell(name).and_then(Cell::text);
        text.ok_or_else(|| format!("{} is missing or null", excerpt(name.as_bytes())))
    }
}

pub(super) struct Layout<'a, R> {
    rows: R,
    table: Option<&'a Table>,
    import: &'a Import,
    now_ms: u64,
    /// The row after the last entry, and whether it can be a sibling.
    ahead: Option<(Entry, bool)>,
    /// Each warning with the first line that it concerns, and the number of such lines.
    warnings: BTreeMap<String, (u64, u64)>,
    has_rows: bool,
}

impl<'a, R: Rows> Layout<'a, R> {
    pub(super) fn new(rows: R, table: Option<&'a Table>, import: &'a Import) -> Self {
        let warnings = BTreeMap::new();
        Self { rows, table, import, now_ms: now_ms(), ahead: None, warnings, has_rows: false }
    }

    /// Reads one row, and returns whether it can be a sibling.
    fn row(&mut self) -> Result<Option<(Entry, bool)>> {
        let Some(fields) = self.rows.next()? else { return Ok(None) };
        self.has_rows = true;
        let place = Place::Line(fields.line);
        let row = match self.table {
            Some(table) => self
                .of_table(table, &fields)
                .map(|item| (String::new(), item, false))
                .map_err(Error::failed),
            None => self.of_export(fields),
        };
        let (namespace, item, may_be_sibling) = row.map_err(|error| error.context(place))?;
        Ok(Some((Entry { namespace, place: Some(place), item }, may_be_sibling)))
    }

    /// Checks the columns of an export's row, and parses them.
    fn parse(&mut self, fields: &Fields) -> Result<Row, String> {
        if fields.cell("key").is_none() || fields.cell("value").is_none() {
            return Err(
                "the row needs a \"key\" and a \"value\"; for an ordinary table, name the \
                        column of its keys with --key-column"
                    .to_owned(),
            );
        }
        for (at, (name, _)) in fields.cells.iter().enumerate() {
            if !COLUMNS.iter().any(|column| same_name(name, column)) {
                let name = excerpt(name.as_bytes());
                self.warn(
                    fields.line,
                    format!("the column {name} is unknown, and is not imported"),
                );
            } else if fields.cells[..at].iter().any(|(earlier, _)| same_name(earlier, name)) {
                return Err(format!("the column {} occurs twice", excerpt(name.as_bytes())));
            }
        }
        let row = Row::parse(|name| fields.cell(name).and_then(Cell::text))?;
        if row.key.is_empty() && fields.cell("base64").is_none() {
            self.warn(fields.line, "the key is empty".to_owned());
        }
        if row.flags != 0 && row.value_type != ValueType::String {
            return Err("only a string can have \"flags\"".to_owned());
        }
        Ok(row)
    }

    fn of_export(&mut self, mut fields: Fields) -> Result<(String, Item, bool)> {
        let mut row = self.parse(&fields).map_err(Error::failed)?;
        let (flags, expires_ms) = (row.flags, row.expires_ms);
        let is_string = row.value_type == ValueType::String;
        let namespace = std::mem::take(&mut row.namespace);
        match fields.long_value.take() {
            Some(value) if is_string => row.value = value.into_text(self.import)?,
            Some(value) => {
                return Ok((namespace, value.into_item(&row, self.import, self.now_ms)?, false));
            }
            None => {}
        }
        let (key, content) = row.into_content().map_err(Error::failed)?;
        let mut item = Item::of(key, content, expires_ms, self.now_ms);
        if let Item::Record(record) = &mut item {
            record.versions[0].flags = flags;
        }
        Ok((namespace, item, is_string && fields.cell("written_ms").is_some()))
    }

    fn of_table(&mut self, table: &Table, fields: &Fields) -> Result<Item, String> {
        let mut key = table.key_prefix.clone();
        for (at, column) in table.key_columns.iter().enumerate() {
            let part = fields.required(column)?;
            if part.trim().is_empty() {
                return Err(format!("the key column {} is empty", excerpt(column.as_bytes())));
            }
            if part.trim() != part {
                self.warn(fields.line, "the spaces around a key are imported with it".to_owned());
            }
            if TOTALS.iter().any(|total| same_name(part, total)) {
                self.warn(
                    fields.line,
                    "a row that looks like a total is imported as a key".to_owned(),
                );
            }
            key.push_str(if at == 0 { "" } else { ":" });
            key.push_str(part);
        }
        let copy = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let content = match &table.value {
            TableValue::Column(column) => Content::String(copy(fields.required(column)?)),
            TableValue::Json => Content::String(json_object(fields).into()),
            TableValue::Hash => {
                if fields.cells.iter().any(|(_, cell)| cell.text().is_none()) {
                    self.warn(fields.line, "a null gives no field in the hash".to_owned());
                }
                let cells = fields.cells.iter();
                Content::Hash(
                    cells.filter_map(|(name, it)| Some((copy(name), copy(it.text()?)))).collect(),
                )
            }
        };
        Ok(Item::of(key.into(), content, 0, self.now_ms))
    }

    fn warn(&mut self, line: u64, warning: String) {
        if self.warnings.len() < WARNINGS_MAX || self.warnings.contains_key(&warning) {
            self.warnings.entry(warning).or_insert((line, 0)).1 += 1;
        }
    }
}

fn json_object(fields: &Fields) -> String {
    let member = |(name, cell): &(String, Cell)| match cell {
        Cell::Text(text) => format!("{}:{}", json::quoted(name), json::quoted(text)),
        Cell::Json(value) => format!("{}:{value}", json::quoted(name)),
        Cell::Null => format!("{}:null", json::quoted(name)),
    };
    format!("{{{}}}", fields.cells.iter().map(member).collect::<Vec<_>>().join(","))
}

/// Joins two rows of one key.
fn with_sibling(first: Item, second: Item) -> Item {
    match (first, second) {
        (Item::Record(mut record), Item::Record(KeyRecord { versions, .. })) => {
            record.versions.extend(versions);
            if record.versions.len() <= ROWS_OF_KEY_MAX {
                return Item::of_record(record);
            }
            let detail = format!("the key has more than {ROWS_OF_KEY_MAX} rows");
            Item::Unsupported { key: record.key, reason: "too many siblings", detail }
        }
        (first, Item::Expired(_)) => first,
        (first, second) => {
            if matches!(first, Item::Unsupported { .. }) {
                first
            } else {
                second
            }
        }
    }
}

impl<R: Rows> Entries for Layout<'_, R> {
    fn next(&mut self) -> Result<Option<Entry>> {
        let first = match self.ahead.take() {
            Some(row) => Some(row),
            None => self.row()?,
        };
        let Some((mut entry, true)) = first else { return Ok(first.map(|(entry, _)| entry)) };
        loop {
            match self.row()? {
                Some((next, true))
                    if next.namespace == entry.namespace && next.item.key() == entry.item.key() =>
                {
                    entry.item = with_sibling(entry.item, next.item);
                }
                other => {
                    self.ahead = other;
                    return Ok(Some(entry));
                }
            }
        }
    }

    fn warnings(&self) -> Vec<String> {
        let mut all = self.rows.warnings();
        all.extend((!self.has_rows).then(|| "the file has no rows".to_owned()));
        all.extend(self.warnings.iter().map(|(warning, (line, count))| match count - 1 {
            0 => format!("line {line}: {warning}"),
            more => format!("line {line} and {more} more: {warning}"),
        }));
        all
    }
}
