// The page of one node: its figures, the charts of its server, and its slow commands.

import { poll } from "../core/api.js";
import { h } from "../core/dom.js";
import { compact, duration, NONE, number, percent, size } from "../core/format.js";
import { currentRoute } from "../core/route.js";
import { buildOf, placeOf, shortName, stateBadge, stateOf } from "../parts/members.js";
import { tile } from "../parts/tile.js";
import { inlineText } from "../parts/user-text.js";
import { facts, loaded, message, note, panel } from "../parts/widgets.js";
import { text } from "../text/index.js";
import { historySection } from "./history.js";
import { slowLogPanel } from "./slow-log.js";

const HISTORY_MS = 10_000;

/** @param {Overview} overview */
export function nodeView(overview) {
  const words = text().node;
  const { node = "" } = currentRoute();
  const member = overview.members.find(({ seen }) => seen.node.startsWith(node));
  if (!member) return h("p.empty", {}, text().nodes.noMatch);
  const { seen, report } = member;
  const shards = overview.members.filter((it) => it.seen.addresses.http === seen.addresses.http);
  const details = facts([
    ["ID", h("code", {}, seen.node)],
    [text().nodes.zone, inlineText(placeOf(seen, overview))],
    [text().nodes.version, report && buildOf(report)],
    [words.uptime, report && duration(report.uptime_ms)],
    ["Redis", seen.addresses.redis],
    ["HTTP", seen.addresses.http],
    [words.peer, seen.addresses.peer],
  ]);
  const head = panel(
    "node",
    `${text().nodes.node} ${shortName(seen.node)}`,
    stateBadge(stateOf(member, overview)),
    details,
    report?.reason && note(message(report.reason)),
    shards.length > 1 && note(words.shared(number(shards.length))),
  );
  if (!report) return [head, h("p.empty", {}, words.noReport)];
  /** @type {import("../core/api.js").Resource<ClusterHistory>} */
  const history = poll(`/v1/cluster/history?node=${seen.node}`, HISTORY_MS);
  const cores = shards.map((it) => it.report?.local.cpu_cores).find((it) => it != null);
  return [
    head,
    tiles(report.local, cores),
    loaded(history, ({ points }) => historySection(overview, points, false)),
    slowLogPanel(overview, seen.node),
  ];
}

/**
 * @param {Local} local
 * @param {number | undefined} cores
 */
function tiles(local, cores) {
  const { charts, node, nodes, tiles: words } = text();
  const { reads_per_second: reads, writes_per_second: writes, failures_per_second: failures } = local;
  return h(
    "dl.tiles",
    {},
    tile("cpu", charts.cpu, cores === undefined ? NONE : percent(cores), charts.oneCore),
    tile("memory", charts.memory, size(local.memory_bytes || null), node.cache(size(local.cache_bytes))),
    tile("connections", charts.connections, compact(local.connections), charts.series.connections),
    tile("requests", words.requests, compact(reads + writes), words.readsAndWrites(compact(reads), compact(writes))),
    tile("errors", words.errors, compact(failures), words.lastSeconds, failures > 0 && "bad"),
    tile("disk", nodes.tables, size(local.disk_bytes), nodes.free(size(local.disk_available_bytes))),
    tile("hints", words.hints, compact(local.hints), words.hintsNote, local.hints > 0 && "warn"),
  );
}
