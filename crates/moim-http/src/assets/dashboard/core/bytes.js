// Converts between text and the bytes of keys and values, which need not be UTF-8.

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** Characters that are invisible, or that change the direction of the text around them. */
const HIDDEN = /[\p{C}\p{Zl}\p{Zp}]/u;

/** @param {string} text */
export function toBytes(text) {
  return new TextEncoder().encode(text);
}

/** @param {string} text */
export function fromBase64(text) {
  return Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));
}

/** @param {number} byte */
function hex(byte) {
  return byte.toString(16).padStart(2, "0");
}

/** @param {Uint8Array} bytes */
export function toPercent(bytes) {
  return Array.from(bytes, (byte) => {
    const letter = String.fromCharCode(byte);
    return /[\w.:~-]/.test(letter) ? letter : `%${hex(byte).toUpperCase()}`;
  }).join("");
}

/** @param {string} text */
export function fromPercent(text) {
  return decodeEscapes(text, /(%[0-9a-f]{2})/i);
}

/**
 * Reads a key that the user typed. `\xff` stands for a byte, and `\\` for a backslash.
 * @param {string} text
 */
export function fromInput(text) {
  return decodeEscapes(text, /(\\x[0-9a-fA-F]{2}|\\\\)/);
}

/**
 * The inverse of `fromInput`.
 * @param {Uint8Array} bytes
 */
export function toInput(bytes) {
  const parts = segments(bytes, false);
  return parts.map((part) => (part.isEscaped ? part.text : part.text.replaceAll("\\", "\\\\"))).join("");
}

/**
 * @param {string} text
 * @param {RegExp} pattern captures an escape, which is two backslashes or ends in two hexadecimal digits
 */
function decodeEscapes(text, pattern) {
  const parts = text.split(pattern).map((part, at) => {
    if (at % 2 === 0) return [...toBytes(part)];
    return [part === "\\\\" ? 0x5c : Number.parseInt(part.slice(-2), 16)];
  });
  return Uint8Array.from(parts.flat());
}

/**
 * Splits bytes into readable text and `\xff` escapes. Invalid UTF-8 and hidden characters are escaped.
 * @param {Uint8Array} bytes
 * @param {boolean} keepsLines whether line feeds and tabs count as readable
 */
export function segments(bytes, keepsLines) {
  /** @type {{ text: string, isEscaped: boolean }[]} */
  const parts = [];
  for (let at = 0; at < bytes.length;) {
    const letter = letterAt(bytes, at);
    const length = letter ? lengthOf(bytes[at]) : 1;
    const isEscaped = !letter || (HIDDEN.test(letter) && !(keepsLines && "\n\t".includes(letter)));
    const text = isEscaped ? Array.from(bytes.subarray(at, at + length), (it) => `\\x${hex(it)}`).join("") : letter;
    const last = parts.at(-1);
    if (last?.isEscaped === isEscaped) last.text += text;
    else parts.push({ text, isEscaped });
    at += length;
  }
  return parts;
}

/**
 * Removes the rest of a character that was cut in two.
 * @param {Uint8Array} bytes the beginning of a longer text
 */
export function wholeLetters(bytes) {
  const lead = bytes.findLastIndex((byte) => (byte & 0xc0) !== 0x80);
  return lead >= 0 && lead + lengthOf(bytes[lead]) > bytes.length ? bytes.subarray(0, lead) : bytes;
}

/**
 * The length of the UTF-8 sequence that begins with this byte.
 * @param {number} byte
 */
function lengthOf(byte) {
  return 1 + [0xc0, 0xe0, 0xf0].filter((lead) => byte >= lead).length;
}

/**
 * Returns the character at a position, or "" if the bytes there are not UTF-8.
 * @param {Uint8Array} bytes
 * @param {number} at
 */
function letterAt(bytes, at) {
  if (bytes[at] < 0x80) return String.fromCharCode(bytes[at]);
  const letter = decoder.decode(bytes.subarray(at, at + lengthOf(bytes[at])));
  return letter.includes("\ufffd") ? "" : letter;
}
