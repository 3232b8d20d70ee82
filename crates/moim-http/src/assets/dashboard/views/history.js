// The charts of the last hour.

import { h } from "../core/dom.js";
import { compact, duration, latency, NONE, number, percent, size } from "../core/format.js";
import { live } from "../core/live.js";
import { chartPanel } from "../parts/chart.js";
import { choice } from "../parts/widgets.js";
import { text } from "../text/index.js";
import { toneOfEvent } from "./events.js";

const RANGES_MS = [300_000, 900_000, 3_600_000];

/** A history that is shorter than the range fills the charts, once it is this long. */
const SPAN_MS_MIN = 120_000;

/** The events that get a vertical line in the charts. */
const MARKED = ["node-down", "node-up", "change-started", "change-ended"];

/** @type {import("../parts/chart.js").Chart[]} */
const CHARTS = [
  {
    id: "throughput",
    unit: "perSecond",
    format: compact,
    series: [
      { field: "reads", colour: "c0" },
      { field: "writes", colour: "c1" },
    ],
  },
  {
    id: "latency",
    unit: "slowestNode",
    format: latency,
    series: [
      { field: "read_p99_us", colour: "c0" },
      { field: "write_p99_us", colour: "c1" },
      { field: "read_p50_us", colour: "c0", isFaint: true },
      { field: "write_p50_us", colour: "c1", isFaint: true },
    ],
  },
  {
    id: "errors",
    unit: "perSecond",
    format: compact,
    series: [
      { field: "unavailable", colour: "c4" },
      { field: "timeouts", colour: "c2" },
      { field: "overloaded", colour: "c3" },
    ],
  },
  {
    id: "hints",
    unit: "waiting",
    format: compact,
    series: [
      { field: "hints", colour: "c2" },
      { field: "write_retries", colour: "c3" },
    ],
  },
  {
    id: "repairs",
    unit: "perSecond",
    format: compact,
    series: [
      { field: "read_repairs", colour: "c0" },
      { field: "exchanged_keys", colour: "c3" },
    ],
  },
  {
    id: "storage",
    unit: "perSecond",
    format: compact,
    series: [
      { field: "commits", colour: "c1" },
      { field: "cache_hits", colour: "c0" },
      { field: "cache_misses", colour: "c2" },
    ],
  },
  {
    id: "cpu",
    unit: "oneCore",
    format: (cores) => (cores == null ? NONE : percent(cores)),
    scale: 0.01,
    series: [{ field: "cpu_cores", colour: "c0" }],
  },
  { id: "memory", unit: "resident", format: size, scale: 1 << 20, series: [{ field: "memory_bytes", colour: "c3" }] },
  { id: "connections", unit: "open", format: compact, series: [{ field: "connections", colour: "c1" }] },
];

/** @type {import("../parts/chart.js").Chart} */
const LAG_CHART = {
  id: "lag",
  unit: "slowestNode",
  format: (ms) => (ms == null ? NONE : duration(ms)),
  scale: 1000,
  series: [{ field: "replication_lag_ms", colour: "c2" }],
};

let rangeMs = 3_600_000;

/**
 * @param {Overview} overview
 * @param {Point[]} points
 * @param {boolean} isCluster false if the points are those of one server
 */
export function historySection(overview, points, isCluster) {
  const words = text().charts;
  const toMs = overview.time_ms;
  const ageMs = toMs - (points[0]?.time_ms ?? toMs);
  const fromMs = toMs - Math.min(rangeMs, Math.max(ageMs, SPAN_MS_MIN));
  const isShown = (/** @type {{ time_ms: number }} */ it) => it.time_ms >= fromMs && it.time_ms <= toMs;
  const events = live.events.filter((event) => isShown(event) && MARKED.includes(event.kind));
  const marks = events.map((event) => ({ timeMs: event.time_ms, tone: toneOfEvent(event) }));
  const period = { fromMs, toMs, stepMs: overview.recent.step_ms, points: points.filter(isShown), marks };

  const [reporting, all] = [period.points.at(-1)?.nodes ?? Infinity, overview.members.length];
  const coverage = h("span.aside", {}, isCluster && reporting < all && words.coverage(number(reporting), number(all)));
  /** @type {[number, string][]} */
  const options = RANGES_MS.map((range) => [range, duration(range)]);
  const ranges = choice(words.range, options, rangeMs, (range) => {
    rangeMs = range;
  });
  const hasLag = period.points.some((point) => point.replication_lag_ms != null);
  const charts = (hasLag ? [...CHARTS, LAG_CHART] : CHARTS).map((chart) =>
    chartPanel(chart.id === "latency" && !isCluster ? { ...chart, unit: "asCoordinator" } : chart, period),
  );
  return h(
    "section",
    {},
    h("div.section-head", {}, h("h2", {}, words.title), coverage, ranges),
    h("div.charts", {}, charts),
  );
}
