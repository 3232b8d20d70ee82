//! The systemd timer that makes backups.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, moim_binary, needs};

use crate::deployment::read;

/// Starts one server with a password and a key.
fn start_server() -> Result<Cluster> {
    let cluster = Cluster::start_with(1, |server| {
        server.long_timeouts();
        server.password = Some("sesame".to_owned());
    })?;
    cluster.call(1, &["SET", "key", "value"])?;
    Ok(cluster)
}

/// Runs a script that makes a backup in the directory `backups`.
fn ensure_backs_up(cluster: &Cluster, script: &str) -> Result<()> {
    ensure!(script.contains("backup create --verify "), "{script}");
    cluster.shell(1, script)?.successful()?;
    let backup = cluster.moim(&["backup", "verify", "--from", "backups", "--json"])?.json()?;
    ensure!(backup["keys"] == 1, "{backup}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_backup_timer_is_valid_and_its_commands_work() -> Result<()> {
    needs::program("systemd-analyze")?;
    let (cluster, program) = (start_server()?, moim_binary()?.display().to_string());
    let unit = read("deploy/systemd/moim-backup.service")?.replace("/usr/local/bin/moim", &program);
    cluster.write_file("moim-backup.service", &unit)?;
    cluster.write_file("moim-backup.timer", read("deploy/systemd/moim-backup.timer")?)?;
    let check =
        "systemd-analyze verify --recursive-errors=no ./moim-backup.service ./moim-backup.timer
                 systemd-analyze security --offline=true --threshold=16 ./moim-backup.service";
    cluster.shell(1, check)?.successful()?;

    let variables = read("deploy/systemd/backup.env")?
        // Only the last server of the list runs.
        .replace("10.0.0.1:7379", &cluster.addresses(3).http.to_string())
        .replace("10.0.0.2:7379", &cluster.addresses(2).http.to_string())
        .replace("10.0.0.3:7379", &cluster.addresses(1).http.to_string())
        .replace("/etc/moim/password", "server-1.password")
        .replace("/mnt/backups/moim", "backups");
    ensure!(!variables.contains("10.0.0."), "the example has another address");
    let commands: Vec<_> =
        unit.lines().filter_map(|line| line.strip_prefix("ExecStart=")).collect();
    ensure_backs_up(&cluster, &format!("set -a\n{variables}\n{}", commands.join("\n")))
}
