//! Keys of all types, a client that keeps changing them, and a comparison by ordinary commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::redis::command;
use moim_e2e::{Connection, Reply, eventually, wait_until};

use crate::import::redis::Redis;

const PIPELINE: usize = 200;

/// In these commands, `#` stands for a number, and `~` for bytes that are not text.
const FILL: [&str; 10] = [
    "SET string:# ~value-#",
    "SET ~binary:# =1+# PXAT 4102444800123",
    "INCRBY counter:# #",
    "HSET hash:# name ~ number # empty ",
    "RPUSH list:# b a # a ~",
    "SADD set:# x y # ~",
    "ZADD zset:# 1.5 a -inf b # c",
    "XADD stream:# 5-# field ~;XGROUP CREATE stream:# group 0",
    "PFADD visitors:# a b #",
    "SADD numbers:# 1 -70000 #;PEXPIREAT numbers:# 4102444800456",
];

const CHANGES: [&str; 20] = [
    "INCR counter:#",
    "APPEND string:# x",
    "SETBIT string:# 77 1",
    "DEL hash:#",
    "RENAME list:# renamed:#",
    "HINCRBY hash:# number 3",
    "LPUSH list:# new;RPOP list:#",
    "SPOP set:#",
    "ZINCRBY zset:# 0.25 a",
    "XADD stream:# * field value",
    "XREADGROUP GROUP group worker COUNT 1 STREAMS stream:# >",
    "PEXPIREAT string:# 4102444800789",
    "PERSIST numbers:#",
    "SET brief:# value PX 20",
    "MULTI;INCR counter:#;SET type:# string;EXEC",
    "DEL type:#;SADD type:# set",
    "EVAL redis.call('incr',KEYS[1]) 1 scripted:#",
    "MOVE zset:# 3;COPY set:# copy:# DB 3",
    "SORT numbers:# STORE sorted:#;ZUNIONSTORE union:# 1 zset:#",
    "MSET {m}a:# 1 {m}b:# 2",
];

type Words = Vec<Vec<u8>>;

fn expand(template: &str, number: usize) -> Vec<Words> {
    let word = |word: &str| word.bytes().map(|it| if it == b'~' { 0xff } else { it }).collect();
    let text = template.replace('#', &number.to_string());
    text.split(';').map(|command| command.split(' ').map(word).collect()).collect()
}

fn pipeline(connection: &mut Connection, commands: &[Words]) -> Result<Vec<Reply>> {
    connection.send(&commands.iter().flat_map(|words| command(words)).collect::<Vec<_>>())?;
    commands.iter().map(|_| Ok(connection.receive()?)).collect()
}

/// Writes keys to the masters of a source. Each master gets each command, and those that do not own the key reject it.
pub(crate) fn fill(masters: &[&Redis], keys: usize) -> Result<()> {
    let commands = (0..keys).flat_map(|at| expand(FILL[at % FILL.len()], at / FILL.len()));
    let commands: Vec<Words> = commands.collect();
    for master in masters {
        let mut connection = master.connect()?;
        for chunk in commands.chunks(PIPELINE) {
            for reply in pipeline(&mut connection, chunk)? {
                ensure!(matches!(reply.error_code(), None | Some("MOVED")), "{reply}");
            }
        }
    }
    Ok(())
}

/// A client that changes the keys of [`fill`] until it is stopped. Commands that Redis rejects do no harm.
pub(crate) struct Changer {
    stop: Arc<AtomicBool>,
    changes: Arc<AtomicU64>,
    thread: JoinHandle<Result<()>>,
}

impl Changer {
    pub(crate) fn start(masters: &[&Redis], keys: usize) -> Result<Self> {
        Ok(Self::on(masters.iter().map(|it| it.connect()).collect::<Result<_>>()?, keys))
    }

    pub(crate) fn on(mut connections: Vec<Connection>, keys: usize) -> Self {
        let (stop, changes) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (is_stopped, count) = (Arc::clone(&stop), Arc::clone(&changes));
        let thread = thread::spawn(move || {
            let mut random = fastrand::Rng::with_seed(1);
            for template in
                CHANGES.iter().cycle().take_while(|_| !is_stopped.load(Ordering::Relaxed))
            {
                let commands = expand(template, random.usize(..keys / FILL.len()));
                connections.iter_mut().try_for_each(|it| pipeline(it, &commands).map(drop))?;
                count.fetch_add(1, Ordering::Relaxed);
                thread::sleep(Duration::from_millis(2));
            }
            Ok(())
        });
        Self { stop, changes, thread }
    }

    /// Waits until each kind of change has been made several more times.
    pub(crate) fn await_changes(&self) -> Result<()> {
        let goal = self.changes.load(Ordering::Relaxed) + 10 * CHANGES.len() as u64;
        wait_until("the source is changed", || Ok(self.changes.load(Ordering::Relaxed) >= goal))
    }

    pub(crate) fn stop(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().ok().context("the client panicked")?
    }
}

/// The keys of a database, each with its deadline and its contents as text.
pub(crate) type Contents = BTreeMap<Vec<u8>, String>;

/// Reads a database of Redis or a namespace of Moim.
pub(crate) fn contents(mut connection: Connection, database: &str) -> Result<Contents> {
    connection.expect(&["SELECT", database])?;
    let (mut keys, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let reply = connection.expect(&["SCAN", &cursor, "COUNT", "1000"])?;
        let [next, page] = items(&reply) else { bail!("SCAN returned {reply}") };
        keys.extend(items(page).iter().filter_map(Reply::bytes).map(<[u8]>::to_vec));
        cursor = next.text().context("SCAN returned no cursor")?;
        if cursor == "0" {
            break;
        }
    }
    let mut contents = Contents::new();
    for keys in Vec::from_iter(keys).chunks(PIPELINE) {
        contents.extend(eventually("keys are read", || read(&mut connection, keys))?);
    }
    Ok(contents)
}

fn read(connection: &mut Connection, keys: &[Vec<u8>]) -> Result<Contents> {
    let on = |template: &str, key: &[u8]| -> Words {
        template
            .split(' ')
            .map(|word| if word == "_" { key } else { word.as_bytes() }.to_vec())
            .collect()
    };
    let types =
        pipeline(connection, &keys.iter().map(|key| on("TYPE _", key)).collect::<Vec<_>>())?;
    let (mut commands, mut owners) = (Vec::new(), Vec::new());
    for (key, kind) in keys.iter().zip(&types) {
        let reads: &[&str] = match &*kind.to_string() {
            "none" => continue,
            "string" => &["GET _"],
            "hash" => &["HGETALL _"],
            "list" => &["LRANGE _ 0 -1"],
            "set" => &["SMEMBERS _"],
            "zset" => &["ZRANGE _ 0 -1 WITHSCORES"],
            "stream" => &["XRANGE _ - +", "XINFO GROUPS _"],
            other => bail!("TYPE returned {other}"),
        };
        for template in ["PEXPIRETIME _"].iter().chain(reads) {
            commands.push(on(template, key));
            owners.push((key, *template));
        }
    }
    let mut contents = Contents::new();
    for ((key, template), reply) in owners.into_iter().zip(pipeline(connection, &commands)?) {
        ensure!(reply.error().is_none(), "{template}: {reply}");
        let unordered = |group: usize| {
            format!(
                "{:?}",
                items(&reply).chunks(group).map(|it| format!("{it:?}")).collect::<BTreeSet<_>>()
            )
        };
        let text = match template {
            "HGETALL _" => unordered(2),
            "SMEMBERS _" => unordered(1),
            _ => reply.to_string(),
        };
        contents.entry(key.clone()).or_default().extend([template, " ", &text, "; "]);
    }
    Ok(contents)
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

pub(crate) fn ensure_equal(expected: &Contents, found: &Contents) -> Result<()> {
    for key in expected.keys().chain(found.keys()) {
        let (expected, found) = (expected.get(key), found.get(key));
        ensure!(
            expected == found,
            "{}: expected {expected:?}, found {found:?}",
            key.escape_ascii()
        );
    }
    Ok(())
}
