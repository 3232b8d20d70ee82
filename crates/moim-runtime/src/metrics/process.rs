//! The metrics of this process, read from `/proc`.

use super::{Metric, count};
use crate::platform::{ProcessStat, read_size};

/// Memory, processor time, threads and open files. Empty where there is no `/proc`.
pub fn of_process() -> Vec<Metric> {
    let Ok(stat) = ProcessStat::read("self") else { return Vec::new() };
    vec![
        Metric::gauge(
            "moim_process_resident_memory_bytes",
            "Resident memory of the process.",
            count(memory_bytes()),
        ),
        Metric {
            kind: super::MetricKind::Counter,
            ..Metric::gauge(
                "moim_process_cpu_seconds_total",
                "Processor time of the process, in user and kernel mode.",
                cpu_time().as_secs_f64(),
            )
        },
        Metric::gauge(
            "moim_process_cpu_limit_cores",
            "Cores that the process may use: its CPU quota, or the cores that it may run on if those are fewer.",
            crate::allowance::cpu_limit_cores().unwrap_or(0.0),
        ),
        Metric::gauge("moim_process_threads", "Threads of the process.", count(stat.threads)),
        Metric::gauge("moim_process_open_files", "Open files and sockets.", count(open_files())),
    ]
}

/// Returns the CPU time of the process since it started.
pub fn cpu_time() -> std::time::Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime)
        .try_into()
        .unwrap_or_default()
}

/// The open files and sockets of the process, or 0 where there is no `/proc`.
pub fn open_files() -> u64 {
    std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count) as u64
}

/// Resident memory of the process, 0 where there is no `/proc`.
pub fn memory_bytes() -> u64 {
    read_size("/proc/self/status", "VmRSS:").unwrap_or(0)
}

/// Returns the resident size of the executable and its libraries, or 0 without `/proc`.
pub fn program_bytes() -> u64 {
    read_size("/proc/self/status", "RssFile:").unwrap_or(0)
}
