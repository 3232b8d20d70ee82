// The columns with a namespace's limit, and its hits, evictions and rejections.

import { h } from "../core/dom.js";
import { compact, NONE, percent, size } from "../core/format.js";
import { meter } from "../parts/widgets.js";
import { lookUp, text } from "../text/index.js";

/** @typedef {{ first: Namespace, figures: NamespaceFigures }} Row */

/** A namespace that rejects writes is highlighted from this fraction of its limit. */
const NEARLY_FULL = 0.8;

/**
 * @param {string} title
 * @param {keyof NamespaceFigures} name
 * @param {(value: number) => string} [format]
 * @returns {import("../parts/table.js").Column<Row>}
 */
export function figureColumn(title, name, format = compact) {
  return { title, isNumber: true, sortKey: (row) => row.figures[name], cell: (row) => format(row.figures[name]) };
}

export function trafficColumns() {
  const words = text().limits;
  return [
    figureColumn(words.requests, "requests"),
    { title: words.hitRatio, isNumber: true, cell: hitRatio },
    figureColumn(words.evictions, "evictions"),
    figureColumn(words.rejections, "rejections"),
  ];
}

/** @param {Row} row */
export function limit({ first: { max_bytes, when_full }, figures: { bytes } }) {
  const policy = lookUp(text().limits.policies, when_full ?? "") ?? NONE;
  if (!max_bytes) return policy;
  const isNearlyFull = when_full === "reject" && bytes >= NEARLY_FULL * max_bytes;
  return [meter(bytes / max_bytes, isNearlyFull ? "warn" : "c2"), h("small", {}, `${size(max_bytes)} · ${policy}`)];
}

/** @param {Row} row */
function hitRatio({ figures: { hits, misses } }) {
  return hits + misses > 0 ? percent(hits / (hits + misses)) : NONE;
}
