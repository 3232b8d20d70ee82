//! The memory of sessions that are stored as hashes.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, Server, eventually, step};

const SESSIONS: u32 = 200;

#[test]
fn a_hash_of_ten_fields_takes_at_most_3400_bytes_of_cache_after_a_read() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let keys: Vec<_> = (0..SESSIONS).map(|number| format!("session:{number:08}")).collect();
    let pairs: Vec<_> =
        (0..10).rev().flat_map(|at| [format!("field{at}"), at.to_string().repeat(200)]).collect();
    let mut writer = cluster.redis_at(1, "ALL")?;
    for key in &keys {
        let mut words = vec!["HSET", key];
        words.extend(pairs.iter().map(String::as_str));
        writer.expect(&words)?;
        writer.expect(&["EXPIRE", key, "3600"])?;
    }
    for server in cluster.founders() {
        let mut reader = cluster.redis(server)?;
        for key in &keys {
            let Reply::Array(items) = reader.expect(&["HGETALL", key])? else {
                anyhow::bail!("HGETALL returned no array")
            };
            ensure!(items.iter().filter_map(Reply::text).collect::<Vec<_>>() == pairs);
        }
        let bytes = eventually("the cache holds each hash once", || {
            let bytes = cluster.metric(server, "moim_cache_bytes")? / f64::from(SESSIONS);
            ensure!((2_000.0..=3_400.0).contains(&bytes), "a hash takes {bytes} bytes");
            Ok(bytes)
        })?;
        step!("a hash takes {bytes} bytes on server {server}");
    }
    Ok(())
}
