//! The CPU cost of an operation. It is either the price in a full shard, or measured on the user's machines with `moim
//! bench --json FILE`.

use std::path::Path;

use moim_runtime::config::read_text;
use serde::{Deserialize, Serialize};

use super::figures;
use super::model::{Costs, interpolate};
use super::shard::{self, NodeCost};
use crate::ending::Trouble;

/// The number of copies with which the documented costs were measured.
const COPIES: f64 = 3.0;

/// The size limit of a report. A real report has a few kilobytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The fields that the planner reads from a report of `moim bench`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Report {
    seconds: f64,
    requests_per_second: f64,
    requests_answered: f64,
    reads: Latencies,
    writes: Latencies,
    cpu: Option<Cpu>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
struct Latencies {
    count: f64,
    p99_ms: f64,
}

/// Processor time of all servers, for all requests answered.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
struct Cpu {
    seconds: f64,
    servers: f64,
}

/// A measured latency, and the number of busy cores on each server during the measurement.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Seen {
    pub(super) p99_ms: f64,
    pub(super) cores_busy: f64,
}

/// Reads a report, and checks that it has the required figures.
pub(super) fn read(path: &Path) -> Result<Report, Trouble> {
    let fault = |what: String| Trouble::usage(format!("--measured {}: {what}", path.display()));
    let size = std::fs::metadata(path).map_err(|error| fault(error.to_string()))?.len();
    if size > FILE_BYTES_MAX {
        return Err(fault(
            "the file is too large to be the output of `moim bench --json FILE`".to_owned(),
        ));
    }
    let text = read_text(path).map_err(fault)?;
    parse(&text).map_err(fault)
}

fn parse(text: &str) -> Result<Report, String> {
    let report: Report = serde_json::from_str(text).map_err(|error| {
        format!("the file is not the output of `moim bench --json FILE`: {error}")
    })?;
    let Some(Cpu { seconds, servers }) = report.cpu else {
        return Err("the file does not contain the servers' processor time: run `moim bench` of this version, without --redis"
            .to_owned());
    };
    let figures =
        [seconds, servers, report.seconds, report.requests_answered, report.requests_per_second];
    if figures.iter().any(|figure| *figure <= 0.0)
        || report.reads.count + report.writes.count <= 0.0
    {
        return Err("no request was answered during the measurement; measure for longer".to_owned());
    }
    Ok(report)
}

impl Report {
    /// Processor time of all servers for a request, in microseconds.
    fn request_us(&self) -> f64 {
        self.cpu.map_or(0.0, |cpu| cpu.seconds * 1e6 / self.requests_answered)
    }

    pub(super) fn seen(&self) -> Seen {
        let servers = self.cpu.map_or(1.0, |cpu| cpu.servers);
        Seen {
            p99_ms: self.reads.p99_ms.max(self.writes.p99_ms),
            cores_busy: self.request_us() * self.requests_per_second / 1e6 / servers,
        }
    }
}

/// The costs in a full shard, for this number of copies. A read asks a majority of them, and a write asks all.
fn documented(copies: u32, is_hash: bool) -> Costs {
    let majority = f64::from(copies / 2 + 1);
    let kind = if is_hash { "hash" } else { "string" };
    let price = |name| figures::price(&format!("{kind}_{name}_us")) * shard::price_factor();
    let read_us = price("read") * majority / 2.0;
    let write_us = price("write") * f64::from(copies) / COPIES;
    let busy_shares = figures::busy_shares();
    let with_factor = |rate: f64| {
        let used = rate * shard::mix_us(read_us, write_us) / 1e6;
        (rate, interpolate(&busy_shares, used).unwrap_or(used).max(used) / used)
    };
    Costs {
        read_us,
        write_us,
        forward_us: shard::forward_us(),
        node_us: NodeCost::default(),
        by_rate: [500.0, 2_000.0, 6_000.0].map(with_factor).to_vec(),
        busy_shares,
        source: "docs/internals/large-clusters.md: a full shard with sessions of 2 KB, no pipelines, syncs of 1 ms".to_owned(),
    }
}

/// Returns the costs for this number of copies, based on reports that were measured with three copies.
///
/// A report with only reads or only writes gives that cost directly. Otherwise the documented cost is scaled. The
/// factor comes from a mixed report, or else from the report of the other operation.
pub(super) fn costs(copies: u32, is_hash: bool, reports: &[Report]) -> Costs {
    let wanted = documented(copies, is_hash);
    let documented = documented(3, false);
    let (mut read, mut write, mut scale) = (None, None, None);
    for report in reports {
        let (us, reads, writes) = (report.request_us(), report.reads.count, report.writes.count);
        if writes <= 0.0 {
            read = Some(us);
        } else if reads <= 0.0 {
            write = Some(us);
        } else {
            let expected =
                (reads * documented.read_us + writes * documented.write_us) / (reads + writes);
            scale = Some(us / expected);
        }
    }
    let of_one = || {
        read.map(|us| us / documented.read_us).or_else(|| write.map(|us| us / documented.write_us))
    };
    let Some(scale) = scale.or_else(of_one) else { return wanted };
    let read_us = read.unwrap_or(documented.read_us * scale);
    let write_us = write.unwrap_or(documented.write_us * scale);
    Costs {
        read_us: read_us * wanted.read_us / documented.read_us,
        write_us: write_us * wanted.write_us / documented.write_us,
        forward_us: wanted.forward_us,
        node_us: NodeCost::default(),
        // A report has the CPU time at its own rate, and does not show the capacity.
        busy_shares: Vec::new(),
        by_rate: Vec::new(),
        source: "measured (--measured)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(reads: f64, writes: f64, cpu_seconds: f64) -> Report {
        let text = format!(
            r#"{{"seconds": 10.0, "requests_per_second": 1000.0, "requests_answered": 10000, "value_bytes": 2048,
                "reads": {{"count": {reads}, "p99_ms": 2.5}}, "writes": {{"count": {writes}, "p99_ms": 4.5}},
                "cpu": {{"seconds": {cpu_seconds}, "servers": 2}}}}"#
        );
        parse(&text).unwrap()
    }

    #[test]
    fn reports_give_the_cost_of_operations() {
        let of = |reports: &[Report]| {
            let Costs { read_us, write_us, .. } = costs(3, false, reports);
            (read_us.round(), write_us.round())
        };
        let [get, set, hset] = ["string_read_us", "string_write_us", "hash_write_us"]
            .map(|it| figures::price(it) * shard::price_factor());
        assert_eq!(of(&[]), (get.round(), set.round()));
        assert_eq!(of(&[report(1e4, 0.0, 0.5)]), (50.0, (50.0 * set / get).round()));
        assert_eq!(of(&[report(1e4, 0.0, 0.5), report(0.0, 1e4, 0.9)]), (50.0, 90.0));
        let twice = report(5e3, 1e3, 2.0 * (5.0 * get + set) / 600.0);
        assert_eq!(of(&[twice]), ((2.0 * get).round(), (2.0 * set).round()));
        let five = costs(5, false, &[report(1e4, 0.0, 0.5), report(0.0, 1e4, 0.9)]);
        assert_eq!((five.read_us.round(), five.write_us.round()), (75.0, 150.0));
        let one = documented(1, false);
        assert!((one.read_us - get / 2.0).abs() + (one.write_us - set / 3.0).abs() < 1e-9);
        assert!((documented(3, true).write_us - hset).abs() < 1e-9);
    }

    #[test]
    fn a_latency_belongs_to_a_load() {
        let seen = report(5e3, 1e3, 10.0).seen();
        assert_eq!((seen.p99_ms, seen.cores_busy), (4.5, 0.5));
    }

    #[test]
    fn reports_are_read_as_shells_save_them() {
        let text = r#"{"seconds": 1, "requests_per_second": 1, "requests_answered": 1,
            "reads": {"count": 1, "p99_ms": 1}, "writes": {"count": 0, "p99_ms": 0},
            "cpu": {"seconds": 1e-4, "servers": 1}}"#;
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
        // Up to version 5, PowerShell redirects output as UTF-16. If asked for UTF-8, it adds a byte-order mark.
        for saved in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            b"\xff\xfe".iter().copied().chain(utf16).collect(),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), saved).unwrap();
            let us = read(file.path()).unwrap().request_us();
            assert!((us - 100.0).abs() < 1e-9, "{us}");
        }
    }

    #[test]
    fn the_error_for_an_invalid_report_says_how_to_get_one() {
        assert!(parse("{}").unwrap_err().contains("`moim bench --json FILE`"));
        let without = r#"{"seconds": 1, "requests_per_second": 1, "requests_answered": 1,
            "reads": {"count": 1, "p99_ms": 1}, "writes": {"count": 0, "p99_ms": 0}}"#;
        assert!(parse(without).unwrap_err().contains("without --redis"));
        let nothing = without
            .replace("\"seconds\": 1", "\"cpu\": {\"seconds\": 0, \"servers\": 1}, \"seconds\": 1");
        assert!(parse(&nothing).unwrap_err().contains("measure for longer"));
    }
}
