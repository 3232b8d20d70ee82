//! An import names the settings and the files that it does not copy.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Server};

use super::import;
use super::redis::Redis;

#[test]
#[ignore = "long"]
fn an_import_names_the_settings_that_moim_lacks() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    let flags = "--notify-keyspace-events Ex --maxmemory 64mb --maxmemory-policy allkeys-lru";
    let redis = Redis::start(&cluster, 2, flags)?;
    redis.run("ACL SETUSER shop on")?;
    let notes = |flags| import(&cluster, &redis.url(), flags)?.successful().map(|it| it.stderr);
    for flags in ["", "--verify"] {
        let notes = notes(flags)?;
        for setting in ["notify-keyspace-events xE", "allkeys-lru", "users: shop"] {
            ensure!(notes.contains(setting), "{notes}");
        }
    }
    cluster.call(1, &["CONFIG", "SET", "notify-keyspace-events", "EA"])?;
    cluster.call(1, &["CONFIG", "SET", "maxmemory", "64mb", "maxmemory-policy", "allkeys-lru"])?;
    ensure!(!notes("")?.contains("warning"));
    redis.run("ACL SETUSER default -config -acl")?;
    ensure!(notes("")?.contains("could not be compared"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_directory_of_append_only_files_gets_advice() -> Result<()> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    Redis::start(&cluster, 2, "--appendonly yes")?.shut_down()?;
    for path in ["appendonlydir", "appendonlydir/appendonly.aof.manifest"] {
        let error = import(&cluster, path, "")?.exited_with(1)?.stderr;
        ensure!(error.contains("into Redis, and import from there"), "{error}");
    }
    Ok(())
}
