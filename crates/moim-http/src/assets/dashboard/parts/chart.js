// A line chart of the history. All charts share one cursor, which the pointer or the arrow keys move.

import { h, svg } from "../core/dom.js";
import { minuteOfDay, timeOfDay } from "../core/format.js";
import { redraw } from "../core/redraw.js";
import { text } from "../text/index.js";
import { panel } from "./widgets.js";

/**
 * @typedef {keyof ReturnType<typeof text>["charts"]["series"]} Field
 * @typedef {{ field: Field, colour: string, isFaint?: boolean }} Series
 * @typedef {object} Chart
 * @property {"throughput" | "latency" | "errors" | "hints" | "repairs" | "storage" | "cpu" | "memory" | "connections" | "lag"} id
 * @property {"perSecond" | "slowestNode" | "asCoordinator" | "waiting" | "oneCore" | "resident" | "open"} unit
 * @property {number} [scale] the top of the axis is a round multiple of this value
 * @property {(value: number | null | undefined) => string} format
 * @property {Series[]} series
 *
 * @typedef {object} Period
 * @property {number} fromMs
 * @property {number} toMs
 * @property {number} stepMs the usual distance between points
 * @property {Point[]} points
 * @property {{ timeMs: number, tone: Tone }[]} marks events that get a vertical line
 */

/** Lines are drawn in a square of this size, which is stretched over the plot. */
const SIDE = 1000;

/** @type {number | undefined} The time of the point under the cursor. */
let cursorMs;

/**
 * @param {Chart} chart
 * @param {Period} period
 */
export function chartPanel(chart, period) {
  const words = text().charts;
  const pointed = period.points.find((point) => point.time_ms === cursorMs);
  const point = pointed ?? period.points.at(-1);
  const readings = chart.series.map((it) => ({
    ...it,
    name: words.series[it.field],
    value: chart.format(point?.[it.field]),
  }));
  const legend = readings.map(({ colour, isFaint, name, value }) =>
    h(`li.chip.${colour}${isFaint ? ".faint" : ""}`, {}, name, " ", h("b", {}, value)),
  );
  const slider = point && {
    role: "slider",
    tabindex: 0,
    "aria-label": words[chart.id],
    "aria-valuemin": 0,
    "aria-valuemax": period.points.length - 1,
    "aria-valuenow": period.points.indexOf(point),
    "aria-valuetext": [timeOfDay(point.time_ms), ...readings.map((it) => `${it.name} ${it.value}`)].join(", "),
    ...cursorHandlers(period, point),
  };
  const aside = h("span.aside", {}, pointed ? timeOfDay(pointed.time_ms) : words[chart.unit]);
  const body = slider ? h("div.chart", slider, plot(chart, period, pointed)) : h("p.chart.empty", {}, words.empty);
  return panel(chart.id, words[chart.id], aside, body, h("ul.legend", {}, legend));
}

/**
 * @param {Period} period
 * @param {Point} current
 */
function cursorHandlers({ points, fromMs, toMs }, current) {
  const moveTo = (/** @type {Point | undefined} */ point) => {
    cursorMs = point?.time_ms;
    redraw();
  };
  return {
    onpointerleave: () => moveTo(undefined),
    onblur: () => moveTo(undefined),
    onpointermove: (/** @type {PointerEvent & { currentTarget: Element }} */ event) => {
      const box = /** @type {Element} */ (event.currentTarget.querySelector(".frame")).getBoundingClientRect();
      const timeMs = fromMs + ((event.clientX - box.left) / box.width) * (toMs - fromMs);
      moveTo(points.reduce((a, b) => (Math.abs(b.time_ms - timeMs) < Math.abs(a.time_ms - timeMs) ? b : a)));
    },
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      const all = points.length;
      const step = { ArrowLeft: -1, ArrowRight: 1, PageDown: -12, PageUp: 12, Home: -all, End: all }[event.key];
      if (step === undefined) return;
      event.preventDefault();
      moveTo(points[Math.min(Math.max(points.indexOf(current) + step, 0), all - 1)]);
    },
  };
}

/**
 * @param {Chart} chart
 * @param {Period} period
 * @param {Point | undefined} pointed
 */
function plot(chart, period, pointed) {
  const { fromMs, toMs, points } = period;
  const { scale = 1 } = chart;
  const highest = Math.max(...chart.series.flatMap(({ field }) => points.map((point) => point[field] ?? 0)));
  const top = scale * roundUp(highest / scale);
  const x = (/** @type {number} */ timeMs) => (timeMs - fromMs) / (toMs - fromMs);
  const y = (/** @type {number} */ value) => 1 - value / top;
  const percent = (/** @type {number} */ fraction) => `${(fraction * 100).toFixed(2)}%`;
  const vertical = (/** @type {string} */ name, /** @type {number} */ timeMs) =>
    svg(name, { x1: percent(x(timeMs)), x2: percent(x(timeMs)), y1: 0, y2: "100%" });
  const grid = [0, top / 2, top].map((value) => [
    svg("line.grid", { x1: 0, x2: "100%", y1: percent(y(value)), y2: percent(y(value)) }),
    svg("text", { x: -8, y: percent(y(value)), dy: 4, "text-anchor": "end" }, chart.format(value)),
  ]);
  const times = ticks(period).map((timeMs) =>
    svg("text", { x: percent(x(timeMs)), y: "100%", dy: 17, "text-anchor": "middle" }, minuteOfDay(timeMs)),
  );
  const lines = chart.series.map((series) => line(series, period, x, y));
  const dots = chart.series.map(({ field, colour }) => {
    const value = pointed?.[field];
    return (
      pointed &&
      value != null &&
      svg(`circle.dot.${colour}`, { cx: percent(x(pointed.time_ms)), cy: percent(y(value)), r: 3.5 })
    );
  });
  return svg(
    "svg",
    { "aria-hidden": "true" },
    svg("rect.frame", { width: "100%", height: "100%" }),
    svg("g", {}, grid),
    svg("g", {}, times),
    svg(
      "g",
      {},
      period.marks.map((mark) => vertical(`line.mark.${mark.tone}`, mark.timeMs)),
    ),
    svg("svg", { viewBox: `0 0 ${SIDE} ${SIDE}`, preserveAspectRatio: "none" }, lines),
    pointed && vertical("line.cursor", pointed.time_ms),
    dots,
  );
}

/**
 * Draws one series. The line has a gap where a value or a point is missing.
 * @param {Series} series
 * @param {Period} period
 * @param {(timeMs: number) => number} x
 * @param {(value: number) => number} y
 */
function line({ field, colour, isFaint }, { points, stepMs }, x, y) {
  /** @type {number[][][]} */
  const runs = [];
  let lastMs = -Infinity;
  for (const point of points) {
    const value = point[field];
    if (value === null) continue;
    if (point.time_ms - lastMs > 2 * stepMs) runs.push([]);
    runs.at(-1)?.push([x(point.time_ms), y(value)].map((fraction) => Math.round(fraction * SIDE * 10) / 10));
    lastMs = point.time_ms;
  }
  // `h0` makes a run of one point visible as a dot.
  const strokes = runs.map((run) => `M${run.join("L")}h0`);
  const areas = runs.map((run, at) => `${strokes[at]}V${SIDE}H${run[0][0]}Z`);
  return svg(
    `g.${colour}${isFaint ? ".faint" : ""}`,
    {},
    !isFaint && svg("path.area", { d: areas.join("") }),
    svg("path.line", { d: strokes.join("") }),
  );
}

/**
 * Returns the top of the scale: a round number whose half is also round.
 * @param {number} highest
 */
function roundUp(highest) {
  if (highest <= 2) return 2;
  if (highest <= 4) return 4;
  const power = 10 ** Math.floor(Math.log10(highest));
  return power * ([1.2, 1.6, 2, 3, 4, 6, 8].find((factor) => factor * power >= highest) ?? 10);
}

/**
 * Returns up to six round times within the period.
 * @param {Period} period
 */
function ticks({ fromMs, toMs }) {
  const minutes = [1, 2, 5, 10, 15].find((step) => (toMs - fromMs) / (step * 60_000) <= 5) ?? 15;
  const times = [];
  for (let time = Math.ceil(fromMs / (minutes * 60_000)) * minutes * 60_000; time <= toMs; time += minutes * 60_000) {
    times.push(time);
  }
  return times;
}
