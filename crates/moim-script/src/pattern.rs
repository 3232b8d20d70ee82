//! Lua's patterns, as its manual describes them (5.4.1).
//!
//! Lua's own matcher cannot be interrupted, and some patterns take exponential time. This matcher
//! charges for its steps, and rejects patterns that nest too deeply for the stack.

use std::ops::Range;

/// The most captures in one pattern, as in Lua.
const CAPTURES_MAX: usize = 32;

/// The deepest nesting of repetitions and captures, as in Lua since 5.2.
const DEPTH_MAX: u32 = 200;

/// The matcher charges its steps in batches of this size.
const STEPS_PER_BATCH: u64 = 4_096;

/// Bytes of a set such as `[a-z_]` that are scanned in one step.
const SET_BYTES_PER_STEP: usize = 16;

const ESCAPE: u8 = b'%';

/// Why matching ended without a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Unmatched {
    /// The pattern is malformed. The message is Lua's.
    Malformed(&'static str),
    /// The script has exceeded a limit.
    OutOfSteps,
}

use Unmatched::Malformed;

/// A part of the text that a pattern captured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    /// The capture began here and has not ended yet.
    Open(usize),
    /// Empty parentheses capture a position.
    Place(usize),
    /// The start and end of the captured text.
    Text(usize, usize),
}

/// Matches one pattern against one text.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
    depth: u32,
    /// Charges a batch of steps, and returns whether the script may continue.
    charge: &'a dyn Fn(u64) -> bool,
    /// Steps that have not been charged yet. The caller charges them after matching.
    pub(super) uncharged: u64,
}

type Matched = Result<Option<usize>, Unmatched>;

impl<'a> Matcher<'a> {
    pub(super) fn new(text: &'a [u8], pattern: &'a [u8], charge: &'a dyn Fn(u64) -> bool) -> Self {
        Self { text, pattern, captures: Vec::new(), depth: 0, charge, uncharged: 0 }
    }

    /// Searches from a position on, and returns the range of the first match.
    pub(super) fn find(&mut self, from: usize) -> Result<Option<Range<usize>>, Unmatched> {
        let anchored = self.pattern.first() == Some(&b'^');
        for begin in from..=self.text.len() {
            if let Some(end) = self.at(begin, usize::from(anchored))? {
                return Ok(Some(begin..end));
            }
            if anchored {
                break;
            }
        }
        Ok(None)
    }

    /// Matches the pattern from offset `pattern` at exactly `begin`, and returns the match's end.
    pub(super) fn at(&mut self, begin: usize, pattern: usize) -> Matched {
        self.captures.clear();
        self.depth = 0;
        self.run(begin, pattern)
    }

    /// The captures, or the whole match if the pattern has no captures.
    pub(super) fn captures(&self, whole: &Range<usize>) -> Result<Vec<Capture>, Unmatched> {
        if self.captures.is_empty() {
            return Ok(vec![Capture::Text(whole.start, whole.end)]);
        }
        if self.captures.iter().any(|capture| matches!(capture, Capture::Open(_))) {
            return Err(Malformed("unfinished capture"));
        }
        Ok(self.captures.clone())
    }

    /// Whether the pattern captured anything.
    pub(super) fn has_captures(&self) -> bool {
        !self.captures.is_empty()
    }

    fn spend(&mut self, steps: usize) -> Result<(), Unmatched> {
        self.uncharged += steps as u64;
        if self.uncharged >= STEPS_PER_BATCH && !(self.charge)(std::mem::take(&mut self.uncharged))
        {
            return Err(Unmatched::OutOfSteps);
        }
        Ok(())
    }

    /// Matches the rest of the pattern one level deeper.
    fn deeper(&mut self, at: usize, pattern: usize) -> Matched {
        if self.depth == DEPTH_MAX {
            return Err(Malformed("pattern too complex"));
        }
        self.depth += 1;
        let matched = self.run(at, pattern);
        self.depth -= 1;
        matched
    }

    fn run(&mut self, mut at: usize, mut pattern: usize) -> Matched {
        loop {
            self.spend(1)?;
            let Some(&item) = self.pattern.get(pattern) else { return Ok(Some(at)) };
            match (item, self.pattern.get(pattern + 1)) {
                (b'(', Some(b')')) => return self.capture(Capture::Place(at), at, pattern + 2),
                (b'(', _) => return self.capture(Capture::Open(at), at, pattern + 1),
                (b')', _) => return self.end_capture(at, pattern + 1),
                (b'$', None) => return Ok((at == self.text.len()).then_some(at)),
                (ESCAPE, Some(b'b')) => match self.balanced(at, pattern + 2)? {
                    Some(end) => (at, pattern) = (end, pattern + 4),
                    None => return Ok(None),
                },
                (ESCAPE, Some(b'f')) => match self.frontier(at, pattern + 2)? {
                    Some(next) => pattern = next,
                    None => return Ok(None),
                },
                (ESCAPE, Some(digit)) if digit.is_ascii_digit() => match self.again(at, *digit)? {
                    Some(end) => (at, pattern) = (end, pattern + 2),
                    None => return Ok(None),
                },
                _ => {
                    let end = self.class_end(pattern)?;
                    let here = self.single(at, pattern, end)?;
                    match self.pattern.get(end) {
                        Some(b'?') => {
                            if here && let Some(found) = self.deeper(at + 1, end + 1)? {
                                return Ok(Some(found));
                            }
                            pattern = end + 1;
                        }
                        Some(b'*') => return self.longest(at, pattern, end),
                        Some(b'+') if here => return self.longest(at + 1, pattern, end),
                        Some(b'-') => return self.shortest(at, pattern, end),
                        Some(b'+') => return Ok(None),
                        _ if here => (at, pattern) = (at + 1, end),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    /// `*` and `+`: takes all repetitions, then fewer until the rest matches.
    fn longest(&mut self, at: usize, pattern: usize, end: usize) -> Matched {
        let mut count = 0;
        while self.single(at + count, pattern, end)? {
            self.spend(1)?;
            count += 1;
        }
        for count in (0..=count).rev() {
            if let Some(found) = self.deeper(at + count, end + 1)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// `-`: takes no repetition, then more until the rest matches.
    fn shortest(&mut self, mut at: usize, pattern: usize, end: usize) -> Matched {
        loop {
            if let Some(found) = self.deeper(at, end + 1)? {
                return Ok(Some(found));
            }
            if !self.single(at, pattern, end)? {
                return Ok(None);
            }
            at += 1;
        }
    }

    fn capture(&mut self, capture: Capture, at: usize, pattern: usize) -> Matched {
        if self.captures.len() == CAPTURES_MAX {
            return Err(Malformed("too many captures"));
        }
        let level = self.captures.len();
        self.captures.push(capture);
        let matched = self.deeper(at, pattern)?;
        if matched.is_none() {
            self.captures.truncate(level);
        }
        Ok(matched)
    }

    fn end_capture(&mut self, at: usize, pattern: usize) -> Matched {
        let open = |capture: &Capture| matches!(capture, Capture::Open(_));
        let level = self.captures.iter().rposition(open);
        let level = level.ok_or(Malformed("invalid pattern capture"))?;
        let before = self.captures[level];
        if let Capture::Open(begin) = before {
            self.captures[level] = Capture::Text(begin, at);
        }
        let matched = self.deeper(at, pattern)?;
        if matched.is_none() {
            self.captures[level] = before;
        }
        Ok(matched)
    }

    /// `%1`: matches the text of an earlier capture.
    fn again(&mut self, at: usize, digit: u8) -> Matched {
        let level = usize::from(digit.wrapping_sub(b'1'));
        let (begin, end) = match self.captures.get(level) {
            Some(&Capture::Text(begin, end)) => (begin, end),
            Some(Capture::Place(_)) => return Ok(None),
            _ => return Err(Malformed("invalid capture index")),
        };
        let length = end - begin;
        self.spend(length)?;
        Ok(self.text[at..].starts_with(&self.text[begin..end]).then_some(at + length))
    }

    /// `%bxy`: matches from x to the y that closes it.
    fn balanced(&mut self, at: usize, pattern: usize) -> Matched {
        let Some(&[open, close]) = self.pattern.get(pattern..pattern + 2) else {
            return Err(Malformed("unbalanced pattern"));
        };
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_u64;
        for place in at + 1..self.text.len() {
            self.spend(1)?;
            if self.text[place] == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(place + 1));
                }
            } else if self.text[place] == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `%f[set]`: matches between a byte outside the set and one inside. Returns the offset of the
    /// next item in the pattern.
    fn frontier(&mut self, at: usize, pattern: usize) -> Matched {
        if self.pattern.get(pattern) != Some(&b'[') {
            return Err(Malformed("missing '[' after '%f' in pattern"));
        }
        let end = self.class_end(pattern)?;
        self.spend((end - pattern) / SET_BYTES_PER_STEP)?;
        let before = if at == 0 { 0 } else { self.text[at - 1] };
        let here = self.text.get(at).copied().unwrap_or(0);
        let holds = !self.in_set(before, pattern, end) && self.in_set(here, pattern, end);
        Ok(holds.then_some(end))
    }

    /// The end of the class that begins at this offset of the pattern.
    fn class_end(&self, pattern: usize) -> Result<usize, Unmatched> {
        match self.pattern[pattern] {
            ESCAPE if pattern + 1 == self.pattern.len() => {
                Err(Malformed("malformed pattern (ends with '%')"))
            }
            ESCAPE => Ok(pattern + 2),
            b'[' => {
                let mut at = pattern + 1;
                at += usize::from(self.pattern.get(at) == Some(&b'^'));
                // The first character may be a `]` that does not end the set.
                loop {
                    let Some(&item) = self.pattern.get(at) else {
                        return Err(Malformed("malformed pattern (missing ']')"));
                    };
                    at += 1 + usize::from(item == ESCAPE);
                    if self.pattern.get(at) == Some(&b']') {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(pattern + 1),
        }
    }

    /// Whether the byte at `at` belongs to the class between `pattern` and `end`.
    fn single(&mut self, at: usize, pattern: usize, end: usize) -> Result<bool, Unmatched> {
        self.spend((end - pattern) / SET_BYTES_PER_STEP)?;
        let Some(&byte) = self.text.get(at) else { return Ok(false) };
        Ok(match self.pattern[pattern] {
            b'.' => true,
            ESCAPE => in_class(byte, self.pattern[pattern + 1]),
            b'[' => self.in_set(byte, pattern, end),
            item => item == byte,
        })
    }

    /// Whether a byte is in the set between `pattern` and `end`, which include the brackets.
    fn in_set(&self, byte: u8, pattern: usize, end: usize) -> bool {
        let negated = self.pattern.get(pattern + 1) == Some(&b'^');
        let mut items = &self.pattern[pattern + 1 + usize::from(negated)..end - 1];
        while let [item, rest @ ..] = items {
            let (found, taken) = match (item, rest) {
                (&ESCAPE, [class, ..]) => (in_class(byte, *class), 2),
                (first, [b'-', last, ..]) => ((*first..=*last).contains(&byte), 3),
                (item, _) => (*item == byte, 1),
            };
            if found {
                return !negated;
            }
            items = &items[taken..];
        }
        negated
    }
}

fn in_class(byte: u8, class: u8) -> bool {
    let found = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    found != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The match and its captures, or why there is none.
    fn check(text: &str, pattern: &str) -> String {
        let spent = std::cell::Cell::new(0);
        let charge = |steps| spent.replace(spent.get() + steps) < 10_000;
        let mut matcher = Matcher::new(text.as_bytes(), pattern.as_bytes(), &charge);
        let found = matcher.find(0).and_then(|found| {
            let Some(whole) = found else { return Ok("nothing".to_owned()) };
            let captures = matcher.captures(&whole)?.into_iter().map(|capture| match capture {
                Capture::Text(from, to) => text[from..to].to_owned(),
                Capture::Place(at) | Capture::Open(at) => format!("@{at}"),
            });
            Ok(format!("{whole:?} {}", captures.collect::<Vec<_>>().join(",")))
        });
        found.unwrap_or_else(|why| format!("{why:?}"))
    }

    #[test]
    fn patterns_match_as_in_lua() {
        for (text, pattern, expected) in [
            ("hello world", "o w", "4..7 o w"),
            ("hello", "l+", "2..4 ll"),
            ("hello", "l-o", "2..5 llo"),
            ("hello", "(h)(.)", "0..2 h,e"),
            ("hello", "()ll()", "2..4 @2,@4"),
            ("key = value", "(%w+)%s*=%s*(%w+)", "0..11 key,value"),
            ("THE (quick) fox", "%((%a+)%)", "4..11 quick"),
            ("f(a(b)c)d", "%b()", "1..8 (a(b)c)"),
            ("THE (quick) fox", "%f[%a]%a+%f[%A]", "0..3 THE"),
            ("abcabc", "(abc)%1", "0..6 abc"),
            ("x]y", "[]]", "1..2 ]"),
            ("x-y", "[a-]+", "1..2 -"),
            ("2024-01-02", "^(%d%d%d%d)-(%d+)", "0..7 2024,01"),
            ("abc", "^b", "nothing"),
            ("abc", "c$", "2..3 c"),
            ("a$c", "a$c", "0..3 a$c"),
            ("abc", "[^%a]", "nothing"),
            ("", "", "0..0 "),
            ("abc", "b?c", "1..3 bc"),
            ("abc", "(", "Malformed(\"unfinished capture\")"),
            ("abc", ")", "Malformed(\"invalid pattern capture\")"),
            ("abc", "[a", "Malformed(\"malformed pattern (missing ']')\")"),
            ("abc", "%", "Malformed(\"malformed pattern (ends with '%')\")"),
        ] {
            assert_eq!(check(text, pattern), expected, "{text:?} {pattern:?}");
        }
    }

    #[test]
    fn a_pattern_that_would_take_for_ever_is_stopped() {
        let text = "a".repeat(100);
        assert_eq!(check(&text, &(".-".repeat(8) + "b")), "OutOfSteps");
        let deep = "a?".repeat(1_000);
        assert_eq!(check(&"a".repeat(1_000), &deep), "Malformed(\"pattern too complex\")");
    }
}
