//! The verdict on a run: its anomalies, its unexpected errors, and the timeline of its faults.

use std::path::Path;
use std::time::Duration;
use std::{env, fmt, fs, thread};

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, step};

use crate::fenced::history::Operation;
use crate::fenced::workloads::{Anomalies, WORKLOADS};

/// How many examples the report shows for each kind of anomaly, and for the errors of each workload.
const EXAMPLES_MAX: usize = 3;

/// A part of the timeline.
pub(crate) struct Period {
    pub(crate) name: String,
    /// The server whose clients may get errors.
    pub(crate) faulty: Option<u16>,
    pub(crate) start: Duration,
    pub(crate) end: Duration,
}

impl Period {
    fn explains(&self, failed: &Operation) -> bool {
        self.faulty == Some(failed.server)
            && failed.has_fault_error()
            && self.start <= failed.end
            && failed.start <= self.end
    }
}

/// The result of one workload.
struct Verdict {
    name: &'static str,
    history: Vec<Operation>,
    anomalies: Anomalies,
    unexpected_errors: Vec<Operation>,
}

pub(crate) struct Report {
    verdicts: Vec<Verdict>,
    timeline: Vec<Period>,
}

impl Report {
    pub(crate) fn new(
        histories: [Vec<Operation>; WORKLOADS.len()],
        mut timeline: Vec<Period>,
    ) -> Self {
        timeline.sort_by_key(|period| period.start);
        let mut verdicts = Vec::new();
        for (workload, mut history) in WORKLOADS.iter().zip(histories) {
            history.sort_by_key(|operation| operation.start);
            let mut anomalies = Anomalies::default();
            (workload.check)(&history, &mut anomalies);
            let is_unexpected =
                |it: &&Operation| !it.is_ok() && !timeline.iter().any(|period| period.explains(it));
            let unexpected_errors = history.iter().filter(is_unexpected).cloned().collect();
            verdicts.push(Verdict { name: workload.name, history, anomalies, unexpected_errors });
        }
        Self { verdicts, timeline }
    }

    /// Fails if the run had an anomaly or an unexpected error.
    pub(crate) fn ensure_clean(&self) -> Result<()> {
        let is_clean =
            |it: &Verdict| it.anomalies.by_kind.is_empty() && it.unexpected_errors.is_empty();
        ensure!(self.verdicts.iter().all(is_clean), "{self}");
        step!("{self}");
        Ok(())
    }

    /// Fails unless each of these workloads had the anomaly that is named with it.
    pub(crate) fn ensure_found(&self, expected: &[(&str, &str)]) -> Result<()> {
        for (name, kind) in expected {
            let is_found = self
                .verdicts
                .iter()
                .any(|it| it.name == *name && it.anomalies.by_kind.contains_key(kind));
            ensure!(is_found, "the checker of the {name} did not report '{kind}'\n{self}");
        }
        step!("{self}");
        Ok(())
    }

    /// Saves the histories and the servers' logs, if `FENCED_OUTPUT` is set.
    pub(crate) fn save(&self, cluster: &Cluster) -> Result<()> {
        let Some(root) = env::var_os("FENCED_OUTPUT") else { return Ok(()) };
        let directory = Path::new(&root).join(thread::current().name().unwrap_or("run"));
        fs::create_dir_all(&directory)?;
        for Verdict { name, history, .. } in &self.verdicts {
            let lines: Vec<_> = history.iter().map(Operation::to_string).collect();
            fs::write(directory.join(format!("{name}.txt")), lines.join("\n"))?;
        }
        for server in cluster.founders().into_iter().chain(cluster.running()) {
            fs::write(directory.join(format!("server-{server}.log")), cluster.log(server))?;
        }
        Ok(fs::write(directory.join("report.txt"), self.to_string())?)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "timeline:")?;
        for Period { name, start, end, .. } in &self.timeline {
            let end = (*end != Duration::MAX).then(|| format!("{:.3}", end.as_secs_f64()));
            writeln!(f, "  {:.3}..{} s: {name}", start.as_secs_f64(), end.unwrap_or_default())?;
        }
        for Verdict { name, history, .. } in &self.verdicts {
            let succeeded = history.iter().filter(|it| it.is_ok()).count();
            let in_doubt = history.iter().filter(|it| it.is_in_doubt()).count();
            writeln!(
                f,
                "{name}: {} operations, {succeeded} succeeded, {in_doubt} in doubt",
                history.len()
            )?;
        }
        for Verdict { name, anomalies, .. } in &self.verdicts {
            for (kind, examples) in &anomalies.by_kind {
                list(f, &format!("ANOMALY in the {name}: {kind}"), examples)?;
            }
        }
        self.verdicts.iter().try_for_each(|it| {
            list(f, &format!("UNEXPECTED ERRORS in the {}", it.name), &it.unexpected_errors)
        })
    }
}

fn list(f: &mut fmt::Formatter<'_>, title: &str, examples: &[impl fmt::Display]) -> fmt::Result {
    if !examples.is_empty() {
        writeln!(f, "{title} ({})", examples.len())?;
    }
    examples.iter().take(EXAMPLES_MAX).try_for_each(|example| writeln!(f, "  - {example}"))
}
