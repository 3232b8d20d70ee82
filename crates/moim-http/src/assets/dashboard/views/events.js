// The log of events, newest first.

import { h } from "../core/dom.js";
import { moment, number } from "../core/format.js";
import { live } from "../core/live.js";
import { nodeName } from "../parts/members.js";
import { table } from "../parts/table.js";
import { inlineText } from "../parts/user-text.js";
import { choice, panel } from "../parts/widgets.js";
import { lookUp, text } from "../text/index.js";

/** @type {[Tone, string[]][]} */
const TONES = [
  ["bad", ["node-down", "halted", "disk-full"]],
  ["warn", ["node-suspect", "node-stopping", "hints-kept", "refill-started"]],
  ["good", ["node-up", "node-joined", "disk-recovered", "refill-ended", "hints-delivered"]],
];

/** The events that also occur in a healthy cluster under load. */
const ROUTINE = ["read-repair", "anti-entropy", "retries-delivered"];

/** @type {"all" | "cluster" | "local"} */
let filter = "all";

/**
 * @param {ClusterEvent} event
 * @returns {Tone}
 */
export function toneOfEvent({ kind, local }) {
  return TONES.find(([, kinds]) => kinds.includes(kind))?.[0] ?? (local ? "muted" : "info");
}

/** @param {Overview} overview */
export function eventsPanel(overview) {
  const words = text().events;
  const events = summed(live.events).filter((event) => filter === "all" || event.local === (filter === "local"));
  /** @type {[typeof filter, string][]} */
  const options = [
    ["all", words.all],
    ["cluster", words.cluster],
    ["local", words.local],
  ];
  const filters = choice(words.filter, options, filter, (value) => {
    filter = value;
  });
  /** @type {import("../parts/table.js").Column<ClusterEvent>[]} */
  const columns = [
    { title: words.time, cell: (event) => moment(event.time_ms) },
    { title: words.subject, cell: (event) => subject(event, overview) },
    { title: words.event, cell: (event) => h(`span.chip.round.${toneOfEvent(event)}`, {}, describe(event)) },
  ];
  const list = events.length > 0 && table({ id: "events", label: words.title, limit: 12 }, columns, events);
  return panel("events", words.title, filters, list || h("p.empty", {}, words.empty));
}

/**
 * Returns the events, newest first. A node's routine events of one kind are summed until another event intervenes.
 * @param {ClusterEvent[]} events
 */
function summed(events) {
  /** @type {Map<string, ClusterEvent>} */
  const sums = new Map();
  const rows = [];
  for (const event of events.toReversed()) {
    const key = `${event.kind} ${event.node}`;
    const sum = sums.get(key);
    if (sum) {
      sum.count = (sum.count ?? 0) + (event.count ?? 0);
      continue;
    }
    const row = { ...event };
    rows.push(row);
    if (ROUTINE.includes(event.kind)) sums.set(key, row);
    else sums.clear();
  }
  return rows;
}

/**
 * @param {ClusterEvent} event
 * @param {Overview} overview
 */
function subject({ node, namespace }, { members }) {
  if (namespace !== undefined) return inlineText(namespace);
  if (node === undefined) return text().events.cluster;
  const address = members.find(({ seen }) => seen.node === node)?.seen.addresses.http;
  return [nodeName(node), h("span.address", {}, address)];
}

/** @param {ClusterEvent} event */
function describe({ kind, count }) {
  return lookUp(text().events.kinds, kind)?.(number(count)) ?? kind;
}
