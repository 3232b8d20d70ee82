//! Small commands about the node, including those that have no effect in Moim but that clients expect to succeed.

use super::super::encode::Reply;
use super::super::settings::Port;
use super::super::stats::{CommandStats, LATENCY_BOUNDS_MICROS};
use super::{Call, Decided, Route, introspect, syntax_error, table};

pub(super) fn ok(_call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::OK))
}

pub(super) fn none(_call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::Integer(0)))
}

pub(super) fn nothing(_call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::Array(Vec::new())))
}

pub(super) fn time(_call: &Call<'_>) -> Decided {
    let micros = moim_runtime::clock::wall_micros();
    let parts = [(micros / 1_000_000).to_string(), (micros % 1_000_000).to_string()];
    Ok(Route::Done(Reply::Array(parts.into_iter().map(Reply::text).collect())))
}

pub(super) fn role(call: &Call<'_>) -> Decided {
    if call.connection.port == Port::Sentinel {
        let names = call.server().settings.sentinel_names.iter().map(|it| Reply::text(it.as_str()));
        return Ok(Route::Done(Reply::Array(vec![
            Reply::word("sentinel"),
            Reply::Array(names.collect()),
        ])));
    }
    let parts = [Reply::word("master"), Reply::Integer(0), Reply::Array(Vec::new())];
    Ok(Route::Done(Reply::Array(parts.into())))
}

pub(super) fn lolwut(_call: &Call<'_>) -> Decided {
    let text = format!(
        "Moim ver. {}: nodes that meet as equals\nCompatible with Redis ver. {}\n",
        env!("CARGO_PKG_VERSION"),
        super::conversation::REDIS_VERSION
    );
    Ok(Route::Done(Reply::Verbatim(text)))
}

pub(super) fn save(_call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::OK))
}

pub(super) fn bgsave(call: &Call<'_>) -> Decided {
    if call.len() > 2 || call.len() == 2 && !call.is(1, "SCHEDULE") {
        return Err(syntax_error());
    }
    Err(Reply::error(
        "ERR BGSAVE is not served: Moim writes no snapshot file, and stores every write before it acknowledges it; make \
         a backup with `moim backup create`",
    ))
}

pub(super) fn lastsave(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::count(call.server().node.last_backup_s())))
}

pub(super) fn doctor(_call: &Call<'_>) -> Decided {
    let text = "Latency is measured for every command: see LATENCY HISTOGRAM and /metrics.\n";
    Ok(Route::Done(Reply::Verbatim(text.to_owned())))
}

/// `LATENCY HISTOGRAM [command …]`: each command's cumulative call counts, by latency in
/// microseconds.
pub(super) fn histogram(call: &Call<'_>) -> Decided {
    introspect::check_names(call)?;
    let wanted: Vec<_> = call.arguments.skip(2).filter_map(table::named).collect();
    let asked = |stats: &&CommandStats| {
        call.len() == 2
            || wanted.iter().any(|command| {
                command.name == stats.name || stats.name.split('|').next() == Some(command.name)
            })
    };
    let counted = call.server().counted();
    let called = counted.commands.iter().filter(|stats| stats.calls > 0).filter(asked);
    Ok(Route::Done(Reply::Map(
        called.map(|stats| (Reply::word(stats.name), distribution(stats))).collect(),
    )))
}

fn distribution(stats: &CommandStats) -> Reply {
    let mut below = 0;
    let mut buckets = Vec::new();
    for (bound, count) in LATENCY_BOUNDS_MICROS.iter().zip(stats.buckets) {
        below += count;
        if count > 0 {
            buckets.push((Reply::count(*bound), Reply::count(below)));
        }
    }
    Reply::map([("calls", Reply::count(stats.calls)), ("histogram_usec", Reply::Map(buckets))])
}
