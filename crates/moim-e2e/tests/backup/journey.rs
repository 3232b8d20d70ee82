//! Backs up three nodes while clients write and one node is down, damages the backup, and restores
//! it. Each command is killed once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use moim_e2e::process::{Background, Finished, Signal};
use moim_e2e::{
    Cluster, Connection, Reply, Server, eventually, step, wait_until, wait_until_within,
};
use serde_json::Value;

use crate::backup::dataset::Dataset;
use crate::backup::storage::Storage;

const COMMAND_TIMEOUT: Duration = Duration::from_mins(20);

/// The number of keys that a client overwrites during the backup.
const LIVE_KEYS: u64 = 10;

/// Large values in the last namespace. With a bandwidth limit, they keep a command running until it
/// is killed.
const BALLAST_KEYS: usize = 20;
const BALLAST_BYTES: usize = 500_000;

const SCRIPT: &str = "return 'script'";
const LIBRARY: &str = "#!lua name=shop\nredis.register_function('hello', function() return 7 end)";

pub(crate) struct Journey {
    dataset: Dataset,
    storage: Storage,
    source: Cluster,
    target: Cluster,
}

impl Journey {
    pub(crate) fn new(dataset: Dataset, storage: Storage, target: Cluster) -> Result<Self> {
        Ok(Self {
            dataset,
            storage,
            source: Cluster::start_with(3, Server::long_timeouts)?,
            target,
        })
    }

    /// Restores when the target has been running for `target_age`.
    pub(crate) fn run(self, target_age: Duration) -> Result<()> {
        step!("write {} keys", self.dataset.0);
        self.dataset.write(&mut self.source.redis(1)?)?;
        let script_sha = self.write_the_rest()?;
        self.source.kill(&[3])?;
        self.source.await_connected(&[1, 2], 2)?;
        // This deadline passes at about the time of the backup, and always before the restore.
        let expiry_ms = now_ms()? + 2_000 + self.dataset.0 / 4;
        self.dataset.change(&mut self.source.redis(2)?, expiry_ms)?;
        self.source.call(1, &["SET", "expired", "x", "PX", "1"])?;

        let writer = LiveWriter::start(self.source.redis(2)?);
        wait_until("the client has written", || Ok(writer.acknowledged.load(SeqCst) > LIVE_KEYS))?;
        let acknowledged = writer.acknowledged.load(SeqCst);
        self.create_with_a_kill()?;
        ensure!(writer.stop()? > acknowledged, "the client did not write during the backup");
        self.verify_with_a_kill()?;
        self.damage()?;

        let is_old = || {
            thread::sleep(Duration::from_millis(500));
            let uptime_ms = self.target.status(1)?["uptime_ms"].as_u64().unwrap_or(0);
            Ok(Duration::from_millis(uptime_ms) >= target_age && now_ms()? > expiry_ms)
        };
        wait_until_within(target_age + COMMAND_TIMEOUT, "the target is old enough", is_old)?;
        self.restore_with_a_kill()?;
        self.check_target(acknowledged, &script_sha)?;
        self.back_up_again_and_prune()
    }

    /// Starts `moim backup` against server 1, with `PLACE` replaced.
    fn spawn(&self, cluster: &Cluster, arguments: &str) -> Result<Background> {
        step!("moim backup {arguments}");
        let mut command = cluster.command("moim");
        command.arg("backup").env("MOIM_ADDR", cluster.addresses(1).http.to_string());
        command.args(arguments.split(' ').map(|word| word.replace("PLACE", &self.storage.place())));
        self.storage.grant_access(&mut command);
        Background::start(&mut command)
    }

    fn backup(&self, cluster: &Cluster, arguments: &str) -> Result<Finished> {
        let finished = self.spawn(cluster, arguments)?.wait(COMMAND_TIMEOUT)?;
        step!("{}\n{}", finished.status, finished.output().trim_end());
        Ok(finished)
    }

    fn json(&self, cluster: &Cluster, arguments: &str) -> Result<Value> {
        self.backup(cluster, &format!("{arguments} --json"))?.successful()?.json()
    }

    /// Runs a command with a bandwidth limit until the condition holds, and then sends it a signal.
    fn interrupt(
        &self,
        (cluster, arguments): (&Cluster, &str),
        signal: Signal,
        mut condition: impl FnMut(&Background) -> Result<bool>,
    ) -> Result<Finished> {
        let limit = 50_000 + 2 * self.dataset.0;
        let limit = if arguments.starts_with("verify") { 1 } else { limit };
        let mut command =
            self.spawn(cluster, &format!("{arguments} --bytes-per-second={limit}"))?;
        wait_until_within(COMMAND_TIMEOUT, "the command is under way", || {
            command.ensure_running()?;
            thread::sleep(Duration::from_millis(100));
            condition(&command)
        })?;
        command.signal(signal)?;
        command.wait(COMMAND_TIMEOUT)
    }

    /// Writes siblings, ballast, a user, a function and a script. Returns the script's SHA-1.
    fn write_the_rest(&self) -> Result<String> {
        let create = ["namespace", "create", "carts", "conflict=siblings", "max_ttl_ms=86400000"];
        self.source.moim(&create)?.successful()?;
        let ballast = "x".repeat(BALLAST_BYTES);
        let keys = (0..BALLAST_KEYS).map(|key| (format!("ballast-{key}"), ballast.as_str()));
        for (key, value) in keys.chain(["milk", "eggs"].map(|value| ("cart".to_owned(), value))) {
            let response = self.source.put(1, &format!("/v1/kv/carts/{key}"), value)?;
            ensure!(response.status < 300, "{}", response.text());
        }
        self.source.call(1, &["ACL", "SETUSER", "app", "on", ">secret", "~data:*", "+get"])?;
        self.source.call(1, &["FUNCTION", "LOAD", LIBRARY])?;
        self.source.call(1, &["SCRIPT", "LOAD", SCRIPT])?.text().context("no SHA-1")
    }

    fn create_with_a_kill(&self) -> Result<()> {
        // Clients keep writing, so no file would be current.
        let create = (&self.source, "create --to PLACE --allow-stale");
        self.interrupt(create, Signal::KILL, |_| Ok(!self.storage.files("data")?.is_empty()))?;
        let killed_ms = now_ms()?;
        let (listing, files) =
            (self.json(&self.source, "list --from PLACE")?, self.storage.files("data")?);
        ensure!(listing["backups"] == serde_json::json!([]), "{listing}");
        let stopped =
            self.interrupt(create, Signal::INT, |it| Ok(it.stderr()?.contains("continuing")))?;
        stopped.exited_with(1)?;

        let backup = self.json(&self.source, create.1)?;
        ensure!(backup["resumed"] == true && backup["started_ms"].as_u64() < Some(killed_ms));
        ensure!(backup["complete"] == true && backup["complete_for_w"] == 2);
        let all_files = self.storage.files("data")?;
        ensure!(files.iter().all(|file| all_files.contains(file)));
        ensure!(backup["files"] == all_files.len(), "a file was written twice");
        let listing = self.json(&self.source, "list --from PLACE")?;
        ensure!(listing["unfinished"] == serde_json::json!([]), "{listing}");
        let started_s = backup["started_ms"].as_f64().context("no start time")? / 1_000.0;
        eventually("the metric has the backup's time", || {
            let reported_s = self.source.metric(2, "moim_backup_last_success_timestamp_seconds")?;
            ensure!((reported_s - started_s).abs() <= 1.0, "{reported_s}, not {started_s}");
            Ok(())
        })
    }

    fn verify_with_a_kill(&self) -> Result<()> {
        let verify = (&self.source, "verify --from PLACE");
        self.interrupt(verify, Signal::KILL, |it| Ok(it.stderr()?.contains("verifying")))?;
        self.json(&self.source, "verify --from PLACE").map(drop)
    }

    /// Changes one byte of a data file, and then one of the manifest.
    fn damage(&self) -> Result<()> {
        for folder in ["data", "backups"] {
            let file = self.storage.files(folder)?.pop().context("the folder is empty")?;
            self.storage.flip_byte(&file)?;
            for command in ["verify --from PLACE", "restore --from PLACE --users"] {
                let rejected = self.backup(&self.target, command)?.exited_with(1)?;
                ensure!(rejected.stderr.contains(&file), "the file is not named");
            }
            ensure!(self.target.moim(&["keys"])?.successful()?.stdout.is_empty());
            for path in ["/v1/namespaces/carts", "/v1/users/app"] {
                ensure!(self.target.get(1, path)?.status == 404, "the restore created {path}");
            }
            self.storage.flip_byte(&file)?;
        }
        Ok(())
    }

    fn restore_with_a_kill(&self) -> Result<()> {
        let restore = "restore --from PLACE --users";
        let has_progress = |_: &Background| {
            Ok(self.target.json(2, "/v1/restores/0")?["position"]
                .as_u64()
                .is_some_and(|it| it % (1 << 32) > 0))
        };
        self.interrupt((&self.target, restore), Signal::KILL, has_progress)?;
        let reply = self.target.redis(2)?.call(&["SET", "data:7", "too early"])?;
        ensure!(reply.error_code() == Some("LOADING"), "{reply}");
        ensure!(self.json(&self.target, restore)?["resumed"] == true);
        let again = self.backup(&self.target, restore)?.exited_with(1)?;
        ensure!(again.stderr.contains("not empty"));
        Ok(())
    }

    fn check_target(&self, acknowledged: u64, script_sha: &str) -> Result<()> {
        wait_until("server 2 knows that the restore has ended", || {
            Ok(self.target.json(2, "/v1/restores/0")?["backup"].is_null())
        })?;
        step!("compare all keys");
        let mut connection = self.target.redis(2)?;
        self.dataset.verify(&mut connection)?;
        ensure!(connection.expect(&["EXISTS", "expired"])? == Reply::Integer(0));
        for number in acknowledged + 1 - LIVE_KEYS..=acknowledged {
            let reply = connection.expect(&["GET", &format!("live:{}", number % LIVE_KEYS)])?;
            let found: u64 = reply.text().context("a live key is missing")?.parse()?;
            ensure!(found >= number, "write {number} was acknowledged, but {found} is restored");
        }
        ensure!(
            connection.expect(&["EVALSHA", script_sha, "0"])?.text().as_deref() == Some("script")
        );
        ensure!(connection.expect(&["FCALL", "hello", "0"])? == Reply::Integer(7));
        connection.expect(&["AUTH", "app", "secret"])?;
        ensure!(connection.call(&["GET", "live:0"])?.error_code() == Some("NOPERM"));

        self.backup(&self.target, "restore --from PLACE -n carts --into copy")?.successful()?;
        for namespace in ["carts", "copy"] {
            let policy = self.target.json(1, &format!("/v1/namespaces/{namespace}"))?;
            ensure!(policy["max_ttl_ms"] == 86_400_000, "{policy}");
            let cart = self
                .target
                .moim(&["get", "cart", "-n", namespace, "--json"])?
                .exited_with(4)?
                .json()?;
            ensure!(cart["siblings"].as_array().is_some_and(|it| it.len() == 2), "{cart}");
            let keys = self.target.moim(&["keys", "-n", namespace])?.successful()?.stdout;
            ensure!(keys.lines().count() == BALLAST_KEYS + 1);
        }
        Ok(())
    }

    /// The second backup differs from the first only in namespace 0.
    fn back_up_again_and_prune(&self) -> Result<()> {
        self.source.call(1, &["SET", "live:0", "later"])?;
        let second = self.json(&self.source, "create --to PLACE")?;
        ensure!(second["reused_files"].as_u64().is_some_and(|count| count > 0));
        let prune = "prune --from PLACE --keep-last 1";
        self.backup(&self.source, prune)?.exited_with(1)?;
        ensure!(
            self.storage.files("backups")?.len() == 2,
            "a prune without --yes removed a backup"
        );

        // The prune may have finished before the signal. Unit tests kill it at every step.
        let mut pruning = self.spawn(&self.source, &format!("{prune} --yes"))?;
        wait_until("the old manifest is gone", || Ok(self.storage.files("backups")?.len() == 1))?;
        pruning.signal(Signal::KILL)?;
        self.json(&self.source, &format!("{prune} --yes"))?;
        // The journals of the two interrupted runs keep their files for two days.
        let unused =
            self.storage.files("data")?.len() as u64 - second["files"].as_u64().unwrap_or(0);
        let entries = (self.storage.files("runs")?.len() as u64).saturating_sub(2);
        ensure!(unused <= entries, "{unused} unused files are left");
        ensure!(self.json(&self.source, "verify --from PLACE")?["id"] == second["id"]);
        Ok(())
    }
}

fn now_ms() -> Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?)
}

/// A client that writes the numbers 1, 2, 3, … to the live keys in turn.
struct LiveWriter {
    acknowledged: Arc<AtomicU64>,
    is_stopping: Arc<AtomicBool>,
    thread: thread::JoinHandle<Result<()>>,
}

impl LiveWriter {
    fn start(mut connection: Connection) -> Self {
        let (acknowledged, is_stopping) =
            (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (counter, stop) = (Arc::clone(&acknowledged), Arc::clone(&is_stopping));
        let thread = thread::spawn(move || {
            while !stop.load(SeqCst) {
                let number = counter.load(SeqCst) + 1;
                connection.expect(&[
                    "SET",
                    &format!("live:{}", number % LIVE_KEYS),
                    &number.to_string(),
                ])?;
                counter.store(number, SeqCst);
                thread::sleep(Duration::from_millis(5));
            }
            Ok(())
        });
        Self { acknowledged, is_stopping, thread }
    }

    /// Returns the last acknowledged number. Fails if a write has failed.
    fn stop(self) -> Result<u64> {
        self.is_stopping.store(true, SeqCst);
        self.thread.join().expect("the writer does not panic")?;
        Ok(self.acknowledged.load(SeqCst))
    }
}
