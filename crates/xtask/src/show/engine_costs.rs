//! What the storage engine costs, as `bench/` measures it: beside an older program, which `FROM` names, and where the data outgrow the
//! object cache. The bounds are in `bench/engine.py`.

use std::env;
use std::ffi::OsStr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::Verdict;
use super::numbers::number;
use super::process::watch;
use super::stage::Stage;

const LIMIT: Duration = Duration::from_hours(2);
/// Single rounds differ by more than the bounds allow; the median of so many hardly does.
const ROUNDS: &str = "9";

pub(super) fn play_beside(stage: &Stage) -> Result<Verdict> {
    let Some(from) = env::var_os("FROM") else {
        let missing = "a program to compare with: FROM=/path/to/an/older/moim";
        return Ok(Verdict::NotBuilt(missing.to_owned()));
    };
    let memory = format!("--memory={}", number("MEMORY", 0)?);
    bench(stage, &["--beside".as_ref(), &from, memory.as_ref()])
}

pub(super) fn play_misses(stage: &Stage) -> Result<Verdict> {
    bench(stage, &["--misses".as_ref()])
}

fn bench(stage: &Stage, words: &[&OsStr]) -> Result<Verdict> {
    let mut python = Command::new("python3");
    python.arg("-B").arg(stage.checkout().join("bench")).arg("--binary").arg(stage.moim()?);
    watch(python.args(["--fresh", "--rounds", ROUNDS]).args(words), LIMIT).context("bench")?;
    Ok(Verdict::Shown)
}
