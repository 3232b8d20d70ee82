// The latest slow commands of the cluster or of one node.

import { poll } from "../core/api.js";
import { fromBase64 } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { latency, moment, number } from "../core/format.js";
import { nodeName } from "../parts/members.js";
import { table } from "../parts/table.js";
import { inlineText, keyName } from "../parts/user-text.js";
import { loaded, note, panel } from "../parts/widgets.js";
import { text } from "../text/index.js";

/**
 * @param {Overview} overview
 * @param {string} [node] shows only the commands of this node
 */
export function slowLogPanel({ interval_ms, members }, node) {
  const [title, words] = [text().views.slow, text().slow];
  /** @type {import("../core/api.js").Resource<{ nodes: number, entries: SlowCommand[] }>} */
  const log = poll("/v1/cluster/slowlog", interval_ms);
  /** @type {import("../parts/table.js").Column<SlowCommand>[]} */
  const columns = [
    { title: text().events.time, sortKey: (it) => -it.time_ms, cell: (it) => moment(it.time_ms) },
    { title: words.command, sortKey: (it) => it.command, cell: (it) => h("code", {}, it.command) },
    {
      title: text().hot.key,
      cell: (it) => it.key_base64 !== undefined && h("span.key", {}, keyName(fromBase64(it.key_base64))),
    },
    { title: words.duration, isNumber: true, sortKey: (it) => it.duration_us, cell: (it) => latency(it.duration_us) },
    { title: text().nodes.node, sortKey: (it) => it.node, cell: (it) => nodeName(it.node) },
    { title: words.client, sortKey: (it) => it.client, cell: (it) => inlineText(`${it.client} ${it.client_name}`) },
  ];
  const list = loaded(log, ({ entries }) => {
    const rows = entries.filter((entry) => !node || entry.node === node);
    return rows.length > 0
      ? table({ id: "slow", label: title, limit: node ? 8 : 20 }, columns, rows)
      : h("p.empty", {}, words.empty);
  });
  // The reply does not name the missing nodes, but a node with entries is not among them.
  const hasReported = log.data?.entries.some((entry) => entry.node === node);
  const missing = hasReported ? 0 : members.length - (log.data?.nodes ?? members.length);
  return panel(
    "slow",
    title,
    h("span.aside", {}, missing > 0 && words.partial(number(missing))),
    list,
    note(words.note),
  );
}
