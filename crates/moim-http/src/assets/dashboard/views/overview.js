// The overview: findings, key figures, charts and events.

import { poll } from "../core/api.js";
import { h } from "../core/dom.js";
import { compact, duration, moment, NONE, number } from "../core/format.js";
import { live } from "../core/live.js";
import { describeCopies } from "../parts/copies.js";
import { tile } from "../parts/tile.js";
import { note } from "../parts/widgets.js";
import { text } from "../text/index.js";
import { eventsPanel } from "./events.js";
import { findingsPanel } from "./findings.js";
import { historySection } from "./history.js";
import { brokenLinksPanel } from "./links.js";
import { pollNamespaces } from "./namespaces.js";

/** @param {Overview} overview */
export function overviewView(overview) {
  return [
    brokenLinksPanel(overview),
    findingsPanel(overview),
    tiles(overview),
    historySection(overview, live.points, true),
    eventsPanel(overview),
  ];
}

/** @param {Overview} overview */
function tiles({ status, totals, members, time_ms }) {
  const words = text().tiles;
  const { reads_per_second: reads, writes_per_second: writes, failures_per_second: failures } = totals;
  const urgency = (/** @type {{ tone: Tone }} */ { tone }) => ["bad", "warn", "good"].indexOf(tone);
  const [copies] = status.redundancy.map(describeCopies).sort((a, b) => urgency(a) - urgency(b) || a.fewest - b.fewest);
  const nodesUp = text().outOf(number(status.nodes_up), number(status.nodes));
  const silent = members.length - totals.nodes;
  const list = h(
    "dl.tiles",
    {},
    tile(
      "nodes",
      words.nodesUp,
      nodesUp,
      words.machines(number(status.machines)),
      status.nodes_up < status.nodes && "warn",
    ),
    tile("copies", words.copies, copies?.value ?? NONE, copies?.detail ?? "", copies?.tone !== "good" && copies?.tone),
    keysTile(),
    tile("requests", words.requests, compact(reads + writes), words.readsAndWrites(compact(reads), compact(writes))),
    tile("errors", words.errors, compact(failures), words.lastSeconds, failures > 0 && "bad"),
    tile("hints", words.hints, compact(totals.hints), words.hintsNote, totals.hints > 0 && "warn"),
    tile("retries", words.retries, compact(totals.write_retries), words.retriesNote),
    backupTile(time_ms),
  );
  return h("section", {}, h("h2.unseen", {}, words.title), list, silent > 0 && note(words.partial(number(silent))));
}

function keysTile() {
  const figures = pollNamespaces().data?.figures;
  const keys = figures && Object.values(figures).reduce((sum, it) => sum + it.keys, 0);
  return tile("keys", text().nodes.keys, compact(keys), text().tiles.allNamespaces);
}

/** @param {number} nowMs */
function backupTile(nowMs) {
  const words = text().tiles;
  /** @type {number | null | undefined} */
  const startedMs = poll("/v1/backup/last", 30_000).data?.started_ms;
  if (!startedMs) return tile("backup", words.backup, startedMs === null ? words.noBackup : NONE, "");
  return tile("backup", words.backup, text().gossip.ago(duration(Math.max(nowMs - startedMs, 0))), moment(startedMs));
}
