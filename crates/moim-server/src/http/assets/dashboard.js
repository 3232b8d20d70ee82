// The status page. It reads /v1/status, /v1/nodes, /v1/namespaces, /v1/hot, /v1/ring/change and
// /metrics from this node, and /v1/status from the other servers. All text enters the page as text
// nodes, never as HTML.
"use strict";

const REFRESH_MS = 2000;
const TIMEOUT_MS = 1500;
// This node may wait five seconds for one of its shards before it answers.
const OWN_TIMEOUT_MS = 7000;
const HISTORY = 90;
const COLOURS = ["#3b6ef5", "#12a07a", "#e58a1f", "#a25ddc", "#d94f70", "#1f9fc2", "#7d8f1f", "#8a6a4f"];
const SVG = "http://www.w3.org/2000/svg";

const history = { reads: [], writes: [], failures: [] };
const $ = (id) => document.getElementById(id);

async function load(url) {
  const signal = AbortSignal.timeout(url.startsWith("/") ? OWN_TIMEOUT_MS : TIMEOUT_MS);
  const reply = await fetch(url, { signal, cache: "no-store" });
  if (!reply.ok) throw new Error(`${url}: ${reply.status}`);
  return reply;
}

async function json(url) {
  return (await load(url)).json();
}

// Returns each member's own report, or null if it did not answer. A server answers for all of its
// nodes. Reports are matched by node id, because another server may have taken a member's address.
async function reports(nodes, own) {
  const servers = new Map(nodes.filter((node) => node.self).map((node) => [node.addresses.http, own]));
  for (const { addresses: { http } } of nodes) {
    if (!servers.has(http)) servers.set(http, json(`${location.protocol}//${http}/v1/status`).catch(() => null));
  }
  return Promise.all(nodes.map(async (node) => {
    const status = await servers.get(node.addresses.http);
    const shard = status?.shards?.find((other) => other.node === node.node);
    if (shard) return { ...status, local: shard.local, reason: shard.reason };
    return status?.node === node.node ? status : null;
  }));
}

function number(value) {
  if (value === undefined || value === null) return "–";
  const digits = value !== 0 && Math.abs(value) < 10 && !Number.isInteger(value) ? 1 : 0;
  return value.toLocaleString("en", { maximumFractionDigits: digits });
}

function bytes(value) {
  if (value === undefined || value === null) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const step = Math.min(units.length - 1, value > 0 ? Math.floor(Math.log2(value) / 10) : 0);
  return `${(value / 1024 ** step).toFixed(step ? 1 : 0)} ${units[step]}`;
}

function duration(ms) {
  if (ms < 1000) return `${ms} ms`;
  const seconds = Math.floor(ms / 1000);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`;
  return `${Math.floor(seconds / 86400)} d ${Math.floor((seconds % 86400) / 3600)} h`;
}

function element(name, content, className) {
  const made = document.createElement(name);
  if (className) made.className = className;
  made.append(...[content ?? ""].flat());
  return made;
}

function drawing(name, attributes) {
  const made = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
}

function verdict(status) {
  const shown = $("verdict");
  const missing = status.nodes - status.nodes_up;
  const lacksCopies = (counts) => fewest(counts) < counts.copies_possible;
  if (!status.ready) say(shown, "bad", `not ready: ${status.reason ?? "no reason given"}`);
  else if (status.redundancy.some((counts) => counts.without_copy > 0)) say(shown, "bad", "serving, but some keys have no live copy");
  else if (missing > 0) say(shown, "warn", `serving; ${missing} of ${status.nodes} nodes cannot be reached from here`);
  else if (status.redundancy.some(lacksCopies)) say(shown, "warn", "serving; some partitions lack a copy");
  else say(shown, "good", "serving");
}

// The live copies of the partition that has the fewest.
function fewest(counts) {
  return counts.by_copies.findIndex((partitions) => partitions > 0);
}

function copiesState(counts) {
  if (counts.without_copy > 0) return "bad";
  return counts.lacking > 0 ? "warn" : "good";
}

// Shows the group of namespaces that is worst off. The table of namespaces shows all groups.
function copiesTile(groups) {
  const counts = ["bad", "warn", "good"].flatMap((state) => groups.filter((it) => copiesState(it) === state))[0];
  if (!counts) {
    say($("tile-copies"), "unknown", "–");
    $("tile-copies-note").textContent = "no ring yet";
    return;
  }
  say($("tile-copies"), copiesState(counts), `${fewest(counts)} of ${counts.copies_wanted}`);
  const scope = groups.length > 1 ? ` (namespace ${visible(counts.namespaces[0])})` : "";
  const limit = counts.copies_possible < counts.copies_wanted ? "; too few machines" : "";
  $("tile-copies-note").textContent = counts.complete === counts.partitions
    ? `in every partition${scope}`
    : `at worst${scope}: ${number(counts.lacking)} partitions lack a copy, ${number(counts.without_copy)} have none${limit}`;
}

function say(where, state, words) {
  where.dataset.state = state;
  where.textContent = words;
}

function sum(statuses, figure) {
  return statuses.reduce((total, status) => total + (status?.local[figure] ?? 0), 0);
}

function tiles(status, statuses) {
  const silent = statuses.filter((other) => other === null).length;
  $("tile-nodes").textContent = `${status.nodes_up} of ${status.nodes}`;
  $("tile-nodes-note").textContent = `on ${status.machines} ${status.machines === 1 ? "machine" : "machines"}`;
  $("partial").hidden = silent === 0;
  $("partial").textContent =
    `Rates, write retries and hints leave out ${silent} of ${statuses.length} nodes, which did not answer this browser.`;
  copiesTile(status.redundancy);
  for (const kind of ["reads", "writes", "failures"]) {
    const rate = sum(statuses, `${kind}_per_second`);
    $(`tile-${kind}`).textContent = number(rate);
    history[kind].push(rate);
    if (history[kind].length > HISTORY) history[kind].shift();
    spark($(`spark-${kind}`), history[kind]);
  }
  $("tile-tasks").textContent = number(sum(statuses, "tasks"));
  $("tile-hints").textContent = number(sum(statuses, "hints"));
}

function spark(svg, values) {
  const highest = Math.max(...values, 1e-9);
  const points = values.map((value, at) => {
    const x = (HISTORY - values.length + at) / (HISTORY - 1) * 100;
    return `${x.toFixed(2)} ${(30 - value / highest * 24).toFixed(2)}`;
  });
  svg.setAttribute("viewBox", "0 0 100 34");
  svg.setAttribute("preserveAspectRatio", "none");
  svg.replaceChildren(drawing("path", { d: points.length > 1 ? `M ${points.join(" L ")}` : "" }));
}

function ring(status, nodes) {
  const svg = $("ring");
  const around = 2 * Math.PI * 78;
  const parts = [];
  let begun = 0;
  nodes.forEach((node, at) => {
    const length = Math.max(0, node.share * around - 1.5);
    const arc = drawing("circle", {
      cx: 100, cy: 100, r: 78, fill: "none", "stroke-width": 24, stroke: COLOURS[at % COLOURS.length],
      "stroke-dasharray": `${length} ${around - length}`, "stroke-dashoffset": -begun * around,
      transform: "rotate(-90 100 100)", opacity: node.state === "up" ? 1 : 0.3,
    });
    const title = drawing("title", {});
    title.textContent = `${node.node}: ${(node.share * 100).toFixed(1)} %, ${node.state}`;
    arc.append(title);
    parts.push(arc);
    begun += node.share;
  });
  const middle = drawing("text", { x: 100, y: 104 });
  middle.textContent = String(nodes.length);
  const under = drawing("text", { x: 100, y: 120, class: "small" });
  under.textContent = nodes.length === 1 ? "node" : "nodes";
  svg.replaceChildren(...parts, middle, under);
  $("ring-note").textContent = status.ring_version
    ? `version ${status.ring_version}, ${number(status.partitions)} partitions`
    : "no ring yet";
}

// A data centre is named only where there are several.
function place(node, nodes) {
  const several = nodes.some((other) => other.dc !== node.dc);
  return (several ? [node.dc, node.zone] : [node.zone]).filter(Boolean).join(" / ") || "–";
}

// A node's own report is preferred. If this browser got none, for example because of a password,
// the figures that the node sent to its peers are used.
function disk(local, heard) {
  const figures = local ?? (heard?.silent ? null : heard);
  if (!figures?.disk_size_bytes) return "–";
  const free = figures.disk_available_bytes / figures.disk_size_bytes;
  const room = { low: ", rejects new values", exhausted: ", full" }[local?.disk_room] ?? "";
  const shown = element("span", `${bytes(figures.disk_available_bytes)} free (${Math.floor(free * 100)} %)${room}`);
  if (room) shown.dataset.state = "bad";
  return shown;
}

function version(node, status) {
  return [status?.version, node.peer_protocol && `protocol ${node.peer_protocol}`].filter(Boolean).join(", ") || "–";
}

function remarks(nodes, statuses) {
  $("remarks").replaceChildren(...nodes.flatMap((node, at) => {
    const reason = statuses[at]?.reason;
    return reason ? [element("li", [element("code", node.node.slice(0, 8)), ` is not ready: ${reason}`])] : [];
  }));
}

function row(node, status, heard, at, nodes) {
  const chip = element("span", "", "chip");
  chip.style.background = COLOURS[at % COLOURS.length];
  const name = element("code", node.node.slice(0, 8));
  name.title = node.node;
  const link = node.self ? name : element("a", name);
  if (!node.self) link.href = `${location.protocol}//${node.addresses.http}/`;
  const fill = element("i");
  fill.style.width = `${node.share * 100}%`;
  fill.style.background = COLOURS[at % COLOURS.length];
  const state = element("span", status?.reason ? "not ready" : `${node.state} ${duration(node.state_for_ms)}`);
  state.dataset.state = status?.reason ? "warn" : { up: "good", silent: "warn", skipped: "warn" }[node.state] ?? "bad";
  const local = status?.local;
  return element("tr", [
    element("td", [chip, link, node.self ? " (this)" : ""]),
    element("td", state),
    element("td", visible(place(node, nodes))),
    element("td", [element("span", fill, "bar"), `${(node.share * 100).toFixed(1)} %`]),
    element("td", disk(local, heard)),
    element("td", number(local?.keys_estimate), "number"),
    element("td", number(local?.reads_per_second), "number"),
    element("td", number(local?.writes_per_second), "number"),
    element("td", bytes(local?.memory_bytes), "number"),
    element("td", node.self ? "–" : number(node.tasks), "number"),
    element("td", version(node, status)),
    element("td", element("code", node.addresses.redis)),
  ]);
}

// Parses metrics into a map from name and labels to value. The values of a server's shards are
// summed.
function parse(text) {
  const figures = new Map();
  for (const line of text.split("\n")) {
    const space = line.lastIndexOf(" ");
    if (line.startsWith("#") || space < 0) continue;
    const name = line.slice(0, space).replace(/,?shard="\d+",node="[0-9a-f]+"/, "").replace("{}", "");
    figures.set(name, (figures.get(name) ?? 0) + Number(line.slice(space + 1)));
  }
  return figures;
}

function part(of, rest) {
  return of + rest > 0 ? `${(of / (of + rest) * 100).toFixed(1)} %` : "–";
}

function inside(figures) {
  const at = (name) => figures.get(`moim_${name}`);
  const rows = [
    ["Cache hit rate", part(at("cache_hits_total"), at("cache_misses_total"))],
    ["Cached objects", `${number(at("cache_objects"))}, ${bytes(at("cache_bytes"))}`],
    ["Commit log syncs", number(at("storage_log_syncs_total"))],
    ["Memory table", bytes(at("storage_memtable_bytes"))],
    ["Tables on disk", `${number(at("storage_tables"))}, ${bytes(at("storage_tables_bytes"))}`],
    ["Bloom filters: hits, false positives",
      `${number(at("storage_filter_hits_total"))}, ${number(at("storage_filter_false_hits_total"))}`],
    ["Waiting to be compacted", bytes(at("storage_compaction_pending_bytes"))],
    ["Waiting for the disk", bytes(at("unsynced_bytes"))],
    ["Read repairs", number(at("read_repairs_total"))],
    ["Concurrent lww writes discarded", number(at("lww_discarded_total"))],
    ["Requests unavailable, timed out, rejected as overload",
      ["unavailable_total", "timeouts_total", "overloaded_total"].map((name) => number(at(name))).join(", ")],
    ["CPU time", `${number(at("process_cpu_seconds_total"))} s`],
  ];
  $("inside").replaceChildren(...rows.map(([name, value]) =>
    element("div", [element("dt", name), element("dd", value)])));
}

function percent(value) {
  return `${(value * 100).toFixed(1)} %`;
}

// Escapes the characters of users' text that are invisible or change the direction of writing.
function visible(text) {
  return text.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, (letter) => `\\u{${letter.codePointAt(0).toString(16)}}`);
}

function keyName(hot) {
  return visible(hot.key ?? `base64 ${hot.key_base64}`) + (hot.cut ? `… (${number(hot.key_bytes)} bytes)` : "");
}

function losses(all) {
  $("losses").replaceChildren(...all.map((loss) => element("li",
    `${number(loss.partitions)} partitions of ${visible(loss.namespaces.join(", "))} lost all copies with the removal of `
    + `${loss.holders.join(", ")}. Their older keys are missing unless a removed node has handed them over.`)));
}

function copiesOf(n) {
  return typeof n === "number" ? String(n) : Object.entries(n).map(([dc, copies]) => `${visible(dc)}: ${copies}`).join(", ");
}

// Consecutive numbered namespaces with the same policy share a row.
function namespaces(all, groups) {
  const policy = ({ name, ...rest }) => JSON.stringify(rest);
  const countsOf = (namespace) => groups.find((counts) => counts.namespaces.includes(namespace.name));
  const runs = [];
  for (const namespace of all) {
    const run = runs.at(-1);
    const continues = run && namespace.name === String(Number(run.last.name) + 1) && policy(namespace) === policy(run.last)
      && countsOf(namespace) === countsOf(run.last);
    if (continues) run.last = namespace;
    else runs.push({ first: namespace, last: namespace });
  }
  $("namespaces").replaceChildren(...runs.map(({ first, last }) => {
    const counts = countsOf(first);
    const count = (value, state) => {
      const cell = element("td", number(value), "number");
      if (value > 0 && state) cell.dataset.state = state;
      return cell;
    };
    const settings = [
      copiesOf(first.n) + (first.next_n ? ` → ${copiesOf(first.next_n)}` : ""), first.r, first.w, first.conflict,
      first.sloppy ? "yes" : "no", first.ttl_ms === null ? "–" : duration(first.ttl_ms),
    ];
    return element("tr", [
      element("td", element("code", visible(first === last ? first.name : `${first.name}–${last.name}`))),
      ...settings.map((setting) => element("td", setting)),
      count(counts?.partitions), count(counts?.complete), count(counts?.lacking, "warn"), count(counts?.without_copy, "bad"),
    ]);
  }));
}

function hotRow(it, name, namespace) {
  return element("tr", [
    element("td", number(it.operations_per_second), "number"),
    element("td", percent(it.share), "number"),
    element("td", name),
    element("td", namespace),
    element("td", element("code", it.owners.map((owner) => owner.slice(0, 8)).join(" "))),
  ]);
}

const HOT_SHOWN = 5;

function hot(hot) {
  const keys = hot.keys.slice(0, HOT_SHOWN);
  const partitions = hot.partitions.slice(0, HOT_SHOWN);
  $("hot").replaceChildren(
    ...keys.map((key) => hotRow(key, element("code", keyName(key)), visible(key.namespace))),
    ...partitions.map((it) => hotRow(it, `partition ${it.partition}`, "–")),
  );
  $("balance").replaceChildren(...hot.nodes.map((node) => {
    const figures = node.silent ? [node.silent] : [
      `${percent(node.data_share)}, ${bytes(node.data_bytes)}`,
      `${percent(node.keys_share)}, ${number(node.keys)}`,
      `${percent(node.replica_requests_share)}, ${number(node.replica_requests_per_second)}/s`,
      `${percent(node.operations_share)}, ${number(node.operations_per_second)}/s`,
      node.p99_ms === null ? "–" : `${node.p99_ms} ms`,
      percent(node.busy),
    ];
    return element("tr", [
      element("td", element("code", node.node.slice(0, 8))),
      ...[percent(node.fair_share), ...figures].map((figure) => element("td", figure, "number")),
    ]);
  }));
}

const ROLES = { joins: "joins", leaves: "leaves", stays: "takes over" };

// Shows a running ring change: the nodes that join or leave, its progress, and what it waits for.
function change(change) {
  const moves = change.stage === "moving";
  $("change").hidden = !moves && change.asked.length === 0;
  const members = change.members_before === change.members_after
    ? "" : `${change.members_before} → ${change.members_after} members; `;
  const done = change.copies - change.copies_left;
  $("change-words").textContent = moves
    ? `${members}${number(done)} of ${number(change.copies)} copies of partitions have arrived`
    : `queued: ${change.asked.join(", ")}`;
  $("change-bar").hidden = !moves;
  $("change-bar").max = Math.max(change.copies, 1);
  $("change-bar").value = done;
  $("change-waits").textContent = change.waits_for ? `${change.stalled ? "ALARM: the change is stuck; " : ""}waits: ${change.waits_for}` : "";
  const parts = change.nodes.filter((node) => node.role !== "stays" || node.left > 0);
  $("change-nodes").replaceChildren(...parts.map((node) => {
    const unit = node.role === "leaves" ? "objects to hand over" : "copies to receive";
    const left = node.heard ? `${number(node.left)} ${unit}` : "has not reported its progress";
    return element("li", [element("code", node.node.slice(0, 8)), ` ${ROLES[node.role] ?? node.role}: ${left}`]);
  }));
}

// A node that is starting or halted cannot answer some requests. Their sections are then emptied,
// so that they show no old figures.
const NO_HOT = { keys: [], partitions: [], nodes: [] };
const NO_CHANGE = { stage: "rests", asked: [], nodes: [], copies: 0, copies_left: 0 };

async function refresh() {
  try {
    const [status, { nodes }, policies] = await Promise.all([json("/v1/status"), json("/v1/nodes"), json("/v1/namespaces")]);
    const [statuses, heat, moving] = await Promise.all([
      reports(nodes, status),
      json("/v1/hot").catch(() => NO_HOT),
      json("/v1/ring/change").catch(() => NO_CHANGE),
    ]);
    verdict(status);
    $("about").textContent = `version ${status.version}, up ${duration(status.uptime_ms)}`;
    tiles(status, statuses);
    ring(status, nodes);
    const heard = (node) => heat.nodes.find((other) => other.node === node.node);
    $("nodes").replaceChildren(...nodes.map((node, at) => row(node, statuses[at], heard(node), at, nodes)));
    remarks(nodes, statuses);
    namespaces(policies.namespaces, status.redundancy);
    losses(status.losses);
    hot(heat);
    change(moving);
    inside(parse(await (await load("/metrics")).text()));
    $("freshness").textContent = `as of ${new Date().toLocaleTimeString()}`;
  } catch (error) {
    say($("verdict"), "bad", `this node does not answer (${error.message}); the figures below are out of date`);
  }
  setTimeout(refresh, document.hidden ? REFRESH_MS * 5 : REFRESH_MS);
}

refresh();
