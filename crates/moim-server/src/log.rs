//! Sets up the log and its filter.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use moim_runtime::metrics::Metric;
use tracing::warn;
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Registry, reload};

use super::log_queue::LogQueue;

/// How long an exiting process waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The queue of standard error, or `None` if its thread could not start.
static QUEUE: OnceLock<Option<Arc<LogQueue>>> = OnceLock::new();

/// Replaces the filter of the running log.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// The environment variable that sets the log level.
const LOG_VARIABLE: &str = "MOIM_LOG";

/// Logs to stderr at the level in `MOIM_LOG`, which is `info` by default. Does nothing if a log
/// already exists.
pub fn start_log() {
    let wanted = std::env::var(LOG_VARIABLE).unwrap_or_else(|_unset| "info".to_owned());
    let filter = log_filter(&wanted);
    let wrong = filter.as_ref().err().map(ToString::to_string);
    let filter = filter.unwrap_or_else(|_wrong| Targets::new().with_default(LevelFilter::INFO));
    let (filter, handle) = reload::Layer::new(filter);
    let writer = match QUEUE.get_or_init(|| LogQueue::start(std::io::stderr()).ok()) {
        Some(queue) => BoxMakeWriter::new(Arc::clone(queue)),
        None => BoxMakeWriter::new(std::io::stderr),
    };
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        // Otherwise a failed write to stderr is reported on stderr, which panics. The log is often
        // on the disk that is full or broken.
        .log_internal_errors(false)
        .with_target(false);
    // A program that embeds a server may have set up its own log.
    if tracing_subscriber::registry().with(filter).with(lines).try_init().is_ok() {
        FILTER.set(handle).ok();
    }
    if let Some(wrong) = wrong {
        warn!(
            "{LOG_VARIABLE}={wanted} is not understood ({wrong}); use error, warn, info, debug or trace"
        );
    }
}

/// Applies `node.log_level`, or `MOIM_LOG` if that is empty. A mistake keeps the current level.
pub(super) fn set_level(setting: &str) {
    let variable = std::env::var(LOG_VARIABLE).unwrap_or_default();
    let wanted = if setting.is_empty() { variable.as_str() } else { setting };
    // The parser takes a mistyped level for the name of a module, which would silence the log.
    let is_valid = |part: &str| part.contains('=') || part.trim().parse::<LevelFilter>().is_ok();
    match log_filter(wanted) {
        Ok(filter) if setting.split_terminator(',').all(is_valid) => {
            if let Some(handle) = FILTER.get() {
                handle.reload(filter).ok();
            }
        }
        _ => warn!("'{wanted}' is no log level; use error, warn, info, debug or trace"),
    }
}

/// Waits for the queued lines before the process exits. Returns false if standard error is blocked.
pub fn flush_log() -> bool {
    QUEUE.get().and_then(Option::as_ref).is_none_or(|queue| queue.drain(FLUSH_TIMEOUT))
}

pub(super) fn metric() -> Metric {
    Metric::counter(
        "moim_log_dropped_lines_total",
        "Log lines that the server dropped because standard error was blocked.",
        QUEUE.get().and_then(Option::as_ref).map_or(0, |queue| queue.dropped_lines()),
    )
}

/// Parses a level, or levels by module: `info,moim_runtime::links=debug`. It tolerates spaces and an
/// extra comma.
fn log_filter(wanted: &str) -> Result<Targets, ParseError> {
    let parts: Vec<&str> =
        wanted.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    if parts.is_empty() {
        return Ok(Targets::new().with_default(LevelFilter::INFO));
    }
    parts.join(",").parse()
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn a_filter_sets_the_level_of_a_module() {
        let finest = |wanted: &str| {
            let filter = log_filter(wanted).unwrap();
            let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
            levels.into_iter().find(|level| filter.would_enable("moim_runtime::links", level))
        };
        for (wanted, level) in [
            ("info", Some(Level::INFO)),
            ("WARN", Some(Level::WARN)),
            ("", Some(Level::INFO)),
            ("off", None),
            (" debug, ", Some(Level::DEBUG)),
            ("error, moim_runtime::links=trace", Some(Level::TRACE)),
            ("error,moim_node=trace", Some(Level::ERROR)),
        ] {
            assert_eq!(finest(wanted), level, "{wanted:?}");
        }
        assert!(log_filter("moim_server=loud").is_err());
    }
}
