//! One RDB file holds the named namespaces too.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server};

use super::moim;

#[test]
#[ignore = "long"]
fn an_export_maps_a_named_namespace_to_an_empty_database() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    for line in ["namespace create jobs --for queue", "put k zero", "put -n jobs k job"] {
        moim(&cluster, line)?.successful()?;
    }
    let export = |map: &str| moim(&cluster, &format!("export --to a.rdb {map}"));
    for (map, cause) in [
        ("--database jobs=0", "would share database 0"),
        ("--database job=1", "no namespace 'job'"),
        ("--database jobs=16", "from 0 to 15"),
    ] {
        let stderr = export(map)?.stderr;
        ensure!(stderr.contains(cause), "{map}: {stderr}");
    }
    export("--database jobs=1")?.successful()?;
    cluster.call(1, &["FLUSHDB"])?;
    moim(&cluster, "import --from a.rdb")?.successful()?;
    ensure!(moim(&cluster, "get -n 1 k")?.successful()?.stdout.contains("job"));
    ensure!(moim(&cluster, "get k")?.successful()?.stdout.contains("zero"));
    Ok(())
}
