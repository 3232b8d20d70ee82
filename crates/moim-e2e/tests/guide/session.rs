//! Runs the commands of a page in one shell, as a reader does, and compares their output with the page.

use std::env;
use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{Cluster, SERVERS_MAX, eventually_within, needs, step};
use parking_lot::Mutex;

use crate::guide::page::{LANGUAGES, Page, Step};
use crate::guide::varying::normalize;

/// The time limit for all commands of a page.
const TIMEOUT: Duration = Duration::from_mins(30);

/// The base port of `moim dev` that the pages assume.
const PAGE_BASE_PORT: u16 = 7_000;

/// Follows each command's output, together with its exit code.
const EXIT_MARK: &str = "\n@exit ";

/// Makes the output look as it does on a terminal.
const PRELUDE: &str = "exec 2>&1 </dev/null; redis-cli() { command redis-cli --no-raw \"$@\"; }\n";

/// The beginnings of progress lines. A terminal erases them, so the pages do not show them.
const PROGRESS: [&str; 3] = ["waiting: ", "[#", "[."];

/// Commands prefer a server at this address to the cluster of `moim dev`.
const DEFAULT_ADDRESS: &str = "127.0.0.1:7379";

/// Pages run one at a time, because recordings all use the same ports.
static RUNNING: Mutex<()> = Mutex::new(());

/// Runs the English page. The quick tests make sure that the Korean page has the same steps.
pub(crate) fn check(name: &str) -> Result<()> {
    ["bash", "curl", "jq", "redis-cli"].into_iter().try_for_each(needs::program)?;
    let _running = RUNNING.lock();
    // The scenario of another page may hold the port for a moment.
    let bind = || Ok(TcpListener::bind(DEFAULT_ADDRESS).map(drop)?);
    let is_free = eventually_within(Duration::from_secs(5), "no other server uses it", bind);
    needs::available("the free port 7379", is_free)?;
    let page = Page::open("en", name)?;
    let is_recording = env::var_os("MOIM_RECORD").is_some();
    let outputs = run_steps(&page.steps, is_recording)?;
    if is_recording {
        return LANGUAGES.iter().try_for_each(|it| Page::open(it, name)?.record(&outputs));
    }
    for (Step { command, output, varying }, actual) in page.steps.iter().zip(&outputs) {
        let Some(shown) = output else { continue };
        ensure!(
            normalize(shown, varying) == normalize(actual, varying),
            "{name}.md shows\n$ {command}\n{shown}\n\nbut the output was\n{actual}"
        );
    }
    Ok(())
}

/// Runs the steps, and returns the output of each.
fn run_steps(steps: &[Step], uses_page_ports: bool) -> Result<Vec<String>> {
    // The cluster supplies ports, a directory and the cleanup. The page starts the nodes.
    let cluster = Cluster::new(1)?;
    let base = if uses_page_ports { PAGE_BASE_PORT } else { cluster.base_port() };
    let root = cluster.root().display();
    cluster.defer(&format!(
        "cd '{root}' && for data in */moim-data; do bin/moim dev stop --data \"$data\"; done"
    ))?;
    let mut script = PRELUDE.to_owned();
    for step in steps {
        let command = move_ports(&step.command, PAGE_BASE_PORT, base);
        let command = command.replace(" --detach", &format!(" --detach --base-port {base}"));
        // A command whose output is not shown ends the run if it fails.
        let on_failure = if step.output.is_some() { ":" } else { "[ $code = 0 ] || exit" };
        let report = format!("\ncode=$?; echo \"{EXIT_MARK}$code\"; {on_failure}\n");
        script.extend([command, report]);
    }
    let mut shell = cluster.command("bash");
    shell.args(["-c", &script]).env("TMPDIR", cluster.root());
    // Apart from its ports, the cluster has only the settings that a reader has.
    shell.env_remove("MOIM_NODE_DISK_USED_PERCENT_MAX");
    let transcript = move_ports(&run(&mut shell, TIMEOUT)?.stdout, base, PAGE_BASE_PORT);
    let (mut outputs, mut rest) = (Vec::new(), transcript.as_str());
    for Step { command, output: shown, .. } in steps {
        let (output, after) = rest
            .split_once(EXIT_MARK)
            .with_context(|| format!("`{command}` did not end: {rest}"))?;
        let (code, after) = after.split_once('\n').context("the exit code is missing")?;
        step!("$ {command}\n{output}");
        ensure!(shown.is_some() || code == "0", "`{command}` exited with {code}:\n{output}");
        let is_kept = |line: &&str| !PROGRESS.iter().any(|start| line.starts_with(start));
        outputs.push(output.lines().filter(is_kept).collect::<Vec<_>>().join("\n"));
        rest = after;
    }
    Ok(outputs)
}

/// Replaces the ports of a cluster with the base port `from` by those of one with the base port `to`.
fn move_ports(text: &str, from: u16, to: u16) -> String {
    let mut text = text.to_owned();
    for offset in [0, 1_000, 2_000].into_iter().flat_map(|it| it + 1..=it + SERVERS_MAX) {
        for before in ["127.0.0.1:", "-p "] {
            let port = |base: u16| format!("{before}{}", base + offset);
            text = text.replace(&port(from), &port(to));
        }
    }
    text
}
