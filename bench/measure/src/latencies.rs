//! Records request latencies and errors, and summarises them.

use std::fmt;
use std::time::Instant;

use anyhow::Result;
use moim_e2e::{Connection, Reply};

/// Latencies in milliseconds.
#[derive(Default)]
pub(crate) struct Latencies(Vec<f64>);

impl Latencies {
    pub(crate) fn of<T>(&mut self, request: impl FnOnce() -> Result<T>) -> Result<T> {
        let began = Instant::now();
        let outcome = request()?;
        self.0.push(began.elapsed().as_secs_f64() * 1e3);
        Ok(outcome)
    }

    pub(crate) fn add(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    /// Quantiles, given in thousandths.
    pub(crate) fn quantiles_ms<const N: usize>(&self, thousandths: [usize; N]) -> [f64; N] {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        thousandths.map(|thousandth| {
            let at = (sorted.len() * thousandth / 1_000).min(sorted.len().saturating_sub(1));
            sorted.get(at).copied().unwrap_or_default()
        })
    }
}

/// The latencies of pipelines, and their error replies.
#[derive(Default)]
pub(crate) struct Requests {
    pub(crate) latencies: Latencies,
    pub(crate) errors: u64,
    first_error: Option<String>,
}

impl Requests {
    /// Sends a pipeline of `count` encoded commands, and returns the replies.
    pub(crate) fn send(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        count: usize,
    ) -> Result<Vec<Reply>> {
        let replies: Vec<Reply> = self.latencies.of(|| {
            connection.send(bytes)?;
            (0..count).map(|_| Ok(connection.receive()?)).collect()
        })?;
        for error in replies.iter().filter_map(Reply::error) {
            self.errors += 1;
            self.first_error.get_or_insert_with(|| error.to_owned());
        }
        Ok(replies)
    }

    pub(crate) fn add(&mut self, others: Self) {
        self.latencies.add(others.latencies);
        self.errors += others.errors;
        self.first_error = self.first_error.take().or(others.first_error);
    }
}

impl fmt::Display for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p99, max] = self.latencies.quantiles_ms([990, 1_000]);
        write!(f, "p99 {p99:.1} ms, longest wait {max:.0} ms, {} errors", self.errors)?;
        self.first_error.iter().try_for_each(|error| write!(f, " (first: {error})"))
    }
}
