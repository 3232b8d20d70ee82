//! The metric of the routes that requests take.

use moim_protocol::route::RouteCounts;

use super::{Metric, MetricKind, Sample, count};

/// One sample for each route and reason.
pub fn of_routes(counts: &RouteCounts) -> Metric {
    let samples = counts.all().map(|(route, requests)| {
        let reason = route.reason_name().unwrap_or("none");
        Sample::new(count(requests)).label("route", route.name()).label("reason", reason)
    });
    Metric {
        name: "moim_routes_total",
        help: "Requests by their route, and by the reason for a slower or weaker one. A request \
               counts again if it changes its route.",
        kind: MetricKind::Counter,
        samples: samples.collect(),
    }
}
