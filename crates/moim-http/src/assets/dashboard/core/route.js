// Reads and writes the page's address: `#/VIEW`, `#/VIEW/PANEL`, `#/node/ID` or `#/key/NAMESPACE/KEY`.

import { fromPercent, toBytes, toPercent } from "./bytes.js";

export const VIEW_NAMES = /** @type {const} */ (["overview", "nodes", "namespaces", "slow", "key"]);

/** @typedef {typeof VIEW_NAMES[number]} ViewName */

/** @returns {{ view: ViewName, panel?: string, node?: string, namespace?: string, key?: Uint8Array }} */
export function currentRoute() {
  const [, name, second, ...rest] = location.hash.split("/");
  if (name === "node") return { view: "nodes", node: second };
  const view = VIEW_NAMES.find((known) => known === name) ?? "overview";
  if (view !== "key") return { view, panel: second };
  const namespace = second ? new TextDecoder().decode(fromPercent(second)) : "0";
  return { view, namespace, key: rest.length > 0 ? fromPercent(rest.join("/")) : undefined };
}

/**
 * Returns the address of a key in the inspector. Without a key, the inspector lists some keys of the namespace.
 * @param {string} namespace
 * @param {Uint8Array} [key]
 */
export function keyLink(namespace, key) {
  return `#/key/${toPercent(toBytes(namespace))}${key ? `/${toPercent(key)}` : ""}`;
}
