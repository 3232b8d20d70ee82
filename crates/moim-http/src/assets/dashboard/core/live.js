// Follows the server's stream of overviews, and collects the last hour of history from it.

import { Problem, RETRY_MS, request, urlOf } from "./api.js";
import { redraw } from "./redraw.js";

const HOUR_MS = 3_600_000;
const EVENTS_MAX = 1000;

/** A stream that is silent for this much longer than its interval is opened again. */
const SILENCE_MS = 20_000;

/** Each overview has a minute of history. After a longer gap than this, the whole history is requested again. */
const GAP_MS_MAX = 45_000;

export const live = {
  /** @type {Overview | undefined} */
  overview: undefined,
  /** @type {Problem | undefined} The reason why the overview is out of date. */
  problem: undefined,
  /** @type {Point[]} Oldest first. */
  points: [],
  /** @type {ClusterEvent[]} Oldest first. */
  events: [],
};

/** @type {EventSource | undefined} */
let source;
let timer = 0;
let hasHistory = false;

/** Opens the stream. It is closed while the page is hidden, so that the servers do no work for it. */
export function connect() {
  document.addEventListener("visibilitychange", open);
  open();
}

function open() {
  close();
  if (document.hidden) return;
  source = new EventSource(urlOf("/v1/cluster/live"));
  source.addEventListener("overview", (event) => {
    receive(JSON.parse(event.data));
    expectEvent();
  });
  source.addEventListener("error", recover);
  expectEvent();
}

function close() {
  source?.close();
  source = undefined;
  clearTimeout(timer);
}

function expectEvent() {
  clearTimeout(timer);
  timer = setTimeout(
    () => {
      live.problem = new Problem(0, "");
      open();
    },
    SILENCE_MS + (live.overview?.interval_ms ?? 0),
  );
}

/** A stream does not say why it failed, so a plain request finds out. That also works if all streams are taken. */
async function recover() {
  close();
  const { data, problem } = await request("/v1/cluster");
  if (source) return;
  if (data) receive(data);
  live.problem = problem;
  redraw();
  clearTimeout(timer);
  if (problem?.status !== 401) timer = setTimeout(open, problem?.retryMs ?? RETRY_MS);
}

/** @param {Overview} overview */
function receive(overview) {
  if (overview.time_ms - (live.overview?.time_ms ?? 0) > GAP_MS_MAX) hasHistory = false;
  live.overview = overview;
  live.problem = undefined;
  add(overview.recent);
  if (hasHistory) return;
  hasHistory = true;
  request("/v1/cluster/history").then(({ data }) => {
    if (data) add(data);
    else hasHistory = false;
  });
}

/** @param {ClusterHistory} history */
function add(history) {
  const now = live.overview?.time_ms ?? 0;
  const points = new Map(live.points.map((point) => [point.time_ms, point]));
  for (const point of history.points) {
    // A node that has gone down takes its history with it, so the point with more nodes is the better one.
    if (point.nodes >= (points.get(point.time_ms)?.nodes ?? 0)) points.set(point.time_ms, point);
  }
  live.points = [...points.values()].filter((point) => Math.abs(now - point.time_ms) <= HOUR_MS).sort(byTime);
  const events = new Map([...live.events, ...history.events].map((event) => [JSON.stringify(event), event]));
  const sorted = [...events.values()].sort(byTime);
  const newest = (/** @type {boolean} */ isLocal) => sorted.filter((it) => it.local === isLocal).slice(-EVENTS_MAX);
  live.events = [...newest(false), ...newest(true)].sort(byTime);
  redraw();
}

/**
 * @param {{ time_ms: number }} a
 * @param {{ time_ms: number }} b
 */
function byTime(a, b) {
  return a.time_ms - b.time_ms;
}
