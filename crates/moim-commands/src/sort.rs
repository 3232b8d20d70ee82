//! `SORT` and `SORT_RO`: the elements of a list, set or sorted set, in the order of their own values or of other keys.
//!
//! `ALPHA` compares bytes, as Redis does in the C locale.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;

use crate::behaviour::{Events, Misses};
use crate::events::Class;
use crate::sorted_sets::lookup_ns;
use crate::table::{Command, Function};
use crate::{
    Arguments, Expiry, KeyType, Keys, Kind, List, Reply, Set, SortedSet, double, syntax_error,
};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "sort" -2 [WRITE DENYOOM MOVABLEKEYS DANGEROUS] (1 1 1 [RO access] [RO access] [OW update]) + SortStore Generic "1.0.0" sort, "Sorts the elements of a list, set or sorted set, and returns or stores them.",
        events: Events::Stores(Class::List, "sortstore"), misses: Misses::FirstKey;
    "sort_ro" -2 [READONLY MOVABLEKEYS DANGEROUS] (1 1 1 [RO access] [RO access]) + Patterns Generic "7.0.0" sort_ro, "Returns the sorted elements of a list, set or sorted set.";
};

/// The work of putting one value into the result, in nanoseconds.
const VALUE_NS: u64 = 300;

/// The work of storing one item of a list, in nanoseconds.
const STORE_NS: u64 = 1_000;

/// The work of comparing two short values, in nanoseconds.
const COMPARISON_NS: u64 = 20;

/// The argument of `BY` or `GET`.
#[derive(Clone, Copy, Debug)]
enum Pattern<'a> {
    /// `#` stands for the element itself.
    Element,
    /// A pattern without `*` names no key.
    Nothing,
    /// `prefix*suffix` names a string, and `prefix*suffix->field` names a field of a hash.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a [u8]) -> Self {
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return if text == b"#" { Self::Element } else { Self::Nothing };
        };
        let (prefix, rest) = (&text[..star], &text[star + 1..]);
        match rest.windows(3).position(|three| three.starts_with(b"->")) {
            Some(arrow) => {
                Self::Key { prefix, suffix: &rest[..arrow], field: Some(&rest[arrow + 2..]) }
            }
            None => Self::Key { prefix, suffix: rest, field: None },
        }
    }

    fn key(self, element: &[u8]) -> Option<Vec<u8>> {
        let Self::Key { prefix, suffix, .. } = self else { return None };
        Some([prefix, element, suffix].concat())
    }

    /// The value that the pattern gives for an element. A key of another type has none.
    fn look_up(self, keys: &mut Keys, element: &Bytes) -> Result<Option<Bytes>, Reply> {
        let (Self::Key { field, .. }, Some(key)) = (self, self.key(element)) else {
            return Ok(matches!(self, Self::Element).then(|| element.clone()));
        };
        keys.spend(2 * lookup_ns(&key) + field.map_or(0, lookup_ns))?;
        if !keys.allows(&key) && !keys.may_span() {
            return Err(keys.refuse_with(
                "CROSSSLOT a pattern of SORT names a key of another slot, which a script or transaction cannot read; \
                 nothing was changed. Begin the pattern and the sorted key with the same hash tag, as in {a}:w* and \
                 {a}:ids, or use a namespace with slots = \"one\"",
            ));
        }
        match (keys.kind(&key)?, field) {
            (Some(KeyType::String), None) => keys.string(&key),
            (Some(KeyType::Collection(Kind::Hash)), Some(field)) => {
                Ok(keys.hash(&key)?.get(field).cloned())
            }
            _ => Ok(None),
        }
    }
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent of each other")]
struct Options<'a> {
    by: Pattern<'a>,
    /// Whether a `BY` without `*` has asked for the collection's own order.
    keeps_order: bool,
    gets: Vec<Pattern<'a>>,
    /// Whether the command has a `GET`. Without one, `gets` names the element itself.
    has_gets: bool,
    /// The offset and the count of `LIMIT`.
    limit: (i64, i64),
    is_descending: bool,
    is_alphabetic: bool,
    destination: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(arguments: Arguments<'a>, may_store: bool) -> Result<Self, Reply> {
        let mut options = Self {
            by: Pattern::Element,
            keeps_order: false,
            gets: Vec::new(),
            has_gets: false,
            limit: (0, -1),
            is_descending: false,
            is_alphabetic: false,
            destination: None,
        };
        let mut at = 2;
        while at < arguments.len() {
            let is = |word, values| arguments.is(at, word) && at + values < arguments.len();
            let value = arguments.get(at + 1);
            at += if is("ASC", 0) || is("DESC", 0) {
                options.is_descending = is("DESC", 0);
                1
            } else if is("ALPHA", 0) {
                options.is_alphabetic = true;
                1
            } else if is("LIMIT", 2) {
                options.limit = (arguments.integer(at + 1)?, arguments.integer(at + 2)?);
                3
            } else if may_store && is("STORE", 1) {
                options.destination = Some(value);
                2
            } else if is("BY", 1) {
                options.by = Pattern::parse(value);
                options.keeps_order |= !matches!(options.by, Pattern::Key { .. });
                2
            } else if is("GET", 1) {
                options.gets.push(Pattern::parse(value));
                2
            } else {
                return Err(syntax_error());
            };
        }
        options.has_gets = !options.gets.is_empty();
        if !options.has_gets {
            options.gets.push(Pattern::Element);
        }
        Ok(options)
    }

    /// The positions that `LIMIT` selects among `length` elements. A negative count takes all.
    fn window(&self, length: usize) -> Range<usize> {
        let start = usize::try_from(self.limit.0).unwrap_or(0).min(length);
        start..start + usize::try_from(self.limit.1).unwrap_or(usize::MAX).min(length - start)
    }

    /// The selected elements, in the order of the result.
    fn select(&self, keys: &mut Keys, source: &Source) -> Result<Vec<Bytes>, Reply> {
        let (length, window) = (source.len(), self.window(source.len()));
        if self.keeps_order && self.is_descending {
            let mut elements = source.read(keys, length - window.end..length - window.start)?;
            elements.reverse();
            return Ok(elements);
        } else if self.keeps_order {
            return source.read(keys, window);
        }
        let elements = source.read(keys, 0..length)?.into_iter();
        let entries = elements.map(|element| self.weigh(keys, element, length));
        let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
        entries.sort_by(|a, b| if self.is_descending { b.compare(a) } else { a.compare(b) });
        Ok(entries.drain(window).map(|entry| entry.element).collect())
    }

    /// Finds the weight of one of `length` elements, and charges for its share of the comparisons.
    fn weigh(&self, keys: &mut Keys, element: Bytes, length: usize) -> Result<Entry, Reply> {
        let weight = self.by.look_up(keys, &element)?;
        let bytes = (element.len() + weight.as_ref().map_or(0, Bytes::len)) as u64;
        keys.spend(bytes + u64::from(length.ilog2()) * (COMPARISON_NS + bytes / 16))?;
        if self.is_alphabetic {
            return Ok(Entry { number: 0.0, text: weight, element });
        }
        let number = double::lenient(&weight.unwrap_or_default())
            .filter(|parsed| !parsed.is_out_of_range && !parsed.value.is_subnormal())
            .ok_or_else(|| Reply::error("ERR One or more scores can't be converted into double"))?;
        Ok(Entry { number: number.value, text: Some(element.clone()), element })
    }
}

/// An element with the two values by which it is sorted.
struct Entry {
    number: f64,
    /// The weight for `ALPHA`, where a missing one comes first. Otherwise the element, which orders equal numbers.
    text: Option<Bytes>,
    element: Bytes,
}

impl Entry {
    fn compare(&self, other: &Self) -> Ordering {
        let by_number = self.number.partial_cmp(&other.number).unwrap_or(Ordering::Equal);
        by_number.then_with(|| self.text.cmp(&other.text))
    }
}

enum Source {
    List(List),
    Set(Set),
    SortedSet(SortedSet),
}

impl Source {
    fn load(keys: &mut Keys, key: &[u8]) -> Result<Self, Reply> {
        match keys.kind(key)? {
            Some(KeyType::Collection(Kind::Set)) => keys.members(key).map(Self::Set),
            Some(KeyType::Collection(Kind::SortedSet)) => keys.sorted_set(key).map(Self::SortedSet),
            _ => keys.list(key).map(Self::List),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
            Self::SortedSet(set) => set.len(),
        }
    }

    /// The elements with these ranks in the collection's own order.
    fn read(&self, keys: &mut Keys, ranks: Range<usize>) -> Result<Vec<Bytes>, Reply> {
        keys.spend(ranks.len() as u64 * VALUE_NS)?;
        Ok(match self {
            Self::List(list) => list.range(ranks).cloned().collect(),
            Self::Set(set) => set.range(ranks).cloned().collect(),
            Self::SortedSet(set) => set.range(ranks).map(|(name, _)| name.clone()).collect(),
        })
    }
}

fn run(keys: &mut Keys, arguments: Arguments<'_>, may_store: bool) -> Result<Reply, Reply> {
    let options = Options::parse(arguments, may_store)?;
    let source = Source::load(keys, arguments.get(1))?;
    let elements = options.select(keys, &source)?;
    let count = elements.len() * options.gets.len();
    if options.destination.is_some() {
        keys.check_written_elements(count as u64)?;
    }
    keys.spend(count as u64 * if options.destination.is_some() { STORE_NS } else { VALUE_NS })?;
    let mut values = Vec::with_capacity(count);
    for element in &elements {
        for pattern in &options.gets {
            values.push(pattern.look_up(keys, element)?);
        }
    }
    let Some(destination) = options.destination else {
        return Ok(Reply::Array(values.into_iter().map(Reply::value).collect()));
    };
    let mut list = List::default();
    for value in values {
        list.push_back(value.unwrap_or_default());
    }
    keys.store(destination, list, Expiry::Default)?;
    Ok(Reply::count(count))
}

fn sort(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    run(keys, arguments, true)
}

fn sort_ro(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    run(keys, arguments, false)
}

/// Two keys for each pattern of a `SORT` or `SORT_RO` that names keys. The two differ in one bit, so they hash to the same
/// slot only if a hash tag puts all keys of the pattern there.
pub fn sample_keys(arguments: Arguments<'_>) -> impl Iterator<Item = Vec<u8>> {
    let options = Options::parse(arguments, true).into_iter();
    let patterns = options.flat_map(|options| options.gets.into_iter().chain([options.by]));
    patterns.flat_map(|pattern| [pattern.key(b"0"), pattern.key(b"1")]).flatten()
}

/// The name of an option of a `SORT` or `SORT_RO` that may read other keys. As in Redis, every `GET` counts.
pub(crate) fn option_with_pattern(arguments: Arguments<'_>) -> Option<&'static str> {
    let options = Options::parse(arguments, true).ok()?;
    let by = matches!(options.by, Pattern::Key { .. }).then_some("BY");
    by.or_else(|| options.has_gets.then_some("GET"))
}

#[cfg(test)]
mod tests {
    use moim_core::ring::Slot;

    use super::*;
    use crate::testing::{self, check, command};
    use crate::{Refusal, Rules};

    #[test]
    fn elements_are_sorted_as_numbers_or_as_bytes() {
        check(&[
            ("RPUSH l 10 9 1e1 -inf", "4"),
            ("SORT l", "[-inf, 9, 10, 1e1]"),
            ("SORT_RO l ALPHA DESC", "[9, 1e1, 10, -inf]"),
            ("SORT l LIMIT -5 2", "[-inf, 9]"),
            ("SORT l LIMIT 3 -1", "[1e1]"),
            ("SORT l LIMIT 9223372036854775807 9223372036854775807", "[]"),
            ("SORT l BY nosort DESC LIMIT 1 2", "[1e1, 9]"),
            ("ZADD z 1 b 2 a", "2"),
            ("SORT z BY nosort", "[b, a]"),
            ("SORT z", "ERR One or more scores can't be converted into double"),
            ("SORT_RO l STORE to", "ERR syntax error"),
            ("HSET h f v", "1"),
            ("SORT h", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn patterns_read_strings_and_fields() {
        check(&[
            ("SADD s a b c", "3"),
            ("MSET w:a 5 w:b -1", "OK"),
            ("HSET w:c f 7", "1"),
            ("SORT s BY w:*", "[b, c, a]"),
            ("SORT s BY w:* ALPHA", "[c, b, a]"),
            ("SORT s BY w:*->f DESC LIMIT 0 2 GET # GET w:* GET w:*->f", "[c, nil, 7, b, -1, nil]"),
            ("SORT s ALPHA GET w:* GET constant STORE to", "6"),
            ("LRANGE to 0 2", "[5, , -1]"),
            ("SORT missing STORE to", "0"),
            ("EXISTS to", "0"),
        ]);
    }

    #[test]
    fn a_program_on_one_slot_is_refused_if_a_pattern_leaves_the_slot() {
        let mut keys = Keys::new(Rules { slot: Some(Slot::of_key(b"t")), ..Rules::default() });
        let mut run = |line| testing::run(&mut keys, &command(line));
        run("RPUSH {t}l a").unwrap();
        assert_eq!(run("SORT {t}l BY {t}w*"), Ok(Reply::Array(vec![Reply::word("a")])));
        let Err(Refusal::Other(error)) = run("SORT {t}l BY w*") else { panic!("it is refused") };
        assert!(error.error_text().unwrap().starts_with(b"CROSSSLOT"));
    }

    #[test]
    fn sample_keys_share_a_slot_only_if_the_pattern_fixes_it() {
        for (pattern, is_fixed) in
            [("{t}w*", true), ("w*{t}->f", true), ("w*", false), ("{t*}", false), ("{}*", false)]
        {
            let command = command(&format!("SORT l GET {pattern}"));
            let slots: Vec<_> = sample_keys(command.borrow()).map(|it| Slot::of_key(&it)).collect();
            assert_eq!(slots[0] == slots[1], is_fixed, "{pattern}");
        }
    }
}
