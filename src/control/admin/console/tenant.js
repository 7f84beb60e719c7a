// The tenant page: limits, usage, API keys and recent errors, with grants and resets.

import { call, messageOf } from "./api.js";
import { lineChart } from "./chart.js";
import { at, draw, input, make, mark, show, table } from "./dom.js";
import { amount, clock, quotaLimit, time } from "./format.js";

/**
 * @typedef {{tenant?: string, client?: string, origin?: string, route?: string, claims?: Record<string, string>}} Key
 * @typedef {Record<"quota" | "unit" | "limit" | "granted" | "used" | "overage" | "lost" | "remaining", string>} Amounts
 * @typedef {Amounts & {key: Key, shadow: boolean, period_start: string | null, period_end: string | null, models?: Record<string, string>}} Usage
 * @typedef {{usage: Usage, points: {at_ms: number, billed: string}[]}} Series
 * @typedef {{name: string, kind: string, unit: string, period: string | null, shadow: boolean}} Quota
 * @typedef {{plan?: string, billing_anchor?: string, limits?: object}} Settings
 * @typedef {{name: string, scopes: string[], ends_ms: number | null, used_ms: number | null}} ApiKey
 * @typedef {{id: string, ended_ms: number, status: number, reason: string | null, why: string | null, route: string | null}} Failure
 * @typedef {{quota: string, tenants: {requests: number}[]}} ShadowRejections
 */

const DAY_MS = 86_400_000;
const FAILURES_SHOWN = 10;

/** The keys that the form can adjust, by their labels. @type {Map<string, Usage>} */
let adjustable = new Map();

/** @param {Usage} usage */
function labelOf({ quota, key }) {
  const parts = { client: key.client && `${key.client} (${key.origin})`, route: key.route, ...key.claims };
  return [quota, ...Object.entries(parts).filter(([, value]) => value).map((part) => part.join(" "))].join(", ");
}

/**
 * Holds each value until the next sample. A slope would suggest steady use in between.
 * @param {[number, number][]} samples
 * @returns {[number, number][]}
 */
const steps = (samples) => samples.flatMap((sample, index) => (index ? [[sample[0], samples[index - 1][1]], sample] : [sample]));

/** @param {Series} series */
function usageChart({ usage, points }) {
  const samples = points.map((point) => /** @type {[number, number]} */ ([point.at_ms, Number(point.billed)]));
  const from = usage.period_start ? Date.parse(usage.period_start) : samples[0][0];
  const until = usage.period_end ? Date.parse(usage.period_end) : samples[samples.length - 1][0];
  const available = Number(usage.limit) + Number(usage.granted);
  /** @type {import("./chart.js").Line[]} */
  const lines = [{ name: "billed", className: "primary", points: steps(samples) }];
  if (Number.isFinite(available)) lines.push({ name: "limit and grants", className: "over", points: [[from, available], [until, available]] });
  return lineChart(lines, {
    label: `Usage of ${labelOf(usage)} over the period`,
    width: Math.min(at("tenant-usage").clientWidth, 1100) || 1100,
    from,
    until,
    value: (value) => value.toLocaleString("en", { maximumSignificantDigits: 6 }),
    time: until - from > 2 * DAY_MS ? (ms) => new Date(ms).toLocaleDateString("en-GB", { day: "numeric", month: "short" }) : clock,
  });
}

/** @param {Series} series */
function usageCard(series) {
  const { usage } = series;
  const share = usage.limit === "unlimited" ? 0 : 1 - Number(usage.remaining) / (Number(usage.limit) + Number(usage.granted) || 1);
  const optional = { Granted: usage.granted, Overage: usage.overage, Lost: usage.lost };
  const figures = [
    ["Used", usage.used], ["Limit", usage.limit], ["Remaining", usage.remaining],
    ...Object.entries(optional).filter(([, value]) => Number(value) > 0),
  ];
  const models = Object.entries(usage.models ?? {});
  const notes = [usage.unit, usage.period_end ? `resets ${time(Date.parse(usage.period_end))}` : "never resets", usage.shadow && "shadow mode"];
  return make("article", { class: "usage" },
    make("div", { class: "head" }, make("h4", {}, labelOf(usage)), make("span", { class: "soft" }, notes.filter(Boolean).join(" · "))),
    draw("svg", { viewBox: "0 0 100 8", preserveAspectRatio: "none", class: "meter", "aria-hidden": "true" },
      draw("rect", { width: 100 * share, height: 8, class: share < 1 ? "bar" : "bar hot" })),
    make("dl", {}, ...figures.map(([name, value]) => make("div", {}, make("dt", {}, name), make("dd", {}, amount(value))))),
    series.points.length ? usageChart(series) : null,
    models.length ? table("Usage by model", [["Model", (it) => it[0], "name"], [usage.unit, (it) => amount(it[1]), "number"]], models, "") : null);
}

/** @param {Series[]} series */
function updateForm(series) {
  const before = [...adjustable.keys()].join("\n");
  adjustable = new Map(series.map(({ usage }) => [labelOf(usage), usage]));
  const labels = [...adjustable.keys()];
  at("adjust-section").hidden = labels.length === 0;
  if (labels.join("\n") === before) return;
  const selected = input("adjust-key").value;
  at("adjust-key").replaceChildren(...labels.map((label) => new Option(label, label, false, label === selected)));
}

/** @param {ApiKey} key */
function stateOf({ ends_ms }) {
  if (ends_ms === null) return mark("active", "good");
  if (ends_ms > Date.now()) return mark(`expires ${time(ends_ms)}`, "good");
  return mark(ends_ms === 0 ? "revoked" : "expired", "bad-text");
}

/**
 * Clears what belongs to the previous tenant.
 * @param {string} tenant
 */
export function openTenant(tenant) {
  at("tenant-title").textContent = tenant;
  for (const id of ["tenant-plan", "tenant-limits", "tenant-usage", "tenant-keys", "tenant-errors", "adjusted"]) at(id).replaceChildren();
  updateForm([]);
  resetForm();
}

/**
 * Fetches the page's data, and returns the function that renders it.
 * @param {string} tenant
 */
export async function loadTenant(tenant) {
  const id = encodeURIComponent(tenant);
  /**
   * @type {[
   *   {record: Settings | null, configured: Settings | null, in_force: Record<string, import("./format.js").Limit>},
   *   {series: Series[]}, {keys: ApiKey[]}, {quotas: Quota[], requests: Failure[], shadow: ShadowRejections[]},
   * ]}
   */
  const [details, { series }, { keys }, overview] = await Promise.all([
    call(`v1/tenants/${id}`), call(`v1/usage/history?tenant=${id}`), call(`v1/keys?tenant=${id}`), call(`v1/overview?tenant=${id}`),
  ]);
  /** @param {Quota} quota */
  const modeOf = (quota) => {
    const rejections = overview.shadow.find((it) => it.quota === quota.name)?.tenants[0]?.requests;
    return quota.shadow ? mark(`shadow${rejections ? `: would have rejected ${rejections} recently` : ""}`, "care-text") : "enforced";
  };
  return () => {
    const { plan, billing_anchor } = details.record ?? details.configured ?? {};
    at("tenant-plan").textContent = [plan ? `Plan ${plan}` : "No plan", billing_anchor && `billing anchor ${billing_anchor}`].filter(Boolean).join(", ");
    show("tenant-limits", table("Limits", [
      ["Quota", (it) => it.name, "name"],
      ["Limit", (it) => quotaLimit(details.in_force[it.name], it), "name"],
      ["Mode", modeOf, "name"],
    ], overview.quotas.filter((quota) => quota.name in details.in_force), "No quota counts by tenant."));
    show("tenant-usage", ...(series.length ? series.map(usageCard) : [make("p", { class: "soft" }, "No calendar quota counts by tenant.")]));
    updateForm(series);
    show("tenant-keys", table("API keys", [
      ["Name", (it) => it.name, "name"],
      ["State", stateOf],
      ["Scopes", (it) => it.scopes.join(" "), "name"],
      ["Last used", (it) => time(it.used_ms) || "not yet"],
    ], keys, "The tenant has no API keys."));
    show("tenant-errors", table("Recent errors", [
      ["Time", (it) => new Date(it.ended_ms).toLocaleTimeString("en-GB")],
      ["Status", (it) => mark(`${it.status}`, it.status >= 500 ? "bad-text" : "care-text")],
      ["Reason", (it) => it.reason ?? "upstream response"],
      ["Route", (it) => it.route, "name"],
      ["Request ID", (it) => make("code", {}, it.id)],
    ], overview.requests.slice(0, FAILURES_SHOWN), "No failed or rejected requests recently."));
  };
}

/** The ID stays until a change has succeeded, so that a retry cannot grant twice. */
function resetForm() {
  input("adjust-amount").value = "";
  input("adjust-id").value = `console-${crypto.getRandomValues(new BigUint64Array(1))[0].toString(36)}`;
}

/** @param {"grants" | "reset"} action */
async function adjust(action) {
  const usage = adjustable.get(input("adjust-key").value);
  if (!usage || (action === "reset" && !confirm(`Make the whole limit of ${labelOf(usage)} available again? Usage so far is still billed.`))) return;
  const body = { id: input("adjust-id").value.trim(), key: usage.key, amount: action === "grants" ? input("adjust-amount").value.trim() : undefined };
  let message;
  try {
    /** @type {{repeated: boolean, amount: string, usage: Usage}} */
    const result = await call(`v1/quotas/${encodeURIComponent(usage.quota)}/${action}`, "POST", body);
    const change = result.repeated ? "This ID has already granted" : "Granted";
    message = `${change} ${amount(result.amount)} ${usage.unit}. Remaining: ${amount(result.usage.remaining)}.`;
    resetForm();
    document.dispatchEvent(new Event("changed"));
  } catch (error) {
    message = messageOf(error);
  }
  at("adjusted").replaceChildren(make("div", { class: "explained" }, message));
}

at("adjust").addEventListener("submit", (event) => {
  event.preventDefault();
  adjust("grants");
});
at("adjust-reset").addEventListener("click", () => adjust("reset"));
