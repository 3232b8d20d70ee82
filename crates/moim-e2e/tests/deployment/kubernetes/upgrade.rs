//! Rolling updates between the previous release and this one.

use anyhow::{Result, ensure};
use moim_e2e::needs;
use serde_json::Value;

use crate::deployment::kubernetes::cluster::{Kubernetes, await_log, node_of, object, wait};
use crate::deployment::kubernetes::servers::Servers;
use crate::deployment::{image, items};

const PREVIOUS: &str = "0.7.0";
const PREVIOUS_LEVEL: u8 = 6;
const LATEST_LEVEL: u8 = 7;

#[test]
#[ignore = "release, timed"]
fn a_cluster_of_release_7_upgrades_goes_back_and_upgrades_again() -> Result<()> {
    let previous = needs::release(7)?;
    let kubernetes = Kubernetes::new()?;
    image::build(&kubernetes.host, &previous, PREVIOUS)?;
    kubernetes.run(3, |kubernetes| {
        let (host, servers) = (&kubernetes.host, Servers::new(&kubernetes.host));
        host.step(&format!("helm install moim deploy/helm/moim --set image.tag={PREVIOUS}"))?;
        let members = servers.await_size(3)?;
        ensure_runs(&servers, PREVIOUS, PREVIOUS_LEVEL)?;
        let secret = kubernetes.peer_secret()?;
        ensure!(secret.as_ref().is_some_and(|it| it.len() == 43), "the peer secret is {secret:?}");
        let load = servers.start_load("key")?;

        let upgrade = "helm upgrade moim deploy/helm/moim --reset-values";
        for (command, version) in [(upgrade, image::VERSION), ("helm rollback moim", PREVIOUS)] {
            load.interrupt(&kubernetes.container("moim-2")?, || host.step(command).map(drop))?;
            servers.await_same(&members)?;
            ensure_runs(&servers, version, PREVIOUS_LEVEL)?;
        }

        // The second upgrade begins while a server is down.
        let node = node_of("moim-0")?;
        kubernetes.kill(&node)?;
        host.step(upgrade)?;
        ensure_the_restart_waits(&servers)?;
        load.await_writes()?;
        kubernetes.boot(&node)?;
        servers.await_same(&members)?;
        ensure_runs(&servers, image::VERSION, PREVIOUS_LEVEL)?;
        host.step("kubectl exec moim-0 -- moim upgrade finish")?;
        ensure_runs(&servers, image::VERSION, LATEST_LEVEL)?;
        ensure!(kubernetes.peer_secret()? == secret, "an upgrade changed the peer secret");
        load.await_writes()?;
        let written = load.stop()?;
        written.verify()?;

        // Stopping the cluster waits for no server, and a new release finds the old secret.
        servers.stop_all("helm uninstall moim")?;
        host.step("helm install moim deploy/helm/moim")?;
        servers.await_same(&members)?;
        ensure!(kubernetes.peer_secret()? == secret, "the new release changed the peer secret");
        servers.start_load("later")?.verify()?;
        written.verify()
    })
}

/// Fails unless all servers run this version, and the cluster has this feature level.
fn ensure_runs(servers: &Servers<'_>, version: &str, level: u8) -> Result<()> {
    for pod in ["moim-0", "moim-1", "moim-2"] {
        let build = servers.host.shell(&format!("kubectl exec {pod} -- moim --version"))?;
        ensure!(build.starts_with(&format!("moim {version} ")), "{pod} runs {build}");
    }
    let status = servers.moim("moim-0", "upgrade status")?;
    ensure!(status["level"] == level, "{status}");
    Ok(())
}

/// Kubernetes deletes `moim-2` although `moim-0` is down, but the server must keep serving.
fn ensure_the_restart_waits(servers: &Servers<'_>) -> Result<()> {
    await_log("moim-2", "delaying the restart until the member at moim-0")?;
    // A server that does not wait stops within ten seconds.
    wait("moim-2 has seen moim-0 down for 20 seconds", || {
        let is_long_down =
            |it: &Value| it["state"] != "up" && it["state_for_ms"].as_u64() > Some(20_000);
        ensure!(items(&servers.moim("moim-2", "nodes")?["nodes"]).iter().any(is_long_down));
        Ok(())
    })?;
    ensure!(object("pods/moim-2")?["metadata"]["deletionTimestamp"].is_string());
    Ok(())
}
