// Draws the page, and draws it again whenever its data or its address changes.
//
// A view is a function from the current data to new elements. `patch` then copies the differences into the page.

import { dropUnusedResources, isLoading } from "./core/api.js";
import { h, patch } from "./core/dom.js";
import { connect, live } from "./core/live.js";
import { applyPreferences } from "./core/preferences.js";
import { onRedraw, redraw } from "./core/redraw.js";
import { currentRoute } from "./core/route.js";
import { colourOfNode } from "./parts/members.js";
import { text } from "./text/index.js";
import { connectionNotice, footer, header } from "./views/frame.js";
import { inspectorView } from "./views/inspector.js";
import { namespacesView } from "./views/namespaces.js";
import { nodeView } from "./views/node.js";
import { nodesView } from "./views/nodes.js";
import { overviewView } from "./views/overview.js";
import { slowLogPanel } from "./views/slow-log.js";

/** How often the page is drawn without a reason, which lets the views poll their data. */
const TICK_MS = 1000;

const VIEWS = {
  overview: overviewView,
  nodes: nodesView,
  namespaces: namespacesView,
  slow: slowLogPanel,
  key: inspectorView,
};

/** Whether the page has yet to scroll to the panel that its address names. */
let isScrollPending = true;

function draw() {
  const route = currentRoute();
  const title = text().views[route.view];
  // Nodes get their colours in the order of the members, whichever view is opened first.
  for (const { seen } of live.overview?.members ?? []) colourOfNode(seen.node);
  const view = route.node ? nodeView : VIEWS[route.view];
  const content = live.overview ? view(live.overview) : !live.problem && h("p.empty", {}, text().loading);
  applyPreferences();
  document.title = `${title} · Moim`;
  patch(/** @type {Element} */ (document.getElementById("app")), [
    header(route.view),
    h("div", { role: "alert" }, connectionNotice()),
    h(
      live.problem ? "main.stale" : "main",
      { "data-key": route.node ?? route.view },
      h("h1.unseen", {}, title),
      content,
    ),
    footer(),
  ]);
  dropUnusedResources();
  if (isScrollPending && live.overview) {
    const panel = route.panel && document.getElementById(route.panel);
    // The panel moves down while the panels above it are loading.
    isScrollPending = Boolean(panel) && isLoading();
    if (panel) panel.scrollIntoView();
    else window.scrollTo(0, 0);
  }
}

export function start() {
  onRedraw(draw);
  window.addEventListener("hashchange", () => {
    isScrollPending = true;
    redraw();
  });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
  setInterval(redraw, TICK_MS);
  connect();
  redraw();
}
