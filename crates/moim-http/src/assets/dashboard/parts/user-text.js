// Shows keys and values. They are isolated from the direction of the page, and hidden characters are escaped.

import { segments, toBytes, wholeLetters } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { size } from "../core/format.js";
import { text } from "../text/index.js";

/** The most bytes of a key or an element that are shown. */
const INLINE_BYTES_MAX = 256;

/**
 * @param {Uint8Array} bytes
 * @param {boolean} keepsLines
 */
function escaped(bytes, keepsLines) {
  return segments(bytes, keepsLines).map((part) => (part.isEscaped ? h("span.escape", {}, part.text) : part.text));
}

/**
 * A key, a name or an element, on one line. A cut one is followed by its size.
 * @param {Uint8Array | string} value
 * @param {number} [wholeBytes] the size of the whole text, if the server has sent only its beginning
 */
export function inlineText(value, wholeBytes) {
  const bytes = typeof value === "string" ? toBytes(value) : value;
  const [shown, whole] = [bytes.subarray(0, INLINE_BYTES_MAX), wholeBytes ?? bytes.length];
  if (shown.length === whole) return h("bdi.user-text", {}, escaped(shown, false));
  return h("bdi.user-text", {}, escaped(wholeLetters(shown), false), h("span.escape", {}, `… (${size(whole)})`));
}

/** @param {Uint8Array} key */
export function keyName(key) {
  return key.length > 0 ? inlineText(key) : text().inspector.emptyKey;
}

/**
 * A value in a box that scrolls.
 * @param {Uint8Array} bytes
 */
export function blockText(bytes) {
  return h("pre.user-text.value", { tabindex: 0 }, escaped(bytes, true));
}
