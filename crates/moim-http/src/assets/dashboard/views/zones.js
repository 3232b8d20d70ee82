// All nodes at a glance: one square for each node, grouped by zone.

import { h } from "../core/dom.js";
import { number } from "../core/format.js";
import { placeOf, shortName, stateOf, toneOf } from "../parts/members.js";
import { inlineText } from "../parts/user-text.js";
import { panel } from "../parts/widgets.js";
import { text } from "../text/index.js";

/** @param {Overview} overview */
export function zonesPanel(overview) {
  const places = overview.members.map(({ seen }) => placeOf(seen, overview));
  const zones = [...new Set(places)].sort();
  if (zones.length < 2 || zones.length === places.length) return h("div", { hidden: true });
  const items = zones.map((zone) => {
    const members = overview.members.filter((_, at) => places[at] === zone);
    const up = members.filter(({ seen }) => seen.state === "up").length;
    const count = h(
      up < members.length ? "b.aside.toned.bad" : "span.aside",
      {},
      text().outOf(number(up), number(members.length)),
    );
    const squares = members.map((member) => {
      const state = stateOf(member, overview);
      const title = `${shortName(member.seen.node)} ${member.seen.addresses.http}: ${text().nodes.states[state]}`;
      return h(`span.${toneOf(state)}`, { title });
    });
    return h("li", {}, h("p", {}, inlineText(zone), count), h("div.squares", { "aria-hidden": "true" }, squares));
  });
  return panel("zones", text().nodes.zones, h("span.aside", {}, text().tiles.nodesUp), h("ul.zones", {}, items));
}
