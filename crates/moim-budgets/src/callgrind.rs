//! Runs a load in another process under Callgrind, and reads its profile.
//!
//! Callgrind starts without instrumentation, so that filling a collection stays fast. The process switches the
//! instrumentation on for the measurement, and prints its own counts at the end.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::counts::{Count, Counts};
use crate::load::Load;

/// The argument that tells the program that it runs under Callgrind.
pub(crate) const CHILD_FLAG: &str = "--under-callgrind";

#[derive(Default)]
pub(crate) struct Function {
    pub(crate) name: String,
    /// The function's own instructions, without those of its callees.
    pub(crate) instructions: f64,
    /// The instructions of the calls from each other function, by that function's position.
    pub(crate) callers: BTreeMap<usize, f64>,
}

#[derive(Default)]
pub(crate) struct Profile {
    pub(crate) functions: Vec<Function>,
    /// The position of each function, by its number in the file.
    positions: BTreeMap<String, usize>,
}

/// The file that keeps the profile of a load.
pub(crate) fn profile_path(load: &Load) -> Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name(format!("{}.callgrind", load.name)))
}

/// Returns the counts that the load has made itself, and its profile.
pub(crate) fn run(load: &Load) -> Result<(Counts, Profile)> {
    let path = profile_path(load)?;
    let output = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--instr-atstart=no"])
        .arg("--toggle-collect=moim_budgets::run::measured")
        .arg(format!("--callgrind-out-file={}", path.display()))
        .arg(std::env::current_exe()?)
        .args([CHILD_FLAG, load.name])
        .stderr(Stdio::inherit())
        .output()
        .context("failed to run valgrind; install the package of that name")?;
    ensure!(output.status.success(), "the load {} failed: {}", load.name, output.status);
    let count = |line: &str| {
        let (name, value) = line.split_once('=')?;
        Some((Count::named(name)?, value.parse().ok()?))
    };
    let counts = String::from_utf8(output.stdout)?.lines().map(count).collect::<Option<_>>();
    let counts = counts.context("the load printed something else than its counts")?;
    Ok((counts, Profile::parse(&std::fs::read_to_string(&path)?)?))
}

/// The part of [`run`] that runs under Callgrind.
pub(crate) fn run_as_child(load: &Load) -> Result<()> {
    for (count, value) in crate::run::run(load, instrument)? {
        println!("{}={value}", count.name());
    }
    Ok(())
}

fn instrument(is_on: bool) -> Result<()> {
    let mut vgdb = Command::new("vgdb")
        .arg(format!("--pid={}", std::process::id()))
        .args(["--max-invoke-ms=0", "instrumentation", if is_on { "on" } else { "off" }])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("failed to run vgdb, which is a part of Valgrind")?;
    // Valgrind looks for the command only while this process runs code, so the wait must not block.
    loop {
        if let Some(status) = vgdb.try_wait()? {
            ensure!(status.success(), "vgdb failed to switch the instrumentation: {status}");
            return Ok(());
        }
    }
}

impl Profile {
    /// Reads Callgrind's format. A cost line belongs to the last `fn`, or to a call if it follows `calls`.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut profile = Self::default();
        let (mut current, mut callee, mut is_call) = (0, 0, false);
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("fn=") {
                current = profile.position(name);
            } else if let Some(name) = line.strip_prefix("cfn=") {
                callee = profile.position(name);
            } else if line.starts_with("calls=") {
                is_call = true;
            } else if line
                .starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first))
            {
                let cost: f64 = line.split(' ').nth(1).unwrap_or("0").parse()?;
                if !std::mem::take(&mut is_call) {
                    profile.functions[current].instructions += cost;
                } else if callee != current {
                    *profile.functions[callee].callers.entry(current).or_default() += cost;
                }
            }
        }
        let total = text.lines().find_map(|it| it.strip_prefix("totals: ")?.parse::<f64>().ok());
        let total = total.filter(|&it| it > 0.0).context("the profile has no instructions")?;
        let sum: f64 = profile.functions.iter().map(|function| function.instructions).sum();
        ensure!((sum - total).abs() < 1.0, "the profile's functions do not add up to its total");
        Ok(profile)
    }

    /// A function is written as `(number) name` the first time, and as `(number)` afterwards.
    fn position(&mut self, text: &str) -> usize {
        let (number, name) = text.split_once(' ').unwrap_or((text, ""));
        *self.positions.entry(number.to_owned()).or_insert_with(|| {
            self.functions.push(Function { name: name.to_owned(), ..Function::default() });
            self.functions.len() - 1
        })
    }
}
