// The findings of `moim doctor`: whether anything is at risk, and what to do about it.

import { h } from "../core/dom.js";
import { timeOfDay } from "../core/format.js";
import { live } from "../core/live.js";
import { badge, message, shorten } from "../parts/widgets.js";
import { lookUp, text } from "../text/index.js";

/** @type {Record<Finding["severity"], Tone>} */
const TONES = { critical: "bad", warning: "warn", note: "muted" };

/** @param {Finding[]} findings */
export function verdictOf(findings) {
  if (findings.some((finding) => finding.severity === "critical")) return "bad";
  return findings.some((finding) => finding.severity === "warning") ? "warn" : "good";
}

/** @param {Overview} overview */
export function findingsPanel({ findings, time_ms }) {
  const words = text().findings;
  const verdict = verdictOf(findings);
  const summary = live.problem ? text().frame.staleSince(timeOfDay(time_ms)) : words.summaries[verdict];
  const [shown, more] = shorten("findings", findings, 3);
  return h(
    `section.panel.findings.${verdict}`,
    { id: "findings" },
    h("div.panel-head", {}, h("p.summary", {}, summary), h("h2.aside", {}, words.title)),
    shown.length > 0 && h("ul", {}, shown.map(item)),
    more,
  );
}

/** @param {Finding} finding */
function item({ severity, check, server, problem, remedy, consequence }) {
  const words = text().findings;
  const subject = h("div", {}, h("b", {}, lookUp(words.checks, check) ?? check), server && h("small", {}, server));
  const lines = [h("p", {}, message(problem)), h("p.remedy", {}, message(remedy))];
  const name = consequence ? "li.consequence" : "li";
  return h(name, {}, badge(TONES[severity], words.severities[severity]), subject, h("div.detail", {}, lines));
}
