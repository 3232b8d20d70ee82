//! One sequence of faults, and the client programs that run during it.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use moim_e2e::process::Background;
use moim_e2e::{Cluster, wait_until};

use crate::consistent::ALL;

/// The founders and the server that joins.
pub(crate) const SERVERS: [u16; 4] = [1, 2, 3, 4];

/// The least duration of a fault. It is longer than the timeouts of the servers and of the clients.
const FAULT_DURATION: Duration = Duration::from_secs(3);

/// Kills, pauses and cuts off servers, adds server 4 and removes server 1.
///
/// `await_progress` must return once the clients have succeeded again. It is called during every fault that leaves a
/// majority, and after every fault.
pub(crate) fn inject(
    cluster: &Cluster,
    mut await_progress: impl FnMut() -> Result<()>,
) -> Result<()> {
    type Change<'a> = &'a dyn Fn() -> Result<()>;
    let faults: [(Change<'_>, Change<'_>); 4] = [
        (&|| cluster.kill(&[1]), &|| cluster.restart(&[1])),
        (&|| cluster.pause(2), &|| cluster.resume(2)),
        (&|| cluster.cut(3), &|| cluster.heal()),
        (&|| cluster.pause(1), &|| cluster.resume(1)),
    ];
    await_progress()?;
    for (begin, end) in faults {
        begin()?;
        thread::sleep(FAULT_DURATION);
        await_progress()?;
        end()?;
        cluster.await_all_up(&ALL)?;
        await_progress()?;
    }
    // A restart empties a server's list of changes, so the watchers need server 1 to have all of them.
    wait_until("server 1 has caught up", || Ok(cluster.metric(1, "moim_groups_behind")? < 1.0))?;
    await_progress()?;
    cluster.kill(&[2, 3])?;
    thread::sleep(FAULT_DURATION);
    cluster.restart(&[2, 3])?;
    cluster.await_all_up(&ALL)?;
    await_progress()?;
    cluster.join(&[4])?;
    await_progress()?;
    cluster.leave(1)?;
    await_progress()
}

/// The numbers on each line of `output` that starts with the word or words `label`.
pub(crate) fn records(output: &str, label: &str) -> Result<Vec<Vec<u64>>> {
    let parse = |rest: &str| {
        let numbers = rest.split_whitespace().map(str::parse).collect::<Result<_, _>>();
        numbers.with_context(|| format!("a line is malformed: {label}{rest}"))
    };
    output.lines().filter_map(|line| line.strip_prefix(label)).map(parse).collect()
}

/// Waits until a program has printed `more` further lines for each label.
pub(crate) fn await_lines(program: &mut Background, labels: &[&str], more: usize) -> Result<()> {
    let count = |output: &str, label| output.lines().filter(|it| it.starts_with(label)).count();
    let before = program.stdout()?;
    for label in labels {
        let goal = count(&before, *label) + more;
        wait_until(&format!("the client prints {more} more lines with '{label}'"), || {
            program.ensure_running()?;
            Ok(count(&program.stdout()?, *label) >= goal)
        })?;
    }
    Ok(())
}
