//! `MEMORY` and `INFO memory`: how this node uses its memory.

use std::sync::LazyLock;

use moim_runtime::memory::Used;
use moim_runtime::platform::{read_size, read_sizes};
use moim_script::ScriptRunner;

use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::info::{Asker, Lines};
use super::maxmemory::Bound;
use super::{Call, Decided, Route};

/// The memory of the machine.
static SYSTEM_BYTES: LazyLock<Option<u64>> =
    LazyLock::new(|| read_size("/proc/meminfo", "MemTotal:"));

/// The memory usage of the node, and of the process if the operating system reports it.
struct MemoryNow {
    used: Used,
    /// The budget of all parts together, or 0 until the server has set it.
    budget_bytes: u64,
    /// The process's current and peak resident memory.
    resident_bytes: Option<(u64, u64)>,
}

impl MemoryNow {
    fn of(server: &RedisServer) -> Self {
        let clients = server.buffers_bytes() as u64;
        let (used, budget_bytes) = if let Some(ledger) = server.memory.get() {
            (ledger.used(clients), ledger.budget.total_bytes)
        } else {
            let objects = server.node.stats().cache_bytes;
            (Used { objects, clients, ..Used::default() }, 0)
        };
        // The system reports the peak of the whole process, but not of its parts.
        let sizes = read_sizes("/proc/self/status", ["VmRSS:", "VmHWM:"]);
        let resident_bytes = sizes.map(|[now, most]| (now, most.max(used.sum())));
        Self { used, budget_bytes, resident_bytes }
    }

    /// The ratio of resident to used memory.
    fn ratio(&self, resident_bytes: u64) -> f64 {
        mebibytes(resident_bytes) / mebibytes(self.used.sum().max(1))
    }
}

pub(super) fn info(server: &RedisServer, asker: Asker, lines: &mut Lines) {
    let memory = MemoryNow::of(server);
    let used = &memory.used;
    // Tools compare `used_memory` with `maxmemory`, so both describe the namespace if that has a limit.
    let bound = Bound::of(server, asker.namespace);
    lines.bytes(
        "used_memory",
        if bound.max_bytes.is_some() { bound.usage.bytes } else { used.sum() },
    );
    if let Some((now, most)) = memory.resident_bytes {
        lines.bytes("used_memory_rss", now);
        lines.bytes("used_memory_peak", most);
        lines.put("used_memory_peak_perc", format_args!("{:.2}%", percent(used.sum(), most)));
        lines.put("mem_fragmentation_ratio", format_args!("{:.2}", memory.ratio(now)));
        lines.put("mem_fragmentation_bytes", i128::from(now) - i128::from(used.sum()));
    }
    lines.put("used_memory_overhead", used.sum() - used.objects);
    lines.put("used_memory_dataset", used.objects);
    let dataset = percent(used.objects, used.sum());
    lines.put("used_memory_dataset_perc", format_args!("{dataset:.2}%"));
    if let Some(total) = *SYSTEM_BYTES {
        lines.bytes("total_system_memory", total);
    }
    let lua = server.node.scripts(ScriptRunner::memory_bytes);
    lines.bytes("used_memory_lua", lua as u64);
    let (scripts, bytes) = server.router.scripts.borrow().held();
    lines.put("used_memory_scripts_eval", bytes);
    lines.put("number_of_cached_scripts", scripts);
    lines.bytes("maxmemory", bound.maxmemory());
    lines.put("moim_budget_bytes", memory.budget_bytes);
    lines.put("mem_clients_normal", used.clients);
    lines.put("mem_cluster_links", used.peers);
    lines.put("maxmemory_policy", bound.policy());
    lines.put("mem_allocator", "mimalloc");
    lines.put("moim_cache_objects", server.node.stats().cache_objects);
    for (part, bytes) in used.parts() {
        lines.put(&format!("moim_memory_{part}"), bytes);
    }
    lines.put("moim_unsynced_bytes", used.unsynced);
    lines.put("moim_client_buffers_bytes", used.clients);
}

/// Formats a size in Redis's human-readable form.
pub(super) fn human(bytes: u64) -> String {
    let units = [("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)];
    match units.into_iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => format!("{:.2}{name}", mebibytes(bytes) / mebibytes(unit)),
        None => format!("{bytes}B"),
    }
}

#[expect(clippy::cast_precision_loss, reason = "shown with two digits")]
pub(super) fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

fn percent(part: u64, whole: u64) -> f64 {
    100.0 * mebibytes(part) / mebibytes(whole.max(1))
}

/// `MEMORY STATS`: the fields of Redis that apply here, then the parts of the node.
pub(super) fn stats(call: &Call<'_>) -> Decided {
    let memory = MemoryNow::of(call.server());
    let used = &memory.used;
    let mut facts = Vec::new();
    if let Some((now, most)) = memory.resident_bytes {
        facts.push(("peak.allocated".to_owned(), Reply::count(most)));
        facts.push(("peak.percentage".to_owned(), Reply::Double(percent(used.sum(), most))));
        facts.push(("fragmentation".to_owned(), Reply::Double(memory.ratio(now))));
        let beyond = i128::from(now) - i128::from(used.sum());
        facts.push(("fragmentation.bytes".to_owned(), Reply::count(beyond)));
    }
    facts.push(("total.allocated".to_owned(), Reply::count(used.sum())));
    facts.push(("clients.normal".to_owned(), Reply::count(used.clients)));
    facts.push(("cluster.links".to_owned(), Reply::count(used.peers)));
    facts.push(("overhead.total".to_owned(), Reply::count(used.sum() - used.objects)));
    facts.push(("dataset.bytes".to_owned(), Reply::count(used.objects)));
    let dataset = percent(used.objects, used.sum());
    facts.push(("dataset.percentage".to_owned(), Reply::Double(dataset)));
    let parts = used.parts().map(|(part, bytes)| (format!("moim.{part}"), Reply::count(bytes)));
    facts.extend(parts);
    let facts = facts.into_iter().map(|(name, fact)| (Reply::text(name), fact));
    Ok(Route::Done(Reply::Map(facts.collect())))
}

/// `MEMORY MALLOC-STATS`: the reply of a Redis that was built without jemalloc.
pub(super) fn malloc_stats(_call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::word("Stats not supported for the current allocator")))
}

/// `MEMORY DOCTOR`: whether the node keeps to its budget.
pub(super) fn doctor(call: &Call<'_>) -> Decided {
    let memory = MemoryNow::of(call.server());
    let (used, budget) = (memory.used.sum(), memory.budget_bytes);
    let within = if budget == 0 || used <= budget { "keeps to" } else { "is beyond" };
    let text = format!(
        "This node holds {} of memory and {within} its budget (node.memory_bytes) of {}. Rarely used values are \
         kept only on disk.\n",
        human(used),
        human(budget)
    );
    Ok(Route::Done(Reply::Verbatim(text)))
}
