// The overview page and the health banner, from the events of /v1/overview/live.

import { action } from "./access.js";
import { plain, send } from "./api.js";
import { lineChart, stackedChart } from "./chart.js";
import { at, draw, hint, make, mark, show, table, tenantLink } from "./dom.js";
import { count, plural, quotaLimit, rate, time, took, whole } from "./format.js";
import { explain, requestTable, withFew429s } from "./requests.js";
import { compare } from "./rollback.js";
import { updateQuotas } from "./tenants.js";

const AGAIN_MS = 1000;
const SILENT_MS = 15000;
const KINDS = [["served", "served"], ["refused", "rate-limited", "over"], ["rejected", "other rejections"], ["failed", "failed"]];
const PERCENTILES = [["p50", "served"], ["p90", "primary"], ["p99", "over"]];
let seen = null;

// The nodes' points, added up where their times are the same.
function points(all, stepMs) {
  const sums = new Map();
  const speaking = all.nodes.filter((node) => node.points?.length);
  for (const point of speaking.flatMap((node) => node.points)) {
    const from = Math.floor(point.at_ms / stepMs);
    const sum = sums.get(from) ?? { at_ms: from * stepMs, nodes: 0, served: 0, refused: 0, rejected: 0, failed: 0 };
    for (const [kind] of KINDS) sum[kind] += (point[kind] * 1000) / stepMs;
    for (const [name] of PERCENTILES) sum[`${name}_us`] = Math.max(sum[`${name}_us`] ?? 0, point[`${name}_us`]);
    sum.nodes += 1;
    sums.set(from, sum);
  }
  const inOrder = [...sums.values()].sort((one, other) => one.at_ms - other.at_ms);
  // Some nodes have not told of the last one yet.
  if (inOrder.length > 1 && inOrder.at(-1).nodes < speaking.length) inOrder.pop();
  return inOrder;
}

// Each endpoint once, with what each node says of it.
function endpoints(all) {
  const found = new Map();
  for (const node of all.nodes) {
    for (const upstream of node.upstreams ?? []) {
      for (const it of upstream.endpoints) {
        const place = `${it.host}:${it.port}`;
        const key = `${upstream.name} ${place}`;
        if (!found.has(key)) found.set(key, { upstream: upstream.name, place, states: [], requests: 0, failures: 0, latency_us: 0 });
        const sum = found.get(key);
        sum.states.push({ node: node.name, state: it.state });
        if (it.last_error && it.last_error.age_s < (sum.error?.age_s ?? Infinity)) sum.error = { node: node.name, ...it.last_error };
        sum.requests += it.requests;
        sum.failures += it.failures;
        sum.latency_us = Math.max(sum.latency_us, it.latency_us);
      }
    }
  }
  return [...found.values()];
}

function chart(shown) {
  if (shown.length < 2) return make("p", { class: "soft" }, "The first data points appear within 30 seconds.");
  const lines = KINDS.map(([kind, name, color]) => ({ name, className: color ?? kind, points: shown.map((point) => [point.at_ms, point[kind]]) }));
  const label = `Requests per second, currently ${lines.map((line) => `${rate(line.points.at(-1)[1])} ${line.name}`).join(", ")}`;
  return stackedChart(lines, { label, width: at("traffic").clientWidth || 1100, from: shown[0].at_ms, until: shown.at(-1).at_ms });
}

function latencyChart(shown) {
  const busy = shown.filter((point) => point.p99_us > 0);
  if (shown.length < 2 || !busy.length) return make("p", { class: "soft" }, "No recent requests.");
  const lines = PERCENTILES.map(([name, className]) => ({ name, className, points: busy.map((point) => [point.at_ms, point[`${name}_us`]]) }));
  const label = `Latency, currently ${lines.map((line) => `${line.name} ${took(line.points.at(-1)[1])}`).join(", ")}`;
  return lineChart(lines, { label, width: at("latency").clientWidth || 1100, from: shown[0].at_ms, until: shown.at(-1).at_ms, value: took, stepMin: 1 });
}

// One entry per kind of problem, however many nodes or upstreams have it.
function problem({ severity, alerts }) {
  const [first, ...others] = alerts;
  const lines = [...first.details, ...others.slice(0, 20).map((it) => it.what)].map((line) => make("li", {}, plain(line)));
  const title = make("span", {}, mark(severity, severity === "critical" ? "bad-text" : "care-text"), ` ${first.what}`,
    others.length ? make("span", { class: "soft" }, ` (${others.length} more like this)`) : null);
  return lines.length ? make("details", {}, make("summary", {}, title), make("ul", {}, ...lines)) : make("p", {}, title);
}

function tenants(caption, top, kind, without) {
  const most = Math.max(1, ...top.tenants.map((it) => it.requests));
  const bar = (it) => draw("svg", { viewBox: "0 0 100 8", preserveAspectRatio: "none", height: 8, "aria-hidden": "true" },
    draw("rect", { width: Math.max(1, (100 * it.requests) / most), height: 8, rx: 1, class: kind }));
  return table(caption, [
    ["Tenant", (it) => (it.tenant ? tenantLink(it.tenant) : "(none)"), "name"],
    ["Share", bar],
    ["Requests", (it) => count(it.requests), "number"],
  ], top.tenants.slice(0, 10), without);
}

function render(all) {
  const shown = points(all, at("long").checked ? 120000 : 10000);
  const now = shown.at(-1);
  const wrong = all.problems;
  const verdict = at("verdict");
  const about = `${plural(all.nodes.length, "node")}, revision ${all.revision}`;
  // Replaced only when it changes, so that screen readers do not repeat it.
  if (verdict.dataset.said !== JSON.stringify([wrong, about])) {
    verdict.dataset.said = JSON.stringify([wrong, about]);
    verdict.className = !wrong.length ? "" : wrong[0].severity === "critical" ? "bad" : "care";
    const expanded = [...verdict.querySelectorAll("[open]")].map((it) => it.dataset.kind);
    const entries = wrong.map((it) => {
      const entry = problem(it);
      entry.dataset.kind = it.kind;
      entry.toggleAttribute("open", expanded.includes(it.kind));
      return entry;
    });
    verdict.replaceChildren(make("strong", {}, wrong.length ? plural(wrong.length, "problem") : "No active alerts"), make("p", { class: "soft" }, about), ...entries);
  }
  document.title = wrong.length ? `(${wrong.length}) quorumgate` : "quorumgate";

  const sum = now ? KINDS.reduce((sum, [kind]) => sum + now[kind], 0) : 0;
  const ready = all.nodes.filter((node) => node.status === "ready").length;
  const tiles = [
    [now ? rate(sum) : "…", "requests per second"],
    [now ? rate(now.refused) : "…", "rate-limited per second"],
    [now ? rate(now.failed) : "…", "failed per second"],
    [now ? took(now.p99_us) : "…", "p99 latency"],
    [`${ready} of ${all.nodes.length}`, "nodes ready"],
    [`${all.revision}`, "active revision"],
  ];
  show("tiles", ...tiles.map(([value, name]) => make("div", { class: "tile" }, make("b", {}, value), make("span", {}, name))));
  show("traffic", chart(shown));
  show("latency", latencyChart(shown));

  const health = { ready: "good", degraded: "care-text", unready: "bad-text", silent: "bad-text" };
  // A non-voter that is starting, stopping or gone is routine.
  const tone = (it) => (it.non_voter && it.status !== "ready" ? "care-text" : health[it.status]);
  show("nodes", table("Nodes", [
    ["Node", (it) => it.name, "name"],
    ["State", (it) => mark(it.status === "silent" ? "unreachable" : it.status, tone(it))],
    ["Role", (it) => (it.non_voter ? "non-voter" : it.role)],
    ["Revision", (it) => it.revision && `${it.revision}`, "number"],
    ["Log index", (it) => it.applied_index && whole.format(it.applied_index), "number"],
    ["Connections", (it) => it.connections !== undefined && whole.format(it.connections), "number"],
    ["Version", (it) => it.version],
  ].map(([title, cell, kind]) => [title, (it) => cell(it) || "", kind]), all.nodes, ""));

  const wait = (all.at_ms - all.from_ms) / 60000;
  const ago = all.from_ms ? `in the last ${Math.max(1, Math.round(wait))} min` : "yet";
  show("busiest", tenants("Top tenants", all.busiest, "bar", `No requests ${ago}.`));
  show("refused", tenants("Rate-limited tenants", all.most_refused, "bar hot", `No rate-limited requests ${ago}.`));
  show("bad", requestTable(withFew429s(all.requests).slice(0, 12)));

  const state = (it) => {
    // A node that has not asked it yet knows nothing of it.
    const known = it.states.filter((state) => state.state !== "unasked");
    if (!known.length) return mark("no traffic yet", "soft");
    const states = [...new Set(known.map((state) => state.state))];
    const good = states.every((state) => ["good", "standby"].includes(state));
    if (states.length === 1) return mark(states[0], good ? "good" : states[0] === "drained" ? "soft" : "bad-text");
    return mark(known.map((state) => `${state.node}: ${state.state}`).join(", "), "bad-text");
  };
  const lastError = ({ error }) => error && make("div", {}, plain(error.message), hint(`on ${error.node}, ${whole.format(error.age_s)} s ago`));
  const worstFirst = (one, other) => Boolean(other.error) - Boolean(one.error) || other.failures - one.failures;
  show("upstreams", table("Upstream endpoints", [
    ["Upstream", (it) => it.upstream, "name"],
    ["Endpoint", (it) => it.place, "name"],
    ["State", state],
    ["Last error", lastError, "text optional"],
    ["Requests", (it) => count(it.requests), "number"],
    ["Failed", (it) => count(it.failures), "number"],
    ["Latency", (it) => (it.latency_us ? took(it.latency_us) : ""), "number"],
  ], endpoints(all).sort(worstFirst).slice(0, 60), "No upstreams are configured."));
  at("shadow-section").hidden = !all.quotas.some((it) => it.shadow);
  show("shadow", table("Shadow mode", [
    ["Quota", (it) => it.quota, "name"],
    ["Tenant", (it) => (it.tenant ? tenantLink(it.tenant) : "(none)"), "name"],
    ["Requests", (it) => count(it.requests), "number"],
  ], all.shadow.flatMap(({ quota, tenants }) => tenants.slice(0, 5).map((it) => ({ quota, ...it }))), `No request would have been rejected ${ago}.`));
  const near = all.near_limits.slice(0, 10);
  const demandNote = "Demand is the rate that a tenant sends, including rejected requests. Above 100 %, the excess gets 429 once the burst is spent.";
  show("near", table("Tenants near their limits", [
    ["Tenant", (it) => tenantLink(it.tenant), "name"],
    ["Quota", (it) => it.quota, "name"],
    ["Share of the limit", (it) => `${it.is_part ? "Demand" : "Used"} ${whole.format(it.percent)} %`, "number"],
  ], near, "No tenant is near a limit."), near.some((it) => it.is_part) ? hint(demandNote) : null);
  show("quotas", table("Quotas", [
    ["Quota", (it) => it.name, "name"],
    ["Limit", (it) => `${quotaLimit(it.limit, it)}${it.shadow ? " (shadow)" : ""}`, "name"],
    ["Admitted", (it) => count(it.admitted), "number"],
    ["Rate-limited", (it) => count(it.refused), "number"],
  ], all.quotas.slice(0, 30), "No quotas are configured."));
  show("changes", table("Revisions", [
    ["Revision", (it) => `${it.revision}`, "number"],
    ["Time", (it) => time(it.at_ms)],
    ["Author", (it) => it.by ?? "", "name"],
    ["Message", (it) => it.message ?? "", "text"],
    ["Rollback", (it) => (it.revision === all.revision ? "active" : action("rollBackConfig", "Compare", () => compare(it.revision), `revision ${it.revision}`))],
  ], all.revisions, "No configuration has been applied yet."));
}

// Server-sent events. An EventSource could not carry the token.
async function follow(signal) {
  const answer = await send(`v1/overview/live?long=${at("long").checked}`, { signal });
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  const silent = () => new Promise((_, fail) => setTimeout(() => fail(new Error("the node stopped responding")), SILENT_MS));
  for (let held = ""; ; ) {
    const { value, done } = await Promise.race([reader.read(), silent()]).catch((error) => {
      reader.cancel().catch(() => {});
      throw error;
    });
    if (done) return;
    const events = (held + value).split("\n\n");
    held = events.pop();
    if (events.length === 0) continue;
    const all = JSON.parse(events.pop().replace(/^data: ?/, ""));
    const wasHidden = at("board").hidden;
    at("login").hidden = true;
    at("board").hidden = false;
    updateQuotas(all.quotas);
    if (wasHidden) document.dispatchEvent(new Event("changed"));
    render(all);
    seen = Date.now();
    at("age").textContent = `Cluster as seen from ${all.node}`;
  }
}

let following = new AbortController();
const refresh = () => following.abort();

async function run() {
  for (;;) {
    following = new AbortController();
    try {
      if (!document.hidden) await follow(following.signal);
    } catch (error) {
      const old = seen ? `; the data is ${Math.round((Date.now() - seen) / 1000)} s old` : "";
      if (!following.signal.aborted) at("age").textContent = `Disconnected: ${error.message}${old}`;
    }
    if (!following.signal.aborted) await new Promise((done) => setTimeout(done, AGAIN_MS));
  }
}

at("login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", at("token").value.trim());
  at("token").value = "";
  at("login-error").textContent = "";
  refresh();
});
at("find").addEventListener("submit", (event) => {
  event.preventDefault();
  explain(at("id").value.trim());
});
at("long").addEventListener("change", refresh);
document.addEventListener("visibilitychange", refresh);
run();
