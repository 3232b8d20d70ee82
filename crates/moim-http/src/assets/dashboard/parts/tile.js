// A key figure with its label.

import { h } from "../core/dom.js";

/**
 * @param {string} id
 * @param {string} label
 * @param {string} value
 * @param {string} detail
 * @param {Tone | false} [tone]
 */
export function tile(id, label, value, detail, tone) {
  const figure = h(tone ? `dd.figure.toned.${tone}` : "dd.figure", { id: `tile-${id}` }, value);
  return h("div.panel", {}, h("dt", {}, label), figure, h("dd", {}, detail));
}
