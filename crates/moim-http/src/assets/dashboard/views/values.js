// Shows a string, or the elements of a collection.

import { fromBase64, toBytes } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { number, size } from "../core/format.js";
import { blockText, inlineText } from "../parts/user-text.js";
import { badge, note } from "../parts/widgets.js";
import { text } from "../text/index.js";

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
  return [blockText(bytes), bytes.length < value_bytes && note(words.cut(size(bytes.length)))];
}

/** @param {Replica} replica */
export function collectionValue({ type = "", collection }) {
  if (!collection) return badge("muted", type);
  const all = elements(collection);
  return [badge("muted", `${type} · ${number(all.length)}`), elementList(all.slice(0, ELEMENTS_MAX), all.length)];
}

/**
 * @param {(Uint8Array | string)[][]} shown the first elements
 * @param {number} length the number of all elements
 */
export function elementList(shown, length) {
  const items = shown.map((parts) => h("li", {}, parts.map(inlineText)));
  const rest = length > shown.length && note(text().inspector.more(number(length - shown.length)));
  return [h("ul.value.elements", { tabindex: 0 }, items), rest];
}

/**
 * Returns each element as its parts, such as a field's name and its value.
 * @param {Collection} collection
 * @returns {(Uint8Array | string)[][]}
 */
function elements({ base64, fields = {}, items = [], members = [], scored_members = [], entries = [] }) {
  const decode = (/** @type {string} */ part) => (base64 ? fromBase64(part) : toBytes(part));
  return [
    ...Object.entries(fields).map((pair) => pair.map(decode)),
    ...[...items, ...members].map((item) => [decode(item)]),
    ...scored_members.map(({ member, score }) => [score, decode(member)]),
    ...entries.map((entry) => [entry.id, ...entry.fields.flat().map(decode)]),
  ];
}
