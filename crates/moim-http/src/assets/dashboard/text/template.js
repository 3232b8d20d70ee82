// Texts with gaps. The values for the gaps are already formatted.

/** @typedef {(...values: string[]) => string} Template */

/**
 * Creates a text with gaps, which are numbered from `{0}`. `{0:key}` adds a noun in the singular or plural.
 * @param {string} pattern
 * @returns {Template}
 */
export function template(pattern) {
  return (...values) =>
    pattern.replace(/\{(\d)(?::([a-z ]+))?\}/g, (_, at, noun) => {
      const value = values[at];
      return noun ? `${value} ${noun}${value === "1" ? "" : "s"}` : value;
    });
}
