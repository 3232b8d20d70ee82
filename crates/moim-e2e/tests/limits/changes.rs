//! Changes of a namespace that delete keys or reject writes.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, wait_until};

use crate::limits::{BOUNDED, MIB, await_size, configure, connect, figure, fill, run};

#[test]
#[ignore = "long"]
fn a_limit_below_the_stored_data_needs_force() -> Result<()> {
    let cluster = Cluster::start_with(1, |server| configure(server, "when_full=reject"))?;
    let set = |line: &str| cluster.shell(1, &format!("moim namespace set {BOUNDED} {line}"));
    let mut client = connect(&cluster, 1)?;
    fill(&mut client, 0..400)?;
    wait_until("all keys are counted", || Ok(figure(&cluster, 1, "keys")? == 400))?;
    for (line, code, expected) in [
        ("max_bytes=1MiB when_full=evict --dry-run", 1, "deletes about 299 keys"),
        ("max_bytes=1MiB when_full=evict", 1, "deletes about 299 keys"),
        ("max_bytes=1MiB", 1, "rejects new data"),
        ("max_ttl_ms=1s --dry-run", 0, "expire earlier"),
        ("max_pair_bytes=1024 --dry-run", 0, "cannot be written again"),
        ("when_full=evict", 0, "can lose any key"),
        ("max_bytes=1MiB", 1, "deletes about 299 keys"),
    ] {
        let output = set(line)?.exited_with(code)?.output();
        ensure!(output.contains(expected), "{line}: {output}");
    }
    ensure!(run(&mut client, "CONFIG SET maxmemory 1mb").is_err());
    ensure!(run(&mut client, "DBSIZE")? == Reply::Integer(400));
    set("max_bytes=1MiB --force")?.successful()?;
    await_size(&cluster, MIB)
}
