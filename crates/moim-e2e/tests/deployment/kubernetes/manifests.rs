//! The manifests in `deploy/kubernetes`, and the move from them to the chart.

use anyhow::{Result, ensure};

use crate::deployment::kubernetes::cluster::{Kubernetes, await_log, node_of};
use crate::deployment::kubernetes::documented;
use crate::deployment::kubernetes::servers::Servers;
use crate::deployment::load::PASSWORD;

#[test]
#[ignore = "release, timed"]
fn the_manifests_keep_the_size_and_wait_for_lost_servers() -> Result<()> {
    Kubernetes::new()?.run(5, |kubernetes| {
        let (host, servers) = (&kubernetes.host, Servers::new(&kubernetes.host));
        let apply =
            "sed s/remove-after=1m/remove-after=10s/ deploy/kubernetes/moim.yaml | kubectl apply -f -";
        host.step(&documented("generic moim-generated-peer-secret")?)?;
        host.step(apply)?;
        host.step("for name in autoscale backup hpa; do kubectl apply --dry-run=server -f deploy/kubernetes/$name.yaml; done")?;
        servers.await_size(3)?;
        ensure!(kubernetes.peer_secret()? == Some(host.shell("cat peer-secret")?));
        let load = servers.start_load("key")?;
        let five = servers.scale(5)?;
        host.step(apply)?;
        servers.await_same(&five)?;

        // Two servers that go at once may hold the only copies of a write, so they must stay members.
        let nodes = [node_of("moim-3")?, node_of("moim-4")?];
        nodes.iter().try_for_each(|node| kubernetes.kill(node))?;
        host.step(
            "kubectl scale statefulset moim --replicas 3
             kubectl delete pod moim-3 moim-4 --force --ignore-not-found",
        )?;
        await_log("moim-0", "may hold the only copy")?;
        ensure!(servers.distinct("node")? == five, "a member was removed");
        nodes.iter().try_for_each(|node| kubernetes.boot(node))?;
        ensure!(servers.scale(4)?.is_subset(&five), "moim-3 lost its identity");
        ensure!(servers.scale(5)?.difference(&five).count() == 1, "moim-4 kept its old identity");
        load.verify()
    })
}

#[test]
#[ignore = "release, timed"]
fn a_cluster_moves_to_the_chart_and_gets_a_peer_secret() -> Result<()> {
    Kubernetes::new()?.run(4, |kubernetes| {
        let (host, servers) = (&kubernetes.host, Servers::new(&kubernetes.host));
        host.step("kubectl label --overwrite namespace shop pod-security.kubernetes.io/enforce=restricted")?;
        host.step("kubectl apply -f deploy/kubernetes/moim.yaml")?;
        servers.await_size(3)?;
        let four = servers.scale(4)?;
        let load = servers.start_load("key")?;
        host.step(&documented("--take-ownership")?)?;
        host.step("helm upgrade moim deploy/helm/moim")?;
        servers.await_same(&four)?;
        ensure!(!host.shell("kubectl get secrets -o name")?.contains("peer"));
        ensure!(kubernetes.peer_secret()?.is_none(), "the chart gave the cluster a peer secret");
        let three = servers.scale(3)?;
        ensure!(three.is_subset(&four), "{three:?}");

        host.scenario.write_file("OLD_SECRET_FILE", PASSWORD)?;
        for line in documented("peerSecretAlso")?.lines() {
            // A rolling update can take longer than a command may.
            if line.starts_with("kubectl rollout status") {
                servers.await_same(&three)?;
            }
            host.step(line)?;
        }
        ensure!(kubernetes.peer_secret()? == Some(host.shell("cat NEW_SECRET_FILE")?));
        load.verify()
    })
}
