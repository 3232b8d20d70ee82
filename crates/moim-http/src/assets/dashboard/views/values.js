// Shows a string, or the elements of a collection.

import { fromBase64, toBytes, wholeLetters } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { moment, NONE, number, size } from "../core/format.js";
import { blockText, inlineText } from "../parts/user-text.js";
import { badge, note } from "../parts/widgets.js";
import { lookUp, text } from "../text/index.js";

/**
 * One element of a collection.
 * @typedef {object} Row
 * @property {(Uint8Array | string)[]} parts such as a field's name and its value
 * @property {number[]} [sizes] the whole size of each part, if the server may have cut it
 * @property {number | null} [expiresMs]
 */

const ELEMENTS_MAX = 50;

/** @param {string} words */
function placeholder(words) {
  return h("p.value.placeholder", {}, words);
}

/** @param {Version} version */
export function stringValue({ state, value, value_bytes = 0 }) {
  const words = text().inspector;
  if (state !== "value") return placeholder(words.states[state]);
  if (value === undefined) return placeholder(words.hiddenValue);
  if (value === "") return placeholder(words.emptyValue);
  const bytes = fromBase64(value);
  if (bytes.length >= value_bytes) return blockText(bytes);
  return [blockText(wholeLetters(bytes)), note(words.cut(size(bytes.length)))];
}

/** @param {Replica} replica */
export function collectionValue({ type = "", collection }) {
  if (!collection) return badge("muted", type);
  const all = elements(collection);
  return [
    badge("muted", `${type} · ${number(all.length)}`),
    elementTable(type, all.slice(0, ELEMENTS_MAX), all.length),
  ];
}

/**
 * The first elements of a large collection.
 * @param {string} type
 * @param {Preview} preview
 */
export function previewValue(type, { length, elements, parts_bytes, fields_expire_ms }) {
  const rows = elements.map((parts, at) => ({
    parts: parts.map(fromBase64),
    sizes: parts_bytes[at],
    expiresMs: fields_expire_ms[at],
  }));
  return elementTable(type, rows, length);
}

/**
 * @param {string} type
 * @param {Row[]} rows the first elements
 * @param {number} length the number of all elements
 */
function elementTable(type, rows, length) {
  const words = text().inspector;
  const hasExpiry = rows.some((row) => row.expiresMs);
  const headings = [...(lookUp(words.parts, type) ?? []), ...(hasExpiry ? [words.expires] : [])];
  const body = rows.map(({ parts, sizes, expiresMs }) => {
    // The fields of a stream's entry share a cell.
    const [first, ...others] = parts.map((part, at) => inlineText(part, sizes?.[at]));
    const cells = [first, others.length > 0 && others, hasExpiry && (expiresMs ? moment(expiresMs) : NONE)];
    return h(
      "tr",
      {},
      cells.map((cell) => cell && h("td", {}, cell)),
    );
  });
  const head = h(
    "tr",
    {},
    headings.map((heading) => h("th", { scope: "col" }, heading)),
  );
  const table = h("table", {}, h("thead", {}, head), h("tbody", {}, body));
  const rest = length > rows.length && note(words.more(number(length - rows.length)));
  return [h("div.value.elements", { tabindex: 0 }, table), rest];
}

/**
 * @param {Collection} collection
 * @returns {Row[]}
 */
function elements({
  base64,
  fields = {},
  fields_expire_ms = {},
  items = [],
  members = [],
  scored_members = [],
  entries = [],
}) {
  const decode = (/** @type {string} */ part) => (base64 ? fromBase64(part) : toBytes(part));
  return [
    ...Object.entries(fields).map((pair) => ({
      parts: pair.map(decode),
      expiresMs: lookUp(fields_expire_ms, pair[0]),
    })),
    ...[...items, ...members].map((item) => ({ parts: [decode(item)] })),
    ...scored_members.map(({ member, score }) => ({ parts: [decode(member), score] })),
    ...entries.map((entry) => ({ parts: [entry.id, ...entry.fields.flat().map(decode)] })),
  ];
}
