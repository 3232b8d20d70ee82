// The size of each namespace beside its limit, and its hits, evictions and rejections.

import { h } from "../core/dom.js";
import { compact, NONE, percent, size } from "../core/format.js";
import { table } from "../parts/table.js";
import { inlineText } from "../parts/user-text.js";
import { meter, note } from "../parts/widgets.js";
import { lookUp, text } from "../text/index.js";

/** @typedef {Namespace & NamespaceFigures} Row */

/** A namespace that rejects writes is highlighted from this fraction of its limit. */
const NEARLY_FULL = 0.8;

/** @param {Namespaces} all */
export function limitsTable({ namespaces, figures = {} }) {
  const words = text().limits;
  const rows = namespaces.filter((it) => Object.hasOwn(figures, it.name)).map((it) => ({ ...it, ...figures[it.name] }));
  const counter = (/** @type {"requests" | "evictions" | "rejections"} */ name) => ({
    title: words[name],
    isNumber: true,
    sortKey: (/** @type {Row} */ row) => row[name],
    cell: (/** @type {Row} */ row) => compact(row[name]),
  });
  /** @type {import("../parts/table.js").Column<Row>[]} */
  const columns = [
    { title: text().namespaces.name, sortKey: (row) => row.name, cell: (row) => inlineText(row.name) },
    { title: words.used, isNumber: true, sortKey: (row) => row.bytes, cell: (row) => size(row.bytes) },
    { title: words.limit, cell: limit },
    { title: words.whenFull, cell: (row) => lookUp(words.policies, row.when_full ?? "") ?? NONE },
    counter("requests"),
    { title: words.hitRatio, isNumber: true, cell: hitRatio },
    counter("evictions"),
    counter("rejections"),
  ];
  return [table({ id: "limits", label: words.title, limit: 20 }, columns, rows), note(words.note)];
}

/** @param {Row} row */
function limit({ bytes, max_bytes, when_full }) {
  if (!max_bytes) return NONE;
  const isNearlyFull = when_full === "reject" && bytes >= NEARLY_FULL * max_bytes;
  return h("span.gauge", {}, meter(bytes / max_bytes, isNearlyFull ? "warn" : "c2"), size(max_bytes));
}

/** @param {Row} row */
function hitRatio({ hits, misses }) {
  return hits + misses > 0 ? percent(hits / (hits + misses)) : NONE;
}
