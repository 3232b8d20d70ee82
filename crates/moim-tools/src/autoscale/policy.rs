//! The autoscaler's policy: a TOML file in which each key has a description and a default.

use std::path::Path;

use moim_runtime::config::{convert_unit, parse_toml, read_text};
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

/// The rules for adding and removing servers. [`KEYS`] describes each field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Policy {
    pub(super) servers_min: u32,
    pub(super) servers_max: u32,
    pub(super) processors_percent_min: u32,
    pub(super) processors_percent_max: u32,
    pub(super) cores: u32,
    pub(super) operations_per_second_min: u32,
    pub(super) operations_per_second_max: u32,
    pub(super) p99_ms_min: u32,
    pub(super) p99_ms_max: u32,
    pub(super) disk_percent_min: u32,
    pub(super) disk_percent_max: u32,
    pub(super) input_wait_us_min: u32,
    pub(super) input_wait_us_max: u32,
    pub(super) sample_every_ms: u32,
    pub(super) add_after_ms: u32,
    pub(super) remove_after_ms: u32,
    pub(super) cool_down_ms: u32,
    pub(super) act: bool,
    pub(super) add: Vec<String>,
    pub(super) add_timeout_ms: u32,
    pub(super) after_leave: Vec<String>,
    pub(super) server_dir: String,
    pub(super) dev_dir: String,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            servers_min: 3,
            servers_max: 9,
            processors_percent_min: 25,
            processors_percent_max: 60,
            cores: 0,
            operations_per_second_min: 0,
            operations_per_second_max: 0,
            p99_ms_min: 0,
            p99_ms_max: 0,
            disk_percent_min: 50,
            disk_percent_max: 75,
            input_wait_us_min: 0,
            input_wait_us_max: 0,
            sample_every_ms: 5_000,
            add_after_ms: 60_000,
            remove_after_ms: 900_000,
            cool_down_ms: 300_000,
            act: true,
            add: Vec::new(),
            add_timeout_ms: 900_000,
            after_leave: Vec::new(),
            server_dir: String::new(),
            dev_dir: String::new(),
        }
    }
}

/// Every key in the order in which it is printed, and what it means.
const KEYS: [(&str, &str); 23] = [
    (
        "servers_min",
        "Minimum number of servers. The cluster also never shrinks below the number of replicas.",
    ),
    ("servers_max", "Maximum number of servers."),
    ("processors_percent_min", "CPU use, averaged over all servers."),
    ("processors_percent_max", ""),
    (
        "cores",
        "Cores that count as 100 percent of a server's CPU. 0: one for each of its nodes, or its CPU quota if that is lower.",
    ),
    (
        "operations_per_second_min",
        "Reads and writes of a server's clients, averaged over all servers. Each command of a pipeline counts.",
    ),
    ("operations_per_second_max", ""),
    (
        "p99_ms_min",
        "The p99 latency of the slowest server. Use it only if load raises the latency: more servers do not help against a slow disk.",
    ),
    ("p99_ms_max", ""),
    (
        "disk_percent_min",
        "Use of the fullest server's data file system, including other programs' files. Moving data takes time, so leave room for the writes during that time.",
    ),
    ("disk_percent_max", ""),
    (
        "input_wait_us_min",
        "How long requests wait for the busiest node of a server, averaged over all servers. A node uses nearly a whole core at half of its capacity, so this shows the remaining capacity better than CPU use. To scale by it, set the maximum to about 500, and processors_percent_max to 0.",
    ),
    ("input_wait_us_max", ""),
    ("sample_every_ms", "Interval between samples of the cluster. At least 500."),
    ("add_after_ms", "Period over which measurements are averaged before a server is added."),
    ("remove_after_ms", "Period over which measurements are averaged before a server is removed."),
    ("cool_down_ms", "Time without further changes after the cluster has grown or shrunk."),
    (
        "act",
        "If false, no server is added or removed. An external autoscaler, such as Kubernetes, can then use the recommendation (--listen).",
    ),
    (
        "add",
        "The command that adds a server, as a list of arguments; it runs without a shell. It may exit before the server has joined. Its environment has settings for `moim server`: MOIM_NODE_JOIN lists addresses of members, and MOIM_NODE_DC and MOIM_NODE_ZONE name the zone with the fewest servers. MOIM_ADDR is the HTTP address of a member. A failed command is retried up to seven times. The first wait is 30 seconds, and it doubles up to 15 minutes.",
    ),
    ("add_timeout_ms", "Timeout for a new server to join. Its data may arrive later."),
    (
        "after_leave",
        "The command to run after a server has left, for example to release its machine. MOIM_SERVER is the server's HTTP address.",
    ),
    (
        "server_dir",
        "An alternative to add: start servers as processes on this machine, with their data below this directory and settings from its moim.toml. This works only for clusters that listen on loopback. The servers are not restarted after a reboot.",
    ),
    ("dev_dir", "An alternative to add: the directory of a `moim dev` cluster to grow and shrink."),
];

/// The width of a comment line, in characters.
const COMMENT_WIDTH: usize = 100;

const HEAD: &str = "\
# Policy of `moim autoscale`. Every key is here, with its default; delete what you do not change.
#
# A server is added while any measurement is above its _max. A server is removed while all measurements
# are below their _min, if they would stay below their _max without it. A _max of 0 turns a measurement
# off, and a _min of 0 means half of the _max.

";

/// The shortest time between two samples.
const SAMPLE_EVERY_MS_MIN: u32 = 500;

/// The limit on servers. Every sample queries all of them.
const SERVERS_MAX: u32 = 1_000;

impl Policy {
    /// Reads a file. Errors name it.
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let policy = read_text(path).and_then(|text| Self::parse(&text));
        policy.map_err(|what| format!("{}: {what}", path.display()))
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let said = parse_toml(text)?;
        let mut all = Self::default().table();
        for (name, value) in said {
            let Some(default) = all.get(&name) else { return Err(unknown(&name)) };
            let expected = expected(default);
            let converted = convert_unit(&name, &value).map_err(|why| format!("{name}: {why}"))?;
            all.insert(name.clone(), converted);
            if all.clone().try_into::<Self>().is_err() {
                return Err(format!("{name} = {value}: {expected} is expected"));
            }
        }
        let policy: Self = all.try_into().map_err(|error| error.to_string())?;
        policy.check().map(|()| policy)
    }

    fn table(&self) -> Table {
        Table::try_from(self).expect("a policy is a flat table")
    }

    /// Returns the name, the minimum and the maximum of each figure.
    pub(super) fn ranges(&self) -> [(&'static str, u32, u32); 5] {
        let range = |name, min, max| (name, if min == 0 { max / 2 } else { min }, max);
        [
            range("processors_percent", self.processors_percent_min, self.processors_percent_max),
            range(
                "operations_per_second",
                self.operations_per_second_min,
                self.operations_per_second_max,
            ),
            range("p99_ms", self.p99_ms_min, self.p99_ms_max),
            range("disk_percent", self.disk_percent_min, self.disk_percent_max),
            range("input_wait_us", self.input_wait_us_min, self.input_wait_us_max),
        ]
    }

    fn check(&self) -> Result<(), String> {
        let Self { servers_min, servers_max, sample_every_ms, .. } = *self;
        if servers_min == 0 || servers_min > servers_max || servers_max > SERVERS_MAX {
            return Err(format!(
                "servers_min = {servers_min}, servers_max = {servers_max}: both must be 1 to {SERVERS_MAX}, and \
                 servers_min must not exceed servers_max"
            ));
        }
        let watched = self.ranges().into_iter().filter(|(_, _, max)| *max > 0);
        for (name, min, max) in watched.clone() {
            if min >= max {
                return Err(format!(
                    "{name}_min = {min}: must be below {name}_max = {max}, or servers would be added and removed endlessly"
                ));
            }
        }
        if watched.count() == 0 {
            return Err(
                "every measurement is turned off; set at least one, such as processors_percent_max = 60"
                    .to_owned(),
            );
        }
        if sample_every_ms < SAMPLE_EVERY_MS_MIN {
            return Err(format!(
                "sample_every_ms = {sample_every_ms}: must be at least {SAMPLE_EVERY_MS_MIN}"
            ));
        }
        let times =
            [("add_after_ms", self.add_after_ms), ("remove_after_ms", self.remove_after_ms)];
        if let Some((name, ms)) = times.iter().find(|(_, ms)| *ms < 2 * sample_every_ms) {
            return Err(format!("{name} = {ms}: must be at least twice sample_every_ms"));
        }
        self.check_ways()
    }

    fn check_ways(&self) -> Result<(), String> {
        let ways = [!self.add.is_empty(), !self.server_dir.is_empty(), !self.dev_dir.is_empty()];
        match (self.act, ways.iter().filter(|way| **way).count()) {
            (false, _) | (true, 1) => Ok(()),
            (true, 0) => Err("the policy has no way to add a server; set add, server_dir or dev_dir, or set act = false \
                              to get only the recommendation"
                .to_owned()),
            _ => Err("add, server_dir and dev_dir exclude each other; set only one".to_owned()),
        }
    }

    /// Formats this policy as a file.
    pub(super) fn print(&self) -> String {
        let values = self.table();
        let mut text = HEAD.to_owned();
        for (name, words) in KEYS {
            comment(&mut text, words);
            text.extend([name, " = ", &values[name].to_string(), "\n"]);
        }
        text
    }
}

fn expected(default: &Value) -> String {
    match default {
        Value::Boolean(_) => "true or false".to_owned(),
        Value::Integer(_) => format!("a whole number from 0 to {}", u32::MAX),
        Value::Array(_) => "a list of strings".to_owned(),
        _ => "a string".to_owned(),
    }
}

fn unknown(name: &str) -> String {
    let by_distance = |known: &&str| strsim::damerau_levenshtein(name, known);
    let nearest = KEYS.iter().map(|(known, _)| *known).min_by_key(by_distance);
    let hint = nearest.map_or_else(String::new, |nearest| format!("; the nearest is '{nearest}'"));
    format!("there is no setting '{name}'{hint}")
}

/// Appends a comment, wrapped into lines.
fn comment(text: &mut String, words: &str) {
    if words.is_empty() {
        return;
    }
    let mut width = 0;
    for word in words.split_whitespace() {
        let fits = width > 0 && width + 1 + word.len() <= COMMENT_WIDTH;
        text.push_str(match (fits, width) {
            (true, _) => " ",
            (false, 0) => "# ",
            (false, _) => "\n# ",
        });
        width = if fits { width + 1 + word.len() } else { word.len() };
        text.push_str(word);
    }
    text.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The smallest valid policy.
    const DEV: &str = "dev_dir = 'd'\n";

    fn refused(text: &str) -> String {
        Policy::parse(text).unwrap_err()
    }

    #[test]
    fn a_printed_policy_reads_back() {
        let policy = Policy::parse("add = ['a', 'b \"c\"']\nservers_max = 7").unwrap();
        assert_eq!(Policy::parse(&policy.print()).unwrap(), policy);
        let names: Vec<_> = KEYS.iter().map(|(name, _)| (*name).to_owned()).collect();
        let mut known: Vec<_> = Policy::default().table().keys().cloned().collect();
        known.sort_by_key(|name| names.iter().position(|it| it == name));
        assert_eq!(known, names, "each key has a comment");
    }

    #[test]
    fn mistakes_are_explained() {
        for (text, error) in [
            ("servers_mix = 3", "there is no setting 'servers_mix'; the nearest is 'servers_min'"),
            (
                "servers_min = 'a'",
                "servers_min = \"a\": a whole number from 0 to 4294967295 is expected",
            ),
            (
                "servers_min = -1",
                "servers_min = -1: a whole number from 0 to 4294967295 is expected",
            ),
            ("act = 1", "act = 1: true or false is expected"),
            ("add = 'a b'", "add = \"a b\": a list of strings is expected"),
            ("dev_dir = 7", "dev_dir = 7: a string is expected"),
            ("processors_percent_min = 60", "processors_percent_min = 60: must be below"),
            ("add_after_ms = 9999", "add_after_ms = 9999: must be at least twice"),
            ("add_after_ms = '9.5 s'", "add_after_ms = 9500: must be at least twice"),
            ("sample_every_ms = 1", "sample_every_ms = 1: must be at least 500"),
            ("servers_min = 10", "must not exceed servers_max"),
            ("processors_percent_max = 0\ndisk_percent_max = 0", "every measurement is turned off"),
            ("", "no way to add a server"),
            ("add = ['a']\ndev_dir = 'd'", "exclude each other"),
            ("[servers]\nmin = 3", "there is no setting 'servers'"),
            ("servers_min", "TOML parse error"),
        ] {
            assert!(refused(text).contains(error), "{text}: {}", refused(text));
        }
        let alone = Policy::parse("act = false\noperations_per_second_max = 500").unwrap();
        assert_eq!(alone.ranges()[1], ("operations_per_second", 250, 500), "it can shrink, too");
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let utf16 = |mark: &[u8], bytes: fn(u16) -> [u8; 2]| {
            mark.iter().copied().chain(DEV.encode_utf16().flat_map(bytes)).collect::<Vec<u8>>()
        };
        for bytes in [
            DEV.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", DEV.replace('\n', "\r\n").as_bytes()].concat(),
            utf16(b"\xff\xfe", u16::to_le_bytes),
            utf16(b"\xfe\xff", u16::to_be_bytes),
        ] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(Policy::read(path.path()).unwrap().dev_dir, "d");
        }
        std::fs::write(&path, b"dev_dir = '\xff'").unwrap();
        let error = Policy::read(path.path()).unwrap_err();
        assert!(error.contains("save it as UTF-8") && error.starts_with('/'), "{error}");
    }
}
