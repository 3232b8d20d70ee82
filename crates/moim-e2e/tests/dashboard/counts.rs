//! Each command counts once, whether it comes alone, in a pipeline or in a transaction.

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, Server, step};

use crate::dashboard::traffic::{self, Pipeline, is_near};

/// Each command with the metric that counts it. `#` stands for the number of a key or field.
const COMMANDS: [(&str, &str); 6] = [
    ("INCR number:#", "moim_writes_total"),
    ("SET string:# v", "moim_writes_total"),
    ("RPUSH list:# v", "moim_writes_total"),
    ("HGET hash:# f", "moim_reads_total"),
    ("HGET large f#", "moim_reads_total"),
    ("GET string:#", "moim_reads_total"),
];

/// The number of commands that are sent together, the number of their keys, and whether they form a transaction.
const SHAPES: [(u32, u32, bool); 9] = [
    (1, 1, false),
    (20, 1, false),
    (20, 1, true),
    (20, 20, false),
    (20, 20, true),
    (500, 1, false),
    (500, 1, true),
    (500, 500, false),
    (500, 500, true),
];

fn pipeline(line: &str, (length, keys, is_transaction): (u32, u32, bool)) -> Pipeline {
    let plain = Pipeline::new((0..length).map(|at| line.replace('#', &(at % keys).to_string())));
    if is_transaction { plain.between("MULTI", "EXEC") } else { plain }
}

/// With five servers, a client's server forwards some commands, and many keys span several groups.
fn start(servers: u16) -> Result<Cluster> {
    let cluster = Cluster::start_with(servers, Server::long_timeouts)?;
    for line in ["HSET hash:# f v", &format!("HSET large f# {}", "v".repeat(100))] {
        pipeline(line, (500, 500, false)).send(&mut cluster.redis(1)?)?;
    }
    Ok(cluster)
}

#[test]
#[ignore = "long"]
fn the_metrics_count_each_command_once() -> Result<()> {
    let mut wrong = Vec::new();
    for servers in [3, 5] {
        let cluster = start(servers)?;
        let total =
            |metric| (1..=servers).map(|it| cluster.metric(it, metric)).sum::<Result<f64>>();
        for (line, metric) in COMMANDS {
            for shape in SHAPES {
                let (pipeline, before) = (pipeline(line, shape), total(metric)?);
                (1..=servers).try_for_each(|it| pipeline.send(&mut cluster.redis(it)?))?;
                let counted = (total(metric)? - before) / f64::from(servers);
                if !is_near(counted, pipeline.commands.into()) {
                    wrong.push(format!("{servers} servers count {line} {shape:?} as {counted}"));
                }
            }
        }
    }
    ensure!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_overview_and_the_hot_keys_have_the_rate_of_commands() -> Result<()> {
    let all = COMMANDS.iter().flat_map(|(line, _)| SHAPES.map(|shape| pipeline(line, shape)));
    let pipelines: Vec<_> = all.collect();
    for servers in [3, 5] {
        let cluster = start(servers)?;
        traffic::repeat_until(cluster.redis(2)?, &pipelines, 2_000, |sent| {
            let totals = cluster.json(1, "/v1/cluster")?["totals"].take();
            let rate = |name: &str| totals[name].as_f64().context("no rate");
            let shown = rate("reads_per_second")? + rate("writes_per_second")?;
            ensure!(is_near(shown, sent), "the overview has {shown} instead of {sent}");
            let hot = cluster.moim(&["status", "--hot", "--json"])?.json()?;
            let hot = hot["operations_per_second"].as_f64().context("no rate")?;
            ensure!(is_near(hot, sent), "the hot keys have {hot} instead of {sent}");
            step!("{servers} servers report {shown:.0} and {hot:.0} of {sent} commands a second");
            Ok(())
        })?;
    }
    Ok(())
}
