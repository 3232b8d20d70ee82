// Lists the keys of a namespace page by page, and searches them by prefix.

import { poll } from "../core/api.js";
import { fromBase64, fromInput, toBytes, toPercent } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { redraw } from "../core/redraw.js";
import { keyLink } from "../core/route.js";
import { keyName } from "../parts/user-text.js";
import { loaded, panel } from "../parts/widgets.js";
import { text } from "../text/index.js";

const LISTING_MS = 30_000;

/** The prefix of the listed keys, and the cursors of the pages up to the shown one. They apply only to this namespace. */
let listing = { namespace: "", prefix: "", cursors: [""] };

/** @param {Partial<typeof listing>} changes */
function show(changes) {
  listing = { ...listing, ...changes };
  redraw();
}

/** @param {string} namespace */
export function keyListPanel(namespace) {
  const words = text().inspector;
  if (listing.namespace !== namespace) listing = { namespace, prefix: "", cursors: [""] };
  const { prefix, cursors } = listing;
  const [earlier, current] = [cursors.slice(0, -1), cursors.at(-1)];
  const query = `limit=30&prefix=${toPercent(fromInput(prefix))}${current && `&cursor=${current}`}`;
  /** @type {import("../core/api.js").Resource<KeysPage>} */
  const page = poll(`/v1/keys/${toPercent(toBytes(namespace))}?${query}`, LISTING_MS);
  const next = page.data?.cursor;
  const list = loaded(page, ({ keys, keys_base64 = [] }) => {
    const all = [...keys.map(toBytes), ...keys_base64.map(fromBase64)];
    // The server ends a page after a time limit, even if it has found no key yet.
    if (all.length === 0 && next) show({ cursors: [...earlier, next] });
    const items = all.map((key) => h("li", {}, h("a", { href: keyLink(namespace, key) }, keyName(key))));
    return items.length > 0 ? h("ul.keys", {}, items) : h("p.empty", {}, next ? words.noKeysYet : words.noKeys);
  });
  const buttons = [
    pageButton(words.previousKeys, earlier.length > 0 && earlier),
    pageButton(words.nextKeys, next ? [...cursors, next] : false),
  ];
  // A search reads every partition, so it starts only when the user has finished typing.
  const onchange = (/** @type {{ target: HTMLInputElement }} */ event) =>
    show({ prefix: event.target.value, cursors: [""] });
  const search = h("input", {
    type: "search",
    placeholder: words.prefix,
    "aria-label": words.prefix,
    value: prefix,
    onchange,
  });
  return panel("keys", words.someKeys, search, list, h("div.pages", {}, buttons));
}

/**
 * A button without a page stays enabled for the browser, so that it keeps the focus.
 * @param {string} label
 * @param {string[] | false} cursors
 */
function pageButton(label, cursors) {
  const onclick = () => cursors && show({ cursors });
  return h("button.more", { type: "button", "aria-disabled": String(!cursors), onclick }, label);
}
