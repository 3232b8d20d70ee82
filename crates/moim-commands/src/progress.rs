//! Tells the server that a slow command is running, so that the server does not mistake it for a stall.
//!
//! The report has no effect on the command, so simulations need none.

use std::cell::RefCell;

/// A program reports once for each such amount of counted work, in nanoseconds.
const INTERVAL_NS: u64 = 1 << 21;

type Report = Box<dyn Fn()>;

thread_local! {
    static REPORT: RefCell<Option<Report>> = const { RefCell::new(None) };
}

/// Sets the callback for the commands on this thread. It must not run a command.
pub fn on_progress(report: impl Fn() + 'static) {
    REPORT.set(Some(Box::new(report)));
}

/// Notes that a program is about to do `added_ns` of work, which brings its total to `total_ns`.
#[inline]
pub(crate) fn note(total_ns: u64, added_ns: u64) {
    if total_ns % INTERVAL_NS < added_ns {
        report();
    }
}

#[cold]
fn report() {
    REPORT.with_borrow(|report| report.iter().for_each(|it| it()));
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::{Keys, Rules};

    #[test]
    fn small_amounts_are_reported_together_and_a_large_one_at_once() {
        let reports = Rc::new(RefCell::new(0));
        let shared = Rc::clone(&reports);
        on_progress(move || *shared.borrow_mut() += 1);
        let mut keys = Keys::new(Rules::default());
        (0..50_000).for_each(|_| keys.spend(100).unwrap());
        keys.spend(900_000_000).unwrap();
        assert_eq!(*reports.borrow(), 3);
    }
}
