//! What somebody gets who clones the repository, and how soon on two idle cores: `make dev` is ready, `make test` passes, and
//! `cargo install` gives a program. None of them may call a compiler of C++, or clang.

use std::env;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Verdict;
use super::cluster::{NODES, free_base_port};
use super::http;
use super::process::{Finished, run, watch};
use super::scratch::Scratch;
use super::stage::Stage;

const BUILD: Duration = Duration::from_hours(2);
const GIT: Duration = Duration::from_mins(5);
const DEV_MAX: Duration = Duration::from_mins(4);
const TEST_MAX: Duration = Duration::from_mins(15);
/// What a new machine need not have.
const ABSENT: [&str; 4] = ["clang", "clang++", "c++", "g++"];
/// Settings of the checkout that runs this, which cargo handed down.
const INHERITED: [&str; 2] = ["CARGO_TARGET_DIR", "CARGO_MANIFEST_DIR"];

pub(super) fn play(stage: &Stage) -> Result<Verdict> {
    let clone = Scratch::new("clone")?;
    let mut git = Command::new("git");
    git.args(["clone", "--quiet", "--no-local"]).arg(stage.checkout()).arg(clone.path());
    run(&mut git, GIT)?.successful().context("git clone")?;
    let heads = (head(stage.checkout())?, head(clone.path())?);
    ensure!(heads.0 == heads.1, "the clone is at {}, the checkout at {}", heads.1, heads.0);
    println!("  cloned {}", heads.1);
    let machine = Machine::new(clone)?;
    let ready = dev(&machine)?;
    let tested = watch(machine.command("make")?.arg("test"), BUILD).context("make test")?;
    println!("  make test passed in {:.0} s", tested.as_secs_f64());
    let address = format!("file://{}", machine.clone.path().display());
    install(&machine, &["--path", "crates/moim"])?;
    install(&machine, &["--git", &address, "moim"])?;
    ensure!(ready <= DEV_MAX, "make dev took {ready:.0?}, {DEV_MAX:?} are allowed");
    ensure!(tested <= TEST_MAX, "make test took {tested:.0?}, {TEST_MAX:?} are allowed");
    Ok(Verdict::Shown)
}

/// A clone, on a machine where some programs fail.
struct Machine {
    clone: Scratch,
    /// Comes first in `PATH`.
    failing: Scratch,
}

impl Machine {
    fn new(clone: Scratch) -> Result<Self> {
        let failing = Scratch::new("absent")?;
        for name in ABSENT {
            let path = failing.path().join(name);
            fs::write(&path, "#!/bin/sh\necho \"$0 is not installed\" >&2\nexit 127\n")?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        }
        Ok(Self { clone, failing })
    }

    fn command(&self, program: &str) -> Result<Command> {
        let path = env::var_os("PATH").unwrap_or_default();
        let path = [self.failing.path().to_owned()].into_iter().chain(env::split_paths(&path));
        let mut command = Command::new(program);
        command.current_dir(self.clone.path()).env("PATH", env::join_paths(path)?);
        for name in INHERITED {
            command.env_remove(name);
        }
        Ok(command)
    }
}

fn install(machine: &Machine, from: &[&str]) -> Result<()> {
    let (root, what) = (Scratch::new("installed")?, format!("cargo install {}", from[0]));
    let mut cargo = machine.command("cargo")?;
    cargo.args(["install", "--locked", "--root"]).arg(root.path()).args(from);
    let took = watch(&mut cargo, BUILD).context(what.clone())?;
    let mut moim = Command::new(root.path().join("bin/moim"));
    run(moim.arg("version"), GIT)?.successful().context("moim version")?;
    println!("  {what}: a program that runs after {:.0} s", took.as_secs_f64());
    Ok(())
}

fn head(checkout: &Path) -> Result<String> {
    let mut git = Command::new("git");
    let finished = run(git.args(["rev-parse", "HEAD"]).current_dir(checkout), GIT)?;
    Ok(finished.successful().context("git rev-parse")?.stdout.trim().to_owned())
}

/// Returns how long it took until all nodes were ready.
fn dev(machine: &Machine) -> Result<Duration> {
    let data = Scratch::new("data")?;
    let place =
        data.path().to_str().context("the temporary directory has a name that is no text")?;
    let base = free_base_port()?;
    let arguments = format!("ARGS=--nodes {NODES} --base-port {base} --data {place} --detach");
    let _stopped = Stopped { clone: &machine.clone, data: place };
    let took =
        watch(machine.command("make")?.args(["dev", &arguments]), BUILD).context("make dev")?;
    for node in 1..=NODES {
        let ready = http::get(base + 1_000 + node, "/readyz")?;
        ensure!(ready.status == 200, "node {node} is not ready: {}", ready.status);
    }
    println!("  make dev: {NODES} nodes are ready after {:.0} s", took.as_secs_f64());
    Ok(took)
}

/// Stops the clone's cluster whatever happened.
struct Stopped<'a> {
    clone: &'a Scratch,
    data: &'a str,
}

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        let mut moim = Command::new(self.clone.path().join("target/dev-release/moim"));
        moim.args(["dev", "stop", "--data", self.data]);
        if let Err(error) = run(&mut moim, GIT).and_then(Finished::successful) {
            println!("  the clone's cluster did not stop by itself: {error:#}");
        }
    }
}
