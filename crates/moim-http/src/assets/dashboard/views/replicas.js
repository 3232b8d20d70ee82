// The contents of a key's replicas, and its siblings side by side.

import { h } from "../core/dom.js";
import { moment, size } from "../core/format.js";
import { agree, entrySuffix, hasVector, liveVersions, siblingsOf, splitDot, standingOf } from "../core/versions.js";
import { nodeName, nodeNames, shortName } from "../parts/members.js";
import { badge, facts, message, note, panel, shorten } from "../parts/widgets.js";
import { text } from "../text/index.js";
import { collectionValue, stringValue } from "./values.js";

/** @type {Record<import("../core/versions.js").Standing, Tone>} */
const TONES = { current: "good", behind: "warn", concurrent: "info", unknown: "bad" };

/**
 * Says whether the replicas agree.
 * @param {Replica[]} replicas
 */
export function agreement(replicas) {
  const words = text().inspector;
  const known = replicas.filter((replica) => replica.state !== "unknown");
  const differ = known.some((replica) => !agree(replica, known[0]));
  const isComplete = known.length === replicas.length;
  const badges = [
    differ && badge("warn", words.differ),
    !isComplete && badge("bad", words.unanswered),
    isComplete && !differ && badge("good", words.agree),
    isComplete && known.every((replica) => liveVersions(replica).length === 0) && badge("muted", words.absent),
  ];
  return h("span.names", { id: "agreement", role: "status" }, badges);
}

/** @param {Replica[]} replicas */
export function siblingsPanel(replicas) {
  const words = text().inspector;
  const siblings = siblingsOf(replicas);
  if (siblings.length < 2) return h("div", { hidden: true });
  const [shown, more] = shorten("siblings", siblings, 6);
  const cards = shown.map(({ version, holders }) =>
    h(
      "li.card",
      {},
      stringValue(version),
      facts([...versionFacts(version, replicas), [words.heldBy, nodeNames(holders)]]),
    ),
  );
  return panel("siblings", words.siblings, null, h("ul.cards", {}, cards), more, note(words.siblingsNote));
}

/**
 * @param {Replica[]} replicas
 * @param {Overview} overview
 */
export function replicasPanel(replicas, { members }) {
  const words = text().inspector;
  const cards = replicas.map((replica, at) => {
    const standing = standingOf(replica, replicas);
    const address = members.find(({ seen }) => seen.node === replica.node)?.seen.addresses.http;
    const name = h(
      "h3",
      {},
      h("span.rank", {}, String(at + 1)),
      h("span", {}, nodeName(replica.node), h("small", {}, address)),
    );
    return h(
      "li.card",
      {},
      h("div.card-head", {}, name, badge(TONES[standing], words.standings[standing])),
      contents(replica, replicas),
    );
  });
  return panel("replicas", words.replicas, null, h("ol.cards", {}, cards));
}

/**
 * @param {Replica} replica
 * @param {Replica[]} all
 */
function contents(replica, all) {
  const words = text().inspector;
  if (replica.state === "unknown") return h("p.empty", {}, message(replica.why ?? ""));
  if (replica.state === "missing") return h("p.empty", {}, words.missing);
  const [shown, more] = shorten(`versions ${replica.node}`, replica.versions ?? [], 3);
  const versions = shown.map((version) => {
    const value = replica.type && version.state === "value" ? collectionValue(replica) : stringValue(version);
    return h("div.version", {}, value, facts(versionFacts(version, all)));
  });
  const clock = hasVector(replica) ? vector(replica, all) : h("code", {}, replica.clock?.time);
  return [versions, more, h("div.clock", {}, h("h4", {}, hasVector(replica) ? words.vector : words.timestamp), clock)];
}

/**
 * @param {Version} version
 * @param {Replica[]} all
 * @returns {[string, Child][]}
 */
function versionFacts(version, all) {
  const words = text().inspector;
  const { actor, counter } = splitDot(version.dot);
  return [
    [
      words.dot,
      all.some(hasVector) &&
        h("code", { title: version.dot }, `${shortName(actor)}${entrySuffix(actor, all)}:${counter}`),
    ],
    [words.written, moment(version.written_ms)],
    [words.expires, version.expires_ms !== null && moment(version.expires_ms)],
    [text().namespaces.size, version.value_bytes !== undefined && size(version.value_bytes)],
  ];
}

/**
 * @param {Replica} replica
 * @param {Replica[]} all
 */
function vector({ node, clock = {} }, all) {
  const [shown, more] = shorten(`vector ${node}`, Object.entries(clock), 6);
  const items = shown.map(([actor, counter]) =>
    h(
      "li",
      {},
      h("span.node", { title: actor }, nodeName(actor.split("-")[0]), entrySuffix(actor, all)),
      h("b", {}, counter),
    ),
  );
  return [h("ul.vector", {}, items), more];
}
