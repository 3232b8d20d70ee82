//! Configuration errors, and suggestions for mistyped names.

/// A configuration error, with its location and its description.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {what}")]
pub struct ConfigError {
    place: String,
    what: String,
}

impl ConfigError {
    pub(super) fn new(place: &str, what: impl Into<String>) -> Self {
        Self { place: place.to_owned(), what: what.into() }
    }
}

/// Returns the message for an unknown setting, which suggests the nearest known name.
pub(super) fn unknown<N: AsRef<str>>(name: &str, known: impl Iterator<Item = N>) -> String {
    let nearest = known.min_by_key(|candidate| {
        let candidate = candidate.as_ref();
        (!has_words(candidate, name), distance(name, candidate))
    });
    let hint = nearest
        .map_or_else(String::new, |nearest| format!("; the nearest is '{}'", nearest.as_ref()));
    format!("there is no setting '{name}'{hint}")
}

/// Whether `name` contains `part` as whole words. Users often omit units and tables.
fn has_words(name: &str, part: &str) -> bool {
    let ends = |rest: &str| rest.is_empty() || rest.starts_with(['_', '.']);
    let begins = |before: &str| before.is_empty() || before.ends_with(['_', '.']);
    let mut found = name.match_indices(part).filter(|_| !part.is_empty());
    found.any(|(at, part)| begins(&name[..at]) && ends(&name[at + part.len()..]))
}

/// Returns the edit distance. An edit inserts, removes or replaces a character, or swaps two adjacent ones.
pub(super) fn distance(from: &str, to: &str) -> usize {
    let (from, to): (Vec<char>, Vec<char>) = (from.chars().collect(), to.chars().collect());
    // cost[i][j] is the distance between the first i characters of `from` and the first j of `to`.
    let mut cost = vec![vec![0; to.len() + 1]; from.len() + 1];
    for i in 0..=from.len() {
        for j in 0..=to.len() {
            cost[i][j] = if i == 0 || j == 0 {
                i + j
            } else {
                let replaced = cost[i - 1][j - 1] + usize::from(from[i - 1] != to[j - 1]);
                let swapped =
                    i > 1 && j > 1 && from[i - 2] == to[j - 1] && from[i - 1] == to[j - 2];
                let swapped = if swapped { cost[i - 2][j - 2] + 1 } else { usize::MAX };
                replaced.min(swapped).min(cost[i - 1][j] + 1).min(cost[i][j - 1] + 1)
            };
        }
    }
    cost[from.len()][to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_its_unit_or_table_gets_a_suggestion() {
        let nearest = |name| {
            let known = ["n", "r", "ttl_ms", "max_ttl_ms", "node.zone", "node.memory_bytes"];
            let text = unknown(name, known.into_iter());
            text.rsplit_once("the nearest is ").unwrap().1.to_owned()
        };
        assert_eq!(nearest("ttl"), "'ttl_ms'");
        assert_eq!(nearest("zone"), "'node.zone'");
        assert_eq!(nearest("memory"), "'node.memory_bytes'");
        assert_eq!(nearest("m"), "'n'", "no whole word");
        assert_eq!(nearest(""), "'n'");
    }

    #[test]
    fn distances_are_letters() {
        for (from, to, letters) in
            [("", "", 0), ("", "abc", 3), ("zone", "zoen", 1), ("kitten", "sitting", 3)]
        {
            assert_eq!(distance(from, to), letters);
            assert_eq!(distance(to, from), letters);
        }
    }
}
