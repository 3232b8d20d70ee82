// The hash ring, coloured by node or by zone, and each owner's share.

import { h } from "../core/dom.js";
import { number, percent } from "../core/format.js";
import { redraw } from "../core/redraw.js";
import { colourOfNode, nodeNames, palette, placeOf, shortName, tinyName } from "../parts/members.js";
import { firstOwners, pollRing, ringDrawing } from "../parts/ring.js";
import { table } from "../parts/table.js";
import { inlineText } from "../parts/user-text.js";
import { choice, loaded, meter, note, panel } from "../parts/widgets.js";
import { text } from "../text/index.js";

/** @typedef {{ key: string, label: string, colour: string }} Group A node or a zone. */
/** @typedef {Group & { share: number, nextShare: number, partitions: number }} Share */

const colourOfZone = palette();

/** @type {"node" | "zone"} */
let grouping = "node";

/** The partition at the top of the drawing. */
let top = 17;

/** @param {Overview} overview */
export function ringPanel(overview) {
  /** @type {[typeof grouping, string][]} */
  const options = [
    ["node", text().nodes.node],
    ["zone", text().nodes.zone],
  ];
  const groupings = choice(text().ring.colourBy, options, grouping, (value) => {
    grouping = value;
  });
  return panel(
    "ring",
    text().ring.title,
    groupings,
    loaded(pollRing(overview), (ring) => content(ring, overview)),
  );
}

/**
 * @param {Ring} ring
 * @param {Overview} overview
 */
function content(ring, overview) {
  const words = text().ring;
  const groupOf = (/** @type {RingMember} */ member) => {
    if (grouping === "node")
      return { key: member.node, label: shortName(member.node), colour: colourOfNode(member.node) };
    const label = placeOf(member, overview);
    return { key: label, label, colour: colourOfZone(label) };
  };
  const shares = sharesTable(ring, groupOf);
  const [owners, next] = [firstOwners(ring), firstOwners(ring.next ?? ring)];
  const moves = (/** @type {number} */ partition) => owners[partition].node !== next[partition].node;
  const away = new Set(overview.members.filter(({ seen }) => seen.state !== "up").map(({ seen }) => seen.node));
  const describe = (/** @type {number} */ partition) => ({
    ...groupOf(owners[partition]),
    ...(grouping === "node" && { label: tinyName(owners[partition].node) }),
    mark: away.has(owners[partition].node) ? "×" : "",
    nextColour: moves(partition) ? groupOf(next[partition]).colour : undefined,
    isDimmed: away.has(owners[partition].node),
  });
  const drawing = ringDrawing(ring, top, describe, [
    words.partitions,
    number(ring.partitions),
    words.version(String(ring.version)),
  ]);
  const oninput = (/** @type {{ target: HTMLInputElement }} */ event) => {
    top = event.target.valueAsNumber;
    redraw();
  };
  const slider = h(
    "label.turn",
    {},
    words.position,
    h("input", { type: "range", max: ring.partitions - 1, value: top, oninput }),
  );
  const moving = ring.next && ` ${words.moves(number(owners.filter((_, partition) => moves(partition)).length))}`;
  return h(
    "div.ring-layout",
    {},
    h("div", {}, drawing, slider),
    h("div", {}, shares, note(words.explanation, moving), away.size > 0 && note(words.away, " ", nodeNames([...away]))),
  );
}

/**
 * @param {Ring} ring
 * @param {(member: RingMember) => Group} groupOf
 */
function sharesTable(ring, groupOf) {
  const words = text().ring;
  /** @type {Map<string, Share>} */
  const shares = new Map();
  const shareOf = (/** @type {RingMember} */ member) => {
    const group = groupOf(member);
    const share = shares.get(group.key) ?? { ...group, share: 0, nextShare: 0, partitions: 0 };
    shares.set(group.key, share);
    return share;
  };
  for (const member of ring.members) {
    shareOf(member).share += member.share;
    shareOf(member).partitions += member.partitions;
  }
  for (const member of ring.next?.members ?? []) shareOf(member).nextShare += member.share;
  const rows = [...shares.values()];
  // During a change, the owners that gain or lose the most come first.
  const gain = (/** @type {Share} */ row) => Math.abs(row.nextShare - row.share);
  if (ring.next) rows.sort((a, b) => gain(b) - gain(a));
  const largest = Math.max(...rows.map((row) => row.share));
  const figure = (/** @type {Share} */ row) => percent(row.share) + (ring.next ? ` → ${percent(row.nextShare)}` : "");
  /** @type {import("../parts/table.js").Column<Share>[]} */
  const columns = [
    { title: text().nodes[grouping], cell: (row) => h(`span.chip.node.${row.colour}`, {}, inlineText(row.label)) },
    {
      title: words.shares,
      sortKey: (row) => -row.share,
      cell: (row) => h("span.gauge", {}, meter(row.share / largest, row.colour), figure(row)),
    },
    {
      title: words.firstOwner,
      isNumber: true,
      sortKey: (row) => row.partitions,
      cell: (row) => number(row.partitions),
    },
  ];
  return table({ id: "shares", label: words.shares, limit: 7 }, columns, rows);
}
