//! A value that a server has returned under a read lease is invalidated like any other.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, wait_until};

use crate::caching::client::Client;

#[test]
#[ignore = "long"]
fn a_leased_read_is_tracked() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        server.long_timeouts();
        server.flag("--namespace", "0:read_leases=true");
    })?;
    let mut client = Client::open(cluster.addresses(1).redis, "CLIENT TRACKING ON")?;
    let (mut other, mut number) = (cluster.redis(1)?, 0);
    for name in ["GET", "MGET"] {
        wait_until("the client's only read of a key uses a lease", || {
            number += 1;
            let key = format!("key{number}");
            (0..10).try_for_each(|_| other.expect(&["GET", &key]).map(drop))?;
            let before = cluster.metric(1, "moim_leased_reads_total")?;
            client.run(&format!("{name} {key}"))?;
            Ok(cluster.metric(1, "moim_leased_reads_total")? > before)
        })?;
        let key = format!("key{number}");
        cluster.call(2, &["SET", &key, "new"])?;
        client.expect_invalidations(&key)?;
        ensure!(other.expect(&["GET", &key])? == "new".into());
    }
    Ok(())
}
