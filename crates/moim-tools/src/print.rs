//! Formats tables, sizes and untrusted text. This is the only module that writes to standard output
//! and standard error.

use std::io::{self, IsTerminal as _, Write as _};

pub(crate) use moim_api::words::{bytes, counted, visible};
pub use moim_transfer::Progress;
use serde::Serialize;
use unicode_width::UnicodeWidthStr as _;

use crate::ending::Trouble;

/// Whether standard output still has a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// The reader still accepts output.
    There,
    /// The reader has closed the pipe, as `head` does. This is no error, but the command can stop.
    Gone,
}

/// Writes bytes to standard output. The command fails if they cannot be written, for example to a
/// full disk.
pub fn raw(bytes: &[u8]) -> Result<Reader, Trouble> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(Reader::There),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Reader::Gone),
        Err(error) => Err(Trouble::failed(format!(
            "cannot write to standard output, so the output is incomplete: {error}"
        ))),
    }
}

/// Writes a line to standard output.
pub fn line(text: &str) -> Result<Reader, Trouble> {
    raw(format!("{text}\n").as_bytes())
}

/// Writes a document to standard output, on one line.
pub fn json(document: &impl Serialize) -> Result<Reader, Trouble> {
    raw(json_line(document).as_bytes())
}

/// Formats a document as one line, including the line's end.
pub(crate) fn json_line(document: &impl Serialize) -> String {
    serde_json::to_string(document).expect("all maps in documents have string keys") + "\n"
}

/// Writes a line to standard error.
pub fn note(text: &str) {
    io::stderr().lock().write_all(format!("{text}\n").as_bytes()).ok();
}

/// Whether standard output is a terminal.
pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Rows as aligned columns; the first row is the heading. A column of numbers is aligned to the right.
pub fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let layout: Vec<(usize, bool)> = (0..columns).map(|at| column(rows, at)).collect();
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, (width, to_right)) in row.iter().zip(&layout) {
            let padding = " ".repeat(width - cell.width());
            let (before, after) =
                if *to_right { (padding.as_str(), "") } else { ("", padding.as_str()) };
            line.push_str(before);
            line.push_str(cell);
            line.push_str(after);
            line.push_str("  ");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

fn column(rows: &[Vec<String>], at: usize) -> (usize, bool) {
    let cells = || rows.iter().filter_map(move |row| row.get(at));
    let width = cells().map(|cell| cell.width()).max().unwrap_or(0);
    let number =
        |cell: &String| cell.starts_with(|first: char| first.is_ascii_digit() || first == '–');
    let addresses = cells().any(|cell| cell.contains(':'));
    // An id may consist of digits, but no number has a leading zero or as many digits.
    let ids = cells().any(|cell| {
        let digits = cell.bytes().take_while(u8::is_ascii_hexdigit).count();
        digits == 16 || digits > 1 && cell.starts_with('0')
    });
    (width, !addresses && !ids && cells().skip(1).all(number))
}

/// Formats a fraction as a percentage.
pub(crate) fn percent(part: f64) -> String {
    format!("{:.1} %", part * 100.0)
}

/// Formats a rate, with one decimal if it is small.
pub(crate) fn rate(per_second: f64) -> String {
    if per_second < 10.0 { format!("{per_second:.1}") } else { format!("{per_second:.0}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let row = |cells: [&str; 3]| cells.map(str::to_owned).to_vec();
        let text =
            table(&[row(["node", "keys", "zone"]), row(["a", "10", "z1"]), row(["bcd", "9", ""])]);
        assert_eq!(text, "node  keys  zone\na       10  z1\nbcd      9\n");
        let ids = ["node", "00000001 *", "00000002"].map(|cell| vec![cell.to_owned()]);
        assert_eq!(table(&ids), "node\n00000001 *\n00000002\n");
    }

    #[test]
    fn a_korean_letter_takes_two_columns() {
        let rows = [["zone", "state"], ["서울가", "up"], ["a", "up"]];
        let text = table(&rows.map(|row| row.map(str::to_owned).to_vec()));
        assert_eq!(text, "zone    state\n서울가  up\na       up\n");
    }
}
