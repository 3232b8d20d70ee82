// Chooses the texts of the user's language. The type checker ensures that each language has all of them.

import { language } from "../core/preferences.js";
import { en } from "./en.js";
import { ko } from "./ko.js";

export function text() {
  return language() === "ko" ? ko : en;
}

/**
 * Looks up a name that came from the server. A newer server may send names that this page does not know.
 * @template T
 * @param {Record<string, T>} table
 * @param {string} name
 * @returns {T | undefined}
 */
export function lookUp(table, name) {
  return Object.hasOwn(table, name) ? table[name] : undefined;
}
