// A picture of which servers reach which. A server with several nodes is shown as its first node.

import { h, svg } from "../core/dom.js";
import { number } from "../core/format.js";
import { colourOfNode, nodeNames, tinyName } from "../parts/members.js";
import { facts, note, panel, shorten } from "../parts/widgets.js";
import { text } from "../text/index.js";

/** A larger cluster is drawn without labels, and without the links that work. */
const DETAILED_MAX = 12;
const LINES_MAX = 400;
const RADIUS = 90;

/**
 * Whether two servers are connected. The result is undefined if neither has reported its links.
 * @param {Member} a
 * @param {Member} b
 */
function areLinked(a, b) {
  const misses = [a.report?.unreachable?.includes(b.seen.node), b.report?.unreachable?.includes(a.seen.node)];
  if (misses.includes(true)) return false;
  return misses.includes(false) ? true : undefined;
}

/** @param {Member} member */
function runs({ answers, seen }) {
  return answers || seen.state === "up";
}

/**
 * Groups the running servers by the side of a split that they are on.
 * @param {Member[]} running
 */
function sidesOf(running) {
  const sides = [];
  const left = new Set(running);
  for (const first of left) {
    const side = new Set([first]);
    for (const one of side) {
      left.delete(one);
      for (const other of left) if (areLinked(one, other) !== false) side.add(other);
    }
    sides.push([...side]);
  }
  return sides;
}

/** @param {Overview} overview */
function survey({ members }) {
  /** @type {Map<string, Member>} */
  const byAddress = new Map();
  for (const member of members) {
    const address = member.seen.addresses.http;
    if (!byAddress.has(address) || member.report?.unreachable) byAddress.set(address, member);
  }
  const all = [...byAddress.values()];
  const [sides, silent] = [sidesOf(all.filter(runs)), all.filter((it) => !runs(it))];
  const running = sides.flat();
  const pairs = running.flatMap((a, at) => running.slice(at + 1).map((b) => [a, b]));
  return { sides, silent, pairs, broken: pairs.filter(([a, b]) => areLinked(a, b) === false) };
}

/**
 * The overview begins with the picture while a link is broken, because that causes most other findings.
 * @param {Overview} overview
 */
export function brokenLinksPanel(overview) {
  return survey(overview).broken.length > 0 ? linksPanel(overview) : h("div", { hidden: true });
}

/** @param {Overview} overview */
export function linksPanel(overview) {
  const words = text().links;
  const { sides, silent, pairs, broken } = survey(overview);
  const isSplit = sides.length > 1;
  const [tone, summary] = isSplit
    ? ["bad", words.split]
    : broken.length > 0
      ? ["warn", words.some]
      : ["good", words.all];
  const names = (/** @type {Member[]} */ servers) => servers.length > 0 && nodeNames(servers.map((it) => it.seen.node));
  const [shown, more] = shorten("links", isSplit ? sides : broken, 5);
  /** @type {[string, Child][]} */
  const rows = shown.map((servers, at) => [isSplit ? words.side(number(at + 1)) : words.broken, names(servers)]);
  const servers = [...sides.flat(), ...silent];
  const picture = drawing(servers, (servers.length <= DETAILED_MAX ? pairs : broken).slice(0, LINES_MAX));
  const details = [
    h(`p.toned.${tone}`, {}, summary),
    facts([...rows, [words.silent, names(silent)]]),
    more,
    note(words.note),
  ];
  return panel("links", words.title, null, h("div.links", {}, picture, h("div", {}, details)));
}

/**
 * @param {Member[]} servers
 * @param {Member[][]} pairs the links to draw
 */
function drawing(servers, pairs) {
  const isDetailed = servers.length <= DETAILED_MAX;
  const position = (/** @type {Member} */ server) => {
    const angle = (2 * Math.PI * servers.indexOf(server)) / servers.length;
    return [RADIUS * Math.sin(angle), -RADIUS * Math.cos(angle)].map((value) => value.toFixed(1));
  };
  const lines = pairs.map(([a, b]) => {
    const isLinked = areLinked(a, b);
    return isLinked !== undefined && svg(isLinked ? "path.good" : "path.bad", { d: `M${position(a)}L${position(b)}` });
  });
  const circles = servers.map((server) =>
    svg(
      runs(server) ? `g.${colourOfNode(server.seen.node)}` : "g.muted",
      { transform: `translate(${position(server)})` },
      svg("title", {}, server.seen.addresses.http),
      svg("circle", { r: isDetailed ? 19 : 3 }),
      isDetailed && svg("text", {}, tinyName(server.seen.node)),
    ),
  );
  return svg("svg", { viewBox: "-112 -112 224 224", "aria-hidden": "true" }, lines, circles);
}
