//! `/v1/cluster` and `/v1/cluster/history` must cover every server, however the cluster is set up.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Server, Workload, Writer, eventually, needs};
use serde_json::Value;

fn with_password(server: &mut Server) {
    server.long_timeouts();
    server.password = Some("a password that is long".to_owned());
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The checks of all findings that are more than notes.
fn problems(overview: &Value) -> Vec<&str> {
    let problems = items(&overview["findings"]).filter(|finding| finding["severity"] != "note");
    problems.filter_map(|finding| finding["check"].as_str()).collect()
}

/// Waits until server 1 reports the writes that server 3 coordinates, with totals over `nodes` nodes.
fn await_totals(cluster: &Cluster, nodes: u32) -> Result<Value> {
    eventually("server 1 reports the writes of server 3", || {
        let overview = cluster.json(1, "/v1/cluster")?;
        let totals = &overview["totals"];
        let has_writes = totals["writes_per_second"].as_f64() > Some(0.0);
        ensure!(totals["nodes"] == nodes && has_writes, "{overview}");
        Ok(overview)
    })
}

fn await_point(cluster: &Cluster, condition: impl Fn(&Value) -> bool) -> Result<()> {
    eventually("the history has the expected point", || {
        let history = cluster.json(1, "/v1/cluster/history")?;
        ensure!(items(&history["points"]).any(&condition), "{history}");
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn one_server_reports_all_shards_of_a_cluster_with_a_password() -> Result<()> {
    let cluster = Cluster::with_shards(3, 2)?;
    cluster.configure_all(with_password);
    cluster.start_founders()?;
    let writer = Writer::start(&cluster, &[3], Workload::default());
    await_totals(&cluster, 6)?;
    await_point(&cluster, |point| point["nodes"] == 6 && point["write_p99_us"].is_u64())?;
    writer.stop()?;

    cluster.kill(&[2])?;
    eventually("each of the two nodes has gone down once", || {
        let history = cluster.json(1, "/v1/cluster/history")?;
        let events = items(&history["events"]).filter(|event| event["kind"] == "node-down");
        ensure!(events.count() == 2, "{history}");
        Ok(())
    })?;
    eventually("the findings are those of `moim doctor`", || {
        let (overview, doctor) =
            (cluster.json(1, "/v1/cluster")?, cluster.moim(&["doctor", "--json"])?.json()?);
        ensure!(problems(&overview) == ["node-down", "copies"], "{overview}");
        ensure!(overview["findings"] == doctor["findings"], "{overview} differs from {doctor}");

        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn the_totals_include_servers_of_release_2() -> Result<()> {
    let old = needs::release(2)?;
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        if server.number > 1 {
            server.program.clone_from(&old);
        }
    })?;
    let writer = Writer::start(&cluster, &[3], Workload::default());
    let overview = await_totals(&cluster, 3)?;
    ensure!(problems(&overview).contains(&"versions"), "{overview}");
    await_point(&cluster, |point| point["nodes"] == 1)?;
    writer.await_writes(100)?;
    let owners = cluster.json(1, "/v1/ring/key/0/key:0?values=true")?;
    let has_value = |replica: &&Value| replica["versions"][0]["value_bytes"] == 2_048;
    ensure!(items(&owners["replicas"]).filter(has_value).count() >= 2, "{owners}");
    ensure!(cluster.json(1, "/v1/usage/0")?["keys"].as_u64() > Some(0), "no keys were counted");
    writer.stop().map(drop)
}

#[test]
#[ignore = "long"]
fn a_server_of_release_3_is_not_sent_the_password() -> Result<()> {
    let old = needs::release(3)?;
    let cluster = Cluster::start_with(3, |server| {
        with_password(server);
        if server.number == 2 {
            server.program.clone_from(&old);
        }
    })?;
    let writer = Writer::start(&cluster, &[3], Workload::default());
    let overview = await_totals(&cluster, 2)?;
    ensure!(overview["findings"].to_string().contains("sends no reports"), "{overview}");
    ensure!(problems(&overview).iter().all(|check| *check == "versions"), "{overview}");
    writer.stop().map(drop)
}

#[test]
#[ignore = "long"]
fn the_overview_is_complete_when_clients_need_certificates() -> Result<()> {
    needs::program("curl")?;
    let cluster = Cluster::new(3)?;
    cluster.shell(1, "moim certificate --dir tls --host 127.0.0.1 --client app")?.successful()?;
    cluster.configure_all(|server| {
        with_password(server);
        server.set("node.tls_cert_file", "tls/node.pem");
        server.set("node.tls_key_file", "tls/node.key");
        server.set("node.tls_ca_file", "tls/ca.pem");
        server.set("node.tls_client_certs", "required");
    });
    cluster.restart(&cluster.founders())?;
    let curl = "curl -sS --noproxy '*' --cacert tls/ca.pem --cert tls/app.pem --key tls/app.key \
                -u \"default:$MOIM_PASSWORD\" \"https://$MOIM_ADDR/v1/cluster\"";
    eventually("all servers report", || {
        let overview = cluster.shell(1, curl)?.json().context("the overview")?;
        ensure!(overview["totals"]["nodes"] == 3 && problems(&overview).is_empty(), "{overview}");
        Ok(())
    })
}
