// The view of the nodes: the ring, a running change, each node's figures, and gossip.

import { h } from "../core/dom.js";
import { compact, duration, NONE, number, percent, size } from "../core/format.js";
import { redraw } from "../core/redraw.js";
import {
  dashboardOf,
  nodeName,
  nodeNames,
  placeOf,
  stateAgeMs,
  stateBadge,
  stateOf,
  stateRank,
} from "../parts/members.js";
import { table } from "../parts/table.js";
import { inlineText } from "../parts/user-text.js";
import { badge, meter, note, panel } from "../parts/widgets.js";
import { lookUp, text } from "../text/index.js";
import { translate } from "../text/messages.js";
import { changePanel } from "./change.js";
import { linksPanel } from "./links.js";
import { ringPanel } from "./ring.js";
import { zonesPanel } from "./zones.js";

/** @typedef {import("../parts/table.js").Column<Member>} Column */

/** A table shows this many nodes at first. A larger cluster also gets a filter. */
const ROWS_MAX = 12;

let filter = "";

/** @param {Overview} overview */
export function nodesView(overview) {
  const words = text().nodes;
  const isLarge = overview.members.length > ROWS_MAX;
  const members = overview.members.filter(({ seen }) => {
    const names = [seen.node, seen.addresses.http, seen.dc, seen.zone];
    return !isLarge || names.some((name) => name.toLowerCase().includes(filter.trim().toLowerCase()));
  });
  // In a large cluster, the nodes that need attention must be among the first rows.
  if (isLarge) members.sort((a, b) => stateRank(stateOf(a, overview)) - stateRank(stateOf(b, overview)));
  const list = table({ id: "nodes", label: words.title, limit: ROWS_MAX }, nodeColumns(overview), members);
  const gossip = table({ id: "gossip", label: text().gossip.title, limit: ROWS_MAX }, gossipColumns(overview), members);
  return [
    changePanel(overview),
    ringPanel(overview),
    zonesPanel(overview),
    panel(
      "list",
      words.title,
      isLarge && filterField(),
      members.length > 0 ? list : h("p.empty", {}, words.noMatch),
      note(words.note),
    ),
    linksPanel(overview),
    panel("gossip", text().gossip.title, null, gossip, note(text().gossip.note)),
  ];
}

function filterField() {
  const label = text().nodes.filter;
  const oninput = (/** @type {{ target: HTMLInputElement }} */ event) => {
    filter = event.target.value;
    redraw();
  };
  return h("input", { type: "search", placeholder: label, "aria-label": label, value: filter, oninput });
}

/**
 * A column for a figure that the node reports about itself.
 * @param {string} title
 * @param {(local: Local) => number | null} figure
 * @param {(value: number) => string} [format]
 * @returns {Column}
 */
function figureColumn(title, figure, format = compact) {
  const figureOf = (/** @type {Member} */ { report }) => (report ? figure(report.local) : null);
  const cell = (/** @type {Member} */ member) => {
    const value = figureOf(member);
    return value === null ? NONE : format(value);
  };
  return { title, isNumber: true, cell, sortKey: (member) => figureOf(member) ?? -1 };
}

/**
 * @param {Overview} overview
 * @returns {Column[]}
 */
function nodeColumns(overview) {
  const words = text().nodes;
  const place = (/** @type {Member} */ { seen }) => placeOf(seen, overview);
  return [
    { title: words.node, sortKey: ({ seen }) => seen.node, cell: identity },
    { title: words.state, sortKey: (it) => stateRank(stateOf(it, overview)), cell: (it) => state(it, overview) },
    figureColumn(
      "p99",
      (local) => local.p99_ms,
      (ms) => (ms === 0 ? "< 1 ms" : `${number(ms)} ms`),
    ),
    {
      title: words.disk,
      sortKey: ({ report }) => -usedShare(report?.local),
      cell: (it) => disk(it, overview),
    },
    { title: words.zone, sortKey: place, cell: (it) => inlineText(place(it)) },
    { title: words.share, isNumber: true, sortKey: ({ seen }) => seen.share, cell: ({ seen }) => percent(seen.share) },
    figureColumn(words.keys, (local) => local.keys ?? local.keys_estimate),
    figureColumn(words.requests, (local) => local.reads_per_second + local.writes_per_second),
    figureColumn(text().charts.cpu, (local) => local.cpu_cores, percent),
    figureColumn(text().charts.memory, (local) => local.memory_bytes || null, size),
    figureColumn(text().tiles.hints, (local) => local.hints),
    figureColumn(text().tiles.retries, (local) => local.tasks),
    { title: words.repair, cell: ({ report }) => repair(report?.local) },
    {
      title: words.version,
      sortKey: ({ seen, report }) => `${report?.version} ${seen.peer_protocol}`,
      cell: ({ seen, report }) => [report?.version ?? NONE, h("small", {}, report?.commit ?? seen.peer_protocol)],
    },
  ];
}

/** @param {Member} member */
function identity(member) {
  const { node, self, addresses } = member.seen;
  const address = self ? addresses.http : h("a", { href: dashboardOf(member) }, addresses.http);
  return [nodeName(node), h("small", {}, address), self && h("small", {}, text().nodes.self)];
}

/**
 * @param {Member} member
 * @param {Overview} overview
 */
function state(member, overview) {
  const ageMs = stateAgeMs(member, stateOf(member, overview));
  const since = ageMs != null && h("small", {}, duration(Math.round(ageMs / 1000) * 1000));
  return h(
    "span",
    { title: member.report?.reason && translate(member.report.reason) },
    stateBadge(stateOf(member, overview)),
    since,
  );
}

/** @param {Local | undefined} local */
function usedShare(local) {
  return local?.disk_size_bytes ? 1 - local.disk_available_bytes / local.disk_size_bytes : 0;
}

/**
 * @param {Member} member
 * @param {Overview} overview
 */
function disk({ seen, report }, { findings }) {
  const local = report?.local;
  if (!local?.disk_size_bytes) return NONE;
  const isFull = local.disk_room === "low" || local.disk_room === "exhausted";
  const hasFinding = findings.some((it) => it.check === "disk" && it.server === seen.addresses.http);
  const free = text().nodes.free(size(local.disk_available_bytes));
  return [
    meter(usedShare(local), isFull ? "bad" : hasFinding ? "warn" : "info"),
    h(isFull ? "small.toned.bad" : "small", {}, free),
  ];
}

/** @param {Local | undefined} local */
function repair(local) {
  const words = text().nodes;
  const transfer = local?.transfers[0];
  if (!transfer) return local?.exchanged_keys == null ? NONE : words.repaired(compact(local.exchanged_keys));
  const name = lookUp(words.transfers, transfer.reason) ?? transfer.reason;
  return [badge(transfer.stalled ? "warn" : "info", name), h("small", {}, text().change.left(compact(transfer.left)))];
}

/**
 * @param {Overview} overview
 * @returns {Column[]}
 */
function gossipColumns(overview) {
  const words = text().gossip;
  return [
    { title: text().nodes.node, cell: ({ seen }) => nodeName(seen.node) },
    { title: text().nodes.state, cell: (member) => stateBadge(stateOf(member, overview)) },
    { title: words.heartbeat, isNumber: true, cell: ({ seen }) => number(seen.heartbeat) },
    { title: words.age, isNumber: true, cell: ({ seen }) => words.ago(duration(seen.heartbeat_age_ms)) },
    { title: words.phi, isNumber: true, sortKey: ({ seen }) => seen.phi, cell: ({ seen }) => number(seen.phi) },
    { title: words.reporters, cell: ({ seen }) => nodeNames(seen.reporters) },
  ];
}
