// Creates elements and updates the page. Strings always become text nodes, never HTML.

/** @typedef {Record<string, string | number | boolean | null | undefined | ((event: any) => void)>} Attributes */

const SVG = "http://www.w3.org/2000/svg";
const HANDLERS = [
  "onclick",
  "oninput",
  "onchange",
  "onsubmit",
  "onkeydown",
  "onpointermove",
  "onpointerleave",
  "onblur",
];

/**
 * Creates an HTML element.
 * @param {string} selector a tag name, optionally with classes, such as `p.note`
 * @param {Attributes} [attributes] attributes and event handlers; `false`, `null` and `undefined` are omitted
 * @param {...Child} children
 * @returns {Element}
 */
export function h(selector, attributes = {}, ...children) {
  const [name, ...classes] = selector.split(".");
  return fill(document.createElement(name), classes, attributes, children);
}

/**
 * Creates an SVG element, as `h` does.
 * @param {string} selector
 * @param {Attributes} [attributes]
 * @param {...Child} children
 * @returns {Element}
 */
export function svg(selector, attributes = {}, ...children) {
  const [name, ...classes] = selector.split(".");
  return fill(document.createElementNS(SVG, name), classes, attributes, children);
}

/**
 * @param {Element} element
 * @param {string[]} classes
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, classes, attributes, children) {
  if (classes.length > 0) element.classList.add(...classes);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") Reflect.set(element, name, value);
    else if (value !== false && value != null) element.setAttribute(name, value === true ? "" : String(value));
  }
  for (const node of toNodes(children)) element.append(node);
  return element;
}

/**
 * @param {Child} child
 * @returns {Node[]}
 */
function toNodes(child) {
  if (Array.isArray(child)) return child.flatMap(toNodes);
  if (typeof child === "string") return [document.createTextNode(child)];
  return child ? [child] : [];
}

/**
 * Gives `parent` these children. It reuses the existing elements, so that focus, selections, scroll positions and
 * typed text survive. An element whose `data-key` differs is replaced instead.
 * @param {Element} parent
 * @param {Child} children
 */
export function patch(parent, children) {
  const old = [...parent.childNodes];
  const wanted = toNodes(children);
  wanted.forEach((node, at) => {
    const existing = old[at];
    if (!existing) parent.append(node);
    else if (identity(existing) !== identity(node)) existing.replaceWith(node);
    else if (existing instanceof Element && node instanceof Element) update(existing, node);
    else if (existing.nodeValue !== node.nodeValue) existing.nodeValue = node.nodeValue;
  });
  for (const extra of old.slice(wanted.length)) extra.remove();
}

/** @param {Node} node */
function identity(node) {
  return node instanceof Element ? `${node.nodeName} ${node.id} ${node.getAttribute("data-key")}` : node.nodeName;
}

/**
 * @param {Element} existing
 * @param {Element} wanted
 */
function update(existing, wanted) {
  for (const name of existing.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) existing.removeAttribute(name);
  }
  // A field keeps the text that the user typed, until the view gives it another value.
  if (existing instanceof HTMLInputElement && existing.getAttribute("value") !== wanted.getAttribute("value")) {
    const value = wanted.getAttribute("value") ?? "";
    if (existing.value !== value) existing.value = value;
  }
  // A browser ignores the attribute of an option that the user has chosen before.
  if (existing instanceof HTMLOptionElement && !existing.defaultSelected && wanted.hasAttribute("selected")) {
    existing.selected = true;
  }
  for (const { name, value } of wanted.attributes) {
    if (existing.getAttribute(name) !== value) existing.setAttribute(name, value);
  }
  for (const name of HANDLERS) Reflect.set(existing, name, Reflect.get(wanted, name));
  patch(existing, [...wanted.childNodes]);
}
