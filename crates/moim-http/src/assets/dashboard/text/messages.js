// Translates the texts that servers send in English, such as findings.
//
// A finding can quote a reason from another server, which may run another version. So the English text is the key, as
// in gettext, and text without a translation stays as it is.

import { language } from "../core/preferences.js";
import { PHRASES, SENTENCES } from "./messages-ko.js";

/** A longer text is not translated, which bounds the time that the patterns take. */
const LENGTH_MAX = 2000;

/** @param {Record<string, string>} catalogue */
function compile(catalogue) {
  return Object.entries(catalogue).map(([english, korean]) => {
    const escaped = english.replace(/[.*+?^$()|[\]\\]/g, "\\$&");
    return { pattern: new RegExp(`^${escaped.replaceAll("{}", "(.+?)").replaceAll("{#}", "([\\d.]+)")}$`), korean };
  });
}

const [sentences, phrases] = [SENTENCES, PHRASES].map(compile);

/**
 * @param {string} words
 * @returns {string}
 */
function lookUp(words) {
  for (const { pattern, korean } of words.endsWith(".") ? sentences : phrases) {
    const gaps = pattern.exec(words);
    if (gaps) return korean.replace(/\{(\d)\}/g, (_, at) => lookUp(gaps[Number(at) + 1]));
  }
  return words;
}

/** @param {string} words */
export function translate(words) {
  if (language() !== "ko" || words.length > LENGTH_MAX) return words;
  return words
    .split(/(?<=\.) /)
    .map(lookUp)
    .join(" ");
}
