//! `KEYS` and `SCAN` beside other listings, through faults, and through an upgrade.

use std::collections::BTreeSet;
use std::thread;

use anyhow::{Context, Result, bail, ensure};
use moim_e2e::{Cluster, Reply, Server, eventually, step, wait_until};

const SCRIPT: &str = "return redis.call('SCAN', ARGV[1], 'MATCH', 'key:*', 'COUNT', 300)";

/// Stores keys, and deletes every tenth. Returns the live ones with the prefix `key:`.
pub(crate) fn fill(cluster: &Cluster, keys: usize) -> Result<BTreeSet<String>> {
    let mut client = cluster.redis(1)?;
    let names: Vec<_> = (0..keys).map(|number| format!("key:{number}")).collect();
    let mut live = BTreeSet::new();
    for names in names.chunks(500) {
        let other = format!("other:{}", names[0]);
        let pairs = names.iter().flat_map(|name| [name.as_str(), "value"]);
        client.expect(&["MSET", &other, "value"].into_iter().chain(pairs).collect::<Vec<_>>())?;
        let (deleted, kept) = names.split_at(names.len() / 10);
        let deleted = deleted.iter().map(String::as_str);
        client.expect(&std::iter::once("DEL").chain(deleted).collect::<Vec<_>>())?;
        live.extend(kept.iter().cloned());
    }
    Ok(live)
}

/// The sender of a scan's commands.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scanner {
    Connection,
    Script,
    /// A script and a connection in turn.
    Both,
}

/// A scan of the keys with the prefix `key:`.
pub(crate) struct Scan {
    scanner: Scanner,
    cursor: String,
    pages: usize,
    found: Vec<String>,
}

impl Scan {
    pub(crate) fn new(scanner: Scanner) -> Self {
        Self { scanner, cursor: "0".to_owned(), pages: 0, found: Vec::new() }
    }

    fn is_done(&self) -> bool {
        self.pages > 0 && self.cursor == "0"
    }

    /// Reads the next page through a server, unless the scan has ended.
    pub(crate) fn read_page(&mut self, cluster: &Cluster, server: u16) -> Result<()> {
        if self.is_done() {
            return Ok(());
        }
        let words: &[&str] = match (self.scanner, self.pages % 2) {
            (Scanner::Script, _) | (Scanner::Both, 0) => &["EVAL", SCRIPT, "0", &self.cursor],
            _ => &["SCAN", &self.cursor, "MATCH", "key:*", "COUNT", "300"],
        };
        let reply = eventually("a page arrives", || cluster.redis(server)?.expect(words))?;
        let Reply::Array(parts) = &reply else { bail!("{reply}") };
        let [next, Reply::Array(keys)] = &parts[..] else { bail!("{reply}") };
        self.found.extend(keys.iter().filter_map(Reply::text));
        self.cursor = next.text().context("the reply has no cursor")?;
        self.pages += 1;
        Ok(())
    }

    /// Reads the remaining pages through the servers in turn, and compares the keys. Returns the number of repeated ones.
    pub(crate) fn finish(
        mut self,
        cluster: &Cluster,
        servers: &[u16],
        live: &BTreeSet<String>,
    ) -> Result<usize> {
        for &server in servers.iter().cycle().take(200) {
            self.read_page(cluster, server)?;
        }
        let scanner = self.scanner;
        ensure!(self.is_done(), "{scanner:?}: the scan does not end");
        let found: BTreeSet<_> = self.found.iter().cloned().collect();
        let wrong: Vec<_> = found.symmetric_difference(live).take(10).collect();
        ensure!(wrong.is_empty(), "{scanner:?}: missing or deleted keys: {wrong:?}");
        Ok(self.found.len() - found.len())
    }
}

#[test]
fn a_hundred_clients_list_at_once() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    fill(&cluster, 2_000)?;
    let list = |client: u16| -> Result<()> {
        // A server that gets too little CPU time sheds requests of any kind.
        let is_shed = |text: &str| text.contains("milliseconds of waiting for this node");
        wait_until("KEYS runs", || {
            let reply = cluster.call(client % 3 + 1, &["KEYS", "key:1999*"])?;
            let is_right = reply == Reply::Array(vec![Reply::from("key:1999")]);
            ensure!(is_right || is_shed(&reply.to_string()), "{reply}");
            Ok(is_right)
        })?;
        wait_until("the listing over HTTP runs", || {
            match cluster.json(1, "/v1/keys/0?prefix=key:1999") {
                Err(error) if is_shed(&error.to_string()) => Ok(false),
                page => {
                    let page = page?;
                    ensure!(page["keys"][0] == "key:1999", "{page}");
                    Ok(true)
                }
            }
        })
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..100).map(|client| scope.spawn(move || list(client))).collect();
        clients.into_iter().try_for_each(|it| it.join().expect("a client does not panic"))
    })
}

#[test]
fn a_stopping_server_finishes_the_listing_that_it_has_begun() -> Result<()> {
    let cluster = Cluster::with_shards(1, 2)?;
    cluster.configure_all(|server| {
        server.long_timeouts();
        server.set("node.stop_notice_ms", 0);
        server.set("node.stop_linger_ms", 0);
        server.set("node.stop_timeout_ms", 60_000);
    });
    cluster.start_founders()?;
    fill(&cluster, 40_000)?;
    let mut client = cluster.redis(1)?;
    // The first reply shows that the server has read both commands.
    client.send(b"PING\r\nKEYS key:39999*\r\n")?;
    client.receive()?;
    cluster.stop(1)?;
    let reply = client.receive()?;
    ensure!(reply == Reply::Array(vec![Reply::from("key:39999")]), "{reply}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_scan_returns_each_key_once_through_a_join_and_a_kill() -> Result<()> {
    let cluster = Cluster::start_with(3, Server::long_timeouts)?;
    let live = fill(&cluster, 16_000)?;
    let all = || [Scanner::Connection, Scanner::Script, Scanner::Both].map(Scan::new);
    let finish = |scans: [Scan; 3], servers: &[u16]| {
        scans.into_iter().try_for_each(|scan| {
            ensure!(scan.finish(&cluster, servers, &live)? == 0, "the scan has repeated keys");
            Ok(())
        })
    };
    let mut begun = all();
    begun.iter_mut().try_for_each(|scan| scan.read_page(&cluster, 1))?;

    step!("whole scans run while a server joins");
    thread::scope(|scope| {
        let join = scope.spawn(|| cluster.join(&[4]));
        while !join.is_finished() {
            finish(all(), &[1, 2, 3])?;
        }
        join.join().expect("the join does not panic")
    })?;
    begun.iter_mut().try_for_each(|scan| scan.read_page(&cluster, 4))?;

    step!("the first scans end without a server");
    cluster.kill(&[1])?;
    finish(begun, &[2, 3, 4])
}
