// The namespaces with their settings and sizes, and the most requested keys and partitions.

import { poll } from "../core/api.js";
import { fromBase64, toBytes } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { compact, duration, NONE, number, percent, size } from "../core/format.js";
import { keyLink } from "../core/route.js";
import { describeCopies } from "../parts/copies.js";
import { nodeNames } from "../parts/members.js";
import { table } from "../parts/table.js";
import { inlineText, keyName } from "../parts/user-text.js";
import { badge, loaded, meter, note, panel } from "../parts/widgets.js";
import { lookUp, text } from "../text/index.js";
import { figureColumn, limit, trafficColumns } from "./limits.js";

/** @typedef {{ first: Namespace, last: Namespace, figures: NamespaceFigures, inSplit: string }} Row One or more namespaces. */

const UNUSED = { keys: 0, bytes: 0, requests: 0, hits: 0, misses: 0, evictions: 0, rejections: 0 };

/** @returns {import("../core/api.js").Resource<Namespaces>} */
export function pollNamespaces() {
  return poll("/v1/namespaces", 5000);
}

/** @param {Overview} overview */
export function namespacesView(overview) {
  const words = text().namespaces;
  /** @type {import("../core/api.js").Resource<Hot>} */
  const hot = poll("/v1/hot", overview.interval_ms);
  const list = loaded(pollNamespaces(), (all) => [
    table({ id: "namespaces", label: words.title, limit: 20 }, columns(overview), rows(all)),
    note(words.note),
  ]);
  const period = () => h("span.aside", {}, text().hot.note);
  return [
    panel("list", words.title, null, list),
    panel("hot", text().hot.keys, period(), loaded(hot, hotKeys)),
    panel("partitions", text().hot.partitions, period(), loaded(hot, hotPartitions)),
  ];
}

/**
 * Consecutive numbered namespaces share a row if they are unused and have the same settings.
 * @param {Namespaces} list
 */
function rows(list) {
  const settings = (/** @type {Namespace} */ namespace) => JSON.stringify({ ...namespace, name: "" });
  /** @type {Row[]} */
  const all = [];
  for (const namespace of list.namespaces) {
    const { name } = namespace;
    const figures = Object.hasOwn(list.figures, name) ? list.figures[name] : UNUSED;
    const row = all.at(-1);
    const isNext = row && row.last.name !== "0" && name === String(Number(row.last.name) + 1);
    if (isNext && figures === UNUSED && row.figures === UNUSED && settings(namespace) === settings(row.last)) {
      row.last = namespace;
    } else {
      all.push({ first: namespace, last: namespace, figures, inSplit: list.in_split[name] });
    }
  }
  return all;
}

/**
 * @param {Overview} overview
 * @returns {import("../parts/table.js").Column<Row>[]}
 */
function columns(overview) {
  const words = text().namespaces;
  const name = (/** @type {Row} */ { first, last }) =>
    first === last
      ? h("a", { href: keyLink(first.name) }, inlineText(first.name))
      : inlineText(`${first.name}–${last.name}`);
  const copies = (/** @type {Row} */ { first }) => {
    const counts = overview.status.redundancy.find((group) => group.namespaces.includes(first.name));
    const described = counts && describeCopies(counts);
    return described ? [badge(described.tone, described.value), h("small", {}, described.detail)] : NONE;
  };
  return [
    { title: words.name, sortKey: (row) => row.first.name, cell: name },
    { title: words.inSplit, cell: guarantees },
    figureColumn(text().nodes.keys, "keys", number),
    figureColumn(words.size, "bytes", size),
    { title: text().limits.limit, cell: limit },
    { title: text().tiles.copies, cell: copies },
    {
      title: "N · R / W",
      cell: ({ first }) => [
        [first.n, first.next_n].flatMap(copiesInWords).join(" → "),
        h("small", {}, ifAvailable(first, `${first.r} / ${first.w}`)),
      ],
    },
    { title: words.ttl, cell: ({ first }) => (first.ttl_ms === null ? NONE : duration(first.ttl_ms)) },
    ...trafficColumns(),
  ];
}

/** @param {Row} row */
function guarantees({ first, inSplit }) {
  const words = text().namespaces;
  const details = [];
  if (first.mode === "available") details.push(lookUp(words.conflicts, first.conflict) ?? first.conflict);
  if (first.key_by_key ?? first.when_full === "evict") details.push(words.keyByKey);
  if (first.read_leases) details.push(words.readLeases);
  return [lookUp(words.splits, inSplit) ?? inSplit, details.map((detail) => h("small", {}, detail))];
}

/**
 * Hides a setting that a consistent namespace does not have.
 * @param {Namespace} namespace
 * @param {string} setting
 */
function ifAvailable({ mode }, setting) {
  return mode === "available" ? setting : NONE;
}

/** @param {Namespace["next_n"]} copies */
function copiesInWords(copies) {
  if (copies === undefined) return [];
  if (typeof copies === "number") return [String(copies)];
  return [
    Object.entries(copies)
      .map(([centre, count]) => `${centre}: ${count}`)
      .join(", "),
  ];
}

/**
 * @template {HotItem} Item
 * @param {string} label
 * @param {import("../parts/table.js").Column<Item>[]} names the columns that identify an item
 * @param {Item[]} items
 */
function hotTable(label, names, items) {
  if (items.length === 0) return h("p.empty", {}, text().hot.empty);
  const share = (/** @type {Item} */ item) =>
    h("span.gauge", {}, meter(item.share / items[0].share, "c2"), percent(item.share));
  /** @type {import("../parts/table.js").Column<Item>[]} */
  const figures = [
    { title: text().nodes.requests, isNumber: true, cell: (item) => compact(item.operations_per_second) },
    { title: text().nodes.share, cell: share },
    { title: text().hot.owners, cell: (item) => nodeNames(item.owners) },
  ];
  return table({ id: label, label, limit: 5 }, [...names, ...figures], items);
}

/** @param {Hot} hot */
function hotKeys({ keys }) {
  const name = (/** @type {Hot["keys"][number]} */ { namespace, key, key_base64, key_bytes, cut }) => {
    const bytes = key === undefined ? fromBase64(key_base64 ?? "") : toBytes(key);
    // Only the beginning of a long key is known, so it cannot be inspected.
    if (cut) return h("span.key", {}, inlineText(bytes, key_bytes));
    return h("a.key", { href: keyLink(namespace, bytes) }, keyName(bytes));
  };
  const namespace = (/** @type {Hot["keys"][number]} */ key) => inlineText(key.namespace);
  return hotTable(
    text().hot.keys,
    [
      { title: text().hot.key, cell: name },
      { title: text().namespaces.name, cell: namespace },
    ],
    keys,
  );
}

/** @param {Hot} hot */
function hotPartitions({ partitions }) {
  return hotTable(
    text().hot.partitions,
    [{ title: text().hot.partition, cell: (item) => String(item.partition) }],
    partitions,
  );
}
