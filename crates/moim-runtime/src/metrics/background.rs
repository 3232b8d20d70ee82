//! The metrics of background work: transfers, and the rate limiter that makes them yield to clients.

use moim_protocol::status::background::{REASONS, RateLimiterView, ShareView};
use moim_protocol::status::{ComparisonView, TransferReason, TransferView};

use super::{Metric, MetricKind, Sample, count};

/// The transfers in progress, by reason.
pub fn of_transfers(
    transfers: &[TransferView],
    is_change_stalled: bool,
    mono_ms: u64,
) -> Vec<Metric> {
    let reasons = [
        TransferReason::Refill,
        TransferReason::Repair(0),
        TransferReason::Hints,
        TransferReason::Groups,
        TransferReason::Collections,
        TransferReason::Comparison,
        TransferReason::Sweep,
    ];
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
    let mut stalled = gauge(
        "moim_transfers_stalled",
        "Long jobs without progress for a minute, and ring changes that are stuck. Alert on this.",
        &|transfer| u64::from(transfer.is_stalled(mono_ms)),
    );
    stalled
        .samples
        .push(Sample::new(f64::from(u8::from(is_change_stalled))).label("reason", "ring_change"));
    vec![
        gauge(
            "moim_transfers",
            "Long jobs in progress. Comparisons count only when overdue, and the sweep only when it cannot read.",
            &|_| 1,
        ),
        stalled,
        gauge(
            "moim_transfers_left",
            "Remaining work: objects for hint deliveries, and partitions for other jobs.",
            &|transfer| transfer.left,
        ),
    ]
}

/// The age of the oldest periodic comparison.
pub fn of_comparisons(comparisons: &[ComparisonView]) -> Metric {
    Metric::gauge(
        "moim_comparison_age_seconds",
        "The longest time since this node found all data equal with a reachable co-owner. One node of each pair reports it.",
        count(comparisons.iter().map(|it| it.age_ms).max().unwrap_or(0)) / 1e3,
    )
}

/// How background work yields to clients, by reason.
pub fn of_rate_limiter(limiter: &RateLimiterView) -> Vec<Metric> {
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
            "Current rate limit of background work, in bytes per second.",
            count(limiter.rate_bytes_per_second),
        ),
        Metric::gauge(
            "moim_foreground_p99_seconds",
            "The p99 latency of client requests in the last window. Background work slows down when it rises.",
            seconds(limiter.p99_ms),
        ),
        Metric::gauge(
            "moim_foreground_quiet_p99_seconds",
            "The p99 latency of client requests while no background work ran.",
            seconds(limiter.quiet_p99_ms),
        ),
        shares(
            "moim_background_bytes_total",
            "Bytes that the rate limiter granted to background work.",
            |share| share.bytes,
        ),
        shares(
            "moim_background_grants_total",
            "Messages that the rate limiter granted to background work.",
            |share| share.grants,
        ),
        shares(
            "moim_background_waits_total",
            "Times that background work waited for the rate limiter.",
            |share| share.waits,
        ),
    ]
}
