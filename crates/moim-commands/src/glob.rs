//! The glob patterns of `KEYS` and `SCAN MATCH`: `*`, `?`, `[a-z]`, `[^a]`, and `\` to escape a byte.
//!
//! The matcher reads a text once, and tracks all partial matches together (Shift-And, Baeza-Yates and Gonnet 1992).
//! Each position in the pattern has a bit, which is set if a partial match has reached it. A byte therefore costs one
//! step per 64 positions for any input, even for `*aaa…b` on a text of `a`. The matcher never backtracks, so it can
//! pause at any byte. [`PATTERN_BYTES_MAX`] limits the pattern's length.

/// The longest pattern, in bytes.
pub const PATTERN_BYTES_MAX: usize = 4_096;

/// A compiled pattern, and the state of the current match.
///
/// Position `n` follows the first `n` elements. A `*` is not an element, but lets a match stay at its position. The
/// longest pattern needs 130 KiB.
#[derive(Debug)]
pub struct Glob {
    /// For each byte, the positions at which that byte advances a match.
    onward: Vec<u64>,
    /// The positions with a `*`, where a match can stay on any byte.
    kept: Vec<u64>,
    /// The positions that the text has reached so far.
    reached: Vec<u64>,
    /// The position after the last element.
    last: usize,
    /// As in Redis, the empty text matches only the empty pattern and a single `*`.
    matches_empty: bool,
    /// Whether the text is empty so far.
    is_empty: bool,
}

/// Returns the bytes with which every match of a pattern begins.
pub fn literal_prefix(pattern: &[u8]) -> &[u8] {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    &pattern[..end.unwrap_or(pattern.len())]
}

impl Glob {
    /// Compiles a pattern.
    pub fn new(pattern: &[u8]) -> Self {
        // There are at most as many elements as bytes.
        let words = pattern.len() / 64 + 1;
        let (onward, kept) = (vec![0; 256 * words], vec![0; words]);
        let (reached, matches_empty) = (vec![0; words], matches!(pattern, b"" | b"*"));
        let mut glob = Self { onward, kept, reached, last: 0, matches_empty, is_empty: true };
        let mut anything = vec![0; words];
        let mut rest = pattern;
        while let [first, tail @ ..] = rest {
            rest = tail;
            match (first, tail) {
                (b'*', _) => {
                    set(&mut glob.kept, glob.last);
                    continue;
                }
                (b'?', _) => set(&mut anything, glob.last),
                (b'[', _) => rest = glob.admit_class(tail),
                (b'\\', [literal, tail @ ..]) => {
                    glob.admit(*literal);
                    rest = tail;
                }
                (literal, _) => glob.admit(*literal),
            }
            glob.last += 1;
        }
        for onward in glob.onward.chunks_mut(words) {
            onward.iter_mut().zip(&anything).for_each(|(onward, anything)| *onward |= anything);
        }
        glob.begin();
        glob
    }

    /// Lets `byte` advance a match from the last position.
    fn admit(&mut self, byte: u8) {
        let begin = usize::from(byte) * self.kept.len();
        set(&mut self.onward[begin..], self.last);
    }

    /// Lets the bytes of a character class advance a match from the last position. Returns the rest of the pattern.
    fn admit_class<'a>(&mut self, class: &'a [u8]) -> &'a [u8] {
        let (negated, members) = match class {
            [b'^', members @ ..] => (true, members),
            members => (false, members),
        };
        let (listed, rest) = listed(members);
        for byte in (0..=u8::MAX).filter(|byte| listed[usize::from(*byte)] != negated) {
            self.admit(byte);
        }
        rest
    }

    /// Whether `text` as a whole matches.
    pub fn matches(&mut self, text: &[u8]) -> bool {
        self.begin();
        self.read(text);
        self.ends()
    }

    /// Resets the state for a new text.
    pub fn begin(&mut self) {
        self.reached.fill(0);
        self.reached[0] = 1;
        self.is_empty = true;
    }

    /// Reads the next part of the text. Returns whether more text can change the result.
    pub fn read(&mut self, part: &[u8]) -> bool {
        let words = self.reached.len();
        self.is_empty &= part.is_empty();
        for byte in part {
            if self.is_settled() {
                return false;
            }
            let onward = &self.onward[usize::from(*byte) * words..][..words];
            let mut carry = 0;
            for ((reached, onward), kept) in self.reached.iter_mut().zip(onward).zip(&self.kept) {
                let moved = *reached & onward;
                *reached = moved << 1 | carry | *reached & kept;
                carry = moved >> 63;
            }
        }
        !self.is_settled()
    }

    /// Whether the text matches if it ends here.
    pub fn ends(&self) -> bool {
        if self.is_empty { self.matches_empty } else { is_set(&self.reached, self.last) }
    }

    /// Returns the number of steps needed to read `bytes` bytes.
    pub fn steps(&self, bytes: usize) -> usize {
        bytes * self.reached.len()
    }

    /// Whether the result is final, because no partial match remains or one has reached a trailing `*`.
    fn is_settled(&self) -> bool {
        self.ends() && is_set(&self.kept, self.last) || self.reached.iter().all(|word| *word == 0)
    }
}

/// Matches one text without compiling the pattern, which is faster than [`Glob`] for a short text. The time can grow with
/// the product of both lengths, so the pattern must not come from an untrusted client.
pub fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    if text.is_empty() {
        return matches!(pattern, b"" | b"*");
    }
    // The pattern after the last `*`, and the text that it was last tried on.
    let mut retry = None;
    loop {
        match (pattern, text) {
            ([b'*'], _) | ([], []) => return true,
            ([b'*', rest @ ..], _) => (pattern, retry) = (rest, Some((rest, text))),
            (_, [byte, tail @ ..]) if let Some(rest) = after_element(pattern, *byte) => {
                (pattern, text) = (rest, tail);
            }
            _ => {
                let Some((rest, [_, tail @ ..])) = retry else { return false };
                (pattern, text, retry) = (rest, tail, Some((rest, tail)));
            }
        }
    }
}

/// The rest of a pattern, if its first element matches this byte.
fn after_element(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let in_class = |members, negated| {
        let (listed, rest) = listed(members);
        (listed[usize::from(byte)] != negated).then_some(rest)
    };
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', members @ ..] => in_class(members, true),
        [b'[', members @ ..] => in_class(members, false),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

fn is_set(places: &[u64], place: usize) -> bool {
    places[place / 64] >> (place % 64) & 1 == 1
}

fn set(places: &mut [u64], place: usize) {
    places[place / 64] |= 1 << (place % 64);
}

/// Returns the bytes that a character class lists, and the rest of the pattern. As in Redis, an unclosed class ends
/// with the pattern, and a range's bounds may be in either order.
fn listed(members: &[u8]) -> ([bool; 256], &[u8]) {
    let mut listed = [false; 256];
    let mut rest = members;
    loop {
        let (low, high, tail) = match rest {
            [] => return (listed, rest),
            [b']', tail @ ..] => return (listed, tail),
            [b'\\', literal, tail @ ..] => (literal, literal, tail),
            [low, b'-', high, tail @ ..] => (low.min(high), low.max(high), tail),
            [literal, tail @ ..] => (literal, literal, tail),
        };
        listed[usize::from(*low)..=usize::from(*high)].fill(true);
        rest = tail;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn matches(pattern: &[u8], text: &[u8]) -> bool {
        let compiled = Glob::new(pattern).matches(text);
        assert_eq!(super::matches(pattern, text), compiled, "the two matchers differ");
        compiled
    }

    #[test]
    fn patterns_mean_what_they_mean_in_redis() {
        for (pattern, yes, no) in [
            ("", "", "a"),
            ("*", "", "-"),
            ("**", "a", ""),
            ("h?llo", "hello", "hllo"),
            ("h*llo", "heeeello", "helo"),
            ("h[ae]llo", "hallo", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("h[a-b]llo", "hbllo", "hcllo"),
            ("h[b-a]llo", "hallo", "hcllo"),
            ("a\\*", "a*", "ab"),
            ("[\\]]", "]", "\\"),
            ("[a", "a", "b"),
            ("*a*b*c", "xxaxbxbxc", "xxaxbxb"),
            ("\\", "\\", "a"),
        ] {
            assert!(matches(pattern.as_bytes(), yes.as_bytes()), "{pattern} {yes}");
            assert!(
                pattern == "*" || !matches(pattern.as_bytes(), no.as_bytes()),
                "{pattern} {no}"
            );
        }
    }

    #[test]
    fn hostile_patterns_take_few_steps() {
        let text = "a".repeat(10_240);
        let run = "a".repeat(PATTERN_BYTES_MAX - 2);
        for pattern in ["a*".repeat(PATTERN_BYTES_MAX / 2 - 1) + "b", format!("*{run}b")] {
            let mut glob = Glob::new(pattern.as_bytes());
            assert!(glob.steps(text.len()) < 1_000_000);
            assert!(!glob.matches(text.as_bytes()));
        }
    }

    #[test]
    fn patterns_longer_than_a_word_are_followed_across_it() {
        for length in [62, 63, 64, 65, 127, 128, 200] {
            let text = "ab".repeat(length)[..length].to_owned();
            for pattern in
                [text.clone(), format!("*{text}"), format!("{text}*"), "?".repeat(length)]
            {
                assert!(matches(pattern.as_bytes(), text.as_bytes()), "{length} {pattern}");
                assert!(!matches(pattern.as_bytes(), &text.as_bytes()[1..]), "{length} {pattern}");
            }
            assert!(matches(format!("*{text}").as_bytes(), format!("aba{text}").as_bytes()));
        }
    }

    #[test]
    fn what_makes_no_difference_is_not_read() {
        let mut glob = Glob::new(b"a*");
        assert!(glob.read(b""));
        assert!(!glob.read(b"ab") && glob.ends());
        glob.begin();
        assert!(!glob.read(b"b") && !glob.ends());
    }

    /// A simple recursive matcher, as a reference.
    fn slow(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], text) => text.is_empty(),
            ([b'*', rest @ ..], text) => (0..=text.len()).any(|at| slow(rest, &text[at..])),
            (pattern, [byte, text @ ..]) => {
                step(pattern, *byte).is_some_and(|rest| slow(rest, text))
            }
            _ => false,
        }
    }

    /// Returns the rest of the pattern if its next element matches `byte`.
    fn step(pattern: &[u8], byte: u8) -> Option<&[u8]> {
        match pattern {
            [] => None,
            [b'?', tail @ ..] => Some(tail),
            [b'[', class @ ..] => in_class(class, byte),
            [b'\\', literal, tail @ ..] | [literal, tail @ ..] => {
                (*literal == byte).then_some(tail)
            }
        }
    }

    /// As in Redis, an unclosed class ends with the pattern, and a range's bounds may be in either order.
    fn in_class(class: &[u8], byte: u8) -> Option<&[u8]> {
        let (negated, mut rest) = match class {
            [b'^', rest @ ..] => (true, rest),
            rest => (false, rest),
        };
        let mut found = false;
        loop {
            rest = match rest {
                [] => break,
                [b']', tail @ ..] => {
                    rest = tail;
                    break;
                }
                [b'\\', literal, tail @ ..] => {
                    found |= *literal == byte;
                    tail
                }
                [low, b'-', high, tail @ ..] => {
                    found |= (*low.min(high)..=*low.max(high)).contains(&byte);
                    tail
                }
                [literal, tail @ ..] => {
                    found |= *literal == byte;
                    tail
                }
            };
        }
        (found != negated).then_some(rest)
    }

    proptest! {
        #[test]
        fn all_ways_are_followed(pattern in "[ab*?\\[\\]^\\\\-]{0,8}", text in "[ab-]{0,8}") {
            let expected = if text.is_empty() {
                ["", "*"].contains(&pattern.as_str())
            } else {
                slow(pattern.as_bytes(), text.as_bytes())
            };
            prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected);
        }

        #[test]
        fn a_text_may_come_in_parts(pattern: Vec<u8>, text: Vec<u8>, parts in 1..9_usize) {
            let mut glob = Glob::new(&pattern);
            text.chunks(parts).all(|part| glob.read(part));
            let answer = glob.ends();
            prop_assert_eq!(answer, glob.matches(&text));
        }
    }
}
