// Shows keys and values. They are isolated from the direction of the page, and hidden characters are escaped.

import { segments, toBytes } from "../core/bytes.js";
import { h } from "../core/dom.js";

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
 * A key, a name or an element, on one line.
 * @param {Uint8Array | string} value
 */
export function inlineText(value) {
  const bytes = typeof value === "string" ? toBytes(value) : value;
  const isCut = bytes.length > INLINE_BYTES_MAX;
  return h(
    "bdi.user-text",
    {},
    escaped(bytes.subarray(0, INLINE_BYTES_MAX), false),
    isCut && h("span.escape", {}, "…"),
  );
}

/**
 * A value in a box that scrolls.
 * @param {Uint8Array} bytes
 */
export function blockText(bytes) {
  return h("pre.user-text.value", { tabindex: 0 }, escaped(bytes, true));
}
