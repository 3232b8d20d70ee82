//! The running calls to a disk. Their ages are counted in ticks, so a pause of the whole process does not look like a hang.

use std::time::Duration;

use parking_lot::Mutex;

pub(super) const TICK: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Read,
    Write,
    Sync,
    Stats,
    Probe,
}

impl Call {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Read | Self::Stats => "a read",
            Self::Write => "a write to the commit log",
            Self::Sync => "a sync of the commit log",
            Self::Probe => "a test write",
        }
    }
}

/// Each thread has at most one call, which bounds the list.
#[derive(Debug, Default)]
pub(super) struct Calls(Mutex<Vec<Option<(Call, Duration)>>>);

/// Dropping this ends the call.
pub(super) struct RunningCall<'a>(&'a Calls, usize);

impl Calls {
    pub(super) fn begin(&self, call: Call) -> RunningCall<'_> {
        let mut calls = self.0.lock();
        let index = calls.iter().position(Option::is_none).unwrap_or_else(|| {
            calls.push(None);
            calls.len() - 1
        });
        calls[index] = Some((call, Duration::ZERO));
        drop(calls);
        RunningCall(self, index)
    }

    pub(super) fn tick(&self) {
        self.0.lock().iter_mut().flatten().for_each(|(_, age)| *age += TICK);
    }

    pub(super) fn oldest(&self, counts: impl Fn(Call) -> bool) -> Option<(Call, Duration)> {
        self.0
            .lock()
            .iter()
            .flatten()
            .copied()
            .filter(|(call, _)| counts(*call))
            .max_by_key(|(_, age)| *age)
    }

    /// The age of the oldest call of one kind, or zero.
    pub(super) fn age(&self, kind: Call) -> Duration {
        self.oldest(|call| call == kind).map_or(Duration::ZERO, |(_, age)| age)
    }
}

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        self.0.0.lock()[self.1] = None;
    }
}
