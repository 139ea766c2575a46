// Polls the admin port and redraws the page. All data is inserted as text nodes, never as HTML.
"use strict";

const HEALTH_EVERY_MS = 1000;
const HOTSPOTS_EVERY_MS = 3000;
const ANSWER_MS = 12000;
const HISTORY_EVERY_MS = 3000;
const LIVE_S = 120;
const EVENTS_SHOWN = 200;
const LEVELS = { all: "all replicas", majority: "a majority", one: "DC_ONE only", none: "not served" };

const points = []; // one for each pair of surveys, oldest first
let pastPoints = []; // one for each period of /history, oldest first
const nodeRates = new Map(); // requests per second, by address: those of its clients, and those that it executes
const openTables = new Set(); // the datacenters whose list of nodes is unfolded
let previous = null; // the last answer of /health/cluster
let topology = null; // the last answer of /topology

// ---- elements and formats

function element(tag, attributes = {}, ...children) {
  const isSvg = ["svg", "path", "line", "text"].includes(tag);
  const made = isSvg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

// Leaves a part alone if it has not changed or has selected text, so that the reader can copy a key.
function show(id, ...children) {
  const part = document.getElementById(id);
  const next = part.cloneNode(false);
  next.append(...children);
  const selection = document.getSelection();
  const isSelected = !selection.isCollapsed && part.contains(selection.anchorNode);
  if (!isSelected && !next.isEqualNode(part)) part.replaceChildren(...next.childNodes);
}

const hint = (text) => element("p", { class: "hint" }, text);
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? element("code", {}, part) : part));

function table(columns, rows) {
  const cell = (value, at) => element("td", columns[at] === "key" ? { class: "key" } : {}, value);
  const head = element("tr", {}, ...columns.map((name) => element("th", {}, name)));
  const body = rows.map((row) => element("tr", {}, ...row.map(cell)));
  return element("div", { class: "scroll" }, element("table", {}, head, ...body));
}

const rounded = (value) => String(Number(value.toPrecision(3)));

function scaled(value, step, units) {
  let at = 0;
  for (; value >= step && at < units.length - 1; at++) value /= step;
  return rounded(value) + units[at];
}

const count = (value) => scaled(value, 1000, ["", " k", " M", " G"]);
const size = (bytes) => scaled(bytes, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
const seconds = (value) => (value ? scaled(value * 1e6, 1000, [" µs", " ms", " s"]) : "0 s");
const age = (value) =>
  value < 120 ? `${Math.max(Math.round(value), 0)} s` : value < 7200 ? `${Math.round(value / 60)} min` : `${Math.round(value / 3600)} h`;
const sum = (values) => values.reduce((total, value) => total + value, 0);
const shardsOf = (health) => health.datacenters.flatMap((datacenter) => datacenter.shards);

// ---- plots

function quantile(buckets, bounds, share) {
  let rank = sum(buckets) * share;
  for (const [at, amount] of buckets.entries()) {
    if (amount && rank <= amount) {
      const low = bounds[at - 1] ?? 0;
      return low + ((bounds[at] ?? low) - low) * (rank / amount);
    }
    rank -= amount;
  }
  return null;
}

// Counters are compared node by node, so a node that restarts or is missing causes no spike.
function addPoint(health) {
  const point = { time: health.time_s, requests: 0, errors: 0 };
  const buckets = new Array(health.latency_bounds_s.length + 1).fill(0);
  nodeRates.clear();
  for (const { address, report } of health.nodes) {
    const before = previous.nodes.find((node) => node.address === address)?.report;
    if (!report || report.started_at_s !== before?.started_at_s || report.wall_ms <= before.wall_ms) continue;
    const passed = (report.wall_ms - before.wall_ms) / 1000;
    const [received, executed] = ["requests", "executed"].map((name) => (report[name] - before[name]) / passed);
    nodeRates.set(address, { received, executed });
    point.requests += received;
    point.errors += (report.errors - before.errors) / passed;
    report.latency.forEach((amount, at) => (buckets[at] += amount - (before.latency[at] ?? 0)));
  }
  point.p50 = quantile(buckets, health.latency_bounds_s, 0.5);
  point.p99 = quantile(buckets, health.latency_bounds_s, 0.99);
  const replicas = shardsOf(health).flatMap((shard) => shard.replicas);
  const remotes = health.nodes.flatMap((node) => node.report?.lags ?? []);
  point.replica = Math.max(0, ...replicas.map((one) => one.lag_ms)) / 1000;
  point.remote = Math.max(0, ...remotes.map((one) => one.oldest_ms)) / 1000;
  points.push(point);
  while (points[0].time < point.time - LIVE_S) points.shift();
}

function pastPoint(history, period) {
  const [p50, p99] = [0.5, 0.99].map((share) => quantile(period.latency, history.latency_bounds_s, share));
  return { time: period.at_s, requests: period.requests / history.period_s, errors: period.errors / history.period_s,
    p50, p99, replica: period.replica_lag_ms / 1000, remote: period.remote_lag_ms / 1000 };
}

// The nodes' history has a point every 10 s. The page's own, newer points are closer together.
function plottedPoints() {
  const all = [...pastPoints.filter((one) => !points.length || one.time < points[0].time), ...points];
  return all.filter((one) => one.time >= all.at(-1).time - Number(document.getElementById("plotted").value));
}

function plot(id, format, smallestTop, series) {
  const points = plottedPoints();
  const [left, right, top, bottom] = [56, 396, 8, 98];
  const highest = Math.max(smallestTop, ...points.flatMap((point) => Object.keys(series).map((name) => point[name] ?? 0)));
  const power = 10 ** Math.floor(Math.log10(highest));
  const limit = power * [1, 2, 4, 6, 10].find((factor) => factor * power >= highest);
  const last = points.at(-1);
  const span = Math.max(30, last ? last.time - points[0].time : 0);
  const x = (time) => (right - ((last.time - time) / span) * (right - left)).toFixed(1);
  const y = (value) => (bottom - (value / limit) * (bottom - top)).toFixed(1);
  const svg = element("svg", { viewBox: "0 0 400 116", role: "img", "aria-label": id });
  for (const value of [0, limit / 2, limit]) {
    svg.append(element("line", { x1: left, x2: right, y1: y(value), y2: y(value) }));
    svg.append(element("text", { x: left - 6, y: y(value), dy: 4, "text-anchor": "end" }, format(value)));
  }
  svg.append(element("text", { x: left, y: 113 }, `${age(span)} ago`));
  svg.append(element("text", { x: right, y: 113, "text-anchor": "end" }, "now"));
  const legend = element("p", { class: "legend" });
  Object.entries(series).forEach(([name, label], at) => {
    const steps = points.map((point, index) =>
      point[name] === null ? "" : `${points[index - 1]?.[name] == null ? "M" : "L"}${x(point.time)} ${y(point[name])}h0`);
    svg.append(element("path", { class: `series-${at}`, d: steps.join("") }));
    legend.append(element("span", { class: `series-${at}` }, `${label} ${last?.[name] == null ? "–" : format(last[name])}`));
  });
  show(id, svg, legend);
}

// ---- datacenters, racks and token ranges

function bar(label, pieces) {
  const tokens = sum(pieces.map(({ first, last }) => last - first + 1));
  const blocks = pieces.map(({ first, last, tone, address, lines }) => {
    const title = `${lines.map((line) => line.textContent).join("\n")}\ntokens ${first} to ${last}`;
    const block = element("div", { class: tone, title, ...(address ? { "data-node": address } : {}) }, ...lines);
    block.style.flexGrow = ((last - first + 1) / tokens) * 1000;
    return block;
  });
  return element("div", { class: "rack" }, element("span", {}, label), element("div", { class: "bar" }, ...blocks));
}

function rackBar(rack, ranges, nodes) {
  const pieces = [];
  for (const { first, last, shard } of ranges) {
    const replica = shard.replicas.find((one) => nodes.get(one.node).rack === rack);
    const node = nodes.get(replica.node);
    const state = ["down", "unreachable"].includes(node.health) ? node.health : replica.role;
    const lines = [element("span", {}, element("b", {}, state), ` ${node.address}`), element("small", {}, usageText(node))];
    const neighbour = pieces.at(-1);
    if (neighbour?.address === node.address && neighbour.state === state) neighbour.last = last;
    else pieces.push({ first, last, tone: node.health, address: node.address, state, lines });
  }
  return bar(rack, pieces);
}

function memoryText(usage) {
  return usage ? size(usage.used_bytes) + (usage.max_bytes ? ` of ${size(usage.max_bytes)}` : "") : "–";
}

function usageText({ address, report }) {
  if (!report?.datastore) return report ? "the datastore does not answer" : "no report";
  const [received, executed] = ["received", "executed"].map((name) => count(Math.max(Math.round(nodeRates.get(address)?.[name] ?? 0), 0)));
  return `${count(report.datastore.keys)} keys · ${memoryText(report.datastore)} · requests/s: ${executed} executed, ${received} from clients`;
}

function nodeTable(name, nodes) {
  const columns = ["node", "rack", "health", "state", "keys", "memory", "evicted", "disk free", "version"];
  const rows = nodes.map(({ address, rack, health, report }) => {
    const usage = report?.datastore;
    return [address, rack, health, report?.state ?? "–", usage ? count(usage.keys) : "–", memoryText(usage),
      usage ? count(usage.evicted_keys) : "–", report ? size(report.disk_free_bytes) : "–", report?.version ?? "–"];
  });
  const summary = element("summary", { "data-datacenter": name }, `${nodes.length} node${nodes.length > 1 ? "s" : ""}`);
  return element("details", openTables.has(name) ? { open: "" } : {}, summary, table(columns, rows));
}

function datacenterSection(datacenter, allNodes) {
  const own = allNodes.filter((node) => node.datacenter === datacenter.name);
  const nodes = new Map(own.map((node) => [node.address, node]));
  const end = datacenter.ring_size - 1;
  const ranges = datacenter.shards
    .flatMap((shard) => shard.ranges.map(([first, last]) => ({ first, last: Math.min(last, end), shard })))
    .filter(({ first, last }) => first <= end && last > 0); // a node with token 0 owns that one token and the end of the ring
  ranges.sort((one, other) => one.first - other.first);
  const levels = ranges.map(({ first, last, shard }) => {
    const counts = ` (${shard.current} of ${shard.replicas.length} current)`;
    return { first, last, tone: shard.level, lines: [element("span", {}, element("b", {}, LEVELS[shard.level]), counts)] };
  });
  const racks = [...new Set(own.map((node) => node.rack))].sort();
  const axis = element("small", { class: "axis" }, element("span", {}, "token 0"), element("span", {}, end));
  return element("section", {},
    element("h2", {}, `Datacenter ${datacenter.name}`),
    bar("ranges", levels),
    ...racks.map((rack) => rackBar(rack, ranges, nodes)),
    element("div", { class: "rack" }, element("span"), axis),
    nodeTable(datacenter.name, own));
}

// ---- syncs, moves and backups

function meter(done, total, text) {
  return element("span", {}, element("progress", total ? { max: total, value: Math.min(done, total) } : {}), text);
}

// A full sync has no exact total. It is estimated from the leaders' keys, as if keys were spread evenly over tokens.
function syncRows(health) {
  const keysAt = (address) => health.nodes.find((node) => node.address === address)?.report?.datastore?.keys ?? 0;
  const shardsAt = (address) => shardsOf(health).filter((shard) => shard.replicas.some((one) => one.node === address));
  const keysOf = (shard) => {
    const leader = shard.replicas.find((one) => one.role === "leader")?.node;
    return leader ? (keysAt(leader) * shard.share) / sum(shardsAt(leader).map((one) => one.share)) : 0;
  };
  return health.nodes.flatMap(({ address }) => {
    const replicas = shardsAt(address).flatMap((shard) => shard.replicas.filter((one) => one.node === address));
    if (replicas.some((one) => one.role === "full sync")) {
      const [done, total] = [keysAt(address), Math.round(sum(shardsAt(address).map(keysOf)))];
      return [["full sync", address, meter(done, total, `${count(done)} of about ${count(total)} keys`)]];
    }
    const behind = replicas.filter((one) => one.role === "catching up" && one.lag_ms >= 1000);
    const entries = count(sum(behind.map((one) => one.lag_entries)));
    return behind.length ? [["catch-up", address, `${entries} entries behind`]] : [];
  });
}

function moveRows() {
  if (!topology || topology.state === "stable") return [];
  const involved = topology.nodes.filter((one) => one.action !== "stays" || one.copied_keys || one.waits_for);
  return involved.map(({ address, action, copied_keys, copied_bytes, waits_for }) => {
    const copied = copied_keys ? `${count(copied_keys)} keys copied (${size(copied_bytes)})` : "";
    return [`move (${topology.state})`, address, [action !== "stays" && action, copied, waits_for].filter(Boolean).join(" · ")];
  });
}

function showProgress(health) {
  const rows = [...syncRows(health), ...moveRows()];
  for (const { address, report } of health.nodes.filter((node) => node.report)) {
    if (report.repair?.state === "running") {
      const { keys_read, keys_differing } = report.repair;
      const text = `${count(keys_read)} keys read, ${count(keys_differing)} differ`;
      rows.push(["repair", address, meter(keys_read, report.datastore?.keys, text)]);
    }
    if (report.backup_progress.length) {
      const [done, total] = report.backup_progress;
      rows.push(["backup or export", address, meter(done, total, `${count(done)} of ${count(total)} keys`)]);
    }
  }
  const newest = Math.max(0, ...health.nodes.map((node) => node.report?.last_backup_s ?? 0));
  const backup = newest ? `The newest backup is ${age(health.time_s - newest)} old.` : "No backup has been taken.";
  if (rows.length) show("progress", table(["task", "node", "progress"], rows), hint(backup));
  else show("progress", hint(`Nothing is running. ${backup}`));
}

// ---- the page

function showVerdict(tone, word, summary) {
  document.getElementById("verdict").className = `badge ${tone}`;
  document.title = `${word} · dynomite-mp`;
  show("verdict", word);
  show("summary", summary);
}

function showHealth(health) {
  if (previous) addPoint(health);
  previous = health;
  document.body.classList.remove("outdated");
  const answered = health.nodes.filter((node) => node.report).length;
  showVerdict(health.verdict, health.verdict, `${answered} of ${health.nodes.length} nodes answered ${health.asked}`);
  show("findings", ...health.findings.map(({ severity, text, advice }) =>
    element("li", { class: severity }, element("b", {}, `${text}. `), ...withCode(advice))));
  plot("requests", count, 10, { requests: "requests", errors: "errors" });
  plot("latency", seconds, 0.001, { p50: "median", p99: "99th percentile" });
  plot("lag", seconds, 1, { replica: "slowest replica", ...(health.datacenters.length > 1 && { remote: "other datacenters" }) });
  show("datacenters", ...health.datacenters.map((datacenter) => datacenterSection(datacenter, health.nodes)));
  showProgress(health);
}

function showHealthError(error) {
  document.body.classList.add("outdated");
  showVerdict("critical", "no answer", `This node does not answer: ${error.message}. Open the console of another node.`);
}

function showHistory(history) {
  pastPoints = history.traffic.map((period) => pastPoint(history, period));
  const rows = history.events.slice(-EVENTS_SHOWN).reverse().map(({ at_s, kind, node, text, seen_by }) => {
    const others = seen_by.filter((one) => one !== node);
    const witnesses = element("span", { title: others.join(", ") }, others.length > 2 ? `${others.length} nodes` : others.join(", "));
    return [new Date(at_s * 1000).toLocaleString(), kind, `${node} ${text}`.trim(), witnesses];
  });
  const missing = history.nodes_missing.length ? [hint(`Missing from the timeline and the charts: what ${history.nodes_missing.join(", ")} recorded.`)] : [];
  show("timeline", ...missing, table(["time", "kind", "event", "seen by"], rows));
}

function showHotspots(found) {
  const list = (id, columns, rows, notes, empty) =>
    show(id, rows.length ? table(columns, rows) : hint(notes.length ? "" : empty),
      ...notes.map((note) => hint(`Note: ${note}.`)));
  list("hot-keys", ["key", "db", "command", "per second"],
    found.hot_keys.map((one) => [one.key, one.database, one.command, count(one.per_s)]), [], "No key stands out.");
  list("big-keys", ["key", "db", "type", "memory"],
    found.big_keys.map((one) => [one.key, one.database, one.kind, size(one.size_bytes)]), found.big_keys_notes, "No key takes more than 4 KiB.");
  list("slow-commands", ["command", "key", "took", "ago"],
    found.slow_commands.map((one) => [element("span", { title: one.node }, one.command), one.key,
      seconds(one.duration_us / 1e6), age((previous?.time_s ?? one.at_s) - one.at_s)]),
    found.slow_commands_notes, "The slow logs are empty.");
}

function showHotspotsError(error) {
  show("hot-keys", hint(error.message));
  show("big-keys");
  show("slow-commands");
}

// A hidden tab asks nothing. After a refusal it stops, or the browser would ask for a password again and again.
async function poll(path, everyMs, showAnswer, showError) {
  let response = null;
  try {
    if (!document.hidden) {
      // A URL that is relative to a page with a password in its own URL would be refused.
      const url = new URL(path, location.origin + location.pathname);
      response = await fetch(url, { signal: AbortSignal.timeout(ANSWER_MS) });
      if (!response.ok) throw new Error((await response.text()).trim());
      showAnswer(await response.json());
    }
  } catch (error) {
    showError(error);
  }
  if (response?.status !== 401) setTimeout(poll, everyMs, path, everyMs, showAnswer, showError);
}

document.addEventListener("click", ({ target }) => {
  const name = target.dataset?.datacenter;
  if (name !== undefined && !openTables.delete(name)) openTables.add(name);
});
poll("health/cluster", HEALTH_EVERY_MS, showHealth, showHealthError);
poll("history", HISTORY_EVERY_MS, showHistory, (error) => show("timeline", hint(error.message)));
poll("hotspots", HOTSPOTS_EVERY_MS, showHotspots, showHotspotsError);
poll("topology", HEALTH_EVERY_MS, (answer) => (topology = answer), () => (topology = null));
