// Small elements that all views use.

import { h, svg } from "../core/dom.js";
import { number } from "../core/format.js";
import { redraw } from "../core/redraw.js";
import { text } from "../text/index.js";
import { translate } from "../text/messages.js";

/**
 * A card with a heading. `#/VIEW/ID` scrolls to it.
 * @param {string} id
 * @param {string} title
 * @param {Child} aside appears beside the heading
 * @param {...Child} content
 */
export function panel(id, title, aside, ...content) {
  const head = h("div.panel-head", {}, h("h2", {}, title), aside);
  return h("section.panel", { id }, head, content);
}

/**
 * @param {Tone} tone
 * @param {string} label
 */
export function badge(tone, label) {
  return h(`span.badge.${tone}`, {}, label);
}

/** @param {...Child} content */
export function note(...content) {
  return h("p.note", {}, content);
}

/**
 * Shows a text from the server in the user's language. Backticks mark code.
 * @param {string} words
 */
export function message(words) {
  const translated = translate(words);
  const parts = translated.split("`").map((part, at) => (at % 2 === 1 ? h("code", {}, part) : part));
  return h("span", { lang: translated === words && "en" }, parts);
}

/**
 * A bar that repeats a figure beside it, and is therefore hidden from screen readers.
 * @param {number} fraction
 * @param {string} colour a tone or a colour class
 */
export function meter(fraction, colour) {
  const width = `${(Math.min(Math.max(fraction || 0, 0), 1) * 100).toFixed(1)}%`;
  return svg(`svg.meter.${colour}`, { "aria-hidden": "true" }, svg("rect", { width, height: "100%", rx: 3 }));
}

/**
 * A group of buttons, of which one is pressed.
 * @template T
 * @param {string} label
 * @param {[T, string][]} options values with their labels
 * @param {T} current
 * @param {(value: T) => void} select
 */
export function choice(label, options, current, select) {
  const buttons = options.map(([value, name]) => {
    const onclick = () => {
      select(value);
      redraw();
    };
    return h("button", { type: "button", "aria-pressed": String(value === current), onclick }, name);
  });
  return h("div.choice", { role: "group", "aria-label": label }, buttons);
}

/** @type {Set<string>} The lists that the user has expanded. */
const expanded = new Set();

/**
 * Shortens a long list, and returns a button that expands it.
 * @template T
 * @param {string} id
 * @param {T[]} items
 * @param {number} limit
 * @returns {[T[], Child]}
 */
export function shorten(id, items, limit) {
  if (items.length <= limit) return [items, null];
  const isExpanded = expanded.has(id);
  const onclick = () => {
    if (!expanded.delete(id)) expanded.add(id);
    redraw();
  };
  const label = isExpanded ? text().showFewer : text().showAll(number(items.length));
  const button = h("button.more", { type: "button", "aria-expanded": String(isExpanded), onclick }, label);
  return [isExpanded ? items : items.slice(0, limit), button];
}

/**
 * Draws a resource's data, or says why there is none.
 * @template T
 * @param {import("../core/api.js").Resource<T>} resource
 * @param {(data: T) => Child} draw
 */
export function loaded({ data, problem }, draw) {
  if (data) return draw(data);
  if (!problem) return h("p.empty", {}, text().loading);
  const { denied, failed } = text().problems;
  return h("p.empty", {}, problem.isDenial ? denied : failed, h("small", {}, message(problem.message)));
}

/**
 * A list of labels and values. A pair without a value is omitted.
 * @param {[string, Child][]} pairs
 */
export function facts(pairs) {
  const present = pairs.filter(([, value]) => value);
  return h(
    "dl.facts",
    {},
    present.map(([label, value]) => h("div", {}, h("dt", {}, label), h("dd", {}, value))),
  );
}
