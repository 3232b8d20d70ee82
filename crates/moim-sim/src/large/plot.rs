//! Draws the p99.9 of each command through each failure, as SVG.

use super::MS;
use super::clients::{Call, Command, Latencies};
use super::failures::{HEALTHY_US, Run};

/// Each point covers the requests that were sent within this many microseconds.
const WINDOW_US: u64 = 50 * MS;

const LEFT: f64 = 70.0;
const WIDTH: f64 = 620.0;
const HEIGHT: f64 = 120.0;
const PANEL_HEIGHT: usize = 170;
const COLOURS: [&str; 3] = ["#0072b2", "#009e73", "#d55e00"];

/// One panel for each run, with a logarithmic axis from 0.1 ms to 1 s.
pub fn plot(runs: &[Run]) -> String {
    let height = 50 + PANEL_HEIGHT * runs.len();
    let mut lines = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 {height}" font-family="sans-serif" font-size="12">"#
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
        text(
            LEFT,
            18.0,
            "",
            "Simulated p99.9. Dashed: requests to the failed server, with retries.",
        ),
    ];
    for ((command, colour), x) in Command::ALL.into_iter().zip(COLOURS).zip([560.0, 600.0, 640.0]) {
        lines.push(text(x, 18.0, &format!(r#"fill="{colour}""#), command.name()));
    }
    for (at, run) in runs.iter().enumerate() {
        lines.push(format!(r#"<g transform="translate(0 {})">"#, 55 + PANEL_HEIGHT * at));
        panel(run, &mut lines);
        lines.push("</g>".to_owned());
    }
    lines.join("\n") + "\n</svg>\n"
}

fn text(x: f64, y: f64, attributes: &str, words: &str) -> String {
    format!(r#"<text x="{x:.0}" y="{y:.0}" {attributes}>{words}</text>"#)
}

fn panel(run: &Run, lines: &mut Vec<String>) {
    let (first_us, span_us) = (run.failed_us - HEALTHY_US, HEALTHY_US + run.duration_us);
    let x_of = |offset_us: u64| LEFT + WIDTH * offset_us.min(span_us) as f64 / span_us as f64;
    let y_of = |ms: f64| HEIGHT * (3.0 - ms.log10().clamp(-1.0, 3.0)) / 4.0;
    lines.push(text(LEFT, -8.0, r#"font-weight="bold""#, run.failure.name()));
    for ms in [0.1, 1.0, 10.0, 100.0, 1_000.0] {
        lines.push(format!(r#"<path d="M{LEFT} {:.0}h{WIDTH}" stroke="gainsboro"/>"#, y_of(ms)));
        lines.push(text(LEFT - 6.0, y_of(ms) + 4.0, r#"text-anchor="end""#, &format!("{ms} ms")));
    }
    lines.push(format!(r#"<path d="M{:.0} 0v{HEIGHT}" stroke="gray"/>"#, x_of(HEALTHY_US)));
    for after_us in (0..=4).map(|quarter| run.duration_us * quarter / 4) {
        let (x, label) = (x_of(HEALTHY_US + after_us), format!("{} ms", after_us / MS));
        lines.push(text(x, HEIGHT + 16.0, r#"text-anchor="middle""#, &label));
    }
    let window_of = |call: &Call| (call.sent_us - first_us).min(span_us - 1) / WINDOW_US;
    for (command, colour) in Command::ALL.into_iter().zip(COLOURS) {
        for (is_to_victim, dashes) in [(false, "none"), (true, "4 3")] {
            let point = |calls: &[Call]| {
                let is_shown =
                    |it: &&Call| it.command == command && it.is_to_victim == is_to_victim;
                let ms = Latencies::of(calls.iter().filter(is_shown)).ms(999)?;
                let x = x_of(window_of(&calls[0]) * WINDOW_US + WINDOW_US / 2);
                Some(format!("{x:.0},{:.0}", y_of(ms)))
            };
            let windows = run.calls.chunk_by(|one, next| window_of(one) == window_of(next));
            let points = windows.filter_map(point).collect::<Vec<_>>().join(" ");
            lines.push(format!(
                r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="1.5" stroke-dasharray="{dashes}"/>"#
            ));
        }
    }
}
