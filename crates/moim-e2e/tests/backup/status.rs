//! `INFO` shows whether the last backup has failed.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server};

#[test]
#[ignore = "long"]
fn the_status_is_err_from_a_failed_backup_until_a_successful_one() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let expect = |status: &str| {
        let info = cluster.call(1, &["INFO", "persistence"])?.text().unwrap_or_default();
        ensure!(info.contains(&format!("rdb_last_bgsave_status:{status}")), "{info}");
        Ok(())
    };
    expect("ok")?;
    cluster.write_file("file", "")?;
    ensure!(cluster.moim(&["backup", "create", "--to", "file/backups"])?.successful().is_err());
    cluster.stop(1)?;
    cluster.restart(&[1])?;
    expect("err")?;
    cluster.moim(&["backup", "create", "--to", "backups"])?.successful()?;
    expect("ok")
}
