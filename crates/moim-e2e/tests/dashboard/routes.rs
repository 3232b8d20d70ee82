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

#[test]
#[ignore = "long"]
fn the_slow_log_and_the_resources_of_another_server_are_reported() -> Result<()> {
    let cluster = Cluster::start_with(2, Server::long_timeouts)?;
    let (id, mut connection) = (cluster.node_id(2)?, cluster.redis(2)?);
    connection.expect(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
    connection.expect(&["STRLEN", "key"])?;
    eventually("server 1 has the figures of server 2", || {
        let log = cluster.json(1, "/v1/cluster/slowlog")?;
        let mut entries = log["entries"].as_array().into_iter().flatten();
        let entry = entries.find(|it| it["command"] == "STRLEN").context("no entry")?;
        ensure!(log["nodes"] == 2 && entry["node"] == id && entry["key_base64"] == "a2V5", "{log}");
        let history = cluster.json(1, &format!("/v1/cluster/history?node={id}"))?;
        let point = history["points"]
            .as_array()
            .and_then(|points| points.last())
            .cloned()
            .unwrap_or_default();
        ensure!(point["nodes"] == 1 && point["connections"] == 1, "{point}");
        ensure!(
            point["cpu_cores"].is_number() && point["memory_bytes"].as_u64() > Some(1 << 20),
            "{point}"
        );
        Ok(())
    })?;
    ensure!(cluster.get(1, "/v1/cluster/history?node=none")?.status == 404);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_preview_has_the_length_and_the_first_elements_of_each_type() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let script = "for i = 1, 50 do local text = string.rep('x', 600) .. i
        redis.call('RPUSH', '{k}list', text); redis.call('SADD', '{k}set', text); redis.call('HSET', '{k}hash', i, text)
        redis.call('ZADD', '{k}zset', i, text); redis.call('XADD', '{k}stream', '*', 'field', text) end";
    cluster.redis(1)?.expect(&[
        "EVAL",
        script,
        "5",
        "{k}list",
        "{k}set",
        "{k}hash",
        "{k}zset",
        "{k}stream",
    ])?;
    for (kind, parts) in [("list", 1), ("set", 1), ("hash", 2), ("zset", 2), ("stream", 3)] {
        let preview =
            cluster.json(1, &format!("/v1/ring/key/0/%7Bk%7D{kind}?preview=true"))?["preview"]
                .take();
        let elements: Vec<Vec<String>> = serde_json::from_value(preview["elements"].clone())?;
        ensure!(preview["length"] == 50 && elements.len() == 20, "{kind}: {preview}");
        // 512 bytes have 684 characters in base64.
        let is_right = |element: &Vec<String>| {
            element.len() == parts && element.iter().any(|part| part.len() == 684)
        };
        ensure!(elements.iter().all(is_right), "{kind}: {preview}");
    }
    Ok(())
}
