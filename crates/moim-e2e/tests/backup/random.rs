//! Runs `create`, `verify`, `restore`, `prune`, `import` and `export` in random sequences. They overlap, are killed, lose
//! their store for a while, and meet data that changes. After each exit code 0, the result must equal a model.
//!
//! A seed fixes the random choices, but not the speed of the processes. The unit test `backup::tests::random` of
//! `moim-transfer` controls the order of single requests. `MOIM_E2E_SEED` selects the first seed of the long test.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::process::{Background, Finished, Signal};
use moim_e2e::{Cluster, Connection, Reply, Server, TIMEOUT, eventually, step};
use serde_json::{Value, json};

/// The namespaces. Clients change the source, and the test reads backups through the scratch namespace.
const SOURCE: &str = "0";
const RESTORED: &str = "1";
const IMPORTED: &str = "2";
const SCRATCH: &str = "3";

const KEYS: u32 = 30;
const RUNNING_MAX: usize = 3;

/// The items of each list. A key whose name does not start with `list` is a string, and has one item here.
type Keys = BTreeMap<String, Vec<String>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Create,
    Verify,
    Restore,
    Prune,
    Import,
    Export,
}

const KINDS: [Kind; 6] =
    [Kind::Create, Kind::Verify, Kind::Restore, Kind::Prune, Kind::Import, Kind::Export];

struct Running {
    kind: Kind,
    /// The index of the source's state when the command began.
    first_state: usize,
    process: Background,
}

struct Run {
    running: Vec<Running>,
    cluster: Cluster,
    servers: u16,
    large_items: u32,
    random: fastrand::Rng,
    /// Every state that the source has had.
    history: Vec<Keys>,
    /// The keys of each backup whose command has succeeded, by id.
    backups: BTreeMap<String, Keys>,
    /// The backup that is being restored.
    restored_id: Option<String>,
    /// The keys of the file to import.
    file: Keys,
}

impl Run {
    fn new(seed: u64, servers: u16, large_items: u32) -> Result<Self> {
        let cluster = Cluster::start_with(servers, |server: &mut Server| {
            server.long_timeouts();
            server.set("cluster.partitions", 256);
        })?;
        fs::create_dir(cluster.root().join("disk"))?;
        cluster.write_file("broken", "")?;
        let mut run = Self {
            running: Vec::new(),
            cluster,
            servers,
            large_items,
            random: fastrand::Rng::with_seed(seed),
            history: vec![Keys::new()],
            backups: BTreeMap::new(),
            restored_id: None,
            file: Keys::new(),
        };
        run.link_store("disk")?;
        (0..KEYS).try_for_each(|key| run.change_source(key))?;
        run.write_file()?;
        run.complete(Kind::Create)?;
        Ok(run)
    }

    fn step(&mut self) -> Result<()> {
        let (kind, key) = (KINDS[self.random.usize(..KINDS.len())], self.random.u32(..KEYS));
        let at = self.random.usize(..60).checked_rem(self.running.len());
        let pause = Duration::from_millis(self.random.u64(..200));
        match (self.random.u8(..20), at) {
            (0..5, _) => self.start(kind, true)?,
            (5..8, _) => self.change_source(key)?,
            (8..13, _) => self.interrupt_and_repeat(kind, key, 3 * pause)?,
            (13..15, _) => {
                self.start(kind, false)?;
                thread::sleep(pause / 2);
                self.link_store("broken")?;
                thread::sleep(pause);
                self.link_store("disk")?;
            }
            (15, _) if !self.runs(Kind::Import) => self.write_file()?,
            (16, _) if !self.runs(Kind::Prune) => self.verify_damaged()?,
            (_, Some(at)) => drop(self.finish(at)?),
            (_, None) => self.start(kind, true)?,
        }
        while self.running.len() > RUNNING_MAX {
            self.finish(0)?;
        }
        Ok(())
    }

    /// Starts a command, stops it after a while, changes a key, and starts the command again.
    fn interrupt_and_repeat(&mut self, kind: Kind, key: u32, after: Duration) -> Result<()> {
        self.start(kind, true)?;
        // A prune has no limit on its speed, and ends within milliseconds.
        thread::sleep(if kind == Kind::Prune { after / 30 } else { after });
        let (at, signal) =
            (self.running.len() - 1, if self.random.bool() { Signal::KILL } else { Signal::INT });
        self.running[at].process.signal(signal)?;
        self.finish(at)?;
        self.change_source(key)?;
        self.change_imported(key)?;
        self.start(kind, false)
    }

    /// Backups, exports and saved progress lie behind the link `store`. Every access fails while it leads to a file.
    fn link_store(&self, target: &str) -> Result<()> {
        step!("the store is {target}");
        let root = self.cluster.root();
        symlink(target, root.join("new-link"))?;
        Ok(fs::rename(root.join("new-link"), root.join("store"))?)
    }

    fn runs(&self, kind: Kind) -> bool {
        self.running.iter().any(|it| it.kind == kind)
    }

    fn select(&self, namespace: &str) -> Result<Connection> {
        let mut connection = self.cluster.redis(1)?;
        connection.expect(&["SELECT", namespace])?;
        Ok(connection)
    }

    fn source(&self) -> Keys {
        self.history.last().cloned().unwrap_or_default()
    }

    /// Sets a string, extends a list, or deletes either. The key 0 is a large list.
    fn change_source(&mut self, number: u32) -> Result<()> {
        let (mut keys, key, version) = (self.source(), name(number), self.history.len());
        let count = if number == 0 && !keys.contains_key(&key) { self.large_items } else { 1 };
        let items: Vec<_> = (0..count).map(|item| format!("{version}-{item}")).collect();
        let mut words = vec!["DEL", &key];
        if self.random.u8(..4) != 0 || keys.remove(&key).is_none() {
            words[0] = if is_list(&key) { "RPUSH" } else { "SET" };
            words.extend(items.iter().map(String::as_str));
            let old = keys.remove(&key).filter(|_| is_list(&key)).unwrap_or_default();
            keys.insert(key.clone(), [old, items.clone()].concat());
        }
        self.select(SOURCE)?.expect(&words)?;
        self.history.push(keys);
        Ok(())
    }

    /// Deletes a key that an interrupted import may count as written.
    fn change_imported(&self, number: u32) -> Result<()> {
        if !self.runs(Kind::Import) {
            self.select(IMPORTED)?.expect(&["DEL", &name(number)])?;
        }
        Ok(())
    }

    /// Gives all keys of the file new values.
    fn write_file(&mut self) -> Result<()> {
        let (version, mut rows) = (self.random.u16(..), Vec::new());
        for number in (0..KEYS).rev() {
            let (key, count) = (name(number), if number == 0 { self.large_items } else { 1 });
            let items: Vec<_> = (0..count).map(|item| format!("{version}-{item}")).collect();
            let (kind, value) =
                if is_list(&key) { ("list", json!(items)) } else { ("string", json!(items[0])) };
            rows.push(json!({"key": key, "type": kind, "value": value}).to_string());
            self.file.insert(key, items);
        }
        self.cluster.write_file("in.jsonl", rows.join("\n")).map(drop)
    }

    fn start(&mut self, kind: Kind, is_slow: bool) -> Result<()> {
        let id = self.random.choice(self.stored_backups());
        let mut line = match (kind, id) {
            (Kind::Create, _) => format!("backup create --to store -n {SOURCE} --json"),
            (Kind::Verify, Some(id)) => format!("backup verify --from store --id {id}"),
            (Kind::Restore, Some(id)) => restore(self.restored_id.get_or_insert(id), RESTORED),
            (Kind::Verify | Kind::Restore, None) => return self.start(Kind::Create, is_slow),
            (Kind::Prune, _) => "backup prune --from store --keep-last 2 --yes".to_owned(),
            (Kind::Import, _) => {
                format!("import --from in.jsonl -n {IMPORTED} --state-dir store/state")
            }
            (Kind::Export, _) => "export -n 0 --to store/out.jsonl".to_owned(),
        };
        if is_slow && kind != Kind::Prune {
            line = format!("{line} --bytes-per-second {}", 5 * self.large_items);
        }
        let words: Vec<_> = line.split(' ').collect();
        let process = self.cluster.spawn_moim(self.random.u16(1..=self.servers), &words)?;
        self.running.push(Running { kind, first_state: self.history.len() - 1, process });
        Ok(())
    }

    /// Runs a command that must succeed, while no other runs.
    fn complete(&mut self, kind: Kind) -> Result<()> {
        self.start(kind, false)?;
        self.finish(0)?.successful().map(drop)
    }

    /// Waits for a command, and checks its result if it has succeeded.
    fn finish(&mut self, at: usize) -> Result<Finished> {
        let Running { kind, first_state, process } = self.running.remove(at);
        let finished = process.wait(TIMEOUT)?;
        step!("{kind:?} ended with {}: {}", finished.status, finished.output().trim());
        ensure!(matches!(finished.status.code(), None | Some(0 | 1 | 5)), "{finished:?}");
        match kind {
            // The backup may be pruned, or a killed run may have opened the namespace.
            Kind::Restore
                if finished.status.code() == Some(1) && !self.runs(kind) && self.random.bool() =>
            {
                self.reset_restore()?;
            }
            _ if !finished.status.success() => {}
            Kind::Create => {
                let id = finished.json()?["id"].as_str().context("no id")?.to_owned();
                if let Some(keys) = self.read_backup(&id)? {
                    ensure_current(&keys, &self.history[first_state..])?;
                    self.backups.insert(id, keys);
                }
            }
            Kind::Restore => {
                let expected = &self.backups[self.restored_id.as_ref().context("no restore")?];
                ensure!(self.read(RESTORED)? == *expected, "the restored keys differ");
                self.reset_restore()?;
            }
            Kind::Import => ensure!(self.read(IMPORTED)? == self.file, "the imported keys differ"),
            Kind::Export => ensure_current(&self.read_export()?, &self.history[first_state..])?,
            Kind::Verify | Kind::Prune => self.check_backups()?,
        }
        Ok(finished)
    }

    fn reset_restore(&mut self) -> Result<()> {
        self.running.retain(|it| it.kind != Kind::Restore);
        self.restored_id = None;
        self.empty(RESTORED)
    }

    fn empty(&self, namespace: &str) -> Result<()> {
        eventually("the namespace is open and empty", || {
            self.cluster.http(1, "DELETE", &format!("/v1/restores/{namespace}"), "")?;
            self.select(namespace)?.expect(&["FLUSHDB"]).map(drop)
        })
    }

    fn manifest(&self, id: &str) -> Option<String> {
        fs::read_to_string(self.cluster.root().join(format!("disk/backups/{id}.json"))).ok()
    }

    fn stored_backups(&self) -> Vec<String> {
        self.backups.keys().filter(|id| self.manifest(id).is_some()).cloned().collect()
    }

    /// A backup is left, and each backup that was once good still has the same keys.
    fn check_backups(&self) -> Result<()> {
        let listing =
            self.cluster.moim(&["backup", "list", "--from", "store", "--json"])?.json()?;
        ensure!(listing["backups"][0].is_object(), "no backup is left");
        for id in self.stored_backups() {
            ensure!(
                self.read_backup(&id)?.is_none_or(|keys| keys == self.backups[&id]),
                "backup {id} has changed"
            );
        }
        Ok(())
    }

    /// Damages a file for as long as it takes `verify` to report it.
    fn verify_damaged(&self) -> Result<()> {
        let Some(id) = self.stored_backups().pop() else { return Ok(()) };
        let manifest = self.manifest(&id).context("no manifest")?;
        let mut files = fs::read_dir(self.cluster.root().join("disk/data"))?.flatten();
        let path = files
            .find(|it| manifest.contains(&*it.file_name().to_string_lossy()))
            .context("no file")?
            .path();
        let mut bytes = fs::read(&path)?;
        for code in [1, 0] {
            bytes[10] ^= 1;
            fs::write(&path, &bytes)?;
            self.cluster
                .moim(&["backup", "verify", "--from", "store", "--id", &id])?
                .exited_with(code)?;
        }
        Ok(())
    }

    /// Returns `None` if a prune has removed the backup.
    fn read_backup(&self, id: &str) -> Result<Option<Keys>> {
        self.empty(SCRATCH)?;
        let restored = self.cluster.moim(&restore(id, SCRATCH).split(' ').collect::<Vec<_>>())?;
        self.manifest(id)
            .map(|_| restored.successful().and_then(|_| self.read(SCRATCH)))
            .transpose()
    }

    fn read(&self, namespace: &str) -> Result<Keys> {
        let (mut connection, mut keys) = (self.select(namespace)?, Keys::new());
        for key in texts(connection.expect(&["KEYS", "*"])?)? {
            let words =
                if is_list(&key) { vec!["LRANGE", &key, "0", "-1"] } else { vec!["MGET", &key] };
            let items = texts(connection.expect(&words)?)?;
            keys.insert(key, items);
        }
        Ok(keys)
    }

    fn read_export(&self) -> Result<Keys> {
        let mut keys = Keys::new();
        for line in fs::read_to_string(self.cluster.root().join("disk/out.jsonl"))?.lines() {
            let row: Value = serde_json::from_str(line)?;
            let (key, value) =
                row["key"].as_str().zip(row["value"].as_str()).context("a column is missing")?;
            let items =
                if is_list(key) { serde_json::from_str(value)? } else { vec![value.to_owned()] };
            ensure!(keys.insert(key.to_owned(), items).is_none(), "{key} is exported twice");
        }
        Ok(keys)
    }
}

fn name(number: u32) -> String {
    format!("{}-{number}", if number.is_multiple_of(3) { "list" } else { "string" })
}

fn is_list(key: &str) -> bool {
    key.starts_with("list")
}

fn restore(id: &str, into: &str) -> String {
    format!("backup restore --from store --id {id} -n {SOURCE} --into {into}")
}

fn texts(reply: Reply) -> Result<Vec<String>> {
    let Reply::Array(items) = reply else { bail!("{reply} is no array") };
    items.iter().map(|item| item.text().context("an item is no text")).collect()
}

/// Checks that each key is as in one of the states that the source had while a command ran.
fn ensure_current(keys: &Keys, states: &[Keys]) -> Result<()> {
    for key in keys.keys().chain(states[0].keys()) {
        ensure!(
            states.iter().any(|state| state.get(key) == keys.get(key)),
            "{key} is old or wrong"
        );
    }
    Ok(())
}

fn run(seed: u64, servers: u16, large_items: u32, steps: usize) -> Result<()> {
    step!("seed {seed}");
    let mut run = Run::new(seed, servers, large_items)?;
    (0..steps).try_for_each(|_| run.step())?;
    while !run.running.is_empty() {
        run.finish(0)?;
    }
    step!("without faults, every command succeeds");
    run.reset_restore()?;
    KINDS.into_iter().try_for_each(|kind| run.complete(kind))
}

#[test]
#[ignore = "long"]
fn random_transfers_agree_with_the_model() -> Result<()> {
    run(0, 1, 300, 30)
}

/// A list of this size is written in two parts.
#[test]
#[ignore = "long"]
fn a_few_random_transfers_of_large_keys_agree_with_the_model() -> Result<()> {
    run(1, 3, 17_000, 10)
}

#[test]
#[ignore = "release"]
fn random_transfers_of_large_keys_agree_with_the_model_on_three_servers() -> Result<()> {
    let first = crate::backup::number_from_environment("MOIM_E2E_SEED", 1)?;
    (first..first + 3)
        .try_for_each(|seed| run(seed, 3, 17_000, 70).with_context(|| format!("seed {seed}")))
}
