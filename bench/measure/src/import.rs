//! The speed of `moim import`, compared with `redis-cli --pipe`.
//!
//! Each run loads the same strings into a new cluster of three servers, and is timed from the start of the program to
//! its exit. The bound: the median import of an RDB file is at least as fast as the median pipe.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use moim_e2e::process::run;
use moim_e2e::redis::command;
use moim_e2e::{Cluster, needs};

use crate::report::quartiles;

const ROUNDS: usize = 3;
const RUN_TIMEOUT: Duration = Duration::from_hours(1);

/// The name of each way to load the keys, and its command. `$1` is the directory of the files.
const LOADERS: [(&str, &str); 3] = [
    ("redis-cli --pipe", "redis-cli -p $PORT --pipe < \"$1/keys.resp\""),
    ("moim import, RDB", "moim import --state-dir state --from \"$1/keys.rdb\""),
    ("moim import, JSON Lines", "moim import --state-dir state --from \"$1/keys.jsonl\""),
];

pub(crate) fn measure(keys: u32, value_bytes: u32) -> Result<()> {
    needs::program("redis-cli")?;
    // This cluster is never started. It owns the directory.
    let files = Cluster::new(1)?;
    write_files(files.root(), keys, value_bytes)?;
    let mut rates = LOADERS.map(|_| Vec::new());
    for round in 0..ROUNDS {
        for index in (round..round + LOADERS.len()).map(|it| it % LOADERS.len()) {
            let (name, script) = LOADERS[index];
            let rate = f64::from(keys) / seconds_to_load(script, files.root(), keys)?;
            println!("{name}: {rate:.0} keys/s");
            rates[index].push(rate);
        }
    }
    let [pipe, rdb, json] = rates.map(|rates| quartiles(rates)[1]);
    println!("medians in keys/s: pipe {pipe:.0}, RDB {rdb:.0}, JSON Lines {json:.0}");
    ensure!(rdb >= pipe, "the import has only {:.2} times the speed of the pipe", rdb / pipe);
    Ok(())
}

fn seconds_to_load(script: &str, files: &Path, keys: u32) -> Result<f64> {
    let cluster = Cluster::start(3)?;
    let addresses = cluster.addresses(1);
    let mut shell = cluster.command("sh");
    shell.args(["-ec", script, "sh"]).arg(files);
    shell.env("PORT", addresses.redis.port().to_string());
    shell.env("MOIM_ADDR", addresses.http.to_string());
    let began = Instant::now();
    run(&mut shell, RUN_TIMEOUT)?.successful()?;
    let seconds = began.elapsed().as_secs_f64();
    let last = cluster.call(2, &["GET", &key(keys.saturating_sub(1))])?;
    ensure!(last.bytes().is_some(), "the last key is missing after `{script}`");
    Ok(seconds)
}

fn key(number: u32) -> String {
    format!("session:{number}")
}

fn write_files(directory: &Path, keys: u32, value_bytes: u32) -> Result<()> {
    let create = |name: &str| File::create(directory.join(name)).map(BufWriter::new);
    let (mut resp, mut rdb, mut json) =
        (create("keys.resp")?, create("keys.rdb")?, create("keys.jsonl")?);
    rdb.write_all(b"REDIS0009")?;
    let mut state = 1_u64;
    for number in 0..keys {
        // A linear congruential generator gives letters that do not compress.
        let mut letter = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            char::from(b'a' + state.to_be_bytes()[0] % 26)
        };
        let (key, value) = (key(number), (0..value_bytes).map(|_| letter()).collect::<String>());
        resp.write_all(&command(&["SET", &key, &value]))?;
        writeln!(json, "{{\"key\":\"{key}\",\"value\":\"{value}\"}}")?;
        rdb.write_all(&[0])?;
        for text in [key, value] {
            rdb.write_all(&[0x80])?;
            rdb.write_all(&u32::try_from(text.len())?.to_be_bytes())?;
            rdb.write_all(text.as_bytes())?;
        }
    }
    // The end of the file, and the checksum that stands for none.
    rdb.write_all(&[0xff, 0, 0, 0, 0, 0, 0, 0, 0])?;
    Ok([resp, rdb, json].iter_mut().try_for_each(BufWriter::flush)?)
}
