//! The output of the Helm chart.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, checkout, needs};

use crate::deployment::host::Host;
use crate::deployment::read;

/// Renders an application's chart that has Moim as a dependency, and returns Moim's objects.
fn render_in_shop(values: &str) -> Result<String> {
    let helm = if needs::program("helm").is_ok() {
        "helm".into()
    } else {
        let script = "micromamba create -y -q -p ./tools -c conda-forge kubernetes-helm=4";
        needs::install("helm", &[], script)?.join("tools/bin/helm")
    };
    let cluster = Cluster::new(0)?;
    cluster.write_file(
        "Chart.yaml",
        "{apiVersion: v2, name: shop, version: 1.0.0,
          dependencies: [{name: moim, version: '*', condition: moim.enabled}]}",
    )?;
    cluster.write_file("values.yaml", format!("moim: {{{values}}}"))?;
    let script = format!(
        "mkdir -p shop/charts; mv *.yaml shop; cp -r '{}' shop/charts; '{}' template shop ./shop",
        checkout().join("deploy/helm/moim").display(),
        helm.display()
    );
    Ok(cluster.shell(1, &script)?.successful()?.stdout)
}

#[test]
#[ignore = "long"]
fn the_chart_is_a_dependency_with_its_own_names_and_ipv6() -> Result<()> {
    let objects = render_in_shop(
        "enabled: true, fullnameOverride: store, listenAddress: '::', memcached: {enabled: true},
         autoscaling: {driver: keda}, backup: {place: 's3://bucket'}, zones: {enabled: true},
         tls: {secret: tls}, podMonitor: {enabled: true, userSecret: monitor}",
    )?;
    for line in objects.lines().filter(|line| line.contains("shop")) {
        ensure!(line.starts_with("# Source") || line.contains("/instance: shop"), "{line}");
    }
    ensure!(objects.matches("[::]:").count() == 6 && !objects.contains("0.0.0.0"), "{objects}");
    ensure!(objects.contains(r#"CUT_OFF_MS, value: "3000""#), "{objects}");

    let objects = render_in_shop("settings: {node: {disconnect_when_cut_off_ms: 0}}")?;
    ensure!(objects.contains("name: shop-client") && !objects.contains("3000"), "{objects}");
    ensure!(render_in_shop("enabled: false")?.trim().is_empty());
    Ok(())
}

#[test]
#[ignore = "release"]
fn the_manifests_match_the_chart_which_rejects_contradictions() -> Result<()> {
    let host = Host::enter("helm", "kubernetes-helm=4")?;
    let script = checkout().join("scripts/render-kubernetes");
    host.step(&format!(
        "helm lint --strict deploy/helm/moim; mkdir rendered; '{}' \"$PWD/rendered\"
         diff -r -x checksums.txt rendered deploy/kubernetes",
        script.display()
    ))?;
    for (values, complaint) in [
        ("replicas=2", "at least founders"),
        ("replicas=5,autoscaling.driver=keda", "either replicas or"),
        ("autoscaling.driver=hpa,autoscaling.minReplicas=2", "at least founders"),
        ("settings.node.join=a:1", "the chart sets it"),
        ("podMonitor.enabled=true", "userSecret"),
        ("backup.place=/tmp/backups", "backup.claim"),
        ("tls.ca.configMap=authorities", "needs tls.secret"),
        ("tls.secret=tls,tls.ca.configMap=a,tls.ca.secret=b", "only one of"),
        ("replicaCount=5", "replicaCount"),
    ] {
        let output = host.step(&format!("! helm template deploy/helm/moim --set {values} 2>&1"))?;
        ensure!(output.contains(complaint), "{output}");
    }
    Ok(())
}

/// With a lower `ndots`, musl does not try the search list for the servers' names.
#[test]
#[ignore = "long"]
fn every_pod_keeps_ndots_at_5() -> Result<()> {
    for name in ["moim", "backup", "autoscale"] {
        let manifest = read(&format!("deploy/kubernetes/{name}.yaml"))?;
        ensure!(manifest.contains(r#"{name: ndots, value: "5"}"#), "{name}");
    }
    Ok(())
}
