//! `MOIM.LOCK` and `MOIM.UNLOCK`. A lock is a string that names its holder and expires with the lease.

use crate::behaviour::{Events, Lock};
use crate::expiry::Unit;
use crate::table::{Command, Function};
use crate::{Arguments, Expiry, Keys, Reply};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "moim.lock" 4 [WRITE DENYOOM FAST] (1 1 1 [RW access update]) Moim "0.1.0" lock, "Takes or extends a lock in a consistent namespace, and returns a fencing number.",
        events: Events::Sets { expires: true }, lock: Lock::Acquires;
    "moim.unlock" 3 [WRITE FAST] (1 1 1 [RW access delete]) Moim "0.1.0" unlock, "Releases a lock in a consistent namespace, if the given holder has it.",
        events: Events::Deletes, lock: Lock::Releases;
};

/// The state of a lock, as the caller sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Free,
    Own,
    Taken,
}

/// Returns the state of the lock, and the fencing number of a write by this program.
fn look(keys: &mut Keys, arguments: Arguments<'_>) -> Result<(State, u64), Reply> {
    // The key is read first, so that a script which has not declared it is sent to the key's owner.
    let holder = keys.string(arguments.get(1));
    let number = keys.fencing_number().ok_or_else(|| {
        Reply::error(
            "ERR locks need a consistent namespace, and this one is in available mode; create one with `moim \
             namespace create NAME mode=consistent`",
        )
    })?;
    let state = match holder? {
        None => State::Free,
        Some(holder) if holder == arguments.get(2) => State::Own,
        Some(_) => State::Taken,
    };
    Ok((state, number))
}

fn lock(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let expiry = Unit::MILLISECONDS.positive(arguments, 3, keys.now_ms())?;
    let (state, number) = look(keys, arguments)?;
    // A shortened lease would end while its holder still relies on it.
    let deadline_ms = keys.deadline(expiry);
    if Expiry::At(deadline_ms) != expiry {
        return Err(Reply::error(format!(
            "ERR the lease exceeds the namespace's max_ttl_ms of {}; ask for a shorter lease and extend it, or \
             raise max_ttl_ms",
            deadline_ms.saturating_sub(keys.now_ms())
        )));
    }
    if state == State::Taken {
        return Ok(Reply::Null);
    }
    keys.set(arguments.get(1), arguments.bytes(2), expiry)?;
    Ok(Reply::count(number))
}

fn unlock(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (state, _) = look(keys, arguments)?;
    Ok(Reply::count(state == State::Own && keys.delete(arguments.get(1))?))
}

#[cfg(test)]
mod tests {
    use crate::testing::{WRONG_TYPE, command, run, show};
    use crate::{Keys, Rules, TtlPolicy};

    /// Runs each command with its line number as the fencing number.
    #[track_caller]
    fn check(rules: Rules, steps: &[(&str, &str)]) {
        let mut keys = Keys::new(rules);
        for ((line, expected), number) in steps.iter().zip(1..) {
            keys.set_fencing_number(number);
            assert_eq!(show(&run(&mut keys, &command(line)).unwrap()), *expected, "{line}");
        }
    }

    #[test]
    fn only_the_holder_extends_and_releases_a_lock() {
        let steps = [
            ("moim.lock k ann 100", "1"),
            ("moim.lock k bob 900", "nil"),
            ("pttl k", "100"),
            ("moim.lock k ann 500", "4"),
            ("pttl k", "500"),
            ("moim.unlock k bob", "0"),
            ("get k", "ann"),
            ("moim.unlock k ann", "1"),
            ("moim.unlock k ann", "0"),
            ("moim.lock k bob 100", "10"),
        ];
        check(Rules::default(), &steps);
    }

    #[test]
    fn invalid_leases_and_other_types_are_rejected() {
        let too_long = "ERR the lease exceeds the namespace's max_ttl_ms of 1000; ask for a shorter lease and \
                        extend it, or raise max_ttl_ms";
        let steps = [
            ("moim.lock k ann 0", "ERR invalid expire time in 'moim.lock' command"),
            ("moim.lock k ann soon", "ERR value is not an integer or out of range"),
            ("moim.lock k ann 1001", too_long),
            ("moim.lock k ann 1000", "4"),
            ("sadd s a", "1"),
            ("moim.lock s ann 5", WRONG_TYPE),
            ("moim.unlock s ann", WRONG_TYPE),
        ];
        let ttl = TtlPolicy { default_ms: 0, max_ms: 1_000 };
        check(Rules { ttl, ..Rules::default() }, &steps);
    }

    #[test]
    fn locks_need_a_consistent_namespace() {
        let mut keys = Keys::new(Rules::default());
        for line in ["moim.lock k ann 100", "moim.unlock k ann"] {
            let reply = show(&run(&mut keys, &command(line)).unwrap());
            assert!(reply.starts_with("ERR locks need a consistent namespace"), "{reply}");
        }
        assert!(!keys.has_edits());
    }
}
