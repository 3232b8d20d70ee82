// The namespaces with their settings and sizes, and the most requested keys and partitions.

import { poll } from "../core/api.js";
import { fromBase64, toBytes, toPercent } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { compact, duration, NONE, number, percent, size } from "../core/format.js";
import { keyLink } from "../core/route.js";
import { describeCopies } from "../parts/copies.js";
import { nodeNames } from "../parts/members.js";
import { table } from "../parts/table.js";
import { inlineText } from "../parts/user-text.js";
import { badge, loaded, meter, note, panel } from "../parts/widgets.js";
import { lookUp, text } from "../text/index.js";
import { limitsTable } from "./limits.js";

/** @typedef {{ first: Namespace, last: Namespace, usage: Usage | undefined, isLoading: boolean }} Row One or more namespaces. */

/** Counting the keys of a namespace involves every node, so the view counts about one namespace in this time. */
const COUNT_MS = 500;

/** @returns {import("../core/api.js").Resource<Namespaces>} */
export function pollNamespaces() {
  return poll("/v1/namespaces", 5000);
}

/** @param {Overview} overview */
export function namespacesView(overview) {
  const words = text().namespaces;
  /** @type {import("../core/api.js").Resource<Hot>} */
  const hot = poll("/v1/hot", overview.interval_ms);
  const list = loaded(pollNamespaces(), ({ namespaces }) => [
    table({ id: "namespaces", label: words.title, limit: 20 }, columns(overview), rows(namespaces, overview)),
    note(words.note),
  ]);
  const period = () => h("span.aside", {}, text().hot.note);
  return [
    panel("list", words.title, null, list),
    panel("limits", text().limits.title, null, loaded(pollNamespaces(), limitsTable)),
    panel("hot", text().hot.keys, period(), loaded(hot, hotKeys)),
    panel("partitions", text().hot.partitions, period(), loaded(hot, hotPartitions)),
  ];
}

/**
 * Consecutive numbered namespaces share a row if they are empty and have the same settings.
 * @param {Namespace[]} namespaces
 * @param {Overview} overview
 */
function rows(namespaces, overview) {
  const maxAgeMs = (Math.max(namespaces.length, 10) * COUNT_MS * overview.interval_ms) / 2000;
  const settings = (/** @type {Namespace} */ namespace) => JSON.stringify({ ...namespace, name: "" });
  const count = (/** @type {Namespace} */ { name }) => poll(`/v1/usage/${toPercent(toBytes(name))}`, maxAgeMs);
  // Requests start in the order of these calls. The numbered namespaces after 0 are usually empty, so they come last.
  for (const namespace of namespaces) if (!Number(namespace.name)) count(namespace);
  /** @type {Row[]} */
  const all = [];
  for (const namespace of namespaces) {
    /** @type {import("../core/api.js").Resource<Usage>} */
    const { data: usage, problem } = count(namespace);
    const isLoading = !usage && !problem;
    const row = all.at(-1);
    const isNext = row && row.last.name !== "0" && namespace.name === String(Number(row.last.name) + 1);
    if (isNext && !usage?.keys && !row.usage?.keys && settings(namespace) === settings(row.last)) {
      row.last = namespace;
      row.usage = usage && row.usage;
      row.isLoading ||= isLoading;
    } else {
      all.push({ first: namespace, last: namespace, usage, isLoading });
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
    return described ? [badge(described.tone, described.value), h("span.address", {}, described.detail)] : NONE;
  };
  return [
    { title: words.name, sortKey: (row) => row.first.name, cell: name },
    {
      title: text().nodes.keys,
      isNumber: true,
      sortKey: (row) => row.usage?.keys ?? -1,
      cell: (row) => (row.isLoading ? text().loading : number(row.usage?.keys)),
    },
    {
      title: words.size,
      isNumber: true,
      sortKey: (row) => row.usage?.bytes ?? -1,
      cell: (row) => (row.isLoading ? "" : size(row.usage?.bytes)),
    },
    { title: "N", cell: ({ first }) => [first.n, first.next_n].flatMap(copiesInWords).join(" → ") },
    { title: words.mode, cell: ({ first }) => lookUp(words.modes, first.mode) ?? first.mode },
    { title: "R", cell: ({ first }) => ifAvailable(first, first.r) },
    { title: "W", cell: ({ first }) => ifAvailable(first, first.w) },
    {
      title: words.conflict,
      cell: ({ first }) => ifAvailable(first, lookUp(words.conflicts, first.conflict) ?? first.conflict),
    },
    { title: words.sloppy, cell: ({ first }) => ifAvailable(first, first.sloppy ? words.yes : words.no) },
    { title: words.ttl, cell: ({ first }) => (first.ttl_ms === null ? NONE : duration(first.ttl_ms)) },
    { title: text().tiles.copies, cell: copies },
  ];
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
  const name = (/** @type {Hot["keys"][number]} */ { namespace, key, key_base64, cut }) => {
    const bytes = key === undefined ? fromBase64(key_base64 ?? "") : toBytes(key);
    // Only the beginning of a long key is known, so it cannot be inspected.
    if (cut) return h("span.key", {}, inlineText(bytes), "…");
    return h(
      "a.key",
      { href: keyLink(namespace, bytes) },
      bytes.length > 0 ? inlineText(bytes) : text().inspector.emptyKey,
    );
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
