//! Collects the missed bounds of a long measurement, so that one miss does not hide later figures.

use anyhow::{Result, ensure};
use moim_e2e::Cluster;
use moim_e2e::process::tail;

#[derive(Default)]
pub(crate) struct Verdict(Vec<String>);

impl Verdict {
    /// Runs a measurement. If it fails or misses a bound, prints the end of the servers' logs.
    pub(crate) fn of(
        cluster: &Cluster,
        servers: &[u16],
        measure: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        println!("logs in {}, HTTP on {}", cluster.root().display(), cluster.addresses(1).http);
        let mut verdict = Self::default();
        if let Err(error) = measure(&mut verdict) {
            verdict.fail(format!("{error:#}"));
        }
        if !verdict.0.is_empty() {
            for &server in servers {
                println!("end of the log of server {server}:\n{}", tail(&cluster.log(server)));
            }
        }
        ensure!(verdict.0.is_empty(), "{}", verdict.0.join("; "));
        println!("all bounds hold");
        Ok(())
    }

    pub(crate) fn require(&mut self, holds: bool, failure: impl Into<String>) {
        if !holds {
            self.fail(failure.into());
        }
    }

    pub(crate) fn fail(&mut self, failure: String) {
        println!("FAILED: {failure}");
        self.0.push(failure);
    }
}
