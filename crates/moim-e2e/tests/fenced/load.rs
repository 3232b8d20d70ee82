//! Runs one client for each workload at each founder, and records the faults that happen meanwhile.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use moim_e2e::{step, wait_until};
use parking_lot::Mutex;

use crate::fenced::history::{Client, Operation};
use crate::fenced::report::{Period, Report};
use crate::fenced::setup::Testbed;
use crate::fenced::workloads::WORKLOADS;

/// The clients of a workload start their rounds at the same ticks, so that a low rate still makes them race.
pub(crate) const TICK_MS: u64 = 200;

/// The successes that each client needs in each phase. A cluster that stops serving cannot pass.
const SUCCESSES_PER_PHASE: usize = 5;

pub(crate) struct Load<'a> {
    pub(crate) testbed: &'a Testbed,
    epoch: Instant,
    /// The operations of each workload.
    histories: [Mutex<Vec<Operation>>; WORKLOADS.len()],
    timeline: Mutex<Vec<Period>>,
    is_over: AtomicBool,
}

/// Stops the clients, even if the schedule panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Runs all workloads during `schedule`, and checks their histories.
pub(crate) fn run(
    testbed: &Testbed,
    schedule: impl FnOnce(&Load<'_>) -> Result<()>,
) -> Result<Report> {
    let load = Load {
        testbed,
        epoch: Instant::now(),
        histories: Default::default(),
        timeline: Mutex::default(),
        is_over: AtomicBool::new(false),
    };
    step!("the load starts; the times of its history count from here");
    for (at, workload) in WORKLOADS.iter().enumerate() {
        let reply = load.client(at, 1).call("prepare", "", workload.prepare);
        ensure!(reply.error().is_none(), "preparing the {} failed: {reply}", workload.name);
    }
    let scheduled = thread::scope(|scope| {
        let (load, _stop) = (&load, StopOnDrop(&load.is_over));
        for server in testbed.cluster.founders() {
            for at in 0..WORKLOADS.len() {
                scope.spawn(move || load.run_client(at, server));
            }
        }
        load.await_progress(None)?;
        schedule(load)
    });
    let finished = scheduled.and_then(|()| load.read_final_state());
    let report = Report::new(load.histories.map(Mutex::into_inner), load.timeline.into_inner());
    report.save(&testbed.cluster)?;
    match finished {
        Ok(()) => Ok(report),
        Err(error) => Err(error.context(format!("the run did not finish\n{report}"))),
    }
}

impl Load<'_> {
    fn client(&self, workload: usize, server: u16) -> Client<'_> {
        let Testbed { cluster, tags, timeout, .. } = self.testbed;
        Client {
            server,
            address: cluster.addresses(server).redis,
            connection: None,
            key: format!("{}{}", tags[workload % tags.len()], WORKLOADS[workload].name),
            has_fenced_steps: self.testbed.has_fenced_steps,
            spans_slots: self.testbed.spans_slots,
            orders_plain_writes: &self.testbed.orders_plain_writes,
            ids: 0,
            epoch: self.epoch,
            timeout: *timeout,
            history: &self.histories[workload],
        }
    }

    fn run_client(&self, workload: usize, server: u16) {
        let mut client = self.client(workload, server);
        // Workloads tick at different times, so that a fault is more likely to interrupt one of them.
        let offset_ms = TICK_MS * workload as u64 / WORKLOADS.len() as u64;
        while !self.is_over.load(SeqCst) {
            (WORKLOADS[workload].round)(&mut client);
            let since_tick_ms =
                (u64::from(self.epoch.elapsed().subsec_millis()) + offset_ms) % TICK_MS;
            thread::sleep(Duration::from_millis(TICK_MS - since_tick_ms));
        }
    }

    fn read_final_state(&self) -> Result<()> {
        self.testbed.repair()?;
        let server = self.testbed.cluster.running()[0];
        for (at, workload) in WORKLOADS.iter().enumerate() {
            (workload.finish)(&mut self.client(at, server));
        }
        Ok(())
    }

    /// Waits until every client of a running server has succeeded again, except for those of `faulty`.
    pub(crate) fn await_progress(&self, faulty: Option<u16>) -> Result<()> {
        let (cluster, since) = (&self.testbed.cluster, self.epoch.elapsed());
        let servers = cluster.founders().into_iter();
        for server in servers.filter(|it| Some(*it) != faulty && cluster.is_running(*it)) {
            for (workload, history) in WORKLOADS.iter().zip(&self.histories) {
                let counts =
                    |it: &&Operation| it.start > since && it.server == server && it.is_ok();
                wait_until(
                    &format!("the {} makes progress at server {server}", workload.name),
                    || Ok(history.lock().iter().filter(counts).count() >= SUCCESSES_PER_PHASE),
                )?;
            }
        }
        Ok(())
    }

    /// Runs an action, and adds it to the timeline. Meanwhile only the clients of `faulty` may get errors.
    pub(crate) fn during(
        &self,
        name: &str,
        faulty: Option<u16>,
        action: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let start = self.epoch.elapsed();
        let result = action();
        self.timeline.lock().push(Period {
            name: name.to_owned(),
            faulty,
            start,
            end: self.epoch.elapsed(),
        });
        result
    }

    /// Records that a server has left the cluster, so that its clients fail from now on.
    pub(crate) fn note_departure(&self, server: u16) {
        let (name, start) = (format!("server {server} has left"), self.epoch.elapsed());
        self.timeline.lock().push(Period { name, faulty: Some(server), start, end: Duration::MAX });
    }
}
