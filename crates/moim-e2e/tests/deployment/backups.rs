//! The systemd timer and the `CronJob` that make backups.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, eventually, moim_binary, needs};
use serde_json::Value;

use crate::deployment::host::Host;
use crate::deployment::{control_plane, items, read, text};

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

#[test]
#[ignore = "release, alone"]
fn the_backup_cron_job_is_accepted_and_its_commands_work() -> Result<()> {
    let host = Host::enter()?;
    control_plane::start(&host)?;
    host.step(
        "helm template moim deploy/helm/moim --set backup.place=/backups,backup.claim=backups \\
           --set backup.fileSecret=google,'backup.podLabels.azure\\.workload\\.identity/use=true' \\
           --show-only templates/backup.yaml | kubectl apply -f -
         kubectl apply --dry-run=server -f deploy/kubernetes/backup.yaml",
    )?;
    let pod = host
        .shell("kubectl get cronjob moim-backup -o jsonpath={.spec.jobTemplate.spec.template}")?;
    let mut pod: Value = serde_json::from_str(&pod)?;
    pod["metadata"]["name"] = "backup".into();
    ensure!(pod["metadata"]["labels"]["azure.workload.identity/use"] == "true", "{pod}");
    let spec = &pod["spec"];
    ensure!(
        items(&spec["volumes"]).iter().any(|it| it["secret"]["secretName"] == "google"),
        "{spec}"
    );
    let pods = control_plane::path("pods?dryRun=All");
    eventually("the pod meets the restricted standard", || {
        control_plane::call("POST", &pods, &pod)
    })?;

    let containers = items(&spec["initContainers"]).iter().chain(items(&spec["containers"]));
    let has_credentials =
        |it: &Value| items(&it["volumeMounts"]).iter().any(|it| it["mountPath"] == "/credentials");
    ensure!(containers.clone().all(has_credentials), "{spec}");
    let line = |it: &Value| items(&it["command"]).iter().map(text).collect::<Vec<_>>().join(" ");
    let script = containers.map(line).collect::<Vec<_>>().join("\n");
    ensure_backs_up(&start_server()?, &script.replace("/backups", "backups"))
}
