//! The harness for end-to-end scenarios: tests that run real `moim` processes and use them as
//! clients and operators do. This crate uses no code of Moim's other crates, so a scenario cannot
//! share a mistake with the product. The differential test, the tests of the command line and the
//! measurements use this harness too.
//!
//! # Writing a scenario
//!
//! Scenarios are ordinary tests in `tests/`, one module for each subject. `tests/main.rs` lists the modules.
//! A scenario has the attribute `#[test]`, and usually one that names its tier, such as `#[ignore = "long"]`.
//!
//! ```no_run
//! use anyhow::{Result, ensure};
//! use moim_e2e::{Cluster, Workload, Writer, eventually};
//!
//! fn a_killed_server_loses_no_write() -> Result<()> {
//!     let cluster = Cluster::start_with(3, |server| server.set("node.memtable_bytes", 2 << 20))?;
//!     let writer = Writer::start(&cluster, &[1, 2, 3], Workload::default());
//!     writer.await_writes(100)?;
//!     cluster.kill(&[2])?;
//!     eventually("server 1 sees the failure", || {
//!         let status = cluster.moim(&["status", "--json"])?.json()?;
//!         ensure!(status["nodes_up"] == 2, "{status}");
//!         Ok(())
//!     })?;
//!     cluster.restart(&[2])?;
//!     writer.stop()?.verify(&cluster, &[1, 2, 3])
//! }
//! ```
//!
//! - [`Cluster`] starts, kills, joins and queries servers, which are numbered from 1. [`Server`]
//!   holds the flags, environment and directory of one.
//! - [`Writer`] writes in the background and verifies every acknowledged write.
//! - [`Runbook`] runs the commands of a page in `docs/runbooks`.
//! - [`SmallDisk`] is a file system that a scenario can fill.
//! - [`LongLink`] limits the bandwidth between two data centres.
//! - [`libraries`] runs redis-py and ioredis while faults are injected.
//! - [`needs`] installs client libraries, and reports what the machine lacks.
//!
//! A scenario must pass on a slow, busy machine. Wait for a condition with [`eventually`] or
//! [`wait_until`] instead of sleeping, and do not assert how long something takes. Use
//! [`Server::long_timeouts`] where a single request must succeed. Match on error codes, exit codes
//! and JSON fields rather than on the wording of messages. Start the name of a variable that
//! configures a scenario with `MOIM_E2E_`, so that `make e2e` does not reuse a pass with another value.
//!
//! # Tiers
//!
//! The reason in a scenario's `ignore` attribute names the lowest tier that runs it.
//!
//! | Reason | Runs in | For |
//! |---|---|---|
//! | no attribute | `make test` | scenarios that take seconds, and need neither root nor a client library |
//! | `full` | `make test-all` | such scenarios that need a program with the feature `full` |
//! | `long` | `make e2e` | every feature and every kind of fault, at a small size |
//! | `release` | `make release-check` | full sizes, application suites, Kubernetes, and programs that must be compiled |
//! | `checkers` | `make e2e ARGS="--tier checkers"` | proofs that a checker finds the faults of an earlier release |
//!
//! Several scenarios run at once. A second word, as in `"long, timed"`, changes that.
//!
//! | Word | The scenario | It runs beside |
//! |---|---|---|
//! | `idle` | waits for minutes, and tolerates a busy machine | the others, without counting as a job |
//! | `timed` | has a light load, and depends on short timeouts | timed and idle scenarios |
//! | `alone` | has a heavy load, and depends on short timeouts or has its full size | no other scenario |
//!
//! `scripts/e2e` does not start if any scenario has another reason. A large scenario is one function
//! with two tests: a `release` test at full size, and a `long` test at about a twentieth of it.
//!
//! # Running scenarios
//!
//! ```text
//! make e2e ARGS=disk           # the scenarios with this word in their names
//! cargo build -p moim          # cargo does not rebuild the server for this crate
//! cargo test -p moim-e2e --test scenarios -- --include-ignored --nocapture FILE::NAME
//! ```
//!
//! The binary under test is the one that the variable `MOIM` names, or else the `moim` that cargo
//! built with the same profile as the test. Each cluster reserves its own ports between 30000 and
//! 32700, so tests and checkouts can run side by side. Servers, mounts and directories are removed
//! when the test ends, even if it is killed. A failed test prints the end of every server's log.

mod cleanup;
mod cluster;
mod disk;
pub mod http;
pub mod libraries;
mod long_link;
pub mod needs;
mod network;
mod ports;
pub mod process;
pub mod redis;
pub mod resp;
mod runbook;
mod server;
mod wait;
mod writer;

use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use std::{env, fmt, fs};

use anyhow::{Context as _, Result};

pub use self::cluster::Cluster;
pub use self::disk::{FailingDisk, SmallDisk};
pub use self::long_link::LongLink;
pub use self::network::{LinkQuality, Network};
pub use self::ports::{Addresses, SERVERS_MAX};
pub use self::redis::{Connection, Reply};
pub use self::runbook::{Runbook, code_blocks};
pub use self::server::Server;
pub use self::wait::{TIMEOUT, eventually, eventually_within, wait_until, wait_until_within};
pub use self::writer::{RequestError, Workload, Writer, Written};

/// Prints a step of a scenario with a timestamp. Takes the arguments of `println!`.
#[macro_export]
macro_rules! step {
    ($($arguments:tt)*) => { $crate::print_step(format_args!($($arguments)*)) };
}

#[doc(hidden)]
#[expect(clippy::print_stdout, reason = "the test runner shows this output when a test fails")]
pub fn print_step(text: fmt::Arguments<'_>) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    if !ARE_STEPS_HIDDEN.load(Ordering::Relaxed) {
        println!("{:7.1} s  {text}", START.elapsed().as_secs_f64());
    }
}

static ARE_STEPS_HIDDEN: AtomicBool = AtomicBool::new(false);

/// Silences [`step!`], for programs that use the harness outside a test runner.
pub fn hide_steps() {
    ARE_STEPS_HIDDEN.store(true, Ordering::Relaxed);
}

/// Reports a file or directory to `scripts/e2e`, which repeats a passed scenario if that input has changed.
fn input(path: PathBuf) -> PathBuf {
    step!("input of the scenario: {}", path.display());
    path
}

/// The root of the checkout. `make e2e` repeats a scenario that calls this function after a change of any file.
pub fn checkout() -> PathBuf {
    input(checkout_root())
}

fn checkout_root() -> PathBuf {
    // Cargo's value at run time comes first, because checkouts can share a target directory.
    let package = env::var_os("CARGO_MANIFEST_DIR");
    package.map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from).join("../..")
}

/// The binary under test.
pub fn moim_binary() -> Result<PathBuf> {
    match env::var_os("MOIM").filter(|path| !path.is_empty()) {
        Some(path) => fs::canonicalize(checkout_root().join(path))
            .context("the program that the variable MOIM names does not exist"),
        None => built_binary("moim"),
    }
}

/// A binary of the workspace that cargo built with the same profile as the running test.
pub fn built_binary(package: &str) -> Result<PathBuf> {
    let path = input(profile_directory()?.join(package));
    let remedy = format!("build it with `cargo build -p {package}`");
    fs::canonicalize(&path).with_context(|| format!("{} is missing; {remedy}", path.display()))
}

/// The directory of the current cargo profile, such as `target/debug`.
fn profile_directory() -> Result<PathBuf> {
    let program = env::current_exe()?;
    // Cargo puts a test into `build/PACKAGE/HASH/out`, and a program into the directory itself.
    let depth = if program.parent().is_some_and(|it| it.ends_with("out")) { 5 } else { 1 };
    Ok(program.ancestors().nth(depth).context("the program is in no build directory")?.to_owned())
}
