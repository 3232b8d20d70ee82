//! Names of what background work was granted.

use moim_node::rate_limiter::{REASONS, RateLimiterView, ShareView};
use moim_node::status::{TransferReason, TransferView};

use super::{Metric, MetricKind, Sample, count};

/// What is being brought to somebody, by reason.
pub(crate) fn of_transfers(transfers: &[TransferView], mono_ms: u64) -> Vec<Metric> {
    let reasons = [TransferReason::Refill, TransferReason::Repair(0), TransferReason::Hints];
    let gauge = |name, help, value: &dyn Fn(&TransferView) -> u64| Metric {
        samples: reasons
            .iter()
            .map(|reason| {
                let same = transfers.iter().filter(|it| it.reason.name() == reason.name());
                Sample::new(count(same.map(value).sum())).label("reason", reason.name())
            })
            .collect(),
        ..Metric::gauge(name, help, 0.0)
    };
    vec![
        gauge("moim_transfers", "Refills, repairs and deliveries of hints under way.", &|_| 1),
        gauge(
            "moim_transfers_stalled",
            "Refills, repairs and deliveries of hints that have not got on for a minute: an alarm.",
            &|transfer| u64::from(transfer.is_stalled(mono_ms)),
        ),
        gauge(
            "moim_transfers_left",
            "Partitions that refills and repairs have before them; of hints, objects.",
            &|transfer| transfer.left,
        ),
    ]
}

/// How background work yields to clients, by reason.
pub(crate) fn of_rate_limiter(limiter: &RateLimiterView) -> Vec<Metric> {
    let shares = |name, help, value: fn(&ShareView) -> u64| Metric {
        name,
        help,
        kind: MetricKind::Counter,
        samples: REASONS
            .iter()
            .zip(&limiter.shares)
            .map(|(reason, share)| Sample::new(count(value(share))).label("reason", reason.name()))
            .collect(),
    };
    let seconds = |ms: Option<u32>| f64::from(ms.unwrap_or(0)) / 1e3;
    vec![
        Metric::gauge(
            "moim_background_rate_bytes",
            "Bytes a second that background work may send now.",
            count(limiter.rate_bytes_per_second),
        ),
        Metric::gauge(
            "moim_foreground_p99_seconds",
            "The p99 of clients' requests in the last window, which background work watches.",
            seconds(limiter.p99_ms),
        ),
        Metric::gauge(
            "moim_foreground_quiet_p99_seconds",
            "The p99 of clients' requests while nothing ran in the background.",
            seconds(limiter.quiet_p99_ms),
        ),
        shares("moim_background_bytes_total", "Bytes that background work was granted.", |share| {
            share.bytes
        }),
        shares(
            "moim_background_grants_total",
            "Messages that background work was granted.",
            |share| share.grants,
        ),
        shares("moim_background_waits_total", "How often background work had to wait.", |share| {
            share.waits
        }),
    ]
}
