//! The modes and options of `CLIENT TRACKING` on a healthy cluster. Clients read on server 1, and write on server 2.

use anyhow::{Result, ensure};
use moim_e2e::{Cluster, Reply, eventually, step, wait_until};

use crate::caching::client::{ALL, Client};
use crate::caching::{AVAILABLE, CONSISTENT, with_consistent_namespace};

struct Scene<'a> {
    cluster: &'a Cluster,
    namespace: &'a str,
}

impl Scene<'_> {
    fn client(&self, server: u16, setup: &str) -> Result<Client> {
        Client::open(
            self.cluster.addresses(server).redis,
            &format!("SELECT {}; {setup}", self.namespace),
        )
    }

    fn tracking(&self, rest: &str) -> Result<Client> {
        self.client(1, &format!("CLIENT TRACKING ON {rest}"))
    }

    fn set(&self, keys: &str) -> Result<()> {
        keys.split(' ').try_for_each(|key| self.client(2, &format!("SET {key} new")).map(drop))
    }

    fn reads_are_tracked(&self) -> Result<()> {
        let mut client = self.tracking("; GET a; HGETALL b; MGET c d; MULTI; PTTL e; EXEC")?;
        client.run("MULTI; GET f; CLIENT ID; EXEC")?;
        client.run("EVAL return(redis.call('mget',KEYS[1],'{g}undeclared')) 1 g")?;
        self.client(2, "SET unread 1; INCR a; HSET b f v")?;
        self.cluster.put(3, &format!("/v1/kv/{}/c", self.namespace), "new")?;
        self.set("d e f g {g}undeclared")?;
        client.expect_invalidations("a b c d e f g {g}undeclared")
    }

    fn clients_choose_keys(&self) -> Result<()> {
        let mut opt_in = self.tracking("OPTIN; GET h; CLIENT CACHING YES; GET j; GET h")?;
        opt_in.run("CLIENT CACHING YES; MULTI; PING; GET k; EXEC; GET i")?;
        let mut opt_out = self.tracking("OPTOUT; CLIENT CACHING NO; GET h; GET i")?;
        let mut broadcast = self.tracking("BCAST PREFIX p: PREFIX k")?;
        let info = broadcast.run("CLIENT TRACKINGINFO")?.to_string();
        ensure!(
            info == r#"["flags", ["on", "bcast"], "redirect", (integer) 0, "prefixes", ["k", "p:"]]"#,
            "{info}"
        );
        let mut restarted =
            self.tracking("; GET h; CLIENT TRACKING OFF; MULTI; CLIENT TRACKING ON; GET k; EXEC")?;
        self.set("h i j k p:1")?;
        opt_in.expect_invalidations("j k")?;
        opt_out.expect_invalidations("i")?;
        restarted.expect_invalidations("k")?;
        broadcast.expect_invalidations("k p:1")
    }

    fn noloop_hides_only_own_writes(&self) -> Result<()> {
        // A replica's notice can overtake the report of the author, and then causes a needless invalidation.
        let mut attempt = 0;
        eventually("the client's own writes are hidden", || {
            attempt += 1;
            let [own, hash, other] = ["s", "h", "o"].map(|it| format!("n{attempt}:{it}"));
            let mut client = self.tracking(&format!("BCAST PREFIX n{attempt}: NOLOOP"))?;
            client.run(&format!(
                "SET {own} 1; INCR {own}; DEL {own}; HSET {hash} f v; SET {other} 1"
            ))?;
            self.set(&other)?;
            client.expect_invalidations(&other)
        })
    }

    fn expired_values_leave_the_cache(&self) -> Result<()> {
        self.client(
            2,
            "HSET fields f v g v; HPEXPIRE fields 1500 FIELDS 1 f; SET brief v PX 1500",
        )?;
        let mut client = self.tracking("")?;
        wait_until("the cache has no expired value", || {
            client.fill("GET", &["brief".to_owned()])?;
            client.fill("HLEN", &["fields".to_owned()])?;
            Ok(client.cache.values().eq(&[Reply::Nil, Reply::Integer(1)]))
        })
    }

    fn a_blocked_client_gets_invalidations(&self) -> Result<()> {
        let mut client = self.tracking("; GET waited")?;
        client.send("XREAD BLOCK 0 STREAMS silent $")?;
        wait_until(
            "it blocks",
            || Ok(self.cluster.metric(1, "moim_redis_blocked_clients")? > 0.0),
        )?;
        self.set("waited")?;
        ensure!(client.receive()?.is_none() && client.invalidated.contains("waited"));
        Ok(())
    }

    fn invalidations_are_redirected(&self, server: u16) -> Result<()> {
        let mut target = self.cluster.redis(server)?;
        let id = target.expect(&["CLIENT", "ID"])?;
        let redirect =
            format!("CLIENT TRACKING ON REDIRECT {}", id.to_string().replace("(integer)", ""));
        target.expect(&["SUBSCRIBE", "__redis__:invalidate"])?;
        let mut client = Client::open(self.cluster.addresses(1).cluster, &redirect)?;
        ensure!(client.run("GET r; GET s; CLIENT GETREDIR")? == id);
        self.set("r")?;
        let expected = r#"["message", "__redis__:invalidate", ["r"]]"#;
        while target.receive()?.to_string() != expected {}
        drop(target);
        wait_until("the target is unknown", || Ok(self.client(2, &redirect).is_err()))?;
        self.set("s")?;
        let push = client.reply()?;
        ensure!(push == Reply::Array(vec!["tracking-redir-broken".into(), id]), "{push}");
        Ok(())
    }

    fn a_user_learns_only_of_readable_keys(&self) -> Result<()> {
        self.client(1, "ACL SETUSER app on >secret ~app:* %W~log:* +@all db=0")?;
        let mut client = self.client(1, "AUTH app secret; CLIENT TRACKING ON BCAST")?;
        self.client(2, &format!("SELECT {CONSISTENT}; SET app:elsewhere 1"))?;
        self.set("private log:1 app:1")?;
        client.expect_invalidations("app:1")
    }

    fn a_full_table_invalidates_the_keys_that_it_drops(&self) -> Result<()> {
        let (mut client, mut count) = (self.tracking("")?, 0_u32);
        while client.invalidated.is_empty() {
            count += 1;
            ensure!(count < 5_000, "the table has no limit");
            client.run(&format!("GET {count}{}", "k".repeat(8_000)))?;
        }
        ensure!(self.cluster.metric(1, "moim_tracking_evictions_total")? > 0.0);
        Ok(())
    }

    fn a_flush_drops_everything(&self) -> Result<()> {
        let mut client = self.tracking("; GET never-written")?;
        self.client(2, "FLUSHDB")?;
        client.expect_invalidations(&format!("{ALL} never-written"))
    }
}

#[test]
fn every_mode_of_tracking_works_across_servers() -> Result<()> {
    let cluster = Cluster::start_with(3, |server| {
        with_consistent_namespace(server);
        server.long_timeouts();
    })?;
    // The first use of a consistent namespace may change the cluster record, which drops all caches.
    Scene { cluster: &cluster, namespace: CONSISTENT }.set("first")?;
    for namespace in [AVAILABLE, CONSISTENT] {
        step!("namespace {namespace}");
        let scene = Scene { cluster: &cluster, namespace };
        scene.expired_values_leave_the_cache()?;
        scene.reads_are_tracked()?;
        scene.clients_choose_keys()?;
        scene.noloop_hides_only_own_writes()?;
        scene.a_blocked_client_gets_invalidations()?;
    }
    let scene = Scene { cluster: &cluster, namespace: AVAILABLE };
    scene.invalidations_are_redirected(1)?;
    scene.invalidations_are_redirected(3)?;
    scene.a_user_learns_only_of_readable_keys()?;
    scene.a_full_table_invalidates_the_keys_that_it_drops()?;
    scene.a_flush_drops_everything()?;
    wait_until("closed connections leave nothing", || {
        Ok(cluster.metric(1, "moim_tracking_clients")? + cluster.metric(1, "moim_tracking_keys")?
            < 1.0)
    })
}
