// The key inspector: the form, and a key's position on the ring.

import { poll } from "../core/api.js";
import { fromBase64, fromInput, toBytes, toInput, toPercent } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { currentRoute, keyLink } from "../core/route.js";
import { colourOfNode, shortName } from "../parts/members.js";
import { firstOwners, partitionsAround, pollRing, ringDrawing } from "../parts/ring.js";
import { inlineText } from "../parts/user-text.js";
import { loaded, note, panel } from "../parts/widgets.js";
import { text } from "../text/index.js";
import { pollNamespaces } from "./namespaces.js";
import { agreement, replicasPanel, siblingsPanel } from "./replicas.js";

const INSPECTION_MS = 2000;

/** @param {Overview} overview */
export function inspectorView(overview) {
  const { namespace = "0", key } = currentRoute();
  const namespaces = pollNamespaces().data?.namespaces ?? [];
  const policy = namespaces.find((it) => it.name === namespace);
  const result = key
    ? loaded(pollOwners(namespace, key), (owners) => inspection(key, owners, policy, overview))
    : someKeys(namespace);
  return [form(namespace, key, namespaces), result];
}

/**
 * @param {string} namespace
 * @param {Uint8Array} key
 * @returns {import("../core/api.js").Resource<KeyOwners>}
 */
function pollOwners(namespace, key) {
  // The key is in the query, because a browser would remove the keys `.` and `..` from a path.
  const path = `/v1/ring/key/${toPercent(toBytes(namespace))}/?key=${toPercent(key)}`;
  const withValues = poll(`${path}&values=true`, INSPECTION_MS);
  return withValues.problem?.status === 403 ? poll(path, INSPECTION_MS) : withValues;
}

/**
 * @param {string} namespace
 * @param {Uint8Array | undefined} key
 * @param {Namespace[]} namespaces
 */
function form(namespace, key, namespaces) {
  const words = text().inspector;
  const names = [...new Set([...namespaces.map((it) => it.name), namespace])];
  const options = names.map((name) =>
    h("option", { "data-key": name, value: name, selected: name === namespace }, name),
  );
  const onsubmit = (/** @type {SubmitEvent & { target: HTMLFormElement }} */ event) => {
    event.preventDefault();
    const fields = new FormData(event.target);
    const typed = String(fields.get("key"));
    location.hash = keyLink(String(fields.get("namespace")), typed ? fromInput(typed) : undefined);
  };
  const value = key ? toInput(key) : "";
  const input = { name: "key", value, autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  return h(
    "form.panel",
    { onsubmit },
    h(
      "div.fields",
      {},
      h("label", {}, text().namespaces.name, h("select", { name: "namespace", "data-key": namespace }, options)),
      h("label.wide", {}, text().hot.key, h("input", input)),
      h("button.primary", { type: "submit" }, words.inspect),
    ),
    note(words.help),
  );
}

/** @param {string} namespace */
function someKeys(namespace) {
  const words = text().inspector;
  /** @type {import("../core/api.js").Resource<KeysPage>} */
  const page = poll(`/v1/keys/${toPercent(toBytes(namespace))}?limit=30`, 30_000);
  const list = loaded(page, ({ keys, keys_base64 = [] }) => {
    const all = [...keys.map(toBytes), ...keys_base64.map(fromBase64)];
    const items = all.map((key) => h("li", {}, h("a", { href: keyLink(namespace, key) }, keyName(key))));
    return items.length > 0 ? h("ul.keys", {}, items) : h("p.empty", {}, words.noKeys);
  });
  return panel("keys", words.someKeys, null, list);
}

/** @param {Uint8Array} key */
function keyName(key) {
  return key.length > 0 ? inlineText(key) : text().inspector.emptyKey;
}

/**
 * @param {Uint8Array} key
 * @param {KeyOwners} owners
 * @param {Namespace | undefined} policy
 * @param {Overview} overview
 */
function inspection(key, owners, policy, overview) {
  const drawing = loaded(pollRing(overview), (ring) => position(ring, owners, typeof policy?.n === "number"));
  return [
    h("div.section-head", {}, h("h2.key-name", { id: "key-name" }, keyName(key)), agreement(owners.replicas)),
    h(
      "div.inspection",
      {},
      h("div.stack", {}, siblingsPanel(owners.replicas), replicasPanel(owners.replicas, overview)),
      panel("position", text().inspector.position, null, drawing),
    ),
  ];
}

/**
 * Draws the ring around the key's partition, and numbers the partitions that determine its owners.
 * @param {Ring} ring
 * @param {KeyOwners} owners
 * @param {boolean} usesThisRing a namespace with copies for each data centre uses the rings of the data centres
 */
function position(ring, { slot, partition, replicas }, usesThisRing) {
  const words = text().inspector;
  const owners = firstOwners(ring);
  const shown = partitionsAround(ring, partition);
  const clockwise = shown.slice(shown.indexOf(partition));
  const deciding = replicas.map(({ node }) => clockwise.find((it) => owners[it].node === node));
  const describe = (/** @type {number} */ it) => {
    if (!usesThisRing) return { colour: "muted", label: String(it), isDimmed: it !== partition };
    const { node } = owners[it];
    const rank = deciding.indexOf(it) + 1;
    return {
      colour: colourOfNode(node),
      label: shortName(node),
      mark: rank > 0 ? String(rank) : "",
      isDimmed: rank === 0,
    };
  };
  const drawing = ringDrawing(ring, partition, describe, [
    text().hot.partition,
    String(partition),
    `${words.slot} ${slot}`,
  ]);
  return [drawing, note(usesThisRing ? words.positionNote : words.centresNote)];
}
