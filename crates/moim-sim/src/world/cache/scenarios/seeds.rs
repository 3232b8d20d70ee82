//! Shows that random runs notice the absence of each safety rule.

use moim_node::mutations::Mutation;
use moim_node::rule::EvictionRule as Rule;

use crate::check::Property;
use crate::plan::{Settings, Workload};
use crate::profile::Profile;
use crate::run::run;

/// The profile, the number of operations and the seed from which the search for a rule starts. In a short run, the
/// ending catches the rule.
fn start_of(rule: Rule) -> Option<(Profile, usize, u64)> {
    Some(match rule {
        Rule::Repair | Rule::Covered | Rule::SameBatch | Rule::NoRewrite => {
            (Profile::Lossy, 1_000, 1)
        }
        Rule::Read | Rule::Join | Rule::ByBase | Rule::Mark => (Profile::Lossy, 1_000, 2),
        Rule::Inherit | Rule::InheritFirst => (Profile::Clocks, 25, 2),
        Rule::Empty => (Profile::Clocks, 25, 3),
        Rule::Restamp => (Profile::Clocks, 25, 6),
        Rule::Forget => (Profile::Calm, 25, 4),
        Rule::WriteBack => (Profile::Calm, 25, 36),
        // These rules only prevent misses, which a random run must accept.
        Rule::Behind | Rule::Steps => return None,
    })
}

#[test]
fn a_seed_catches_each_safety_rule() {
    let mut passed = Vec::new();
    for &rule in Rule::ALL {
        let Some((profile, operations, first)) = start_of(rule) else { continue };
        let violations = |seed, mutation| {
            let (workload, profile, ring_changes) =
                (Some(Workload::Cache), Some(profile), Some(false));
            run(Settings {
                operations,
                profile,
                workload,
                ring_changes,
                mutation,
                ..Settings::of_seed(seed)
            })
            .violations
        };
        // A panic would show nothing about the checks.
        let is_caught = |&seed: &u64| {
            violations(seed, Some(Mutation::Evicting(rule)))
                .iter()
                .any(|it| it.property != Property::NodesRun)
        };
        let seed = (first..first + 100).find(is_caught);
        let seed = seed.unwrap_or_else(|| panic!("{rule:?} went unnoticed"));
        if !passed.contains(&(profile, seed)) {
            assert_eq!(violations(seed, None), [], "seed {seed} fails with {rule:?} too");
            passed.push((profile, seed));
        }
    }
}
