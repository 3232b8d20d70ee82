//! Describes the counts of live copies in words.

use moim_api::document::CopyCounts;
pub(super) use moim_api::words::{describe_loss, namespaces_of};

use crate::print;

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
    // A namespace with one slot has one partition.
    if counts.partitions == 1 {
        return format!("{fewest} of {copies_wanted}{limit}");
    }
    format!(
        "{fewest} of {copies_wanted}{scope}{limit}; of {}, {complete} have all copies, {lacking} \
         lack a copy, {without_copy} have none",
        print::counted(counts.partitions, "partition")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let one_slot =
            CopyCounts { partitions: 1, copies_possible: 3, by_copies: vec![0, 0, 1, 0], ..alone };
        assert_eq!(describe(&one_slot), "2 of 3");
    }
}
