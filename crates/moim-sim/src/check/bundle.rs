//! Checks that programs are atomic. After all faults have healed, either all keys that a program
//! wrote exist, or none does. Each program writes its own *bundle* of keys ([`crate::step`]).
//!
//! An acknowledged program must have written all its keys, and a rejected program none. A missing
//! write is allowed in one case: the only copy of that key is gone. Its disk was lost or rolled
//! back, its record was damaged, or its owner gave up the partition in a ring change. For an
//! acknowledged program, this applies only if the program asked for no more copies than the number
//! of disks that may be lost at once.

use super::{Findings, Levels, Property};
use crate::history::{Answer, Operation};
use crate::step::{ACCOUNTS, FILLED, MARKED, RENAMED, Task};

/// What is left of one key.
#[derive(Clone, Copy, Debug)]
pub struct Left {
    /// Whether the key has a value.
    pub exists: bool,
    /// Whether the only copy of a write of the key was lost with a disk.
    pub was_lost: bool,
}

/// Judges the programs of one bundle. `left` says what is left of each key.
pub fn check(
    operations: &[&Operation],
    (left, levels): (&dyn Fn(&str) -> Left, Levels),
    findings: &mut Findings,
) {
    let is_renamed = operations.iter().any(|it| it.tasks().any(|task| task == Task::Rename));
    for &operation in operations {
        let Some(task) = operation.tasks().next() else { continue };
        let writes = writes_of(operation, task, is_renamed, left);
        let is_shown = writes.iter().any(|write| write.is_shown);
        let is_acknowledged = operation.is_acknowledged_write();
        let is_refused = task == Task::Overstep
            || matches!(operation.answer, Answer::Refused(_))
            || operation.replies().any(|(_, reply)| reply.is_none());
        if is_refused && (is_shown || is_acknowledged) {
            let what = format!("a rejected program left writes: {writes:?}");
            findings.add(true, Property::RefusedLeavesNothing, what, &[operation]);
        }
        let missing: Vec<&Write> = writes.iter().filter(|write| write.is_missing).collect();
        if !is_refused && (is_shown || is_acknowledged) && !missing.is_empty() {
            // `docs/runbooks/lost-disk.md` says: "With `n=1`, the lost keys had no other copy."
            let may_be_lost = !is_acknowledged || operation.w.all <= levels.disks_lost;
            let is_excused = may_be_lost && missing.iter().all(|write| write.was_lost);
            let parts: Vec<&str> = missing.iter().map(|write| write.part).collect();
            let what = format!("the writes of {parts:?} are missing");
            findings.add(!is_excused, Property::StepsAreWhole, what, operations);
        }
    }
}

/// What the final state says about one write of a program. It may say nothing.
#[derive(Debug)]
struct Write {
    part: &'static str,
    /// The write has taken effect.
    is_shown: bool,
    /// If the program took effect, this write is missing.
    is_missing: bool,
    was_lost: bool,
}

fn writes_of(
    operation: &Operation,
    task: Task,
    is_renamed: bool,
    left: &dyn Fn(&str) -> Left,
) -> Vec<Write> {
    let set = |part: &'static str| {
        let Left { exists, was_lost } = left(part);
        Write { part, is_shown: exists, is_missing: !exists, was_lost }
    };
    match task {
        // Once the key may have been renamed, the renaming answers for it.
        Task::Fill => {
            FILLED.into_iter().filter(|&part| !is_renamed || part != RENAMED.0).map(set).collect()
        }
        Task::Rename => {
            let (from, to) = (left(RENAMED.0), left(RENAMED.1));
            let is_deleted = !from.exists && !from.was_lost;
            // A read at a weak level may miss the key. The program then sets the other keys and renames nothing.
            let is_told = |reply: &[String]| reply.iter().all(|text| text == "OK");
            let has_found = to.exists
                || is_deleted
                || operation.replies().any(|(_, reply)| reply.is_some_and(is_told));
            let deletion = Write {
                part: RENAMED.0,
                is_shown: is_deleted,
                is_missing: from.exists,
                was_lost: from.was_lost,
            };
            let renaming = [deletion, set(RENAMED.1)].into_iter().filter(|_| has_found);
            MARKED.into_iter().map(set).chain(renaming).collect()
        }
        Task::Overstep => FILLED.into_iter().chain(ACCOUNTS).map(set).collect(),
        Task::Transfer { .. } | Task::Audit => unreachable!("a bundle has no bank tasks"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::{Story, unknown};
    use crate::history::Call;
    use crate::step::Form;

    const WHOLE: [Property; 1] = [Property::StepsAreWhole];

    fn acknowledged() -> Answer {
        Answer::Ran(vec![Some(vec!["OK".to_owned()])])
    }

    /// The promises that are broken if these keys exist in the end, and those were lost with a disk.
    fn broken(programs: &[(Task, Answer)], existing: &[&str], lost: &[&str]) -> Vec<Property> {
        let mut story = Story::default();
        for (task, answer) in programs {
            story.tell((0, 1), Call::Run(vec![(*task, Form::Command)]), answer.clone());
        }
        let left =
            |part: &str| Left { exists: existing.contains(&part), was_lost: lost.contains(&part) };
        story.judge(|operations, levels, findings| check(operations, (&left, levels), findings)).0
    }

    #[test]
    fn a_program_leaves_all_of_its_keys_or_none() {
        let fill = [(Task::Fill, unknown())];
        assert_eq!(broken(&fill, &FILLED, &[]), []);
        assert_eq!(broken(&fill, &[], &[]), []);
        assert_eq!(broken(&fill, &["a", "from"], &[]), WHOLE);
        assert_eq!(broken(&[(Task::Fill, acknowledged())], &[], &[]), WHOLE);
    }

    #[test]
    fn a_lost_disk_excuses_only_the_keys_that_it_held_of_an_unacknowledged_program() {
        assert_eq!(broken(&[(Task::Fill, unknown())], &["a"], &["b", "from"]), []);
        assert_eq!(broken(&[(Task::Fill, unknown())], &["a"], &["b"]), WHOLE);
        assert_eq!(broken(&[(Task::Fill, acknowledged())], &["a"], &["b", "from"]), WHOLE);
    }

    #[test]
    fn a_deletion_belongs_to_its_step() {
        let both = [(Task::Fill, acknowledged()), (Task::Rename, unknown())];
        assert_eq!(broken(&both, &["a", "b", "c", "d", "to"], &[]), []);
        assert_eq!(broken(&both, &["a", "b", "from"], &[]), []);
        assert_eq!(broken(&both, &["a", "b", "c", "d", "to", "from"], &[]), WHOLE);
        assert_eq!(broken(&both, &["a", "b"], &[]), WHOLE);
    }

    #[test]
    fn a_refused_program_leaves_nothing() {
        let refused = [Property::RefusedLeavesNothing];
        assert_eq!(broken(&[(Task::Overstep, Answer::Ran(vec![None]))], &[], &[]), []);
        assert_eq!(broken(&[(Task::Overstep, unknown())], &["b"], &[]), refused);
        assert_eq!(broken(&[(Task::Fill, Answer::Refused(String::new()))], &FILLED, &[]), refused);
    }
}
