//! Checks for what a scenario needs from the machine, and installs client libraries.
//!
//! Rust's test runner cannot skip a test at run time. A scenario that cannot run therefore fails
//! with an error that starts with `SKIPPED:`, and `make e2e` lists it as skipped.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::process::run;
use crate::wait::TIMEOUT;
use crate::{Cluster, checkout_root, input, moim_binary, profile_directory, step};

const INSTALL_TIMEOUT: Duration = Duration::from_mins(15);

/// The error of a scenario that cannot run because it lacks `what`.
pub fn missing(what: &str) -> anyhow::Error {
    anyhow!("SKIPPED: needs {what}")
}

/// Turns a failure to set up `what` into a skip.
pub fn available<T>(what: &str, attempt: Result<T>) -> Result<T> {
    attempt.map_err(|error| error.context(missing(what)))
}

/// Skips the scenario unless it runs as root.
pub fn root() -> Result<()> {
    if rustix::process::geteuid().is_root() { Ok(()) } else { Err(missing("root")) }
}

/// Skips the scenario unless a program is in `PATH`.
pub fn program(name: &str) -> Result<()> {
    let found = run(Command::new("sh").args(["-c", "command -v \"$0\"", name]), TIMEOUT)?;
    if found.status.success() { Ok(()) } else { Err(missing(&format!("the program {name}"))) }
}

/// Compiles `clients/NAME.c` for `LD_PRELOAD`, and returns the library. Skips the scenario if the program is static.
pub fn preloaded_library(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    program("cc")?;
    let linked = run(Command::new("ldd").arg(moim_binary()?), TIMEOUT)?;
    if !linked.stdout.contains("libc.") {
        return Err(missing("a dynamically linked program for LD_PRELOAD: run it without MOIM"));
    }
    let library = cluster.root().join(format!("{name}.so"));
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(client_file(&format!("{name}.c")));
    run(&mut compiler, TIMEOUT)?.successful()?;
    Ok(library)
}

/// The binary of an earlier release, which the variable `RELEASE_n` names.
pub fn release(number: u32) -> Result<PathBuf> {
    let variable = format!("RELEASE_{number}");
    let path = env::var_os(&variable).filter(|path| !path.is_empty());
    let path =
        path.ok_or_else(|| missing(&format!("{variable}=PATH, a binary of that release")))?;
    Ok(fs::canonicalize(input(checkout_root().join(path)))?)
}

/// The path of a client program in this crate's `clients` directory.
pub fn client_file(name: &str) -> PathBuf {
    input(checkout_root().join("crates/moim-e2e/clients")).join(name)
}

/// Installs Python packages into a virtual environment, and returns its interpreter.
pub fn python(packages: &[&str]) -> Result<PathBuf> {
    let script = format!(
        "python3 -m venv venv && venv/bin/pip install --disable-pip-version-check {}",
        packages.join(" ")
    );
    Ok(install(&format!("python-{}", packages.join("-")), &[], &script)?.join("venv/bin/python"))
}

/// Installs npm packages, and returns the `node_modules` directory.
pub fn node_modules(packages: &[&str]) -> Result<PathBuf> {
    let script = format!("npm install --no-fund --no-audit {}", packages.join(" "));
    let name = format!("node-{}", packages.join("-"));
    Ok(install(&name, &[("package.json", "{}")], &script)?.join("node_modules"))
}

/// Runs a script in a directory from [`install`], such as a compiler. A failure is not a skip.
///
/// The script runs once for each installation, because another scenario may be using its result.
pub fn build(directory: &Path, script: &str) -> Result<()> {
    once(&directory.join("built"), script, || run_script(directory, script))
}

fn run_script(directory: &Path, script: &str) -> Result<()> {
    step!("{script}");
    let mut shell = Command::new("sh");
    run(shell.args(["-ec", script]).current_dir(directory), INSTALL_TIMEOUT)?.successful().map(drop)
}

/// Writes `files` into a directory and runs `script` there, then returns the directory.
///
/// The directory is kept under cargo's target directory. It is reused until the files or the
/// script change. If the script fails, the scenario is skipped, so the script should only download.
pub fn install(name: &str, files: &[(&str, &str)], script: &str) -> Result<PathBuf> {
    let directory = cache()?.join(name);
    once(&directory.join("installed"), &format!("{files:?}\n{script}"), || {
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir(&directory)?;
        files.iter().try_for_each(|(file, text)| fs::write(directory.join(file), text))?;
        available(&format!("{name}, which failed to install"), run_script(&directory, script))
    })?;
    Ok(directory)
}

fn cache() -> Result<PathBuf> {
    let cache = profile_directory()?.join("e2e-clients");
    fs::create_dir_all(&cache)?;
    Ok(cache)
}

/// Runs `work` unless the file `stamp` shows that it has succeeded with this recipe.
///
/// All installations take the same lock, because they share the caches of package managers such as Maven.
fn once(stamp: &Path, recipe: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_done = || fs::read_to_string(stamp).is_ok_and(|done| done == recipe);
    if is_done() {
        return Ok(());
    }
    let lock = File::create(cache()?.join("lock"))?;
    lock.lock()?;
    if !is_done() {
        work()?;
        fs::write(stamp, recipe)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_scenarios_install_and_build_once() {
        let name = format!("test-{}", fastrand::u64(..));
        let prepare = |version| {
            let directory = install(&name, &[("log", version)], "echo installed >>log").unwrap();
            build(&directory, "echo built >>log").unwrap();
            let log = fs::read_to_string(directory.join("log")).unwrap();
            assert_eq!(log, format!("{version}installed\nbuilt\n"));
            directory
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| prepare("1"));
            }
        });
        fs::remove_dir_all(prepare("2")).unwrap();
    }
}
