//! The figures that the benchmarks and the simulator have measured.
//!
//! `make bench ARGS="--sessions --refit"` writes `prices.txt`. `make reference` copies `figures.txt` from the tables
//! of the manual.

use serde::Serialize;

const FIGURES: &str = concat!(include_str!("figures.txt"), include_str!("prices.txt"));

/// The p99 of the slower of `GET` and `SET` in `moim-sim large`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Simulated {
    pub(super) requests_per_node: f64,
    pub(super) healthy_p99_ms: f64,
    /// In the worst failure of one server, for the requests to the other servers.
    pub(super) failing_p99_ms: f64,
}

/// The numbers in each line with this name.
fn lines<const N: usize>(name: &str) -> impl Iterator<Item = [f64; N]> {
    FIGURES.lines().filter_map(move |line| {
        let numbers = line.strip_prefix(name)?.split_whitespace().map(|word| word.parse().ok());
        numbers.collect::<Option<Vec<f64>>>()?.try_into().ok()
    })
}

/// Returns a line of `prices.txt`.
pub(super) fn price(name: &str) -> f64 {
    lines::<1>(name).next().expect("the fit writes every price")[0]
}

/// The CPU time of a `GET` under a read lease, relative to one without.
pub(super) fn leased_read_cost() -> Option<f64> {
    lines("leased_us").next().map(|[usual_us, leased_us]| leased_us / usual_us)
}

/// The capacity of a shard with cluster clients and with plain clients, in requests a second.
pub(super) fn capacities() -> [f64; 2] {
    lines("capacities").next().expect("the manual has the capacities")
}

/// Shares of a shard's capacity, each with the share of the time in which the shard runs.
pub(super) fn busy_shares() -> Vec<(f64, f64)> {
    let shares = lines("busy_percent").map(|[used, busy]| (used / 100.0, busy / 100.0));
    std::iter::once((0.0, 0.0)).chain(shares).collect()
}

/// The CPU time of a session's command in a pipeline, in microseconds on three, five and nine servers. The first three
/// are for plain clients, and the others for cluster clients.
pub(super) fn pipelined_us() -> Option<[f64; 6]> {
    lines("pipelined_us").next()
}

pub(super) fn simulated() -> Option<Simulated> {
    let [requests_per_node, healthy_p99_ms, failing_p99_ms] = lines("simulated").next()?;
    Some(Simulated { requests_per_node, healthy_p99_ms, failing_p99_ms })
}

#[cfg(test)]
pub(super) mod tests {
    use std::{env, fs};

    fn path(file: &str) -> String {
        format!("{}/../../{file}", env::var("CARGO_MANIFEST_DIR").unwrap())
    }

    pub(in crate::capacity) fn read(file: &str) -> String {
        fs::read_to_string(path(file)).unwrap()
    }

    /// Checks that a file has this text. `make reference` writes the text first.
    pub(in crate::capacity) fn keep_current(file: &str, text: &str) {
        if env::var_os("MOIM_UPDATE_REFERENCE").is_some() && read(file) != text {
            fs::write(path(file), text).unwrap();
        }
        assert!(read(file) == text, "{file} is outdated; run `make reference`");
    }

    /// The other cells of the table rows that begin with these cells. `*` matches any cell.
    fn rows<'a>(page: &'a str, first: &[&str]) -> Vec<Vec<&'a str>> {
        let cells = |line: &'a str| line.split('|').skip(1).map(str::trim).collect::<Vec<_>>();
        let begins = |row: &Vec<&str>| {
            row.len() > first.len() && first.iter().zip(row).all(|(a, b)| *a == "*" || a == b)
        };
        page.lines().map(cells).filter(begins).map(|row| row[first.len()..].to_vec()).collect()
    }

    fn leases(page: &str) -> Vec<String> {
        let costs = rows(page.split("<!-- commands: ").nth(1).unwrap(), &["GET"]);
        let leased = costs.first().map(|row| format!("leased_us {} {}", row[0], row[1]));
        leased.into_iter().collect()
    }

    fn pipelines(page: &str) -> Vec<String> {
        let row = |clients| {
            rows(page, &[&format!("sessions, 16 commands at a time: {clients}")]).remove(0)
        };
        let costs =
            ["plain", "cluster"].map(|clients| row(clients)[..3].join(" ").replace(',', ""));
        vec![format!("pipelined_us {}", costs.join(" "))]
    }

    fn large_clusters(page: &str) -> Vec<String> {
        let mut lines = Vec::new();
        let setting = |name| rows(page, &[name]).first().map(|row| row[0].parse::<f64>().unwrap());
        let p99_ms = |target| {
            let rows = ["GET", "SET"].map(|command| rows(page, &["*", target, command])).concat();
            rows.iter().map(|row| row[2].parse().unwrap()).fold(0.0, f64::max)
        };
        if let [Some(rate), Some(servers), Some(shards)] =
            ["requests/s", "servers", "shards"].map(setting)
        {
            let [healthy, failing] = ["any server", "another server"].map(p99_ms);
            lines.push(format!("simulated {} {healthy} {failing}", rate / servers / shards));
        }
        lines
    }

    fn capacities(page: &str) -> Vec<String> {
        let section = page.split("<!-- capacity: ").nth(1).unwrap();
        let [cluster, plain] = ["cluster", "plain"].map(|it| rows(section, &[it, "100 %"])[0][0]);
        let busy = |row: Vec<&str>| format!("busy_percent {} {}", row[0], row[2]).replace(" %", "");
        let busy = rows(section, &["cluster"]).into_iter().map(busy);
        std::iter::once(format!("capacities {cluster} {plain}")).chain(busy).collect()
    }

    #[test]
    fn the_reference_figures_are_those_of_the_manual() {
        let lines = [
            leases(&read("docs/performance.md")),
            pipelines(&read("docs/performance.md")),
            large_clusters(&read("docs/internals/large-clusters.md")),
            capacities(&read("docs/internals/large-clusters.md")),
        ];
        keep_current(
            "crates/moim-tools/src/capacity/figures.txt",
            &(lines.concat().join("\n") + "\n"),
        );
    }

    #[test]
    fn the_tables_of_the_simulator_are_understood() {
        let page = "| servers | 3 |\n| shards | 2 |\n| requests/s | 600 |\n\
                    | none | any server | SET | 9 | 1 | 2.5 |\n| kill | another server | GET | 9 | 1 | 4 |\n\
                    | kill | the failed server | GET | 9 | 1 | 30 |";
        assert_eq!(large_clusters(page), ["simulated 100 2.5 4"]);
    }
}
