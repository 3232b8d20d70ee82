//! The rights, keys and mistakes of an operator, on one server.

use anyhow::{Result, ensure};
use moim_e2e::process::Finished;
use moim_e2e::{Cluster, Server, eventually};

/// A key pair that protects nothing. It comes from the tests of the crate `age`.
const PUBLIC_KEY: &str = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa";
const SECRET_KEY: &str =
    "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33";

fn start() -> Result<Cluster> {
    let cluster = Cluster::start_with(1, Server::long_timeouts)?;
    cluster.call(1, &["MSET", "user:1", "ann", "user:10", "bob", "other", "x"])?;
    Ok(cluster)
}

fn moim(cluster: &Cluster, line: &str) -> Result<Finished> {
    cluster.moim(&line.split(' ').collect::<Vec<_>>())
}

fn value(cluster: &Cluster, key: &str) -> Result<String> {
    Ok(cluster.call(1, &["GET", key])?.text().unwrap_or_default())
}

#[test]
#[ignore = "long"]
fn a_user_who_may_only_read_backs_up_and_exports() -> Result<()> {
    let cluster = start()?;
    cluster.call(1, &["ACL", "SETUSER", "reader", "on", "nopass", "%R~*", "+@read"])?;
    let exported = moim(&cluster, "export --user reader")?.successful()?;
    ensure!(exported.stdout.lines().count() == 3);
    let whole = "backup create --to saved --user reader --json";
    ensure!(moim(&cluster, whole)?.exited_with(1)?.stderr.contains("--keys-only"));
    ensure!(moim(&cluster, &format!("{whole} --keys-only"))?.successful()?.json()?["keys"] == 3);

    let rules = "ACL SETUSER reader +moim.admin|backup +function|dump +acl|list +bgsave +info";
    cluster.call(1, &rules.split(' ').collect::<Vec<_>>())?;
    let finished = moim(&cluster, whole)?.successful()?;
    ensure!(finished.json()?["keys"] == 3 && !finished.stderr.contains("warning"), "{finished:?}");
    moim(&cluster, "backup restore --from saved -n 0 --into 1 --user reader")?
        .exited_with(1)
        .map(drop)
}

#[test]
#[ignore = "full"]
fn keys_of_an_encrypted_backup_are_listed_and_restored_into_a_namespace_in_use() -> Result<()> {
    let cluster = start()?;
    cluster.write_file("key.txt", format!("{SECRET_KEY}\n"))?;
    moim(&cluster, &format!("backup create --to saved --verify --encrypt-to {PUBLIC_KEY}"))?
        .successful()?;
    ensure!(
        moim(&cluster, "backup keys --from saved")?.exited_with(1)?.stderr.contains("--identity")
    );
    let listed = moim(&cluster, "backup keys --from saved --identity key.txt --prefix user:10")?;
    ensure!(listed.successful()?.stdout == "0\tstring\tuser:10\n");

    cluster.call(1, &["MSET", "user:1", "wrong", "user:10", "newer", "other", "newer"])?;
    let restore = "backup restore --from saved --identity key.txt -n 0";
    let refused = moim(&cluster, &format!("{restore} --prefix user:"))?.exited_with(1)?;
    ensure!(refused.stderr.contains("--replace") && value(&cluster, "user:1")? == "wrong");
    moim(&cluster, &format!("{restore} --key user:1 --replace"))?.successful()?;
    ensure!(value(&cluster, "user:1")? == "ann" && value(&cluster, "user:10")? == "newer");
    moim(&cluster, &format!("{restore} --prefix user: --replace"))?.successful()?;
    ensure!(value(&cluster, "user:10")? == "bob" && value(&cluster, "other")? == "newer");
    Ok(())
}

#[test]
#[ignore = "long"]
fn an_unfinished_restore_is_visible_and_the_rest_can_be_restored() -> Result<()> {
    let cluster = start()?;
    // A namespace with siblings rejects a list.
    cluster.call(1, &["RPUSH", "list", "a"])?;
    let id = moim(&cluster, "backup create --to saved --json")?.successful()?.json()?["id"].clone();
    let mark = format!(r#"{{"backup": "{}/0@2"}}"#, id.as_str().unwrap_or_default());
    moim(&cluster, "namespace create strings conflict=siblings max_ttl_ms=600000")?.successful()?;
    ensure!(cluster.put(1, "/v1/restores/strings", &mark)?.status < 300);

    let restore = "backup restore --from saved -n 0 --into strings";
    ensure!(moim(&cluster, restore)?.exited_with(1)?.stderr.contains("--allow-incomplete"));
    for command in ["doctor", "status"] {
        let output = moim(&cluster, command)?.output();
        ensure!(output.contains("-LOADING") && output.contains("--into strings"), "{output}");
    }
    ensure!(cluster.metric(1, r#"moim_restore_unfinished{namespace="strings"}"#)? > 0.0);

    let finished =
        moim(&cluster, &format!("{restore} --allow-incomplete --json"))?.exited_with(1)?;
    let result = finished.json()?;
    ensure!(finished.stderr.contains("rejects the key 'list'"), "{finished:?}");
    ensure!(result["missing"]["keys"] == 1 && result["shortened"] == 3, "{result}");
    eventually("the namespace serves", || moim(&cluster, "get other -n strings")?.successful())?;
    ensure!(!moim(&cluster, "status")?.output().contains("-LOADING"));
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_mistyped_bucket_creates_no_directory() -> Result<()> {
    let cluster = Cluster::new(1)?;
    let finished = moim(&cluster, "backup create --to s3:bucket/moim")?.exited_with(2)?;
    ensure!(
        finished.stderr.contains("s3://bucket/moim") && !cluster.root().join("s3:bucket").exists()
    );
    Ok(())
}
