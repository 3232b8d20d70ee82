//! Checks that programs are isolated from each other and run in order, using the accounts of a
//! *bank* ([`crate::step`]).
//!
//! The programs of one pipeline must always take effect in order. Isolation means that the accounts
//! add up to zero, and that the serial number counts exactly the transfers that ran.

use super::{Findings, Property};
use crate::history::{Answer, Call, Operation};
use crate::step::Task;

/// For how long isolation is promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// All steps are fenced.
    Always,
    /// Steps merge, but all nodes agree on who runs them. A step with an unknown outcome may be on too few replicas.
    /// `docs/guarantees.md` says: "A failed command can take effect late or in part."
    UntilUnknownOutcome,
    /// Two nodes may run steps at once.
    /// `docs/reference/merge-rules.md` says: "Such a command is not isolated from plain reads and
    /// writes, and a failure can leave a part of it."
    Unpromised,
}

/// Judges one bank.
pub fn check(operations: &[&Operation], isolation: Isolation, findings: &mut Findings) {
    let is_unknown = |it: &&&Operation| matches!(it.answer, Answer::None | Answer::Unknown(_));
    let first_unknown = operations.iter().find(is_unknown);
    let transfers: Vec<i64> = operations.iter().map(|it| transfers_of(it)).collect();
    let count = |is_counted: &dyn Fn(&Operation) -> bool| -> i64 {
        operations.iter().zip(&transfers).filter(|(it, _)| is_counted(it)).map(|it| it.1).sum()
    };
    for &operation in operations {
        let is_promised = match isolation {
            Isolation::Always => true,
            Isolation::UntilUnknownOutcome => first_unknown.is_none_or(|it| operation.before(it)),
            Isolation::Unpromised => false,
        };
        let mut last = None;
        for (task, reply) in operation.replies() {
            if reply.is_none() != (task == Task::Overstep) {
                let what = format!("{task:?} was answered with {reply:?}");
                findings.add(true, Property::RefusedLeavesNothing, what, &[operation]);
            }
            let numbers = reply.into_iter().flatten().map(|text| text.parse().unwrap_or(0));
            let numbers: Vec<i64> = numbers.collect();
            let Some((&serial, accounts)) = numbers.split_last() else { continue };
            let sum: i64 = accounts.iter().sum();
            if task == Task::Audit && sum != 0 {
                let what = format!("the accounts add up to {sum}");
                findings.add(is_promised, Property::ProgramsAreIsolated, what, &[operation]);
            }
            let own = i64::from(task != Task::Audit);
            if last.replace(serial).is_some_and(|last| serial != last + own) {
                let what = format!("{task:?} returned the serial number {serial}");
                findings.add(true, Property::PipelinesKeepOrder, what, &[operation]);
            }
        }
        let Some(serial) = last else { continue };
        let least = count(&|other| other.before(operation)) + transfers_of(operation);
        let doubtful = operations.iter().filter(is_unknown).filter(|it| !operation.before(it));
        let most = count(&|other| !operation.before(other))
            + doubtful.map(|it| transfers_asked(it)).sum::<i64>();
        if !(least..=most).contains(&serial) {
            let what = format!("the serial number is {serial} after {least} to {most} transfers");
            findings.add(is_promised, Property::ProgramsAreIsolated, what, &[operation]);
        }
    }
}

/// How many transfers of a request are known to have run.
fn transfers_of(operation: &Operation) -> i64 {
    operation.replies().map(|(task, _)| i64::from(matches!(task, Task::Transfer { .. }))).sum()
}

fn transfers_asked(operation: &Operation) -> i64 {
    let Call::Run(programs) = &operation.call else { return 0 };
    programs.iter().map(|(task, _)| i64::from(matches!(task, Task::Transfer { .. }))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::{Story, unknown};
    use crate::step::Form;

    const TRANSFER: Task = Task::Transfer { between: (0, 1), amount: 5 };

    /// The promises that requests break, one after the other. Each has tasks with their replies; `?` is an unknown outcome.
    fn broken(requests: &[&[(Task, &str)]]) -> Vec<Property> {
        let mut story = Story::default();
        for (at, programs) in (0..).zip(requests) {
            let call = Call::Run(programs.iter().map(|it| (it.0, Form::Command)).collect());
            let words = |reply: &str| Some(reply.split(' ').map(str::to_owned).collect());
            let replies = Answer::Ran(programs.iter().map(|it| words(it.1)).collect());
            let answer = if programs[0].1 == "?" { unknown() } else { replies };
            story.tell((2 * at, 2 * at + 1), call, answer);
        }
        story.judge(|operations, _, findings| check(operations, Isolation::Always, findings)).0
    }

    #[test]
    fn an_audit_sees_every_transfer_whole() {
        let audit = |reply| broken(&[&[(TRANSFER, "-5 5 1")], &[(Task::Audit, reply)]]);
        assert_eq!(audit("-5 5 0 1"), []);
        for wrong in ["-5 0 0 1", "0 0 0 0", "-10 10 0 2"] {
            assert_eq!(audit(wrong), [Property::ProgramsAreIsolated], "{wrong}");
        }
        let after_unknown = |reply| broken(&[&[(TRANSFER, "?")], &[(Task::Audit, reply)]]);
        assert_eq!([after_unknown("-5 5 0 1"), after_unknown("0 0 0 0")], [[], []]);
        assert_eq!(after_unknown("-5 0 0 1"), [Property::ProgramsAreIsolated]);
    }

    #[test]
    fn a_pipeline_runs_in_order_whatever_has_failed() {
        let pipeline = [(TRANSFER, "-15 15 3"), (TRANSFER, "-10 10 2")];
        assert_eq!(broken(&[&[(TRANSFER, "?")], &pipeline]), [Property::PipelinesKeepOrder]);
    }
}
