// The names, colours and states of nodes.

import { h } from "../core/dom.js";
import { NONE, number } from "../core/format.js";
import { text } from "../text/index.js";
import { badge } from "./widgets.js";

/** The number of colour classes in theme.css. */
const COLOURS = 10;

/** The most nodes that a list names. */
const NAMES_MAX = 6;

/**
 * Returns a function that gives each name a colour class. A name keeps its colour while the page is open.
 * @returns {(name: string) => string}
 */
export function palette() {
  /** @type {Map<string, number>} */
  const numbers = new Map();
  return (name) => {
    if (!numbers.has(name)) numbers.set(name, numbers.size % COLOURS);
    return `c${numbers.get(name)}`;
  };
}

export const colourOfNode = palette();

/** @param {string} id */
export function shortName(id) {
  return id.slice(0, 8);
}

/** @param {string} id */
export function nodeName(id) {
  return h(`a.chip.node.${colourOfNode(id)}`, { href: `#/node/${id}`, title: id }, shortName(id));
}

/**
 * Returns a label for drawings: the number of a node of `moim dev`, or else the first four digits of the id.
 * @param {string} id
 */
export function tinyName(id) {
  return id.startsWith("0000") ? shortName(id).replace(/^0+(?=.)/, "") : id.slice(0, 4);
}

/** @param {{ version: string, commit: string | null }} program */
export function buildOf({ version, commit }) {
  return commit ? `${version} (${commit})` : version;
}

/** @param {Member} member */
export function dashboardOf(member) {
  return `${location.protocol}//${member.seen.addresses.http}/`;
}

/**
 * Names a node's zone, and its data centre if there are several.
 * @param {{ dc: string, zone: string }} node
 * @param {Overview} overview
 */
export function placeOf(node, overview) {
  const hasSeveralCentres = overview.members.some(({ seen }) => seen.dc !== node.dc);
  return (hasSeveralCentres ? [node.dc, node.zone] : [node.zone]).filter(Boolean).join(" / ") || NONE;
}

/** @typedef {keyof ReturnType<typeof text>["nodes"]["states"]} State */

/** @type {Record<State, Tone>} The worst state comes first. */
const TONES = {
  down: "bad",
  cutOff: "bad",
  notReady: "warn",
  suspect: "warn",
  stopping: "warn",
  leaving: "info",
  joining: "info",
  up: "good",
};

/**
 * @param {Member} member
 * @param {Overview} overview
 * @returns {State}
 */
export function stateOf({ seen, answers, report }, overview) {
  const isConnected = seen.state === "up";
  if (seen.agreed === "stopping" && seen.state !== "unreachable") return "stopping";
  if (!isConnected && answers && seen.state === "unreachable") return "cutOff";
  if (!isConnected) return seen.agreed === "alive" || seen.agreed === "suspect" ? "suspect" : "down";
  const role = overview.status.ring_change?.nodes.find((moving) => moving.node === seen.node)?.role;
  if (role === "joins") return "joining";
  if (role === "leaves") return "leaving";
  if (report && !report.ready) return "notReady";
  return seen.agreed === "suspect" ? "suspect" : "up";
}

/**
 * Returns how long a member has been in its state. The time is unknown for a ring change, and for older servers.
 * @param {Member} member
 * @param {State} state
 */
export function stateAgeMs({ seen, report }, state) {
  if (state === "joining" || state === "leaving") return null;
  if (state === "notReady") return report?.readiness_for_ms;
  if (state === "up") return Math.min(seen.state_for_ms, report?.readiness_for_ms ?? Infinity);
  return state === "stopping" || seen.state === "up" ? seen.agreed_for_ms : seen.state_for_ms;
}

/** @param {State} state */
export function stateRank(state) {
  return Object.keys(TONES).indexOf(state);
}

/** @param {State} state */
export function toneOf(state) {
  return TONES[state];
}

/** @param {State} state */
export function stateBadge(state) {
  return badge(TONES[state], text().nodes.states[state]);
}

/**
 * Names the first few nodes, and counts the others.
 * @param {string[]} ids
 */
export function nodeNames(ids) {
  const rest = ids.length > NAMES_MAX && h("span", {}, text().inspector.more(number(ids.length - NAMES_MAX)));
  return ids.length > 0 ? h("span.names", {}, ids.slice(0, NAMES_MAX).map(nodeName), rest) : NONE;
}
