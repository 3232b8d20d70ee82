//! Masks the values in a command's output that differ from run to run.

use anyhow::{Result, bail};

/// The leading digits of the id of a node of `moim dev`. They hold the node's number.
const NUMBER_DIGITS: usize = 8;

/// A kind of value that may differ between a page and a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Varying {
    /// `ages`: durations such as `12ms` or `1m 5s`.
    Ages,
    /// `timestamps`: Unix milliseconds and hybrid timestamps.
    Timestamps,
    /// `ids`: the ids of machines, and the random half of the ids of nodes.
    Ids,
    /// `after WORD`: the word that follows this word.
    After(String),
}

impl Varying {
    /// Parses a comment such as `<!-- varies: ages, after context -->`. Other lines give an empty list.
    pub(crate) fn parse_comment(line: &str) -> Result<Vec<Self>> {
        let Some(list) = line.strip_prefix("<!-- varies:") else { return Ok(Vec::new()) };
        let parse = |kind: &str| match kind.split_whitespace().collect::<Vec<_>>()[..] {
            ["ages"] => Ok(Self::Ages),
            ["timestamps"] => Ok(Self::Timestamps),
            ["ids"] => Ok(Self::Ids),
            ["after", word] => Ok(Self::After(word.to_owned())),
            _ => bail!("unknown kind of varying value: {kind}"),
        };
        list.trim_end_matches("-->").split(',').map(parse).collect()
    }

    /// Returns the replacement of a word if it is a value of this kind.
    fn mask(&self, previous: &str, word: &str) -> Option<String> {
        let unit = word.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let is_id = word.len() == 16 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        match self {
            Self::Ages if unit != word && ["ms", "s", "m"].contains(&unit) => Some("<age>".into()),
            Self::Timestamps if unit.is_empty() && word.len() >= 13 => Some("<timestamp>".into()),
            Self::Ids if is_id && word.starts_with("000000") => Some(word[..NUMBER_DIGITS].into()),
            Self::Ids if is_id => Some("<id>".into()),
            Self::After(marker) if marker == previous => Some(format!("<{marker}>")),
            _ => None,
        }
    }
}

/// Masks the varying values. It also joins the words of each line with single spaces, because the
/// width of a table's columns depends on those values.
pub(crate) fn normalize(output: &str, varying: &[Varying]) -> String {
    let line = |line: &str| {
        let (mut words, mut previous) = (Vec::new(), "");
        for word in line.split_whitespace() {
            let value = word.trim_end_matches([',', ':']);
            let mask = varying.iter().find_map(|kind| kind.mask(previous, value));
            words.push(mask.map_or_else(|| word.to_owned(), |mask| mask + &word[value.len()..]));
            previous = value;
        }
        words.join(" ").replace("<age> <age>", "<age>")
    };
    output.trim_end().lines().map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn only_the_named_values_are_masked() -> Result<()> {
    let output = "00000002deadbeef  1m 5s ago, version 1798368961735, 3 keys\ncontext  AQ\n";
    let masked = |comment| Varying::parse_comment(comment).map(|it| normalize(output, &it));
    assert_eq!(masked("")?, output.trim_end().replace("  ", " "));
    assert_eq!(
        masked("<!-- varies: ids, ages, timestamps, after context -->")?,
        "00000002 <age> ago, version <timestamp>, 3 keys\ncontext <context>"
    );
    assert!(masked("<!-- varies: everything -->").is_err());
    Ok(())
}
