//! Describes the counts of live copies in words.

use moim_api::document::{CopyCounts, Loss};

use crate::print;

/// The number of named namespaces that a description lists.
const NAMES_MAX: usize = 3;

/// Names the namespaces of a group, such as `namespaces 0-15, carts`.
pub(crate) fn namespaces_of(namespaces: &[String]) -> String {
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
            (None, _) => names.push(print::visible(name.as_bytes())),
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

/// Says how many live copies the worst partition has, and how many partitions have all, some or
/// none.
pub(super) fn describe(counts: &CopyCounts) -> String {
    let CopyCounts { copies_wanted, copies_possible, complete, lacking, without_copy, .. } = counts;
    let fewest = counts.by_copies.iter().position(|&partitions| partitions > 0).unwrap_or(0);
    let are_alike = counts.by_copies.get(fewest) == Some(&counts.partitions);
    let scope = if are_alike { "" } else { " at worst" };
    let limit = if copies_possible < copies_wanted {
        format!(" (too few machines for more than {copies_possible})")
    } else {
        String::new()
    };
    format!(
        "{fewest} of {copies_wanted}{scope}{limit}; of {}, {complete} have all copies, {lacking} \
         lack a copy, {without_copy} have none",
        print::counted(counts.partitions, "partition")
    )
}

/// Says which partitions a removal left without a copy.
pub(crate) fn describe_loss(loss: &Loss) -> String {
    format!(
        "{} of {} lost all copies with the removal of {}; their older keys are missing unless a \
         removed node has handed them over",
        print::counted(loss.partitions, "partition"),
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
    fn the_worst_partition_comes_first() {
        let counts = CopyCounts {
            copies_wanted: 3,
            copies_possible: 3,
            partitions: 256,
            complete: 100,
            lacking: 150,
            without_copy: 6,
            by_copies: vec![6, 50, 100, 100],
            ..CopyCounts::default()
        };
        let text =
            "0 of 3 at worst; of 256 partitions, 100 have all copies, 150 lack a copy, 6 have none";
        assert_eq!(describe(&counts), text);
        let alone = CopyCounts { copies_possible: 1, by_copies: vec![0, 256, 0, 0], ..counts };
        assert!(describe(&alone).starts_with("1 of 3 (too few machines for more than 1); "));
    }
}
