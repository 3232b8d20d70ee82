//! Scripts and transactions that list keys, in database 0 and in a consistent preset.

use anyhow::{Result, bail, ensure};
use moim_e2e::{Cluster, Connection, Reply, Server};

use super::{connect, create};

const DELETE_LOCKS: &str = "return redis.call('DEL', unpack(redis.call('KEYS', 'lock:*')))";

const UNLINK_PAGE: &str = "
    local page = redis.call('SCAN', ARGV[1], 'COUNT', ARGV[2])
    return {page[1], redis.call('UNLINK', unpack(page[2]))}";

/// Calls a command with each page. The cursor passes through a Lua number.
const SUM_OVER_PAGES: &str = "
    local cursor, sum = 0, 0
    repeat
        local page = redis.call('SCAN', tostring(cursor), 'MATCH', 'lock:*', 'COUNT', 10)
        cursor = tonumber(page[1])
        sum = sum + redis.call(ARGV[1], unpack(page[2]))
    until cursor == 0
    return sum";

fn fill(client: &mut Connection, keys: u32) -> Result<()> {
    let pairs = (0..keys).flat_map(|it| [format!("lock:{it}"), "mine".to_owned()]);
    let reply = client.call(&["MSET".to_owned()].into_iter().chain(pairs).collect::<Vec<_>>())?;
    ensure!(reply.is_ok(), "{reply}");
    Ok(())
}

/// Returns the next cursor and the number of deleted keys.
fn unlink_page(client: &mut Connection, cursor: &str, count: &str) -> Result<(String, i64)> {
    let reply = client.expect(&["EVAL", UNLINK_PAGE, "0", cursor, count])?;
    if let Reply::Array(parts) = &reply
        && let [next, Reply::Integer(deleted)] = &parts[..]
    {
        return Ok((next.text().unwrap_or_default(), *deleted));
    }
    bail!("{reply}")
}

#[test]
#[ignore = "long"]
fn programs_list_the_keys_of_a_consistent_namespace_with_one_slot() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    create(&cluster, "locks")?;
    let mut transcripts = Vec::new();
    for database in ["0", "locks"] {
        let mut client = connect(&cluster, 2, database)?;
        fill(&mut client, 20)?;
        client.expect(&["SET", "other", "1"])?;
        ensure!(client.expect(&["EVAL", DELETE_LOCKS, "0"])? == Reply::Integer(20));
        let mut replies = Vec::new();
        for line in [
            "EVAL return(redis.call('DBSIZE')) 0",
            "MULTI;RANDOMKEY;SET a 1;KEYS a*;SCAN 0 MATCH a;DBSIZE;SET b 1;EXEC",
            "MULTI;FLUSHDB;SET c 1;EXEC;KEYS *",
            "EVAL return(redis.call('FLUSHDB')) 0;KEYS *",
        ] {
            for command in line.split(';') {
                replies.push(client.expect(&command.split(' ').collect::<Vec<_>>())?);
            }
        }
        transcripts.push(replies);
    }
    ensure!(transcripts[0] == transcripts[1], "{transcripts:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_scripts_scan_returns_pages_and_misses_no_key() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    create(&cluster, "queue")?;
    for database in ["0", "queue"] {
        let mut client = connect(&cluster, 1, database)?;
        fill(&mut client, 9_000)?;
        let (cursor, deleted) = unlink_page(&mut client, "0", "100")?;
        ensure!(deleted == 100, "{deleted}");
        let mut client = connect(&cluster, 2, database)?;
        ensure!(client.expect(&["EVAL", SUM_OVER_PAGES, "0", "EXISTS"])? == Reply::Integer(8_900));
        let (cursor, deleted) = unlink_page(&mut client, &cursor, "6900")?;
        ensure!(deleted == 6_900, "{deleted}");
        ensure!(unlink_page(&mut client, &cursor, "2000")? == ("0".to_owned(), 2_000));
        fill(&mut client, 6_100)?;
        ensure!(client.expect(&["EVAL", SUM_OVER_PAGES, "0", "UNLINK"])? == Reply::Integer(6_100));
    }
    Ok(())
}
