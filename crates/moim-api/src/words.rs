//! Formats sizes, counts and users' text for people.

use crate::document::Loss;

/// The number of named namespaces that a description lists.
const NAMES_MAX: usize = 3;

/// Formats a size with a binary unit.
pub fn bytes(count: u64) -> String {
    bytesize::ByteSize(count).display().iec().to_string()
}

/// Formats a count with a noun that takes an "s" in the plural.
pub fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Formats bytes for one line of a terminal. Control characters and invalid UTF-8 are escaped.
pub fn visible(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_control() || turns_text(letter) || letter == '\\' {
                text.extend(letter.escape_default());
            } else {
                text.push(letter);
            }
        }
        for byte in chunk.invalid() {
            text.extend(std::ascii::escape_default(*byte).map(char::from));
        }
    }
    text
}

/// Whether a character changes the direction of the text after it, which could make one key look
/// like another.
fn turns_text(letter: char) -> bool {
    matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Names the namespaces of a group, such as `namespaces 0-15, carts`.
pub fn namespaces_of(namespaces: &[String]) -> String {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    let mut names = Vec::new();
    for name in namespaces {
        match (
            name.parse::<u32>().ok().filter(|number| number.to_string() == *name),
            runs.last_mut(),
        ) {
            (Some(number), Some((_, last))) if number.checked_sub(1) == Some(*last) => {
                *last = number;
            }
            (Some(number), _) => runs.push((number, number)),
            (None, _) => names.push(visible(name.as_bytes())),
        }
    }
    let run = |&(first, last): &(u32, u32)| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    };
    let listed: Vec<_> =
        runs.iter().map(run).chain(names.iter().take(NAMES_MAX).cloned()).collect();
    let noun = if namespaces.len() == 1 { "namespace" } else { "namespaces" };
    match names.len().saturating_sub(NAMES_MAX) {
        0 => format!("{noun} {}", listed.join(", ")),
        more => format!("{noun} {} and {more} more", listed.join(", ")),
    }
}

/// Says which partitions a removal left without a copy.
pub fn describe_loss(loss: &Loss) -> String {
    format!(
        "{} of {} lost all copies with the removal of {}; their older keys are missing unless a \
         removed node has handed them over",
        counted(loss.partitions, "partition"),
        namespaces_of(&loss.namespaces),
        loss.holders.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_namespaces_are_shown_as_ranges() {
        let named =
            |names: &str| namespaces_of(&names.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(named("0 1 2 4 6 7 carts"), "namespaces 0-2, 4, 6-7, carts");
        assert_eq!(named("one"), "namespace one");
        assert_eq!(named("a b c d e"), "namespaces a, b, c and 2 more");
    }

    #[test]
    fn sizes_have_units() {
        for (count, text) in [
            (0, "0 B"),
            (1_023, "1023 B"),
            (1_024, "1.0 KiB"),
            (10_240, "10.0 KiB"),
            (1_572_864, "1.5 MiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(bytes(count), text);
        }
    }

    #[test]
    fn a_key_cannot_write_to_the_terminal() {
        assert_eq!(visible(b"a\x1b[2J\n\xff\\"), "a\\u{1b}[2J\\n\\xff\\\\");
        assert_eq!(visible("장바구니".as_bytes()), "장바구니");
        assert_eq!(visible("a\u{202e}b".as_bytes()), "a\\u{202e}b", "b would stand before a");
    }
}
