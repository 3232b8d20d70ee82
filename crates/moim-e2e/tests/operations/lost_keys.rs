//! The keys of an accidental `FLUSHALL` can be restored.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server};

use super::moim;

const CREATE: &str = "backup create --to saved --json";

#[test]
#[ignore = "long"]
fn a_prune_keeps_the_backup_from_before_a_flush() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let mut client = cluster.redis(1)?;
    for key in 0..20 {
        client.expect(&["SET", &key.to_string(), "old"])?;
    }
    let good = moim(&cluster, CREATE)?.successful()?.json()?;
    client.expect(&["FLUSHALL"])?;
    client.expect(&["SET", "1", "new"])?;
    for round in 0..5 {
        let created = moim(&cluster, CREATE)?.successful()?;
        ensure!(created.stderr.contains("warning: namespace '0' has 20 keys") == (round == 0));
        let prune = "backup prune --from saved --keep-last 3 --keep-daily 7 --keep-weekly 4 --yes";
        moim(&cluster, prune)?.successful()?;
    }
    let id = good["id"].as_str().unwrap_or_default();
    moim(&cluster, &format!("backup verify --from saved --id {id}"))?.successful().map(drop)
}
