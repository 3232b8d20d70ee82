// Formats numbers, sizes and times in the user's language.

import { text } from "../text/index.js";
import { language } from "./preferences.js";

/** Stands for a figure that is not known. */
export const NONE = "–";

/** @type {Map<string, Intl.NumberFormat | Intl.DateTimeFormat>} Creating a formatter is slow. */
const formatters = new Map();

/**
 * @param {number} value
 * @param {Intl.NumberFormatOptions} options
 */
function formatNumber(value, options) {
  return cached(options, () => new Intl.NumberFormat(language(), options)).format(value);
}

/**
 * @param {number} timeMs
 * @param {Intl.DateTimeFormatOptions} options
 */
function formatTime(timeMs, options) {
  // A key may expire later than the last date that JavaScript supports.
  if (Number.isNaN(new Date(timeMs).getTime())) return NONE;
  return cached(options, () => new Intl.DateTimeFormat(language(), { hourCycle: "h23", ...options })).format(timeMs);
}

/**
 * @param {object} options
 * @param {() => Intl.NumberFormat | Intl.DateTimeFormat} create
 */
function cached(options, create) {
  const key = language() + JSON.stringify(options);
  const formatter = formatters.get(key) ?? create();
  formatters.set(key, formatter);
  return formatter;
}

/** @param {number | null | undefined} value */
export function number(value) {
  return value == null ? NONE : formatNumber(value, { maximumFractionDigits: value < 10 ? 1 : 0 });
}

/**
 * A number in a few characters, such as `1.2M`.
 * @param {number | null | undefined} value
 */
export function compact(value) {
  if (value == null || value < 10_000) return number(value);
  return formatNumber(value, { notation: "compact", maximumSignificantDigits: 3 });
}

/** @param {number} fraction */
export function percent(fraction) {
  return formatNumber(fraction, { style: "percent", maximumFractionDigits: fraction < 0.1 ? 2 : 1 });
}

/** @param {number | null | undefined} bytes */
export function size(bytes) {
  if (bytes == null) return NONE;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const step = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const value = bytes / 1024 ** step;
  // Settings accept no thousands separator.
  return `${formatNumber(value, { maximumFractionDigits: value < 10 ? 1 : 0, useGrouping: false })} ${units[step]}`;
}

/** @param {number | null | undefined} microseconds */
export function latency(microseconds) {
  if (microseconds == null) return NONE;
  if (microseconds === 0) return "0";
  if (microseconds < 1000) return `${number(microseconds)} µs`;
  return microseconds < 1e6 ? `${number(microseconds / 1000)} ms` : `${number(microseconds / 1e6)} s`;
}

/**
 * A duration in its largest unit.
 * @param {number} ms
 */
export function duration(ms) {
  const { seconds, minutes, hours, days } = text().units;
  if (ms < 60_000) return seconds(number(Math.round(ms / 100) / 10));
  if (ms < 3_600_000) return minutes(number(Math.floor(ms / 60_000)));
  return ms < 86_400_000 ? hours(number(ms / 3_600_000)) : days(number(ms / 86_400_000));
}

/** @param {number} timeMs */
export function minuteOfDay(timeMs) {
  return formatTime(timeMs, { hour: "2-digit", minute: "2-digit" });
}

/** @param {number} timeMs */
export function timeOfDay(timeMs) {
  return formatTime(timeMs, { hour: "2-digit", minute: "2-digit", second: "2-digit" });
}

/**
 * A time, with its date unless that is today.
 * @param {number} timeMs
 */
export function moment(timeMs) {
  const isToday = new Date(timeMs).toDateString() === new Date().toDateString();
  return isToday ? timeOfDay(timeMs) : `${formatTime(timeMs, { dateStyle: "medium" })} ${timeOfDay(timeMs)}`;
}
