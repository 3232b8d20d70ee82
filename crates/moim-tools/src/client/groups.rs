//! Describes the consistent namespaces in words, for `moim status`.

use moim_api::document::{CopyCounts, Local, Status};

use super::copies;

/// Returns one line for each set of consistent namespaces with the same owners, and one for each kind of trouble that the
/// nodes report. `total` adds up a figure of all nodes.
pub(super) fn describe(status: &Status, total: impl Fn(fn(&Local) -> u64) -> u64) -> Vec<String> {
    let line = |counts: &CopyCounts| {
        let names =
            counts.namespaces.iter().filter(|name| status.consistent_namespaces.contains(name));
        let names: Vec<_> = names.cloned().collect();
        (!names.is_empty()).then(|| {
            format!(
                "consistent {}, copies: {}",
                copies::namespaces_of(&names),
                copies::describe(counts)
            )
        })
    };
    let troubles = [
        (total(|it| it.groups.without_majority), "copies that reach no majority"),
        (total(|it| it.groups.without_vote), "copies that cannot vote yet"),
        (total(|it| it.groups.copying), "copies that are being filled"),
    ];
    let troubles = troubles.into_iter().filter(|(count, _)| *count > 0);
    let troubles = troubles.map(|(count, trouble)| format!("{trouble}: {count}"));
    status.redundancy.iter().filter_map(line).chain(troubles).collect()
}

#[cfg(test)]
mod tests {
    use moim_api::document::Groups;

    use super::*;

    #[test]
    fn only_consistent_namespaces_and_existing_troubles_are_listed() {
        let counts = |name: &str| CopyCounts {
            namespaces: vec![name.to_owned()],
            copies_wanted: 3,
            copies_possible: 3,
            partitions: 1,
            by_copies: vec![0, 1, 0, 0],
            ..CopyCounts::default()
        };
        let status = Status {
            redundancy: vec![counts("0"), counts("locks")],
            consistent_namespaces: vec!["locks".to_owned()],
            ..Status::default()
        };
        let local = Local {
            groups: Groups { without_majority: 1, ..Groups::default() },
            ..Local::default()
        };
        let lines =
            ["consistent namespace locks, copies: 1 of 3", "copies that reach no majority: 1"];
        assert_eq!(describe(&status, |field| field(&local)), lines);
    }
}
