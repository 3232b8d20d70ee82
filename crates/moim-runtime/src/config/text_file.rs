//! Reads text files as editors save them: UTF-8 with or without a byte-order mark, or UTF-16 with
//! one.
//!
//! The encoding is never guessed, because a wrong guess about a password file would look like a
//! wrong password.

use std::path::Path;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF16_LE_MARK: &[u8] = b"\xff\xfe";
const UTF16_BE_MARK: &[u8] = b"\xfe\xff";

/// The remedy in errors about a file's encoding.
const EXPECTED: &str = "save it as UTF-8 (UTF-16 is accepted only with a byte-order mark)";

/// The text of a file, without its byte-order mark. Errors do not name the file.
pub fn read_text(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("cannot be read: {error}"))?;
    decode(&bytes)
}

/// The password in a file, without the end of its line. Errors name the file.
pub fn read_password(path: &Path) -> Result<String, String> {
    let password = read_text(path).and_then(|text| password(&text).map(str::to_owned));
    password.map_err(|what| format!("{}: {what}", path.display()))
}

/// Parses TOML. An error names an invisible character in its line, because the line looks correct.
pub fn parse_toml(text: &str) -> Result<toml::Table, String> {
    text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start));
        let line = before.and_then(|before| text.lines().nth(before.matches('\n').count()));
        let mut letters = line.unwrap_or_default().chars().zip(1_usize..);
        let Some((letter, column)) = letters.find(|&(it, _)| !it.is_ascii() && is_invisible(it))
        else {
            return error.to_string();
        };
        let name = if letter == '\u{a0}' { "a no-break space" } else { "an invisible character" };
        let code = u32::from(letter);
        format!(
            "{error}column {column} has {name} (U+{code:04X}): delete it, or type a plain space"
        )
    })
}

/// Whether people cannot see a character, or mistake it for a plain space. Text from a web page often has such characters.
fn is_invisible(letter: char) -> bool {
    letter.is_control()
        || (letter.is_whitespace() && letter != ' ')
        || matches!(letter, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// Describes characters in a secret that people do not see and rarely intend. They stay part of the
/// secret, because clients and other nodes may already use it as it is.
pub fn hidden_characters(secret: &str) -> Option<String> {
    let found = match () {
        () if secret.contains(['\r', '\n']) => "contains a line break",
        () if secret.ends_with(char::is_whitespace) => "ends with a space or tab",
        () if secret.starts_with(char::is_whitespace) => "begins with a space or tab",
        () if secret.contains(is_invisible) => "contains an invisible character",
        () => return None,
    };
    Some(format!(
        "the secret {found}, which counts as part of it; remove that if it is not intended"
    ))
}

fn decode(bytes: &[u8]) -> Result<String, String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (units, rest) = bytes.as_chunks();
        let units: Vec<u16> = units.iter().copied().map(unit).collect();
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
        text.ok_or_else(|| {
            format!("has a UTF-16 byte-order mark but is not valid UTF-16: {EXPECTED}")
        })
    };
    let text = if let Some(rest) = bytes.strip_prefix(UTF16_LE_MARK) {
        utf16(rest, u16::from_le_bytes)?
    } else if let Some(rest) = bytes.strip_prefix(UTF16_BE_MARK) {
        utf16(rest, u16::from_be_bytes)?
    } else {
        let text = bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes);
        let text = str::from_utf8(text).map_err(|error| {
            let line = text[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            format!("has bytes in line {line} that are not valid UTF-8: {EXPECTED}")
        })?;
        text.to_owned()
    };
    // UTF-16 without a byte-order mark is usually valid UTF-8, but half of its bytes are zero.
    if text.contains('\0') {
        return Err(format!("has zero bytes, as UTF-16 and UTF-32 do: {EXPECTED}"));
    }
    Ok(text)
}

/// Trailing empty lines come from editors. A leading one may mean that the password is missing.
fn password(text: &str) -> Result<&str, String> {
    const BREAKS: [char; 2] = ['\r', '\n'];
    let mut password = text.trim_end_matches(BREAKS);
    while let Some((before, last)) = password.rsplit_once(BREAKS)
        && last.trim().is_empty()
    {
        password = before.trim_end_matches(BREAKS);
    }
    // An operator who names a file wants a password. An empty file must not turn authentication
    // off.
    if password.is_empty() {
        return Err(
            "is empty: write the password into it, or remove this setting to run without one"
                .to_owned(),
        );
    }
    match password.split_once(BREAKS) {
        Some((first, _)) if first.trim().is_empty() => Err(
            "begins with an empty line: write the password into the first line, and nothing else"
                .to_owned(),
        ),
        _ => Ok(password),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, mark: &[u8], bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        [mark, &text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>()].concat()
    }

    #[test]
    fn the_byte_order_mark_selects_the_encoding() {
        let text = "zone = 'a'\r\n# 비밀 𝄞\r\n";
        for saved in [
            text.as_bytes().to_vec(),
            [UTF8_MARK, text.as_bytes()].concat(),
            utf16(text, UTF16_LE_MARK, u16::to_le_bytes),
            utf16(text, UTF16_BE_MARK, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok(text), "{saved:?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
    }

    #[test]
    fn other_encodings_are_named_not_guessed() {
        let refused = |bytes: &[u8]| decode(bytes).unwrap_err();
        assert!(
            refused(b"a\nb\ncaf\xe9\n").starts_with("has bytes in line 3 that are not valid UTF-8")
        );
        for bare in [utf16("abc", b"", u16::to_le_bytes), utf16("abc", b"", u16::to_be_bytes)] {
            assert!(refused(&bare).contains("zero bytes"));
        }
        // The byte-order mark of UTF-32 begins with that of UTF-16.
        assert!(refused(b"\xff\xfe\0\0a\0\0\0").contains("save it as UTF-8"));
        assert!(refused(b"\xff\xfea").contains("not valid UTF-16"));
        assert!(refused(b"\xff\xfe\0\xd8").contains("not valid UTF-16"));
    }

    #[test]
    fn hidden_characters_are_reported_without_the_secret() {
        for secret in
            ["s3cret ", "s3cret\t", " s3cret", "s3\ncret", "s3\u{200b}cret", "s3\u{a0}cret"]
        {
            assert!(!hidden_characters(secret).unwrap().contains("s3"), "{secret:?}");
        }
        assert_eq!(["", "two words", "비밀"].map(hidden_characters), [None, None, None]);
    }

    #[test]
    fn a_toml_error_names_an_invisible_character_in_its_line() {
        for (line, named) in [
            ("zone\u{a0}= 'a'", "\ncolumn 5 has a no-break space (U+00A0)"),
            ("zone =\u{a0}'a'", "\ncolumn 7 has a no-break space (U+00A0)"),
            ("zone = 'a'\u{3000}", "\ncolumn 11 has an invisible character (U+3000)"),
            ("\u{200b}zone = 'a'", "\ncolumn 1 has an invisible character (U+200B)"),
        ] {
            let error = parse_toml(&format!("[node]\n{line}\ndc = 'b'\n")).unwrap_err();
            assert!(error.contains(named), "{error}");
        }
        let elsewhere = parse_toml("# a\u{a0}b\n\tzone = 서울\n").unwrap_err();
        assert!(!elsewhere.contains("U+"), "{elsewhere}");
    }

    #[test]
    fn a_password_is_the_content_of_its_line() {
        for text in ["s3cret", "s3cret\n", "s3cret\r\n", "s3cret\n\n", "s3cret\r\n  \r\n\n"] {
            assert_eq!(password(text), Ok("s3cret"), "{text:?}");
        }
        assert_eq!(password(" a b \n"), Ok(" a b "));
        assert_eq!(password("one\ntwo\n"), Ok("one\ntwo"));
        for text in ["\ns3cret\n", "\r\ns3cret", " \ns3cret"] {
            assert!(password(text).unwrap_err().contains("an empty line"), "{text:?}");
        }
        for text in ["", "\n", "\r\n", "\n\n"] {
            assert!(password(text).unwrap_err().starts_with("is empty"), "{text:?}");
        }
    }
}
