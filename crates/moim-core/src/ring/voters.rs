//! Limits the votes of one machine, so that its failure cannot block a decision.

/// Removes voters of the largest machine until it has less than half of them. It does nothing with
/// fewer than three machines, where some failure must block.
pub fn without_dominance<T, M: PartialEq>(
    mut voters: Vec<T>,
    machine_of: impl Fn(&T) -> M,
) -> Vec<T> {
    let mut machines: Vec<(M, usize)> = Vec::new();
    for machine in voters.iter().map(&machine_of) {
        match machines.iter_mut().find(|it| it.0 == machine) {
            Some(known) => known.1 += 1,
            None => machines.push((machine, 1)),
        }
    }
    let all = voters.len();
    if let Some((largest, count)) =
        machines.iter().find(|it| machines.len() >= 3 && 2 * it.1 >= all)
    {
        let mut seen = 0;
        voters.retain(|voter| {
            let is_of_largest = machine_of(voter) == *largest;
            seen += usize::from(is_of_largest);
            !is_of_largest || seen < all - count
        });
    }
    voters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_machine_keeps_half_of_the_votes_and_balanced_machines_keep_all() {
        for number in 0..9_usize.pow(4) {
            let shards = [1, 9, 81, 729].map(|unit| number / unit % 9);
            let members: Vec<_> = (0..4).flat_map(|at| vec![at; shards[at]]).collect();
            let voters = without_dominance(members.clone(), |it| *it);
            let dominates = |all: &[usize]| {
                (0..4).any(|at| 2 * all.iter().filter(|it| **it == at).count() >= all.len())
            };
            if shards.iter().filter(|it| **it > 0).count() < 3 || !dominates(&members) {
                assert_eq!(voters, members);
            } else {
                assert!(!dominates(&voters), "{shards:?}");
            }
        }
    }
}
