//! Changes of the size of a cluster that uses TLS.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Result, ensure};
use moim_e2e::wait_until;

use crate::deployment::host::Host;
use crate::deployment::kubernetes::cluster::{Kubernetes, await_log, service};
use crate::deployment::kubernetes::servers::{Members, Servers};
use crate::deployment::kubernetes::{documented, metrics_adapter};
use crate::deployment::load::Load;

const UPGRADE: &str = "helm upgrade moim deploy/helm/moim --reuse-values";

/// The options with which `socat` verifies the servers.
const TRUST: &str = "cafile=tls/ca.pem,commonname=moim-client.shop.svc";

/// The clients' load exceeds this policy's rate, so the autoscaler asks for the most servers.
const AUTOSCALING: &str = "
autoscaling:
  driver: hpa
  maxReplicas: 4
  policy:
    operations_per_second_min: 1
    operations_per_second_max: 2
    processors_percent_min: 0
    processors_percent_max: 0
    disk_percent_min: 0
    disk_percent_max: 0
    sample_every_ms: 1000
    add_after_ms: 5000
    remove_after_ms: 5000
    cool_down_ms: 5000";

#[test]
#[ignore = "release, timed"]
fn a_cluster_with_tls_grows_shrinks_and_follows_the_autoscaler() -> Result<()> {
    Kubernetes::new()?.run(5, |kubernetes| {
        let (host, servers) = (&kubernetes.host, Servers::new(&kubernetes.host));
        install_with_tls(host)?;
        let three = servers.await_size(3)?;
        let tunnel = start_tunnel(host)?;
        let load = Load::start(host, "key", &[tunnel])?;

        // The new pods reject the clients in the old pods, which have no certificates.
        ensure!(answers_without_certificate(host)?, "a client needs a certificate already");
        host.step(&format!("{UPGRADE} --set tls.clientCerts=required"))?;
        servers.await_same(&three)?;
        ensure!(!answers_without_certificate(host)?, "a client needs no certificate");

        let five = servers.scale(5)?;
        servers.stop_all("kubectl scale statefulset moim --replicas 0")?;
        ensure!(servers.scale(5)? == five, "stopping the cluster changed the members");
        load.await_writes()?;
        let shrink = || shrink_while_the_api_is_down(&servers, &three);
        load.interrupt(&kubernetes.container("moim-4")?, shrink)?;

        metrics_adapter::start(host)?;
        host.scenario.write_file("autoscaling.yaml", AUTOSCALING)?;
        host.step(&format!("{UPGRADE} --values autoscaling.yaml"))?;
        let four = servers.await_size(4)?;
        ensure!(four.difference(&five).count() == 1, "moim-3 kept its old identity");
        load.await_writes()?;
        let written = load.stop()?;
        servers.await_same(&three)?;
        written.verify()
    })
}

/// The Secret has no authority, so the pods must take it from the `ConfigMap`.
fn install_with_tls(host: &Host) -> Result<()> {
    host.step(&documented("moim certificate")?)?;
    host.step(
        r#"kubectl create secret generic peers --from-literal=secret=another-secret
           kubectl create configmap authorities --from-file=bundle.pem=tls/ca.pem
           kubectl patch secret moim-tls --type json -p '[{"op": "remove", "path": "/data/ca.crt"}]'
           helm install moim deploy/helm/moim --set zones.enabled=true,peerSecret=peers \
             --set tls.secret=moim-tls,tls.ca.configMap=authorities,tls.ca.key=bundle.pem"#,
    )
    .map(drop)
}

/// Returns an address that leads to the Service with TLS, which the harness's clients do not have.
fn start_tunnel(host: &Host) -> Result<SocketAddr> {
    let service = service("moim-client", 6_379)?;
    let tls = format!("{TRUST},cert=tls/node.pem,key=tls/node.key");
    let listener = "TCP-LISTEN:6379,bind=127.0.0.1,fork,nodelay";
    host.spawn("tunnel", &format!("exec socat {listener} OPENSSL:{service},nodelay,{tls}"))?;
    Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, 6_379)))
}

fn answers_without_certificate(host: &Host) -> Result<bool> {
    let service = service("moim-client", 6_379)?;
    let ping = format!("(echo PING; sleep 2) | socat - OPENSSL:{service},{TRUST} || true");
    Ok(host.shell(&ping)?.contains("NOAUTH"))
}

/// The servers that are scaled away get no answer from the API at first.
fn shrink_while_the_api_is_down(servers: &Servers<'_>, founders: &Members) -> Result<()> {
    let (host, surplus) = (servers.host, ["moim-3", "moim-4"]);
    for pod in surplus {
        // A deleted pod has no log.
        host.spawn(pod, &format!("exec kubectl logs --follow {pod}"))?;
        wait_until("the log is open", || Ok(!host.log(pod).is_empty()))?;
    }
    host.step(
        "nft 'add table outage; add chain outage input { type filter hook input priority 0; }'
         nft add rule outage input ip saddr 10.78.0.0/16 tcp dport 6443 reject with tcp reset
         kubectl scale statefulset moim --replicas 3",
    )?;
    await_log("moim-4", "cannot read the number of replicas")?;
    host.step("nft delete table outage")?;
    servers.await_same(founders)?;
    for pod in surplus {
        let has_left = || Ok(host.log(pod).contains("this node has left the cluster"));
        wait_until(&format!("{pod} logs that it has left"), has_left)?;
    }
    Ok(())
}
