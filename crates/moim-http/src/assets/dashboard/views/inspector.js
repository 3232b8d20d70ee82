// The key inspector: the form, and a key's position on the ring.

import { poll } from "../core/api.js";
import { fromInput, toBytes, toInput, toPercent } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { number } from "../core/format.js";
import { redraw } from "../core/redraw.js";
import { currentRoute, keyLink } from "../core/route.js";
import { colourOfNode, tinyName } from "../parts/members.js";
import { firstOwners, partitionsAround, pollRing, ringDrawing } from "../parts/ring.js";
import { keyName } from "../parts/user-text.js";
import { loaded, note, panel } from "../parts/widgets.js";
import { text } from "../text/index.js";
import { keyListPanel } from "./key-list.js";
import { pollNamespaces } from "./namespaces.js";
import { agreement, replicasPanel, siblingsPanel } from "./replicas.js";
import { previewValue } from "./values.js";

/** @typedef {KeyOwners & { path: string, isDenied: boolean }} Inspection */

const INSPECTION_MS = 2000;
const PREVIEW_MS = 30_000;

/** The path of the collection whose elements the user has asked for. */
let previewed = "";

/** @param {Overview} overview */
export function inspectorView(overview) {
  const { namespace = "0", key } = currentRoute();
  if (!key || previewed !== pathOf(namespace, key)) previewed = "";
  const namespaces = pollNamespaces().data?.namespaces ?? [];
  const policy = namespaces.find((it) => it.name === namespace);
  const result = key
    ? loaded(pollOwners(namespace, key), (owners) => inspection(key, owners, policy, overview))
    : keyListPanel(namespace);
  return [form(namespace, key, namespaces), result];
}

/**
 * @param {string} namespace
 * @param {Uint8Array} key
 * @returns {import("../core/api.js").Resource<Inspection>}
 */
function pollOwners(namespace, key) {
  const path = pathOf(namespace, key);
  const withValues = poll(`${path}&values=true`, INSPECTION_MS);
  const isDenied = withValues.problem?.status === 403;
  const { data, problem } = isDenied ? poll(path, INSPECTION_MS) : withValues;
  return { problem, data: data && { ...data, path, isDenied } };
}

/**
 * The key is in the query, because a browser would remove the keys `.` and `..` from a path.
 * @param {string} namespace
 * @param {Uint8Array} key
 */
function pathOf(namespace, key) {
  return `/v1/ring/key/${toPercent(toBytes(namespace))}/?key=${toPercent(key)}`;
}

/**
 * Replicas do not send the elements of a large collection. Reading them can repair replicas, so the user must ask.
 * @param {Inspection} inspection
 */
function previewPanel({ replicas, path, isDenied }) {
  const words = text().inspector;
  const type = replicas.find((it) => it.type && !it.collection && it.versions?.[0]?.state === "value")?.type;
  if (!type) return h("div", { hidden: true });
  if (isDenied) return panel("elements", words.elements, null, note(words.hiddenValue));
  const onclick = () => {
    previewed = path;
    redraw();
  };
  if (previewed !== path)
    return panel(
      "elements",
      words.elements,
      h("button.primary", { type: "button", onclick }, words.read),
      note(words.large),
    );
  // Each write that the replicas show causes a new read.
  const revision = JSON.stringify(replicas.map((it) => it.versions));
  /** @type {import("../core/api.js").Resource<{ preview?: Preview }>} */
  const result = poll(`${path}&preview=true`, PREVIEW_MS, revision);
  const preview = result.data?.preview;
  const list = loaded(result, () => preview && previewValue(type, preview));
  return panel("elements", words.elements, h("span.aside", {}, preview && words.length(number(preview.length))), list);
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
  const onchange = (/** @type {{ target: HTMLSelectElement }} */ event) => {
    if (!key) location.hash = keyLink(event.target.value);
  };
  const value = key ? toInput(key) : "";
  const input = { name: "key", value, autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  return h(
    "form.panel",
    { onsubmit },
    h(
      "div.fields",
      {},
      // A browser changes the selection while options are replaced, so new options get a new element.
      h(
        "label",
        {},
        text().namespaces.name,
        h("select", { name: "namespace", "data-key": String(names), onchange }, options),
      ),
      h("label.wide", {}, text().hot.key, h("input", input)),
      h("button.primary", { type: "submit" }, words.inspect),
    ),
    note(words.help),
  );
}

/**
 * @param {Uint8Array} key
 * @param {Inspection} owners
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
      h(
        "div.stack",
        {},
        siblingsPanel(owners.replicas),
        previewPanel(owners),
        replicasPanel(owners.replicas, overview),
      ),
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
      label: tinyName(node),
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
