//! Describes the consistent namespaces in words, for `moim status`.

use moim_api::document::Local;
use moim_api::words::namespaces_of;

/// Names the consistent namespaces, and the troubles that the nodes report with their copies of them.
pub(super) fn describe(names: &[String], total: impl Fn(fn(&Local) -> u64) -> u64) -> String {
    let troubles = [
        (total(|it| it.groups.without_majority), "reach no majority"),
        (total(|it| it.groups.without_vote), "cannot vote yet"),
        (total(|it| it.groups.copying), "are being filled"),
    ];
    let owned = total(|it| it.groups.owned);
    let troubles = troubles.into_iter().filter(|(count, _)| *count > 0);
    let troubles = troubles.map(|(count, trouble)| format!("{count} of {owned} copies {trouble}"));
    [namespaces_of(names)].into_iter().chain(troubles).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use moim_api::document::Groups;

    use super::*;

    #[test]
    fn only_the_troubles_that_exist_are_listed() {
        let of = |groups| {
            describe(&["locks".to_owned()], |field| field(&Local { groups, ..Local::default() }))
        };
        let healthy = Groups { owned: 3, ..Groups::default() };
        assert_eq!(of(healthy), "namespace locks");
        assert_eq!(
            of(Groups { without_majority: 2, ..healthy }),
            "namespace locks; 2 of 3 copies reach no majority"
        );
    }
}
