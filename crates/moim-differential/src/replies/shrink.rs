//! Reduces a failing case to the few commands that cause its difference.

use std::time::{Duration, Instant};

use super::compare::Difference;
use super::{Case, Pair, execute};

const SHRINK_TIME_MAX: Duration = Duration::from_secs(30);
/// This many candidates run in any case, so that a slow machine still finds a single failing command.
const CANDIDATES_MIN: usize = 60;
/// Only commands with more arguments than this are shortened.
const ARGUMENTS_KEPT: usize = 12;

/// Shrinks the case, and returns its commands and both replies as text.
pub(crate) fn shrink_and_describe(
    pair: &Pair<'_>,
    case: Case,
    mut difference: Difference,
) -> String {
    let (signature, steps, started) = (difference.signature(), case.steps.len(), Instant::now());
    let mut candidates = 0;
    let smallest = shrink(case, |candidate| {
        candidates += 1;
        if candidates > CANDIDATES_MIN && started.elapsed() > SHRINK_TIME_MAX {
            return None;
        }
        // A server that has crashed cannot run candidates. The case is then printed as it is.
        let outcome = execute(pair, candidate).ok()?;
        difference = outcome.difference.filter(|found| found.signature() == signature)?;
        Some(outcome.steps)
    });
    format!("Shrunk from {steps} to {} commands:\n{smallest}{difference}", smallest.steps.len())
}

/// `fails` runs a candidate. If it shows the difference, `fails` returns how many steps were sent.
fn shrink(mut case: Case, mut fails: impl FnMut(&Case) -> Option<usize>) -> Case {
    let mut attempt = |case: &mut Case, change: &dyn Fn(&mut Case)| {
        let mut candidate = case.clone();
        change(&mut candidate);
        let Some(steps) = fails(&candidate) else { return false };
        candidate.steps.truncate(steps);
        *case = candidate;
        true
    };
    attempt(&mut case, &|case| {
        case.steps.iter_mut().enumerate().for_each(|(index, step)| step.pipeline = index);
    });
    attempt(&mut case, &|case| case.protocol = 2);
    let mut size = case.steps.len().div_ceil(2).max(1);
    loop {
        let (before, mut start) = (case.steps.len(), 0);
        while start < case.steps.len() {
            let end = (start + size).min(case.steps.len());
            if !attempt(&mut case, &|case| drop(case.steps.drain(start..end))) {
                start = end;
            }
        }
        if size == 1 && case.steps.len() == before {
            break;
        }
        size = size.div_ceil(2);
    }
    // Arguments are removed only at the end and in pairs, so the others keep their meaning.
    for index in 0..case.steps.len() {
        let length =
            |case: &Case| case.steps.get(index).map_or(0, |step| step.command.arguments.len());
        let mut pairs = length(&case) / 4;
        while pairs > 0 {
            let kept = length(&case).saturating_sub(2 * pairs);
            let shorten = |case: &mut Case| case.steps[index].command.arguments.truncate(kept);
            if kept < ARGUMENTS_KEPT || !attempt(&mut case, &shorten) {
                pairs /= 2;
            }
        }
    }
    case
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replies::{Command, Step};

    #[test]
    fn only_the_commands_and_arguments_that_matter_remain() {
        let mut commands = vec![Command::parse("PING"); 40];
        commands[7] = Command::parse("MULTI");
        commands[29] = Command::parse(&format!("DEL{}", " k".repeat(1000)));
        let steps =
            commands.into_iter().map(|command| Step { connection: 0, pipeline: 0, command });
        let case = Case { protocol: 3, database: 0, node: 0, steps: steps.collect() };
        let smallest = shrink(case, |case| {
            let multi = case.steps.iter().position(|step| step.command.is("MULTI"))?;
            let long = case.steps.iter().position(|step| step.command.arguments.len() > 100)?;
            (multi < long).then_some(long + 1)
        });
        let lengths: Vec<_> =
            smallest.steps.iter().map(|step| step.command.arguments.len()).collect();
        assert_eq!(lengths, [1, 101]);
        assert_eq!((smallest.protocol, smallest.pipelines().count()), (2, 2));
    }
}
