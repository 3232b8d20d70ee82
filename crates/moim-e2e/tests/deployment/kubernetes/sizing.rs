//! A cluster whose servers size themselves: their shards follow the cores, and their budget follows the memory limit.

use anyhow::{Result, ensure};

use crate::deployment::kubernetes::cluster::{Kubernetes, await_first_restart};
use crate::deployment::kubernetes::servers::Servers;

/// Eight cores and a budget of 4 GiB give four shards.
const INSTALL: &str = "helm install moim deploy/helm/moim \
    --set settings.node.shards=auto,settings.node.assumed_cores=8,settings.node.experiments=true \
    --set resources.limits.memory=9Gi,resources.requests.memory=1Gi,resources.requests.cpu=100m";

const RESIZE: &str = r#"kubectl patch pod moim-1 --subresource resize \
    -p '{"spec": {"containers": [{"name": "moim", "resources": {"limits": {"memory": "2Gi"}}}]}}'"#;

#[test]
#[ignore = "release, timed"]
fn the_chart_starts_with_auto_and_restarts_a_server_whose_memory_limit_changes() -> Result<()> {
    let kubernetes = Kubernetes::new()?;
    kubernetes.host.scenario.write_file("pod-groups", "")?;
    kubernetes.run(3, |kubernetes| {
        let host = &kubernetes.host;
        host.step(INSTALL)?;
        let servers = Servers { host, shards: 4 };
        let members = servers.await_size(3)?;
        let load = servers.start_load("key")?;

        load.interrupt(&kubernetes.container("moim-1")?, || host.step(RESIZE).map(drop))?;
        let ending = await_first_restart("moim-1")?;
        ensure!(ending["exitCode"] == 0, "{ending}");
        servers.await_same(&members)?;
        let local = servers.moim("moim-1", "status")?["status"]["local"].take();
        ensure!(local["memory_budget_bytes"] == (1 << 30) / 4, "{local}");
        load.verify()
    })
}
