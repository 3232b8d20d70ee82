// A table that the user can sort, and that scrolls sideways on a narrow screen.

import { h } from "../core/dom.js";
import { redraw } from "../core/redraw.js";
import { shorten } from "./widgets.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {(row: Row) => number | string} [sortKey] makes the column sortable
 * @property {boolean} [isNumber]
 */

/** @type {Map<string, { column: number, isDescending: boolean }>} The order that the user chose for each table. */
const orders = new Map();

/**
 * @template Row
 * @param {{ id: string, label: string, limit: number }} options `limit` is the number of rows that are shown at first
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 */
export function table({ id, label, limit }, columns, rows) {
  const [shown, more] = shorten(id, sorted(id, columns, rows), limit);
  const headings = columns.map((column, at) => heading(id, column, at));
  const cells = (/** @type {Row} */ row) => columns.map((it) => h(it.isNumber ? "td.number" : "td", {}, it.cell(row)));
  const body = shown.map((row) => h("tr", {}, cells(row)));
  const element = h("table", {}, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, body));
  return [h("div.scroll", { role: "group", "aria-label": label, tabindex: 0 }, element), more];
}

/**
 * @template Row
 * @param {string} id
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 */
function sorted(id, columns, rows) {
  const order = orders.get(id);
  const key = order && columns[order.column].sortKey;
  if (!key) return rows;
  const sign = order.isDescending ? -1 : 1;
  return [...rows].sort((a, b) => sign * (Number(key(a) > key(b)) - Number(key(a) < key(b))));
}

/**
 * @template Row
 * @param {string} id
 * @param {Column<Row>} column
 * @param {number} at
 */
function heading(id, column, at) {
  const name = column.isNumber ? "th.number" : "th";
  if (!column.sortKey) return h(name, { scope: "col" }, column.title);
  const order = orders.get(id)?.column === at ? orders.get(id) : undefined;
  const onclick = () => {
    orders.set(id, { column: at, isDescending: order ? !order.isDescending : Boolean(column.isNumber) });
    redraw();
  };
  const direction = order && (order.isDescending ? "descending" : "ascending");
  return h(name, { scope: "col", "aria-sort": direction }, h("button", { type: "button", onclick }, column.title));
}
