// The overview: findings, key figures, charts and events.

import { h } from "../core/dom.js";
import { compact, NONE, number } from "../core/format.js";
import { describeCopies } from "../parts/copies.js";
import { note } from "../parts/widgets.js";
import { text } from "../text/index.js";
import { eventsPanel } from "./events.js";
import { findingsPanel } from "./findings.js";
import { historySection } from "./history.js";

/** @param {Overview} overview */
export function overviewView(overview) {
  return [findingsPanel(overview), tiles(overview), historySection(overview), eventsPanel(overview)];
}

/** @param {Overview} overview */
function tiles({ status, totals, members }) {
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
    tile("requests", words.requests, compact(reads + writes), words.readsAndWrites(compact(reads), compact(writes))),
    tile("errors", words.errors, compact(failures), words.lastSeconds, failures > 0 && "bad"),
    tile("hints", words.hints, compact(totals.hints), words.hintsNote, totals.hints > 0 && "warn"),
    tile("retries", words.retries, compact(totals.write_retries), words.retriesNote),
  );
  return h("section", {}, h("h2.unseen", {}, words.title), list, silent > 0 && note(words.partial(number(silent))));
}

/**
 * @param {string} id
 * @param {string} label
 * @param {string} value
 * @param {string} detail
 * @param {Tone | false} [tone]
 */
function tile(id, label, value, detail, tone) {
  const figure = h(tone ? `dd.figure.toned.${tone}` : "dd.figure", { id: `tile-${id}` }, value);
  return h("div.panel", {}, h("dt", {}, label), figure, h("dd", {}, detail));
}
