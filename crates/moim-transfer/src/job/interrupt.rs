//! Stops a command at a safe point after Ctrl-C.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::signal::unix::{SignalKind, signal};

use crate::{Error, ErrorKind, Result};

/// Signals within this time count as one. A wrapper such as `timeout` forwards a Ctrl-C that the
/// terminal has already sent to the whole process group.
const ONE_SIGNAL: Duration = Duration::from_millis(500);

/// A flag that asks a command to stop. Clones share the flag.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<Flag>);

#[derive(Debug, Default)]
struct Flag {
    raised: Mutex<bool>,
    changed: Condvar,
}

impl Interrupt {
    /// A flag that SIGINT and SIGTERM raise. A second signal ends the process at once.
    pub fn from_signals() -> Result<Self> {
        let failed = |error| Error::failed(format!("cannot catch signals: {error}"));
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_io().build().map_err(failed)?;
        let (mut ctrl_c, mut terminate) = {
            let _context = runtime.enter();
            let ctrl_c = signal(SignalKind::interrupt()).map_err(failed)?;
            (ctrl_c, signal(SignalKind::terminate()).map_err(failed)?)
        };
        let interrupt = Self::default();
        let flag = interrupt.clone();
        let listen = async move {
            let mut first = None;
            loop {
                tokio::select! {
                    _ = ctrl_c.recv() => {}
                    _ = terminate.recv() => {}
                }
                if first.get_or_insert_with(Instant::now).elapsed() > ONE_SIGNAL {
                    std::process::exit(1);
                }
                flag.raise();
            }
        };
        std::thread::Builder::new().spawn(move || runtime.block_on(listen)).map_err(failed)?;
        Ok(interrupt)
    }

    /// Raises the flag, and wakes the threads that sleep on it.
    pub fn raise(&self) {
        *self.0.raised.lock() = true;
        self.0.changed.notify_all();
    }

    /// Whether the flag is raised.
    pub fn is_raised(&self) -> bool {
        *self.0.raised.lock()
    }

    /// Fails with [`ErrorKind::Interrupted`] if the flag is raised.
    pub fn check(&self) -> Result<()> {
        if self.is_raised() {
            return Err(Error::new(ErrorKind::Interrupted, "interrupted"));
        }
        Ok(())
    }

    /// Sleeps. Fails as soon as the flag is raised.
    pub fn sleep(&self, time: Duration) -> Result<()> {
        if !time.is_zero() {
            self.0.changed.wait_while_for(&mut self.0.raised.lock(), |raised| !*raised, time);
        }
        self.check()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raising_the_flag_ends_a_sleep() {
        let interrupt = Interrupt::default();
        assert_eq!(interrupt.sleep(Duration::from_millis(1)), Ok(()));
        let sleeper = interrupt.clone();
        let sleeping = std::thread::spawn(move || sleeper.sleep(Duration::from_hours(1)));
        interrupt.raise();
        assert_eq!(sleeping.join().unwrap().unwrap_err().kind(), ErrorKind::Interrupted);
    }
}
