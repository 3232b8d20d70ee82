//! Changes of a namespace that delete keys or reject writes.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, eventually, wait_until};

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

#[test]
#[ignore = "long"]
fn a_limit_needs_force_while_no_owner_reports_the_size() -> Result<()> {
    limit_without_owners(3, 1, "n=1,slots=one")?;
    // The other servers still report more copies than there are partitions.
    limit_without_owners(5, 2, "n=2")
}

fn limit_without_owners(servers: u16, copies: usize, settings: &str) -> Result<()> {
    let cluster = Cluster::start_with(servers, |server| configure(server, settings))?;
    fill(&mut connect(&cluster, 1)?, 0..1)?;
    let stored = format!("moim_namespace_stored_bytes{{namespace=\"{BOUNDED}\"}}");
    let (owners, others) = eventually("the owners store the key", || {
        let has_key = |server: &u16| cluster.metric(*server, &stored).is_ok_and(|it| it > 0.0);
        let (owners, others): (Vec<_>, Vec<_>) = (1..=servers).partition(has_key);
        ensure!(owners.len() == copies, "{owners:?}");
        Ok((owners, others))
    })?;
    cluster.kill(&owners)?;
    cluster.await_connected(&others, others.len() as u64)?;
    let set = format!("moim namespace set {BOUNDED} max_bytes=1MiB when_full=evict");
    let output = cluster.shell(others[0], &set)?.exited_with(1)?.output();
    ensure!(output.contains("may delete keys"), "{output}");
    let reply = connect(&cluster, others[0])?.call(&["CONFIG", "SET", "maxmemory", "1mb"])?;
    ensure!(reply.to_string().contains("is unknown"), "{reply}");
    cluster.shell(others[0], &format!("{set} --force"))?.successful().map(drop)
}
