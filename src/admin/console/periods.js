// A tenant's past periods, and the download of its usage or that of all tenants.

import { listAll } from "./api.js";
import { toCsv } from "./csv.js";
import { choice, field, openDialog, warningsOf } from "./dialog.js";
import { actions, button, hint, make, mark, table } from "./dom.js";
import { amount, keyLabel, nonZero, plural, replacedTerms, termsLimit } from "./format.js";

/**
 * @typedef {import("./usage.js").Usage} Usage
 * @typedef {import("./api.js").List<Usage>} UsageList
 * @typedef {import("./dialog.js").Step} Step
 */

const PERIODS_PER_KEY = 12;
const ROWS_MAX = 100;
/** For all tenants. Each page has 1,000 rows, and all must fit into the browser's memory. */
const EXPORT_PAGES_MAX = 200;
/** Time for the browser to start reading a download. */
const DOWNLOAD_MS = 60_000;

/** @type {(query: Record<string, string>) => Promise<UsageList>} */
const loadUsage = (query) => listAll(`v1/usage?${new URLSearchParams(query)}`, "usage", query.tenant ? undefined : EXPORT_PAGES_MAX);

/**
 * Subtracts the current rows instead of comparing times, because the browser's clock is not the cluster's calendar.
 * @param {string} tenant
 * @returns {Promise<UsageList>}
 */
async function loadPast(tenant) {
  const all = await loadUsage({ tenant, period: "all" });
  const current = new Set((await loadUsage({ tenant })).rows.map((row) => row.id));
  return { ...all, rows: all.rows.filter((row) => row.period_end && !current.has(row.id)), complete: all.warnings.length === 0 };
}

/** @type {(rows: Usage[], nameParts: string[]) => Step} */
function save(rows, nameParts) {
  const download = `usage-${nameParts.join("-").replace(/[^\p{L}\p{N}-]/gu, "_")}.csv`;
  const href = URL.createObjectURL(new Blob([toCsv(rows)], { type: "text/csv" }));
  make("a", { href, download }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
  return { body: [`Downloaded ${plural(rows.length, "row")} as ${download}.`] };
}

/**
 * Saves a complete bill at once. Anything else needs a confirmation, and is marked in the file's name.
 * @param {Record<string, string>} query That of `/v1/usage`, with the additional period `past` for one tenant.
 * @returns {Promise<Step>}
 */
async function exportUsage(query) {
  const list = await (query.tenant && query.period === "past" ? loadPast(query.tenant) : loadUsage(query));
  const nameParts = query.tenant ? Object.values(query) : ["all-tenants", ...Object.values(query)];
  const unfinished = list.rows.filter((row) => !row.final || row.incomplete).length;
  if (list.complete && !unfinished) return save(list.rows, nameParts);
  return {
    body: [make("b", {}, "This is not a complete bill."), unfinished ? `${plural(unfinished, "row")} can still change, or may lack usage.` : null, ...warningsOf(list)],
    action: "Download anyway",
    submit: async () => save(list.rows, ["INCOMPLETE", ...nameParts]),
  };
}

/** @param {string[]} quotas */
export const exportAllTenants = (quotas) => openDialog("Download the usage of all tenants", {
  body: [
    choice("Quota", "quota", [["", "All quotas"], ...quotas.map((quota) => /** @type {[string, string]} */ ([quota, quota]))]),
    field("Period: previous, current, or a month such as 2026-01", "period", { value: "previous", required: "" }),
  ],
  action: "Download",
  submit: ({ quota, period }) => exportUsage(quota ? { quota, period } : { period }),
});

/** @param {Usage} row */
function stateOf(row) {
  if (row.incomplete) return mark("incomplete", "bad-text");
  return row.final ? mark("final", "good") : mark("not final", "care-text");
}

/**
 * Limits each key separately, so that a daily quota does not displace a monthly one.
 * @param {Usage[]} rows
 */
function newest(rows) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  return [...rows].sort((one, other) => `${other.period_end}`.localeCompare(`${one.period_end}`)).filter((row) => {
    const count = counts.get(keyLabel(row)) ?? 0;
    counts.set(keyLabel(row), count + 1);
    return count < PERIODS_PER_KEY;
  }).slice(0, ROWS_MAX);
}

/** @param {string} tenant */
export async function periodsSection(tenant) {
  const list = await loadPast(tenant);
  const shown = newest(list.rows);
  const title = `Download the usage of ${tenant}`;
  const choosePeriod = () => openDialog(title, {
    body: [choice("Period", "period", [["past", "All past periods that are kept"], ["previous", "The previous period"], ["current", "The current period, so far"]])],
    action: "Download",
    submit: ({ period }) => exportUsage({ tenant, period }),
  });
  return [
    ...warningsOf(list),
    table("Past periods", [
      ["Period", (it) => it.period],
      ["Quota", keyLabel, "name"],
      ["Plan", (it) => make("div", {}, it.plan ?? "none", ...it.earlier_terms.map((terms) => hint(replacedTerms(terms)))), "name"],
      ["Limit", termsLimit, "name"],
      ["Granted", (it) => nonZero(it.granted), "number optional"],
      ["Used", (it) => `${amount(it.used)} ${it.unit}`, "number"],
      ["Overage", (it) => `${amount(it.overage)}${it.shadow ? " (shadow)" : ""}`, "number"],
      ["Paid by credit", (it) => nonZero(it.paid_by_credit ?? "0"), "number optional"],
      ["Lost", (it) => nonZero(it.lost), "number optional"],
      ["State", stateOf],
      ["Download", ({ quota, period }) => button("CSV", () => openDialog(title, exportUsage({ tenant, quota, period })), `${quota} ${period}`), "buttons"],
    ], shown, "The tenant has no usage in the past periods that are kept."),
    shown.length < list.rows.length ? hint(`These are ${shown.length} of ${plural(list.rows.length, "row")}. The download has the older ones too.`) : null,
    actions(button("Download CSV", choosePeriod)),
  ];
}
