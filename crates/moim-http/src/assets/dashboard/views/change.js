// The progress of a ring change.

import { h } from "../core/dom.js";
import { number } from "../core/format.js";
import { nodeName } from "../parts/members.js";
import { badge, message, meter, panel, shorten } from "../parts/widgets.js";
import { lookUp, text } from "../text/index.js";

/** @param {Overview} overview */
export function changePanel({ status: { ring_change: change } }) {
  // The placeholder keeps the following panels in place, so that they keep their focus.
  if (!change) return h("div", { hidden: true });
  const words = text().change;
  const isMoving = change.stage === "moving";
  const arrived = change.copies - change.copies_left;
  const progress = isMoving
    ? h("p.gauge", {}, meter(arrived / change.copies, "info"), words.progress(number(arrived), number(change.copies)))
    : h("p", {}, words.queued, " ", message(change.asked.join(", ")));
  const obstacle =
    change.waits_for &&
    h(
      `p.toned.${change.stalled ? "bad" : "warn"}`,
      {},
      change.stalled ? words.stuck : words.waits,
      " ",
      message(change.waits_for),
    );
  const busy = change.nodes.filter((node) => node.role !== "stays" || node.left > 0);
  busy.sort((a, b) => Number(a.role === "stays") - Number(b.role === "stays"));
  const [shown, more] = shorten("change", busy, 4);
  const items = shown.map(({ node, role, heard, left }) =>
    h(
      "li.names",
      {},
      nodeName(node),
      badge("info", lookUp(words.roles, role) ?? role),
      heard ? words.left(number(left)) : words.unheard,
    ),
  );
  const members =
    isMoving && h("span.aside", {}, words.members(number(change.members_before), number(change.members_after)));
  return panel("change", words.title, members, h("div.stack", {}, progress, obstacle, h("ul.movers", {}, items)), more);
}
