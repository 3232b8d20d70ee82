//! Adapts a namespace's copies and levels to other data centres.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use moim_core::quorum::Level;

use crate::document::{Copies, Namespace};

impl Namespace {
    /// The copies that the namespace has once a running change has ended.
    pub fn wanted_n(&self) -> &Copies {
        self.next_n.as_ref().unwrap_or(&self.n)
    }

    /// Returns the policy with the copies of `model`. A consistent namespace gets an odd number of
    /// them. Numeric levels change only if they would be unreachable, or would stop overlapping.
    #[must_use]
    pub fn placed_like(&self, model: &Copies) -> Self {
        let before = self.wanted_n();
        let n = if self.is_consistent() { voters(before, model) } else { model.clone() };
        let mut placed = Self { n, next_n: None, ..self.clone() };
        if let (Ok(r), Ok(w)) = (self.r.parse(), self.w.parse()) {
            let fitted = fit_levels([r, w], before.total(), placed.n.total());
            if fitted != [r, w] {
                [placed.r, placed.w] = fitted.map(|level| level.to_string());
            }
        }
        placed
    }
}

fn fit_levels(levels: [Level; 2], before: u8, after: u8) -> [Level; 2] {
    let overlap = |[r, w]: [Level; 2], n| r.resolve(n) + w.resolve(n) > n;
    let fitted = levels.map(|level| match level {
        Level::Count(count) if count > after && count == before => Level::All,
        Level::Count(count) if count > after => Level::Quorum,
        level => level,
    });
    let is_global = !levels.iter().any(|level| level.is_local());
    if is_global && overlap(levels, before) && !overlap(fitted, after) {
        return fitted.map(|it| if matches!(it, Level::Count(_)) { Level::Quorum } else { it });
    }
    fitted
}

/// Spreads a consistent namespace's copies over the data centres of `model`. The largest data
/// centre gets most. Among equal ones, the majority stays where it is.
fn voters(before: &Copies, model: &Copies) -> Copies {
    let total = (before.total().min(model.total()).max(3) - 1) | 1;
    let Copies::Within(centres) = model else { return Copies::Anywhere(total) };
    let had = |name: &String| match before {
        Copies::Within(centres) => centres.get(name).copied(),
        Copies::Anywhere(_) => None,
    };
    let mut voters = BTreeMap::new();
    for _ in 0..total {
        let next = centres.iter().min_by_key(|&(name, &copies)| {
            let has: u8 = voters.get(name).copied().unwrap_or(0);
            (has >= copies, has, Reverse((copies, had(name))))
        });
        if let Some((name, _)) = next {
            *voters.entry(name.clone()).or_default() += 1;
        }
    }
    Copies::Within(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_stay_odd_and_keep_their_majority() {
        let copies = |text: &str| text.parse::<Copies>().unwrap();
        for (before, model, after) in [
            ("b:3", "a:3,b:3", "a:1,b:2"),
            ("a:1,b:2", "a:3,b:3,c:1", "a:1,b:1,c:1"),
            ("a:1,b:2", "a:3", "a:3"),
            ("5", "a:3,b:3,c:1", "a:2,b:2,c:1"),
            ("5", "a:4", "a:3"),
            ("a:1,b:2", "2", "3"),
        ] {
            assert_eq!(voters(&copies(before), &copies(model)), copies(after));
            assert_eq!(voters(&copies(after), &copies(model)), copies(after), "a second run");
        }
    }

    #[test]
    fn levels_stay_reachable_and_keep_their_overlap() {
        use Level::{All, Count, LocalQuorum, Quorum};
        assert_eq!(fit_levels([Count(1), Count(6)], 6, 3), [Count(1), All]);
        assert_eq!(fit_levels([Count(4); 2], 6, 3), [Quorum; 2]);
        assert_eq!(fit_levels([Count(2); 2], 3, 6), [Quorum; 2]);
        for kept in [[Count(1); 2], [LocalQuorum; 2], [Count(1), All]] {
            assert_eq!(fit_levels(kept, 3, 6), kept);
        }
    }
}
