//! Cursors and pages of `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! A scan visits elements in the order of a hash of their names, and a cursor is the lowest hash that it has not visited.
//! That order depends on nothing else. So a cursor is valid on every node and after any change of the collection, and a
//! scan returns every element that is present from its first page to its last.

use moim_core::object::{Contents, Element};

use crate::glob::{Glob, PATTERN_BYTES_MAX};
use crate::work::{Work, charge_bytes};
use crate::{Arguments, Keys, Reply, syntax_error};

/// A collection of up to this many elements is returned as one page, whatever the cursor and the count. Redis does the
/// same with small collections.
const WHOLE_ELEMENTS_MAX: usize = 128;

/// The elements of a page if the client names no count.
const DEFAULT_COUNT: usize = 10;

/// A page has at least this fraction of the elements. That bounds the cost of a whole scan even if the collection is loaded
/// and indexed again for each page. A paged collection stores its index, and returns exactly the count.
const PAGES_MAX: usize = 256;

/// The work of hashing and sorting one name, apart from its bytes, in nanoseconds.
const NAME_NS: u64 = 80;

/// Parses a cursor as C's `strtoul` does, without leading spaces.
pub(crate) fn cursor(text: &[u8]) -> Result<u64, Reply> {
    let parse = |digits: &[u8]| std::str::from_utf8(digits).ok()?.parse::<u64>().ok();
    let cursor = match text {
        [] => Some(0),
        [b'-', digits @ ..] if !digits.starts_with(b"+") => parse(digits).map(u64::wrapping_neg),
        digits => parse(digits),
    };
    cursor.ok_or_else(|| Reply::error("ERR invalid cursor"))
}

/// The reply of a scan. A missing key gets `reply(0, Vec::new())` before the options are checked.
pub(crate) fn reply(cursor: u64, elements: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(elements)])
}

/// One call of a scan.
#[derive(Debug)]
pub(crate) struct Scan {
    cursor: u64,
    count: usize,
    pattern: Option<Glob>,
    /// Whether the client has asked for names alone.
    pub(crate) names_only: bool,
}

impl Scan {
    /// Parses `key cursor [MATCH pattern] [COUNT count]`. `names_only` is the command's option that leaves out values,
    /// if it has one.
    pub(crate) fn parse(arguments: Arguments<'_>, names_only: Option<&str>) -> Result<Self, Reply> {
        let cursor = cursor(arguments.get(2))?;
        let mut scan = Self { cursor, count: DEFAULT_COUNT, pattern: None, names_only: false };
        let (mut pattern, mut at) = (b"*".as_slice(), 3);
        while at < arguments.len() {
            let has_value = at + 1 < arguments.len();
            if has_value && arguments.is(at, "COUNT") {
                at += 1;
                let count = usize::try_from(arguments.integer(at)?).ok();
                scan.count = count.filter(|count| *count > 0).ok_or_else(syntax_error)?;
            } else if has_value && arguments.is(at, "MATCH") {
                at += 1;
                pattern = arguments.get(at);
            } else if names_only.is_some_and(|word| arguments.is(at, word)) {
                scan.names_only = true;
            } else if arguments.is(at, "NOVALUES") {
                return Err(Reply::error("ERR NOVALUES option can only be used in HSCAN"));
            } else {
                return Err(syntax_error());
            }
            at += 1;
        }
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(Reply::error(format!("ERR the pattern exceeds {PATTERN_BYTES_MAX} bytes")));
        }
        scan.pattern = (pattern != b"*").then(|| Glob::new(pattern));
        Ok(scan)
    }

    /// Selects a page of a collection. Returns the next cursor and the elements that match, in the order in which a small
    /// collection lists them.
    pub(crate) fn page<'a>(
        &mut self,
        keys: &mut Keys,
        contents: &'a Contents,
    ) -> Result<(u64, Vec<&'a Element>), Reply> {
        let (next, mut page) = if contents.len() <= WHOLE_ELEMENTS_MAX {
            (0, contents.range(0..contents.len()).collect())
        } else {
            if !contents.has_scan_index() {
                keys.spend(contents.len() as u64 * NAME_NS)?;
                charge_bytes(keys, contents.bytes())?;
            }
            let count_min = if contents.is_paged() { 0 } else { contents.len() / PAGES_MAX };
            contents.scan(self.cursor, self.count.max(count_min))
        };
        Work::Lookup.charge(keys, page.len())?;
        page.retain(|field| !(1..=keys.now_ms()).contains(&field.expires_ms()));
        if let Some(pattern) = &mut self.pattern {
            let bytes: usize = page.iter().map(|element| element.name().len()).sum();
            keys.spend(pattern.steps(bytes + 256) as u64)?;
            page.retain(|element| pattern.matches(element.name()));
        }
        page.sort_unstable_by(|a, b| {
            let by_score = a.score().total_cmp(&b.score());
            by_score.then_with(|| (a.ordinal(), a.name()).cmp(&(b.ordinal(), b.name())))
        });
        Ok((next, page))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::command;

    fn page(options: &str, names: &BTreeSet<String>) -> (u64, Vec<String>) {
        let mut scan = Scan::parse(command(&format!("SSCAN k {options}")).borrow(), None).unwrap();
        let mut set = Contents::new(crate::Kind::Set);
        for name in names {
            set.put_member(name.clone().into());
        }
        let (next, page) = scan.page(&mut Keys::default(), &set).unwrap();
        (next, page.iter().map(|it| String::from_utf8_lossy(it.name()).into_owned()).collect())
    }

    #[test]
    fn a_scan_returns_each_lasting_element_once_while_others_come_and_go() {
        let lasting: BTreeSet<_> = (0..500).map(|number| format!("lasting{number}")).collect();
        let (mut cursor, mut seen) = (0, Vec::new());
        for round in 0.. {
            let passing = (0..round * 37 % 400).map(|number| format!("passing{round}.{number}"));
            let names = lasting.iter().cloned().chain(passing).collect();
            let (next, found) = page(&format!("{cursor} MATCH l* COUNT 20"), &names);
            assert!(found.len() <= 20);
            seen.extend(found);
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        seen.sort();
        assert_eq!(seen, Vec::from_iter(lasting));
    }

    #[test]
    fn the_size_of_a_page_depends_on_the_collection() {
        let names = |count: usize| (0..count).map(|number| number.to_string()).collect();
        assert_eq!(page("7 COUNT 1", &names(128)), (0, Vec::from_iter(names(128))));
        assert_eq!(page("0", &names(129)).1.len(), DEFAULT_COUNT);
        assert_eq!(page("0 COUNT 1", &names(PAGES_MAX * 30)).1.len(), 30);
    }

    #[test]
    fn cursors_are_parsed_as_in_c() {
        for (text, expected) in [("", 0), ("007", 7), ("+1", 1), ("-1", u64::MAX)] {
            assert_eq!(cursor(text.as_bytes()), Ok(expected), "{text}");
        }
        for bad in ["x", " 1", "1 ", "-", "-+1", "0x1", "18446744073709551616"] {
            assert!(cursor(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
