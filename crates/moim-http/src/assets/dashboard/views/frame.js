// The header and the footer, which all views share.

import { h, svg } from "../core/dom.js";
import { timeOfDay } from "../core/format.js";
import { live } from "../core/live.js";
import { choose, language, theme } from "../core/preferences.js";
import { VIEW_NAMES } from "../core/route.js";
import { buildOf, dashboardOf, shortName } from "../parts/members.js";
import { badge, message } from "../parts/widgets.js";
import { text } from "../text/index.js";
import { verdictOf } from "./findings.js";

/** The number of other nodes that are offered when this one does not answer. */
const ALTERNATIVES_MAX = 3;

/** @param {import("../core/route.js").ViewName} current */
export function header(current) {
  const links = VIEW_NAMES.map((view) =>
    h("a", { href: `#/${view}`, "aria-current": view === current && "page" }, text().views[view]),
  );
  const logo = svg("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("circle", { cx: 8, cy: 8, r: 5.5 }));
  const name = live.overview?.status.cluster_name;
  return h(
    "header",
    {},
    h("span.brand", {}, logo, "Moim", name && h("small", { id: "cluster-name", title: name }, name)),
    h("nav", { "aria-label": text().frame.navigation }, links),
    h("div.tools", {}, h("span", { id: "verdict", role: "status" }, verdict()), languageButton(), themeButton()),
  );
}

function verdict() {
  if (live.problem) return badge("muted", text().frame.offline);
  const tone = live.overview && verdictOf(live.overview.findings);
  return tone && badge(tone, text().verdicts[tone]);
}

function languageButton() {
  const [other, name] = language() === "ko" ? ["en", "English"] : ["ko", "한국어"];
  return h("button", { id: "language", type: "button", lang: other, onclick: () => choose("language", other) }, name);
}

function themeButton() {
  const isDark = theme() === "dark";
  const label = text().frame.darkTheme;
  const moon = svg("path", { d: "M13.5 9.7A5.8 5.8 0 0 1 6.3 2.5a5.8 5.8 0 1 0 7.2 7.2z" });
  const onclick = () => choose("theme", isDark ? "light" : "dark");
  return h(
    "button",
    { id: "theme", type: "button", title: label, "aria-label": label, "aria-pressed": String(isDark), onclick },
    svg("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, moon),
  );
}

/** Says why the figures are out of date, if they are. */
export function connectionNotice() {
  const { problem, overview } = live;
  if (!problem) return null;
  const words = text().frame;
  const others = (overview?.members ?? []).filter(({ seen }) => !seen.self && seen.state === "up");
  const links = others
    .slice(0, ALTERNATIVES_MAX)
    .map((it) => h("a", { href: dashboardOf(it) }, it.seen.addresses.http));
  const cause = problem.isDenial ? text().problems.denied : words.noAnswer;
  return h(
    "p.notice",
    {},
    h("b", {}, cause),
    problem.status !== 0 && message(problem.message),
    overview && h("span", {}, words.staleSince(timeOfDay(overview.time_ms))),
    !problem.isDenial && links.length > 0 && [h("span", {}, words.otherNodes), links],
  );
}

export function footer() {
  const status = live.overview?.status;
  return h(
    "footer",
    {},
    h("span", {}, status && text().frame.servedBy(buildOf(status), shortName(status.node))),
    h("a", { href: "/v1/cluster" }, "JSON"),
    h("a", { href: "/metrics" }, text().frame.metrics),
    h("a", { href: "/openapi.json" }, "OpenAPI"),
  );
}
