// Draws the hash ring.
//
// Neighbouring partitions have different owners, and there are thousands of them. The drawing therefore magnifies a
// few consecutive partitions, and shrinks all others into a dashed arc at the bottom.

import { poll } from "../core/api.js";
import { svg } from "../core/dom.js";
import { number } from "../core/format.js";
import { text } from "../text/index.js";

/** The number of magnified partitions, and the angle that they cover. */
const SHOWN_MAX = 35;
const SHOWN_DEGREES = 300;

const OUTER = 140;
const INNER = 112;
const LABEL_CHARS_MAX = 10;

/** A longer label is rotated, because it would touch its neighbours. */
const UPRIGHT_CHARS_MAX = 2;

/**
 * @typedef {object} Segment
 * @property {string} colour a colour class
 * @property {string} label
 * @property {string} [nextColour] the colour of the new owner, if the partition gets one
 * @property {string} [mark] one or two characters inside the segment
 * @property {boolean} [isDimmed]
 */

/**
 * @param {Overview} overview
 * @returns {import("../core/api.js").Resource<Ring>}
 */
export function pollRing({ status }) {
  return poll("/v1/ring", 30_000, `${status.ring_version} ${status.ring_change?.version}`);
}

/**
 * Returns the first owner of each partition.
 * @param {RingTable} table
 * @returns {RingMember[]}
 */
export function firstOwners({ members, owner_runs }) {
  return owner_runs.flatMap(([first, last, member]) => Array(last - first + 1).fill(members[member]));
}

/**
 * Returns the partitions that the drawing magnifies, in clockwise order.
 * @param {Ring} ring
 * @param {number} top the partition at the top
 */
export function partitionsAround(ring, top) {
  const count = Math.min(SHOWN_MAX, ring.partitions);
  const first = top - Math.floor(count / 2) + ring.partitions;
  return Array.from({ length: count }, (_, at) => (first + at) % ring.partitions);
}

/**
 * @param {Ring} ring
 * @param {number} top the partition at the top
 * @param {(partition: number) => Segment} describe
 * @param {[string, string, string]} centre three lines of text, of which the middle one is large
 */
export function ringDrawing(ring, top, describe, centre) {
  const words = text().ring;
  const shown = partitionsAround(ring, top);
  const width = SHOWN_DEGREES / shown.length;
  const segments = shown.map((partition, at) =>
    segment(partition, describe(partition), at * width - SHOWN_DEGREES / 2, width),
  );
  const [first, last] = [shown[0], shown[shown.length - 1]].map(String);
  const middle = (OUTER + INNER) / 2;
  const [from, to] = [SHOWN_DEGREES / 2 + 3, 360 - SHOWN_DEGREES / 2 - 3];
  const rest = ring.partitions > shown.length && [
    svg("path.rest", { d: `M${position(from, middle)}A${middle} ${middle} 0 0 1 ${position(to, middle)}` }),
    svg("text.small", { y: OUTER + 20 }, words.others(number(ring.partitions - shown.length))),
  ];
  return svg(
    "svg.ring",
    { viewBox: "-215 -215 430 410", role: "img", "aria-label": words.description(first, last) },
    segments,
    rest,
    svg("text.small", { x: -44, y: 86 }, first),
    svg("text.small", { x: 44, y: 86 }, last),
    svg("text", { y: -30 }, centre[0]),
    svg("text.large", { y: 10 }, centre[1]),
    svg("text", { y: 34 }, centre[2]),
  );
}

/**
 * @param {number} partition
 * @param {Segment} description
 * @param {number} from the angle where the segment begins, in degrees clockwise from the top
 * @param {number} width
 */
function segment(partition, { colour, label, nextColour, mark, isDimmed }, from, width) {
  const [start, middle, end] = [from + 0.5, from + width / 2, from + width - 0.5];
  const [x, y] = position(middle, (OUTER + INNER) / 2);
  return svg(
    `g.segment.${colour}${isDimmed ? ".dimmed" : ""}${mark ? ".marked" : ""}`,
    {},
    svg("title", {}, text().ring.segment(String(partition), label)),
    svg("path", { d: band(start, end, INNER, OUTER) }),
    nextColour && svg(`path.move.${nextColour}`, { d: band(start, end, INNER - 13, INNER - 4) }),
    segmentLabel(label, middle),
    mark && [svg("circle", { cx: x, cy: y, r: 8 }), svg("text.mark", { x, y }, mark)],
  );
}

/**
 * @param {string} label
 * @param {number} degrees the middle of the segment
 */
function segmentLabel(label, degrees) {
  const letters = [...label];
  if (letters.length <= UPRIGHT_CHARS_MAX) {
    const [x, y] = position(degrees, OUTER + 13);
    return svg("text.label.upright", { x, y }, label);
  }
  // Labels on the left are turned over, so that none is upside down.
  const side = degrees < -0.01 ? -1 : 1;
  const placement = { x: side * (OUTER + 7), transform: `rotate(${degrees - side * 90})` };
  const name = letters.length > LABEL_CHARS_MAX ? `…${letters.slice(1 - LABEL_CHARS_MAX).join("")}` : label;
  return svg(side < 0 ? "text.label.left" : "text.label", placement, name);
}

/**
 * @param {number} degrees
 * @param {number} radius
 */
function position(degrees, radius) {
  const angle = (degrees * Math.PI) / 180;
  return [radius * Math.sin(angle), -radius * Math.cos(angle)].map((value) => value.toFixed(1));
}

/**
 * The outline of a part of an annulus.
 * @param {number} from
 * @param {number} to
 * @param {number} inner
 * @param {number} outer
 */
function band(from, to, inner, outer) {
  const clockwise = `M${position(from, outer)}A${outer} ${outer} 0 0 1 ${position(to, outer)}`;
  return `${clockwise}L${position(to, inner)}A${inner} ${inner} 0 0 0 ${position(from, inner)}Z`;
}
