//! A volume of `juicefs` that was formatted in a Redis opens after an import. Nothing is mounted, so no usage report is sent.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, needs};

use super::redis::Redis;

#[test]
#[ignore = "release"]
fn juicefs_opens_an_imported_volume() -> Result<()> {
    needs::program("juicefs")?;
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.set("node.plain_port_mode", "standalone");
    })?;
    let redis = Redis::start(&cluster, 4, "")?;
    let juicefs =
        |words: String| cluster.shell(1, &format!("juicefs --no-agent {words}"))?.successful();
    juicefs(format!("format --storage file --bucket \"$PWD/blocks/\" {}/1 volume", redis.url()))?;
    let before = juicefs(format!("status {}/1", redis.url()))?.json()?;
    cluster.moim(&["import", "--from", &redis.url()])?.successful()?;
    let after = juicefs(format!("status redis://{}/1", cluster.addresses(2).redis))?.json()?;
    ensure!(after["Setting"].is_object() && after["Setting"] == before["Setting"], "{after}");
    Ok(())
}
