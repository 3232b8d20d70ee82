//! The faults of the suite. Each one ends, and the cluster recovers, before the next begins.

use std::time::Duration;
use std::{fs, thread};

use anyhow::Result;
use moim_e2e::Server;

use crate::fenced::load::Load;

/// With the wait for progress, this outlasts a request's timeout. Connections stay open, so old messages arrive late.
pub(crate) const SHORT: Duration = Duration::from_millis(1_500);

/// Peers close their connections to a server that is silent for this long.
pub(crate) const LONG: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    Kill(u16),
    Pause(u16),
    CutNode(u16),
    CutLink(u16, u16),
    /// The server is killed, and returns with nothing but its identity.
    LoseDisk(u16),
    /// Each commit takes two fifths of the request timeout. The server keeps answering, but a step needs several commits.
    SlowDisk(u16),
}

impl Fault {
    /// The server whose clients may get errors. Both ends of a cut link still reach a majority, so they must serve.
    fn faulty(self) -> Option<u16> {
        match self {
            Self::Kill(it)
            | Self::Pause(it)
            | Self::CutNode(it)
            | Self::LoseDisk(it)
            | Self::SlowDisk(it) => Some(it),
            Self::CutLink(..) => None,
        }
    }
}

impl Load<'_> {
    /// Injects a fault for at least `duration`. The clients must make progress during it and after it.
    pub(crate) fn inject(&self, fault: Fault, duration: Duration) -> Result<()> {
        // Without this wait, faults would always begin just after the same workload's round.
        thread::sleep(Duration::from_millis(fastrand::u64(..200)));
        self.during(&format!("{fault:?} and the recovery"), fault.faulty(), || {
            self.during(&format!("{fault:?}"), None, || {
                self.begin(fault)?;
                thread::sleep(duration);
                self.await_progress(fault.faulty())
            })?;
            self.end(fault)?;
            self.testbed.await_all_up()?;
            self.await_progress(None)
        })
    }

    fn begin(&self, fault: Fault) -> Result<()> {
        let cluster = &self.testbed.cluster;
        match fault {
            Fault::Kill(server) | Fault::LoseDisk(server) => cluster.kill(&[server]),
            Fault::Pause(server) => cluster.pause(server),
            Fault::SlowDisk(server) => {
                let delay = self.testbed.timeout * 2 / 5;
                cluster.slow_disk(server, &format!("commit={}ms", delay.as_millis()))
            }
            Fault::CutNode(server) => self.testbed.isolate(server),
            Fault::CutLink(one, other) => cluster.network().cut(&[one], &[other]),
        }
    }

    fn end(&self, fault: Fault) -> Result<()> {
        let cluster = &self.testbed.cluster;
        match fault {
            Fault::Kill(server) => cluster.restart(&[server]),
            Fault::Pause(server) => cluster.resume(server),
            Fault::SlowDisk(server) => cluster.slow_disk(server, ""),
            Fault::CutNode(_) | Fault::CutLink(..) => cluster.network().heal(),
            Fault::LoseDisk(server) => {
                let directory = cluster.directory(server);
                let identity = fs::read(directory.join("identity.toml"))?;
                fs::remove_dir_all(&directory)?;
                fs::create_dir(&directory)?;
                fs::write(directory.join("identity.toml"), identity)?;
                cluster.restart(&[server])?;
                self.testbed.repair()
            }
        }
    }

    /// Stops each server in turn with SIGTERM, and starts it with a changed configuration.
    pub(crate) fn restart_in_turn(&self, name: &str, change: impl Fn(&mut Server)) -> Result<()> {
        let cluster = &self.testbed.cluster;
        cluster.running().into_iter().try_for_each(|server| {
            self.during(&format!("{name} of server {server}"), Some(server), || {
                cluster.stop(server)?;
                cluster.configure(server, &change);
                cluster.restart(&[server])?;
                self.testbed.await_all_up()?;
                self.await_progress(None)
            })
        })
    }
}
