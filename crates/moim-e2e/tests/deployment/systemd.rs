//! The systemd unit, and the notifications that a server sends to systemd.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use anyhow::{Result, ensure};
use moim_e2e::process::run;
use moim_e2e::{Cluster, TIMEOUT, Workload, Writer, moim_binary, needs, wait_until};

use crate::deployment::read;

/// Receives the notifications of server 1, as systemd would with a watchdog of half a second.
fn listen(cluster: &Cluster) -> Result<UnixDatagram> {
    let path = cluster.root().join("notify");
    cluster.configure(1, |server| {
        server.env("NOTIFY_SOCKET", path.display());
        server.env("WATCHDOG_USEC", 500_000);
    });
    let socket = UnixDatagram::bind(path)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

fn receive(socket: &UnixDatagram) -> Result<String> {
    let mut buffer = [0; 4_096];
    let length = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

#[test]
#[ignore = "long"]
fn a_server_tells_systemd_that_it_is_ready_only_when_it_can_serve() -> Result<()> {
    let cluster = Cluster::new(2)?;
    let socket = listen(&cluster)?;
    cluster.launch(1)?;
    let first = receive(&socket)?;
    ensure!(first.starts_with("STATUS="), "a founder that is alone sent {first}");
    cluster.moim_at(1, &["ready"])?.exited_with(5)?;
    cluster.launch(2)?;
    wait_until("server 1 is ready", || Ok(receive(&socket)?.starts_with("READY=1\n")))?;
    ensure!(receive(&socket)? == "WATCHDOG=1\n");
    wait_until("`moim ready` succeeds", || Ok(cluster.moim_at(1, &["ready"])?.status.success()))
}

#[test]
#[ignore = "long"]
fn a_halted_server_stops_feeding_the_watchdog() -> Result<()> {
    let cluster = Cluster::new(3)?;
    let (disk, socket) = (cluster.mount_failing_disk(1, 160)?, listen(&cluster)?);
    cluster.start_founders()?;
    wait_until("the watchdog is fed", || Ok(receive(&socket)? == "WATCHDOG=1\n"))?;
    let workload = Workload { value_bytes: 8 << 10, ..Workload::default() };
    let writer = Writer::start(&cluster, &[2], workload);
    disk.fail()?;
    wait_until("server 1 halts", || Ok(cluster.get(1, "/healthz")?.status == 503))?;
    drop(writer.stop()?);
    socket.set_read_timeout(Some(Duration::from_secs(3)))?;
    wait_until("the notifications end", || Ok(receive(&socket).is_err()))?;
    ensure!(cluster.is_running(1));
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_unit_is_valid_and_hardened() -> Result<()> {
    needs::program("systemd-analyze")?;
    let cluster = Cluster::new(0)?;
    let program = moim_binary()?.display().to_string();
    let unit = read("deploy/systemd/moim.service")?.replace("/usr/local/bin/moim", &program);
    cluster.write_file("moim.service", unit)?;
    cluster.write_file("password", "sesame")?;
    cluster.write_file("moim.toml", read("deploy/systemd/moim.toml")?.replace("/etc/moim/", ""))?;
    // Without --recursive-errors, a misspelled key passes. The threshold is in tenths.
    let script = "systemd-analyze verify --recursive-errors=no ./moim.service
                  systemd-analyze security --offline=true --threshold=16 ./moim.service
                  moim secret peer-secret
                  moim server --config moim.toml --print-config";
    run(cluster.command("sh").args(["-ec", script]), TIMEOUT)?.successful().map(drop)
}

#[test]
#[ignore = "long"]
fn the_boot_does_not_wait_for_a_quorum_and_the_shutdown_stops_the_server() -> Result<()> {
    let cluster = Cluster::new(0)?;
    cluster.write_file("moim.service", read("deploy/systemd/moim.service")?)?;
    // `systemd --test` prints the units and their order, and starts nothing. It refuses to run as root.
    let script = "units=$(mktemp -d); trap 'rm -r $units' EXIT
        mkdir $units/multi-user.target.wants; cp moim.service $units; chmod -R a+rX $units
        ln -s ../moim.service $units/multi-user.target.wants/
        [ $(id -u) != 0 ] || user='setpriv --reuid 65534 --regid 65534 --clear-groups'
        SYSTEMD_UNIT_PATH=$units: $user /lib/systemd/systemd --test --system --unit multi-user.target --no-pager";
    needs::program("systemd-analyze")?;
    let dump = run(cluster.command("sh").args(["-ec", script]), TIMEOUT)?.successful()?.stdout;
    let unit =
        dump.split("-> Unit ").find(|unit| unit.starts_with("moim.service:")).unwrap_or_default();
    let has = |dependency: &str| unit.lines().any(|line| line.trim().starts_with(dependency));
    ensure!(has("WantedBy: multi-user.target") && !has("Before: multi-user.target"), "{unit}");
    ensure!(
        has("After: basic.target")
            && has("Conflicts: shutdown.target")
            && has("Before: shutdown.target"),
        "{unit}"
    );
    Ok(())
}
